//! What a reviewer reads: the change in words, each audience's share before and after, and warnings.

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::targeting::exclusion::excludes;
use featureops_core::targeting::share::{same_conditions, serves};
use featureops_evaluation::lint;
use featureops_proto::internal::cut::Cut;
use featureops_proto::internal::flag::{is_audience_rule, off_variant, on_variant};
use featureops_proto::internal::targeting::variant_of_rest;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::change_record::Step;
use featureops_proto::log::entry::Command;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    AudienceShare, AutonomyLevel, ChangeRequest, ChangeReview, Flag, Guard, Rule, Schedule,
};
use featureops_state::store::Resource as _;
use featureops_state::store::parse_record_name;
use featureops_state::traffic::Mover;
use featureops_state::{Shards, State};
use featureops_text::format::{capitalized, key_of, plural};
use featureops_text::internal::serving;
use featureops_text::words;

use super::action::{action, guardrails, segment_of};
use super::buckets::added_share;
use crate::caller::Caller;
use crate::consequences::kept_rules::{self, Origin};

const CONTEXT_LINES: usize = 2;
/// Leaves room in a warning for the number of the others.
const MAX_SEGMENT_USERS: usize = 20;
/// Bounds a review, which is stored. What is left out is counted in a warning.
pub const MAX_FLAGS: usize = 200;
const MAX_TEXT_BYTES: usize = 256 << 10;

/// The keys of the flags that the steps name, and of those that an import changes.
pub fn changed_flags(
    environment: &str,
    before: &State,
    after: &State,
    commands: &[Command],
    steps: &[Step],
) -> Vec<String> {
    let mut keys: BTreeSet<String> = steps
        .iter()
        .map(|step| step.flag.clone())
        .filter(|key| !key.is_empty())
        .collect();

    if commands
        .iter()
        .any(|command| matches!(command, Command::ImportFlags(_)))
    {
        let all = after.flags(environment, "", usize::MAX, true).into_iter();
        let changed =
            all.filter(|flag| before.flag(environment, key_of(&flag.name)).as_ref() != Some(flag));
        keys.extend(changed.map(|flag| key_of(&flag.name).to_owned()));
    }

    keys.into_iter().collect()
}

