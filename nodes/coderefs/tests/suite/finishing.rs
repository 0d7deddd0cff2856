//! Removals across files: callers, tables, mocks, settings and dead code.

use featureops_coderefs::{Repository, remove};

/// Each file is a path, its text, and its text after the patch. Returns the places to review.
#[track_caller]
pub fn check(value: &str, wrapper: Option<&str>, files: &[(&str, &str, &str)]) -> Vec<String> {
    let repository = Repository::from_files(files.iter().map(|(path, before, _)| (*path, *before)));
    let wrappers: Vec<_> = wrapper
        .map(|name| name.parse().unwrap())
        .into_iter()
        .collect();
    let removal = remove(&repository, &wrappers, "fast-pay", value, &|_, _| {});
    for (path, before, expected) in files {
        let change = removal.changes.iter().find(|change| change.path == *path);
        let expected = if *expected == SAME { before } else { expected };
        assert_eq!(
            change.map_or(*before, |change| &change.after),
            *expected,
            "{path}: {:?}",
            removal.remaining
        );
    }
    removal.remaining.iter().map(ToString::to_string).collect()
}

pub const SAME: &str = "unchanged";
pub const NONE: [&str; 0] = [];

#[test]
fn folds_a_getters_callers_and_deletes_its_stubs_and_obsolete_tests() {
    let left = check(
        "true",
        None,
        &[
            (
                "Gates.java",
                "class Gates {\n  /** Quick checkout. */\n  boolean quickEnabled() {\n    return ldClient.boolVariation(\"fast-pay\", createContext(), false);\n  }\n}\n",
                "class Gates {\n}\n",
            ),
            (
                "Till.java",
                "class Till {\n  Gates gates;\n  int pay() { return gates.quickEnabled() ? 1 : slow(); }\n  private int slow() { return 2; }\n}\n",
                "class Till {\n  Gates gates;\n  int pay() { return 1; }\n}\n",
            ),
            (
                "TillTest.java",
                "class TillTest {\n  @Test\n  void pays() {\n    when(gates.quickEnabled()).thenReturn(true);\n    check(1);\n  }\n\n  @Test\n  void paysWithToggleOff() {\n    when(gates.quickEnabled()).thenReturn(false);\n    check(2);\n  }\n}\n",
                "class TillTest {\n  @Test\n  void pays() {\n    check(1);\n  }\n}\n",
            ),
        ],
    );

    assert_eq!(left, NONE);
}

#[test]
fn deletes_a_python_patch_with_its_parameter() {
    let left = check(
        "true",
        None,
        &[
            (
                "gates.py",
                "X = 1\n\n\ndef quick_enabled(user):\n    return unleash.is_enabled('fast-pay', {'id': user})\n",
                "X = 1\n",
            ),
            (
                "till.py",
                "from gates import quick_enabled\n\n\ndef pay(u):\n    return 1 if quick_enabled(u) else 2\n",
                "def pay(u):\n    return 1\n",
            ),
            (
                "test_till.py",
                "@patch('till.quick_enabled')\n@patch('till.clock')\ndef test_pay(clock, quick):\n    quick.return_value = True\n    assert pay(0) == 1\n",
                "@patch('till.clock')\ndef test_pay(clock):\n    assert pay(0) == 1\n",
            ),
        ],
    );

    assert_eq!(left, NONE);
}

const DEFAULTS: &str = "export const KEY = 'fast-pay';\nexport const defaults = {\n  [KEY]: false,\n  other: true,\n};\n";
const PAGE: (&str, &str, &str) = (
    "page.js",
    "import { KEY } from './keys';\nif (unleash.isEnabled(KEY)) a();\n",
    "a();\n",
);

