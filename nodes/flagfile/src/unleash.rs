//! Converts Unleash client API responses, feature exports and state exports.

use std::collections::BTreeMap;

use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::hashing::Function;
use serde_json::{Value, json};

use crate::builder::{Builder, Flag, on_off, timestamp};
use crate::fields::{Fields, each, embedded, entries, number, plain};
use crate::forms::{self, both, impossible, is, or_impossible, with};
use crate::logic::{
    self, all, any, as_text, first_match, negate_if, not, one_of, present, relation, var,
};
use crate::{Result, Vendor, choose};

/// What is imported, or only says how the export was made.
const KNOWN_PARTS: [&str; 10] = [
    "features",
    "featureStrategies",
    "featureEnvironments",
    "featureStrategySegments",
    "featureTags",
    "dependencies",
    "segments",
    "environments",
    "query",
    "meta",
];

pub(crate) fn detect(root: &Value) -> bool {
    root.at("features").is_array()
        && !root.has("flags")
        && entries(root.at("features")).all(|(_, feature)| feature.has("name"))
        || root.is_array() && entries(root).any(|(_, feature)| feature.has("strategies"))
        || is_delta(root)
}

fn is_delta(root: &Value) -> bool {
    entries(root.at("events")).any(|(_, event)| event.has("eventId"))
}

pub(crate) fn convert(root: &Value, select: Option<&str>, out: &mut Builder) -> Result<()> {
    if is_delta(root) {
        return Err(
            "is a list of changes from the delta API; export /api/client/features".to_owned(),
        );
    }

    let sources = root
        .as_array()
        .map_or_else(|| root.list("features"), |list| Ok(list.as_slice()))?;
    let nested = sources
        .iter()
        .flat_map(|source| entries(source.at("environments")))
        .map(|(_, environment)| environment.text("name"));

    let names = root
        .list("featureEnvironments")?
        .iter()
        .map(|row| row.text("environment"));

    let environment = choose_environment(root, names.chain(nested).collect(), select, out)?;
    let states = by_feature(root.list("featureEnvironments")?, environment);
    let mut strategies = by_feature(root.list("featureStrategies")?, environment);
    let parents = by_feature(root.list("dependencies")?, environment);
    let tags = by_feature(root.list("featureTags")?, environment);
    let mut export = Export {
        root,
        features: BTreeMap::new(),
    };

    let live = sources
        .iter()
        .filter(|source| source.at("archived") != true && !source.has("archivedAt"));
    let archived = sources
        .iter()
        .filter(|source| source.at("archived") == true || source.has("archivedAt"))
        .map(|source| source.text("name"));

    out.archived
        .extend(archived.flat_map(|key| [key.to_owned(), format!("{key}.variant")]));
    for source in live.clone() {
        let key = source.text("name");
        let nested = source
            .list("environments")?
            .iter()
            .find(|row| row.text("name") == environment);

        let state = states
            .get(key)
            .and_then(|rows| rows.first().copied())
            .or(nested)
            .unwrap_or(source);

        let mut feature_strategies = strategies.remove(key).unwrap_or_default();
        feature_strategies.extend(state.list("strategies")?);
        feature_strategies.extend(
            Some(source).filter(|source| source.has("strategy") && !source.has("strategies")),
        );
        feature_strategies.sort_by_key(|strategy| strategy.at("sortOrder").as_i64());
        export.features.entry(key).or_insert(Feature {
            complete: root.has("featureStrategies")
                || state.has("strategies")
                || nested.is_none() && state.has("enabled"),
            enabled: state.is("enabled")?,
            strategies: feature_strategies,
            variants: if state.has("variants") { state } else { source }.list("variants")?,
            parents: parents
                .get(key)
                .and_then(|rows| rows.first().copied())
                .unwrap_or(source)
                .list("dependencies")?,
        });
    }

    for source in live {
        let key = source.text("name");
        let feature = export.find(key)?;
        let own_tags = tags
            .get(key)
            .into_iter()
            .flatten()
            .map(|tag| tag.at("tagValue"));

        let own_tags: Vec<_> = own_tags.chain(source.list("tags")?).collect();
        let about = json!({"description": source.at("description"), "tags": own_tags});
        let has_variants = feature.all_variants().next().is_some();
        let is_taken = export
            .features
            .contains_key(format!("{key}.variant").as_str());
        out.add(key, &about, |out| {
            if has_variants && is_taken {
                out.note(format!(
                    "its variants are left out, because '{key}.variant' is another feature"
                ));
            }

            let rule = export
                .active(key, out)
                .map(|active| first_match([(active, on_off(true))], on_off(false)));
            let off = feature.complete && !feature.enabled;
            Ok(Flag::boolean(if off {
                out.switched_off(rule, &on_off(false))
            } else {
                rule?
            }))
        });

        out.describe(key, Vendor::Unleash, source, environment);
        if has_variants && !is_taken {
            out.add(&format!("{key}.variant"), &about, |out| {
                let payloads = feature.all_variants().all(|variant| variant.has("payload"));
                let served = if payloads {
                    "payload"
                } else {
                    "name, because not every variant has a payload"
                };

                out.note(format!(
                    "replaces getVariant('{key}') and serves the variant's {served}"
                ));
                export.variants(key, payloads, out)
            });

            out.describe(
                &format!("{key}.variant"),
                Vendor::Unleash,
                source,
                environment,
            );
        }
    }

    export.add_inverse_flags(out);
    add_rest(root, out);
    Ok(())
}

