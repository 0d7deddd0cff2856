//! Turns a flag's history into features, and into the safety rules that no model can override.
//!
//! Teams remove a flag's code first and archive it weeks later. An archive's example therefore describes the last day on
//! which the flag was in the code. Only a change of what a flag serves counts as a change.
//!
//! A flag that somebody kept is safe only once it changes or leaves the code. An imported flag waits 14 days if it has no
//! references, because its clients may not have moved yet, or if its export has neither a date of its last change nor a
//! stale mark.

use std::collections::{BTreeMap, BTreeSet};

use super::{Category, CodeReferences, FlagFacts, FlagHistory, FlagType, SAFE_PROBABILITY};
use crate::Algorithm;
use crate::classifier::{Classifier, Feature, Task};

const RECENT_DAYS: i64 = 14;
/// A flag that has been on for everyone for this long is up for review.
const SETTLED_DAYS: i64 = 35;
const SCAN_VALID_DAYS: i64 = 30;
const KEEP_DAYS: i64 = 90;
/// How long a new flag may wait for its code to be written.
const PLANNING_DAYS: i64 = 90;
const YEAR_DAYS: i64 = 365;
const SEASONAL_GAP_DAYS: i64 = 21;
const SWITCH_WORDS: [&str; 8] = [
    "kill",
    "killswitch",
    "disable",
    "emergency",
    "maintenance",
    "breaker",
    "failover",
    "fallback",
];

pub(crate) const SAFETY: Task = Task {
    min_examples: crate::MIN_CLEANUP_EXAMPLES,
    intercept: -3.5,
    features: &[
        ("fixed_value", 3.5),
        ("days_unchanged", 2.0),
        ("mixed_traffic", -3.0),
        ("days_unused", 0.5),
        ("usage_decline", 0.3),
        ("seasonal", -4.0),
        ("toggled", -3.0),
        ("no_references", 5.0),
        ("dormant", -2.0),
        ("dynamic_keys", -1.0),
        ("hidden_usage", -1.5),
        ("operational", -3.0),
        ("experiment", 0.5),
        ("switch_name", -4.0),
        ("never_rolled_out", -4.5),
        ("age", 0.2),
        ("owner_inactive", 0.3),
        ("kept", -3.0),
        ("required", -8.0),
    ],
    challengers: &[Algorithm::Logistic, Algorithm::Boosting],
    anchored: true,
    examples: "archive or keep decisions about flags that were seen in use",
    positives: "archived flags",
    negatives: "kept or restored flags",
};

/// States that removing the code brings about. An example in one of them shows the result of a decision, not its grounds.
pub(super) const AFTER_REMOVAL: &[&str] = &["no_references", "dormant", "dynamic_keys"];
/// Features that depend on when an example was taken. Their weights are not learned.
pub(super) const UNLEARNED: &[&str] = &["days_unused", "usage_decline", "owner_inactive"];
/// Signs of a switch that is meant to stay. Nobody decides on most such flags, so examples say little about them.
const WARNINGS: &[&str] = &["toggled", "switch_name", "never_rolled_out", "kept"];

/// Whether any of the named features is above zero.
pub(super) fn has_any(values: &[f64], names: &[&str]) -> bool {
    SAFETY
        .features
        .iter()
        .zip(values)
        .any(|((name, _), value)| *value > 0.0 && names.contains(name))
}

pub(super) fn days_unchanged(values: &[f64]) -> f64 {
    let named = SAFETY
        .features
        .iter()
        .zip(values)
        .find(|((name, _), _)| *name == "days_unchanged");
    named.map_or(0.0, |(_, value)| *value)
}

/// The classifier that answers for a flag: the priors wherever the team's decisions do not support another answer.
pub(super) fn judge<'c>(
    trained: &'c Classifier,
    prior: &'c Classifier,
    features: &[f64],
) -> &'c Classifier {
    let Some(scope) = trained.scope else {
        return trained;
    };
    let [learned, assumed] = [trained, prior].map(|classifier| classifier.probability(features));
    let is_unsupported = if learned > assumed {
        has_any(features, WARNINGS) || days_unchanged(features) < scope.bolder_from
    } else {
        !scope.drops_flags && learned < SAFE_PROBABILITY && assumed >= SAFE_PROBABILITY
    };
    if is_unsupported || has_any(features, AFTER_REMOVAL) {
        prior
    } else {
        trained
    }
}

