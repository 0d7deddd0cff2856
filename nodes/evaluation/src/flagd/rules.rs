//! Native rules as JsonLogic that means the same in every client.
//!
//! JsonLogic converts types where native conditions never do, its engines differ in how, and some refuse to answer
//! where others convert. So a comparison stands behind guards made of what all of them agree on:
//!
//! | guard | written | because |
//! |---|---|---|
//! | is a text | `starts_with(x, "")` | null or false for all but texts |
//! | is no list | `in(x, merge(x))` | a list is merged away, anything else is found in itself |
//! | begins like a number | `in(substr(cat(x), 0, 1), "-0123456789")` | not so null, booleans, `[object Object]`, `{…` |
//! | is there | `!==(x, null)` | missing is null |
//!
//! A number is what is there, no list, no text and begins like one. Booleans are guarded too, because in Python
//! `True == 1`. A list is searched as `merge(x)`, which is a list whatever x is.
//!
//! A rule is a pair in one flat `if`; what always holds becomes its last argument and ends it, as does the allocation.
//! An experiment hashes its salt and the unit.
//! A split is `fractional` without a first argument: flag key and unit. Without a unit it gives null, which serves the
//! default, also here. A ramp is the same with weights from `$flagd.timestamp`: the client's own clock.
//!
//! What the dialect cannot say, and so is evaluated otherwise by a client on its own:
//!
//! * a context's infinities and not-a-numbers, which are no JSON;
//! * the order of a version with leading zeros, such as `2027.01.0`;
//! * the order of a whole number beyond 2^53 that the caller passes as text;
//! * an attribute below `$flagd`: clients put their own there;
//! * an attribute's key with a backslash, or `constructor`, `__proto__` and their kin, in JavaScript;
//! * receipts (a client on its own serves the bucket's arm) and staleness;
//! * who is enrolled, and where a user first fell in a holdout: a client on its own hashes the ids in the context.

use featureops_proto::internal::flag::{is_plain, time_bound};
use featureops_proto::internal::units::DAY_SECONDS;
use featureops_proto::internal::value::string_of;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::{self, rule};
use featureops_values::time::MAX_UNIX_SECONDS;
use featureops_values::version::Version;
use prost_types::Value;
use prost_types::value::Kind;
use serde_json::{Value as Json, json};

use super::doubts::{self, Doubt};
use super::segments::{Inlining, every, signed};
use super::value::{number_to_json, to_json};
use super::{extension, versions};
use crate::bound::{self, Bound};
use crate::bucket::BUCKETS;
use crate::ramp::Shares;
use crate::{extended, personalized, placement, split};

/// A native flag's targeting; `None` when it has one answer.
pub(super) fn targeting(flag: &v1::Flag, segments: &Inlining<'_, '_>) -> Option<Json> {
    let mut arguments = Vec::new();
    let mut last = None;
    let is_extended = segments.extended_in().is_some();
    'rules: for (position, rule) in flag.rules.iter().enumerate() {
        let served = match &rule.serve {
            Some(rule::Serve::Variant(variant)) => Json::from(variant.as_str()),
            Some(rule::Serve::Split(split)) if is_extended => extension::split(flag, split),
            Some(rule::Serve::Split(
                split @ v1::Split {
                    hashing: Some(hashing),
                    ..
                },
            )) => {
                segments.is_exact.set(false);
                hashed(hashing, salted(&hashing.seed, split::stretches(split)))
            }
            Some(rule::Serve::Split(split)) => by_own_buckets(flag, split),
            Some(rule::Serve::Ramp(ramp)) => {
                let Ok(shares) = Shares::of(ramp) else {
                    return Some(broken());
                };
                let default = flag.default_variant.as_deref();
                let otherwise = if ramp.otherwise.is_empty() {
                    default
                } else {
                    Some(ramp.otherwise.as_str())
                };

                json!({ "fractional": ramp_stretches(&shares, ramp.variant.as_str().into(), otherwise.into()) })
            }
            // Validation rejects it; the flag answers GENERAL here, and an error there.
            None => return Some(broken()),
        };

        let served = unless_held(flag, Some(&rule.id), |variant| variant.into(), served);
        let in_doubt = |is_blind| doubts::refuge_of_rule(flag, position, is_blind).map(Json::from);
        let Some(pairs) = doubts::pairs(rule, served, segments, in_doubt) else {
            return Some(broken());
        };
        for [condition, served] in pairs {
            match condition {
                Json::Bool(false) => {}
                Json::Bool(true) => {
                    last = Some(served);
                    break 'rules;
                }
                condition => arguments.extend([condition, served]),
            }
        }
    }

    last = last.or_else(|| after_rules(flag, segments));
    match (arguments.is_empty(), last) {
        (true, None) => None,
        // Clients want an object, not a bare name.
        (true, Some(Json::String(variant))) => Some(json!({ "if": [true, variant] })),
        (true, Some(fractional)) => Some(fractional),
        (false, last) => {
            arguments.extend(last);
            Some(json!({ "if": arguments }))
        }
    }
}

