//! `impact assess|sample`: what a draft change would do, before anybody gets it.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use featureops_proto::Collection::Flags;
use featureops_proto::internal::cut::{Cut, more_text};
use featureops_proto::v1::impact_assessment::Interval;
use featureops_proto::v1::{self};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session;
use featureops_terminal::session::{Session, WriteArgs, rehearsed};
use featureops_terminal::table_args::TableArgs;
use featureops_text::format::{Decimals::Fixed, count_text, percent};
use featureops_text::span::parse_moment;
use featureops_tools::detection::causal;
use featureops_tools::impact_users as users;
use prost_types::value::Kind;
use prost_types::{FieldMask, Struct, Timestamp};

use crate::flag::{Fields, named, read_flag};
use crate::model::{factors, notes};

/// Rows of a table; JSON has all.
const MAX_ROWS: usize = 20;
const MAX_ATTRIBUTE_NAMES: usize = 1_000;

#[derive(Debug, Subcommand)]
pub enum ImpactCommand {
    /// Estimate who a draft would affect, how risky it is and how to roll it out. Changes nothing.
    Assess(Box<AssessArgs>),
    /// Show or change which context attributes are sampled.
    Sample(SampleArgs),
    /// Estimate the effect of a past change from time series. Needs no server.
    Causal(Box<causal::CausalArgs>),
}

#[derive(Debug, Args)]
#[command(
    after_help = "Describe the draft with the options of `flag set --update`, or with --file. Examples:
  featureops impact assess checkout --rule 'country = \"DE\" -> on' --stages 5,25,100
  featureops impact assess checkout --default on --users customers.csv"
)]
pub struct AssessArgs {
    key: String,
    /// Percent of users that get the draft at each stage, e.g. 5,25,100 [default: 100].
    #[arg(long, value_name = "PERCENT", value_delimiter = ',', value_parser = parse_stage)]
    stages: Vec<f64>,
    /// List which of these users would get another value: CSV, JSON, xlsx or Parquet.
    #[arg(long, value_name = "FILE")]
    users: Option<PathBuf>,
    /// Daily revenue per user [default: from the recorded revenue events].
    #[arg(long, value_name = "AMOUNT")]
    revenue_per_user: Option<f64>,
    /// The metric or event whose values are revenue [default: revenue, purchase or Order Completed].
    #[arg(long, value_name = "NAME", conflicts_with = "revenue_per_user")]
    revenue_metric: Option<String>,
    /// A metric that will guard the rollout. Repeatable.
    #[arg(long, value_name = "METRIC")]
    guardrail: Vec<String>,
    /// When the rollout would start, as '2027-03-01 09:00 Berlin' or in another zone [default: now].
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    at: Option<Timestamp>,
    /// The whole draft as JSON or YAML, as for `flag set --file`.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    fields: Fields,
    #[command(flatten)]
    table: TableArgs,
}

#[derive(Debug, Args)]
pub struct SampleArgs {
    /// Attributes to keep as well. Any change restarts the sample.
    #[arg(long, value_name = "ATTRIBUTE", value_delimiter = ',')]
    add: Vec<String>,
    /// Attributes to stop keeping, even if a rule reads them.
    #[arg(long, value_name = "ATTRIBUTE", value_delimiter = ',')]
    remove: Vec<String>,
    /// Keep no contexts in this environment.
    #[arg(long, conflicts_with = "enable")]
    disable: bool,
    /// Resume sampling.
    #[arg(long)]
    enable: bool,
    #[command(flatten)]
    write: WriteArgs,
}

fn parse_stage(text: &str) -> Result<f64, &'static str> {
    let percent = text.trim().trim_end_matches('%').parse::<f64>().ok();
    percent
        .map(|percent| percent / 100.0)
        .filter(|share| *share > 0.0 && *share <= 1.0)
        .ok_or("expected a percentage above 0 and at most 100")
}

