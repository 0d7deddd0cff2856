//! The naive count. It knows people and accounts, and sees neither the order in which facts arrived nor their route.
//!
//! Routes matter only to what a reader can know: the live counts never see a replacing load, and only a query sees its table.

use std::collections::{BTreeMap, BTreeSet};

use super::steps::{Device, Flag, Holdout, Ids, Order, Route};

/// By variant: the units, and their events.
pub type Totals = BTreeMap<String, (u64, u64)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unit {
    Person(usize),
    Account(usize),
}

#[derive(Debug, Clone, Copy)]
pub enum Reader {
    /// The live counts, if an event waits so long for its link.
    Live {
        wait_ms: i64,
    },
    History,
    HistoryWithTable,
}

/// One evaluation of a flag.
#[derive(Debug, Clone)]
pub struct Visit {
    pub flag: Flag,
    pub ids: Ids,
    pub account: usize,
    pub time_ms: i64,
    /// `None`: the holdout held the unit.
    pub variant: Option<String>,
}

#[derive(Debug, Clone, Copy)]
pub struct Sent {
    pub order: Order,
    pub time_ms: i64,
}

pub struct Reference {
    pub holdout: Holdout,
    pub visits: Vec<Visit>,
    pub orders: Vec<Sent>,
    /// When the node first heard that a device is its owner's, other than from a table.
    pub signed_in: BTreeMap<Device, i64>,
    pub erased: BTreeSet<usize>,
}

impl Reference {
    pub const fn new(holdout: Holdout) -> Self {
        Self {
            holdout,
            visits: Vec::new(),
            orders: Vec::new(),
            signed_in: BTreeMap::new(),
            erased: BTreeSet::new(),
        }
    }

    pub fn note_ids(&mut self, ids: Ids, time_ms: i64) {
        if let Ids::Both(person, device) = ids
            && device.owner == person
        {
            self.signed_in.entry(device).or_insert(time_ms);
        }
    }

    fn is_linked(&self, device: Device, reader: Reader, time_ms: i64) -> bool {
        let is_in_table = |route: Route| {
            let ids = Ids::Both(device.owner, device);
            let mut orders = self.orders.iter().map(|sent| sent.order);
            orders.any(|order| order.route == route && order.ids == ids)
        };

        let signed_in_ms = self.signed_in.get(&device);
        match reader {
            Reader::Live { wait_ms } => signed_in_ms.is_some_and(|ms| *ms <= time_ms + wait_ms),
            Reader::History => signed_in_ms.is_some() || is_in_table(Route::ReplacingLoad),
            Reader::HistoryWithTable => {
                self.is_linked(device, Reader::History, time_ms) || is_in_table(Route::JoinedTable)
            }
        }
    }

    /// Whether a reader can know at a time that these ids are one person's.
    fn are_one(&self, first: Ids, second: Ids, reader: Reader, time_ms: i64) -> bool {
        let is_known = |ids: Ids| match ids {
            Ids::Visitor(device) => self.is_linked(device, reader, time_ms),
            _ => true,
        };
        first == second
            || (first.person() == second.person() && is_known(first) && is_known(second))
    }

    /// Whether the node can know that a visit is of the person who came before. Otherwise they would rightly count twice.
    pub fn recognizes(&self, ids: Ids, time_ms: i64) -> bool {
        let mut earlier = self.visits.iter().map(|visit| visit.ids);
        earlier
            .find(|first| first.person() == ids.person())
            .is_none_or(|first| {
                let signs_in = matches!(ids, Ids::Both(_, device) if first == Ids::Visitor(device));
                signs_in || self.are_one(first, ids, Reader::Live { wait_ms: 0 }, time_ms)
            })
    }

    pub fn is_shared(&self, device: Device) -> bool {
        let mut used = self.orders.iter().map(|sent| sent.order.ids);
        used.any(|ids| ids.device() == Some(device) && ids.person() != device.owner)
    }

    fn is_erased(&self, ids: Ids) -> bool {
        self.erased.contains(&ids.person())
            && self.are_one(ids, Ids::User(ids.person()), Reader::History, 0)
    }

    pub fn unit_of_visit(&self, visit: &Visit) -> Unit {
        match (visit.flag, self.holdout) {
            (Flag::Billing, _) | (Flag::Shipped, Holdout::ShipForAccounts) => {
                Unit::Account(visit.account)
            }
            _ => Unit::Person(visit.ids.person()),
        }
    }

