//! Ingest validation: what a client sends becomes what the log holds, event by event.
//!
//! ```text
//!   FactBatch ── bounds ──> refused as a whole: nothing was counted, the field is named
//!       │
//!       └─ each event: keys -> numbers, unit -> keyed hash, time -> minute, value -> fixed point, receipt -> verified
//!              ├─ admitted   ExposureFact | OutcomeFact
//!              └─ rejected   DoorVerdict; the rest of the batch stands
//! ```
//!
//! Refused events go into the log by index, so that a repeated batch is answered the same. A batch of nothing else, of a
//! producer without a window, is answered here and remembered nowhere: its repeat is judged anew. The content hash covers
//! environment and events as sent, and neither producer nor sequence: those *name* the batch, the hash says what it
//! held, and a retry through another path (unary or stream) is still the same batch.
//!
//! Raw units end here. Attributes reach the log only where an experiment declares them or the history keeps them.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;

use featureops_evaluation::{Key, Receipt, UnitKey, minute};
use featureops_proto::log::{
    Batch, BatchReply, DoorVerdict, ExposureFact, OutcomeFact, ReceiptFact,
};
use featureops_proto::v1::{
    EventVerdict, Exposure, FactBatch, Outcome, ReportFactsResponse, Verdict,
};
use featureops_state::is_node_producer;
use featureops_values::{IdFlaw, UnitId};
use prost::Message as _;
use prost_types::{Timestamp, Value};
use tonic::Status;
use xxhash_rust::xxh3::xxh3_64;

use crate::ingest::fixed_point::Unscalable;
use crate::ingest::{covariates, dimensions, unreadable};
use crate::limits::{ATTRIBUTE_BYTES_MAX, ATTRIBUTES_MAX, EVENTS_MAX, PRODUCER_BYTES_MAX};
use crate::publish::publisher::Published;
use crate::publish::registry::MetricEntry;
use crate::refusal;

/// The longest key of a metric, an experiment or a variant, in bytes.
pub const KEY_BYTES_MAX: usize = 1_024;

/// Validates a batch of events against the published definitions, and converts it to the form that the log stores.
pub struct Door<'a> {
    /// The known metrics and experiments, and the keys that verify receipts.
    pub published: &'a Published,
    /// The key with which user ids are hashed.
    pub unit_key: &'a UnitKey,
    /// Counts the values of covariates that are no valid numbers.
    pub unusable: &'a AtomicU64,
    /// The node's clock, in unix milliseconds. It is needed to read a receipt's time, of which the receipt stores only
    /// the last digits.
    pub now_ms: i64,
}

