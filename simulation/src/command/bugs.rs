//! `bugs`: counts the seeds until each injected bug is found by its checker.

use std::io;

use featureops_simulation::bugs::in_features::FeatureBug;
use featureops_simulation::bugs::kinds::{InjectedBug, Place};
use featureops_simulation::workload::features;

use super::{child, live, side_by_side};
use crate::{Kind, ambient};

/// An injected bug of either list.
#[derive(Clone, Copy)]
pub enum Bug {
    Plan(InjectedBug),
    Feature(&'static FeatureBug),
}

impl Bug {
    pub fn all() -> impl Iterator<Item = Self> {
        InjectedBug::ALL
            .iter()
            .map(|(bug, _, _)| Self::Plan(*bug))
            .chain(FeatureBug::ALL.iter().map(Self::Feature))
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Plan(bug) => bug.name(),
            Self::Feature(bug) => bug.name,
        }
    }

    pub fn of_plan(self) -> Option<InjectedBug> {
        if let Self::Plan(bug) = self {
            Some(bug)
        } else {
            None
        }
    }

    pub fn of_feature(self) -> Option<&'static FeatureBug> {
        if let Self::Feature(bug) = self {
            Some(bug)
        } else {
            None
        }
    }

    /// The checkers of which one must find it.
    fn checkers(self) -> &'static [&'static str] {
        match self {
            Self::Plan(bug) => InjectedBug::ALL
                .iter()
                .find(|(plant, _, _)| *plant == bug)
                .map_or(&[], |(_, _, by)| by),
            Self::Feature(bug) => std::slice::from_ref(&bug.checker),
        }
    }
}

/// Tries every bug, or only one. Returns true if one of its checkers found each within `within` seeds.
///
/// # Errors
/// A process cannot be started.
pub fn found(only: Option<Bug>, within: u64, seconds: Option<u64>, jobs: u32) -> io::Result<bool> {
    let asked: Vec<_> = Bug::all()
        .filter(|bug| only.is_none_or(|only| only.name() == bug.name()))
        .collect();
    let found = side_by_side(&asked, jobs, |bug| look_for(*bug, within, seconds))?;
    let count = |place: Place| {
        asked
            .iter()
            .filter(|bug| bug.of_plan().map_or(Place::Record, InjectedBug::place) == place)
            .count()
    };

    println!(
        "{} of {} bugs found; {} were injected into a run, {} into a replay of its log, and {} into its recorded history",
        found.iter().filter(|found| **found).count(),
        asked.len(),
        count(Place::World),
        count(Place::Reading),
        count(Place::Record)
    );

    Ok(found.iter().all(|found| *found))
}

fn look_for(bug: Bug, within: u64, seconds: Option<u64>) -> io::Result<bool> {
    let began = ambient::machine_micros();
    let name = bug.name();
    let by = bug.checkers();
    let kind = Kind {
        bug: Some(bug),
        seconds,
        ..Kind::default()
    };

    let has_workload =
        |seed: &u64| bug.of_feature().is_none() || features::are_active(&kind.plan(*seed));
    for seed in (1..=within).filter(has_workload) {
        let (passed, text) = live(&mut child(seed, kind)?)?;
        let finder = by
            .iter()
            .find(|id| text.contains(&format!("violation {id}:")));
        if let Some(finder) = finder {
            // Include the command that reproduces the failure.
            let again = text
                .lines()
                .find(|line| line.contains("again with: "))
                .unwrap_or_default();

            let says_how = again.contains(&format!("--seed {seed} "))
                && again.contains(&format!("--inject {name}"));
            let took_ms = ambient::machine_micros().saturating_sub(began) / 1_000;
            println!("{name}: found by {finder} after {seed} seeds, {took_ms} ms");
            return Ok(!passed && says_how);
        }
    }

    println!("{name}: NOT FOUND in {within} seeds by any of {by:?}");
    Ok(false)
}
