//! An experiment's units in one part of the hash space, and which of them each user id, device and account stands for.
//!
//! An id stands for the unit of its last link, for all of its events. It therefore does not matter when a link arrives.

mod activation;
mod loaded_links;
mod signed_in;
pub mod traits;

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::internal::ids::{Ids, Via, unit_of};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

pub use self::loaded_links::MAX_INDIRECT_STEPS;
use crate::Result;
use crate::entries::{HELD_OUT, SIGN_IN, USER};
use crate::format::{Columns, Key, NO_PROPERTIES, Read, Row, Table};
use crate::grouping::Grouping;
use crate::ids::{IdMap, IdSet};
use crate::plan::Subject;
use crate::sorted::{Hashed, Part, Sorted};
use crate::source::Source;

/// For each distinct object of attributes, besides its text: its entries in tables, its label and its covariates.
pub const OBJECT_BYTES: usize = 160;

#[derive(Debug, Clone, Copy)]
pub struct Unit {
    /// Its hash. In a holdout of people, that of the person.
    pub key: i64,
    /// The id that was exposed.
    pub id: i64,
    pub time_ms: i64,
    /// When its exposure arrived.
    pub arrival_ms: i64,
    /// An index into [`Population::attributes`].
    pub attributes: u32,
    /// An index into [`Grouping::groups`].
    pub group: u16,
    pub arm: u8,
    pub segment: u8,
}

/// An id counts for another one.
#[derive(Debug, Clone, Copy)]
pub struct Link {
    pub id: i64,
    target: i64,
    /// Of an id's links, the lowest decides. See [`loaded_links`] for those that rank last.
    rank: (i64, i32),
    arrival_ms: i64,
    /// The target, if it is enrolled in this part.
    pub unit: Option<u32>,
    /// The id is a user's, and so a member of an account.
    pub is_user: bool,
}

impl Hashed for Unit {
    fn hash(&self) -> u64 {
        self.key.cast_unsigned()
    }
}

impl Hashed for Link {
    fn hash(&self) -> u64 {
        self.id.cast_unsigned()
    }
}

/// An event's unit.
#[derive(Clone, Copy)]
pub struct Match {
    pub unit: u32,
    /// The link of a user.
    pub member: Option<u32>,
    /// The event names the unit as its account or its anonymous id.
    pub is_named: bool,
    /// Of the link. 0 without one.
    pub arrival_ms: i64,
    /// The event names another account than its user's first, so a figure per user leaves it out.
    pub is_for_other_account: bool,
}

/// The sorted hashes of an experiment's units in all parts. Empty for a whole population, and for a holdout of people.
pub type Directory = std::sync::Arc<Vec<i64>>;

#[derive(Default)]
pub struct Population {
    pub units: Sorted<Unit>,
    pub links: Sorted<Link>,
    /// The distinct JSON objects. The first is empty.
    pub attributes: Vec<Box<[u8]>>,
    /// By unit: whether it had the activation event. Empty without one.
    pub activated: Vec<bool>,
    /// Of an experiment that another system assigned: the units with exposures to two variants.
    pub crossed: IdSet,
    /// The loaded events whose rows linked a user to an enrolled visitor.
    pub linking_events: BTreeSet<String>,
    directory: Directory,
    is_of_people: bool,
}

impl Population {
    /// `own` and `link` are what the event's user id finds among the units and the links.
    #[inline]
    pub fn find(
        &self,
        row: &Row,
        (own_unit, link): (Option<u32>, Option<u32>),
        account: Option<i64>,
        per_user: bool,
    ) -> Option<Match> {
        let user_link = link.and_then(|at| self.links.get(at as usize));
        let has_visitors = account.is_none() && !self.is_of_people;
        let ids = Ids {
            user: row.user.cast_unsigned(),
            visitor: if has_visitors {
                row.anonymous().cast_unsigned()
            } else {
                0
            },
            account: account.filter(|_| !per_user).map(i64::cast_unsigned),
        };

        let owner = unit_of(
            ids,
            |visitor| self.is_enrolled(visitor.cast_signed()),
            |_| user_link.map(|link| link.target.cast_unsigned()),
        );

        let via_link = user_link.filter(|_| owner.via == Via::Link);
        let unit = match owner.via {
            Via::Account | Via::Visitor => self.units.find(owner.hash.cast_signed()),
            Via::Link => via_link?.unit,
            Via::User => own_unit,
        }?;

        // That account may have another variant, and its members do not include this user.
        let is_for_other_account =
            per_user && account.is_some_and(|account| account != owner.hash.cast_signed());
        Some(Match {
            unit,
            member: link.filter(|_| via_link.is_some_and(|link| link.is_user)),
            is_named: owner.is_named(),
            arrival_ms: via_link.map_or(0, |link| link.arrival_ms),
            is_for_other_account,
        })
    }

