//! Gathers the evidence about an environment's flags for the stale-flag model.

use std::collections::BTreeMap;

use featureops_core::refusal::clip;
use featureops_core::replication::replica::Replica;
use featureops_core::usage::{day_of, read};
use featureops_evaluation::flagd::possible_results;
use featureops_learning::Kind;
use featureops_learning::stale::{
    self, Action, DailyUsage, FlagFacts, FlagHistory, FlagType, Import,
};
use featureops_proto::internal::cut::more_text;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::timestamp;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::stale_assessment::Category;
use featureops_proto::v1::{
    self, CleanupDecision, Environment, Flag, FlagVersionRecord, Purpose, StaleAssessment,
    StaleReport, cleanup_decision,
};
use featureops_state::State;
use featureops_state::learning::USAGE;
use featureops_state::store::Resource as _;
use prost::Message as _;
use tonic::Status;

use super::draft::serving;
use super::models::{self, Serving};
use super::scans::Scans;
use super::{factor, flags, key_of, millis, record_id, versions};

/// The id of an environment's weekly report.
pub const WEEKLY: &str = "weekly";
const MAX_WEEKLY_FLAGS: usize = 100;
/// Flags of each category that the weekly notification names.
const MAX_ANNOUNCED_FLAGS: usize = 10;
/// How long nobody may have read a flag that counts as gone.
const QUIET_DAYS: i64 = 14;
const SCAN_VALID_DAYS: i64 = 30;

/// What the assessments of one environment share.
pub struct Evidence<'a> {
    replica: &'a Replica,
    environment: &'a str,
    now_ms: i64,
    serving: Serving,
    hidden_clients: bool,
    tracked_since_day: i64,
    /// When any of an owner's flags last changed.
    owner_active_ms: BTreeMap<String, i64>,
    /// The environment's shared rules.
    shared: Environment,
    scans: Scans,
}

impl<'a> Evidence<'a> {
    pub fn load(replica: &'a Replica, environment: &'a str) -> Self {
        let scans = Scans::load(replica, environment);
        replica.read(|state| Self {
            replica,
            environment,
            now_ms: state.log_time_ms(),
            serving: models::serving(state, Kind::Stale),
            hidden_clients: read::hidden_clients(state, environment),
            tracked_since_day: read::tracked_since_day(state),
            owner_active_ms: owner_activity(state, environment),
            shared: state.environment(environment),
            scans,
        })
    }

    fn kept(&self, key: &str) -> Option<CleanupDecision> {
        Some(
            self.replica
                .read(|state| state.stored(self.environment, &record_id(key, "keep")))?
                .value,
        )
    }

