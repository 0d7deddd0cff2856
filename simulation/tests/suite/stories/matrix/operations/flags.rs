//! Writes of one flag's definition, and its switches.

use serde_json::{Value, json};

use super::Reach::{Home, UnderWay};
use super::Subject::Schedule;
use super::{GERMANS, GERMANY, Operation, operation};
use crate::stories::matrix::crowd::Users::{All, Country, EveryoneElse, One, Plan};
use crate::stories::matrix::view::View;

/// Giving everyone a variant also drops the rules that then make no difference.
pub const FOR_EVERYONE: &[&str] = &[
    "flags/cart/rules",
    "flags/cart/defaultVariant",
    "flags/cart/disabled",
    "flags/cart/targeting",
];
pub const SHARE_OF_EVERYONE: &[&str] = &[
    "flags/cart/rules/always",
    "flags/cart/defaultVariant",
    "flags/cart/disabled",
];
pub const FOR_GERMANY: &[&str] = &["flags/cart/rules/*\"DE\"", "flags/cart/disabled"];
const WHOLE_FLAG: &[&str] = &[
    "flags/cart/rules",
    "flags/cart/type",
    "flags/cart/variants",
    "flags/cart/defaultVariant",
    "flags/cart/safeVariant",
    "flags/cart/disabled",
    "flags/cart/targeting",
    "flags/cart/prerequisites",
    "flags/cart/forced",
    "flags/cart/archived",
    "flags/cart/owner",
    "flags/cart/description",
    "flags/cart/tags",
    "flags/cart/metadata",
];

const REVERT: &str = "flag revert cart --to {version}";
const SETTINGS: &str = "flags/cart/settings";
/// The form's field for the environments that its review has listed.
const LISTED: &str = "shown";
/// Staging was listed, and the person has not left it ticked.
const UNTICKED_STAGING: &str = "staging/";
const REVIEW_AND_SAVE: &[&str] = &["review", "save"];

fn is_on(view: &View) -> bool {
    !view.cart().disabled
}

fn has_native_rules(view: &View) -> bool {
    view.cart().targeting.is_empty()
}

fn cart(file: &mut Value) -> &mut Value {
    &mut file["flags"]["cart"]
}

fn prepend(list: &mut Value, item: &str) {
    let mut items = list.as_array().cloned().unwrap_or_default();
    items.insert(0, item.into());
    *list = items.into();
}

/// Edits the percentages of the rule for everyone and nothing else, as a person does. It adds the rule if there is none.
fn set_share(file: &mut Value, percent: u32) {
    let mut rules = cart(file)["rules"].as_array().cloned().unwrap_or_default();
    let mut rule = json!("always -> sticky on=0%,off=100%");
    if let Some(last) = rules.pop_if(|last| last.to_string().contains("always ->"))
        && last.to_string().contains("on=")
    {
        rule = last;
    }

    // A rule with buckets is an object.
    let text = if rule.is_object() {
        &mut rule["rule"]
    } else {
        &mut rule
    };
    let weight = |part: &str| match part.split_once('=') {
        Some(("on", _)) => format!("on={percent}%"),
        Some(("off", _)) => format!("off={}%", 100 - percent),
        _ => part.to_owned(),
    };
    let words = text.as_str().unwrap().split(' ');
    let edited = words.map(|word| Vec::from_iter(word.split(',').map(weight)).join(","));
    *text = Vec::from_iter(edited).join(" ").into();
    rules.push(rule);
    cart(file)["rules"] = rules.into();
}

fn has_two_variants(view: &View) -> bool {
    view.cart().variants.len() == 2
}