#[test]
fn deletes_defaults_types_and_settings_with_the_last_use() {
    let left = check(
        "true",
        None,
        &[
            PAGE,
            (
                "keys.js",
                DEFAULTS,
                "export const defaults = {\n  other: true,\n};\n",
            ),
            (
                "types.ts",
                "interface Flags {\n  fastPay: boolean;\n  other: boolean;\n}\ntype Name = 'fast-pay' | 'other';\n",
                "interface Flags {\n  other: boolean;\n}\ntype Name = 'other';\n",
            ),
            (
                "app.yml",
                "features:\n  fast-pay: true\n  other: false\n",
                "features:\n  other: false\n",
            ),
            (".env", "FEATURE_FAST_PAY=false\nPORT=1\n", "PORT=1\n"),
            (
                "local.json",
                "{\"flags\": {\"other\": true, \"fast-pay\": {\"state\": \"ENABLED\"}}}",
                "{\"flags\": {\"other\": true}}",
            ),
        ],
    );

    assert_eq!(left, NONE);
}

#[test]
fn keeps_defaults_and_constants_while_anything_may_read_the_flag() {
    let left = check(
        "true",
        None,
        &[
            PAGE,
            ("keys.js", DEFAULTS, SAME),
            ("mail.hbs", "{{#if (flag 'fast-pay')}}", SAME),
        ],
    );

    assert!(
        left.len() == 3 && left[2].starts_with("mail.hbs:1: "),
        "{left:?}"
    );

    let story = (
        ".storybook/preview.js",
        "import { KEY } from '../keys';\nshow(KEY);\n",
        SAME,
    );

    assert!(
        check("true", None, &[PAGE, ("keys.js", DEFAULTS, SAME), story])
            .iter()
            .any(|note| note.starts_with(".storybook"))
    );
}

#[test]
fn keeps_a_value_that_is_passed_on_and_lists_it() {
    let before = "const on = useFlag('fast-pay');\nsendFlags({ fastPay: on });\n";
    assert_eq!(
        check(
            "true",
            None,
            &[("a.js", before, "sendFlags({ fastPay: true });\n")]
        )
        .len(),
        1
    );
}

#[test]
fn folds_a_negating_wrapper_and_leaves_other_shapes() {
    let negating = "def hidden(key):\n    return not unleash.is_enabled(key)\n\n\nprint(1 if hidden('fast-pay') else 2)\n";
    let middleware = "const gate = (key) => (req, res, next) => (unleash.isEnabled(key) ? next() : res.end());\napp.use(gate('fast-pay'));\n";
    let tuple =
        "function useGate(key) { return [useFlag(key), false]; }\nshow(useGate('fast-pay'));\n";
    let combined = "function allowed(key) { return paid && unleash.isEnabled(key); }\nif (allowed('fast-pay')) a();\n";
    for is_named in [false, true] {
        let after = negating.replace("1 if hidden('fast-pay') else 2", "2");
        assert_eq!(
            check(
                "true",
                is_named.then_some("hidden"),
                &[("a.py", negating, &after)]
            ),
            NONE
        );

        for (name, code) in [
            ("gate", middleware),
            ("useGate", tuple),
            ("allowed", combined),
        ] {
            let left = check("true", is_named.then_some(name), &[("a.js", code, SAME)]);
            assert!(
                left.len() == 1 && !left[0].contains("--wrapper"),
                "{left:?}"
            );
        }
    }
}

#[test]
fn a_function_with_a_condition_of_its_own_is_no_getter() {
    let gate = "export function quickEnabled(u) {\n  if (!u.paid) return false;\n  return unleash.isEnabled('fast-pay');\n}\n";
    let caller = (
        "b.js",
        "import { quickEnabled } from './a';\nif (quickEnabled(u)) a();\n",
        SAME,
    );
    check(
        "true",
        None,
        &[
            (
                "a.js",
                gate,
                &gate.replace("unleash.isEnabled('fast-pay')", "true"),
            ),
            caller,
        ],
    );
}

#[test]
fn never_reads_a_variants_name_as_a_true_string() {
    let code = "import { useFlags } from './hooks';\nexport const A = () => {\n  const { fastPay } = useFlags();\n  return fastPay ? 1 : 2;\n};\n";
    for value in ["off", "no", "disabled"] {
        assert!(check(value, None, &[("a.js", code, SAME)])[0].contains("pass true or false"));
        assert!(
            check(
                value,
                Some("gate"),
                &[("a.js", "show(gate('fast-pay'));", SAME)]
            )[0]
            .contains("pass true or false")
        );
    }

    assert_eq!(
        check(
            "false",
            None,
            &[("a.js", code, "export const A = () => {\n  return 2;\n};\n")]
        ),
        NONE
    );
}

