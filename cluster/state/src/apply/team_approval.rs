//! Who may review a change to a team's flags.
//!
//! A member may request what they may not do: resume the team's flag, or change a segment that other teams use too.
//! Such a request applies once each affected team has approved it.

use std::collections::BTreeSet;

use featureops_proto::log::entry::Command;
use featureops_proto::log::review_change::Verdict;
use featureops_proto::log::{ChangeRecord, Entry, Refusal};
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{ChangeRequest, Principal, Team};
use prost::Message as _;

use super::change::decode;
use super::{Context, not_permitted};
use crate::State;
use crate::access::changes::{INTENT_LEVEL, part};
use crate::replay::levels;
use crate::state::key;

pub(super) fn rests_on_approval(record: &ChangeRecord) -> bool {
    record.steps.iter().any(|step| step.rests_on_approval)
}

impl State {
    /// Refuses a verdict that the teams of a change's flags do not allow this person.
    pub(super) fn check_reviewer(
        &self,
        ctx: &Context,
        environment: &str,
        record: &ChangeRecord,
        verdict: Verdict,
    ) -> Result<(), Refusal> {
        if self.stored_count::<Team>() == 0 && !self.is_limited(&ctx.principal) {
            return Ok(());
        }
        let request = record.request.clone().unwrap_or_default();
        let author = Context {
            principal: request.author.unwrap_or_default(),
            ..ctx.clone()
        };
        let roles: &[Role] = if verdict == Verdict::Cancel {
            &[Role::Edit, Role::Operate]
        } else {
            &[Role::Approve]
        };

        let mut flags = BTreeSet::from_iter(request.flags);
        for step in &record.steps {
            let Some(command) = decode(step, environment)?.command else {
                continue;
            };
            if self.feature_level() < levels::APPROVAL_BY_EFFECT {
                self.check_teams(ctx, &command)?;
                flags.extend(self.concerns_with_imports(ctx, &command).flags);
                continue;
            }

            // The step will apply with its author's rights, and the reviewer needs only the role of the verdict.
            let concerns = self.concerns_with_imports(&author, &command);
            if self.is_limited_as(&ctx.principal, roles, environment) {
                self.check_owns(ctx, &command, &concerns)?;
            }
            flags.extend(concerns.flags);
        }

        if verdict != Verdict::Approve {
            return Ok(());
        }
        flags.iter().try_for_each(|flag| {
            self.check_request_approver(&ctx.principal, &author.principal, environment, flag)
        })
    }

    /// Whether someone lacks the right to a command, but may ask the affected teams for it.
    #[must_use]
    pub fn may_only_request(&self, who: &Principal, command: &Command) -> bool {
        let is_limited = self.is_limited_in(who, command);
        if self.feature_level() < INTENT_LEVEL || (!is_limited && self.is_below_current_level()) {
            return false;
        }

        match command {
            Command::ResumeFlag(resume) => {
                let flag = key(part(&resume.name, 1), part(&resume.name, 3));
                !self.may(who, Role::Operate, &flag) && self.may_ask_own_team(who, &flag)
            }
            Command::SetSegment(_) | Command::UpdateSegmentUnits(_) if is_limited => {
                let teams = self.teams_of(who);
                !teams.is_empty()
                    && self
                        .concerns(command)
                        .flags
                        .iter()
                        .any(|flag| !self.is_owned_by(&teams, flag))
            }
            _ => false,
        }
    }

    /// The teams for whose flags nobody has approved a request. A flag may have begun to use a segment since.
    pub(super) fn awaited_teams(
        &self,
        record: &ChangeRecord,
        request: &ChangeRequest,
    ) -> Vec<String> {
        let commands: Vec<Command> = record
            .steps
            .iter()
            .filter_map(|step| Entry::decode(step.entry.as_slice()).ok()?.command)
            .collect();

        let resumes = commands
            .iter()
            .any(|command| matches!(command, Command::ResumeFlag(_)));
        let author = request.author.clone().unwrap_or_default();
        let speaks_for = |who: &Principal, flag: &str| {
            let id = key(part(&request.name, 1), flag);
            let may_resume =
                || self.may(who, Role::Operate, &id) || self.is_owned_by(&self.teams_of(who), flag);
            self.may(who, Role::Approve, &id)
                && self
                    .check_request_approver(who, &author, &id.0, flag)
                    .is_ok()
                && (!resumes || may_resume())
        };

        let flags = commands
            .iter()
            .flat_map(|command| self.concerns(command).flags)
            .chain(request.flags.clone());

        let open = flags.filter(|flag| !request.approvals.iter().any(|who| speaks_for(who, flag)));
        let teams: BTreeSet<String> = open
            .map(|flag| self.team_after_request(&author, &flag))
            .collect();
        teams.into_iter().collect()
    }

    /// Refuses a reviewer who speaks for none of the affected teams.
    pub(super) fn check_speaks_for_team(
        &self,
        who: &Principal,
        record: &ChangeRecord,
        request: &ChangeRequest,
    ) -> Result<(), Refusal> {
        let awaited_after = |approvals| {
            self.awaited_teams(
                record,
                &ChangeRequest {
                    approvals,
                    ..request.clone()
                },
            )
        };

        let affected = awaited_after(Vec::new());
        if !affected.is_empty() && awaited_after(vec![who.clone()]) == affected {
            return not_permitted(
                "",
                "",
                "only a reviewer of an affected team, or someone who may make this change, can review it",
            );
        }

        Ok(())
    }
}
