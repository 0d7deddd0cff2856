//! Schedules, drafts and imports make of a flag what a direct write makes of it.

use serde_json::{Value, json};

use super::{Caller, PRODUCTION, column, items, play};

const SIZES: &str =
    "flag set size --type string --variant small=S --variant large=L --default large --safe small";
const SWEDEN: &str = r#"'country = "SE"'"#;

fn users() -> Vec<Value> {
    let user = |number: usize| json!({"targetingKey": format!("user-{number}"), "shop": format!("shop-{}", number / 3)});
    (0..60).map(user).collect()
}

fn users_without(operator: &Caller<'_>, flag: &str) -> Vec<Value> {
    let mut all = users();
    all.retain(|user| operator.variant(flag, user) != "on");
    all
}

/// Gives `cart` to some shops, and then to everyone. Returns the users whom the share left out.
fn release_after_share(operator: &Caller<'_>) -> Vec<Value> {
    operator.run_all(&["flag create cart", "flag on cart --share 35% --by shop"]);
    let left_out = users_without(operator, "cart");
    assert!((1..60).contains(&left_out.len()));
    operator.run("flag on cart");
    left_out
}

#[test]
fn a_scheduled_split_returns_to_the_same_shops() {
    play(|operator| {
        let left_out = release_after_share(operator);
        operator.run("schedule create cart --at +1h --rule 'always -> split on=35%,off=65%'");
        operator.await_schedules();
        assert_eq!(users_without(operator, "cart"), left_out);
    });
}

#[test]
fn a_draft_names_the_users_whom_its_write_would_change() {
    play(|operator| {
        let left_out = release_after_share(operator);
        let variants = json!([
            {"variant": "on", "weightBasisPoints": 3_500},
            {"variant": "off", "weightBasisPoints": 6_500},
        ]);
        let rule = json!({"id": "share", "split": {"variants": variants, "sticky": true}});
        let request = json!({
            "name": format!("{PRODUCTION}/flags/cart"),
            "draft": {"flag": {"rules": [rule]}, "updateMask": "rules"},
            "contexts": users(),
        });

        let tested = operator.api("ImpactService/TestDraft", &request);
        assert_eq!(
            column(items(&tested["changed"]), "targetingKey"),
            column(&left_out, "targetingKey")
        );
    });
}

#[test]
fn a_scheduled_safe_variant_leaves_a_flag_without_a_variant_named_off_as_it_was() {
    play(|operator| {
        let ada = json!({"targetingKey": "ada"});
        operator.run_all(&[
            SIZES,
            "flag off size",
            "schedule create size --at +1h --safe large",
        ]);
        operator.await_schedules();
        assert_eq!(operator.flag("size")["safeVariant"], "large");
        assert_eq!(operator.variant("size", &ada), "small");

        operator.run("flag on size --restore");
        assert_eq!(operator.variant("size", &ada), "large");
        operator.run("flag off size");
        assert_eq!(operator.variant("size", &ada), "small");
    });
}

#[test]
fn an_exclusion_is_still_one_after_another_safe_variant() {
    play(|operator| {
        let swede = json!({"targetingKey": "ada", "country": "SE"});
        operator.run(SIZES);
        operator.run(&format!("flag off size --for {SWEDEN}"));
        operator.run("flag set size --update --safe large");
        assert_eq!(operator.variant("size", &swede), "small");

        operator.run(&format!("flag on size --for {SWEDEN} --restore"));
        assert_eq!(operator.variant("size", &swede), "large");
    });
}

#[test]
fn an_import_follows_the_file_again_once_both_sides_serve_alike() {
    play(|operator| {
        let ada = json!({"targetingKey": "ada"});
        let import = |default: &str| {
            let menu = json!({"state": "ENABLED", "variants": {"on": true, "off": false}, "defaultVariant": default});
            let document = json!({"flags": {"menu": menu}}).to_string();
            let path = operator.story.file("flagd.json", document);
            operator.run(&format!("flag import {path} --yes"));
            operator.variant("menu", &ada)
        };

        assert_eq!(import("off"), "off");
        operator.run("flag set menu --update --rule 'always -> on'");
        assert_eq!(import("on"), "on");
        assert_eq!(import("off"), "off");
    });
}
