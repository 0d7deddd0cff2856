//! The sending task: gathers events into batches, sends them, and retries unanswered ones with the same
//! sequence number.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use featureops_proto::internal::backoff::{Backoff, jittered};
use featureops_proto::v1::{
    ReportExposuresRequest, ReportFactsResponse, ReportOutcomesRequest, Verdict,
};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::rpc::fact_service_client::FactServiceClient;
use crate::{Counters, Event, Fate, Hear, Settings};

/// What comes through the queue.
pub(crate) enum Item {
    Event(Event),
    /// Completes when all earlier events have a result.
    Flush(oneshot::Sender<()>),
}

/// Events of one kind that become one batch.
#[derive(Default)]
struct Gathered {
    events: Vec<Event>,
    bytes: usize,
    since: Option<Instant>,
}

/// Shared by the batches in flight.
struct Shared {
    settings: Settings,
    channel: Channel,
    bearer: Option<MetadataValue<Ascii>>,
    producer: String,
    hear: Hear,
    counters: Arc<Counters>,
    /// True once the client has stopped waiting for responses.
    ending: Arc<watch::Sender<bool>>,
}

pub(crate) struct Sender {
    shared: Arc<Shared>,
    sequence: u64,
    in_flight: JoinSet<()>,
}

impl Sender {
    pub(crate) fn new(
        settings: Settings,
        channel: Channel,
        bearer: Option<MetadataValue<Ascii>>,
        random: u64,
        hear: Hear,
        counters: Arc<Counters>,
        ending: Arc<watch::Sender<bool>>,
    ) -> Self {
        let producer = format!("{}-{random:016x}", settings.producer);
        let shared = Shared {
            settings,
            channel,
            bearer,
            producer,
            hear,
            counters,
            ending,
        };

        Self {
            shared: Arc::new(shared),
            sequence: 0,
            in_flight: JoinSet::new(),
        }
    }

    /// Sends until the queue has no senders, then reports the remaining events as unanswered.
    pub(crate) async fn run(mut self, mut items: mpsc::Receiver<Item>) {
        let mut exposures = Gathered::default();
        let mut outcomes = Gathered::default();
        loop {
            let due = [exposures.since, outcomes.since]
                .into_iter()
                .flatten()
                .min();

            let due = due.map(|since| since + self.shared.settings.linger);
            let item = tokio::select! {
                biased;
                item = items.recv() => item,
                () = until(due), if due.is_some() => {
                    // Exposures first: an outcome that finds its exposure need not wait for it.
                    self.send(&mut exposures).await;
                    self.send(&mut outcomes).await;
                    continue;
                }
            };

            match item {
                Some(Item::Event(event)) => {
                    let into = match event {
                        Event::Exposure(_) => &mut exposures,
                        Event::Outcome(_) => &mut outcomes,
                    };

                    let bytes = match &event {
                        Event::Exposure(exposure) => exposure.encoded_len(),
                        Event::Outcome(outcome) => outcome.encoded_len(),
                    };

                    if into.bytes.saturating_add(bytes) > self.shared.settings.batch_bytes {
                        self.send(into).await;
                    }
                    into.since.get_or_insert_with(Instant::now);
                    into.bytes = into.bytes.saturating_add(bytes);
                    into.events.push(event);
                    if into.events.len() >= self.shared.settings.batch_events {
                        self.send(into).await;
                    }
                }
                Some(Item::Flush(mut done)) => {
                    self.send(&mut exposures).await;
                    self.send(&mut outcomes).await;

                    // Stop waiting for responses if the flush is abandoned.
                    tokio::select! {
                        () = done.closed() => {}
                        () = async { while self.in_flight.join_next().await.is_some() {} } => {
                            let _ = done.send(());
                        }
                    }
                }
                None => break,
            }
        }

        self.shared.ending.send_replace(true);
        for left in [exposures, outcomes] {
            self.shared.tell(&left.events, |_| Fate::Unanswered);
        }
        while self.in_flight.join_next().await.is_some() {}
    }

    /// Sends the gathered events once an in-flight slot is free.
    async fn send(&mut self, gathered: &mut Gathered) {
        let Gathered { events, .. } = std::mem::take(gathered);
        if events.is_empty() {
            return;
        }
        while self.in_flight.len() >= self.shared.settings.batches_in_flight {
            self.in_flight.join_next().await;
        }
        self.sequence = self.sequence.saturating_add(1);
        let shared = Arc::clone(&self.shared);
        let sequence = self.sequence;
        self.in_flight
            .spawn(async move { shared.deliver(sequence, events).await });
    }
}

