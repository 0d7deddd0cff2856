//! Maps a provider's claims to a token name and roles.

use std::collections::BTreeSet;

use featureops_proto::internal::cut::Cut;
use featureops_proto::internal::person;
use featureops_proto::internal::roles::{ScopedRole, Teams};
use featureops_proto::internal::token::LOCAL_ROLES;
use featureops_proto::v1::Team;
use featureops_proto::v1::token::Role;
use serde_json::{Map, Value};

use crate::session::fingerprint;

/// As a token allows.
const GROUPS_MAX: usize = 100;
const GOOGLE_ISSUERS: [&str; 2] = ["https://accounts.google.com", "accounts.google.com"];

/// Where a provider keeps what the console needs.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ClaimSettings {
    /// The first that holds an address counts. Empty: `email`.
    pub email_claims: Vec<String>,
    /// An address counts although the provider says nothing about its verification.
    pub trusts_email: bool,
    /// Empty: `groups`.
    pub group_claims: Vec<String>,
    /// Accepted in an ID token beside the client id.
    pub audiences: Vec<String>,
    /// Requested beside `openid` and `email`.
    pub scopes: Vec<String>,
}

/// The named claims that are present. A name is tried as it is, and then as a path such as `realm_access.roles`.
fn find<'a>(
    claims: &'a Map<String, Value>,
    names: &'a [String],
    default: &'a str,
) -> impl Iterator<Item = (&'a str, &'a Value)> {
    let nested = |name: &str| {
        let (first, rest) = name.split_once('.')?;
        rest.split('.')
            .try_fold(claims.get(first)?, |value, key| value.get(key))
    };
    let names = names
        .iter()
        .map(String::as_str)
        .chain(names.is_empty().then_some(default));
    names.filter_map(move |name| Some((name, claims.get(name).or_else(|| nested(name))?)))
}

pub struct Identity {
    subject: String,
    /// Only if the provider verified it, or is trusted.
    email: Option<String>,
    /// The provider said `email_verified: false`, which no setting overrides.
    is_marked_unverified: bool,
    /// `None`: no group claim was sent.
    groups: Option<Vec<String>>,
    /// Entra ID leaves the groups out if there are over 200.
    are_groups_withheld: bool,
    /// Google verifies the work address of a personal account too, which outlives employment.
    is_personal_account: bool,
    /// authentik sends groups only with the scope `profile`, and other providers their further addresses.
    has_asked_for_profile: bool,
}

/// A claim that the provider did not send.
#[derive(Clone, Copy)]
enum Missing {
    Groups,
    Address,
    HostedDomain,
}

fn groups_of(teams: &[Team]) -> impl Iterator<Item = &str> {
    teams
        .iter()
        .flat_map(|team| team.members.iter().chain(&team.reviewers))
        .filter_map(|name| name.strip_prefix("group:"))
}

impl Identity {
    pub fn of(claims: &Map<String, Value>, settings: &ClaimSettings) -> Self {
        let is_verified = claims
            .get("email_verified")
            .map(|value| *value == true || *value == "true");
        let address = |(name, value): (&str, &Value)| {
            // The verification is about `email` alone.
            let is_trusted = is_verified
                .filter(|_| name == "email")
                .unwrap_or(settings.trusts_email);
            value
                .as_str()
                .filter(|text| is_trusted && text.contains('@'))
                .map(str::to_ascii_lowercase)
        };

        let names = |(_, value): (&str, &Value)| match value {
            Value::Array(names) => names
                .iter()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect(),
            // Zitadel's roles.
            Value::Object(names) => names.keys().cloned().collect(),
            name => Vec::from_iter(name.as_str().map(str::to_owned)),
        };

        let reads_groups = settings.group_claims.is_empty()
            || settings.group_claims.iter().any(|name| name == "groups");
        let has_overage = claims.contains_key("hasgroups")
            || claims
                .get("_claim_names")
                .is_some_and(|names| names.get("groups").is_some());

        let is_google = claims
            .get("iss")
            .is_some_and(|issuer| GOOGLE_ISSUERS.iter().any(|google| issuer == google));
        Self {
            are_groups_withheld: reads_groups && has_overage && !claims.contains_key("groups"),
            is_marked_unverified: is_verified == Some(false) && claims.contains_key("email"),
            has_asked_for_profile: settings.scopes.iter().any(|scope| scope == "profile"),
            is_personal_account: is_google && !claims.contains_key("hd"),
            subject: claims
                .get("sub")
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned(),
            email: find(claims, &settings.email_claims, "email").find_map(address),
            groups: find(claims, &settings.group_claims, "groups")
                .map(names)
                .reduce(|a, b| [a, b].concat()),
        }
    }