/// Builds what a reviewer reads: a summary, the differences, who gets what, and warnings.
pub fn of(
    caller: &Caller,
    before: &State,
    after: &State,
    commands: &[Command],
    change: &ChangeRequest,
) -> ChangeReview {
    let environment = caller.environment.as_str();
    let mut review = ChangeReview {
        summary: summary(environment, before, after, commands),
        ..ChangeReview::default()
    };
    let cancels = commands
        .iter()
        .filter(|command| matches!(command, Command::CancelSchedule(_)) && commands.len() > 1);
    review.warnings.extend(
        cancels.map(|command| format!("This will also {}.", action(environment, before, command))),
    );
    add_segments(&mut review, environment, before, after, commands);
    add_guardrails(&mut review, environment, before, after, commands);

    let apply_ms = change
        .apply_time
        .as_ref()
        .map_or(before.log_time_ms(), featureops_proto::unix_ms);
    let mut shown = 0;
    for key in change.flags.iter().take(MAX_FLAGS) {
        if review.diff.len()
            + review
                .audiences
                .iter()
                .map(|audience_share| audience_share.audience.len())
                .sum::<usize>()
            > MAX_TEXT_BYTES
        {
            break;
        }

        shown += 1;
        let absent = Flag {
            archived: true,
            ..Flag::default()
        };

        let [old, new] = [before, after].map(|state| {
            state
                .flag(environment, key)
                .unwrap_or_else(|| absent.clone())
        });

        add_flag_diff(&mut review, key, [&old, &new]);
        let [old, new] = [old, new].map(|flag| with_freed_ramps(flag, after, environment, key));

        let starts = |command: &Command| matches!(command, Command::StartRollout(start) if start.flag.iter().any(|rollout_flag| rollout_flag.name == new.name));
        let end = after
            .at_rollout_end(environment, key)
            .filter(|_| commands.iter().any(starts));

        if let Some(end) = &end {
            add_audiences(&mut review, key, &old, end, apply_ms);
            add_rollout_warnings(&mut review, environment, after, end);
        } else if old.trip.is_some() && new.trip.is_some() {
            let [old, new] = [&old, &new].map(|flag| Flag {
                trip: None,
                ..flag.clone()
            });

            add_audiences(&mut review, key, &old, &new, apply_ms);
        } else {
            add_audiences(&mut review, key, &old, &new, apply_ms);
        }

        if old.trip.is_some() && new.trip.is_none() {
            review.warnings.extend(
                super::file::waiting_edits(before, environment)
                    .remove(key)
                    .unwrap_or_default(),
            );
        }

        review.warnings.extend(late_exclusions(&old, &new));
        review.warnings.extend(side_effects(&old, &new, change));
        let lost = lost_audiences(environment, before, &old, &new);
        add_hinted(&mut review, lost);
        add_hinted(&mut review, unreached_outsiders(&new, change));
        review.warnings.extend(added_share(&new, change));
        review
            .warnings
            .extend(inverse_prerequisites(environment, after, &new));
        review.warnings.extend(
            lints(environment, (before, &old), (after, &new)).map(|lint| format!("{key}: {lint}.")),
        );
        review.warnings.extend(
            commands
                .iter()
                .flat_map(|command| left_behind(environment, before, command, &new)),
        );

        review.warnings.extend(kill_switch_note(&old, &new, change));
    }

    if shown < change.flags.len() {
        review.warnings.push(format!(
            "It also changes {} that this review has no room for.",
            plural((change.flags.len() - shown) as u64, "flag")
        ));
    }

    review
}

/// The commands as one sentence.
pub(super) fn summary(
    environment: &str,
    before: &State,
    after: &State,
    commands: &[Command],
) -> String {
    // A schedule writes to the flag as the rest of the change leaves it, and a start may need a metric that the change defines.
    let seen_by = |command: &Command| match command {
        Command::CreateSchedule(_) | Command::StartExperiment(_) | Command::ChangeCampaign(_) => {
            after
        }
        _ => before,
    };

    let starts_experiment = commands
        .iter()
        .any(|command| matches!(command, Command::StartExperiment(_)));

    // The review shows a started experiment's plan and metrics, so its title leaves out how they were made.
    let is_preparation = |command: &&Command| match command {
        Command::CreateExperiment(_) => true,
        Command::SetLayer(set) => set
            .layer
            .iter()
            .all(|layer| before.layer(environment, key_of(&layer.name)).is_none()),
        Command::SetMetric(set) => set
            .metric
            .iter()
            .all(|metric| before.metric(environment, key_of(&metric.name)).is_none()),
        _ => false,
    };

    let mut actions: Vec<String> = commands
        .iter()
        .filter(|command| !(starts_experiment && is_preparation(command)))
        .map(|command| action(environment, seen_by(command), command))
        .collect();

    actions.dedup();
    capitalized(&actions.join(", then ").replace(char::is_control, " ")) + "."
}