    /// What is known about `flag`, which may be an earlier version, up to a time.
    fn facts(&self, flag: &Flag, until_ms: i64) -> FlagFacts {
        let environment = self.environment;
        let key = key_of(flag);
        let (usage, dependents) = self.replica.read(|state| {
            (
                read::flag_usage(state, environment, key, USAGE.periods),
                state.resting_on(environment, key).len(),
            )
        });

        let versions = versions(self.replica, environment, key);
        let restores =
            versions
                .iter()
                .zip(versions.iter().skip(1))
                .filter_map(|(before, after)| {
                    (before.change == ChangeKind::Archive
                        && after.flag_version <= flag.flag_version)
                        .then_some(after.time)
                });

        let kept_ms = restores
            .chain(self.kept(key).map(|kept| kept.time))
            .map(millis)
            .filter(|ms| *ms <= until_ms)
            .max();

        let ramp_end_ms = super::draft::ramps(flag)
            .map(|ramp| millis(ramp.delayed_end()).min(until_ms))
            .max();
        let days = usage
            .days
            .into_iter()
            .filter(|day| millis(day.start_time) <= until_ms);

        let arrived_ms = millis(flag.create_time);
        let changes = serving_changes(&versions, flag.flag_version);
        let origin = flag.origin.clone().unwrap_or_default();
        let created_ms = origin
            .create_time
            .map_or(arrived_ms, |time| millis(Some(time)).min(arrived_ms));
        let changed_ms = changes
            .last_ms
            .or(origin
                .update_time
                .map(|time| millis(Some(time)).min(until_ms)))
            .unwrap_or(created_ms);

        // An export does not list a flag's changes, but a release that is on there has been rolled out.
        let is_release = matches!(flag.purpose(), Purpose::Release | Purpose::Experiment);
        let was_rolled_out =
            (flag.imported || flag.origin.is_some()) && (is_release || origin.stale);
        let fixed = fixed_variant(flag, &self.shared, until_ms);
        let value = fixed
            .and_then(|name| flag.variants.get(name))
            .filter(|_| !flag.disabled);
        let history = FlagHistory {
            key: key.to_owned(),
            flag_type: flag_type(flag),
            created_day: day_of(created_ms),
            changed_day: day_of(changed_ms.max(ramp_end_ms.unwrap_or(0))),
            tracked_since_day: self.tracked_since_day.max(day_of(arrived_ms)),
            usage: days
                .map(|day| DailyUsage {
                    day: day_of(millis(day.start_time)),
                    variants: day.variants,
                })
                .collect(),
            fixed_variant: fixed.cloned(),
            serves_false: value.is_some_and(|value| *value == false.into()),
            disabled: flag.disabled,
            changes: 1 + changes.count + u32::from(was_rolled_out),
            running_experiment: flag.allocation.is_some() || !flag.held_variants.is_empty(),
            dependents: dependents as u32,
            hidden_clients: self.hidden_clients,
            owner_active_day: self.owner_active_ms.get(&flag.owner).copied().map(day_of),
            code: self.scans.evidence(key),
            kept_day: kept_ms.map(day_of),
        };

        let mut facts = FlagFacts::new(history, self.scans.doubt(key, arrived_ms));
        if flag.allocation.is_none() {
            facts.holdout = flag.held_variants.first().map(|held| held.holdout.clone());
        }
        if flag.origin.is_some() {
            let import = facts.import.insert(Import::default());
            let is_unchanged = changes.last_ms.is_none();
            import.day = day_of(arrived_ms);
            import.source = origin.source;
            import.is_undated = is_unchanged && origin.update_time.is_none();
            import.is_stale = is_unchanged && origin.stale;
        }

        facts
    }

    /// Adds a flag to the report on which challengers are tried out.
    pub(super) fn add_to(&self, report: &mut stale::Report, flag: &Flag) {
        report.add(&self.facts(flag, self.now_ms), day_of(self.now_ms));
    }

    /// A training example. `flag` is the version before the action.
    pub fn decision(
        &self,
        flag: &Flag,
        action: cleanup_decision::Action,
        time_ms: i64,
    ) -> CleanupDecision {
        let history = self.facts(flag, time_ms).history;
        let day = day_of(time_ms);
        let last_day = history.last_day_in_code(self.scans.last_reference_day(&history.key));
        let decision = match last_day.filter(|_| action == cleanup_decision::Action::Archive) {
            Some(last_day) => {
                let then_ms = time_ms.min((last_day + 1) * DAY_MS - 1);
                let then = self.facts(&self.version_at(flag, then_ms), then_ms).history;
                stale::Decision::archive(then, day_of(then_ms), day)
            }
            None => stale::Decision::new(&history, action_of(action), day),
        };

        CleanupDecision {
            flag: decision.key,
            action: action.into(),
            time: Some(timestamp(time_ms)),
            features: decision.features,
            reason: String::new(),
        }
    }

    /// The flag as it was defined at a time. Teams often switch a flag off after they have removed its code.
    fn version_at(&self, flag: &Flag, time_ms: i64) -> Flag {
        let mut versions = versions(self.replica, self.environment, key_of(flag));
        versions.retain(|version| {
            version.flag_version <= flag.flag_version && millis(version.time) <= time_ms
        });
        let flag_version = versions
            .last()
            .map_or(flag.flag_version, |version| version.flag_version);
        let definition = versions
            .into_iter()
            .rev()
            .find_map(|version| version.definition);
        Flag {
            name: flag.name.clone(),
            create_time: flag.create_time,
            origin: flag.origin.clone(),
            flag_version,
            ..definition.unwrap_or_else(|| flag.clone())
        }
    }