impl Door<'_> {
    /// Checks what applies to the whole batch, such as its size. Returns its environment, and an empty batch for the
    /// valid events to be added to.
    pub(super) fn begin<'b>(
        &self,
        batch: &'b FactBatch,
        may_be_empty: bool,
    ) -> Result<(&'b str, Batch), Status> {
        let environment = crate::request::environment(&batch.environment, "environment")?;
        check_producer(&batch.producer)?;
        let events = batch.exposures.len().saturating_add(batch.outcomes.len());
        if events == 0 && !may_be_empty || events > EVENTS_MAX {
            let field = if batch.outcomes.is_empty() {
                "exposures"
            } else {
                "outcomes"
            };

            return Err(refusal::invalid(
                field,
                events,
                format!("events in a batch: send 1 to {EVENTS_MAX}"),
            ));
        }

        let admitted = Batch {
            environment: environment.to_owned(),
            producer: batch.producer.clone(),
            sequence: batch.sequence,
            // A connector's batches have no sequence number. Their checkpoint deduplicates them.
            content_hash: if batch.sequence == 0 {
                0
            } else {
                content_hash(environment, batch)
            },
            unit_key_id: self.unit_key.id(),
            ..Batch::default()
        };

        Ok((environment, admitted))
    }

    pub(super) fn exposure(
        &self,
        environment: &str,
        index: u32,
        event: &Exposure,
    ) -> Result<ExposureFact, Verdict> {
        unreadable::check(&event.unreadable)?;
        let user = check_unit(&event.unit)?;
        check_key(&event.experiment)?;
        check_key(&event.variant)?;
        check_attributes(&event.attributes)?;
        if event.forced {
            return Err(Verdict::Forced);
        }
        let Some(experiment) = self
            .published
            .registry
            .experiment(environment, &event.experiment)
        else {
            return Err(Verdict::UnknownExperiment);
        };

        let served = experiment
            .arm(&event.variant)
            .ok_or(Verdict::UnknownVariant)?;
        let flag = self.published.snapshot.get(environment, &experiment.flag);
        let flag = flag.filter(|flag| flag.experiment() == Some(experiment.number));
        let attributes = flag.and_then(|flag| flag.model_attributes());
        if attributes.is_some() && event.variant == featureops_proto::PERSONALIZED_ARM {
            return Err(Verdict::UnknownVariant);
        }

        // A receipt of another experiment or arm proves nothing about this exposure; the running generation counts then.
        let receipt = self.open(&event.receipt, &event.unit).filter(|receipt| {
            receipt.experiment == experiment.number
                && (attributes.is_some() || u32::from(receipt.arm) == served)
        });

        // Under a contextual bandit the variant does not tell the arm; the receipt or the user's bucket does.
        let by_bucket = || {
            let unit = match flag?.unit_attribute() {
                Some(name) => Some(UnitId::of(event.attributes.get(name)).ok()?),
                None => None,
            };

            flag?.reported_assignment(
                unit.as_ref().map_or(&event.unit, UnitId::as_str),
                served as usize,
                &|at| event.attributes.get(attributes?.get(at)?),
            )
        };

        let (arm, propensity_basis_points) = match receipt {
            Some(receipt) => (u32::from(receipt.arm), receipt.propensity_basis_points),
            None => by_bucket().map_or((served, 0), |(arm, propensity)| (arm as u32, propensity)),
        };

        let generation = receipt.map_or(0, |receipt| receipt.generation);
        Ok(ExposureFact {
            propensity_basis_points,
            context: attributes.map(|names| {
                crate::ingest::context_exposure(names, served, |name| event.attributes.get(name))
            }),
            index,
            experiment: experiment.number,
            arm,
            unit_hash: self.unit_key.hash(user),
            minute: minute_of(event.event_time.as_ref())?,
            generation,
            dimensions: dimensions::of(&experiment.dimensions, |name| event.attributes.get(name)),
            covariates: covariates::of(
                &experiment.covariates,
                |name| event.attributes.get(name),
                self.unusable,
            ),
            ..ExposureFact::default()
        })
    }

    pub(super) fn receipt_record(&self, receipt: Receipt) -> ReceiptFact {
        ReceiptFact {
            experiment: receipt.experiment,
            arm: u32::from(receipt.arm),
            generation: receipt.generation,
            minute: minute::to_unix_minute(receipt.minute, unix_minute(self.now_ms)),
        }
    }

    /// Validates an event's user, time and receipt. The caller adds the metric and the value.
    pub(super) fn unmeasured(
        &self,
        environment: &str,
        index: u32,
        event: &Outcome,
    ) -> Result<OutcomeFact, Verdict> {
        let receipt = self.open(&event.receipt, &event.unit);
        let bad_receipt = receipt.is_none() && !event.receipt.is_empty();
        let record = |receipt| self.receipt_record(receipt);

        // A receipt from another environment must not block this one's experiments.
        let unverified = bad_receipt
            .then(|| Receipt::unverified(event.receipt.as_bytes()))
            .flatten();
        let unverified = unverified.filter(|receipt| {
            let experiment = self
                .published
                .registry
                .experiment_by_number(receipt.experiment);

            experiment.is_some_and(|experiment| *experiment.environment == *environment)
        });

        Ok(OutcomeFact {
            index,
            unit_hash: self.unit_key.hash(check_unit(&event.unit)?),
            minute: minute_of(event.event_time.as_ref())?,
            millisecond: event.event_time.as_ref().map_or(0, |time| {
                featureops_proto::unix_ms(time).rem_euclid(60_000) as u32
            }),
            bad_receipt,
            receipt: receipt.map(record),
            unverified_receipt: unverified.map(record),
            ..OutcomeFact::default()
        })
    }

    pub(super) fn open(&self, text: &str, unit: &str) -> Option<Receipt> {
        if text.is_empty() {
            return None;
        }
        let keys: &[Key] = &self.published.receipt_keys;
        Receipt::open(text.as_bytes(), unit.as_bytes(), keys)
            .ok()
            .map(|receipt| *receipt.fields())
    }
}