/// Shows how each segment changes, and warns about the flags that use it.
fn add_segments(
    review: &mut ChangeReview,
    environment: &str,
    before: &State,
    after: &State,
    commands: &[Command],
) {
    let promoted = commands.iter().flat_map(|command| match command {
        Command::ImportFlags(import) => import.segments.as_slice(),
        _ => &[],
    });

    let imported = commands.iter().flat_map(|command| match command {
        Command::ImportFlags(import) => import.imported_segments.as_slice(),
        _ => &[],
    });

    let imported = imported.filter_map(|imported_segment| {
        Some(key_of(
            &imported_segment.set.as_ref()?.segment.as_ref()?.name,
        ))
    });

    let segments: BTreeSet<&str> = commands
        .iter()
        .filter_map(segment_of)
        .chain(promoted.map(|promoted_segment| promoted_segment.segment.as_str()))
        .chain(imported)
        .collect();

    for key in segments {
        let [old, new] = [before, after].map(|state| state.segment_with_users(environment, key));
        add_diff(
            review,
            &format!("Segment {key}"),
            super::segment_text::compared(old.as_ref(), new.as_ref()),
        );

        add_list_change(
            review,
            key,
            [before, after].map(|state| state.segment_units(environment, key)),
        );

        let mut users = old
            .map(|old| [old.used_by_flags, old.used_by_segments].concat())
            .unwrap_or_default();
        users.extend(
            before
                .flags_scheduled_with(environment, key)
                .map(|flag| format!("a scheduled change of {flag}")),
        );

        if !users.is_empty() {
            review.warnings.push(format!(
                "The segment {key} is used by {}.",
                Cut::new(users, MAX_SEGMENT_USERS).joined(", ")
            ));
        }
    }
}

/// Shows how each flag's guardrails change.
fn add_guardrails(
    review: &mut ChangeReview,
    environment: &str,
    before: &State,
    after: &State,
    commands: &[Command],
) {
    let defaults = [before, after].map(|state| {
        let settings = state.guard_settings(environment).audited();
        Some(
            settings
                .into_iter()
                .map(|line| line + "\n")
                .collect::<String>(),
        )
    });
    if defaults.first() != defaults.last() {
        add_diff(review, "Defaults of rollouts", defaults);
    }

    for command in commands {
        if let Command::PutRecord(put) = command
            && let Ok((_, key)) = parse_record_name::<Guard>(&put.name)
        {
            let lines = |state: &State| {
                Some(
                    state
                        .stored::<Guard>(environment, key)?
                        .value
                        .rules
                        .chunks(1)
                        .map(|rule| guardrails(rule) + "\n")
                        .collect(),
                )
            };

            add_diff(
                review,
                &format!("Guardrails of {key}"),
                [before, after].map(lines),
            );
        }
    }
}

/// Adds a warning, and how to follow it on the command line.
pub fn add_hinted(review: &mut ChangeReview, warning_and_hint: Option<(String, String)>) {
    if let Some((warning, hint)) = warning_and_hint {
        review.warnings.push(warning);
        review.hints.push(hint);
    }
}

/// A warning if teams leave nobody who could approve a change to these flags.
pub fn lacking_approver(
    caller: &Caller,
    state: &State,
    flags: &[String],
) -> Option<(String, String)> {
    let by_team: BTreeMap<String, &String> = flags
        .iter()
        .map(|flag| (state.team_after_request(&caller.principal, flag), flag))
        .collect();

    let teams: Vec<String> = by_team
        .keys()
        .filter(|team| !team.is_empty())
        .cloned()
        .collect();

    let remedy = if by_team.len() > 1 {
        "Split it by team, or add"
    } else {
        "Add"
    };

    (!teams.is_empty()
        && !state.has_approver(
            &caller.principal,
            &caller.environment,
            &Vec::from_iter(by_team.into_values()),
        ))
    .then(|| {
        let warning = format!(
            "Nobody else who has signed in can approve this for {}. {remedy} a reviewer.",
            teams.join(" and ")
        );
        (
            warning,
            "Add a reviewer with 'featureops team set'.".to_owned(),
        )
    })
}

