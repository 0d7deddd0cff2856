//! Converts LaunchDarkly SDK data files and REST API flag lists.

use std::collections::BTreeMap;

use featureops_evaluation::limits::MAX_SEGMENT_BYTES;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::hashing::Function;
use serde_json::{Value, json};

use crate::builder::{Builder, Flag, timestamp};
use crate::fields::{Fields, each, entries, plain};
use crate::forms::{self, both, is, or_impossible, with};
use crate::logic::{self, all, any, first_match, negate_if, not, one_of, present, relation, var};
use crate::{Result, Vendor, choose};

const TOTAL_WEIGHT: f64 = 100_000.0;

pub(crate) fn detect(root: &Value) -> bool {
    root.has("flagValues")
        || flags(root)
            .iter()
            .any(|(_, flag)| flag.has("variations") || flag.has("fallthrough"))
}

fn flags(root: &Value) -> Vec<(&str, &Value)> {
    if root.has("variations") && root.has("key") {
        return vec![(root.text("key"), root)];
    }
    let listed = root.get("flags").or_else(|| root.get("items"));
    entries(listed.unwrap_or(if root.is_array() { root } else { &Value::Null })).collect()
}

pub(crate) fn convert(root: &Value, select: Option<&str>, out: &mut Builder) -> Result<()> {
    let flags = flags(root);
    let names = flags
        .iter()
        .flat_map(|(_, flag)| entries(flag.at("environments")))
        .map(|(name, _)| name);

    let environment = choose("environment", names, select)?;
    environment.clone_into(&mut out.environment);
    out.lacks_variant_names = !flags.iter().any(|(_, flag)| is_of_rest_api(flag));
    let segments = entries(root.at("segments")).collect();
    let export = Export {
        flags: flags.iter().copied().collect(),
        segments,
        environment,
    };

    for (key, flag) in flags {
        if !flag.is("deleted")? && !flag.is("archived")? {
            out.add(key, flag, |out| export.flag(key, out).map(|(flag, _)| flag));
            out.describe(key, Vendor::LaunchDarkly, flag, environment);
        } else {
            out.archived.push(key.to_owned());
        }
    }

    for (key, value) in entries(root.at("flagValues")) {
        let mut flag = if value.is_boolean() {
            Flag::boolean(Value::Null)
        } else {
            Flag::default()
        };

        flag.rule = flag.variant("", value);
        out.add(key, &Value::Null, |_| Ok(flag));
    }

    for (key, segment) in &export.segments {
        if segment.at("deleted") != true {
            out.add_segment(key, |out| export.segment(key, out));
        }
    }

    if !root.has("variations") {
        out.name_unread(
            root,
            &["flags", "items", "flagValues", "segments", "_links"],
        );
    }
    if root.at("_links").has("next") {
        out.more_pages();
    }
    Ok(())
}

fn is_of_rest_api(flag: &Value) -> bool {
    flag.has("environments") || flag.has("_links")
}

struct Export<'a> {
    flags: BTreeMap<&'a str, &'a Value>,
    segments: BTreeMap<&'a str, &'a Value>,
    environment: &'a str,
}