/// A split by the flag's own buckets, and not by another product's.
pub(super) fn by_own_buckets(flag: &v1::Flag, split: &v1::Split) -> Json {
    if split.attribute.is_empty() {
        return fractional(split::stretches(split));
    }
    let key = featureops_proto::id_of(&flag.name, featureops_proto::Collection::Flags);
    let rule =
        json!({ "if": [super::prerequisites::has_unit(), salted(key, split::stretches(split))] });
    by_attribute(&split.attribute, rule)
}

/// What a user gets whom no rule matches. `None`: the default.
pub(super) fn after_rules(flag: &v1::Flag, segments: &Inlining<'_, '_>) -> Option<Json> {
    let allocation = match (&flag.allocation, segments.extended_in()) {
        (Some(given), Some(environment)) => extension::experiment(environment, given),
        (Some(given), None) => allocation(given),
        (None, _) => Json::Null,
    };

    Some(unless_held(
        flag,
        None,
        |variant| variant.into(),
        allocation,
    ))
    .filter(|rule| !rule.is_null())
}

/// `otherwise`, except for users who keep a variant from before a ship: instead of `rule`, or without one instead of the default.
pub(super) fn unless_held(
    flag: &v1::Flag,
    rule: Option<&String>,
    write: impl Fn(&str) -> Json,
    otherwise: Json,
) -> Json {
    let mut arguments = Vec::new();
    for held in flag
        .held_variants
        .iter()
        .filter(|held| held.applies_to(flag))
    {
        if rule.is_some_and(|id| !held.shipped_rules.contains(id)) {
            continue;
        }
        let mut is_held = slotted(
            &placement::holdout_text(&held.holdout),
            &[(0, held.basis_points)],
            "in",
        );

        if held.follows_sign_in {
            is_held = is_held.map(|condition| by_first_id(condition, ""));
        }
        let condition = all([super::prerequisites::has_unit()]
            .into_iter()
            .chain(is_held)
            .map(|condition| by_attribute(&held.unit_attribute, condition))
            .collect());

        arguments.extend([condition.unwrap_or(Json::Bool(true)), write(&held.variant)]);
    }

    if arguments.is_empty() {
        return otherwise;
    }
    arguments.extend(Some(otherwise).filter(|rule| !rule.is_null()));
    json!({ "if": arguments })
}

/// An experiment's allocation; null for whom its layer or a holdout keeps out.
pub(super) fn allocation(given: &v1::Allocation) -> Json {
    let arms = by_leaf(given, |stretches| {
        by_salt(given, stretches, |salt, stretches| match salt {
            Some(salt) => salted(salt, stretches.into_iter()),
            None => fractional(stretches.into_iter()),
        })
    });
    // With a salt, `fractional` would hash the salt alone for a context without a key.
    let has_key =
        (!given.salt.is_empty()).then(|| by_unit(given, super::prerequisites::has_unit()));
    let arms = by_unit(given, arms);
    match all(has_key.into_iter().chain(admits(given)).collect()) {
        Some(admits) => json!({ "if": [admits, arms] }),
        None => arms,
    }
}

fn replace_key(rule: &mut Json, unit: &Json) {
    match rule {
        Json::Object(fields) if fields.get("var").is_some_and(|name| name == "targetingKey") => {
            *rule = unit.clone()
        }
        Json::Object(fields) => fields
            .values_mut()
            .for_each(|inner| replace_key(inner, unit)),
        Json::Array(items) => items.iter_mut().for_each(|inner| replace_key(inner, unit)),
        _ => {}
    }
}

