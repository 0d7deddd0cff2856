//! Reads the replicated usage counts.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use featureops_proto::internal::units::{DAY_MS, HOUR_MS};
use featureops_proto::v1::{DailyUsage, FlagUsage, UnknownKey};
use featureops_proto::{timestamp, timestamp_if_set, unix_ms};
use featureops_state::State;
use featureops_state::learning::{FREQUENT_KEYS, KEYLESS, TRAFFIC, UNKNOWN_KEYS, USAGE};
use featureops_text::internal::pages::MAX_UNKNOWN_KEYS;

use super::{BULK, IN_PROCESS, SINGLE, day_of};

pub const DEFAULT_DAYS: i64 = 30;

/// A flag's usage over the last `days` days, without `hidden_clients`.
pub fn flag_usage(state: &State, environment: &str, flag: &str, days: i64) -> FlagUsage {
    let since_ms = (day_of(state.log_time_ms()) - days + 1) * DAY_MS;
    let mut usage = FlagUsage {
        flag: flag.to_owned(),
        ..FlagUsage::default()
    };

    let mut last_ms = 0;
    let mut by_day = BTreeMap::<i64, BTreeMap<String, u64>>::new();
    for point in state.aggregates(&USAGE, &[environment, flag], 0) {
        let ([_, _, variant], &[count, last]) = (point.labels, point.values) else {
            continue;
        };
        last_ms = last_ms.max(last as i64);
        if point.start_ms >= since_ms {
            usage.evaluations += count as u64;
            *usage.variants.entry(variant.clone()).or_default() += count as u64;
            by_day
                .entry(point.start_ms)
                .or_default()
                .insert(variant.clone(), count as u64);
        }
    }

    let day = |(start_ms, variants)| DailyUsage {
        start_time: Some(timestamp(start_ms)),
        variants,
    };

    FlagUsage {
        last_use_time: timestamp_if_set(last_ms),
        days: by_day.into_iter().map(day).collect(),
        keyless_evaluations: keyless_evaluations(state, environment, flag),
        ..usage
    }
}

/// Evaluations of yesterday and today that had no key to split by.
pub fn keyless_evaluations(state: &State, environment: &str, flag: &str) -> u64 {
    let points = state.aggregates(
        &KEYLESS,
        &[environment, flag],
        (day_of(state.log_time_ms()) - 1) * DAY_MS,
    );
    points
        .iter()
        .filter_map(|point| point.values.first())
        .sum::<f64>() as u64
}

/// Today's and yesterday's reads of a flag that asked for another type.
pub fn wrong_type_reads(state: &State, environment: &str, flag: &str) -> u64 {
    let since_ms = (day_of(state.log_time_ms()) - 1) * DAY_MS;
    let points = state.aggregates(
        &featureops_state::relays::WRONG_TYPES,
        &[environment, flag],
        since_ms,
    );
    points
        .iter()
        .filter_map(|point| point.values.first())
        .sum::<f64>() as u64
}

/// Whether bulk or in-process clients read the environment in the last 30 days.
pub fn hidden_clients(state: &State, environment: &str) -> bool {
    [BULK, IN_PROCESS].iter().any(|kind| {
        !state
            .aggregates(&TRAFFIC, &[environment, kind], 0)
            .is_empty()
    })
}

/// Whether clients have asked for all flags since a time, but none for this flag.
pub fn is_read_only_in_bulk(state: &State, environment: &str, flag: &str, since_ms: i64) -> bool {
    let is_recent = |values: &[f64]| {
        values
            .get(1)
            .is_some_and(|last_ms| *last_ms as i64 >= since_ms)
    };
    state
        .aggregates(&TRAFFIC, &[environment, BULK], 0)
        .iter()
        .any(|point| is_recent(point.values))
        && !state
            .aggregates(&USAGE, &[environment, flag], 0)
            .iter()
            .any(|point| is_recent(point.values))
}

/// The first day from which a missing count means zero.
pub fn tracked_since_day(state: &State) -> i64 {
    let periods = state.aggregate_periods(&USAGE);
    let after_overflow = periods
        .iter()
        .rfind(|(_, dropped)| *dropped > 0)
        .map(|(start_ms, _)| start_ms + DAY_MS);
    day_of(
        after_overflow
            .or(periods.first().map(|period| period.0))
            .unwrap_or(state.log_time_ms()),
    )
}

/// The most requested keys with this prefix that are still undefined or archived.
pub fn unknown_keys(state: &State, environment: &str, prefix: &str) -> Vec<UnknownKey> {
    let mut totals = BTreeMap::<&str, [f64; 2]>::new();
    for point in [&UNKNOWN_KEYS, &FREQUENT_KEYS]
        .map(|kind| state.aggregates(kind, &[environment], 0))
        .concat()
    {
        let Some(key) = point.labels.last().filter(|key| key.starts_with(prefix)) else {
            continue;
        };

        // Requests from before the flag was created say nothing about its use since it was archived.
        let archived_ms = state
            .flag(environment, key)
            .and_then(|flag| flag.update_time)
            .map(|time| unix_ms(&time));

        if archived_ms
            .zip(point.values.get(1))
            .is_none_or(|(since, last)| *last as i64 >= since)
        {
            UNKNOWN_KEYS.merge(totals.entry(key).or_default(), point.values);
        }
    }

    let mut totals: Vec<_> = totals.into_iter().collect();
    totals.sort_by_key(|(_, [requests, _])| Reverse(*requests as u64));
    let keys = totals.into_iter().filter_map(|(key, [requests, last_ms])| {
        let archived = state.flag(environment, key).map(|flag| flag.archived);
        (archived != Some(false)).then(|| UnknownKey {
            key: key.to_owned(),
            requests: requests as u64,
            last_request_time: timestamp_if_set(last_ms as i64),
            archived: archived.is_some(),
        })
    });

    keys.take(MAX_UNKNOWN_KEYS).collect()
}

/// Hours since Monday 00:00 UTC. The Unix epoch was a Thursday.
pub const fn hour_of_week(time_ms: i64) -> u32 {
    (time_ms.div_euclid(HOUR_MS) + 72).rem_euclid(168) as u32
}

/// Last week's requests by hour of the week. Empty until a whole week is on record.
pub fn hourly_traffic(state: &State, environment: &str) -> Vec<u64> {
    let end_ms = TRAFFIC.period_of(state.log_time_ms());
    let week = end_ms - 7 * DAY_MS..end_ms;
    let points = [SINGLE, BULK]
        .map(|kind| state.aggregates(&TRAFFIC, &[environment, kind], 0))
        .concat();
    if points.iter().all(|point| point.start_ms > week.start) {
        return Vec::new();
    }
    let mut hours = vec![0; 168];
    for point in points.iter().filter(|point| week.contains(&point.start_ms)) {
        if let (Some(hour), Some(count)) = (
            hours.get_mut(hour_of_week(point.start_ms) as usize),
            point.values.first(),
        ) {
            *hour += *count as u64;
        }
    }
    hours
}
