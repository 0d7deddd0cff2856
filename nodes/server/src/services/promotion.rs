//! Promotes flags from one environment to another, as a single import that must compile in the target.
//!
//! ```text
//!   a copy of State ── definitions of `from` ── names, overrides and imports as in `to` ── compiled against `to`
//!                  └── differences by field, for the caller                 └── one ImportFlags, fenced by its inputs
//! ```
//!
//! Everything is read from one copy of State, so that dependent flags are consistent with each other.

mod prerequisites;
mod start;

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::consequences::foresee;
use featureops_core::definition::without_log;
use featureops_core::plan::{self, Base, Current, Source, Wanted};
use featureops_core::sent::Sent;
use featureops_core::targeting::intent::uncopied_end;
use featureops_core::{Write, refusal};
use featureops_proto::internal::flag::{FIELDS, Kind, copy};
use featureops_proto::log::{self, CompiledAgainst, Done, entry};
use featureops_proto::v1::{
    Environment, Flag, FlagDifference, NotCopied, PromoteFlagsRequest, PromoteFlagsResponse,
};
use featureops_proto::{Collection, ErrorCode, Name, environment_of, id_of};
use featureops_serving::host::Host;
use featureops_state::consequences::{self, Finding};
use featureops_state::{MAX_IMPORT_BYTES, State};
use featureops_text::format::key_of;
use featureops_text::internal::everywhere::{
    differing_shared_rules, remove_audience_rule, uncopied_kill_switch, uncopied_prerequisite,
    uncopied_rollout, uncopied_shared_rule,
};
use prost::Message as _;
use tonic::Status;

use crate::consequences::kept_rules::{self, Origin};
use crate::services::compiled::compiled_against;

/// Flags that one request names at most.
const NAMED_MAX: usize = 4_096;

/// A promotion's command and its report.
#[derive(Default)]
struct Promotion {
    flags: Vec<Flag>,
    differences: Vec<FlagDifference>,
    against: CompiledAgainst,
    segments: Vec<log::PromotedSegment>,
    /// Those that have other users in the target, and stay as they are.
    differing_segments: Vec<String>,
    /// Those that are different in the target, and stay as they are.
    shared_rules: BTreeSet<String>,
    /// Those that decide differently in the target, and stay as they are.
    differing_prerequisites: Vec<String>,
    /// The target's settings, if it gains shared rules.
    environment: Option<Environment>,
    remaining: usize,
    not_copied: Vec<NotCopied>,
    /// What a person must confirm.
    findings: Vec<Finding>,
}

impl Promotion {
    fn review_warnings(&self, to: &str) -> Vec<String> {
        let sentence = |finding: &Finding| match &finding.kind {
            consequences::Kind::LeftBehind { sentence, .. } => Some(sentence.clone()),
            _ => None,
        };
        let mut all: Vec<String> = self.findings.iter().filter_map(sentence).collect();
        let shared_rules = self.shared_rules.iter();
        all.extend(shared_rules.map(|name| uncopied_shared_rule(name, to)));
        let needed = self.differing_prerequisites.iter();
        all.extend(needed.map(|key| uncopied_prerequisite(key, to)));

        let remaining = self.remaining;
        all.extend((remaining > 0).then(|| {
            format!("{remaining} more flags do not fit into one change. Copy them in another.")
        }));
        all
    }

    /// Takes along the segments that the flags need, or notes that they differ.
    fn add_segments(
        &mut self,
        state: &State,
        [from, to]: [&str; 2],
        flags: &BTreeMap<String, Flag>,
        replaces: bool,
    ) {
        for segment in state.segments_in_order(from, flags.values()) {
            if state.is_same_segment(&segment, [from, to]) {
                continue;
            }
            if replaces || state.segment(to, &segment).is_none() {
                let pin = state.members_pin(from, &segment);
                self.segments.push(log::PromotedSegment { segment, pin });
            } else {
                self.differing_segments.push(segment);
            }
        }
    }
}