    fn has_left_the_code(&self, flag: &Flag) -> bool {
        let key = key_of(flag);
        self.scans.evidence(key).is_some_and(|scan| {
            scan.references == 0 && day_of(self.now_ms) - scan.scan_day <= SCAN_VALID_DAYS
        }) && self.scans.doubt(key, millis(flag.create_time)).is_none()
    }

    /// A reason against removal that lies outside the flag's own history.
    fn objection(&self, state: &State, flag: &Flag) -> Option<String> {
        let key = key_of(flag);
        let is_gone = self.has_left_the_code(flag);
        let has_just_left = self
            .scans
            .last_reference_day(key)
            .is_some_and(|day| is_gone && day_of(self.now_ms) - day < QUIET_DAYS);

        let value = fixed_value(flag, &self.shared, self.now_ms);
        let in_environment = |other: &String| {
            let there = state.flag(other, key).filter(|there| !there.archived)?;
            let is_evaluated = || read::flag_usage(state, other, key, QUIET_DAYS).evaluations > 0;
            let differs = || fixed_value(&there, &state.environment(other), self.now_ms) != value;
            if !state.schedules(other, "", 1, key, false).is_empty() {
                Some(format!("A change to this flag is scheduled in {other}"))
            } else if !state.resting_on(other, key).is_empty() {
                Some(format!("Other flags have it as a prerequisite in {other}"))
            } else if is_gone && other != self.environment && is_evaluated() {
                Some(format!(
                    "Still evaluated in {other}, but not in the scanned code; check other repositories and old releases"
                ))
            } else if has_just_left && read::hidden_clients(state, other) {
                Some(format!(
                    "It left the code in the last {QUIET_DAYS} days, and bulk or in-process clients in {other} may still run an older release"
                ))
            } else if is_gone && read::hidden_clients(state, other) && differs() {
                Some(format!("It still serves a different value in {other}"))
            } else {
                None
            }
        };

        // A flag that is still in the code is safe only if its patch would be written.
        let against_patch = || {
            let found = self.objections(state, flag);
            (!is_gone && !found.is_empty())
                .then(|| format!("A patch is not safe: {}", found.join("; ")))
        };

        state
            .environments()
            .iter()
            .find_map(in_environment)
            .or_else(against_patch)
    }

    /// Why a patch that keeps this environment's value is not safe.
    fn objections(&self, state: &State, flag: &Flag) -> Vec<String> {
        let key = key_of(flag);
        let value = fixed_value(flag, &self.shared, self.now_ms);
        let mut found = Vec::new();
        for other in state.environments() {
            if value.is_some() && reads_default(state, &other, key) {
                found.push(format!(
                    "it is absent in {other}, which gets the default in the code"
                ));
            }

            let Some(there) = state.flag(&other, key).filter(|there| !there.archived) else {
                continue;
            };
            if matches!(
                there.purpose(),
                v1::Purpose::Operational | v1::Purpose::Permanent
            ) {
                found.push(format!(
                    "it is marked as {} in {other}",
                    there.purpose().as_str_name().to_lowercase()
                ));
            }

            found.extend(
                there
                    .trip
                    .is_some()
                    .then(|| format!("it is stopped by the kill switch or a rollback in {other}")),
            );

            if !state.schedules(&other, "", 1, key, false).is_empty() {
                found.push(format!("a change to it is scheduled in {other}"));
            }
            if value.is_some()
                && fixed_value(&there, &state.environment(&other), self.now_ms) != value
            {
                found.push(format!("it serves another value in {other}"));
            }
        }

        found
    }

