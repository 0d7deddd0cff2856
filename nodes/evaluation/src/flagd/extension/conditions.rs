//! Writes a condition for the operator `$condition`, with its values parsed, so that providers only compare.
//!
//! ```text
//!   email ends_with "@ACME.example" ignore-case
//!   {"attribute": "email", "test": "endsWith", "values": ["@acme.example"], "lowercase": true}
//! ```
//!
//! | `test` | `values` |
//! |---|---|
//! | `in`, `contains`, `startsWith`, `endsWith` | Any of them may match |
//! | `exists` | None |
//! | `number`, `version`, `time` | The bound, which `sign` compares with. A time is in Unix milliseconds |
//! | `date` | The day as the number YYYYMMDD, and its first second |
//! | `matches` | The steps of an automaton, as `pattern.rs` describes them |
//! | `inNetwork` | For each network: the bits of an address, its first address in hexadecimal, and the length of its prefix |
//! | `inBuckets` | The range of positions that `hashing` must give |

use std::net::IpAddr;

use featureops_proto::internal::flag::time_bound;
use featureops_proto::internal::value::string_of;
use featureops_proto::unix_ms;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{self};
use prost_types::value::Kind;
use serde_json::{Value as Json, json};

use super::pattern;
use crate::TARGETING_KEY_ATTRIBUTE;
use crate::bound::{self, Bound};
use crate::extended::{self, CURRENT_TIME};
use crate::flagd::value::to_json;
use crate::hashing::DEFAULT_BUCKETS;
use crate::identity::{both_key_forms, converts_key};

/// `None` if the condition is not well formed.
pub(super) fn written(given: &v1::Condition) -> Option<Json> {
    let options = given.options.as_deref().cloned().unwrap_or_default();
    let (mut positive, negate) = extended::positive(given);
    let time = time_bound(given);
    let lowercase = options.ignore_case
        && time.is_none()
        && !matches!(given.operator(), Operator::Matches | Operator::InNetwork);

    if lowercase {
        for value in &mut positive.values {
            if let Some(Kind::StringValue(text)) = &mut value.kind {
                *text = text.to_lowercase();
            }
        }
    }

    let (test, values) = match &time {
        Some(time) => ("time", json!([unix_ms(time)])),
        None => test_of(&positive, options.ignore_case)?,
    };

    let mut written = json!({ "attribute": given.attribute, "test": test, "values": values });
    let fields = written.as_object_mut()?;
    if let Some(sign) = bound::sign(given.operator()) {
        fields.insert("sign".to_owned(), sign.into());
    }
    if given.operator() == Operator::InBuckets {
        fields.insert("hashing".to_owned(), hashing(options.hashing.as_ref()?));
    }

    let switches = [
        ("negate", negate),
        ("lowercase", lowercase),
        ("anyItem", options.any_item),
        ("convert", options.convert || converts_key(given)),
        ("orTargetingKey", options.or_targeting_key),
        (
            "orClock",
            matches!(test, "time" | "date") && given.attribute == CURRENT_TIME,
        ),
    ];
    for (name, _) in switches.into_iter().filter(|(_, is_on)| *is_on) {
        fields.insert(name.to_owned(), true.into());
    }

    Some(written)
}

/// The name and the values of the test, for a condition with a positive operator.
fn test_of(condition: &v1::Condition, ignore_case: bool) -> Option<(&'static str, Json)> {
    let values = both_key_forms(condition).unwrap_or_else(|| condition.values.clone());
    let texts = || values.iter().filter_map(string_of);
    let test = match (condition.operator(), Bound::of(condition)) {
        (_, Some(Bound::Date(day, first_second))) => {
            return Some(("date", json!([day, first_second])));
        }
        (Operator::Matches, _) => {
            let steps = pattern::steps(&extended::any_pattern(texts()), ignore_case)?;
            return Some(("matches", steps.into()));
        }
        (Operator::InNetwork, _) => {
            return Some(("inNetwork", texts().map(network).collect::<Option<_>>()?));
        }
        (_, Some(Bound::Version(version))) => return Some(("version", json!([&*version]))),
        (operator, _) if bound::sign(operator).is_some() => "number",
        (Operator::Equals | Operator::In, _) => "in",
        (Operator::Contains, _) => "contains",
        (Operator::StartsWith, _) => "startsWith",
        (Operator::EndsWith, _) => "endsWith",
        (Operator::Exists, _) => "exists",
        (Operator::InBuckets, _) => "inBuckets",
        _ => return None,
    };

    Some((test, values.iter().map(to_json).collect()))
}

fn network(text: &str) -> Option<Json> {
    let network = extended::network(text, "").ok()?;
    let first = match network.network() {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    };
    Some(json!([
        network.max_prefix_len(),
        format!("{first:x}"),
        network.prefix_len()
    ]))
}

/// Another product's hashing, with its defaults filled in.
pub(super) fn hashing(given: &v1::Hashing) -> Json {
    let attributes = match given.attributes.as_slice() {
        [] => json!([TARGETING_KEY_ATTRIBUTE]),
        named => json!(named),
    };
    let buckets = match given.buckets {
        0 => DEFAULT_BUCKETS,
        buckets => buckets,
    };

    json!({
        "function": given.function().as_str_name(),
        "seed": given.seed,
        "attributes": attributes,
        "buckets": buckets,
    })
}
