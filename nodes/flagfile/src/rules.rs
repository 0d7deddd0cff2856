//! Turns an expression that gives a variant into a flag's rules, default and prerequisites.

use featureops_evaluation::{BUCKETS, as_float};
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Flag, Hashing, Prerequisite, Rule, Split, WeightedVariant};
use prost_types::value::Kind;
use serde_json::{Value, json};

use crate::Result;
use crate::clauses::{self, Clause, clauses, product};
use crate::fields::{Fields, each, number, plain};
use crate::forms::{self, OFF, REQUIRES, SPLIT};
use crate::logic::{first_match, unsupported};

/// Conditions, and what they serve: `None` is the default in the caller's code. The last of a list has no conditions.
type Branch = (Clause, Option<Serve>);

fn basis_points(share: f64) -> u32 {
    (share.clamp(0.0, 1.0) * f64::from(BUCKETS)).round() as u32
}

/// The last result takes what is left.
fn hashed_split(mut hashing: Hashing, ends: &[(String, f64)]) -> Serve {
    let mut variants = Vec::<WeightedVariant>::new();
    let mut start = 0.0;
    for (at, (variant, end)) in ends.iter().enumerate() {
        let end = if at + 1 == ends.len() {
            1.0
        } else {
            end.min(1.0)
        };

        if end > start {
            let weight_basis_points = basis_points(end) - basis_points(start);
            variants.push(WeightedVariant {
                variant: variant.clone(),
                weight_basis_points,
            });

            hashing.exact_ends.push(end);
            start = end;
        }
    }

    let is_whole = |end: &f64| f64::from(basis_points(*end)) / f64::from(BUCKETS) == *end;

    // An end stands in for the first boundary that it rounds to, so all are needed if two round alike.
    if variants
        .iter()
        .all(|variant| variant.weight_basis_points > 0)
    {
        hashing.exact_ends.retain(|end| !is_whole(end));
    }

    // At 0% or 100%, the empty side stays, so that a later change of the share keeps the buckets.
    if let [only] = variants.as_slice()
        && let Some(at) = ends
            .iter()
            .rposition(|(variant, _)| *variant != only.variant)
        && let Some((variant, end)) = ends
            .get(at)
            .filter(|_| !hashing.attributes.is_empty() || !is_total(&hashing))
    {
        variants.insert(
            usize::from(*end > 0.0),
            WeightedVariant {
                variant: variant.clone(),
                weight_basis_points: 0,
            },
        );
    }

    match variants.as_slice() {
        [only] if is_total(&hashing) => Serve::Variant(only.variant.clone()),
        _ => Serve::Split(Split {
            variants,
            hashing: Some(Box::new(hashing)),
            ..Split::default()
        }),
    }
}

/// Whether the hashing places a user without an id too.
fn is_total(hashing: &Hashing) -> bool {
    use featureops_proto::v1::hashing::Function::{Flipt, FliptThreshold, Launchdarkly};
    matches!(hashing.function(), Launchdarkly | Flipt | FliptThreshold)
}

/// flagd's `fractional`, if a native split has the same buckets.
fn fractional(operands: &[Value]) -> Result<Serve> {
    let (attribute, shares) =
        match operands {
            [by, shares @ ..] if !by.is_array() => match by.list("cat")? {
                [key, unit]
                    if key.at("var") == "$flagd.flagKey"
                        && !unit.text("var").contains(['.', '$'])
                        && !unit.text("var").is_empty() =>
                {
                    (unit.text("var"), shares)
                }
                _ => return Err(
                    "a split that does not hash the flag's key and one attribute has other buckets as a rule"
                        .to_owned(),
                ),
            },
            shares => ("", shares),
        };

    let weights = each(shares, |share| match share.as_array().map(Vec::as_slice) {
        Some([Value::String(variant)]) => Ok((variant, 1)),
        Some([Value::String(variant), weight]) => Ok((
            variant,
            weight
                .as_u64()
                .filter(|weight| *weight < 1 << 31)
                .ok_or("a weight is computed")?,
        )),
        _ => Err("a split's variant is computed".to_owned()),
    })?;

    let total = weights.iter().map(|(_, weight)| weight).sum::<u64>();
    let variants = weights
        .into_iter()
        .map(|(variant, weight)| match weight * u64::from(BUCKETS) {
            scaled if total > 0 && scaled % total == 0 => Ok(WeightedVariant {
                variant: variant.clone(),
                weight_basis_points: (scaled / total) as u32,
            }),
            _ => Err("a split's shares are finer than 0.01%".to_owned()),
        });

    Ok(Serve::Split(Split {
        variants: variants.collect::<Result<_>>()?,
        attribute: attribute.to_owned(),
        ..Split::default()
    }))
}

