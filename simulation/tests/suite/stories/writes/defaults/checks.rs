//! Exports, flagd's feed and imports let nobody in whom the flags here keep out.

use featureops_api::flagd::sync::v1::FetchAllFlagsRequest;
use featureops_api::flagd::sync::v1::flag_sync_service_client::FlagSyncServiceClient;
use featureops_evaluation::{Context, Snapshot, compile, evaluate, flagd};
use featureops_proto::v1::Environment;
use prost_types::Struct;
use serde_json::{Value, json};

use super::super::{Caller, play};

/// The rules that flagd's own providers receive.
fn feed(operator: &Caller<'_>) -> String {
    let mut client = FlagSyncServiceClient::new(operator.connection().channel());
    let fetch = client.fetch_all_flags(FetchAllFlagsRequest::default());
    let fetched = operator.story.block_on(fetch).unwrap();

    fetched.into_inner().flag_configuration
}

/// The variant that a client with this document serves.
fn served_by(document: &str, flag: &str, attributes: &[(&str, &str)]) -> String {
    let environment = Environment::default();
    let read = flagd::import(document, "production", &environment).unwrap();
    let flags = read.flags.iter();
    let compiled = flags.map(|flag| compile(flag, &environment).unwrap());
    let snapshot = Snapshot::empty().apply(compiled, 1, 0);

    let fields = attributes
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).into()));
    let attributes = Struct {
        fields: fields.collect(),
    };
    let context = Context::new(&attributes);
    let answer = evaluate(&snapshot, "production", flag, &context, 0);

    answer.variant.unwrap().to_owned()
}

#[test]
fn flagds_feed_and_an_export_keep_out_whoever_may_be_blocked() {
    play(|operator| {
        operator.run_all(&[
            "segment set banned",
            "segment add banned --unit mallory",
            "flag create chat",
            "flag on chat",
            "flag off chat --for 'in-segment(banned)'",
            "flag create stickers",
            "flag set stickers --update --prerequisite chat=on --rule 'always -> on'",
            "flag create wallet",
            r#"flag set wallet --update --rule 'country = "BR" and in-segment(banned) -> off' --rule 'always -> on'"#,
            "flag create upload",
            "flag set upload --update --rule 'not in-segment(banned) -> on'",
            "flag create coupon",
            r#"flag set coupon --update --rule 'email matches "^bot" -> off' --rule 'always -> on'"#,
            "flag create preview",
            r#"flag set preview --update --rule 'in-segment(banned) -> on' --rule 'country = "BR" -> on'"#,
        ]);

        let refused = operator.attempt("flag export");
        assert_eq!((refused.exit_code, refused.stdout.as_str()), (4, ""));
        operator.assert_refused(
            "flag export",
            "chat, coupon, stickers, upload, wallet otherwise",
        );

        let mallory = [
            ("targetingKey", "mallory"),
            ("country", "BR"),
            ("email", "bot7@example.com"),
        ];
        for document in [feed(operator), operator.run("flag export --yes")] {
            for flag in ["chat", "stickers", "wallet", "upload", "coupon"] {
                assert_eq!(served_by(&document, flag, &mallory), "off", "{flag}");
            }

            // No list and no pattern can keep these users out.
            let abroad = [("targetingKey", "ada"), ("country", "PT")];
            assert_eq!(served_by(&document, "wallet", &abroad), "on");
            assert_eq!(served_by(&document, "coupon", &abroad), "on");
            assert_eq!(served_by(&document, "preview", &mallory), "on");
        }
    });
}

#[test]
fn flagds_feed_moves_nobody_past_a_list_or_a_prerequisite_that_it_cannot_check() {
    play(|operator| {
        operator.run_all(&[
            "environment set --fractional 3",
            "segment set pinned",
            "segment add pinned --unit bo",
            "flag create index --variant off --variant old --variant new",
            "flag set index --update --default new --rule 'in-segment(pinned) -> old'",
            "flag create login",
            "flag set login --update --default on --safe on --rule 'in-segment(pinned) -> off'",
            "flag create base",
            "flag on base --share 99%",
            "flag create loans",
            r#"flag set loans --update --prerequisite base=on --default on --rule 'country = "BR" -> off'"#,
            "flag create offers",
            "flag set offers --update --prerequisite loans=on --rule 'always -> on'",
        ]);
        operator.assert_refused("flag export", "index, loans, login, offers otherwise");

        let document = feed(operator);
        let bo = [("targetingKey", "bo"), ("country", "BR")];
        for flag in ["index", "loans", "login", "offers"] {
            assert_eq!(served_by(&document, flag, &bo), "off", "{flag}");
        }
    });
}

