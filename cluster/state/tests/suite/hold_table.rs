//! The manual's table of holds and movers is the gate's. `UPDATE_GOLDEN=1` rewrites it.

use std::fmt::Write as _;

use featureops_state::traffic::{Answer, Hold, Mover, answer};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/holds.md");
const START: &str =
    "<!-- Generated from cluster/state/src/traffic/table.rs by the test hold_table. -->\n";
const END: &str = "<!-- End of the generated part. -->\n";

const fn hold_title(hold: Hold) -> &'static str {
    match hold {
        Hold::Archived => "Archived",
        Hold::KillSwitch => "Kill switch",
        Hold::Rollback => "Undone rollout",
        Hold::Reduction => "Reduction",
        Hold::StepBack => "Step back",
        Hold::Pause => "Pause",
        Hold::Blindness => "No data",
        Hold::LeftPause => "Remaining pause",
        Hold::Proposal => "Proposal",
        Hold::Restore => "Restore",
        Hold::Freeze => "Freeze",
        Hold::Off => "Off",
        Hold::Prerequisite => "Prerequisite",
        Hold::Dependent => "Held dependent",
    }
}

const fn mover_title(mover: Mover) -> &'static str {
    match mover {
        Mover::Stage => "Stage",
        Mover::Ramp => "Timed ramp",
        Mover::Schedule => "Schedule",
        Mover::End => "End",
        Mover::Step => "Step",
        Mover::Allocation => "New split",
        Mover::Ship => "Ship",
        Mover::Round => "Round",
        Mover::Agent => "Agent",
    }
}

fn table() -> String {
    let movers = Mover::ALL.map(mover_title).join(" | ");
    let rule = "---|".repeat(Mover::ALL.len() + 1);
    let mut text = format!("\n| Hold | {movers} |\n|{rule}\n");

    let mut reasons: Vec<&str> = Vec::new();
    for hold in Hold::ALL {
        let cells = Mover::ALL.map(|mover| match answer(hold, mover) {
            Answer::Blocks => "stops".to_owned(),
            Answer::Allows(reason) => {
                if !reasons.contains(&reason) {
                    reasons.push(reason);
                }
                let index = reasons.iter().position(|known| *known == reason).unwrap();
                format!("exception {}", index + 1)
            }
        });
        writeln!(text, "| {} | {} |", hold_title(hold), cells.join(" | ")).unwrap();
    }

    text.push('\n');
    for (index, reason) in reasons.iter().enumerate() {
        writeln!(text, "{}. {reason}", index + 1).unwrap();
    }
    text.push('\n');
    text
}

#[test]
fn the_manual_shows_the_table_that_the_gate_uses() {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let (before, rest) = page.split_once(START).unwrap();
    let (shown, after) = rest.split_once(END).unwrap();
    let table = table();

    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(PAGE, [before, START, &table, END, after].concat()).unwrap();
    } else {
        assert_eq!(shown, table, "UPDATE_GOLDEN=1 rewrites the table");
    }
}

#[test]
fn the_manual_explains_every_hold_and_mover() {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let (explanations, _) = page.split_once(START).unwrap();
    let holds = Hold::ALL.map(hold_title);
    for title in holds.into_iter().chain(Mover::ALL.map(mover_title)) {
        assert!(explanations.contains(&format!("\n| {title} |")), "{title}");
    }
}
