//! What the generated stories do not check: that automation goes on beside an exclusion, and what people are told.

use axum::http::Request;
use featureops_proto::v1::decision::{Action, Status};
use featureops_server::config::NodeConfig;
use featureops_simulation::story::Story;
use featureops_text::format::key_of;

use super::crowd::serve;
use super::shop::Shop;
use super::steps::{Design, Policy, Step};
use crate::stories::{assert_says, unwrapped};

const HEALTHY: Step = Step::Traffic { harmed: None };
const WITHOUT_B: Step = Step::Allocate {
    parts: [0, 2],
    new_users_only: false,
};

/// A shop in which `c` is the best variant.
const fn design(policy: Policy, min_duration: &'static str) -> Design {
    Design {
        policy,
        best: 2,
        min_duration,
        has_flag_guardrail: false,
        has_prerequisite: false,
        keeps_history: false,
    }
}

/// Plays the steps, and then looks at the shop.
fn play(design: Design, steps: &[Step], look: impl FnOnce(&mut Shop<'_>) + Send) {
    Story::play_on(NodeConfig::default(), 7, |story| {
        let mut shop = Shop::open(story, design);
        take(&mut shop, steps);
        look(&mut shop);
    });
}

fn take(shop: &mut Shop<'_>, steps: &[Step]) {
    for step in steps {
        let result = shop.take(*step);
        assert_eq!(result, Ok(()), "{}", shop.transcript);
    }
}

fn weights(shop: &Shop<'_>) -> Vec<u32> {
    shop.flag.allocation.clone().unwrap().weights_basis_points
}

#[test]
fn every_bandit_goes_on_to_favor_and_ship_the_best_of_the_other_variants() {
    let bandits = ["thompson", "top-two", "ucb1", "kl-ucb", "epsilon-greedy"].map(Policy::Bandit);
    for policy in bandits.into_iter().chain([Policy::Autopilot]) {
        play(
            design(policy, "15m"),
            &[WITHOUT_B, Step::Wait, HEALTHY],
            |shop| {
                assert!(weights(shop)[2] > 4_500, "{}", shop.transcript);
                take(
                    shop,
                    &[
                        Step::Wait,
                        HEALTHY,
                        Step::Wait,
                        HEALTHY,
                        Step::Wait,
                        HEALTHY,
                        Step::Wait,
                    ],
                );
                assert_eq!(shop.flag.default_variant(), "c", "{}", shop.transcript);
            },
        );
    }
}

#[test]
fn a_model_goes_on_learning_without_an_excluded_variant_and_ships_without_it() {
    for name in ["tree", "linucb"] {
        play(
            design(Policy::Model(name), "3s"),
            &[HEALTHY, HEALTHY],
            |shop| {
                let operator = shop.story.operator();
                let users_of = |shop: &Shop<'_>, variant: &str| {
                    let answers = serve(shop.story, &shop.visitors).into_iter();
                    answers.filter(|served| served.variant == variant).count()
                };
                assert!(users_of(shop, "c") > 40, "{}", shop.transcript);

                // The model's favorite goes. It must find that `b` is better than control.
                operator.run("experiment set-allocation e0 a=30% b=30% c=0 personalized=40%");
                assert_eq!(users_of(shop, "c"), 0);
                take(shop, &[Step::Wait, HEALTHY, HEALTHY, HEALTHY]);
                assert!(
                    users_of(shop, "b") > 40 && users_of(shop, "c") == 0,
                    "{}",
                    shop.transcript
                );

                operator.run("experiment stop e0 --ship personalized");
                assert_eq!(users_of(shop, "b"), shop.visitors.len());
            },
        );
    }
}

#[test]
fn a_removal_outlasts_the_revert_of_an_earlier_move_and_ends_with_its_own() {
    let steps = [HEALTHY, Step::Traffic { harmed: Some(2) }];
    play(design(Policy::Autopilot, "15m"), &steps, |shop| {
        let operator = shop.story.operator();
        let removal = shop
            .decisions
            .iter()
            .find(|made| made.policy == "removal/1");
        let removal = key_of(&removal.unwrap().name).to_owned();
        let excluded = format!("is excluded, because it harmed a guardrail (decision {removal})");

        for line in ["decision revert 1 --dry-run", "decision revert 1"] {
            let expected = format!("'c' stays excluded, because decision {removal} removed it");
            assert_says(&operator.attempt(line).stderr, &expected);
        }
        take(shop, &[Step::Wait]);
        assert_eq!(weights(shop), [6_667, 3_333, 0]);
        assert_says(
            &operator.run("experiment status e0"),
            &format!("'c' {excluded}"),
        );

        let request = Request::get("/console/experiments/e0").body(Vec::new());
        let page = shop
            .story
            .block_on(operator.connection().http(request.unwrap()));
        assert_says(page.body(), &excluded);

        operator.run(&format!("decision revert {removal}"));
        shop.exclusions.clear();
        take(shop, &[Step::Wait]);
        assert!(weights(shop)[2] > 3_000);
        assert!(!operator.run("experiment status e0").contains("excluded"));
    });
}

