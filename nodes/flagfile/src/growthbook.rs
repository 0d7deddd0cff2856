//! Converts GrowthBook SDK payloads and REST API feature lists.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::builder::{Builder, Flag};
use crate::fields::{Fields, each, embedded, entries, number, plain};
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
    let names =
        features(root).flat_map(|(_, feature)| entries(feature.at("environments"))).map(|(name, _)| name);
    let environment = choose("environment", names, select)?;
    let export = Export { features: features(root).collect(), groups: root.at("savedGroups"), environment };
    for (key, feature) in features(root) {
        if !feature.is("archived")? {
            out.add(key, feature, |out| export.flag(key, out));
            out.describe(key, Vendor::GrowthBook, feature, environment);
        }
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
        let source = *self.features.get(key).ok_or_else(|| format!("feature '{key}' is not in the file"))?;
        if !source.has("valueType") && !source.has("environments") {
            return Ok((source.clone(), true));
        }
        let settings = source.at("environments").at(self.environment);
        let enabled = settings.is("enabled")?;
        if !settings.text("definition").is_empty() {
            return Ok((embedded(settings.at("definition"))?, enabled));
        }
        let rules =
            settings.list("rules")?.len() + source.list("rules")?.len() + source.list("prerequisites")?.len();
        if settings.is_null() || enabled && rules > 0 {
            return Err("the file has no SDK definition for it; export /api/features/CLIENT_KEY".to_owned());
        }
        let default = settings.get("defaultValue").unwrap_or(source.at("defaultValue"));
        let default = if source.text("valueType") == "string" { default.clone() } else { embedded(default)? };
        Ok((json!({"defaultValue": default}), enabled))
    }

    fn flag(&self, key: &str, out: &mut Builder) -> Result<Flag> {
        let (feature, enabled) = self.definition(key)?;
        let default = feature.at("defaultValue");
        let mut flag = if default.is_boolean() { Flag::boolean(Value::Null) } else { Flag::default() };
        let otherwise = flag.variant("", default);
        if flag.off.is_null() {
            flag.off = otherwise.clone();
        }
        if !enabled {
            out.note("is disabled, so callers get their code default; its rules are left out");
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
            if flag.variants.values().any(|value| value.is_object() || value.is_array()) {
                return Err(format!("prerequisite '{key}' has JSON values, which rules cannot compare"));
            }
            let values =
                flag.variants.into_iter().map(|(name, value)| (json!({"===": [flag.rule, name]}), value));
            Ok(first_match(values, Value::Null))
        })?;
        let lookup = |name: &str| match name {
            "value" => Ok(value.clone()),
            _ => Err(format!("a prerequisite on '{name}' has no equivalent")),
        };
        self.condition(parent.at("condition"), &lookup, out)
    }

    fn condition(&self, condition: &Value, lookup: Lookup<'_>, out: &mut Builder) -> Result<Value> {
        if !condition.is_object() && !condition.is_null() {
            return Err("a condition must be an object".to_owned());
        }
        let tests = entries(condition).map(|(key, given)| {
            let mut parts = || each(condition.list(key)?, |part| self.condition(part, lookup, out));
            match key {
                "$and" => parts().map(all),
                "$or" | "$nor" => {
                    parts().map(|parts| negate_if(key == "$nor", any([parts.is_empty().into(), any(parts)])))
                }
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
            Value::String(_) => {
                Ok(all([present(subject), json!({"===": [logic::as_text(subject), expected]})]))
            }
            Value::Number(_) => Ok(json!({"==": [subject, expected]})),
            Value::Bool(truth) => Ok(all([present(subject), negate_if(!truth, json!({"!!": [subject]}))])),
            Value::Null => Ok(not(present(subject))),
            _ if has_operators(expected) => {
                let tests =
                    entries(expected).map(|(operator, value)| self.operator(subject, operator, value, out));
                tests.collect::<Result<Vec<_>>>().map(all)
            }
            _ => Err("comparing objects or lists has no equivalent".to_owned()),
        }
    }

    fn operator(&self, subject: &Value, operator: &str, value: &Value, out: &mut Builder) -> Result<Value> {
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
            ("$all", Value::Array(values)) => {
                all(each(values, |value| Ok(json!({"some": [subject, self.test(&item, value, out)?]})))?)
            }
            ("$elemMatch", _) if has_operators(value) => {
                json!({"some": [subject, self.test(&item, value, out)?]})
            }
            ("$elemMatch", _) => {
                json!({"some": [subject, self.condition(value, &|name| Ok(var(name)), out)?]})
            }
            ("$not", _) => not(self.test(subject, value, out)?),
            ("$exists", Value::Bool(exists)) => negate_if(!exists, present(subject)),
            ("$regex", Value::String(pattern)) => logic::regex(subject, pattern)?,
            (_, Value::Array(_) | Value::Object(_)) => return Err(logic::unsupported(operator)),
            ("$eq" | "$ne", _) => negate_if(operator == "$ne", json!({"===": [subject, value]})),
            ("$lt" | "$lte" | "$gt" | "$gte", _) => {
                json!({logic::relation(operator.trim_start_matches('$'))?: [subject, value]})
            }
            ("$veq" | "$vne" | "$vlt" | "$vlte" | "$vgt" | "$vgte", _) => {
                let (subject, target) = (json!({"or": [subject, "0"]}), plain(value));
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

fn has_operators(value: &Value) -> bool {
    value
        .as_object()
        .is_some_and(|fields| !fields.is_empty() && fields.keys().all(|key| key.starts_with('$')))
}

fn attribute(name: &str) -> Value {
    if matches!(name, "" | "id") { logic::user("id") } else { var(name) }
}

/// The last two numbers of a list.
fn range(given: &Value) -> Result<(f64, f64)> {
    match given.as_array().map(Vec::as_slice) {
        Some([.., from, to]) => Ok((number(from)?, number(to)?)),
        _ => Err(format!("{given} is not a range")),
    }
}

/// What a rule serves, and to which share of the users that meet its condition.
fn results(key: &str, rule: &Value, flag: &mut Flag, out: &mut Builder) -> Result<Vec<(Value, Value)>> {
    let by = attribute(rule.text("hashAttribute"));
    let seed = ["seed", "key"].into_iter().find_map(|field| rule.at(field).as_str()).unwrap_or(key);
    let coverage = if rule.has("coverage") { rule.number("coverage")?.clamp(0.0, 1.0) } else { 1.0 };
    let variations = rule.list("variations")?;
    if rule.get("force").is_none() && variations.is_empty() && !rule.has("parentConditions") {
        return Err("a rule has neither 'force' nor 'variations'".to_owned());
    }
    if rule.has("hashVersion") && !matches!(rule.at("hashVersion").as_u64(), Some(1 | 2)) {
        return Err(format!("hash version {} is not known", rule.at("hashVersion")));
    }
    if !variations.is_empty() {
        out.note("its experiment becomes a fixed split; metrics and results are not imported");
    }
    if rule.has("fallbackAttribute") {
        out.note("sticky bucketing and its fallback attribute are not imported");
    }
    let mut within = |seed: &str, by: &Value, (from, to)| match out.in_range(seed, by, from, to) {
        Value::Bool(true) => present(by),
        test => test,
    };
    let mut filters = each(rule.list("filters")?, |filter| {
        let by = attribute(filter.text("attribute"));
        each(filter.list("ranges")?, |given| Ok(within(filter.text("seed"), &by, range(given)?))).map(any)
    })?;
    if let Some(name) = rule.list("namespace")?.first() {
        filters.push(within(&format!("namespace:{}", plain(name)), &by, range(rule.at("namespace"))?));
    }
    if let Some(forced) = rule.get("force") {
        if rule.has("range") {
            filters.push(within(seed, &by, range(rule.at("range"))?));
        } else if rule.has("coverage") {
            filters.push(within(seed, &by, (0.0, coverage)));
        }
        return Ok(vec![(all(filters), flag.variant("", forced))]);
    }
    let mut weights = each(rule.list("weights")?, number)?;
    if weights.len() != variations.len() || (weights.iter().sum::<f64>() - 1.0).abs() > 0.01 {
        weights = vec![1.0 / variations.len() as f64; variations.len()];
    }
    let (mut results, mut start) = (Vec::new(), 0.0);
    for (index, (value, weight)) in variations.iter().zip(weights).enumerate() {
        let share = rule.list("ranges")?.get(index).map_or(Ok((start, start + weight * coverage)), range)?;
        start += weight;
        if !rule.list("meta")?.get(index).is_some_and(|meta| meta.at("passthrough") == true) {
            results.push((all([all(filters.clone()), within(seed, &by, share)]), flag.variant("", value)));
        }
    }
    Ok(results)
}
