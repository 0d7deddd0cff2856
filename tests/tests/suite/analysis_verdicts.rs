//! What the analysis makes of arms that tempt to a wrong answer: few events, several winners, values that are missing in one arm only.

use std::fmt::Write as _;

use serde_json::Value;

use crate::analysis::Desk;

/// Rows `arm,won` of arms with so many units, of which so many won.
fn arms(arms: &[(&str, u32, u32)]) -> String {
    let mut text = String::from("arm,won\n");
    for (arm, units, won) in arms {
        for unit in 0..*units {
            writeln!(text, "{arm},{}", u8::from(unit < *won)).unwrap();
        }
    }
    text
}

/// These rows, except that nothing is known of 300 units of b that did not win. What is left seems to win more often.
fn with_holes(rows: &str) -> String {
    rows.replacen("b,0\n", "b,\n", 300)
}

fn analyze(desk: &Desk, text: &str, more: &[&str]) -> Value {
    let file = desk.file("arms.csv", text);
    let command = [
        "analyze",
        &file,
        "--arm",
        "arm",
        "--control",
        "a",
        "--metric",
        "won=won:proportion",
    ];
    desk.json(&[&command, more].concat())
}

/// The decision about an arm and all that is said of it.
fn decided(report: &Value, arm: &str) -> (String, String) {
    let all = report["decisions"].as_array().unwrap();
    let decision = all.iter().find(|decision| decision["arm"] == arm).unwrap();
    (
        decision["decision"].as_str().unwrap().to_owned(),
        decision["narrative"].to_string(),
    )
}

#[test]
fn a_lift_alone_decides_nothing_while_events_are_few() {
    let desk = Desk::new();
    let report = analyze(&desk, &arms(&[("a", 1_000, 8), ("b", 1_000, 2)]), &[]);
    let p = |scale: &str| report["metrics"][0][scale]["p_value"].as_f64().unwrap();
    assert!(
        p("relative") == p("absolute") && p("absolute") > 0.05,
        "{report}"
    );
    let (decision, said) = decided(&report, "b");
    assert_eq!(decision, "keep_running");
    assert!(said.contains("no clear effect"), "{said}");
    // Multiplicity is judged by the same, weaker word.
    assert!(
        report["metrics"][0]["adjusted_p_value"].as_f64().unwrap() > 0.05,
        "{report}"
    );
}

#[test]
fn of_several_winners_the_best_is_shipped() {
    let desk = Desk::new();
    let clear = analyze(
        &desk,
        &arms(&[("a", 2_000, 200), ("b", 2_000, 290), ("c", 2_000, 500)]),
        &[],
    );

    let (best, said) = decided(&clear, "c");
    assert!(
        best == "ship" && said.contains("It beats b, too"),
        "{best}: {said}"
    );

    let (beaten, said) = decided(&clear, "b");
    assert!(
        beaten == "kill" && said.contains("c is significantly better"),
        "{beaten}: {said}"
    );

    let open = analyze(
        &desk,
        &arms(&[("a", 2_000, 200), ("b", 2_000, 290), ("c", 2_000, 300)]),
        &[],
    );

    for (arm, other) in [("b", "c"), ("c", "b")] {
        let (decision, said) = decided(&open, arm);
        assert_eq!(decision, "ship");
        assert!(
            said.contains(&format!("does not differ significantly from {other}")),
            "{said}"
        );
    }
}

#[test]
fn values_missing_in_one_arm_block_the_primary_metric() {
    let desk = Desk::new();
    let whole = arms(&[("a", 2_000, 200), ("b", 2_000, 290)]);
    let report = analyze(&desk, &with_holes(&whole), &[]);
    let (decision, said) = decided(&report, "b");
    assert!(
        decision == "blocked" && said.contains("no value for 0 users of a and 300 of b"),
        "{said}"
    );
}

#[test]
fn what_concerns_one_arm_blocks_that_arm_only() {
    let desk = Desk::new();
    let whole = arms(&[("a", 2_000, 200), ("b", 2_000, 290), ("c", 2_000, 290)]);
    let report = analyze(&desk, &with_holes(&whole), &[]);
    assert_eq!(decided(&report, "b").0, "blocked");
    assert_eq!(decided(&report, "c").0, "ship");
}

