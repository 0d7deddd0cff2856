//! `featureops stale`: find stale flags and remove them from code.

mod code;
mod pull_request;

use clap::Subcommand;

use crate::failure::Failure;
use crate::session::Session;
use code::CodeCommand;

#[derive(Debug, Subcommand)]
pub enum StaleCommand {
    #[command(flatten)]
    Code(CodeCommand),
}

pub fn run(session: &Session, command: StaleCommand) -> Result<(), Failure> {
    match command {
        StaleCommand::Code(CodeCommand::Scan(args)) => code::scan(session, &args, &[]).map(drop),
        StaleCommand::Code(CodeCommand::Remove(args)) => code::remove(session, &args, &[]),
    }
}
