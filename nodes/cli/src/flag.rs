//! `flag get|list|set|archive|explain|history|revert`, and the way to `flag force|unforce|import|export|test|lint`.

mod archive;
pub(crate) mod definition;
mod definitions;
mod document;
pub mod everyday;
pub(crate) mod everywhere;
mod filters;
mod forced;
mod lint;
mod ramps;
mod segments;
mod test;
pub mod usage;

use clap::{Args, Subcommand};
pub use definition::{Fields, metadata, named, read_flag};
use featureops_proto::Collection::Flags;
use featureops_proto::v1;
use featureops_terminal::calls::flag as fetch;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::render::split_pair;
use featureops_terminal::session::{Session, WriteArgs, principal_text, verb};
use featureops_terminal::surroundings::now_ms;
use featureops_text::format;
use featureops_text::format::{key_of, value_of_json, value_text, word_of};
use featureops_text::internal::everywhere::Edit;
use featureops_text::internal::serving;
use featureops_text::rule::describe_rule_in_percent;
use featureops_text::span::{moment_text, span_text};
use featureops_values::context::{of_typed, put_attribute};
use featureops_values::json;

use self::everywhere::{EverywhereArgs, Run};
use super::listing::{MAX_LISTED, note_older, note_older_changes, parse_limit, read_pages};

#[derive(Debug, Subcommand)]
pub enum FlagCommand {
    /// Create a flag that is off, in every environment that you may edit.
    Create(everyday::CreateArgs),
    /// Turn a flag on: for everyone, for an audience, or for a share.
    On(everyday::OnArgs),
    /// Turn a flag off: for everyone, or for an audience.
    Off(everyday::OffArgs),
    /// Show a flag.
    Get {
        key: String,
        /// Show instead which nodes and relays have applied its kill switch.
        #[arg(long)]
        reach: bool,
    },
    /// List the environment's flags, with their status in each environment.
    List(filters::ListArgs),
    /// Create or update a flag from options or a file.
    Set(Box<definition::SetArgs>),
    /// Archive a flag. It evaluates as not found, and its history is kept.
    Archive {
        key: String,
        #[command(flatten)]
        scope: EverywhereArgs,
        /// Fail if the flag changed since this etag was read.
        #[arg(long)]
        etag: Option<String>,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Evaluate a flag for one user and show every step. Records no exposure.
    Explain(ExplainArgs),
    /// Show evaluation counts by variant and day, and requests for unknown keys.
    Usage(usage::UsageArgs),
    /// List a flag's versions, newest first.
    History {
        key: String,
        #[arg(long, default_value_t = 20, value_parser = parse_limit)]
        limit: usize,
    },
    /// Restore an earlier version of a flag, as a new version.
    Revert {
        key: String,
        /// The version to return to. Without it, --all-environments restores the flag wherever it is archived.
        #[arg(
            long,
            value_name = "VERSION",
            required_unless_present = "all_environments",
            conflicts_with = "all_environments"
        )]
        to: Option<u64>,
        #[command(flatten)]
        scope: EverywhereArgs,
        /// Fail if the flag changed since this etag was read.
        #[arg(long)]
        etag: Option<String>,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Override the variant served to specific users
    ///
    /// An override takes precedence over rules, prerequisites and experiments, and is excluded from
    /// experiment results. Its targeting key is stored in plain text.
    Force(forced::ForceArgs),
    /// Remove a user override.
    Unforce(forced::UnforceArgs),
    /// Import flags from flagd, Kubernetes, LaunchDarkly, Unleash, GrowthBook, Flipt or Flagsmith.
    Import(document::ImportArgs),
    /// Print the environment's flags as a flagd document, or as a file for your application's tests.
    Export(document::ExportArgs),
    /// Run a table of test cases against the server's flags or a definitions file.
    Test(test::TestArgs),
    /// Find unreachable rules, unused variants and unused shared rules.
    Lint(lint::LintArgs),
}

#[derive(Debug, Args)]
pub struct ExplainArgs {
    key: String,
    #[command(flatten)]
    context: ContextArgs,
}

/// Who is asked about.
#[derive(Debug, Args)]
pub struct ContextArgs {
    /// The targeting key.
    #[arg(long)]
    unit: Option<String>,
    /// A context attribute. The value is parsed as JSON if possible (18, true, "18"), otherwise as a
    /// string. Repeatable.
    #[arg(long = "attribute", short = 'a', value_name = "NAME=VALUE")]
    attributes: Vec<String>,
    /// The whole context as a JSON object.
    #[arg(long, value_name = "JSON")]
    context: Option<String>,
}

