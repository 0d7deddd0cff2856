//! Generic storage under kinds with small limits. Every command is also applied to a state restored from a snapshot.

use featureops_proto::ErrorCode;
use featureops_proto::log::{self, AddAggregates, AggregatePoint, Done, Entry, Refusal, reply};
use featureops_proto::v1::Principal;
use prost::Message;

use super::*;
use crate::apply::refuse;

const MINUTE_MS: i64 = 60_000;
const START_MS: i64 = 1_000 * MINUTE_MS;

#[derive(Clone, PartialEq, Message)]
pub struct Note {
    #[prost(string, tag = "1")]
    text: String,
    #[prost(string, repeated, tag = "2")]
    attachments: Vec<String>,
}

impl Resource for Note {
    const COLLECTION: &'static str = "testNotes";
    const LEVEL: u32 = 4;
    const MAX_RECORDS: usize = 3;
    const MAX_BYTES: usize = 100;

    fn validate(change: &Change<'_, Self>) -> Result<(), Refusal> {
        match change.old {
            Some(old) if old.text == "locked" => {
                refuse(ErrorCode::WrongState, "name", change.id, "is locked")
            }
            _ => Ok(()),
        }
    }

    fn blobs(&self) -> Vec<String> {
        self.attachments.clone()
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct Event {}

impl Resource for Event {
    const COLLECTION: &'static str = "testEvents";
    const LEVEL: u32 = 4;
    const MAX_RECORDS: usize = 2;
    const MAX_BYTES: usize = 0;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
    const RETENTION_MS: Option<i64> = Some(MINUTE_MS);
}

pub const LATENCY: AggregateKind = AggregateKind {
    name: "test_latency",
    level: 4,
    columns: &[Merge::Sum, Merge::Min, Merge::Max],
    period_ms: MINUTE_MS,
    periods: 3,
    max_series: 2,
    max_points: 4,
};

fn cluster(feature_level: u32) -> State {
    let mut state = State::new();
    let receipt_key = Some(log::ReceiptKey {
        id: 1,
        key: vec![1; 16],
    });
    let initialize = log::Initialize {
        cluster: "test".into(),
        unit_key_id: 7,
        receipt_key,
        now_ms: START_MS,
        feature_level,
    };
    apply(&mut state, C::Initialize(initialize)).unwrap();
    advance(&mut state, START_MS);
    state
}

fn apply_as(state: &mut State, kind: Kind, command: C) -> Result<Done, ErrorCode> {
    let principal = Some(Principal {
        kind: kind.into(),
        id: "test".into(),
        verified: true,
    });

    let entry = Entry {
        principal,
        command: Some(command),
        ..Entry::default()
    }
    .encode_to_vec();

    let mut restored = State::from_sections(&state.sections()).unwrap();
    let position = state.position() + 1;
    let reply = state.apply(position, &entry, &mut Vec::new()).unwrap();
    assert_eq!(
        restored.apply(position, &entry, &mut Vec::new()).unwrap(),
        reply
    );

    assert_eq!(restored.digest(), state.digest());
    match reply.result {
        Some(reply::Result::Done(done)) => Ok(done),
        Some(reply::Result::Refusal(refusal)) => Err(ErrorCode::parse(&refusal.code).unwrap()),
        other => panic!("{other:?}"),
    }
}

fn apply(state: &mut State, command: C) -> Result<Done, ErrorCode> {
    apply_as(state, Kind::System, command)
}

fn advance(state: &mut State, by_ms: i64) {
    let tick = log::Tick {
        now_ms: state.log_time_ms() + by_ms,
        ..log::Tick::default()
    };
    apply(state, C::Tick(tick)).unwrap();
}

fn note(id: &str, text: &str, etag: &str) -> C {
    put_record(
        "test",
        id,
        &Note {
            text: text.into(),
            attachments: Vec::new(),
        },
        etag,
    )
}

/// Points as (label, minutes after the start, value).
fn latencies(sequence: u64, points: &[(&str, i64, f64)]) -> C {
    let point = |&(label, minute, value): &(&str, i64, f64)| AggregatePoint {
        labels: vec!["test".into(), label.into()],
        time_ms: START_MS + minute * MINUTE_MS + 1,
        values: vec![value; 3],
    };
    let points = points.iter().map(point).collect();
    C::AddAggregates(AddAggregates {
        kind: LATENCY.name.into(),
        producer: "node".into(),
        sequence,
        points,
    })
}

#[test]
fn storage_needs_its_feature_level() {
    let state = &mut cluster(3);
    let blob = put_blob(b"x").next().unwrap();
    for command in [
        note("a", "", ""),
        delete_record::<Note>("test", "a", ""),
        blob,
        latencies(1, &[]),
    ] {
        assert_eq!(apply(state, command), Err(ErrorCode::FeatureLevelTooLow));
    }
}

#[test]
fn etags_guard_creation_update_and_deletion() {
    let state = &mut cluster(4);
    let sections = state.sections().len();
    let first = apply(state, note("a", "one", ABSENT)).unwrap().etag;
    assert_eq!(
        apply(state, note("a", "two", ABSENT)),
        Err(ErrorCode::EtagMismatch)
    );

    advance(state, 5);
    apply(state, note("a", "two", &first)).unwrap();
    let stored = state.stored::<Note>("test", "a").unwrap();
    assert_eq!(
        (
            stored.value.text.as_str(),
            stored.version,
            stored.update_ms - stored.create_ms
        ),
        ("two", 2, 5)
    );

    assert_eq!(
        apply(state, delete_record::<Note>("test", "a", &first)),
        Err(ErrorCode::EtagMismatch)
    );

    apply(state, delete_record::<Note>("test", "a", &stored.etag)).unwrap();
    assert_eq!(
        apply(state, delete_record::<Note>("test", "a", "")),
        Err(ErrorCode::NotFound)
    );

    assert_eq!(
        state.sections().len(),
        sections,
        "an empty table has no section"
    );

    assert_ne!(apply(state, note("a", "one", "")).unwrap().etag, first);
}

#[test]
fn rejected_writes_change_no_record() {
    let state = &mut cluster(4);
    for command in [
        note("b", "locked", ""),
        note("a", "", ""),
        put_record(CLUSTER, "c", &Note::default(), ""),
    ] {
        apply(state, command).unwrap();
    }

    let before: Vec<Stored<Note>> = state.all_stored().collect();
    let raw = |name: &str| {
        C::PutRecord(log::PutRecord {
            name: name.into(),
            value: vec![0xff],
            etag: String::new(),
        })
    };

    for (command, code) in [
        (note("d", "", ""), ErrorCode::LimitReached),
        (note("a", &"x".repeat(100), ""), ErrorCode::InvalidArgument),
        (note("a/b", "", ""), ErrorCode::InvalidArgument),
        (note("b", "", ""), ErrorCode::WrongState),
        (
            delete_record::<Note>("test", "b", ""),
            ErrorCode::WrongState,
        ),
        (raw("testNotes/c"), ErrorCode::InvalidArgument),
        (raw("unknown/c"), ErrorCode::FeatureLevelTooLow),
    ] {
        assert_eq!(apply(state, command), Err(code));
    }

    assert!(state.all_stored::<Note>().eq(before));
    assert!(
        state
            .stored_in::<Note>("test", "")
            .map(|note| note.id)
            .eq(["a", "b"])
    );

    assert!(
        state
            .stored_in::<Note>("test", "a")
            .map(|note| note.id)
            .eq(["b"])
    );
}

#[test]
fn the_least_recently_written_record_is_evicted_and_expires_first() {
    let state = &mut cluster(4);
    for id in ["a", "b", "a", "c"] {
        advance(state, 1);
        apply(state, put_record("test", id, &Event {}, "")).unwrap();
    }
    assert!(
        state
            .all_stored::<Event>()
            .map(|event| event.id)
            .eq(["a", "c"])
    );
    advance(state, MINUTE_MS - 1);
    assert!(state.all_stored::<Event>().map(|event| event.id).eq(["c"]));
}

#[test]
fn only_callers_writes_are_audited() {
    let state = &mut cluster(4);
    for command in put_blob(b"").chain([note("a", "", ""), latencies(1, &[("a", 0, 1.0)])]) {
        apply(state, command).unwrap();
    }
    apply_as(state, Kind::Human, note("b", "", "")).unwrap();
    let resources: Vec<String> = state
        .audit(0, 10)
        .into_iter()
        .map(|record| record.resource)
        .collect();
    assert_eq!(resources, ["environments/test/testNotes/b", "test"]);
}

#[test]
fn a_blob_is_readable_once_complete_and_lives_while_referenced() {
    let state = &mut cluster(4);
    let bytes: Vec<u8> = (0..600_000)
        .map(|position| (position % 251) as u8)
        .collect();
    let digest = blob_digest(&bytes);
    let chunks = put_blob(&bytes).collect::<Vec<_>>();
    let refer = put_record(
        "test",
        "a",
        &Note {
            text: String::new(),
            attachments: vec![digest.clone()],
        },
        "",
    );

    assert_eq!(
        apply(state, chunks[1].clone()),
        Err(ErrorCode::InvalidArgument)
    );

    apply(state, chunks[0].clone()).unwrap();
    assert_eq!(apply(state, refer.clone()), Err(ErrorCode::NotFound));
    for command in chunks.into_iter().chain([refer]) {
        apply(state, command).unwrap();
    }
    advance(state, blobs::GRACE_MS);
    assert_eq!(state.blob(&digest), Some(bytes.as_slice()));

    let mut damaged = state.sections();
    damaged
        .iter_mut()
        .find(|section| section.name.starts_with("blobs/"))
        .unwrap()
        .bytes[100] ^= 1;

    assert!(State::from_sections(&damaged).is_err());

    apply(state, delete_record::<Note>("test", "a", "")).unwrap();
    advance(state, blobs::GRACE_MS);
    assert_eq!(state.blob(&digest), None);
}

#[test]
fn blobs_are_checked_against_their_digest_and_limits() {
    let state = &mut cluster(4);
    let chunk = |byte: u8, size| {
        C::PutBlobChunk(log::PutBlobChunk {
            digest: blob_digest(&[byte]),
            size,
            offset: 0,
            data: vec![99],
        })
    };

    assert_eq!(apply(state, chunk(0, 1)), Err(ErrorCode::ContentMismatch));
    assert_eq!(
        apply(state, chunk(0, MAX_BLOB_BYTES + 1)),
        Err(ErrorCode::InvalidArgument)
    );

    for n in 0..8 {
        apply(state, chunk(n, MAX_BLOB_BYTES)).unwrap();
    }
    assert_eq!(apply(state, chunk(99, 1)), Err(ErrorCode::LimitReached));
    advance(state, blobs::GRACE_MS);
    apply(state, chunk(99, 1)).unwrap();
}

#[test]
fn a_batch_of_points_is_merged_once() {
    let state = &mut cluster(4);
    let batch = latencies(
        1,
        &[
            ("a", 0, 2.0),
            ("a", 0, 5.0),
            ("ab", 0, f64::MAX),
            ("ab", 0, f64::MAX),
        ],
    );

    assert!(apply(state, batch.clone()).unwrap().took_effect);
    assert!(!apply(state, batch).unwrap().took_effect);
    assert_eq!(
        apply(state, latencies(2, &[("a", 0, 1.0), ("a", 0, f64::NAN)])),
        Err(ErrorCode::InvalidArgument)
    );

    let values = |prefix: &[&str]| -> Vec<Vec<f64>> {
        state
            .aggregates(&LATENCY, prefix, 0)
            .iter()
            .map(|point| point.values.to_vec())
            .collect()
    };

    assert_eq!(values(&["test", "a"]), [[7.0, 2.0, 5.0]]);
    assert_eq!(values(&["test"]), [[7.0, 2.0, 5.0], [f64::MAX; 3]]);
}

#[test]
fn series_points_and_age_are_bounded() {
    let state = &mut cluster(4);
    let points = [("a", -3), ("a", -2), ("a", 0), ("b", 0), ("c", 0), ("a", 9)]
        .map(|(label, at)| (label, at, 1.0));
    apply(state, latencies(1, &points)).unwrap();
    assert_eq!(
        state.aggregate_periods(&LATENCY),
        [(START_MS - 2 * MINUTE_MS, 0), (START_MS, 1)]
    );
    apply(state, latencies(2, &[("a", -1, 1.0), ("b", -1, 1.0)])).unwrap();
    assert_eq!(
        state.aggregate_periods(&LATENCY),
        [(START_MS - MINUTE_MS, 0), (START_MS, 1)]
    );
    advance(state, 2 * MINUTE_MS);
    assert_eq!(state.aggregate_periods(&LATENCY), [(START_MS, 1)]);
}
