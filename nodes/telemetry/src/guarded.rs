//! Writes a point to the totals, and to the series that guardrails have reserved.

use std::sync::Arc;

use featureops_state::guards::series::{self, BLOCKS, BY_USER, OTHER, RANGES, SPLIT, SUMS};
use featureops_state::guards::watches::{Need, Watch};
use featureops_state::store::AggregateKind;
use featureops_state::telemetry::ALL_TRAFFIC;

use crate::buffer::Buffer;
use crate::session::Dropped;
use crate::{Bucket, Measurement, Value};

/// The aggregates that guardrails read.
pub const GUARDED_KINDS: [&AggregateKind; 4] = [&SUMS, &BY_USER, &BLOCKS, &RANGES];
/// A sender's bucket that is wider than this keeps its own bounds.
const NARROW: f64 = 1.2;

/// A flag and the variant that it served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tag {
    pub flag: String,
    pub variant: String,
    /// A split chose the variant.
    pub is_split: bool,
}

/// One metric that a point gives.
pub struct Part<'a> {
    pub metric: String,
    /// `None` if its name has no room in the totals.
    pub value: Option<Value<'a>>,
    /// The watches whose filters it passes, with its value for each.
    pub watched: Vec<(Arc<Watch>, Value<'a>)>,
}

/// A point, without its variants.
pub struct Point<'a> {
    pub time_ms: i64,
    pub segment: Vec<(String, String)>,
    pub parts: Vec<Part<'a>>,
    /// For a log line: its template, and whether it is an error.
    pub log: Option<(String, bool)>,
}

/// Keeps a bound of up to two digits, and widens others to the next half power of two. Bounds that a sender's smallest or
/// largest value narrowed would otherwise each make a series of their own.
fn outward(bound: f64, is_upper: bool) -> f64 {
    if bound <= 0.0 || format!("{bound:.1e}").parse() == Ok(bound) {
        return bound.max(0.0);
    }
    let below = bound.to_bits() >> 51;
    f64::from_bits((below + u64::from(is_upper && below << 51 != bound.to_bits())) << 51)
}

fn by_user(user: u64, n: f64, sum: f64) -> Vec<f64> {
    let mut values = vec![0.0; BY_USER.columns.len()];
    if let Some((events, groups)) = values.split_first_mut() {
        let groups = groups.as_chunks_mut::<2>().0;
        groups.get_mut(user as usize % groups.len()).into_iter().for_each(|group| *group = [n, sum]);
        *events = n;
    }
    values
}

impl Buffer {
    fn add_histogram(&mut self, labels: [&str; 5], time_ms: i64, value: Value<'_>) -> bool {
        let (mut has_room, mut narrow) = (true, Vec::new());
        let mut add = |kind, more: &[&str], values: &[f64]| {
            has_room &= self.add(kind, &[&labels, more].concat(), time_ms, values)
        };
        let value = match value {
            Value::Histogram { n, sum, buckets } => {
                for &Bucket { lower, upper, count } in buckets {
                    if upper <= NARROW * lower || upper <= 0.0 {
                        narrow.push(Bucket { lower, upper, count });
                    } else {
                        add(
                            &RANGES,
                            &[
                                &format!("{:e}", outward(lower, false)),
                                &format!("{:e}", outward(upper, true)),
                            ],
                            &[count],
                        );
                    }
                }
                Value::Histogram { n, sum, buckets: &narrow }
            }
            value => value,
        };
        for (block, counts) in value.blocks() {
            add(&BLOCKS, &[&block.to_string()], &counts);
        }
        has_room
    }

    fn add_guarded(
        &mut self,
        labels: [&str; 5],
        time_ms: i64,
        value: Value<'_>,
        user: Option<u64>,
        need: &Need,
    ) -> bool {
        let ([n, sum, _], [environment, flag, _, variant, class]) = (value.sums(), labels);
        let mut has_room = self.add(&SUMS, &labels, time_ms, &value.sums());
        if let Some(user) = user.filter(|_| n > 0.0) {
            has_room &= self.add(&BY_USER, &labels, time_ms, &by_user(user, n, sum));
            for tail in &need.tails {
                let values = by_user(user, n, if tail.contains(sum / n) { n } else { 0.0 });
                has_room &=
                    self.add(&BY_USER, &[environment, flag, &tail.series, variant, class], time_ms, &values);
            }
        }
        (!need.histogram || self.add_histogram(labels, time_ms, value)) && has_room
    }

    /// Adds a point to these variants. `is_new`: it is also added to the totals over all traffic.
    pub fn write(
        &mut self,
        environment: &str,
        point: &Point<'_>,
        tags: &[Tag],
        user: Option<u64>,
        is_new: bool,
    ) -> Result<(), Dropped> {
        let mut variants: Vec<(&str, &str)> =
            tags.iter().map(|tag| (tag.flag.as_str(), tag.variant.as_str())).collect();
        variants.extend(is_new.then_some((ALL_TRAFFIC, ALL_TRAFFIC)));
        let segment: Vec<(&str, &str)> =
            point.segment.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let (time_ms, mut result) = (point.time_ms, Ok(()));
        if let Some((template, is_error)) = &point.log {
            self.record_log(environment, &variants, time_ms, template, *is_error);
        }
        for Part { metric, value, watched } in &point.parts {
            if watched.iter().any(|(_, value)| !value.is_valid()) {
                return Err(Dropped::Invalid);
            }
            if let Some(value) = *value {
                let added = self.record_for(
                    environment,
                    &Measurement { metric, time_ms, variants: &variants, segment: &segment, value },
                );
                result = result.and(added);
            }
            for (watch, value) in watched {
                let (name, all) = (series::name(&watch.rule, metric), watch.of_all_traffic());
                let own = tags.iter().filter_map(|tag| {
                    Some((
                        tag.flag.as_str(),
                        tag.variant.as_str(),
                        if tag.is_split { SPLIT } else { OTHER },
                        watch.flags.get(&tag.flag)?,
                    ))
                });
                for (flag, variant, class, need) in
                    own.chain(is_new.then_some((ALL_TRAFFIC, ALL_TRAFFIC, OTHER, &all)))
                {
                    if !self.add_guarded(
                        [environment, flag, &name, variant, class],
                        time_ms,
                        *value,
                        user,
                        need,
                    ) {
                        result = Err(Dropped::OverLimit);
                    }
                }
            }
        }
        result
    }
}
