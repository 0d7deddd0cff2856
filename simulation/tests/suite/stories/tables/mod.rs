//! The table is the truth. Generated stories of a table's life compare results with a plain computation on the table.

mod analyst;
mod autopilot;
mod beside;
mod comparison;
mod corrections;
mod export;
mod loaded;
mod long_tests;
mod retention;
mod shop;
mod steps;
mod team;
mod user_rows;

use featureops_proto::v1;
use featureops_simulation::story::Story;
use prost_types::Struct;

use self::steps::{Setting, Step};
use self::team::Team;
use super::generated::{self, Failure};

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
const DEFAULT_RETENTION_DAYS: i64 = 90;

const EXPERIMENT: &str = "environments/production/experiments/test";

fn status(story: &Story) -> v1::ExperimentStatus {
    story
        .operator()
        .call(v1::GetExperimentStatusRequest {
            name: EXPERIMENT.to_owned(),
        })
        .unwrap()
}

/// The primary metric's total in each variant.
fn totals(story: &Story) -> Vec<f64> {
    status(story).result.unwrap().metrics[0]
        .cells
        .iter()
        .map(|cell| cell.total)
        .collect()
}

/// Evaluates the flag `checkout`.
fn evaluate(story: &Story, unit: &str) -> v1::EvaluateResponse {
    let request = v1::EvaluateRequest {
        environment: "production".into(),
        flag: "checkout".into(),
        context: Some(Struct {
            fields: [
                ("targetingKey".into(), unit.into()),
                ("plan".into(), beside::plan_of(unit).into()),
            ]
            .into(),
        }),
        ..Default::default()
    };
    story.operator().call(request).unwrap()
}

fn csv(story: &Story, header: &str, rows: impl IntoIterator<Item = String>) -> String {
    story.file(
        "table.csv",
        format!("{header}\n{}\n", Vec::from_iter(rows).join("\n")),
    )
}

fn play(seed: u64, steps: &[Step]) -> Result<(), Failure> {
    play_in(seed, Setting::draw(seed), steps)
}

/// Plays saved steps, under the default retention.
fn play_fixed(seed: u64, setting: Setting, steps: &[Step]) {
    let setting = Setting {
        retention_days: DEFAULT_RETENTION_DAYS,
        ..setting
    };
    if let Err(failure) = play_in(seed, setting, steps) {
        panic!("{}", failure.transcript);
    }
}

fn play_in(seed: u64, setting: Setting, steps: &[Step]) -> Result<(), Failure> {
    Story::play(seed, |story| {
        let mut team = Team::new(story, setting, seed);
        let failure = |steps_played, cause| Failure {
            steps_played,
            transcript: format!("{setting:?}\n{:?}\n=> {cause}", &steps[..steps_played]),
        };
        team.start().map_err(|cause| failure(0, cause))?;
        for (index, step) in steps.iter().enumerate() {
            team.take(*step)
                .map_err(|cause| failure(index + 1, cause))?;
        }
        team.compare_segments_and_uplift()
            .map_err(|cause| failure(steps.len(), cause))
    })
}

#[test]
fn a_night_that_is_missed_right_after_the_first_load_is_named() {
    // This seed's team starts to load late, and its payments take 34 hours.
    let steps = [Step::MissNights(1), Step::Night];
    play_fixed(700_387, Setting::draw(700_387), &steps);
}

#[test]
fn an_early_correction_does_not_block_the_nights_after_it() {
    // This seed's team starts to load late, and its rows change only when it corrects them.
    let steps = [
        Step::Night,
        Step::MissNights(3),
        Step::CorrectPrices,
        Step::Night,
        Step::Night,
    ];
    play_fixed(940_091, Setting::draw(940_091), &steps);
}

#[test]
fn a_verdict_waits_for_young_rows_while_no_two_loads_have_overlapped() {
    use self::shop::Metric::{Books, Coupons, Gifts};
    use Step::{AddMetric, ExportAllColumns, MissNights, Night};

    let setting = Setting {
        experiment: steps::Experiment::Loaded,
        exporter: export::Exporter::Snowflake,
        replaces: true,
        payment_hours: 14,
        links: steps::Links::NoVisitors,
        starts_late: true,
        guardrail: Some(steps::Direction::Higher),
        ..Setting::draw(940_024)
    };
    let steps = [
        MissNights(3),
        Step::LoadHalfAFile,
        Night,
        Step::CorrectPrices,
        Night,
        AddMetric(Gifts),
        AddMetric(Books),
        ExportAllColumns,
        ExportAllColumns,
        Night,
        Step::ReloadEverything,
        Night,
        AddMetric(Coupons),
        AddMetric(Gifts),
        Night,
        MissNights(1),
    ];
    play_fixed(940_024, setting, &steps);
}

#[test]
fn an_overlap_of_minutes_after_two_missed_nights_teaches_nothing() {
    // This seed's team starts to load late, and its payments take 21 hours.
    let steps = [Step::MissNights(2), Step::Night, Step::Night];
    play_fixed(1_200_018, Setting::draw(1_200_018), &steps);

    let steps = [Step::MissNights(2), Step::Night, Step::ReloadEverything];
    play_fixed(1_200_018, Setting::draw(1_200_018), &steps);
}

#[test]
fn results_equal_the_table_or_name_what_is_missing() {
    generated::check(featureops_testkit::count(2, 500), steps::draw, play);
}
