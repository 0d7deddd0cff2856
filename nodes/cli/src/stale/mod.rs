//! `featureops stale`: find stale flags and remove them from code.

mod code;
mod live;
mod project;
mod pull_request;
mod served;
pub mod task;
mod upload;

use clap::Subcommand;
use code::CodeCommand;
use featureops_coderefs::Keys;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::session::Session;
use featureops_terminal::{calls, failure, session, settings};

#[derive(Debug, Subcommand)]
pub enum StaleCommand {
    #[command(flatten)]
    Live(live::LiveCommand),
    #[command(flatten)]
    Code(CodeCommand),
}

/// How often uploaded scans found a flag. 0 if that cannot be told.
pub async fn references(session: &Session, key: &str) -> u64 {
    // Scans are often uploaded to one environment, while the same code runs in all.
    let caller = session
        .read(v1::GetCallerRequest {})
        .await
        .unwrap_or_default();

    let others = caller
        .environments
        .into_iter()
        .filter(|other| *other != session.settings.environment);

    for environment in [session.settings.environment.clone()]
        .into_iter()
        .chain(others)
    {
        let mut there = session.clone();
        there.settings.environment = environment;
        if let Ok(Some(v1::StaleAssessment {
            code: Some(code), ..
        })) = live::assessment(&there, key).await
        {
            return code.count.into();
        }
    }

    0
}

/// A mistyped key is in no code either. The check works without a node, so any other failure is ignored.
async fn warn_if_unknown(session: &Session, key: &str) {
    let fetched = tokio::time::timeout(live::EVIDENCE_TIMEOUT, calls::flag(session, key)).await;
    if matches!(fetched, Ok(Err(failure)) if failure.exit == failure::Exit::NotFound) {
        let environment = &session.settings.environment;
        session::progress(&format!(
            "warning: {environment} has no flag {key}; check its spelling"
        ));
    }
}

pub async fn run(session: &Session, command: StaleCommand) -> Result<(), Failure> {
    match command {
        StaleCommand::Live(command) => live::run(session, command).await,
        StaleCommand::Code(CodeCommand::Scan(args)) if args.needs_server() => {
            upload::run(session, &args).await
        }
        StaleCommand::Code(CodeCommand::Scan(args)) => {
            code::scan(session, &args, Keys::default())?.outcome()
        }
        StaleCommand::Code(CodeCommand::Remove(args)) if args.check => {
            let report = task::check(&args.path, &args.source, &args.flag)?;
            session.show_value(&report, |page| task::describe(page, &report))?;
            warn_if_unknown(session, &args.flag).await;
            task::outcome(&report, &args.flag)
        }
        StaleCommand::Code(CodeCommand::Remove(args)) => {
            let flag = match live::assessment(session, &args.flag).await {
                Err(_) if args.force => None,
                answer => answer?,
            };

            if args.task {
                let typed = args
                    .value
                    .as_ref()
                    .map(|_| served::value(session, &args, flag.as_ref()))
                    .transpose()?;

                let report = task::task(
                    &args.path,
                    &args.source,
                    &args.flag,
                    flag.as_ref(),
                    typed.as_deref(),
                )?;

                session.show_value(&report, |page| task::describe(page, &report))?;

                // A page would replace the patch's tabs.
                let patch = report
                    .get("patch")
                    .and_then(|patch| patch.as_str())
                    .filter(|patch| !patch.is_empty());

                let patch = patch.filter(|_| session.settings.output == settings::Output::Table);
                return patch.map_or(Ok(()), |patch| session::print(&format!("\nPatch\n{patch}")));
            }

            let value = served::value(session, &args, flag.as_ref())?;
            code::remove(
                session,
                &args,
                &value,
                &flag
                    .map(|flag| live::evidence(session, flag))
                    .unwrap_or_default(),
            )
            .await
        }
    }
}