/// What keeps a new rollout from reaching its whole audience, or from protecting it.
fn add_rollout_warnings(review: &mut ChangeReview, environment: &str, state: &State, flag: &Flag) {
    let key = key_of(&flag.name);
    let rollout = state.rollout(environment, key).unwrap_or_default();
    let plan = state.guard_plan(environment, key).unwrap_or_default();
    let earlier = flag
        .rules
        .iter()
        .filter(|rule| rollout.earlier_rules.contains(&rule.id));
    let (earlier, unnamed) = Cut::new(earlier, 5).into_parts();

    let mut warnings: Vec<String> = earlier
        .into_iter()
        .map(|rule| {
            format!(
                "{key}: the rollout does not reach the users of this earlier rule: {}.",
                words::rule(rule)
            )
        })
        .collect();
    warnings.extend((unnamed > 0).then(|| {
        let rules = plural(unnamed as u64, "more earlier rule");
        format!("{key}: the rollout does not reach the users of {rules}.")
    }));

    if !plan.rules.is_empty() && plan.autonomy < AutonomyLevel::A3Guarded {
        warnings.push(format!(
            "{key}: its protection level is below Guarded, so its guardrails cannot roll it back by themselves."
        ));
    }

    review.warnings.append(&mut warnings);
}

/// Lowering a release to everyone looks like its undo, but leaves out the audiences that had a rule of their own before it.
fn lost_audiences(
    environment: &str,
    before: &State,
    old: &Flag,
    new: &Flag,
) -> Option<(String, String)> {
    let key = key_of(&old.name);
    let history = before.flag_history(environment, key)?;
    // A revert or a promotion names the whole definition, so the rules that it replaced are not missed.
    let mut is_edit = true;
    let versions = history
        .newest_first()
        .filter(|version| version.definition.is_some())
        .take_while(|version| std::mem::replace(&mut is_edit, version.change == ChangeKind::Set))
        .filter_map(|version| Some((version.flag_version, version.definition?)));
    let (version, lost) = replaced_by_release(old, new, versions)?;
    let warning = format!(
        "{key}: turning it on for everyone replaced {}, such as: {}. This does not bring them back; reverting to version {version} does.",
        plural(lost.len() as u64, "rule"),
        words::rule(lost.first()?)
    );
    Some((
        warning,
        format!("To revert, run 'featureops flag revert {key} --to {version}'."),
    ))
}

/// The rules that a release to everyone replaced, if `new` lowers that release to a share. They do not come back by themselves.
/// Returns them with the version that had them last.
fn replaced_by_release(
    old: &Flag,
    new: &Flag,
    mut versions: impl Iterator<Item = (u64, Flag)>,
) -> Option<(u64, Vec<Rule>)> {
    let released = variant_of_rest(old).filter(|rest| Some(*rest) != off_variant(old))?;
    if old.disabled || new.disabled || variant_of_rest(new).is_some() {
        return None;
    }

    let (version, before) = versions.find(|(_, flag)| variant_of_rest(flag) != Some(released))?;
    let is_lost = |rule: &&Rule| {
        let mut later = old.rules.iter().chain(&new.rules);
        !rule.conditions.is_empty()
            && !excludes(&before, rule)
            && !later.any(|kept| same_conditions(&kept.conditions, &rule.conditions))
    };
    let lost: Vec<Rule> = before.rules.iter().filter(is_lost).cloned().collect();
    (!before.disabled && !lost.is_empty()).then_some((version, lost))
}

/// What an edit does that its audiences do not show.
fn side_effects(old: &Flag, new: &Flag, change: &ChangeRequest) -> Vec<String> {
    let key = key_of(&new.name);
    let removed = kept_rules::removed(old, new, Origin::of(change));
    let mut warnings = Vec::from_iter(removed.as_ref().map(kept_rules::sentence));

    let [had, has] = [old, new].map(|flag| {
        BTreeMap::from_iter(flag.rules.iter().filter_map(|rule| match &rule.serve {
            Some(Serve::Split(split)) => Some((&rule.id, split)),
            _ => None,
        }))
    });

    let starts_anew = has
        .iter()
        .any(|(id, split)| !had.contains_key(id) && split.runs.len() <= split.variants.len());
    let lost = had.iter().find(|(id, split)| {
        starts_anew && !has.contains_key(*id) && split.runs.len() > split.variants.len()
    });
    warnings.extend(lost.map(|(id, _)| {
        format!("{key}: a new split replaces the rule {id}, so many users change their variant. To keep them, give it that id.")
    }));
    if !new.prerequisites.is_empty() && !old.archived && old.default_variant != new.default_variant
    {
        let variant = new
            .default_variant
            .as_deref()
            .unwrap_or(words::CODE_DEFAULT);

        warnings.push(format!(
            "{key}: users who fail a prerequisite get the default too, which is now {variant}."
        ));
    }

    warnings
}

