//! Converts GrowthBook SDK payloads and REST API feature lists.
//!
//! Where the vendor's SDKs differ, this follows the current JavaScript one. Older SDKs give a rollout one more bucket, up to 0.1%
//! of users.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::hashing::Function;
use serde_json::{Value, json};

use crate::builder::{Builder, Flag, timestamp};
use crate::fields::{Fields, each, embedded, entries, number, plain};
use crate::forms::{self, both, impossible, is, or_impossible, or_missing, with};
use crate::logic::{self, all, any, first_match, negate_if, not, one_of, present, var};
use crate::{Result, Vendor, choose};

pub(crate) fn detect(root: &Value) -> bool {
    !root.has("flags")
        && (root.has("encryptedFeatures")
            || root.at("features").is_object()
            || features(root).any(|(_, feature)| feature.get("defaultValue").is_some()))
}

fn features(root: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let listed = entries(root.get("features").unwrap_or(root));
    listed.map(|(key, feature)| (feature.at("id").as_str().unwrap_or(key), feature))
}

pub(crate) fn convert(root: &Value, select: Option<&str>, out: &mut Builder) -> Result<()> {
    if root.has("encryptedFeatures") {
        return Err("is encrypted; export from an SDK connection without encryption".to_owned());
    }
    let names = features(root)
        .flat_map(|(_, feature)| entries(feature.at("environments")))
        .map(|(name, _)| name);
    let environment = choose("environment", names, select)?;
    environment.clone_into(&mut out.environment);
    let export = Export {
        features: features(root).collect(),
        groups: root.at("savedGroups"),
        environment,
    };

    for (key, feature) in features(root) {
        if !feature.is("archived")? {
            out.add(key, feature, |out| export.flag(key, out));
            out.describe(key, Vendor::GrowthBook, feature, environment);
        } else {
            out.archived.push(key.to_owned());
        }
    }

    if root.has("features") {
        export.add_unused_groups(out);
        out.name_unread(root, &["features", "savedGroups"]);
    }
    if root.at("hasMore") == true {
        out.more_pages();
    }
    Ok(())
}

struct Export<'a> {
    features: BTreeMap<&'a str, &'a Value>,
    groups: &'a Value,
    environment: &'a str,
}

/// What a condition's attribute names refer to.
type Lookup<'a> = &'a dyn Fn(&str) -> Result<Value>;

