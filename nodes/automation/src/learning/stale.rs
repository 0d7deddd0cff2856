//! Gathers the evidence about an environment's flags for the stale-flag model.

use std::collections::BTreeMap;

use featureops_core::refusal::clip;
use featureops_core::replication::replica::Replica;
use featureops_core::usage::{day_of, read};
use featureops_learning::Kind;
use featureops_learning::stale::{self, Action, CodeReferences, DailyUsage, FlagHistory, FlagType};
use featureops_proto::timestamp;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::stale_assessment::Category;
use featureops_proto::v1::{
    self, CleanupDecision, Flag, Purpose, StaleAssessment, StaleReport, cleanup_decision,
};
use featureops_state::State;
use featureops_state::learning::{DAY_MS, USAGE};
use featureops_state::store::Resource as _;
use prost::Message as _;
use tonic::Status;

use super::models::{self, Serving};
use super::{factor, flags, key_of, millis, record_id, versions};

/// The id of an environment's weekly report.
pub const WEEKLY: &str = "weekly";
const MAX_WEEKLY_FLAGS: usize = 100;
const MAX_LOCATIONS: usize = 10;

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
    /// All repositories together.
    code: v1::CodeScan,
    /// The time and repository of the oldest scan.
    oldest_scan: Option<(i64, String)>,
}

impl<'a> Evidence<'a> {
    pub fn load(replica: &'a Replica, environment: &'a str) -> Self {
        let mut evidence = replica.read(|state| Self {
            replica,
            environment,
            now_ms: state.log_time_ms(),
            serving: models::serving(state, Kind::Stale),
            hidden_clients: read::hidden_clients(state, environment),
            tracked_since_day: read::tracked_since_day(state),
            owner_active_ms: owner_activity(state, environment),
            code: v1::CodeScan::default(),
            oldest_scan: None,
        });
        let next =
            |after: &str| replica.read(|state| state.stored_in::<v1::CodeScan>(environment, after).next());
        for scan in std::iter::successors(next(""), |last| next(&last.id)) {
            evidence.code.dynamic_keys = evidence.code.dynamic_keys.saturating_add(scan.value.dynamic_keys);
            for (key, found) in scan.value.references {
                let all = evidence.code.references.entry(key).or_default();
                all.count = all.count.saturating_add(found.count);
                let locations = found.locations.iter().take(MAX_LOCATIONS - all.locations.len());
                all.locations.extend(locations.map(|location| format!("{}: {location}", scan.id)));
            }
            evidence.oldest_scan = evidence.oldest_scan.into_iter().chain([(scan.update_ms, scan.id)]).min();
        }
        evidence
    }

    fn references(&self, key: &str) -> Option<v1::CodeReferences> {
        self.oldest_scan.as_ref().map(|_| self.code.references.get(key).cloned().unwrap_or_default())
    }

    fn kept(&self, key: &str) -> Option<CleanupDecision> {
        Some(self.replica.read(|state| state.stored(self.environment, &record_id(key, "keep")))?.value)
    }

    /// The history of `flag`, which may be an earlier version, up to a time.
    fn history(&self, flag: &Flag, until_ms: i64) -> FlagHistory {
        let (environment, key) = (self.environment, key_of(flag));
        let (usage, dependents) = self.replica.read(|state| {
            (
                read::flag_usage(state, environment, key, USAGE.periods),
                state.resting_on(environment, key).len(),
            )
        });
        let versions = versions(self.replica, environment, key);
        let restores = versions.iter().zip(versions.iter().skip(1)).filter_map(|(before, after)| {
            (before.change == "archive" && after.flag_version <= flag.flag_version).then_some(after.time)
        });
        let kept_ms = restores
            .chain(self.kept(key).map(|kept| kept.time))
            .map(millis)
            .filter(|ms| *ms <= until_ms)
            .max();
        let ramp_end_ms = super::draft::ramps(flag).map(|ramp| millis(ramp.end_time).min(until_ms)).max();
        let days = usage.days.into_iter().filter(|day| millis(day.start_time) <= until_ms);
        FlagHistory {
            key: key.to_owned(),
            flag_type: flag_type(flag),
            created_day: day_of(millis(flag.create_time)),
            changed_day: day_of(millis(flag.update_time).max(ramp_end_ms.unwrap_or(0))),
            tracked_since_day: self.tracked_since_day,
            usage: days
                .map(|day| DailyUsage { day: day_of(millis(day.start_time)), variants: day.variants })
                .collect(),
            fixed_variant: fixed_variant(flag, until_ms).cloned(),
            serves_false: fixed_value(flag, until_ms)
                .is_some_and(|value| matches!(value.kind, Some(prost_types::value::Kind::BoolValue(false)))),
            disabled: flag.disabled,
            changes: u32::try_from(flag.flag_version).unwrap_or(u32::MAX),
            running_experiment: flag.allocation.is_some(),
            dependents: dependents as u32,
            hidden_clients: self.hidden_clients,
            owner_active_day: self.owner_active_ms.get(&flag.owner).copied().map(day_of),
            code: self.oldest_scan.as_ref().zip(self.references(key)).map(|((scan_ms, _), found)| {
                CodeReferences {
                    scan_day: day_of(*scan_ms),
                    references: found.count,
                    dynamic_keys: self.code.dynamic_keys,
                }
            }),
            kept_day: kept_ms.map(day_of),
        }
    }

