//! Builds an evaluation's context from the caller's values, then the node's static values, then header
//! values. Later sources win, so a caller cannot override a region that the node or a proxy sets.
//! In featureops's own evaluation service the caller's values win, and the other two fill in what it omits.
//!
//! Only the engine writes `$flagd`, whatever a caller sends. `featureopsReceipt` comes from the caller.

use std::borrow::Cow;
use std::collections::BTreeMap;

use axum::http::{HeaderMap, HeaderName};
use featureops_core::mirror;
use featureops_proto::internal::value::string_of;
use prost_types::value::Kind;
use prost_types::{Struct, Value};

use crate::fronts::settings::Settings;
use crate::host::Host;

/// Beside the static values that a relay gets: the attribute for each header.
const HEADERS_FIELD: &str = "$headers";

/// Whether a context lacks an attribute. Null counts as missing, as in rules and in the featureops providers.
pub(crate) fn is_absent(attribute: Option<&Value>) -> bool {
    let kind = attribute.and_then(|value| value.kind.as_ref());
    matches!(kind, None | Some(Kind::NullValue(_)))
}

/// The values that override every caller's context.
#[derive(Clone)]
pub struct Overlay {
    values: Struct,
    headers: Box<[(HeaderName, String)]>,
}

impl Overlay {
    /// As it is set.
    #[must_use]
    pub fn new(settings: &Settings) -> Self {
        let values = &settings.context_values;
        let fields = values
            .iter()
            .map(|(key, value)| (key.clone(), Value::from(value.as_str())))
            .collect();
        let headers = &settings.context_headers;
        let headers = headers
            .iter()
            .filter_map(|(header, key)| Some((header.parse().ok()?, key.clone())));
        Self {
            values: Struct { fields },
            headers: headers.collect(),
        }
    }

    /// The overlay of a server. A relay has its node's.
    pub(crate) fn of(host: &Host) -> Cow<'_, Self> {
        match mirror::rules(host) {
            Some(rules) => Cow::Owned(Self::received(rules.context.clone().unwrap_or_default())),
            None => Cow::Borrowed(&host.fronts.overlay),
        }
    }

    /// The form in which a relay gets it.
    pub(crate) fn for_relays(&self) -> Struct {
        let mut sent = self.values.clone();
        let headers: BTreeMap<String, Value> = self
            .headers
            .iter()
            .map(|(header, key)| (header.as_str().to_owned(), key.as_str().into()))
            .collect();

        if !headers.is_empty() {
            sent.fields.insert(HEADERS_FIELD.to_owned(), headers.into());
        }
        sent
    }

    fn received(mut values: Struct) -> Self {
        let sent = values.fields.remove(HEADERS_FIELD);
        let headers = match sent.and_then(|headers| headers.kind) {
            Some(Kind::StructValue(headers)) => headers.fields,
            _ => BTreeMap::new(),
        };

        let headers = headers
            .iter()
            .filter_map(|(header, key)| Some((header.parse().ok()?, string_of(key)?.to_owned())));
        Self {
            values,
            headers: headers.collect(),
        }
    }

    /// Whether a header can set this attribute.
    pub(crate) fn takes_from_header(&self, attribute: &str) -> bool {
        self.headers.iter().any(|(_, key)| key == attribute)
    }

    /// The headers of a request that set an attribute, for a relay to forward with the request's events.
    pub(crate) fn headers_among(&self, headers: &HeaderMap) -> BTreeMap<String, String> {
        let sent = self.headers.iter().filter_map(|(header, _)| {
            let value = String::from_utf8_lossy(headers.get(header)?.as_bytes());
            Some((header.as_str().to_owned(), value.into_owned()))
        });
        sent.collect()
    }

    /// The static values, which are also sent to in-process clients.
    #[must_use]
    pub const fn values(&self) -> &Struct {
        &self.values
    }

    /// The caller's context with the overlay on it.
    #[must_use]
    pub fn over(&self, context: Option<Struct>, headers: &HeaderMap) -> Struct {
        let mut context = context.unwrap_or_default();
        context.fields.extend(self.values.fields.clone());
        for (header, key) in &self.headers {
            if let Some(value) = headers.get(header) {
                // Keep as much as possible of a header that is not UTF-8.
                let value = String::from_utf8_lossy(value.as_bytes()).into_owned();
                context.fields.insert(key.clone(), Value::from(value));
            }
        }
        featureops_evaluation::accept_numeric_key(&mut context);
        context
    }

    /// The caller's context, with the overlay's values for the attributes that it omits.
    pub(crate) fn under(&self, context: Option<Struct>, headers: &HeaderMap) -> Struct {
        let mut context = context.unwrap_or_default();
        for (name, value) in self.over(None, headers).fields {
            if is_absent(context.fields.get(&name)) {
                context.fields.insert(name, value);
            }
        }
        featureops_evaluation::accept_numeric_key(&mut context);
        context
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_later_wins_over_the_caller() {
        let pairs = |pairs: &[(&str, &str)]| {
            pairs
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect()
        };

        let settings = Settings {
            context_values: pairs(&[("region", "eu"), ("tier", "1")]),
            context_headers: pairs(&[("x-tier", "tier"), ("x-absent", "mine")]),
            ..Settings::default()
        };

        let caller_context = Struct {
            fields: ["region", "mine"]
                .map(|key| (key.to_owned(), Value::from("own")))
                .into(),
        };

        let headers = HeaderMap::from_iter([("x-tier".parse().unwrap(), "2".parse().unwrap())]);
        let relayed = Overlay::received(Overlay::new(&settings).for_relays());
        let seen = Overlay::new(&settings).over(Some(caller_context.clone()), &headers);
        assert_eq!(relayed.over(Some(caller_context), &headers), seen);
        for (key, value) in [("region", "eu"), ("tier", "2"), ("mine", "own")] {
            assert_eq!(seen.fields[key], Value::from(value), "{key}");
        }

        let sent = Struct {
            fields: [
                ("tier".to_owned(), Value::from(3.0)),
                ("region".to_owned(), Value::from(Kind::NullValue(0))),
            ]
            .into(),
        };
        let filled = Overlay::new(&settings).under(Some(sent), &headers);
        assert_eq!(filled.fields["tier"], Value::from(3.0));
        assert_eq!(filled.fields["region"], Value::from("eu"));
        let omitted = Overlay::new(&settings).under(None, &headers);
        assert_eq!(omitted.fields["region"], Value::from("eu"));
        assert!(
            Overlay::new(&Settings::default())
                .over(None, &headers)
                .fields
                .is_empty()
        );
    }
}