pub(super) struct Evidence<'a> {
    flag: &'a FlagHistory,
    today: i64,
    /// The code scan, if it is recent and not older than the flag.
    scan: Option<&'a CodeReferences>,
    unused_days: i64,
    recent_variants: BTreeSet<&'a str>,
    /// The drop in evaluations against the two weeks before, from 0 to 1.
    decline: f64,
    seasonal: bool,
    toggled: bool,
}

impl<'a> Evidence<'a> {
    pub fn new(flag: &'a FlagHistory, today: i64) -> Self {
        let mut by_age: BTreeMap<i64, (f64, BTreeSet<&str>)> = BTreeMap::new();
        for usage in &flag.usage {
            for (variant, count) in usage.variants.iter().filter(|(_, count)| **count > 0) {
                // Usage dated in the future, by a fast clock, counts as today's.
                let (total, variants) = by_age
                    .entry(today.saturating_sub(usage.day).max(0))
                    .or_default();
                *total += *count as f64;
                variants.insert(variant);
            }
        }

        let total = |from: i64| {
            by_age
                .range(from..from + RECENT_DAYS)
                .map(|(_, day)| day.0)
                .sum::<f64>()
        };

        // On a quiet day a split can serve one variant by chance.
        let mut served: Vec<_> = by_age
            .values()
            .filter(|(total, variants)| *total >= 20.0 && variants.len() == 1)
            .map(|day| &day.1)
            .collect();

        served.dedup();

        // A pause stops counting once the flag has been in steady use for half a year.
        let mut gaps = by_age.keys().zip(by_age.keys().skip(1)).take(180);
        let tracked_days = today
            .saturating_sub(flag.tracked_since_day.max(flag.created_day))
            .max(0);
        let oldest_scan = flag.created_day.max(today.saturating_sub(SCAN_VALID_DAYS));
        Self {
            flag,
            today,
            scan: flag
                .code
                .as_ref()
                .filter(|code| code.scan_day >= oldest_scan),
            unused_days: by_age.keys().next().copied().unwrap_or(tracked_days),
            recent_variants: by_age
                .range(..RECENT_DAYS)
                .flat_map(|(_, day)| day.1.iter().copied())
                .collect(),
            decline: (1.0 - (total(0) + 1.0) / (total(RECENT_DAYS) + 1.0)).max(0.0),
            seasonal: gaps.any(|(later, earlier)| earlier - later > SEASONAL_GAP_DAYS),
            toggled: served.len() > 2,
        }
    }

    fn since(&self, day: i64) -> i64 {
        self.today.saturating_sub(day).max(0)
    }

    fn unchanged_days(&self) -> i64 {
        self.since(self.flag.changed_day.max(self.flag.created_day))
    }

    fn fixed(&self) -> bool {
        self.flag.disabled || self.flag.fixed_variant.is_some()
    }

    fn evaluated(&self) -> bool {
        !self.recent_variants.is_empty()
    }

    fn referenced(&self) -> Option<bool> {
        self.scan.map(|scan| scan.references > 0)
    }

    fn left_the_code(&self) -> bool {
        self.referenced() == Some(false) && !self.evaluated()
    }

    fn dynamic_keys(&self) -> bool {
        self.scan
            .is_some_and(|scan| scan.references == 0 && scan.dynamic_keys > 0)
    }

