//! Converts Flipt's `features.yaml` and the output of `flipt export`.

use std::collections::BTreeMap;

use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::hashing::Function;
use serde_json::{Value, json};

use crate::builder::{Builder, Flag, on_off, timestamp};
use crate::fields::{Fields, each, embedded, entries, number, plain};
use crate::forms::{self, both, is, with};
use crate::logic::{self, all, any, first_match, negate_if, one_of, relation, var};
use crate::{Note, Result, Vendor, choose};

type Segments<'a> = BTreeMap<String, &'a Value>;

pub(crate) fn detect(root: &Value) -> bool {
    let is_flipt = |flag: &Value| {
        flag.has("key")
            && (root.has("namespace")
                || flag.has("enabled")
                || flag.at("variants").is_array()
                || flag.text("type").ends_with("_FLAG_TYPE"))
    };
    root.list("flags")
        .is_ok_and(|flags| flags.iter().any(is_flipt))
}

fn namespace(document: &Value) -> &str {
    let given = document.at("namespace");
    given
        .as_str()
        .or_else(|| given.at("key").as_str())
        .filter(|name| !name.is_empty())
        .unwrap_or("default")
}

pub(crate) fn convert(documents: &[Value], select: Option<&str>, out: &mut Builder) -> Result<()> {
    let chosen = choose(
        "namespace",
        documents
            .iter()
            .filter(|document| document.has("flags"))
            .map(namespace),
        select,
    )?;

    chosen.clone_into(&mut out.project);
    let all_of = |field| {
        let documents = documents
            .iter()
            .filter(move |document| namespace(document) == chosen);
        documents
            .flat_map(move |document| entries(document.at(field)))
            .map(|(_, item)| (plain(item.at("key")), item))
    };

    let segments: Segments<'_> = all_of("segments").collect();
    for (key, source) in all_of("flags") {
        out.add(&key, source, |out| {
            if source.has("metadata") {
                out.note("its metadata is not imported");
            }
            match source.text("type") {
                "BOOLEAN_FLAG_TYPE" => boolean(&key, source, &segments, out),
                "VARIANT_FLAG_TYPE" | "" => variants(&key, source, false, &segments, out),
                other => Err(format!("type '{other}' is not known")),
            }
        });

        out.describe(&key, Vendor::Flipt, source, "");
        if entries(source.at("variants")).any(|(_, variant)| variant.has("attachment")) {
            out.add(&format!("{key}.attachment"), source, |out| {
                out.note(format!(
                    "serves the attachment of the variant that '{key}' serves"
                ));
                variants(&key, source, true, &segments, out)
            });
        }
    }

    for (key, given) in &segments {
        out.add_segment(key, |out| segment(key, given, out));
    }

    for document in documents {
        if namespace(document) == chosen {
            out.name_unread(document, &["namespace", "flags", "segments"]);
        } else if select.is_none() && entries(document.at("segments")).next().is_some() {
            out.unread.push(Note {
                path: format!("namespaces.{}", namespace(document)),
                message: "has no flags, so its segments are not imported".to_owned(),
            });
        }
    }

    Ok(())
}

/// For a boolean flag `enabled` is the default value, and rollouts apply either way.
fn boolean(key: &str, source: &Value, segments: &Segments<'_>, out: &mut Builder) -> Result<Flag> {
    let branches = each(source.list("rollouts")?, |rollout| {
        let segment = rollout.at("segment");
        let threshold = rollout.at("threshold");
        if threshold.is_null() {
            return Ok((
                in_segments(segment, segments, out)?,
                on_off(segment.is("value")?),
            ));
        }

        let share = threshold.number("percentage")? / 100.0;
        let native = if share >= 1.0 {
            true.into()
        } else {
            forms::buckets(
                &forms::hashing(Function::FliptThreshold, key, &[]),
                0.0,
                share,
            )
        };

        Ok((
            both(native, out.in_range(key, &var("targetingKey"), 0.0, share)),
            on_off(threshold.is("value")?),
        ))
    })?;

    Ok(Flag::boolean(first_match(
        branches,
        on_off(source.is("enabled")?),
    )))
}