/// A ship to an audience leaves a rule for the other users. A share cannot pass it if it must stay behind a later exclusion.
fn unreached_outsiders(flag: &Flag, change: &ChangeRequest) -> Option<(String, String)> {
    let rule = change.operations.iter().find_map(|step| {
        let Some(Operation::EditFlag(request)) = &step.request else {
            return None;
        };
        let share = match &request.edit {
            Some(Edit::TurnOn(share)) if request.name == flag.name => share,
            _ => return None,
        };
        let variant = Some(&share.variant)
            .filter(|variant| !variant.is_empty())
            .or(on_variant(flag));

        let withholds = |rule: &&Rule| {
            let both = [rule.conditions.as_slice(), share.conditions.as_slice()].concat();
            is_audience_rule(flag, &rule.id)
                && variant.is_none_or(|variant| !serves(rule, variant))
                && lint::contradiction(&both).is_none()
        };
        flag.rules
            .iter()
            .take_while(|rule| !lint::covers(&rule.conditions, &share.conditions))
            .find(withholds)
    })?;

    let warning = format!(
        "{}: this does not reach the users of the rule {}, which an experiment's ship has left: {}. To reach them, move that rule to the end.",
        key_of(&flag.name),
        rule.id,
        words::rule(rule)
    );
    let hint = "Move the rule with 'featureops flag set'.".to_owned();
    Some((warning, hint))
}

/// The first rule that matches decides, so a new exclusion spares the users of the rules ahead of it.
fn late_exclusions(old: &Flag, new: &Flag) -> Option<String> {
    let off = off_variant(new).filter(|_| !old.archived)?;
    let is_new = |rule: &Rule| {
        old.rules
            .iter()
            .all(|known| known.conditions != rule.conditions)
    };

    let at = new.rules.iter().rposition(|rule| {
        !rule.conditions.is_empty()
            && serves(rule, off)
            && is_new(rule)
            && !is_audience_rule(new, &rule.id)
    })?;

    let mut first = new.clone();
    let exclusion = first.rules.remove(at);
    let differs = |other: &Flag| {
        lint::partition(new, other)
            .iter()
            .any(|part| part.before != part.after)
    };

    let excludes_anybody = differs(&first);
    first.rules.insert(0, exclusion.clone());
    (!excludes_anybody && differs(&first)).then(|| {
        format!(
            "{}: the rule {} excludes nobody, because earlier rules serve its users. Move it to the top.",
            key_of(&new.name),
            exclusion.id
        )
    })
}

/// A kill switch needs no approval, so a flag that requires another one's safe variant can reach everyone by itself.
fn inverse_prerequisites<'a>(
    environment: &'a str,
    state: &'a State,
    flag: &'a Flag,
) -> impl Iterator<Item = String> {
    flag.prerequisites.iter().filter_map(move |prerequisite| {
        let other = state.flag(environment, &prerequisite.flag)?;
        let safe =
            other.safe_variant.as_ref().or(off_variant(&other)).filter(|safe| prerequisite.variants.contains(safe))?;
        Some(format!(
            "{} requires {}={safe}. If {} is rolled back, which needs no approval, all users meet that.",
            key_of(&flag.name),
            prerequisite.flag,
            prerequisite.flag
        ))
    })
}

