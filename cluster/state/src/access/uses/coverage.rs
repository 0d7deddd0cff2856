//! Whose uses the record lacks.
//!
//! For every node and relay, each moment is either reported or within a gap. A process reports at least every half
//! minute and once more when it stops, so a missing report shows a gap. A whole run without a report shows as a
//! skipped number in the count of its starts.

use featureops_proto::log::{ReceivedUses, UseGaps, UseReporter};
use featureops_proto::v1::missing_uses::Cause;
use featureops_proto::v1::{MissingUses, RelayStatus};
use featureops_proto::{timestamp, timestamp_if_set, unix_ms};

use super::{LEVEL, Moment};
use crate::State;
use crate::state::{Key, key};
use crate::store::{CLUSTER, Resource, WhenFull};

/// After this long without a report, a node's or relay's uses count as missing.
pub const LATE_MS: i64 = 60_000;
/// How long guardrails wait for the events of a silent relay that nothing has replaced.
const AWAITED_MS: i64 = 3_600_000;
/// Past gaps that keep their node or relay. An older one moves the start of the record instead.
const MAX_GAPS: usize = 100;
/// Relays that have left, and whose count of starts is kept for their return.
const MAX_LEFT_RELAYS: usize = 500;
const GAPS: &str = "all";

impl Resource for UseReporter {
    const COLLECTION: &'static str = "use-reporters";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 2 * RelayStatus::MAX_RECORDS;
    const MAX_BYTES: usize = 1 << 10;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
}

impl Resource for UseGaps {
    const COLLECTION: &'static str = "use-gaps";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 1;
    const MAX_BYTES: usize = MAX_GAPS << 10;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
}

/// How complete the record is.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Coverage {
    /// Apart from the gaps, the record has every use up to this log time. 0: the cluster keeps no record.
    pub known_ms: i64,
    /// Those that go on come first, and then the latest.
    pub gaps: Vec<MissingUses>,
}

fn node_key(node: u64) -> Key {
    key(CLUSTER, &node.to_string())
}

/// The gap that begins with a reporter's last report, and has no end yet.
fn gap_after(reporter: &UseReporter, environment: &str, cause: Cause) -> MissingUses {
    let cause = if reporter.boot == 0 {
        Cause::NotReporting
    } else {
        cause
    };

    MissingUses {
        cause: cause.into(),
        node: reporter.node,
        relay: reporter.relay.clone(),
        environment: environment.to_owned(),
        start_time: timestamp_if_set(reporter.until_ms),
        ..MissingUses::default()
    }
}

fn has_skipped_a_start(earlier: &UseReporter, later: &UseReporter) -> bool {
    earlier.starts > 0 && later.starts.saturating_sub(earlier.starts) > 1
}

fn not_recorded(end_ms: i64) -> MissingUses {
    MissingUses {
        cause: Cause::NotRecorded.into(),
        end_time: timestamp_if_set(end_ms),
        ..MissingUses::default()
    }
}

impl State {
    /// How complete the record is in a cluster of these nodes.
    #[must_use]
    pub fn use_coverage(&self, nodes: &[u64]) -> Coverage {
        let Some(past) = self.stored::<UseGaps>(CLUSTER, GAPS) else {
            return Coverage {
                known_ms: 0,
                gaps: vec![not_recorded(0)],
            };
        };

        let now_ms = self.log_time_ms();
        let mut known_ms = now_ms;
        let mut gaps = Vec::new();
        for (environment, reporter) in self.expected_reporters(nodes) {
            if reporter.boot == 0 || now_ms - reporter.until_ms > LATE_MS {
                gaps.push(gap_after(&reporter, &environment, Cause::Silent));
            } else {
                known_ms = known_ms.min(reporter.until_ms);
            }
        }

        gaps.extend(past.value.gaps.into_iter().rev());
        if past.value.start_ms > 0 {
            gaps.push(not_recorded(past.value.start_ms));
        }
        Coverage { known_ms, gaps }
    }

