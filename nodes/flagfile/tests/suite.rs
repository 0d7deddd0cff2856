//! Parses files, and checks converted exports by evaluating them.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use featureops_evaluation::{Context, Snapshot, compile, evaluate, flagd};
use featureops_flagfile::{parse, read};
use featureops_values::json::{Json, object};
use serde_json::{Value, json};

struct Flags {
    snapshot: Snapshot,
    skipped: Vec<String>,
}

impl Flags {
    fn of(text: &str, select: Option<&str>) -> Self {
        let file = read(text, select).unwrap();
        let imported = flagd::import(&file.document.to_string(), "e", &Default::default()).unwrap();
        assert_eq!(imported.warnings, []);
        let flags: Vec<_> = imported
            .flags
            .iter()
            .map(|flag| compile(flag, &imported.environment).unwrap())
            .collect();
        Self {
            snapshot: Snapshot::empty().apply(flags, 1, 0),
            skipped: file.skipped.into_iter().map(|note| note.path).collect(),
        }
    }

    fn ask(&self, key: &str, context: &str) -> Value {
        let attributes = object(
            parse(&format!("{{{context}}}"))
                .unwrap()
                .as_object()
                .unwrap()
                .clone(),
        );
        let answer = evaluate(&self.snapshot, "e", key, &Context::new(&attributes), 0);
        assert_eq!(answer.error, None);
        serde_json::to_value(answer.value.map(Json)).unwrap()
    }

    fn assert_share(&self, key: &str, value: impl Into<Value>, percent: usize) {
        let value = value.into();
        let served = (0..2_000)
            .filter(|user| self.ask(key, &format!("targetingKey: u{user}")) == value)
            .count();
        assert!(
            served.abs_diff(percent * 20) < 70,
            "{key}: {served} of 2,000"
        );
    }
}

#[test]
fn yaml_merges_and_numbers() {
    let merged =
        parse("a: &a {x: 1, y: 1}\nb: &b {<<: *a, y: 2}\nc: {x: 3, <<: [*b, *a]}\nd: {'<<': 1}")
            .unwrap();
    assert_eq!(
        (&merged["c"], &merged["d"]),
        (&json!({"x": 3, "y": 2}), &json!({"<<": 1}))
    );

    assert_eq!(
        parse("[2_500, '2_500', -0x1F, 1_0.5, 1.2.3, on, 0123, !!str 4]").unwrap(),
        json!([2500, "2_500", -31, 10.5, "1.2.3", "on", "0123", "4"])
    );

    let octal = read("flags: {}\nmode: 0644", None).unwrap();
    assert_eq!(
        (&octal.document["mode"], octal.notes.len()),
        (&json!(420), 1)
    );

    assert_eq!(
        parse("---\n---\r\na: [\r\n1\r\n]\r\nb: |\r\n  end").unwrap(),
        json!({"a": [1], "b": "end"})
    );
}

