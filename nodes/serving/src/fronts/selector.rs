//! Determines which flags a client sees, from its certificate, the host name it called, its selector and the
//! node's default view.
//!
//! ```text
//!   certificate ─> only its environments                     (setting flagd_certificates)
//!   :authority ──> only the host name's environments         (setting flagd_authorities)
//!   else       ──> the view: flagd_environments, in order
//!   selector   ──> source=x    the reachable environments whose source (else id) is x
//!                  flagSetId=x of those, the flags with this metadata; if empty, those without it
//!                  audience=clients  of those, the flags that are marked for clients
//! ```
//!
//! For equal keys, the later environment's flag wins. `flagSetId` searches only the view, so a set with the
//! same name in another environment cannot answer for it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::HeaderMap;
use featureops_core::access::grant::Grant;
use featureops_core::limits::SELECTOR_BYTES_MAX;
use featureops_core::publish::publisher::Published;
use featureops_evaluation::{CompiledFlag, Snapshot};
use featureops_proto::internal::value::string_of;
use prost_types::value::Kind;
use prost_types::{Struct, Value};
use tonic::Status;

use crate::fronts::settings::Settings;

/// The header, in gRPC and HTTP alike.
pub const HEADER: &str = "flagd-selector";
const SOURCE: &str = "source";
const FLAG_SET_ID: &str = "flagSetId";
const AUDIENCE: &str = "audience";
const CLIENTS: &str = "clients";

/// What a client asked for. Empty: the whole view.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Selector {
    source: Option<String>,
    flag_set_id: Option<String>,
    audience: Option<String>,
}

impl Selector {
    /// `source=x`, `flagSetId=x`, both with a comma between, or a bare `x`, which is a source.
    ///
    /// # Errors
    /// Another key: what is wrong, and what would be right.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > SELECTOR_BYTES_MAX {
            return Err(format!(
                "has {} bytes, over the limit of {SELECTOR_BYTES_MAX}",
                text.len()
            ));
        }

        let mut selector = Self::default();
        for part in text
            .split(',')
            .map(str::trim)
            .filter(|part| !part.is_empty())
        {
            let (key, value) = part.split_once('=').unwrap_or((SOURCE, part));
            let place = match key.trim() {
                SOURCE => &mut selector.source,
                FLAG_SET_ID => &mut selector.flag_set_id,
                AUDIENCE if value.trim() == CLIENTS => &mut selector.audience,
                other => {
                    let other: String = other.chars().take(80).collect();
                    return Err(format!(
                        "'{other}' is not a selector key; use {SOURCE}=x or {FLAG_SET_ID}=x"
                    ));
                }
            };

            if place.replace(value.trim().to_owned()).is_some() {
                return Err(format!("'{}' appears twice", key.trim()));
            }
        }

        Ok(selector)
    }

    /// Nothing was asked for.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.source.is_none() && self.flag_set_id.is_none() && self.audience.is_none()
    }

    /// Adds the selector to a response's metadata.
    pub fn describe(&self, fields: &mut BTreeMap<String, Value>) {
        for (key, value) in [(FLAG_SET_ID, &self.flag_set_id), (SOURCE, &self.source)] {
            if let Some(value) = value.as_deref().filter(|value| !value.is_empty()) {
                fields.insert(key.to_owned(), Value::from(value));
            }
        }
    }

    /// As it is written: [`Selector::parse`] reads it back.
    #[must_use]
    pub fn text(&self) -> String {
        let part = |key: &str, value: &Option<String>| {
            value.as_ref().map(|value| format!("{key}={value}"))
        };
        let parts = [
            part(SOURCE, &self.source),
            part(FLAG_SET_ID, &self.flag_set_id),
            part(AUDIENCE, &self.audience),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(",")
    }
}

/// The environments selected by a client's certificate or host name, stored in the request's extensions.
#[derive(Debug, Clone)]
pub struct Called(pub Arc<[String]>);

/// The node's default view, and the views by host name and certificate.
pub struct Views {
    default_environments: Arc<[String]>,
    authorities: BTreeMap<String, Arc<[String]>>,
    certificates: BTreeMap<String, Arc<[String]>>,
}