/// What a promotion does not copy: segments that the two environments define differently.
fn left_behind(environment: &str, state: &State, command: &Command, flag: &Flag) -> Vec<String> {
    let Command::ImportFlags(import) = command else {
        return Vec::new();
    };
    let from = key_of(&import.promoted_from);
    let is_promoted = import
        .flags
        .iter()
        .any(|imported_flag| imported_flag.name == flag.name)
        && !from.is_empty();

    let keys = state.segments_asked(from, is_promoted.then_some(flag));
    let is_copied = |key: &String| {
        import
            .segments
            .iter()
            .any(|promoted_segment| promoted_segment.segment == *key)
    };

    let differing = keys
        .into_iter()
        .filter(|key| !is_copied(key) && !state.is_same_segment(key, [from, environment]));
    differing
        .map(|key| {
            format!("The segment {key} has other users in {environment} than in {from}, and is not copied.")
        })
        .collect()
}

/// What a pending schedule shows on its flag. `summary` is of that flag's part of the change, because a reader may see no other.
pub fn schedule_description(
    review: &ChangeReview,
    schedule: &Schedule,
    summary: &str,
    reason: &str,
) -> String {
    let changed = review.audiences.iter().filter(|audience| {
        schedule.intent.is_none()
            && audience.flag == schedule.flag
            && audience.before != audience.after
    });
    let mut parts: Vec<String> = changed
        .map(|audience_share| {
            format!(
                "{}: {}",
                audience_share.audience,
                words::shares(&audience_share.after)
            )
        })
        .collect();
    if parts.is_empty() {
        parts.push(summary.trim_end_matches('.').to_owned());
    }
    parts.extend((!reason.is_empty()).then(|| reason.to_owned()));
    parts.join(". ").chars().take(1_000).collect()
}

fn add_diff(review: &mut ChangeReview, title: &str, [before, after]: [Option<String>; 2]) {
    let lines = featureops_diff::lines(
        &before.unwrap_or_default(),
        &after.unwrap_or_default(),
        Some(CONTEXT_LINES),
    );
    add_lines(review, title, &lines);
}

/// Rules are compared by their ids, and shown without those that were generated.
fn add_flag_diff(review: &mut ChangeReview, key: &str, flags: [&Flag; 2]) {
    let [[old, new], [shown_old, shown_new]] = [words::flag, words::numbered_flag].map(|text| {
        flags.map(|flag| {
            if flag.archived {
                String::new()
            } else {
                text(flag)
            }
        })
    });
    let lines = featureops_diff::lines_shown_as(
        [&old, &new],
        [&shown_old, &shown_new],
        Some(CONTEXT_LINES),
    );
    add_lines(review, &format!("Flag {key}"), &lines);
}

fn add_lines(review: &mut ChangeReview, title: &str, lines: &str) {
    if !lines.is_empty() {
        review.diff += &format!(" {title}\n{}\n", lines.trim_end_matches('\n'));
    }
}

/// Two lists of one length can hold different users.
fn add_list_change(review: &mut ChangeReview, key: &str, lists: [Option<(Shards, u64)>; 2]) {
    let [old, new] = lists.map(|list| list.map(|(shards, _)| shards.concat()).unwrap_or_default());
    let only = |users: &[u64], other: &[u64]| {
        users
            .iter()
            .filter(|user| other.binary_search(user).is_err())
            .count() as u64
    };
    let lines: Vec<String> = [
        ('-', only(&old, &new), "removed"),
        ('+', only(&new, &old), "added"),
    ]
    .into_iter()
    .filter(|(_, users, _)| *users > 0)
    .map(|(sign, users, verb)| format!("{sign}{} {verb}\n", plural(users, "user")))
    .collect();
    if !lines.is_empty() {
        review.diff += &format!(" List of the segment {key}\n{}", lines.concat());
    }
}

/// The flag with its standing ramps going on, if nothing holds them `after` the change. A rehearsal starts no clock.
fn with_freed_ramps(mut flag: Flag, after: &State, environment: &str, key: &str) -> Flag {
    let now_ms = after.log_time_ms();
    for rule in &mut flag.rules {
        if let Some(Serve::Ramp(ramp)) = &mut rule.serve
            && ramp.is_stopped(now_ms)
            && after
                .holds_against(environment, key, Mover::Ramp)
                .is_empty()
        {
            *ramp = ramp.started(now_ms);
        }
    }
    flag
}