/// Makes a rule read the anonymous id, else the targeting key, else `attribute` unless that is empty.
fn by_first_id(mut rule: Json, attribute: &str) -> Json {
    let names = [
        crate::ANONYMOUS_ID_ATTRIBUTE,
        crate::TARGETING_KEY_ATTRIBUTE,
        attribute,
    ];
    let ids = names
        .iter()
        .filter(|name| !name.is_empty())
        .map(|name| json!({ "var": name }));
    // An `or` would be shorter, but flagd's Node engine evaluates it wrongly inside a `cat`.
    let mut branches: Vec<Json> = ids.flat_map(|id| [id.clone(), id]).collect();
    branches.pop();
    replace_key(&mut rule, &json!({ "if": branches }));
    rule
}

/// Makes an allocation's rule read the attribute that the experiment is randomized by, as text.
pub(super) fn by_unit(given: &v1::Allocation, rule: Json) -> Json {
    by_attribute(&given.unit_attribute, rule)
}

/// Makes a rule read an attribute as text instead of the targeting key, unless the attribute is empty.
pub(super) fn by_attribute(attribute: &str, mut rule: Json) -> Json {
    if !attribute.is_empty() {
        replace_key(
            &mut rule,
            &json!({ "cat": ["", { "var": [attribute, ""] }] }),
        );
    }
    rule
}

/// The split of an allocation. A contextual bandit has one for each leaf of its tree, chosen by an `if`.
pub(super) fn by_leaf<'a>(
    given: &'a v1::Allocation,
    mut split: impl FnMut(Vec<(&'a str, u32)>) -> Json,
) -> Json {
    let mut arguments = Vec::new();
    let mut last = None;
    for (model, leaf) in given
        .model
        .iter()
        .flat_map(|model| model.rules.iter().map(move |leaf| (model, leaf)))
    {
        let test = |test: &v1::ContextTest| {
            let x = attribute(model.attributes.get(test.attribute as usize)?);
            match &test.equals {
                Some(value) => equals(&x, value),
                None => ordered("<", &x, &Value::from(test.below)),
            }
        };

        let Some(condition) = all(leaf
            .tests
            .iter()
            .map(|leaf_test| test(leaf_test).unwrap_or(Json::Bool(false)))
            .collect())
        else {
            last = Some(leaf);
            break;
        };

        arguments.extend([condition, split(personalized::stretches(given, Some(leaf)))]);
    }

    let otherwise = split(personalized::stretches(given, last));
    if arguments.is_empty() {
        return otherwise;
    }
    arguments.push(otherwise);
    json!({ "if": arguments })
}

/// The rule that finds a user's stretch. `split` writes one `fractional` for a salt, or for the flag's key without one.
pub(super) fn by_salt<'a>(
    given: &v1::Allocation,
    stretches: Vec<(&'a str, u32)>,
    mut split: impl FnMut(Option<&str>, Vec<(&'a str, u32)>) -> Json,
) -> Json {
    if given.salt.is_empty() {
        return split(None, stretches);
    }
    let is_reserved = slotted(&given.reserved_salt, &[(0, given.reserved_buckets)], "in");
    let is_reserved = match is_reserved {
        Some(condition) if given.reserved_buckets > 0 => condition,
        _ => return split(Some(&given.salt), stretches),
    };
    let mut skipped = given.reserved_buckets;
    let others = stretches.iter().map(|(variant, length)| {
        let reserved = skipped.min(*length);
        skipped -= reserved;
        (*variant, length - reserved)
    });

    let others = split(Some(&given.salt), others.collect());
    json!({ "if": [is_reserved, split(Some(&given.reserved_salt), stretches), others] })
}

/// Whether layer and holdouts leave the unit to the experiment; `None` when they always do. A flag's key is no part of it, so
/// it means the same within another flag's rule.
pub(super) fn admits(given: &v1::Allocation) -> Option<Json> {
    let placed = |follows_sign_in: bool, rule: Json| {
        if follows_sign_in {
            by_first_id(rule, &given.unit_attribute)
        } else {
            by_unit(given, rule)
        }
    };

    let mut conditions = Vec::new();
    if !given.layer.is_empty() {
        let is_in = slotted(
            &placement::layer_text(&given.layer),
            &placement::ranges(given),
            "in",
        );

        conditions.extend(
            is_in.map(|rule| placed(given.follows_sign_in && !given.layer_by_targeting_key, rule)),
        );
    }

    for share in given.holdouts.iter().filter(|share| share.basis_points > 0) {
        let is_out = slotted(
            &placement::holdout_text(&share.holdout),
            &[(0, share.basis_points)],
            "out",
        );

        conditions.extend(is_out.map(|rule| placed(given.follows_sign_in, rule)));
    }

    all(conditions)
}

/// Whether the unit's slot is in these ranges, or out of them; `None` when it always is.
fn slotted(text: &str, ranges: &[(u32, u32)], wanted: &str) -> Option<Json> {
    let mut entries: Vec<(&str, u32)> = Vec::new();
    let mut next = 0;
    for (start, end) in ranges {
        entries.extend([
            ("out", start.saturating_sub(next)),
            ("in", end.saturating_sub(*start)),
        ]);
        next = *end;
    }
    entries.push(("out", BUCKETS.saturating_sub(next)));
    entries.retain(|(_, length)| *length > 0);
    if let [(only, _)] = entries.as_slice() {
        return (*only != wanted).then_some(Json::Bool(false));
    }
    Some(json!({ "===": [salted(text, entries.into_iter()), wanted] }))
}

/// A `fractional` that hashes the salt and the unit.
fn salted<'a>(salt: &str, stretches: impl Iterator<Item = (&'a str, u32)>) -> Json {
    let mut rule = fractional(stretches);
    if let Some(Json::Array(arguments)) = rule.get_mut("fractional") {
        arguments.insert(0, json!({ "cat": [salt, { "var": "targetingKey" }] }));
    }
    rule
}

/// Weights in the order of their buckets. Empty stretches are left out and equal neighbours joined.
fn fractional<'a>(stretches: impl Iterator<Item = (&'a str, u32)>) -> Json {
    let mut entries: Vec<(&str, u64)> = Vec::new();
    for (variant, length) in stretches.filter(|(_, length)| *length > 0) {
        match entries.last_mut() {
            Some((last, sum)) if *last == variant => *sum += u64::from(length),
            _ => entries.push((variant, length.into())),
        }
    }
    json!({ "fractional": entries })
}

