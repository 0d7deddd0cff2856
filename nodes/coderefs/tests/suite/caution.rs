//! What counts as a reference, and what a removal must list instead of changing.

use featureops_coderefs::{Repository, Survey, remove, survey};

use crate::finishing::{NONE, SAME, check};

fn scanned(files: &[(&str, &str)], keys: &[&str]) -> Survey {
    let keys: Vec<_> = keys.iter().map(|key| (*key).to_owned()).collect();
    survey(
        &Repository::from_files(files.iter().copied()),
        &[],
        &keys,
        &|_, _| {},
    )
}

const USE: (&str, &str, &str) = (
    "use.js",
    "if (unleash.isEnabled('fast-pay')) a();\n",
    "a();\n",
);

#[test]
fn a_quoted_part_of_a_key_casts_doubt_where_keys_are_unknown() {
    let keys = ["shop.refunds.enabled", "shop.gone.enabled"];
    for file in [
        (
            "A.java",
            "class A { String k = names.of(\"shop\", \"refunds\"); boolean f() { return unleash.isEnabled(k); } }",
        ),
        (
            "a.py",
            "key = qualify('Refunds')\nif client.is_enabled(key):\n    a()\n",
        ),
        (
            "a.js",
            "const key = qualify(`${area}.refunds`);\nif (isFeatureEnabled(key)) a();\n",
        ),
        (
            "A.kt",
            "val key = qualify(\"refunds\")\nval on = unleash.isEnabled(key)\n",
        ),
    ] {
        let survey = scanned(&[file], &keys);
        assert_eq!(survey.uncertain, ["shop.refunds.enabled"], "{file:?}");
        assert_eq!(survey.scan.unreferenced, ["shop.gone.enabled"], "{file:?}");

        // The server learns of the doubt through the patterns.
        assert!(
            survey.dynamic_patterns.contains(&"*refunds*".to_owned()),
            "{survey:?}"
        );

        let removal = remove(
            &Repository::from_files([file]),
            &[],
            keys[0],
            "true",
            &|_, _| {},
        );

        assert!(
            removal.changes.is_empty() && removal.remaining[0].message.contains("is a part of")
        );
    }

    let unknown = ("a.js", "useFlag(next());");
    let quoted = ("b.js", "add('refunds'); show('cart');");
    assert_eq!(
        scanned(&[unknown, quoted], &["shop.refunds", "new-cart"]).uncertain,
        ["shop.refunds"]
    );

    assert_eq!(
        scanned(&[("a.js", "useFlag(add('cart'));")], &["new-cart"]).uncertain,
        ["new-cart"]
    );

    assert_eq!(scanned(&[quoted], &keys).uncertain, NONE);
}

