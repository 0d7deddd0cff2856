//! A simulated year of a team that imports 200 flags, launches more, removes their code, archives them weeks later
//! and keeps some.

use featureops_learning::stale::{
    self, Action, Category, CodeReferences, DailyUsage, Decision, FlagFacts, FlagHistory, FlagType,
    Report,
};
use featureops_learning::{Kind, Model};
use featureops_testkit::count;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::{NEVER, TODAY};

const STEP_DAYS: i64 = 5;
const REPORT_DAYS: i64 = 20;

#[derive(Clone, Copy, Debug)]
struct Team {
    /// How long a launched flag is needed for a rollback.
    rollback_days: i64,
    /// The share of launched flags that turn out to be needed, with nothing to tell them by.
    keeps: f64,
    has_scans: bool,
    has_bulk_clients: bool,
}

struct Flag {
    history: FlagHistory,
    is_needed: bool,
    launch_day: Option<i64>,
    /// When somebody removes its code, or decides to keep it.
    cleanup_day: Option<i64>,
    is_in_code: bool,
    archive_day: Option<i64>,
}

impl Flag {
    fn new(number: usize, created_day: i64, team: Team) -> Self {
        let history = FlagHistory {
            key: format!("flag-{number}"),
            created_day,
            changed_day: created_day,
            tracked_since_day: TODAY,
            changes: 1,
            hidden_clients: team.has_bulk_clients,
            ..FlagHistory::default()
        };
        Self {
            history,
            is_needed: false,
            launch_day: None,
            cleanup_day: None,
            is_in_code: true,
            archive_day: None,
        }
    }

    fn launch(&mut self, day: i64) {
        self.history.fixed_variant = Some("on".into());
        self.history.changed_day = day;
        self.history.changes += 1;
    }

    fn is_safe(&self, day: i64, team: Team) -> bool {
        let is_settled = self.history.fixed_variant.is_some()
            && day - self.history.changed_day >= team.rollback_days;
        !self.is_needed && is_settled
    }
}

fn imported(rng: &mut StdRng, number: usize, team: Team) -> Flag {
    let mut flag = Flag::new(number, TODAY - rng.random_range(90..900), team);
    flag.is_needed = number % 5 < 2;
    match number % 10 {
        // Kill switches that rest on `true`. Half of them are marked.
        0 => {
            flag.history.fixed_variant = Some("on".into());
            flag.history.flag_type = if number.is_multiple_of(20) {
                FlagType::Permanent
            } else {
                FlagType::Release
            };
        }
        // Entitlements.
        1 | 5 | 6 => flag.history.changes = 3,
        _ => {
            flag.launch(flag.history.created_day + 30);
            flag.cleanup_day = Some(TODAY + rng.random_range(0..500));
        }
    }

    flag
}

