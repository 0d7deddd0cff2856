//! Removals that leave nothing behind: predicates, callbacks, flag objects, mocks and comments.

use crate::finishing::{NONE, SAME, check};

const USE: (&str, &str, &str) = ("use.js", "if (useFlag('fast-pay')) a();\n", "a();\n");

#[test]
fn drops_a_constant_after_a_boolean() {
    for (before, after) in [
        ("f(hasCard() && ON);", "f(hasCard());"),
        ("f(user.isAdmin && ON);", "f(user.isAdmin);"),
        (
            "const many = n > 1;\nf(many && ON);",
            "const many = n > 1;\nf(many);",
        ),
        (
            "function f(n) { const v = n && ON; return v && g(); }",
            "function f(n) { const v = n; return v && g(); }",
        ),
    ] {
        assert_eq!(
            check(
                "true",
                None,
                &[("a.js", &before.replace("ON", "useFlag('fast-pay')"), after)]
            ),
            NONE
        );
    }

    for (code, value) in [
        (
            "const hasCard = () => user.card;\nf(hasCard() && ON);",
            "true",
        ),
        ("const isLong = text.length;\nf(isLong && ON);", "true"),
        ("f(user.isAdmin || ON);", "false"),
    ] {
        let [before, after] = ["useFlag('fast-pay')", value].map(|text| code.replace("ON", text));
        assert_eq!(check(value, None, &[("a.js", &before, &after)]).len(), 1);
    }
}

#[test]
fn drops_a_java_getter_before_a_deciding_constant_unless_it_acts() {
    let class = |body: &str| {
        format!("class Till {{\n  void pay(Reply response) {{\n{body}    finish();\n  }}\n}}\n")
    };
    let before = class(
        "    if (response.getUserInfo() != null && client.getBooleanValue(\"fast-pay\", false)) {\n      hurry();\n    }\n",
    );
    check("false", None, &[("Till.java", &before, &class(""))]);

    let counting =
        "class Reply {\n  int reads;\n  Object getUserInfo() { reads++; return null; }\n}\n";
    let kept = class("    response.getUserInfo();\n");
    check(
        "false",
        None,
        &[
            ("Till.java", &before, &kept),
            ("Reply.java", counting, SAME),
        ],
    );
}

#[test]
fn folds_a_promises_callback_and_keeps_it_asynchronous() {
    let wrapper = "async function ask(key) { return client.getBooleanValue(key, false); }\n";
    let before = format!("{wrapper}ask('fast-pay').then((on) => (on ? a() : b())).catch(c);\n");
    let after = format!("{wrapper}Promise.resolve().then(() => a()).catch(c);\n");
    assert_eq!(check("true", None, &[("a.js", &before, &after)]), NONE);
    for code in [
        "ask('fast-pay').then((on) => { on = 1; });",
        "ask('fast-pay').then((on) => on).tap(c);",
    ] {
        assert_eq!(
            check("true", None, &[("a.js", &format!("{wrapper}{code}"), SAME)]).len(),
            1
        );
    }
}

#[test]
fn folds_and_deletes_flag_objects() {
    for code in [
        "if (new Feature('fast-pay').isEnabled()) a();\n",
        "const KEY = 'fast-pay';\nconst quick = new Feature(KEY, false);\nif (quick.isEnabled()) a();\n",
    ] {
        assert_eq!(check("true", None, &[("a.js", code, "a();\n")]), NONE);
    }

    let left = check(
        "true",
        None,
        &[
            (
                "keys.js",
                "export const QUICK = 'fast-pay';\nexport const B = 'b';\n",
                "export const B = 'b';\n",
            ),
            (
                "objects.js",
                "import { QUICK, B } from './keys';\nexport const quickTill = new Feature(QUICK);\nexport const b = new Feature(B);\n",
                "import { B } from './keys';\nexport const b = new Feature(B);\n",
            ),
            (
                "a.js",
                "import { quickTill } from './objects';\nif (quickTill.isOn()) a();\n",
                "a();\n",
            ),
        ],
    );

    assert_eq!(left, NONE);
    let class = "class Feature {\n  isEnabled() { visits.push(1); return client.isEnabled(this.key); }\n}\n";
    let code = format!("{class}if (new Feature('fast-pay').isEnabled()) a();\n");
    assert!(check("true", None, &[("a.js", &code, SAME)])[0].ends_with("--wrapper isEnabled"));
    assert_eq!(
        check(
            "true",
            Some("isEnabled"),
            &[("a.js", &code, &format!("{class}a();\n"))]
        ),
        NONE
    );

    let python = "QUICK = Feature('fast-pay')\nif QUICK.check_value(identifier=n, default=False):\n    a()\n";
    assert_eq!(check("true", None, &[("a.py", python, "a()\n")]), NONE);
}

