//! The periods in which a person had excluded an experiment's treatment, read from the commands of the log.

use featureops_proto::log::entry::Command;
use featureops_proto::log::{Entry, Reply, reply};
use featureops_proto::{Collection, id_of};
use featureops_state::State;

use crate::workload::{ENVIRONMENT, EXPERIMENTS};

/// From a command that gave the treatment 0% to the next one that gave it traffic.
#[derive(Debug, Clone)]
pub struct Period {
    /// The key of the experiment, and of its flag.
    pub flag: &'static str,
    /// The flag's first and last version in the period.
    pub first_version: u64,
    pub last_version: u64,
    pub has_ended: bool,
    /// The first log position after which the treatment had traffic, or the state had forgotten the exclusion.
    pub broken_at: Option<u64>,
}

impl Period {
    #[must_use]
    pub fn covers(&self, flag: &str, version: u64) -> bool {
        self.flag == flag && (self.first_version..=self.last_version).contains(&version)
    }
}

/// Records an entry that has just been applied. `audited` is the last audit record before it.
pub fn record(
    periods: &mut Vec<Period>,
    state: &State,
    entry: &Entry,
    reply: &Reply,
    audited: u64,
) {
    if matches!(entry.command, Some(Command::Ingest(_) | Command::Tick(_))) {
        return;
    }

    // A repeated request gets its first reply, changes nothing, and leaves no audit record.
    let is_done = matches!(reply.result, Some(reply::Result::Done(_)))
        && !state.audit_from(audited + 1, 1).is_empty();
    if let Some(Command::SetAllocation(set)) = entry.command.as_ref().filter(|_| is_done) {
        let key = id_of(&set.name, Collection::Experiments);
        for period in periods.iter_mut().filter(|period| period.flag == key) {
            period.has_ended = true;
        }

        let excludes = set.weights_basis_points.get(1) == Some(&0);
        let flag = EXPERIMENTS.iter().copied().find(|flag| *flag == key);
        if let Some(flag) = flag.filter(|_| excludes) {
            let version = state
                .flag(ENVIRONMENT, flag)
                .map_or(0, |flag| flag.flag_version);
            periods.push(Period {
                flag,
                first_version: version,
                last_version: version,
                has_ended: false,
                broken_at: None,
            });
        }
    }

    for period in periods.iter_mut().filter(|period| !period.has_ended) {
        let flag = state.flag(ENVIRONMENT, period.flag).unwrap_or_default();
        let Some(allocation) = flag.allocation else {
            period.has_ended = true;
            continue;
        };
        period.last_version = flag.flag_version;

        let experiment = state
            .experiment(ENVIRONMENT, period.flag)
            .unwrap_or_default();
        if allocation.weights_basis_points.get(1) != Some(&0) || experiment.exclusions.is_empty() {
            period.broken_at.get_or_insert(state.position());
        }
    }
}
