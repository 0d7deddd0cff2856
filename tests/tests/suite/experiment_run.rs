//! `experiment run`, and commands that are recorded as a change request.

use featureops_tests::line::{Line, text};
use featureops_tests::runtime;
use featureops_tests::site::Site;
use serde_json::{Value, json};

const RUN: &str =
    "experiment run cart --metric purchase --secondary purchase:revenue --guardrail refund";

struct Shop<'a>(Line<'a>);

fn words(command: &str) -> Vec<&str> {
    command.split_whitespace().collect()
}

impl Shop<'_> {
    fn says(&self, code: i32, text: &str, command: &str) {
        self.0.says(code, text, &words(command));
    }

    fn json(&self, command: &str) -> Value {
        self.0.json(0, &words(command))
    }

    /// Everything that the command may write.
    fn state(&self) -> [Value; 3] {
        ["flag get cart", "metric list", "experiment list"].map(|command| self.json(command))
    }
}

fn with_shop(test: impl FnOnce(&Shop<'_>)) {
    runtime().block_on(async {
        let site = Site::new();
        let _node = site
            .start()
            .await
            .unwrap_or_else(|ended| panic!("start: {ended}"));
        let shop = Shop(Line(&site));
        shop.json(
            "flag set cart --type boolean --variant on=true --variant off=false --default off",
        );
        test(&shop);
    });
}

#[test]
fn one_command_starts_an_even_test_and_is_safe_to_repeat() {
    with_shop(|shop| {
        let ended = shop.0.run(&words(RUN));
        let out = text(&ended.stdout);
        let err = text(&ended.stderr);
        for shown in [
            "cart-test on flag cart: off 50%, on 50%",
            "A recommendation is first possible",
            "experiment status cart-test",
        ] {
            assert!(out.contains(shown), "{shown}: {out}{err}");
        }

        assert!(err.contains("no 'refund' event has been received"), "{err}");
        let started = shop.json("experiment get cart-test");
        assert_eq!(
            [&started["policy"], &started["secondaryMetrics"]],
            [&json!("FIXED"), &json!(["purchase-revenue"])]
        );

        assert_eq!(
            shop.json("metric get refund")["direction"],
            "LOWER_IS_BETTER"
        );

        assert_eq!(shop.json("flag get cart")["safeVariant"], "off");

        let before = shop.state();
        shop.says(0, "cart-test is already running", RUN);
        shop.says(
            4,
            "already has the experiment cart-test",
            "experiment run cart --metric signup",
        );

        assert_eq!(shop.state(), before);

        shop.json("experiment stop cart-test");
        shop.says(5, "already exists", &format!("{RUN} --name cart-test"));
        shop.says(
            0,
            "cart-test-2 on flag cart: off 50%, on 50%",
            &format!("{RUN} --autopilot"),
        );

        let status = shop.json("experiment status cart-test-2");
        assert_eq!(
            [
                &status["experiment"]["policy"],
                &status["autonomy"]["growth"]
            ],
            ["THOMPSON", "A5_AUTOPILOT"]
        );
    });
}

#[test]
fn a_dry_run_and_a_failure_leave_nothing_behind() {
    with_shop(|shop| {
        let before = shop.state();
        shop.says(
            0,
            "would start experiment cart-test",
            &format!("{RUN} --dry-run"),
        );
        shop.says(3, "missing", &format!("{RUN} --holdout missing"));
        assert_eq!(shop.state(), before);
        shop.json("flag set cart --update --disabled");
        shop.says(4, "flag cart is off", RUN);
    });
}

#[test]
fn where_approval_is_required_it_makes_one_change_request() {
    with_shop(|shop| {
        shop.json("change policy --require-approval");
        let before = shop.state();
        let change = shop.json(RUN);
        assert_eq!(change["state"], "PENDING");
        assert_eq!(shop.json(RUN)["name"], change["name"]);
        shop.says(
            5,
            "already requests another experiment",
            "experiment run cart --metric signup",
        );
        assert_eq!(shop.state(), before);
        shop.json(&format!(
            "--principal human:reviewer change approve {}",
            change["name"].as_str().unwrap()
        ));
        assert_eq!(shop.json("experiment get cart-test")["state"], "RUNNING");
    });
}

#[test]
fn a_recorded_segment_change_waits_for_its_change_request() {
    with_shop(|shop| {
        shop.json("segment set beta --description testers");
        shop.json("segment add beta --unit old");
        let before = shop.json("segment get beta");
        for command in [
            "segment add beta --unit new",
            "segment remove beta --unit old",
        ] {
            shop.says(
                0,
                "dry run",
                &format!("change submit --dry-run --reason x -- {command}"),
            );

            shop.says(
                0,
                "pending",
                &format!("change submit --request-approval --reason x -- {command}"),
            );

            shop.says(
                8,
                "an existing flag",
                &format!("change submit --dry-run --at +1d --reason x -- {command}"),
            );

            shop.says(
                2,
                "put --dry-run before the --",
                &format!("change submit --reason x -- {command} --dry-run"),
            );

            assert_eq!(shop.json("segment get beta"), before);
        }

        shop.says(
            0,
            "applied",
            "change submit --reason x -- segment add beta --unit new",
        );

        assert_eq!(shop.json("segment get beta")["unitCount"], "2");
    });
}
