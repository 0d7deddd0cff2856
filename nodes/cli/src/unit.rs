//! `unit erase`.

use clap::Subcommand;
use featureops_proto::v1;

use super::failure::Failure;
use super::page::Tone;
use super::render::count_text;
use super::session::{Session, WriteArgs, verb};
use featureops_api::rpc::ledger_service_client::LedgerServiceClient;

#[derive(Debug, Subcommand)]
pub enum UnitCommand {
    /// Erase a unit from experiments, samples and segment lists. Requires a human caller.
    #[command(
        after_help = "Deletes the unit's exposures, metric values and pending events, and removes its contribution to experiment results. The audit log records the erasure but not the key. A new exposure enrolls the unit again, so stop sending its events first.

Examples:
  featureops unit erase --key user-17 --dry-run
  featureops unit erase --key user-17 --all-environments"
    )]
    Erase {
        /// The unit's targeting key.
        #[arg(long)]
        key: String,
        /// Erase it in every environment.
        #[arg(long)]
        all_environments: bool,
        #[command(flatten)]
        write: WriteArgs,
    },
}

pub async fn run(session: &Session, command: UnitCommand) -> Result<(), Failure> {
    let UnitCommand::Erase { key, all_environments, write } = command;
    let id = write.id()?;
    let request = v1::EraseUnitRequest {
        parent: if all_environments { "environments/-".to_owned() } else { session.parent() },
        unit: key,
        request_id: id.clone(),
        validate_only: write.dry_run,
    };
    let erased = session
        .client
        .write(&id, request, |channel, request| async move {
            LedgerServiceClient::new(channel).erase_unit(request).await
        })
        .await?;
    session.show(&erased, |page| {
        let verb = verb(write.dry_run, "erased", "would erase");
        if erased.experiments + erased.waiting + erased.segments == 0 {
            page.line(
                Tone::Warn,
                "no data found for this unit; check that the key matches what your services send",
            );
        } else {
            page.line(Tone::Good, format!("{verb} the unit, at position {}", erased.position));
        }
        let some = |count: u32| if count == 0 { "none".to_owned() } else { count_text(u64::from(count)) };
        page.facts([
            ("experiments", some(erased.experiments)),
            ("enrollments", some(erased.stays)),
            ("sums", some(erased.sums)),
            ("recent markers", some(erased.marks)),
            ("sampled", some(erased.sampled)),
            ("pending events", some(erased.waiting)),
            ("segments", some(erased.segments)),
        ]);
        page.heading("Not erased");
        for stays in &erased.stays_until {
            page.line(Tone::Plain, format!("- {stays}"));
        }
    })
}