impl Export<'_> {
    /// The feature as SDKs receive it, and whether it is enabled.
    fn definition(&self, key: &str) -> Result<(Value, bool)> {
        let source = *self
            .features
            .get(key)
            .ok_or_else(|| format!("feature '{key}' is not in the file"))?;

        if !source.has("valueType") && !source.has("environments") {
            return Ok((source.clone(), true));
        }
        let settings = source.at("environments").at(self.environment);
        let enabled = settings.is("enabled")?;
        if !settings.text("definition").is_empty() {
            return Ok((embedded(settings.at("definition"))?, enabled));
        }
        let rules = settings.list("rules")?.len()
            + source.list("rules")?.len()
            + source.list("prerequisites")?.len();
        if settings.is_null() || enabled && rules > 0 {
            return Err(
                "the file has no SDK definition for it; export /api/features/CLIENT_KEY".to_owned(),
            );
        }

        let default = settings
            .get("defaultValue")
            .unwrap_or(source.at("defaultValue"));
        let default = if source.text("valueType") == "string" {
            default.clone()
        } else {
            embedded(default)?
        };

        Ok((json!({"defaultValue": default}), enabled))
    }

    fn flag(&self, key: &str, out: &mut Builder) -> Result<Flag> {
        let (feature, enabled) = self.definition(key)?;
        let default = feature.at("defaultValue");
        let mut flag = if default.is_boolean() {
            Flag::boolean(Value::Null)
        } else {
            Flag::default()
        };

        let otherwise = flag.variant("", default);
        if flag.off.is_null() {
            flag.off = otherwise.clone();
        }
        if !enabled {
            out.note("is disabled, so callers get their fallback value; its rules are left out");
            flag.rule = both(forms::off(otherwise, false), Value::Null);
            return Ok(flag);
        }

        let mut branches = Vec::new();
        for rule in feature.list("rules")? {
            let mut tests = Vec::new();
            for parent in rule.list("parentConditions")? {
                let met = self.parent(parent, out)?;
                if parent.is("gate")? {
                    branches.push((all([all(tests.clone()), not(met)]), Value::Null));
                } else {
                    tests.push(met);
                }
            }

            tests.push(self.condition(rule.at("condition"), &|name| Ok(attribute(name)), out)?);
            for (share, result) in results(key, rule, &mut flag, out)? {
                branches.push((all([all(tests.clone()), share]), result));
            }
        }

        flag.rule = first_match(branches, otherwise);
        Ok(flag)
    }

    fn parent(&self, parent: &Value, out: &mut Builder) -> Result<Value> {
        let key = parent.text("id");
        let value = out.prerequisite(key, |out| {
            let flag = self.flag(key, out)?;
            out.variants.insert(key.to_owned(), flag.variants.clone());
            if flag
                .variants
                .values()
                .any(|value| value.is_object() || value.is_array())
            {
                return Ok(impossible(format!(
                    "prerequisite '{key}' has JSON values, which rules cannot compare"
                )));
            }

            let values = flag
                .variants
                .into_iter()
                .map(|(name, value)| (json!({"===": [flag.rule, name]}), value));

            Ok(first_match(values, Value::Null))
        })?;

        let lookup = |name: &str| match name {
            "value" => Ok(value.clone()),
            _ => Err(format!("a prerequisite on '{name}' has no equivalent")),
        };

        let variants = out
            .variants
            .get(key)
            .cloned()
            .ok_or_else(|| format!("feature '{key}' is not in the file"));

        let accepts = |value: &Value| satisfies(value, parent.at("condition").at("value"));
        let native = variants.and_then(|variants| {
            if accepts(&Value::Null)? || entries(parent.at("condition")).count() != 1 {
                return Err(format!(
                    "prerequisite '{key}' also holds while that feature is off"
                ));
            }

            let names = variants
                .iter()
                .map(|(name, value)| Ok(accepts(value)?.then(|| Value::from(name.as_str()))));
            Ok(forms::requires(
                key,
                &names
                    .filter_map(Result::transpose)
                    .collect::<Result<Vec<_>>>()?,
            ))
        });

        Ok(both(
            or_impossible(native),
            or_impossible(self.condition(parent.at("condition"), &lookup, out)),
        ))
    }

    fn condition(&self, condition: &Value, lookup: Lookup<'_>, out: &mut Builder) -> Result<Value> {
        if !condition.is_object() && !condition.is_null() {
            return Err("a condition must be an object".to_owned());
        }
        let tests = entries(condition).map(|(key, given)| {
            let mut parts = || {
                each(condition.list(key)?, |part| {
                    self.condition(part, lookup, out)
                })
            };

            match key {
                "$and" => parts().map(all),
                "$or" | "$nor" => parts().map(|parts| {
                    negate_if(key == "$nor", any([parts.is_empty().into(), any(parts)]))
                }),
                "$not" => self.condition(given, lookup, out).map(not),
                _ if key.starts_with('$') => Err(logic::unsupported(key)),
                _ => self.test(&lookup(key)?, given, out),
            }
        });

        tests.collect::<Result<Vec<_>>>().map(all)
    }

    fn test(&self, subject: &Value, expected: &Value, out: &mut Builder) -> Result<Value> {
        // The JavaScript SDK converts the attribute to the type of the expected value.
        match expected {
            Value::String(_) => Ok(both(
                forms::spelled(subject, std::slice::from_ref(expected)),
                all([
                    present(subject),
                    json!({"===": [logic::as_text(subject), expected]}),
                ]),
            )),
            Value::Number(number) => {
                let logic = json!({"==": [subject, expected]});
                Ok(both(
                    or_missing(subject, number.as_f64() == Some(0.0), logic.clone()),
                    logic,
                ))
            }
            Value::Bool(truth) => {
                let falsy = is(subject, Operator::In, &[false.into(), 0.into(), "".into()]);
                Ok(all([
                    present(subject),
                    negate_if(!truth, both(not(falsy), json!({"!!": [subject]}))),
                ]))
            }
            Value::Null => Ok(not(present(subject))),
            _ if has_operators(expected) => {
                let tests = entries(expected).map(|(operator, value)| {
                    let logic = or_impossible(self.operator(subject, operator, value, out));
                    let test = self.native(subject, operator, value, out).map_or(logic.clone(), |native| both(native, logic));
                    if operator.starts_with("$v") {
                        out.note("GrowthBook compares any text as a version. Here 2.1 equals 2.1.0, and 2.1.1 (45) matches nothing; send versions such as 2.1.1");
                    }
                    let is_order = ["$lt", "$lte", "$gt", "$gte", "$veq", "$vlt", "$vlte", "$vgt", "$vgte"].contains(&operator);
                    if matches!(operator, "$lt" | "$lte" | "$vlt" | "$vlte") {
                        out.note("a user without the compared attribute is not below the bound; older GrowthBook SDKs count it as 0");
                    }
                    Ok(if is_order { all([present(subject), test]) } else { test })
                });

                tests.collect::<Result<Vec<_>>>().map(all)
            }
            _ => Err("comparing objects or lists has no equivalent".to_owned()),
        }
    }

    /// The native test for a saved group. Only a rule says which attribute its values are of, so each attribute has a segment.
    fn group(&self, subject: &Value, id: &str, out: &mut Builder) -> Option<Value> {
        let test = is_among(subject, self.groups.at(id).as_array()?);
        let read = subject.at("var");
        let Some(name) = read
            .get(0)
            .unwrap_or(read)
            .as_str()
            .filter(|name| !name.is_empty())
        else {
            return Some(test);
        };

        let members = both(test, impossible("JsonLogic has a copy of the group"));
        let segment = out.segment(&format!("{id} {name}"), id, |_| Ok(members));
        let native = segment
            .and_then(|segment| forms::view(&segment, forms::Form::Native))
            .ok()?;
        out.groups
            .insert(native.text(forms::SEGMENT).to_owned(), id.to_owned());
        Some(native)
    }

    fn add_unused_groups(&self, out: &mut Builder) {
        let used: BTreeSet<String> = out.groups.values().cloned().collect();
        for (id, members) in entries(self.groups).filter(|(id, _)| !used.contains(*id)) {
            out.add_segment(id, |out| {
                let members = members.as_array().ok_or("it is no list of values")?;
                out.segment(id, id, |out| {
                    out.note("no rule says which attribute its values are of, so they are taken for users' ids");
                    Ok(is_among(&attribute("id"), members))
                })
            });
        }
    }

    /// The native form of an operator, unless that is an ordinary shape of JsonLogic.
    fn native(
        &self,
        subject: &Value,
        operator: &str,
        value: &Value,
        out: &mut Builder,
    ) -> Option<Value> {
        let is_list = not(is(subject, Operator::StartsWith, &["".into()]));
        let has =
            |values: &[Value]| all([is(subject, Operator::Contains, values), is_list.clone()]);
        let one = std::slice::from_ref(value);
        Some(match (operator, value) {
            ("$in" | "$nin" | "$ini" | "$nini", Value::Array(values)) => negate_if(
                operator.starts_with("$n"),
                with(
                    "ignore_case",
                    operator.ends_with("ni"),
                    is_among(subject, values),
                ),
            ),
            ("$inGroup" | "$notInGroup", Value::String(id)) => {
                negate_if(operator == "$notInGroup", self.group(subject, id, out)?)
            }
            ("$all", Value::Array(values)) if !values.is_empty() => all(values.chunks(1).map(has)),
            ("$elemMatch", Value::Object(test)) if test.len() == 1 => has(&test
                .get("$eq")
                .map(|operand| vec![operand.clone()])
                .or_else(|| value.at("$in").as_array().cloned())?),
            ("$regex" | "$regexi", _) => with(
                "ignore_case",
                operator == "$regexi",
                is(subject, Operator::Matches, one),
            ),
            ("$lt" | "$lte" | "$gt" | "$gte", Value::String(text)) => {
                let relation = logic::relation(operator.trim_start_matches('$')).ok()?;
                let bound = timestamp(value).ok();
                match (bound.filter(|_| text.contains('-')), number(value)) {
                    (Some(time), _) => forms::ordered(subject, relation, time.to_string().into()),
                    (_, Ok(number)) => json!({relation: [subject, number]}),
                    _ => impossible("the alphabetical order of text has no equivalent"),
                }
            }
            ("$veq" | "$vne" | "$vlt" | "$vlte" | "$vgt" | "$vgte", _) => {
                let relation = logic::relation(operator.trim_start_matches("$v")).ok()?;
                let target = plain(value);
                or_missing(
                    subject,
                    relation == "!=",
                    forms::version(subject, relation, target.trim_start_matches('v')),
                )
            }
            _ => return None,
        })
    }

    fn operator(
        &self,
        subject: &Value,
        operator: &str,
        value: &Value,
        out: &mut Builder,
    ) -> Result<Value> {
        let item = var("");
        let among = |values: &[Value]| logic::any_item(subject, one_of(&item, values));
        Ok(match (operator, value) {
            ("$in" | "$nin", Value::Array(values)) => negate_if(operator == "$nin", among(values)),
            ("$inGroup" | "$notInGroup", Value::String(id)) => {
                let members = self
                    .groups
                    .at(id)
                    .as_array()
                    .ok_or_else(|| format!("saved group '{id}' is not in the file"))?;

                negate_if(operator == "$notInGroup", among(members))
            }
            ("$all", Value::Array(values)) => all(each(values, |value| {
                Ok(json!({"some": [subject, self.test(&item, value, out)?]}))
            })?),
            ("$elemMatch", _) if has_operators(value) => {
                json!({"some": [subject, self.test(&item, value, out)?]})
            }
            ("$elemMatch", _) => {
                json!({"some": [subject, self.condition(value, &|name| Ok(var(name)), out)?]})
            }
            ("$not", _) => not(self.test(subject, value, out)?),
            ("$size", _) => {
                let length = json!({"reduce": [subject, {"+": [{"var": "accumulator"}, 1]}, 0]});

                // Merging leaves a list as it is, and makes any other value a list of one.
                let is_list = json!({"==": [length, {"reduce": [{"merge": [subject]}, {"+": [{"var": "accumulator"}, 1]}, 0]}]});
                let fits = self
                    .test(&length, value, out)
                    .and_then(|test| forms::view(&test, forms::Form::Logic))?;
                both(
                    impossible("a rule cannot count a list's items"),
                    all([present(subject), is_list, fits]),
                )
            }
            ("$exists", Value::Bool(exists)) => negate_if(!exists, present(subject)),
            ("$regex", Value::String(pattern)) => logic::regex(subject, pattern)?,
            (_, Value::Array(_) | Value::Object(_)) => return Err(logic::unsupported(operator)),
            ("$eq" | "$ne", _) => negate_if(operator == "$ne", json!({"===": [subject, value]})),
            ("$lt" | "$lte" | "$gt" | "$gte", _) => {
                json!({logic::relation(operator.trim_start_matches('$'))?: [subject, value]})
            }
            ("$veq" | "$vne" | "$vlt" | "$vlte" | "$vgt" | "$vgte", _) => {
                let subject = json!({"or": [subject, "0"]});
                let target = plain(value);
                out.compare_version(
                    &subject,
                    operator.trim_start_matches("$v"),
                    target.trim_start_matches('v'),
                )?
            }
            _ => return Err(logic::unsupported(operator)),
        })
    }
}

