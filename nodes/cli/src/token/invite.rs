//! `token invite`: a link with which a person chooses their password for the console.

use std::time::Duration;

use clap::Args;
use featureops_proto::internal::roles::ScopedRole;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{Session, WriteArgs, verb};
use featureops_text::span::{moment_text, parse_span};

use super::{RoleParser, id_of, name_of, token_with, what};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops token invite anna@example.com --role edit --role approve   # a new person
  featureops token invite anna@example.com                              # a new link, which resets her password
  featureops token invite anna@example.com --cancel                     # the open link stops working

The link works once, and featureops does not send it. A reset ends the person's password and sessions at once.
`token update` changes a person's roles, and `token revoke` removes them. -o json has the link in `link`.")]
pub struct InviteArgs {
    /// An email address, or the name of a person's token.
    person: String,
    /// Role of a new person: view, edit, approve, operate, member or admin, scoped as for `token create`. Repeatable.
    #[arg(long = "role", value_name = "ROLE", value_parser = RoleParser, hide_possible_values = true)]
    roles: Vec<ScopedRole>,
    /// Restrict a new person to this environment, or '*' for all. Repeatable [default: the one that --environment names, or else all].
    #[arg(long = "in", value_name = "ENVIRONMENT", requires = "roles")]
    environments: Vec<String>,
    /// How long the link works, at most 30d [default: 7d].
    #[arg(long, value_name = "DURATION", value_parser = validity)]
    valid: Option<Duration>,
    /// Revoke the open link, and make no new one.
    #[arg(long, conflicts_with_all = ["roles", "environments", "valid"])]
    cancel: bool,
    #[command(flatten)]
    write: WriteArgs,
}

/// The API reads zero seconds as its default.
fn validity(text: &str) -> Result<Duration, String> {
    let span = parse_span(text)?;
    if span.as_secs() == 0 {
        return Err("must be at least 1s; --cancel revokes a link".to_owned());
    }
    Ok(span)
}

pub async fn run(session: &Session, args: InviteArgs, chosen: &[String]) -> Result<(), Failure> {
    let writer = session.writer(&args.write)?;
    let rights = if args.roles.is_empty() {
        v1::Token::default()
    } else {
        token_with(&args.roles, &args.environments, chosen)?
    };

    let seconds = args.valid.map_or(0, |span| span.as_secs());
    let request = v1::InvitePersonRequest {
        token: Some(v1::Token {
            name: name_of(&args.person),
            ..rights
        }),
        valid_seconds: seconds.try_into().unwrap_or(u32::MAX),
        cancel: args.cancel,
        ..Default::default()
    };

    let mut answer = writer.write(request).await?;
    if answer.link.starts_with('/') {
        let node = session.client.server().await;
        answer.link.insert_str(0, node.trim_end_matches('/'));
    }
    session.show(&answer, |page| describe(page, &answer, &args))
}

fn describe(page: &mut Page, answer: &v1::InvitePersonResponse, args: &InviteArgs) {
    let token = answer.token.clone().unwrap_or_default();
    let id = id_of(&token);
    let is_dry_run = args.write.dry_run;
    if args.cancel {
        let verb = verb(is_dry_run, "revoked", "would revoke");
        page.line(Tone::Good, format!("{verb} the link of {id}"));
        return;
    }

    let account = token.account.unwrap_or_default();
    let is_reset = account.last_sign_in_time.is_some() && !account.has_password;
    let summary = if is_reset {
        let verb = verb(is_dry_run, "ended", "would end");
        format!("{verb} the password and the sessions of {id}")
    } else {
        let verb = verb(is_dry_run, "invited", "would invite");
        format!("{verb} {id}: {}", what(&token))
    };
    page.line(Tone::Good, summary);

    if !answer.link.is_empty() {
        let end = moment_text(account.invitation_expire_time.as_ref());
        page.line(Tone::Plain, &answer.link);
        page.line(
            Tone::Warn,
            format!(
                "send this link to them alone; it is shown only now, and works once, until {end}"
            ),
        );
    } else if !is_dry_run {
        let advice = format!(
            "an earlier attempt returned the link; if you lost it, run featureops token invite {id}"
        );
        page.line(Tone::Warn, advice);
    }
}

/// How a person signs in to the console.
pub fn account_text(account: &v1::Account) -> String {
    let password = if account.has_password { "set" } else { "none" };
    let mut parts = vec![password.to_owned()];
    if let Some(end) = &account.invitation_expire_time {
        let state = if account.invitation_expired {
            "a link expired"
        } else {
            "a link works until"
        };
        parts.push(format!("{state} {}", moment_text(Some(end))));
    }
    if let Some(time) = &account.last_sign_in_time {
        parts.push(format!("last signed in {}", moment_text(Some(time))));
        parts.push(format!("sessions: {}", account.sessions));
    }
    parts.join("; ")
}