impl Export<'_> {
    /// The flag's variants, their names by index, and its settings in the environment.
    fn find(&self, key: &str) -> Result<(Flag, Vec<Value>, &Value)> {
        let source = *self
            .flags
            .get(key)
            .ok_or_else(|| format!("flag '{key}' is not in the file"))?;

        let rest = is_of_rest_api(source);
        let settings = if rest {
            source.at("environments").at(self.environment)
        } else {
            source
        };

        if !settings.has("fallthrough") && (rest || !settings.has("on")) {
            return Err(
                "the export has no targeting for it; request it with ?env=NAME&summary=0"
                    .to_owned(),
            );
        }

        let mut flag = Flag::default();
        let names = each(source.list("variations")?, |given| {
            Ok(if rest {
                flag.variant(given.text("name"), given.at("value"))
            } else {
                flag.variant("", given)
            })
        })?;

        Ok((flag, names, settings))
    }

    /// The flag, and whether it is on.
    fn flag(&self, key: &str, out: &mut Builder) -> Result<(Flag, bool)> {
        let (mut flag, names, settings) = self.find(key)?;
        if settings.has("offVariation") {
            flag.off = variation(&names, settings.at("offVariation"))?;
        }
        let on = settings.is("on")?;
        let rule = self.targeting(key, settings, &names, &flag.off, out);
        flag.rule = if on {
            rule?
        } else {
            out.switched_off(rule, &flag.off)
        };
        Ok((flag, on))
    }

    fn targeting(
        &self,
        key: &str,
        settings: &Value,
        names: &[Value],
        off: &Value,
        out: &mut Builder,
    ) -> Result<Value> {
        let mut branches = Vec::new();
        let salt = settings.text("salt");
        for needed in settings.list("prerequisites")? {
            let parent = needed.text("key");
            let served = out.prerequisite(parent, |out| {
                self.flag(parent, out)
                    .map(|(flag, on)| if on { flag.rule } else { Value::Bool(false) })
            })?;

            let wanted = variation(&self.find(parent)?.1, needed.at("variation"))?;
            let unmet = not(forms::requires(parent, std::slice::from_ref(&wanted)));
            branches.push((both(unmet, json!({"!==": [served, wanted]})), off.clone()));
        }

        // An empty user entry in `contextTargets` only gives the position of its counterpart in `targets`.
        let users = settings.list("targets")?;
        let ordered = settings.list("contextTargets")?;
        for target in if ordered.is_empty() { users } else { ordered } {
            let stands_in =
                is_user(target.text("contextKind")) && target.list("values")?.is_empty();
            let counterpart = users
                .iter()
                .find(|user| stands_in && user.at("variation") == target.at("variation"));
            branches.push((
                listed(counterpart.unwrap_or(target), out)?,
                variation(names, target.at("variation"))?,
            ));
        }

        for target in users {
            let branch = (
                listed(target, out)?,
                variation(names, target.at("variation"))?,
            );

            if !branches.contains(&branch) {
                branches.push(branch);
            }
        }

        for rule in settings.list("rules")? {
            if rule.is("disabled")? {
                out.note("its disabled rules are left out");
            } else {
                branches.push((
                    self.clauses(rule, out)?,
                    serve(key, salt, rule, names, out)?,
                ));
            }
        }

        Ok(first_match(
            branches,
            serve(key, salt, settings.at("fallthrough"), names, out)?,
        ))
    }

    fn clauses(&self, rule: &Value, out: &mut Builder) -> Result<Value> {
        each(rule.list("clauses")?, |clause| self.clause(clause, out)).map(all)
    }

    fn clause(&self, clause: &Value, out: &mut Builder) -> Result<Value> {
        let operator = clause.text("op");
        let values = clause.list("values")?;
        let negate = clause.is("negate")?;
        let tests = match (operator, clause.text("attribute")) {
            ("segmentMatch", _) => each(values, |key| self.segment(&plain(key), out))?,
            ("in", "kind") => each(values, |kind| {
                Ok(present(&attribute(&plain(kind), "key", out)?))
            })?,
            (_, "kind" | "") => {
                return Err(format!(
                    "operator '{operator}' needs an attribute other than 'kind'"
                ));
            }
            (_, name) => {
                let subject = attribute(clause.text("contextKind"), name, out)?;
                let native = or_impossible(condition(&subject, operator, values));
                let test = both(
                    native,
                    or_impossible(
                        matches(operator, values, out).map(|test| logic::any_item(&subject, test)),
                    ),
                );

                // Everyone who is not anonymous lacks that attribute, or has it as false.
                if let Some(name) = subject
                    .at("var")
                    .get(0)
                    .and_then(Value::as_str)
                    .filter(|_| operator == "in")
                {
                    let anonymous = is(&var(name), Operator::Equals, &[true.into()]);
                    let native = any(values
                        .iter()
                        .filter_map(Value::as_bool)
                        .map(|wanted| negate_if(!wanted, anonymous.clone())));

                    let has_kind = name.split_once('.').map_or(true.into(), |(kind, _)| {
                        present(&var(&format!("{kind}.key")))
                    });
                    return Ok(both(
                        all([has_kind, negate_if(negate, native)]),
                        all([present(&subject), negate_if(negate, test)]),
                    ));
                }

                // A missing attribute fails the clause even when it is negated.
                return Ok(all([present(&subject), negate_if(negate, test)]));
            }
        };

        Ok(negate_if(negate, any(tests)))
    }

    fn segment(&self, key: &str, out: &mut Builder) -> Result<Value> {
        let Some(segment) = self.segments.get(key) else {
            let missing = format!(
                "segment '{key}' is not in the file; first import the SDK export /sdk/latest-all, which has it"
            );
            return out.stored_segment(key, missing);
        };

        if segment.is("unbounded")? {
            return Err(format!(
                "the members of big segment '{key}' are not in the file"
            ));
        }

        out.describe_segment(key, segment);
        out.segment(key, key, |out| {
            let mut members = |field: &str| -> Result<Value> {
                let others = each(segment.list(&format!("{field}Contexts"))?, |target| {
                    listed(target, out)
                })?;
                Ok(any([
                    one_of(&var("targetingKey"), segment.list(field)?),
                    any(others),
                ]))
            };

            let included = members("included")?;
            let mut excluded = members("excluded")?;
            if has_long_exclusions(segment)? {
                out.note(format!(
                    "the users whom segment '{key}' excludes are on the list of a second segment, '{key}-excluded'"
                ));
                let title = format!("{key}-excluded");
                excluded = out.segment(&format!("{key}/excluded"), &title, |_| Ok(excluded))?;
            }

            let rules = each(segment.list("rules")?, |rule| {
                let share = if rule.has("weight") {
                    rule.number("weight")? / TOTAL_WEIGHT
                } else {
                    1.0
                };

                let by = attribute(rule.text("rolloutContextKind"), rule.text("bucketBy"), out)?;
                let hashing = forms::hashing(
                    Function::Launchdarkly,
                    &format!("{key}.{}.", segment.text("salt")),
                    &[&by],
                );

                let native = if share >= 1.0 {
                    true.into()
                } else {
                    forms::buckets(&hashing, 0.0, share)
                };

                Ok(all([
                    self.clauses(rule, out)?,
                    both(
                        native,
                        out.in_range(&format!("segment:{key}"), &by, 0.0, share),
                    ),
                ]))
            })?;

            Ok(any([included, all([not(excluded), any(rules)])]))
        })
    }
}

