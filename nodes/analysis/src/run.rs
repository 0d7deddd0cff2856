//! The ordinary experiment, as `experiment run` and the console start it: its design, and the operations of its change request.

use featureops_evaluation::flagd::always_decides;
use featureops_proto::check_id;
use featureops_proto::internal::flag::{off_variant, set_fields};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::bandit_settings::Algorithm;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::guard_rule::OnMissing;
use featureops_proto::v1::{self, AutonomyLevel, Environment, Experiment, Flag, GuardRule, Metric};
use featureops_text::format::key_of;

/// No stored metric has this etag, so a write with it never replaces one.
const NEW_METRIC: &str = "m0";
/// Leaves room for a suffix within a key's 128 bytes.
const STEM_CHARS: usize = 100;

/// Why a flag cannot have an experiment as it is.
#[derive(Debug, PartialEq, Eq)]
pub enum Obstacle {
    Archived,
    Tripped,
    Off,
    /// The id of a rule for everyone.
    Rule(String),
    Targeting,
    NoDefault,
    OneVariant,
    NoSafeVariant,
}

impl Obstacle {
    /// Continues a sentence that starts with the flag.
    #[must_use]
    pub fn problem(&self) -> String {
        let no_users = |cause: &str| format!("{cause}, so no user would enter the experiment");
        match self {
            Self::Archived => no_users("is archived"),
            Self::Tripped => no_users("is stopped by the kill switch or a rollback"),
            Self::Off => no_users("is off"),
            Self::Rule(id) => no_users(&format!("serves everyone by its rule {id}")),
            Self::Targeting => no_users("serves everyone by its JsonLogic targeting"),
            Self::NoDefault => "has no default variant to use as control".to_owned(),
            Self::OneVariant => "has only one variant".to_owned(),
            Self::NoSafeVariant => {
                "is on by default, and has no safe variant for a rollback".to_owned()
            }
        }
    }
}

/// The flag as the experiment needs it. Nobody outside the experiment gets another variant by that.
fn prepared(flag: &Flag) -> Flag {
    let mut flag = flag.clone();
    let has_targeting =
        !(flag.rules.is_empty() && flag.forced.is_empty() && flag.targeting.is_empty());
    if flag.disabled
        && flag.disabled_serves_safe
        && !has_targeting
        && flag.safe_variant.as_ref() == off_variant(&flag)
    {
        flag.disabled = false;
        flag.disabled_serves_safe = false;
        flag.default_variant.clone_from(&flag.safe_variant);
    }

    // Otherwise a rollback could mean today's behavior, or turning the feature off.
    if flag.safe_variant.is_none()
        && flag.variants.get(flag.default_variant()) != Some(&true.into())
    {
        flag.safe_variant.clone_from(&flag.default_variant);
    }

    flag
}

#[must_use]
pub fn obstacle(flag: &Flag) -> Option<Obstacle> {
    let flag = prepared(flag);
    Some(
        match flag.rules.iter().find(|rule| rule.conditions.is_empty()) {
            _ if flag.archived => Obstacle::Archived,
            _ if flag.trip.is_some() => Obstacle::Tripped,
            _ if flag.disabled => Obstacle::Off,
            Some(rule) => Obstacle::Rule(rule.id.clone()),
            _ if !flag.targeting.is_empty()
                && always_decides(&flag.targeting, &Environment::default()) =>
            {
                Obstacle::Targeting
            }
            _ if flag.default_variant.is_none() => Obstacle::NoDefault,
            _ if flag.variants.len() < 2 => Obstacle::OneVariant,
            _ if flag.safe_variant.is_none() => Obstacle::NoSafeVariant,
            None => return None,
        },
    )
}

/// Control first: what users get today.
#[must_use]
pub fn variants(flag: &Flag) -> Vec<String> {
    let control = prepared(flag).default_variant.unwrap_or_default();
    let treatments = flag
        .variants
        .keys()
        .filter(|variant| **variant != control)
        .cloned()
        .collect();
    [vec![control], treatments].concat()
}

/// An even split of all variants, or the autopilot's bandit. It has no metrics yet.
#[must_use]
pub fn definition(name: String, flag: &Flag, autopilot: bool) -> Experiment {
    // The person's start authorizes the even split. A bandit's later growth stays within the environment's budget.
    let arm = |variant| v1::Arm {
        variant,
        established: !autopilot,
    };

    Experiment {
        name,
        flag: key_of(&flag.name).to_owned(),
        arms: variants(flag).into_iter().map(arm).collect(),
        new_arm_cap_basis_points: Some(featureops_evaluation::BUCKETS),
        policy: if autopilot {
            Policy::Thompson
        } else {
            Policy::Fixed
        }
        .into(),
        bandit: autopilot.then(|| v1::BanditSettings {
            algorithm: Algorithm::Balanced.into(),
            ..Default::default()
        }),
        ..Experiment::default()
    }
}

/// An environment's default guardrails, for an experiment. One in a browser has no spans, and must still be able to ship.
#[must_use]
pub fn default_guardrails(mut rules: Vec<GuardRule>) -> Vec<GuardRule> {
    rules
        .iter_mut()
        .for_each(|rule| rule.set_on_missing(OnMissing::Ignore));
    rules
}

