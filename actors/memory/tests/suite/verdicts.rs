//! Experiments that ran here keep their verdict and their interval.

use featureops_memory::Memory;
use featureops_memory::stats::stats;
use featureops_proto::v1::{MemoryEffect, MemoryEntry, MemoryEstimate};

use crate::{entry, history};

/// With a sequential interval of three standard errors on each side.
fn own(lift: f64, standard_error: f64, verdict: &str, early: bool) -> MemoryEntry {
    let mut own = entry("own", "A green color", lift, standard_error);
    let measured = MemoryEstimate {
        estimate: lift,
        lower: lift - 3.0 * standard_error,
        upper: lift + 3.0 * standard_error,
    };
    own.effects[0] =
        MemoryEffect { verdict: verdict.into(), measured: Some(measured), early, ..own.effects[0].clone() };
    own
}

#[test]
fn wins_and_losses_are_verdicts() {
    for (lift, verdict, expected) in [
        (-0.25, "iterate", (0, 0)),
        (0.25, "keep_running", (0, 0)),
        (0.4, "ship", (1, 0)),
        (-0.4, "kill", (0, 1)),
    ] {
        let own = own(lift, 0.1, verdict, false);
        let overall = stats(&Memory::new(vec![own.clone()]), "", Vec::new()).overall.unwrap();
        assert_eq!((overall.wins, overall.losses), expected, "{verdict}");
        assert_eq!(overall.improvement, own.effects[0].measured);
    }
}

#[test]
fn shrinkage_does_not_decide_an_undecided_result() {
    let mut entries = vec![entry("old", "A green color", -0.25, 0.02); 10];
    entries.push(own(-0.25, 0.1, "iterate", false));
    let memory = Memory::new(entries);
    assert!(memory.entries()[0].effects[0].shrunken.unwrap().upper < 0.0);
    assert_eq!(memory.entries()[10].effects[0].shrunken, None);
}

#[test]
fn an_early_reading_is_listed_but_changes_no_statistic() {
    let known = history();
    let memory = Memory::new([known.entries(), &[own(0.9, 0.02, "iterate", true)]].concat());
    assert_eq!(memory.entries()[4].effects[0].shrunken, None);
    assert_eq!(memory.forecast("A green color", "purchase"), known.forecast("A green color", "purchase"));
    assert_eq!(stats(&memory, "", Vec::new()).overall, stats(&known, "", Vec::new()).overall);
}
