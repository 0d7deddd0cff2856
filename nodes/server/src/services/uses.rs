//! Answers from the cluster's record of uses: when a token's secrets were last used, and which applications call.

use std::collections::BTreeMap;

use featureops_core::access::grant::Grant;
use featureops_core::page::Page;
use featureops_core::refusal;
use featureops_proto::internal::units::MINUTE_MS;
use featureops_proto::log::StoredUses;
use featureops_proto::v1::missing_uses::Cause;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{
    Application, ListApplicationsRequest, ListApplicationsResponse, MissingUses, SeenApplication,
    Token,
};
use featureops_proto::{timestamp, timestamp_if_set, unix_ms};
use featureops_serving::host::Host;
use featureops_state::uses::{self, Coverage};
use featureops_text::format::key_of;
use prost_types::Timestamp;
use tonic::Status;
use xxhash_rust::xxh3::xxh3_64;

/// The gaps that one answer names.
const MAX_GAPS: usize = 20;
/// How much of a row's texts decides its place in the list.
const SORTED_BYTES: usize = 100;

pub(super) fn coverage(host: &Host) -> Coverage {
    let health = host.replica.health();
    let nodes: Vec<u64> = health.members.iter().map(|member| member.node).collect();
    host.replica.read(|state| state.use_coverage(&nodes))
}

/// The first gaps, and the number of the others.
fn cut(mut gaps: impl Iterator<Item = MissingUses>) -> (Vec<MissingUses>, u32) {
    let shown = gaps.by_ref().take(MAX_GAPS).collect();
    (shown, gaps.count().try_into().unwrap_or(u32::MAX))
}

/// Adds when each secret was last used, and whose uses may be missing.
pub(super) fn with_uses(host: &Host, coverage: &Coverage, mut token: Token) -> Token {
    let stored = host
        .replica
        .read(|state| state.token_uses(key_of(&token.name)));
    let recorded = stored.uses.unwrap_or_default().secrets;
    // This node's own callers count even if it cannot report them, or if the cluster keeps no record.
    let last_use_ms = |key_id: &str| {
        let recorded_ms = recorded.get(key_id).copied().unwrap_or(0);
        recorded_ms.max(host.access.last_use_ms(key_id))
    };

    let current_ms = last_use_ms(&token.key_id);
    let mut latest_ms = current_ms.max(stored.last_use_ms);
    let mut earliest_ms = current_ms;
    for secret in &mut token.earlier_secrets {
        let use_ms = last_use_ms(&secret.key_id);
        secret.last_use_time = timestamp_if_set(use_ms);
        latest_ms = latest_ms.max(use_ms);
        earliest_ms = earliest_ms.min(use_ms);
    }

    // A gap matters if a use in it would change one of the times, which are to the minute.
    let create_ms = token.create_time.as_ref().map_or(0, unix_ms);
    let settled_ms = create_ms.max(earliest_ms + MINUTE_MS - 1);
    let matters = |gap: &&MissingUses| {
        let is_in_scope = gap.environment.is_empty()
            || token.environments.is_empty()
            || token.environments.contains(&gap.environment);
        is_in_scope && gap.end_time.is_none_or(|end| unix_ms(&end) >= settled_ms)
    };
    let (missing_uses, missing_uses_left_out) = cut(coverage.gaps.iter().filter(matters).cloned());

    Token {
        last_use_time: timestamp_if_set(latest_ms),
        current_secret_use_time: timestamp_if_set(current_ms),
        uses_known_time: timestamp_if_set(coverage.known_ms),
        missing_uses,
        missing_uses_left_out,
        ..token
    }
}

/// What a caller asks for and may see.
struct Audience<'a> {
    grant: Option<&'a Grant>,
    environment: Option<&'a str>,
}

impl Audience<'_> {
    fn sees_tokens(&self) -> bool {
        self.grant
            .is_none_or(|grant| grant.roles().contains(&Role::Admin) && !grant.is_scoped())
    }

    fn sees(&self, environment: &str) -> bool {
        self.environment.is_none_or(|asked| asked == environment)
            && self.grant.is_none_or(|grant| grant.covers(environment))
    }
}

fn keep_later(known: &mut Option<Timestamp>, time_ms: i64) {
    if known.is_none_or(|known| unix_ms(&known) < time_ms) {
        *known = Some(timestamp(time_ms));
    }
}

