//! Converts Flagsmith's environment document. Its flags have no JsonLogic form.

use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::hashing::Function;
use serde_json::{Value, json};

use crate::builder::{Builder, Flag, on_off, timestamp};
use crate::fields::{Fields, each, embedded, entries, number, plain};
use crate::forms::{self, both, impossible, is, with};
use crate::logic::{all, any, first_match, negate_if, not, present, unsupported, var};
use crate::{Result, choose};

pub(crate) fn detect(root: &Value) -> bool {
    root.at("feature_states").is_array() && root.has("api_key")
}

/// A feature's state for an identity, for a segment, or for everyone else.
struct Case<'a> {
    audience: Value,
    state: &'a Value,
}

fn name_of(state: &Value) -> &str {
    state.at("feature").text("name")
}

pub(crate) fn convert(root: &Value, select: Option<&str>, out: &mut Builder) -> Result<()> {
    choose("environment", [root.text("name")], select)?.clone_into(&mut out.environment);

    // A project keeps its id when it is renamed.
    let project = root.at("project");
    out.project = project
        .get("id")
        .or(project.get("name"))
        .map(plain)
        .unwrap_or_default();

    for state in root.list("feature_states")? {
        let key = name_of(state);
        let only_native = |rule| {
            both(
                rule,
                impossible("flags from Flagsmith have no JsonLogic form"),
            )
        };

        out.add(key, state.at("feature"), |out| {
            let cases = overrides(root, key, out)?;
            let branches = cases
                .iter()
                .map(|case| Ok((case.audience.clone(), on_off(case.state.is("enabled")?))));
            Ok(Flag::boolean(only_native(first_match(
                branches.collect::<Result<Vec<_>>>()?,
                on_off(state.is("enabled")?),
            ))))
        });

        let has_value = |state: &Value| {
            !plain(state.at("feature_state_value")).is_empty()
                || state
                    .list("multivariate_feature_state_values")
                    .is_ok_and(|all| !all.is_empty())
        };

        if has_value(state)
            || overrides(root, key, &mut Builder::default())
                .is_ok_and(|cases| cases.iter().any(|case| has_value(case.state)))
        {
            out.add(&format!("{key}.value"), state.at("feature"), |out| {
                out.note(format!(
                    "serves the value of '{key}', whether or not that is enabled"
                ));
                let mut flag = Flag::default();
                flag.off = flag.variant("", state.at("feature_state_value"));
                let cases = overrides(root, key, out)?;
                let branches = cases
                    .iter()
                    .map(|case| {
                        Ok((
                            case.audience.clone(),
                            value(root, case.state, &mut flag, out)?,
                        ))
                    })
                    .collect::<Result<Vec<_>>>()?;

                let otherwise = value(root, state, &mut flag, out)?;
                flag.rule = only_native(first_match(branches, otherwise));
                Ok(flag)
            });
        }
    }

    for (_, given) in entries(project.at("segments")) {
        out.add_segment(given.text("name"), |out| segment(root, given, out));
    }
    out.name_unread(root, &["feature_states", "identity_overrides", "project"]);
    Ok(())
}

fn segment(root: &Value, source: &Value, out: &mut Builder) -> Result<Value> {
    let id = plain(source.at("id"));
    let rules = source.list("rules")?;
    out.describe_segment(&id, source);
    out.segment(&id, source.text("name"), |out| {
        Ok(all([
            (!rules.is_empty()).into(),
            all(each(rules, |given| rule(root, &id, given, out))?),
        ]))
    })
}

