//! `trip` and `resume`: the safe variant for everybody, and the way back. Both need a reason, which the audit keeps.

use clap::Args;
use featureops_proto::Collection::Flags;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_terminal::settings::Output;
use featureops_terminal::{failure, session};
use featureops_text::format::key_of;
use featureops_text::reach;

#[derive(Debug, Args)]
pub struct TripArgs {
    /// The flag's key.
    key: String,
    /// Reason, recorded in the audit log.
    #[arg(long)]
    reason: String,
    #[command(flatten)]
    write: WriteArgs,
}

pub async fn trip(session: &Session, args: TripArgs) -> Result<(), Failure> {
    let session = &session.urgent();
    let writer = session.writer(&args.write)?;
    let request = v1::TripFlagRequest {
        name: session.name(Flags, &args.key)?,
        reason: args.reason,
        ..Default::default()
    };

    let flag = writer.change(request).await?;

    // The trip stands, whatever this finds.
    let is_shown = !args.write.dry_run
        && session.settings.output == Output::Table
        && session.client.recording().is_none();
    let reach = match flag.trip.as_ref().filter(|_| is_shown) {
        Some(_) => Some(
            session
                .read(v1::GetTripReachRequest {
                    name: flag.name.clone(),
                })
                .await,
        ),
        None => None,
    };

    session.show(&flag, |page| {
        let safe = flag.safe_variant.as_deref().unwrap_or("the caller's fallback value");
        let verb = verb(args.write.dry_run, "tripped", "would trip");
        page.line(Tone::Bad, format!("{verb} flag {}: it serves {safe} to all users", key_of(&flag.name)));
        match &reach {
            Some(Ok(reach)) => describe_reach(page, reach),
            Some(Err(_)) => page.line(
                Tone::Warn,
                format!(
                    "could not check which nodes have applied it; try: featureops flag get {} --reach",
                    key_of(&flag.name)
                ),
            ),
            None => {}
        }

        if !flag.dependent_flags.is_empty() {
            page.line(
                Tone::Warn,
                format!("check the flags that require it: {}", flag.dependent_flags.join(", ")),
            );
        }

        let command = if flag.trip.is_some() { "resume" } else { "flag on --restore" };
        page.line(
            Tone::Plain,
            format!("resume with: featureops {command} {} --reason ...", key_of(&flag.name)),
        );
    })
}

/// `flag get --reach`.
pub async fn show_reach(session: &Session, key: &str) -> Result<(), Failure> {
    let reach = session
        .read(v1::GetTripReachRequest {
            name: session.name(Flags, key)?,
        })
        .await?;
    session.show(&reach, |page| describe_reach(page, &reach))
}

fn describe_reach(page: &mut Page, reach: &v1::TripReach) {
    let missing = reach::unconfirmed(reach);
    page.line(
        if missing.is_empty() {
            Tone::Plain
        } else {
            Tone::Warn
        },
        reach::summary(reach),
    );
    missing
        .into_iter()
        .for_each(|line| page.line(Tone::Warn, line));
}

pub async fn resume(session: &Session, args: TripArgs) -> Result<(), Failure> {
    let writer = session.writer(&args.write)?;
    let request = v1::ResumeFlagRequest {
        name: session.name(Flags, &args.key)?,
        reason: args.reason,
        ..Default::default()
    };

    let flag = writer
        .change(request)
        .await
        .map_err(|failure| match failure.exit {
            failure::Exit::NotPermitted => failure.note(format!(
                "to request it: featureops change submit --reason TEXT -- resume {} --reason TEXT",
                args.key
            )),
            _ => failure,
        })?;

    flag.waiting_edits
        .iter()
        .for_each(|edit| session::progress(&format!("warning: {edit}")));
    session.show(&flag, |page| {
        let verb = verb(args.write.dry_run, "resumed", "would resume");
        page.line(
            Tone::Good,
            format!(
                "{verb} flag {}, version {}",
                key_of(&flag.name),
                flag.flag_version
            ),
        );

        // Only an experiment with phases has a salt of its own.
        if flag
            .allocation
            .as_ref()
            .is_some_and(|allocation| !allocation.salt.is_empty())
        {
            page.line(
                Tone::Plain,
                "Users are assigned at random again, so earlier harm is not blamed on one variant.",
            );
        }
    })
}
