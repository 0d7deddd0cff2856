//! The report of a team's first weeks, beside the rule "on for five weeks, or not in the code".

use featureops_learning::stale::ranking::Ranking;
use featureops_learning::stale::{
    self, Action, Assessment, Category, CodeReferences, DailyUsage, Decision, FlagHistory, FlagType,
};
use featureops_learning::{Kind, Model};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::{NEVER, TODAY};

struct Flag {
    history: FlagHistory,
    is_stale: bool,
}

/// A flag on a cluster that is so many days old. Most flags came with the move, in their final state.
fn draw(rng: &mut StdRng, number: usize, days: i64) -> Flag {
    let age = if rng.random_bool(0.7) {
        days
    } else {
        rng.random_range(0..days)
    };

    let mut history = FlagHistory {
        key: format!("flag-{number}"),
        created_day: TODAY - age,
        changed_day: TODAY - age,
        tracked_since_day: TODAY - days,
        changes: 1,
        fixed_variant: Some("on".into()),
        ..FlagHistory::default()
    };

    let mut is_in_code = true;
    let is_stale = match rng.random_range(0..20) {
        // Releases, which are needed for a rollback for some weeks.
        0..9 => {
            if age < days || rng.random_bool(0.3) {
                history.changes = 3;
                history.changed_day += rng.random_range(0..=age.min(30));
            }

            TODAY - history.changed_day >= rng.random_range(14..45)
        }
        9..12 => {
            is_in_code = false;
            age >= 14
        }
        // Switches that rest on `true`. Some are marked or named as such.
        12..15 => {
            match rng.random_range(0..3) {
                0 => history.flag_type = FlagType::Operational,
                1 => history.key += "-kill-switch",
                _ => {}
            }

            false
        }
        15..18 => {
            history.fixed_variant = None;
            false
        }
        _ => {
            history.fixed_variant = Some("off".into());
            history.serves_false = true;
            false
        }
    };

    let served = history
        .fixed_variant
        .clone()
        .map_or(vec!["on".into(), "off".into()], |variant| vec![variant]);

    let usage = |day| DailyUsage {
        day,
        variants: served.iter().map(|variant| (variant.clone(), 50)).collect(),
    };

    history.usage = (history.created_day..=TODAY)
        .filter(|_| is_in_code)
        .map(usage)
        .collect();

    history.code = Some(CodeReferences {
        scan_day: TODAY,
        references: is_in_code.into(),
        dynamic_keys: 0,
    });

    Flag { history, is_stale }
}

fn team(seed: u64, weeks: i64) -> Vec<Flag> {
    let mut rng = StdRng::seed_from_u64(seed);
    (0..200)
        .map(|number| draw(&mut rng, number, 7 * weeks))
        .collect()
}

fn assess(model: &Model, flag: &Flag) -> Assessment {
    stale::assess(model, &flag.history, TODAY).unwrap()
}

fn meets_plain_rule(flag: &FlagHistory) -> bool {
    let is_on = flag.fixed_variant.as_deref() == Some("on");
    (is_on && TODAY - flag.changed_day >= 35) || flag.code.as_ref().unwrap().references == 0
}

#[test]
fn the_first_reports_list_what_the_plain_rule_does_and_are_as_precise() {
    let prior = Model::prior(Kind::Stale);
    for weeks in [6, 13] {
        let flags: Vec<Flag> = (0..10).flat_map(|seed| team(seed, weeks)).collect();
        let score = |is_listed: &dyn Fn(&Flag) -> bool| {
            let listed: Vec<&Flag> = flags.iter().filter(|flag| is_listed(flag)).collect();
            let stale = listed.iter().filter(|flag| flag.is_stale).count();
            (stale, stale as f64 / listed.len() as f64)
        };

        let (found, precision) = score(&|flag| assess(&prior, flag).category <= Category::Review);
        let (found_by_rule, rule_precision) = score(&|flag| meets_plain_rule(&flag.history));
        println!(
            "week {weeks}, {} stale: the report finds {found} at {precision:.3}, the rule {found_by_rule} at {rule_precision:.3}",
            score(&|_| true).0
        );

        assert!(found >= found_by_rule && precision >= rule_precision);
        assert!(
            flags.iter().all(
                |flag| flag.is_stale || assess(&prior, flag).category != Category::SafeToRemove
            )
        );
    }
}

#[test]
fn thirty_decisions_give_an_order_with_fewer_wrong_reviews_than_oldest_first() {
    let prior = Model::prior(Kind::Stale);
    let mut wrong = [0; 3];
    for seed in 0..20 {
        let mut listed = team(seed, 13);
        listed.retain(|flag| assess(&prior, flag).category == Category::Review);
        let decide = |flag: Flag| {
            Decision::new(
                &flag.history,
                if flag.is_stale {
                    Action::Archive
                } else {
                    Action::Keep
                },
                TODAY,
            )
        };

        let decisions: Vec<Decision> = listed.drain(..30).map(decide).collect();
        let ranking = Ranking::fit(&decisions, TODAY, NEVER).unwrap().unwrap();
        assert_eq!(ranking.comparison.decisions, 30);
        let rest = stale::train(&prior, &decisions, &[], TODAY, NEVER);
        let model = ranking
            .add_to(rest, &prior)
            .unwrap()
            .promoted
            .unwrap_or(prior.clone());

        assert!(
            listed.iter().all(
                |flag| flag.is_stale || assess(&model, flag).category != Category::SafeToRemove
            )
        );

        let oldest_first = |flag: &Flag| {
            if flag.history.usage.is_empty() {
                0.0
            } else {
                -flag.history.changed_day as f64
            }
        };

        let orders: [&dyn Fn(&Flag) -> f64; 3] = [
            &oldest_first,
            &|flag| assess(&prior, flag).probability,
            &|flag| assess(&model, flag).probability,
        ];

        for (order, wrong) in orders.into_iter().zip(&mut wrong) {
            let mut ordered: Vec<_> = listed
                .iter()
                .map(|flag| (order(flag), flag.is_stale))
                .collect();

            ordered.sort_by(|a, b| b.0.total_cmp(&a.0));
            *wrong += ordered
                .iter()
                .take(30)
                .filter(|(_, is_stale)| !is_stale)
                .count();
        }
    }

    let [by_age, by_prior, by_model] = wrong;
    println!(
        "wrong among 600 next reviews: oldest first {by_age}, priors {by_prior}, trained {by_model}"
    );
    assert!(by_model < by_age);
}