impl Views {
    /// As it is set.
    #[must_use]
    pub fn new(settings: &Settings) -> Self {
        let shared = |environments: &Vec<String>| Arc::from(environments.as_slice());
        let named =
            |(name, environments): (&String, &Vec<String>)| (name.clone(), shared(environments));
        Self {
            default_environments: shared(&settings.environments),
            authorities: settings.authorities.iter().map(named).collect(),
            certificates: settings.certificates.iter().map(named).collect(),
        }
    }

    /// Whether names or certificates choose environments at all.
    #[must_use]
    pub fn named(&self) -> bool {
        !self.authorities.is_empty() || !self.certificates.is_empty()
    }

    /// The environments of a name, with its port or without.
    #[must_use]
    pub fn called(&self, authority: &str) -> Option<Called> {
        let name = authority.to_ascii_lowercase();
        let host = || {
            name.rsplit_once(':')
                .and_then(|(host, _)| self.authorities.get(host))
        };
        self.authorities
            .get(&name)
            .or_else(host)
            .map(|environments| Called(Arc::clone(environments)))
    }

    /// All environments of a certificate with these names; empty if none is configured. `None` if
    /// certificates do not select environments here.
    #[must_use]
    pub fn certified(&self, names: &[String]) -> Option<Called> {
        if self.certificates.is_empty() {
            return None;
        }
        let mut seen = Vec::<String>::new();
        for found in names
            .iter()
            .filter_map(|name| self.certificates.get(&name.to_ascii_lowercase()))
        {
            seen.extend(
                found
                    .iter()
                    .filter(|id| !seen.contains(id))
                    .cloned()
                    .collect::<Vec<_>>(),
            );
        }
        Some(Called(seen.into()))
    }

    /// What this request may see. The header wins over the text in the body.
    ///
    /// # Errors
    /// The selector cannot be read.
    pub fn scope(
        &self,
        headers: &HeaderMap,
        called: Option<&Called>,
        grant: Option<&Grant>,
        body: &str,
    ) -> Result<Scope, String> {
        let text = match headers.get(HEADER) {
            Some(value) => value
                .to_str()
                .map_err(|_| "it is not printable ASCII".to_owned())?,
            None => body,
        };

        let selector = if text.is_empty() {
            Selector::default()
        } else {
            Selector::parse(text)?
        };

        Ok(Scope {
            environments: self.seen(called, grant),
            confined: called.is_some(),
            client_flags_only: selector.audience.is_some()
                || grant.is_some_and(Grant::client_flags_only),
            selector,
            granted: grant.and_then(|grant| grant.environments().map(<[_]>::to_vec)),
            flag_prefix: grant
                .map(|grant| grant.flag_prefix().to_owned())
                .unwrap_or_default(),
        })
    }

    /// The environments that a caller sees without a selector: the granted part of the view. If none of it is
    /// granted and the host name has no view of its own, they are the token's environments.
    fn seen(&self, called: Option<&Called>, grant: Option<&Grant>) -> Arc<[String]> {
        let view = called.map_or(&self.default_environments, |called| &called.0);
        let Some((grant, granted)) = grant.and_then(|grant| Some((grant, grant.environments()?)))
        else {
            return Arc::clone(view);
        };
        let seen: Vec<String> = view.iter().filter(|id| grant.covers(id)).cloned().collect();
        if seen.is_empty() && called.is_none() && grant.principal().is_some() {
            return granted.into();
        }
        seen.into()
    }

    /// Rejects a caller that may see none of the view.
    ///
    /// # Errors
    /// The grant's error.
    pub fn check(&self, called: Option<&Called>, grant: &Grant) -> Result<(), Status> {
        let view = called.map_or(&self.default_environments, |called| &called.0);
        match view.first() {
            Some(first) if self.seen(called, Some(grant)).is_empty() => {
                grant.check_environment(first)
            }
            _ => Ok(()),
        }
    }
}

/// What one client sees, whatever is published.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scope {
    environments: Arc<[String]>,
    /// A selector cannot go beyond these environments.
    confined: bool,
    selector: Selector,
    /// Nor beyond the granted ones; `None` grants all.
    granted: Option<Vec<String>>,
    /// The required prefix of flag keys.
    flag_prefix: String,
    client_flags_only: bool,
}

impl Scope {
    /// The selector.
    #[must_use]
    pub const fn selector(&self) -> &Selector {
        &self.selector
    }