    /// Whether the user info endpoint could add nothing that matters.
    pub fn is_complete(&self, needs_groups: bool) -> bool {
        self.email.is_some() && (self.groups.is_some() || !needs_groups)
    }

    fn remedy(&self, missing: Missing, claims: &Map<String, Value>) -> String {
        let text = match missing {
            Missing::Address if self.is_marked_unverified => {
                "The provider marked your address as not verified (email_verified: false), which oidc.trust_email does \
                 not override. Have the provider verify it, or name another claim in oidc.email_claims, with \
                 oidc.trust_email and the oidc.scopes that it needs."
            }
            Missing::Address => {
                "The provider sent no verified address; see oidc.trust_email, oidc.email_claims and oidc.scopes."
            }
            Missing::HostedDomain => {
                "This is a personal Google account, without the claim hd; use your organization's account."
            }
            Missing::Groups if self.are_groups_withheld => {
                "You are in too many groups for the provider to send them; use app roles, and oidc.group_claims."
            }
            Missing::Groups => return self.remedy_for_groups(claims),
        };
        text.to_owned()
    }

    fn remedy_for_groups(&self, claims: &Map<String, Value>) -> String {
        let scope = if self.has_asked_for_profile {
            "the scope that has them"
        } else {
            "the scope that has them, such as profile,"
        };
        let names = Cut::new(claims.keys(), 40);
        format!(
            "The provider sent no groups. Add {scope} to oidc.scopes. If they are in another claim, oidc.group_claims can name one of {}.",
            names.joined(", ")
        )
    }

    /// Those of the user's groups that one of these teams names.
    pub fn groups_in(&self, teams: &[Team]) -> Vec<String> {
        let is_named = |group: &&String| groups_of(teams).any(|named| named == *group);
        self.groups
            .iter()
            .flatten()
            .filter(is_named)
            .take(GROUPS_MAX)
            .cloned()
            .collect()
    }

    pub fn display(&self) -> &str {
        self.email.as_ref().unwrap_or(&self.subject)
    }

    /// An id that is equal at every sign-in, so that nobody can approve their own change from a second session.
    pub fn token_id(&self) -> String {
        let name = self.display();
        person::provider_id(name, self.email.is_some(), || fingerprint(name.as_bytes()))
    }

    fn matches(&self, pattern: &str) -> Result<bool, Missing> {
        if let Some(group) = pattern.strip_prefix("group:") {
            return Ok(self
                .groups
                .as_ref()
                .ok_or(Missing::Groups)?
                .iter()
                .any(|name| name == group));
        }

        let email = self.email.as_ref().ok_or(Missing::Address)?;
        let Some(domain) = pattern.strip_prefix("*@") else {
            return Ok(email.eq_ignore_ascii_case(pattern));
        };
        let has_domain = email
            .rsplit_once('@')
            .is_some_and(|(_, name)| name.eq_ignore_ascii_case(domain));
        if has_domain && self.is_personal_account && !email.ends_with("@gmail.com") {
            return Err(Missing::HostedDomain);
        }
        Ok(has_domain)
    }
}

/// The setting `oidc.roles`.
pub struct RoleMap(Vec<(String, ScopedRole)>);

impl RoleMap {
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut grants = Vec::new();