pub async fn run(session: &Session, command: ImpactCommand) -> Result<(), Failure> {
    match command {
        ImpactCommand::Assess(args) => assess(session, *args).await,
        ImpactCommand::Sample(args) => sample(session, args).await,
        ImpactCommand::Causal(args) => causal::run(Some(session.settings.output), &args),
    }
}

async fn assess(session: &Session, args: AssessArgs) -> Result<(), Failure> {
    let name = session.name(Flags, &args.key)?;
    let (flag, paths) = named(&args.fields, name.clone())?;
    let draft = match (&args.file, paths.is_empty()) {
        (None, true) => None,
        (None, false) => Some(v1::FlagDraft {
            flag: Some(flag),
            update_mask: Some(FieldMask { paths }),
        }),
        (Some(path), true) => Some(v1::FlagDraft {
            flag: Some(read_flag(path)?),
            update_mask: None,
        }),
        (Some(_), false) => {
            return Err(Failure::usage(
                "describe the draft with --file or with options, not both",
            ));
        }
    };

    let users = args
        .users
        .as_deref()
        .map(|path| users::read(path, &args.table))
        .transpose()?
        .unwrap_or_default();

    let mut tested = None::<v1::TestDraftResponse>;
    for contexts in users.chunks(500) {
        let request = v1::TestDraftRequest {
            name: name.clone(),
            draft: draft.clone(),
            contexts: contexts.to_vec(),
        };

        let batch = session.read(request).await?;
        let all = tested.get_or_insert_default();
        all.tested += batch.tested;
        all.changed.extend(batch.changed);
    }

    let request = v1::AssessImpactRequest {
        name,
        draft,
        stages: args.stages,
        revenue_per_user: args.revenue_per_user,
        guardrails: args.guardrail,
        start_time: args.at,
        listed_users: tested.as_ref().map(|all| v1::ListedUsers {
            tested: all.tested,
            changed: all.changed.len() as u64,
            attributes: attribute_names(&users),
        }),
        revenue_metric: args.revenue_metric.unwrap_or_default(),
    };

    let assessed = v1::ImpactAssessment {
        users: tested,
        ..session.read(request).await?
    };

    if let Some(user) = users
        .first()
        .filter(|_| assessed.users.iter().all(|all| all.changed.is_empty()))
    {
        let names: Vec<&str> = user
            .fields
            .keys()
            .map(String::as_str)
            .take(MAX_ROWS)
            .collect();

        session::progress(&format!(
            "note: no listed user changes; rules match attribute names exactly, and the first user has {}",
            names.join(", ")
        ));
    }

    session.show(&assessed, |page| {
        if assessed.stages.is_empty() {
            page.line(
                Tone::Good,
                format!(
                    "{}: no user is affected, so there is no risk",
                    assessed.flag
                ),
            );
        } else {
            describe_risk(page, &assessed);
            describe_reach(page, &assessed);
            describe_advice(page, &assessed);
        }

        let others = assessed
            .notes
            .iter()
            .filter(|note| **note != assessed.unknown_reason);

        notes(
            page,
            &Vec::from_iter(others.chain(&assessed.hints).cloned()),
        );
        if let Some(rollout) = &assessed.rollout {
            page.blank();
            page.line(Tone::Plain, format!("To roll it out: {}", rollout.command));
        }
    })
}

/// The dotted paths of the values that any user has.
fn attribute_names(users: &[Struct]) -> Vec<String> {
    fn add(prefix: &str, object: &Struct, names: &mut BTreeSet<String>) {
        for (name, value) in &object.fields {
            match &value.kind {
                Some(Kind::StructValue(inner)) => add(&format!("{prefix}{name}."), inner, names),
                _ if names.len() < MAX_ATTRIBUTE_NAMES => {
                    names.insert(format!("{prefix}{name}"));
                }
                _ => {}
            }
        }
    }
    let mut names = BTreeSet::new();
    users.iter().for_each(|user| add("", user, &mut names));
    names.into_iter().collect()
}

