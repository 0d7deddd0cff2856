//! Teams: who belongs to them, which flags they own, and what a member who is limited to them may change.

use featureops_proto::check_id;
use featureops_proto::internal::person;
use featureops_proto::internal::roles::{is_limited, reaches_all_teams};
use featureops_proto::internal::token::{LOCAL_ROLES, adds};
use featureops_proto::log::change_campaign::Change as CampaignStep;
use featureops_proto::log::entry::Command as C;
use featureops_proto::log::{FlagRecord, Refusal};
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{Principal, Team, Token, Webhook, principal};
use sha2::{Digest as _, Sha256};

use crate::State;
use crate::access::changes::part;
use crate::access::concerns::Concerns;
use crate::apply::{Context, described, invalid, not_permitted, wrong_state};
use crate::replay::levels;
use crate::state::{Key, key};
use crate::store::{CLUSTER, Change, Resource};

/// The feature level of teams, comments, and audit records that name their flags.
pub(crate) const LEVEL: u32 = levels::TEAMS;
/// The feature level from which each of a member's roles has its own teams.
pub(crate) const ROLE_SCOPE_LEVEL: u32 = levels::ROLE_SCOPES;
/// Starts a member that stands for a group of the single sign-on.
pub const GROUP: &str = "group:";
const MAX_MEMBERS: usize = 500;
const MAX_MEMBER_BYTES: usize = 256;
/// Of the SHA-256 of an address, in an id from single sign-on.
const FINGERPRINT_BYTES: usize = 16;

/// Whether this is the id of the person with an address, by password or by single sign-on.
fn has_address(id: &str, address: &str) -> bool {
    let address = address.to_ascii_lowercase();
    let fingerprint = || {
        let digest = Sha256::digest(&address);
        hex::encode(Vec::from_iter(digest.into_iter().take(FINGERPRINT_BYTES)))
    };
    let name = id.strip_prefix("sso:").unwrap_or(id);
    name.eq_ignore_ascii_case(&person::id_of(&address))
        || (address.contains(['\'', '+']) && id == person::provider_id(&address, true, fingerprint))
}

/// A token by its name alone, without the groups that it has.
pub(crate) fn by_name(id: &str) -> Principal {
    Principal {
        id: id.to_owned(),
        ..Principal::default()
    }
}

impl Resource for Team {
    const COLLECTION: &'static str = "teams";
    const LEVEL: u32 = LEVEL;
    const MAX_RECORDS: usize = 500;
    const MAX_BYTES: usize = 32 << 10;
    const AUDIT_NAME: &'static str = "team";
    const ESSENTIAL: bool = true;

    fn audited(&self) -> Vec<String> {
        let members = self.members.iter().map(|member| format!("member {member}"));
        let reviewers = self
            .reviewers
            .iter()
            .map(|reviewer| format!("reviewer {reviewer}"));
        let required = self
            .require_reviewer
            .then(|| "one of its reviewers must approve".to_owned());
        members.chain(reviewers).chain(required).collect()
    }

    fn validate(change: &Change<'_, Self>) -> Result<(), Refusal> {
        let Some(team) = change.new else {
            if let Some(hook) = change
                .state
                .all_stored::<Webhook>()
                .find(|webhook| webhook.value.team == change.id)
            {
                let message = format!(
                    "it has the webhook {} in {}; delete that first",
                    hook.id, hook.environment
                );

                return wrong_state("name", change.id, message);
            }

            let owned = change
                .state
                .flags
                .values()
                .find(|flag| flag.team == change.id && !flag.archived);

            return owned.map_or(Ok(()), |flag| {
                let message = format!(
                    "it owns flags, such as {}; give them to another team first",
                    flag.flag
                );

                wrong_state("name", change.id, message)
            });
        };

        let everyone = || team.members.iter().chain(&team.reviewers);
        let id_of = |name: &str| {
            if change.state.feature_level() < levels::ONE_PERSON {
                name.replace('@', ":")
            } else {
                person::id_of(name)
            }
        };
        let is_name = |name: &String| {
            name.len() <= MAX_MEMBER_BYTES
                && name
                    .strip_prefix(GROUP)
                    .map_or_else(|| check_id(&id_of(name)).is_ok(), |group| !group.is_empty())
        };

        match everyone().find(|name| !is_name(name)) {
            _ if change.environment != CLUSTER => {
                invalid("team.name", change.id, "must be teams/{team}")
            }
            Some(name) => invalid(
                "team.members",
                name,
                "must be a token's name, an email address, or group:NAME",
            ),
            None if everyone().count() > MAX_MEMBERS => invalid(
                "team.members",
                "",
                "must be at most 500; name a group instead",
            ),
            None if team.require_reviewer && team.reviewers.is_empty() => invalid(
                "team.reviewers",
                "",
                "is empty, so nobody could approve; name a reviewer",
            ),
            None => Ok(()),
        }
    }
}

