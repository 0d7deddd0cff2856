//! Keeps rights and pending work from following a token's name to a later token.
//!
//! A team may list a name before its token exists, so a token leaves its teams when it ends. Its pending work stays in
//! view, and is cut off when the name is given again.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::log::{ChangeRecord, Refusal, ScheduleRecord, StoredRecord};
use featureops_proto::timestamp;
use featureops_proto::v1::change_request::State as Phase;
use featureops_proto::v1::{Principal, Team};
use prost::Message as _;

use super::Context;
use crate::State;
use crate::access::teams::{GROUP, by_name};
use crate::state::{Key, key};
use crate::store::{CLUSTER, Resource as _};

impl State {
    /// Ends what a removed token had through teams. An address stays while another token stands for it.
    pub(super) fn leave_teams(&mut self, ctx: &Context, id: &str) {
        if self.is_below_current_level() {
            return;
        }

        for team in self.teams_listing(id) {
            // This passes no validation: a revocation also ends the last required reviewer, and nobody can then approve.
            if let Some(record) = self.team_without(ctx, &team, id) {
                self.insert_record(Team::COLLECTION, record);
            }
        }

        // A creator may choose their flag's team.
        let created: Vec<Key> = self
            .flags
            .iter()
            .filter(|(_, record)| record.creator == id)
            .map(|(flag, _)| flag.clone())
            .collect();
        for flag in &created {
            if let Some(record) = self.flag_mut(flag) {
                record.creator.clear();
            }
        }
    }

    /// Part of the raise: the tokens that ended before it leave their teams. Returns those that a team has lost.
    pub(super) fn drop_former_members(&mut self, ctx: &Context) -> Vec<String> {
        let mut dropped = Vec::new();
        for id in self.ended_tokens() {
            let teams = self.teams_listing(&id);
            self.leave_teams(ctx, &id);
            if self.teams_listing(&id) != teams {
                dropped.push(id);
            }
        }
        dropped
    }

    /// The audit log tells a token that has ended from a name that a team lists in advance.
    fn ended_tokens(&self) -> BTreeSet<String> {
        let mut ended = BTreeSet::new();
        for record in self.audit.records() {
            let Some(id) = record.resource.strip_prefix("tokens/") else {
                continue;
            };

            // An expired token is removed without a record of its own. Single sign-on gives its person the same name again.
            let was_given = !id.starts_with("sso:")
                && (AuditAction::TokenCreate.is_in(record)
                    || AuditAction::TokenInvite.is_in(record));
            if record.refused.is_empty() && (was_given || AuditAction::TokenRevoke.is_in(record)) {
                ended.insert(id.to_owned());
            }
        }

        // Where it has forgotten, any name of a token may be a revoked one. An address may still be waiting for single sign-on.
        let oldest = self.audit.records().next();
        if oldest.is_some_and(|record| record.number > 1) && !self.tokens.is_empty() {
            for team in self.stored_in::<Team>(CLUSTER, "") {
                let names = team.value.members.into_iter().chain(team.value.reviewers);
                ended.extend(names.filter(|name| {
                    !name.contains('@') && !name.starts_with(GROUP) && !name.starts_with("sso:")
                }));
            }
        }

        ended.retain(|id| !self.tokens.contains_key(id));
        ended
    }

    /// A team's next record, without the names that stood only for a removed token. `None` if it has no such name.
    fn team_without(&self, ctx: &Context, team: &str, id: &str) -> Option<StoredRecord> {
        let stored = self.store.get(Team::COLLECTION, &key(CLUSTER, team))?;
        let before = self.stored::<Team>(CLUSTER, team)?.value;
        let stands_for = |name: &str, id: &str| self.is_named(&by_name(id), name);
        let stays = |name: &String| {
            !stands_for(name, id) || self.tokens.keys().any(|other| stands_for(name, other))
        };

        let mut after = before.clone();
        after.members.retain(stays);
        after.reviewers.retain(stays);
        (after != before).then(|| StoredRecord {
            value: after.encode_to_vec(),
            version: stored.version.saturating_add(1),
            position: ctx.position,
            update_ms: ctx.now_ms,
            ..stored.clone()
        })
    }

    /// Call it before a token gets a name that none has. An earlier token of that name may have left work behind.
    pub(super) fn disown_pending_work(&mut self, ctx: &Context, id: &str) -> Result<(), Refusal> {
        if self.is_below_current_level() {
            return Ok(());
        }
        let is_earlier = |who: &Principal| who.verified && who.id == id;

        let schedules: Vec<ScheduleRecord> = self
            .schedules_resting_on(id)
            .filter(|record| record.author.iter().chain(&record.approver).any(is_earlier))
            .cloned()
            .collect();
        for mut record in schedules {
            record.replaced_tokens.push(id.to_owned());
            self.schedules.put(Arc::new(record));
        }

        let changes: Vec<ChangeRecord> = self
            .all_stored::<ChangeRecord>()
            .map(|stored| stored.value)
            .filter(|record| {
                record.request.iter().any(|request| {
                    let mut people = request.author.iter().chain(&request.approvals);
                    request.state() == Phase::Pending && people.any(is_earlier)
                })
            })
            .collect();
        for record in changes {
            let mut request = record.request.clone().unwrap_or_default();
            if request.author.iter().any(is_earlier) {
                request.set_state(Phase::Cancelled);
                request.reviewer = Some(ctx.principal.clone());
                request.review_time = Some(timestamp(ctx.now_ms));
                request.comment =
                    format!("Its author's token has ended, and another token is now named {id}.");
            } else {
                request.approvals.retain(|who| !is_earlier(who));
                request.awaited_teams = self.awaited_teams(&record, &request);
            }
            self.store_change(ctx, record, request, Vec::new())?;
        }
        Ok(())
    }
}