/// Builds the client's response to a batch.
/// It uses only the state machine's reply, so a batch that is sent twice gets the same response twice.
#[must_use]
pub fn answer(events: usize, reply: BatchReply) -> ReportFactsResponse {
    let mut verdicts = BTreeMap::new();

    // Answered so long ago that only the sequence is remembered: what each event got then is gone.
    if reply.duplicate && reply.position == 0 {
        verdicts = (0..events.min(EVENTS_MAX) as u32)
            .map(|index| (index, Verdict::Duplicate.into()))
            .collect();
    }

    // One an event; that its receipt is forged or another's is told before all else, for only its sender can mend that.
    let forged = |verdict: &&DoorVerdict| verdict.verdict == i32::from(Verdict::BadReceipt);
    let others = reply.verdicts.iter().filter(|verdict| !forged(verdict));
    let forged = reply.verdicts.iter().filter(forged);
    verdicts.extend(
        others
            .chain(forged)
            .map(|verdict| (verdict.index, verdict.verdict)),
    );

    ReportFactsResponse {
        position: crate::request::position(reply.position),
        counted: reply.counted,
        verdicts: verdicts
            .into_iter()
            .map(|(index, verdict)| EventVerdict {
                index,
                verdict,
                detail: detail(verdict).to_owned(),
                stored: false,
            })
            .collect(),
        duplicate: reply.duplicate,
    }
}

/// Hashes a batch's environment and events as they were sent, with XXH3-64.
fn content_hash(environment: &str, batch: &FactBatch) -> u64 {
    let length = environment.len()
        + batch
            .exposures
            .iter()
            .map(prost::Message::encoded_len)
            .sum::<usize>()
        + batch
            .outcomes
            .iter()
            .map(prost::Message::encoded_len)
            .sum::<usize>();

    let mut bytes = Vec::with_capacity(length.saturating_add(16 * EVENTS_MAX).min(8 << 20));
    bytes.extend_from_slice(environment.as_bytes());
    bytes.push(0);

    // Delimited and tagged: no two different batches have the same bytes.
    for exposure in &batch.exposures {
        bytes.push(1);
        bytes.extend_from_slice(&exposure.encode_length_delimited_to_vec());
    }

    for outcome in &batch.outcomes {
        bytes.push(2);
        bytes.extend_from_slice(&outcome.encode_length_delimited_to_vec());
    }

    xxh3_64(&bytes)
}

fn check_producer(producer: &str) -> Result<(), Status> {
    if producer.is_empty() || producer.len() > PRODUCER_BYTES_MAX {
        return Err(refusal::invalid(
            "producer",
            producer,
            format!(
                "has {} bytes; use a name of 1 to {PRODUCER_BYTES_MAX} bytes that is unique to the sending \
                 process",
                producer.len()
            ),
        ));
    }

    if is_node_producer(producer) {
        return Err(refusal::invalid(
            "producer",
            producer,
            "is reserved for the nodes' own exposures; choose another producer name",
        ));
    }

    Ok(())
}

