//! `stale report|explain|keep|delete-scan`: the commands that ask a server.

use std::time::Duration;

use clap::Subcommand;
use featureops_proto::Collection::Flags;
use featureops_proto::v1::stale_assessment::Category;
use featureops_proto::v1::{self};
use featureops_terminal::failure::{Exit, Failure};
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_text::format::{Decimals::Fixed, percent, shell_word, value_text};

use crate::flag::usage::{self, date_text};
use crate::model::{factors, notes};

const SCAN_HINT: &str = "To add code references, run `featureops stale scan PATH --upload`. \
                         `featureops stale delete-scan` deletes an old scan.";

pub const EVIDENCE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Subcommand)]
pub enum LiveCommand {
    /// List the flags that are safe to remove or need a review.
    Report {
        /// Also list healthy and exempt flags. JSON and YAML always do.
        #[arg(long, conflicts_with = "weekly")]
        all: bool,
        /// Show the report that the cluster saved at the start of this week.
        #[arg(long)]
        weekly: bool,
        /// Only the flags of this owner.
        #[arg(long, conflicts_with = "weekly")]
        owner: Option<String>,
    },
    /// Show the evidence for and against removing a flag.
    Explain { key: String },
    /// Mark a flag as still needed for 90 days. The model learns from it.
    Keep {
        key: String,
        #[arg(long)]
        reason: Option<String>,
        #[command(flatten)]
        write: WriteArgs,
    },
    /// Delete the uploaded scan of a repository that is no longer deployed.
    DeleteScan {
        repository: String,
        #[command(flatten)]
        write: WriteArgs,
    },
}

pub async fn run(session: &Session, command: LiveCommand) -> Result<(), Failure> {
    match command {
        LiveCommand::Report { all, weekly, owner } => {
            let mut report = if weekly {
                weekly_report(session).await?
            } else {
                report(session).await?
            };

            if let Some(owner) = &owner {
                limit_to_owner(&mut report, owner)?;
            }

            report.flags.sort_by(|a, b| {
                a.category
                    .cmp(&b.category)
                    .then(b.probability.total_cmp(&a.probability))
            });

            session.show(&report, |page| describe_report(page, &report, all))
        }
        LiveCommand::Explain { key } => {
            let assessed = explain(session, &key).await?;
            session.show(&assessed, |page| describe(page, &assessed))
        }
        LiveCommand::Keep { key, reason, write } => {
            let writer = session.writer(&write)?;
            let request = v1::KeepFlagRequest {
                name: session.name(Flags, &key)?,
                reason: reason.unwrap_or_default(),
                ..Default::default()
            };

            let kept = writer.write(request).await?;
            let verb = verb(write.dry_run, "marked", "would mark");
            session.show_done(&kept, format!("{verb} {} as needed for 90 days", kept.flag))
        }
        LiveCommand::DeleteScan { repository, write } => {
            let request = v1::DeleteCodeScanRequest {
                name: scan_name(session, &repository),
                ..Default::default()
            };

            let deleted = session.writer(&write)?.write(request).await?;
            let verb = verb(write.dry_run, "deleted", "would delete");
            session.show_done(&deleted, format!("{verb} the scan of {repository}"))
        }
    }
}

pub fn scan_name(session: &Session, repository: &str) -> String {
    format!("{}/scans/{repository}", session.parent())
}

async fn explain(session: &Session, key: &str) -> Result<v1::StaleAssessment, Failure> {
    session
        .read(v1::ExplainStaleFlagRequest {
            name: session.name(Flags, key)?,
        })
        .await
}

async fn weekly_report(session: &Session) -> Result<v1::StaleReport, Failure> {
    session
        .read(v1::GetWeeklyStaleReportRequest {
            parent: session.parent(),
        })
        .await
}

async fn report(session: &Session) -> Result<v1::StaleReport, Failure> {
    let mut all = v1::StaleReport::default();
    loop {
        let request = v1::GetStaleReportRequest {
            parent: session.parent(),
            page_size: 500,
            page_token: all.next_page_token,
            ..Default::default()
        };

        let page = session.read(request).await?;
        all.flags.extend(page.flags);
        for (category, count) in page.totals {
            *all.totals.entry(category).or_default() += count;
        }
        all = v1::StaleReport {
            flags: all.flags,
            totals: all.totals,
            ..page
        };

        if all.next_page_token.is_empty() {
            return Ok(all);
        }
    }
}

fn limit_to_owner(report: &mut v1::StaleReport, owner: &str) -> Result<(), Failure> {
    report
        .flags
        .retain(|flag| flag.owner.eq_ignore_ascii_case(owner));
    if report.flags.is_empty() {
        let failure = Failure::new(Exit::NotFound, format!("no flag has the owner {owner}"));
        return Err(failure.note("'featureops stale report --all' shows each flag's owner"));
    }

    // Keys that no flag has belong to no owner.
    report.unknown_keys.clear();
    report.totals.clear();
    for flag in &report.flags {
        *report
            .totals
            .entry(flag.category().as_str_name().to_owned())
            .or_default() += 1;
    }
    Ok(())
}

/// A dash for a flag that stays. A safety rule may keep it, whatever the model says.
fn chance_text(flag: &v1::StaleAssessment) -> String {
    match flag.category() {
        Category::Healthy | Category::Exempt => "-".to_owned(),
        _ => percent(flag.probability, Fixed(1)),
    }
}