fn variants(
    key: &str,
    source: &Value,
    attachments: bool,
    segments: &Segments<'_>,
    out: &mut Builder,
) -> Result<Flag> {
    if source.list("variants")?.is_empty() && source.list("rules")?.is_empty() {
        out.note("has no variants, so it becomes a boolean flag");
        return boolean(key, source, segments, out);
    }

    let mut flag = Flag::default();
    let mut names = BTreeMap::new();
    for variant in source.list("variants")? {
        let id = plain(variant.at("key"));
        let name = flag.variant(
            &id,
            &if attachments {
                variant.at("attachment").clone()
            } else {
                id.clone().into()
            },
        );

        if variant.is("default")? {
            flag.off = name.clone();
        }
        names.insert(id, name);
    }

    let mut rules: Vec<(u64, &Value)> = (1..).zip(source.list("rules")?).collect();
    rules.sort_by_key(|(position, rule)| rule.at("rank").as_u64().unwrap_or(*position));
    let branches = rules.into_iter().map(|(_, rule)| {
        let mut shares = each(rule.list("distributions")?, |share| {
            let name = names.get(&plain(share.at("variant")));
            let name = name.ok_or_else(|| format!("variant {} does not exist", share.at("variant")))?;
            Ok((name.clone(), share.number("rollout")?))
        })?;

        let rest = 100.0 - shares.iter().map(|(_, percent)| percent).sum::<f64>();

        // Flipt has 1,000 buckets. Its client-side SDKs round each boundary. They also stretch shares that leave a rest, where
        // its server matches nobody.
        let ends: Vec<_> = forms::accumulated(&shares, (100.0 - rest).max(1e-9))
            .map(|(name, end)| (name, (end * if rest > 0.1 { 1_000.0 - 10.0 * rest } else { 1_000.0 }).round() / 1_000.0))
            .chain((rest > 0.1).then(|| (flag.off.clone(), 1.0))).collect();
        let native = if shares.is_empty() {
            flag.off.clone()
        } else {
            forms::split(&forms::hashing(Function::Flipt, key, &[]), ends)
        };

        if rest > 0.1 {
            out.note("a rule distributes less than 100%; the remaining users get the default, as from Flipt's server");
            shares.push((flag.off.clone(), rest));
        }

        Ok((
            in_segments(rule.at("segment"), segments, out)?,
            both(native, out.split(key, &var("targetingKey"), shares)),
        ))
    });

    let rule = branches
        .collect::<Result<Vec<_>>>()
        .map(|branches| first_match(branches, flag.off.clone()));
    flag.rule = if source.is("enabled")? {
        rule?
    } else {
        out.switched_off(rule, &flag.off)
    };

    Ok(flag)
}

fn in_segments(given: &Value, segments: &Segments<'_>, out: &mut Builder) -> Result<Value> {
    let keys = given
        .get("keys")
        .or_else(|| given.get("key"))
        .unwrap_or(given);

    let tests = each(
        keys.as_array()
            .map_or(std::slice::from_ref(keys), Vec::as_slice),
        |key| {
            let key = plain(key);
            let found = segments
                .get(&key)
                .ok_or_else(|| format!("segment '{key}' is not in the file"))?;
            segment(&key, found, out)
        },
    )?;

    Ok(if given.text("operator") == "AND_SEGMENT_OPERATOR" {
        all(tests)
    } else {
        any(tests)
    })
}

fn segment(key: &str, source: &Value, out: &mut Builder) -> Result<Value> {
    out.describe_segment(key, source);
    out.segment(key, key, |out| {
        let tests = each(source.list("constraints")?, |given| constraint(given, out))?;
        let one_suffices = source.text("match_type") == "ANY_MATCH_TYPE" && !tests.is_empty();
        Ok(if one_suffices { any(tests) } else { all(tests) })
    })
}