/// Prepares the flag, defines the new metrics, and creates and starts the experiment. `telemetry` has the guardrails that read no metric.
pub fn operations(
    flag: &Flag,
    new_metrics: impl IntoIterator<Item = Metric>,
    experiment: &Experiment,
    telemetry: Vec<GuardRule>,
    autopilot: bool,
) -> Vec<Operation> {
    let name = experiment.name.clone();
    let wanted = prepared(flag);
    let paths = featureops_proto::internal::flag::differing(flag, &wanted);
    let set_flag = (!paths.is_empty()).then(|| {
        let mut written = Flag {
            name: flag.name.clone(),
            ..Flag::default()
        };

        for path in &paths {
            featureops_proto::internal::flag::copy(&mut written, &wanted, path);
        }
        Operation::SetFlag(set_fields(written, paths, flag.etag.clone()))
    });

    let metrics = new_metrics.into_iter().map(|metric| {
        Operation::SetMetric(v1::SetMetricRequest {
            metric: Some(metric),
            etag: NEW_METRIC.to_owned(),
            ..Default::default()
        })
    });

    let create = v1::CreateExperimentRequest {
        experiment: Some(experiment.clone()),
        ..Default::default()
    };

    let guard = (!telemetry.is_empty()).then(|| {
        let guard = Some(v1::ExperimentGuard {
            name: name.clone(),
            rules: telemetry,
        });

        Operation::SetExperimentGuard(v1::SetExperimentGuardRequest {
            guard,
            ..Default::default()
        })
    });

    let autonomy = if autopilot {
        AutonomyLevel::A5Autopilot
    } else {
        AutonomyLevel::Unspecified
    }
    .into();

    let start = v1::StartExperimentRequest {
        name,
        autonomy,
        ..Default::default()
    };

    let before = set_flag
        .into_iter()
        .chain(metrics)
        .chain([Operation::CreateExperiment(create)]);

    before
        .chain(guard)
        .chain([Operation::StartExperiment(start)])
        .collect()
}

/// The key of a flag's first experiment.
#[must_use]
pub fn experiment_stem(flag: &Flag) -> String {
    format!("{}-test", stem_of(key_of(&flag.name)))
}

/// `Order Completed` becomes `order-completed`.
#[must_use]
pub fn stem_of(name: &str) -> String {
    if check_id(name).is_ok() {
        return name.chars().take(STEM_CHARS).collect();
    }
    let words = name
        .split(|character: char| !character.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty());
    let stem: String = words
        .collect::<Vec<_>>()
        .join("-")
        .to_ascii_lowercase()
        .chars()
        .take(STEM_CHARS)
        .collect();
    if stem.is_empty() {
        "metric".to_owned()
    } else {
        stem
    }
}

/// `stem`, or else `stem-2`, `stem-3` and so on.
pub fn free_key(stem: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let numbered = (2..u32::MAX).map(|number| format!("{stem}-{number}"));
    std::iter::once(stem.to_owned())
        .chain(numbered)
        .find(|key| !is_taken(key))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::{Rule, ValueType};

    use super::*;

    fn flag(default: &str) -> Flag {
        let variants = [
            ("on".to_owned(), true.into()),
            ("off".to_owned(), false.into()),
        ]
        .into();
        Flag {
            r#type: ValueType::Boolean.into(),
            variants,
            default_variant: Some(default.into()),
            ..Flag::default()
        }
    }

    fn safe(default: &str) -> Flag {
        Flag {
            safe_variant: Some("off".into()),
            ..flag(default)
        }
    }

    #[test]
    fn what_users_get_today_is_control() {
        let turned_off = Flag {
            disabled: true,
            disabled_serves_safe: true,
            ..safe("on")
        };

        for (flag, control, writes_flag) in [
            (safe("on"), "on", false),
            (flag("off"), "off", true),
            (turned_off, "off", true),
        ] {
            assert_eq!(
                (obstacle(&flag), variants(&flag)[0].as_str()),
                (None, control)
            );

            let first =
                operations(&flag, None, &Experiment::default(), Vec::new(), false).remove(0);
            assert_eq!(matches!(first, Operation::SetFlag(_)), writes_flag);
            assert_eq!(
                (prepared(&flag).safe_variant(), prepared(&flag).disabled),
                ("off", false)
            );
        }
    }

    #[test]
    fn a_flag_that_leaves_no_users_has_an_obstacle() {
        let rules = vec![Rule {
            id: "all".into(),
            ..Rule::default()
        }];

        for (flag, expected) in [
            (
                Flag {
                    disabled: true,
                    ..flag("off")
                },
                Obstacle::Off,
            ),
            (
                Flag {
                    disabled: true,
                    disabled_serves_safe: true,
                    rules: rules.clone(),
                    ..safe("off")
                },
                Obstacle::Off,
            ),
            (
                Flag {
                    rules,
                    ..flag("off")
                },
                Obstacle::Rule("all".into()),
            ),
            (
                Flag {
                    targeting: r#"{"if": [{"var": "beta"}, "on", "off"]}"#.into(),
                    ..flag("off")
                },
                Obstacle::Targeting,
            ),
            (
                Flag {
                    default_variant: None,
                    ..flag("off")
                },
                Obstacle::NoDefault,
            ),
            (flag("on"), Obstacle::NoSafeVariant),
        ] {
            assert_eq!(obstacle(&flag), Some(expected));
        }
    }
}
