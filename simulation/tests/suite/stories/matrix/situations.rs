//! The states in which operations are tried: how the flag `cart` is defined, and what is under way on it.

use featureops_simulation::story::MINUTE;

use super::step::Then;
use super::view::View;
use super::world::World;

const BOOLEAN: &str = "--type boolean --variant on=true --variant off=false";
const TEXT: &str = "--type string --variant on=Order --variant off=Buy";
const THREE_TEXTS: &str = "--type string --variant on=Order --variant off=Buy --variant alt=Get";
const NUMBER: &str = "--type number --variant on=2.0 --variant off=1.0";

const FOR_PROS: &str = r#"flag on cart --for 'plan = "pro"'"#;
const NOT_IN_GERMANY: &str = r#"flag off cart --for 'country = "DE"'"#;
const OVERRIDE: &str = "flag force cart --unit user-2 --variant on";
const ROLLOUT: &str = "rollout start cart --guardrail fault:rate --stages 25:1d,60:1d,100";
const TIMED_ROLLOUT: &str = "rollout start cart --by-time --stages 25:5m,60:1d,100";
const EXPERIMENT: &str = "experiment run cart --metric buy --guardrail fault";
const AUTOPILOT: &str = "experiment run cart --metric buy --guardrail fault --autopilot";
const HASTY_AUTOPILOT: &str = "experiment run cart --metric buy --autopilot --min-duration 0s";
const CAMPAIGN: &str =
    "campaign create cart --primary-metric buy --guardrail fault --idea on --no-generation";
const LAUNCH: &str = r#"change submit --reason Launch --at +10m -- flag on wallet + flag on cart --for 'country = "DE"'"#;
const FREEZE: &str = "freeze add --for 7d --reason Holidays";
const KILL_SWITCH: &str = "trip cart --reason Errors";
const RAMP: &str = r#"flag set cart --update --rule 'country = "DE" -> ramp on from 0% at "2016-01-01T00:00:00Z" to 100% at "2036-01-01T00:00:00Z"'"#;

pub struct Situation {
    pub name: &'static str,
    /// The options that define the variants of `cart`. Each situation has `on`, and the safe default `off`.
    pub variants: &'static str,
    pub commands: &'static [&'static str],
    /// What commands alone cannot bring about.
    pub finish: fn(&World<'_>),
    /// Operations on what flags share, such as a freeze, are tried only where something is under way.
    pub is_under_way: bool,
    /// What shows whether the things under way still work after an operation.
    pub sequel: Option<Then>,
}

const fn defined(
    name: &'static str,
    variants: &'static str,
    commands: &'static [&'static str],
) -> Situation {
    Situation {
        name,
        variants,
        commands,
        finish: |_| {},
        is_under_way: false,
        sequel: None,
    }
}

const fn under_way(
    name: &'static str,
    variants: &'static str,
    commands: &'static [&'static str],
) -> Situation {
    Situation {
        is_under_way: true,
        ..defined(name, variants, commands)
    }
}

impl Situation {
    const fn finish(self, finish: fn(&World<'_>)) -> Self {
        Self { finish, ..self }
    }

    const fn then(self, sequel: Then) -> Self {
        Self {
            sequel: Some(sequel),
            ..self
        }
    }
}

pub fn named(name: &str) -> &'static Situation {
    let found = SITUATIONS.iter().find(|situation| situation.name == name);
    found.unwrap_or_else(|| panic!("there is no situation '{name}'"))
}

