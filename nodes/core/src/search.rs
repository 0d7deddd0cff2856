//! Finds flags by words. It reads every flag of an environment under the state's lock, so it lives in an optimized crate.

use featureops_evaluation::lint::Serving;
use featureops_proto::log::FlagRecord;
use featureops_proto::v1::flag_status::Kind;
use featureops_proto::v1::list_flag_matches_request::Filter;
use featureops_state::State;
use featureops_text::title;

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
    let found = flags.filter(|record| {
        record.flag.starts_with(prefix) && has_words(record, words) && passes(state, record, filter)
    });
    found.map(|record| record.flag.as_str()).collect()
}

/// A filter selects the flags that lists show with its label.
fn passes(state: &State, record: &FlagRecord, filter: Filter) -> bool {
    let wanted: &[Kind] = match filter {
        Filter::Unspecified => return !record.archived,
        Filter::Archived => return record.archived,
        Filter::Disabled => {
            return !record.archived && record.definition.iter().any(|flag| flag.disabled);
        }
        Filter::InExperiment => &[Kind::InExperiment],
        Filter::RollingOut => &[Kind::RollingOut],
        Filter::Tripped => &[Kind::RolledBack],
        Filter::Off => &[Kind::Off],
        Filter::PartlyReleased => &[Kind::Share, Kind::Targeted],
    };
    let Some(flag) = state.flag(&record.environment, &record.flag) else {
        return false;
    };

    let now_ms = state.log_time_ms();
    // A flag that serves a value such as 30 is labelled with that, and is off only if someone turned it off.
    let serves_value = || !flag.disabled && title::served(&flag, now_ms).is_some();
    wanted.contains(&Serving::of(&flag, now_ms).status().kind()) && !serves_value()
}

fn has_words(record: &FlagRecord, words: &[&str]) -> bool {
    let Some(flag) = &record.definition else {
        return false;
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

    words
        .iter()
        .all(|word| texts().any(|text| text.to_lowercase().contains(*word)))
}
