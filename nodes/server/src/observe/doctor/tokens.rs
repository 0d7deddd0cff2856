//! Warns before a token that is in use expires.

use featureops_proto::internal::units::DAY_MS;
use featureops_proto::unix_ms;
use featureops_proto::v1::Token;
use featureops_proto::v1::token::Role;
use featureops_serving::host::Host;
use featureops_text::format::key_of;

use super::certificates::{DAYS_MIN, ends_text};
use super::{Finding, some_of};

/// Covers a weekly job.
const RECENT_USE_MS: i64 = 8 * DAY_MS;
/// A person's or a job's token with a shorter life is meant to end.
const LONG_LIFE_MS: i64 = 29 * DAY_MS;

/// The names of the tokens in use that expire, each after its time. The earliest is first.
pub fn expiring(host: &Host) -> Vec<(i64, String)> {
    let tokens: Vec<Token> = match featureops_core::mirror::rules(host) {
        Some(rules) => rules
            .callers
            .iter()
            .filter_map(|caller| caller.token.clone())
            .collect(),
        None => host.replica.read(|state| state.tokens("", usize::MAX)),
    };

    let has_peers = host.replica.health().members.len() > 1;
    let now_ms = host.log_time_ms();
    let in_use = tokens.iter().filter_map(|token| {
        let end_ms = unix_ms(token.expire_time.as_ref()?);
        let is_long_lived = token
            .create_time
            .is_some_and(|time| end_ms - unix_ms(&time) >= LONG_LIFE_MS);
        let serves_flags = token.roles().any(|role| {
            matches!(
                role,
                Role::Evaluate | Role::Track | Role::Browser | Role::Relay
            )
        });

        // A relay knows only its own callers.
        let recorded = host
            .replica
            .read(|state| state.token_uses(key_of(&token.name)));
        let last_use_ms = recorded
            .last_use_ms
            .max(host.access.last_use_ms(&token.key_id));
        let is_used = now_ms - last_use_ms < RECENT_USE_MS;

        let may_be_used = has_peers && is_long_lived && !token.expired;
        (may_be_used || (is_used && (serves_flags || is_long_lived)))
            .then(|| (end_ms, key_of(&token.name).to_owned()))
    });

    let mut found = Vec::from_iter(in_use);
    found.sort();
    found
}

pub(super) fn finding(host: &Host) -> Option<Finding> {
    let soon = expiring(host).into_iter().filter_map(|(end_ms, name)| {
        let (days, text) = ends_text(end_ms, host.log_time_ms());
        (days < DAYS_MIN).then(|| format!("{name} {text}"))
    });
    let detail = format!("none in use expires within {DAYS_MIN} days");
    let remedy = "run featureops token rotate NAME --expires +90d, and give the new secret to those who use the token";
    host.access
        .has_tokens()
        .then(|| Finding::advice("tokens", some_of(soon), detail, remedy))
}
