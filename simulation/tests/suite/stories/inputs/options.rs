//! An option that is added to a working call changes the output or the effect, or is named.

use std::collections::BTreeMap;

use super::script::{Call, Command, SCRIPT, Special};
use super::world::World;
use super::{Tally, chosen};

pub const HOME: [&str; 1] = ["production"];

/// A line with options before a `--`, if it has one.
pub fn with(line: &str, options: &str) -> String {
    match line.split_once(" -- ") {
        Some((before, after)) => format!("{before} {options} -- {after}"),
        None => format!("{line} {options}"),
    }
}

/// A line that changes nothing, if the command has a dry run.
pub fn rehearsed(command: &Command, line: &str) -> String {
    if command.has_dry_run() && !line.contains(" --dry-run") {
        with(line, "--dry-run")
    } else {
        line.to_owned()
    }
}

/// A working call, and the same call with the option added, or taken out if it has it. `None` if no value is known.
pub fn pair(call: &Call, option: &str, value_name: &str) -> Option<(String, String)> {
    let (base, changed) = written_pair(call, option, value_name)?;
    let adapted = |line: &str| SCRIPT.rewritten(&format!("files for {option}"), line);
    Some((adapted(&base), adapted(&changed)))
}

fn written_pair(call: &Call, option: &str, value_name: &str) -> Option<(String, String)> {
    if let Some(Special { written, base, .. }) = call.special.get(option) {
        return Some((base.clone(), with(base, written)));
    }

    let words = shlex::split(&call.line).unwrap();
    let mut outer = words.iter().take_while(|word| *word != "--");
    let changed = match outer.position(|word| word == option) {
        Some(at) => {
            let mut fewer = words.clone();
            fewer.drain(at..=at + usize::from(!value_name.is_empty()));
            shlex::try_join(fewer.iter().map(String::as_str)).unwrap()
        }
        None if value_name.is_empty() => with(&call.line, option),
        None => {
            let value = SCRIPT.value(option, value_name)?;
            with(&call.line, &format!("{option} {value}"))
        }
    };
    Some((call.line.clone(), changed))
}

/// How a text differs from two others of the same call, beyond the lines in which those differ from each other.
pub fn difference(text: &str, first: &str, second: &str) -> Option<String> {
    let is_stable = |line: &&str| second.lines().any(|other| other == *line);
    let is_missing = |line: &&str| text.lines().all(|other| other != *line);
    if let Some(line) = first.lines().filter(is_stable).find(is_missing) {
        return Some(format!("it lacks '{line}'"));
    }
    let count = text.lines().count();
    (count != first.lines().count() && count != second.lines().count())
        .then(|| format!("it has {count} lines: {text}"))
}

/// What a line prints on a new node, and what the observers see after it.
fn effect(situation: &str, line: &str) -> String {
    let text: String = World::play_in(&HOME, situation, |world| {
        let observers = SCRIPT.section("observers").iter().map(String::as_str);
        let lines = [line].into_iter().chain(observers);
        lines.map(|line| world.text(&world.attempt(line))).collect()
    });

    // These depend on the order in which a node's tasks have run.
    let marks = SCRIPT.section("unstable");
    let is_stable = |line: &&str| marks.iter().all(|mark| !line.contains(mark));
    Vec::from_iter(text.lines().filter(is_stable)).join("\n")
}

struct Trial<'a> {
    world: &'a World<'a>,
    command: &'a Command,
    /// By working call: its latest output.
    outputs: BTreeMap<String, String>,
    /// By working call: its effect on two nodes.
    effects: BTreeMap<String, [String; 2]>,
}

impl<'a> Trial<'a> {
    const fn new(world: &'a World<'a>, command: &'a Command) -> Self {
        Self {
            world,
            command,
            outputs: BTreeMap::new(),
            effects: BTreeMap::new(),
        }
    }