/// The environment whose rows are read. It is empty for the client API's answer, which names its only one in the query.
fn choose_environment<'a>(
    root: &'a Value,
    names: Vec<&'a str>,
    select: Option<&str>,
    out: &mut Builder,
) -> Result<&'a str> {
    if names.iter().all(|name| name.is_empty()) {
        let queried = root.at("query").text("environment");
        choose("environment", [queried], select)?.clone_into(&mut out.environment);
        return Ok("");
    }

    let chosen = choose("environment", names, select)?;
    chosen.clone_into(&mut out.environment);
    Ok(chosen)
}

/// Adds the segments that no flag uses, and names the parts that are not imported.
fn add_rest(root: &Value, out: &mut Builder) {
    for (_, given) in entries(root.at("segments")) {
        let id = given.at("id");
        let name = plain(given.get("name").unwrap_or(id));
        out.add_segment(&name, |out| segment(id, Some(given), out));
    }
    out.name_unread(root, &KNOWN_PARTS);
}

/// A feature export lists segments by name only, which must not be read as "everyone".
fn segment(id: &Value, given: Option<&Value>, out: &mut Builder) -> Result<Value> {
    let given = given
        .filter(|given| given.has("constraints"))
        .ok_or_else(|| {
            format!("the file lacks the constraints of segment {id}; export /api/client/features")
        })?;

    out.describe_segment(&plain(id), given);
    out.segment(&plain(id), given.text("name"), |out| {
        each(given.list("constraints")?, |test| constraint(test, out)).map(all)
    })
}

fn by_feature<'a>(rows: &'a [Value], environment: &str) -> BTreeMap<&'a str, Vec<&'a Value>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for row in rows.iter().filter(|row| {
        environment.is_empty() || ["", environment].contains(&row.text("environment"))
    }) {
        groups
            .entry(row.text(if row.has("feature") {
                "feature"
            } else {
                "featureName"
            }))
            .or_default()
            .push(row);
    }
    groups
}

struct Feature<'a> {
    /// False in admin listings, which leave out strategies.
    complete: bool,
    enabled: bool,
    strategies: Vec<&'a Value>,
    variants: &'a [Value],
    parents: &'a [Value],
}

impl Feature<'_> {
    fn all_variants(&self) -> impl Iterator<Item = &Value> {
        self.strategies
            .iter()
            .flat_map(|strategy| strategy.list("variants").unwrap_or_default())
            .chain(self.variants)
    }
}

struct Export<'a> {
    root: &'a Value,
    features: BTreeMap<&'a str, Feature<'a>>,
}