fn constraint(given: &Value, out: &mut Builder) -> Result<Value> {
    let kind = given.text("type").trim_end_matches("_COMPARISON_TYPE");
    let name = if kind == "ENTITY_ID" {
        "targetingKey"
    } else {
        given.text("property")
    };

    if name.is_empty() || name.contains('.') {
        return Err(format!(
            "property '{name}' is empty or has a dot in its name"
        ));
    }

    // Flipt's context holds only text, and an empty value matches no comparison.
    let text = logic::as_text(&json!({"var": [name, ""]}));
    let subject = var(name);
    let filled = both(
        all([
            logic::present(&subject),
            logic::not(is(&subject, Operator::Equals, &["".into()])),
        ]),
        json!({"!==": [text, ""]}),
    );

    // Text that is not a number fails every numeric test, including the negative ones.
    let amount = json!({"*": [text, 1]});
    let comparable = if kind == "NUMBER" {
        json!({"<=": [text, amount]})
    } else {
        true.into()
    };

    let operator = plain(given.at("operator"));
    let value = given.at("value");
    let test = match (kind, operator.as_str()) {
        (_, "empty" | "notpresent") => return Ok(logic::not(filled)),
        (_, "notempty" | "present") => return Ok(filled),
        (_, "isoneof" | "isnotoneof") => {
            let Value::Array(values) = embedded(value)? else {
                return Err(format!("{value} is not a list"));
            };
            let subject = if kind == "NUMBER" { amount } else { text };
            negate_if(operator == "isnotoneof", one_of(&subject, &values))
        }
        ("BOOLEAN", "true") => json!({"in": [text, ["true", "True", "TRUE", "t", "T", "1"]]}),
        ("BOOLEAN", "false") => json!({"in": [text, ["false", "False", "FALSE", "f", "F", "0"]]}),
        ("NUMBER", _) => json!({relation(&operator)?: [amount, number(value)?]}),
        ("DATETIME", _) => out.compare_time(&var(name), &operator, timestamp(value)?)?,
        (_, "eq" | "neq") => negate_if(operator == "neq", json!({"===": [text, plain(value)]})),
        (_, "prefix") => json!({"starts_with": [text, plain(value)]}),
        (_, "suffix") => json!({"ends_with": [text, plain(value)]}),
        (_, "contains" | "notcontains") => negate_if(
            operator == "notcontains",
            json!({"in": [plain(value), text]}),
        ),
        _ => return Err(logic::unsupported(&operator)),
    };

    let one = [Value::from(plain(value))];
    let textual = |operator| {
        with(
            "convert",
            number(value).is_ok(),
            is(&subject, operator, &one),
        )
    };

    let unless = |negate: bool, test: Value| {
        if negate {
            all([filled.clone(), logic::not(test)])
        } else {
            test
        }
    };

    let native = match (kind, operator.as_str()) {
        (_, "isoneof" | "isnotoneof") => {
            let values = embedded(value)?.as_array().cloned().unwrap_or_default();
            let among = if kind == "NUMBER" {
                with("convert", true, is(&subject, Operator::In, &values))
            } else {
                forms::spelled(&subject, &values)
            };

            unless(operator == "isnotoneof", among)
        }
        ("BOOLEAN" | "DATETIME", _) => test
            .at("in")
            .get(1)
            .and_then(Value::as_array)
            .map_or_else(|| test.clone(), |texts| forms::spelled(&subject, texts)),
        ("NUMBER", _) => with(
            "convert",
            true,
            forms::ordered(&subject, relation(&operator)?, number(value)?.into()),
        ),
        (_, "eq") if plain(value).is_empty() => false.into(),
        (_, "eq" | "neq") => unless(operator == "neq", forms::spelled(&subject, &one)),
        (_, "prefix") => textual(Operator::StartsWith),
        (_, "suffix") => textual(Operator::EndsWith),
        _ => unless(operator == "notcontains", textual(Operator::Contains)),
    };

    Ok(both(native, all([filled, comparable, test])))
}