pub async fn run(session: &Session, command: FlagCommand) -> Result<(), Failure> {
    match command {
        FlagCommand::Create(args) => Box::pin(everyday::create(session, args)).await,
        FlagCommand::On(args) => Box::pin(everyday::on(session, args)).await,
        FlagCommand::Off(args) => Box::pin(everyday::off(session, args)).await,
        FlagCommand::Get { key, reach: true } => super::trip::show_reach(session, &key).await,
        FlagCommand::Get { key, .. } => {
            let flag = fetch(session, &key).await?;
            session.show(&flag, |page| describe(page, &flag))?;
            usage::append(session, &key).await
        }
        FlagCommand::List(args) => list(session, args).await,
        FlagCommand::Usage(args) => usage::run(session, args).await,
        FlagCommand::Set(args) => definition::set(session, *args).await,
        FlagCommand::Archive {
            key, scope, write, ..
        } if scope.all_environments => {
            let run = Run {
                key: &key,
                edit: Edit::Archive,
                args: &scope,
                write: &write,
            };
            Box::pin(run.run(session)).await
        }
        FlagCommand::Archive {
            key, etag, write, ..
        } => {
            archive::warn_of_references(session, &key).await;
            let writer = session.writer(&write)?;
            let request = v1::ArchiveFlagRequest {
                name: session.name(Flags, &key)?,
                etag: etag.unwrap_or_default(),
                ..Default::default()
            };

            let flag = writer.change(request).await?;
            show_written(
                session,
                &flag,
                verb(write.dry_run, "archived", "would archive"),
            )
        }
        FlagCommand::Explain(args) => explain(session, args).await,
        FlagCommand::Force(args) => forced::force(session, args).await,
        FlagCommand::Unforce(args) => forced::unforce(session, args).await,
        FlagCommand::Import(args) => document::import(session, args).await,
        FlagCommand::Export(args) => document::export(session, &args).await,
        FlagCommand::Test(args) => test::run(session, args).await,
        FlagCommand::Lint(args) => lint::run(session, args).await,
        FlagCommand::History { key, limit } => history(session, &key, limit).await,
        FlagCommand::Revert {
            key,
            to: None,
            scope,
            write,
            ..
        } => {
            let run = Run {
                key: &key,
                edit: Edit::Restore,
                args: &scope,
                write: &write,
            };
            Box::pin(run.run(session)).await
        }
        FlagCommand::Revert {
            key,
            to: Some(to),
            etag,
            write,
            ..
        } => {
            let writer = session.writer(&write)?;
            let request = v1::RevertFlagRequest {
                name: session.name(Flags, &key)?,
                to_version: to,
                etag: etag.unwrap_or_default(),
                ..Default::default()
            };

            let flag = writer.change(request).await?;
            show_written(
                session,
                &flag,
                verb(write.dry_run, "reverted", "would revert"),
            )
        }
    }
}

/// Reads all flags of the environment.
pub async fn fetch_all(
    session: &Session,
    archived: bool,
) -> Result<v1::ListFlagsResponse, Failure> {
    let filters = v1::ListFlagsRequest {
        show_archived: archived,
        ..Default::default()
    };
    read_pages(session, MAX_LISTED, 200, filters).await
}