    /// The environment whose flags win, or else the name that matches none. Those of the node's `view` always exist.
    pub(super) fn environment(
        &self,
        published: &Published,
        view: &[String],
    ) -> Result<String, String> {
        let exists =
            |id: &&String| view.contains(id) || published.registry.environment(id).is_some();
        if let Some(id) = self.select(published).environments().iter().rfind(exists) {
            return Ok(id.clone());
        }
        let name = self
            .selector
            .source
            .as_ref()
            .or(self.environments.last())
            .cloned()
            .unwrap_or_default();

        let is_granted = |id: &str| {
            !self.confined
                && self
                    .granted
                    .iter()
                    .all(|granted_ids| granted_ids.iter().any(|granted_id| granted_id == id))
        };

        // One without flags is in no selection yet.
        let mut known = published.registry.environments().map(|(id, _)| id);
        known
            .find(|id| is_granted(id) && source_of(published, id) == name)
            .map(str::to_owned)
            .ok_or(name)
    }

    /// The environments that are seen in this publication.
    #[must_use]
    pub fn select<'a>(&'a self, published: &'a Published) -> Selection<'a> {
        let environments = match &self.selector.source {
            None => Cow::Borrowed(self.environments.as_ref()),
            Some(source) => {
                let own_environments = self.environments.iter().map(String::as_str);
                let granted = |id: &&str| {
                    self.granted.as_ref().is_none_or(|granted_ids| {
                        granted_ids.iter().any(|granted_id| granted_id == id)
                    })
                };

                let known = published.snapshot.environments().filter(granted);

                // The view's own environments go last, so they win on equal keys.
                let others = known.filter(|id| {
                    !self.confined
                        && !self
                            .environments
                            .iter()
                            .any(|own_environment| own_environment == id)
                });

                others
                    .chain(own_environments)
                    .filter(|id| source_of(published, id) == source)
                    .map(str::to_owned)
                    .collect()
            }
        };

        Selection {
            published,
            snapshot: &published.snapshot,
            environments,
            flag_set_id: self.selector.flag_set_id.as_deref(),
            flag_prefix: &self.flag_prefix,
            client_flags_only: self.client_flags_only,
        }
    }
}

/// What selectors call the environment.
fn source_of<'a>(published: &'a Published, environment: &'a str) -> &'a str {
    let set = published
        .registry
        .environment(environment)
        .map(|environment| environment.source.as_str());
    set.filter(|source| !source.is_empty())
        .unwrap_or(environment)
}

/// The flags that one client sees in one publication.
pub struct Selection<'a> {
    published: &'a Published,
    snapshot: &'a Snapshot,
    environments: Cow<'a, [String]>,
    flag_set_id: Option<&'a str>,
    flag_prefix: &'a str,
    client_flags_only: bool,
}

impl Selection<'_> {
    /// The flag of a key, of the last environment that has it. Archived flags are not there.
    #[must_use]
    pub fn find(&self, key: &str) -> Option<&CompiledFlag> {
        let flags = self
            .environments
            .iter()
            .rev()
            .filter_map(|environment| self.snapshot.get(environment, key));
        flags.into_iter().find(|flag| self.admits(flag))
    }

    /// All of them, by key.
    #[must_use]
    pub fn flags(&self) -> BTreeMap<&str, &CompiledFlag> {
        let flags = self
            .environments
            .iter()
            .flat_map(|environment| self.snapshot.flags(environment));
        flags
            .filter(|flag| self.admits(flag))
            .map(|flag| (flag.key(), flag))
            .collect()
    }

    /// All selected flags as a list, sorted by key. One environment's flags are sorted already.
    pub(super) fn sorted(&self) -> Vec<&CompiledFlag> {
        match self.environments.as_ref() {
            [only] => self
                .snapshot
                .flags(only)
                .filter(|flag| self.admits(flag))
                .collect(),
            _ => self.flags().into_values().collect(),
        }
    }

    /// In their order: of equal keys the later one's flag is seen.
    #[must_use]
    pub fn environments(&self) -> &[String] {
        &self.environments
    }

    /// A bulk response's metadata: the selector, overridden by the environment's metadata if there is only
    /// one environment.
    #[must_use]
    pub fn metadata(&self, scope: &Scope) -> Option<Struct> {
        let mut fields = BTreeMap::new();
        scope.selector().describe(&mut fields);
        if let [environment] = self.environments.as_ref()
            && let Some(shared) = self.published.registry.environment(environment)
            && self
                .flag_set_id
                .zip(flag_set_id(shared.metadata.as_ref()))
                .is_none_or(|(wanted, set)| wanted == set)
        {
            let shared_fields = shared.metadata.iter().flat_map(|metadata| &metadata.fields);
            let non_null_fields = shared_fields
                .filter(|(_, value)| !matches!(value.kind, None | Some(Kind::NullValue(_))));
            fields.extend(non_null_fields.map(|(key, value)| (key.clone(), value.clone())));
        }
        (!fields.is_empty()).then_some(Struct { fields })
    }

    /// Whether the client may know that the flag exists, or did.
    pub(super) fn reaches(&self, flag: &CompiledFlag) -> bool {
        // Comparing with an empty string is slow in glibc's memcmp, and this runs for every flag of a bulk request.
        (self.flag_prefix.is_empty() || flag.key().starts_with(self.flag_prefix))
            && (!self.client_flags_only || flag.is_for_clients())
    }

    fn admits(&self, flag: &CompiledFlag) -> bool {
        !flag.is_archived()
            && self.reaches(flag)
            && self
                .flag_set_id
                .is_none_or(|wanted| flag_set_id(flag.metadata()).unwrap_or_default() == wanted)
    }
}