#[test]
fn bad_input_names_its_cause() {
    let aliases: String = (1..40)
        .map(|level| format!("a{level}: &a{level} [*a{0}, *a{0}]\n", level - 1))
        .collect();
    for (text, cause) in [
        (format!("a: {}", "[".repeat(200_000)), "128 levels"),
        ("{a: ".repeat(50_000), "128 levels"),
        ("- ".repeat(100_000), "128 levels"),
        (format!("a0: &a0 x\n{aliases}"), "aliases expand"),
        ("// flags\n{}".into(), "comment"),
        ("a: &a [*a]".into(), "no anchor"),
        (
            "size: 1\nsize: 2".into(),
            "'size' is written more than once",
        ),
        ("a: [!x, 1]".into(), "quote"),
        (r#"{"a": tru}"#.into(), "JSON"),
    ] {
        let error = parse(&text).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }

    assert_eq!(
        read(r#"{"flags": [{"a": 1, "a": 2}]}"#, None)
            .unwrap()
            .notes[0]
            .path,
        "flags[0].a"
    );
}

#[test]
fn kubernetes_resources_keep_their_own_shared_rules() {
    let resource = |name: &str| {
        let flag = json!({"state": "ENABLED", "variants": {"a": "a", "b": "b"}, "targeting": {"$ref": "pick"}});
        let spec = json!({"$evaluators": {"pick": {"cat": [name]}}, "flags": {name: flag}});
        format!("---\nkind: FeatureFlag\nmetadata: {{name: {name}}}\nspec:\n  flagSpec: {spec}\n")
    };
    let flags = Flags::of(
        &format!("kind: Service\n{}{}---\n", resource("a"), resource("b")),
        None,
    );
    assert_eq!([flags.ask("a", ""), flags.ask("b", "")], ["a", "b"]);
    assert!(
        read(&resource("a").repeat(2), None)
            .unwrap_err()
            .contains("'a' is defined more than once")
    );
}

#[test]
fn launchdarkly() {
    let text = "
segments:
  staff: {excluded: [left], rules: [{clauses: [{attribute: email, op: matches, values: ['@example\\.com$']}]}]}
flags:
  base: &base
    on: true
    variations: [true, false]
    offVariation: 1
    targets: [{values: [vip], variation: 0}]
    rules:
    - {variation: 0, clauses: [{op: segmentMatch, values: [staff]}]}
    - {variation: 0, clauses: [{attribute: plans, op: in, values: [free], negate: true}]}
    fallthrough: {variation: 1}
  child: {<<: *base, prerequisites: [{key: base, variation: 0}], fallthrough: {variation: 0}}
  paused: {<<: *base, on: false}
  cycle: {<<: *base, prerequisites: [{key: cycle, variation: 0}]}
  split: {<<: *base, fallthrough: {rollout: {variations: [{variation: 0, weight: 20000}, {variation: 1}]}}}";

    let flags = Flags::of(text, None);
    for (context, on) in [
        ("targetingKey: vip", true),
        ("email: a@example.com", true),
        ("email: a@example.com, targetingKey: left", false),
        ("plans: pro", true),
        ("plans: [pro, free]", false),
        ("", false),
    ] {
        assert_eq!(
            ["base", "child", "paused"].map(|key| flags.ask(key, context)),
            [on, on, false],
            "{context}"
        );
    }

    flags.assert_share("split", true, 20);
    assert_eq!(flags.skipped, ["flags.cycle"]);
    let rest = "items: [{key: f, variations: [{value: x}], environments: {a: {on: true, fallthrough: {variation: 0}}, b: {on: true}}}]";
    assert!(
        read(rest, None)
            .unwrap_err()
            .contains("several environments (a, b)")
    );

    assert_eq!(Flags::of(rest, Some("a")).ask("f", ""), "x");
    assert_eq!(Flags::of(rest, Some("b")).skipped, ["flags.f"]);
}

#[test]
fn unleash() {
    let text = "
features: [{name: chat}, {name: beta}]
featureEnvironments: [{featureName: chat, environment: p, enabled: true}, {featureName: beta, environment: p, enabled: true}]
segments: [{id: 1, name: without-constraints}]
featureStrategies:
- {featureName: beta, name: default, segments: [1]}
- {featureName: chat, name: default, disabled: true}
- {featureName: chat, name: flexibleRollout, parameters: {rollout: '30'}}
- featureName: chat
  name: default
  constraints: [{contextName: email, operator: STR_ENDS_WITH, values: ['@Example.com'], caseInsensitive: true}]
  variants: [{name: wide, weight: 1000, payload: {type: json, value: '{\"wide\": true}'}}]";

    let flags = Flags::of(text, None);
    flags.assert_share("chat", true, 30);
    assert_eq!(
        flags.ask("chat.variant", "email: a@EXAMPLE.com"),
        json!({"wide": true})
    );

    assert_eq!(
        flags.ask("chat.variant", "email: a@example.org"),
        Value::Null
    );

    assert_eq!(flags.skipped, ["flags.beta"]);
}

#[test]
fn growthbook() {
    let text = "
features:
  layout:
    defaultValue: old
    rules:
    - {condition: {age: {$gte: 18}, $not: {country: {$in: [FR]}}}, force: adult}
    - {variations: [a, b], weights: [0.8, 0.2], coverage: 0.5}
  gated: {defaultValue: true, rules: [{parentConditions: [{id: layout, gate: true, condition: {value: adult}}]}]}
  pattern: {defaultValue: false, rules: [{condition: {id: {$regex: '[0-9]+'}}, force: true}]}";

    let flags = Flags::of(text, None);
    assert_eq!(
        [
            flags.ask("layout", "age: 18"),
            flags.ask("layout", "age: 18, country: FR")
        ],
        ["adult", "old"]
    );

    assert_eq!(
        [flags.ask("gated", "age: 18"), flags.ask("gated", "")],
        [json!(true), Value::Null]
    );

    flags.assert_share("layout", "a", 40);
    flags.assert_share("layout", "b", 10);
    assert_eq!(flags.skipped, ["flags.pattern"]);
}

#[test]
fn flipt() {
    let text = "
flags: [{key: other, enabled: true}]
---
namespace: {key: shop}
flags:
- {key: sale, type: BOOLEAN_FLAG_TYPE, enabled: false, rollouts: [{threshold: {percentage: 25, value: true}}]}
- key: tier
  enabled: true
  variants: [{key: basic, default: true}, {key: gold, attachment: {badge: star}}]
  rules: [{segment: loyal, distributions: [{variant: gold, rollout: 100}]}]
segments:
- key: loyal
  match_type: ANY_MATCH_TYPE
  constraints:
  - {type: NUMBER_COMPARISON_TYPE, property: rank, operator: lt, value: '10'}
  - {type: DATETIME_COMPARISON_TYPE, property: joined, operator: lt, value: '2020-01-01T00:00:00Z'}";

    let flags = Flags::of(text, Some("shop"));
    flags.assert_share("sale", true, 25);
    let tiers = ["rank: '9'", "joined: 2019-12-31", "joined: 2020-01-01", ""]
        .map(|context| flags.ask("tier", context));
    assert_eq!(tiers, ["gold", "gold", "basic", "basic"]);
    for (time, tier) in [
        ("2020-01-01T05:29:59.5+05:30", "gold"),
        ("2020-01-01T05:30:00+05:30", "basic"),
        ("2019-12-31T16:00:00-08:00", "basic"),
        ("2019-06-30T23:00:00-08:00", "gold"),
        ("2021-01-01T00:00:00+09:00", "basic"),
    ] {
        assert_eq!(
            flags.ask("tier", &format!("joined: '{time}'")),
            tier,
            "{time}"
        );
    }

    assert_eq!(
        flags.ask("tier.attachment", "rank: 1"),
        json!({"badge": "star"})
    );
}

/// A boolean flag `f` with one condition, in each vendor's format.
fn with_condition(vendor: &str, condition: &str) -> String {
    match vendor {
        "launchdarkly" => format!(
            "flags: {{f: {{on: true, variations: [true, false], fallthrough: {{variation: 1}}, \
             rules: [{{variation: 0, clauses: [{{contextKind: user, {condition}}}]}}]}}}}"
        ),
        "unleash" => {
            format!("features: [{{name: f, enabled: true, strategies: [{{{condition}}}]}}]")
        }
        "growthbook" => {
            format!(
                "features: {{f: {{defaultValue: false, rules: [{{force: true, {condition}}}]}}}}"
            )
        }
        _ => format!(
            "flags: [{{key: f, type: BOOLEAN_FLAG_TYPE, rollouts: [{{segment: {{key: s, value: true}}}}]}}]\n\
             segments: [{{key: s, constraints: [{{{condition}}}]}}]"
        ),
    }
}

#[test]
fn rules_that_would_answer_differently_are_skipped_or_noted() {
    let semver = |value| {
        format!(
            "name: default, constraints: [{{contextName: app, operator: SEMVER_GT, value: {value}}}]"
        )
    };

    for (vendor, condition, skipped, part) in [
        (
            "launchdarkly",
            "attribute: /address//zip, op: in, values: [1]",
            true,
            "attribute reference",
        ),
        (
            "launchdarkly",
            "attribute: /home~zip, op: in, values: [1]",
            true,
            "attribute reference",
        ),
        (
            "launchdarkly",
            "attribute: /phones/0, op: in, values: [1]",
            false,
            "item of a list",
        ),
        (
            "launchdarkly",
            "attribute: joined, op: after, values: [2024-05-01]",
            true,
            "RFC 3339",
        ),
        (
            "launchdarkly",
            "attribute: app, op: semVerEqual, values: [4.1-beta]",
            true,
            "semantic version",
        ),
        (
            "launchdarkly",
            "attribute: app, op: semVerEqual, values: ['4.1']",
            false,
            "count as versions",
        ),
        ("unleash", &semver("v4.1.0"), true, "semantic version"),
        (
            "unleash",
            &semver("4.1.0-beta.2"),
            false,
            "count as versions",
        ),
        (
            "unleash",
            "name: flexibleRollout, parameters: {rollout: '40'}",
            false,
            "without a user or session",
        ),
        (
            "growthbook",
            "condition: {app: {$vgt: 4.1.0.7}}",
            true,
            "semantic version",
        ),
        (
            "growthbook",
            "condition: {app: {$vgt: v4.1.0}}",
            false,
            "count as versions",
        ),
        (
            "growthbook",
            "coverage: 1, hashVersion: 3",
            true,
            "hash version 3",
        ),
    ] {
        let file = read(&with_condition(vendor, condition), None).unwrap();
        let notes = if skipped { &file.skipped } else { &file.notes };
        assert!(
            notes.iter().any(|note| note.message.contains(part)),
            "{condition}: {file:?}"
        );
    }

    let error = read(
        "events: [{eventId: 4, type: feature-removed, featureName: f}]",
        None,
    )
    .unwrap_err();

    assert!(
        error.starts_with("Unleash export: is a list of changes"),
        "{error}"
    );
}

#[test]
fn flipt_numeric_tests_need_a_number() {
    for test in [
        "operator: neq, value: '3'",
        "operator: isnotoneof, value: '[3, 4]'",
    ] {
        let condition = format!("type: NUMBER_COMPARISON_TYPE, property: seats, {test}");
        let flags = Flags::of(&with_condition("flipt", &condition), None);
        let answers = [
            "seats: '5'",
            "seats: 0",
            "seats: 3",
            "seats: many",
            "seats: true",
            "",
        ];

        assert_eq!(
            answers.map(|context| flags.ask("f", context)),
            [true, true, false, false, false, false]
        );
    }
}

#[test]
fn type_owner_and_dates_are_kept() {
    let launchdarkly = |key: &str, temporary: bool| {
        json!({
            "key": key, "temporary": temporary, "creationDate": 1_600_000_000_000_i64, "deprecated": temporary,
            "_maintainer": {"email": "ada@example.com"}, "variations": [{"value": true}, {"value": false}],
            "environments": {"live": {"on": true, "fallthrough": {"variation": 0}, "lastModified": 1_700_000_000_000_i64}},
        })
    };

    let unleash = |name: &str, kind: &str| {
        json!({
            "name": name, "type": kind, "enabled": true, "strategies": [], "createdAt": "2021-05-04T10:00:00.000Z",
            "createdBy": {"id": 1, "name": "Grace"}, "project": if name == "b" { "search" } else { "default" },
        })
    };

    let growthbook = json!({
        "id": "a", "valueType": "boolean", "defaultValue": "true", "owner": "linus", "dateCreated": "2023-01-02T00:00:00Z",
        "dateUpdated": "not a date", "environments": {"live": {"enabled": true}},
    });

    let features = [
        unleash("a", "kill-switch"),
        unleash("b", "experiment"),
        unleash("c", "sunset"),
    ];

    let cases: [(Value, &[&str]); 4] = [
        (
            json!({"items": [launchdarkly("a", false), launchdarkly("b", true)]}),
            &[
                "PERMANENT ada@example.com LaunchDarkly, permanent, created 2020-09-13, changed 2023-11-14",
                "RELEASE ada@example.com LaunchDarkly, temporary, created 2020-09-13, changed 2023-11-14, marked stale",
            ],
        ),
        (
            json!({"features": features}),
            &[
                "PERMANENT Grace Unleash, kill-switch, created 2021-05-04",
                "EXPERIMENT search Unleash, experiment, created 2021-05-04",
                "PURPOSE_UNSPECIFIED Grace Unleash, sunset, created 2021-05-04",
            ],
        ),
        (
            json!({"features": [growthbook]}),
            &["PURPOSE_UNSPECIFIED linus GrowthBook, created 2023-01-02"],
        ),
        (
            json!({"flagValues": {"a": true}}),
            &["PURPOSE_UNSPECIFIED  "],
        ),
    ];

    for (export, expected) in cases {
        let document = read(&export.to_string(), None)
            .unwrap()
            .document
            .to_string();

        let imported = flagd::import(&document, "e", &Default::default()).unwrap();
        let found = imported.flags.iter().map(|flag| {
            let origin = flag
                .origin
                .as_ref()
                .map(featureops_text::words::origin)
                .unwrap_or_default();

            format!("{} {} {origin}", flag.purpose().as_str_name(), flag.owner)
        });

        assert_eq!(found.collect::<Vec<_>>(), expected);
        assert_eq!(imported.warnings, []);
    }
}

#[test]
fn growthbook_orders_only_what_a_user_has() {
    for (condition, matching, others) in [
        (
            "{build: {$vlt: 3.1.0}}",
            "build: 3.0.9",
            ["", "build: 3.1.0"],
        ),
        ("{age: {$lte: 17}}", "age: 0", ["", "age: 18"]),
        (
            "{pets: {$size: 2}}",
            "pets: [cat, dog]",
            ["", "pets: [cat]"],
        ),
        (
            "{joined: {$gt: '2024-06-01T00:00'}}",
            "joined: '2024-07-01T00:00:00Z'",
            ["", "joined: '2024-05-01T00:00:00Z'"],
        ),
    ] {
        let flags = Flags::of(
            &with_condition("growthbook", &format!("condition: {condition}")),
            None,
        );

        assert_eq!(flags.ask("f", matching), true, "{condition}");
        assert_eq!(
            others.map(|context| flags.ask("f", context)),
            [false, false],
            "{condition}"
        );
    }
}

#[test]
fn a_flag_that_launchdarkly_gives_to_browsers_is_a_client_flag() {
    let flag = |more: &str| {
        format!("{{on: true, variations: [1], fallthrough: {{variation: 0}}, {more}}}")
    };
    let text = format!(
        "flags: {{browser: {}, server: {}}}",
        flag("clientSideAvailability: {usingEnvironmentId: true}"),
        flag("clientSideAvailability: {usingEnvironmentId: false}")
    );
    let document = read(&text, None).unwrap().document.to_string();
    let flags = flagd::import(&document, "e", &Default::default())
        .unwrap()
        .flags;
    let for_clients: Vec<_> = flags.iter().filter(|flag| flag.for_clients).collect();
    assert!(
        matches!(for_clients.as_slice(), [only] if only.name.ends_with("browser")),
        "{flags:?}"
    );
}

#[test]
fn many_flags_that_copy_an_oversized_list_do_not_block_the_others() {
    let members = Vec::from_iter((0..300).map(|number| format!(r#""{number:0>1000}""#))).join(",");
    let rule = r#"{"force": true, "condition": {"id": {"$inGroup": "large"}}}"#;
    let copying: String = (0..80)
        .map(|number| format!(r#""f{number}": {{"defaultValue": false, "rules": [{rule}]}},"#))
        .collect();
    let text = format!(
        r#"{{"savedGroups": {{"large": [{members}]}}, "features": {{{copying} "plain": {{"defaultValue": true}}}}}}"#
    );
    let file = read(&text, None).unwrap();
    assert_eq!(file.skipped.len(), 80);
    assert!(file.document["flags"]["plain"].is_object());
}

/// Rewrites with values in JSON, which is also YAML.
fn rewritten(text: &str, wanted: &Value) -> Result<String, String> {
    let render = |value: &Value| {
        Ok(match value {
            Value::Array(items) => format!("- {}\n", items[0]),
            _ => value
                .as_object()
                .unwrap()
                .iter()
                .map(|(key, field)| format!("{key}: {field}\n"))
                .collect(),
        })
    };
    featureops_flagfile::rewrite(text, wanted, &render)
}

#[test]
fn written_yaml_keeps_the_order_of_keys_and_the_types_of_values() {
    let json = r#"{"z": [1, 2.0, 1e+30, true, null, {}, []], "on": {"b": "12:30", "a": "null"},
        "texts": ["", ".inf", "007", "a: b", "größer", "tab\t"], "lines": "one\ntwo\n\n"}"#;
    let expected = r#"z:
- 1
- 2.0
- 1e30
- true
- null
- {}
- []
"on":
  b: "12:30"
  a: 'null'
texts:
- ''
- '.inf'
- "007"
- 'a: b'
- größer
- "tab\t"
lines: |+
  one
  two

"#;

    let yaml = featureops_flagfile::yaml_of_json(json).unwrap();
    assert_eq!(yaml, expected);
    assert_eq!(
        featureops_flagfile::parse(&yaml),
        featureops_flagfile::parse(json)
    );
}

#[test]
fn a_rewrite_keeps_comments_with_their_entries_and_line_ends() {
    let before = "# Top\nä: 'é # no'  # beside\nlist:\n  # first\n  - a\n  - b # second\ntext: |\n  # no comment\n# gone\nold: 1\n";
    let after = "# Top\nä: \"x\"  # beside\nlist:\n  - b # second\n  # first\n  - \"c\"\ntext: \"y\"\nnew: 2\n";
    let wanted = json!({"ä": "x", "list": ["b", "c"], "text": "y", "new": 2});
    assert_eq!(rewritten(before, &wanted).unwrap(), after);

    let of_windows = |text: &str| text.replace('\n', "\r\n");
    assert_eq!(
        rewritten(&of_windows(before), &wanted).unwrap(),
        of_windows(after)
    );
}

#[test]
fn a_rewrite_of_an_anchor_leaves_its_aliases_as_they_were_or_is_refused() {
    let text = "a: &shared\n  x: 1\nb:\n  <<: *shared\n  y: 2\n";
    let wanted = json!({"a": {"x": 5}, "b": {"x": 1, "y": 2}});
    assert_eq!(
        rewritten(text, &wanted).unwrap(),
        "a: &shared\n  x: 5\nb:\n  <<: *shared\n  y: 2\n  x: 1\n"
    );
    assert!(
        rewritten(text, &json!({"b": {"x": 1, "y": 2}}))
            .unwrap_err()
            .contains("anchors")
    );
}