#[test]
fn changelogs_and_exports_are_listed_but_do_not_count() {
    for file in [
        ("CHANGELOG.md", "- Remove `fast-pay`"),
        ("docs/release-notes/2.0.rst", "``fast-pay`` is gone"),
        (".changeset/red-fox.md", "Remove fast-pay"),
        ("NEWS", "fast-pay is gone"),
        (
            "backup.json",
            r#"{"version": 1, "features": [{"name": "fast-pay", "strategies": []}]}"#,
        ),
        (
            "all.json",
            r#"{"flags": {"fast-pay": {"defaultVariant": "on", "variants": {"on": true}}}}"#,
        ),
        (
            "kept.yaml",
            "drift: keep\nname: shop\nflags:\n  fast-pay: {defaultVariant: 'on'}\n",
        ),
        (
            "all.yaml",
            "flags:\n  fast-pay:\n    defaultVariant: 'on'\n",
        ),
    ] {
        let survey = scanned(&[file], &["fast-pay"]);
        assert_eq!(
            (survey.scan.unreferenced.len(), survey.uncounted.len()),
            (1, 1),
            "{file:?}"
        );

        let repository = featureops_coderefs::Repository::from_files([file]);
        assert_eq!(
            featureops_coderefs::leftovers(&repository, &[], "fast-pay", &|_, _| {}).uses,
            [],
            "{file:?}"
        );
    }

    for file in [
        ("README.md", "Turn on `fast-pay`"),
        ("db/changelog/1.sql", "select on_for('fast-pay')"),
        ("history.js", "ask('fast-pay')"),
        ("flags.json", r#"{"flags": {"fast-pay": true}}"#),
        (
            "app.yaml",
            "flags:\n  a:\n    defaultVariant: 'on'\nroutes:\n  - gate: fast-pay\n",
        ),
    ] {
        assert_eq!(
            scanned(&[file], &["fast-pay"]).scan.references.len(),
            1,
            "{file:?}"
        );
    }

    assert_eq!(
        check(
            "true",
            None,
            &[USE, ("CHANGELOG.md", "- Add `fast-pay`\n", SAME)]
        ),
        NONE
    );
}

#[test]
fn an_ordinary_function_or_variable_is_no_reference() {
    let function = (
        "pay.ts",
        "export function fastPay(order) {\n  return charge(order);\n}\n",
    );

    let callers = [
        function,
        (
            "till.ts",
            "import { fastPay } from './pay';\nfastPay(a);\nshop.fastPay(b);\n",
        ),
        (
            "shop.graphql",
            "type Mutation { fastPay(order: ID): Receipt }",
        ),
        (
            "fees.py",
            "def fee(n):\n    fast_pay = n * 2\n    return fast_pay\n",
        ),
    ];

    let survey = scanned(&callers, &["fast-pay"]);
    assert_eq!(
        (survey.scan.references, survey.uncounted.len()),
        (vec![], 7)
    );

    for file in [
        ("a.ts", "const { fastPay } = props;"),
        ("a.ts", "show(settings.fastPay);"),
        ("a.ts", "if (gates.fastPay()) a();"),
        ("a.ts", "fastPay(ask('fast-pay'));"),
        ("a.hbs", "{{#if fastPay}}"),
        ("settings.py", "fast_pay = load()"),
        ("A.java", "interface A { boolean fastPay(); }"),
    ] {
        assert_eq!(
            scanned(&[function, file], &["fast-pay"])
                .scan
                .references
                .len(),
            1,
            "{file:?}"
        );
    }
}

#[test]
fn lists_entries_that_are_data() {
    for (path, text) in [
        (
            "a.yaml",
            "basic:\n  features:\n    fast_pay: false\n    a: true\ngold:\n  features:\n    fast_pay: true\n    a: true\n",
        ),
        (
            "a.json",
            r#"{"basic": {"features": {"fastPay": false, "a": 1}}, "gold": {"features": {"fastPay": true, "a": 1}}}"#,
        ),
        (
            "a.yaml",
            "demo:\n  features:\n    fast_pay: false\n    a: true\ngold:\n  features:\n    fast_pay: true\n    a: true\n",
        ),
        (
            "a.properties",
            "basic.features.fast-pay=false\ngold.features.fast-pay=true\n",
        ),
        (
            "a.js",
            "export const all = { basic: { features: { fastPay: false } }, gold: { features: { fastPay: true } } };\n",
        ),
        (
            "pricing.yaml",
            "gold:\n  features:\n    fast_pay: true\n    a: true\n",
        ),
    ] {
        let left = check("true", None, &[USE, (path, text, SAME)]);
        assert!(
            left[0].contains("may be data") || left[0].contains("a plan"),
            "{left:?}"
        );
    }

    let on = "features:\n  fast-pay: true\n  a: true\n";
    let off = "features:\n  fast-pay: false\n  a: true\n";
    assert_eq!(
        check(
            "true",
            None,
            &[USE, ("gold.yml", on, SAME), ("basic.yml", off, SAME)]
        )
        .len(),
        2
    );

    let after = "features:\n  a: true\n";
    assert_eq!(
        check(
            "true",
            None,
            &[USE, ("dev.yml", on, after), ("prod.yml", off, after)]
        ),
        NONE
    );
}

#[test]
fn lists_entries_whose_table_is_iterated_or_sent() {
    let table = (
        "flags.js",
        "export const switches = { fastPay: true, a: true };\n",
        SAME,
    );

    let import = "import { switches } from './flags';\n";
    for code in [
        "res.json(switches);",
        "ctx.body = switches;",
        "export function handler() { return switches; }",
        "for (const name in switches) a(name);",
        "Object.entries(switches).forEach(a);",
        "const body = { ...switches, id };\nbridge(body);",
        "const all = () => ({ switches });\nsend(all());",
    ] {
        let left = check(
            "true",
            None,
            &[USE, table, ("a.js", &format!("{import}{code}"), SAME)],
        );

        assert!(
            left.len() == 1 && left[0].contains("iterated or passed on"),
            "{code}: {left:?}"
        );
    }

    let yaml = ("app.yml", "features:\n  fast-pay: true\n  a: true\n", SAME);
    for files in [
        &[
            USE,
            (
                "a.js",
                "device.sync({ features: { fastPay: true } });",
                SAME,
            ),
        ][..],
        &[
            USE,
            (
                "a.py",
                "FLAGS = {'fast-pay': True}\nfor k, v in FLAGS.items():\n    a(k)\n",
                SAME,
            ),
        ],
        &[
            USE,
            (
                "a.go",
                "package a\nvar flags = map[string]bool{\"fast-pay\": true}\nfunc f() { json.Marshal(flags) }\n",
                SAME,
            ),
        ],
        &[
            USE,
            yaml,
            ("a.py", "post(url, json=config['features'])\n", SAME),
        ],
        &[
            USE,
            ("flags.json", "{\"fast-pay\": true}", SAME),
            ("a.js", "import all from './flags.json';\nsend(all);", SAME),
        ],
    ] {
        let left = check("true", None, files);
        assert!(
            left.len() == 1 && left[0].contains("iterated or passed on"),
            "{files:?}: {left:?}"
        );
    }

    let lookup = format!(
        "{import}a(switches.a, switches[name]);\ninitClient({{ defaults: switches }});\nuseFlags(switches);"
    );
    let table = (table.0, table.1, "export const switches = { a: true };\n");
    assert_eq!(
        check("true", None, &[USE, table, ("a.js", &lookup, SAME)]),
        NONE
    );
}

#[test]
fn never_writes_a_literal_where_a_statement_is_needed() {
    for (path, code) in [
        ("A.java", "class A { Runnable r = () -> ON; }"),
        ("A.java", "class A { void f() { users.forEach(u -> ON); } }"),
        ("A.java", "class A { void f() { for (ON; a(); ) b(); } }"),
        ("A.cs", "class A { Action a = () => ON; }"),
        ("A.cs", "class A { void Warm() => ON; }"),
        ("a.go", "package a\nfunc f() {\n\tgo ON\n}\n"),
    ] {
        let left = check(
            "true",
            None,
            &[(
                path,
                &code.replace("ON", "unleash.isEnabled(\"fast-pay\")"),
                SAME,
            )],
        );

        assert!(left[0].contains("would not compile"), "{code}: {left:?}");
    }

    let code = "class A { void f() { a(users.filter(u -> ON)); } Supplier<Boolean> g() { return () -> ON; } }";
    let [before, after] =
        ["unleash.isEnabled(\"fast-pay\")", "true"].map(|text| code.replace("ON", text));
    assert_eq!(check("true", None, &[("A.java", &before, &after)]), NONE);
}

#[test]
fn a_wrapper_keeps_its_own_condition_however_it_is_defined() {
    let named = "const { isFeatureEnabled } = require('./gates');\n";
    let default = "import isFeatureEnabled from './gates';\n";
    for (test, read) in [
        ("user.blocked", "client.isEnabled(key)"),
        ("user.blocked", "store[key]"),
        ("user.optOuts.has(key)", "client.isEnabled(key)"),
    ] {
        let function =
            format!("function (key, user) {{\n  if ({test}) return false;\n  return {read};\n}}");
        for (definition, import) in [
            ("exports.isFeatureEnabled = F;", named),
            ("module.exports.isFeatureEnabled = F;", named),
            ("module.exports = { isFeatureEnabled: F };", named),
            (
                "const ask = F;\nmodule.exports = { isFeatureEnabled: ask };",
                named,
            ),
            ("const ask = F;\nexport { ask as isFeatureEnabled };", named),
            ("export const isFeatureEnabled = memoize(F);", named),
            ("export const isFeatureEnabled = traced(F);", named),
            ("module.exports = F;", default),
            ("export default F", default),
        ] {
            let caller = format!("{import}if (isFeatureEnabled('fast-pay', u)) a();\n");
            let definition = definition
                .replace("(F)", &format!("({function})"))
                .replace(" F", &format!(" {function}"));
            let left = check(
                "true",
                None,
                &[("gates.js", &definition, SAME), ("a.js", &caller, SAME)],
            );

            assert!(
                left[0].contains("--wrapper isFeatureEnabled"),
                "{definition}: {left:?}"
            );
        }
    }

    let lambda = "is_feature_enabled = lambda key, user: user.paid and client.is_enabled(key)\nif is_feature_enabled('fast-pay', u):\n    a()\n";
    assert_eq!(check("true", None, &[("a.py", lambda, SAME)]).len(), 1);
    let plain = (
        "gates.js",
        "exports.isFeatureEnabled = (key) => client.isEnabled(key);",
        SAME,
    );

    let caller = format!("{named}if (isFeatureEnabled('fast-pay')) a();\n");
    assert_eq!(
        check("true", None, &[plain, ("a.js", &caller, "a();\n")]),
        NONE
    );
}

#[test]
fn a_projects_own_function_is_not_trusted_for_an_sdks_name() {
    let hook = "import { useFlag as useRemote } from 'sdk';\nexport const useFlag = (flag) => {\n  const remote = useRemote(flag);\n  return process.env.KIOSK ? false : remote;\n};\n";
    let page = (
        "a.js",
        "import { useFlag } from './hooks';\nif (useFlag('fast-pay')) a();\n",
        SAME,
    );
    assert!(
        check("true", None, &[("hooks.js", hook, SAME), page])[0].contains("--wrapper useFlag")
    );
}

#[test]
fn leaves_a_call_that_says_which_value_it_expects() {
    let function = "function isFlagEnabled(key, wanted = true) { return store[key] === wanted; }\n";
    let code = format!("{function}if (isFlagEnabled('fast-pay', false)) a();\n");
    assert_eq!(check("true", None, &[("a.js", &code, SAME)]).len(), 1);
}

#[test]
fn typescript_still_compiles_or_the_place_is_listed() {
    let types = (
        "types.ts",
        "export type Flags = {\n  fastPay: boolean;\n  tips: boolean;\n};\n",
        SAME,
    );

    let test = (
        "a.test.ts",
        "it('pays', () => {\n  pay(asFlags({ fastPay: false, tips: true }));\n});\n",
        SAME,
    );

    assert_eq!(check("true", None, &[USE, types, test]).len(), 2);

    let before = "function f(old: boolean) {\n  const near = useSelector(isNear);\n  const far = load();\n  return old || near || far || useFlag('fast-pay') ? 1 : 2;\n}\n";
    let left = check(
        "true",
        None,
        &[(
            "a.ts",
            before,
            "function f(old: boolean) {\n  load();\n  return 1;\n}\n",
        )],
    );

    assert_eq!(
        left,
        ["a.ts:1: `old` is no longer used, which the compiler may reject"]
    );
}

#[test]
fn shipped_code_is_no_test_for_its_name() {
    for (path, is_test) in [
        ("shop/price_ab_test.py", false),
        ("PriceABTest.kt", false),
        ("api/src/main/java/SpeedTest.java", false),
        ("src/main/java/shop/spec/Till.java", false),
        ("shop/price_test.py", true),
        ("tests/price_ab_test.py", true),
        ("price_ab_test.go", true),
        ("ab.test.js", true),
        ("AbTestTest.java", true),
        ("src/main/window.test.ts", true),
        ("e2e/src/main/java/Till.java", true),
    ] {
        let found = scanned(&[(path, "ask(\"fast-pay\")")], &["fast-pay"]);
        assert_eq!(found.scan.references[0].test, is_test, "{path}");
    }
}

#[test]
fn a_boolean_does_not_say_which_string_a_call_returns() {
    let code = "if (split.getTreatment(user, 'fast-pay') === 'on') a(); else b();\n";
    for value in ["true", "false"] {
        let left = check(value, None, &[("a.js", code, SAME)]);
        assert!(left[0].contains("returns a string"), "{left:?}");
    }

    assert_eq!(check("on", None, &[("a.js", code, "a();\n")]), NONE);
    assert_eq!(check("\"true\"", None, &[("a.js", code, "b();\n")]), NONE);
}

#[test]
fn only_a_missing_flag_client_is_a_fallback() {
    let caller = "if (isFeatureEnabled('fast-pay', u)) a();\n";
    let wrapper =
        |body: &str| format!("function isFeatureEnabled(key, subject) {{\n  {body}\n}}\n");
    let guarded = |test: &str| {
        wrapper(&format!(
            "if ({test}) return false;\n  return unleash.isEnabled(key);"
        ))
    };

    for function in [
        guarded("!subject.hasFeature('till')"),
        guarded("!subject.isReady"),
        guarded("!client.isPremium"),
        guarded("!unleash || subject.plan === null"),
        guarded("process.env.SELF_HOSTED"),
        wrapper(
            "let on = unleash.isEnabled(key);\n  if (subject.isStaff) on = true;\n  return on;",
        ),
    ] {
        let left = check(
            "true",
            None,
            &[("a.js", &format!("{function}{caller}"), SAME)],
        );
        assert!(left[0].contains("--wrapper"), "{function}: {left:?}");
    }

    for test in ["!unleash", "this.client === null", "!client.isReady()"] {
        let function = guarded(test);
        let [before, after] = [caller, "a();\n"].map(|code| format!("{function}{code}"));
        assert_eq!(check("true", None, &[("a.js", &before, &after)]), NONE);
    }
}

#[test]
fn leaves_a_call_that_may_ask_for_two_flags() {
    for name in ["isFeatureEnabled", "flags.isEnabled"] {
        let code = format!("if ({name}('fast-pay', 'tips')) a();\n");
        let left = check("true", None, &[("a.js", &code, SAME)]);
        assert!(left[0].contains("another flag"), "{left:?}");
        assert_eq!(
            check("true", Some(name), &[("a.js", &code, "a();\n")]),
            NONE
        );
    }
}

#[test]
fn a_wrapper_that_adds_a_prefix_reads_another_flag() {
    let code = "function isFeatureEnabled(name) { return unleash.isEnabled(`kiosk.${name}`); }\nif (isFeatureEnabled('fast-pay')) a();\n";
    let left = check("true", None, &[("a.js", code, SAME)]);
    assert!(
        left.iter().any(|note| note.contains("may do more")),
        "{left:?}"
    );
}

#[test]
fn a_built_key_casts_doubt_in_every_language_and_template() {
    for file in [
        (
            "A.kt",
            "if (a == \"b\" && of.getBooleanValue(\"pay-$way\", false)) a()",
        ),
        (
            "A.kt",
            "val on = ld.boolVariation(\n    \"pay-${way}\", false)",
        ),
        ("a.php", "<?php $of->getBooleanValue('pay-' . $way, false);"),
        (
            "a.swift",
            "ld.boolVariation(forKey: \"pay-\\(way)\", defaultValue: false)",
        ),
        ("a.dart", "final on = ld.boolVariation('pay-$way', false);"),
        ("a.html.erb", "<% if feature_enabled?(\"pay-#{way}\") %>"),
        (
            "a.vue",
            "<template><p v-if=\"isEnabled(`pay-${way}`)\"/></template>",
        ),
        ("a.jsx", "const a = <Gate flagKey={`pay-${way}`} />;"),
        (
            "a.jsx",
            "const a = <Feature name={`pay-${way}`} className={`tips-${way}`} />;",
        ),
    ] {
        let survey = scanned(&[file], &["pay-card", "tips-jar"]);
        assert_eq!(survey.uncertain, ["pay-card"], "{file:?}");
        assert_eq!(survey.scan.unreferenced, ["tips-jar"], "{file:?}");
    }
}

#[test]
fn a_nearer_name_does_not_replace_the_imported_one() {
    let python = |import: &str| format!("{import}\nif unleash.is_enabled(KEY):\n    a()\n");
    for import in [
        "from ..keys import KEY",
        "from keys import KEY",
        "from keys import *",
    ] {
        let code = python(import);
        let files = [
            ("keys.py", "KEY = 'tips'\n", SAME),
            ("pay/keys.py", "KEY = 'fast-pay'\n", SAME),
            ("pay/a.py", code.as_str(), SAME),
        ];
        assert!(!check("true", None, &files).is_empty(), "{import}");
    }

    let code = python("from .keys import KEY");
    let files = [
        ("keys.py", "KEY = 'tips'\n", SAME),
        ("pay/keys.py", "KEY = 'fast-pay'\n", ""),
        ("pay/a.py", code.as_str(), "a()\n"),
    ];
    check("true", None, &files);

    let code = "import { KEY } from '@/keys';\nif (unleash.isEnabled(KEY)) a();\n";
    let files = [
        ("src/keys.ts", "export const KEY = 'tips';\n", SAME),
        ("src/pay/keys.ts", "export const KEY = 'fast-pay';\n", SAME),
        ("src/pay/a.ts", code, SAME),
    ];
    assert!(!check("true", None, &files).is_empty());
}

#[test]
fn keeps_a_method_that_a_base_class_may_call() {
    let head =
        "class Till(Tool):\n    def _charge(self):\n        return 1\n\n    def pay(self):\n";
    let before = format!(
        "{head}        if unleash.is_enabled('fast-pay'):\n            return 2\n        return self._charge()\n"
    );
    let after = format!("{head}        return 2\n");
    let left = check("true", None, &[("a.py", &before, &after)]);
    assert!(left[0].contains("a base class calls it"), "{left:?}");
}

#[test]
fn keeps_a_go_import_that_registers_something() {
    let before = "package a\n\nimport (\n\tpg \"github.com/lib/pq\"\n\t\"shop/codecs\"\n\t\"strings\"\n)\n\n\
        func f() {\n\tif !unleash.IsEnabled(\"fast-pay\") {\n\t\tuse(pg.Array, codecs.Old, strings.ToLower)\n\t}\n\tpay()\n}\n";
    let after = "package a\n\nimport (\n\t_ \"github.com/lib/pq\"\n\t_ \"shop/codecs\"\n)\n\nfunc f() {\n\tpay()\n}\n";
    let codecs = "package codecs\n\nfunc init() { register() }\n";
    check(
        "true",
        None,
        &[("a.go", before, after), ("codecs/old.go", codecs, SAME)],
    );
}

#[test]
fn a_field_that_others_may_set_is_no_constant() {
    let java = |field: &str| {
        format!(
            "class Gate {{ {field} String key = \"fast-pay\"; void f() {{ if (unleash.isEnabled(key)) a(); }} }}\n"
        )
    };
    let child = "class Tips extends Gate { Tips() { key = \"tips\"; } }\n";
    let script = "class Gate {\n  @Input() key = 'fast-pay';\n  f() { if (unleash.isEnabled(this.key)) a(); }\n}\n";
    let injected = java("@Value(\"${gate}\") private");
    let inherited = java("protected");
    for files in [
        vec![("gate.ts", script, SAME)],
        vec![("Gate.java", injected.as_str(), SAME)],
        vec![
            ("Gate.java", inherited.as_str(), SAME),
            ("Tips.java", child, SAME),
        ],
    ] {
        assert!(!check("true", None, &files).is_empty(), "{files:?}");
    }
}

#[test]
fn code_that_starts_like_a_comment_is_a_use() {
    for (file, uses) in [
        (("a.jsx", "{/* soon */} <Gate name=\"fast-pay\" />"), 1),
        (("a.py", "x = (a\n    * rates.get('fast-pay', 1))\n"), 1),
        (("a.jsx", "{/* fast-pay */}"), 0),
    ] {
        let repository = Repository::from_files([file]);
        let found = featureops_coderefs::leftovers(&repository, &[], "fast-pay", &|_, _| {});
        assert_eq!(found.uses.len(), uses, "{file:?}");
    }
}

#[test]
fn a_built_key_casts_doubt_through_a_variable_or_a_passed_wrapper() {
    let script = "function on(key) { return of.getBooleanValue(key, false) }\non('other');\nshow(ways.map(way => 'pay-' + way).filter(on));\n";
    for file in [
        (
            "A.kt",
            "val key = \"pay-$way\"\nif (of.getBooleanValue(key, false)) a()",
        ),
        (
            "a.rb",
            "key = \"pay-#{way}\"\nof.fetch_boolean_value(flag_key: key, default_value: false)",
        ),
        (
            "a.php",
            "<?php $key = 'pay-' . $way;\n$of->getBooleanValue($key, false);",
        ),
        ("a.js", script),
    ] {
        let survey = scanned(&[file], &["pay-card", "tips-jar"]);
        assert_eq!(survey.uncertain, ["pay-card"], "{file:?}");
        assert_eq!(survey.scan.unreferenced, ["tips-jar"], "{file:?}");
    }
}

#[test]
fn a_field_that_can_be_overridden_is_no_constant() {
    let gate = |more: &str| {
        format!(
            "class Gate {{\n  key = 'fast-pay';\n  f() {{ if (unleash.isEnabled(this.key)) a(); }}\n{more}\n}}\n"
        )
    };
    let python = "class Gate:\n    KEY = 'fast-pay'\n    def f(self):\n        if unleash.is_enabled(self.KEY):\n            a()\nclass Tips(Gate):\n    @property\n    def KEY(self):\n        return pick()\n";
    let csharp = "class Gate { public string Key = \"fast-pay\"; void F() { if (ld.BoolVariation(Key, u, false)) A(); } }\nclass B { Gate g = new Gate { Key = \"tips\" }; }\n";
    for (path, text) in [
        (
            "a.ts",
            gate("constructor(options) { Object.assign(this, options); }"),
        ),
        (
            "a.ts",
            gate("}\nclass Tips extends Gate { get key() { return pick(); }"),
        ),
        (
            "a.ts",
            gate("}\nclass Tips extends Gate { constructor(public key: string) { super(); }"),
        ),
        ("a.py", python.to_owned()),
        ("A.cs", csharp.to_owned()),
    ] {
        assert!(
            !check("true", None, &[(path, &text, SAME)]).is_empty(),
            "{text}"
        );
    }
}

#[test]
fn a_constant_of_an_outside_package_is_not_its_namesake() {
    let code = "import { TILL } from '@acme/names';\nif (unleash.isEnabled(TILL)) a();\n";
    let keys = "export const TILL = 'fast-pay';\n";
    let left = check(
        "true",
        None,
        &[("admin/a.ts", code, SAME), ("web/flags.ts", keys, SAME)],
    );
    assert!(!left.is_empty());
}

#[test]
fn keeps_a_private_hook_of_a_typescript_base_class() {
    let head = "class Till extends Transform {\n  private _flush() { send(); }\n  pay() {\n";
    let before = format!(
        "{head}    if (!unleash.isEnabled('fast-pay')) this._flush();\n    a();\n  }}\n}}\n"
    );
    let after = format!("{head}    a();\n  }}\n}}\n");
    let left = check("true", None, &[("a.ts", &before, &after)]);
    assert!(left[0].contains("a base class calls it"), "{left:?}");
}

#[test]
fn a_check_names_a_fitting_string_in_any_call() {
    for (code, places) in [
        ("if gate.allows(f\"pay-{way}\"):\n    a()\n", 1),
        ("if gate.allows(f\"ship-{way}\"):\n    a()\n", 0),
        ("print(f\"{count}d\")\n", 0),
    ] {
        let repository = Repository::from_files([("a.py", code)]);
        let found = featureops_coderefs::leftovers(&repository, &[], "pay-card", &|_, _| {});
        assert!(found.doubts.is_empty(), "{code}");
        assert_eq!(found.to_review.len(), places, "{code}");
    }
}

#[test]
fn a_package_constant_that_was_taken_for_its_namesake_is_named() {
    let code = "import { TILL } from '@acme/web-names';\nif (unleash.isEnabled(TILL)) a();\n";
    let keys = "export const TILL = 'fast-pay';\n";
    let repository = Repository::from_files([("admin/a.ts", code), ("web/flags.ts", keys)]);

    let removal = featureops_coderefs::remove(&repository, &[], "fast-pay", "true", &|_, _| {});
    let found = featureops_coderefs::leftovers(&repository, &[], "pay-card", &|_, _| {});
    for notes in [removal.dynamic, found.to_review] {
        assert_eq!(notes.len(), 1, "{notes:?}");
        assert!(notes[0].message.contains("@acme/web-names"), "{notes:?}");
    }
}
