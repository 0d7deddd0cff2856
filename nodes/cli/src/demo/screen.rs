//! The demo's output. Each scene says what the shop wanted, what featureops did, and what came of it.
//!
//! An experiment's traffic split is drawn as bars on a terminal, and as one line per day elsewhere.

use std::fmt::Write as _;
use std::io::IsTerminal as _;

use featureops_proto::v1::ExperimentStatus;
use featureops_terminal::session;
use featureops_text::format::count_text;

use super::shop::{regret, regret_of_equal_split};

const BAR: usize = 30;
/// Paragraphs are wrapped to this many characters.
const WIDTH: usize = 100;

pub struct Screen {
    live: bool,
    /// Lines that the next redraw replaces.
    drawn: usize,
    scenes: u32,
}

impl Screen {
    pub fn new(headless: bool) -> Self {
        Self {
            live: !headless && std::io::stdout().is_terminal(),
            drawn: 0,
            scenes: 0,
        }
    }

    pub fn say(&mut self, text: &str) {
        self.drawn = 0;
        put(&format!("{text}\n"));
    }

    /// Begins a scene with its title, and with what the shop wanted.
    pub fn scene(&mut self, title: &str, goal: &str) {
        self.scenes += 1;
        let title = format!("{}. {title}", self.scenes);
        self.say(&format!("\n{title}\n{}", "=".repeat(title.len())));
        self.paragraph(goal);
    }

    /// Continues a scene with a paragraph.
    pub fn tell(&mut self, text: &str) {
        self.say("");
        self.paragraph(text);
    }

    /// Prints indented lines, such as a small table.
    pub fn list(&mut self, lines: impl IntoIterator<Item = String>) {
        self.say("");
        for line in lines {
            self.say(&format!("  {line}"));
        }
    }

    /// Ends a scene with what came of it.
    pub fn result(&mut self, text: &str) {
        self.tell(&format!("Result: {text}"));
    }

    fn paragraph(&mut self, text: &str) {
        self.say(&wrapped(text));
    }

    /// Shows the experiment `hours` after its start.
    pub fn show(&mut self, status: &ExperimentStatus, hours: u32) {
        let day = hours.div_ceil(24);
        if self.live {
            let text = bars(status, day);
            let up = if self.drawn > 0 {
                format!("\x1b[{}A\x1b[J", self.drawn)
            } else {
                String::new()
            };
            self.drawn = text.lines().count();
            put(&format!("{up}{text}"));
        } else if hours == 24 * day {
            put(&line(status, day));
        }
    }
}

/// Breaks a paragraph into lines between its words.
fn wrapped(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < WIDTH => *line += &format!(" {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

fn bars(status: &ExperimentStatus, day: u32) -> String {
    let mut text =
        format!("  day {day:<4} share of new users               chance of best   users\n");
    for arm in &status.arms {
        let filled = arm.weight_basis_points as usize * BAR / 10_000;
        let bar: String = "█".repeat(filled) + &"·".repeat(BAR - filled);
        let best = arm.probability_best.map_or("-".to_owned(), |probability| {
            format!("{:.1}%", probability * 100.0)
        });
        let weight = f64::from(arm.weight_basis_points) / 100.0;
        let _ = writeln!(
            text,
            "  {:<8} {bar} {weight:5.1}%  {best:>7} {:>7}",
            arm.variant, arm.units
        );
    }

    let users: Vec<u64> = status.arms.iter().map(|arm| arm.units).collect();
    let ours = regret(&users);
    let equal = regret_of_equal_split(&users);
    let _ = writeln!(
        text,
        "  First-visit sales lost to testing: {ours:.0} (with an equal split: {equal:.0})"
    );

    text
}

fn line(status: &ExperimentStatus, day: u32) -> String {
    let weights: Vec<String> = status
        .arms
        .iter()
        .map(|arm| {
            format!(
                "{} {:2.0}%",
                arm.variant,
                f64::from(arm.weight_basis_points) / 100.0
            )
        })
        .collect();
    format!(
        "  day {day:>2} {:>7} users   {}\n",
        count_text(status.exposed_units),
        weights.join("   ")
    )
}

/// The demo continues when its output is closed, so that the exit code still reports the checks.
fn put(text: &str) {
    let _ = session::print(text);
}
