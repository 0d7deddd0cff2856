//! Roles that each carry their own scope, of environments and teams, and what a change of them widens.

use std::fmt;
use std::str::FromStr;

use super::token::{LOCAL_ROLES, parse_role, with_roles};
use crate::v1::token::Role;
use crate::v1::{EnvironmentRole, Token};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Teams {
    /// All of them, unless the role `member` is given too.
    Unstated,
    Own,
    All,
}

/// As `edit`, `edit@staging`, `edit/teams` or `operate@production/all`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScopedRole {
    pub role: Role,
    pub environment: Option<String>,
    pub teams: Teams,
}

impl From<Role> for ScopedRole {
    fn from(role: Role) -> Self {
        Self {
            role,
            environment: None,
            teams: Teams::Unstated,
        }
    }
}

impl FromStr for ScopedRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (start, teams) = match text.trim().split_once('/') {
            None => (text, Teams::Unstated),
            Some((start, "teams")) => (start, Teams::Own),
            Some((start, "all")) => (start, Teams::All),
            Some(_) => {
                return Err(format!(
                    "'{text}': a role can end in /teams for its holder's teams, or in /all"
                ));
            }
        };

        let (role, environment) = parse_role(start)?;
        if teams != Teams::Unstated && !LOCAL_ROLES.contains(&role) {
            return Err(format!(
                "'{text}': only edit, approve and operate can name teams"
            ));
        }

        Ok(Self {
            role,
            environment,
            teams,
        })
    }
}

impl fmt::Display for ScopedRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.role.as_str_name().to_ascii_lowercase())?;
        if let Some(environment) = &self.environment {
            write!(f, "@{environment}")?;
        }
        f.write_str(match self.teams {
            Teams::Unstated => "",
            Teams::Own => "/teams",
            Teams::All => "/all",
        })
    }
}

/// Whether a token's roles apply only to its holder's teams, apart from `all_teams_roles` and `admin`.
#[must_use]
pub fn is_limited(token: &Token) -> bool {
    token.limited_to_teams || token.roles().any(|role| role == Role::Member)
}

/// Whether a member's role applies to every team in an environment.
#[must_use]
pub fn reaches_all_teams(
    all_teams_roles: &[EnvironmentRole],
    role: Role,
    environment: &str,
) -> bool {
    all_teams_roles
        .iter()
        .any(|held| held.role() == role && ["", environment].contains(&held.environment.as_str()))
}

/// A token with these roles. Those without an environment apply in `environments`, or everywhere if that is empty.
///
/// # Errors
/// A role without an environment would then reach more than it was given.
pub fn token_with(roles: &[ScopedRole], environments: &[String]) -> Result<Token, String> {
    let placed = roles
        .iter()
        .map(|given| (given.role, given.environment.clone()));
    let mut token = with_roles(&Vec::from_iter(placed), environments)?;
    let limits_unstated = roles.iter().any(|given| given.role == Role::Member);
    if limits_unstated || roles.iter().any(|given| given.teams == Teams::Own) {
        token.limited_to_teams = !limits_unstated;
        for given in roles
            .iter()
            .filter(|given| LOCAL_ROLES.contains(&given.role))
        {
            let stored = EnvironmentRole {
                environment: given.environment.clone().unwrap_or_default(),
                role: given.role.into(),
            };

            let is_unlimited =
                given.teams == Teams::All || (given.teams == Teams::Unstated && !limits_unstated);
            if is_unlimited && !token.all_teams_roles.contains(&stored) {
                token.all_teams_roles.push(stored);
            }
        }
    }

    Ok(token)
}

/// A token's roles. A member's each state their teams, so that none is widened when another is left out.
#[must_use]
pub fn roles_of(token: &Token) -> Vec<ScopedRole> {
    let is_member = is_limited(token);
    let local = token
        .environment_roles
        .iter()
        .map(|held| (held.role(), Some(held.environment.clone())));

    let mut roles = Vec::new();
    for (role, environment) in token.roles().map(|role| (role, None)).chain(local) {
        let teams = if !is_member || !LOCAL_ROLES.contains(&role) {
            Teams::Unstated
        } else if reaches_all_teams(
            &token.all_teams_roles,
            role,
            environment.as_deref().unwrap_or_default(),
        ) {
            Teams::All
        } else {
            Teams::Own
        };

        let scoped = ScopedRole {
            role,
            environment,
            teams,
        };

        if !roles.contains(&scoped) {
            roles.push(scoped);
        }
    }

    roles
}

/// A role that names no teams, as a token that is limited to its teams gets it.
fn within_limit(token: &Token, new: &ScopedRole) -> ScopedRole {
    let keeps_limit =
        is_limited(token) && new.teams == Teams::Unstated && LOCAL_ROLES.contains(&new.role);
    ScopedRole {
        teams: if keeps_limit { Teams::Own } else { new.teams },
        ..new.clone()
    }
}

/// The roles that replace a token's. If it stays limited to its teams, a role that names none reaches no more than it did.
/// A node could not refuse that widening, because the stored token does not tell `edit` from `edit/all`.
#[must_use]
pub fn replacing(token: &Token, given: &[ScopedRole]) -> Vec<ScopedRole> {
    let stays_limited = given.iter().any(|new| new.teams == Teams::Own);
    let kept = |new: &ScopedRole| {
        let environment = new.environment.as_deref().unwrap_or_default();
        if !stays_limited || reaches_all_teams(&token.all_teams_roles, new.role, environment) {
            return new.clone();
        }
        within_limit(token, new)
    };
    given.iter().map(kept).collect()
}