/// Unleash's export of features that are on for everyone who meets their strategy.
fn unleash(operator: &Caller<'_>, environment: &str, features: &[(&str, &str)]) -> String {
    let features = features.iter().map(|(name, strategy)| {
        json!({"name": name, "enabled": true, "strategies": [{"name": strategy}]})
    });
    let export = json!({
        "version": 2,
        "features": Value::from_iter(features),
        "query": {"environment": environment},
    });

    operator.story.file("export.json", export.to_string())
}

#[test]
fn an_import_stops_before_it_turns_on_what_nobody_released() {
    play(|operator| {
        let ada = json!({"targetingKey": "ada", "plan": "free"});
        operator.run_all(&[
            "flag create reports",
            r#"flag on reports --for 'plan = "pro"'"#,
        ]);

        let of_tests = unleash(operator, "qa", &[("drafts", "default")]);
        operator.assert_ends(&format!("flag import {of_tests}"), 4, "--select qa");
        assert_eq!(operator.served_flags(), ["reports"]);
        operator.run(&format!("flag import {of_tests} --select qa"));
        assert_eq!(operator.variant("drafts", &ada), "on");

        let same_key = unleash(operator, "production", &[("reports", "default")]);
        let import = format!("flag import {same_key}");
        operator.assert_ends(&import, 4, "flags.reports (made here)");
        assert_eq!(operator.variant("reports", &ada), "off");
        operator.run(&format!("{import} --overwrite"));
        assert_eq!(operator.variant("reports", &ada), "on");

        let features = [("maps", "default"), ("tolls", "byRoad")];
        let import = format!("flag import {}", unleash(operator, "production", &features));
        operator.assert_ends(&import, 8, "flags.tolls: skipped");
        assert_eq!(operator.served_flags(), ["drafts", "reports"]);
        operator.run(&format!("{import} --strict=false"));
        assert_eq!(operator.served_flags(), ["drafts", "maps", "reports"]);
    });
}

#[test]
fn an_import_stops_before_it_gives_a_percentage_to_other_users() {
    play(|operator| {
        // More conditions than a rule can have.
        let constraint = |number: u32| json!({"contextName": format!("score{number}"), "operator": "NUM_GT", "value": "1"});
        let strategy = json!({
            "name": "flexibleRollout",
            "parameters": {"rollout": "40", "stickiness": "userId", "groupId": "tips"},
            "constraints": Value::from_iter((0..70).map(constraint)),
        });
        let feature = json!({"name": "tips", "enabled": true, "strategies": [strategy]});
        let export = json!({"version": 2, "features": [feature]});
        let import = format!(
            "flag import {}",
            operator.story.file("export.json", export.to_string())
        );

        operator.assert_ends(&import, 8, "would select other users");
        assert!(operator.served_flags().is_empty());
        operator.run(&format!("{import} --strict=false"));
        assert_eq!(operator.served_flags(), ["tips"]);
        operator.run(&import);
    });
}

#[test]
fn the_kill_switch_works_on_an_imported_flag() {
    play(|operator| {
        let flag = |variants: Value| json!({"state": "ENABLED", "variants": variants, "defaultVariant": "new"});
        let document = json!({"flags": {
            "cache": flag(json!({"new": true, "old": false})),
            "ranker": flag(json!({"new": "v2", "disabled": ""})),
            "theme": flag(json!({"new": "dark", "old": "light"})),
        }});
        let file = operator.story.file("flags.json", document.to_string());
        let import = format!("flag import {file}");
        operator.assert_ends(
            &import,
            0,
            "1 flag cannot trip without a safe variant (theme)",
        );
        operator.assert_ends(&import, 0, "3 unchanged");
        operator.run(&format!("{import} --safe old"));

        for (key, safe) in [("cache", "old"), ("ranker", "disabled"), ("theme", "old")] {
            operator.run(&format!("trip {key} --reason Errors"));
            assert_eq!(operator.variant(key, &json!({})), safe);
        }
    });
}