fn interval(interval: Option<Interval>, text: fn(f64) -> String) -> Cell {
    let range = |Interval {
                     estimate,
                     low,
                     high,
                 }| format!("{} ({} to {})", text(estimate), text(low), text(high));
    Cell::new(interval.map_or_else(|| "unknown".to_owned(), range))
}

fn whole(number: f64) -> String {
    count_text(number.round() as u64)
}

fn amount(number: f64) -> String {
    if number < 10.0 {
        format!("{number:.2}")
    } else {
        whole(number)
    }
}

fn truncated_table(page: &mut Page, headings: &[&str], rows: impl Iterator<Item = Vec<Cell>>) {
    let (shown, left_out) = Cut::new(rows, MAX_ROWS).into_parts();
    page.table(headings, shown, "none");
    if let Some(more) = more_text(left_out) {
        page.line(Tone::Faint, format!("{more}; -o json lists all"));
    }
}

fn describe_risk(page: &mut Page, assessed: &v1::ImpactAssessment) {
    let v1::ImpactAssessment {
        flag,
        risk_level,
        risk,
        ..
    } = assessed;

    match assessed.lowest_risk {
        // Until a model has learned from this cluster, a percentage would be an assumption.
        lowest if assessed.from_prior => {
            page.line(
                if lowest.is_some() {
                    Tone::Warn
                } else {
                    Tone::Plain
                },
                format!("{flag}: {risk_level} risk"),
            );

            lowest
                .iter()
                .for_each(|_| page.line(Tone::Plain, &assessed.unknown_reason));
        }
        Some(lowest) => {
            let range = format!(
                "{} to {}",
                percent(lowest, Fixed(1)),
                percent(*risk, Fixed(1))
            );
            page.line(
                Tone::Warn,
                format!("{flag}: unknown risk, {range} chance of a rollback"),
            );

            page.line(Tone::Plain, &assessed.unknown_reason);
        }
        None => page.line(
            Tone::Plain,
            format!(
                "{flag}: {risk_level} risk, {} chance of a rollback",
                percent(*risk, Fixed(1))
            ),
        ),
    }
}

fn describe_reach(page: &mut Page, assessed: &v1::ImpactAssessment) {
    let sampled = count_text(assessed.sampled_users);
    let daily = count_text(assessed.daily_users);
    let replayed = if assessed.from_listed_users {
        format!("{sampled} listed users; there are about {daily} daily users")
    } else {
        format!("{sampled} of about {daily} daily users")
    };

    page.line(
        Tone::Faint,
        format!("Replayed {replayed}. Ranges are 90% intervals."),
    );

    page.blank();
    page.list(&assessed.stages, "", |stage| {
        [
            ("STAGE", Cell::number(percent(stage.share, Fixed(1)))),
            (
                "AFFECTED",
                interval(stage.affected_share, |share| percent(share, Fixed(1))),
            ),
            ("USERS PER DAY", interval(stage.affected_users, whole)),
        ]
    });

    if assessed
        .stages
        .iter()
        .any(|stage| stage.exposed_revenue.is_some())
    {
        page.heading("Revenue per day");
        page.list(&assessed.stages, "", |stage| {
            [
                ("STAGE", Cell::number(percent(stage.share, Fixed(1)))),
                (
                    "EXPECTED LOSS",
                    Cell::number(if assessed.from_prior {
                        "-".to_owned()
                    } else {
                        amount(stage.expected_loss())
                    }),
                ),
                (
                    "AT RISK IF IT FAILS",
                    interval(stage.revenue_at_risk, amount),
                ),
                (
                    "EXPOSED (WORST CASE)",
                    interval(stage.exposed_revenue, amount),
                ),
            ]
        });
    }

    if !assessed.segments.is_empty() {
        page.heading("Segments at the last stage");
        let rows = assessed.segments.iter().map(|segment| {
            let name = format!("{} = {}", segment.attribute, segment.value);
            vec![
                name.into(),
                interval(segment.affected_share, |share| percent(share, Fixed(1))),
                interval(segment.affected_users, whole),
            ]
        });

        truncated_table(page, &["SEGMENT", "AFFECTED", "USERS PER DAY"], rows);
    }

    if let Some(users) = &assessed.users {
        page.heading(&format!(
            "{} of {} listed users change at 100%",
            users.changed.len(),
            users.tested
        ));

        let variant = |name: &str| {
            Cell::new(if name.is_empty() {
                "(fallback value)"
            } else {
                name
            })
        };

        let rows = users.changed.iter().map(|user| {
            vec![
                Cell::new(&user.targeting_key),
                variant(&user.before),
                variant(&user.after),
            ]
        });

        truncated_table(page, &["USER", "BEFORE", "AFTER"], rows);
    }
}

