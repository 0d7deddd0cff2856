//! Whatever is under way is listed, and is in the inbox with a step that works once it waits or cannot finish.

use axum::http::Request;
use featureops_proto::v1::under_way::{Kind, Progress};
use featureops_proto::v1::{self, inbox};
use featureops_simulation::story::{DAY, HOUR, MINUTE, Person, SECOND, Story};
use prost_types::Struct;

use crate::stories::{assert_says, users_with};

fn inbox_of(person: &Person<'_>) -> v1::Inbox {
    person.call(v1::GetInboxRequest {}).unwrap()
}

#[track_caller]
fn only_item(person: &Person<'_>, reason: &str) -> inbox::Item {
    let mut items = inbox_of(person).items;
    let reasons: Vec<&str> = items.iter().map(|item| item.reason.as_str()).collect();
    assert_eq!(reasons, [reason], "{items:#?}");

    let item = items.remove(0);
    assert_says(&person.run("status"), &item.summary);
    item
}

/// Runs the first command that an item suggests.
#[track_caller]
fn follow(person: &Person<'_>, item: &inbox::Item) {
    let (_, rest) = item.next_step.split_once("`featureops ").unwrap();
    person.run(rest.split_once('`').unwrap().0);
}

#[track_caller]
fn assert_all_clear(person: &Person<'_>) {
    assert_eq!(inbox_of(person).items, []);
}

fn standing_of(person: &Person<'_>, kind: Kind) -> (Progress, String) {
    let all = inbox_of(person).under_way;
    let thing = all.iter().find(|thing| thing.kind() == kind).unwrap();
    (thing.progress(), thing.reason.clone())
}

fn start_test(operator: &Person<'_>) {
    operator.run("metric set purchase --kind proportion --window 1h");
    operator.run("metric set refund --kind proportion --direction lower --window 1h");
    operator.run("flag create cart");
    operator.run("experiment run cart --metric purchase --guardrail refund");
}

/// Lets 1,000 users in, and sends an event for `percents[0]` of those with `off` and `percents[1]` of those with `on`.
fn visit(story: &Story, metric: &str, percents: [usize; 2]) {
    let operator = story.operator();
    let mut outcomes = Vec::new();
    for user in 0..1_000 {
        let unit = format!("visitor-{user}");
        let request = v1::EvaluateRequest {
            environment: "production".into(),
            flag: "cart".into(),
            context: Some(Struct {
                fields: [("targetingKey".to_owned(), unit.as_str().into())].into(),
            }),
            ..Default::default()
        };

        let is_on = operator.call(request).unwrap().variant() == "on";
        if user % 100 < percents[usize::from(is_on)] {
            outcomes.push(v1::Outcome {
                metric: metric.into(),
                unit,
                ..Default::default()
            });
        }
    }

    story.wait(5 * SECOND);
    let report = v1::ReportActivityRequest {
        batch_id: format!("{:020}", story.now_ms()),
        outcomes,
        ..Default::default()
    };
    operator.call(report).unwrap();
    story.wait(5 * SECOND);
}

#[test]
fn healthy_work_is_listed_and_leaves_the_inbox_empty() {
    Story::play(1, |story| {
        let operator = story.operator();
        start_test(&operator);
        operator.run("flag create search");
        operator.run("rollout start search --by-time --stages 10:1d,100");
        operator.run("flag create sale");
        operator.run("flag on sale --at +3d --until +4d");
        operator.run("freeze add --for 1d --reason Holidays");

        let listed: Vec<_> = inbox_of(&operator)
            .under_way
            .iter()
            .map(|thing| (thing.kind(), thing.progress()))
            .collect();
        assert_eq!(
            listed,
            [
                (Kind::Rollout, Progress::Delayed),
                (Kind::Experiment, Progress::Progresses),
                (Kind::Schedule, Progress::Progresses),
                (Kind::Schedule, Progress::Progresses),
                (Kind::Freeze, Progress::Delayed),
            ]
        );

        let status = operator.run("status");
        assert_says(&status, "sale Change scheduled for");
        assert_says(&status, "nothing waits for you");
    });
}