#[test]
fn a_flag_guardrail_that_removes_a_variant_moves_no_other_user_and_its_revert_starts_a_phase() {
    let design = Design {
        has_flag_guardrail: true,
        ..design(Policy::Bandit("thompson"), "15m")
    };
    let harmful = Step::Traffic { harmed: Some(2) };
    play(design, &[HEALTHY, harmful, harmful, harmful], |shop| {
        let removals: Vec<_> = shop
            .exclusions
            .iter()
            .filter_map(|exclusion| exclusion.decision.clone())
            .collect();
        assert_eq!(removals.len(), 1, "{}", shop.transcript);
        assert!(
            shop.members
                .iter()
                .all(|member| member.was_moved == (member.variant == "c"))
        );

        let reverted = shop
            .story
            .operator()
            .attempt(&format!("decision revert {}", key_of(&removals[0])));
        assert_says(&reverted.stderr, "starts a new phase");
        assert!(shop.status().experiment.unwrap().exclusions.is_empty());
    });
}

#[test]
fn a_flag_guardrails_removal_can_be_reverted_after_a_person_has_set_the_split() {
    let design = Design {
        has_flag_guardrail: true,
        ..design(Policy::Bandit("thompson"), "15m")
    };
    let harmful = Step::Traffic { harmed: Some(2) };
    let without_c = Step::Allocate {
        parts: [2, 0],
        new_users_only: false,
    };
    let steps = [HEALTHY, harmful, harmful, harmful, without_c];
    play(design, &steps, |shop| {
        let removal = key_of(shop.exclusions[0].decision.as_ref().unwrap());
        let operator = shop.story.operator();
        let reverted = operator.attempt(&format!("decision revert {removal}"));
        assert_says(&reverted.stderr, "'c' stays excluded");

        let status = unwrapped(&operator.run("experiment status e0"));
        assert!(status.contains("because a person") && !status.contains("because it harmed"));
    });
}

#[test]
fn a_removal_is_reverted_within_the_budget_after_later_moves() {
    let harmful = Step::Traffic { harmed: Some(2) };
    let steps = [HEALTHY, harmful, Step::Wait, HEALTHY];
    play(design(Policy::Autopilot, "15m"), &steps, |shop| {
        let removal = key_of(shop.exclusions[0].decision.as_ref().unwrap());
        let operator = shop.story.operator();
        operator.run("autonomy limit --new-arm-budget 50%");
        operator.run(&format!("decision revert {removal}"));

        shop.exclusions.clear();
        take(shop, &[Step::Wait]);
        let weights = weights(shop);
        assert!(weights[0] >= 5_000 && weights[2] > 1_000, "{weights:?}");
    });
}

#[test]
fn a_request_from_before_a_removal_cannot_bring_the_variant_back() {
    play(design(Policy::Autopilot, "15m"), &[HEALTHY], |shop| {
        let operator = shop.story.operator();
        for (id, command) in [
            ("split", "set-allocation e0 a=40% b=30% c=30%"),
            ("ship", "stop e0 --ship c"),
            ("without", "set-allocation e0 a=60% b=40% c=0"),
        ] {
            operator.run(&format!(
                "change submit --id {id} --request-approval --reason Test -- experiment {command}"
            ));
        }
        take(shop, &[Step::Traffic { harmed: Some(2) }]);
        assert_eq!(shop.exclusions.len(), 1, "{}", shop.transcript);

        let approve =
            |id: &str| operator.attempt(&format!("--principal human:ann change approve {id}"));
        for id in ["split", "ship"] {
            assert_says(&approve(id).stderr, "e0 has changed since");
        }
        assert_eq!(approve("without").exit_code, 0);

        // The new review shows that `c` has no traffic now.
        operator.run("change refresh split");
        let etag = operator.json("change show split")["etag"].clone();
        assert_eq!(approve(&format!("split --etag {etag}")).exit_code, 0);
        shop.exclusions.clear();
        take(shop, &[Step::Edit("flag set f --update --owner web")]);
        assert_eq!(weights(shop), [4_000, 3_000, 3_000]);
    });
}

#[test]
fn a_confirming_test_leaves_out_an_excluded_variant_unless_it_is_named() {
    play(design(Policy::Fixed, "15m"), &[WITHOUT_B], |shop| {
        let operator = shop.story.operator();
        let named = operator.attempt("experiment run f --confirm e0 --variant b --dry-run");
        assert_says(&named.stderr, "gives it to users again");

        let confirmed = operator.attempt("experiment run f --confirm e0");
        assert_says(&confirmed.stdout, "a 50%, c 50%");
        assert!(!confirmed.stderr.contains("users again"));
    });
}

