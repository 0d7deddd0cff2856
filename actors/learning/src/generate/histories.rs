//! Flag life histories. Some are ambiguous on purpose: most kill switches are not marked
//! operational, scans are missing or incomplete, and some clients report no usage.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

use super::normal;
use crate::stale::{Action, CodeReferences, DailyUsage, Decision, FlagHistory, FlagType, Lifetime};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Pattern {
    /// At 100%; safe once the team's rollback period of 10 to 45 days has passed.
    Launched,
    FinishedExperiment,
    CodeRemoved,
    /// Created for code that never shipped.
    Abandoned,
    RollingOut,
    RunningExperiment,
    /// Long-lived targeting, such as an entitlement.
    Targeted,
    /// Used for a few days each month, quarter or year.
    Seasonal,
    KillSwitch,
    /// On a code path that runs a few times a year.
    RarelyUsed,
    /// Off until a planned launch.
    Upcoming,
    Permanent,
}

impl Pattern {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Launched => "launched",
            Self::FinishedExperiment => "finished_experiment",
            Self::CodeRemoved => "code_removed",
            Self::Abandoned => "abandoned",
            Self::RollingOut => "rolling_out",
            Self::RunningExperiment => "running_experiment",
            Self::Targeted => "targeted",
            Self::Seasonal => "seasonal",
            Self::KillSwitch => "kill_switch",
            Self::RarelyUsed => "rarely_used",
            Self::Upcoming => "upcoming",
            Self::Permanent => "permanent",
        }
    }
}

/// Percent of flags.
const MIX: [(Pattern, u32); 12] = [
    (Pattern::Launched, 22),
    (Pattern::FinishedExperiment, 6),
    (Pattern::CodeRemoved, 16),
    (Pattern::Abandoned, 5),
    (Pattern::RollingOut, 9),
    (Pattern::RunningExperiment, 5),
    (Pattern::Targeted, 8),
    (Pattern::Seasonal, 8),
    (Pattern::KillSwitch, 9),
    (Pattern::RarelyUsed, 4),
    (Pattern::Upcoming, 4),
    (Pattern::Permanent, 4),
];

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SimulatedFlag {
    /// Its variants are `on` and `off`.
    pub history: FlagHistory,
    pub pattern: Pattern,
    pub safe_to_remove: bool,
}

/// The share of evaluations that served `on` so many days ago, or `None` if the code did not run.
type Schedule = Box<dyn Fn(i64) -> Option<f64>>;

/// Sets the configuration of a flag that follows `pattern`, and returns its traffic.
fn configure(rng: &mut StdRng, pattern: Pattern, flag: &mut FlagHistory, today: i64) -> Schedule {
    let mut unchanged = rng.random_range(1..300);
    let mut active = rng.random_range(7..90);
    let mut fixed = Some("off");
    flag.changes = rng.random_range(2..9);
    let split = rng.random_range(0.05..0.7);
    let schedule: Schedule = match pattern {
        Pattern::Launched | Pattern::FinishedExperiment | Pattern::CodeRemoved => {
            let won = rng.random_bool(if pattern == Pattern::FinishedExperiment {
                0.4
            } else {
                0.95
            });

            let removed = if pattern == Pattern::CodeRemoved {
                rng.random_range(1..=unchanged)
            } else {
                0
            };

            fixed = Some(if won { "on" } else { "off" });
            Box::new(move |ago| {
                (ago >= removed).then_some(if ago < unchanged { won.into() } else { split })
            })
        }
        Pattern::Abandoned | Pattern::Upcoming => {
            unchanged = if pattern == Pattern::Upcoming {
                unchanged / 5
            } else {
                unchanged + 40
            };

            active = 0;
            flag.changes = rng.random_range(1..3);
            flag.disabled = rng.random_bool(0.5);
            let deployed = pattern == Pattern::Upcoming && rng.random_bool(0.7);
            Box::new(move |_| deployed.then_some(0.0))
        }
        Pattern::RollingOut | Pattern::RunningExperiment => {
            unchanged /= 8;
            fixed = None;
            Box::new(move |_| Some(split))
        }
        Pattern::Targeted | Pattern::Permanent | Pattern::RarelyUsed => {
            fixed = None;
            Box::new(move |_| Some(split * split))
        }
        Pattern::Seasonal => {
            let (period, length) = *[(30, 3), (91, 7), (365, 21), (365, 5)]
                .choose(rng)
                .unwrap_or(&(30, 3));
            let ended = rng.random_range(1..period - length);
            let always_evaluated = rng.random_bool(0.4);
            unchanged = ended;
            active = rng.random_range(30..700);
            flag.changes = 3 + 2 * (active / period) as u32;
            Box::new(move |ago| {
                let in_season = (ago - ended).rem_euclid(period) < length;
                (in_season || always_evaluated).then_some(in_season.into())
            })
        }
        Pattern::KillSwitch => {
            let pulled = rng.random_bool(0.4);
            let on_error_path = rng.random_bool(0.3);
            flag.changes = 1 + 2 * u32::from(pulled) + u32::from(rng.random_bool(0.2));
            active *= i64::from(flag.changes - 1);
            let incident = if rng.random_bool(0.5) { 1.0 } else { split };
            Box::new(move |ago| {
                if pulled && ago == unchanged {
                    Some(incident)
                } else {
                    (!on_error_path).then_some(0.0)
                }
            })
        }
    };

    flag.changed_day = today - unchanged;
    flag.created_day = flag.changed_day - active;
    flag.fixed_variant = fixed.map(String::from);
    flag.serves_false = fixed == Some("off");
    schedule
}

