//! Adds one event to a ledger under all rules: order within a minute, retention windows, derived slots and untrusted senders.

use std::sync::Arc;

use featureops_proto::v1::Verdict;

use super::rows::Row;
use super::shape::SlotKind;
use super::table::Ledger;

/// When an event happened, and how it is to be taken.
#[derive(Debug, Clone, Copy)]
pub struct Occurrence {
    /// In Unix minutes.
    pub minute: u32,
    /// Within the minute, from 1. 0: unknown.
    pub second: u8,
    /// The metric's window, in minutes.
    pub window: u32,
    /// It feeds a guardrail, and its sender may not trip the flag.
    pub untrusted: bool,
}

impl Ledger {
    /// `left` receives the thinning steps that were needed to make room.
    pub fn measure(
        &mut self,
        row: Row,
        unit: u64,
        slot: usize,
        value: i64,
        at: Occurrence,
        left: &mut Vec<(u64, usize)>,
    ) -> Verdict {
        let minute = self.minute(at.minute);
        if self.identity.precedes(row, unit, minute, at.second) {
            return Verdict::BeforeExposure;
        }
        if (row.minute..row.minute.saturating_add(self.shape.start_minutes(slot))).contains(&minute)
        {
            return Verdict::BeforeWindow;
        }

        let before = at.untrusted.then(|| self.moments_of(row, slot)).flatten();
        if !at.untrusted {
            self.monitor_event(row, unit, slot, value, at.minute);
        }
        let mut verdict = self.add_outcome(row, unit, slot, value, at.minute, at.window);
        if verdict == Verdict::NoRoom {
            verdict = self.outcome_in_room(unit, slot, value, at.minute, at.window, left);
        } else if let Some(before) = before {
            self.note_untrusted(row, slot, before);
        }

        if verdict == Verdict::Counted
            && let Some(counter) = self.shape.counter_of(slot)
            && let Some(now) = self.row(unit)
        {
            let is_proportion =
                matches!(self.shape.slots.get(slot), Some((_, SlotKind::Seen { .. })));
            if !is_proportion || now.seen != row.seen {
                self.measure(now, unit, counter, 1, at, left);
            }
        }

        verdict
    }

    fn moments_of(&self, row: Row, slot: usize) -> Option<(i128, i128)> {
        let cohort = self
            .strata
            .all()
            .get(self.strata.find(row.generation, row.minute)?)?;
        cohort
            .cells
            .get(usize::from(row.arm))?
            .slots
            .get(slot)
            .copied()
    }

    fn note_untrusted(&mut self, row: Row, slot: usize, before: (i128, i128)) {
        let Some(after) = self.moments_of(row, slot).filter(|after| *after != before) else {
            return;
        };
        let strata = Arc::make_mut(&mut self.strata);
        let cell = strata
            .find(row.generation, row.minute)
            .and_then(|at| strata.cell_at(at, row.arm));
        let Some(cell) = cell else { return };
        cell.untrusted.resize(cell.slots.len(), (0, 0));
        if let Some((sum, squares)) = cell.untrusted.get_mut(slot) {
            *sum = sum.saturating_add(after.0.saturating_sub(before.0));
            *squares = squares.saturating_add(after.1.saturating_sub(before.1));
        }
    }
}