#[test]
fn deletes_the_key_from_mocks_that_give_the_kept_value() {
    let mock = |body: &str| format!("useFlag.mockImplementation((name) => {body});\n");
    for (before, after) in [
        ("name === 'fast-pay'", "false"),
        ("name === 'fast-pay' || name === 'b'", "name === 'b'"),
        (
            "{\n  if (name === 'fast-pay') return true;\n  return false;\n}",
            "{\n  return false;\n}",
        ),
        (
            "{ switch (name) {\n  case 'fast-pay':\n    return true;\n  default:\n    return false;\n} }",
            "{ switch (name) {\n  default:\n    return false;\n} }",
        ),
        (
            "{ switch (name) {\n  case 'b':\n  case 'fast-pay':\n    return true;\n} }",
            "{ switch (name) {\n  case 'b':\n    return true;\n} }",
        ),
    ] {
        assert_eq!(
            check(
                "true",
                None,
                &[USE, ("a.test.js", &mock(before), &mock(after))]
            ),
            NONE
        );
    }

    let setter = (
        "a.test.js",
        "fakeUnleash.enable('fast-pay');\nrun();\n",
        "run();\n",
    );

    assert_eq!(check("true", None, &[USE, setter]), NONE);
    for code in [
        mock("name !== 'fast-pay'"),
        mock("name === 'fast-pay' && wanted"),
        mock("(name === 'fast-pay' ? wanted : false)"),
        "const found = flags.find((name) => name === 'fast-pay');".into(),
        "fakeUnleash.disable('fast-pay');".into(),
    ] {
        assert_eq!(
            check("true", None, &[USE, ("a.test.js", &code, SAME)]).len(),
            1,
            "{code}"
        );
    }
}

#[test]
fn a_files_first_comment_goes_only_with_what_it_describes() {
    let page = (
        "a.js",
        "import { TILL } from './keys';\nif (useFlag(TILL)) a();\n",
        "a();\n",
    );

    let flag = "export const TILL = 'fast-pay';\n";
    let other = "export const B = 'b';\n";
    for (comment, stays) in [
        ("/** The till without a queue. */\n", false),
        ("/** Keys of all flags. */\n", true),
        ("/** Copyright Till Ltd. */\n", true),
    ] {
        let after = format!("{}{other}", if stays { comment } else { "" });
        assert_eq!(
            check(
                "true",
                None,
                &[
                    page,
                    ("keys.js", &format!("{comment}{flag}{other}"), &after)
                ]
            ),
            NONE
        );
    }
}

#[test]
fn deletes_destructured_names_that_lose_their_last_use() {
    let before = "function f() {\n  const { toggles } = useToggles();\n  const { old, size } = load();\n  const { tip } = load();\n  return toggles.fastPay ? size : old + tip;\n}\n";
    let after = "function f() {\n  const { size } = load();\n  const { tip } = load();\n  return size;\n}\n";
    assert_eq!(check("true", None, &[("a.js", before, after)]), NONE);
}

#[test]
fn names_the_wrapper_that_would_help() {
    let code = "if (rollout.allows(user, 'fast-pay')) a();\n";
    assert!(
        check("true", None, &[("a.js", code, SAME)])[0].ends_with("--wrapper rollout.allows:1")
    );
    assert_eq!(
        check(
            "true",
            Some("rollout.allows:1"),
            &[("a.js", code, "a();\n")]
        ),
        NONE
    );
    assert!(
        !check("true", None, &[("a.js", "track('fast-pay');\n", SAME)])[0].contains("--wrapper")
    );
}