    /// Everything that may be serving, each with its environment. A stopped member may have started again unheard.
    fn expected_reporters(&self, nodes: &[u64]) -> Vec<(String, UseReporter)> {
        let has_reported = |id: &Key| self.store.get(UseReporter::COLLECTION, id).is_some();
        let new_nodes = nodes
            .iter()
            .filter(|node| !has_reported(&node_key(**node)))
            .map(|&node| {
                let reporter = UseReporter {
                    node,
                    ..UseReporter::default()
                };
                (CLUSTER.to_owned(), reporter)
            });

        let new_relays = self
            .raw_records::<RelayStatus>()
            .map(|record| key(&record.environment, &record.id))
            .filter(|id| !has_reported(id))
            .map(|id| (id.0.clone(), self.relay_reporter(&id)));

        let known = self.all_stored::<UseReporter>().filter(|stored| {
            !stored.value.stopped
                || nodes.contains(&stored.value.node)
                || self.lists_relay(&key(&stored.environment, &stored.id))
        });

        new_nodes
            .chain(new_relays)
            .chain(known.map(|stored| (stored.environment, stored.value)))
            .collect()
    }

    /// Whether one of an environment's relays has missed its reports, and may still come back with events.
    ///
    /// A relay that was killed looks like one that is cut off. It counts as gone once a new relay has taken its
    /// place, or after [`AWAITED_MS`].
    pub(crate) fn has_silent_relay(&self, environment: &str, now_ms: i64) -> bool {
        let last_reports_ms: Vec<i64> = self
            .raw_records::<UseReporter>()
            .take_while(|record| now_ms - record.update_ms > LATE_MS)
            .filter(|record| record.environment == environment)
            .filter(|record| now_ms - record.update_ms <= AWAITED_MS)
            .filter(|record| self.lists_relay(&key(environment, &record.id)))
            .filter_map(|record| self.stored::<UseReporter>(environment, &record.id))
            .filter(|stored| stored.value.boot != 0 && !stored.value.stopped)
            .map(|stored| stored.update_ms)
            .collect();
        if last_reports_ms.is_empty() {
            return false;
        }

        let mut first_reports_ms: Vec<i64> = self
            .raw_records::<UseReporter>()
            .filter(|record| record.environment == environment)
            .map(|record| record.create_ms)
            .collect();
        first_reports_ms.sort_unstable();

        // Each new relay replaces one that fell silent before it began.
        let mut pairs = last_reports_ms
            .iter()
            .rev()
            .zip(first_reports_ms.iter().rev());
        pairs.any(|(last_ms, first_ms)| first_ms <= last_ms)
    }

    fn lists_relay(&self, id: &Key) -> bool {
        self.store.get(RelayStatus::COLLECTION, id).is_some()
    }

    /// A relay that has reported no uses. Until its status arrives, its id stands for its name.
    fn relay_reporter(&self, (environment, id): &Key) -> UseReporter {
        let status = self.stored::<RelayStatus>(environment, id);
        let name = status.as_ref().map_or(id, |status| &status.value.name);
        UseReporter {
            relay: name.chars().take(128).collect(),
            ..UseReporter::default()
        }
    }

    pub(super) fn note_reporter(&mut self, received: &ReceivedUses, at: Moment) {
        let Some(report) = &received.report else {
            return;
        };
        if self.stored_count::<UseGaps>() == 0 {
            let uptime_ms = i64::try_from(report.uptime_ms).unwrap_or(i64::MAX);
            self.begin_record(at.now_ms.saturating_sub(uptime_ms), at);
        }

        let mut reporter = UseReporter {
            node: received.node,
            relay: String::new(),
            boot: report.boot,
            until_ms: at.now_ms,
            stopped: report.stopped,
            starts: report.starts,
        };
        if received.node == 0 {
            let id = key(&received.environment, &report.relay_id);
            reporter.relay = self.relay_reporter(&id).relay;
            self.replace_reporter(&id, &reporter, at);
        } else {
            self.replace_reporter(&node_key(received.node), &reporter, at);
            self.forget_removed_reporters(at);
        }
    }

    /// The first report begins the record. Tokens that are older than its sender may have been used unseen.
    fn begin_record(&mut self, sender_start_ms: i64, at: Moment) {
        let mut tokens = self.tokens.values();
        let has_past = tokens.any(|token| token.create_ms <= sender_start_ms);
        let gaps = UseGaps {
            start_ms: if has_past { at.now_ms } else { 0 },
            gaps: Vec::new(),
        };
        self.write_derived(CLUSTER, GAPS, &gaps, at);

        let relays: Vec<Key> = self
            .raw_records::<RelayStatus>()
            .map(|record| key(&record.environment, &record.id))
            .collect();
        for id in &relays {
            self.note_relay_without_reports(id, at);
        }
    }