/// Adds and removes roles. The token keeps its environments, and a member's new role is limited to their teams unless it says otherwise.
///
/// # Errors
/// The token lacks a removed role, would have none left, or cannot hold an added one.
pub fn changed(
    token: &Token,
    added: &[ScopedRole],
    removed: &[ScopedRole],
) -> Result<Token, String> {
    let mut roles = roles_of(token);
    for gone in removed {
        let is_meant = |held: &ScopedRole| {
            held.role == gone.role
                && (gone.environment.is_none() || held.environment == gone.environment)
        };

        if !roles.iter().any(is_meant) {
            return Err(format!(
                "the token has no role {gone}; it has {}",
                listed(&roles_of(token))
            ));
        }

        roles.retain(|held| !is_meant(held));
    }

    roles.retain(|held| {
        !added.iter().any(|new| {
            new.teams != Teams::Unstated
                && (new.role, &new.environment) == (held.role, &held.environment)
        })
    });

    for new in added {
        if let Some(outside) = new
            .environment
            .as_ref()
            .filter(|name| !token.environments.is_empty() && !token.environments.contains(name))
        {
            return Err(format!(
                "the token does not reach {outside}; replace its roles with --role, and name each one's environment"
            ));
        }

        roles.push(within_limit(token, new));
    }

    if roles.is_empty() {
        return Err("that would leave the token without a role; revoke it instead".to_owned());
    }
    let mut changed = token_with(&roles, &token.environments)?;

    // An agent edits without the role `edit`, so no role of its own states the limit.
    if is_limited(token) && !is_limited(&changed) && changed.roles().any(|role| role == Role::Agent)
    {
        roles.push(ScopedRole {
            teams: Teams::Own,
            ..Role::Edit.into()
        });

        changed = token_with(&roles, &token.environments)?;
    }

    Ok(changed)
}

#[must_use]
pub fn listed(roles: &[ScopedRole]) -> String {
    Vec::from_iter(roles.iter().map(ScopedRole::to_string)).join(", ")
}

/// Each role that a token has or implies, once for each of its environments.
fn rights(token: &Token) -> Vec<ScopedRole> {
    let is_member = is_limited(token);
    let mut rights = Vec::new();
    for held in roles_of(token) {
        let (implied, teams): (&[Role], _) = match held.role {
            Role::Admin => (&LOCAL_ROLES, Teams::All),
            Role::Agent if is_member => (&[Role::Edit], Teams::Own),
            Role::Agent => (&[Role::Edit], Teams::All),
            _ => (&[], held.teams),
        };

        let environments = match held.environment {
            None if !token.environments.is_empty() => {
                token.environments.iter().cloned().map(Some).collect()
            }
            environment => vec![environment],
        };

        for role in implied.iter().copied().chain([held.role]) {
            rights.extend(environments.iter().cloned().map(|environment| ScopedRole {
                role,
                environment,
                teams,
            }));
        }
    }

    rights
}

/// How a change of roles widens a token's scope.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Widening {
    /// As "edit in every environment, for every team".
    pub reach: String,
    /// It only adds environments and teams that the new roles name. Otherwise it drops a limit.
    pub is_named: bool,
}

/// The rights whose scope a new one is measured by: those of its role, or else those that change things, or else all.
fn comparable<'a>(held: &'a [ScopedRole], new: &ScopedRole) -> Vec<&'a ScopedRole> {
    let mut found: Vec<&ScopedRole> = held.iter().filter(|old| old.role == new.role).collect();
    if found.is_empty() && LOCAL_ROLES.contains(&new.role) {
        found.extend(held.iter().filter(|old| LOCAL_ROLES.contains(&old.role)));
    }
    if found.is_empty() {
        found.extend(held);
    }
    found
}

/// The environments and teams that a token reaches only after a change of its roles. `None` if there are none.
#[must_use]
pub fn widening(before: &Token, after: &Token) -> Option<Widening> {
    let held = rights(before);
    let mut parts = Vec::new();
    let mut is_named = true;
    for new in rights(after) {
        let mut there = comparable(&held, &new);
        there.retain(|old| old.environment.is_none() || old.environment == new.environment);

        let leaves_teams =
            is_limited(before) && LOCAL_ROLES.contains(&new.role) && new.teams != Teams::Own;
        let had_all_teams = there
            .iter()
            .any(|old| old.role == new.role && old.teams != Teams::Own);
        let gains_teams = leaves_teams && !had_all_teams;
        if !there.is_empty() && !gains_teams {
            continue;
        }

        let drops_environments = there.is_empty() && new.environment.is_none();
        let drops_teams = gains_teams && !is_limited(after);
        if drops_environments || drops_teams {
            is_named = false;
        }
        parts.push(format!(
            "{} in {}{}",
            ScopedRole::from(new.role),
            new.environment.as_deref().unwrap_or("every environment"),
            if leaves_teams { ", for every team" } else { "" }
        ));
    }

    (!parts.is_empty()).then(|| Widening {
        reach: parts.join("; "),
        is_named,
    })
}
