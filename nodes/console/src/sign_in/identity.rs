//! Maps a provider's claims to a token name and roles.

use featureops_proto::v1::token::Role;
use serde_json::{Map, Value};

use crate::session::fingerprint;

/// Leaves room for the prefix and a hash in a token's 128 bytes.
const READABLE_BYTES_MAX: usize = 80;
/// As a token allows.
const GROUPS_MAX: usize = 100;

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
        rest.split('.').try_fold(claims.get(first)?, |value, key| value.get(key))
    };
    let names = names.iter().map(String::as_str).chain(names.is_empty().then_some(default));
    names.filter_map(move |name| Some((name, claims.get(name).or_else(|| nested(name))?)))
}

pub struct Identity {
    subject: String,
    /// Only if the provider verified it, or is trusted.
    email: Option<String>,
    /// `None`: no group claim was sent.
    groups: Option<Vec<String>>,
}

impl Identity {
    pub fn of(claims: &Map<String, Value>, settings: &ClaimSettings) -> Self {
        let is_verified = claims.get("email_verified").map(|value| *value == true || *value == "true");
        let address = |(name, value): (&str, &Value)| {
            // The verification is about `email` alone.
            let is_trusted = is_verified.filter(|_| name == "email").unwrap_or(settings.trusts_email);
            value.as_str().filter(|text| is_trusted && text.contains('@')).map(str::to_ascii_lowercase)
        };
        let names = |(_, value): (&str, &Value)| match value {
            Value::Array(names) => names.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            // Zitadel's roles.
            Value::Object(names) => names.keys().cloned().collect(),
            name => Vec::from_iter(name.as_str().map(str::to_owned)),
        };
        Self {
            subject: claims.get("sub").and_then(Value::as_str).unwrap_or_default().to_owned(),
            email: find(claims, &settings.email_claims, "email").find_map(address),
            groups: find(claims, &settings.group_claims, "groups").map(names).reduce(|a, b| [a, b].concat()),
        }
    }

    /// Whether the user info endpoint could add nothing that matters.
    pub fn is_complete(&self, roles: &RoleMap) -> bool {
        self.email.is_some() && (self.groups.is_some() || !roles.uses_groups())
    }

    /// Why the user has no role, and which setting would change that.
    pub fn rejection(&self, claims: &Map<String, Value>, roles: &RoleMap) -> String {
        let mut text = format!(
            "{} has no role here. Ask an admin to add your verified address or group to oidc.roles.",
            self.display()
        );
        if self.email.is_none() && !claims.contains_key("email_verified") {
            text += " The provider sent no verified address; see oidc.trust_email and oidc.email_claims.";
        }
        if claims.get("_claim_names").is_some_and(|names| names.get("groups").is_some()) {
            text += " You are in too many groups for the provider to send them; use app roles, and oidc.group_claims.";
        } else if self.groups.is_none() && roles.uses_groups() {
            let names: Vec<&str> = claims.keys().map(String::as_str).take(40).collect();
            text += &format!(
                " The provider sent no groups; oidc.group_claims can name one of {}.",
                names.join(", ")
            );
        }
        text
    }

    /// Those of the user's groups that one of these teams names.
    pub fn groups_in(&self, teams: &[featureops_proto::v1::Team]) -> Vec<String> {
        let named = || {
            teams
                .iter()
                .flat_map(|team| team.members.iter().chain(&team.reviewers))
                .filter_map(|own| own.strip_prefix("group:"))
        };
        self.groups
            .iter()
            .flatten()
            .filter(|group| named().any(|own| own == *group))
            .take(GROUPS_MAX)
            .cloned()
            .collect()
    }

    pub fn display(&self) -> &str {
        self.email.as_ref().unwrap_or(&self.subject)
    }

