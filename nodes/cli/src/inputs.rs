//! Says what a command was given and does not use, so that no command has to remember it.
//!
//! The story `inputs` tries every command in a second environment and with each of its options, and so keeps these tables true.

use std::collections::BTreeMap;

use clap::ArgMatches;
use clap::parser::ValueSource;
use featureops_proto::internal::PRODUCTION;
use featureops_proto::v1;
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::session::{DRY_RUN, Session, progress};
use featureops_text::internal::consequences::unknown_environment;
use featureops_text::nearest::nearest;

use crate::token::ALL_ENVIRONMENTS;

/// What a command does with the environment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// It works in that environment.
    One,
    /// It covers all environments, although a person could expect otherwise. Even a default environment gets a warning.
    Shared,
    /// It is plainly about the whole cluster.
    Cluster,
    /// It reads no environment.
    None,
}

/// The first entry that fits a command counts. An entry stands for its subcommands too.
const SCOPES: [(Scope, &[&str]); 4] = [
    (Scope::One, &["design goal"]),
    (
        Scope::Shared,
        &[
            "token create",
            "token invite",
            "history set",
            "history check",
            "audit list",
            "audit tail",
            "audit export",
            "budget set",
            "team set",
            "team assign",
            "team delete",
            "telemetry configure",
            "backup create",
        ],
    ),
    (
        Scope::None,
        &[
            "serve",
            "demo",
            "analyze",
            "uplift",
            "design",
            "srm",
            "detect",
            "rca",
            "localize",
            "bandit",
            "completions",
            "reference",
            "guardrail replay",
            "impact causal",
            "memory meta",
            "model fetch",
        ],
    ),
    (
        Scope::Cluster,
        &[
            "status",
            "doctor",
            "environment list",
            "token",
            "history",
            "audit",
            "budget",
            "team",
            "cluster",
            "clock",
            "connector",
            "backup",
            "restore",
            "upgrade",
            "model",
            "memory search-by-meaning",
            "unit",
        ],
    ),
];

/// These change how all environments work, so they need a confirmation from whoever works in one by default.
const SHARED_SETTINGS: [&str; 3] = ["history set", "budget set", "telemetry configure"];
/// These change who may act in all environments.
const SHARED_RIGHTS: [&str; 4] = ["token update", "team set", "team assign", "team delete"];

/// These say themselves that an environment does not exist, or name theirs in an argument.
const CHECK_THEIR_ENVIRONMENT: [&str; 5] = [
    "plan",
    "apply",
    "environment set",
    "environment delete",
    "environment promote",
];