/// Whether a command holds something of this level.
pub(crate) fn needs_level(command: &C) -> bool {
    match command {
        C::CreateToken(create) => create.token.iter().any(|token| {
            !token.groups.is_empty()
                || token
                    .roles()
                    .any(|role| matches!(role, Role::Member | Role::Backup))
        }),
        C::SubmitChange(submit) => submit
            .record
            .iter()
            .flat_map(|record| &record.request)
            .any(|request| !request.requested_reviewer.is_empty() || request.file.is_some()),
        C::ReviewChange(review) => {
            review.verdict() == featureops_proto::log::review_change::Verdict::Comment
        }
        _ => false,
    }
}

/// The roles of which each allows a command. Empty where that depends on more than its kind.
///
/// The match has no default, so a new command does not compile until it is classified.
fn sufficient_roles(command: &C, resource: &str, feature_level: u32) -> &'static [Role] {
    match command {
        C::ChangeCampaign(_) | C::DiscardExperiment(_) | C::SetLayerShare(_)
            if feature_level < levels::APPROVAL_BY_EFFECT =>
        {
            &[]
        }
        C::ChangeCampaign(change) if !change.ideas.is_empty() => &[Role::Edit],
        C::ChangeCampaign(change) => match &change.change {
            Some(CampaignStep::Create(_)) => &[Role::Edit],
            Some(CampaignStep::Pause(_) | CampaignStep::Resume(_) | CampaignStep::Stop(_)) => {
                &[Role::Edit, Role::Operate]
            }
            Some(CampaignStep::Review(_)) => &[Role::Approve],
            Some(
                CampaignStep::Propose(_) | CampaignStep::StartRound(_) | CampaignStep::EndRound(_),
            )
            | None => &[],
        },
        C::TripFlag(_)
        | C::ResumeFlag(_)
        | C::SetOversight(_)
        | C::SetFlagAutonomy(_)
        | C::EraseUnit(_) => &[Role::Operate],
        C::ChangeRollout(_) => &[Role::Edit, Role::Operate],
        C::ResolveDecision(_) => &[Role::Approve],
        C::SetFlag(_)
        | C::ArchiveFlag(_)
        | C::RevertFlag(_)
        | C::ImportFlags(_)
        | C::SetEnvironment(_)
        | C::SetSegment(_)
        | C::DeleteSegment(_)
        | C::UpdateSegmentUnits(_)
        | C::SetMetric(_)
        | C::CreateExperiment(_)
        | C::UpdateExperiment(_)
        | C::DiscardExperiment(_)
        | C::SetLayerShare(_)
        | C::StartExperiment(_)
        | C::PauseExperiment(_)
        | C::StopExperiment(_)
        | C::SetAllocation(_)
        | C::ChangeAddedMetrics(_)
        | C::CloseEnrollment(_)
        | C::StartRollout(_)
        | C::SetLayer(_)
        | C::DeleteLayer(_)
        | C::SetHoldout(_)
        | C::DeleteHoldout(_)
        | C::CreateSchedule(_)
        | C::CancelSchedule(_) => &[Role::Edit],
        C::PutRecord(_) | C::DeleteRecord(_) => match part(resource, 2) {
            "guards" | "guard-settings" | "incidents" | "incident-events" | "webhooks"
            | "webhook-events" | "samples" => &[Role::Operate],
            "experiment-guards" | "cleanups" | "scans" | "memory-imports" | "applied-files"
            | "conclusions" | "waiting-edits" => &[Role::Edit],
            _ => &[],
        },
        // These have checks of their own, or are an admin's or a node's.
        C::SubmitChange(_)
        | C::ReviewChange(_)
        | C::AssignTeam(_)
        | C::DeleteEnvironment(_)
        | C::SubmitDecision(_)
        | C::ExecuteSchedule(_)
        | C::Initialize(_)
        | C::Tick(_)
        | C::Ingest(_)
        | C::IngestStream(_)
        | C::AddAggregates(_)
        | C::PutBlobChunk(_)
        | C::ConfirmTime(_)
        | C::RotateReceiptKey(_)
        | C::SetBudgets(_)
        | C::AssignOwners(_)
        | C::CreateToken(_)
        | C::RevokeToken(_)
        | C::RevokeLastToken(_)
        | C::ChangeAccount(_)
        | C::NoteRefusal(_)
        | C::NoteMembers(_)
        | C::NoteBackup(_)
        | C::NoteLiveness(_)
        | C::RaiseLevel(_) => &[],
    }
}