fn branches(result: &Value, is_met: &dyn Fn(&Value) -> bool) -> Result<Vec<Branch>> {
    let always = |serve| Ok(vec![(Vec::new(), serve)]);
    match result {
        Value::Null => always(None),
        Value::String(_) | Value::Bool(_) => always(Some(Serve::Variant(plain(result)))),
        _ if result.has("fractional") => always(Some(fractional(result.list("fractional")?)?)),
        _ if result.has(SPLIT) => {
            let hashing = result.at(SPLIT).at("hashing");
            let ends = each(result.at(SPLIT).list("ends")?, |end| {
                Ok((
                    end.get(0).cloned().unwrap_or_default(),
                    number(end.get(1).unwrap_or(&Value::Null))?,
                ))
            })?;

            match ends
                .iter()
                .map(|(name, end)| Some((name.as_str()?.to_owned(), *end)))
                .collect::<Option<Vec<_>>>()
            {
                Some(named) if !named.is_empty() => {
                    always(Some(hashed_split(clauses::hashing(hashing)?, &named)))
                }
                _ => {
                    let starts = [0.0].into_iter().chain(ends.iter().map(|(_, end)| *end));
                    let ranges = starts.zip(&ends).map(|(start, (name, end))| {
                        (forms::buckets(hashing, start, *end), name.clone())
                    });
                    branches(
                        &first_match(ranges.filter(|(_, name)| !name.is_null()), Value::Null),
                        is_met,
                    )
                }
            }
        }
        _ if result.has("if") => {
            let (pairs, last) = result.list("if")?.as_chunks::<2>();
            let otherwise = [json!(true), last.first().cloned().unwrap_or_default()];
            let mut all = Vec::new();
            for [test, then] in pairs.iter().chain([&otherwise]) {
                let when = clauses(test, true, is_met)?;
                for (conditions, serve) in if when.is_empty() {
                    Vec::new()
                } else {
                    branches(then, is_met)?
                } {
                    all.extend(
                        product(&when, &[conditions])?
                            .into_iter()
                            .map(|clause| (clause, serve.clone())),
                    );
                }

                if let Some(at) = all.iter().position(|(conditions, _)| conditions.is_empty()) {
                    all.truncate(at + 1);
                    break;
                }
            }

            Ok(all)
        }
        _ => Err(unsupported(
            result
                .as_object()
                .and_then(|fields| fields.keys().next())
                .map_or("", String::as_str),
        )),
    }
}

fn requirements<'v>(expression: &'v Value, found: &mut Vec<&'v Value>) {
    match expression {
        Value::Object(fields) => match fields.get(REQUIRES) {
            Some(requirement) if !found.contains(&requirement) => found.push(requirement),
            _ => fields.values().for_each(|inner| requirements(inner, found)),
        },
        Value::Array(items) => items.iter().for_each(|inner| requirements(inner, found)),
        _ => {}
    }
}

/// What everyone gets who misses one prerequisite. It must be the same for all, because it becomes the default.
fn unmet(rule: &Value, required: &[&Value]) -> Result<Option<Option<String>>> {
    let mut served = Vec::new();
    for missed in required {
        served.extend(
            branches(rule, &|requirement| requirement != *missed)?
                .into_iter()
                .map(|(_, serve)| serve),
        );
    }
    served.dedup();
    match served.as_slice() {
        [] => Ok(None),
        [None] => Ok(Some(None)),
        [Some(Serve::Variant(variant))] => Ok(Some(Some(variant.clone()))),
        _ => Err("a prerequisite applies to only some of its rules".to_owned()),
    }
}

/// A rule cannot serve the fallback value, so the later rules exclude its users instead.
fn without_nulls(all: Vec<Branch>) -> Result<Vec<(Clause, Serve)>> {
    let mut rules = Vec::new();
    let mut others = vec![Vec::new()];
    let last = all
        .iter()
        .rposition(|(_, serve)| serve.is_some())
        .map_or(0, |at| at + 1);

    for (conditions, serve) in all.into_iter().take(last) {
        match serve {
            Some(serve) => rules.extend(
                product(&others, &[conditions])?
                    .into_iter()
                    .map(|clause| (clause, serve.clone())),
            ),
            None => {
                others = product(
                    &others,
                    &conditions
                        .into_iter()
                        .map(|condition| vec![clauses::negated(condition)])
                        .collect::<Vec<_>>(),
                )?
            }
        }
    }

    Ok(rules)
}

/// A rule with one condition on buckets: its other conditions, the hashing, and the variant with its range.
fn ranged((conditions, serve): &(Clause, Serve)) -> Option<(Clause, Hashing, (f64, f64, String))> {
    let (ranges, others): (Vec<&Condition>, Vec<_>) = conditions
        .iter()
        .partition(|condition| condition.operator() == Operator::InBuckets);
    let ([range], Serve::Variant(variant)) = (ranges.as_slice(), serve) else {
        return None;
    };
    let hashing = range
        .options
        .as_ref()
        .filter(|options| !options.negate)?
        .hashing
        .clone()?;

    let from = as_float(range.values.first()?)?;
    let to = as_float(range.values.get(1)?)?;
    Some((
        others.into_iter().cloned().collect(),
        hashing,
        (from, to, variant.clone()),
    ))
}