#[test]
fn keeps_imports_that_register_something_or_that_a_test_patches() {
    let till = "from old import slow\n\n\ndef pay():\n    return 1 if unleash.is_enabled('fast-pay') else slow()\n";
    let till = (
        "till.py",
        till,
        "from old import slow\n\n\ndef pay():\n    return 1\n",
    );

    check(
        "true",
        None,
        &[
            till,
            (
                "old.py",
                "@receiver(saved)\ndef note():\n    pass\n\n\ndef slow():\n    pass\n",
                SAME,
            ),
        ],
    );

    check(
        "true",
        None,
        &[
            till,
            (
                "test_till.py",
                "import till\nwith patch.object(till, 'slow'):\n    pass\n",
                SAME,
            ),
        ],
    );
}

#[test]
fn patches_csharp_vue_and_unusual_jsx() {
    let left = check(
        "false",
        None,
        &[
            (
                "Keys.cs",
                "static class Keys\n{\n    public const string QuickTill = \"fast-pay\";\n}\n",
                "static class Keys\n{\n}\n",
            ),
            (
                "Till.cs",
                "class Till\n{\n    async Task<int> Pay()\n    {\n        var quick = await _features.IsEnabledAsync(Keys.QuickTill);\n        if (!quick || Busy())\n        {\n            return await Slow();\n        }\n        return Routes.QuickTill;\n    }\n}\n",
                "class Till\n{\n    async Task<int> Pay()\n    {\n        return await Slow();\n    }\n}\n",
            ),
            (
                "Till.vue",
                "<template><till-row :n=\"n\" /></template>\n<script setup>\nimport TillRow from './row';\nconst n = useFlag('fast-pay') ? TillRow.size : 2;\n</script>\n",
                "<template><till-row :n=\"n\" /></template>\n<script setup>\nimport TillRow from './row';\nconst n = 2;\n</script>\n",
            ),
            (
                "b.tsx",
                "import { Size } from './size';\nconst A = styled.div<{ size: Size }>`top: 0`;\nf(A, useFlag('fast-pay') ? Size.M : 0);\n",
                "import { Size } from './size';\nconst A = styled.div<{ size: Size }>`top: 0`;\nf(A, 0);\n",
            ),
            (
                "a.tsx",
                "f(<p>Q & A {ldClient?.variation('fast-pay', false) ? <A/> : <B/>}</p>);",
                "f(<p>Q & A <B/></p>);",
            ),
        ],
    );

    assert_eq!(left, NONE);
}

#[test]
fn deletes_comments_with_their_code_and_lists_public_dead_code() {
    let before = "package till\n\nconst (\n\t// quickTill skips the review.\n\tquickTill = \"fast-pay\"\n\t// tips adds a tip.\n\ttips = \"tips\"\n)\n\nfunc Pay() {\n\t// A review needs the list.\n\tif !unleash.IsEnabled(quickTill) {\n\t\tList()\n\t}\n\tdone()\n}\n\nfunc List() {}\n";
    let after = "package till\n\nconst (\n\t// tips adds a tip.\n\ttips = \"tips\"\n)\n\nfunc Pay() {\n\tdone()\n}\n\nfunc List() {}\n";
    let left = check("true", None, &[("till.go", before, after)]);
    assert!(
        left.len() == 1 && left[0].starts_with("till.go:18: `List` has lost"),
        "{left:?}"
    );
}

