//! Logs of feature levels 3 to 10 replay to the digests that release 0.1.5 reached, and can then be raised.
//!
//! `tests/logs/README.md` describes the files.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::PathBuf;

use featureops_proto::log::{self, MemberLevel, entry};
use featureops_state::{FEATURE_LEVEL, ROLLING_LEVEL, State};
use flate2::read::GzDecoder;
use prost::Message as _;

use crate::conversion::{assert_next_shares_alike, assert_serves_alike, copy_of, has_ramp};
use crate::driver::{done, system};

/// A digest is compared after each of this many parts of a log.
const PARTS: usize = 8;

type Entry = (u64, Vec<u8>);

fn path(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "tests/logs", name]
        .iter()
        .collect()
}

fn read_log(name: &str) -> Vec<Entry> {
    let file = std::fs::File::open(path(&format!("{name}.gz"))).unwrap();
    let mut bytes = Vec::new();
    GzDecoder::new(file).read_to_end(&mut bytes).unwrap();

    let mut entries = Vec::new();
    let mut rest = bytes.as_slice();
    while let Some((position, after_position)) = rest.split_first_chunk() {
        let (length, after_length) = after_position.split_first_chunk().unwrap();
        let (entry, after_entry) = after_length.split_at(u32::from_le_bytes(*length) as usize);
        entries.push((u64::from_le_bytes(*position), entry.to_vec()));
        rest = after_entry;
    }
    entries
}

/// Returns the digest afterwards.
fn replay(state: &mut State, entries: &[Entry]) -> String {
    for (position, entry) in entries {
        state.apply(*position, entry, &mut Vec::new()).unwrap();
    }
    format!("{:016x}", state.digest())
}

fn raise(state: &mut State) {
    let noted = state
        .members()
        .iter()
        .filter_map(|record| record.member.as_ref());
    let nodes = noted.map(|member| member.node).chain([1]);
    let members = nodes.map(|node| MemberLevel {
        node,
        release: String::new(),
        feature_level: FEATURE_LEVEL,
    });
    let raise = log::Entry {
        principal: Some(system()),
        command: Some(entry::Command::RaiseLevel(log::RaiseLevel {
            feature_level: FEATURE_LEVEL,
            members: members.collect(),
            lost_guardrails: state.lost_guardrails(),
        })),
        ..log::Entry::default()
    };

    let reply = state.apply(
        state.position() + 1,
        &raise.encode_to_vec(),
        &mut Vec::new(),
    );
    assert!(done(reply.unwrap()).took_effect);
}

/// The flags' records, without what the raise converts. Flags with ramps are compared by their users' variants.
fn flags(state: &State) -> Vec<log::FlagRecord> {
    let environments = state.environments_after("", usize::MAX);
    let records = environments
        .iter()
        .flat_map(|id| state.environment_flags(id));
    let has_no_ramp = |record: &&log::FlagRecord| {
        let mut progress = record.guard.iter();
        !record.definition.iter().any(has_ramp)
            && progress.all(|progress| progress.paused_ramps.is_empty())
    };
    records
        .filter(has_no_ramp)
        .map(|record| log::FlagRecord {
            rollout: None,
            stage_clock: None,
            earlier_splits: Vec::new(),
            draws: None,
            audience_rules: BTreeMap::new(),
            ..record.clone()
        })
        .collect()
}

#[test]
fn each_log_replays_to_the_released_digests_and_is_raised_without_changing_a_flag() {
    let listed = std::fs::read_to_string(path("digests.txt")).unwrap();
    for level in 3..=10 {
        assert!(listed.contains(&format!("level-{level}-")), "level {level}");
    }

    for line in listed.lines() {
        let (name, released) = line.split_once(' ').unwrap();
        let entries = read_log(name);
        let (first_part, tail) = entries.split_at(entries.len().div_ceil(PARTS));

        let mut state = State::new();
        let mut digests = vec![replay(&mut state, first_part)];
        let mut restarted = State::from_sections(&state.sections()).unwrap();
        digests.extend(
            tail.chunks(first_part.len())
                .map(|part| replay(&mut state, part)),
        );
        digests.push(replay(&mut restarted, tail));
        assert_eq!(digests.join(" "), released, "{name}");

        let mut unraised = copy_of(&state);
        raise(&mut state);
        assert_eq!(flags(&state), flags(&unraised), "{name}");
        assert_eq!(copy_of(&state).digest(), state.digest(), "{name}");
        assert_serves_alike(&unraised, &state, name);
        if unraised.feature_level() == ROLLING_LEVEL {
            assert_next_shares_alike(&mut unraised, &mut state, name);
        }
    }
}