/// The last rules as splits, if they divide the same buckets alike.
///
/// A split names a variant for every bucket, so the buckets that no rule covers would miss a later change of the default. That
/// is harmless only for a share of an on/off flag, whose other buckets get the flag once it is turned on.
fn as_splits(
    last: &[(Clause, Serve)],
    default: &str,
    is_on_off: bool,
) -> Option<Vec<(Clause, Serve)>> {
    let all = last.iter().map(ranged).collect::<Option<Vec<_>>>()?;
    let (first, hashing, _) = all.first()?;
    let ranges_of = |audience: &Clause| {
        all.iter()
            .filter(|(range_audience, ..)| range_audience == audience)
            .map(|(.., range)| range)
            .collect::<Vec<_>>()
    };

    let ranges = ranges_of(first);
    if all.iter().any(|(audience, range_hashing, _)| {
        range_hashing != hashing || ranges_of(audience) != ranges
    }) {
        return None;
    }

    let covered: f64 = ranges.iter().map(|(from, to, _)| to - from).sum();
    let is_share = is_on_off && ranges.iter().all(|(.., variant)| variant != default);
    if basis_points(covered) < BUCKETS && !is_share {
        return None;
    }

    let mut ends = Vec::new();
    let mut start = 0.0;
    for (from, to, variant) in ranges {
        (*from >= start).then_some(())?;
        ends.extend([(default.to_owned(), *from), (variant.clone(), *to)]);
        start = *to;
    }

    ends.push((default.to_owned(), 1.0));
    let mut splits: Vec<(Clause, Serve)> = Vec::new();
    for (audience, ..) in &all {
        if splits
            .iter()
            .all(|(split_audience, _)| split_audience != audience)
        {
            splits.push((audience.clone(), hashed_split(hashing.clone(), &ends)));
        }
    }

    Some(splits)
}

/// Gives `flag` the rules of an expression's native view. Null serves the flag's default variant, or none if it has none.
pub(crate) fn lower(expression: &Value, flag: &mut Flag) -> Result<()> {
    let mut rule = expression;
    if let [inner, serves_variant] = expression.list(OFF)? {
        rule = inner;
        flag.disabled = true;
        flag.disabled_serves_safe = *serves_variant == true && flag.safe_variant.is_some();
    }

    let mut required = Vec::new();
    requirements(rule, &mut required);
    let mut all = branches(rule, &|_| true)?;
    let named_count = all
        .iter()
        .rposition(|(_, serve)| serve.is_some())
        .map_or(0, |at| at + 1);
    for (_, serve) in all.iter_mut().filter(|(_, serve)| serve.is_none()) {
        *serve = flag.default_variant.clone().map(Serve::Variant);
    }
    let has_nulls = all.iter().any(|(_, serve)| serve.is_none());
    let is_imported_split = |split: &Split| split.hashing.is_some();
    flag.default_variant = match (
        unmet(rule, &required)?,
        all.last().and_then(|(_, serve)| serve.as_ref()),
    ) {
        (Some(Some(_)), _) if has_nulls => {
            return Err(
                "it serves the fallback value, but not for an unmet prerequisite".to_owned(),
            );
        }
        (Some(served), _) => served,
        _ if has_nulls => None,
        // A user without a key gets the default from flagd's splits, so it must stay.
        _ if all.iter().any(
            |(_, serve)| matches!(serve, Some(Serve::Split(split)) if !is_imported_split(split)),
        ) =>
        {
            flag.default_variant.take()
        }
        (_, Some(Serve::Variant(variant))) => Some(variant.clone()),
        _ => flag.safe_variant.clone(),
    };

    let mut rules = without_nulls(all)?;
    if let Some(default) = &flag.default_variant {
        // A rule that names today's default stays: it is an exclusion or an exception once the default changes.
        let is_default =
            |serve: &Serve| matches!(serve, Serve::Variant(variant) if variant == default);
        if rules
            .iter()
            .skip(named_count)
            .all(|(_, serve)| is_default(serve))
        {
            rules.truncate(named_count);
        }
        rules.pop_if(|(conditions, serve)| conditions.is_empty() && is_default(serve));

        // Where order does not matter, percentages go last, so that they can be splits.
        if rules
            .windows(2)
            .all(|pair| matches!(pair, [one, other] if one.1 == other.1))
        {
            rules.sort_by_key(|rule| ranged(rule).is_some());
        }

        let is_on_off = flag
            .variants
            .values()
            .all(|value| matches!(value.kind, Some(Kind::BoolValue(_))));
        if let Some((at, splits)) = (0..rules.len())
            .find_map(|at| Some((at, as_splits(rules.get(at..)?, default, is_on_off)?)))
        {
            rules.splice(at.., splits);
        }
    }

    let rule = |(number, (conditions, serve))| Rule {
        id: format!("rule-{number}"),
        conditions,
        serve: Some(serve),
        name: String::new(),
    };

    flag.rules = (1_usize..).zip(rules).map(rule).collect();
    let prerequisite = |requirement: &&Value| {
        Ok(Prerequisite {
            flag: requirement.text("flag").to_owned(),
            variants: requirement.list("variants")?.iter().map(plain).collect(),
        })
    };

    flag.prerequisites = required.iter().map(prerequisite).collect::<Result<_>>()?;
    flag.targeting.clear();
    Ok(())
}