impl Shared {
    /// Sends one batch until it is answered or permanently rejected, or the client closes.
    async fn deliver(&self, sequence: u64, events: Vec<Event>) {
        let (first, longest) = self.settings.backoff;
        let mut backoff = Backoff::new(first, longest);
        let mut ending = self.ending.subscribe();
        loop {
            let answered = tokio::select! {
                biased;
                answered = self.attempt(sequence, &events) => answered,
                _ = ending.wait_for(|ending| *ending) => break,
            };

            match answered {
                Ok(answer) => return self.told(&events, &answer),
                Err(status) if is_final(&status) => {
                    let why = format!("{:?}: {}", status.code(), status.message());
                    return self.tell(&events, |_| Fate::Refused(why.clone()));
                }
                Err(_) => Counters::add(&self.counters.repeats, 1),
            }

            // Without randomness, use three quarters of the pause.
            let random = crate::random().unwrap_or(512);
            tokio::select! {
                biased;
                _ = ending.wait_for(|ending| *ending) => break,
                () = tokio::time::sleep(jittered(backoff.next_wait(), random)) => {}
            }
        }

        self.tell(&events, |_| Fate::Unanswered);
    }

    async fn attempt(
        &self,
        sequence: u64,
        events: &[Event],
    ) -> Result<ReportFactsResponse, Status> {
        let mut client =
            FactServiceClient::with_interceptor(self.channel.clone(), |mut request: Request<()>| {
                if let Some(bearer) = &self.bearer {
                    request
                        .metadata_mut()
                        .insert("authorization", bearer.clone());
                }

                Ok(request)
            });

        let environment = self.settings.environment.clone();
        let producer = self.producer.clone();
        let exposures: Vec<_> = events
            .iter()
            .filter_map(|event| {
                if let Event::Exposure(exposure) = event {
                    Some(exposure.clone())
                } else {
                    None
                }
            })
            .collect();

        let answered = if exposures.is_empty() {
            let outcomes = events
                .iter()
                .filter_map(|event| {
                    if let Event::Outcome(outcome) = event {
                        Some(outcome.clone())
                    } else {
                        None
                    }
                })
                .collect();

            client
                .report_outcomes(ReportOutcomesRequest {
                    environment,
                    producer,
                    sequence,
                    outcomes,
                })
                .await
        } else {
            client
                .report_exposures(ReportExposuresRequest {
                    environment,
                    producer,
                    sequence,
                    exposures,
                })
                .await
        };

        answered.map(tonic::Response::into_inner)
    }

    fn told(&self, events: &[Event], answer: &ReportFactsResponse) {
        // Answered so long ago that the node remembers only that it was.
        let forgotten = answer.duplicate && answer.counted == 0 && answer.verdicts.is_empty();
        let otherwise = if forgotten {
            Verdict::Duplicate
        } else {
            Verdict::Counted
        };

        let mut verdicts = answer.verdicts.iter().peekable();
        self.tell(events, |index| {
            let given = verdicts.next_if(|given| given.index as usize == index);
            match given {
                Some(given) => Fate::Told {
                    verdict: given.verdict(),
                    detail: given.detail.clone(),
                },
                None => Fate::Told {
                    verdict: otherwise,
                    detail: String::new(),
                },
            }
        });
    }

    /// Reports each event's result, by its index.
    fn tell(&self, events: &[Event], mut fate: impl FnMut(usize) -> Fate) {
        for (index, event) in events.iter().enumerate() {
            let fate = fate(index);
            let counter = match &fate {
                Fate::Told {
                    verdict: Verdict::Counted | Verdict::Waiting,
                    ..
                } => &self.counters.counted,
                Fate::Told { .. } => &self.counters.not_counted,
                Fate::Refused(_) => &self.counters.refused,
                Fate::Unanswered => &self.counters.unanswered,
            };
            Counters::add(counter, 1);
            // A panic in the caller's callback must not end this task, or all later events would be lost.
            let heard = std::panic::catch_unwind(AssertUnwindSafe(|| (self.hear)(event, &fate)));
            if heard.is_err() {
                Counters::add(&self.counters.unheard, 1);
            }
        }
    }
}

/// Whether an error is permanent. Others are transient: the node is down, overloaded or starting.
fn is_final(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::InvalidArgument
            | Code::NotFound
            | Code::OutOfRange
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::Unimplemented
    )
}

async fn until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep_until(due).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panicking_callback_does_not_stop_the_sender() {
        let heard = Arc::new(std::sync::atomic::AtomicU64::new(0));
        let hears = Arc::clone(&heard);
        let shared = Shared {
            settings: Settings::new("http://127.0.0.1:1", "environments/e", "p"),
            channel: Channel::from_static("http://127.0.0.1:1").connect_lazy(),
            bearer: None,
            producer: "p".to_owned(),
            hear: Box::new(move |_, _| {
                if hears.fetch_add(1, std::sync::atomic::Ordering::Relaxed) == 0 {
                    std::panic::resume_unwind(Box::new("the caller's own"));
                }
            }),
            counters: Arc::new(Counters::default()),
            ending: Arc::new(watch::Sender::new(false)),
        };

        let event = || Event::Outcome(featureops_proto::v1::Outcome::default());
        shared.tell(&[event(), event(), event()], |_| Fate::Unanswered);
        let counts = shared.counters.read();
        assert_eq!((counts.unanswered, counts.unheard), (3, 1));
        assert_eq!(heard.load(std::sync::atomic::Ordering::Relaxed), 3);
    }
}