/// A ramp's two stretches, their weights computed from the client's clock. In integers with `+ - * min max` alone: some
/// engines serve nobody once a weight is a float.
pub(super) fn ramp_stretches(shares: &Shares, on: Json, off: Json) -> [Json; 2] {
    let second = json!({ "var": "$flagd.timestamp" });
    let start = shares.start();
    let stop = shares.stop();
    let passed = json!({ "-": [{ "min": [{ "max": [second, start] }, stop] }, start] });
    let grown = match shares.a_second() {
        1 => passed,
        factor => json!({ "*": [passed, factor] }),
    };
    let growing = match shares.at_start() {
        0 => grown.clone(),
        first => json!({ "+": [first, grown] }),
    };
    let shrinking = json!({ "-": [shares.sum() - shares.at_start(), grown] });
    [json!([on, growing]), json!([off, shrinking])]
}

/// An operator that no client knows: PARSE_ERROR.
pub(super) fn broken() -> Json {
    json!({ "does_not_compile": [] })
}

/// `None` when it always holds.
pub(super) fn all(mut conditions: Vec<Json>) -> Option<Json> {
    match conditions.len() {
        0 | 1 => conditions.pop(),
        _ => Some(json!({ "and": conditions })),
    }
}

/// Whether a rule's conditions hold: a condition, or a boolean when that is always the same. `None` when one of them is not
/// well formed.
pub(super) fn matches(rule: &v1::Rule, segments: &Inlining<'_, '_>, doubt: Doubt) -> Option<Json> {
    rule.conditions
        .iter()
        .map(|given| condition(given, segments, doubt))
        .collect::<Option<_>>()
        .map(every)
}

