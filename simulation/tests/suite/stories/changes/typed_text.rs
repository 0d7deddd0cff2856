//! What people type or paste into the console is read as they mean it, or refused with its cause.

use axum::http::Response;
use featureops_proto::v1;
use featureops_simulation::story::{Person, Story};
use prost_types::Struct;
use serde_json::{Value, json};

use crate::stories::assert_says;
use crate::stories::matrix::doors::Browser;

const AWKWARD: &str = include_str!("../../../../../nodes/values/tests/awkward.json");

fn with_browser(steps: impl FnOnce(&Person<'_>, &mut Browser<'_>) + Send) {
    Story::play(1, |story| {
        let ada = story.operator().invite("ada", "--role admin");
        steps(&ada, &mut Browser::sign_in(story, &ada));
    });
}

#[track_caller]
fn assert_saved(response: &Response<String>) {
    assert!(response.status().is_redirection(), "{}", response.body());
}

#[track_caller]
fn assert_refused(person: &Person<'_>, line: &str, cause: &str) {
    let output = person.attempt(line);
    assert_ne!(output.exit_code, 0, "{line}");
    assert_says(&output.stderr, cause);
}

/// A box that takes users' keys.
#[derive(Debug, Clone, Copy)]
enum Users {
    Named,
    LongList,
    Condition,
    Overrides,
}

impl Users {
    const ALL: [Self; 4] = [
        Self::Named,
        Self::LongList,
        Self::Condition,
        Self::Overrides,
    ];

    /// Pastes into the box of a new segment or flag with this key. Returns the page with the review.
    fn paste(self, ada: &Person<'_>, browser: &mut Browser<'_>, key: &str, text: &str) -> String {
        let typed = match self {
            Self::Named => vec![("key", key), ("named", text)],
            Self::LongList => vec![("key", key), ("add", text)],
            Self::Condition => vec![
                ("key", key),
                ("group", ""),
                ("rule.0.attribute", "targetingKey"),
                ("rule.0.operator", "IN"),
                ("rule.0.values", text),
            ],
            Self::Overrides => vec![("forced_variant", "on"), ("forced", text)],
        };
        let editor = if matches!(self, Self::Overrides) {
            ada.run(&format!("flag create {key}"));
            browser.open(&format!("flags/{key}"))
        } else {
            browser.open("new/segments")
        };
        browser.submit(&editor, "review", &typed).into_body()
    }

    #[track_caller]
    fn assert_has_only(self, ada: &Person<'_>, key: &str, users: &[&str]) {
        let name = format!("environments/production/segments/{key}");
        match self {
            Self::Named | Self::Condition => {
                let segment = ada.json(&format!("segment get {key}"));
                let values = &segment["clauses"][0]["conditions"][0]["values"];
                assert_eq!(*values, json!(users), "{self:?}");
            }
            Self::LongList => {
                let request = v1::GetSegmentRequest { name: name.clone() };
                assert_eq!(ada.call(request).unwrap().unit_count, users.len() as u64);
                for user in users {
                    let fields = [("targetingKey".into(), (*user).into())].into();
                    let request = v1::TestSegmentRequest {
                        name: name.clone(),
                        context: Some(Struct { fields }),
                    };
                    assert!(ada.call(request).unwrap().contained, "{user}");
                }
            }
            Self::Overrides => {
                let forced: Value = users.iter().map(|user| (*user, "on")).collect();
                assert_eq!(ada.json(&format!("flag get {key}"))["forced"], forced);
            }
        }
    }
}