#[test]
fn a_paused_experiment_is_listed_and_rolled_back_when_it_does_harm() {
    Story::play(1, |story| {
        let operator = story.operator();
        start_test(&operator);
        let paused = operator.run("experiment pause cart-test");
        assert_says(&paused, "new users still enter: 50% get 'on'");
        assert_says(
            &only_item(&operator, "paused").detail,
            "Guardrails keep acting",
        );

        visit(story, "refund", [2, 50]);
        story.wait_until(5 * MINUTE, || users_with(&operator, "cart", 20) == 0);
        assert_eq!(standing_of(&operator, Kind::Experiment).1, "tripped");
        assert_eq!(operator.json("decision replay 1")["same"], true);

        operator.run("resume cart --reason fixed");
        assert_eq!(standing_of(&operator, Kind::Experiment).1, "paused");
    });
}

#[test]
fn harm_that_a_guardrail_may_only_record_is_in_the_inbox() {
    Story::play(1, |story| {
        let operator = story.operator();
        start_test(&operator);
        operator.run("autonomy set cart --protection observe --yes");
        assert_all_clear(&operator);

        visit(story, "refund", [2, 50]);
        story.wait_until(5 * MINUTE, || inbox_of(&operator).items.len() == 2);

        // The variant is still served after its incident was closed.
        operator.run("incident resolve 1 --resolution Seen");
        only_item(&operator, "harm_recorded");

        // A pause takes no variant away.
        operator.run("experiment pause cart-test");
        follow(&operator, &only_item(&operator, "harm_recorded"));
        assert_eq!(users_with(&operator, "cart", 20), 0);
    });
}

#[test]
fn a_harmful_safe_variant_is_not_given_to_everyone() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("metric set purchase --kind proportion --window 1h");
        operator.run("metric set refund --kind proportion --direction lower --window 1h");
        operator.run("flag create cart");
        operator.run("flag on cart");
        operator.run("experiment run cart --metric purchase --guardrail refund");

        visit(story, "refund", [50, 2]);
        story.wait_until(5 * MINUTE, || !inbox_of(&operator).items.is_empty());
        assert_eq!(users_with(&operator, "cart", 20), 20);
        assert_eq!(inbox_of(&operator).under_way, []);
        assert_eq!(operator.json("decision replay 1")["same"], true);

        // A person's kill switch still serves the safe variant.
        operator.run("trip cart --reason Outage");
        assert_eq!(users_with(&operator, "cart", 20), 0);
    });
}

#[test]
fn home_lists_a_rollout_beside_a_failed_schedule_of_its_flag() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create wallet");
        operator.run("rollout start wallet --by-time --stages 10:1d,100");
        operator.run("flag create cart");
        operator.run("flag set cart --update --prerequisite wallet=on");
        operator.run("schedule create wallet --archive --at +1m --yes");
        story.wait(2 * MINUTE);

        let request = Request::get("/console/").body(Vec::new()).unwrap();
        let home = story.block_on(operator.connection().http(request));
        assert_says(home.body(), "A scheduled change of wallet failed");
        assert_says(home.body(), "It goes to 100%");
    });
}

#[test]
fn an_experiment_that_may_not_climb_says_so() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("metric set purchase --kind proportion");
        operator.run("flag create cart");
        operator.run(
            "experiment create climb --flag cart --arm off --arm on --primary-metric purchase --policy ramp --step 5%:1m --step 20%:1m",
        );
        operator.run("experiment start climb");
        assert_all_clear(&operator);

        operator.run("autonomy set cart --growth observe");
        follow(&operator, &only_item(&operator, "growth_off"));
        visit(story, "purchase", [20, 20]);
        story.wait_until(20 * MINUTE, || {
            standing_of(&operator, Kind::Experiment).1 == "proposal"
        });

        operator.run(&format!(
            "decision reject {}",
            inbox_of(&operator).items[0].name
        ));
        only_item(&operator, "step_rejected");
    });
}