impl Export<'_> {
    fn find(&self, key: &str) -> Result<&Feature<'_>> {
        self.features
            .get(key)
            .ok_or_else(|| format!("feature '{key}' is not in the file"))
    }

    /// The flag that stands for "the parent is off". A flag that is turned off meets no prerequisite, so a feature with rules of
    /// its own cannot require the parent's variant `off`.
    fn inverse_key(&self, child: &Feature<'_>, needed: &Value) -> Option<String> {
        let key = format!("{}.off", needed.text("feature"));
        let is_for_everyone = |strategy: &&Value| {
            strategy.text("name") == "default"
                && ["constraints", "segments"]
                    .iter()
                    .all(|field| entries(strategy.at(field)).next().is_none())
        };
        let is_needed =
            needed.at("enabled") == false && !child.strategies.iter().all(is_for_everyone);
        (is_needed
            && self.features.contains_key(needed.text("feature"))
            && !self.features.contains_key(key.as_str()))
        .then_some(key)
    }

    fn add_inverse_flags(&self, out: &mut Builder) {
        let of_children = self.features.values().flat_map(|child| {
            child
                .parents
                .iter()
                .filter_map(|needed| Some((self.inverse_key(child, needed)?, needed)))
        });
        for (key, needed) in BTreeMap::from_iter(of_children) {
            let about = json!({"description": format!("On for the users who do not get {}", needed.text("feature"))});
            out.add(&key, &about, |out| {
                Ok(Flag::boolean(first_match(
                    [(self.parent(needed, out)?, on_off(true))],
                    on_off(false),
                )))
            });
        }
    }

    /// Who gets the feature while it is switched on.
    fn active(&self, key: &str, out: &mut Builder) -> Result<Value> {
        let feature = self.find(key)?;
        if !feature.complete {
            return Err(
                "the file has no strategies for it; export /api/client/features".to_owned(),
            );
        }

        let strategies: Result<Vec<_>> = feature
            .strategies
            .iter()
            .map(|strategy| self.strategy(key, strategy, out))
            .collect();

        let parents = each(feature.parents, |needed| {
            let direct = self.parent(needed, out)?;
            Ok(match self.inverse_key(feature, needed) {
                Some(inverse) => both(forms::requires(&inverse, &[on_off(true)]), direct),
                None => direct,
            })
        })?;

        Ok(all([
            all(parents),
            any([feature.strategies.is_empty().into(), any(strategies?)]),
        ]))
    }

    fn parent(&self, needed: &Value, out: &mut Builder) -> Result<Value> {
        let key = needed.text("feature");
        let parent = self.find(key)?;

        // Unleash treats a dependency of a dependency as unmet.
        if !parent.parents.is_empty() {
            return Ok(false.into());
        }
        let active = out.prerequisite(key, |out| {
            if parent.enabled {
                self.active(key, out)
            } else {
                Ok(false.into())
            }
        })?;

        let negate = needed.at("enabled") == false;
        let wanted = needed.list("variants")?;
        if negate || wanted.is_empty() {
            return Ok(negate_if(
                negate,
                both(forms::requires(key, &[on_off(true)]), active),
            ));
        }

        let served = out.shared(format!("variant:{key}"), |out| {
            Ok(self.variants(key, false, out)?.rule)
        })?;
        let known: Vec<Value> = wanted
            .iter()
            .filter(|name| {
                parent
                    .all_variants()
                    .any(|variant| variant.at("name") == *name)
            })
            .cloned()
            .collect();

        let native = match wanted.contains(&"disabled".into()) {
            true => impossible("it depends on another flag having no variant"),
            false => all([
                forms::requires(key, &[on_off(true)]),
                forms::requires(&format!("{key}.variant"), &known),
            ]),
        };

        Ok(both(
            native,
            all([active, one_of(&json!({"or": [served, "disabled"]}), wanted)]),
        ))
    }

    fn variants(&self, key: &str, payloads: bool, out: &mut Builder) -> Result<Flag> {
        let feature = self.find(key)?;
        let mut flag = Flag::default();
        let mut pick =
            |variants: &[Value], parameters: &Value, out: &mut Builder| -> Result<Value> {
                let mut overrides = Vec::new();
                let mut shares = Vec::new();
                for variant in variants {
                    let payload = variant.at("payload");
                    let value = match payload.text("type") {
                        _ if !payloads => variant.at("name").clone(),
                        "json" | "number" => embedded(payload.at("value"))?,
                        _ => payload.at("value").clone(),
                    };

                    let name = flag.variant(variant.text("name"), &value);
                    for forced in variant.list("overrides")? {
                        overrides.push((
                            among(forced.text("contextName"), forced.list("values")?),
                            name.clone(),
                        ));
                    }

                    shares.push((name, variant.number("weight")?));
                }

                let sticky = variants
                    .first()
                    .filter(|_| !parameters.has("stickiness"))
                    .unwrap_or(parameters);

                let by = stickiness(sticky.text("stickiness"), out);
                let total: f64 = shares.iter().map(|(_, weight)| weight).sum();
                let mut hashing = hashing(
                    Function::UnleashVariant,
                    group(parameters, key),
                    sticky.text("stickiness"),
                );

                hashing
                    .as_object_mut()
                    .into_iter()
                    .for_each(|fields| drop(fields.insert("buckets".to_owned(), total.into())));

                let native = match shares.as_slice() {
                    _ if total <= 0.0 => Value::Null,
                    [(only, _)] => only.clone(),
                    _ => forms::split(&hashing, forms::accumulated(&shares, total)),
                };

                Ok(first_match(
                    overrides,
                    both(
                        native,
                        out.split(&format!("{}:variant", group(parameters, key)), &by, shares),
                    ),
                ))
            };

        let otherwise = pick(feature.variants, &Value::Null, out)?;
        let mut branches = vec![(not(self.active(key, out)?), Value::Null)];
        for strategy in &feature.strategies {
            let served = match strategy.list("variants")? {
                [] => otherwise.clone(),
                strategy_variants => pick(strategy_variants, strategy.at("parameters"), out)?,
            };

            branches.push((self.strategy(key, strategy, out)?, served));
        }

        // The feature decides who has a variant, so a trip or a wider share reaches this flag too.
        let mut strategy_branches: Vec<_> = branches
            .iter()
            .skip(1)
            .filter(|(test, _)| *test != false)
            .cloned()
            .collect();

        let last = strategy_branches
            .pop()
            .map_or_else(|| otherwise.clone(), |(_, served)| served);
        strategy_branches.truncate(
            strategy_branches
                .iter()
                .rposition(|(_, served)| *served != last)
                .map_or(0, |at| at + 1),
        );

        let unmet = not(forms::requires(key, &[on_off(true)]));
        let native = first_match(
            [(unmet, Value::Null)].into_iter().chain(strategy_branches),
            last,
        );

        let rule = both(native, first_match(branches, otherwise));
        flag.rule = if feature.enabled {
            rule
        } else {
            out.switched_off(Ok(rule), &Value::Null)
        };

        Ok(flag)
    }

    fn strategy(&self, key: &str, strategy: &Value, out: &mut Builder) -> Result<Value> {
        if strategy.is("disabled")? {
            out.note("its disabled strategies are left out");
            return Ok(false.into());
        }
        let parameters = strategy.at("parameters");
        let listed = |name| -> Vec<Value> {
            let text = plain(parameters.at(name));
            text.split(',')
                .map(str::trim)
                .filter(|item| !item.is_empty())
                .map(Value::from)
                .collect()
        };

        let mut rollout = |sticky: &str, percent: &str| -> Result<Value> {
            let by = stickiness(sticky, out);
            let seed = group(parameters, key);
            let percent = parameters.number(percent)?;
            let share = out.in_range(seed, &by, 0.0, percent / 100.0);
            let falls_back_to_random = matches!(sticky, "" | "default" | "random");
            if falls_back_to_random && share.is_object() {
                out.note("callers without a user or session ID are left out, not picked at random");
            }
            let logic = all([
                if falls_back_to_random {
                    true.into()
                } else {
                    present(&by)
                },
                share,
            ]);

            let native = forms::buckets(
                &hashing(Function::Unleash, seed, sticky),
                0.0,
                percent.floor() / 100.0,
            );

            Ok(if percent >= 100.0 && falls_back_to_random {
                logic
            } else {
                both(native, logic)
            })
        };

        let name = ["strategyName", "strategy", "name"]
            .into_iter()
            .find_map(|field| strategy.at(field).as_str());
        let strategy_test = match name.unwrap_or_default() {
            "default" => true.into(),
            "userWithId" => among("userId", &listed("userIds")),
            "flexibleRollout" => rollout(parameters.text("stickiness"), "rollout")?,
            "gradualRolloutUserId" => rollout("userId", "percentage")?,
            "gradualRolloutSessionId" => rollout("sessionId", "percentage")?,
            "gradualRolloutRandom" => rollout("random", "percentage")?,
            "remoteAddress" if parameters.text("IPs").contains('/') => both(
                networks(&var("remoteAddress"), &listed("IPs")),
                impossible("IP ranges have no equivalent"),
            ),
            "remoteAddress" => among("remoteAddress", &listed("IPs")),
            "applicationHostname" => {
                out.note("send the host's name as the attribute 'hostname'");
                among("hostname", &listed("hostNames"))
            }
            custom => return Err(format!("custom strategy '{custom}' has no equivalent")),
        };

        let mut tests = each(strategy.list("constraints")?, |given| {
            constraint(given, out)
        })?;
        let links = self.root.list("featureStrategySegments")?.iter();
        let linked = links.filter(|link| link.at("featureStrategyId") == strategy.at("id"));
        for id in linked
            .map(|link| link.at("segmentId"))
            .chain(strategy.list("segments")?)
        {
            let mut known = self.root.list("segments")?.iter();
            let given = known.find(|given| given.at("id") == id && given.has("constraints"));
            tests.push(segment(id, given, out)?);
        }

        tests.push(strategy_test);
        Ok(all(tests))
    }
}

