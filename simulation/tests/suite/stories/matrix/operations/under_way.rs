//! Writes that start, steer or end something that takes time.

use featureops_proto::v1;

use super::Reach::{Home, UnderWay};
use super::Subject::{Campaign, Experiment, Guardrail, Request, Rollout};
use super::flags::{FOR_EVERYONE, FOR_GERMANY, SHARE_OF_EVERYONE};
use super::{GERMANS, Operation, operation};
use crate::stories::matrix::crowd::Users::{All, EveryoneElse};
use crate::stories::matrix::view::View;

const TARGETING: &[&str] = &[
    "flags/cart/rules",
    "flags/cart/defaultVariant",
    "flags/cart/disabled",
];
const OF_EXPERIMENT: &[&str] = &["flags/cart/autonomy/growth"];
const OF_CAMPAIGN: &[&str] = &[
    "flags/cart/autonomy/growth",
    "flags/cart/variants/*-",
    "holdouts/",
];
const OF_DECISION: &[&str] = &[
    "flags/cart/rules",
    "flags/cart/trip",
    "flags/cart/autonomy/growth",
];
/// The decision may be a ship.
const OF_REVERT: &[&str] = &[
    "flags/cart/rules",
    "flags/cart/defaultVariant",
    "flags/cart/trip",
    "flags/cart/autonomy/growth",
];
const EXPERIMENT_PAGE: &str = "experiments/{experiment}";

fn is_idle(view: &View) -> bool {
    view.rollout().is_none() && view.experiment().is_none()
}

/// A test turns on a flag that is off, and stopping it leaves the flag on.
fn is_untested(view: &View) -> bool {
    view.experiments.is_empty() && !view.cart().disabled
}

fn is_rollout_paused(view: &View) -> bool {
    view.rollout()
        .is_some_and(|rollout| rollout.state() == v1::rollout::State::Paused)
}

fn is_campaign_paused(view: &View) -> bool {
    view.campaign()
        .is_some_and(|campaign| campaign.state() == v1::campaign::State::Paused)
}