/// Precision and recall of "safe to remove" by the serving model and by the priors, at each report.
fn year(seed: u64, team: Team) -> Vec<[(f64, f64); 2]> {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut flags: Vec<Flag> = (0..200).map(|number| imported(rng, number, team)).collect();
    let prior = Model::prior(Kind::Stale);
    let mut decisions = Vec::new();
    let mut scores = Vec::new();
    let mut model = prior.clone();
    let mut created = flags.len();
    for day in (TODAY..=TODAY + 365).step_by(STEP_DAYS as usize) {
        for _ in 0..2 {
            let mut flag = Flag::new(created, day, team);
            let launch_day = day + rng.random_range(7..30);
            flag.launch_day = Some(launch_day);
            flag.cleanup_day =
                Some(launch_day + team.rollback_days + STEP_DAYS + rng.random_range(0..30));
            flags.push(flag);
            created += 1;
        }

        for flag in &mut flags {
            if flag.launch_day.take_if(|due| *due <= day).is_some() {
                flag.launch(day);
            }
            if flag.is_in_code && !team.has_bulk_clients {
                let off = flag
                    .history
                    .fixed_variant
                    .is_none()
                    .then(|| ("off".to_owned(), 50));

                let variants = off.into_iter().chain([("on".to_owned(), 50)]).collect();
                flag.history.usage.push(DailyUsage { day, variants });
            }

            let references = flag.is_in_code.into();
            flag.history.code = team.has_scans.then_some(CodeReferences {
                scan_day: day,
                references,
                dynamic_keys: 0,
            });

            let is_due = flag.is_in_code && flag.cleanup_day.is_some_and(|due| due <= day);
            let is_questioned =
                flag.is_needed && flag.history.kept_day.is_none() && rng.random_bool(0.003);
            if is_questioned || (is_due && rng.random_bool(team.keeps)) {
                decisions.push(Decision::new(&flag.history, Action::Keep, day));
                flag.history.kept_day = Some(day);
                flag.is_needed = true;
                flag.cleanup_day = None;
            } else if is_due {
                flag.is_in_code = false;
                flag.cleanup_day = Some(day);
                flag.archive_day = Some(day + rng.random_range(14..40));
            }
        }

        for flag in flags.extract_if(.., |flag| flag.archive_day.is_some_and(|due| due <= day)) {
            let last_day = flag
                .history
                .last_day_in_code(flag.cleanup_day.filter(|_| team.has_scans));
            decisions.push(Decision::archive(flag.history, last_day.unwrap(), day));
        }

        if day == TODAY || (day - TODAY) % REPORT_DAYS != 0 {
            continue;
        }
        let mut report = Report::default();
        flags
            .iter()
            .for_each(|flag| report.add(&FlagFacts::new(flag.history.clone(), None), day));
        if let Ok(training) = stale::train_for(&report, &model, &decisions, &[], day, NEVER) {
            model = training.promoted.unwrap_or(model);
        }
        scores.push([&model, &prior].map(|model| {
            let lists = |flag: &&Flag| {
                stale::assess(model, &flag.history, day).unwrap().category == Category::SafeToRemove
            };
            let listed: Vec<_> = flags.iter().filter(lists).collect();
            let right = listed.iter().filter(|flag| flag.is_safe(day, team)).count() as f64;
            (
                right / listed.len() as f64,
                right / flags.iter().filter(|flag| flag.is_safe(day, team)).count() as f64,
            )
        }));
    }

    scores
}

#[test]
fn a_year_of_learning_keeps_the_report_precise_and_never_finds_less_than_the_priors() {
    let quick = Team {
        rollback_days: 14,
        keeps: 0.02,
        has_scans: true,
        has_bulk_clients: false,
    };

    let teams = [
        quick,
        Team {
            keeps: 0.125,
            has_scans: false,
            ..quick
        },
        Team {
            has_bulk_clients: true,
            ..quick
        },
        Team {
            rollback_days: 45,
            ..quick
        },
    ];

    for (at, team) in teams.into_iter().enumerate().take(count(2, 4)) {
        let mut lowest_precision = 1.0_f64;
        let mut last = [0.0; 2];
        let mut first_gains = Vec::new();
        let seeds = count(1, 20);
        for seed in 0..seeds {
            let scores = year(seed, team);
            for (report, [model, prior]) in scores.iter().enumerate() {
                assert!(
                    model.0 >= 0.95 && model.1 >= prior.1,
                    "{team:?}, seed {seed}, report {report}: {model:.3?} against {prior:.3?}"
                );

                lowest_precision = lowest_precision.min(model.0);
            }

            let gain = scores.iter().position(|[model, prior]| model.1 > prior.1);
            first_gains.extend(gain.map(|report| (report as i64 + 1) * REPORT_DAYS));
            let [model, prior] = scores.last().unwrap();
            last = [
                last[0] + model.1 / seeds as f64,
                last[1] + prior.1 / seeds as f64,
            ];
        }

        first_gains.sort_unstable();
        println!(
            "{team:?}: lowest precision {lowest_precision:.3}; recall at the end {:.3}, priors {:.3}; first better on days \
             {first_gains:?}",
            last[0], last[1]
        );

        assert!(
            at > 0
                || first_gains
                    .get(seeds as usize / 2)
                    .is_some_and(|day| *day <= 200)
        );
    }
}