/// `None` when the condition is not well formed.
pub(super) fn condition(
    given: &v1::Condition,
    segments: &Inlining<'_, '_>,
    doubt: Doubt,
) -> Option<Json> {
    if let Some(environment) = segments.extended_in() {
        return extension::condition(environment, given);
    }
    if is_plain(given) {
        return plain(given, attribute(&given.attribute), segments, doubt);
    }
    let (positive, negate) = extended::positive(given);
    let doubt = doubt.below(negate);
    let options = given.options.as_deref().cloned().unwrap_or_default();
    let is_exact = is_plain(&positive) && !options.convert && !options.ignore_case;
    segments.is_exact.set(segments.is_exact.get() && is_exact);
    let mut x = attribute(&given.attribute);
    if options.or_targeting_key {
        x = json!({ "if": [is_there(&x), x, { "var": crate::TARGETING_KEY_ATTRIBUTE }] });
    }
    let holds = match (&options.hashing, time_bound(given), given.values.as_slice()) {
        (Some(hashing), _, [from, to]) if given.operator() == Operator::InBuckets => {
            let [from, to] = [from, to].map(|end| {
                (crate::as_float(end).unwrap_or(0.0).clamp(0.0, 1.0) * f64::from(BUCKETS)) as u32
            });
            json!({ "!!": [hashed(hashing, slotted(&hashing.seed, &[(from, to)], "in").unwrap_or(Json::Bool(true)))] })
        }
        (_, Some(time), _) if given.attribute == extended::CURRENT_TIME => {
            json!({ bound::sign(given.operator())?: [{ "var": "$flagd.timestamp" }, time.seconds] })
        }
        _ if !is_plain(&positive) => segments.undecided(doubt, Json::Bool(false), is_there(&x)),
        _ => {
            let as_written = if options.any_item {
                let item = plain(&positive, json!({ "var": "" }), segments, doubt)?;
                json!({ "some": [{ "merge": [x] }, item] })
            } else {
                plain(&positive, x.clone(), segments, doubt)?
            };

            // Converting and ignoring case only add values that match.
            if is_exact {
                as_written
            } else {
                segments.undecided(doubt, as_written, is_there(&x))
            }
        }
    };

    Some(signed(negate, holds))
}

/// A rule about the targeting key, made to read the id that a hashing names. The shares are the same, but not the buckets.
fn hashed(hashing: &v1::Hashing, rule: Json) -> Json {
    let mut rule = json!({ "if": [super::prerequisites::has_unit(), rule] });
    if !hashing.attributes.is_empty() {
        let id = hashing.attributes.iter().rev().fold(
            json!(""),
            |otherwise, name| json!({ "var": [name, otherwise] }),
        );
        replace_key(&mut rule, &json!({ "cat": ["", id] }));
    }
    rule
}

/// A condition without options, about the value `x`.
fn plain(
    given: &v1::Condition,
    x: Json,
    segments: &Inlining<'_, '_>,
    doubt: Doubt,
) -> Option<Json> {
    let first = given.values.first();
    if let Some(forms) = crate::identity::both_key_forms(given) {
        let found = is_in(&x, &forms)?;
        return Some(
            if matches!(given.operator(), Operator::Equals | Operator::In) {
                found
            } else {
                not(found)
            },
        );
    }

    if let Some(bound) = Bound::of(given) {
        // flagd's `sem_ver` has no fourth number.
        if matches!(&bound, Bound::Version(text) if Version::strict(text).is_none()) {
            segments.is_exact.set(false);
            return Some(segments.undecided(doubt, Json::Bool(false), is_there(&x)));
        }

        let x = match bound {
            Bound::Date(..) if given.attribute == extended::CURRENT_TIME => {
                json!({ "if": [is_there(&x), x, { "var": "$flagd.timestamp" }] })
            }
            _ => x,
        };

        return by_bound(given.operator(), &x, &bound);
    }

    if let Some(sign) = bound::sign(given.operator())
        && crate::identity::converts_key(given)
    {
        let as_number = ordered(sign, &x, first?)?;
        return Some(json!({ "or": [as_number, ordered_digits(sign, &x, first?)?] }));
    }

    let any = |test: &dyn Fn(&Value) -> Option<Json>| {
        let mut tests = given.values.iter().map(test).collect::<Option<Vec<_>>>()?;
        if tests.len() > 1 {
            Some(json!({ "or": tests }))
        } else {
            tests.pop()
        }
    };

    Some(match given.operator() {
        Operator::Unspecified | Operator::Matches | Operator::InNetwork | Operator::InBuckets => {
            return None;
        }
        Operator::InSegment | Operator::NotInSegment => segments.condition(given, doubt)?,
        Operator::Equals => equals(&x, first?)?,
        Operator::NotEquals => not(equals(&x, first?)?),
        Operator::In => is_in(&x, &given.values)?,
        Operator::NotIn => not(is_in(&x, &given.values)?),
        Operator::Less => ordered("<", &x, first?)?,
        Operator::LessOrEqual => ordered("<=", &x, first?)?,
        Operator::Greater => ordered(">", &x, first?)?,
        Operator::GreaterOrEqual => ordered(">=", &x, first?)?,
        Operator::StartsWith => any(&|part| Some(json!({ "starts_with": [x, string_of(part)?] })))?,
        Operator::EndsWith => any(&|part| Some(json!({ "ends_with": [x, string_of(part)?] })))?,
        Operator::Contains => any(&|part| contains(&x, part))?,
        Operator::Exists => is_there(&x),
        Operator::NotExists => json!({ "===": [x, null] }),
    })
}