#[test]
fn a_small_arm_that_saw_few_events_is_not_killed_for_it() {
    let desk = Desk::new();
    let report = analyze(
        &desk,
        &arms(&[("a", 38_000, 76), ("b", 2_000, 1)]),
        &["--share", "a=19"],
    );
    let (decision, said) = decided(&report, "b");
    assert_eq!(decision, "keep_running", "{said}");
}

#[test]
fn segments_that_an_arm_moves_its_units_between_are_named() {
    let desk = Desk::new();

    // As many bought in each segment of either arm; b brings more units into the one where people buy.
    let mut text = String::from("arm,won,engaged,country\n");
    for unit in 0..8_000_u32 {
        let (arm, engaged) = if unit % 2 == 0 {
            ("a", unit % 10 < 4)
        } else {
            ("b", unit % 10 < 6)
        };

        let won = unit / 10 % 10 < if engaged { 4 } else { 1 };
        writeln!(text, "{arm},{},{engaged},{}", u8::from(won), unit / 10 % 3).unwrap();
    }

    let report = analyze(
        &desk,
        &text,
        &["--segment", "engaged", "--segment", "country"],
    );

    let found = report["hygiene"].as_array().unwrap();
    let named: Vec<&Value> = found
        .iter()
        .filter(|finding| finding["id"] == "unbalanced_segment")
        .collect();

    assert!(
        named.len() == 1 && named[0]["text"].as_str().unwrap().contains("engaged"),
        "{found:?}"
    );
}

#[test]
fn a_winner_that_harms_another_metric_is_mixed_and_does_not_ship() {
    let desk = Desk::new();
    let mut text = String::from("arm,won,left\n");
    for unit in 0..8_000_u32 {
        let (arm, won, left) = if unit % 2 == 0 {
            ("a", 10, 5)
        } else {
            ("b", 14, 9)
        };

        let place = unit / 2 % 100;
        writeln!(
            text,
            "{arm},{},{}",
            u8::from(place < won),
            u8::from(place < left)
        )
        .unwrap();
    }

    let more = [
        "--metric",
        "left=left:proportion",
        "--lower-is-better",
        "left",
    ];

    let report = analyze(&desk, &text, &more);
    let (decision, said) = decided(&report, "b");
    assert!(
        decision == "keep_running" && said.contains("but left is significantly worse"),
        "{decision}: {said}"
    );

    assert_eq!(report["decisions"][0]["reading"], "mixed");
}

#[test]
fn an_arm_of_one_unit_has_no_effect() {
    let desk = Desk::new();
    let report = analyze(
        &desk,
        &arms(&[("a", 50, 10), ("b", 1, 1)]),
        &["--share", "a=50"],
    );
    assert!(
        report["metrics"][0]["relative"]["error"].is_string(),
        "{report}"
    );
    let (decision, said) = decided(&report, "b");
    assert!(
        decision == "keep_running" && said.contains("b has one user only"),
        "{decision}: {said}"
    );
}

#[test]
fn options_that_would_do_nothing_are_refused() {
    let desk = Desk::new();
    let file = desk.file("arms.csv", &arms(&[("a", 50, 10), ("b", 50, 12)]));
    let command = [
        "analyze",
        &file,
        "--arm",
        "arm",
        "--control",
        "a",
        "--metric",
        "won=won:proportion",
    ];

    desk.refuses(
        "--prior is for --method bayes",
        &[&command[..], &["--prior", "0,0.1"]].concat(),
    );

    desk.refuses(
        "--look is for --method obf",
        &[&command[..], &["--look", "20"]].concat(),
    );

    let stats = |text: &str| desk.file("stats.json", text);
    let arm = r#"{"type": "proportion", "n": 100, "sum": 10}"#;
    let misspelt = stats(&format!(
        r#"{{"alpa": 0.1, "control": {arm}, "treatment": {arm}}}"#
    ));
    desk.refuses("did you mean 'alpha'", &["analyze", "--stats", &misspelt]);
    let mean = r#"{"type": "mean", "n": 100, "sum": 10, "sum_squares": 12}"#;
    let mixed = stats(&format!(r#"{{"control": {arm}, "treatment": {mean}}}"#));
    desk.refuses("types differ", &["analyze", "--stats", &mixed]);
}