    /// # Errors
    /// The model is not a stale-flag model.
    pub fn explain(&self, flag: &Flag) -> Result<StaleAssessment, Status> {
        let facts = self.facts(flag, self.now_ms);
        let assessed = stale::assess_facts(&self.serving.model, &facts, day_of(self.now_ms))
            .map_err(|error| Status::internal(error.to_string()))?;
        let key = key_of(flag);
        let mut reasons = assessed.reasons;
        let category = match assessed.category {
            stale::Category::SafeToRemove => {
                match self.replica.read(|state| self.objection(state, flag)) {
                    Some(objection) => {
                        reasons.insert(0, objection);
                        Category::Review
                    }
                    None => Category::SafeToRemove,
                }
            }
            stale::Category::Review => Category::Review,
            stale::Category::Healthy => Category::Healthy,
            stale::Category::Exempt => Category::Exempt,
        };

        reasons.extend(
            self.kept(key)
                .filter(|kept| !kept.reason.is_empty())
                .map(|kept| format!("Kept: {}", kept.reason)),
        );

        let usage = self
            .replica
            .read(|state| read::flag_usage(state, self.environment, key, read::DEFAULT_DAYS));
        let code = self.scans.references(key);
        let mut notes = self.notes();
        match facts.doubt() {
            Some(doubt) if reasons.iter().all(|reason| reason != doubt) => {
                notes.push(format!("{doubt}."))
            }
            None if code.as_ref().is_some_and(|code| code.count == 0) => {
                notes.extend(self.scans.unknown_keys_note())
            }
            _ => {}
        }

        Ok(StaleAssessment {
            flag: assessed.key,
            category: category.into(),
            probability: assessed.probability,
            stale_time: assessed.stale_day.map(|day| timestamp(day * DAY_MS)),
            reasons,
            owner: clip(&flag.owner),
            fixed_value: fixed_value(flag, &self.shared, self.now_ms).cloned(),
            usage: Some(v1::FlagUsage {
                days: Vec::new(),
                hidden_clients: self.hidden_clients,
                ..usage
            }),
            code,
            factors: assessed.factors.into_iter().map(factor).collect(),
            notes,
            objections: self.replica.read(|state| self.objections(state, flag)),
        })
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = self.serving.notes.clone();
        if self.hidden_clients {
            notes.push(
                "Bulk or in-process clients read this environment, so evaluation counts are incomplete."
                    .to_owned(),
            );
        }
        match self.scans.oldest().map(|scan| (&scan.time_ms, &scan.repository)) {
            None => notes.push("No code references are known, because no scan of the code was uploaded.".to_owned()),
            Some((time_ms, repository)) if day_of(self.now_ms) - day_of(*time_ms) > SCAN_VALID_DAYS => notes.push(format!(
                "Code references are ignored because the scan of {repository} is over 30 days old; upload it again, or delete it."
            )),
            Some(_) => {}
        }
        notes
    }

    /// Assesses the given flags. Unknown keys are limited to those with `prefix`.
    ///
    /// # Errors
    /// As for [`Self::explain`].
    pub fn report(
        &self,
        flags: impl IntoIterator<Item = Flag>,
        prefix: &str,
    ) -> Result<StaleReport, Status> {
        let mut report = StaleReport {
            unknown_keys: self
                .replica
                .read(|state| read::unknown_keys(state, self.environment, prefix)),
            model_version: self.serving.version,
            from_prior: self.serving.model.is_prior(),
            notes: self.notes(),
            create_time: Some(timestamp(self.now_ms)),
            ..StaleReport::default()
        };

        for flag in flags {
            let mut assessed = StaleAssessment {
                factors: Vec::new(),
                notes: Vec::new(),
                objections: Vec::new(),
                ..self.explain(&flag)?
            };

            if let Some(code) = &mut assessed.code {
                code.locations.clear();
            }
            *report
                .totals
                .entry(assessed.category().as_str_name().to_owned())
                .or_default() += 1;

            report.flags.push(assessed);
        }

        Ok(report)
    }

    pub(super) fn weekly_report(&self) -> Result<StaleReport, Status> {
        let mut report = self.report(
            flags(self.replica, self.environment, "").filter(|flag| !flag.archived),
            "",
        )?;
        report
            .flags
            .retain(|flag| flag.category() <= Category::Review);
        report.flags.sort_by(|a, b| {
            a.category
                .cmp(&b.category)
                .then(b.probability.total_cmp(&a.probability))
        });
        report.flags.truncate(MAX_WEEKLY_FLAGS);
        while report.encoded_len() > StaleReport::MAX_BYTES && report.flags.pop().is_some() {}
        Ok(report)
    }
}