        // A list in a configuration file arrives as lines, whose group names may hold commas.
        for entry in text
            .trim()
            .split(if text.contains('\n') { '\n' } else { ',' })
        {
            let pair = entry
                .trim()
                .rsplit_once('=')
                .filter(|(who, _)| who.starts_with("group:") || who.contains('@'));

            let (who, roles) = pair.ok_or_else(|| {
                format!(
                    "oidc.roles: '{entry}' must be group:NAME=ROLE, EMAIL=ROLE or *@DOMAIN=ROLE"
                )
            })?;

            for name in roles.split('+') {
                match name.parse::<ScopedRole>() {
                    Ok(given)
                        if [Role::View, Role::Admin, Role::Member]
                            .iter()
                            .chain(&LOCAL_ROLES)
                            .any(|role| *role == given.role) =>
                    {
                        grants.push((who.trim().to_owned(), given))
                    }
                    _ => {
                        return Err(format!(
                            "oidc.roles: '{name}' must be view, edit, approve, operate, member or admin, and the first four may end in @ENVIRONMENT; edit, approve and operate may then add /teams or /all"
                        ));
                    }
                }
            }
        }

        Ok(Self(grants))
    }

    pub fn needs_groups(&self, teams: &[Team]) -> bool {
        self.0.iter().any(|(who, _)| who.starts_with("group:")) || groups_of(teams).next().is_some()
    }

    fn roles(&self, identity: &Identity) -> Vec<ScopedRole> {
        self.0
            .iter()
            .filter(|(who, _)| identity.matches(who).unwrap_or(false))
            .map(|(_, role)| role.clone())
            .collect()
    }

    /// The missing claims that could limit these roles to the user's teams.
    ///
    /// A claim that could only add roles is not required.
    fn lacking(&self, identity: &Identity, roles: &[ScopedRole]) -> Vec<Missing> {
        let can_be_limited =
            roles.iter().all(|given| given.role != Role::Member) && roles.iter().any(is_unlimited);
        self.0
            .iter()
            .filter(|(_, given)| can_be_limited && given.role == Role::Member)
            .filter_map(|(who, _)| identity.matches(who).err())
            .collect()
    }

    /// The user's roles, or why they cannot sign in and what would change that.
    pub fn admit(
        &self,
        identity: &Identity,
        claims: &Map<String, Value>,
        teams: &[Team],
    ) -> Result<Vec<ScopedRole>, String> {
        let mut roles = self.roles(identity);
        let who = identity.display();
        if roles.is_empty() {
            let missing = self
                .0
                .iter()
                .filter_map(|(pattern, _)| identity.matches(pattern).err());

            let remedies: BTreeSet<String> = missing
                .map(|claim| format!(" {}", identity.remedy(claim, claims)))
                .collect();
            return Err(format!(
                "{who} has no role here. Ask an admin to add your verified address or group to oidc.roles.{}",
                String::from_iter(remedies)
            ));
        }

        if roles.iter().any(|given| given.role == Role::Admin) {
            return Ok(roles);
        }

        let lacking = self.lacking(identity, &roles);
        let withheld =
            (identity.are_groups_withheld && self.needs_groups(teams)).then_some(Missing::Groups);
        let of_address = lacking
            .iter()
            .copied()
            .find(|claim| !matches!(claim, Missing::Groups));
        if let Some(claim) = withheld.or(of_address) {
            return Err(format!(
                "The roles or teams of {who} depend on a missing claim; tell an admin. {}",
                identity.remedy(claim, claims)
            ));
        }

        // Entra ID sends no claim for someone without groups, but a wrong setting looks the same. So assume the group with the
        // fewest rights.
        if !lacking.is_empty() {
            for given in roles.iter_mut().filter(|given| is_unlimited(given)) {
                given.teams = Teams::Own;
            }
        }

        Ok(roles)
    }
}

