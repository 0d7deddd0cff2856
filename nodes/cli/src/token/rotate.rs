//! `token rotate`: a new secret under the same name.

use std::time::Duration;

use clap::Args;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_text::span::{moment_text, parse_span};
use prost_types::Timestamp;

use super::{ends, id_of, moment, name_of, resolve};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops token rotate shop --expires +90d       # the old secret works for another day
  featureops token rotate ci --overlap 0            # after a leak: the old secret stops at once

The token keeps its name, roles, schedules and change requests. -o json has the new secret in `secret`.")]
pub struct RotateArgs {
    name_or_secret: String,
    /// How long the old secret keeps working, at most 90d.
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = parse_span)]
    overlap: Duration,
    /// The token's new expiry, as for `token create` [default: unchanged].
    #[arg(long, value_name = "TIME", value_parser = moment)]
    expires: Option<Timestamp>,
    #[command(flatten)]
    write: WriteArgs,
}

pub async fn run(session: &Session, args: RotateArgs) -> Result<(), Failure> {
    let writer = session.writer(&args.write)?;
    let request = v1::RotateTokenRequest {
        name: name_of(&resolve(session, args.name_or_secret).await?),
        overlap_seconds: args.overlap.as_secs().try_into().unwrap_or(u32::MAX),
        expire_time: args.expires,
        ..Default::default()
    };

    let answer = writer.write(request).await?;
    session.show(&answer, |page| describe(page, &answer, args.write.dry_run))
}

fn describe(page: &mut Page, answer: &v1::RotateTokenResponse, is_dry_run: bool) {
    let token = answer.token.clone().unwrap_or_default();
    let id = id_of(&token);
    let overlap = match token.earlier_secrets.last() {
        Some(secret) => format!("works until {}", moment_text(secret.expire_time.as_ref())),
        None => "stops working at once".to_owned(),
    };

    let verb = verb(is_dry_run, "rotated", "would rotate");
    page.line(
        Tone::Good,
        format!(
            "{verb} {id}; the old secret {overlap}, and the new one expires: {}",
            ends(&token)
        ),
    );
    if !answer.secret.is_empty() {
        page.line(Tone::Plain, &answer.secret);
        page.line(
            Tone::Warn,
            "the secret is shown only once; give it to everyone who uses the old one",
        );
    } else if !is_dry_run {
        let advice = format!(
            "an earlier attempt returned the secret; if you lost it, run featureops token rotate {id} again"
        );
        page.line(Tone::Warn, advice);
    }
}
