//! `environment get|list|set|promote|delete`.

mod promote;
mod start;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use featureops_proto::internal::names;
use featureops_proto::{environment_of, v1};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::render::split_pair;
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_terminal::settings::Output;
use featureops_terminal::{render, session};
use featureops_text::conflict::Item;
use featureops_text::format::key_of;
use featureops_text::internal::everywhere::not_copied_text;
use featureops_text::span::moment_text;

use super::flag::definition::items::note_replaced;
use super::flag::{metadata, metadata_text};
use super::listing::{MAX_LISTED, read_pages};

#[derive(Debug, Subcommand)]
pub enum EnvironmentCommand {
    /// Show an environment's settings and shared rules.
    Get {
        /// Environment name [default: --environment]
        id: Option<String>,
    },
    /// List environments.
    List,
    /// Create an environment, or change its settings. Omitted ones are unchanged.
    Set(Box<SetArgs>),
    /// Copy flags from one environment to another atomically.
    Promote(promote::PromoteArgs),
    /// Delete an environment: archive its flags, and remove its segments and settings.
    Delete {
        /// Environment name
        id: String,
        /// Delete it only if applications do not use it [default: true]. With false, it is the same as --yes.
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
        if_unused: Option<bool>,
        #[command(flatten)]
        write: WriteArgs,
    },
}

/// Which bytes `fractional` and the allocation hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Generation {
    /// Hash text, like flagd before 0.18.
    #[value(name = "2")]
    Second,
    /// Hash deterministic CBOR, like flagd 0.18 and later.
    #[value(name = "3")]
    Third,
}

impl Generation {
    const fn message(self) -> v1::FractionalVersion {
        match self {
            Self::Second => v1::FractionalVersion::FractionalVersion2,
            Self::Third => v1::FractionalVersion::FractionalVersion3,
        }
    }
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops environment set --source flags.json --metadata flagSetId=shop --fractional 3
  featureops environment set staging --copy-flags-from production
  featureops environment set staging --evaluators evaluators.json
  featureops environment set --evaluator staff=staff.json --dry-run
  featureops environment get -o yaml > environment.yaml && featureops environment set --file environment.yaml")]
pub struct SetArgs {
    /// Environment name [default: --environment]
    id: Option<String>,
    /// The whole environment as JSON or YAML, as `environment get -o yaml` prints it; `-` reads standard input.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["source", "metadata", "put_metadata", "no_metadata", "fractional", "evaluators", "evaluator", "no_evaluators", "description"])]
    file: Option<PathBuf>,
    /// Source name for flagd selectors; empty means the environment's name.
    #[arg(long)]
    source: Option<String>,
    /// Metadata added to every flag, e.g. flagSetId=shop. Replaces existing metadata. Repeatable.
    #[arg(long, value_name = "NAME=VALUE")]
    metadata: Vec<String>,
    /// Add this metadata or replace its value, and keep the rest. Repeatable.
    #[arg(long, value_name = "NAME=VALUE", conflicts_with_all = ["metadata", "no_metadata"])]
    put_metadata: Vec<String>,
    /// Remove all metadata.
    #[arg(long, conflicts_with = "metadata")]
    no_metadata: bool,
    /// Hashing version of `fractional`. Cannot change while an experiment is running.
    #[arg(long, value_enum)]
    fractional: Option<Generation>,
    /// A file of all shared rules, {"NAME": JsonLogic}, or a flagd document that holds them as "$evaluators".
    #[arg(long, value_name = "FILE")]
    evaluators: Option<PathBuf>,
    /// Set one shared rule from a JsonLogic file and keep the others. Repeatable.
    #[arg(long, value_name = "NAME=FILE")]
    evaluator: Vec<String>,
    /// Remove all shared rules.
    #[arg(long, conflicts_with_all = ["evaluators", "evaluator"])]
    no_evaluators: bool,
    #[arg(long)]
    description: Option<String>,
    /// Also copy the flags that it has never had from this environment, turned off, with their segments and shared rules.
    /// Experiments, rollouts and user overrides stay behind.
    #[arg(long, value_name = "ID")]
    copy_flags_from: Option<String>,
    /// Fail if the environment changed since this etag was read.
    #[arg(long)]
    etag: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
}

pub async fn run(session: &Session, command: EnvironmentCommand) -> Result<(), Failure> {
    match command {
        EnvironmentCommand::Get { id } => {
            let environment = fetch(session, &name(session, id.as_deref())?).await?;
            session.show(&environment, |page| describe(page, &environment))
        }
        EnvironmentCommand::List => list(session).await,
        EnvironmentCommand::Set(args) => set(session, *args).await,
        EnvironmentCommand::Promote(args) => promote::promote(session, args).await,
        EnvironmentCommand::Delete {
            id,
            if_unused,
            write,
        } => {
            let name = name(session, Some(&id))?;
            let confirmed = session.confirmed();
            let writer = if if_unused == Some(false) {
                &confirmed
            } else {
                session
            }
            .writer(&write)?;
            let request = v1::DeleteEnvironmentRequest {
                name,
                ..Default::default()
            };

            let answer = writer.write(request).await?;
            let is_in_use = answer.recent_requests > 0 || answer.application_tokens > 0;
            if write.dry_run && if_unused == Some(true) && is_in_use {
                return Err(Failure::refused("the environment was not deleted"));
            }

            let flags = featureops_text::format::plural(answer.archived_flags.into(), "flag");
            let text = match write.dry_run {
                true => format!("would delete {id}, and archive {flags}"),
                false => format!("deleted {id}, and archived {flags}"),
            };

            session.show_done(&answer, text)
        }
    }
}

/// `environments/{id}`, of the environment of the session unless another is named.
fn name(session: &Session, id: Option<&str>) -> Result<String, Failure> {
    let name = match id {
        Some(id) if id.starts_with(names::ENVIRONMENTS) => id.to_owned(),
        Some(id) => names::environment(id),
        None => session.parent(),
    };
    environment_of(&name).map_err(|error| Failure::usage(error.to_string()))?;
    Ok(name)
}

/// Reads one environment by its name.
pub async fn fetch(session: &Session, name: &str) -> Result<v1::Environment, Failure> {
    let request = v1::GetEnvironmentRequest {
        name: name.to_owned(),
    };
    session.read(request).await
}

async fn list(session: &Session) -> Result<(), Failure> {
    let all = read_pages(
        session,
        MAX_LISTED,
        100,
        v1::ListEnvironmentsRequest::default(),
    )
    .await?;

    session.show(&all, |page| {
        page.list(&all.environments, "no environments", |environment| {
            [
                ("ENVIRONMENT", Cell::new(key_of(&environment.name))),
                ("SOURCE", Cell::new(source(environment))),
                ("FRACTIONAL", Cell::new(generation(environment))),
                (
                    "EVALUATORS",
                    Cell::number(environment.evaluators.len().to_string()),
                ),
                (
                    "METADATA",
                    Cell::new(
                        environment
                            .metadata
                            .as_ref()
                            .map(metadata_text)
                            .unwrap_or_default(),
                    ),
                ),
                (
                    "VERSION",
                    Cell::number(environment.environment_version.to_string()),
                ),
                ("DESCRIPTION", Cell::new(&environment.description)),
            ]
        });
    })
}

fn source(environment: &v1::Environment) -> &str {
    if environment.source.is_empty() {
        key_of(&environment.name)
    } else {
        &environment.source
    }
}

const fn generation(environment: &v1::Environment) -> &'static str {
    match environment.fractional {
        3 => "3",
        _ => "2",
    }
}