pub static SITUATIONS: &[Situation] = &[
    defined("new", BOOLEAN, &[]),
    defined("on", TEXT, &["flag on cart"]),
    defined(
        "rules",
        TEXT,
        &[
            "flag set cart --update --tag web --description Cart --rule 'in-segment(beta) -> on'",
            FOR_PROS,
            OVERRIDE,
        ],
    ),
    defined("exclusion", BOOLEAN, &[FOR_PROS, NOT_IN_GERMANY]),
    defined(
        "off",
        BOOLEAN,
        &[
            FOR_PROS,
            "flag on cart --share 25%",
            OVERRIDE,
            "flag off cart",
        ],
    ),
    defined(
        "safe-on",
        BOOLEAN,
        &[
            "flag set cart --update --default on --safe on",
            NOT_IN_GERMANY,
            OVERRIDE,
        ],
    ),
    defined(
        "prerequisite",
        BOOLEAN,
        &[
            r#"flag set gate --update --default off --rule 'plan = "free" -> on'"#,
            "flag set cart --update --prerequisite gate=on",
            "flag on cart --share 50%",
        ],
    ),
    defined(
        "raised-share",
        BOOLEAN,
        &[
            "flag on cart --share 10%",
            "flag on cart --share 25%",
            "flag on cart --share 50%",
        ],
    ),
    defined(
        "share-then-all",
        BOOLEAN,
        &[
            "flag on cart --share 10%",
            "flag on cart --share 25%",
            "flag on cart --share 100%",
        ],
    ),
    defined(
        "german-share",
        BOOLEAN,
        &[
            r#"flag on cart --for 'country = "DE"' --share 10%"#,
            r#"flag on cart --for 'country = "DE"' --share 50%"#,
        ],
    ),
    defined(
        "overlapping-shares",
        BOOLEAN,
        &[
            r#"flag on cart --for 'plan = "pro"' --share 60%"#,
            r#"flag on cart --for 'country = "DE"' --share 10%"#,
            r#"flag on cart --for 'country = "DE"' --share 40%"#,
            "flag on cart --share 10%",
            "flag on cart --share 30%",
        ],
    ),
    defined(
        "share-of-accounts",
        BOOLEAN,
        &[
            "flag on cart --share 10% --by accountId",
            "flag on cart --share 50%",
        ],
    ),
    defined(
        "other-default",
        THREE_TEXTS,
        &["flag set cart --update --default alt", NOT_IN_GERMANY],
    ),
    defined(
        "three-variants",
        THREE_TEXTS,
        &[
            "flag set cart --update --rule 'rest: always -> sticky on=10%,alt=10%,off=80%'",
            "flag set cart --update --rule 'rest: always -> sticky on=30%,alt=20%,off=50%'",
        ],
    ),
    defined(
        "numbers",
        NUMBER,
        &["flag set cart --update --put-variant off=0.25", FOR_PROS],
    ),
    defined("ramp", BOOLEAN, &[RAMP]),
    defined(
        "json-logic",
        BOOLEAN,
        &[r#"flag set cart --update --targeting '{"if":[{"==":[{"var":"plan"},"pro"]},"on"]}'"#],
    ),
    defined("imported-buckets", BOOLEAN, &[]).finish(import_a_share),
    defined("archived", BOOLEAN, &[FOR_PROS, "flag archive cart"]),
    defined(
        "draft",
        TEXT,
        &[
            "segment set spare --clause 'plan = \"team\"'",
            "layer set spare",
            "holdout set spare --share 5%",
            "experiment create next --flag cart --arm off --arm on --primary-metric buy --policy fixed",
        ],
    ),
    defined(
        "shipped",
        TEXT,
        &[
            "holdout set year --share 20% --everywhere true",
            EXPERIMENT,
            "experiment stop cart-test --ship on",
        ],
    ),
    defined("shipped-by-decision", TEXT, &[HASTY_AUTOPILOT]).finish(sell_until_shipped),
    defined("experiment-beside-ramp", BOOLEAN, &[RAMP, EXPERIMENT]),
    defined(
        "guarded",
        BOOLEAN,
        &[
            "flag on cart --share 25%",
            "guardrail set cart --metric fault",
        ],
    ),
    under_way("experiment", TEXT, &[EXPERIMENT]).then(Then::Harm),
    under_way(
        "experiment-paused",
        TEXT,
        &[EXPERIMENT, "experiment pause cart-test"],
    )
    .then(Then::Harm),
    under_way(
        "experiment-in-germany",
        TEXT,
        &[
            "metric set wait --kind quantile --quantile p95 --direction lower",
            r#"experiment run cart --metric buy --for 'country = "DE"'"#,
            "experiment add-metric cart-test wait",
        ],
    ),
    under_way(
        "experiment-on-a-share",
        TEXT,
        &[r#"experiment run cart --metric buy --for 'country = "DE"' --share 60%"#],
    ),
    under_way(
        "experiment-in-layer",
        TEXT,
        &[
            "layer set page",
            "holdout set year --share 10% --everywhere true",
            "experiment create cart-test --flag cart --arm off --arm on --established on --primary-metric buy --policy fixed --layer page --layer-share 60%",
            "experiment start cart-test",
        ],
    ),
    under_way(
        "experiment-beside-rules",
        BOOLEAN,
        &[
            RAMP,
            "flag set cart --update --prerequisite gate=on",
            EXPERIMENT,
        ],
    ),
    under_way("autopilot-reduced", THREE_TEXTS, &[AUTOPILOT])
        .finish(|world| harm_until(world, 60, View::is_reduced)),
    under_way("rollout", TEXT, &[ROLLOUT]).then(Then::Harm),
    under_way(
        "rollout-paused",
        BOOLEAN,
        &[FOR_PROS, TIMED_ROLLOUT, "rollout pause cart"],
    )
    .then(Then::Wait),
    under_way("rollout-reduced", TEXT, &[ROLLOUT])
        .finish(|world| harm_until(world, 12, View::is_reduced)),
    under_way(
        "rollout-blind",
        BOOLEAN,
        &[
            "flag set gate --update --default off --rule 'plan = \"free\" -> on'",
            "flag set cart --update --prerequisite gate=on",
            ROLLOUT,
        ],
    )
    .finish(wait_for_a_pause),
    under_way(
        "proposal",
        BOOLEAN,
        &["autonomy set cart --protection recommend", ROLLOUT],
    )
    .finish(|world| harm_until(world, 60, |view| !view.decisions.is_empty())),
    under_way("campaign", TEXT, &[CAMPAIGN]).finish(wait_for_a_round),
    under_way("campaign-limited", TEXT, &[CAMPAIGN]).finish(|world| {
        wait_for_a_round(world);
        world.colleague_runs("autonomy set cart --growth recommend");
    }),
    under_way(
        "campaign-waiting",
        TEXT,
        &["campaign create cart --primary-metric buy --element 'checkout button'"],
    )
    .finish(|world| {
        world
            .story
            .wait_until(MINUTE, || world.view().campaigns[0].needs_approval);
    }),
    under_way("schedule", TEXT, &[FOR_PROS, LAUNCH]).then(Then::Wait),
    under_way(
        "request",
        TEXT,
        &["change submit --id trial --reason Trial --request-approval -- flag on cart --share 10%"],
    ),
    under_way(
        "kill-switch",
        BOOLEAN,
        &[FOR_PROS, "flag on cart --share 25%", KILL_SWITCH],
    )
    .then(Then::Restart),
    under_way("freeze", BOOLEAN, &[TIMED_ROLLOUT, FREEZE]).then(Then::Wait),
    under_way("overdue-schedule", BOOLEAN, &[LAUNCH, FREEZE])
        .finish(|world| world.pass(11 * MINUTE)),
    under_way("restored", BOOLEAN, &[TIMED_ROLLOUT, LAUNCH])
        .finish(restore_with_hold)
        .then(Then::Wait),
];

fn restore_with_hold(world: &World<'_>) {
    world.note("# the cluster is backed up, and replaced by `restore`");
    world.story.restore_with_hold(&world.colleague);
    assert!(world.view().is_frozen(), "the restore left no hold");
}

fn import_a_share(world: &World<'_>) {
    let weights = [("0", 50_000), ("1", 50_000)]
        .map(|(index, weight)| format!(r#"{{"variation": {index}, "weight": {weight}}}"#));
    let export = format!(
        r#"{{"segments": {{}}, "flags": {{"cart": {{"key": "cart", "on": true, "salt": "a", "variations": [true, false], "offVariation": 1, "fallthrough": {{"rollout": {{"variations": [{}]}}}}}}}}}}"#,
        weights.join(", ")
    );
    let path = world.story.file("vendor.json", export);
    world.colleague_runs(&format!("flag import {path} --overwrite"));
}

pub fn harm_until(world: &World<'_>, percent: usize, has_happened: fn(&View) -> bool) {
    world.settle();
    for _ in 0..10 {
        world.harm_for_a_minute(percent);
        if has_happened(&world.view()) {
            return;
        }
    }
    let status = world.colleague.run("decision list");
    panic!("the guardrail did not act as planned:\n{status}");
}

fn sell_until_shipped(world: &World<'_>) {
    world.settle();
    world.sell();
    world
        .story
        .wait_until(MINUTE, || world.view().experiment().is_none());
}

fn wait_for_a_pause(world: &World<'_>) {
    for _ in 0..5 {
        world.pass(6 * MINUTE);
        if world.view().is_held() {
            return;
        }
    }
    panic!("a guardrail without data did not pause the rollout");
}

fn wait_for_a_round(world: &World<'_>) {
    world
        .story
        .wait_until(MINUTE, || world.view().experiment().is_some());
}
