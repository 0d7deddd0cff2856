//! Signing in with a password, a token or an identity provider, and signing out.

pub mod identity;
pub mod oidc;
mod password;

use axum::response::Response;
use featureops_proto::internal::person;
use featureops_proto::v1;
use featureops_proto::v1::sign_in_options::Passwords;
use maud::{Html, html};
pub use password::first_admin_form;
use tonic::{Code, Status};

use crate::api::Api;
use crate::context::Context;
use crate::session::{Jar, Session};
use crate::ui::{self, layout};
use crate::{Console, Result, response};

const NEXT_BYTES_MAX: usize = 1_024;

/// Whether the page is for visitors who may not be signed in.
pub fn serves(cx: &Context) -> bool {
    matches!(
        cx.segment(0),
        "sign-in" | "sign-out" | "join" | "first-admin" | "password"
    )
}

pub async fn serve(console: &Console, cx: &Context, jar: &mut Jar<'_>) -> Result<Response> {
    let next = local_target(cx.form.raw("next"));
    let has_password = cx.form.get("password").is_some();
    let target = match (cx.path.as_str(), cx.posted, &console.oidc) {
        ("join", ..) => return Ok(password::join(cx, jar).await),
        ("first-admin", ..) => return password::first_admin(cx, jar, next).await,
        ("password", ..) => return password::change(cx, jar).await,
        ("sign-in", true, _) if has_password => {
            password::sign_in(cx, jar).await.map(|()| next.to_owned())
        }
        ("sign-in", true, _) => with_token(cx, jar).await.map(|()| next.to_owned()),
        ("sign-in/oidc", false, Some(provider)) => provider.begin(cx, jar, next).await,
        ("sign-in/callback", false, Some(provider)) => provider.finish(cx, jar).await,
        ("sign-out", true, _) => {
            sign_out(console, cx, jar).await?;
            Ok("/console/sign-in".to_owned())
        }
        _ => return Ok(page(console, cx, next, None).await),
    };

    Ok(match target {
        Ok(url) => response::redirect(&url),
        Err(error) => page(console, cx, next, Some(&error)).await,
    })
}

/// The id of the token for a typed name. An id cannot hold a space.
pub fn token_id(name: &str) -> String {
    person::stored_id(name).replace([' ', '+'], "-")
}

/// The id for the name in a form's field, if a new token can have it.
pub fn new_token_id(cx: &Context, field: &str) -> Result<String> {
    let id = token_id(cx.form.raw(field));
    featureops_proto::check_id(&id).map_err(|_| {
        crate::context::invalid(
            field,
            "A name can have only letters without accents, digits and . _ - @ in it. An email address can also have ' and +.",
        )
    })?;
    Ok(id)
}

async fn with_token(cx: &Context, jar: &mut Jar<'_>) -> Result<()> {
    let api = Api {
        token: cx.form.text("secret"),
        ..cx.api.clone()
    };
    api.call(v1::GetCallerRequest::default())
        .await
        .map_err(|status| match status.code() {
            Code::Unauthenticated => {
                Status::unauthenticated("This token is unknown, expired or revoked.")
            }
            Code::PermissionDenied => {
                Status::permission_denied("The console needs a token with at least the view role.")
            }
            _ => status,
        })?;
    jar.set(&Session::new(api.token)?)
}

/// The browser loses its cookie even if the cluster cannot end the session now.
async fn sign_out(console: &Console, cx: &Context, jar: &mut Jar<'_>) -> Result<()> {
    match (jar.take::<Session>(), &console.oidc) {
        (Some(session), _) if session.by_password => password::sign_out(cx, session).await,
        (Some(session), Some(provider)) if session.issued => provider.sign_out(cx).await,
        _ => Ok(()),
    }
}

/// Sign-in redirects only to this host.
fn local_target(next: &str) -> &str {
    let is_plain = next.len() <= NEXT_BYTES_MAX && next.bytes().all(|byte| byte.is_ascii_graphic());
    if is_plain && next.starts_with("/console/") {
        next
    } else {
        "/console/"
    }
}

async fn page(console: &Console, cx: &Context, next: &str, error: Option<&Status>) -> Response {
    // A token may still work while the node cannot say how else to sign in.
    let answer = cx.read(v1::GetSignInOptionsRequest::default()).await;
    let error = error.or(answer.as_ref().err());
    let options = answer.as_ref().ok();
    let has_passwords = options.is_some_and(|options| options.passwords() == Passwords::On);
    let is_first = options.is_some_and(|options| options.may_create_first_account);
    let has_provider = console.oidc.is_some();
    let wants_token = cx.form.raw("with") == "token" || cx.form.get("secret").is_some();

    let content = html! {
        @if let Some(error) = error {
            (ui::error(error))
        }
        @if is_first {
            p.banner.info {
                "Nobody has an account yet. "
                a href=(cx.url_with("first-admin", &[("next", next)])) { "Create the first admin" }
                ", or "
                a href=(next) { "continue without signing in" }
                "."
            }
        }
        @if has_provider {
            a.button.primary href=(cx.url_with("sign-in/oidc", &[("next", next)])) { "Continue with single sign-on" }
        }
        @if has_provider && has_passwords {
            p.divider { "or" }
        }
        @if has_passwords {
            (password::sign_in_form(cx, next, !has_provider))
            p.muted { "No account, or forgot your password? Ask an admin for a link." }
        }
        @if has_provider || has_passwords {
            details open[wants_token] {
                summary { "Use an access token" }
                (token_form(cx, next, false))
            }
        } @else {
            (token_form(cx, next, true))
            p.muted { "An admin can add you on the People page." }
        }
    };
    response::page(error, layout::standalone("Sign in to featureops", content))
}

fn token_form(cx: &Context, next: &str, is_primary: bool) -> Html {
    // Beside a password's field, a password manager must not take this one for it.
    let autocomplete = if is_primary {
        "current-password"
    } else {
        "off"
    };
    html! {
        form.stack method="post" action="/console/sign-in" {
            (ui::hidden("csrf", &cx.csrf))
            (ui::hidden("next", next))
            label.field {
                span { "Access token" }
                input name="secret" type="password" placeholder="fo_…" autocomplete=(autocomplete) required;
            }
            button.primary[is_primary] { "Sign in with token" }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sign_in_never_redirects_to_another_site() {
        assert_eq!(
            local_target("/console/flags?env=eu"),
            "/console/flags?env=eu"
        );
        for next in [
            "",
            "//other.example/console/",
            "https://other.example",
            "/console/\r\nx: y",
        ] {
            assert_eq!(local_target(next), "/console/");
        }
    }
}
