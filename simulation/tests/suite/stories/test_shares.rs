//! A test on a share of an audience, from one command.

use featureops_proto::v1;
use featureops_simulation::story::{DAY, Person, SECOND, Story};
use prost_types::Struct;

use super::{assert_says, users_in_country_with};

const USERS: usize = 2_000;
const RUN: &str = r#"experiment run cart --metric buy --window 1h --for 'country = "DE"'"#;

/// The variant of each German user whom the test has enrolled.
fn enrolled(person: &Person<'_>) -> Vec<Option<String>> {
    let of_user = |user| {
        let fields = [
            ("targetingKey".into(), format!("user-{user}").into()),
            ("country".into(), "DE".into()),
        ];
        let request = v1::EvaluateRequest {
            environment: "production".into(),
            flag: "cart".into(),
            context: Some(Struct {
                fields: fields.into(),
            }),
            ..Default::default()
        };
        let answer = person.call(request).unwrap();
        (!answer.receipt.is_empty()).then(|| answer.variant().to_owned())
    };
    (0..USERS).map(of_user).collect()
}

fn status(person: &Person<'_>) -> v1::ExperimentStatus {
    let name = "environments/production/experiments/cart-test".to_owned();
    person
        .call(v1::GetExperimentStatusRequest { name })
        .unwrap()
}

#[track_caller]
fn assert_percent(users: usize, percent: usize) {
    let expected = USERS * percent / 100;
    assert!(users.abs_diff(expected) < 80, "{users}, not {expected}");
}

#[test]
fn a_raised_share_keeps_its_users_and_its_result() {
    Story::play(1, |story| {
        let person = story.operator();
        person.run("flag create cart");
        let started = person.run(&format!("{RUN} --share 20%"));
        assert_says(&started, "off 50%, on 50%, within 20% of its audience");
        assert_says(
            &person.run(&format!("{RUN} --share 20%")),
            "already running",
        );

        let before = enrolled(&person);
        let early_users = before.iter().flatten().count();
        assert_percent(early_users, 20);
        assert_percent(users_in_country_with(&person, "DE", "cart", USERS), 10);
        assert_eq!(users_in_country_with(&person, "FR", "cart", 200), 0);
        for line in ["flag get cart", "ask 'Is cart on?'"] {
            assert_says(&person.run(line), "10% on, 90% off");
        }

        // Every fifth user buys, and only the enrolled ones count.
        let buy = |user| v1::Outcome {
            metric: "buy".into(),
            unit: format!("user-{user}"),
            ..Default::default()
        };
        story.wait(2 * SECOND);
        let purchases = v1::ReportActivityRequest {
            batch_id: "0".repeat(16),
            outcomes: (0..USERS).step_by(5).map(buy).collect(),
            ..Default::default()
        };
        person.call(purchases).unwrap();
        story.skip(DAY);
        let buyers = || -> f64 {
            let arms = status(&person).arms;
            arms.iter().map(|arm| arm.metrics[0].total).sum()
        };
        let enrolled_buyers = before.iter().step_by(5).flatten().count() as f64;
        assert_eq!(buyers(), enrolled_buyers);

        let refusal = person.attempt(&format!("{RUN} --share 60%")).stderr;
        let (_, hint) = refusal.split_once("with: featureops ").unwrap();
        let raise = hint.lines().next().unwrap();
        assert_eq!(raise, "experiment layer-share cart-test 60%");
        let raised = person.attempt(raise);
        assert!(
            raised.exit_code == 0 && raised.stderr.is_empty(),
            "{raised:?}"
        );

        let after = enrolled(&person);
        let mut pairs = before.iter().zip(&after);
        assert!(pairs.all(|(before, after)| before.is_none() || before == after));
        let users = after.iter().flatten().count();
        assert_percent(users, 60);
        assert_says(&person.run("flag get cart"), "30% on, 70% off");
        assert_says(&person.run("experiment list"), "within 60% of its audience");

        story.wait(10 * SECOND);
        let later = status(&person);
        assert!(later.earlier_phases.is_empty());
        assert_eq!(later.result.unwrap().warnings, []);
        assert_eq!(later.exposed_units, users as u64);
        assert_eq!(buyers(), enrolled_buyers);

        person.run("experiment stop cart-test --ship on");
        assert_eq!(users_in_country_with(&person, "DE", "cart", 200), 200);
        assert_eq!(users_in_country_with(&person, "FR", "cart", 200), 0);
    });
}