    /// In the order of [`SAFETY`].
    pub fn features(&self) -> Vec<Feature> {
        let flag = self.flag;
        let either = Feature::either;
        let days = |days: i64, what: &str| {
            Feature::new(
                (days.min(365) as f64 / 30.0).ln_1p(),
                format!("Days since {what}: {days}"),
            )
        };

        let fixed = match &flag.fixed_variant {
            Some(variant) if !flag.disabled => format!("Serves `{variant}` to everybody"),
            _ => "The flag is disabled".into(),
        };

        let unused = if flag.hidden_clients {
            Feature::new(0.0, "Usage counts are incomplete".into())
        } else {
            days(
                self.unused_days,
                "the last evaluation or the start of counting",
            )
        };

        let gone = self.left_the_code();
        let silent = !self.evaluated();
        let dormant = silent && !flag.hidden_clients && !gone;

        // An experiment that ends on `false` has lost. Any other such flag may be waiting for its turn.
        let off = flag.disabled || (flag.serves_false && flag.flag_type != FlagType::Experiment);
        let never_rolled_out = !gone && (off || flag.changes <= 1);
        let owner_inactive = flag
            .owner_active_day
            .is_some_and(|day| self.since(day) > 90);
        let required = flag.running_experiment || flag.dependents > 0;
        vec![
            either(self.fixed(), &fixed, "Its rules can serve several variants"),
            days(self.unchanged_days(), "the last change"),
            either(
                self.recent_variants.len() > 1,
                "Served several variants recently",
                "Served at most one variant recently",
            ),
            unused,
            Feature::new(
                self.decline,
                format!("Evaluations fell {:.0}% in two weeks", self.decline * 100.0),
            ),
            either(
                self.seasonal,
                "Came back into use after a long pause",
                "No seasonal usage",
            ),
            either(
                self.toggled,
                "Was switched back and forth",
                "Was not switched back and forth",
            ),
            either(
                gone,
                "No code references and no recent evaluations",
                "May still be in the code",
            ),
            either(
                dormant,
                "Not evaluated recently, but may still be in the code",
                "No sign of rarely run code",
            ),
            either(
                self.dynamic_keys(),
                "The scan found keys built at run time",
                "No known dynamic keys",
            ),
            either(
                silent && flag.hidden_clients,
                "Bulk or in-process clients may be using it",
                "Its usage is visible",
            ),
            either(
                flag.flag_type == FlagType::Operational,
                "Operational flag",
                "Not an operational flag",
            ),
            either(
                flag.flag_type == FlagType::Experiment,
                "Experiment flag",
                "Not an experiment flag",
            ),
            either(
                !gone && names_a_switch(&flag.key),
                "The key suggests a kill switch",
                "No sign of an active kill switch",
            ),
            either(
                never_rolled_out,
                if off {
                    "Off, like a standby switch"
                } else {
                    "No rollout of it is on record"
                },
                "Was rolled out or left the code",
            ),
            days(self.since(flag.created_day), "creation"),
            either(
                owner_inactive,
                "The owner has been inactive for over 90 days",
                "The owner is active or unknown",
            ),
            either(
                flag.kept_day.is_some(),
                "Was kept or restored before",
                "Was never kept or restored",
            ),
            either(
                required,
                "An experiment or another flag needs it",
                "No experiment or flag needs it",
            ),
        ]
    }

    pub fn has_settled(&self) -> bool {
        self.unchanged_days() >= SETTLED_DAYS
    }

    /// Whether the last scan, however old, did not find a flag whose code has had time to be written.
    fn is_missing_from_code(&self) -> bool {
        let flag = self.flag;
        let is_missing =
            |scan: &CodeReferences| scan.references == 0 && scan.scan_day >= flag.created_day;
        flag.code.as_ref().is_some_and(is_missing)
            && (self.since(flag.created_day) >= RECENT_DAYS || !flag.usage.is_empty())
    }

    fn is_gone(&self) -> bool {
        self.is_missing_from_code() && !(self.evaluated() && self.dynamic_keys())
    }

    /// Whether a rule of thumb puts the flag up for review, whatever the model says.
    pub fn meets_plain_rule(&self) -> bool {
        let flag = self.flag;
        let is_on = flag.fixed_variant.is_some() && !flag.disabled && !flag.serves_false;
        let is_finished = is_on && self.has_settled() && flag.flag_type != FlagType::Operational;
        let is_stale = self.is_gone() || is_finished || self.is_abandoned();
        !flag.running_experiment && !self.is_kept() && is_stale
    }

    /// Whether it has long been off, and no evaluation was counted lately. A flag that may be waiting for its day gets a year.
    fn is_abandoned(&self) -> bool {
        let flag = self.flag;
        let may_be_waiting =
            flag.flag_type == FlagType::Operational || flag.hidden_clients || self.seasonal;
        let days = if may_be_waiting {
            YEAR_DAYS
        } else {
            PLANNING_DAYS
        };
        (flag.disabled || flag.serves_false) && !self.evaluated() && self.unchanged_days() >= days
    }

    /// What was seen that makes the flag a candidate for removal.
    pub fn observation(&self) -> Option<String> {
        if self.is_gone() {
            return Some("The last scan did not find it in the code".to_owned());
        }

        let state = match self.flag.fixed_variant.as_deref() {
            _ if self.flag.disabled || self.flag.serves_false => "Off".to_owned(),
            Some("on" | "true") => "On".to_owned(),
            Some(variant) => format!("Has served `{variant}`"),
            None => return None,
        };
        Some(format!(
            "{state} for everyone for {} days",
            self.unchanged_days()
        ))
    }

