//! `campaign create|list|status|approve|pause|resume|stop`, and `decision digest`.

mod create;
mod show;

use clap::{Args, Subcommand};
use featureops_api::rpc::campaign_service_client::CampaignServiceClient;
use featureops_proto::internal::names;
use featureops_proto::v1;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_terminal::failure::Failure;
use featureops_terminal::recording::unsupported;
use featureops_terminal::session::{Session, WriteArgs};

use crate::listing::{MAX_LISTED, read_pages};

#[derive(Debug, Args)]
pub struct Target {
    /// The campaign's key.
    key: String,
    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Debug, Subcommand)]
pub enum CampaignCommand {
    /// Start optimizing a flag: generate variants, test them, ship the winner, and repeat.
    #[command(
        after_help = "Example:\n  featureops campaign create cta --flag checkout-button --primary-metric purchase --guardrail error"
    )]
    Create(Box<create::CreateArgs>),
    /// List campaigns.
    List,
    /// Show what a campaign is doing, its rounds, and its lift against the holdout.
    Status {
        /// The campaign's key.
        key: String,
    },
    /// Approve the proposed variants that `status` shows.
    Approve {
        #[command(flatten)]
        target: Target,
        /// Variants to reject instead. They are never proposed again.
        #[arg(long, value_name = "VARIANT", value_delimiter = ',')]
        reject: Vec<String>,
    },
    /// Pause a campaign. A running round keeps its weights and guardrails.
    Pause(Target),
    /// Continue a paused campaign at the same step, or give a campaign more variants to test.
    Resume {
        #[command(flatten)]
        target: Target,
        /// Another variant to test: an existing one, or a new one with a JSON or text value. Repeatable.
        #[arg(long, value_name = "NAME[=VALUE]")]
        idea: Vec<String>,
    },
    /// End a campaign and its running round. The variants that it has shipped stay.
    Stop(Target),
}

#[derive(Clone, Copy)]
enum Change {
    Pause,
    Resume,
    Stop,
}

fn name(session: &Session, key: &str) -> String {
    if key.contains('/') {
        key.to_owned()
    } else {
        names::child(&session.parent(), "campaigns", key)
    }
}

pub async fn run(session: &Session, command: CampaignCommand) -> Result<(), Failure> {
    let (campaign, target) = match command {
        CampaignCommand::List => return list(session).await,
        CampaignCommand::Status { key } => {
            let campaign = session
                .read(v1::GetCampaignRequest {
                    name: name(session, &key),
                })
                .await?;

            return session.show(&campaign, |page| show::status(page, &campaign));
        }
        CampaignCommand::Create(args) => (create::run(session, &args).await?, args.target),
        CampaignCommand::Approve { target, reject } => {
            (review(session, &target, reject).await?, target)
        }
        CampaignCommand::Pause(target) => {
            (change(session, &target, Change::Pause, &[]).await?, target)
        }
        CampaignCommand::Resume { target, idea } => (
            change(session, &target, Change::Resume, &idea).await?,
            target,
        ),
        CampaignCommand::Stop(target) => {
            (change(session, &target, Change::Stop, &[]).await?, target)
        }
    };

    session.show_write(&campaign, &target.write, show::summary)
}

async fn change(
    session: &Session,
    target: &Target,
    change: Change,
    ideas: &[String],
) -> Result<v1::Campaign, Failure> {
    let id = target.write.id()?;
    let request = v1::ChangeCampaignRequest {
        name: name(session, &target.key),
        request_id: id.clone(),
        validate_only: target.write.dry_run,
        etag: String::new(),
        ideas: ideas.iter().map(|text| create::idea(text)).collect(),
    };

    if let Some(recording) = session.client.recording() {
        let operation = match change {
            Change::Pause => return Err(unsupported()),
            Change::Resume => Operation::ResumeCampaign(request),
            Change::Stop => Operation::StopCampaign(request),
        };
        recording.push(operation, target.write.dry_run)?;
        return Ok(v1::Campaign::default());
    }

    let call = |channel, request| async move {
        let mut client = CampaignServiceClient::new(channel);
        match change {
            Change::Pause => client.pause_campaign(request).await,
            Change::Resume => client.resume_campaign(request).await,
            Change::Stop => client.stop_campaign(request).await,
        }
    };

    session.client.write(&id, request, call).await
}

async fn review(
    session: &Session,
    target: &Target,
    rejected_variants: Vec<String>,
) -> Result<v1::Campaign, Failure> {
    let request = v1::ReviewCampaignRequest {
        name: name(session, &target.key),
        rejected_variants,
        ..Default::default()
    };
    session.writer(&target.write)?.write(request).await
}

async fn list(session: &Session) -> Result<(), Failure> {
    let all = read_pages(
        session,
        MAX_LISTED,
        100,
        v1::ListCampaignsRequest::default(),
    )
    .await?;
    session.show(&all, |page| show::list(page, &all.campaigns))
}

pub async fn digest(session: &Session, window_seconds: u32) -> Result<(), Failure> {
    let digest = session
        .read(v1::GetDecisionDigestRequest {
            parent: session.parent(),
            window_seconds,
        })
        .await?;
    session.show(&digest, |page| show::digest(page, &digest))
}