/// Whether an environment lacks a flag although its code may run there. Production counts as soon as it has any flag.
fn reads_default(state: &State, environment: &str, key: &str) -> bool {
    let is_in_use = || {
        environment == featureops_proto::internal::PRODUCTION
            || read::hidden_clients(state, environment)
            || read::unknown_keys(state, environment, key)
                .iter()
                .any(|unknown| unknown.key == key)
    };
    state
        .flag(environment, key)
        .is_none_or(|flag| flag.archived)
        && state
            .environment_flags(environment)
            .any(|flag| !flag.archived)
        && is_in_use()
}

/// The text of the weekly notification. `None` if there is nothing to do.
pub(super) fn announcement(environment: &str, report: &StaleReport) -> Option<String> {
    let total = |category: Category| {
        report
            .totals
            .get(category.as_str_name())
            .map_or(0, |count| *count as usize)
    };

    let safe = total(Category::SafeToRemove);
    let review = total(Category::Review);
    let mut lines = vec![format!(
        "Stale flags in {environment}: {safe} safe to remove, {review} to review."
    )];
    for (category, title) in [
        (Category::SafeToRemove, "Safe to remove"),
        (Category::Review, "Review"),
    ] {
        let flags = report
            .flags
            .iter()
            .filter(|flag| flag.category() == category)
            .take(MAX_ANNOUNCED_FLAGS);

        let mut names: Vec<String> = flags
            .map(|StaleAssessment { flag, owner, .. }| {
                if owner.is_empty() {
                    flag.clone()
                } else {
                    format!("{flag} ({owner:.60})")
                }
            })
            .collect();

        if !names.is_empty() {
            let more = total(category).saturating_sub(names.len());
            names.extend(more_text(more));
            lines.push(format!("{title}: {}", names.join(", ")));
        }
    }

    lines.push(format!(
        "Details: featureops stale report --environment {environment}"
    ));
    (safe + review > 0).then(|| lines.join("\n"))
}

/// Changes of what a flag serves, after its creation.
#[derive(Debug, Default, PartialEq)]
struct Changes {
    count: u32,
    last_ms: Option<i64>,
}

/// Descriptions, owners and overrides for single users are no rollout. A trip is none either, but it restarts the wait.
fn serving_changes(oldest_first: &[FlagVersionRecord], until_version: u64) -> Changes {
    let mut changes = Changes::default();
    let mut previous = None;

    // What the dropped versions changed is unknown.
    if let Some(oldest) = oldest_first
        .first()
        .filter(|oldest| oldest.flag_version > 1)
    {
        changes = Changes {
            count: 1,
            last_ms: Some(millis(oldest.time)),
        };
    }

    for version in oldest_first
        .iter()
        .filter(|version| version.flag_version <= until_version)
    {
        let is_rollout = match &version.definition {
            Some(flag) => {
                let served = serving(&Flag {
                    forced: BTreeMap::new(),
                    stale_after_seconds: 0,
                    ..flag.clone()
                });

                let differs = previous
                    .as_ref()
                    .is_some_and(|previous| *previous != served);
                previous = Some(served);
                if !differs {
                    continue;
                }
                true
            }
            None => version.change == ChangeKind::Stop,
        };

        changes = Changes {
            count: changes.count + u32::from(is_rollout),
            last_ms: Some(millis(version.time)),
        };
    }

    changes
}

fn owner_activity(state: &State, environment: &str) -> BTreeMap<String, i64> {
    let mut latest: BTreeMap<&str, i64> = BTreeMap::new();

    // An archive is the outcome that the model predicts, so it must not count as activity.
    for record in state
        .environment_flags(environment)
        .filter(|record| !record.archived)
    {
        if let Some(flag) = record
            .definition
            .as_ref()
            .filter(|flag| !flag.owner.is_empty())
        {
            let active_ms = latest.entry(flag.owner.as_str()).or_default();
            *active_ms = record.update_ms.max(*active_ms);
        }
    }

    latest
        .into_iter()
        .map(|(owner, active_ms)| (owner.to_owned(), active_ms))
        .collect()
}