/// One attempt to promote, against the target's current state.
///
/// # Errors
/// A name is malformed or unknown, a flag does not compile in the target, the state machine rejected the
/// import, or there was no reply.
pub async fn promote(
    host: &Host,
    sent: &Sent,
    request: &PromoteFlagsRequest,
) -> Result<PromoteFlagsResponse, Status> {
    let from = environment_of(&request.from)
        .map_err(refusal::bad_name("from"))?
        .to_owned();
    let to = environment_of(&request.to)
        .map_err(refusal::bad_name("to"))?
        .to_owned();
    if from == to {
        return Err(refusal::invalid(
            "to",
            &request.to,
            "is the source environment; choose a different target",
        ));
    }

    if request.flags.len() > NAMED_MAX {
        let hint = format!("flags are too many; name at most {NAMED_MAX}, or none for all");
        return Err(refusal::invalid("flags", request.flags.len(), hint));
    }

    if request.prune && !request.flags.is_empty() {
        let hint = "applies to all flags: leave `flags` empty, or archive flags individually";
        return Err(refusal::invalid("prune", "true", hint));
    }

    let has_choices = request.prune
        || request.replace_segments
        || request.with_overrides
        || !request.flags.is_empty();
    if request.start_off && has_choices {
        let hint = "copies every missing flag: leave out `flags`, `prune`, `with_overrides` and `replace_segments`";
        return Err(refusal::invalid("start_off", "true", hint));
    }

    // A dry run of `environment set --copy-flags-from` has not created its environment.
    if !request.start_off {
        super::check_environment_exists(host, sent.grant.as_ref(), &to)?;
    }

    let replica = host.replica.clone();
    let wanted = request.clone();
    let planned = host
        .beside(move || promotion_of(&replica.copy(), &from, &to, &wanted))
        .await?;
    let promotion = planned?;
    // A change request has a review in place of this response.
    featureops_core::capture::warn(promotion.review_warnings(key_of(&request.to)));
    let Promotion {
        flags,
        differences,
        against,
        segments,
        differing_segments,
        shared_rules,
        differing_prerequisites,
        environment,
        remaining,
        not_copied,
        findings,
    } = promotion;
    foresee(findings);

    let copied_segments = segments
        .iter()
        .map(|promoted_segment| promoted_segment.segment.clone())
        .collect();

    let command = log::ImportFlags {
        parent: request.to.clone(),
        flags,
        prune: request.prune,
        promoted_from: request.from.clone(),
        segments,
        environment,
        ..log::ImportFlags::default()
    };

    let bytes = command.encoded_len();
    if bytes > MAX_IMPORT_BYTES {
        let hint = format!(
            "of flags exceed the size limit of one change ({MAX_IMPORT_BYTES}); promote them in parts, by \
             name and without prune"
        );

        return Err(refusal::invalid("flags", format!("{bytes} bytes"), hint));
    }

    let write = Write::new(
        sent,
        &request.request_id,
        request.validate_only,
        entry::Command::ImportFlags(command),
    );

    let answer = |_: &State, done: &Done| {
        Some(PromoteFlagsResponse {
            copied_segments,
            differing_segments,
            differing_shared_rules: shared_rules.into_iter().collect(),
            differing_prerequisites,
            remaining_count: remaining as u32,
            not_copied,
            ..told(done, differences)
        })
    };

    host.write_compiled(write, Some(against), answer).await
}

fn told(done: &Done, differences: Vec<FlagDifference>) -> PromoteFlagsResponse {
    let imported = done.imported.clone().unwrap_or_default();
    PromoteFlagsResponse {
        changed: imported.changed,
        archived: imported.archived,
        unchanged: imported.unchanged_count,
        changed_count: imported.changed_count,
        archived_count: imported.archived_count,
        kept: imported.kept,
        differences,
        ..PromoteFlagsResponse::default()
    }
}

fn promotion_of(
    state: &State,
    from: &str,
    to: &str,
    request: &PromoteFlagsRequest,
) -> Result<Promotion, Status> {
    let mut environment = state.environment(to);
    let mut promotion = Promotion {
        against: CompiledAgainst {
            definitions: Some(state.definitions(to)),
            ..compiled_against(&environment)
        },
        ..Promotion::default()
    };

    let held = if request.start_off {
        let shared_rules = environment.evaluators.len();
        environment = start::with_shared_rules(environment, state.environment(from));
        promotion.environment = (environment.evaluators.len() > shared_rules)
            .then(|| featureops_core::definition::environment(environment.clone()));

        let batch = start::batch(state, from, to, &environment);
        promotion.remaining = batch.remaining;
        promotion.not_copied = batch.not_copied;
        batch.flags
    } else {
        let mut flags = held(state, from, &request.flags)?;
        flags.values_mut().for_each(remove_audience_rule);
        promotion.differing_prerequisites = prerequisites::different(state, [from, to], &flags);
        flags
    };

    let coming: BTreeSet<&str> = held.keys().map(String::as_str).collect();
    promotion.add_segments(state, [from, to], &held, request.replace_segments);
    let source_environment = state.environment(from);
    promotion.shared_rules = held
        .values()
        .flat_map(|flag| differing_shared_rules(flag, &source_environment, &environment))
        .collect();

    for (id, source) in &held {
        let current = Current::of(state, to, id);
        let present = current.flag.as_ref();
        let copied = moved(
            source,
            Name::format(to, Collection::Flags, id),
            present,
            request,
        );
        let wanted = Wanted {
            flag: &copied,
            paths: None,
            source: Source::Copied,
        };
        let planned = plan::plan(Base::Current, wanted, &current)?;
        let flag = planned.write;

        for needed in &flag.prerequisites {
            let there = state
                .flag(to, &needed.flag)
                .is_some_and(|flag| !flag.archived);
            if !there && !coming.contains(needed.flag.as_str()) {
                let field = format!("flags.{id}.prerequisites");
                let hint = format!(
                    "is not in {}; promote it too, or create it there",
                    environment.name
                );

                return Err(refusal::invalid(&field, &needed.flag, hint));
            }
        }

        if let Some((path, value, message)) = fault(&flag, &environment) {
            let hint = format!(
                "does not compile in {} ({message}); create its shared rules there, or change the flag \
                 first",
                environment.name
            );

            return Err(refusal::invalid(
                &format!("flags.{id}.{path}"),
                &value,
                hint,
            ));
        }

        let live = present.filter(|flag| !flag.archived);
        let mut fields = differing(live, &planned.stored);
        fields.retain(|field| request.with_overrides || field != "forced");
        if !fields.is_empty() || live.is_none() {
            let created = present.is_none();
            if !request.start_off {
                promotion
                    .findings
                    .extend(left_behind(state, from, source, &flag));
            }
            promotion.differences.push(FlagDifference {
                flag: id.clone(),
                created,
                fields,
            });
        }

        let kept = live.and_then(|old| kept_rules::removed(old, &flag, Origin::Promotion));
        promotion.findings.extend(kept);
        promotion.flags.push(flag);
    }

    Ok(promotion)
}