#[test]
fn a_schedule_that_will_cut_a_release_short_is_named() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create search");
        operator.run("flag on search --share 50% --at +2h");
        operator.run("flag on search --for 'plan = 1' --at +1h");
        let started = operator.attempt("rollout start search --by-time --stages 10:1d,100 --yes");
        assert_says(&format!("{started:?}"), "ends it and its guardrails");
        follow(&operator, &only_item(&operator, "cut_short"));

        // A change of another audience leaves the rollout alone.
        story.skip(3 * HOUR);
        assert_eq!(
            standing_of(&operator, Kind::Rollout).0,
            Progress::Progresses
        );

        start_test(&operator);
        operator.run("flag off cart --at +1d --until +25h");
        assert_all_clear(&operator);
        operator.run("flag off cart --at +2d");
        follow(&operator, &only_item(&operator, "cut_short"));
        assert_all_clear(&operator);
    });
}

#[test]
fn an_experiment_whose_audience_a_rule_takes_is_in_the_inbox() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("metric set purchase --kind proportion");
        for (flag, country) in [("cart", "DE"), ("search", "FR")] {
            operator.run(&format!("flag create {flag}"));
            operator.run(&format!(
                r#"flag on {flag} --for 'country in ["DE", "AT"]' --share 50%"#
            ));
            operator.run(&format!(
                r#"experiment run {flag} --metric purchase --for 'country = "{country}"' --yes"#
            ));
        }

        assert_eq!(only_item(&operator, "no_users").flags, ["cart"]);
    });
}

#[test]
fn a_campaign_that_cannot_go_on_has_one_item() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("metric set purchase --kind proportion");
        operator.run("flag create offer --variant coupon=Coupon --variant gift=Gift");
        operator.run("campaign create offer --primary-metric purchase --idea gift --no-generation");
        story.wait(10 * MINUTE);
        assert_eq!(
            standing_of(&operator, Kind::Campaign).0,
            Progress::Progresses
        );
        assert_all_clear(&operator);

        operator.run("flag off offer");
        follow(&operator, &only_item(&operator, "no_users"));
        operator.run("campaign pause offer");
        follow(&operator, &only_item(&operator, "paused"));
        assert_all_clear(&operator);
    });
}

#[test]
fn an_experiment_that_no_user_can_enter_says_why() {
    Story::play(1, |story| {
        let operator = story.operator();
        start_test(&operator);

        operator.run("flag off cart");
        let item = only_item(&operator, "no_users");
        assert_says(&item.detail, "Flag cart is off");
        assert_eq!(operator.json("status")["running"][0]["flag"], "cart");
        follow(&operator, &item);
        assert_all_clear(&operator);

        operator.run("flag create wallet");
        operator.run("flag set cart --update --prerequisite wallet=on --yes");
        assert_says(
            &only_item(&operator, "no_users").detail,
            "prerequisite wallet",
        );
        operator.run("flag on wallet --share 10%");
        assert_all_clear(&operator);

        operator.run("experiment pause cart-test");
        follow(&operator, &only_item(&operator, "paused"));
        assert_all_clear(&operator);

        operator.run("flag set cart --update --rule 'always -> off'");
        let item = only_item(&operator, "no_users");
        assert_says(&item.detail, "takes every user first");
        follow(&operator, &item);
        assert_eq!(inbox_of(&operator).under_way, []);
    });
}

#[test]
fn a_rollout_behind_a_prerequisite_that_was_turned_off_is_in_the_inbox() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create wallet");
        operator.run("flag on wallet");
        operator.run("flag create cart");
        operator.run("flag set cart --update --prerequisite wallet=on");
        operator.run("rollout start cart --by-time --stages 10:1d,100");
        assert_all_clear(&operator);

        operator.run("flag off wallet");
        let item = only_item(&operator, "no_users");
        assert_eq!(item.summary, "The rollout of cart reaches no user");
    });
}

