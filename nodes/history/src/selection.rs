//! Applies a query's audience and breakdown to each part of its population.

use std::collections::{BTreeMap, BTreeSet};

use crate::interaction::{BY_EXPERIMENT, OtherVariants};
use crate::json;
use crate::plan::Plan;
use crate::population::Population;
use crate::refusal::Refusal;

pub const ALL: &str = "all";
pub const NONE: &str = "(none)";
const OTHER: &str = "(other)";
pub const MAX_SEGMENTS: usize = 100;
/// Users come in the order of their hashes, so a label that is not among the first so many is rare.
const MAX_LABELS: usize = 10_000;
/// The segment of a unit that the query leaves out.
pub const LEFT_OUT: u8 = u8::MAX;

pub struct Selection {
    /// The labels, of which the last may stand for all others.
    pub segments: Vec<String>,
    /// Users by variant: those in the audience, and the rest.
    pub kept: Vec<u64>,
    pub gone: Vec<u64>,
    /// As in [`Population`].
    pub crossed: u64,
    /// For each segment that the experiment excludes, its users by variant.
    pub excluded: Vec<Vec<u64>>,
    /// The users of each excluded segment in the part that was filtered last.
    excluded_in_part: Vec<Vec<u64>>,
    /// The experiment whose variants are the segments.
    pub other: Option<OtherVariants>,
    /// By variant: the users in the audience who are also in that experiment.
    pub shared: Vec<u64>,
    activated: u64,
    labels: BTreeMap<Box<str>, u64>,
    has_more_labels: bool,
    /// The attributes that some user has.
    seen: BTreeSet<String>,
}

impl Selection {
    pub fn new(plan: &Plan) -> Self {
        let none = vec![0; plan.subject.variants.len()];
        let segments = vec![ALL.to_owned()];
        let (labels, has_more_labels, seen) = Default::default();
        Self {
            segments,
            excluded: vec![none.clone(); plan.audience.excluded.len()],
            excluded_in_part: Vec::new(),
            other: None,
            shared: none.clone(),
            kept: none.clone(),
            gone: none,
            crossed: 0,
            activated: 0,
            labels,
            has_more_labels,
            seen,
        }
    }

    pub fn enrolled(&self) -> u64 {
        self.kept.iter().chain(&self.gone).sum()
    }

    /// Leaves out the units that are not in the audience. Returns the label of each object of attributes.
    fn filter(&mut self, plan: &Plan, population: &mut Population) -> Vec<Box<str>> {
        if plan.audience.is_everyone() && plan.by.is_empty() {
            return Vec::new();
        }
        let Population {
            units,
            links,
            attributes: objects,
            activated,
            ..
        } = population;

        let none = vec![0; plan.subject.variants.len()];
        self.excluded_in_part = vec![none; plan.audience.excluded.len()];

        let needs_ids = !plan.audience.is_everyone() || self.other.is_some();
        let links = links.iter().filter(|_| needs_ids);
        let mut linked: Vec<(u32, i64)> = links
            .filter_map(|link| Some((link.unit?, link.id)))
            .collect();
        linked.sort_unstable();
        let mut order: Vec<(u32, u32)> =
            units.iter().map(|unit| unit.attributes).zip(0..).collect();
        order.sort_unstable();
        let mut labels = vec![Box::default(); objects.len()];
        let mut ids = Vec::new();
        for same in order.chunk_by(|a, b| a.0 == b.0) {
            let object = same.first().map_or(0, |(object, _)| *object as usize);
            let attributes = objects
                .get(object)
                .map(|json| json::all(json))
                .unwrap_or_default();

            self.seen.extend(
                attributes
                    .keys()
                    .filter(|name| !name.starts_with('#'))
                    .cloned(),
            );

            let label = attributes.get(&plan.by).and_then(json::label);
            labels
                .get_mut(object)
                .into_iter()
                .for_each(|label_slot| *label_slot = label.as_deref().unwrap_or(NONE).into());

            for &(_, at) in same {
                let Some(unit) = units.get_mut(at as usize) else {
                    continue;
                };
                let unit_links = linked
                    .iter()
                    .skip(linked.partition_point(|link| link.0 < at));
                ids.clear();
                ids.extend(
                    unit_links
                        .take_while(|link| link.0 == at)
                        .map(|link| link.1)
                        .chain([unit.key]),
                );

                let is_kept = activated.get(at as usize) != Some(&false)
                    && plan.audience.dates.keeps_user(unit.time_ms)
                    && plan
                        .audience
                        .rules
                        .iter()
                        .all(|rule| rule.holds(&attributes, &ids));

                if is_kept {
                    unit.segment = self.other.as_ref().map_or(0, |other| other.group_of(&ids));
                    continue;
                }

                unit.segment = LEFT_OUT;
                let rules = plan.audience.rules.iter().rev();
                for (rule, users) in rules.zip(self.excluded_in_part.iter_mut().rev()) {
                    if let Some(users) = users.get_mut(usize::from(unit.arm)) {
                        *users += u64::from(!rule.holds(&attributes, &ids));
                    }
                }
            }
        }

        if plan.by.is_empty() || self.other.is_some() {
            Vec::new()
        } else {
            labels
        }
    }

