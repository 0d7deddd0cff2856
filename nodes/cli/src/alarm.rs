//! `alarm`: what an outside monitor runs when it sees harm. The flag is rolled back if its protection level allows,
//! else a decision waits for a person.

use clap::Args;
use featureops_proto::Collection::Flags;
use featureops_proto::v1;
use featureops_proto::v1::decision::Status;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::Tone;
use featureops_terminal::session::{Session, WriteArgs};
use featureops_text::format::key_of;

#[derive(Debug, Args)]
pub struct AlarmArgs {
    /// The flag's key.
    key: String,
    /// Name of the monitor raising the alarm.
    #[arg(long)]
    source: String,
    /// What the monitor detected.
    #[arg(long)]
    reason: String,
    #[command(flatten)]
    write: WriteArgs,
}

pub async fn run(session: &Session, args: AlarmArgs) -> Result<(), Failure> {
    let writer = session.writer(&args.write)?;
    let request = v1::RaiseAlarmRequest {
        name: session.name(Flags, &args.key)?,
        source: args.source,
        reason: args.reason,
        ..Default::default()
    };

    let answer = writer.write(request).await?;

    let status = if answer.tripped || answer.undone || args.write.dry_run {
        None
    } else {
        let name = answer.decision.clone();
        let decision = session.read(v1::GetDecisionRequest { name }).await;
        decision.ok().map(|decision| decision.status())
    };

    session.show(&answer, |page| {
        let number = key_of(&answer.decision);
        if args.write.dry_run {
            let what = if answer.tripped {
                "trip the flag"
            } else if answer.undone {
                "undo the rollout"
            } else {
                "wait for approval"
            };
            page.line(Tone::Good, format!("the alarm would {what}; nothing was changed"));
            return;
        }

        if answer.tripped {
            page.line(Tone::Bad, format!("tripped flag {} by decision {number}", args.key));
        } else if answer.undone {
            page.line(Tone::Bad, format!("undid the rollout of {} by decision {number}", args.key));
        } else if status == Some(Status::Shadow) {
            page.line(Tone::Warn, format!("decision {number} is only recorded, because the protection level is observe"));
        } else {
            page.line(
                Tone::Warn,
                format!(
                    "decision {number} needs approval: the protection level does not allow an automatic \
                 rollback"
                ),
            );

            page.line(Tone::Plain, format!("approve with: featureops decision approve {number}"));
        }

        page.line(Tone::Plain, format!("read it with: featureops decision show {number}"));
    })
}
