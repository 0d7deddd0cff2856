//! What the people who sent events did. It gives totals, such as all revenue, but no rates: people without events are missing.

use featureops_evaluation::events::Reading;
use parking_lot::Mutex;

use crate::entries::SIGN_IN;
use crate::format::{Key, NO_PROPERTIES, Read, Table};
use crate::ids::IdMap;
use crate::plan::Measure;
use crate::sample::{Sample, SampledUser, categories};
use crate::source::Source;
use crate::{Result, json};

/// Beyond this many people, half of the hash space leaves the sample.
const MAX_PEOPLE: usize = 200_000;
/// The most devices that are kept for the sampled people.
const MAX_DEVICES: usize = 1_500_000;
pub const MAX_EVENTS: usize = 16;
/// An event is a step toward the goal if this share of those who reach the goal had it before.
const STEP_SHARE: f64 = 0.8;
const MIN_CONVERTERS: usize = 20;
const NEVER: i64 = i64::MAX;

#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Behavior {
    /// Each person's outcome, with the properties of their first event other than the goal's.
    pub sample: Sample,
    /// All people, scaled up from the sample.
    pub people: f64,
    /// Steps in order, with the share of people who reach each after the ones before. The last is the goal.
    pub funnel: Vec<(String, f64)>,
    /// The first and last event.
    pub span_ms: (i64, i64),
}

impl Behavior {
    /// The mean and the variance of a person's outcome, if it varies.
    #[must_use]
    pub fn baseline(&self) -> Option<(f64, f64)> {
        let users = &self.sample.users;
        let mean_of = |power| {
            users
                .iter()
                .map(|user| user.outcome.powi(power))
                .sum::<f64>()
                / users.len() as f64
        };
        Some((mean_of(1), mean_of(2) - mean_of(1).powi(2)))
            .filter(|(mean, variance)| *mean != 0.0 && *variance > 0.0)
    }
}

struct Person {
    /// The first time of each event.
    first: [i64; MAX_EVENTS],
    /// The last time that they reached the goal.
    goal_ms: i64,
    outcome: f64,
    earliest: (i64, Box<[u8]>),
}

#[derive(Default)]
struct People {
    by_id: IdMap<Person>,
    /// Low bits of a hash that must be zero.
    mask: i64,
    span_ms: Option<(i64, i64)>,
}

/// By the high bits, because the map needs the low ones.
fn is_sampled(id: i64, mask: i64) -> bool {
    id >> 32 & mask == 0
}

/// Devices' users, where either is in the sample, and the sample's mask.
fn signed_in(source: &Source, environment: &str) -> Result<(IdMap<i64>, i64)> {
    let found = Mutex::new((IdMap::default(), 0));
    let wanted =
        |key: &Key| (key.environment == environment && key.tag == SIGN_IN).then_some(Read::Numbers);
    source.each(Table::Links, &wanted, &|_, columns| {
        let (users, mask) = &mut *found.lock();
        let is_needed =
            |device: i64, user: i64, mask: i64| is_sampled(device, mask) || is_sampled(user, mask);
        users.extend(
            columns
                .rows()
                .map(|row| (row.unit(), row.user))
                .filter(|link| is_needed(link.0, link.1, *mask)),
        );

        while users.len() > MAX_DEVICES && *mask < u32::MAX.into() {
            *mask = *mask << 1 | 1;
            users.retain(|device, user| is_needed(*device, *user, *mask));
        }
    })?;

    Ok(found.into_inner())
}

