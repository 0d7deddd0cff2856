//! `plants`: counts the seeds until each injected bug is found by its checker.

use std::io;

use featureops_simulation::plan::{Place, Plant};

use super::{child, live, side_by_side};
use crate::{Kind, ambient};

/// Tries every bug, or only one. Returns true if one of its checkers found each within `within` seeds.
///
/// # Errors
/// A process cannot be started.
pub fn found(only: Option<Plant>, within: u64, seconds: Option<u64>, jobs: u32) -> io::Result<bool> {
    let asked: Vec<_> =
        Plant::ALL.iter().filter(|(plant, _, _)| only.is_none_or(|only| only == *plant)).collect();
    let found = side_by_side(&asked, jobs, |(plant, name, by)| look_for(*plant, name, by, within, seconds))?;
    let count = |place: Place| asked.iter().filter(|(plant, _, _)| plant.place() == place).count();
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

fn look_for(plant: Plant, name: &str, by: &[&str], within: u64, seconds: Option<u64>) -> io::Result<bool> {
    let began = ambient::machine_micros();
    for seed in 1..=within {
        let (passed, text) =
            live(&mut child(seed, Kind { plant: Some(plant), seconds, ..Kind::default() })?)?;
        let finder = by.iter().find(|id| text.contains(&format!("violation {id}:")));
        if let Some(finder) = finder {
            // Include the command that reproduces the failure.
            let again = text.lines().find(|line| line.contains("again with: ")).unwrap_or_default();
            let says_how =
                again.contains(&format!("--seed {seed} ")) && again.contains(&format!("--inject {name}"));
            let took_ms = ambient::machine_micros().saturating_sub(began) / 1_000;
            println!("{name}: found by {finder} after {seed} seeds, {took_ms} ms");
            return Ok(!passed && says_how);
        }
    }
    println!("{name}: NOT FOUND in {within} seeds by any of {by:?}");
    Ok(false)
}
