//! Reads the tree of commands, and `calls.txt`, which says how to call each of them.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use featureops_simulation::story::Story;

pub static SCRIPT: LazyLock<Script> = LazyLock::new(Script::read);
pub static COMMANDS: LazyLock<Vec<Command>> =
    LazyLock::new(|| commands_in(&Story::play(1, |story| story.operator().run("reference"))));

#[derive(Debug)]
pub struct Command {
    /// Such as `flag on`.
    pub path: String,
    /// Each option, and the name of its value, which is empty for a switch.
    pub options: Vec<(String, String)>,
}

impl Command {
    pub fn has_dry_run(&self) -> bool {
        self.options.iter().any(|(name, _)| name == "--dry-run")
    }
}

/// The commands that have no subcommands, from the reference that the command line generates.
pub fn commands_in(reference: &str) -> Vec<Command> {
    let option = |line: &str| {
        let (usage, _) = line.strip_prefix("- `--")?.split_once('`')?;
        let (name, value) = usage.split_once(' ').unwrap_or((usage, ""));
        let name = name.split('[').next()?;
        Some((format!("--{name}"), value.to_owned()))
    };
    let command = |section: &str| Command {
        path: section.lines().next().unwrap().to_owned(),
        options: section.lines().filter_map(option).collect(),
    };

    let sections: Vec<&str> = reference.split("# featureops ").skip(1).collect();
    let is_group = |path: &str| {
        let start = format!("{path} ");
        sections.iter().any(|section| section.starts_with(&start))
    };
    let all = sections.iter().map(|section| command(section));
    all.filter(|command| !is_group(&command.path)).collect()
}

/// A working call of a command.
#[derive(Debug)]
pub struct Call {
    pub line: String,
    /// What must happen on the node first. Empty for the usual node.
    pub situation: String,
    /// By option, where the usual value or call does not fit.
    pub special: BTreeMap<String, Special>,
}

#[derive(Debug)]
pub struct Special {
    pub written: String,
    /// The call to add the option to.
    pub base: String,
    pub situation: String,
}

/// Takes `[NAME] ` from the start of a call.
fn split_situation(line: &str) -> (Option<&str>, &str) {
    match line
        .strip_prefix('[')
        .and_then(|rest| rest.split_once("] "))
    {
        Some((situation, call)) => (Some(situation), call),
        None => (None, line),
    }
}

#[derive(Debug, Default)]
pub struct Script {
    /// The lines of each section, without comments.
    sections: BTreeMap<String, Vec<String>>,
    calls: Vec<Call>,
}

impl Script {
    fn read() -> Self {
        let folder = std::env::var("CARGO_MANIFEST_DIR")
            .unwrap_or_else(|_| env!("CARGO_MANIFEST_DIR").to_owned());
        let path = format!("{folder}/tests/suite/stories/inputs/calls.txt");
        let text = std::fs::read_to_string(path).unwrap();

        let mut script = Self::default();
        let mut section = String::new();
        for line in text
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
            if let Some(name) = line.strip_prefix("== ") {
                name.clone_into(&mut section);
            } else if section == "calls" {
                script.add_call(line);
            } else {
                let lines = script.sections.entry(section.clone()).or_default();
                lines.push(line.to_owned());
            }
        }
        script
    }

    fn add_call(&mut self, line: &str) {
        let Some(special) = line.strip_prefix("  ") else {
            let (situation, line) = split_situation(line);
            return self.calls.push(Call {
                line: line.to_owned(),
                situation: situation.unwrap_or_default().to_owned(),
                special: BTreeMap::new(),
            });
        };

        let call = self.calls.last_mut().unwrap();
        let (options, base) = special
            .split_once(" <- ")
            .unwrap_or((special, call.line.as_str()));
        let (situation, base) = split_situation(base);
        for written in options.split(" ; ") {
            let name = written.split([' ', '=']).next().unwrap().to_owned();
            let special = Special {
                written: written.to_owned(),
                base: base.to_owned(),
                situation: situation.unwrap_or(call.situation.as_str()).to_owned(),
            };
            call.special.insert(name, special);
        }
    }

    /// Applies a section's lines `OLD => NEW` to a text.
    pub fn rewritten(&self, section: &str, text: &str) -> String {
        let lines = self.section(section).iter();
        lines.fold(text.to_owned(), |text, line| {
            let (old, new) = line.split_once(" => ").unwrap();
            text.replace(old, new)
        })
    }

    /// The name and content of each table that is another file, written differently.
    pub fn copies(&self, originals: &[(&str, String)]) -> Vec<(&str, String)> {
        let copies = self.sections.keys().filter_map(|section| {
            let (name, original) = section.strip_prefix("copy ")?.split_once(" of ")?;
            let (_, text) = originals.iter().find(|(name, _)| *name == original)?;
            Some((name, self.rewritten(section, text)))
        });
        copies.collect()
    }

    pub fn section(&self, name: &str) -> &[String] {
        self.sections.get(name).map_or(&[], Vec::as_slice)
    }

    /// The name and content of each file.
    pub fn files(&self) -> impl Iterator<Item = (&str, String)> {
        self.sections.iter().filter_map(|(name, lines)| {
            Some((name.strip_prefix("file ")?, lines.join("\n") + "\n"))
        })
    }

    pub fn call(&self, command: &Command) -> Option<&Call> {
        let start = format!("{} ", command.path);
        let mut calls = self.calls.iter();
        calls.find(|call| call.line == command.path || call.line.starts_with(&start))
    }

    /// The usual value of an option: by its name, or else by the name of its value, or else its last choice.
    pub fn value<'a>(&'a self, option: &str, value_name: &'a str) -> Option<&'a str> {
        let listed = |key: &str| {
            let mut entries = self.section("values").iter();
            entries.find_map(|line| {
                let (keys, value) = line.split_once(" = ")?;
                keys.split(' ').any(|name| name == key).then_some(value)
            })
        };
        let last_choice = value_name.rsplit_once('|').map(|(_, last)| last);
        listed(option)
            .or_else(|| listed(value_name))
            .or(last_choice)
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        let lines = self.section("names").iter();
        lines.flat_map(|line| line.split(' '))
    }

    /// What one of the checks leaves out. A `*` stands for any text.
    pub fn exemptions(&self, check: &str) -> impl Iterator<Item = &str> {
        let lines = self.section(&format!("exempt {check}")).iter();
        lines.flat_map(|line| line.split(" ; "))
    }

    pub fn exempts(&self, check: &str, case: &str) -> bool {
        self.exemptions(check).any(|entry| fits(entry, case))
    }
}

pub fn fits(entry: &str, case: &str) -> bool {
    match entry.split_once('*') {
        Some((start, end)) => case.starts_with(start) && case.ends_with(end),
        None => entry == case,
    }
}