#[test]
fn leaves_what_only_resembles_the_flag() {
    let getter =
        "class Gates { boolean quickEnabled() { return unleash.isEnabled(\"fast-pay\"); } }";
    check(
        "true",
        None,
        &[
            (
                "Gates.java",
                getter,
                "class Gates { boolean quickEnabled() { return true; } }",
            ),
            (
                "Closed.java",
                "class Closed extends Gates { boolean quickEnabled() { return false; } }",
                SAME,
            ),
            (
                "Till.java",
                "class Till { int pay(Gates gates) { return gates.quickEnabled() ? 1 : 2; } }",
                SAME,
            ),
        ],
    );

    let classes = "class A { get enabled() { return useFlag('fast-pay'); } }\nclass B { f() { return this.enabled ? 1 : 2; } }\n";
    check(
        "true",
        None,
        &[
            (
                "a.js",
                classes,
                &classes.replace("useFlag('fast-pay')", "true"),
            ),
            ("b.js", "if (plan.features.fastPay) a();\n", SAME),
            (
                "c.py",
                "def is_feature_enabled(key):\n    return not store.get(key)\nif is_feature_enabled('fast-pay'):\n    a()\n",
                SAME,
            ),
        ],
    );

    let used = (
        "a.js",
        "if (unleash.isEnabled('fast-pay')) a();\n",
        "a();\n",
    );

    check(
        "true",
        None,
        &[
            used,
            (
                "b.js",
                "export const featureLinks = { fastPay: '/pay' };\n",
                SAME,
            ),
        ],
    );

    let tests = "it('a', () => {});\nit('tips feature is off', () => {\n  mockFlags({ fastPay: false, tips: false });\n});\n";
    check("true", None, &[used, ("a.test.js", tests, SAME)]);
}

#[test]
fn never_folds_an_entitlement_or_an_option_for_its_name() {
    let both = "if (unleash.isEnabled('fast-pay') && isFeatureEnabled('fast-pay', account)) a();\n";
    assert_eq!(
        check(
            "true",
            None,
            &[(
                "a.js",
                both,
                "if (isFeatureEnabled('fast-pay', account)) a();\n"
            )]
        )
        .len(),
        1
    );

    for file in [
        ("a.js", "if (plan.hasFeature('fast-pay')) a();\n", SAME),
        (
            "a.js",
            "function can(flags) { return flags.fastPay ? 1 : 2; }\n",
            SAME,
        ),
        ("a.js", "if (featureFlags['fast_pay']) a();\n", SAME),
        (
            "a.py",
            "flags = parser.parse_args()\nif flags.fast_pay:\n    a()\n",
            SAME,
        ),
        (
            "flags.json",
            "{\"flags\": {\"fast-pay\": true, \"other\": true}}",
            SAME,
        ),
    ] {
        assert_eq!(check("true", None, &[file]).len(), 1, "{file:?}");
    }
}

#[test]
fn keeps_what_is_reached_by_name_or_in_a_loop() {
    let setting = "STRICT = unleash.is_enabled('fast-pay')\nif STRICT:\n    AGE = 1\n";
    check(
        "true",
        None,
        &[("settings.py", setting, "STRICT = True\nAGE = 1\n")],
    );

    let bean = "class Till { public boolean isQuickLane() { return unleash.isEnabled(\"fast-pay\"); } int f() { return isQuickLane() ? 1 : 2; } }";
    let after =
        "class Till { public boolean isQuickLane() { return true; } int f() { return 1; } }";
    check(
        "true",
        None,
        &[
            ("Till.java", bean, after),
            ("till.html", "${till.quickLane}", SAME),
        ],
    );

    let table = "const FLAGS = { 'fast-pay': true };\nfor (const k of Object.keys(FLAGS)) out[k] = unleash.isEnabled(k);\n";
    check(
        "true",
        None,
        &[(
            "a.js",
            &format!("{table}if (unleash.isEnabled('fast-pay')) a();\n"),
            &format!("{table}a();\n"),
        )],
    );

    let getter = "export const quickOn = () => unleash.isEnabled('fast-pay');\n";
    let all = "import * as gates from './gates';\nsend(Object.entries(gates));\n";
    check(
        "true",
        None,
        &[
            ("gates.js", getter, "export const quickOn = () => true;\n"),
            (
                "all.js",
                &format!("{all}if (gates.quickOn()) a();\n"),
                &format!("{all}a();\n"),
            ),
        ],
    );

    let keys = ("keys.js", "export const KEY = 'fast-pay';\n", SAME);
    check(
        "true",
        None,
        &[
            PAGE,
            keys,
            (
                "all.js",
                "import * as all from './keys';\nsend(Object.entries(all));\n",
                SAME,
            ),
        ],
    );
}

