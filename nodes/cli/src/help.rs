//! The help: a first week's commands and each command's common options come first.

use clap::Command;

/// Headings and their commands. Any command not listed here appears under "Other".
const GROUPS: [(&str, &[&str]); 7] = [
    ("Get started", &["demo", "serve", "status", "ask", "mcp"]),
    (
        "Flags",
        &[
            "flag",
            "rollout",
            "segment",
            "environment",
            "schedule",
            "impact",
            "stale",
            "model",
        ],
    ),
    (
        "Experiments",
        &[
            "experiment",
            "design",
            "layer",
            "holdout",
            "campaign",
            "variation",
            "memory",
        ],
    ),
    (
        "Metrics and integrations",
        &[
            "metric",
            "event",
            "history",
            "exposure",
            "outcome",
            "replay",
            "telemetry",
            "connector",
            "webhook",
        ],
    ),
    (
        "Safety and approvals",
        &[
            "change",
            "guardrail",
            "incident",
            "trip",
            "resume",
            "alarm",
            "decision",
            "autonomy",
            "freeze",
        ],
    ),
    (
        "Offline analysis",
        &[
            "analyze", "srm", "uplift", "bandit", "detect", "rca", "localize",
        ],
    ),
    (
        "Administration",
        &[
            "doctor", "cluster", "relay", "token", "team", "audit", "backup", "restore", "upgrade",
            "budget", "clock", "unit",
        ],
    ),
];

/// The commands of a first week.
const FIRST: [(&str, &str); 12] = [
    ("serve", "Run a node, with its console"),
    ("status", "Show what runs and what waits for you"),
    ("flag create", "Create a flag, which is off"),
    (
        "flag on",
        "Turn it on: for everyone, --for an audience, or for a --share",
    ),
    ("flag off", "Turn it off"),
    ("flag list", "Show each flag's status in each environment"),
    ("flag explain", "Show what one user gets, and why"),
    (
        "rollout start",
        "Release it in stages, and roll it back if it does harm",
    ),
    ("experiment run", "Start an A/B test"),
    ("experiment status", "Read its result"),
    ("trip", "Kill switch: give everyone the safe variant"),
    ("change approve", "Approve another person's change"),
];

/// The common options of the commands that have many.
const COMMON: [(&str, &[&str]); 7] = [
    (
        "rollout start",
        &["for", "stages", "guardrail", "by-time", "dry-run"],
    ),
    (
        "flag set",
        &[
            "update",
            "type",
            "variant",
            "default",
            "safe",
            "rule",
            "description",
            "dry-run",
        ],
    ),
    (
        "experiment run",
        &["metric", "guardrail", "autopilot", "dry-run"],
    ),
    (
        "experiment create",
        &[
            "flag",
            "arm",
            "primary-metric",
            "guardrail",
            "policy",
            "dry-run",
        ],
    ),
    ("experiment query", &["metric", "by", "where"]),
    ("guardrail set", &["metric", "control", "dry-run"]),
    (
        "metric set",
        &["kind", "event", "where", "value", "window", "dry-run"],
    ),
];

/// Examples for the commands of a first month that do not define their own.
/// Each paragraph has a command's path, and then its examples.
const EXAMPLES: &str = include_str!("help/examples.txt");

fn examples() -> impl Iterator<Item = (&'static str, &'static str)> {
    EXAMPLES
        .trim_end()
        .split("\n\n")
        .filter_map(|paragraph| paragraph.split_once('\n'))
}

/// Changes the subcommand at a path such as `flag off`.
fn change_at(command: Command, path: &str, change: &dyn Fn(Command) -> Command) -> Command {
    if path.is_empty() {
        return change(command);
    }

    let (first, rest) = path.split_once(' ').unwrap_or((path, ""));
    command.mut_subcommands(|child| {
        if child.get_name() == first {
            change_at(child, rest, change)
        } else {
            child
        }
    })
}

/// Moves the options that are not `common` under a heading of their own.
fn common_first(command: Command, common: &[&str]) -> Command {
    command.mut_args(|arg| {
        let is_rare = arg.get_long().is_some_and(|long| !common.contains(&long))
            && arg.get_help_heading().is_none();
        if is_rare {
            arg.help_heading("More options")
        } else {
            arg
        }
    })
}