    /// Counts the labels. All parts must be surveyed before [`Self::choose_segments`].
    pub fn survey(&mut self, plan: &Plan, population: &mut Population) {
        let labels = self.filter(plan, population);
        let kept = population
            .units
            .iter()
            .filter(|unit| unit.segment != LEFT_OUT);
        for label in kept.filter_map(|unit| labels.get(unit.attributes as usize)) {
            if let Some(users) = self.labels.get_mut(label) {
                *users += 1;
            } else if self.labels.len() < MAX_LABELS {
                self.labels.insert(label.clone(), 1);
            } else {
                self.has_more_labels = true;
            }
        }
    }

    /// Gives the most common labels a segment each.
    pub fn choose_segments(&mut self) {
        let mut labels = Vec::from_iter(std::mem::take(&mut self.labels));
        if labels.is_empty() {
            return;
        }
        labels.sort_by_key(|(_, users)| std::cmp::Reverse(*users));
        self.has_more_labels |= labels.len() > MAX_SEGMENTS;
        self.segments = labels
            .into_iter()
            .take(MAX_SEGMENTS)
            .map(|(label, _)| label.into())
            .collect();
        self.segments.sort();
        self.segments
            .extend(self.has_more_labels.then(|| OTHER.to_owned()));
    }

    /// Sets each unit's segment.
    pub fn assign(&mut self, plan: &Plan, population: &mut Population) {
        let named = self.segments.len() - usize::from(self.has_more_labels);
        let labels = self.filter(plan, population);
        if self.other.is_some() {
            return;
        }
        let segment = |label: Box<str>| {
            self.segments
                .iter()
                .take(named)
                .position(|segment_label| **segment_label == *label)
        };

        let segments: Vec<u8> = labels
            .into_iter()
            .map(|label| segment(label).unwrap_or(named) as u8)
            .collect();

        for unit in population
            .units
            .iter_mut()
            .filter(|unit| unit.segment != LEFT_OUT)
        {
            unit.segment = segments.get(unit.attributes as usize).copied().unwrap_or(0);
        }
    }

    pub fn count(&mut self, population: &Population) {
        let totals = self.excluded.iter_mut().flatten();
        for (total, users) in totals.zip(self.excluded_in_part.iter().flatten()) {
            *total += users;
        }

        let other_variants = self.other.as_ref().map_or(0, |other| other.variants.len());
        for unit in population.units.iter() {
            if let Some(users) = self.shared.get_mut(usize::from(unit.arm)) {
                *users += u64::from(usize::from(unit.segment) < other_variants);
            }
        }

        self.crossed += population.crossed.len() as u64;
        self.activated += population
            .activated
            .iter()
            .filter(|is_activated| **is_activated)
            .count() as u64;
        for unit in population.units.iter() {
            let users = if unit.segment == LEFT_OUT {
                &mut self.gone
            } else {
                &mut self.kept
            };
            users
                .get_mut(usize::from(unit.arm))
                .into_iter()
                .for_each(|users| *users += 1);
        }
    }

    /// Fails if the plan names an attribute or an activation event that no user has.
    pub fn check(&self, plan: &Plan) -> Result<(), Refusal> {
        let event = &plan.audience.activation_event;
        if !event.is_empty() && self.enrolled() > 0 && self.activated == 0 {
            return Err(format!(
                "no user had the event '{event:.128}' after their exposure; check its name in the list of events"
            ).into());
        }

        let mut asked = plan
            .audience
            .attributes
            .iter()
            .chain([&plan.by])
            .filter(|name| !name.is_empty() && (self.other.is_none() || *name != BY_EXPERIMENT));

        let Some(missing) = asked.find(|name| self.enrolled() > 0 && !self.seen.contains(*name))
        else {
            return Ok(());
        };

        let have = Vec::from_iter(self.seen.iter().map(String::as_str)).join(", ");
        let message = format!(
            "no exposure has the user attribute '{missing:.128}' (they have: {}). If evaluations send it, an admin can make the \
             history keep it from now on",
            if have.is_empty() { "none" } else { &have }
        );
        let hint = "keep it with 'featureops history set --keep', or join it from a table of your users with --users. \
                    To filter by an event's property, use --event-where";
        Err(Refusal::new(message, hint))
    }
}