fn describe(page: &mut Page, environment: &v1::Environment) {
    page.line(Tone::Strong, key_of(&environment.name));
    page.facts([
        ("name", environment.name.clone()),
        ("source", source(environment).to_owned()),
        ("fractional", generation(environment).to_owned()),
        (
            "metadata",
            environment
                .metadata
                .as_ref()
                .map(metadata_text)
                .unwrap_or_default(),
        ),
        ("description", environment.description.clone()),
        (
            "version",
            match environment.environment_version {
                0 => "0 (default settings)".to_owned(),
                version => format!(
                    "{version}, {}",
                    moment_text(environment.update_time.as_ref())
                ),
            },
        ),
        ("etag", environment.etag.clone()),
    ]);

    page.heading("Shared rules");
    let rows = environment
        .evaluators
        .iter()
        .map(|(name, rule)| vec![Cell::new(name), Cell::new(rule)])
        .collect();

    page.table(&["NAME", "RULE"], rows, "no shared rules");
}

async fn set(session: &Session, args: SetArgs) -> Result<(), Failure> {
    let name = name(session, args.id.as_deref())?;
    let source = match &args.copy_flags_from {
        Some(from) => Some(start::Source::open(session, from, &name, &args.write).await?),
        None => None,
    };

    let environment = match &args.file {
        Some(path) => {
            let environment: v1::Environment = render::read_message(path)?;
            crate::check_defines(&environment.name, &name)?;
            v1::Environment {
                name,
                ..environment
            }
        }
        None => {
            let mut present = fetch(session, &name).await?;

            // Copied splits then choose the same users. An environment that has flags keeps its users where they are.
            if let Some(source) = &source
                && is_new(session, &name).await?
            {
                present.fractional = source.environment.fractional;
            }
            changed(present, &args)?
        }
    };

    // What was read, from the node or from the file, is what is changed: nobody else's change is lost in between.
    let etag = args.etag.unwrap_or_else(|| environment.etag.clone());
    let request = v1::SetEnvironmentRequest {
        environment: Some(environment),
        etag,
        ..Default::default()
    };

    let environment = session.writer(&args.write)?.change(request).await?;
    let verb = verb(args.write.dry_run, "set", "would set");
    let key = key_of(&environment.name);
    let version = environment.environment_version;
    let etag = &environment.etag;
    let done = format!("{verb} environment {key}, version {version}, etag {etag}");
    let Some(source) = source else {
        return session.show_done(&environment, done);
    };

    let started = source.copy(key, &args.write).await?;
    if session.settings.output != Output::Table {
        for entry in &started.not_copied {
            session::progress(&format!("note: not copied: {}", not_copied_text(entry)));
        }
    }
    session.show(&environment, |page| {
        page.line(Tone::Good, done);
        source.describe(page, &started, &args.write);
    })
}

