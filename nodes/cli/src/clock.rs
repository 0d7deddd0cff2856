//! `clock status|confirm`: show cluster time, and accept a clock jump.

use clap::Subcommand;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, progress, verb};
use featureops_text::span::{moment_text, parse_moment};
use prost_types::Timestamp;

#[derive(Debug, Subcommand)]
pub enum ClockCommand {
    /// Compare cluster time with the node's clock.
    Status,
    /// Accept a jump of more than 7 days. Overdue schedules run and attribution windows close; this cannot be undone.
    Confirm {
        /// Today's date, as YYYY-MM-DD. It must match the node's clock.
        #[arg(value_parser = parse_moment)]
        date: Timestamp,
        #[command(flatten)]
        write: WriteArgs,
    },
}

pub async fn run(session: &Session, command: ClockCommand) -> Result<(), Failure> {
    match command {
        ClockCommand::Status => {
            let status = session.read(v1::GetClockRequest {}).await?;
            session.show(&status, |page| describe(page, &status))
        }
        ClockCommand::Confirm { date, write } => {
            let request = v1::ConfirmTimeRequest {
                time: Some(date),
                ..Default::default()
            };

            let status = session.writer(&write)?.write(request).await?;
            session.show(&status, |page| {
                page.line(
                    Tone::Good,
                    format!(
                        "{} the time",
                        verb(write.dry_run, "confirmed", "would confirm")
                    ),
                );

                describe(page, &status);
            })
        }
    }
}

/// Warns if cluster time waits for a confirmation, because nothing then happens at its stated time.
pub async fn warn_if_behind(session: &Session) -> Result<(), Failure> {
    let status = session.read(v1::GetClockRequest {}).await?;
    if status.needs_confirmation {
        progress(&format!(
            "warning: cluster time is {}, more than 7 days behind the node's clock, so schedules and their ends run that much later; see: featureops clock status",
            moment_text(status.cluster_time.as_ref())
        ));
    }
    Ok(())
}

fn describe(page: &mut Page, status: &v1::ClockStatus) {
    page.facts([
        ("cluster time", moment_text(status.cluster_time.as_ref())),
        ("node clock", moment_text(status.node_time.as_ref())),
    ]);
    if status.needs_confirmation {
        page.line(
            Tone::Warn,
            "The node's clock is more than 7 days ahead and is not followed. If it is wrong, correct it.",
        );
        page.line(
            Tone::Warn,
            "If it is right, review 'featureops schedule list', then run 'featureops clock confirm DATE'.",
        );
        page.line(
            Tone::Warn,
            "Until then, tokens that expire between these times can still evaluate and send events, unless you revoke them.",
        );
    }
}
