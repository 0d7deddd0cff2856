//! The conditions under which a loaded row counts, as `replaced` decides on the node.

use std::collections::BTreeMap;

use featureops_proto::v1::ReplacedPeriod;

use super::Writer;
use super::dialect::joined;
use crate::entries::SIGN_IN;
use crate::format::Table;
use crate::replaced::{LOADED_LINK, tag};

/// Keeps kinds of links apart in their priorities. It exceeds every time and log position.
const PRIORITY_STEP: i64 = 1 << 60;

/// Whether `time` lies in one of these periods, which are in order.
fn within<'a>(time: &str, periods: impl IntoIterator<Item = &'a ReplacedPeriod>) -> String {
    let mut spans: Vec<(i64, i64)> = Vec::new();
    for period in periods {
        match spans.last_mut().filter(|last| last.1 == period.start_ms) {
            Some(last) => last.1 = period.end_ms,
            None => spans.push((period.start_ms, period.end_ms)),
        }
    }
    joined(
        spans
            .into_iter()
            .map(|(start, end)| format!("{time} between {start} and {}", end - 1)),
        "or",
        "false",
    )
}

impl Writer<'_> {
    /// One condition for the rows of plain loads, and one for each replacing load. `is_of` says that a row is of a load.
    fn counted(
        &self,
        table: Table,
        name: &str,
        time: &str,
        since_ms: i64,
        is_of: impl Fn(u32) -> String,
    ) -> Vec<String> {
        let subject = &self.plan.subject;
        let time = self.dialect.milliseconds(time);
        let all = self
            .location
            .loads
            .periods(table, &subject.environment, name)
            .iter();

        let periods: Vec<&ReplacedPeriod> = all.filter(|period| period.end_ms > since_ms).collect();
        let mut by_load = BTreeMap::<u32, Vec<&ReplacedPeriod>>::new();
        periods
            .iter()
            .for_each(|period| by_load.entry(period.load).or_default().push(period));
        let replacing = by_load.into_iter().map(|(load, load_periods)| {
            format!("({} and {})", is_of(load), within(&time, load_periods))
        });
        [format!("({} and not {})", is_of(0), within(&time, periods))]
            .into_iter()
            .chain(replacing)
            .collect()
    }

    pub(super) fn counted_events(&self, event: &str) -> String {
        self.counted_events_since(event, self.plan.subject.period().0)
    }

    /// Whether a row of this event links its ids. That of a replacing load does so however old it is.
    fn is_linking(&self, event: &str) -> String {
        let time = self.dialect.milliseconds("e.event_time");
        let (from_ms, until_ms) = self.plan.subject.period();
        format!(
            "e.event = {} and e.anonymous_hash <> 0 and {time} <= {until_ms} \
             and ({time} >= {from_ms} or e.source like 'load:%') and {}",
            self.dialect.literal(event),
            self.counted_events_since(event, i64::MIN)
        )
    }

    fn counted_events_since(&self, event: &str, since_ms: i64) -> String {
        let is_of = |load| {
            format!(
                "e.source = '{}'",
                if load == 0 {
                    crate::entries::LOAD.to_owned()
                } else {
                    tag(load)
                }
            )
        };
        let loaded = self.counted(Table::Events, event, "e.event_time", since_ms, is_of);
        joined(
            ["e.source not like 'load%'".to_owned()]
                .into_iter()
                .chain(loaded),
            "or",
            "",
        )
    }

    /// For the table of exposures or of links.
    pub(super) fn counted_exposures(&self, table: &str) -> String {
        let subject = &self.plan.subject;
        let of_phase = format!("phase = {}", subject.phase);
        let Some(name) = subject.experiments.first().filter(|_| subject.is_external) else {
            return of_phase;
        };

        let is_of = |load| {
            if load == 0 {
                of_phase.clone()
            } else {
                format!("phase = {load}")
            }
        };

        let loaded = self.counted(
            Table::Exposures,
            name,
            "event_time",
            subject.period().0,
            is_of,
        );
        let is_link = table == Table::Links.name();
        let lasting = if is_link {
            format!("({of_phase} and allocation_version <> {LOADED_LINK})")
        } else {
            format!("({of_phase} and allocation_version > 0)")
        };
        let counted = joined([lasting].into_iter().chain(loaded), "or", "");

        let end = subject
            .last_exposure_ms()
            .filter(|_| !is_link)
            .map(|ms| format!("{} <= {ms}", self.dialect.milliseconds("event_time")));
        joined([counted].into_iter().chain(end), "and", "")
    }

    /// The priority of an experiment's own link: the last one decides, or that of the earliest loaded exposure.
    pub(super) fn link_priority(&self) -> String {
        if !self.plan.subject.is_external {
            return "log_position".to_owned();
        }
        let time = self.dialect.milliseconds("event_time");
        format!(
            "case when allocation_version = 0 then log_position else {PRIORITY_STEP} - {time} end"
        )
    }

    /// The priority of a user's link to the enrolled device `n`. The device that entered first decides.
    fn entry_priority(&self) -> String {
        if self.plan.subject.is_external {
            format!("{PRIORITY_STEP} - n.start_ms")
        } else {
            "-n.start_ms".to_owned()
        }
    }

    /// Selects the links in loaded rows, as `population::loaded_links` does.
    pub(super) fn loaded_links(&self) -> Vec<String> {
        let subject = &self.plan.subject;
        let time = self.dialect.milliseconds("e.event_time");
        let select = |event: &String| {
            [["user_hash", "anonymous_hash"], ["anonymous_hash", "user_hash"]].map(|[id, target]| {
                let is_user = u8::from(id == "user_hash");
                let priority = if is_user == 1 { self.entry_priority() } else { format!("-{time}") };
                format!(
                    "select e.{id} as id, e.{target} as linked, {priority} as priority, {is_user} as is_user from {} as e\n  \
                     join enrolled as n on n.unit = e.{target} where e.environment = {}\n  \
                     and e.{id} not in (select unit from enrolled) and {}",
                    self.dialect.files(&self.location.root, "events"),
                    self.dialect.literal(&subject.environment),
                    self.is_linking(event)
                )
            })
        };
        subject.linking_events.iter().flat_map(select).collect()
    }

    /// Selects the links in sign-ins, for an experiment that another system assigned. A device's yields to one in a loaded row.
    pub(super) fn sign_in_links(&self) -> [String; 2] {
        let dialect = self.dialect;
        let time = dialect.milliseconds("e.event_time");
        [("user_hash", "unit_hash", 1), ("unit_hash", "user_hash", 0)].map(|(id, target, is_user)| {
            let priority = if is_user == 1 { self.entry_priority() } else { format!("-{time} - {PRIORITY_STEP}") };
            format!(
                "select e.{id} as id, e.{target} as linked, {priority} as priority, {is_user} as is_user from {} as e\n  \
                 join enrolled as n on n.unit = e.{target} where e.environment = {} and e.kind = '{SIGN_IN}'\n  \
                 and e.{id} not in (select unit from enrolled)",
                dialect.files(&self.location.root, "links"),
                dialect.literal(&self.plan.subject.environment),
            )
        })
    }

    /// Selects each user and device that a loaded row or a sign-in names together, in both directions.
    pub(super) fn pairs(&self) -> Vec<String> {
        let subject = &self.plan.subject;
        let dialect = self.dialect;
        let time = dialect.milliseconds("e.event_time");
        let select = |table: &str, device: &str, condition: String| {
            [("user_hash", device, 1), (device, "user_hash", 0)].map(|(id, other, is_user)| {
                format!(
                    "select e.{id} as pair_id, e.{other} as other_id, {time} as pair_ms, {is_user} as of_user from {} as e\n  \
                     where e.environment = {} and {condition}",
                    dialect.files(&self.location.root, table),
                    dialect.literal(&subject.environment),
                )
            })
        };

        let loaded = subject
            .linking_events
            .iter()
            .map(|event| select("events", "anonymous_hash", self.is_linking(event)));

        let sign_ins = || select("links", "unit_hash", format!("e.kind = '{SIGN_IN}'"));
        loaded
            .chain(self.location.has_links.then(sign_ins))
            .flatten()
            .collect()
    }
}
