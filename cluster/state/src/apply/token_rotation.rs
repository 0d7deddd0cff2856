//! Gives a token a new secret, while its earlier secrets keep working for an overlap.

use std::sync::Arc;

use featureops_proto::log::{CreateToken, EarlierSecretRecord, Refusal, TokenRecord};
use featureops_proto::v1::Token;
use featureops_proto::v1::token::Role;

use super::token::{checked, id_of};
use super::{Context, Outcome, done, invalid, limit_reached, not_found, wrong_state};
use crate::State;
use crate::access::accounts::close_account;
use crate::access::tokens::{expire_ms, is_whole_admin};
use crate::effect::Effect;

const MAX_OVERLAP_SECONDS: u32 = 90 * 86_400;
const MAX_EARLIER_SECRETS: usize = 3;

impl State {
    pub(super) fn rotate_token(
        &mut self,
        ctx: &Context,
        command: &CreateToken,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        self.check_may_manage(ctx)?;
        self.check_new_secret(command)?;
        let given = command.token.clone().unwrap_or_default();
        let id = id_of(&given.name, "name")?;
        let Some(held) = self.tokens.get(id) else {
            return not_found("name", &given.name, "no such token");
        };

        let before = held.definition.clone().unwrap_or_default();
        if before.single_sign_on || before.roles().any(|role| role == Role::Join) {
            let message =
                "a sign-in session or a join token cannot be rotated; revoke it, and make another";
            return wrong_state("name", &given.name, message);
        }
        if given.expire_time.is_none() && self.is_expired(&before) {
            return wrong_state(
                "name",
                &given.name,
                "has expired; give it a new end with --expires",
            );
        }

        let overlap_seconds = command.overlap_seconds();
        if overlap_seconds > MAX_OVERLAP_SECONDS {
            return invalid(
                "overlap_seconds",
                overlap_seconds,
                "must be at most 90 days",
            );
        }

        let renewed = Token {
            expire_time: given.expire_time.or(before.expire_time),
            ..before.clone()
        };
        let definition = checked(ctx, &renewed)?;
        let overlap_end_ms = [&before, &definition]
            .into_iter()
            .filter_map(expire_ms)
            .fold(ctx.now_ms + i64::from(overlap_seconds) * 1_000, i64::min);

        let earlier_secrets = working_secrets(held, ctx.now_ms, overlap_end_ms);
        if earlier_secrets.len() > MAX_EARLIER_SECRETS {
            let message = format!(
                "{MAX_EARLIER_SECRETS} earlier secrets still work; wait until one ends, or end them all with --overlap 0"
            );
            return limit_reached("name", &given.name, message);
        }

        let mut record = TokenRecord {
            definition: Some(definition),
            secret_hash: command.secret_hash.clone(),
            key_id: command.key_id.clone(),
            earlier_secrets,
            ..held.as_ref().clone()
        };

        // A new end does not bring back the sessions and the link that the old one ended.
        if self.is_expired(&before) {
            close_account(&mut record);
        }

        if !is_whole_admin(&record) && !self.has_other_whole_admin(id) {
            let message = "is the only admin token with no scope and no expiry, and a cluster must keep one; leave out --expires";
            return wrong_state("name", &given.name, message);
        }

        let detail = format!(
            "key {} replaces key {}, with an overlap of {overlap_seconds} seconds",
            record.key_id, held.key_id
        );

        self.tokens.insert(id.to_owned(), Arc::new(record));
        effects.push(Effect::TokensChanged);
        Ok(Outcome {
            done: done(&given.name, 1, String::new()),
            detail,
            touched: Vec::new(),
        })
    }
}

/// The secrets of a token that outlast a rotation. None works beyond the end of its overlap.
fn working_secrets(
    held: &TokenRecord,
    now_ms: i64,
    overlap_end_ms: i64,
) -> Vec<EarlierSecretRecord> {
    let mut secrets = held.earlier_secrets.clone();
    secrets.push(EarlierSecretRecord {
        secret_hash: held.secret_hash.clone(),
        key_id: held.key_id.clone(),
        expire_ms: overlap_end_ms,
    });

    for secret in &mut secrets {
        secret.expire_ms = secret.expire_ms.min(overlap_end_ms);
    }
    secrets.retain(|secret| secret.expire_ms > now_ms);
    secrets
}