/// The attribute's value, null when it is missing.
///
/// An object's key is looked up with a default: without one, Node's interpreter gives `x` for `x.y` when `x` is falsy.
/// Engines index texts and lists, and know their length; a native path descends into objects only. So where a key could
/// be either, what it is looked up in must be no text and no list.
fn attribute(path: &str) -> Json {
    let found = look_up(path);
    let ends = path.match_indices('.').map(|(at, _)| at);
    let guards: Vec<Json> = ends
        .filter_map(|at| path.split_at_checked(at))
        .filter(|(_, rest)| {
            let key = rest
                .trim_start_matches('.')
                .split('.')
                .next()
                .unwrap_or_default();

            key == "length" || key.bytes().all(|byte| byte.is_ascii_digit())
        })
        .flat_map(|(prefix, _)| {
            let prefix = look_up(prefix);
            [is_no_list(&prefix), not(is_text(&prefix))]
        })
        .collect();

    match all(guards) {
        Some(guard) => json!({ "if": [guard, found, null] }),
        None => found,
    }
}

fn look_up(path: &str) -> Json {
    if path.contains('.') {
        json!({ "var": [path, null] })
    } else {
        json!({ "var": path })
    }
}

pub(super) fn not(condition: Json) -> Json {
    json!({ "!": [condition] })
}

fn is_there(x: &Json) -> Json {
    json!({ "!==": [x, null] })
}

fn is_text(x: &Json) -> Json {
    json!({ "starts_with": [x, ""] })
}

fn is_no_list(x: &Json) -> Json {
    json!({ "in": [x, { "merge": [x] }] })
}

fn begins_like_a_number(x: &Json) -> Json {
    json!({ "in": [{ "substr": [{ "cat": [x] }, 0, 1] }, "-0123456789"] })
}

/// A value that Python takes for another: `True == 1` and `False == 0`.
fn is_ambiguous(value: &Value) -> bool {
    match value.kind {
        Some(Kind::BoolValue(_)) => true,
        Some(Kind::NumberValue(number)) => number == 0.0 || number == 1.0,
        _ => false,
    }
}

fn equals(x: &Json, value: &Value) -> Option<Json> {
    let same = json!({ "===": [x, scalar(value)?] });
    Some(match value.kind {
        Some(Kind::BoolValue(_)) => json!({ "and": [same, not(begins_like_a_number(x))] }),
        _ if is_ambiguous(value) => json!({ "and": [same, begins_like_a_number(x)] }),
        _ => same,
    })
}

fn is_in(x: &Json, values: &[Value]) -> Option<Json> {
    let (ambiguous, clear): (Vec<&Value>, Vec<&Value>) =
        values.iter().partition(|value| is_ambiguous(value));
    let mut found = Vec::new();
    if !clear.is_empty() {
        let clear = clear
            .into_iter()
            .map(scalar)
            .collect::<Option<Vec<Json>>>()?;
        found.push(json!({ "in": [x, clear] }));
    }
    for value in ambiguous {
        found.push(equals(x, value)?);
    }
    match found.len() {
        0 | 1 => found.pop(),
        _ => Some(json!({ "or": found })),
    }
}