/// Whether the excluded users, whom each of a segment's rules repeats, need more room than its conditions have.
fn has_long_exclusions(segment: &Value) -> Result<bool> {
    const BYTES_PER_VALUE: usize = 16;
    let keys = segment.list("excluded")?.iter();
    let bytes: usize = keys.map(|key| plain(key).len() + BYTES_PER_VALUE).sum();
    Ok(bytes * segment.list("rules")?.len() > MAX_SEGMENT_BYTES)
}

/// The native form of [`matches`], for the attribute or any of its items.
fn condition(subject: &Value, operator: &str, values: &[Value]) -> Result<Value> {
    let texts: Vec<Value> = values
        .iter()
        .filter(|value| value.is_string())
        .cloned()
        .collect();

    let test = match (operator, operator.strip_prefix("semVer")) {
        ("in", _) => is(subject, Operator::In, values),
        ("startsWith", _) => is(subject, Operator::StartsWith, &texts),
        ("endsWith", _) => is(subject, Operator::EndsWith, &texts),
        ("contains", _) => is(subject, Operator::Contains, &texts),
        ("matches", _) => is(subject, Operator::Matches, &texts),
        ("before" | "after", _) => any(each(values, |value| match value.as_str() {
            Some(text) if !text.contains(':') => Err(format!(
                "{value} is not an RFC 3339 time, so LaunchDarkly never matches it"
            )),
            _ => Ok(forms::ordered(
                subject,
                relation(operator)?,
                timestamp(value)?.to_string().into(),
            )),
        })?),
        (_, Some(name)) => {
            let prefixed = is(subject, Operator::StartsWith, &["v".into(), "V".into()]);
            all([
                any(each(&texts, |text| {
                    Ok(forms::version(subject, relation(name)?, &plain(text)))
                })?),
                not(prefixed),
            ])
        }
        _ => {
            let relation = relation(operator)?;
            any(values
                .iter()
                .filter(|value| value.is_number())
                .map(|limit| forms::ordered(subject, relation, limit.clone())))
        }
    };

    let is_key = subject
        .at("var")
        .as_str()
        .is_some_and(|name| name == "targetingKey" || name.ends_with(".key"));

    Ok(with("any_item", !is_key, test))
}

fn matches(operator: &str, values: &[Value], out: &mut Builder) -> Result<Value> {
    let item = var("");
    if values
        .iter()
        .any(|value| value.is_object() || value.is_array())
    {
        return Err("comparing objects or lists has no equivalent".to_owned());
    }

    if operator == "in" {
        return Ok(one_of(&item, values));
    }
    let tests = each(values, |value| {
        let textual = |test| all([value.is_string().into(), logic::is_text(&item), test]);
        let numeric = |limit: &Value| -> Result<Value> {
            Ok(all([
                limit.is_number().into(),
                logic::is_number(&item),
                json!({relation(operator)?: [item, limit]}),
            ]))
        };

        Ok(match (operator, operator.strip_prefix("semVer")) {
            (_, Some(name)) => textual(out.compare_version(&item, name, &plain(value))?),
            ("startsWith", _) => json!({"starts_with": [item, value]}),
            ("endsWith", _) => json!({"ends_with": [item, value]}),
            ("contains", _) => textual(json!({"in": [value, item]})),
            ("matches", _) => textual(logic::regex(&item, &plain(value))?),
            ("before" | "after", _) if value.as_str().is_some_and(|text| !text.contains(':')) => {
                return Err(format!(
                    "{value} is not an RFC 3339 time, so LaunchDarkly never matches it"
                ));
            }
            ("before" | "after", _) => {
                let time = timestamp(value)?;
                any([
                    out.compare_time(&item, operator, time)?,
                    numeric(&time.as_millisecond().into())?,
                ])
            }
            _ => numeric(value)?,
        })
    });

    tests.map(any)
}