impl State {
    pub(super) fn token_of(&self, who: &Principal) -> Option<&Token> {
        if !who.verified {
            return None;
        }
        self.tokens.get(&who.id)?.definition.as_ref()
    }

    /// Whether a name in a team stands for someone. Nothing else decides who is a member or a reviewer.
    ///
    /// An address stands for its person's tokens, by password or by single sign-on. A token's name stands for that token alone,
    /// because a name such as `ci:deploy.eu` need not be anyone's address.
    #[must_use]
    pub fn is_named(&self, who: &Principal, name: &str) -> bool {
        if let Some(group) = name.strip_prefix(GROUP) {
            let mut groups = self
                .token_of(who)
                .into_iter()
                .flat_map(|token| &token.groups);
            return groups.any(|token_group| token_group == group);
        }
        if name.contains('@') {
            return has_address(&who.id, name);
        }
        name == who.id
    }

    /// The ids of someone's teams, in order.
    #[must_use]
    pub fn teams_of(&self, who: &Principal) -> Vec<String> {
        let has = |team: &Team| {
            team.members
                .iter()
                .chain(&team.reviewers)
                .any(|name| self.is_named(who, name))
        };
        self.stored_in::<Team>(CLUSTER, "")
            .filter(|stored_team| has(&stored_team.value))
            .map(|stored_team| stored_team.id)
            .collect()
    }

    /// The ids of the teams that list a token itself, and not only one of its groups.
    #[must_use]
    pub fn teams_listing(&self, id: &str) -> Vec<String> {
        self.teams_of(&by_name(id))
    }

    /// Whether someone may ask a flag's team for what they may not do alone, because they are in that team.
    pub(crate) fn may_ask_own_team(&self, who: &Principal, flag: &Key) -> bool {
        if self.is_below_current_level() {
            return self.may(who, Role::Member, flag);
        }

        let takes_part = self.may(who, Role::Edit, flag)
            || self.may(who, Role::Member, flag)
            || self.may_request(who, flag);
        takes_part && self.is_owned_by(&self.teams_of(who), &flag.1)
    }

    pub(crate) fn reviews_for(&self, who: &Principal, team: &str) -> bool {
        self.stored::<Team>(CLUSTER, team)
            .is_some_and(|stored_team| {
                stored_team
                    .value
                    .reviewers
                    .iter()
                    .any(|name| self.is_named(who, name))
            })
    }

    /// Refuses an approval that the flag's team reserves for its reviewers.
    pub(crate) fn check_team_reviewer(&self, who: &Principal, flag: &str) -> Result<(), Refusal> {
        self.check_reviewer_of(who, self.team_of(flag).unwrap_or_default(), flag)
    }