#[test]
fn keeps_a_context_helper_that_can_throw() {
    let helper = "def get_user(request):\n    if not request.user:\n        raise Denied()\n    return request.user\n\n\ndef pay(request):\n";
    let before =
        format!("{helper}    if unleash.is_enabled('fast-pay', get_user(request)):\n        a()\n");
    check(
        "true",
        None,
        &[(
            "a.py",
            &before,
            &format!("{helper}    get_user(request)\n    a()\n"),
        )],
    );
}

#[test]
fn folds_wrappers_that_are_named_for_it() {
    let class = "class Flags:\n    def is_on(self, flag, user=None):\n        context = self._key_of(user)\n        try:\n            return bool(self.client.variation(flag, context, None))\n        except Exception as error:\n            app.logger.error(error)\n            return False\n";
    let left = check(
        "true",
        None,
        &[
            ("flags.py", class, SAME),
            ("a.py", "if flags.is_on('fast-pay'):\n    a()\n", "a()\n"),
        ],
    );

    assert_eq!(left, NONE);
    let left = check(
        "true",
        None,
        &[
            (
                "a.tsx",
                "export const A = () => {\n  const on = useShopFlag('fast-pay');\n  return on ? 1 : 2;\n};\n",
                "export const A = () => {\n  return 1;\n};\n",
            ),
            (
                "a.go",
                "package a\n\nfunc f() {\n\tif features.Get().FastPay {\n\t\ta()\n\t}\n}\n",
                "package a\n\nfunc f() {\n\ta()\n}\n",
            ),
        ],
    );

    assert_eq!(left, NONE);
}

#[test]
fn a_wrapper_that_takes_the_value_out_of_a_tuple_can_be_declared() {
    let flags = "def lookup(key):\n    return unleash.is_enabled(key), 'remote'\n\n\ndef get_flag_value(key):\n    return lookup(key)[0]\n\n\n";
    let before = format!("{flags}if get_flag_value('fast-pay'):\n    a()\n");
    let after = format!("{flags}a()\n");
    assert!(
        check("true", None, &[("a.py", &before, SAME)])[0].contains("--wrapper get_flag_value")
    );
    assert_eq!(
        check("true", Some("get_flag_value"), &[("a.py", &before, &after)]),
        NONE
    );
}

#[test]
fn a_constructor_does_not_hide_its_class() {
    let gates = "class Gates {\n  private Gates() {}\n  static final String KEY = \"fast-pay\";\n  int f() { return unleash.isEnabled(Gates.KEY) ? 1 : 2; }\n}\n";
    assert_eq!(
        check(
            "true",
            None,
            &[(
                "Gates.java",
                gates,
                "class Gates {\n  private Gates() {}\n  int f() { return 1; }\n}\n"
            )]
        ),
        NONE
    );
}

#[test]
fn no_wrapper_is_advised_that_would_give_a_wrong_value_or_be_refused() {
    let flagsmith = "def limit():\n    return flags.get_feature_value('fast-pay')\n";
    let left = check("true", None, &[("a.py", flagsmith, SAME)]);
    assert!(
        left[0].contains("the flag fast-pay.value") && !left[0].contains("--wrapper"),
        "{left:?}"
    );

    let curried = "if (useToggles()('fast-pay')) { a(); }\n";
    let left = check("true", None, &[("a.js", curried, SAME)]);
    assert!(!left[0].contains("--wrapper"), "{left:?}");
}

#[test]
fn an_imported_second_flag_is_in_use_while_the_code_reads_it_under_the_first_key() {
    let uses = |code| {
        let repository = Repository::from_files([("a.js", code)]);
        featureops_coderefs::leftovers(&repository, &[], "fast-pay.variant", &|_, _| {})
            .uses
            .len()
    };
    assert_eq!(uses("show(unleash.getVariant('fast-pay'));\n"), 1);
    assert_eq!(uses("show(unleash.isEnabled('fast-pay'));\n"), 0);
}
