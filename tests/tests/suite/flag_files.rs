//! Imports of ordinary flag files change what they should and nothing else.

use featureops_tests::line::Line;
use featureops_tests::site::Site;
use featureops_tests::{http, runtime};
use serde_json::{Value, json};

const FLAG: &str = "state: ENABLED, variants: {on: true, off: false}, defaultVariant: off";

async fn ask(site: &Site, key: &str, set: &str) -> Value {
    let body = json!({"context": {"app": set}}).to_string();
    let headers = format!("content-type: application/json\r\nflagd-selector: flagSetId={set}\r\n");
    let path = format!("/ofrep/v1/evaluate/flags/{key}");
    serde_json::from_str(
        &http::request(site.port, "POST", &path, &headers, body.as_bytes())
            .await
            .unwrap()
            .body,
    )
    .unwrap()
}

#[test]
fn files_keep_their_own_shared_rules_and_metadata() {
    runtime().block_on(async {
        let site = Site::new();
        let _node = site.start().await.unwrap_or_else(|ended| panic!("{ended}"));
        let line = Line(&site);
        for expected in ["1 changed", "1 unchanged"] {
            for (set, rule) in [("web", "ours"), ("ios", "ours"), ("tv", "other")] {
                let text = format!(
                    "metadata: {{flagSetId: {set}, nested: {{a: 1}}}}\n$evaluators: {{{rule}: {{'==': \
                     [{{var: app}}, {set}]}}}}\nflags: {{{set}: {{{FLAG}, targeting: {{if: [{{$ref: \
                     {rule}}}, on]}}}}}}"
                );

                line.says(0, expected, &["flag", "import", &line.file("f.yaml", &text)]);
            }

            for set in ["web", "ios", "tv"] {
                let answer = ask(&site, set, set).await;
                assert_eq!(
                    (&answer["value"], &answer["metadata"]),
                    (&json!(true), &json!({"flagSetId": set}))
                );

                assert_eq!(ask(&site, "", set).await["metadata"], json!({"flagSetId": set}));
            }
        }

        for (name, table, code) in [
            ("c.csv", "Flag;app;VARIANT\n;;\nweb;web;on\n", 0),
            ("c.tsv", "flag\tapp\tvariant\tValue\nweb\tweb\ton\tfalse\n", 1),
            ("c.yaml", "[&a {flag: web, variant: off}, {<<: *a, flag: tv}]", 0),
        ] {
            line.says(code, &format!("{code} failed"), &["flag", "test", "--file", &line.file(name, table)]);
        }

        let entry = |set| format!("- {{key: same, {FLAG}, metadata: {{flagSetId: {set}}}}}\n");
        let sets = line.file("sets.yaml", &format!("flags:\n{}{}", entry("web"), entry("ios")));
        line.says(8, "two flag sets", &["flag", "import", &sets]);
        line.ends(0, &["flag", "import", &sets, "--select", "web"]);
        assert_eq!(ask(&site, "same", "web").await["value"], false);
    });
}

#[test]
fn live_flags_survive_what_cannot_be_imported() {
    runtime().block_on(async {
        let site = Site::new();
        let _node = site.start().await.unwrap_or_else(|ended| panic!("{ended}"));
        let line = Line(&site);
        let rule = "{fractional: [{var: $flagd.timestamp}, [on, 1], [off, 1]]}";
        let text = format!(
            "flags: {{cart: {{{FLAG}, description: Cart, metadata: {{a: '5_0', b: '2030-01-02'}}, \
             targeting: {rule}}}}}"
        );

        let file = line.file("f.yaml", &text);
        line.says(0, "can never bucket", &["flag", "import", &file]);
        line.says(0, "never-buckets", &["flag", "lint"]);
        let before = line.json(0, &["flag", "get", "cart"]);
        assert_eq!([&before["description"], &before["safeVariant"]], ["Cart", "off"]);
        let exported = line.ends(0, &["flag", "export", "-o", "yaml"]);
        assert!(exported.contains("\"5_0\"") && exported.contains("\"2030-01-02\""), "{exported}");
        let export = line.file(
            "u.yaml",
            "features: [{name: cart, enabled: true, strategies: [{name: moon}]}, {name: new, enabled: true}]",
        );

        line.says(8, "custom strategy 'moon'", &["flag", "import", &export, "--prune"]);
        line.says(8, "--strict=false", &["flag", "import", &export]);
        line.says(0, "Unleash: 1 skipped", &["flag", "import", &export, "--strict=false"]);
        line.says(
            8,
            "no variants",
            &["flag", "import", &line.file("x.yaml", "flags: {cart: {active: true}}")],
        );

        assert_eq!(line.json(0, &["flag", "get", "cart"]), before);
        assert_eq!(ask(&site, "new", "").await["value"], true);
    });
}