/// The other arguments on which it depends whether an option is read. A positional one is written in capitals.
#[derive(Debug, Clone, Copy)]
enum Unread {
    /// Unless one of these is given.
    Without(&'static [&'static str]),
    With(&'static str),
    /// Always, for this reason. The command shares its options with others.
    Because(&'static str),
}

/// Commands, their options, and when these have no effect.
const UNREAD: &[(&[&str], &[&str], Unread)] = &[
    (
        &["environment get", "environment set", "environment delete"],
        &["--environment"],
        Unread::With("ID"),
    ),
    (
        &["environment promote"],
        &["--environment"],
        Unread::Because("--from and --to name the environments"),
    ),
    (
        &["change refresh"],
        &["--comment"],
        Unread::Because("only 'change comment' adds one to a pending change"),
    ),
    (
        &["flag set", "flag archive", "flag revert"],
        &["--environment"],
        Unread::With("--all-environments"),
    ),
    (
        &["segment add", "segment remove", "unit erase", "unit hash"],
        TABLE_OPTIONS,
        Unread::Without(&["--file"]),
    ),
    (
        &["design sample-size"],
        TABLE_OPTIONS,
        Unread::Without(&["--file"]),
    ),
    (
        &["design sample-size"],
        &["--user-column", "--time-column", "--value", "--visitors"],
        Unread::Without(&["--file"]),
    ),
    (
        &["design sample-size"],
        &["--conversion"],
        Unread::Without(&["--value"]),
    ),
    (&["mcp"], &["--code"], Unread::With("--http")),
    (
        &["backup list"],
        &["--passphrase-file"],
        Unread::Without(&["--verify"]),
    ),
    (
        &["holdout query"],
        &["--after-stop"],
        Unread::Because("a holdout does not stop with an experiment"),
    ),
    (
        &["exposure load"],
        &["--from"],
        Unread::Without(&["--replace"]),
    ),
    (
        &["impact assess"],
        TABLE_OPTIONS,
        Unread::Without(&["--users"]),
    ),
    (
        &["experiment query", "holdout query"],
        TABLE_OPTIONS,
        Unread::Without(&["--events", "--users"]),
    ),
    (
        &["experiment query", "holdout query"],
        &["--user-column"],
        Unread::Without(&["--events", "--users"]),
    ),
    (
        &["experiment query", "holdout query"],
        &["--time-zone"],
        Unread::Without(&["--events", "--from", "--until", "--skip-day", "--since"]),
    ),
    (
        &["segment add", "segment remove", "unit erase", "unit hash"],
        &["--column"],
        Unread::Without(&["--file"]),
    ),
    (
        &["segment add", "segment remove"],
        &["--whole-lines"],
        Unread::Without(&["--file"]),
    ),
    (
        &["impact assess"],
        &[
            "--owner",
            "--tag",
            "--display-name",
            "--description",
            "--metadata",
            "--purpose",
            "--stale-after",
            "--client",
        ],
        Unread::Because("it changes no user's variant, and the draft is not saved"),
    ),
];

/// The options that say how to read a table.
const TABLE_OPTIONS: &[&str] = &[
    "--delimiter",
    "--decimal-comma",
    "--decimal-point",
    "--encoding",
    "--sheet",
];

/// A command, and what was typed for it.
#[derive(Debug, Default)]
pub struct Given {
    /// Such as `flag on`.
    path: String,
    /// The values of each argument.
    typed: BTreeMap<String, Vec<String>>,
}

impl Given {
    pub fn of(mut command: &clap::Command, mut matches: &ArgMatches) -> Self {
        let mut path = Vec::new();
        while let Some((name, inner)) = matches.subcommand()
            && let Some(child) = command.find_subcommand(name)
        {
            path.push(name);
            command = child;
            matches = inner;
        }

        let typed = command.get_arguments().filter_map(|argument| {
            let id = argument.get_id().as_str();
            let values = matches.try_get_raw(id).ok()??;
            let values = values.map(|value| value.to_string_lossy().into_owned());
            let name = match argument.get_long() {
                Some(long) => format!("--{long}"),
                None => id.to_uppercase(),
            };
            let is_typed = matches.value_source(id) == Some(ValueSource::CommandLine);
            is_typed.then(|| (name, values.collect()))
        });

        Self {
            typed: typed.collect(),
            path: path.join(" "),
        }
    }

    fn has(&self, argument: &str) -> bool {
        self.typed.contains_key(argument)
    }

    fn is_among(&self, commands: &[&str]) -> bool {
        commands.iter().any(|command| {
            let rest = self.path.strip_prefix(command);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
        })
    }

    fn scope(&self) -> Scope {
        if self.path == "design sample-size" && self.has("--metric") {
            return Scope::One;
        }
        let all_environments = self.typed.get("--all-environments");
        if self.path == "unit erase" && all_environments.is_some_and(|values| *values == ["false"])
        {
            return Scope::One;
        }
        if self.creates_token() && !self.has("--in") && !self.has_only_scoped_roles() {
            return Scope::One;
        }
        let listed = SCOPES.iter().find(|(_, commands)| self.is_among(commands));
        listed.map_or(Scope::One, |(scope, _)| *scope)
    }

    fn creates_token(&self) -> bool {
        self.path == "token create" || self.path == "token invite" && self.has("--role")
    }

    fn typed_environment(&self) -> Option<&String> {
        self.typed.get("--environment")?.last()
    }

    /// Refuses a write that names one environment, and would change them all.
    pub fn check_typed_environment(&self) -> Result<(), Failure> {
        let Some(environment) = self.typed_environment() else {
            return Ok(());
        };
        if !self.is_among(&SHARED_SETTINGS) && !self.is_among(&SHARED_RIGHTS) {
            return Ok(());
        }

        let path = &self.path;
        let fix = if path == "token update" {
            format!("leave out --environment, and write a role as edit@{environment} to limit it")
        } else {
            "to change them all, leave out --environment".to_owned()
        };
        let message = format!("'{path}' covers all environments, and not only {environment}");
        Err(Failure::usage(message).note(fix))
    }

    /// Names the typed options that the command will not read.
    pub fn warn_of_unread_options(&self) {
        if let Some(environment) = self.typed_environment() {
            self.warn_of_scope(environment);
        }

        if self.has("--sheet") && self.reads_only_other_tables() {
            progress("warning: --sheet has no effect, because only an xlsx file has sheets");
        }

        let entries = UNREAD.iter();
        for (_, options, unread) in entries.filter(|(commands, ..)| self.is_among(commands)) {
            let condition = match unread {
                Unread::With(other) if self.has(other) => format!("with {other}"),
                Unread::Without(others) if !others.iter().any(|other| self.has(other)) => {
                    format!("without {}", others.join(" or "))
                }
                Unread::Because(reason) => format!("here, because {reason}"),
                Unread::With(_) | Unread::Without(_) => continue,
            };
            for option in options.iter().filter(|option| self.has(option)) {
                progress(&format!("warning: {option} has no effect {condition}"));
            }
        }
    }

    /// Whether the arguments name tables, none of which is a workbook.
    fn reads_only_other_tables(&self) -> bool {
        let names_a = |ending: &str| {
            let mut values = self.typed.values().flatten();
            values.any(|value| value.to_lowercase().ends_with(ending))
        };
        let others = [".csv", ".tsv", ".txt", ".jsonl", ".parquet", ".gz"];
        others.into_iter().any(names_a) && !names_a(".xlsx")
    }

    /// For an environment that a variable or the configuration file has chosen for every command.
    pub fn check_default_environment(&self, session: &Session) -> Result<(), Failure> {
        if self.has("--environment") || self.scope() != Scope::Shared {
            return Ok(());
        }

        self.warn_of_scope(&session.settings.environment);
        if self.is_among(&SHARED_SETTINGS) && !self.has("--dry-run") {
            return session.confirm("Change all environments?");
        }
        Ok(())
    }

    fn warn_of_scope(&self, environment: &str) {
        let path = &self.path;
        let is_covered = |id: &String| id == environment || id == ALL_ENVIRONMENTS;
        let warning = match self.scope() {
            Scope::One => return,
            Scope::None => format!("--environment has no effect, because '{path}' reads none"),
            Scope::Shared if self.creates_token() => match self.typed.get("--in") {
                Some(named) if !named.iter().any(is_covered) => format!(
                    "--in decides where the token is valid, so it is not valid in {environment}"
                ),
                _ => return,
            },
            Scope::Shared if path == "audit list" => match self.typed.get("--in") {
                Some(named) if named.iter().any(|id| id == environment) => return,
                Some(_) => format!(
                    "--in decides which records are listed, so those of {environment} are not"
                ),
                None => format!(
                    "'{path}' covers all environments, and not only {environment}; to limit it, add --in {environment}"
                ),
            },
            Scope::Shared | Scope::Cluster => {
                format!("'{path}' covers all environments, and not only {environment}")
            }
        };
        progress(&format!("warning: {warning}"));
    }

    fn has_only_scoped_roles(&self) -> bool {
        let mut roles = self.typed.get("--role").into_iter().flatten();
        roles.all(|role| role.contains('@'))
    }

    /// Adds what a command's own output may lack: that its environment does not exist, and that it was a dry run.
    pub async fn conclude(&self, session: &Session, outcome: &Result<(), Failure>) {
        let exit = outcome.as_ref().err().map(|failure| failure.exit);
        let may_mislead = matches!(exit, None | Some(Exit::NotFound));
        let names_another = self.path == "environment get" && self.has("ID");
        if may_mislead
            && !names_another
            && self.scope() == Scope::One
            && !self.is_among(&CHECK_THEIR_ENVIRONMENT)
        {
            warn_of_unknown_environment(session).await;
        }
        if outcome.is_ok() && self.has("--dry-run") && !session.has_shown_dry_run() {
            progress(DRY_RUN);
        }
    }
}

/// An environment that does not exist has empty lists, which would read as "nothing found".
async fn warn_of_unknown_environment(session: &Session) {
    let id = &session.settings.environment;
    if id == PRODUCTION || !session.client.has_answered() {
        return;
    }
    let Ok(caller) = session.read(v1::GetCallerRequest {}).await else {
        return;
    };

    let known = caller.environments;
    if !known.contains(id) {
        let near = nearest(id, known.iter().map(String::as_str));
        let warnings = session.client.warnings();
        warnings.print(&unknown_environment(id, near));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(path: &str) -> clap::Command {
        let mut root = crate::command();
        root.build();
        path.split(' ').fold(root, |command, name| {
            command.find_subcommand(name).expect(path).clone()
        })
    }

    #[test]
    fn the_tables_name_only_commands_and_options_that_exist() {
        for path in SCOPES.iter().flat_map(|(_, commands)| *commands) {
            find(path);
        }
        for (commands, options, _) in UNREAD {
            for command in commands.iter().map(|path| find(path)) {
                for option in *options {
                    let mut names = command.get_arguments().map(clap::Arg::get_long);
                    let long = option.strip_prefix("--");
                    assert!(names.any(|name| name == long), "{command}: {option}");
                }
            }
        }
    }
}