/// The featureops providers recognize this form, so that they order long ids as a node does.
fn ordered(operator: &str, x: &Json, bound: &Value) -> Option<Json> {
    let Some(Kind::NumberValue(bound)) = bound.kind else {
        return None;
    };
    let compared = json!({ operator: [x, number_to_json(bound)] });
    Some(json!({
        "and": [is_there(x), is_no_list(x), not(is_text(x)), begins_like_a_number(x), compared]
    }))
}

/// The order of a text of up to 20 digits. Each is checked, because engines differ in how they convert other text.
fn ordered_digits(sign: &str, x: &Json, bound: &Value) -> Option<Json> {
    const MAX_DIGITS: u8 = 20;
    let character = |at: u8| json!({ "substr": [x, at, 1] });
    let mut digit_or_end: Vec<String> = (0..10).map(|digit| format!("{digit}")).collect();
    digit_or_end.push(String::new());

    let mut tests = vec![is_text(x), json!({ "!==": [x, ""] })];
    tests.extend((0..MAX_DIGITS).map(|at| json!({ "in": [character(at), digit_or_end] })));
    tests.push(json!({ "===": [character(MAX_DIGITS), ""] }));
    tests.push(json!({ sign: [{ "+": [x] }, number_to_json(crate::as_float(bound)?)] }));
    Some(json!({ "and": tests }))
}

/// Engines do not agree on the order of texts, so a date's digits are compared as a number.
fn by_bound(operator: Operator, x: &Json, bound: &Bound) -> Option<Json> {
    let sign = bound::sign(operator)?;
    let (day, start) = match bound {
        Bound::Version(version) => {
            return Some(json!({ "and": [is_text(x), versions::ordered(x, sign, version)] }));
        }
        Bound::Date(day, start) => (day, *start),
    };

    let part = |start: u8, length: u8| json!({ "substr": [x, start, length] });
    let digits: Vec<String> = (0..10).map(|digit| format!("{digit}")).collect();
    let mut of_text = vec![is_text(x)];
    of_text.extend((0..10).map(|at| match at {
        4 | 7 => json!({ "===": [part(at, 1), "-"] }),
        _ => json!({ "in": [part(at, 1), digits] }),
    }));

    of_text
        .push(json!({ sign: [{ "+": [{ "cat": [part(0, 4), part(5, 2), part(8, 2)] }] }, day] }));
    let (sign, second) = match operator {
        Operator::Less => ("<", start),
        Operator::LessOrEqual => ("<", start + DAY_SECONDS),
        Operator::Greater => (">=", start + DAY_SECONDS),
        _ => (">=", start),
    };

    let limit = json!({ "if": [{ "<": [x, MAX_UNIX_SECONDS as i64] }, second, second * 1_000] });
    let of_number = json!([is_there(x), is_no_list(x), not(is_text(x)), begins_like_a_number(x), { sign: [x, limit] }]);
    Some(json!({ "or": [{ "and": of_text }, { "and": of_number }] }))
}

/// A text in a text, or a scalar in a list.
fn contains(x: &Json, part: &Value) -> Option<Json> {
    let wanted = scalar(part)?;
    let list = json!({ "merge": [x] });
    Some(match &part.kind {
        // Whatever equals the part also contains it, so a text may be taken for the list of itself.
        Some(Kind::StringValue(text)) if text.is_empty() => {
            json!({ "or": [is_text(x), { "in": [wanted, list] }] })
        }
        Some(Kind::StringValue(_)) => {
            json!({ "or": [{ "and": [is_text(x), { "in": [wanted, x] }] }, { "in": [wanted, list] }] })
        }
        _ if is_ambiguous(part) => {
            let same = equals(&json!({ "var": "" }), part)?;
            json!({ "and": [not(is_no_list(x)), { "some": [list, same] }] })
        }
        _ => json!({ "and": [not(is_no_list(x)), { "in": [wanted, list] }] }),
    })
}

fn scalar(value: &Value) -> Option<Json> {
    match value.kind {
        Some(Kind::BoolValue(_) | Kind::NumberValue(_) | Kind::StringValue(_)) => {
            Some(to_json(value))
        }
        _ => None,
    }
}