    /// The same at every sign-in, so that nobody can approve their own change from a second session.
    pub fn token_id(&self) -> String {
        let allowed = |c: &char| c.is_ascii_alphanumeric() || "._-@".contains(*c);
        let readable: String = self.display().chars().filter(allowed).take(READABLE_BYTES_MAX).collect();
        let kind = if self.email.is_some() { "sso" } else { "sso-id" };
        let id = readable.replace('@', ":");
        if readable == self.display() {
            format!("{kind}:{id}")
        } else {
            format!("{kind}.{id}:{}", fingerprint(self.display().as_bytes()))
        }
    }

    fn matches(&self, pattern: &str) -> bool {
        if let Some(group) = pattern.strip_prefix("group:") {
            return self.groups.iter().flatten().any(|own| own == group);
        }
        self.email.as_ref().is_some_and(|email| match pattern.strip_prefix("*@") {
            Some(domain) => email.rsplit_once('@').is_some_and(|(_, own)| own.eq_ignore_ascii_case(domain)),
            None => email.eq_ignore_ascii_case(pattern),
        })
    }
}

/// The setting `oidc.roles`.
pub struct RoleMap(Vec<(String, (Role, Option<String>))>);

impl RoleMap {
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut grants = Vec::new();
        // A list in a configuration file arrives as lines, whose group names may hold commas.
        for entry in text.trim().split(if text.contains('\n') { '\n' } else { ',' }) {
            let pair = entry
                .trim()
                .rsplit_once('=')
                .filter(|(who, _)| who.starts_with("group:") || who.contains('@'));
            let (who, roles) = pair.ok_or_else(|| {
                format!("oidc.roles: '{entry}' must be group:NAME=ROLE, EMAIL=ROLE or *@DOMAIN=ROLE")
            })?;
            for name in roles.split('+') {
                match featureops_proto::internal::token::parse_role(name) {
                    Ok(
                        role @ (
                            Role::View
                            | Role::Edit
                            | Role::Approve
                            | Role::Operate
                            | Role::Admin
                            | Role::Member,
                            _,
                        ),
                    ) => grants.push((who.trim().to_owned(), role)),
                    _ => {
                        return Err(format!(
                            "oidc.roles: '{name}' must be view, edit, approve, operate, member or admin, and the first four may end in @ENVIRONMENT"
                        ));
                    }
                }
            }
        }
        Ok(Self(grants))
    }

    pub fn uses_groups(&self) -> bool {
        self.0.iter().any(|(who, _)| who.starts_with("group:"))
    }

    pub fn roles(&self, identity: &Identity) -> Vec<(Role, Option<String>)> {
        self.0.iter().filter(|(who, _)| identity.matches(who)).map(|(_, role)| role.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(email: &str, verified: bool, groups: &[&str]) -> Identity {
        let claims =
            serde_json::json!({ "sub": email, "email": email, "email_verified": verified, "groups": groups });
        Identity::of(claims.as_object().unwrap(), &ClaimSettings::default())
    }

    #[test]
    fn roles_need_a_verified_address_or_a_group() {
        let map = RoleMap::parse("*@example.com=view, group:sre=edit+operate").unwrap();
        assert_eq!(map.roles(&identity("A@Example.com", true, &[])), [(Role::View, None)]);
        assert_eq!(
            map.roles(&identity("a@example.com", false, &["sre"])),
            [(Role::Edit, None), (Role::Operate, None)]
        );
        assert_eq!(map.roles(&identity("a@not-example.com", true, &["sre-2"])), []);
        for invalid in ["", "sre=edit", "group:sre=join", "group:sre="] {
            assert!(RoleMap::parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn different_people_get_different_valid_token_names() {
        let long = "a".repeat(200) + "@example.com";
        let addresses =
            ["ab@example.com", "a+b@example.com", "ab:example.com", "ä@example.com", "ö@example.com", &long];
        let ids: std::collections::BTreeSet<String> = addresses
            .iter()
            .flat_map(|email| [true, false].map(|verified| identity(email, verified, &[]).token_id()))
            .collect();
        // Text without an @ is no address, so verifying it makes no other person.
        assert_eq!(ids.len(), 2 * addresses.len() - 1);
        assert!(
            ids.contains("sso:ab:example.com") && ids.iter().all(|id| featureops_proto::check_id(id).is_ok())
        );
    }
}