async fn list(session: &Session, args: filters::ListArgs) -> Result<(), Failure> {
    let all = args.fetch(session).await?;
    let has_teams = all.flags.iter().any(|flag| !flag.team.is_empty());
    let counts = usage::by_key(session).await;

    let statuses = crate::status::rows(session).await?;
    let mut environments: Vec<&String> = statuses
        .values()
        .flat_map(|row| row.statuses.keys())
        .collect();

    environments.sort_by_key(|id| (**id != session.settings.environment, *id));
    environments.dedup();
    session.show(&all, |page| {
        let rows = all
            .flags
            .iter()
            .map(|flag| {
                let [evaluations, last_use] = usage::cells(counts.get(key_of(&flag.name)));
                let key = key_of(&flag.name);
                let status = |id: &&String| {
                    let status_and_variant = statuses
                        .get(key)
                        .map(|row| (row.statuses.get(*id), row.served.get(*id)));
                    match status_and_variant.unwrap_or_default() {
                        (_, Some(variant)) => Cell::new(format!("Serves {variant}")),
                        (status, None) => {
                            status.map_or_else(|| Cell::new("-"), crate::status::cell)
                        }
                    }
                };

                let rest = [
                    Cell::new(word_of(flag.r#type().as_str_name(), "VALUE_TYPE_")),
                    state_cell(flag),
                    Cell::number(flag.flag_version.to_string()),
                    Cell::new(moment_text(flag.update_time.as_ref())),
                    Cell::new(&flag.owner),
                    evaluations,
                    last_use,
                ];

                let team = has_teams.then(|| Cell::new(&flag.team));
                [Cell::new(key)]
                    .into_iter()
                    .chain(environments.iter().map(status))
                    .chain(rest)
                    .chain(team)
                    .collect()
            })
            .collect();

        let titles: Vec<String> = environments.iter().map(|id| id.to_uppercase()).collect();
        let rest = [
            "TYPE",
            "STATE",
            "VERSION",
            "CHANGED",
            "OWNER",
            "USES (30D)",
            "LAST USED",
        ];

        let headings: Vec<&str> = ["FLAG"]
            .into_iter()
            .chain(titles.iter().map(String::as_str))
            .chain(rest)
            .chain(has_teams.then_some("TEAM"))
            .collect();

        let parent = session.parent();
        let empty = format!(
            "no flags in this environment ({}); create one with: featureops flag create KEY",
            key_of(&parent)
        );

        page.table(
            &headings,
            rows,
            if args.has_filter() {
                "no flag matches"
            } else {
                &empty
            },
        );

        usage::warn_if_incomplete(page, counts.values().next());
    })
}

fn state_cell(flag: &v1::Flag) -> Cell {
    let (text, tone) = state(flag);
    Cell::new(text).tone(tone)
}

fn state(flag: &v1::Flag) -> (&'static str, Tone) {
    if flag.archived {
        ("archived", Tone::Faint)
    } else if flag.trip.is_some() {
        ("tripped", Tone::Bad)
    } else if flag.disabled {
        ("disabled", Tone::Warn)
    } else if flag.allocation.is_some() {
        ("experiment", Tone::Good)
    } else {
        ("active", Tone::Good)
    }
}

/// One flag, for people.
pub fn describe(page: &mut Page, flag: &v1::Flag) {
    let (state, tone) = state(flag);
    let state = if state == "experiment" {
        "in an experiment"
    } else {
        state
    };

    page.line(tone, format!("{} is {state}", key_of(&flag.name)));
    describe_settings(page, flag);

    if let Some(trip) = &flag.trip {
        page.heading("Tripped");
        page.line(
            Tone::Bad,
            format!(
                "{} by {}: {}",
                moment_text(trip.time.as_ref()),
                principal_text(trip.principal.as_ref()),
                trip.reason
            ),
        );

        page.line(
            Tone::Plain,
            format!(
                "resume with: {}",
                featureops_guard::report::plain_readings::command_about(
                    &flag.name,
                    &format!("resume {} --reason ...", key_of(&flag.name))
                )
            ),
        );
    }

    page.lines(Tone::Warn, &flag.waiting_edits);
    page.heading("Variants");
    let rows = flag
        .variants
        .iter()
        .map(|(name, value)| vec![Cell::new(name), value_text(value).into()])
        .collect();

    page.table(&["VARIANT", "VALUE"], rows, "no variants");
    if !flag.targeting.is_empty() {
        page.heading("Targeting");
        page.line(Tone::Plain, &flag.targeting);
        page.lines(Tone::Warn, &flag.warnings);
    }

    page.list_under("User overrides", &flag.forced, |(unit, variant)| {
        [("USER", Cell::new(unit)), ("VARIANT", Cell::new(variant))]
    });
    if !flag.dependent_flags.is_empty() {
        page.heading("Required by");
        page.line(Tone::Plain, flag.dependent_flags.join(", "));
    }

    page.list_under(
        "Prerequisites (all must be met)",
        &flag.prerequisites,
        |prerequisite| {
            [
                ("FLAG", Cell::new(&prerequisite.flag)),
                ("SERVES", Cell::new(prerequisite.variants.join(", "))),
            ]
        },
    );

    if flag.targeting.is_empty() || !flag.rules.is_empty() {
        page.heading("Rules (first match wins)");
        let has_names = flag.rules.iter().any(|rule| !rule.name.is_empty());
        let row = |rule: &v1::Rule| {
            let name = has_names.then(|| Cell::new(&rule.name));
            [Cell::new(&rule.id)]
                .into_iter()
                .chain(name)
                .chain([describe_rule_in_percent(rule).into()])
                .collect()
        };

        let headings: &[&str] = if has_names {
            &["ID", "NAME", "RULE"]
        } else {
            &["ID", "RULE"]
        };

        page.table(headings, flag.rules.iter().map(row).collect(), "no rules");
    }

    if let Some(allocation) = &flag.allocation {
        page.heading("Allocation of the running experiment");
        let rows = allocation
            .variants
            .iter()
            .zip(&allocation.weights_basis_points)
            .map(|(variant, weight)| {
                vec![
                    Cell::new(variant),
                    Cell::number(format::share_text(*weight)),
                ]
            })
            .collect();

        page.table(&["VARIANT", "TRAFFIC"], rows, "no variants");
    }
}

/// A flag's labels and settings, one to a line.
fn describe_settings(page: &mut Page, flag: &v1::Flag) {
    let autonomy = flag
        .autonomy
        .map(|levels| super::autonomy::levels_text(&levels))
        .unwrap_or_default();

    let purpose = if flag.purpose == 0 {
        ""
    } else {
        flag.purpose().as_str_name()
    };

    page.facts([
        ("users get", serving::line(flag, now_ms())),
        ("name", flag.name.clone()),
        ("type", word_of(flag.r#type().as_str_name(), "VALUE_TYPE_")),
        (
            "default",
            flag.default_variant
                .clone()
                .unwrap_or_else(|| "(the caller's fallback value)".to_owned()),
        ),
        ("safe", flag.safe_variant.clone().unwrap_or_default()),
        ("off variant", flag.off_variant.clone().unwrap_or_default()),
        ("display name", flag.display_name.clone()),
        ("description", flag.description.clone()),
        ("team", flag.team.clone()),
        ("owner", flag.owner.clone()),
        ("tags", flag.tags.join(", ")),
        (
            "stale after",
            if flag.stale_after_seconds > 0 {
                span_text(flag.stale_after_seconds)
            } else {
                String::new()
            },
        ),
        ("purpose", word_of(purpose, "PURPOSE_")),
        (
            "for clients",
            if flag.for_clients {
                "browsers and apps may see it"
            } else {
                ""
            }
            .to_owned(),
        ),
        (
            "metadata",
            flag.metadata
                .as_ref()
                .map(metadata_text)
                .unwrap_or_default(),
        ),
        (
            "imported",
            if flag.imported {
                "yes, with flagd's lenient validation".to_owned()
            } else {
                String::new()
            },
        ),
        (
            "origin",
            flag.origin
                .as_ref()
                .map(featureops_text::words::origin)
                .unwrap_or_default(),
        ),
        ("autonomy", autonomy),
        (
            "version",
            format!(
                "{}, {}",
                flag.flag_version,
                moment_text(flag.update_time.as_ref())
            ),
        ),
        ("etag", flag.etag.clone()),
    ]);
}

/// `team="payments", level=3`.
pub fn metadata_text(metadata: &prost_types::Struct) -> String {
    let fields = metadata
        .fields
        .iter()
        .map(|(name, value)| format!("{name}={}", value_text(value)));
    fields.collect::<Vec<_>>().join(", ")
}

fn show_written(session: &Session, flag: &v1::Flag, verb: &str) -> Result<(), Failure> {
    session.show_done(
        flag,
        format!(
            "{verb} flag {}, version {}, etag {}",
            key_of(&flag.name),
            flag.flag_version,
            flag.etag
        ),
    )
}

impl ContextArgs {
    /// The context of `--context`, `--attribute` and `--unit`, the later overruling the earlier.
    pub fn context(&self) -> Result<prost_types::Struct, Failure> {
        let mut fields = match &self.context {
            Some(text) => {
                match json::read(text.as_bytes(), |bytes| serde_json::from_slice(bytes)) {
                    Ok(serde_json::Value::Object(fields)) => fields,
                    Ok(_) => return Err(Failure::usage("--context must be a JSON object")),
                    Err(error) => return Err(Failure::usage(format!("--context: {error}"))),
                }
            }
            None => serde_json::Map::new(),
        };

        for text in &self.attributes {
            let (name, value) = split_pair("--attribute", text, "NAME=VALUE, e.g. country=DE")?;
            put_attribute(&mut fields, name, of_typed(value));
        }

        if let Some(unit) = &self.unit {
            fields.insert(
                "targetingKey".to_owned(),
                serde_json::Value::String(unit.clone()),
            );
        }

        Ok(prost_types::Struct {
            fields: fields
                .iter()
                .map(|(key, value)| (key.clone(), value_of_json(value)))
                .collect(),
        })
    }
}

async fn explain(session: &Session, args: ExplainArgs) -> Result<(), Failure> {
    let request = v1::ExplainRequest {
        environment: session.parent(),
        flag: key_of(&args.key).to_owned(),
        context: Some(args.context.context()?),
    };

    let explained = session.read(request).await?;
    session.show(&explained, |page| {
        if let Some(answer) = &explained.evaluation {
            let served = match (&answer.variant, &answer.value) {
                (Some(variant), Some(value)) => format!("{variant} = {}", value_text(value)),
                (Some(variant), None) => variant.clone(),
                _ => "the caller's fallback value".to_owned(),
            };

            let tone = if answer.error_message.is_empty() {
                Tone::Good
            } else {
                Tone::Bad
            };

            page.line(
                tone,
                format!(
                    "{served} (reason: {})",
                    word_of(answer.reason().as_str_name(), "")
                ),
            );

            page.facts([
                ("error", answer.error_message.clone()),
                ("flag version", answer.flag_version.to_string()),
                (
                    "bucket",
                    explained
                        .bucket
                        .map(|b| format!("{b} of 10000"))
                        .unwrap_or_default(),
                ),
                (
                    "propensity",
                    answer
                        .propensity_basis_points
                        .map(format::share_text)
                        .unwrap_or_default(),
                ),
                ("state age", age_text(answer.state_age_ms)),
            ]);
        }

        show_steps(page, &explained.steps);
    })
}

/// How old the state is; of a node that has applied nothing yet, as old as time.
fn age_text(age_ms: i64) -> String {
    const YEAR_MS: i64 = 365 * 86_400_000;
    if age_ms > YEAR_MS {
        "nothing is applied yet".to_owned()
    } else {
        format!("{age_ms} ms")
    }
}

/// What an explanation looked at.
pub fn show_steps(page: &mut Page, steps: &[v1::ExplainStep]) {
    page.heading("Steps");
    let rows = steps
        .iter()
        .map(|step| {
            let (mark, tone) = if step.matched {
                ("yes", Tone::Good)
            } else {
                ("no", Tone::Faint)
            };
            vec![
                Cell::new(&step.subject),
                Cell::new(mark).tone(tone),
                Cell::new(&step.finding),
            ]
        })
        .collect();
    page.table(&["CHECKED", "MATCHED", "FINDING"], rows, "no steps");
}

/// A definition's rules and default on one line.
fn served_text(flag: &v1::Flag) -> String {
    if flag.disabled {
        return "disabled".to_owned();
    }
    let targeting = (!flag.targeting.is_empty()).then(|| "JsonLogic targeting".to_owned());
    let default = flag
        .default_variant
        .iter()
        .map(|variant| format!("default {variant}"));
    Vec::from_iter(
        flag.rules
            .iter()
            .map(describe_rule_in_percent)
            .chain(targeting)
            .chain(default),
    )
    .join("; ")
}

async fn history(session: &Session, key: &str, limit: usize) -> Result<(), Failure> {
    let filters = v1::ListFlagVersionsRequest {
        name: session.name(Flags, key)?,
        ..Default::default()
    };

    let all = read_pages(session, limit, 100, filters).await?;
    let request = v1::ListChangesRequest {
        parent: session
            .name(Flags, key)?
            .split("/flags/")
            .next()
            .unwrap_or_default()
            .to_owned(),
        flag: key_of(key).to_owned(),
        page_size: limit.min(1_000) as i32,
        ..Default::default()
    };

    let requests = session.read(request).await?;

    session.show(&all, |page| {
        page.list(&all.versions, "no versions", |version| {
            [
                ("VERSION", Cell::number(version.flag_version.to_string())),
                ("TIME", Cell::new(moment_text(version.time.as_ref()))),
                ("CHANGE", Cell::new(&version.change)),
                ("BY", Cell::new(principal_text(version.principal.as_ref()))),
                ("DECISION", Cell::new(key_of(&version.decision))),
                (
                    "REVERTIBLE",
                    Cell::new(if version.definition.is_some() {
                        "yes"
                    } else {
                        ""
                    }),
                ),
                (
                    "SERVES",
                    Cell::new(
                        version
                            .definition
                            .as_ref()
                            .map(served_text)
                            .unwrap_or_default(),
                    ),
                ),
                ("REASON", Cell::new(&version.description)),
            ]
        });

        note_older(page, &all.next_page_token, "versions");
        let oldest = all.versions.last().map_or(1, |oldest| oldest.flag_version);
        if all.next_page_token.is_empty() && oldest > 1 {
            page.line(
                Tone::Plain,
                format!(
                    "Versions before {oldest} are not kept. See their changes with: featureops audit list --flag {}",
                    key_of(key)
                ),
            );
        }

        if !requests.changes.is_empty() {
            page.heading("Change requests");
            crate::change::list(page, &requests.changes);
        }
        note_older_changes(page, &requests);
    })
}