    /// A training example. `flag` is the version before the action.
    pub fn decision(&self, flag: &Flag, action: cleanup_decision::Action, time_ms: i64) -> CleanupDecision {
        let decision = stale::Decision::new(&self.history(flag, time_ms), action_of(action), day_of(time_ms));
        CleanupDecision {
            flag: decision.key,
            action: action.into(),
            time: Some(timestamp(time_ms)),
            features: decision.features,
            reason: String::new(),
        }
    }

    /// A reason against removal that lies outside the flag's own history.
    fn objection(&self, state: &State, flag: &Flag) -> Option<&'static str> {
        let key = key_of(flag);
        let differs = |other: &String| {
            state.flag(other, key).is_some_and(|there| {
                !there.archived && fixed_value(&there, self.now_ms) != fixed_value(flag, self.now_ms)
            }) && (read::flag_usage(state, other, key, 14).evaluations > 0
                || read::hidden_clients(state, other))
        };
        if !state.schedules(self.environment, "", 1, key, false).is_empty() {
            Some("A change to this flag is scheduled")
        } else if state.environments().iter().any(differs) {
            Some("Another environment still serves a different value")
        } else {
            None
        }
    }

    /// # Errors
    /// The model is not a stale-flag model.
    pub fn explain(&self, flag: &Flag) -> Result<StaleAssessment, Status> {
        let assessed =
            stale::assess(&self.serving.model, &self.history(flag, self.now_ms), day_of(self.now_ms))
                .map_err(|error| Status::internal(error.to_string()))?;
        let (key, mut reasons) = (key_of(flag), assessed.reasons);
        let category = match assessed.category {
            stale::Category::SafeToRemove => match self.replica.read(|state| self.objection(state, flag)) {
                Some(objection) => {
                    reasons.insert(0, objection.to_owned());
                    Category::Review
                }
                None => Category::SafeToRemove,
            },
            stale::Category::Review => Category::Review,
            stale::Category::Healthy => Category::Healthy,
            stale::Category::Exempt => Category::Exempt,
        };
        reasons.extend(
            self.kept(key)
                .filter(|kept| !kept.reason.is_empty())
                .map(|kept| format!("Kept: {}", kept.reason)),
        );
        let usage =
            self.replica.read(|state| read::flag_usage(state, self.environment, key, read::DEFAULT_DAYS));
        Ok(StaleAssessment {
            flag: assessed.key,
            category: category.into(),
            probability: assessed.probability,
            stale_time: assessed.stale_day.map(|day| timestamp(day * DAY_MS)),
            reasons,
            owner: clip(&flag.owner),
            fixed_value: fixed_value(flag, self.now_ms).cloned(),
            usage: Some(v1::FlagUsage { days: Vec::new(), hidden_clients: self.hidden_clients, ..usage }),
            code: self.references(key),
            factors: assessed.factors.into_iter().map(factor).collect(),
            notes: self.notes(),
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
        match &self.oldest_scan {
            None => notes.push("No code references are known; run `featureops stale scan PATH --upload`.".to_owned()),
            Some((time_ms, repository)) if day_of(self.now_ms) - day_of(*time_ms) > 30 => notes.push(format!(
                "Code references are ignored because the scan of {repository} is over 30 days old; upload it again or \
                 run `featureops stale delete-scan {repository}`."
            )),
            Some(_) => {}
        }
        notes
    }

    /// Assesses the given flags. Unknown keys are limited to those with `prefix`.
    ///
    /// # Errors
    /// As for [`Self::explain`].
    pub fn report(&self, flags: impl IntoIterator<Item = Flag>, prefix: &str) -> Result<StaleReport, Status> {
        let mut report = StaleReport {
            unknown_keys: self.replica.read(|state| read::unknown_keys(state, self.environment, prefix)),
            model_version: self.serving.version,
            from_prior: self.serving.model.is_prior(),
            notes: self.notes(),
            create_time: Some(timestamp(self.now_ms)),
            ..StaleReport::default()
        };
        for flag in flags {
            let mut assessed =
                StaleAssessment { factors: Vec::new(), notes: Vec::new(), ..self.explain(&flag)? };
            if let Some(code) = &mut assessed.code {
                code.locations.clear();
            }
            *report.totals.entry(assessed.category().as_str_name().to_owned()).or_default() += 1;
            report.flags.push(assessed);
        }
        Ok(report)
    }

    pub(super) fn weekly_report(&self) -> Result<StaleReport, Status> {
        let mut report =
            self.report(flags(self.replica, self.environment, "").filter(|flag| !flag.archived), "")?;
        report.flags.retain(|flag| flag.category() <= Category::Review);
        report
            .flags
            .sort_by(|a, b| a.category.cmp(&b.category).then(b.probability.total_cmp(&a.probability)));
        report.flags.truncate(MAX_WEEKLY_FLAGS);
        while report.encoded_len() > StaleReport::MAX_BYTES && report.flags.pop().is_some() {}
        Ok(report)
    }
}

fn owner_activity(state: &State, environment: &str) -> BTreeMap<String, i64> {
    let mut latest: BTreeMap<&str, i64> = BTreeMap::new();
    // An archive is the outcome that the model predicts, so it must not count as activity.
    for record in state.environment_flags(environment).filter(|record| !record.archived) {
        if let Some(flag) = record.definition.as_ref().filter(|flag| !flag.owner.is_empty()) {
            let active_ms = latest.entry(flag.owner.as_str()).or_default();
            *active_ms = record.update_ms.max(*active_ms);
        }
    }
    latest.into_iter().map(|(owner, active_ms)| (owner.to_owned(), active_ms)).collect()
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

fn fixed_value(flag: &Flag, now_ms: i64) -> Option<&prost_types::Value> {
    flag.variants.get(fixed_variant(flag, now_ms).filter(|_| !flag.disabled)?)
}

/// The variant that every identified user gets, if the definition proves that there is one.
fn fixed_variant(flag: &Flag, now_ms: i64) -> Option<&String> {
    if flag.trip.is_some() || flag.allocation.is_some() || !matches!(flag.targeting.trim(), "" | "{}") {
        return None;
    }
    let mut served: Vec<&String> = flag.forced.values().collect();
    let catch_all = flag.rules.iter().position(|rule| rule.conditions.is_empty());
    for rule in flag.rules.iter().take(catch_all.map_or(usize::MAX, |index| index + 1)) {
        match rule.serve.as_ref()? {
            Serve::Variant(variant) => served.push(variant),
            Serve::Split(split) => {
                served.extend(
                    split.variants.iter().filter(|arm| arm.weight_basis_points > 0).map(|arm| &arm.variant),
                );
            }
            Serve::Ramp(ramp)
                if millis(ramp.end_time) <= now_ms
                    && matches!(ramp.end_basis_points, None | Some(10_000)) =>
            {
                served.push(&ramp.variant);
            }
            Serve::Ramp(_) => return None,
        }
    }
    if catch_all.is_none() || !flag.prerequisites.is_empty() {
        served.push(flag.default_variant.as_ref()?);
    }
    served.dedup();
    served.pop().filter(|_| served.is_empty())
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
            (&["age > 3 -> on", "always -> on", "always -> off"], 0, Some("on")),
            (&["always -> split on=100%,off=0%"], 0, Some("on")),
            (&["always -> split on=99%,off=1%"], 0, None),
            (&[ramp], DAY_MS, None),
            (&[ramp], 2 * DAY_MS, Some("on")),
        ];
        for (texts, now_ms, expected) in cases {
            let rules =
                texts.iter().map(|text| featureops_text::rule::parse_rule(text, "r").unwrap()).collect();
            let mut flag = Flag { rules, default_variant: Some("off".into()), ..Flag::default() };
            assert_eq!(fixed_variant(&flag, now_ms).map(String::as_str), expected, "{texts:?}");
            flag.forced.insert("user".into(), "beta".into());
            assert_eq!(fixed_variant(&flag, now_ms), None);
        }
    }
}