#[test]
fn a_winner_is_in_the_inbox_without_a_proposal() {
    for obstacle in [
        "freeze add --for 30d --reason Holidays",
        "autonomy set cart --growth observe",
    ] {
        Story::play(1, |story| {
            let operator = story.operator();
            operator.run("metric set purchase --kind proportion --window 1h");
            operator.run("flag create cart");
            operator.run("experiment run cart --metric purchase");
            operator.run(obstacle);
            visit(story, "purchase", [20, 60]);
            story.skip(8 * DAY);

            follow(&operator, &only_item(&operator, "result_winner"));
            assert_eq!(users_with(&operator, "cart", 20), 20);
        });
    }
}

#[test]
fn a_launch_in_a_freeze_is_in_the_inbox_once_it_is_late_or_lost() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create sale");
        operator.run("flag create banner");
        operator.run("freeze add --for 7d --reason Holidays");

        operator.run("flag on sale --at +1d --until +3d --yes");
        let item = only_item(&operator, "missed_in_freeze");
        assert_says(&operator.run("decision digest"), "sale cannot finish");
        assert_says(&operator.run("ask 'catch me up'"), "sale cannot finish");
        follow(&operator, &item);
        assert_all_clear(&operator);

        operator.run("flag on banner --at +1d");
        assert_eq!(
            standing_of(&operator, Kind::Schedule),
            (Progress::Delayed, "frozen".to_owned())
        );
        story.skip(DAY + HOUR);
        only_item(&operator, "overdue");

        story.skip(6 * DAY);
        assert_all_clear(&operator);
        assert_eq!(users_with(&operator, "banner", 20), 20);
    });
}

#[test]
fn a_schedule_that_will_fail_says_so_before_its_time() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let editor = admin.invite("editor", "--role edit");
        admin.run("flag create sale");
        admin.run("flag on sale --share 20%");

        admin.run("flag on sale --share 60% --at +1d");
        admin.run("flag on sale --share 5%");
        follow(&admin, &only_item(&admin, "will_fail"));

        editor.run("flag on sale --share 60% --at +1d");
        assert_all_clear(&admin);
        admin.run("token revoke editor");
        follow(&admin, &only_item(&admin, "author_lacks_rights"));
        assert_all_clear(&admin);
    });
}

#[test]
fn a_request_that_cannot_be_approved_asks_its_author() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let author = admin.invite("author", "--role edit");
        let reviewer = admin.invite("reviewer", "--role approve");
        admin.run("flag create cart");
        admin.run("change policy --require-approval");
        author.run("change submit --id trial --reason Trial -- flag on cart --share 10%");
        admin.run("change submit --id other --reason Test -- flag on cart --for 'plan = 1'");
        reviewer.run("change approve other");

        assert_says(
            &only_item(&reviewer, "outdated").next_step,
            "Its author must run",
        );
        assert!(!reviewer.run("status").contains("needs approval"));
        follow(&author, &only_item(&author, "outdated"));
        only_item(&reviewer, "needs_approval");
        let etag = reviewer.json("change show trial")["etag"].clone();
        reviewer.run(&format!("change approve trial --etag {etag}"));

        author.run("flag on cart --until +2h --reason Demo");
        story.skip(3 * HOUR);
        follow(&author, &only_item(&author, "end_passed"));
        assert_all_clear(&reviewer);
    });
}

#[test]
fn a_new_value_starts_the_stage_again_and_an_override_does_not() {
    Story::play(1, |story| {
        let operator = story.operator();
        for flag in ["edited", "forced"] {
            operator.run(&format!(
                "flag create {flag} --variant old=a --variant new=b"
            ));
            operator.run(&format!(
                "rollout start {flag} --variant new --by-time --stages 10:10m,100:10m"
            ));
        }

        story.wait(8 * MINUTE);
        operator.run("flag set edited --update --put-variant new=c --yes");
        operator.run("flag force forced --unit qa --variant new");
        let shares = || {
            ["edited", "forced"]
                .map(|flag| operator.json(&format!("rollout status {flag}"))["basisPoints"].clone())
        };

        story.wait(6 * MINUTE);
        assert_eq!(shares(), [1_000, 10_000]);
        story.wait(6 * MINUTE);
        assert_eq!(shares(), [10_000, 10_000]);
    });
}