#[test]
fn the_revert_of_a_ship_names_what_was_built_on_it() {
    play(
        design(Policy::Autopilot, "3s"),
        &[HEALTHY, HEALTHY],
        |shop| {
            let operator = shop.story.operator();
            let is_ship = |action, status| action == Action::Promote && status == Status::Applied;
            let ship = shop
                .decisions
                .iter()
                .find(|made| is_ship(made.action(), made.status()));
            let revert = format!("decision revert {}", key_of(&ship.unwrap().name));
            let rehearsal = operator.attempt(&format!("{revert} --dry-run"));
            assert_eq!(rehearsal.stderr, "dry run: nothing was written\n");

            operator.run("flag set f --update --default b");
            assert_says(
                &operator.attempt(&revert).stderr,
                "default variant was changed since",
            );

            operator.run(
                r#"flag set f --update --default c --safe c --rule 'staff: plan = "staff" -> c'"#,
            );
            operator.run("flag set g --type boolean --variant on=true --variant off=false --default off --prerequisite f=c");
            operator.run("experiment run f --name next --metric buy --variant b");
            let reverted = operator.attempt(&revert);
            assert_eq!(reverted.exit_code, 0);
            for expected in [
                "Experiment next started",
                "The rule staff",
                "the safe variant of f",
                "The flag g requires 'c'",
            ] {
                assert_says(&reverted.stderr, expected);
            }
        },
    );
}

#[test]
fn a_share_of_zero_says_whether_it_lasts() {
    play(design(Policy::Bandit("thompson"), "3s"), &[], |shop| {
        let operator = shop.story.operator();
        let newcomers =
            operator.run("experiment set-allocation e0 a=50% b=50% c=0 --new-users-only");
        assert_says(
            &newcomers,
            "'c' is excluded for new users, because a person gave it 0%.",
        );
        assert!(!newcomers.contains("may still"));

        let without_control = operator.run("experiment set-allocation e0 a=0 b=50% c=50%");
        assert_says(
            &without_control,
            "The policy may still give traffic to 'a'.",
        );
        assert!(!without_control.contains("is excluded"));

        let only_control = operator.attempt("experiment set-allocation e0 a=100% b=0 c=0");
        assert_says(&only_control.stderr, "nothing to compare");
    });
}

#[test]
fn the_autopilot_promises_only_what_the_environment_allows() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create f");
        for (limit, expected) in [
            ("--growth autopilot", "A winner ships by itself"),
            (
                "--new-arm-budget 35%",
                "A winner needs approval, because the environment allows at most 35%",
            ),
            (
                "--new-arm-budget 100% --growth bounded",
                "are dropped. A winner needs approval",
            ),
            (
                "--growth recommend",
                "to the leaders needs approval. A winner needs approval",
            ),
            (
                "--growth autopilot --action promote=observe",
                "No winner is proposed",
            ),
        ] {
            operator.run(&format!("autonomy limit {limit}"));
            let plan = operator.run("experiment run f --metric buy --autopilot --dry-run");
            assert_says(&plan, expected);
            assert_eq!(
                unwrapped(&plan).contains("ships by itself"),
                expected.contains("by itself")
            );
        }
    });
}

#[test]
fn the_autopilot_ships_no_winner_while_a_rollback_waits_or_the_flag_is_off() {
    const SWITCH_OFF: Step = Step::Command("flag set f --update --disabled");
    let alarm = [
        Step::Command("autonomy set f --protection recommend"),
        Step::Command("alarm f --source monitor --reason Errors"),
    ];
    // The switch ends the phase. The pause lets users complete their window before that, without a ship.
    let late_switch = [
        &[Step::Steer("pause")][..],
        &[Step::Wait; 4][..],
        &[SWITCH_OFF, Step::Steer("start")][..],
    ]
    .concat();

    for doubt in [&alarm[..], &late_switch[..], &[SWITCH_OFF][..]] {
        play(
            design(Policy::Autopilot, "15m"),
            &[HEALTHY, HEALTHY],
            |shop| {
                take(shop, doubt);
                take(shop, &[Step::Wait; 4]);
                let proposal = |action| {
                    let mut decisions = shop.decisions.iter();
                    decisions
                        .find(|made| made.action() == action && made.status() == Status::Proposed)
                        .map(|made| made.name.clone())
                };
                assert_eq!(shop.flag.default_variant(), "a", "{}", shop.transcript);
                assert_eq!(proposal(Action::Promote), None, "{}", shop.transcript);
                let rollback = proposal(Action::Trip);
                assert_eq!(rollback.is_some(), !shop.flag.disabled);

                if let Some(name) = rollback {
                    let reject = format!("decision reject {}", key_of(&name)).leak();
                    take(shop, &[Step::Command(reject), Step::Wait]);
                    take(shop, &[[HEALTHY, Step::Wait]; 3].concat());
                    assert_eq!(shop.flag.default_variant(), "c", "{}", shop.transcript);
                }
            },
        );
    }
}