    /// Whether the id is a unit, in this part or in another.
    fn is_enrolled(&self, id: i64) -> bool {
        self.units.find(id).is_some() || self.directory.binary_search(&id).is_ok()
    }

    fn link_of(&self, id: i64) -> Option<&Link> {
        self.links.get(self.links.find(id)? as usize)
    }

    pub fn attributes_of(&self, unit: &Unit) -> &[u8] {
        self.attributes
            .get(unit.attributes as usize)
            .map_or(&[], AsRef::as_ref)
    }
}

/// A number for units and one for links: rows, or bytes per row.
#[derive(Debug, Clone, Copy, Default)]
pub struct Size {
    pub units: usize,
    pub links: usize,
}

fn arm_of(subject: &Subject, key: &Key) -> Option<u8> {
    match key.tag.strip_prefix(HELD_OUT) {
        Some(holdout) => (holdout == subject.holdout).then_some(0),
        None if !subject.holdout.is_empty() => Some(1),
        None => subject
            .variants
            .iter()
            .position(|variant| *variant == key.tag)
            .map(|arm| arm as u8),
    }
}

fn in_phase(subject: &Subject, row: &Row) -> bool {
    !subject.holdout.is_empty() || row.kind == i64::from(subject.phase)
}

fn in_sample(subject: &Subject, row: &Row) -> bool {
    in_phase(subject, row)
        && row.unit().cast_unsigned() <= subject.last_hash()
        && subject
            .last_exposure_ms()
            .is_none_or(|ms| row.event_time <= ms)
}

/// `shipped_ms` is the ship of the row's experiment, if only the time after it counts.
fn is_counted(subject: &Subject, row: &Row, shipped_ms: i64) -> bool {
    in_sample(subject, row) && (shipped_ms == 0 || (row.kind == 0 && row.event_time >= shipped_ms))
}

/// Finds the subjects that a group of exposures or links belongs to.
struct Owners<'a> {
    table: Table,
    by_name: BTreeMap<&'a str, Vec<(usize, &'a Subject)>>,
}

impl<'a> Owners<'a> {
    fn new(table: Table, subjects: impl Iterator<Item = (usize, &'a Subject)>) -> Self {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for (at, subject) in subjects {
            // People have no ledger, so they follow the links that belong to no experiment.
            let names = match table {
                Table::Links if subject.is_of_people() => vec![""],
                _ => subject.experiments.iter().map(String::as_str).collect(),
            };
            names
                .into_iter()
                .for_each(|name| by_name.entry(name).or_default().push((at, subject)));
        }
        Self { table, by_name }
    }

    fn of(&self, key: &Key) -> impl Iterator<Item = usize> {
        let is_own = move |subject: &Subject| match self.table {
            _ if key.environment != subject.environment => false,
            Table::Links if subject.is_of_people() => key.tag == SIGN_IN,
            // A ledger links devices too, but held-out accounts have none.
            Table::Links => subject.holdout.is_empty() || key.tag == USER,
            _ => arm_of(subject, key).is_some(),
        };
        let named = self.by_name.get(key.name.as_str()).into_iter().flatten();
        named
            .filter(move |(_, subject)| is_own(subject))
            .map(|(at, _)| *at)
    }
}

/// Each subject's rows, from the files' indexes. They include repeated rows and other phases.
pub fn count(source: &Source, subjects: &[&Subject]) -> Result<Vec<Size>> {
    let sizes = Mutex::new(Vec::from_iter(subjects.iter().map(|subject| Size {
        units: subject.listed.len(),
        links: 0,
    })));

    for table in [Table::Exposures, Table::Links] {
        let owners = Owners::new(table, subjects.iter().copied().enumerate());
        source.each_file(table, &|file| {
            let mut sizes = sizes.lock();
            for group in &file.groups {
                for at in owners.of(&group.key) {
                    let Some(size) = sizes.get_mut(at) else {
                        continue;
                    };
                    *if table == Table::Links {
                        &mut size.links
                    } else {
                        &mut size.units
                    } += group.rows;
                }
            }

            Ok(())
        })?;
    }

    Ok(sizes.into_inner())
}