    /// Each unit's first visit. An account stays when its users are erased.
    fn units<'a>(&self, visits: &[&'a Visit]) -> BTreeMap<Unit, &'a Visit> {
        let mut units = BTreeMap::new();
        for visit in visits {
            let unit = self.unit_of_visit(visit);
            if matches!(unit, Unit::Account(_)) || !self.is_erased(visit.ids) {
                units.entry(unit).or_insert(*visit);
            }
        }
        units
    }

    fn unit_of_order(
        &self,
        sent: &Sent,
        visits: &[&Visit],
        reader: Reader,
        follows_devices: bool,
    ) -> Option<Unit> {
        let order = sent.order;
        let by_account = matches!(self.unit_of_visit(visits.first()?), Unit::Account(_));
        if by_account && let Some(account) = order.account {
            return Some(Unit::Account(account));
        }

        let is_live = matches!(reader, Reader::Live { .. });
        let first_visit = |person: usize| {
            let mut known = visits
                .iter()
                .filter(|visit| is_live || !self.is_erased(visit.ids));
            known.find(|visit| visit.ids.person() == person)
        };

        // Whoever uses a device that entered the experiment counts for it.
        if let Some(device) = order
            .ids
            .device()
            .filter(|_| follows_devices && !by_account)
            && first_visit(device.owner).is_some_and(|visit| visit.ids == Ids::Visitor(device))
        {
            return Some(Unit::Person(device.owner));
        }

        let visit = first_visit(order.ids.person())?;
        let is_in_time = match reader {
            Reader::Live { wait_ms } => visit.time_ms <= sent.time_ms + wait_ms,
            _ => true,
        };
        (is_in_time && self.are_one(visit.ids, order.ids, reader, sent.time_ms))
            .then(|| self.unit_of_visit(visit))
    }

    /// Each unit's variant, with the positions of the orders that count for it.
    fn count(
        &self,
        visits: &[&Visit],
        event: &str,
        reader: Reader,
        follows_devices: bool,
    ) -> Vec<(Option<String>, Vec<usize>)> {
        // A live sum that an erased user shared with others keeps their amounts.
        let is_kept =
            |sent: &Sent| matches!(reader, Reader::Live { .. }) || !self.is_erased(sent.order.ids);
        let of_unit = |(unit, first): (Unit, &Visit)| {
            let counts = |at: &usize| {
                let sent = &self.orders[*at];
                sent.order.event == event
                    && sent.time_ms >= first.time_ms
                    && is_kept(sent)
                    && self.unit_of_order(sent, visits, reader, follows_devices) == Some(unit)
            };
            let orders = (0..self.orders.len()).filter(counts).collect();
            (first.variant.clone(), orders)
        };
        self.units(visits).into_iter().map(of_unit).collect()
    }

    fn exposures(&self, flag: Flag) -> Vec<&Visit> {
        let visits = self.visits.iter();
        visits
            .filter(|visit| visit.flag == flag && visit.variant.is_some())
            .collect()
    }

    pub fn experiment(&self, flag: Flag, event: &str, reader: Reader) -> Totals {
        let units = self.count(&self.exposures(flag), event, reader, true);
        totals(units, |variant| variant.unwrap())
    }

    pub fn holdout(&self, event: &str, reader: Reader) -> Totals {
        let visits_to = |flags: &[Flag]| -> Vec<&Visit> {
            let visits = self.visits.iter();
            visits.filter(|visit| flags.contains(&visit.flag)).collect()
        };

        // Until someone has met a shipped flag, a query without a table measures the running experiments.
        let mut visits = visits_to(&[Flag::Shipped]);
        let may_fall_back = matches!(reader, Reader::History) && self.units(&visits).is_empty();
        if may_fall_back || !self.holdout.has_ship() {
            visits = visits_to(&[Flag::Cart, Flag::Search]);
        }
        totals(self.count(&visits, event, reader, false), |variant| {
            variant.map_or("held-out", |_| "others").to_owned()
        })
    }

    /// The events that some of these experiments counted on arrival, and whose unit still exists.
    pub fn counted_on_arrival(&self, flags: &[Flag], event: &str) -> usize {
        let reader = Reader::Live { wait_ms: 0 };
        let units = flags
            .iter()
            .flat_map(|flag| self.count(&self.exposures(*flag), event, reader, true));
        BTreeSet::from_iter(units.flat_map(|(_, orders)| orders)).len()
    }
}

fn totals(
    units: Vec<(Option<String>, Vec<usize>)>,
    label: impl Fn(Option<String>) -> String,
) -> Totals {
    let mut totals = Totals::new();
    for (variant, orders) in units {
        let (units, events) = totals.entry(label(variant)).or_default();
        *units += 1;
        *events += orders.len() as u64;
    }
    totals
}
