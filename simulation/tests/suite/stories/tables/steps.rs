//! What a story is set in, and its steps. Each is drawn independently of the others.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::DEFAULT_RETENTION_DAYS;
use super::export::Exporter;
use super::shop::{Column, Metric};

/// Half of it is longer than the team ever stays away.
const SHORT_RETENTION_DAYS: std::ops::Range<i64> = 8..20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Experiment {
    EvenSplit,
    WithDuration,
    Autopilot,
    Loaded,
    LoadedWithRamp,
}

/// Where the ids of a visitor and of the same person as a user appear together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Links {
    NoVisitors,
    OnEveryOrder,
    OnFirstOrder,
}

/// What the team says about its guardrail, the number of orders. The variant doubles that number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Higher,
    Lower,
    /// It is then refused as a guardrail, so the team shows it as a secondary metric.
    Unchosen,
}

#[derive(Debug, Clone, Copy)]
pub struct Setting {
    pub experiment: Experiment,
    pub exporter: Exporter,
    /// Otherwise rows never change, and the job adds those of the last day.
    pub replaces: bool,
    /// How long orders under the variant stay pending.
    pub payment_hours: i64,
    pub links: Links,
    /// The first load comes two days after the experiment's start.
    pub starts_late: bool,
    pub guardrail: Option<Direction>,
    /// What the team has last set the history's retention to.
    pub retention_days: i64,
    /// It runs the command that a warning about the history gives.
    pub heeds_warnings: bool,
}

impl Setting {
    pub fn draw(seed: u64) -> Self {
        use Experiment::{Autopilot, EvenSplit, Loaded, LoadedWithRamp, WithDuration};
        let rng = &mut StdRng::seed_from_u64(!seed);
        let replaces = rng.random_bool(0.75);
        Self {
            experiment: *[EvenSplit, WithDuration, Autopilot, Loaded, LoadedWithRamp]
                .choose(rng)
                .unwrap(),
            exporter: *Exporter::ALL.choose(rng).unwrap(),
            replaces,
            payment_hours: if replaces && rng.random_bool(0.5) {
                rng.random_range(1..=40)
            } else {
                0
            },
            links: *[
                Links::NoVisitors,
                Links::NoVisitors,
                Links::OnEveryOrder,
                Links::OnFirstOrder,
            ]
            .choose(rng)
            .unwrap(),
            starts_late: rng.random_bool(if replaces { 0.1 } else { 0.5 }),
            guardrail: match rng.random_range(0..8) {
                0 | 2 => Some(Direction::Higher),
                1 => Some(Direction::Lower),
                3 => Some(Direction::Unchosen),
                _ => None,
            },
            retention_days: if rng.random_bool(0.3) {
                rng.random_range(SHORT_RETENTION_DAYS)
            } else {
                DEFAULT_RETENTION_DAYS
            },
            heeds_warnings: rng.random_bool(0.6),
        }
    }

    pub fn is_loaded(self) -> bool {
        matches!(
            self.experiment,
            Experiment::Loaded | Experiment::LoadedWithRamp
        )
    }
}

#[derive(Debug, Clone, Copy)]
pub enum Step {
    Night,
    MissNights(u32),
    /// The job fails halfway through an export, and loads it all the same.
    LoadHalfAFile,
    DropColumn(Column),
    RenameColumn(Column),
    ExportAllColumns,
    SwitchExporter(Exporter),
    AddMetric(Metric),
    DefineUnusedMetric,
    /// Prices under the variant were wrong, so the team corrects and reloads them.
    CorrectPrices,
    ReloadEverything,
    RestartNode,
    ChooseDirection,
    SetRetention(i64),
}

pub fn draw(seed: u64) -> Vec<Step> {
    let rng = &mut StdRng::seed_from_u64(seed);
    let count = rng.random_range(10..=30);
    let step = |_| {
        let column = *Column::ALL.choose(rng).unwrap();
        match rng.random_range(0..33) {
            0 | 1 => Step::MissNights(rng.random_range(1..=4)),
            2 => Step::LoadHalfAFile,
            3 => Step::DropColumn(column),
            4 => Step::RenameColumn(column),
            5 | 6 => Step::ExportAllColumns,
            7 => Step::SwitchExporter(*Exporter::ALL.choose(rng).unwrap()),
            8..=10 | 16 | 17 => Step::AddMetric(*Metric::ALL[1..].choose(rng).unwrap()),
            11 => Step::DefineUnusedMetric,
            12 => Step::CorrectPrices,
            13 | 14 => Step::ReloadEverything,
            15 => Step::RestartNode,
            18 => Step::ChooseDirection,
            19 => Step::SetRetention(rng.random_range(SHORT_RETENTION_DAYS)),
            _ => Step::Night,
        }
    };

    (0..count).map(step).collect()
}