/// Holds if the attribute, or one of its items, is one of the values. A user's id is never a list.
fn is_among(subject: &Value, values: &[Value]) -> Value {
    with(
        "any_item",
        subject.at("var").get(0).is_none(),
        is(subject, Operator::In, values),
    )
}

/// Whether a prerequisite's value meets a condition.
fn satisfies(value: &Value, expected: &Value) -> Result<bool> {
    if !has_operators(expected) {
        return Ok(value == expected);
    }
    entries(expected).try_fold(true, |holds, (operator, operand)| {
        let is_satisfied = match operator {
            "$exists" => *operand == !value.is_null(),
            "$eq" | "$ne" => (value == operand) == (operator == "$eq"),
            "$in" | "$nin" => expected.list(operator)?.contains(value) == (operator == "$in"),
            _ => return Err(logic::unsupported(operator)),
        };
        Ok(holds && is_satisfied)
    })
}

fn has_operators(value: &Value) -> bool {
    value
        .as_object()
        .is_some_and(|fields| !fields.is_empty() && fields.keys().all(|key| key.starts_with('$')))
}

fn attribute(name: &str) -> Value {
    if matches!(name, "" | "id") {
        logic::user("id")
    } else {
        var(name)
    }
}

/// The last two numbers of a list.
fn range(given: &Value) -> Result<(f64, f64)> {
    match given.as_array().map(Vec::as_slice) {
        Some([.., from, to]) => Ok((number(from)?, number(to)?)),
        _ => Err(format!("{given} is not a range")),
    }
}