fn group<'a>(parameters: &'a Value, key: &'a str) -> &'a str {
    Some(parameters.text("groupId"))
        .filter(|group| !group.is_empty())
        .unwrap_or(key)
}

fn field(name: &str) -> Value {
    if name == "userId" {
        logic::user(name)
    } else {
        var(name)
    }
}

fn stickiness(name: &str, out: &mut Builder) -> Value {
    if name == "random" {
        out.note("random stickiness becomes stickiness by user");
    }
    match name {
        "" | "default" | "random" => json!({"or": [field("userId"), var("sessionId")]}),
        name => field(name),
    }
}

fn hashing(function: Function, seed: &str, stickiness: &str) -> Value {
    match stickiness {
        "" | "default" | "random" => {
            forms::hashing(function, seed, &[&field("userId"), &var("sessionId")])
        }
        name => forms::hashing(function, seed, &[&field(name)]),
    }
}

/// Unleash ignores an entry that is no address or network.
fn networks(subject: &Value, values: &[Value]) -> Value {
    let is_valid = |value: &&Value| {
        let text = plain(value);
        let (address, length) = text.split_once('/').unwrap_or((&text, "0"));
        let most = address
            .parse::<std::net::IpAddr>()
            .map(|address| if address.is_ipv4() { 32 } else { 128 });
        most.is_ok_and(|most| length.parse::<u8>().is_ok_and(|length| length <= most))
    };
    is(
        subject,
        Operator::InNetwork,
        &values.iter().filter(is_valid).cloned().collect::<Vec<_>>(),
    )
}