/// Removes the malformed events from a batch, and returns the reason for each.
/// Events that only name an unknown metric stay.
pub fn remove_invalid(outcomes: &mut Vec<Outcome>) -> Vec<EventVerdict> {
    let mut verdicts = Vec::new();
    let mut index = 0;
    outcomes.retain(|outcome| {
        let verdict = check_outcome(outcome).err().map(i32::from);
        verdicts.extend(verdict.map(|verdict| {
            unreadable::verdict(index, &outcome.unreadable).unwrap_or_else(|| EventVerdict {
                index,
                verdict,
                detail: detail(verdict).to_owned(),
                stored: false,
            })
        }));
        index += 1;
        verdict.is_none()
    });
    verdicts
}

/// An event's value. One that is not finite is missing, as it is in an attribute.
#[must_use]
pub fn value_of(event: &Outcome) -> Option<f64> {
    event.value.filter(|value| value.is_finite())
}

pub(super) fn check_outcome(event: &Outcome) -> Result<(), Verdict> {
    unreadable::check(&event.unreadable)?;
    check_unit(&event.unit)?;
    check_key(&event.metric)?;
    check_key(&event.id)?;
    check_attributes(&event.attributes)
}

pub(super) fn fixed_point(metric: &MetricEntry, value: f64) -> Result<i64, Verdict> {
    metric.fixed_point(value).map_err(|fault| match fault {
        Unscalable::NonFinite => Verdict::NonFinite,
        Unscalable::OutOfScale => Verdict::OutOfScale,
    })
}

fn check_unit(unit: &str) -> Result<UnitId<'_>, Verdict> {
    UnitId::of_text(unit).map_err(|flaw| match flaw {
        IdFlaw::TooLong => Verdict::Oversized,
        _ => Verdict::MissingUnit,
    })
}

fn check_key(key: &str) -> Result<(), Verdict> {
    if key.len() > KEY_BYTES_MAX {
        Err(Verdict::Oversized)
    } else {
        Ok(())
    }
}

fn check_attributes(attributes: &BTreeMap<String, Value>) -> Result<(), Verdict> {
    if attributes.len() > ATTRIBUTES_MAX {
        return Err(Verdict::Oversized);
    }
    let mut bytes = 0usize;
    for (key, value) in attributes {
        bytes = bytes
            .saturating_add(key.len())
            .saturating_add(value.encoded_len());
        if bytes > ATTRIBUTE_BYTES_MAX {
            return Err(Verdict::Oversized);
        }
    }
    Ok(())
}

/// An event's time as a whole unix minute. An event without a time gets 0, which stands for log time.
fn minute_of(time: Option<&Timestamp>) -> Result<u32, Verdict> {
    let Some(time) = time else { return Ok(0) };
    // Minute 0 is taken for "log time", and nothing that old is counted anyway.
    match u32::try_from(time.seconds.div_euclid(60)) {
        Ok(0) => Err(Verdict::Late),
        Ok(minute) => Ok(minute),
        Err(_) if time.seconds < 0 => Err(Verdict::Late),
        Err(_) => Err(Verdict::Early),
    }
}

/// Converts unix milliseconds to whole minutes. A time before 1970 gives 0.
#[must_use]
pub fn unix_minute(unix_ms: i64) -> u32 {
    u32::try_from(unix_ms.div_euclid(60_000)).unwrap_or(0)
}

