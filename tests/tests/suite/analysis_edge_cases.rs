//! Ordinary data on which a naive analysis gives a confident wrong answer.

use serde_json::{Value, json};

use crate::analysis::{Desk, close, shop_with};

/// Rows for 500 users in each of the arms `a` and `b`; `cells` gets the user and 0 or 1 for the arm.
fn table(header: &str, cells: impl Fn(u32, u32) -> String) -> String {
    let rows: Vec<_> = (0..1_000)
        .map(|row| {
            format!(
                "u{row},{},{}\n",
                ["a", "b"][row as usize % 2],
                cells(row / 2, row % 2)
            )
        })
        .collect();
    format!("user,arm,{header}\n{}", rows.concat())
}

fn analyze(text: &str, kind: &str, more: &[&str]) -> Value {
    let desk = Desk::new();
    desk.json(&shop_with(
        &desk.file("rows.csv", text),
        &[&["--metric", &format!("y=y:{kind}")], more].concat(),
    ))
}

fn stats(control: Value, treatment: Value) -> Value {
    let desk = Desk::new();
    desk.json(&[
        "analyze",
        "--stats",
        &desk.file(
            "sums.json",
            &json!({ "control": control, "treatment": treatment }).to_string(),
        ),
    ])
}

fn assert_verdict(report: &Value, decision: &str, text: &str) {
    assert_eq!(report["decisions"][0]["decision"], decision, "{report}");
    assert!(report.to_string().contains(text), "{report}");
}

fn means(report: &Value) -> [f64; 2] {
    ["control", "treatment"].map(|arm| report["metrics"][0][arm]["mean"].as_f64().unwrap())
}

#[test]
fn a_lift_has_the_sign_of_the_difference() {
    let found = stats(
        json!({ "type": "mean", "n": 200, "mean": -5, "variance": 4 }),
        json!({ "type": "mean", "n": 200, "mean": -4, "sd": 2 }),
    );
    close(&found["absolute"]["frequentist"]["se"], 0.2, 1e-9);
    close(&found["relative"]["frequentist"]["estimate"], 0.2, 1e-9);
    close(&found["relative"]["bayes_flat"]["chance_to_win"], 1.0, 1e-6);
    let text = table("y", |user, arm| {
        (f64::from(user % 2 + 4 * arm) - 8.5).to_string()
    });
    let exact = analyze(&text, "mean", &["--method", "exact", "--range", "y=-10,0"]);
    let lift = &exact["metrics"][0]["relative"];
    close(&lift["estimate"], 0.5, 1e-9);
    assert!(
        lift["ci"][0].as_f64().is_none_or(|end| end < 0.5)
            && lift["ci"][1].as_f64().is_none_or(|end| end > 0.5),
        "{lift}"
    );
}

/// GrowthBook, and so the reference case `prop_zero_baseline`, reports 0 with p = 1 here.
#[test]
fn a_control_without_conversions_still_has_a_difference() {
    let arm = |sum: u32| json!({ "type": "proportion", "n": 500, "sum": sum });
    let found = stats(arm(0), arm(30));
    close(&found["absolute"]["frequentist"]["estimate"], 0.06, 1e-12);
    assert!(
        found["absolute"]["frequentist"]["p_value"]
            .as_f64()
            .unwrap()
            < 1e-4
    );
    assert_eq!(
        found["relative"]["frequentist"]["error"],
        "BASELINE_VARIATION_ZERO"
    );
}

#[test]
fn a_zero_denominator_gives_no_estimate() {
    for empty in [0, 1] {
        let report = analyze(
            &table("y,visits", |user, arm| {
                format!("{},{}", user % 9, u32::from(arm != empty))
            }),
            "ratio/visits",
            &[],
        );
        assert_verdict(&report, "keep_running", "denominator 'visits' sums to 0");
        assert!(report["metrics"][0]["absolute"]["estimate"].is_null());
    }
}

#[test]
fn rows_without_a_unit_or_arm_and_stray_arms_are_left_out() {
    let text = table("y", |user, arm| (user % 7 + arm).to_string());
    let clean = analyze(&text, "mean", &["--unit", "user"]);
    let text = text + "NA,a,900\nNULL,a,900\n\\N,b,900\nx1,NA,900\nx2,NULL,900\nx3,qa,900\n";
    assert_verdict(
        &analyze(&text, "mean", &[]),
        "blocked",
        "'qa' (n = 1), add --arms a,b",
    );
    let report = analyze(&text, "mean", &["--unit", "user", "--arms", "a,b"]);
    assert_eq!(report["metrics"], clean["metrics"]);
    assert_verdict(&report, "ship", "without a user, left out: 3");
    assert_verdict(&report, "ship", "without a variant, left out: 2");
}

#[test]
fn missing_values_are_skipped_or_counted_as_zero() {
    let text = table("y", |user, _| {
        ["4", "8", "", "NA"][user as usize % 4].to_owned()
    });
    assert_eq!(means(&analyze(&text, "mean", &[])), [6.0; 2]);
    assert_eq!(
        means(&analyze(&text, "mean", &["--missing", "zero"])),
        [3.0; 2]
    );

    let sparse = table("y", |user, _| {
        if user < 20 {
            user.to_string()
        } else {
            String::new()
        }
    });

    assert_verdict(
        &analyze(&sparse, "mean", &[]),
        "keep_running",
        "fewer than 100 users with a value",
    );
}

#[test]
fn quantiles_and_caps_of_mostly_zero_values() {
    let text = table("y", |user, arm| {
        if user < 50 + 100 * arm { "19.9" } else { "0" }.to_owned()
    });
    for (kind, note) in [
        ("quantile@.5", "no clear effect on y, from 0 to 0"),
        ("winsorised@.7", "cap is 0"),
    ] {
        let report = analyze(&text, kind, &[]);
        assert_eq!(means(&report), [0.0; 2]);
        assert_verdict(&report, "keep_running", note);
    }
    let report = analyze(&text, "quantile@.8", &[]);
    assert_verdict(&report, "ship", "from 0 to 19.9");
}

#[test]
fn the_lift_interval_agrees_with_the_verdict() {
    let text = table("y", |user, arm| u8::from(user < 20 + 15 * arm).to_string());
    for method in ["fixed", "bayes"] {
        assert_verdict(
            &analyze(&text, "proportion", &["--method", method]),
            "ship",
            " interval +",
        );
    }
}

#[test]
fn a_guardrail_does_not_pass_on_a_handful_of_events() {
    let text = table("y", |user, arm| u8::from(user < 4 - 3 * arm).to_string());
    let report = analyze(
        &text,
        "proportion",
        &["--guardrail", "y", "--lower-is-better", "y"],
    );
    assert_eq!(report["metrics"][0]["non_inferior"], false);
}

#[test]
fn missing_covariates_equal_their_mean() {
    let effect = |gaps: [&str; 2]| {
        let text = table("y,p,q", |user, arm| {
            let p = 40 + user % 5;
            let q = 10 + user % 2;
            let cell = |value: u32, missing: bool, gap: &str| {
                if missing {
                    gap.to_owned()
                } else {
                    value.to_string()
                }
            };

            format!(
                "{},{},{}",
                p + 2 * q + user % 3,
                cell(p, user < 40 + 10 * arm, gaps[0]),
                cell(q, (30..90).contains(&user), gaps[1])
            )
        });

        analyze(&text, "mean", &["--covariate", "p", "--covariate", "q"])["metrics"][0]["absolute"]
            ["se"]
            .clone()
    };

    close(
        &effect(["", "NA"]),
        effect(["42", "10.5"]).as_f64().unwrap(),
        1e-9,
    );
}
