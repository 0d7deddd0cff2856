//! Gives flags to a team.

use std::collections::BTreeSet;

use featureops_proto::internal::units::HOUR_MS;
use featureops_proto::log::{AssignTeam, Refusal};
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{Principal, Team};

use super::{Context, Outcome, done, invalid, not_found, not_permitted};
use crate::State;
use crate::replay::levels;
use crate::state::{Key, key};
use crate::store::{CLUSTER, record_name};

const MAX_KEYS: usize = 10_000;
/// How long a creator can move a new flag to another of their teams.
const CHOICE_MS: i64 = HOUR_MS;

pub(super) fn resource_of(c: &AssignTeam) -> String {
    if c.team.is_empty() {
        String::new()
    } else {
        record_name::<Team>(CLUSTER, &c.team)
    }
}

impl State {
    pub(crate) fn assigned_keys(&self, c: &AssignTeam) -> BTreeSet<String> {
        let by_owner = self.flags.values().filter(|record| {
            record.team.is_empty()
                && !c.owner.is_empty()
                && record.definition.iter().any(|flag| flag.owner == c.owner)
        });
        by_owner
            .map(|record| record.flag.clone())
            .chain(c.flags.iter().take(MAX_KEYS).cloned())
            .collect()
    }

    /// Whether someone may still give a flag to this team of theirs, as its creator: it has no team, or has just gone to one of
    /// theirs by default. A key that does not exist yet counts as theirs.
    #[must_use]
    pub fn may_choose_team(&self, who: &Principal, flag: &str, team: &str, now_ms: i64) -> bool {
        let first = self.records_of_key(flag).next();
        if first.is_some_and(|record| record.creator != who.id) {
            return false;
        }
        let teams = self.teams_of(who);

        let is_open = self.feature_level() < levels::APPROVAL_BY_EFFECT
            || self.records_of_key(flag).all(|record| {
                let is_new = now_ms.saturating_sub(record.create_ms) <= CHOICE_MS;
                record.team.is_empty() || (is_new && teams.contains(&record.team))
            });
        is_open && teams.iter().any(|joined| joined == team)
    }

    pub(super) fn assign_team(
        &mut self,
        ctx: &Context,
        c: &AssignTeam,
    ) -> Result<Outcome, Refusal> {
        ctx.require_human("changing a flag's team")?;
        if !c.team.is_empty() && self.stored::<Team>(CLUSTER, &c.team).is_none() {
            return not_found("team", &c.team, "no such team; see 'featureops team list'");
        }
        let keys = self.assigned_keys(c);
        let who = &ctx.principal;
        if keys.is_empty() || c.flags.len() > MAX_KEYS {
            let message = "name 1 to 10,000 flags, or the owner of a flag that has no team";
            return invalid("flags", c.flags.len(), message);
        }

        let is_admin = self.may(who, Role::Admin, &key("", ""));
        let mut records = Vec::<Key>::new();
        let mut changed = 0;
        for flag in &keys {
            // A missing key is judged as if the caller had created it, so that a dry run can come before the flag.
            let is_missing = self.team_of(flag).is_none();
            let present = self.team_after_request(who, flag);
            let is_first_choice = self.may_choose_team(who, flag, &c.team, ctx.now_ms);
            let is_allowed =
                is_admin || is_first_choice || present == c.team || self.reviews_for(who, &present);

            if is_missing && (is_allowed || self.is_below_current_level()) {
                return not_found("flags", flag, "no environment has this flag");
            }
            if !is_allowed {
                let message = if is_missing {
                    "a new flag can go only to a team of its creator; leave out the team, or ask an admin"
                } else {
                    "only an admin or a reviewer of its present team can change this flag's team"
                };
                return not_permitted("flags", flag, message);
            }

            changed += u64::from(present != c.team);
            if is_first_choice || present != c.team {
                records.extend(
                    self.records_of_key(flag)
                        .map(|record| key(&record.environment, flag)),
                );
            }
        }

        for id in &records {
            let Some(record) = self.flag_mut(id) else {
                continue;
            };
            record.team = c.team.clone();
            record.creator = String::new();
        }

        let detail = format!(
            "{changed} of {} flags had another team, or none",
            keys.len()
        );

        Ok(Outcome {
            detail,
            ..done(&resource_of(c), changed, String::new()).into()
        })
    }
}