/// The sentence that tells a sender why an event was not counted, with the fix where there is one.
#[must_use]
pub fn detail(verdict: i32) -> &'static str {
    match Verdict::try_from(verdict).unwrap_or_default() {
        Verdict::Unspecified => "unknown verdict",
        Verdict::Counted => "",
        Verdict::Waiting => {
            "no exposure of the user yet: held for 60 s, then dropped unless one arrives"
        }
        Verdict::Unused => "no running experiment uses the metric",
        Verdict::Repeated => "the user was already recorded in this variant",
        Verdict::Duplicate => "duplicate batch or event id; nothing was counted again",
        Verdict::Late => "event_time is before the metric's late limit (at most 72 hours)",
        Verdict::Early => {
            "event_time is more than 5 minutes ahead of the cluster's time: check the clock"
        }
        Verdict::BeforeExposure => "event_time is before the user's exposure",
        Verdict::OutsideWindow => "event_time is after the metric's attribution window",
        Verdict::UnknownMetric => "metric is not known in this environment: create it first",
        Verdict::UnknownExperiment => "experiment is not known in this environment",
        Verdict::UnknownVariant => "the experiment has no such variant",
        Verdict::NonFinite => "value is NaN or infinite: send a finite number",
        Verdict::OutOfScale => {
            "|value x 10^decimal_scale| is above 2^53: lower the metric's decimal_scale or the value"
        }
        Verdict::Oversized => {
            "a key has more than 1,024 bytes, or the attributes more than 64 entries or 8 KiB"
        }
        Verdict::SumOverflow => "the user's sum would exceed 2^57 at the metric's scale",
        Verdict::CrossedTwice => "the user has changed variants more than once",
        Verdict::BadReceipt => {
            "the receipt does not verify for this user; the event was matched by its user id instead"
        }
        Verdict::ExpiredReceipt => {
            "the receipt's generation closed more than one attribution window ago"
        }
        Verdict::NoRoom => "the budget of the experiment or of the cluster is full",
        Verdict::Forced => "assigned by an override: excluded from analysis",
        Verdict::NotRunning => "the experiment is not running",
        Verdict::NoExposure => "no exposure for the user arrived within 60 s",
        Verdict::MissingUnit => {
            "the field unit is empty: send the targeting key of the evaluation, and any attribute that the experiment is randomized by"
        }
        Verdict::Thinned => "the user was sampled out because a budget was full",
        Verdict::MissingValue => {
            "a metric needs a number that the event lacks: send a value, or check the metric's --value"
        }
        Verdict::Filtered => {
            "the event passes the filter of none of its metrics; compare its properties with each metric's --where"
        }
        Verdict::EnrollmentClosed => {
            "the experiment's enrollment had closed, and the user is not enrolled"
        }
        Verdict::Stored => "the history has it, and results count it from there",
        Verdict::Erased => "its user was erased after the row's time",
        Verdict::AfterStop => {
            "it arrived after the experiment's stop or trip, and the result cannot count it"
        }
        Verdict::BeforeWindow => "event_time is before the retention metric's window opens",
        Verdict::WaitingFull => {
            "no exposure of the user, and too many newer events were waiting for theirs"
        }
    }
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::{Arm, Experiment, Metric, experiment};

    use super::*;
    use crate::ingest::events::Envelope;

    fn published() -> Published {
        let mut published = Published::default();
        published.registry.put_metric(&Metric {
            name: "environments/p/metrics/revenue".into(),
            decimal_scale: Some(2),
            number: 9,
            ..Metric::default()
        });

        published.registry.put_experiment(&Experiment {
            name: "environments/p/experiments/checkout".into(),
            number: 4,
            arms: ["off", "on"]
                .map(|variant| Arm {
                    variant: variant.into(),
                    established: false,
                })
                .to_vec(),
            state: experiment::State::Running.into(),
            ..Experiment::default()
        });

        published.receipt_keys = vec![Key::new(1, [7; 16]).unwrap()].into();
        published
    }

    fn outcome(metric: &str, unit: &str, value: f64) -> Outcome {
        Outcome {
            metric: metric.into(),
            unit: unit.into(),
            value: Some(value),
            ..Outcome::default()
        }
    }

    fn batch(outcomes: Vec<Outcome>) -> FactBatch {
        FactBatch {
            environment: "p".into(),
            producer: "shop-1".into(),
            sequence: 1,
            outcomes,
            ..FactBatch::default()
        }
    }

    fn admit(batch: &FactBatch) -> Result<Batch, Status> {
        let published = published();
        let unit_key = UnitKey::new([1; 16]);
        let unusable = AtomicU64::new(0);
        let now_ms = 1_800_000_000_000;
        Door {
            published: &published,
            unit_key: &unit_key,
            unusable: &unusable,
            now_ms,
        }
        .admit_events(batch, &Envelope::default())
    }

    #[test]
    fn bad_events_get_verdicts_and_the_rest_of_the_batch_stands() {
        let long = "x".repeat(100_000);
        let admitted = admit(&batch(vec![
            outcome("revenue", "ada", 19.99),
            outcome("revenue", "", 1.0),
            outcome("revenue", &long, 1.0),
            outcome("nothing", "ada", 1.0),
            outcome("revenue", "ada", f64::NAN),
            outcome("revenue", "ada", 1e30),
            outcome("revenue", "ada", 0.005),
        ]))
        .unwrap();

        let values: Vec<_> = admitted
            .outcomes
            .iter()
            .map(|record| (record.index, record.metric, record.value))
            .collect();

        assert_eq!(values, [(0, 9, 1_999), (6, 9, 0)]);
        let rejected: Vec<_> = admitted
            .door
            .iter()
            .map(|rejected| (rejected.index, rejected.verdict()))
            .collect();

        assert_eq!(
            rejected,
            [
                (1, Verdict::MissingUnit),
                (2, Verdict::Oversized),
                (3, Verdict::UnknownMetric),
                (4, Verdict::MissingValue),
                (5, Verdict::OutOfScale),
            ]
        );
    }

    #[test]
    fn a_relay_answers_for_an_unreadable_event_and_keeps_one_without_a_finite_value() {
        let flawed = Outcome {
            unreadable: "unit must be text".into(),
            ..Outcome::default()
        };
        let mut outcomes = vec![outcome("revenue", "ada", f64::NAN), flawed];

        let verdicts = remove_invalid(&mut outcomes);
        let told: Vec<_> = verdicts
            .iter()
            .map(|event| (event.index, event.verdict(), event.detail.as_str()))
            .collect();
        assert_eq!(told, [(1, Verdict::MissingValue, "unit must be text")]);
        assert_eq!(outcomes.len(), 1);
    }

    #[test]
    fn a_batch_out_of_bounds_is_refused_as_a_whole_and_names_the_field() {
        let fine = batch(vec![outcome("revenue", "ada", 1.0)]);
        for (field, broken) in [
            (
                "outcomes",
                batch(vec![outcome("revenue", "ada", 1.0); EVENTS_MAX + 1]),
            ),
            ("exposures", batch(vec![])),
            (
                "producer",
                FactBatch {
                    producer: String::new(),
                    ..fine.clone()
                },
            ),
            (
                "producer",
                FactBatch {
                    producer: "x".repeat(129),
                    ..fine.clone()
                },
            ),
            (
                "producer",
                FactBatch {
                    producer: featureops_state::node_producer(1, 7),
                    ..fine.clone()
                },
            ),
            (
                "environment",
                FactBatch {
                    environment: "a/b".into(),
                    ..fine.clone()
                },
            ),
        ] {
            let status = admit(&broken).unwrap_err();
            assert!(status.message().starts_with(field), "{}", status.message());
        }

        assert!(admit(&fine).is_ok());
    }

    #[test]
    fn the_content_hash_is_of_the_content_only() {
        let one = batch(vec![outcome("revenue", "ada", 1.0)]);
        let hash = |batch: &FactBatch| admit(batch).unwrap().content_hash;
        let renamed = FactBatch {
            producer: "other".into(),
            sequence: 99,
            ..one.clone()
        };
        assert_eq!(hash(&one), hash(&renamed));
        assert_ne!(
            hash(&one),
            hash(&batch(vec![outcome("revenue", "ada", 2.0)]))
        );
        let twice = batch(vec![
            outcome("revenue", "ada", 1.0),
            outcome("revenue", "ada", 1.0),
        ]);
        assert_ne!(hash(&one), hash(&twice));
    }

    #[test]
    fn a_forged_receipt_is_told_before_whatever_else_became_of_the_event() {
        let of = |verdict: Verdict| DoorVerdict {
            index: 0,
            verdict: verdict.into(),
        };

        for other in [Verdict::Waiting, Verdict::NoRoom, Verdict::Thinned] {
            let verdicts = vec![of(other), of(Verdict::BadReceipt)];
            for verdicts in [verdicts.clone(), verdicts.into_iter().rev().collect()] {
                let answered = answer(
                    1,
                    BatchReply {
                        position: 7,
                        verdicts,
                        ..BatchReply::default()
                    },
                );

                let told: Vec<Verdict> =
                    answered.verdicts.iter().map(|one| one.verdict()).collect();
                assert_eq!(told, [Verdict::BadReceipt], "{other:?}");
            }
        }
    }

    #[test]
    fn a_repeated_batch_is_answered_by_what_was_recorded_and_by_nothing_else() {
        let recorded = BatchReply {
            position: 7,
            counted: 1,
            verdicts: vec![DoorVerdict {
                index: 2,
                verdict: Verdict::UnknownMetric.into(),
            }],
            duplicate: true,
            refusal: None,
            parts: Default::default(),
        };

        let answered = answer(3, recorded.clone());
        let verdicts: Vec<_> = answered
            .verdicts
            .iter()
            .map(|one| (one.index, one.verdict()))
            .collect();

        assert_eq!(
            (answered.counted, verdicts),
            (1, vec![(2, Verdict::UnknownMetric)])
        );

        // So old that only the sequence is remembered.
        let forgotten = answer(
            3,
            BatchReply {
                position: 0,
                counted: 0,
                verdicts: vec![],
                ..recorded
            },
        );

        assert!(
            forgotten
                .verdicts
                .iter()
                .all(|one| one.verdict() == Verdict::Duplicate)
        );

        assert_eq!(forgotten.verdicts.len(), 3);
    }

    #[test]
    fn a_receipt_is_taken_only_from_whom_it_was_given_to() {
        let key = Key::new(1, [7; 16]).unwrap();
        let receipt = Receipt {
            experiment: 4,
            arm: 1,
            generation: 2,
            minute: minute::of_unix_ms(1_799_999_000_000),
            propensity_basis_points: 5_000,
            position: 77,
        };

        let text = receipt.seal(&key, b"ada").unwrap().to_string();
        let of = |unit: &str| Outcome {
            receipt: text.clone(),
            ..outcome("revenue", unit, 1.0)
        };

        let admitted = admit(&batch(vec![of("ada"), of("bob")])).unwrap();
        let ada = &admitted.outcomes[0];
        let bob = &admitted.outcomes[1];
        let record = ada.receipt.as_ref().unwrap();
        assert_eq!(
            (record.experiment, record.arm, record.generation),
            (4, 1, 2)
        );

        assert_eq!(record.minute, unix_minute(1_799_999_000_000));
        assert!(!ada.bad_receipt && bob.bad_receipt && bob.receipt.is_none());
        assert_ne!(ada.unit_hash, bob.unit_hash);
    }

    #[test]
    fn times_beyond_reckoning_are_late_or_early() {
        let at = |seconds| minute_of(Some(&Timestamp { seconds, nanos: -5 }));
        assert_eq!(minute_of(None), Ok(0));
        assert_eq!(at(1_800_000_059), Ok(30_000_000));
        for past in [0, 59, -1, i64::MIN] {
            assert_eq!(at(past), Err(Verdict::Late));
        }
        assert_eq!(at(i64::MAX), Err(Verdict::Early));
    }

    #[test]
    fn an_exposure_of_an_unknown_or_forced_variant_is_rejected() {
        let exposure = |variant: &str, forced| Exposure {
            experiment: "checkout".into(),
            unit: "ada".into(),
            variant: variant.into(),
            forced,
            ..Exposure::default()
        };

        let exposures = vec![
            exposure("on", false),
            exposure("neither", false),
            exposure("on", true),
        ];

        let admitted = admit(&FactBatch {
            exposures,
            ..batch(vec![])
        })
        .unwrap();

        assert_eq!(
            (admitted.exposures[0].experiment, admitted.exposures[0].arm),
            (4, 1)
        );

        let rejected: Vec<_> = admitted.door.iter().map(DoorVerdict::verdict).collect();
        assert_eq!(rejected, [Verdict::UnknownVariant, Verdict::Forced]);
    }
}