/// Identities with equal states, and then segments by priority.
fn overrides<'a>(root: &'a Value, key: &str, out: &mut Builder) -> Result<Vec<Case<'a>>> {
    let feature_state = |holder: &'a Value, field: &str| {
        holder
            .list(field)
            .unwrap_or_default()
            .iter()
            .find(|state| name_of(state) == key)
    };

    let mut identities: Vec<(&Value, Vec<Value>)> = Vec::new();
    for (identity, state) in root
        .list("identity_overrides")?
        .iter()
        .filter_map(|identity| Some((identity, feature_state(identity, "identity_features")?)))
    {
        let is_equal = |other: &Value| {
            ["enabled", "feature_state_value"]
                .iter()
                .all(|field| other.at(field) == state.at(field))
        };

        match identities.iter_mut().find(|(other, _)| is_equal(other)) {
            Some((_, keys)) => keys.push(identity.at("identifier").clone()),
            None => identities.push((state, vec![identity.at("identifier").clone()])),
        }
    }

    let mut cases: Vec<Case<'a>> = identities
        .into_iter()
        .map(|(state, keys)| Case {
            audience: forms::spelled(&var("targetingKey"), &keys),
            state,
        })
        .collect();

    let mut segments: Vec<_> = root
        .at("project")
        .list("segments")?
        .iter()
        .filter_map(|segment| Some((segment, feature_state(segment, "feature_states")?)))
        .collect();

    segments.sort_by_key(|(_, state)| {
        state
            .at("feature_segment")
            .at("priority")
            .as_i64()
            .unwrap_or(i64::MAX)
    });

    for (source, state) in segments {
        let audience = segment(root, source, out)?;
        cases.push(Case { audience, state });
    }

    Ok(cases)
}

/// Flagsmith's SDKs hash an object's id with the environment's key and the user's identifier.
fn hashing(root: &Value, object: &str) -> Value {
    forms::hashing(
        Function::Flagsmith,
        &format!("{object},{}_", root.text("api_key")),
        &[],
    )
}

/// With the older setting, only Flagsmith's local evaluation hashes the user's identifier.
fn note_old_hashing(root: &Value, out: &mut Builder) {
    if root.at("use_identity_composite_key_for_hashing") == false {
        out.note("has the buckets of local evaluation; Flagsmith's API hashes its own ids, which the file lacks, so users whom the API served may get another answer");
    }
}

fn value(root: &Value, state: &Value, flag: &mut Flag, out: &mut Builder) -> Result<Value> {
    let control = flag.variant("", state.at("feature_state_value"));
    let mut options: Vec<&Value> = state
        .list("multivariate_feature_state_values")?
        .iter()
        .collect();

    if options.is_empty() {
        return Ok(control);
    }
    options.sort_by_key(|option| {
        (
            option.at("id").as_u64().unwrap_or(u64::MAX),
            option.text("mv_fs_value_uuid"),
        )
    });

    let shares = options.iter().map(|option| {
        Ok((
            flag.variant("", option.at("multivariate_feature_option").at("value")),
            option.number("percentage_allocation")?,
        ))
    });

    let shares = shares.collect::<Result<Vec<_>>>()?;
    if shares
        .iter()
        .any(|(_, share)| 0.0 < *share && *share < 100.0)
    {
        note_old_hashing(root, out);
    }

    let object = plain(
        Some(state.at("django_id"))
            .filter(|id| !id.is_null())
            .unwrap_or(state.at("featurestate_uuid")),
    );

    let split = forms::split(
        &hashing(root, &object),
        forms::accumulated(&shares, 100.0).chain([(control.clone(), 1.0)]),
    );

    Ok(if control == flag.off {
        split
    } else {
        json!({"if": [present(&var("targetingKey")), split, control]})
    })
}

fn rule(root: &Value, segment: &str, given: &Value, out: &mut Builder) -> Result<Value> {
    let conditions = each(given.list("conditions")?, |given_condition| {
        condition(root, segment, given_condition, out)
    })?;
    let rules = each(given.list("rules")?, |nested_rule| {
        rule(root, segment, nested_rule, out)
    })?;
    let joined = [conditions, rules]
        .into_iter()
        .filter(|tests| !tests.is_empty())
        .map(|tests| match given.text("type") {
            "ALL" => Ok(all(tests)),
            "ANY" => Ok(any(tests)),
            "NONE" => Ok(not(any(tests))),
            other => Err(unsupported(other)),
        });
    joined.collect::<Result<Vec<_>>>().map(all)
}