fn is_user(kind: &str) -> bool {
    matches!(kind, "" | "user")
}

fn attribute(kind: &str, name: &str, out: &mut Builder) -> Result<Value> {
    if name.contains('.') || kind.contains('.') {
        return Err(format!(
            "attribute '{name}' or its context kind has a dot in its name"
        ));
    }

    let path = match name.strip_prefix('/') {
        Some(pointer) if !kind.is_empty() => path_of(pointer, out)?,
        _ if name.is_empty() => "key".to_owned(),
        _ => name.to_owned(),
    };

    let full = if is_user(kind) {
        if path == "key" {
            "targetingKey".to_owned()
        } else {
            path.clone()
        }
    } else {
        out.note(format!(
            "send context kind '{kind}' as an object attribute: {{\"{kind}\": {{\"key\": ...}}}}"
        ));
        format!("{kind}.{path}")
    };

    Ok(if path == "anonymous" {
        json!({"var": [full, false]})
    } else {
        var(&full)
    })
}

/// An attribute reference, without its leading slash, as a dotted path.
fn path_of(pointer: &str, out: &mut Builder) -> Result<String> {
    let bad_escape = pointer
        .split('~')
        .skip(1)
        .any(|rest| !rest.starts_with(['0', '1']));

    if bad_escape || pointer.split('/').any(str::is_empty) {
        return Err(format!("'/{pointer}' is not a valid attribute reference"));
    }
    if pointer
        .split('/')
        .skip(1)
        .any(|part| part.parse::<usize>().is_ok())
    {
        out.note(format!(
            "'/{pointer}' also selects an item of a list, which it does not in LaunchDarkly"
        ));
    }

    Ok(pointer
        .replace('/', ".")
        .replace("~1", "/")
        .replace("~0", "~"))
}

fn listed(target: &Value, out: &mut Builder) -> Result<Value> {
    Ok(one_of(
        &attribute(target.text("contextKind"), "key", out)?,
        target.list("values")?,
    ))
}

fn variation(names: &[Value], index: &Value) -> Result<Value> {
    let name = index.as_u64().and_then(|index| names.get(index as usize));
    name.cloned()
        .ok_or_else(|| format!("variation {index} does not exist"))
}

fn serve(key: &str, salt: &str, rule: &Value, names: &[Value], out: &mut Builder) -> Result<Value> {
    let rollout = rule.at("rollout");
    if rule.has("variation") || rollout.list("variations")?.is_empty() {
        return variation(names, rule.at("variation"));
    }
    if rollout.text("kind") == "experiment" || rollout.has("experimentAllocation") {
        out.note("its experiment becomes a fixed split; metrics and results are not imported");
    }
    let mut shares = each(rollout.list("variations")?, |share| {
        Ok((
            variation(names, share.at("variation"))?,
            share.number("weight")?,
        ))
    })?;

    // The last variation takes unassigned weight, and a context without the attribute is in the first bucket.
    let unassigned = TOTAL_WEIGHT - shares.iter().map(|(_, weight)| weight).sum::<f64>();
    if let Some((_, weight)) = shares.last_mut() {
        *weight += unassigned;
    }
    let first = shares
        .iter()
        .find(|(_, weight)| *weight > 0.0)
        .map(|(name, _)| name.clone());

    let by = attribute(rollout.text("contextKind"), rollout.text("bucketBy"), out)?;
    let seed = if rollout.has("seed") {
        format!("{}.", plain(rollout.at("seed")))
    } else {
        format!("{key}.{salt}.")
    };

    // An experiment always hashes the key.
    let id = if rollout.text("kind") == "experiment" {
        attribute(rollout.text("contextKind"), "key", out)?
    } else {
        by.clone()
    };

    let native = forms::split(
        &forms::hashing(Function::Launchdarkly, &seed, &[&id]),
        forms::accumulated(&shares, TOTAL_WEIGHT),
    );

    let split = out.split(key, &by, shares);
    Ok(both(
        native,
        if split.is_object() {
            json!({"if": [present(&by), split, first]})
        } else {
            split
        },
    ))
}