pub static ALL: &[Operation] = &[
    operation("nothing", "flag list"),
    operation("create", "flag create extra")
        .reach(Home)
        .fields(&["flags/extra", "staging/extra"])
        .say("create a flag called extra"),
    operation("on", "flag on cart --variant on {reason}")
        .share(EveryoneElse, 100)
        .fields(FOR_EVERYONE)
        .undo(REVERT)
        .say("turn on cart")
        .form("flags/cart/release?to=on", &[], &["save"]),
    operation("on-with-another", "change submit {reason} -- flag on wallet + flag on cart --variant on")
        .reach(UnderWay)
        .users(EveryoneElse)
        .of_flags(&["cart", "wallet"])
        .fields(&["flags/*/rules", "flags/*/defaultVariant", "flags/*/disabled", "flags/cart/targeting"]),
    operation("on-in-germany", r#"flag on cart --variant on --for 'country = "DE"' {reason}"#)
        .share(GERMANS, 100)
        .fields(FOR_GERMANY)
        .undo_if(|view| is_on(view) && view.excludes(GERMANY) && view.cart().rules.iter().all(|rule| rule.id != "germans"), r#"flag off cart --for 'country = "DE"'"#)
        .say("turn on cart in Germany"),
    operation("on-for-pros", r#"flag on cart --variant on --for 'plan = "pro"' {reason}"#)
        .home("new")
        .share(Plan("pro"), 100)
        .fields(&["flags/cart/rules/*\"pro\"", "flags/cart/disabled"]),
    operation("share-25", "flag on cart --variant on --share 25% {reason}")
        .home("raised-share")
        .when(has_two_variants)
        .share(EveryoneElse, 25)
        .fields(SHARE_OF_EVERYONE)
        .undo_if(is_on, "flag on cart --variant on --share {share}")
        .say("turn on cart for 25% of all users")
        .form("flags/cart/release?to=share&share=25", &[], &["save"])
        .file(|file| set_share(file, 25)),
    operation("share-70", "flag on cart --variant on --share 70% {reason}")
        .home("raised-share")
        .when(has_two_variants)
        .share(EveryoneElse, 70)
        .fields(SHARE_OF_EVERYONE)
        .undo_if(is_on, "flag on cart --variant on --share {share}")
        .file(|file| set_share(file, 70)),
    operation("share-100", "flag on cart --variant on --share 100% {reason}")
        .home("raised-share")
        .when(|view| view.share("").is_some() && view.cart().rules.len() == 1)
        .share(EveryoneElse, 100)
        .fields(FOR_EVERYONE)
        .undo_if(is_on, "flag on cart --variant on --share {share}"),
    operation("german-share-100", r#"flag on cart --variant on --for 'country = "DE"' --share 100% {reason}"#)
        .home("german-share")
        .when(|view| view.share(GERMANY).is_some())
        .share(GERMANS, 100)
        .fields(FOR_GERMANY)
        .undo_if(is_on, r#"flag on cart --variant on --for 'country = "DE"' --share {german-share}"#),
    operation("exclude-german-share", r#"flag off cart --for 'country = "DE"' {reason}"#)
        .home("german-share")
        .when(|view| view.share(GERMANY).is_some())
        .share(GERMANS, 0)
        .fields(FOR_GERMANY)
        .undo_if(is_on, r#"flag on cart --variant on --for 'country = "DE"' --share {german-share}"#),
    operation("three-way-split-to-one", "flag on cart --variant on --share 100% {reason}")
        .home("three-variants")
        .when(|view| view.cart().rules.len() == 1 && view.cart().rules[0].id == "rest" && view.cart().default_variant() == "off")
        .share(EveryoneElse, 100)
        .fields(FOR_EVERYONE)
        .undo_if(is_on, "flag set cart --update --default off {rules}"),
    operation("share-0", "flag on cart --variant on --share 0% {reason}")
        .home("raised-share")
        .when(|view| view.share("").is_some())
        .share(EveryoneElse, 0)
        .fields(SHARE_OF_EVERYONE)
        .undo_if(is_on, "flag on cart --variant on --share {share}"),
    operation("german-share-25", r#"flag on cart --variant on --for 'country = "DE"' --share 25% {reason}"#)
        .home("german-share")
        .when(has_two_variants)
        .share(GERMANS, 25)
        .fields(FOR_GERMANY)
        .undo_if(is_on, r#"flag on cart --variant on --for 'country = "DE"' --share {german-share}"#)
        .say("turn on cart for 25% of users in Germany"),
    operation("three-way-split", "flag set cart --update --rule 'rest: always -> sticky on=15%,alt=45%,off=40%'")
        .home("three-variants")
        .when(|view| view.cart().rules.len() == 1 && view.cart().rules[0].id == "rest" && !has_two_variants(view) && view.cart().variants.contains_key("alt"))
        .users(EveryoneElse)
        .keeping_order()
        .fields(&["flags/cart/rules/always"])
        .undo("flag set cart --update {rules}"),
    operation("off", "flag off cart {reason}")
        .share(All, 0)
        .fields(&["flags/cart/disabled"])
        .undo_if(is_on, "flag on cart --restore")
        .say("turn off cart")
        .form("flags/cart/release?to=off", &[], &["save"])
        .file(|file| {
            cart(file)["disabled"] = true.into();
            cart(file)["disabledServesSafe"] = true.into();
        }),
    operation("restore", "flag on cart --restore {reason}")
        .home("off")
        .when(|view| !is_on(view) && view.cart().trip.is_none())
        .users(All)
        .keeping_order()
        .fields(&["flags/cart/disabled"])
        .undo("flag off cart")
        .say("turn cart back on")
        .form("flags/cart/release?to=on", &[], &["save"]),
    operation("off-in-germany", r#"flag off cart --for 'country = "DE"' {reason}"#)
        .home("german-share")
        .share(GERMANS, 0)
        .fields(&["flags/cart/rules/*\"DE\""])
        .undo_if(|view| !view.excludes(GERMANY), r#"flag on cart --for 'country = "DE"' --restore"#)
        .say("turn off cart in Germany"),
    operation("restore-in-germany", r#"flag on cart --for 'country = "DE"' --restore {reason}"#)
        .home("exclusion")
        .when(|view| view.excludes(GERMANY))
        .users(GERMANS)
        .keeping_order()
        .fields(&["flags/cart/rules/*\"DE\""])
        .undo(r#"flag off cart --for 'country = "DE"'"#)
        .say("turn cart back on in Germany"),
    operation("off-in-france", r#"flag off cart --for 'country = "FR"' {reason}"#)
        .reach(Home)
        .share(Country("FR"), 0)
        .fields(&["flags/cart/rules/*\"FR\""]),
    operation("launch", "flag on cart --variant on --share 100% --at +10m --until +1d {reason}").reach(UnderWay),
    operation("sale", r#"flag on cart --variant on --for 'country = "DE"' --until +5m {reason}"#)
        .reach(UnderWay)
        .share(GERMANS, 100)
        .fields(FOR_GERMANY),
    operation("add-rule", r#"flag set cart --update --rule 'germans: country = "DE" and plan = "free" -> on' {rules}"#)
        .when(|view| has_native_rules(view) && view.cart().rules.iter().all(|rule| rule.id != "germans"))
        .users(All)
        .fields(&["flags/cart/rules/*\"DE\"*\"free\""])
        .undo(REVERT)
        .file(|file| prepend(&mut cart(file)["rules"], r#"germans: country = "DE" and plan = "free" -> on"#)),
    operation("replace-rules", r#"flag set cart --update --rule 'plan = "staff" -> on'"#)
        .users(All)
        .fields(&["flags/cart/rules", "flags/cart/targeting"])
        .undo(REVERT),
    operation("default", "flag set cart --update --default on")
        .users(EveryoneElse)
        .sets("flags/cart/defaultVariant", "\"on\"")
        .undo(REVERT)
        .file(|file| cart(file)["defaultVariant"] = "on".into()),
    operation("safe", "flag set cart --update --safe on")
        .reach(UnderWay)
        .when(View::is_serving)
        .sets("flags/cart/safeVariant", "\"on\""),
    operation("value", "flag set cart --update --put-variant on={value}")
        .fields(&["flags/cart/variants/on"])
        .undo(REVERT)
        .form(SETTINGS, &[("value=Order", "7")], REVIEW_AND_SAVE)
        .file(|file| {
            let value = &mut cart(file)["variants"]["on"];
            *value = if value.is_string() { json!("7") } else { json!(7) };
        }),
    operation("other-value", "flag set cart --update --put-variant off={value}5")
        .reach(Home)
        .fields(&["flags/cart/variants/off"]),
    operation("generate", "variation generate 'checkout button' --flag cart --count 1 --no-model --apply")
        .reach(UnderWay)
        .when(|view| view.cart().r#type() == featureops_proto::v1::ValueType::String)
        .fields(&["flags/cart/variants/*-"]),
    operation("owner", "flag set cart --update --owner web")
        .home("numbers")
        .sets("flags/cart/owner", "\"web\"")
        .form(SETTINGS, &[("owner", "web"), (LISTED, UNTICKED_STAGING)], REVIEW_AND_SAVE)
        .file(|file| cart(file)["owner"] = "web".into()),
    operation("owner-everywhere", "flag set cart --update --all-environments --owner web")
        .reach(UnderWay)
        .when(|view| !view.cart().archived)
        .fields(&["staging/cart/owner"]).sets("flags/cart/owner", "\"web\"")
        .form(SETTINGS, &[("owner", "web")], REVIEW_AND_SAVE),
    operation("description", "flag set cart --update --description Basket")
        .reach(Home)
        .sets("flags/cart/description", "\"Basket\""),
    operation("tag", "flag set cart --update {tags} --tag mobile")
        .reach(Home)
        .when(|view| view.cart().tags == ["web"])
        .sets("flags/cart/tags/\"mobile\"", "listed")
        .form(SETTINGS, &[("tags", "web, mobile"), (LISTED, UNTICKED_STAGING)], REVIEW_AND_SAVE)
        .file(|file| prepend(&mut cart(file)["tags"], "mobile")),
    operation("other-tag", "flag set cart --update {tags} --tag shop")
        .reach(Home)
        .sets("flags/cart/tags/\"shop\"", "listed"),
    operation("prerequisite", "flag set cart --update {prerequisites} --prerequisite wallet=on")
        .when(|view| view.cart().prerequisites.iter().all(|required| required.flag != "wallet"))
        .users(All)
        .keeping_order()
        // A default that means on becomes a rule, so that users who fail the prerequisite do not get it.
.fields(&["flags/cart/prerequisites/*wallet", "flags/cart/defaultVariant", "flags/cart/rules/always"])
        .undo(REVERT),
    operation("other-prerequisite", "flag set cart --update {prerequisites} --prerequisite gate=on")
        .reach(Home)
        .users(All)
        .fields(&["flags/cart/prerequisites/*gate", "flags/cart/defaultVariant", "flags/cart/rules/always"]),
    operation("no-prerequisites", "flag set cart --update --no-prerequisites")
        .home("prerequisite")
        .when(|view| !view.cart().prerequisites.is_empty())
        .users(All)
        .keeping_order()
        .fields(&["flags/cart/prerequisites"])
        .undo("flag set cart --update {prerequisites}"),
    operation("override", "flag force cart --unit user-3 --variant on")
        .users(One(3))
        .sets("flags/cart/forced/user-3", "\"on\"")
        .undo_if(|view| !view.cart().forced.contains_key("user-3"), "flag unforce cart --unit user-3")
        .form("flags/cart", &[("forced=user-2", "user-2, user-3")], REVIEW_AND_SAVE)
        .file(|file| cart(file)["forced"]["user-3"] = "on".into()),
    operation("other-override", "flag force cart --unit user-4 --variant on")
        .reach(Home)
        .users(One(4))
        .sets("flags/cart/forced/user-4", "\"on\""),
    operation("remove-override", "flag unforce cart --unit user-2")
        .when(|view| view.cart().forced.contains_key("user-2"))
        .users(One(2))
        .fields(&["flags/cart/forced/user-2"])
        .undo("flag force cart --unit user-2 --variant on"),
    operation("archive", "flag archive cart")
        .users(All)
        .fields(&["guards/cart"]).sets("flags/cart/archived", "true")
        .undo(REVERT)
        .say("archive cart")
        .form("bulk/flags?do=archive&flag=cart", &[("in=staging", "")], &["save"])
        .file(|file| drop(file["flags"].as_object_mut().unwrap().remove("cart"))),
    operation("archive-everywhere", "flag archive cart --all-environments --yes {reason}")
        .when(|view| !view.cart().archived)
        .users(All)
        .of_flags(&["cart", "staging/cart"])
        .fields(&["guards/cart", "staging/cart/archived"]).sets("flags/cart/archived", "true")
        .undo("flag revert cart --all-environments"),
    operation("revert", "flag revert cart --to 1")
        .users(All)
        .fields(WHOLE_FLAG)
        .undo_if(|view| !view.cart().archived, REVERT),
    operation("promote", "environment promote --from staging --to production --flag cart")
        .users(All)
        .fields(WHOLE_FLAG)
        .undo_if(|view| !view.cart().archived, REVERT),
    operation("promote-overrides", "environment promote --from production --to staging --flag cart --with-overrides")
        .reach(Home)
        .users(All)
        .of_flags(&["staging/cart"])
        .fields(&["staging/cart/"]),
    operation("start-environment", "environment set preview --copy-flags-from production").reach(UnderWay),
    operation("import", "flag import <flagd> --overwrite")
        .users(All)
        .fields(&[
            "flags/cart/rules",
            "flags/cart/type",
            "flags/cart/variants",
            "flags/cart/defaultVariant",
            "flags/cart/disabled",
            "flags/cart/targeting",
            "flags/cart/archived",
            "flags/cart/metadata",
            "flags/cart/prerequisites",
            "flags/cart/forced",
        ]),
    operation("edit-staging", "--environment staging flag off cart")
        .reach(UnderWay)
        .users(All)
        .of_flags(&["staging/cart"])
        .fields(&["staging/cart/disabled"]),
    operation("schedule", "schedule create cart --at +10m --default on --note {why}").reach(UnderWay),
    operation("schedule-archive", "schedule create cart --at +10m --archive").reach(UnderWay),
    operation("cancel-schedule", "schedule cancel {schedule}")
        .home("schedule")
        .steers(&[Schedule])
        .form("flags/cart", &[], &["unschedule"]),
    operation("kill", "trip cart --reason {why}")
        .users(All)
        .keeping_order()
        .sets("flags/cart/trip/reason", "\"set\"")
        .undo("resume cart --reason Fixed")
        .say("kill cart")
        .form("flags/cart", &[], &["trip"]),
    operation("alarm", "alarm cart --source monitor --reason {why}")
        .reach(UnderWay)
        .users(All)
        .keeping_order()
        // The check of its effect allows either the kill switch or the rollout's rule.
        .fields(&["flags/cart/trip", "flags/cart/rules/always", "flags/cart/rules/*\"DE\""]),
    operation("resume", "resume cart --reason {why}")
        .home("kill-switch")
        .when(|view| view.cart().trip.is_some() || view.cart().rollout_undone)
        .users(All)
        .keeping_order()
        // A rollout starts again from its first stage.
        .fields(&["flags/cart/trip", "flags/cart/rules/always", "flags/cart/rules/*\"DE\""])
        .say("resume cart")
        .form("flags/cart", &[], &["resume"]),
    operation("gate-off", "flag off gate {reason}")
        .home("prerequisite")
        .when(requires_gate)
        .users(All)
        .of_flags(&["gate", "cart"])
        .keeping_order()
        .fields(&["flags/gate/disabled"])
        .undo_if(|view| !view.flag("gate").disabled, "flag on gate --restore"),
    operation("gate-on", "flag on gate --share 100% {reason}")
        .home("prerequisite")
        .when(requires_gate)
        .users(All)
        .of_flags(&["gate", "cart"])
        .keeping_order()
        .fields(&["flags/gate/rules", "flags/gate/defaultVariant", "flags/gate/disabled"])
        .say("turn on gate"),
    operation("gate-archive", "flag archive gate")
        .home("new")
        .when(|view| requires_gate(view) || view.cart().flag_version == 1)
        .users(All)
        .of_flags(&["gate"])
        .sets("flags/gate/archived", "true"),
];

fn requires_gate(view: &View) -> bool {
    view.cart()
        .prerequisites
        .iter()
        .any(|required| required.flag == "gate")
}