/// Adds one secret's application to its row. The rows' keys give the order of the list.
fn add_row(
    rows: &mut BTreeMap<String, Application>,
    seen: SeenApplication,
    token: &str,
    has_old_secret: bool,
) {
    let identity = [
        seen.name.as_str(),
        seen.environment.as_str(),
        seen.sdk.as_str(),
        seen.sdk_version.as_str(),
        seen.mode().as_str_name(),
        token,
    ]
    .join("\0");

    // A page token holds the key, and must be short.
    let start = identity
        .char_indices()
        .take_while(|(at, _)| *at < SORTED_BYTES);
    let start: String = start.map(|(_, character)| character).collect();
    let key = format!("{start}\0{:016x}", xxh3_64(identity.as_bytes()));

    let seen_ms = seen.seen_ms;
    let row = rows.entry(key).or_insert(Application {
        name: seen.name,
        sdk: seen.sdk,
        sdk_version: seen.sdk_version,
        mode: seen.mode,
        token: token.to_owned(),
        environment: seen.environment,
        ..Application::default()
    });

    keep_later(&mut row.last_seen_time, seen_ms);
    if has_old_secret {
        keep_later(&mut row.old_secret_time, seen_ms);
    }
}

pub(super) fn list_applications(
    host: &Host,
    grant: Option<&Grant>,
    request: &ListApplicationsRequest,
) -> Result<ListApplicationsResponse, Status> {
    let audience = Audience {
        grant,
        environment: asked_environment(host, grant, &request.parent)?,
    };
    let scope = ["applications", request.parent.as_str()];
    let page = Page::of(request.page_size, &request.page_token, &scope)?;

    // An application that is still connected reappears after a gap, so only those matter that go on.
    let mut gaps = coverage(host).gaps;
    gaps.retain(|gap| {
        gap.end_time.is_none() && (gap.environment.is_empty() || audience.sees(&gap.environment))
    });

    let since_ms = host.log_time_ms() - uses::LISTED_MS;
    let records: Vec<_> = host
        .replica
        .read(|state| state.all_stored::<StoredUses>().collect());

    let mut rows = BTreeMap::new();
    for of_token in records.into_iter().filter_map(|stored| stored.value.uses) {
        let token = host.replica.read(|state| state.token(&of_token.token));
        let token = token.unwrap_or_default();
        let shown_token = if audience.sees_tokens() {
            of_token.token.as_str()
        } else {
            ""
        };

        let is_in_scope =
            token.environments.is_empty() || token.environments.iter().any(|id| audience.sees(id));
        if of_token.dropped_ms > since_ms && is_in_scope {
            gaps.push(MissingUses {
                cause: Cause::Full.into(),
                token: shown_token.to_owned(),
                end_time: Some(timestamp(of_token.dropped_ms)),
                ..MissingUses::default()
            });
        }

        for seen in of_token.applications {
            if seen.seen_ms > since_ms && audience.sees(&seen.environment) {
                let mut earlier = token.earlier_secrets.iter();
                let has_old_secret =
                    audience.sees_tokens() && earlier.any(|secret| secret.key_id == seen.key_id);
                add_row(&mut rows, seen, shown_token, has_old_secret);
            }
        }
    }

    let rest = rows.into_iter().filter(|(key, _)| *key > page.after);
    let (rows, next_page_token) = page.cut_by(
        rest,
        |(key, _)| key.clone(),
        |(_, row)| prost::Message::encoded_len(row),
    );
    let (missing_uses, missing_uses_left_out) = cut(gaps.into_iter());

    Ok(ListApplicationsResponse {
        applications: rows.into_iter().map(|(_, row)| row).collect(),
        next_page_token,
        missing_uses,
        missing_uses_left_out,
        tokens_hidden: !audience.sees_tokens(),
    })
}

/// The environment in `parent`, which must exist and be in the caller's scope. `None` for all.
fn asked_environment<'a>(
    host: &Host,
    grant: Option<&Grant>,
    parent: &'a str,
) -> Result<Option<&'a str>, Status> {
    if parent.is_empty() {
        return Ok(None);
    }
    if let Some(grant) = grant {
        grant.check_environment(parent)?;
    }

    let id = super::parent(parent)?;
    if !featureops_serving::fronts::applications::has_environment(host, id) {
        return Err(refusal::not_found("parent", parent));
    }
    Ok(Some(id))
}