/// The native form of a constraint that is not about a list of values.
fn condition(
    subject: &Value,
    operator: &str,
    value: &Value,
    values: &[Value],
    ignore_case: bool,
) -> Result<Value> {
    let texts: Vec<Value> = values.iter().map(|value| plain(value).into()).collect();
    let is_numeric = texts.iter().any(|text| number(text).is_ok());
    let textual = |operator, texts: &[Value]| {
        with(
            "convert",
            is_numeric,
            with("ignore_case", ignore_case, is(subject, operator, texts)),
        )
    };

    Ok(match operator.split_once('_').unwrap_or((operator, "")) {
        ("STR", "STARTS_WITH") => textual(Operator::StartsWith, &texts),
        ("STR", "ENDS_WITH") => textual(Operator::EndsWith, &texts),
        ("STR", "CONTAINS") => textual(Operator::Contains, &texts),
        ("REGEX", "") => textual(Operator::Matches, &[plain(value).into()]),
        ("IN", "CIDR") => networks(subject, values),
        ("NUM", kind) => with(
            "convert",
            true,
            forms::ordered(subject, relation(kind)?, number(value)?.into()),
        ),
        // Unleash takes neither `v1.2.3` nor `1.2` for a version.
        ("SEMVER", _)
            if plain(value).matches('.').count() < 2 || plain(value).starts_with(['v', 'V']) =>
        {
            false.into()
        }
        ("SEMVER", kind) => all([
            forms::version(subject, relation(kind)?, &plain(value)),
            is(subject, Operator::Matches, &[r"^\d+\.\d+\.".into()]),
        ]),
        ("DATE", kind) => forms::ordered(
            subject,
            relation(kind)?,
            timestamp(value)?.to_string().into(),
        ),
        _ => return Err(logic::unsupported(operator)),
    })
}