fn flag_set_id(metadata: Option<&Struct>) -> Option<&str> {
    string_of(metadata?.fields.get(FLAG_SET_ID)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fronts::settings;

    #[test]
    fn a_selector_is_read_as_flagd_reads_it() {
        let parsed = |text: &str| Selector::parse(text).unwrap();
        assert!(parsed("").is_empty());
        assert_eq!(parsed("a.json"), parsed("source=a.json"));
        assert_eq!(
            parsed("rawflags/x.json").source.as_deref(),
            Some("rawflags/x.json")
        );

        assert_eq!(parsed("flagSetId=").flag_set_id.as_deref(), Some(""));
        let both = parsed("flagSetId=a, source=b");
        assert_eq!(
            (both.source.as_deref(), both.flag_set_id.as_deref()),
            (Some("b"), Some("a"))
        );

        for selector in [&both, &parsed("x"), &parsed("flagSetId=")] {
            assert_eq!(&parsed(&selector.text()), selector);
        }
        for (text, part) in [
            ("env=x", "'env'"),
            ("source=a,source=b", "twice"),
            (&"x".repeat(2_000), "2000"),
        ] {
            assert!(Selector::parse(text).unwrap_err().contains(part), "{text}");
        }
    }

    #[test]
    fn a_name_chooses_with_its_port_and_without() {
        let authorities = [("eu.example".to_owned(), vec!["eu".to_owned()])].into();
        let views = Views::new(&Settings {
            authorities,
            ..Settings::default()
        });
        let called = |name| views.called(name).map(|called| called.0.to_vec());
        assert_eq!(called("EU.example:8013"), Some(vec!["eu".to_owned()]));
        assert_eq!(called("eu.example"), called("eu.example:1"));
        assert_eq!(called("us.example"), None);
    }

    #[test]
    fn a_certificate_that_is_not_named_sees_nothing_where_certificates_choose() {
        let names = |names: &[&str]| {
            names
                .iter()
                .map(|name| (*name).to_owned())
                .collect::<Vec<_>>()
        };

        assert!(
            Views::new(&Settings::default())
                .certified(&names(&["shop"]))
                .is_none()
        );

        let certificates =
            settings::certificates("Shop=production+eu, spiffe://x/?a=b=eu+test").unwrap();
        let views = Views::new(&Settings {
            certificates,
            ..Settings::default()
        });

        let seen = |given: &[&str]| views.certified(&names(given)).unwrap().0.to_vec();
        assert_eq!(seen(&["shop"]), ["production", "eu"]);
        assert_eq!(
            seen(&["SHOP", "spiffe://x/?a=b"]),
            ["production", "eu", "test"]
        );

        assert_eq!(seen(&["mallory"]), Vec::<String>::new());
        assert_eq!(seen(&[]), Vec::<String>::new());
        for odd in ["shop", "=eu", "shop=Not An Id"] {
            assert!(settings::certificates(odd).is_err(), "{odd}");
        }
    }
}
