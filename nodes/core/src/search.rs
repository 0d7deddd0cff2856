//! Finds flags by words. It reads every flag of an environment under the state's lock, so it lives in an optimized crate.

use featureops_evaluation::lint;
use featureops_proto::log::FlagRecord;
use featureops_proto::v1::flag_status::Kind;
use featureops_proto::v1::list_flag_matches_request::Filter;
use featureops_state::State;

/// The keys, in order, of the flags that start with `prefix`, pass `filter` and contain all of the lowercase `words`.
#[must_use]
pub fn flag_keys<'a>(
    state: &'a State,
    environment: &'a str,
    prefix: &str,
    filter: Filter,
    words: &[&str],
) -> Vec<&'a str> {
    let flags = state.environment_flags(environment);
    let found =
        flags.filter(|record| record.flag.starts_with(prefix) && matches(record, filter, words));
    found.map(|record| record.flag.as_str()).collect()
}

fn matches(record: &FlagRecord, filter: Filter, words: &[&str]) -> bool {
    let Some(flag) = &record.definition else {
        return false;
    };
    let passes = match filter {
        Filter::Unspecified | Filter::Archived => true,
        Filter::InExperiment => record.experiment != 0,
        Filter::RollingOut => record
            .rollout
            .as_ref()
            .is_some_and(|rollout| rollout.end_time.is_none()),
        Filter::Tripped => record.trip.is_some(),
        Filter::Disabled => flag.disabled,
        Filter::Off => {
            flag.disabled || record.experiment == 0 && lint::status(flag, 0).kind() == Kind::Off
        }
    };

    let texts = || {
        [
            &record.flag,
            &flag.display_name,
            &flag.description,
            &flag.owner,
        ]
        .into_iter()
        .chain(&flag.tags)
    };

    passes
        && record.archived == (filter == Filter::Archived)
        && words
            .iter()
            .all(|word| texts().any(|text| text.to_lowercase().contains(*word)))
}