fn title(category: Category) -> &'static str {
    match category {
        Category::SafeToRemove => "Safe to remove",
        Category::Review | Category::Unspecified => "Review",
        Category::Healthy => "Healthy",
        Category::Exempt => "Exempt",
    }
}

fn describe_report(page: &mut Page, report: &v1::StaleReport, all: bool) {
    let categories = [
        Category::SafeToRemove,
        Category::Review,
        Category::Healthy,
        Category::Exempt,
    ];

    let [safe, review, healthy, exempt] =
        categories.map(|category| report.totals.get(category.as_str_name()).unwrap_or(&0));
    let date = date_text(report.create_time);
    page.line(
        Tone::Plain,
        format!(
            "{date}: {safe} safe to remove, {review} to review, {healthy} healthy, {exempt} exempt"
        ),
    );

    for category in categories
        .into_iter()
        .filter(|category| all || *category <= Category::Review)
    {
        page.heading(title(category));
        page.list(
            report
                .flags
                .iter()
                .filter(|flag| flag.category() == category),
            "none",
            |flag| {
                let [_, last_use] = usage::cells(flag.usage.as_ref());
                [
                    ("FLAG", Cell::new(&flag.flag)),
                    ("P(SAFE)", Cell::number(chance_text(flag))),
                    ("STALE BY", Cell::new(date_text(flag.stale_time))),
                    ("LAST USED", last_use),
                    (
                        "REFERENCES",
                        Cell::number(
                            flag.code
                                .as_ref()
                                .map_or_else(|| "-".to_owned(), |code| code.count.to_string()),
                        ),
                    ),
                    ("OWNER", Cell::new(&flag.owner)),
                    (
                        "REASON",
                        Cell::new(flag.reasons.first().map_or("", String::as_str)),
                    ),
                ]
            },
        );
    }

    usage::unknown_keys(page, &report.unknown_keys);
    notes(page, &report.notes);
    if !report.notes.is_empty() && report.flags.iter().all(|flag| flag.code.is_none()) {
        page.line(Tone::Plain, SCAN_HINT);
    }
}

fn describe(page: &mut Page, flag: &v1::StaleAssessment) {
    page.line(
        Tone::Plain,
        format!("{}: {}", flag.flag, title(flag.category()).to_lowercase()),
    );

    let value = flag.fixed_value.as_ref().map(value_text);
    page.facts([
        ("probability safe", percent(flag.probability, Fixed(1))),
        ("stale by", date_text(flag.stale_time)),
        ("always serves", value.clone().unwrap_or_default()),
        ("owner", flag.owner.clone()),
    ]);

    page.heading("Reasons");
    page.lines(Tone::Plain, &flag.reasons);
    page.blank();
    factors(page, &flag.factors);
    if let Some(counts) = &flag.usage {
        usage::describe(page, counts);
    }
    if let Some(code) = &flag.code {
        page.heading(&format!("Code references outside tests: {}", code.count));
        page.lines(Tone::Plain, &code.locations);
    }

    if flag.category() == Category::SafeToRemove {
        page.heading("Next steps");
        if let Some(value) = value.filter(|_| flag.code.as_ref().is_none_or(|code| code.count > 0))
        {
            page.line(
                Tone::Plain,
                format!(
                    "featureops stale remove PATH --flag {} --value {} --diff",
                    flag.flag,
                    shell_word(&value)
                ),
            );
        }

        page.line(
            Tone::Plain,
            format!(
                "featureops flag archive {}   # once no deployed code reads it",
                flag.flag
            ),
        );
    }

    notes(page, &flag.notes);
    if flag.code.is_none() {
        page.line(Tone::Plain, SCAN_HINT);
    }
}

/// The server's assessment for a removal, which also works without a server.
pub async fn assessment(
    session: &Session,
    key: &str,
) -> Result<Option<v1::StaleAssessment>, Failure> {
    let Ok(answer) = tokio::time::timeout(EVIDENCE_TIMEOUT, explain(session, key)).await else {
        return Ok(None);
    };
    let is_unknown = answer
        .as_ref()
        .is_err_and(|failure| failure.exit == Exit::NotFound);
    let environment = session.parent();

    // A misspelled environment must not switch off the comparison with the served value.
    if is_unknown
        && environment != "environments/production"
        && crate::flag::fetch_all(session, false)
            .await?
            .flags
            .is_empty()
    {
        return Err(Failure::refused(format!(
            "{environment} has no flags; check --environment, or pass --force"
        )));
    }

    Ok(answer.ok())
}

/// An assessment as lines of a pull request's description.
pub fn evidence(session: &Session, flag: v1::StaleAssessment) -> Vec<String> {
    let verdict = title(flag.category());
    let mut lines = vec![format!(
        "{verdict} in {}; probability that removal is safe: {}",
        session.parent(),
        percent(flag.probability, Fixed(1))
    )];
    lines.extend(
        flag.fixed_value
            .map(|value| format!("Always serves {}", value_text(&value))),
    );
    lines.extend(
        flag.usage
            .map(|usage| format!("Evaluations in the last 30 days: {}", usage.evaluations)),
    );
    [lines, flag.reasons, flag.notes].concat()
}
