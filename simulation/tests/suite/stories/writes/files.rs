//! A flags file undoes only what it changed, and merges with people's edits.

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