/// Adds the examples below each command's options.
pub fn with_examples(command: Command) -> Command {
    examples().fold(command, |command, (path, lines)| {
        change_at(command, path, &|command| {
            let earlier = command.get_after_help().map(|text| format!("{text}\n\n"));
            command.after_help(format!("{}Examples:\n{lines}", earlier.unwrap_or_default()))
        })
    })
}

/// Replaces the flat list of subcommands, which clap cannot divide under headings. `help all` describes every command.
pub fn grouped(mut command: Command) -> Command {
    for (path, common) in COMMON {
        command = change_at(command, path, &|command| common_first(command, common));
    }
    let header = *command.get_styles().get_header();
    let literal = *command.get_styles().get_literal();
    let others: Vec<&str> = command
        .get_subcommands()
        .filter(|child| !child.is_hide_set())
        .map(Command::get_name)
        .filter(|name| !GROUPS.iter().any(|(_, names)| names.contains(name)))
        .collect();

    let groups = || GROUPS.into_iter().chain([("Other", others.as_slice())]);
    let section = |heading: &str, lines: Vec<String>| {
        format!("{header}{heading}:{header:#}\n{}", lines.join("\n"))
    };
    let line = |name: &str, width: usize, text: &str| {
        format!("  {literal}{name:<width$}{literal:#} {text}")
    };
    let describe = |child: &Command| {
        line(
            child.get_name(),
            12,
            &child
                .get_about()
                .map(ToString::to_string)
                .unwrap_or_default(),
        )
    };

    let all = groups().map(|(heading, names)| {
        section(
            heading,
            names
                .iter()
                .filter_map(|name| command.find_subcommand(name))
                .map(describe)
                .collect(),
        )
    });

    let all = Command::new("all")
        .hide(true)
        .arg_required_else_help(true)
        .help_template(Vec::from_iter(all).join("\n\n") + "\n");

    let sections = [
        "{about}\n\n{usage-heading} {usage}".to_owned(),
        section(
            "First steps",
            FIRST
                .iter()
                .map(|(name, text)| line(name, 18, text))
                .collect(),
        ),
        section(
            "All commands ('featureops help all' describes them)",
            groups()
                .map(|(heading, names)| format!("  {heading}: {}", names.join(", ")))
                .collect(),
        ),
        format!("{header}Global options:{header:#}\n{{options}}{{after-help}}"),
    ];

    command.subcommand(all).help_template(sections.join("\n\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(path: &str) -> Command {
        path.split(' ').fold(crate::command(), |command, name| {
            command.find_subcommand(name).expect(path).clone()
        })
    }

    #[test]
    fn help_all_lists_every_command_once() {
        let help = find("all").render_help().to_string();
        for child in crate::command()
            .get_subcommands()
            .filter(|child| !child.is_hide_set())
        {
            let name = child.get_name();
            assert_eq!(
                help.matches(&format!("\n  {name} ")).count(),
                1,
                "{name}: {help}"
            );
        }
    }

    #[test]
    fn the_first_commands_have_examples() {
        let paths = FIRST
            .iter()
            .map(|(path, _)| *path)
            .chain(examples().map(|(path, _)| path));
        for path in paths {
            let help = find(path).render_long_help().to_string();
            assert!(help.contains("Example"), "{path}: {help}");
        }
    }

    #[test]
    fn every_example_parses() {
        let mut command = crate::command();
        for line in examples().flat_map(|(_, lines)| lines.lines()) {
            let (example, _comment) = line.split_once(" #").unwrap_or((line, ""));
            if let Err(error) = command.try_get_matches_from_mut(crate::demo::words(example)) {
                panic!("{example}: {error}");
            }
        }
    }

    #[test]
    fn what_comes_first_exists() {
        let help = crate::command().render_help().to_string();
        assert!(
            help.find("flag create") < help.find("campaign") && help.contains("--server"),
            "{help}"
        );
        FIRST.iter().for_each(|(path, _)| drop(find(path)));
        for (path, common) in COMMON {
            let command = find(path);
            let has = |long: &&str| {
                command
                    .get_arguments()
                    .any(|arg| arg.get_long() == Some(*long))
            };
            assert!(common.iter().all(has), "{path}");
        }
    }
}
