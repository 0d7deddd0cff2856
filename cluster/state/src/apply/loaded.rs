//! What goes into the history without the ledger, and what loads must not bring back.

use featureops_proto::log::{
    Batch, DoorVerdict, ErasedUser, ExperimentRecord, ExposureFact, HistoryIdentity, PutRecord,
    Refusal,
};
use featureops_proto::v1::{HistorySums, Verdict};

use super::Context;
use super::enrollment::is_after_close;
use super::linking::Units;
use crate::State;
use crate::events::loads::{REPLACING_LEVEL, TABLES_LEVEL, erased_id};
use crate::experiments::optimizer::{follow_up_end_ms, has_phases, phase_start_ms};
use crate::store::{CLUSTER, record_name};

/// Takes the events with these rising indexes out of a batch.
pub(super) fn drop_events(batch: &mut Batch, dropped: &[u32], verdict: Verdict) {
    if dropped.is_empty() {
        return;
    }
    let sent = super::replies::sent_events(batch);
    let further = (sent..)
        .zip(&batch.origins)
        .filter(|(_, origin)| dropped.binary_search(origin).is_ok());
    let all: Vec<u32> = dropped
        .iter()
        .copied()
        .chain(further.map(|(index, _)| index))
        .collect();

    let is_kept = |index: u32| all.binary_search(&index).is_err();
    batch.exposures.retain(|event| is_kept(event.index));
    batch.outcomes.retain(|event| is_kept(event.index));
    batch.door.retain(|verdict| is_kept(verdict.index));
    batch.door.extend(all.iter().map(|&index| DoorVerdict {
        index,
        verdict: verdict.into(),
    }));

    for &index in dropped {
        let user = batch
            .events
            .as_mut()
            .and_then(|log| log.users.get_mut(index as usize));

        user.into_iter().for_each(|user| *user = 0);
    }
}

fn own_ms(event: &ExposureFact) -> i64 {
    i64::from(event.minute) * 60_000 + i64::from(event.second.saturating_sub(1).min(59)) * 1_000
}

fn identity(event: &ExposureFact, phase: u32, allocation_version: u32) -> HistoryIdentity {
    HistoryIdentity {
        experiment: event.experiment,
        phase,
        arm: event.arm,
        allocation_version,
        user_hash: event.unit_hash,
        unit_hash: event.unit_hash,
        time_ms: own_ms(event),
        attributes: event.attributes.clone(),
        ..HistoryIdentity::default()
    }
}

impl State {
    /// Remembers an erasure, so that the next load of a table does not bring the user back.
    pub(super) fn keep_out_of_loads(
        &mut self,
        ctx: &Context,
        environment: Option<&str>,
        user_hash: u64,
    ) -> Result<(), Refusal> {
        if self.feature_level() < REPLACING_LEVEL {
            return Ok(());
        }
        let name = record_name::<ErasedUser>(environment.unwrap_or(CLUSTER), &erased_id(user_hash));
        self.put_record(
            ctx,
            &PutRecord {
                name,
                ..PutRecord::default()
            },
        )
        .map(drop)
    }

    /// Drops a load's rows from before the erasure of their user or their account.
    pub(super) fn drop_erased_rows(&self, batch: &mut Batch) {
        let Some(log) = batch
            .events
            .as_ref()
            .filter(|log| log.is_load && self.stored_count::<ErasedUser>() > 0)
        else {
            return;
        };

        let is_erased = |user: u64, time_ms: i64| {
            self.erased_ms(&batch.environment, user)
                .is_some_and(|ms| time_ms <= ms)
        };

        let exposures = batch
            .exposures
            .iter()
            .filter(|exposure| is_erased(exposure.unit_hash, own_ms(exposure)));

        let time_of = |index: u32| log.times_ms.get(index as usize).copied().unwrap_or(0);
        let events = (0..)
            .zip(&log.users)
            .filter(|(index, user)| **user != 0 && is_erased(**user, time_of(*index)));
        let mut erased: Vec<(u32, u64)> = exposures
            .map(|exposure| (exposure.index, exposure.unit_hash))
            .collect();
        erased.extend(events.map(|(index, user)| (index, *user)));
        batch
            .links
            .retain(|link| erased.iter().all(|(_, user)| *user != link.user_hash));

        if self.unifies_ids() {
            let accounts = batch.groups.iter().filter(|group| {
                let user = log.users.get(group.index as usize);
                user.is_some_and(|user| *user != 0) && is_erased(group.hash, time_of(group.index))
            });
            erased.extend(accounts.map(|group| (group.index, group.hash)));
        }

        erased.sort_unstable();
        erased.dedup_by_key(|(index, _)| *index);
        for (index, _) in &erased {
            batch
                .message_ids
                .get_mut(*index as usize)
                .into_iter()
                .for_each(|id| *id = 0);
        }

        drop_events(
            batch,
            &Vec::from_iter(erased.into_iter().map(|(index, _)| index)),
            Verdict::Erased,
        );
    }