fn simulate(rng: &mut StdRng, id: &str, today: i64) -> SimulatedFlag {
    let pattern = MIX
        .choose_weighted(rng, |entry| entry.1)
        .map_or(Pattern::Launched, |entry| entry.0);
    let area = ["checkout", "search", "billing", "profile", "export"]
        .choose(rng)
        .unwrap_or(&"app");
    let prefix = if rng.random_bool(if pattern == Pattern::KillSwitch {
        0.5
    } else {
        0.02
    }) {
        "disable-"
    } else {
        ""
    };

    let mut flag = FlagHistory {
        key: format!("{prefix}{area}-{id}"),
        flag_type: match pattern {
            Pattern::FinishedExperiment | Pattern::RunningExperiment => FlagType::Experiment,
            Pattern::KillSwitch if rng.random_bool(0.45) => FlagType::Operational,
            Pattern::Permanent => FlagType::Permanent,
            _ => FlagType::Release,
        },
        tracked_since_day: today - 399,
        running_experiment: pattern == Pattern::RunningExperiment,
        dependents: rng.random_bool(0.02).into(),
        hidden_clients: rng.random_bool(0.2),
        owner_active_day: rng
            .random_bool(0.7)
            .then(|| today - rng.random_range(0..130)),
        ..FlagHistory::default()
    };

    let schedule = configure(rng, pattern, &mut flag, today);
    let volume = match pattern {
        _ if flag.hidden_clients && rng.random_bool(0.5) => 0.0,
        Pattern::RarelyUsed => 0.015,
        _ => (6.0 + 2.0 * normal(rng)).exp(),
    };

    for day in flag.created_day.max(flag.tracked_since_day)..=today {
        let Some(share) = schedule(today - day) else {
            continue;
        };
        let weekend = (day + 3).rem_euclid(7) >= 5;
        let expected = volume * rng.random_range(0.6..1.4) * if weekend { 0.5 } else { 1.0 };
        let mut usage = DailyUsage {
            day,
            ..DailyUsage::default()
        };

        for (variant, share) in [("on", share), ("off", 1.0 - share)] {
            let count = (expected * share + rng.random_range(0.0..1.0)) as u64;
            usage
                .variants
                .extend((count > 0).then(|| (variant.to_owned(), count)));
        }

        if !usage.variants.is_empty() {
            flag.usage.push(usage);
        }
    }

    let gone = matches!(pattern, Pattern::CodeRemoved | Pattern::Abandoned);
    let unwritten = pattern == Pattern::Upcoming && schedule(0).is_none();
    let dynamic = rng.random_bool(0.15);
    let missed = rng.random_bool(if dynamic { 0.15 } else { 0.01 });
    flag.code = rng.random_bool(0.8).then(|| CodeReferences {
        scan_day: today - rng.random_range(0..7),
        references: if gone || unwritten || missed {
            0
        } else {
            rng.random_range(1..8)
        },
        dynamic_keys: dynamic.into(),
    });

    let finished = matches!(pattern, Pattern::Launched | Pattern::FinishedExperiment)
        && today - flag.changed_day >= rng.random_range(10..=45);
    SimulatedFlag {
        safe_to_remove: (gone || finished) && flag.dependents == 0,
        history: flag,
        pattern,
    }
}

/// Flags as they are on `today`, with up to 400 days of usage.
pub fn flags(seed: u64, count: usize, today: i64) -> Vec<SimulatedFlag> {
    let rng = &mut StdRng::seed_from_u64(seed);
    (0..count)
        .map(|index| simulate(rng, &index.to_string(), today))
        .collect()
}

/// A year of decisions on `count` other flags. People keep 3% of the safe flags, and archive and
/// then restore 10% of the needed ones.
pub fn decisions(seed: u64, count: usize, today: i64) -> Vec<Decision> {
    let rng = &mut StdRng::seed_from_u64(!seed);
    let mut decisions = Vec::new();
    for index in 0..count {
        let day = today - 1 - ((count - index) * 365 / count) as i64;
        let flag = simulate(rng, &format!("past-{index}"), day);
        let archived = rng.random_bool(if flag.safe_to_remove { 0.97 } else { 0.1 });
        decisions.push(Decision::new(
            &flag.history,
            if archived {
                Action::Archive
            } else {
                Action::Keep
            },
            day,
        ));

        if archived && !flag.safe_to_remove {
            decisions.push(Decision::new(&flag.history, Action::Restore, day + 1));
        }
    }

    decisions
}

/// Flags of the past two years with log-normal lifetimes. The median is 90 days for releases,
/// 45 for experiments and 700 for operational flags.
pub fn lifetimes(seed: u64, count: usize, today: i64) -> Vec<Lifetime> {
    let rng = &mut StdRng::seed_from_u64(seed);
    let lifetime = |_| {
        let (flag_type, median) = match rng.random_range(0..10) {
            0 => (FlagType::Operational, 700.0),
            1 | 2 => (FlagType::Experiment, 45.0),
            _ => (FlagType::Release, 90.0),
        };
        let created_day = today - rng.random_range(0..730);
        let removed = created_day + (median * (0.8 * normal(rng)).exp()) as i64;
        Lifetime {
            flag_type,
            created_day,
            removed_day: (removed <= today).then_some(removed),
        }
    };
    (0..count).map(lifetime).collect()
}