fn condition(root: &Value, segment: &str, given: &Value, out: &mut Builder) -> Result<Value> {
    let operator = given.text("operator");
    let text = plain(given.at("value"));
    let name = match Some(given.text("property_"))
        .filter(|name| !name.is_empty())
        .unwrap_or(given.text("property"))
    {
        "$.identity.identifier" => "targetingKey",
        "" | "$.identity.key" if operator == "PERCENTAGE_SPLIT" => "",
        name if name.is_empty() || name.contains('.') => {
            return Err(format!("trait '{name}' is empty or has a dot in its name"));
        }
        name => name,
    };

    let subject = var(name);
    let one = [Value::from(text.as_str())];
    let unless = |negate: bool, test: Value| all([present(&subject), negate_if(negate, test)]);
    let relation = match operator {
        "EQUAL" => "==",
        "NOT_EQUAL" => "!=",
        "LESS_THAN" => "<",
        "LESS_THAN_INCLUSIVE" => "<=",
        "GREATER_THAN" => ">",
        "GREATER_THAN_INCLUSIVE" => ">=",
        _ => "",
    };

    Ok(match (operator, text.strip_suffix(":semver")) {
        ("PERCENTAGE_SPLIT", _) => {
            note_old_hashing(root, out);
            let by_trait = forms::hashing(Function::Flagsmith, &format!("{segment},"), &[&subject]);
            forms::buckets(
                &if name.is_empty() {
                    hashing(root, segment)
                } else {
                    by_trait
                },
                0.0,
                forms::including(number(given.at("value"))? / 100.0),
            )
        }
        ("IS_SET" | "IS_NOT_SET", _) => negate_if(operator == "IS_NOT_SET", present(&subject)),
        (_, Some(version)) if !relation.is_empty() => {
            // Flagsmith matches no user whose version lacks a part, such as 5.10, or has a prefix.
            let is_whole = is(
                &subject,
                Operator::Matches,
                &[r"^\d+\.\d+\.\d+([-+].*)?$".into()],
            );

            all([is_whole, forms::version(&subject, relation, version)])
        }
        ("EQUAL" | "NOT_EQUAL", _) => {
            // The value is read in the type of each user's trait.
            let truth = matches!(text.as_str(), "true" | "True" | "false" | "False")
                .then(|| Value::from(text.eq_ignore_ascii_case("true")));
            let forms: Vec<Value> = one
                .into_iter()
                .chain(truth)
                .chain(
                    text.parse::<f64>()
                        .ok()
                        .and_then(serde_json::Number::from_f64)
                        .map(Value::Number),
                )
                .collect();

            unless(operator == "NOT_EQUAL", is(&subject, Operator::In, &forms))
        }
        _ if !relation.is_empty() => match number(given.at("value")) {
            Ok(limit) => with(
                "convert",
                true,
                forms::ordered(&subject, relation, limit.into()),
            ),
            Err(_) => forms::ordered(
                &subject,
                relation,
                timestamp(given.at("value"))
                    .map_err(|_| format!("'{text}' is no number, version or time"))?
                    .to_string()
                    .into(),
            ),
        },
        ("CONTAINS" | "NOT_CONTAINS", _) => unless(
            operator == "NOT_CONTAINS",
            is(&subject, Operator::Contains, &one),
        ),
        ("REGEX", _) => with(
            "convert",
            true,
            is(
                &subject,
                Operator::Matches,
                &[format!("^(?:{text})").into()],
            ),
        ),
        ("IN", _) => {
            let listed = embedded(given.at("value"))
                .ok()
                .and_then(|list| list.as_array().cloned());
            forms::spelled(
                &subject,
                &listed.unwrap_or_else(|| text.split(',').map(Value::from).collect()),
            )
        }
        _ => return Err(unsupported(operator)),
    })
}