async fn is_new(session: &Session, name: &str) -> Result<bool, Failure> {
    let known = session.read(v1::GetCallerRequest {}).await?.environments;
    Ok(known.iter().all(|id| id != key_of(name)))
}

/// The environment with what the options name.
fn changed(mut environment: v1::Environment, args: &SetArgs) -> Result<v1::Environment, Failure> {
    let before = environment.clone();
    let mut named = args.no_metadata || args.no_evaluators || args.copy_flags_from.is_some();
    if let Some(source) = &args.source {
        environment.source.clone_from(source);
        named = true;
    }

    if let Some(description) = &args.description {
        environment.description.clone_from(description);
        named = true;
    }

    if let Some(generation) = args.fractional {
        environment.fractional = generation.message().into();
        named = true;
    }

    if !args.metadata.is_empty() {
        let given = metadata(&args.metadata)?;
        let names = before.metadata.iter().flat_map(|all| all.fields.keys());
        let removed = names.filter(|name| !given.fields.contains_key(*name));
        let removed: Vec<Item> = removed.cloned().map(Item::Metadata).collect();
        note_replaced("metadata", &removed, "--put-metadata");
        environment.metadata = Some(given);
        named = true;
    }

    if !args.put_metadata.is_empty() {
        let all = environment.metadata.get_or_insert_default();
        all.fields.extend(metadata(&args.put_metadata)?.fields);
        named = true;
    }

    if args.no_metadata {
        environment.metadata = None;
    }
    if args.no_evaluators {
        environment.evaluators = BTreeMap::new();
    }
    if let Some(path) = &args.evaluators {
        environment.evaluators = evaluators(path)?;
        named = true;
    }

    for text in &args.evaluator {
        let (name, path) = split_pair("--evaluator", text, "NAME=FILE, e.g. staff=staff.json")?;
        let rule = render::read_text(Path::new(path))?;
        let rule = render::parse_object(&rule)
            .map_err(|error| Failure::usage(format!("{path}: {error}")))?;
        if rule.get("$evaluators").is_some() {
            let message = format!(
                "{path}: contains several shared rules (\"$evaluators\"), not a single rule"
            );
            return Err(
                Failure::usage(message).note(format!("to set them all: --evaluators {path}"))
            );
        }

        environment
            .evaluators
            .insert(name.to_owned(), rule.to_string());
        named = true;
    }

    let creates = args.id.is_some() && environment.update_time.is_none();
    if !named && before == environment && !creates {
        return Err(Failure::usage(
            "nothing to change; see environment set --help",
        ));
    }

    Ok(environment)
}

/// Shared rules by name, from a file of them or from a document that holds them.
fn evaluators(path: &Path) -> Result<BTreeMap<String, String>, Failure> {
    let fault = |message: String| Failure::usage(format!("{}: {message}", path.display()));
    let mut parsed = render::parse_object(&render::read_text(path)?).map_err(fault)?;
    if let Some(inner) = parsed.get_mut("$evaluators") {
        parsed = inner.take();
    } else if parsed.get("flags").is_some() {
        return Err(fault(
            "is a flagd document without \"$evaluators\"; it has no shared rules".to_owned(),
        ));
    }
    match parsed {
        serde_json::Value::Object(rules) => Ok(rules
            .into_iter()
            .map(|(name, rule)| (name, rule.to_string()))
            .collect()),
        _ => Err(fault(
            "must be an object of shared rules keyed by name".to_owned(),
        )),
    }
}
