//! The analysis of files that come from everywhere: other ends of lines, separators, pipes, too little and too much of everything.

use std::fmt::Write as _;
use std::io::Write as _;
use std::process::{Command, Stdio};

use featureops_tests::binary;
use serde_json::Value;

use crate::analysis::{Desk, close, shop, shop_with};

const METRICS: [&str; 6] = [
    "--metric",
    "paid=paid:proportion",
    "--metric",
    "spend=spend:mean",
    "--metric",
    "each=spend:ratio/views",
];

#[test]
fn a_file_says_the_same_however_it_was_written() {
    let desk = Desk::new();
    let plain = shop();
    let first = desk.json(&shop_with(&desk.file("plain.csv", &plain), &METRICS));
    let quoted = plain
        .lines()
        .map(|line| format!("\"{}\"", line.replace(',', "\",\"")))
        .collect::<Vec<_>>();

    for (name, text) in [
        ("windows.csv", plain.replace('\n', "\r\n")),
        ("old.csv", plain.replace('\n', "\r")),
        ("marked.csv", format!("\u{feff}{plain}")),
        ("tabs.tsv", plain.replace(',', "\t")),
        ("quoted.csv", quoted.join("\n")),
        ("blanks.csv", format!("\n\n{}", plain.replace('\n', "\n\n"))),
    ] {
        let mut report = desk.json(&shop_with(&desk.file(name, &text), &METRICS));

        // What else there is to say of a file without a last line's end.
        report["hygiene"] = first["hygiene"].clone();
        assert_eq!(report, first, "{name}");
    }

    let comma = plain.replace(',', ";").replace('.', ",");
    let comma = desk.file("comma.csv", &comma);
    assert_eq!(desk.json(&shop_with(&comma, &METRICS)), first);
    assert_eq!(
        desk.json(&shop_with(
            &comma,
            &[&METRICS[..], &["--decimal-comma"]].concat()
        )),
        first
    );

    assert_eq!(through_a_pipe(&plain), first);
}

/// The report on a table that `analyze` reads from standard input.
fn through_a_pipe(table: &str) -> Value {
    let mut child = Command::new(binary::featureops())
        .args(shop_with("-", &[&METRICS[..], &["-o", "json"]].concat()))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();

    child
        .stdin
        .take()
        .unwrap()
        .write_all(table.as_bytes())
        .unwrap();

    serde_json::from_slice(&child.wait_with_output().unwrap().stdout).unwrap()
}

#[test]
fn repeated_users_block_a_pipe_as_they_block_a_file() {
    let desk = Desk::new();
    let plain = shop();
    let (_, rows) = plain.split_once('\n').unwrap();
    let repeated = format!("{plain}{}", rows.repeat(3));

    let report = through_a_pipe(&repeated);
    let file = desk.file("repeated.csv", &repeated);

    assert_eq!(report["decisions"][0]["decision"], "blocked");
    assert_eq!(report, desk.json(&shop_with(&file, &METRICS)));
}

#[test]
fn what_is_no_such_file_is_told_what_it_is() {
    let desk = Desk::new();
    let refuses = |word: &str, content: &[u8]| {
        let path = desk.folder.path().join("file");
        std::fs::write(&path, content).unwrap();
        desk.refuses(word, &shop_with(path.to_str().unwrap(), &METRICS));
    };

    refuses("cut off", &[0x1f, 0x8b, 8, 0]);
    refuses("cut off", &[0x28, 0xb5, 0x2f, 0xfd, 0]);
    refuses("its columns are arm", b"\xff\xfea\0r\0m\0");
    refuses("xlsx", b"PK\x03\x04");
    desk.refuses(
        "--stats",
        &shop_with(&desk.file("sums.json", "{\"control\": 1}"), &METRICS),
    );

    refuses("is empty", b"\n\r\n\n");
    refuses("a header and no rows", b"arm,paid,spend,views\n");
    refuses(
        "two columns named 'paid'",
        b"arm,paid,paid,spend,views\na,1,1,1,1\n",
    );

    refuses(
        "line 3: has 3 fields, the header 4",
        b"arm,paid,spend,views\na,1,1,1\nb,1,1\na,1,1,1\n",
    );

    refuses(
        "'12 00' is not a number",
        b"arm,paid,spend,views\na,1,12 00,1\nb,1,1,1\n",
    );

    let empty = Desk::new();
    let folder = empty.folder.path().to_str().unwrap();
    desk.refuses("is a folder", &shop_with(folder, &METRICS));
}