/// Whether a role applies to all teams, unless its holder also has the role `member`.
fn is_unlimited(given: &ScopedRole) -> bool {
    given.teams == Teams::Unstated && LOCAL_ROLES.contains(&given.role)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(email: &str, verified: bool, groups: &[&str]) -> Identity {
        let claims = serde_json::json!({ "sub": email, "email": email, "email_verified": verified, "groups": groups });
        Identity::of(claims.as_object().unwrap(), &ClaimSettings::default())
    }

    #[test]
    fn roles_need_a_verified_address_or_a_group() {
        let map = RoleMap::parse("*@example.com=view, group:sre=edit+operate").unwrap();
        assert_eq!(
            map.roles(&identity("A@Example.com", true, &[])),
            [Role::View.into()]
        );
        assert_eq!(
            map.roles(&identity("a@example.com", false, &["sre"])),
            [Role::Edit.into(), Role::Operate.into()]
        );
        assert_eq!(
            map.roles(&identity("a@not-example.com", true, &["sre-2"])),
            []
        );
        for invalid in ["", "sre=edit", "group:sre=join", "group:sre="] {
            assert!(RoleMap::parse(invalid).is_err(), "{invalid}");
        }
    }

    /// What a sign-in allows on another team's flags, by role and environment. `None` if it is refused.
    fn rights(
        map: &RoleMap,
        claims: &Value,
        teams: &[Team],
    ) -> Option<BTreeSet<(Role, &'static str)>> {
        let claims = claims.as_object().unwrap();
        let roles = map
            .admit(
                &Identity::of(claims, &ClaimSettings::default()),
                claims,
                teams,
            )
            .ok()?;

        let token = featureops_proto::internal::roles::token_with(&roles, &[]).ok()?;
        let has = |role: Role| token.roles.contains(&role.into());
        let allows = |&(role, environment): &(Role, &str)| {
            let lists = |roles: &[featureops_proto::v1::EnvironmentRole]| {
                roles
                    .iter()
                    .any(|held| held.role() == role && environment.starts_with(&held.environment))
            };

            (token.environments.is_empty()
                || token.environments.iter().any(|name| name == environment))
                && (role == Role::View
                    || (has(role) || lists(&token.environment_roles))
                        && (!(has(Role::Member) || token.limited_to_teams)
                            || lists(&token.all_teams_roles)))
        };

        let all = [Role::View, Role::Edit, Role::Operate]
            .into_iter()
            .flat_map(|role| [(role, "staging"), (role, "production")]);
        Some(all.filter(allows).collect())
    }

    #[test]
    fn no_missing_claim_adds_a_right() {
        let roles = [
            "view",
            "member",
            "edit",
            "edit@staging",
            "edit/teams",
            "member+edit",
            "operate",
            "operate/all",
        ];

        let complete = serde_json::json!({
            "iss": GOOGLE_ISSUERS[0], "sub": "1", "email": "a@example.com", "email_verified": true, "hd": "example.com", "groups": ["web"]
        });
        for choice in 0..roles.len().pow(3) {
            let [by_domain, by_address, by_group] =
                [0, 1, 2].map(|place| roles[choice / roles.len().pow(place) % roles.len()]);
            let setting = format!(
                "*@example.com={by_domain},a@example.com={by_address},group:web={by_group}"
            );
            let map = RoleMap::parse(&setting).unwrap();
            let granted = rights(&map, &complete, &[]).unwrap();
            for left_out in 1..16 {
                let mut claims = complete.clone();
                for (bit, name) in ["email", "email_verified", "hd", "groups"]
                    .into_iter()
                    .enumerate()
                {
                    claims
                        .as_object_mut()
                        .unwrap()
                        .retain(|claim, _| claim != name || left_out >> bit & 1 == 0);
                }

                assert!(
                    rights(&map, &claims, &[]).is_none_or(|fewer| fewer.is_subset(&granted)),
                    "{setting}: {claims}"
                );
            }
        }
    }

    #[test]
    fn a_sign_in_needs_the_claims_that_decide() {
        let teams = [Team {
            members: vec!["group:web".into()],
            ..Team::default()
        }];

        for (setting, further, is_admitted) in [
            (
                "*@example.com=view",
                serde_json::json!({"iss": GOOGLE_ISSUERS[0]}),
                false,
            ),
            (
                "*@example.com=view",
                serde_json::json!({"iss": GOOGLE_ISSUERS[0], "hd": "example.com"}),
                true,
            ),
            (
                "a@example.com=view",
                serde_json::json!({"iss": GOOGLE_ISSUERS[0]}),
                true,
            ),
            (
                "*@example.com=view,group:web=edit",
                serde_json::json!({}),
                true,
            ),
            (
                "*@example.com=view",
                serde_json::json!({"_claim_names": {"groups": "source"}}),
                false,
            ),
            ("*@example.com=edit/teams", serde_json::json!({}), true),
            (
                "*@example.com=edit/teams",
                serde_json::json!({"groups": []}),
                true,
            ),
        ] {
            let mut claims = further;
            claims["email"] = "a@example.com".into();
            claims["email_verified"] = true.into();
            assert_eq!(
                rights(&RoleMap::parse(setting).unwrap(), &claims, &teams).is_some(),
                is_admitted,
                "{setting}: {claims}"
            );
        }
    }

    #[test]
    fn a_default_authentik_is_refused_with_remedies_that_work() {
        let map = RoleMap::parse("*@example.com=view,group:sre=edit").unwrap();
        let admit = |claims: &Value, settings: &ClaimSettings| {
            let claims = claims.as_object().unwrap();
            map.admit(&Identity::of(claims, settings), claims, &[])
        };
        let mut claims =
            serde_json::json!({"sub": "5f", "email": "a@example.com", "email_verified": false});
        let mut settings = ClaimSettings {
            trusts_email: true,
            ..ClaimSettings::default()
        };

        let refusal = admit(&claims, &settings).unwrap_err();
        assert!(
            refusal.contains("marked your address as not verified"),
            "{refusal}"
        );
        assert!(
            refusal.contains("such as profile, to oidc.scopes"),
            "{refusal}"
        );

        settings.scopes = vec!["profile".to_owned()];
        assert!(!admit(&claims, &settings).unwrap_err().contains("profile"));
        claims["groups"] = serde_json::json!(["sre"]);
        assert_eq!(admit(&claims, &settings).unwrap(), [Role::Edit.into()]);
        claims["email_verified"] = true.into();
        assert_eq!(admit(&claims, &settings).unwrap().len(), 2);
    }

    #[test]
    fn someone_without_a_group_claim_has_the_rights_of_a_member_of_no_team() {
        let teams = [Team {
            members: vec!["group:web".into()],
            ..Team::default()
        }];
        let without_claim = serde_json::json!({"email": "a@corp.example", "email_verified": true});
        let mut contractor = without_claim.clone();
        contractor["groups"] = serde_json::json!(["Contractors"]);
        for setting in [
            "*@corp.example=edit,group:Contractors=member",
            "*@corp.example=member+edit",
        ] {
            let map = RoleMap::parse(setting).unwrap();
            let only_view = BTreeSet::from([(Role::View, "production"), (Role::View, "staging")]);
            assert_eq!(
                rights(&map, &without_claim, &teams),
                Some(only_view.clone()),
                "{setting}"
            );
            assert_eq!(
                rights(&map, &contractor, &teams),
                Some(only_view),
                "{setting}"
            );
        }
    }

    #[test]
    fn different_people_get_different_valid_token_names() {
        let long = "a".repeat(200) + "@example.com";
        let addresses = [
            "ab@example.com",
            "a+b@example.com",
            "ab:example.com",
            "ä@example.com",
            "ö@example.com",
            &long,
        ];

        let ids: std::collections::BTreeSet<String> = addresses
            .iter()
            .flat_map(|email| {
                [true, false].map(|verified| identity(email, verified, &[]).token_id())
            })
            .collect();

        // Text without an @ is no address, so verifying it makes no other person.
        assert_eq!(ids.len(), 2 * addresses.len() - 1);
        assert!(ids.contains("sso.ab:example.com:7b97e2cd5da4e9d5ce4a2db7d2cb1c40"));
        assert!(
            ids.contains("sso:ab:example.com")
                && ids.iter().all(|id| featureops_proto::check_id(id).is_ok())
        );
    }
}