    /// Called after a relay's status was written.
    pub(crate) fn note_relay_status(&mut self, environment: &str, id: &str) {
        if self.feature_level() >= LEVEL
            && let Some(at) = Moment::of::<RelayStatus>(self, environment, id)
        {
            let id = key(environment, id);
            self.note_relay_without_reports(&id, at);
            self.rename_reporter(&id, at);
        }
    }

    /// A relay's first report can arrive before its status, which has its name.
    fn rename_reporter(&mut self, id: &Key, at: Moment) {
        let relay = self.relay_reporter(id).relay;
        if let Some(stored) = self.stored::<UseReporter>(&id.0, &id.1)
            && stored.value.relay != relay
        {
            let reporter = UseReporter {
                relay,
                ..stored.value
            };
            self.write_derived(&id.0, &id.1, &reporter, at);
        }
    }

    /// Remembers a relay of an older release, whose uses are still missing after it has left.
    fn note_relay_without_reports(&mut self, id: &Key, at: Moment) {
        let status = self.stored::<RelayStatus>(&id.0, &id.1);
        if status.is_some_and(|status| !status.value.reports_uses) {
            let reporter = self.relay_reporter(id);
            self.replace_reporter(id, &reporter, at);
        }
    }

    /// Stores a reporter, and a gap if the process before it sent no last report, or no report at all.
    fn replace_reporter(&mut self, id: &Key, reporter: &UseReporter, at: Moment) {
        match self.stored::<UseReporter>(&id.0, &id.1) {
            Some(earlier) if earlier.value.boot != reporter.boot => {
                let is_complete =
                    earlier.value.stopped && !has_skipped_a_start(&earlier.value, reporter);
                if !is_complete {
                    self.note_lost_uses(&earlier.value, &id.0, at);
                }
            }
            // Without a record, it counts as one that does not report.
            None if self.stored_count::<UseReporter>() >= UseReporter::MAX_RECORDS => return,
            _ => {}
        }
        self.write_derived(&id.0, &id.1, reporter, at);
    }

    fn forget_removed_reporters(&mut self, at: Moment) {
        let members = self.members().iter().flat_map(|record| &record.member);
        let nodes: Vec<Key> = members.map(|member| node_key(member.node)).collect();

        // A first report can arrive before the cluster lists its sender, so only late ones are looked at.
        let removed: Vec<Key> = self
            .raw_records::<UseReporter>()
            .take_while(|record| at.now_ms - record.update_ms > LATE_MS)
            .map(|record| key(&record.environment, &record.id))
            .filter(|id| !nodes.contains(id) && !self.lists_relay(id))
            .collect();

        let mut left_relays = 0;
        for id in removed.iter().rev() {
            if let Some(reporter) = self.stored::<UseReporter>(&id.0, &id.1) {
                if !reporter.value.stopped {
                    self.note_lost_uses(&reporter.value, &id.0, at);
                } else if reporter.value.node == 0 && left_relays < MAX_LEFT_RELAYS {
                    left_relays += 1;
                    continue;
                }
            }
            self.store.table_mut(UseReporter::COLLECTION).remove(id);
        }
    }

    /// Stores a gap from the reporter's last report until now.
    fn note_lost_uses(&mut self, reporter: &UseReporter, environment: &str, at: Moment) {
        let stored = self.stored::<UseGaps>(CLUSTER, GAPS);
        let mut past = stored.map(|stored| stored.value).unwrap_or_default();
        past.gaps.push(MissingUses {
            end_time: Some(timestamp(at.now_ms)),
            ..gap_after(reporter, environment, Cause::Lost)
        });

        if past.gaps.len() > MAX_GAPS {
            let oldest_end = past.gaps.remove(0).end_time;
            past.start_ms = past.start_ms.max(oldest_end.as_ref().map_or(0, unix_ms));
        }
        self.write_derived(CLUSTER, GAPS, &past, at);
    }
}