#[test]
fn ten_thousand_segments_take_a_word_and_then_work() {
    let desk = Desk::new();
    let mut text = String::from("arm,paid,place\n");
    for unit in 0..40_000 {
        writeln!(
            text,
            "{},{},p{}",
            ["a", "b"][unit % 2],
            u8::from(unit % 3 == 0),
            unit / 4
        )
        .unwrap();
    }

    let file = desk.file("places.csv", &text);
    let asked = ["--metric", "paid=paid:proportion", "--segment", "place"];
    desk.refuses("raise --max-segments", &shop_with(&file, &asked));
    let ended = desk.run(&shop_with(
        &file,
        &[&asked[..], &["--max-segments", "10000"]].concat(),
    ));

    let said = String::from_utf8(ended.stdout).unwrap();
    assert!(said.contains("9,960 more; -o json has them all"), "{said}");
    assert!(said.lines().count() < 80, "{said}");
}

#[test]
fn covariates_share_what_they_explain() {
    let desk = Desk::new();
    let mut text = String::from("arm,spend,before,age\n");
    for unit in 0..2_000_u32 {
        let before = unit * 7 % 100;
        let age = unit * 13 % 50;
        let spend = f64::from(before) * 0.5 + f64::from(age) + f64::from(unit * 31 % 10) / 10.0;

        // Somebody new has no past.
        let before = if unit % 50 == 0 {
            String::new()
        } else {
            before.to_string()
        };

        writeln!(
            text,
            "{},{spend},{before},{age}",
            ["a", "b"][(unit / 5) as usize % 2]
        )
        .unwrap();
    }

    let file = desk.file("covariates.csv", &text);
    let error = |more: &[&str]| {
        let report = desk.json(&shop_with(
            &file,
            &[&["--metric", "spend=spend:mean"], more].concat(),
        ));

        assert_eq!(report["metrics"][0]["control"]["n"], 1_000.0);
        report["metrics"][0]["absolute"]["se"].as_f64().unwrap()
    };

    let none = error(&[]);
    let one = error(&["--covariate", "age"]);
    let both = error(&["--covariate", "age", "--covariate", "before"]);
    assert!(one < 0.8 * none && both < 0.6 * one, "{none} {one} {both}");
}

#[test]
fn tiny_samples_have_a_method_that_holds() {
    let desk = Desk::new();
    let mut text = String::from("arm,won,share\n");
    for unit in 0..40 {
        let treated = unit % 2 == 1;
        let won = treated && unit % 20 != 1;
        writeln!(
            text,
            "{},{},{}",
            if treated { "b" } else { "a" },
            u8::from(won),
            if won { 90 } else { 5 }
        )
        .unwrap();
    }

    let file = desk.file("tiny.csv", &text);
    let metrics = [
        "--metric",
        "won=won:proportion",
        "--metric",
        "share=share:mean",
        "--method",
        "exact",
    ];

    desk.refuses("--range share=0,100", &shop_with(&file, &metrics));
    desk.refuses(
        "is outside --range",
        &shop_with(&file, &[&metrics[..], &["--range", "share=0,50"]].concat()),
    );

    let report = desk.json(&shop_with(
        &file,
        &[&metrics[..], &["--range", "share=0,100"]].concat(),
    ));

    // Nobody won in control: no relative lift, and a difference all the same.
    assert_eq!(
        report["metrics"][0]["relative"]["error"],
        "BASELINE_VARIATION_ZERO"
    );

    close(&report["metrics"][0]["absolute"]["estimate"], 0.9, 1e-9);
    for metric in report["metrics"].as_array().unwrap() {
        assert!(
            metric["absolute"]["ci"][0].as_f64().unwrap() > 0.0,
            "{metric}"
        );

        assert!(
            metric["absolute"]["p_value"].as_f64().unwrap() < 0.05,
            "{metric}"
        );
    }

    assert_eq!(report["decisions"][0]["decision"], "ship");
}

#[test]
fn pictures_are_written_where_they_are_asked_for() {
    let desk = Desk::new();
    let file = desk.file("shop.csv", &shop());
    let ended = desk.run(&shop_with(
        &file,
        &[&METRICS[..], &["--plot", "pictures/new"]].concat(),
    ));

    assert!(ended.status.success());
    assert!(String::from_utf8_lossy(&ended.stderr).contains("wrote pictures/new/forest.svg"));
    for name in ["forest.svg", "posterior.svg"] {
        let picture =
            std::fs::read_to_string(desk.folder.path().join("pictures/new").join(name)).unwrap();
        assert!(picture.starts_with("<svg ") && picture.ends_with("</svg>\n"));
        assert!(
            ["spend", "paid", "each"]
                .iter()
                .all(|metric| picture.contains(metric))
        );

        assert!(
            !picture.contains("NaN") && !picture.contains("inf") && !picture.contains("<script"),
            "{picture}"
        );
    }
}
