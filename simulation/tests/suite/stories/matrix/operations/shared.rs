//! Writes of what flags share: segments, metrics, holdouts, layers, and an environment's rules and settings.

use serde_json::json;

use super::Reach::{Home, UnderWay};
use super::{GERMANS, Operation, operation};
use crate::stories::matrix::crowd::Users::{All, Country, EveryoneElse, One};
use crate::stories::matrix::view::View;

const USERS_OF_BETA: &[&str] = &["cart", "wallet"];
const REVIEW_AND_SAVE: &[&str] = &["review", "save"];

pub static ALL: &[Operation] = &[
    operation(
        "segment-description",
        "segment set beta --description Testers",
    )
    .reach(Home)
    .fields(&["segments/beta/description"])
    .form(
        "segments/beta",
        &[("description", "Testers")],
        REVIEW_AND_SAVE,
    )
    .file(|file| file["segments"]["beta"]["description"] = "Testers".into()),
    operation(
        "clause",
        r#"segment set beta {clauses} --clause 'country = "DE"'"#,
    )
    .reach(UnderWay)
    .users(GERMANS)
    .of_flags(USERS_OF_BETA)
    .fields(&["segments/beta/clauses/*\"DE\""])
    .undo("segment set beta {clauses}")
    .file(|file| {
        let clauses = file["segments"]["beta"]["clauses"].as_array_mut().unwrap();
        clauses.push(r#"country = "DE""#.into());
    }),
    operation(
        "other-clause",
        r#"segment set beta {clauses} --clause 'country = "FR"'"#,
    )
    .reach(Home)
    .users(Country("FR"))
    .of_flags(USERS_OF_BETA)
    .fields(&["segments/beta/clauses/*\"FR\""]),
    operation("member", "segment add beta --unit user-5")
        .reach(Home)
        .users(One(5))
        .of_flags(USERS_OF_BETA)
        .fields(&["segments/beta/unitCount"])
        .undo("segment remove beta --unit user-5")
        .form("segments/beta", &[("add", "user-5")], REVIEW_AND_SAVE)
        .file(|file| file["segments"]["beta"]["list"] = "longer.txt".into()),
    operation("other-member", "segment add beta --unit user-6")
        .reach(Home)
        .users(One(6))
        .of_flags(USERS_OF_BETA)
        .fields(&["segments/beta/unitCount"]),
    operation("remove-member", "segment remove beta --unit user-1")
        .reach(Home)
        .users(One(1))
        .of_flags(USERS_OF_BETA)
        .fields(&["segments/beta/unitCount"]),
    operation("erase", "unit erase --key user-1")
        .reach(UnderWay)
        .users(One(1))
        .of_flags(USERS_OF_BETA)
        .fields(&["segments/beta/unitCount"]),
    operation(
        "test-audience",
        r#"segment set {audience} --clause 'country = "FR"'"#,
    )
    .home("experiment-in-germany")
    .users(All)
    .fields(&["segments/*/clauses"]),
    operation("delete-segment", "segment delete {segment}")
        .home("draft")
        .when(|view| view.segments.len() > 1)
        .fields(&["segments/country-de", "segments/spare"]),
    operation(
        "redefine-metric",
        "metric set cost --event call --kind mean --window 1d",
    )
    .reach(Home)
    // It would reset a unit, which takes --yes.
    .when(|view| view.metrics.iter().all(|metric| metric.unit.is_empty()))
    .fields(&["metrics/cost/event"]),
    operation("metric-event", "metric set cost --update --event call")
        .reach(Home)
        .fields(&["metrics/cost/event"])
        .form("metrics/cost", &[("event", "call")], &["save"])
        .file(|file| file["metrics"]["cost"]["event"] = json!("call")),
    operation("metric-unit", "metric set cost --unit EUR")
        .reach(Home)
        .fields(&["metrics/cost/unit"]),
    operation("goal-direction", "metric set buy --direction lower")
        .reach(UnderWay)
        .fields(&["metrics/buy/direction"]),
    operation("guardrail-direction", "metric set fault --direction higher")
        .reach(UnderWay)
        // A guardrail without an absolute limit takes its metric's direction.
        .fields(&[
            "metrics/fault/direction",
            r#"guards/cart/rules/{"higherIsBetter":false,"metric":"fault","source":"OUTCOMES"}"#,
            r#"guards/cart/rules/{"higherIsBetter":true,"metric":"fault","source":"OUTCOMES"}"#,
        ]),
    operation(
        "holdout",
        "holdout set quarter --share 20% --everywhere true",
    )
    .reach(UnderWay)
    .users(EveryoneElse)
    .fields(&["holdouts/quarter"])
    .undo_if(
        |view| {
            // A campaign's next round would use it.
            (view.experiment().is_none() || view.campaign().is_none())
                && view
                    .holdouts
                    .iter()
                    .all(|holdout| !holdout.name.ends_with("quarter"))
        },
        "holdout delete quarter",
    ),
    operation("raise-holdout", "holdout set {holdout} --share 40%")
        .home("shipped")
        .users(EveryoneElse)
        .fields(&["holdouts/*/basisPoints"])
        .form("layers", &[("share", "40")], &["resize"]),
    operation("delete-holdout", "holdout delete {holdout}")
        .home("shipped")
        .users(EveryoneElse)
        .fields(&["holdouts/"]),
    operation("layer", "layer set {layer} --description Page")
        .home("draft")
        .fields(&["layers/*/description"]),
    operation("delete-layer", "layer delete {layer}")
        .home("draft")
        .fields(&["layers/"]),
    operation("freeze", "freeze add --for 7d --reason {why}")
        .reach(UnderWay)
        .when(|view| !view.is_frozen())
        .fields(&["limits/oversight/freezes"])
        .undo("freeze remove 1")
        .form("settings", &[("end", "2026-01-08T00:00")], &["freeze"]),
    operation("end-freeze", "freeze remove 1")
        .home("freeze")
        .when(View::is_frozen)
        .fields(&["limits/oversight/freezes"])
        .form("settings", &[], &["unfreeze"]),
    operation("raise-autonomy", "autonomy set cart --growth autopilot")
        .reach(UnderWay)
        .fields(&["flags/cart/autonomy/growth"])
        .form("flags/cart/settings", &[("growth", "6")], &["autonomy"]),
    operation("lower-autonomy", "autonomy set cart --growth observe")
        .reach(UnderWay)
        .fields(&["flags/cart/autonomy/growth"]),
    operation("no-protection", "autonomy set cart --protection off")
        .reach(UnderWay)
        .fields(&["flags/cart/autonomy/protection"]),
    operation("limit-protection", "autonomy limit --protection observe")
        .reach(UnderWay)
        .fields(&["limits/oversight/limits/protection"]),
    operation("history-off", "history set --off").reach(UnderWay),
    operation("hashing", "environment set --fractional 2").reach(UnderWay),
    operation("delete-staging", "environment delete staging")
        .reach(Home)
        .users(All)
        .of_flags(&["staging/cart"])
        .fields(&["staging/"]),
    operation("require-approval", "change policy --require-approval").reach(Home),
    operation("team", "team set payments --member colleague").reach(Home),
    operation("no-team", "team assign '' --flag cart")
        .reach(Home)
        .fields(&["flags/cart/team"]),
];
