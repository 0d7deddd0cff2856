//! A flags file undoes only what it changed, and merges with people's edits.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Caller, PRODUCTION, items, play, prices, text};
use crate::stories::assert_says;

const CONFLICT: u8 = 5;

fn boolean() -> Value {
    json!({"variants": {"on": true, "off": false}, "defaultVariant": "off", "safeVariant": "off"})
}

fn turned_on() -> Value {
    with(boolean(), "defaultVariant", "on".into())
}

fn with(mut object: Value, field: &str, value: Value) -> Value {
    object[field] = value;
    object
}

/// Writes a file into the project's folder, and returns its path.
fn write(caller: &Caller<'_>, name: &str, content: &str) -> String {
    caller.story.file(&format!("project/{name}"), content)
}

/// Writes `flags.json` with `drift: keep`, and returns its path.
fn keep(caller: &Caller<'_>, document: Value) -> String {
    let document = with(document, "drift", "keep".into());
    write(caller, "flags.json", &document.to_string())
}

fn folder_of(path: &str) -> String {
    path.replace("/flags.json", "")
}

/// Runs a command that must end with this code. Returns its JSON, or else its error message.
#[track_caller]
fn outcome(caller: &Caller<'_>, line: &str, exit_code: u8) -> Value {
    let output = caller.attempt(&format!("-o json {line}"));
    assert_eq!(output.exit_code, exit_code, "{line}: {output:?}");
    if output.stdout.is_empty() {
        return output.stderr.into();
    }
    serde_json::from_str(&output.stdout).unwrap()
}

#[track_caller]
fn apply(caller: &Caller<'_>, path: &str) -> Value {
    caller.json(&format!("apply {path}"))
}