/// `None` if the experiment has more than about `most` units.
pub fn directory(
    source: &Source,
    subject: &Subject,
    rows: usize,
    most: usize,
) -> Result<Option<Directory>> {
    if subject.is_of_people() {
        return Ok(Some(Directory::default()));
    }
    let compact = |hashes: &mut Vec<i64>| {
        hashes.sort_unstable();
        hashes.dedup();
    };

    let owners = Owners::new(Table::Exposures, [(0, subject)].into_iter());
    let found = Mutex::new(Some(Vec::with_capacity(
        (rows >> subject.halvings).min(most),
    )));
    source.each(
        Table::Exposures,
        &|key| owners.of(key).next().map(|_| Read::Numbers),
        &|_, columns| {
            let mut found = found.lock();
            for row in columns.rows().filter(|row| in_sample(subject, row)) {
                if let Some(hashes) = found.as_mut().filter(|hashes| hashes.len() >= most) {
                    compact(hashes);
                    found.take_if(|hashes| hashes.len() > most - most / 8);
                }

                found.iter_mut().for_each(|hashes| hashes.push(row.unit()));
            }
        },
    )?;

    Ok(found.into_inner().map(|mut hashes| {
        compact(&mut hashes);
        hashes.shrink_to_fit();
        hashes.into()
    }))
}

/// What to load, and the memory that it may take.
pub struct Order<'a> {
    pub subject: &'a Subject,
    pub grouping: &'a mut Grouping,
    pub part: Part,
    pub directory: Directory,
    pub with_attributes: bool,
    pub with_traits: bool,
    /// Empty: none.
    pub activation_event: &'a str,
    /// In all parts.
    pub rows: Size,
    /// With what the metrics will hold.
    pub row_bytes: Size,
    pub room: usize,
}

struct Loading<'a> {
    order: Order<'a>,
    population: Population,
    /// Rows that are not in the population yet.
    units: Vec<Unit>,
    links: Vec<Link>,
    known: IdMap<u32>,
    /// When the devices of other parts entered, for those that compete for a user of this one.
    entries_ms: IdMap<i64>,
    object_bytes: usize,
    is_full: bool,
}

/// Reserves the expected rows at once, and then grows slowly: doubling would exceed the budget.
fn push<T>(rows: &mut Vec<T>, row: T, expected: usize) {
    if rows.len() == rows.capacity() {
        rows.reserve_exact(
            if rows.is_empty() {
                expected
            } else {
                rows.len() / 8
            } + 64,
        );
    }
    rows.push(row);
}

impl<'a> Loading<'a> {
    fn new(order: Order<'a>) -> Self {
        let population = Population {
            attributes: vec![NO_PROPERTIES.as_bytes().into()],
            directory: Directory::clone(&order.directory),
            is_of_people: order.subject.is_of_people(),
            ..Population::default()
        };
        let (units, links, known, entries_ms) = Default::default();
        Self {
            order,
            population,
            units,
            links,
            known,
            entries_ms,
            object_bytes: 0,
            is_full: false,
        }
    }

    fn expected(&self, rows: usize) -> usize {
        (rows as f64 * (1.02 * self.order.part.share()).min(1.0)) as usize
    }

    fn intern(&mut self, json: &[u8]) -> u32 {
        if json.len() <= NO_PROPERTIES.len() {
            return 0;
        }
        *self
            .known
            .entry(xxh3_64(json).cast_signed())
            .or_insert_with(|| {
                self.object_bytes += OBJECT_BYTES + 2 * json.len();
                self.population.attributes.push(json.into());
                self.population.attributes.len() as u32 - 1
            })
    }

    fn add_unit(&mut self, row: &Row, arm: u8, attributes: &[u8]) {
        // Only people have links by now. A person counts for what they met first, under any of their ids.
        let id = row.unit();
        let key = self.population.link_of(id).map_or(id, |link| link.target);

        if self.order.part.contains(key) {
            let attributes = self.intern(attributes);
            let group = self.order.grouping.of(row);
            let unit = Unit {
                key,
                id,
                time_ms: row.event_time,
                arrival_ms: row.time,
                attributes,
                group,
                arm,
                segment: 0,
            };

            let expected = self.expected(self.order.rows.units);
            push(&mut self.units, unit, expected);
        }
    }

