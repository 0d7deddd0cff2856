//! `webhook create|list|ping|delete`.

use clap::{Args, Subcommand};
use featureops_proto::v1::webhook::Format;
use featureops_proto::v1::{self};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Tone};
use featureops_terminal::session::{Session, WriteArgs, rehearsed};
use featureops_terminal::settings;
use featureops_text::format::{count_text, key_of, word_of};

#[derive(Debug, Args)]
pub struct Target {
    /// The webhook's key.
    key: String,
    #[command(flatten)]
    write: WriteArgs,
}

impl Target {
    fn name(&self, session: &Session) -> String {
        if self.key.contains('/') {
            self.key.clone()
        } else {
            format!("{}/webhooks/{}", session.parent(), self.key)
        }
    }

    fn confirm(&self, session: &Session, webhook: &v1::Webhook, text: &str) -> Result<(), Failure> {
        session.show(webhook, |page| {
            page.line(
                Tone::Good,
                format!("webhook {}: {text}", key_of(&webhook.name)),
            );
            if !webhook.secret.is_empty() {
                page.line(
                    Tone::Warn,
                    format!("signing secret, shown only now: {}", webhook.secret),
                );
            }
            rehearsed(page, &self.write);
        })
    }
}

#[derive(Debug, Subcommand)]
pub enum WebhookCommand {
    /// Send signed notifications to a URL.
    #[command(
        after_help = "Example:\n  featureops webhook create ops --url https://hooks.example.com/ops --event incident"
    )]
    Create {
        #[command(flatten)]
        target: Target,
        /// Where events are posted.
        #[arg(long)]
        url: String,
        /// Send Slack messages instead of JSON events.
        #[arg(long)]
        slack: bool,
        /// An event type, or a group: campaign, change, decision, digest, experiment, flag, guardrail, incident, rollout, stale [default: all but decision.reallocate].
        #[arg(long, value_name = "TYPE", value_delimiter = ',')]
        event: Vec<String>,
        /// Only events about these flags.
        #[arg(long, value_name = "KEY", value_delimiter = ',')]
        flag: Vec<String>,
        /// Only events about this team's flags.
        #[arg(long)]
        team: Option<String>,
        /// A further request header, as 'Authorization: Bearer KEY'. Repeat it for several.
        #[arg(long, value_name = "NAME: VALUE")]
        header: Vec<String>,
        /// A JSON file to send as the body, with placeholders such as {{summary}} in its strings.
        #[arg(long, value_name = "FILE", conflicts_with = "slack")]
        template: Option<std::path::PathBuf>,
        /// The address at which people open the console. Messages then link to their page, which a template gets as {{url}}.
        #[arg(long, value_name = "URL")]
        console_url: Option<String>,
    },
    /// List webhooks with their deliveries and last error.
    List,
    /// Queue a test event.
    Ping(Target),
    /// Delete a webhook.
    Delete(Target),
}

pub async fn run(session: &Session, command: WebhookCommand) -> Result<(), Failure> {
    match command {
        WebhookCommand::Create {
            target,
            url,
            slack,
            event,
            flag,
            team,
            header,
            template,
            console_url,
        } => {
            let writer = session.writer(&target.write)?;
            let format = if slack {
                Format::Slack
            } else {
                Format::Generic
            };

            let webhook = v1::Webhook {
                name: target.name(session),
                url,
                format: format.into(),
                events: event,
                flags: flag,
                team: team.unwrap_or_default(),
                console_url: console_url.unwrap_or_default(),
                headers: header
                    .iter()
                    .map(|line| parse_header(line))
                    .collect::<Result<_, _>>()?,
                body_template: template
                    .as_deref()
                    .map(read_template)
                    .transpose()?
                    .unwrap_or_default(),
                ..Default::default()
            };

            let request = v1::CreateWebhookRequest {
                webhook: Some(webhook),
                ..Default::default()
            };

            target.confirm(session, &writer.write(request).await?, "created")
        }
        WebhookCommand::Ping(target) => {
            let request = v1::PingWebhookRequest {
                name: target.name(session),
                ..Default::default()
            };

            let text = "test event queued; 'featureops webhook list' shows the result";
            target.confirm(
                session,
                &session.writer(&target.write)?.write(request).await?,
                text,
            )
        }
        WebhookCommand::Delete(target) => {
            let request = v1::DeleteWebhookRequest {
                name: target.name(session),
                ..Default::default()
            };

            target.confirm(
                session,
                &session.writer(&target.write)?.write(request).await?,
                "deleted",
            )
        }
        WebhookCommand::List => {
            // A cluster's webhooks fit on one page.
            let request = v1::ListWebhooksRequest {
                parent: session.parent(),
                ..Default::default()
            };

            let all = session.read(request).await?;
            let headings = [
                "WEBHOOK",
                "HOST",
                "FORMAT",
                "EVENTS",
                "FLAGS",
                "DELIVERED",
                "FAILED",
                "LAST ERROR",
            ];

            session.show(&all, |page| {
                page.table(
                    &headings,
                    all.webhooks.iter().map(row).collect(),
                    "no webhooks",
                )
            })
        }
    }
}

pub fn parse_header(line: &str) -> Result<(String, String), Failure> {
    let (name, value) = line
        .split_once(':')
        .ok_or_else(|| Failure::usage("--header must have the form 'Name: value'"))?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

fn read_template(path: &std::path::Path) -> Result<String, Failure> {
    let failed = |error: &dyn std::fmt::Display| {
        Failure::usage(format!("--template {}: {error}", path.display()))
    };
    let text = settings::read_bounded(path, 64 << 10).map_err(|error| failed(&error))?;
    match text.trim() {
        "" => Err(failed(&"the file is empty")),
        json => Ok(json.to_owned()),
    }
}

fn row(webhook: &v1::Webhook) -> Vec<Cell> {
    let delivery = webhook.delivery.clone().unwrap_or_default();
    let list = |names: &[String], none: &str| {
        Cell::new(if names.is_empty() {
            none.to_owned()
        } else {
            names.join(", ")
        })
    };

    let retrying = match delivery.retry_time {
        Some(time) => format!("asked to wait until {time}: "),
        None if delivery.attempts > 0 => "retrying: ".to_owned(),
        None => String::new(),
    };

    let format = if webhook.body_template.is_empty() {
        webhook.format().as_str_name()
    } else {
        "TEMPLATE"
    };

    vec![
        Cell::new(key_of(&webhook.name)),
        Cell::new(&webhook.url),
        Cell::new(word_of(format, "")),
        list(&webhook.events, "default"),
        match webhook.team.as_str() {
            "" => list(&webhook.flags, "all"),
            team if webhook.flags.is_empty() => Cell::new(format!("those of team {team}")),
            team => Cell::new(format!("{}, if of team {team}", webhook.flags.join(", "))),
        },
        Cell::number(count_text(delivery.delivered)),
        Cell::number(count_text(delivery.failed)),
        Cell::new(format!("{retrying}{}", delivery.last_error)).tone(Tone::Warn),
    ]
}