#[test]
fn every_box_of_users_reads_the_awkward_values_alike() {
    let mut rows: Vec<Value> = serde_json::from_str(AWKWARD).unwrap();
    rows.retain(|row| (row["kind"] == "id" || row["kind"] == "list") && row["cell"].is_string());
    assert_eq!(rows.len(), 21);

    with_browser(|ada, browser| {
        for (number, row) in rows.iter().enumerate() {
            for users in Users::ALL {
                let key = format!("{users:?}-{number}").to_lowercase();
                let review = users.paste(ada, browser, &key, row["cell"].as_str().unwrap());
                if let Some(cause) = row["refused"].as_str() {
                    assert_says(&review, cause);
                    assert!(!review.contains("name=\"reviewed\""), "{key}");
                    continue;
                }

                assert_saved(&browser.submit(&review, "save", &[]));
                let expected: Vec<&str> = match &row["reads"] {
                    Value::Array(ids) => ids.iter().filter_map(Value::as_str).collect(),
                    id => vec![id.as_str().unwrap()],
                };
                users.assert_has_only(ada, &key, &expected);
            }
        }
    });
}

#[test]
fn every_box_of_users_names_a_dropped_heading_and_refuses_a_row_without_one() {
    with_browser(|ada, browser| {
        for users in Users::ALL {
            let key = format!("{users:?}").to_lowercase();
            let table = "Name\tUser ID\nJo\tu1\n";
            let review = users.paste(ada, browser, &format!("{key}-table"), table);
            assert_says(&review, "is left out.");

            let review = users.paste(ada, browser, &format!("{key}-row"), "Jo\tu1\tpro");
            assert_says(&review, "several columns, and starts with: Jo, u1, pro.");
        }
    });
}

