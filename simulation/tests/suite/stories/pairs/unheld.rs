//! A hold only delays. Once it has ended, users get what they would have got without it.

use featureops_proto::timestamp;
use featureops_simulation::story::{HOUR, MINUTE, Person, SECOND, Story};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::stories::{generated, users_in_country_with, users_with};

const USERS: usize = 60;
const FRANCE: &str = r#" --for 'country = "FR"'"#;
const GERMANY: &str = r#" --for 'country = "DE"'"#;
const COUNTRIES: [&str; 4] = ["FR", "DE", "ES", "US"];
/// Every start is due by then. So is every end that the hold covers.
const HELD_MINUTES: u32 = 24;

/// The commands that begin and end a hold of the flag `f`.
type Hold = [&'static str; 2];
const HOLDS: [Hold; 2] = [
    ["freeze add --for 30d --reason Sale", "freeze remove 1"],
    ["trip f --reason Errors", "resume f --reason Fixed"],
];

#[derive(Debug)]
struct Plan {
    /// The commands before the hold.
    setup: Vec<String>,
    /// A person's command when all starts are due.
    edit: Option<&'static str>,
}

/// One timed change that has begun, and up to four that are to come. No launch both starts and ends in the hold, since it would fail.
fn draw(rng: &mut StdRng) -> Plan {
    let change = |rng: &mut StdRng| {
        let verbs = [
            "on f",
            "on f --share 20%",
            "on f --share 70%",
            "off f",
            "off f",
        ];
        let verb = *verbs.choose(rng).unwrap();
        let audience = *["", FRANCE, GERMANY].choose(rng).unwrap();
        format!("flag {verb}{audience}")
    };

    let mut setup = vec![
        "flag on f --share 40%".to_owned(),
        format!(
            "{} --until +{}m",
            change(rng),
            4 * rng.random_range(0..5) + 2
        ),
    ];
    for step in 1..=rng.random_range(2..=4_u32) {
        let line = format!("{} --at +{}m", change(rng), 4 * step);
        let end = match rng.random_range(0..4) {
            0 => format!(" --until +{}h", 3 + step),
            1 if line.starts_with("flag off") => format!(" --until +{}m", 4 * step + 5),
            _ => String::new(),
        };
        setup.push(line + &end);
    }

    let edit = r#"flag off f --for 'country = "ES"'"#;
    Plan {
        setup,
        edit: rng.random_bool(0.4).then_some(edit),
    }
}

fn pass_minutes(story: &Story, minutes: u32) {
    for _ in 0..minutes {
        story.jump(MINUTE - SECOND);
        story.wait(SECOND);
    }
}

/// The users of each country who have the flag, before the late ends and after them.
fn play(plan: &Plan, hold: Option<Hold>) -> [[usize; 4]; 2] {
    Story::play(1, |story| {
        let operator = story.operator().confirming();
        let served =
            || COUNTRIES.map(|country| users_in_country_with(&operator, country, "f", USERS));
        operator.run("flag create f");
        // A change that would do nothing is refused, with and without the hold.
        for line in &plan.setup {
            operator.attempt(line);
        }

        if let Some([begin, _]) = hold {
            operator.run(begin);
        }
        pass_minutes(story, HELD_MINUTES);
        if let Some(line) = plan.edit {
            operator.run(line);
        }
        if let Some([_, end]) = hold {
            operator.run(end);
        }

        // Late steps keep their distance.
        pass_minutes(story, 2 * HELD_MINUTES);
        let caught_up = served();
        story.skip(8 * HOUR);
        pass_minutes(story, 2);
        [caught_up, served()]
    })
}

#[test]
fn schedules_leave_a_flag_as_they_would_without_a_hold() {
    for seed in generated::seeds(featureops_testkit::count(12, 300)) {
        let mut rng = StdRng::seed_from_u64(seed);
        let plan = draw(&mut rng);
        let hold = *HOLDS.choose(&mut rng).unwrap();
        assert_eq!(
            play(&plan, Some(hold)),
            play(&plan, None),
            "FEATUREOPS_SEED={seed} FEATUREOPS_STORIES=1: {hold:?} in {COUNTRIES:?}, {plan:#?}"
        );
    }
}

/// A ramp for France that gains 5 points in an hour.
fn ramp(story: &Story) -> String {
    let start_ms = story.now_ms() / 1_000 * 1_000;
    let [start, end] = [start_ms, start_ms + 20 * 3_600_000].map(timestamp);
    format!(r#"ramp on from 0% at "{start}" to 100% at "{end}" else off"#)
}

/// The commands that take the ramp away, and that bring it back. An end needs none.
fn doors(operator: &Person<'_>, ramp: &str) -> [(String, Option<String>); 6] {
    let set = |audience: &str| format!("flag set f --update --rule '{audience} -> {ramp}'");
    let other_rule = r#"flag set f --update --rule 'plan = "staff" -> on'"#;
    let version = operator.json("flag get f")["flagVersion"].to_string();
    let revert = format!("flag revert f --to {}", version.trim_matches('"'));
    let widened = format!(r#"{other_rule} --rule 'country in ["FR", "BE"] -> {ramp}'"#);

    [
        (format!("flag off f{FRANCE} --until +1h"), None),
        (format!("flag on f{FRANCE} --share 2% --until +1h"), None),
        (
            format!("flag off f{FRANCE}"),
            Some(format!("flag on f --restore{FRANCE}")),
        ),
        (other_rule.to_owned(), Some(set(r#"country = "FR""#))),
        (other_rule.to_owned(), Some(revert)),
        (
            "flag set f --update --description Held".to_owned(),
            Some(widened),
        ),
    ]
}

#[test]
fn a_ramp_that_leaves_the_rules_and_comes_back_gains_nothing_from_a_hold() {
    const CROWD: usize = 200;
    for door in 0..6 {
        for leaves_first in [false, true] {
            let [begin, end] = HOLDS[(door + usize::from(leaves_first)) % 2];
            Story::play(1, |story| {
                let operator = story.operator().confirming();
                let ramp = ramp(story);
                operator.run("flag create f");
                operator.run(&format!(
                    r#"flag set f --update --rule 'country = "FR" -> {ramp}'"#
                ));
                story.skip(2 * HOUR);
                let before = users_with(&operator, "f", CROWD);

                let (leave, back) = doors(&operator, &ramp)[door].clone();
                let mut lines = [begin, leave.as_str()];
                if leaves_first {
                    lines.reverse();
                }
                for line in lines {
                    operator.run(line);
                }
                story.skip(10 * HOUR);
                operator.run(end);
                story.wait(10 * SECOND);
                if let Some(line) = &back {
                    operator.run(line);
                }

                let after = users_with(&operator, "f", CROWD);
                assert!(
                    after.abs_diff(before) <= 3,
                    "{lines:?}: from {before} to {after}"
                );
                story.skip(4 * HOUR);
                assert!(users_with(&operator, "f", CROWD) > after + 15, "{lines:?}");
            });
        }
    }
}