    fn is_kept(&self) -> bool {
        self.flag
            .kept_day
            .is_some_and(|day| self.since(day) < KEEP_DAYS)
    }

    /// The category that holds whatever the model says, and why.
    pub fn fixed_category(&self, facts: &FlagFacts) -> Option<(Category, String)> {
        let doubt = facts.doubt().filter(|_| !self.evaluated());
        let review = self
            .contradiction()
            .or(doubt)
            .map(|reason| (Category::Review, reason.into()));
        self.in_use(facts)
            .map(|reason| (Category::Healthy, reason))
            .or(review)
    }

    fn in_use(&self, facts: &FlagFacts) -> Option<String> {
        let flag = self.flag;
        Some(if let Some(holdout) = &facts.holdout {
            format!(
                "Holdout {holdout} keeps some users on the variant from before an experiment shipped"
            )
        } else if flag.running_experiment {
            "An experiment is running on this flag".into()
        } else if self.is_kept() {
            format!("Kept or restored in the last {KEEP_DAYS} days")
        } else if self.unchanged_days() < RECENT_DAYS {
            format!("Created or changed in the last {RECENT_DAYS} days")
        } else {
            return None;
        })
    }

    /// A conflict between the configuration, the traffic and the code, which always needs a review.
    fn contradiction(&self) -> Option<&'static str> {
        let fixed = self
            .flag
            .fixed_variant
            .as_deref()
            .filter(|_| !self.flag.disabled);
        if fixed.is_some_and(|fixed| self.recent_variants.iter().any(|served| *served != fixed)) {
            Some(
                "Clients get a variant that the configuration no longer serves; check for outdated clients",
            )
        } else if self.evaluated() && self.referenced() == Some(false) && !self.dynamic_keys() {
            Some(
                "Still evaluated, but not in the scanned code; check other repositories and old releases",
            )
        } else {
            None
        }
    }

    /// Why the flag cannot be called safe to remove whatever the model says.
    pub fn objection(&self, facts: &FlagFacts) -> Option<&'static str> {
        let flag = self.flag;
        let new_import = facts
            .import
            .as_ref()
            .filter(|import| self.since(import.day) < RECENT_DAYS);

        if flag.dependents > 0 {
            Some("Other flags have it as a prerequisite")
        } else if self.dynamic_keys()
            && (flag.hidden_clients || self.seasonal || self.unused_days < 30)
        {
            Some("Code that builds keys at run time may still use it")
        } else if self.left_the_code() && new_import.is_some() {
            Some(
                "No references, but imported in the last 14 days; wait until its clients have moved here",
            )
        } else if self.left_the_code() {
            let planned = flag.usage.is_empty() && self.since(flag.created_day) < PLANNING_DAYS;
            planned.then_some("Never evaluated, so its code may not be merged yet")
        } else if flag.flag_type == FlagType::Operational {
            Some("Operational flags stay until a scan shows that they have left the code")
        } else if self.seasonal {
            Some("Usage looks seasonal, so the flag may be needed again")
        } else if !(self.evaluated() || (flag.hidden_clients && self.scan.is_some())) {
            Some(
                "Zero evaluations alone do not show that a flag is unused; check its code references",
            )
        } else if !self.fixed() {
            Some("Its rules can serve several variants, so no single value can replace it")
        } else if flag.kept_day.is_some_and(|day| day >= flag.changed_day) {
            Some(
                "Somebody kept or restored it, and it has not changed since; ask whether it is still needed",
            )
        } else if new_import.is_some_and(|import| import.is_undated && !import.is_stale) {
            Some(
                "The export does not say when it last changed; wait until 14 days after the import",
            )
        } else {
            None
        }
    }
}

/// Matches whole words of a kebab-case, snake_case or camelCase key.
fn names_a_switch(key: &str) -> bool {
    let same_word = |a: &u8, b: &u8| {
        a.is_ascii_alphabetic()
            && b.is_ascii_alphabetic()
            && !(a.is_ascii_lowercase() && b.is_ascii_uppercase())
    };
    let mut words = key.as_bytes().chunk_by(same_word);
    words.any(|word| {
        SWITCH_WORDS
            .iter()
            .any(|known| word.eq_ignore_ascii_case(known.as_bytes()))
    })
}