#[test]
fn named_users_that_look_like_a_heading_or_a_number_survive_an_edit() {
    with_browser(|ada, browser| {
        ada.run(r#"segment set odd --clause 'targetingKey in ["user", "Doe, J", "12.0"]'"#);
        let editor = browser.open("segments/odd");
        let review = browser.submit(&editor, "review", &[("description", "Edited")]);
        assert_saved(&browser.submit(review.body(), "save", &[]));

        Users::Named.assert_has_only(ada, "odd", &["user", "Doe, J", "12.0"]);
    });
}

#[test]
fn a_claim_keeps_its_commas() {
    with_browser(|_, browser| {
        let typed = [
            ("element", "Checkout button"),
            ("current", "Check out"),
            ("claims", "Over 2,500 reviews\r\n"),
        ];
        let page = browser.read_after("design/variations", "generate", &typed);
        assert_says(&page, "Check out – Over 2,500 reviews");
    });
}

#[test]
fn a_new_metrics_form_succeeds_twice_and_replaces_no_other_metric() {
    with_browser(|ada, browser| {
        let form = browser.open("new/metrics");
        let typed = [("key", "refund"), ("direction", "LOWER_IS_BETTER")];
        assert_saved(&browser.submit(&form, "save", &typed));
        let created = ada.json("metric get refund");
        assert_saved(&browser.submit(&form, "save", &typed));

        let other = [("key", "refund"), ("direction", "HIGHER_IS_BETTER")];
        let refused = browser.submit(&form, "save", &other);
        assert_says(refused.body(), "already exists");
        assert_eq!(ada.json("metric get refund")["etag"], created["etag"]);
    });
}

#[test]
fn spaces_are_no_reason() {
    with_browser(|ada, browser| {
        ada.run("flag create pay");
        let blank = [("reason", "  ")];
        let page = browser.open("flags/pay");
        let refused = browser.submit(&page, "trip", &blank);
        assert_says(refused.body(), "Enter a reason.");
        assert!(ada.json("flag get pay")["trip"].is_null());

        ada.run("trip pay --reason Outage");
        let page = browser.open("flags/pay");
        let refused = browser.submit(&page, "resume", &blank);
        assert_says(refused.body(), "Enter a reason.");
        assert!(ada.json("flag get pay")["trip"].is_object());
    });
}

#[test]
fn spaces_are_no_reason_to_freeze_or_to_keep_a_flag() {
    with_browser(|ada, browser| {
        ada.run("flag create pay");
        let records = || ada.json("audit list")["records"].clone();
        for (address, button) in [("settings", "freeze"), ("stale/pay", "keep")] {
            let page = browser.open(address);
            let before = records();
            let typed = |reason| [("end", "2099-01-01T00:00"), ("reason", reason)];

            let refused = browser.submit(&page, button, &typed(" \t "));
            assert_says(refused.body(), "Enter a reason.");
            assert_eq!(records(), before, "{button}");

            assert_saved(&browser.submit(&page, button, &typed("Winter sale")));
            assert_ne!(records(), before, "{button}");
        }
    });
}

#[test]
fn a_file_with_a_rounded_id_erases_and_hashes_nobody() {
    Story::play(1, |story| {
        let ada = story.operator().invite("ada", "--role admin");
        let file = story.file("requests.csv", "user_id\n1001\n4.81516E+12\n");
        for command in ["erase", "hash"] {
            let output = ada.attempt(&format!("unit {command} --file {file}"));
            assert_ne!(output.exit_code, 0, "{command}");
            assert_says(&output.stderr, "line 3");
            assert_says(&output.stderr, "rounded");
            assert_eq!(output.stdout, "");
        }
        assert!(!ada.json("audit list").to_string().contains("unit.erase"));
    });
}

#[test]
fn a_typed_price_beyond_the_limits_is_refused_beside_its_field() {
    with_browser(|ada, browser| {
        ada.run("metric set order --kind proportion");
        ada.run("flag create seat --variant current=20");
        let form = browser.open("new/campaigns?flag=seat");
        let typed = |only, prices| {
            [
                ("only", only),
                ("texts", prices),
                ("min_price", "15"),
                ("max_price", "25"),
                ("metric", "order"),
            ]
        };

        for only in ["", "own"] {
            for (prices, cause) in [("18\r\n-5", "-5 is below"), ("1799", "1799 is above")] {
                let refused = browser.submit(&form, "create", &typed(only, prices));
                assert_says(refused.body(), cause);
                assert_says(refused.body(), "class=\"invalid\"");
            }
        }
        assert_saved(&browser.submit(&form, "create", &typed("own", "15\r\n25")));

        let page = browser.open("campaigns/seat");
        let refused = browser.submit(&page, "add", &[("texts", "1799")]);
        assert_says(refused.body(), "1799 is above");
        assert_says(refused.body(), "data-reopen");
    });
}

#[test]
fn a_campaigns_limits_bind_the_prices_that_a_person_gives() {
    Story::play(1, |story| {
        let ada = story.operator().invite("ada", "--role admin");
        ada.run("metric set order --kind proportion");
        ada.run("flag create seat --variant current=20 --variant steep=90");
        let create = "campaign create seat --primary-metric order --min-price 15 --max-price 25";

        let below = "The price -5 is below the campaign's lowest price, 15.";
        assert_refused(&ada, &format!("{create} --idea low=-5"), below);
        assert_refused(&ada, &format!("{create} --idea steep"), "90 is above");
        ada.run(&format!("{create} --idea edge=25"));
        let more = "campaign resume seat --idea high=1799";
        assert_refused(&ada, more, "1799 is above");
    });
}

#[test]
fn an_environment_cannot_differ_from_another_only_in_letter_case() {
    with_browser(|ada, browser| {
        let cause = "differs from it only in letter case";
        ada.run("environment set staging");
        let page = browser.open("environments");
        let refused = browser.submit(&page, "create", &[("key", "Staging"), ("source", "")]);
        assert_says(refused.body(), cause);
        let metric = "metric set order --kind proportion";
        assert_refused(&ada.working_in("Production"), metric, cause);

        ada.run("environment delete staging --yes");
        ada.run("environment set Staging");
        assert_refused(ada, "environment set staging", cause);
    });
}

#[test]
fn a_password_of_megabytes_is_told_the_limit() {
    with_browser(|ada, browser| {
        let invited = ada.json("token invite ben@example.com --role view");
        let (_, address) = invited["link"]
            .as_str()
            .unwrap()
            .split_once("/console/")
            .unwrap();
        let page = browser.open(address);

        let password = "x".repeat(3 << 20);
        let typed = [
            ("password", password.as_str()),
            ("repeated", password.as_str()),
        ];
        let refused = browser.submit(&page, "Set password", &typed);
        assert_says(refused.body(), "Use at most 256 characters.");
    });
}