    fn check_reviewer_of(&self, who: &Principal, team: &str, flag: &str) -> Result<(), Refusal> {
        if self
            .stored::<Team>(CLUSTER, team)
            .is_some_and(|stored_team| stored_team.value.require_reviewer)
            && !self.reviews_for(who, team)
        {
            let message =
                format!("only a reviewer of the team {team} can approve a change to {flag}");
            return not_permitted("", "", message);
        }
        Ok(())
    }

    /// The team that owns a flag once this author's request has applied. Empty if there is none.
    #[must_use]
    pub fn team_after_request(&self, author: &Principal, flag: &str) -> String {
        match self.team_of(flag) {
            Some(team) => team.to_owned(),
            None if self.feature_level() < levels::APPROVAL_BY_EFFECT => String::new(),
            None => self.team_of_new_key(author),
        }
    }

    /// As [`Self::check_team_reviewer`], for a request. A flag that it creates already counts as its future team's.
    pub(crate) fn check_request_approver(
        &self,
        who: &Principal,
        author: &Principal,
        environment: &str,
        flag: &str,
    ) -> Result<(), Refusal> {
        let team = self.team_after_request(author, flag);
        if self.team_of(flag).is_none()
            && !team.is_empty()
            && self.is_limited_as(who, &[Role::Approve], environment)
            && !self.teams_of(who).contains(&team)
        {
            let message = format!(
                "this creates the flag {flag} for the team {team}, and you approve only your own teams' flags; ask that team"
            );
            return not_permitted("", "", message);
        }
        self.check_reviewer_of(who, &team, flag)
    }

    /// Whether someone besides the author has a token that may approve a change to all of these flags.
    #[must_use]
    pub fn has_approver(&self, author: &Principal, environment: &str, flags: &[&String]) -> bool {
        let may_approve = |who: Principal| {
            flags.iter().all(|flag| {
                self.may(&who, Role::Approve, &key(environment, flag))
                    && self
                        .check_request_approver(&who, author, environment, flag)
                        .is_ok()
            })
        };
        let others = self.tokens.keys().filter(|id| **id != author.id);
        let holder = |id: &String| Principal {
            kind: principal::Kind::Human.into(),
            id: id.clone(),
            verified: true,
        };
        let mut others = others
            .map(holder)
            .filter(|who| !self.is_same_person(author, who));
        self.tokens.is_empty() || others.any(may_approve)
    }