pub(super) fn action_of(action: cleanup_decision::Action) -> Action {
    match action {
        cleanup_decision::Action::Archive => Action::Archive,
        cleanup_decision::Action::Restore => Action::Restore,
        cleanup_decision::Action::Keep | cleanup_decision::Action::Unspecified => Action::Keep,
    }
}

pub(super) fn flag_type(flag: &Flag) -> FlagType {
    match flag.purpose() {
        Purpose::Unspecified | Purpose::Release => FlagType::Release,
        Purpose::Experiment => FlagType::Experiment,
        Purpose::Operational => FlagType::Operational,
        Purpose::Permanent => FlagType::Permanent,
    }
}

pub(super) fn fixed_value<'f>(
    flag: &'f Flag,
    shared: &Environment,
    now_ms: i64,
) -> Option<&'f prost_types::Value> {
    let variant = if flag.disabled {
        featureops_proto::internal::flag::fixed_variant(flag)
    } else {
        fixed_variant(flag, shared, now_ms)
    };
    flag.variants.get(variant?)
}

/// The variant that every identified user gets, if the definition proves that there is one.
fn fixed_variant<'f>(flag: &'f Flag, shared: &Environment, now_ms: i64) -> Option<&'f String> {
    if flag.trip.is_some() || flag.allocation.is_some() || !flag.held_variants.is_empty() {
        return None;
    }
    let mut served: Vec<&String> = flag.forced.values().collect();
    let has_logic = !matches!(flag.targeting.trim(), "" | "{}");
    if has_logic {
        for name in possible_results(&flag.targeting, shared)? {
            served.push(
                flag.variants
                    .get_key_value(name.as_ref().or(flag.default_variant.as_ref())?)?
                    .0,
            );
        }
    }

    let catch_all = flag
        .rules
        .iter()
        .position(|rule| rule.conditions.is_empty());

    for rule in flag
        .rules
        .iter()
        .take(catch_all.map_or(usize::MAX, |index| index + 1))
    {
        match rule.serve.as_ref()? {
            Serve::Variant(variant) => served.push(variant),
            Serve::Split(split) => {
                served.extend(
                    split
                        .variants
                        .iter()
                        .filter(|arm| arm.weight_basis_points > 0)
                        .map(|arm| &arm.variant),
                );
            }
            Serve::Ramp(ramp)
                if ramp.is_over(now_ms) && matches!(ramp.end_basis_points, None | Some(10_000)) =>
            {
                served.push(&ramp.variant);
            }
            Serve::Ramp(_) => return None,
        }
    }

    if (catch_all.is_none() && !has_logic) || !flag.prerequisites.is_empty() {
        served.push(flag.default_variant.as_ref()?);
    }
    served.dedup();

    // Targeting that does not compile serves errors.
    served.pop().filter(|_| {
        served.is_empty()
            && (!has_logic || featureops_evaluation::warnings(flag, shared).is_empty())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variant_is_fixed_only_if_no_rule_can_serve_another() {
        let ramp = r#"always -> ramp on from 1% at "1970-01-02T00:00:00Z" to 100% at "1970-01-03T00:00:00Z""#;
        let cases: [(&[&str], i64, Option<&str>); 7] = [
            (&[], 0, Some("off")),
            (&["age > 3 -> on"], 0, None),
            (
                &["age > 3 -> on", "always -> on", "always -> off"],
                0,
                Some("on"),
            ),
            (&["always -> split on=100%,off=0%"], 0, Some("on")),
            (&["always -> split on=99%,off=1%"], 0, None),
            (&[ramp], DAY_MS, None),
            (&[ramp], 2 * DAY_MS, Some("on")),
        ];

        for (texts, now_ms, expected) in cases {
            let rules = texts
                .iter()
                .map(|text| featureops_text::rule::parse_rule(text, "r").unwrap())
                .collect();

            let mut flag = Flag {
                rules,
                default_variant: Some("off".into()),
                ..Flag::default()
            };

            assert_eq!(
                fixed_variant(&flag, &Environment::default(), now_ms).map(String::as_str),
                expected,
                "{texts:?}"
            );

            flag.forced.insert("user".into(), "beta".into());
            assert_eq!(fixed_variant(&flag, &Environment::default(), now_ms), None);
        }
    }
}