/// `events` are the candidates for steps, or with `is_given` the steps themselves.
///
/// # Errors
/// The query was cancelled.
pub fn explore(
    source: &Source,
    (environment, since_ms): (&str, i64),
    goal: &Measure,
    (events, is_given): (&[String], bool),
) -> Result<Behavior> {
    let (users, mask) = signed_in(source, environment)?;
    let people = Mutex::new(People {
        mask,
        ..People::default()
    });

    let names: Vec<String> = goal.reader.names().map(str::to_owned).collect();
    let wanted = |key: &Key| {
        let is_own = key.environment == environment
            && (key.name == goal.event || events.contains(&key.name));
        is_own.then_some(Read::WithJson)
    };

    source.each(Table::Events, &wanted, &|key, columns| {
        let step = events.iter().position(|name| *name == key.name);
        let mut people = people.lock();
        let mut values = vec![None; names.len()];
        for (at, (row, event_value)) in columns
            .rows()
            .zip(&columns.values)
            .enumerate()
            .filter(|(_, (row, _))| row.event_time >= since_ms)
        {
            let id = users.get(&row.user).copied().unwrap_or(row.user);
            let time = row.event_time.min(row.time);
            if !is_sampled(id, people.mask) {
                continue;
            }
            people.span_ms = Some(people.span_ms.map_or((time, time), |(first, last)| {
                (first.min(time), last.max(time))
            }));
            let new = || Person {
                first: [NEVER; MAX_EVENTS],
                goal_ms: i64::MIN,
                outcome: 0.0,
                earliest: (NEVER, NO_PROPERTIES.as_bytes().into()),
            };

            let person = people.by_id.entry(id).or_insert_with(new);
            step.and_then(|step| person.first.get_mut(step))
                .into_iter()
                .for_each(|first| *first = time.min(*first));
            if key.name != goal.event {
                if (time, columns.json_at(at)) < (person.earliest.0, &person.earliest.1) {
                    person.earliest = (time, columns.json_at(at).into());
                }
                continue;
            }

            json::pick(columns.json_at(at), &names, &mut values);
            let lookup = |name: &str| {
                values
                    .get(
                        names
                            .iter()
                            .position(|property_name| property_name == name)?,
                    )?
                    .as_ref()
            };

            if let Reading::Value(value) = goal.reader.read(
                Some(*event_value).filter(|event_value| !event_value.is_nan()),
                &lookup,
            ) {
                person.outcome += value;
                person.goal_ms = if value == 0.0 {
                    person.goal_ms
                } else {
                    person.goal_ms.max(time)
                };
            }
        }

        while people.by_id.len() > MAX_PEOPLE {
            let mask = people.mask << 1 | 1;
            people.by_id.retain(|id, _| is_sampled(*id, mask));
            people.mask = mask;
        }
    })?;

    let People {
        by_id,
        mask,
        span_ms,
    } = people.into_inner();

    let mut people: Vec<(i64, Person)> = by_id.into_iter().collect();
    people.sort_unstable_by_key(|(id, _)| *id);
    Ok(Behavior {
        funnel: funnel(&people, goal, events, is_given),
        people: people.len() as f64 * (mask + 1) as f64,
        sample: sample(people, goal),
        span_ms: span_ms.unwrap_or_default(),
    })
}

fn funnel(
    people: &[(i64, Person)],
    goal: &Measure,
    events: &[String],
    is_given: bool,
) -> Vec<(String, f64)> {
    let first = |person: &Person, step: usize| person.first.get(step).copied().unwrap_or(NEVER);
    let all = || people.iter().map(|(_, person)| person);
    let converters = all().filter(|person| person.goal_ms != i64::MIN).count();
    let leads_there = |step: usize| {
        all()
            .filter(|person| first(person, step) <= person.goal_ms)
            .count() as f64
            >= STEP_SHARE * converters as f64
    };

    let mut steps: Vec<(usize, &String)> = events
        .iter()
        .enumerate()
        .take(MAX_EVENTS)
        .filter(|(_, name)| **name != goal.event)
        .collect();

    if !is_given {
        steps.retain(|(step, _)| converters >= MIN_CONVERTERS && leads_there(*step));
        steps.sort_by_key(|(step, _)| {
            std::cmp::Reverse(all().filter(|person| first(person, *step) != NEVER).count())
        });
    }

    let mut reached: Vec<&Person> = all().collect();
    let mut funnel = Vec::new();
    for (step, name) in steps {
        reached.retain(|person| first(person, step) != NEVER);
        funnel.push((
            name.clone(),
            reached.len() as f64 / people.len().max(1) as f64,
        ));
    }

    reached.retain(|person| person.goal_ms != i64::MIN);
    funnel.extend((!funnel.is_empty()).then(|| {
        (
            goal.key.clone(),
            reached.len() as f64 / people.len().max(1) as f64,
        )
    }));

    funnel
}

fn sample(people: Vec<(i64, Person)>, goal: &Measure) -> Sample {
    let cap = if goal.is_proportion() {
        1.0
    } else {
        goal.cap.unwrap_or(f64::INFINITY)
    };

    let (outcomes, objects): (Vec<_>, Vec<_>) = people
        .into_iter()
        .map(|(id, person)| ((id, person.outcome.min(cap).max(-cap)), person.earliest.1))
        .unzip();

    let (dimensions, values) = categories(&objects, &[]);
    let user = |((id, outcome), values): ((i64, f64), _)| SampledUser {
        hash: id.cast_unsigned(),
        values,
        outcome,
        ..SampledUser::default()
    };

    Sample {
        halvings: 0,
        dimensions,
        users: outcomes.into_iter().zip(values).map(user).collect(),
        is_ratio: false,
    }
}