    /// A key's record in each environment that has it.
    pub(crate) fn records_of_key<'s>(&'s self, flag: &str) -> impl Iterator<Item = &'s FlagRecord> {
        let next = |after: String| {
            self.flags
                .range((after, String::new())..)
                .next()
                .map(|(id, _)| id.0.as_str())
        };
        let environments =
            std::iter::successors(next(String::new()), move |last| next(format!("{last}\0")));
        environments.filter_map(move |environment| {
            self.flags.get(&key(environment, flag)).map(AsRef::as_ref)
        })
    }

    /// The team of a key, which is empty if it has none. `None`: no environment has the key.
    #[must_use]
    pub fn team_of(&self, flag: &str) -> Option<&str> {
        self.records_of_key(flag)
            .next()
            .map(|record| record.team.as_str())
    }

    pub(crate) fn is_limited(&self, who: &Principal) -> bool {
        self.token_of(who)
            .is_some_and(|token| is_limited(token) && !token.roles.contains(&Role::Admin.into()))
    }

    /// Whether someone may give a command only about what their teams own.
    pub(crate) fn is_limited_in(&self, who: &Principal, command: &C) -> bool {
        let Some(token) = self.token_of(who) else {
            return false;
        };
        if !self.is_limited(who) {
            return false;
        }
        let (_, resource) = described(command);
        let environment = if part(&resource, 0) == "environments" {
            part(&resource, 1)
        } else {
            ""
        };

        let is_unlimited =
            |role: &Role| reaches_all_teams(&token.all_teams_roles, *role, environment);
        match sufficient_roles(command, &resource, self.feature_level()) {
            [] => {
                let is_held = |role: &Role| {
                    token
                        .roles()
                        .any(|held| held == *role || (held, *role) == (Role::Agent, Role::Edit))
                        || adds(&token.environment_roles, *role, environment)
                };

                !LOCAL_ROLES.iter().any(is_unlimited)
                    || LOCAL_ROLES
                        .iter()
                        .any(|role| is_held(role) && !is_unlimited(role))
            }
            roles => !roles.iter().any(is_unlimited),
        }
    }

    /// Whether someone has none of these roles for other teams' flags.
    pub(crate) fn is_limited_as(&self, who: &Principal, roles: &[Role], environment: &str) -> bool {
        let reaches_others = |token: &Token| {
            roles
                .iter()
                .any(|role| reaches_all_teams(&token.all_teams_roles, *role, environment))
        };
        self.is_limited(who) && !self.token_of(who).is_some_and(reaches_others)
    }

    /// Whether a key is one of these teams', or would become that.
    pub(crate) fn is_owned_by(&self, teams: &[String], flag: &str) -> bool {
        self.team_of(flag).map_or(!teams.is_empty(), |team| {
            teams.iter().any(|listed_team| listed_team == team)
        })
    }

    /// Refuses a limited member's command unless all that it concerns is their teams'.
    pub(crate) fn check_teams(&self, ctx: &Context, command: &C) -> Result<(), Refusal> {
        // The steps of a change are checked when they apply. An assignment and an account have rules of their own.
        let is_checked_later = matches!(
            command,
            C::SubmitChange(_) | C::ReviewChange(_) | C::AssignTeam(_) | C::ChangeAccount(_)
        );

        if is_checked_later || !self.is_limited_in(&ctx.principal, command) {
            return Ok(());
        }
        self.check_owns(ctx, command, &self.concerns_with_imports(ctx, command))
    }

    /// Refuses a caller unless their teams own all that a command concerns.
    pub(crate) fn check_owns(
        &self,
        ctx: &Context,
        command: &C,
        concerns: &Concerns,
    ) -> Result<(), Refusal> {
        let teams = self.teams_of(&ctx.principal);
        let message = match concerns.flags.iter().find(|flag| !self.is_owned_by(&teams, flag)) {
            _ if teams.is_empty() => {
                "you change only what your teams own, and you are in none; ask an admin to add you to one"
                    .to_owned()
            }
            Some(flag) => match self.team_of(flag).unwrap_or_default() {
                "" => format!(
                    "this affects the flag {flag}, which belongs to no team; ask an admin to give it to yours"
                ),
                team if self.may_only_request(&ctx.principal, command) => format!(
                    "this affects the flag {flag}, which belongs to the team {team}; ask that team with 'featureops change submit'"
                ),
                team => {
                    format!("this affects the flag {flag}, which belongs to the team {team}; ask that team")
                }
            },
            None if concerns.is_shared => {
                "this affects every team, and you change only what yours own; ask an admin".to_owned()
            }
            None => return Ok(()),
        };

        not_permitted("", "", message)
    }

    /// The team that gets a key which this person creates. Empty if there is none.
    fn team_of_new_key(&self, creator: &Principal) -> String {
        let mut teams = self.teams_of(creator);

        // Without a team, a limited member could not change their own flag.
        teams.truncate(usize::from(teams.len() == 1 || self.is_limited(creator)));
        teams.concat()
    }

    /// The record of a flag that is new in its environment. A new key goes to its creator's team.
    pub(crate) fn new_flag_record(&self, ctx: &Context, (environment, flag): Key) -> FlagRecord {
        let has_teams = self.stored_count::<Team>() > 0;
        let (team, creator) = match has_teams.then(|| self.records_of_key(&flag).next()) {
            None => Default::default(),
            Some(Some(other)) => (other.team.clone(), other.creator.clone()),
            Some(None) => (
                self.team_of_new_key(&ctx.principal),
                ctx.principal.id.clone(),
            ),
        };

        FlagRecord {
            environment,
            flag,
            create_ms: ctx.now_ms,
            team,
            creator,
            ..FlagRecord::default()
        }
    }
}