fn add_audiences(review: &mut ChangeReview, key: &str, old: &Flag, new: &Flag, apply_ms: i64) {
    let [before, after] = lint::Serving::around(old, new, apply_ms);
    let audiences = lint::partition(before.fixed(), after.fixed());
    if audiences.iter().all(|part| part.before == part.after) && old.targeting == new.targeting {
        return;
    }
    let rest = if audiences.len() > 1 {
        "Everyone else"
    } else {
        "Everyone"
    };

    review
        .audiences
        .extend(audiences.into_iter().map(|part| AudienceShare {
            flag: key.to_owned(),
            audience:
                words::audience(&part).map_or_else(|| rest.to_owned(), |text| format!("If {text}")),
            before: part.before,
            after: part.after,
        }));

    // What has gone needs a note only if the earlier shares leave its users out.
    let earlier = before.qualifiers.iter().filter(|qualifier| {
        let is_same_kind =
            |later| std::mem::discriminant(later) == std::mem::discriminant(*qualifier);
        qualifier.is_exception() && !after.qualifiers.iter().any(is_same_kind)
    });
    review.notes.extend(
        earlier
            .map(|qualifier| format!("{key}, before the change: {}.", serving::clause(qualifier))),
    );
    let later = after.qualifiers.iter();
    review
        .notes
        .extend(later.map(|qualifier| format!("{key}: {}.", serving::clause(qualifier))));
}

/// The findings about rules that the change adds.
fn lints(
    environment: &str,
    before: (&State, &Flag),
    after: (&State, &Flag),
) -> impl Iterator<Item = String> {
    let [old, new] = [before, after].map(|(state, flag)| {
        let segments = state.segments(environment, "", usize::MAX);
        let findings = lint::findings(
            std::slice::from_ref(flag),
            &state.environment(environment),
            &segments,
        );

        let about_serving = findings.into_iter().filter(|finding| {
            matches!(
                finding.code,
                "rule-never-matches" | "allocation-never-reached" | "never-buckets"
            )
        });

        let describe = |finding: lint::Finding| {
            let index = finding
                .path
                .strip_prefix("rules[")
                .and_then(|rest| rest.strip_suffix(']')?.parse::<usize>().ok());

            match index.and_then(|index| flag.rules.get(index)) {
                // The node adds this rule itself. If an earlier one takes its users, they stay out of the experiment as well.
                Some(rule)
                    if finding.code == "rule-never-matches"
                        && is_audience_rule(flag, &rule.id)
                        && !is_audience_rule(before.1, &rule.id) =>
                {
                    None
                }
                Some(rule) => Some(format!(
                    "rule {} {}",
                    rule.id,
                    finding
                        .message
                        .replacen("unreachable:", "is unreachable, because", 1)
                )),
                None => Some(finding.message),
            }
        };

        about_serving.filter_map(describe).collect::<Vec<_>>()
    });

    new.into_iter()
        .filter(move |finding| !old.contains(finding))
}

/// What the flag's kill switch means for the change.
fn kill_switch_note(old: &Flag, new: &Flag, change: &ChangeRequest) -> Option<String> {
    // Turning on what is on changes nothing, but its author must still learn of a trip.
    let is_switched = change.operations.iter().any(
        |step| matches!(&step.request, Some(Operation::EditFlag(edit)) if edit.name == new.name),
    );
    if !is_switched
        && old.rules == new.rules
        && old.disabled == new.disabled
        && old.default_variant == new.default_variant
        && old.archived == new.archived
    {
        return None;
    }

    let key = key_of(&new.name);
    new.trip.as_ref().map(|_| {
        format!("{key} is stopped by the kill switch or a rollback, so everyone keeps its safe variant until it is resumed. The shares apply from then on.")
    })
}