    fn add_listed(&mut self) {
        let subject = self.order.subject;
        let time = subject.span.opened_ms;
        for (hash, attributes) in &subject.listed {
            let row = Row::arrival(time, 0).identity(time, 0, *hash, 0);
            self.add_unit(&row, 0, attributes.as_bytes());
        }
    }

    fn add_exposures(&mut self, key: &Key, columns: &Columns) {
        let subject = self.order.subject;
        let arm = arm_of(subject, key).unwrap_or(0);
        let shipped_ms = subject
            .ships_ms
            .get(&key.name)
            .copied()
            .unwrap_or(subject.shipped_ms);

        for (at, row) in columns
            .rows()
            .enumerate()
            .filter(|(_, row)| is_counted(subject, row, shipped_ms))
        {
            self.add_unit(
                &row,
                arm,
                if self.order.with_attributes {
                    columns.json_at(at)
                } else {
                    &[]
                },
            );
        }
    }

    /// Whether a link leads into this part or, `outward`, may take one of its ids to another part.
    fn needs_link(&self, id: i64, target: i64, outward: bool) -> bool {
        let part = self.order.part;
        let population = &self.population;
        let has_link = || population.links.find(id).is_some();
        match (population.is_of_people, outward) {
            (true, false) => part.contains(id) || part.contains(target),
            (true, true) => !part.contains(id) && !part.contains(target) && has_link(),
            (false, false) => population.units.find(target).is_some(),
            (false, true) => {
                !part.contains(target)
                    && (has_link() || population.units.find(id).is_some())
                    && population.is_enrolled(target)
            }
        }
    }

    /// Adds the links into this part or, `outward`, those that may take one of its ids to another part.
    fn add_links(&mut self, key: &Key, columns: &Columns, outward: bool) {
        let subject = self.order.subject;
        let expected = if outward {
            0
        } else {
            self.expected(self.order.rows.links)
        };

        for (number, row) in (columns.start as i32..)
            .zip(columns.rows())
            .filter(|numbered_row| in_phase(subject, &numbered_row.1))
        {
            // A device belongs to its first user, and in a holdout a user to their first account.
            let first = (row.position, number);
            let (id, target, rank) = if subject.is_of_people() {
                (row.unit(), row.user, first)
            } else if subject.is_external && row.allocation_version() != 0 {
                // The earliest exposure decides, whatever the order of a table's rows.
                (row.user, row.unit(), (i64::MIN + row.event_time.max(0), 0))
            } else if subject.holdout.is_empty() {
                (row.user, row.unit(), (-row.position, -number))
            } else {
                (row.user, row.unit(), first)
            };

            if self.needs_link(id, target, outward) {
                let link = Link {
                    id,
                    target,
                    rank,
                    arrival_ms: row.time,
                    unit: None,
                    is_user: key.tag == USER,
                };

                push(&mut self.links, link, expected);
            }
        }
    }

    /// Keeps each unit's first exposure, and the link that decides for each id.
    fn compact(&mut self) {
        let order = |unit: &Unit| (unit.time_ms, unit.arm, unit.id, unit.arrival_ms);
        let attributes = |unit: &Unit| self.population.attributes_of(unit);
        self.units.sort_unstable_by(|a, b| {
            a.hash()
                .cmp(&b.hash())
                .then_with(|| (order(a), attributes(a)).cmp(&(order(b), attributes(b))))
        });

        self.units.dedup_by(|later, first| {
            if later.key == first.key && later.arm != first.arm && self.order.subject.is_external {
                self.population.crossed.insert(first.key);
            }

            // A receipt enrolled it before its exposure arrived.
            if later.key == first.key && first.attributes == 0 {
                first.attributes = later.attributes;
            }
            later.key == first.key
        });

        self.links
            .sort_unstable_by_key(|link| (link.hash(), link.rank, link.target));
        self.links.dedup_by_key(|link| link.id);
    }

    fn bytes(&self) -> usize {
        let Size { units, links } = self.order.row_bytes;
        (self.units.len() + self.population.units.len()) * units
            + (self.links.len() + self.population.links.len()) * links
            + self.entries_ms.capacity() * size_of::<(i64, i64)>()
            + self.object_bytes
    }