/// Unleash compares context fields as text.
fn among(name: &str, values: &[Value]) -> Value {
    let texts: Vec<Value> = values.iter().map(|value| plain(value).into()).collect();
    both(
        forms::spelled(&field(name), &texts),
        all([
            present(&field(name)),
            one_of(&as_text(&field(name)), &texts),
        ]),
    )
}

fn constraint(given: &Value, out: &mut Builder) -> Result<Value> {
    let name = given.text("contextName");
    let operator = given.text("operator");
    let subject = field(name);
    let values = given.list("values")?;
    let ignore_case = given.is("caseInsensitive")?;
    let value = Some(given.at("value"))
        .filter(|value| !value.is_null())
        .or(values.first())
        .unwrap_or(&Value::Null);

    if name.contains('.') {
        return Err(format!("context field '{name}' has a dot in its name"));
    }
    if matches!(name, "appName" | "environment") {
        out.note(format!(
            "send '{name}' as an attribute; Unleash SDKs add it by themselves"
        ));
    }

    let mut logic = || {
        Ok(match operator.split_once('_').unwrap_or((operator, "")) {
            ("STR", kind) => any(each(values, |value| match (kind, ignore_case) {
                ("STARTS_WITH" | "ENDS_WITH", true) => Ok(logic::affix_ignoring_case(
                    &subject,
                    &plain(value),
                    kind == "ENDS_WITH",
                )),
                ("STARTS_WITH" | "ENDS_WITH", false) => {
                    Ok(json!({kind.to_ascii_lowercase(): [as_text(&subject), plain(value)]}))
                }
                ("CONTAINS", false) => Ok(json!({"in": [plain(value), as_text(&subject)]})),
                ("CONTAINS", true) => {
                    Err("case-insensitive STR_CONTAINS has no equivalent".to_owned())
                }
                _ => Err(logic::unsupported(operator)),
            })?),
            ("NUM", kind) => all([
                present(&subject),
                json!({relation(kind)?: [subject, number(value)?]}),
            ]),
            ("SEMVER", kind) => out.compare_version(&subject, kind, &plain(value))?,
            ("DATE", kind) => {
                let time = timestamp(value)?;
                let now = json!({relation(kind)?: [var("$flagd.timestamp"), time.as_millisecond() / 1_000]});
                let otherwise = all([(name == "currentTime").into(), now]);
                first_match(
                    [(present(&subject), out.compare_time(&subject, kind, time)?)],
                    otherwise,
                )
            }
            ("REGEX", "") if !ignore_case => logic::regex(&subject, &plain(value))?,
            _ => return Err(logic::unsupported(operator)),
        })
    };

    let test = match operator {
        "IN" => among(name, values),
        "NOT_IN" => not(among(name, values)),
        _ => both(
            or_impossible(condition(&subject, operator, value, values, ignore_case)),
            or_impossible(logic()),
        ),
    };

    Ok(negate_if(given.is("inverted")?, test))
}