    /// An exposure of an experiment that another system assigned. A replacing load's id stands in the place of the phase
    /// until its commit, and only an exposure that was not loaded has an allocation's version. From feature level 10, the
    /// version of its link is 1 if it was loaded, and else 2.
    pub(super) fn external_exposure(&mut self, batch: &Batch, event: &ExposureFact) -> Verdict {
        let (is_load, load) = batch
            .events
            .as_ref()
            .map_or((false, 0), |log| (log.is_load, log.replacing_load));

        match self.timed(event.minute, self.clock.now_ms()) {
            _ if !self.records_history() => Verdict::NotRunning,
            Ok(minute) => {
                let timed = ExposureFact {
                    minute,
                    ..event.clone()
                };

                let mut exposure = identity(&timed, load.max(1), u32::from(!is_load));
                if let Some(mut link) = self.external_link(event) {
                    exposure.unit_hash = link.unit_hash;
                    if self.unifies_ids() {
                        // The link is dated like its exposure, and is replaced with it.
                        link.time_ms = exposure.time_ms;
                        link.phase = exposure.phase;
                        link.allocation_version = exposure.allocation_version + 1;
                    }
                    self.journal.push(link);
                }

                self.journal.push(exposure);
                Verdict::Stored
            }
            Err(verdict) => verdict,
        }
    }

    /// For an exposure with both a user's and a visitor's id: the link to the one that the other system assigned.
    fn external_link(&self, event: &ExposureFact) -> Option<HistoryIdentity> {
        if event.anonymous_hash == 0 || self.feature_level() < TABLES_LEVEL {
            return None;
        }
        let by_visitor = self
            .experiments
            .get(&event.experiment)?
            .definition
            .as_ref()?
            .external
            .as_ref()?
            .by_visitor;

        Some(HistoryIdentity {
            experiment: event.experiment,
            phase: 1,
            user_hash: if by_visitor {
                event.unit_hash
            } else {
                event.anonymous_hash
            },
            unit_hash: if by_visitor {
                event.anonymous_hash
            } else {
                event.unit_hash
            },
            is_device: !by_visitor,
            is_link: true,
            ..HistoryIdentity::default()
        })
    }

    /// Whether an exposure without a receipt was served in an earlier phase, to the second.
    pub(super) fn is_before_phase(&self, record: &ExperimentRecord, event: &ExposureFact) -> bool {
        self.feature_level() >= REPLACING_LEVEL
            && record.generations.len() > 1
            && (event.generation == 0 && event.minute != 0 && event.second != 0)
            && has_phases(record)
            && own_ms(event) < phase_start_ms(record) / 1_000 * 1_000
    }

    /// An exposure that arrives after its experiment's stop or trip, as from a relay that was cut off. The result takes one from
    /// before the stop for as long as it takes late events.
    pub(super) fn exposure_after_stop(
        &mut self,
        record: &ExperimentRecord,
        event: &ExposureFact,
    ) -> Verdict {
        let is_in_phase = event.minute != 0
            && follow_up_end_ms(record).is_some_and(|end_ms| own_ms(event) <= end_ms)
            && own_ms(event) >= phase_start_ms(record) / 1_000 * 1_000
            && !is_after_close(record, event);

        let is_enrolled = self.ledgers.get(&record.number).is_some_and(|ledger| {
            let ids = Units::Links.ids(event.unit_hash, event.anonymous_hash, |_| None);
            ledger.enrolled_unit(ids).is_some()
        });

        if self.feature_level() < REPLACING_LEVEL || !is_in_phase {
            return Verdict::NotRunning;
        }
        let phase = self.history_phase(record.number);
        let is_open = self
            .judged_phases(&record.environment, &record.experiment)
            .last()
            .is_some_and(|judged_phase| {
                let has_gap = || {
                    self.stored::<HistorySums>(&record.environment, &judged_phase.id())
                        .is_some_and(|sums| !sums.value.gap.is_empty())
                };

                judged_phase.is_last
                    && judged_phase
                        .open_until_ms
                        .is_some_and(|ms| self.clock.now_ms() <= ms)
                    && !has_gap()
            });

        let units = Units::of(record);
        let counts = !event.is_uncertain
            && is_open
            && self.records_history()
            && !matches!(units, Units::Attribute(_));

        // Only a ledger follows sign-ins. For a user whom it has, this exposure may still be the earliest.
        let ledger = self.ledgers.get(&record.number);
        if counts && self.unifies_ids() && ledger.is_some_and(|ledger| !ledger.released) {
            let verdict = self.expose(
                record.number,
                event.arm as u8,
                record.generations.len() as u8,
                self.unit_of_exposure(units, event),
                event.minute,
                Some(event),
            );
            self.link_exposure(&record.environment, units, event, verdict);
            return verdict;
        }

        if is_enrolled {
            return Verdict::NotRunning;
        }
        if !counts {
            return Verdict::AfterStop;
        }

        self.journal
            .push(identity(event, phase, record.allocation_version));
        Verdict::Stored
    }
}