/// What limits a flag in the environment `from`, and would not limit its `copy`.
fn left_behind(state: &State, from: &str, source: &Flag, copy: &Flag) -> Vec<Finding> {
    let key = key_of(&source.name);
    let mut limits = vec![
        ("kill_switch", uncopied_kill_switch(source, from)),
        ("rollout", uncopied_rollout(source, from)),
    ];
    let pending = state.pending_schedules(from, key);
    limits.extend(
        pending
            .iter()
            .map(|schedule| ("end", uncopied_end(schedule, from))),
    );

    let finding = |(cause, sentence): (&'static str, Option<String>)| {
        Some(Finding {
            subject: copy.name.clone(),
            flag: key.to_owned(),
            kind: consequences::Kind::LeftBehind {
                cause,
                sentence: sentence?,
            },
        })
    };
    limits.into_iter().filter_map(finding).collect()
}

/// The path, value and message of the first part that does not compile. An import keeps invalid rules as flagd would, but a
/// promoted flag must work in the target.
fn fault(flag: &Flag, environment: &Environment) -> Option<(String, String, String)> {
    match featureops_evaluation::check(flag, environment) {
        Err(error) => Some((error.path, error.value, error.message)),
        Ok(()) => featureops_evaluation::warnings(flag, environment)
            .into_iter()
            .next()
            .map(|(path, message)| (path, String::new(), message)),
    }
}

/// The flags that are named, or all that are not archived, by id.
fn held(state: &State, from: &str, named: &[String]) -> Result<BTreeMap<String, Flag>, Status> {
    let mut held = BTreeMap::new();
    for (at, id) in named.iter().enumerate() {
        let Some(flag) = state.flag(from, id).filter(|flag| !flag.archived) else {
            let name = Name::format(from, Collection::Flags, id);
            return Err(refusal::not_found(&format!("flags[{at}]"), &name));
        };

        held.insert(id.clone(), flag);
    }

    if !named.is_empty() {
        return Ok(held);
    }

    // This is a copy of State, so the scan blocks nothing.
    for flag in state.flags(from, "", usize::MAX, false) {
        held.insert(id_of(&flag.name, Collection::Flags).to_owned(), flag);
    }
    if held.is_empty() {
        // With prune this would empty the target.
        let message =
            format!("from: the environment {from} holds no flags; there is nothing to promote");
        return Err(refusal::coded(ErrorCode::NotFound, message));
    }

    Ok(held)
}

/// The flag under its `name` in the target environment, with what stays as it is `present` there.
fn moved(
    source: &Flag,
    name: String,
    present: Option<&Flag>,
    request: &PromoteFlagsRequest,
) -> Flag {
    let mut flag = Flag {
        name,
        forced: present
            .map(|present| present.forced.clone())
            .unwrap_or_default(),
        ..without_log(source.clone())
    };
    if request.with_overrides {
        flag.forced.extend(source.forced.clone());
    }
    let Some(present) = present else {
        return flag;
    };

    // A flagd document cannot express it, so an import keeps the existing one.
    if flag.imported && flag.safe_variant.is_none() {
        flag.safe_variant.clone_from(&present.safe_variant);
    }
    if request.keep_labels != Some(false) {
        let labels = FIELDS
            .iter()
            .filter(|(_, kind)| *kind == Kind::Label)
            .map(|(path, _)| *path);

        for path in labels.chain(["for_clients"]) {
            copy(&mut flag, present, path);
        }
    }
    flag
}

/// Names of the fields in which the `stored` copy differs from the flag that it replaces.
fn differing(live: Option<&Flag>, stored: &Flag) -> Vec<String> {
    let nothing = Flag::default();
    let live = live.unwrap_or(&nothing);
    let mut fields = featureops_proto::internal::flag::differing(live, stored);
    fields.extend((live.imported != stored.imported).then(|| "imported".to_owned()));
    fields
}