/// What a rule serves, and to which share of the users that meet its condition.
fn results(
    key: &str,
    rule: &Value,
    flag: &mut Flag,
    out: &mut Builder,
) -> Result<Vec<(Value, Value)>> {
    let by = attribute(rule.text("hashAttribute"));
    let seed = ["seed", "key"]
        .into_iter()
        .find_map(|field| rule.at(field).as_str())
        .unwrap_or(key);

    let coverage = if rule.has("coverage") {
        rule.number("coverage")?.clamp(0.0, 1.0)
    } else {
        1.0
    };

    let variations = rule.list("variations")?;
    if rule.get("force").is_none() && variations.is_empty() && !rule.has("parentConditions") {
        return Err("a rule has neither 'force' nor 'variations'".to_owned());
    }
    if rule.has("hashVersion") && !matches!(rule.at("hashVersion").as_u64(), Some(1 | 2)) {
        return Err(format!(
            "hash version {} is not known",
            rule.at("hashVersion")
        ));
    }

    if !variations.is_empty() {
        out.note("its experiment becomes a fixed split; metrics and results are not imported");
    }
    if rule.has("fallbackAttribute") {
        out.note("sticky bucketing and its fallback attribute are not imported");
    }
    let version = |given: &Value, default: u64| {
        if given.at("hashVersion").as_u64().unwrap_or(default) == 2 {
            Function::Growthbook2
        } else {
            Function::Growthbook1
        }
    };

    let rule_hashing = forms::hashing(version(rule, 1), seed, &[&by]);
    let mut within =
        |seed: &str, by: &Value, (from, to): (f64, f64), (hashing, end): (&Value, f64)| {
            let logic = match out.in_range(seed, by, from, to) {
                Value::Bool(true) => present(by),
                test => test,
            };

            both(
                if from <= 0.0 && end >= 1.0 {
                    present(by)
                } else {
                    forms::buckets(hashing, from, end)
                },
                logic,
            )
        };

    let mut filters = each(rule.list("filters")?, |filter| {
        let by = attribute(filter.text("attribute"));
        let hashing = forms::hashing(version(filter, 2), filter.text("seed"), &[&by]);
        each(filter.list("ranges")?, |given| {
            range(given).map(|range| within(filter.text("seed"), &by, range, (&hashing, range.1)))
        })
        .map(any)
    })?;

    if let Some(name) = rule.list("namespace")?.first() {
        let hashing = forms::hashing(Function::Growthbook1, &format!("__{}", plain(name)), &[&by]);
        let range = range(rule.at("namespace"))?;
        filters.push(within(
            &format!("namespace:{}", plain(name)),
            &by,
            range,
            (&hashing, range.1),
        ));
    }

    if let Some(forced) = rule.get("force") {
        if rule.has("range") {
            let range = range(rule.at("range"))?;
            filters.push(within(seed, &by, range, (&rule_hashing, range.1)));
        } else if rule.has("coverage") {
            filters.push(within(
                seed,
                &by,
                (0.0, coverage),
                (&rule_hashing, coverage),
            ));
        }

        return Ok(vec![(all(filters), flag.variant("", forced))]);
    }

    let mut weights = each(rule.list("weights")?, number)?;
    if weights.len() != variations.len() || (weights.iter().sum::<f64>() - 1.0).abs() > 0.01 {
        weights = vec![1.0 / variations.len() as f64; variations.len()];
    }
    let mut results = Vec::new();
    let mut start = 0.0;
    for (index, (value, weight)) in variations.iter().zip(weights).enumerate() {
        let share = rule
            .list("ranges")?
            .get(index)
            .map_or(Ok((start, start + weight * coverage)), range)?;

        start += weight;
        if !rule
            .list("meta")?
            .get(index)
            .is_some_and(|meta| meta.at("passthrough") == true)
        {
            results.push((
                all([
                    all(filters.clone()),
                    within(seed, &by, share, (&rule_hashing, share.1)),
                ]),
                flag.variant("", value),
            ));
        }
    }

    Ok(results)
}
