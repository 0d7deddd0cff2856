//! An experiment's units, and which of them each user id, device and account stands for.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use prost_types::Value;
use xxhash_rust::xxh3::xxh3_64;

use crate::entries::{HELD_OUT, SIGN_IN, USER};
use crate::format::{Key, NO_PROPERTIES, Row, Table};
use crate::ids::IdMap;
use crate::plan::{MAX_STRATA, Plan, Subject};
use crate::source::Source;
use crate::{Result, json};

pub const ALL: &str = "all";
pub const NONE: &str = "(none)";
const OTHER: &str = "(other)";
const MAX_SEGMENTS: usize = 100;
/// The segment of a unit that the query leaves out.
pub const LEFT_OUT: u8 = u8::MAX;

#[derive(Debug, Clone, Copy)]
pub struct Unit {
    pub hash: i64,
    pub time_ms: i64,
    pub position: i64,
    /// When its exposure arrived.
    pub arrival_ms: i64,
    /// An index into [`Population::attributes`].
    pub attributes: u32,
    pub arm: u8,
    pub stratum: u8,
    pub segment: u8,
}

/// An id counts for a unit from a log position on.
#[derive(Debug, Clone, Copy)]
pub struct Link {
    pub unit: u32,
    pub position: i64,
    pub arrival_ms: i64,
    /// For a user, their number among all users of accounts.
    pub member: Option<u32>,
}

#[derive(Default)]
pub struct Population {
    pub units: Vec<Unit>,
    pub enrolled: IdMap<u32>,
    /// Oldest first, with the id's own enrollment among them.
    pub links: IdMap<Vec<Link>>,
    /// Each member's unit.
    pub members: Vec<u32>,
    /// The distinct JSON objects. The first is empty.
    pub attributes: Vec<Box<[u8]>>,
    pub segments: Vec<String>,
}

#[derive(Default)]
struct Loading {
    rows: Vec<Unit>,
    attributes: Vec<Box<[u8]>>,
    known: IdMap<u32>,
}

impl Loading {
    fn intern(&mut self, json: &[u8]) -> u32 {
        *self.known.entry(xxh3_64(json).cast_signed()).or_insert_with(|| {
            self.attributes.push(json.into());
            self.attributes.len() as u32 - 1
        })
    }
}

fn arm_of(subject: &Subject, key: &Key) -> Option<u8> {
    if key.environment != subject.environment || !subject.experiments.contains(&key.name) {
        return None;
    }
    match key.tag.strip_prefix(HELD_OUT) {
        Some(holdout) => (holdout == subject.holdout).then_some(0),
        None if !subject.holdout.is_empty() => Some(1),
        None => subject.variants.iter().position(|variant| *variant == key.tag).map(|arm| arm as u8),
    }
}

impl Population {
    pub fn load(source: &Source, subject: &Subject) -> Result<Self> {
        let is_holdout = !subject.holdout.is_empty();
        let in_phase = |row: &Row| is_holdout || row.kind == i64::from(subject.phase);
        let loading = Mutex::new(Loading::default());
        loading.lock().intern(NO_PROPERTIES.as_bytes());
        source.each(Table::Exposures, (&|key| arm_of(subject, key).is_some(), true), &|key, columns| {
            let (arm, mut loading) = (arm_of(subject, key).unwrap_or(0), loading.lock());
            for (at, row) in columns.rows().enumerate().filter(|(_, row)| in_phase(row)) {
                let stratum = ((row.detail - 1).max(0) / subject.versions_per_stratum()) as usize;
                let stratum = stratum.min(subject.strata() - 1).min(MAX_STRATA) as u8;
                let attributes = loading.intern(columns.json_at(at));
                let (hash, time_ms, position, arrival_ms) =
                    (row.other, row.event_time, row.position, row.time);
                loading.rows.push(Unit {
                    hash,
                    time_ms,
                    position,
                    arrival_ms,
                    attributes,
                    arm,
                    stratum,
                    segment: 0,
                });
            }
        })?;
        let links = Mutex::new(Vec::new());
        let is_own = |key: &Key| {
            key.environment == subject.environment
                && if is_holdout { key.tag == SIGN_IN } else { subject.experiments.contains(&key.name) }
        };
        source.each(Table::Links, (&is_own, false), &|key, columns| {
            links.lock().extend(columns.rows().filter(in_phase).map(|row| (row, key.tag == USER)));
        })?;
        let (Loading { mut rows, attributes, .. }, mut links) = (loading.into_inner(), links.into_inner());
        rows.sort_unstable_by_key(|unit| (unit.position, unit.time_ms, unit.hash, unit.arm));
        links.sort_by_key(|(row, _)| row.position);
        let mut population = Self { attributes, segments: vec![ALL.to_owned()], ..Self::default() };
        population.enrolled.reserve(rows.len());
        if is_holdout {
            population.enroll_people(rows, &links);
        } else {
            rows.into_iter().for_each(|unit| population.enroll(unit));
            links.into_iter().for_each(|(row, is_user)| population.link(row, is_user));
        }
        Ok(population)
    }

    fn enroll(&mut self, unit: Unit) {
        let at = *self.enrolled.entry(unit.hash).or_insert(self.units.len() as u32);
        match self.units.get_mut(at as usize) {
            None => self.units.push(unit),
            // A receipt enrolled it before its exposure arrived.
            Some(first) if first.attributes == 0 => first.attributes = unit.attributes,
            Some(_) => {}
        }
    }

