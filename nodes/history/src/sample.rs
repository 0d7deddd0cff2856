//! A sample of an experiment's users with their categories and outcome.

use std::collections::BTreeMap;

use crate::job::{Job, Purpose};
use crate::plan::Plan;
use crate::population::Unit;
use crate::source::Source;
use crate::{Result, json, passes};

const MAX_SAMPLED: usize = 200_000;
const MAX_DIMENSIONS: usize = 8;
const MAX_DIMENSION_VALUES: usize = 64;

/// A user with their categories and outcome.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct SampledUser {
    pub hash: u64,
    pub arm: u8,
    /// Equal for users who enrolled under about the same weights.
    pub cohort: usize,
    /// In the order of the dimensions. Empty: absent.
    pub values: Vec<Box<str>>,
    pub outcome: f64,
    /// For a ratio.
    pub denominator: f64,
}

/// Users for segment discovery and uplift models.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Sample {
    pub dimensions: Vec<String>,
    /// The first to enroll come first.
    pub users: Vec<SampledUser>,
    pub is_ratio: bool,
    /// It holds one user in 2 to this power.
    pub halvings: u32,
}

/// The most common attributes that are categories, and each object's values of them.
pub(crate) fn categories(
    objects: &[Box<[u8]>],
    named: &[String],
) -> (Vec<String>, Vec<Vec<Box<str>>>) {
    let mut seen = BTreeMap::<String, (u64, std::collections::BTreeSet<String>)>::new();
    for object in objects {
        for (name, value) in json::all(object)
            .into_iter()
            .filter(|(name, _)| !name.starts_with('#'))
        {
            let Some(label) = json::label(&value) else {
                continue;
            };
            let (users, labels) = seen.entry(name).or_default();
            *users += 1;
            labels.extend((labels.len() <= MAX_DIMENSION_VALUES).then_some(label));
        }
    }

    let all = objects.len() as u64;
    seen.retain(|name, (users, labels)| {
        named.contains(name)
            || labels.len() <= MAX_DIMENSION_VALUES && (labels.len() > 1 || *users < all)
    });

    let mut names: Vec<_> = seen.into_iter().collect();
    names.sort_by_key(|(name, (users, _))| (!named.contains(name), std::cmp::Reverse(*users)));
    let names: Vec<String> = names
        .into_iter()
        .take(MAX_DIMENSIONS.max(named.len()))
        .map(|(name, _)| name)
        .collect();

    let values = |object: &[u8]| {
        let mut values = vec![None; names.len()];
        json::pick(object, &names, &mut values);
        values
            .iter()
            .map(|value| {
                value
                    .as_ref()
                    .and_then(json::label)
                    .unwrap_or_default()
                    .into()
            })
            .collect()
    };

    let values = objects.iter().map(AsRef::as_ref).map(values).collect();
    (names, values)
}

/// A user with their attributes, value and denominator.
type Kept = (Unit, Box<[u8]>, [f64; 2]);

/// Keeps every user, or every second, fourth and so on.
#[derive(Default)]
pub(crate) struct Sampler {
    users: Vec<Kept>,
    seen: usize,
    halvings: u32,
}

impl Sampler {
    pub fn add(&mut self, unit: &Unit, attributes: &[u8], outcome: [f64; 2]) {
        if self.seen.trailing_zeros() >= self.halvings {
            self.users.push((*unit, attributes.into(), outcome));
        }
        self.seen += 1;
        if self.users.len() > MAX_SAMPLED {
            self.users = std::mem::take(&mut self.users)
                .into_iter()
                .step_by(2)
                .collect();
            self.halvings += 1;
        }
    }
}

/// Up to 200,000 of the experiment's users under the plan's first metric. `named` attributes are always among the dimensions.
///
/// # Errors
/// The query was cancelled.
pub fn sample(source: &Source, plan: &Plan, named: &[String]) -> Result<Sample> {
    let job = passes::run_one(source, Job::new(plan, Purpose::Sample))?;
    let sampler = job
        .figures
        .into_iter()
        .next()
        .and_then(|figures| figures.sampler);

    let Sampler {
        mut users,
        halvings,
        ..
    } = sampler.unwrap_or_default();
    users.sort_by_key(|(unit, ..)| unit.time_ms);
    let objects: Vec<Box<[u8]>> = users
        .iter_mut()
        .map(|(_, object, _)| std::mem::take(object))
        .collect();

    let (dimensions, values) = categories(&objects, named);
    let user = |((unit, _, [outcome, denominator]), values): (Kept, _)| SampledUser {
        hash: unit.key.cast_unsigned(),
        arm: unit.arm,
        cohort: job
            .grouping
            .groups()
            .get(usize::from(unit.group))
            .map_or(0, |group| group.cohort as usize),
        values,
        outcome,
        denominator,
    };

    let is_ratio = plan
        .metrics
        .first()
        .is_some_and(|metric| metric.outcomes() == 2);

    Ok(Sample {
        dimensions,
        users: users.into_iter().zip(values).map(user).collect(),
        is_ratio,
        halvings,
    })
}