pub static ALL: &[Operation] = &[
    operation("rollout", "rollout start cart --variant on --by-time --stages 10:1d,60:1d,100 {reason}")
        .users(EveryoneElse)
        .keeping_order()
        .fields(SHARE_OF_EVERYONE)
        .undo_if(is_idle, "rollout cancel cart")
        .say("roll out cart gradually by time")
        .form("flags/cart", &[("rollout_stages", "10:1d, 60:1d, 100"), ("rollout_by_time", "on")], &["rollout-start"]),
    operation("rollout-in-germany", r#"rollout start cart --variant on --for 'country = "DE"' --guardrail fault:rate --stages 10:1d,60:1d,100 {reason}"#)
        .users(GERMANS)
        .keeping_order()
        .fields(FOR_GERMANY)
        .undo_if(is_idle, "rollout cancel cart"),
    operation("pause-rollout", "rollout pause {rollout} {reason}")
        .home("rollout")
        .steers(&[Rollout])
        .undo_if(|view| !is_rollout_paused(view) && view.cart().trip.is_none() && !view.cart().rollout_undone, "rollout resume cart")
        .say("pause the rollout of cart")
        .form("flags/cart", &[], &["rollout-pause"]),
    operation("resume-rollout", "rollout resume {rollout} {reason}")
        .home("rollout-paused")
        .steers(&[Rollout, Guardrail])
        .form("flags/cart", &[], &["rollout-resume"]),
    operation("advance-rollout", "rollout advance {rollout} {reason}")
        .home("rollout")
        .users(All)
        .keeping_order()
        .fields(TARGETING)
        .steers(&[Rollout, Guardrail])
        .form("flags/cart", &[], &["rollout-advance"]),
    operation("cancel-rollout", "rollout cancel {rollout} {reason}")
        .home("rollout")
        .users(All)
        .keeping_order()
        .fields(TARGETING)
        .steers(&[Rollout, Guardrail])
        .say("cancel the rollout of cart")
        .form("flags/cart", &[], &["rollout-cancel"]),
    operation("keep-rollout", "rollout cancel {rollout} --keep {reason}")
        .home("rollout")
        .steers(&[Rollout, Guardrail]),
    operation("guardrail", "guardrail set cart --metric cost")
        .reach(UnderWay)
        .fields(&["guards/cart"])
        .form("flags/cart/guardrails", &[("metric", "cost")], &["add"]),
    operation("remove-guardrails", "guardrail remove cart")
        .home("guarded")
        .when(|view| !view.guards.is_empty())
        .fields(&["guards/cart"])
        .steers(&[Guardrail]),
    operation("default-guardrails", "guardrail defaults --on-harm trip").reach(UnderWay),
    operation("experiment", "experiment run cart --metric buy --guardrail fault --hypothesis {why}")
        .users(EveryoneElse)
        .fields(&["flags/cart/disabled", "flags/cart/autonomy/growth"])
        .undo_if(is_untested, "experiment stop cart-test"),
    operation("experiment-in-germany", r#"experiment run cart --metric buy --for 'country = "DE"'"#)
        .users(GERMANS)
        .fields(&["flags/cart/rules/*not in-segment", "segments/country-de", "flags/cart/disabled", "flags/cart/autonomy/growth"])
        .undo_if(is_untested, "experiment stop cart-test"),
    operation("experiment-on-a-share", r#"experiment run cart --metric buy --for 'country = "DE"' --share 40%"#)
        .users(GERMANS)
        .fields(&["flags/cart/rules/*not in-segment", "segments/country-de", "layers/cart-test", "flags/cart/disabled", "flags/cart/autonomy/growth"])
        .undo_if(is_untested, "experiment stop cart-test"),
    operation("draft", "experiment create later --flag cart --arm off --arm on --primary-metric buy").reach(Home),
    operation("edit-draft", "experiment edit {draft} --hypothesis Shorter").home("draft"),
    operation("discard-draft", "experiment discard {draft}")
        .home("draft")
        .form("experiments/{draft}", &[], &["discard"]),
    operation("start-draft", "experiment start {draft}")
        .home("draft")
        .users(EveryoneElse)
        .fields(&["flags/cart/autonomy/growth"])
        .undo("experiment stop {draft}")
        .say("start next")
        .form("experiments/{draft}", &[], &["start"]),
    operation("pause-experiment", "experiment pause {experiment}")
        .home("experiment")
        .steers(&[Experiment])
        .undo("experiment start {experiment}")
        .say("pause the experiment cart-test")
        .form(EXPERIMENT_PAGE, &[], &["pause"]),
    operation("resume-experiment", "experiment start {paused}")
        .home("experiment-paused")
        .steers(&[Experiment])
        .undo("experiment pause {paused}")
        .form(EXPERIMENT_PAGE, &[], &["start"]),
    operation("close-experiment", "experiment close {experiment}")
        .home("experiment")
        .users(EveryoneElse)
        .steers(&[Experiment])
        .form(EXPERIMENT_PAGE, &[], &["close"]),
    operation("exclude-segment", "experiment edit {experiment} --exclude-segment beta").home("experiment"),
    operation("add-metric", "experiment add-metric {experiment} cost").home("experiment"),
    operation("remove-metric", "experiment remove-metric {experiment} {added-metric}")
        .home("experiment-in-germany")
        .steers(&[Experiment]),
    operation("allocation", "experiment set-allocation {experiment} off=30% on=70%")
        .home("experiment")
        .users(EveryoneElse)
        .steers(&[Experiment, Guardrail]),
    operation("layer-share", "experiment layer-share {experiment} 80%")
        .home("experiment-in-layer")
        .when(|view| !view.layers.is_empty())
        .users(EveryoneElse)
        .form(EXPERIMENT_PAGE, &[("share", "80")], &["layer"]),
    operation("stop-experiment", "experiment stop {experiment}")
        .home("experiment")
        .users(EveryoneElse)
        .fields(&["flags/cart/autonomy/growth", "flags/cart/rules/*not in-segment"])
        .steers(&[Experiment, Guardrail])
        .say("stop the experiment cart-test")
        .form(EXPERIMENT_PAGE, &[], &["stop"]),
    operation("ship", "experiment stop {experiment} --ship on --conclusion {why}")
        .home("experiment")
        .users(EveryoneElse)
        .fields(&["flags/cart/defaultVariant", "flags/cart/rules/always", "flags/cart/targeting", "flags/cart/rules/*not in-segment", "flags/cart/autonomy/growth"])
        .steers(&[Experiment, Guardrail])
        .form(EXPERIMENT_PAGE, &[("winner", "on")], &["ship"]),
    operation("conclude", "experiment conclude {ended} --learned Shorter").home("shipped"),
    operation("campaign", "campaign create cart --primary-metric buy --idea on --no-generation")
        .when(|view| view.cart().r#type() != v1::ValueType::Boolean)
        .users(EveryoneElse)
        .fields(OF_CAMPAIGN),
    operation("approve-campaign", "campaign approve {campaign}")
        .home("campaign-waiting")
        .users(EveryoneElse)
        .fields(OF_CAMPAIGN)
        .steers(&[Campaign])
        .form("campaigns/cart", &[], &["review"]),
    operation("pause-campaign", "campaign pause {campaign}")
        .home("campaign")
        .fields(OF_EXPERIMENT)
        .steers(&[Campaign, Experiment])
        .undo_if(|view| !is_campaign_paused(view), "campaign resume cart")
        .form("campaigns/cart", &[], &["pause"]),
    operation("resume-campaign", "campaign resume {campaign}")
        .home("campaign-limited")
        .when(is_campaign_paused)
        .users(EveryoneElse)
        .fields(OF_CAMPAIGN)
        .steers(&[Campaign, Experiment])
        .form("campaigns/cart", &[], &["resume"]),
    operation("stop-campaign", "campaign stop {campaign}")
        .home("campaign")
        .users(EveryoneElse)
        .fields(OF_CAMPAIGN)
        .steers(&[Campaign, Experiment, Guardrail])
        .form("campaigns/cart", &[], &["stop"]),
    operation("approve-proposal", "decision approve {proposal} --note {why}")
        .home("proposal")
        .users(All)
        .keeping_order()
        .fields(OF_DECISION)
        .steers(&[Rollout, Experiment, Guardrail])
        .form("decisions/{proposal}", &[], &["approve"]),
    operation("reject-proposal", "decision reject {proposal} --note {why}")
        .home("proposal")
        .steers(&[Guardrail]),
    operation("revert-decision", "decision revert {decision} --note {why}")
        .home("autopilot-reduced")
        .users(All)
        .keeping_order()
        .fields(OF_REVERT)
        .steers(&[Rollout, Experiment, Guardrail])
        .form("decisions/{decision}", &[], &["revert"]),
    operation("resolve-incident", "incident resolve 1 --resolution Fixed")
        .home("rollout-reduced")
        .when(View::is_reduced),
    operation("deploy", "incident event deploy 'Version 2'").reach(UnderWay),
    operation("approve-request", "change approve {request}")
        .home("request")
        .users(EveryoneElse)
        .fields(FOR_EVERYONE)
        .steers(&[Request]),
    operation("reject-request", "change reject {request}").home("request").steers(&[Request]),
    operation("cancel-request", "change cancel {request}").home("request").steers(&[Request]),
    operation("comment", "change comment {request} 'Who is on call?'").home("request"),
];