    fn link(&mut self, row: Row, is_user: bool) {
        let Some(&unit) = self.enrolled.get(&row.other) else { return };
        let own = self.enrolled.get(&row.user).and_then(|&unit| {
            let own = self.units.get(unit as usize)?;
            Some(Link { unit, position: own.position, arrival_ms: own.arrival_ms, member: None })
        });
        let member = is_user.then_some(self.members.len() as u32);
        self.members.extend(is_user.then_some(unit));
        let link = Link { unit, position: row.position, arrival_ms: row.time, member };
        self.links.entry(row.user).or_insert_with(|| Vec::from_iter(own)).push(link);
    }

    /// A holdout has no ledger to follow links. A person counts for what they met first, under any of their ids.
    fn enroll_people(&mut self, rows: Vec<Unit>, sign_ins: &[(Row, bool)]) {
        let mut users = IdMap::default();
        for (row, _) in sign_ins {
            users.entry(row.other).or_insert(row.user);
        }
        for unit in rows {
            self.enroll(Unit { hash: users.get(&unit.hash).copied().unwrap_or(unit.hash), ..unit });
        }
        for (device, user) in users {
            if let Some(&unit) = self.enrolled.get(&user) {
                // Whether a person signs in may depend on their side, so CUPED must not look through this link.
                self.links
                    .insert(device, vec![Link { unit, position: i64::MAX, arrival_ms: 0, member: None }]);
            }
        }
    }

    /// What a user id stood for at a log position, or first stood for afterwards.
    pub fn link_at(&self, id: i64, position: i64) -> Option<&Link> {
        let links = self.links.get(&id)?;
        links.iter().rfind(|link| link.position <= position).or(links.first())
    }

    /// Applies the plan's audience and breakdown.
    pub fn select(&mut self, plan: &Plan) -> Result<()> {
        if plan.audience.is_everyone() && plan.by.is_empty() {
            return Ok(());
        }
        let mut ids: Vec<Vec<i64>> = Vec::new();
        if !plan.audience.is_everyone() && !self.links.is_empty() {
            ids.resize(self.units.len(), Vec::new());
            for (id, link) in
                self.links.iter().flat_map(|(id, links)| links.iter().map(move |link| (id, link)))
            {
                ids.get_mut(link.unit as usize).into_iter().for_each(|own| own.push(*id));
            }
        }
        let mut order: Vec<u32> = (0..self.units.len() as u32).collect();
        order.sort_unstable_by_key(|at| self.units.get(*at as usize).map(|unit| unit.attributes));
        let (mut seen, mut labels) = (BTreeSet::new(), BTreeMap::<String, Vec<u32>>::new());
        let attributes_of =
            |at: &u32| self.units.get(*at as usize).map_or(0, |unit| unit.attributes as usize);
        for same in order.chunk_by(|a, b| attributes_of(a) == attributes_of(b)) {
            let json = same.first().and_then(|at| self.attributes.get(attributes_of(at)));
            let attributes: BTreeMap<String, Value> = json.map(|json| json::all(json)).unwrap_or_default();
            seen.extend(attributes.keys().filter(|name| !name.starts_with('#')).cloned());
            let is_kept = |at: &&u32| {
                let own = self.units.get(**at as usize).map_or(0, |unit| unit.hash);
                let all = ids
                    .get(**at as usize)
                    .filter(|more| !more.is_empty())
                    .map(|more| [more.as_slice(), &[own]].concat());
                plan.audience
                    .rules
                    .iter()
                    .all(|rule| rule.holds(&attributes, all.as_deref().unwrap_or(&[own])))
            };
            let label = if plan.by.is_empty() {
                Some(ALL.to_owned())
            } else {
                attributes.get(&plan.by).and_then(json::label)
            };
            labels
                .entry(label.unwrap_or_else(|| NONE.to_owned()))
                .or_default()
                .extend(same.iter().filter(is_kept));
        }
        let mut asked = plan.audience.attributes.iter().chain([&plan.by]).filter(|name| !name.is_empty());
        if let Some(missing) = asked.find(|name| !seen.contains(*name)) {
            let have = if seen.is_empty() { "none".to_owned() } else { Vec::from_iter(seen).join(", ") };
            return Err(format!(
                "no exposure has the user attribute '{missing:.128}' (they have: {have}). If evaluations send it, keep it from now on \
                 with 'featureops history set --keep'. To filter by an event's property, use --event-where"
            ));
        }
        self.assign(labels);
        Ok(())
    }

    /// Gives the most common labels a segment each.
    fn assign(&mut self, labels: BTreeMap<String, Vec<u32>>) {
        let mut labels: Vec<_> = labels.into_iter().filter(|(_, units)| !units.is_empty()).collect();
        labels.sort_by_key(|(_, units)| std::cmp::Reverse(units.len()));
        let rest: Vec<u32> =
            labels.drain(labels.len().min(MAX_SEGMENTS)..).flat_map(|(_, units)| units).collect();
        labels.sort_by(|a, b| a.0.cmp(&b.0));
        labels.extend((!rest.is_empty()).then(|| (OTHER.to_owned(), rest)));
        self.units.iter_mut().for_each(|unit| unit.segment = LEFT_OUT);
        self.segments.clear();
        for (segment, (label, units)) in (0..).zip(labels) {
            self.segments.push(label);
            for at in units {
                self.units.get_mut(at as usize).into_iter().for_each(|unit| unit.segment = segment);
            }
        }
    }
}
