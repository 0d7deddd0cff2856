//! Input is used or named: every command is tried in other environments, with each name misspelt, and with each option.
//!
//! The commands and options come from the command line's own tree. `calls.txt` has a working call of each command.

mod cases;
mod environments;
mod names;
mod options;
mod script;
mod world;

use std::collections::VecDeque;

use script::{COMMANDS, Call, Command, SCRIPT, fits};

type Chosen = (&'static Command, &'static Call);

/// The default run tries one in this many commands.
const SAMPLED: u64 = 8;

/// The commands to try. `INPUTS_COMMANDS` selects them by how they begin, with commas between, and `all` selects all.
fn chosen() -> VecDeque<Chosen> {
    let seed = super::generated::seeds(1).start;
    let selection = std::env::var("INPUTS_COMMANDS").ok();
    let is_chosen = |at: u64, command: &Command| match selection.as_deref() {
        Some("all") => true,
        Some(starts) => starts
            .split(',')
            .any(|start| command.path.starts_with(start)),
        None => at % SAMPLED == seed % SAMPLED,
    };

    let numbered = (0..).zip(COMMANDS.iter());
    let mut chosen: Vec<Chosen> = numbered
        .filter(|(at, command)| is_chosen(*at, command))
        .filter_map(|(_, command)| Some((command, SCRIPT.call(command)?)))
        .collect();
    chosen.sort_by(|(_, one), (_, other)| one.situation.cmp(&other.situation));
    chosen.into()
}

/// Counts the cases of one check, and keeps its failures until the end.
struct Tally {
    check: &'static str,
    tried: usize,
    exempt: usize,
    failures: Vec<String>,
}

impl Tally {
    const fn new(check: &'static str) -> Self {
        Self {
            check,
            tried: 0,
            exempt: 0,
            failures: Vec::new(),
        }
    }

    /// Whether to try a case.
    fn admits(&mut self, case: &str) -> bool {
        let is_exempt = SCRIPT.exempts(self.check, case);
        self.exempt += usize::from(is_exempt);
        self.tried += usize::from(!is_exempt);
        !is_exempt
    }

    fn fail(&mut self, case: &str, why: &str) {
        let start: Vec<&str> = why.lines().take(4).collect();
        self.failures
            .push(format!("{case}: {:.400}", start.join(" / ")));
    }

    fn finish(self) {
        println!(
            "{}: {} tried, {} exempt",
            self.check, self.tried, self.exempt
        );
        assert!(
            self.failures.is_empty(),
            "INPUTS_COMMANDS='COMMAND' repeats one of these:\n{}",
            self.failures.join("\n")
        );
    }
}

/// The commands without a call, and the options without a value.
fn uncovered(commands: &[Command]) -> Vec<String> {
    let mut missing = Vec::new();
    for command in commands {
        let Some(call) = SCRIPT.call(command) else {
            let is_exempt = SCRIPT.exempts("commands", &command.path);
            missing.extend((!is_exempt).then(|| command.path.clone()));
            continue;
        };
        for (option, value) in &command.options {
            let case = format!("{} {option}", command.path);
            if options::pair(call, option, value).is_none() && !SCRIPT.exempts("options", &case) {
                missing.push(format!("{case} {value}"));
            }
        }
    }
    missing
}

#[test]
fn every_command_and_option_is_covered() {
    assert_eq!(
        uncovered(&COMMANDS),
        [""; 0],
        "add a call, a value or an exemption with its reason to inputs/calls.txt"
    );

    let paths = || COMMANDS.iter().map(|command| command.path.clone());
    let options = COMMANDS.iter().flat_map(|command| {
        let options = command.options.iter();
        options.map(|(option, _)| format!("{} {option}", command.path))
    });
    let cases: Vec<String> = paths().chain(options).collect();
    for check in ["commands", "environments", "options"] {
        for entry in SCRIPT.exemptions(check) {
            assert!(
                cases.iter().any(|case| fits(entry, case)),
                "'{entry}' exempts nothing"
            );
        }
    }

    let called = COMMANDS.iter().filter_map(|command| SCRIPT.call(command));
    println!(
        "commands: {} of {} have a call",
        called.count(),
        paths().count()
    );
}

#[test]
fn a_new_command_or_option_is_noticed() {
    let reference = "## featureops flag\n\
        ### featureops flag rename\n\
        ### featureops flag on\n\
        - `--shade SHADE` A new option\n";
    assert_eq!(
        uncovered(&script::commands_in(reference)),
        ["flag rename", "flag on --shade SHADE"]
    );
}