    /// The working call runs before and after the other one, so that passing time makes no difference.
    fn in_output(&mut self, base: &str, changed: &str) -> Result<Option<String>, String> {
        let world = self.world;
        let run_base = || {
            let output = world.attempt(base);
            match output.exit_code {
                0 => Ok(world.text(&output)),
                _ => Err(format!("'{base}' does not work: {}", output.stderr)),
            }
        };
        let before = match self.outputs.remove(base).map_or_else(run_base, Ok) {
            Ok(before) => before,
            // An option such as --skip-malformed is what makes its call work.
            Err(why) if world.attempt(changed).exit_code == 0 => {
                return Ok(Some(format!("without it, {why}")));
            }
            Err(why) => return Err(why),
        };

        // A value that the parser rejects never reaches the command.
        let output = world.attempt(changed);
        if output.stderr.starts_with("error: invalid value") {
            return Err(format!("it needs another value: {}", output.stderr));
        }

        // An option such as --apply may have used up what the call needs.
        let after = run_base().unwrap_or_else(|_| before.clone());
        let found = difference(&world.text(&output), &before, &after);
        self.outputs.insert(base.to_owned(), after);
        Ok(found)
    }

    /// The difference that the option makes.
    fn check(&mut self, base: &str, changed: &str) -> Result<String, String> {
        let command = self.command;

        // A map's entries come in any order, which in JSON would also move the commas.
        for format in ["", "-o yaml "] {
            let line = |line: &str| format!("{format}{}", rehearsed(command, line));
            if let Some(found) = self.in_output(&line(base), &line(changed))? {
                return Ok(found);
            }
        }

        // A dry run does not show everything, such as the reason in a flag's history.
        if command.has_dry_run() {
            let world = self.world;
            let effect = |line: &str| effect(&world.situation, line);
            let usual = self.effects.entry(base.to_owned());
            let [first, second] = usual.or_insert_with(|| [effect(base), effect(base)]);
            if let Some(found) = difference(&effect(changed), first, second) {
                return Ok(format!("in its effect, {found}"));
            }
        }
        Err(format!("it changes nothing, and is not named: {changed}"))
    }

    /// A dry run says that it is one, and leaves no record.
    fn check_dry_run(&self, line: &str) -> Result<(), String> {
        let last_record = || self.world.attempt("audit list --by admin --limit 1").stdout;
        let before = last_record();
        let text = self
            .world
            .text(&self.world.attempt(&with(line, "--dry-run")));
        if last_record() != before {
            return Err("it has written".to_owned());
        }
        match text.matches("dry run: ").count() {
            1 => Ok(()),
            count => Err(format!(
                "it says {count} times that it is a dry run: {text}"
            )),
        }
    }
}

#[test]
fn every_option_is_used_or_named() {
    let mut tally = Tally::new("options");
    World::play_all(&HOME, chosen(), |world, (command, call), is_fresh| {
        let output = world.attempt(&rehearsed(command, &call.line));
        if output.exit_code != 0 {
            if is_fresh {
                tally.fail(&call.line, &format!("it does not work: {}", output.stderr));
            }
            return false;
        }

        let mut trial = Trial::new(world, command);
        for (option, value) in &command.options {
            let case = format!("{} {option}", command.path);
            let checked = match pair(call, option, value) {
                _ if !tally.admits(&case) => Ok(()),
                _ if option == "--dry-run" => trial.check_dry_run(&call.line),
                Some((base, changed)) => {
                    let special = call.special.get(option);
                    let found = match special.filter(|special| special.situation != call.situation)
                    {
                        Some(special) => World::play_in(&HOME, &special.situation, |world| {
                            Trial::new(world, command).check(&base, &changed)
                        }),
                        None => trial.check(&base, &changed),
                    };
                    found.map(|found| {
                        println!("{case}: {:.160}", found.lines().next().unwrap_or_default());
                    })
                }
                None => Err("it has no value".to_owned()),
            };
            if let Err(why) = checked {
                tally.fail(&case, &why);
            }
        }
        true
    });
    tally.finish();
}

#[test]
fn an_option_without_an_effect_is_noticed() {
    let command = Command {
        path: "flag on".to_owned(),
        options: vec![("--dry-run".to_owned(), String::new())],
    };
    World::play(&HOME, |world| {
        let mut trial = Trial::new(world, &command);
        let base = "flag on checkout";
        let unread = trial.check(base, &with(base, &SCRIPT.section("without an effect")[0]));
        assert!(unread.is_err(), "{unread:?}");
        trial.check(base, &with(base, "--share 30%")).unwrap();
    });
}
