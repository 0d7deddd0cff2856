//! `budget get|set`: how much the ledgers of experiments may hold, on every node alike.

use clap::{Args, Subcommand};
use featureops_proto::internal::cut::more_text;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, rehearsed};
use featureops_text::format::{count_text, share_text};

#[derive(Debug, Subcommand)]
pub enum BudgetCommand {
    /// Show the budgets and current usage.
    Get,
    /// Set budgets. Omitted ones are unchanged.
    #[command(after_help = "Example: allow more users (15 bytes of memory each)
  featureops budget set --experiment-units 33554432 --units 134217728")]
    Set {
        #[command(flatten)]
        budgets: BudgetArgs,
        /// Permanently drop users that exceed the new budget. Use --dry-run to see the affected
        /// experiments.
        #[arg(long)]
        thin: bool,
        #[command(flatten)]
        request: WriteArgs,
    },
}

/// 0 is the starting value.
#[derive(Debug, Args)]
pub struct BudgetArgs {
    /// Maximum exposed users per experiment. At the limit, its sampling rate is halved.
    #[arg(long, value_name = "COUNT")]
    experiment_units: Option<u64>,
    /// Maximum exposed users in total. At the limit, the largest experiment's sampling rate is halved.
    #[arg(long, value_name = "COUNT")]
    units: Option<u64>,
    /// Maximum per-user sums per experiment. Beyond it, sums are merged into hash clusters.
    #[arg(long, value_name = "COUNT")]
    experiment_sums: Option<u64>,
    /// Maximum per-user sums in total. Beyond it, the largest experiment's sums are merged.
    #[arg(long, value_name = "COUNT")]
    sums: Option<u64>,
    /// Maximum users that changed variants, per experiment. Enforced like --experiment-units.
    #[arg(long, value_name = "COUNT")]
    experiment_crossed: Option<u64>,
    /// Maximum per-user sums of capped metrics, per experiment. Enforced like --experiment-units.
    #[arg(long, value_name = "COUNT")]
    experiment_capped: Option<u64>,
    /// Maximum links between ids, per experiment; a visitor who signs in takes two. Enforced like --experiment-units.
    #[arg(long, value_name = "COUNT")]
    experiment_links: Option<u64>,
    /// Maximum links in total. Enforced like --units.
    #[arg(long, value_name = "COUNT")]
    links: Option<u64>,
    /// Memory for records, models, telemetry and decisions, in MiB. At the limit, the oldest telemetry is dropped.
    #[arg(long, value_name = "MIB")]
    stores: Option<u32>,
}

impl BudgetArgs {
    fn over(&self, set: v1::Budgets) -> v1::Budgets {
        v1::Budgets {
            experiment_units: self.experiment_units.unwrap_or(set.experiment_units),
            units: self.units.unwrap_or(set.units),
            experiment_sums: self.experiment_sums.unwrap_or(set.experiment_sums),
            sums: self.sums.unwrap_or(set.sums),
            experiment_crossed: self.experiment_crossed.unwrap_or(set.experiment_crossed),
            experiment_capped: self.experiment_capped.unwrap_or(set.experiment_capped),
            experiment_links: self.experiment_links.unwrap_or(set.experiment_links),
            links: self.links.unwrap_or(set.links),
            store_bytes: self
                .stores
                .map_or(set.store_bytes, |mebibytes| u64::from(mebibytes) << 20),
        }
    }

    fn is_empty(&self) -> bool {
        let units = [
            self.experiment_units,
            self.units,
            self.experiment_crossed,
            self.experiment_capped,
        ];
        let others = [
            self.experiment_sums,
            self.sums,
            self.experiment_links,
            self.links,
        ];
        units.iter().chain(&others).all(Option::is_none) && self.stores.is_none()
    }
}

pub async fn run(session: &Session, command: BudgetCommand) -> Result<(), Failure> {
    match command {
        BudgetCommand::Get => {
            let status = fetch(session).await?;
            session.show(&status, |page| describe(page, &status))
        }
        BudgetCommand::Set {
            budgets,
            thin,
            request,
        } => {
            if budgets.is_empty() {
                return Err(Failure::usage(
                    "nothing to set: give --experiment-units, --units, --experiment-sums, --sums, --experiment-crossed, --experiment-capped, --experiment-links, --links or --stores",
                ));
            }

            // Read, changed and written back under its etag: two people at once get a conflict and not a lost change.
            let now = fetch(session).await?;
            let message = v1::SetBudgetsRequest {
                budgets: Some(budgets.over(now.set.unwrap_or_default())),
                etag: now.etag,
                thin,
                ..Default::default()
            };

            let written = session.writer(&request)?.write(message).await?;
            session.show(&written, |page| {
                describe(page, &written);
                thinned(page, &written);
                rehearsed(page, &request);
            })
        }
    }
}

async fn fetch(session: &Session) -> Result<v1::BudgetsStatus, Failure> {
    session.read(v1::GetBudgetsRequest {}).await
}

fn describe(page: &mut Page, status: &v1::BudgetsStatus) {
    let budgets = status.budgets.unwrap_or_default();
    page.facts([
        ("users per experiment", count_text(budgets.experiment_units)),
        (
            "users in total",
            format!(
                "{}, {} held",
                count_text(budgets.units),
                count_text(status.units)
            ),
        ),
        ("sums per experiment", count_text(budgets.experiment_sums)),
        (
            "sums in total",
            format!(
                "{}, {} held",
                count_text(budgets.sums),
                count_text(status.sums)
            ),
        ),
        (
            "crossed users per experiment",
            count_text(budgets.experiment_crossed),
        ),
        (
            "capped sums per experiment",
            count_text(budgets.experiment_capped),
        ),
        ("links per experiment", count_text(budgets.experiment_links)),
        ("links in total", count_text(budgets.links)),
        (
            "stores",
            format!(
                "{} MiB, {} MiB held",
                budgets.store_bytes >> 20,
                status.store_bytes >> 20
            ),
        ),
    ]);
}

/// Whom units left, or would.
fn thinned(page: &mut Page, status: &v1::BudgetsStatus) {
    if status.thinned.is_empty() {
        return;
    }
    page.heading("Users dropped permanently");
    page.list(&status.thinned, "", |one| {
        [
            ("EXPERIMENT", Cell::new(&one.name)),
            ("USERS", Cell::number(count_text(one.units))),
            (
                "STILL COUNTED",
                Cell::number(share_text((one.kept * 10_000.0).round() as u32)),
            ),
        ]
    });
    let left_out = (status.thinned_count as usize).saturating_sub(status.thinned.len());
    if let Some(more) = more_text(left_out) {
        page.line(Tone::Warn, format!("{more} experiments"));
    }
}
