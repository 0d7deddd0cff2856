//! Maps a provider's claims to a token name and roles.

use featureops_proto::v1::token::Role;
use serde_json::{Map, Value};

use crate::session::fingerprint;

/// Leaves room for the prefix and a hash in a token's 128 bytes.
const READABLE_BYTES_MAX: usize = 80;

pub struct Identity {
    subject: String,
    /// Only if the provider verified it.
    email: Option<String>,
    groups: Vec<String>,
}

impl Identity {
    pub fn of(claims: &Map<String, Value>) -> Self {
        let text = |name| claims.get(name).and_then(Value::as_str);
        let verified = claims.get("email_verified").is_some_and(|value| *value == true || *value == "true");
        let groups = claims
            .get("groups")
            .map(|groups| groups.as_array().map_or(std::slice::from_ref(groups), Vec::as_slice));
        Self {
            subject: text("sub").unwrap_or_default().to_owned(),
            email: text("email").filter(|_| verified).map(str::to_ascii_lowercase),
            groups: groups.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect(),
        }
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
            return self.groups.iter().any(|own| own == group);
        }
        self.email.as_ref().is_some_and(|email| match pattern.strip_prefix("*@") {
            Some(domain) => email.rsplit_once('@').is_some_and(|(_, own)| own.eq_ignore_ascii_case(domain)),
            None => email.eq_ignore_ascii_case(pattern),
        })
    }
}

/// The setting `oidc.roles`.
pub struct RoleMap(Vec<(String, Role)>);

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
                match Role::from_str_name(&name.trim().to_ascii_uppercase()) {
                    Some(role @ (Role::View | Role::Edit | Role::Approve | Role::Operate | Role::Admin)) => {
                        grants.push((who.trim().to_owned(), role))
                    }
                    _ => {
                        return Err(format!(
                            "oidc.roles: '{name}' must be view, edit, approve, operate or admin"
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

    pub fn roles(&self, identity: &Identity) -> Vec<Role> {
        self.0.iter().filter(|(who, _)| identity.matches(who)).map(|(_, role)| *role).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(email: &str, verified: bool, groups: &[&str]) -> Identity {
        let claims =
            serde_json::json!({ "sub": email, "email": email, "email_verified": verified, "groups": groups });
        Identity::of(claims.as_object().unwrap())
    }

    #[test]
    fn roles_need_a_verified_address_or_a_group() {
        let map = RoleMap::parse("*@example.com=view, group:sre=edit+operate").unwrap();
        assert_eq!(map.roles(&identity("A@Example.com", true, &[])), [Role::View]);
        assert_eq!(map.roles(&identity("a@example.com", false, &["sre"])), [Role::Edit, Role::Operate]);
        assert_eq!(map.roles(&identity("a@not-example.com", true, &["sre-2"])), []);
        for invalid in ["", "sre=edit", "group:sre=join", "group:sre="] {
            assert!(RoleMap::parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn different_people_get_different_valid_token_names() {
        let long = "a".repeat(200);
        let addresses =
            ["ab@example.com", "a+b@example.com", "ab:example.com", "ä@example.com", "ö@example.com", &long];
        let ids: std::collections::BTreeSet<String> = addresses
            .iter()
            .flat_map(|email| [true, false].map(|verified| identity(email, verified, &[]).token_id()))
            .collect();
        assert_eq!(ids.len(), 2 * addresses.len());
        assert!(
            ids.contains("sso:ab:example.com") && ids.iter().all(|id| featureops_proto::check_id(id).is_ok())
        );
    }
}
