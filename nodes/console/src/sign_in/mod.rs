//! Signing in with a token or an identity provider, and signing out.

pub mod identity;
pub mod oidc;

use axum::response::Response;
use featureops_proto::v1;
use maud::html;
use tonic::{Code, Status};

use crate::api::Api;
use crate::context::Context;
use crate::session::{Jar, Session};
use crate::ui::{self, layout};
use crate::{Console, Result, response};

const NEXT_BYTES_MAX: usize = 1_024;

pub async fn serve(console: &Console, cx: &Context, jar: &mut Jar<'_>) -> Result<Response> {
    let next = local_target(cx.form.raw("next"));
    let target = match (cx.path.as_str(), cx.posted, &console.oidc) {
        ("sign-in", true, _) => with_token(cx, jar).await.map(|()| next.to_owned()),
        ("sign-in/oidc", false, Some(provider)) => provider.begin(cx, jar, next).await,
        ("sign-in/callback", false, Some(provider)) => provider.finish(cx, jar).await,
        ("sign-out", true, provider) => {
            if let Some((_, provider)) = jar
                .take::<Session>()
                .filter(|session| session.issued)
                .zip(provider.as_ref())
            {
                provider.sign_out(cx).await?;
            }

            Ok("/console/sign-in".to_owned())
        }
        _ => return Ok(page(console, cx, next, None)),
    };

    Ok(target.map_or_else(
        |error| page(console, cx, next, Some(&error)),
        |url| response::redirect(&url),
    ))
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

/// Sign-in redirects only to this host.
fn local_target(next: &str) -> &str {
    let is_plain = next.len() <= NEXT_BYTES_MAX && next.bytes().all(|byte| byte.is_ascii_graphic());
    if is_plain && next.starts_with("/console/") {
        next
    } else {
        "/console/"
    }
}

fn page(console: &Console, cx: &Context, next: &str, error: Option<&Status>) -> Response {
    let content = html! {
        @if let Some(error) = error {
            (ui::error(error))
        }
        @if console.oidc.is_some() {
            a.button.primary href=(cx.url_with("sign-in/oidc", &[("next", next)])) { "Continue with single sign-on" }
            p.divider { "or" }
        }
        form.stack method="post" action="/console/sign-in" {
            (ui::hidden("csrf", &cx.csrf))
            (ui::hidden("next", next))
            label.field {
                span { "Access token" }
                input name="secret" type="password" placeholder="fo_…" autocomplete="current-password" required;
            }
            button.primary[console.oidc.is_none()] { "Sign in" }
        }
        p.muted { "An admin can add you under Settings, People." }
    };
    response::page(error, layout::standalone("Sign in to featureops", content))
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
