//! Counts an event for the experiment and the variant that its receipt names.

use featureops_proto::log::{Batch, ExperimentRecord, OutcomeFact};
use featureops_proto::v1::Verdict;
use featureops_proto::v1::experiment::State as Phase;

use super::ingest::{is_after, is_guarded, is_trusted, second_of};
use super::linking::Units;
use crate::State;
use crate::experiments::optimizer::{follow_up_end_ms, has_phases};
use crate::ledger::Occurrence;
use crate::state::Route;

impl State {
    /// Counts an event whose receipt was issued to another user id. That happens when a visitor signs in.
    pub(super) fn count_unmatched(&mut self, event: &OutcomeFact) {
        let Some(receipt) = &event.unverified_receipt else {
            return;
        };
        let Some(record) = self.experiments.get(&receipt.experiment) else {
            return;
        };
        let is_current = receipt.generation as usize == record.generations.len()
            && follow_up_end_ms(record).is_none();
        if !is_current {
            return;
        }

        let slot = record
            .slots
            .iter()
            .position(|slot| slot.metric == event.metric);
        if let (Some(slot), Some(ledger)) = (slot, self.ledgers.get_mut(&receipt.experiment)) {
            let unit = ledger.unit_of(Units::of(record).ids_of(event, &[]));
            ledger.count_unmatched(unit.hash, slot, receipt.arm);
        }
    }

    /// Whether a receipt tells its experiment more than the event's ids do. Most only confirm an enrollment.
    pub(super) fn is_receipt_news(&self, event: &OutcomeFact) -> bool {
        let Some(receipt) = &event.receipt else {
            return false;
        };
        let record = self.experiments.get(&receipt.experiment);
        let Some((record, ledger)) = record.zip(self.ledgers.get(&receipt.experiment)) else {
            return true;
        };

        let ids = Units::of(record).ids_of(event, &[]);
        match ledger.row(ledger.unit_of(ids).hash) {
            Some(row) => {
                u32::from(row.arm) != receipt.arm
                    || receipt.generation as usize != record.generations.len()
                    || !matches!(record.state(), Phase::Running | Phase::Paused)
            }
            // The later user of a shared device has its receipt, and must not enroll beside it.
            None => {
                !(ledger.has_link(ids.user) || (ids.visitor != 0 && ledger.has_link(ids.visitor)))
            }
        }
    }

    /// Counts an event whose receipt names its experiment and variant.
    /// `minute` is the event's time, and `window` the metric's window in minutes.
    pub(super) fn by_receipt(
        &mut self,
        batch: &Batch,
        event: &OutcomeFact,
        minute: u32,
        window: u32,
    ) -> Verdict {
        let Some(receipt) = &event.receipt else {
            return Verdict::BadReceipt;
        };
        let number = receipt.experiment;
        let arm = receipt.arm;
        let generation = receipt.generation;
        let exposed_minute = receipt.minute;
        let Some(record) = self.experiments.get(&number) else {
            return Verdict::UnknownExperiment;
        };
        let arms = record
            .definition
            .as_ref()
            .map_or(0, |definition| definition.arms.len());

        if arm as usize >= arms {
            return Verdict::UnknownVariant;
        }
        let Some(slot) = record
            .slots
            .iter()
            .position(|slot| slot.metric == event.metric)
        else {
            return Verdict::Unused;
        };

        let route = Route {
            experiment: number,
            slot,
        };

        let untrusted = !is_trusted(batch, record) && is_guarded(record, slot);
        let at = Occurrence {
            minute,
            second: second_of(event),
            window,
            untrusted,
        };

        let unit = self.unit_of_receipt(record, event, arm);
        let routes = self
            .routes
            .get(&event.metric)
            .map(Vec::as_slice)
            .unwrap_or_default();

        if !routes.iter().any(|live| live.experiment == number) {
            return self.counted(number, Verdict::NotRunning);
        }
        let Some(given_in) = generation
            .checked_sub(1)
            .and_then(|at| record.generations.get(at as usize))
        else {
            return self.counted(number, Verdict::ExpiredReceipt);
        };

        if follow_up_end_ms(record).is_some_and(|end_ms| is_after(event, end_ms)) {
            return self.counted(number, Verdict::NotRunning);
        }
        if has_phases(record) && generation as usize != record.generations.len() {
            // The receipt's phase is frozen. The event can only count for a user who has enrolled again.
            return match self
                .ledgers
                .get(&number)
                .and_then(|ledger| ledger.row(unit))
            {
                Some(_) => self.attribute(route, unit, event.value, at),
                None => self.counted(number, Verdict::ExpiredReceipt),
            };
        }

        // For attribution a receipt stays valid until one window after its generation closed.
        let closed_minute = given_in.closed_ms / 60_000;
        if given_in.closed_ms != 0 && i64::from(minute) > closed_minute + i64::from(window) {
            return self.counted(number, Verdict::ExpiredReceipt);
        }
        if self
            .ledgers
            .get(&number)
            .is_some_and(|ledger| !ledger.keeps(unit))
        {
            return self.counted(number, Verdict::Thinned);
        }

        let row = self
            .ledgers
            .get(&number)
            .and_then(|ledger| ledger.row(unit));

        let exposed = self
            .ledgers
            .get(&number)
            .map_or(0, |ledger| ledger.minute(exposed_minute));
        let keeps_first_arm = crate::experiments::optimizer::applies(record);
        let mut expose = || {
            self.expose(
                number,
                arm as u8,
                generation as u8,
                unit,
                exposed_minute,
                None,
            )
        };
        let exposure = match row {
            None => expose(),
            Some(row) if u32::from(row.arm) == arm => Verdict::Counted,
            Some(_) if keeps_first_arm => {
                // This only notes the switch. The event counts for the first variant.
                expose();
                Verdict::Counted
            }
            // An older receipt of another variant belongs to a stay that is over.
            Some(row) if exposed <= row.minute => Verdict::OutsideWindow,
            // A later one shows that the user has crossed over.
            Some(_) => expose(),
        };

        if exposure != Verdict::Counted {
            return self.counted(number, exposure);
        }

        self.attribute(route, unit, event.value, at)
    }

    /// The unit of an event with a receipt. Below feature level 10, it prefers an id that was given the receipt's variant.
    fn unit_of_receipt(&self, record: &ExperimentRecord, event: &OutcomeFact, arm: u32) -> u64 {
        let user = event.unit_hash;
        let units = Units::of(record);
        let Some(ledger) = self.ledgers.get(&record.number) else {
            return user;
        };
        if units.are_plain(ledger, event.anonymous_hash != 0) {
            return user;
        }
        let unit = ledger.unit_of(units.ids_of(event, &[]));
        if self.unifies_ids() {
            return unit.hash;
        }

        let in_arm = |unit: &u64| {
            ledger
                .row(*unit)
                .is_some_and(|row| u32::from(row.arm) == arm)
        };

        let candidates = [
            unit.is_named().then_some(unit.hash),
            ledger.resolve(user),
            Some(user),
        ];

        candidates
            .into_iter()
            .flatten()
            .find(in_arm)
            .unwrap_or(unit.hash)
    }
}