/// The users who get this variant.
fn getting<'u>(caller: &Caller<'_>, flag: &str, variant: &str, users: &[&'u str]) -> Vec<&'u str> {
    let gets = |user: &&str| caller.variant(flag, &json!({"targetingKey": user})) == variant;
    users.iter().copied().filter(gets).collect()
}

#[test]
fn a_flag_that_moved_to_other_files_is_not_pruned() {
    play(|operator| {
        let file = |name: &str, flags: Value| keep(operator, json!({"name": name, "flags": flags}));
        apply(
            operator,
            &file("site", json!({"shop": boolean(), "login": boolean()})),
        );
        apply(operator, &file("accounts", json!({"login": boolean()})));
        operator.run(&format!(
            "apply --prune {}",
            file("site", json!({"shop": boolean()}))
        ));
        assert_eq!(operator.served_flags(), ["login", "shop"]);
        operator.run(&format!("apply --prune {}", file("accounts", json!({}))));
        assert_eq!(operator.served_flags(), ["shop"]);
    });
}

#[test]
fn prune_removes_only_what_left_the_file_and_other_files_need_a_name() {
    play(|operator| {
        let prune = |document: Value| format!("apply --prune {}", keep(operator, document));
        apply(
            operator,
            &keep(
                operator,
                json!({"flags": {"one": boolean(), "two": boolean()}}),
            ),
        );
        operator.run("flag create theirs");
        operator.run(&prune(json!({"flags": {"one": boolean()}})));
        assert_eq!(operator.served_flags(), ["one", "theirs"]);

        let other = json!({"flags": {"other": boolean()}});
        assert_says(
            text(&outcome(operator, &prune(other.clone()), CONFLICT)),
            "name",
        );
        operator.run(&prune(with(other, "name", "growth".into())));
        assert_eq!(operator.served_flags(), ["one", "other", "theirs"]);
    });
}

#[test]
fn a_switch_off_outlasts_a_merge_until_the_file_changes_it() {
    play(|operator| {
        let merge = |flag: Value| {
            apply(
                operator,
                &keep(operator, json!({"flags": {"wallet": flag}})),
            )
        };
        merge(turned_on());
        operator.run("flag off wallet");
        let report = merge(with(turned_on(), "owner", "money".into()));
        assert_eq!(operator.flag("wallet")["disabled"], true);
        assert_eq!(operator.flag("wallet")["owner"], "money");
        assert_says(
            text(&report["drift"][0]),
            "flags.json:1: flags.wallet: its state stays",
        );

        merge(with(turned_on(), "disabled", true.into()));
        merge(turned_on());
        assert_eq!(operator.flag("wallet")["disabled"], false);

        operator.run("flag off wallet");
        let document = json!({"flags": {"wallet": turned_on()}});
        let plain = write(operator, "plain.json", &document.to_string());
        apply(operator, &plain);
        assert_eq!(operator.flag("wallet")["disabled"], true);
    });
}

#[test]
fn one_file_of_a_folder_turns_no_flag_back_on() {
    play(|operator| {
        let path = keep(operator, json!({"flags": {"cart": boolean()}}));
        let document = json!({"flags": {"search": boolean()}});
        let part = write(operator, "search.json", &document.to_string());
        apply(operator, &folder_of(&path));
        operator.run("flag off search");

        assert_says(text(&apply(operator, &part)["drift"][0]), "its state stays");
        assert_eq!(operator.flag("search")["disabled"], true);
    });
}

#[test]
fn a_file_turns_a_tripped_flag_off() {
    play(|operator| {
        let merge = |flag: Value| {
            apply(
                operator,
                &keep(operator, json!({"flags": {"coupons": flag}})),
            )
        };
        merge(turned_on());
        operator.run("trip coupons --reason errors");
        assert_eq!(
            merge(with(turned_on(), "disabled", true.into()))["state"],
            "applied"
        );

        operator.run("resume coupons --reason fixed");
        assert_ne!(operator.variant("coupons", &json!({})), "on");
        merge(turned_on());
        assert_eq!(operator.variant("coupons", &json!({})), "on");
    });
}

/// A file whose flag `labs` is on for the segment `early`.
fn keep_labs(operator: &Caller<'_>, segment: &Value) -> String {
    let labs = with(boolean(), "rules", json!(["in-segment(early) -> on"]));
    keep(
        operator,
        json!({"flags": {"labs": labs}, "segments": {"early": segment}}),
    )
}

#[test]
fn a_list_that_leaves_the_file_leaves_the_segment() {
    play(|operator| {
        let users = [
            json!({"targetingKey": "ada"}),
            json!({"targetingKey": "joan", "plan": "pro"}),
        ];
        let served = || users.each_ref().map(|user| operator.variant("labs", user));
        let segment = json!({"clauses": [r#"plan = "pro""#]});
        write(operator, "early.txt", "ada\ngrace\n");
        apply(
            operator,
            &keep_labs(operator, &with(segment.clone(), "list", "early.txt".into())),
        );
        assert_eq!(served(), ["on", "on"]);

        let path = keep_labs(operator, &segment);
        apply(operator, &path);
        assert_eq!(served(), ["off", "on"]);

        operator.run("segment add early --unit ada");
        assert_says(text(&apply(operator, &path)["drift"][0]), "its list stays");
        assert_eq!(served(), ["on", "on"]);
    });
}

#[test]
fn a_list_gets_the_additions_and_removals_of_both_sides() {
    play(|operator| {
        let path = keep_labs(operator, &json!({"list": "early.txt"}));
        let members_after = |list: &str| {
            write(operator, "early.txt", list);
            apply(operator, &path);
            getting(operator, "labs", "on", &["ann", "bo", "cy", "di", "ed"])
        };

        members_after("ann\nbo");
        operator.run("segment add early --unit di");
        assert_eq!(members_after("ann\nbo\ncy"), ["ann", "bo", "cy", "di"]);
        operator.run("segment remove early --unit bo");
        assert_eq!(members_after("bo\ncy\ned"), ["cy", "di", "ed"]);
        assert_eq!(apply(operator, &path)["state"], "unchanged");

        let request = json!({"parent": PRODUCTION, "id": "flags"});
        let recorded = operator.api("ChangeService/GetAppliedFile", &request);
        assert_eq!(
            recorded["entries"]["lists.early"]["users"]["hashes"],
            json!([])
        );
    });
}

#[test]
fn the_first_apply_of_an_export_knows_who_changed_what() {
    play(|operator| {
        operator.run_all(&[
            "flag create maps",
            "flag on maps",
            "flag create tours",
            "flag on tours",
        ]);
        let export = operator.run("export --drift keep");
        operator.run_all(&[
            "flag off tours",
            "flag set maps --update --description Ours",
        ]);
        let edited = export.replace(
            "  maps:\n",
            "  maps:\n    owner: geo\n    description: Theirs\n",
        );
        let path = write(operator, "flags.yaml", &edited);
        let report = outcome(operator, &format!("apply {path}"), CONFLICT);
        assert_eq!(items(&report["conflicts"]).len(), 1, "{report}");
        assert_says(
            text(&report["conflicts"][0]),
            "flags.maps: its description has changed both",
        );

        operator.run(&format!("apply --keep {path}"));
        assert_eq!(operator.flag("maps")["owner"], "geo");
        assert_eq!(operator.flag("tours")["disabled"], true);
        assert_eq!(apply(operator, &path)["state"], "unchanged");
        operator.run(&format!("apply --overwrite=tours {path}"));
        assert_eq!(operator.flag("tours")["disabled"], false);
    });
}

#[test]
fn the_first_apply_archives_only_what_was_deleted_from_the_export() {
    play(|operator| {
        operator.run_all(&["flag create cart", "flag create old", "flag create edited"]);
        let other = json!({"drift": "keep", "name": "other", "flags": {"theirs": boolean()}});
        apply(
            operator,
            &write(operator, "other/flags.json", &other.to_string()),
        );
        let export = operator.json("export --drift keep");
        let only_cart = json!({"cart": export["flags"]["cart"]});
        let path = write(
            operator,
            "flags.json",
            &with(export, "flags", only_cart).to_string(),
        );
        operator.run_all(&["flag create newer", "flag on edited"]);

        let report = outcome(operator, &format!("apply --prune {path}"), CONFLICT);
        assert_eq!(items(&report["conflicts"]).len(), 1, "{report}");
        assert_says(text(&report["conflicts"][0]), "flags.edited");
        apply(operator, &path);
        operator.run(&format!("apply --prune --keep {path}"));
        assert_eq!(
            operator.served_flags(),
            ["cart", "edited", "newer", "theirs"]
        );
    });
}

#[test]
fn a_file_has_one_waiting_request_and_a_viewer_can_plan() {
    const DIFFERS: u8 = 4;
    const NOT_PERMITTED: u8 = 9;
    play(|operator| {
        let file = |flag: Value| {
            let document = json!({
                "flags": {"chat": flag},
                "metrics": {"late": {"kind": "PROPORTION", "direction": "LOWER_IS_BETTER"}},
                "guardrails": {"chat": {"rules": [{"metric": "late"}]}},
            });
            keep(operator, document)
        };
        let path = file(boolean());
        apply(operator, &path);
        let admin = operator.add("admin", "admin");
        let pipeline = admin.add("pipeline", "edit");
        let viewer = admin.add("viewer", "view");
        admin.run("change policy --require-approval");
        assert_eq!(
            viewer.json(&format!("plan {}", folder_of(&path)))["state"],
            "unchanged"
        );

        file(turned_on());
        let plan = || outcome(&viewer, &format!("plan {path}"), DIFFERS);
        let planned = plan();
        assert_eq!(planned["operations"], 1);
        let shares = &planned["change"]["review"]["audiences"][0]["after"];
        assert_eq!(shares.as_object().unwrap().len(), 1);
        assert_eq!(shares["on"], 1.0);

        let first = apply(&pipeline, &path);
        let again = apply(&pipeline, &path);
        assert_eq!(again["state"], "waiting");
        assert_eq!(
            text(&again["change"]["name"]),
            text(&first["change"]["name"])
        );
        assert_eq!(plan()["change"]["name"], first["change"]["name"]);

        let reverted = apply(&pipeline, &file(boolean()));
        assert_eq!(reverted["state"], "unchanged");
        assert_eq!(items(&reverted["withdrawn"]).len(), 1);
        assert!(items(&admin.json("change list --pending")["changes"]).is_empty());

        let relabelled = with(boolean(), "owner", "x".into());
        keep(operator, json!({"flags": {"chat": relabelled}}));
        let refusal = outcome(&viewer, &format!("apply {path}"), NOT_PERMITTED);
        assert_says(text(&refusal), "edit");
    });
}

#[test]
fn segments_lists_and_guardrails_merge_too() {
    const INVALID: u8 = 8;
    play(|operator| {
        let excluded = || getting(operator, "ai", "off", &["ann", "bo", "cy", "di"]);
        let flags = json!({"ai": with(turned_on(), "rules", json!(["in-segment(out) -> off"]))});
        write(operator, "out.txt", "\u{feff}ann\r\nbo\r\n");
        let path = keep(
            operator,
            json!({"flags": flags, "segments": {"out": {"hasList": true}}}),
        );
        assert_says(
            text(&outcome(operator, &format!("apply {path}"), INVALID)),
            "list",
        );

        let document = json!({
            "flags": flags,
            "segments": {"out": {"list": "out.txt"}},
            "metrics": {"slow": {"kind": "PROPORTION", "direction": "LOWER_IS_BETTER"}},
            "guardrails": {"ai": {"rules": [{"metric": "slow"}]}},
        });
        apply(operator, &keep(operator, document));
        assert_eq!(excluded(), ["ann", "bo"]);
        assert_eq!(apply(operator, &path)["state"], "unchanged");

        write(operator, "out.txt", "ann\ncy\n");
        apply(operator, &path);
        operator.run_all(&["segment add out --unit di", "guardrail remove ai"]);
        assert_eq!(items(&apply(operator, &path)["drift"]).len(), 2);
        assert_eq!(excluded(), ["ann", "cy", "di"]);

        write(operator, "out.txt", "ann\n");
        assert_says(
            text(&apply(operator, &path)["drift"][0]),
            "its list gets the file's edit",
        );
        assert_eq!(excluded(), ["ann", "di"]);
        operator.run(&format!("apply --overwrite=out {path}"));
        assert_eq!(excluded(), ["ann"]);
    });
}

#[test]
fn a_file_and_a_person_edit_different_items_again_and_again() {
    play(|operator| {
        let file = |flag: &Value, seats: u32| {
            let segments = json!({"big": {"clauses": [format!("seats = {seats}")]}});
            keep(
                operator,
                json!({"flags": {"fee": flag}, "segments": segments}),
            )
        };
        let mut flag = json!({"variants": {"small": 4, "large": 9}, "defaultVariant": "small"});
        apply(operator, &file(&flag, 1));
        operator.run(
            "flag set fee --update --put-variant large=8 --add-tag app --rule 'age = 1 -> large'",
        );
        operator.run("segment set big --add-clause 'age = 1'");

        for price in [5_u32, 6] {
            flag["variants"]["small"] = price.into();
            flag["tags"] = json!([format!("v{price}")]);
            flag["rules"] = json!(["seats = 1 -> large"]);
            let path = file(&flag, price);
            assert_eq!(apply(operator, &path)["state"], "applied");
            assert_eq!(apply(operator, &path)["state"], "unchanged");

            let live = operator.flag("fee");
            assert_eq!(prices(&live), [f64::from(price), 8.0]);
            assert_eq!(live["tags"], json!(["app", format!("v{price}")]));
            assert_eq!(items(&live["rules"]).len(), 2);
            let clauses = &operator.json("export")["segments"]["big"]["clauses"];
            assert_eq!(*clauses, json!(["age = 1", format!("seats = {price}")]));
        }

        flag["variants"]["large"] = 7.into();
        let path = keep(operator, json!({"flags": {"fee": flag}}));
        let report = outcome(operator, &format!("apply {path}"), CONFLICT);
        assert_says(
            text(&report["conflicts"][0]),
            "the variant large, which has been set to 8",
        );
    });
}

/// Writes `flags.yaml`, whose flag `seats` has one rule for everyone, and returns its path.
fn seats(operator: &Caller<'_>, serves: &str) -> String {
    let content = format!(
        "drift: keep
flags:
  seats:
    variants: {{'on': true, 'off': false}}
    defaultVariant: 'off'
    safeVariant: 'off'
    rules:
      - 'all: always -> {serves}'
"
    );
    write(operator, "flags.yaml", &content)
}

/// The numbers of the users who have `seats`, among 60 in 20 accounts.
fn seated(operator: &Caller<'_>) -> BTreeSet<u32> {
    let is_seated = |user: &u32| {
        let context = json!({
            "targetingKey": format!("user-{user}"),
            "accountId": format!("account-{}", user / 3),
        });
        operator.variant("seats", &context) == "on"
    };
    (0..60).filter(is_seated).collect()
}

#[track_caller]
fn assert_in_step(operator: &Caller<'_>, path: &str) {
    let report = apply(operator, path);
    assert_eq!(report["state"], "unchanged", "{report}");
    assert!(items(&report["drift"]).is_empty(), "{report}");
}

#[test]
fn a_split_that_names_no_attribute_gets_its_accounts_back_and_keeps_them() {
    play(|operator| {
        apply(
            operator,
            &seats(operator, "sticky on=40%,off=60% by accountId"),
        );
        let accounts = seated(operator);
        assert!((1..60).contains(&accounts.len()), "{accounts:?}");
        apply(operator, &seats(operator, "on"));

        let path = seats(operator, "sticky on=40%,off=60%");
        assert_eq!(apply(operator, &path)["state"], "applied");
        assert_in_step(operator, &path);
        assert_eq!(seated(operator), accounts);

        seats(operator, "sticky on=70%,off=30%");
        assert_eq!(apply(operator, &path)["state"], "applied");
        assert_in_step(operator, &path);
        assert!(seated(operator).is_superset(&accounts));
    });
}

/// Applies a split that names no attribute, and inherits `accountId`. Returns who then has `seats`.
fn inherit_accounts(operator: &Caller<'_>) -> BTreeSet<u32> {
    for serves in [
        "sticky on=40%,off=60% by accountId",
        "on",
        "sticky on=40%,off=60%",
    ] {
        apply(operator, &seats(operator, serves));
    }
    seated(operator)
}

#[test]
fn a_share_with_an_inherited_attribute_is_merged_with_a_colleagues_rule() {
    play(|operator| {
        let accounts = inherit_accounts(operator);
        operator.run(r#"flag off seats --for 'country = "FR"'"#);

        for serves in ["sticky on=60%,off=40%", "sticky on=70%,off=30%"] {
            let report = apply(operator, &seats(operator, serves));
            assert_eq!(report["state"], "applied", "{report}");
            assert_says(text(&report["drift"][0]), "gets the file's edit");

            let flag = operator.flag("seats");
            assert_eq!(flag["rules"][0]["variant"], "off");
            assert_eq!(flag["rules"][1]["split"]["attribute"], "accountId");
            assert!(seated(operator).is_superset(&accounts));
        }
        assert!(seated(operator).len() > accounts.len());

        let path = seats(operator, "sticky on=70%,off=30% by teamId");
        outcome(operator, &format!("apply {path}"), CONFLICT);
        apply(operator, &seats(operator, "on"));
        assert_eq!(seated(operator).len(), 60);
        assert_eq!(operator.flag("seats")["rules"][0]["variant"], "off");
    });
}

#[test]
fn a_flag_that_a_file_brings_back_has_no_drift_from_its_inherited_attribute() {
    play(|operator| {
        let accounts = inherit_accounts(operator);
        apply(operator, &seats(operator, "on"));
        operator.run("flag archive seats --yes");

        let path = seats(operator, "sticky on=40%,off=60%");
        operator.run(&format!("apply --overwrite=seats --yes {path}"));
        assert_eq!(seated(operator), accounts);
        assert_in_step(operator, &path);
    });
}

#[test]
fn an_edit_that_has_waited_keeps_an_attribute_that_the_file_does_not_name() {
    play(|operator| {
        let accounts = inherit_accounts(operator);

        // Switching the flag off is not held back, so the file is recorded while its rule waits.
        operator.run("trip seats --reason errors");
        let path = seats(operator, "sticky on=70%,off=30%");
        let off = std::fs::read_to_string(&path).unwrap() + "    disabled: true\n";
        write(operator, "flags.yaml", &off);
        operator.run(&format!("apply --fail-on-held=false {path}"));
        operator.run("resume seats --reason fixed");

        apply(operator, &seats(operator, "sticky on=70%,off=30%"));
        let split = &operator.flag("seats")["rules"][0]["split"];
        assert_eq!(split["attribute"], "accountId");
        assert!(seated(operator).is_superset(&accounts));
    });
}

#[test]
fn an_attribute_leaves_with_the_file_and_is_drift_if_a_person_adds_it() {
    play(|operator| {
        let attribute = || operator.flag("seats")["rules"][0]["split"]["attribute"].clone();
        apply(
            operator,
            &seats(operator, "sticky on=40%,off=60% by accountId"),
        );
        let path = seats(operator, "sticky on=40%,off=60%");
        apply(operator, &path);
        assert_eq!(attribute(), "");
        assert_in_step(operator, &path);

        operator
            .run("flag set seats --update --rule 'all: always -> sticky on=40%,off=60% by teamId'");
        assert_says(
            text(&apply(operator, &path)["drift"][0]),
            "flags.yaml:3: flags.seats: its targeting stays",
        );
        assert_eq!(attribute(), "teamId");

        operator.run(&format!("export --into {path}").replace("/flags.yaml", ""));
        assert_says(&std::fs::read_to_string(&path).unwrap(), "by teamId");
        assert_in_step(operator, &path);
    });
}

#[test]
fn a_file_clears_only_an_off_variant_that_it_has_named() {
    play(|operator| {
        let file = |flag: Value| keep(operator, json!({"flags": {"theme": flag}}));
        let plain = json!({
            "variants": {"light": "light", "dark": "dark"},
            "defaultVariant": "dark",
            "safeVariant": "dark",
        });
        apply(
            operator,
            &file(with(plain.clone(), "offVariant", "light".into())),
        );
        assert_eq!(operator.flag("theme")["offVariant"], "light");
        let path = file(plain.clone());
        apply(operator, &path);
        assert_eq!(operator.flag("theme")["offVariant"], Value::Null);

        operator.run("flag set theme --update --off-variant light");
        assert_in_step(operator, &path);
        apply(operator, &file(with(plain, "owner", "design".into())));
        operator.run("flag off theme");
        assert_eq!(operator.variant("theme", &json!({})), "light");
    });
}

/// Calls `PlanFile` for the files of the default name in production, with these further fields.
#[track_caller]
fn plan_file(caller: &Caller<'_>, fields: Value) -> Value {
    caller.api("ChangeService/PlanFile", &in_production(fields))
}

fn in_production(fields: Value) -> Value {
    let request = with(fields, "parent", PRODUCTION.into());
    with(request, "id", "flags".into())
}

#[test]
fn a_plan_names_only_the_flags_that_its_token_may_see() {
    play(|operator| {
        let document = json!({
            "flags": {"cart": boolean(), "merger": boolean()},
            "metrics": {"late": {"kind": "PROPORTION", "direction": "LOWER_IS_BETTER"}},
            "guardrails": {"merger": {"rules": [{"metric": "late"}]}},
        });
        apply(operator, &keep(operator, document));
        let admin = operator.add("admin", "admin");
        let viewer = admin.add_with("viewer", "--role view --flags cart");

        let emptying = json!({"prune": true, "overwrite": {}});
        assert_says(&plan_file(&admin, emptying.clone()).to_string(), "merger");
        let narrowed = plan_file(&viewer, emptying);
        assert_eq!(narrowed["paths"], json!(["flags.cart"]));
        assert!(!narrowed.to_string().contains("merger"), "{narrowed}");

        let reverse = plan_file(&viewer, json!({"forExport": true}));
        assert_eq!(reverse["onceHad"], json!(["flags.cart", "metrics.late"]));
        assert_eq!(admin.flag("cart")["archived"], false);
    });
}

#[test]
fn a_plan_names_its_entries_by_their_keys_and_refuses_other_keys() {
    play(|operator| {
        let flag = json!({"name": "environments/staging/flags/other"});
        let plan = plan_file(operator, json!({"flags": {"cart": flag}}));
        assert_eq!(
            plan["operations"][0]["setFlag"]["flag"]["name"],
            format!("{PRODUCTION}/flags/cart")
        );

        for (request, field) in [
            (json!({"parent": PRODUCTION}), "id"),
            (in_production(json!({"flags": {"a/b": {}}})), "flags"),
            (in_production(json!({"lists": {"early": {}}})), "lists"),
        ] {
            let response = operator.send("/featureops.v1.ChangeService/PlanFile", &request);
            assert_eq!(response.status(), 400, "{response:?}");
            assert_says(response.body(), field);
        }
    });
}

#[test]
fn a_list_is_written_only_if_its_users_have_changed() {
    play(|operator| {
        write(operator, "early.txt", "ann\nbo");
        apply(
            operator,
            &keep_labs(operator, &json!({"list": "early.txt"})),
        );
        let planned = |users: &[&str]| {
            let fields = json!({"segments": {"early": {}}, "lists": {"early": {"keys": users}}});
            plan_file(operator, fields)["paths"].clone()
        };

        assert_eq!(planned(&["bo", "ann", "bo"]), json!([]));
        assert_eq!(planned(&["ann", "cy"]), json!(["lists.early"]));
        operator.run("segment add early --unit di");
        assert_eq!(planned(&["ann", "bo", "di"]), json!([]));
    });
}

#[test]
fn files_and_their_plan_can_be_larger_than_any_other_request() {
    play(|operator| {
        operator.run("flag create cart");
        let large = json!({"variants": {"long": "x".repeat(180_000)}, "defaultVariant": "long"});
        for file in ["first", "second"] {
            let flags: Value = (0..13)
                .map(|number| (format!("cart-{file}-{number}"), large.clone()))
                .collect();
            let document = json!({"flags": flags}).to_string();
            write(operator, &format!("{file}.json"), &document);
        }
        // With a conflict the plan is not submitted, which one request could not do.
        let path = folder_of(&keep(operator, json!({"flags": {"cart": turned_on()}})));

        // The node reads a limited token's request twice.
        let admin = operator.add("admin", "admin");
        let viewer = admin.add_with("viewer", "--role view --flags cart");
        let report = outcome(&viewer, &format!("plan {path}"), CONFLICT);
        assert_says(text(&report["conflicts"][0]), "flags.cart: ");
    });
}

#[test]
fn a_write_after_the_files_were_compared_with_their_export_is_a_conflict() {
    play(|operator| {
        operator.run("segment set big --clause 'seats = 1'");
        let name = json!({"name": format!("{PRODUCTION}/segments/big")});
        let read = operator.api("SegmentService/GetSegment", &name);
        let fields = json!({
            "segments": {"big": {"owner": "sales"}},
            "exports": {"segments.big": {"changedSide": "FILE", "etag": read["etag"]}},
        });
        assert_eq!(
            plan_file(operator, fields.clone())["paths"],
            json!(["segments.big"])
        );

        operator.run("segment set big --add-clause 'age = 1'");
        let plan = plan_file(operator, fields);
        assert_eq!(plan["paths"], json!([]));
        assert_eq!(plan["conflicts"][0]["path"], "segments.big");
    });
}
