//! Finds and orders an environment's flags, with their usage and their status elsewhere.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use featureops_core::access::grant::Grant;
use featureops_core::page::Page;
use featureops_core::usage::read;
use featureops_core::{refusal, search};
use featureops_proto::v1::list_flag_matches_request::Order;
use featureops_proto::v1::list_flag_matches_response::Summary;
use featureops_proto::v1::{FlagUsage, ListFlagMatchesRequest, ListFlagMatchesResponse};
use featureops_state::State;
use featureops_text::format::key_of;
use tonic::Status;

use super::inbox;

const QUERY_WORDS_MAX: usize = 16;
const LABELS_MAX: usize = 200;
const ELSEWHERE_MAX: usize = 20;
const USAGE_DAYS: i64 = 7;

pub fn matches(
    state: &State,
    grant: Option<&Grant>,
    request: &ListFlagMatchesRequest,
) -> Result<ListFlagMatchesResponse, Status> {
    let environment = super::parent(&request.parent)?;
    let prefix = grant.map_or("", Grant::flag_prefix);
    let query = request.query.to_lowercase();
    let order = request.order();
    let words: Vec<&str> = query.split_whitespace().collect();
    if words.len() > QUERY_WORDS_MAX {
        return Err(refusal::invalid(
            "query",
            &query,
            format!("has more than {QUERY_WORDS_MAX} words"),
        ));
    }

    let mut scope = vec![
        "flag matches",
        environment,
        &query,
        request.filter().as_str_name(),
        &request.owner,
        &request.tag,
    ];

    scope.extend((order != Order::Unspecified).then(|| order.as_str_name()));
    scope.extend(request.teams.iter().map(String::as_str));
    let page = Page::of(request.page_size, &request.page_token, &scope)?;

    let mut keys = found(state, environment, prefix, request, &words);
    let evaluations = |key: &str| read::flag_usage(state, environment, key, USAGE_DAYS).evaluations;
    match order {
        Order::Unspecified => {}
        Order::RecentlyChanged => {
            let records = state.environment_flags(environment);
            let times: BTreeMap<&str, i64> = records
                .map(|record| (record.flag.as_str(), record.update_ms))
                .collect();
            keys.sort_by_cached_key(|key| Reverse(times.get(key).copied()));
        }
        Order::MostUsed => keys.sort_by_cached_key(|key| Reverse(evaluations(key))),
        Order::LeastUsed => keys.sort_by_cached_key(|key| evaluations(key)),
    }

    // A token holds the last key of its page or, in another order, the number of flags up to there.
    let start = match order {
        _ if page.after.is_empty() => request.skip as usize,
        Order::Unspecified => keys.partition_point(|key| *key <= page.after.as_str()),
        _ => page.before()? as usize,
    };

    let remaining = keys
        .iter()
        .skip(start)
        .filter_map(|key| state.flag(environment, key));

    let (flags, mut next_page_token) = page.cut(remaining, |flag| key_of(&flag.name).to_owned());
    if order != Order::Unspecified && !next_page_token.is_empty() {
        next_page_token = page.token(&(start + flags.len()).to_string());
    }
    let [owners, tags] = labels(state, environment, prefix);
    let mut response = ListFlagMatchesResponse {
        flags,
        next_page_token,
        total: keys.len() as u64,
        owners,
        tags,
        ..Default::default()
    };

    if request.summaries {
        let visible = inbox::visible(state, grant);
        response.summaries = summaries(
            state,
            environment,
            &visible,
            response.flags.iter().map(|flag| key_of(&flag.name)),
        );

        let here: BTreeSet<&str> = state
            .environment_flags(environment)
            .map(|record| record.flag.as_str())
            .collect();

        let others = visible
            .iter()
            .filter(|id| *id != environment)
            .flat_map(|id| found(state, id, prefix, request, &words));

        let elsewhere: BTreeSet<&str> = others.filter(|key| !here.contains(key)).collect();
        response.elsewhere = elsewhere
            .into_iter()
            .take(ELSEWHERE_MAX)
            .map(str::to_owned)
            .collect();
    }

    Ok(response)
}

/// By key.
fn found<'a>(
    state: &'a State,
    environment: &'a str,
    prefix: &str,
    request: &ListFlagMatchesRequest,
    words: &[&str],
) -> Vec<&'a str> {
    let mut keys = search::flag_keys(state, environment, prefix, request.filter(), words);
    if !(request.owner.is_empty() && request.tag.is_empty() && request.teams.is_empty()) {
        let labelled = state.environment_flags(environment).filter(|record| {
            record.definition.as_ref().is_some_and(|flag| {
                (request.owner.is_empty() || flag.owner == request.owner)
                    && (request.teams.is_empty() || request.teams.contains(&record.team))
                    && (request.tag.is_empty() || flag.tags.contains(&request.tag))
            })
        });

        let labelled: BTreeSet<&str> = labelled.map(|record| record.flag.as_str()).collect();
        keys.retain(|key| labelled.contains(key));
    }

    keys
}

/// The owners and the tags.
fn labels(state: &State, environment: &str, prefix: &str) -> [Vec<String>; 2] {
    let mut owners = BTreeSet::new();
    let mut tags = BTreeSet::new();
    let records = state
        .environment_flags(environment)
        .filter(|record| record.flag.starts_with(prefix));
    for flag in records.filter_map(|record| record.definition.as_ref()) {
        owners.extend(Some(&flag.owner).filter(|owner| !owner.is_empty()));
        tags.extend(&flag.tags);
    }
    [owners, tags].map(|labels| labels.into_iter().take(LABELS_MAX).cloned().collect())
}

fn summaries<'a>(
    state: &State,
    environment: &str,
    visible: &[String],
    keys: impl Iterator<Item = &'a str>,
) -> Vec<Summary> {
    let hidden_clients = read::hidden_clients(state, environment);
    let summary = |key: &str| {
        let row = inbox::row(state, visible, key.to_owned());
        let usage = FlagUsage {
            hidden_clients,
            days: Vec::new(),
            ..read::flag_usage(state, environment, key, USAGE_DAYS)
        };

        Summary {
            statuses: row.statuses,
            served: row.served,
            usage: Some(usage),
        }
    };

    keys.map(summary).collect()
}