    fn check_room(&mut self) {
        if self.bytes() > self.order.room {
            self.compact();
            self.is_full = self.bytes() > self.order.room - self.order.room / 16;
        }
    }

    /// Moves the rows of a finished pass into the population.
    fn settle(&mut self) {
        if !self.links.is_empty() && !self.population.links.is_empty() {
            let mut all = std::mem::take(&mut self.population.links).into_rows();
            all.reserve_exact(self.links.len());
            all.append(&mut self.links);
            self.links = all;
        }
        self.compact();
        if !self.units.is_empty() {
            self.population.units = Sorted::new(std::mem::take(&mut self.units));
        }
        if !self.links.is_empty() {
            self.population.links = Sorted::new(std::mem::take(&mut self.links));
        }
    }
}

/// One pass over a table for the chosen orders.
fn pass<'a>(
    source: &Source,
    table: Table,
    all: &mut [Loading<'a>],
    is_chosen: impl Fn(&Loading<'a>) -> bool,
    add: impl Fn(&mut Loading<'a>, &Key, &Columns) + Sync,
) -> Result<()> {
    if all.iter().any(|loading| loading.is_full) || !all.iter().any(&is_chosen) {
        return Ok(());
    }
    let chosen = all
        .iter()
        .enumerate()
        .filter(|(_, loading)| is_chosen(loading));

    let owners = Owners::new(
        table,
        chosen.map(|(at, loading)| (at, loading.order.subject)),
    );

    let with_json =
        |loading: &Loading<'_>| table == Table::Exposures && loading.order.with_attributes;
    let reads: Vec<_> = all
        .iter()
        .map(|loading| {
            if with_json(loading) {
                Read::WithJson
            } else {
                Read::Numbers
            }
        })
        .collect();

    let locked: Vec<_> = all.iter_mut().map(Mutex::new).collect();
    let wanted = |key: &Key| owners.of(key).filter_map(|at| reads.get(at).copied()).max();
    source.each(table, &wanted, &|key, columns| {
        for mut loading in owners
            .of(key)
            .filter_map(|at| locked.get(at))
            .map(Mutex::lock)
        {
            if !loading.is_full {
                add(&mut loading, key, columns);
                loading.check_room();
            }
        }
    })?;

    locked
        .into_iter()
        .for_each(|loading| loading.into_inner().settle());
    Ok(())
}

/// Reads the links of the orders whose units are people, or of the others.
fn link_pass(
    source: &Source,
    all: &mut [Loading<'_>],
    of_people: bool,
    outward: bool,
) -> Result<()> {
    let is_due = |loading: &Loading<'_>| {
        loading.population.is_of_people == of_people
            && (!outward || loading.order.part != Part::WHOLE)
    };

    pass(
        source,
        Table::Links,
        all,
        |loading| is_due(loading) && loading.order.rows.links > 0,
        |loading, key, columns| loading.add_links(key, columns, outward),
    )?;

    all.iter_mut()
        .filter(|loading| is_due(loading))
        .try_for_each(|loading| loading.add_loaded_links(source, outward))
}

/// Loads the populations together. `None` if one of them needs more than its room.
pub fn load(source: &Source, orders: Vec<Order<'_>>) -> Result<Option<Vec<Population>>> {
    let mut all: Vec<Loading<'_>> = orders.into_iter().map(Loading::new).collect();
    for outward in [false, true] {
        link_pass(source, &mut all, true, outward)?;
    }
    all.iter_mut().for_each(Loading::add_listed);
    pass(
        source,
        Table::Exposures,
        &mut all,
        |_| true,
        Loading::add_exposures,
    )?;

    for outward in [false, true] {
        link_pass(source, &mut all, false, outward)?;
    }

    let mut has_indirect_links = false;
    for loading in &mut all {
        has_indirect_links |= loading.add_indirect_links(source)?;
    }
    if has_indirect_links {
        link_pass(source, &mut all, false, true)?;
    }

    for loading in &mut all {
        let population = &mut loading.population;
        population
            .links
            .iter_mut()
            .for_each(|link| link.unit = population.units.find(link.target));

        loading.apply_traits(source)?;
        loading.find_activated(source)?;
    }

    let finish = |Loading {
                      population,
                      is_full,
                      ..
                  }: Loading<'_>| (!is_full).then_some(population);

    Ok(all.into_iter().map(finish).collect())
}