#[test]
fn a_share_and_its_raise_wait_for_approval() {
    Story::play(2, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let author = admin.invite("author", "--role edit");
        admin.run("flag create cart");
        admin.run("change policy --require-approval");
        let approve = || {
            let listed = admin.json("change list");
            let mut changes = listed["changes"].as_array().unwrap().iter();
            let pending = changes.find(|change| change["state"] == "PENDING").unwrap();
            let name = pending["name"].as_str().unwrap();
            let id = name.rsplit('/').next().unwrap();
            let review = admin.run(&format!("change show {id}"));
            admin.run(&format!("change approve {id}"));
            review
        };

        author.run(&format!("{RUN} --share 20%"));
        assert_says(
            &author.run(&format!("{RUN} --share 20%")),
            "already requested",
        );
        assert_ne!(author.attempt(&format!("{RUN} --share 30%")).exit_code, 0);
        assert_says(&admin.run("layer list"), "no layers");
        let review = approve();
        assert_says(&review, "10% on");
        assert_says(&review, "20% of its audience");

        let alone = author.attempt("experiment layer-share cart-test 100%");
        assert_says(&alone.stderr, "requires approval");
        assert_percent(users_in_country_with(&admin, "DE", "cart", USERS), 10);
        author.run("change submit --reason More -- experiment layer-share cart-test 100%");
        assert_says(&approve(), "50% on");
        assert_percent(users_in_country_with(&admin, "DE", "cart", USERS), 50);
    });
}

#[test]
fn whoever_may_test_a_flag_may_test_a_share_of_it() {
    Story::play(3, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let member = admin.invite("member", "--role member --role edit");
        let scoped = admin.invite("scoped", "--role edit --flags shop-");
        for line in [
            "flag create cart",
            "flag create shop-menu",
            "team set checkout --member member",
            "team assign checkout --flag cart",
            "layer set cart-test --description Ours",
        ] {
            admin.run(line);
        }

        member.run("experiment run cart --metric buy --share 20%");
        scoped.run("experiment run shop-menu --metric buy --share 20%");
        assert_eq!(
            admin.json("experiment get cart-test")["layer"],
            "cart-test-2"
        );
        assert_ne!(
            member
                .attempt("layer set cart-test --description Mine")
                .exit_code,
            0
        );
        assert_eq!(admin.json("layer get cart-test")["description"], "Ours");
    });
}

#[test]
fn a_confirming_test_keeps_the_share_and_bad_shares_change_nothing() {
    Story::play(4, |story| {
        let person = story.operator();
        person.run("flag create cart");
        for (options, cause) in [
            ("--share 0%", "above 0%"),
            ("--share 120%", "from 0% to 100%"),
            ("--share 20% --randomize-by accountId", "one accountId"),
        ] {
            assert_says(&person.attempt(&format!("{RUN} {options}")).stderr, cause);
        }
        assert_says(
            &person.run(&format!("{RUN} --share 20% --dry-run")),
            "20% of its audience",
        );
        assert_says(&person.run("layer list"), "no layers");

        person.run("experiment run cart --metric buy --share 20%");
        let repeated = person.run("experiment run cart --confirm cart-test");
        assert_says(&repeated, "within 20% of its audience");
    });
}

#[test]
fn a_confirming_test_keeps_the_audience_and_a_ship_says_whom_it_reaches() {
    Story::play(6, |story| {
        let person = story.operator();
        person.run("flag create cart");
        assert_says(
            &person.attempt(&format!("{RUN} --share 20")).stderr,
            "as in 20%",
        );
        person.run(&format!("{RUN} --share 20%"));

        let confirm = "experiment run cart --confirm cart-test";
        let elsewhere = person.attempt(&format!(r#"{confirm} --for 'plan = "pro"' --dry-run"#));
        assert_says(&elsewhere.stderr, "only users of the segment country-de");
        assert_says(&person.run(confirm), "segment country-de take part");
        assert_says(&person.run("experiment get cart-test-2"), "country-de");
        assert_percent(users_in_country_with(&person, "DE", "cart", USERS), 10);
        assert_eq!(users_in_country_with(&person, "FR", "cart", 200), 0);

        assert_says(
            &person.run("experiment stop cart-test-2 --ship on"),
            "enrolled 20% of its audience, and on goes to the rest",
        );
        assert_eq!(users_in_country_with(&person, "DE", "cart", 200), 200);
        assert_eq!(users_in_country_with(&person, "FR", "cart", 200), 0);
    });
}