fn describe_advice(page: &mut Page, assessed: &v1::ImpactAssessment) {
    if assessed.recommended_stages.is_empty() {
        return;
    }
    page.heading("Risk factors");
    factors(page, &assessed.factors);
    page.heading("Recommendation");
    let stages: Vec<String> = assessed
        .recommended_stages
        .iter()
        .map(|stage| percent(stage.share, Fixed(1)))
        .collect();

    let duration = assessed
        .rollout
        .as_ref()
        .map(|rollout| match rollout.seconds {
            Some(seconds) => format!(
                "about {:.1} hours, if it does no harm",
                f64::from(seconds) / 3_600.0
            ),
            None => {
                "over 30 days, for lack of events; advance it by hand, or use --by-time".to_owned()
            }
        });

    page.facts([
        ("stages", stages.join(", ")),
        ("duration", duration.unwrap_or_default()),
        ("window", assessed.recommended_window.clone()),
    ]);

    let Some(rollout) = &assessed.rollout else {
        return;
    };
    page.blank();
    if rollout.by_time {
        page.line(
            Tone::Warn,
            "No harm would be detected. Send traces, or name a metric with --guardrail.",
        );

        return;
    }

    page.list(
        &rollout.checks,
        "Its guardrails are fixed limits.",
        |check| {
            let harm = match check.harm {
                Some(harm) if check.is_rate => format!("{:.1} points worse", 100.0 * harm),
                Some(harm) => format!("{:.0}% worse", (100.0 * harm).ceil()),
                None => "none: too few events".to_owned(),
            };

            [
                ("GUARDRAIL", Cell::new(&check.guardrail)),
                ("HARM THAT THIS TRAFFIC CAN RULE OUT", Cell::new(harm)),
            ]
        },
    );
}

async fn sample(session: &Session, args: SampleArgs) -> Result<(), Failure> {
    let current = session
        .read(v1::GetContextSampleRequest {
            parent: session.parent(),
        })
        .await?;

    let mut sample = current.clone();
    sample
        .excluded_attributes
        .retain(|name| !args.add.contains(name) && !args.remove.contains(name));
    sample
        .excluded_attributes
        .extend(args.remove.iter().cloned().collect::<BTreeSet<_>>());
    sample.excluded_attributes.sort();
    for name in args.add {
        if !sample.attributes.contains(&name) {
            sample.attributes.push(name);
        }
    }

    sample.attributes.retain(|name| !args.remove.contains(name));
    sample.disabled = args.disable || (sample.disabled && !args.enable);
    if sample != current {
        let request = v1::SetContextSampleRequest {
            parent: session.parent(),
            sample: Some(sample),
            ..Default::default()
        };

        sample = session.writer(&args.write)?.write(request).await?;
    }

    session.show(&sample, |page| {
        page.facts([
            (
                "sampling",
                if sample.disabled { "off" } else { "on" }.to_owned(),
            ),
            ("attributes", sample.attributes.join(", ")),
            ("read by rules", sample.rule_attributes.join(", ")),
            ("excluded", sample.excluded_attributes.join(", ")),
            ("sampled users", count_text(sample.sampled_users)),
        ]);

        rehearsed(page, &args.write);
    })
}
