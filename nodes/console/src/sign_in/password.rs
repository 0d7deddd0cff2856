//! Passwords: signing in, changing one's own, creating the first admin, and joining by a link. No page repeats a password that was typed.

use axum::http::{HeaderValue, header};
use axum::response::Response;
use featureops_proto::internal::person::password_too_long;
use featureops_proto::v1;
use featureops_proto::v1::sign_in_options::Passwords;
use maud::{Html, html};
use tonic::{Code, Status};

use super::{new_token_id, token_id};
use crate::context::{Context, invalid};
use crate::session::{Jar, Notice, Session};
use crate::ui::{self, hidden, layout, text};
use crate::{Result, response};

pub async fn sign_in(cx: &Context, jar: &mut Jar<'_>) -> Result<()> {
    let request = v1::SignInRequest {
        person: token_id(cx.form.raw("person")),
        password: cx.form.raw("password").to_owned(),
        ..Default::default()
    };
    start_session(cx, jar, request).await.map(drop)
}

pub async fn sign_out(cx: &Context, session: Session) -> Result<()> {
    let request = v1::SignOutRequest {
        session: session.token,
    };
    cx.api.call(request).await.map(drop).map_err(|status| {
        Status::new(
            status.code(),
            format!(
                "This browser is signed out, but the cluster could not end the session: {}",
                status.message()
            ),
        )
    })
}

/// Returns the person's name.
async fn start_session(
    cx: &Context,
    jar: &mut Jar<'_>,
    request: v1::SignInRequest,
) -> Result<String> {
    // The node refuses a very long request before it reads the password in it.
    let new_password = request.new_password.as_deref();
    let advice = new_password.and_then(password_too_long);
    if let Some(advice) = advice.or_else(|| password_too_long(&request.password)) {
        return Err(invalid("password", advice));
    }

    let response = cx.api.call(request).await?;
    jar.set(&Session {
        by_password: true,
        ..Session::new(response.session)?
    })?;
    Ok(text::person(&response.person))
}

/// The password that the form has twice.
fn chosen_password(cx: &Context) -> Result<String> {
    let password = cx.form.raw("password");
    if password != cx.form.raw("repeated") {
        return Err(Status::invalid_argument(
            "The two passwords differ. Type them again.",
        ));
    }
    Ok(password.to_owned())
}

/// Completes the request with the chosen password, and signs the person in.
async fn set_password(cx: &Context, jar: &mut Jar<'_>, request: v1::SignInRequest) -> Result<()> {
    let request = v1::SignInRequest {
        password: chosen_password(cx)?,
        ..request
    };
    let name = start_session(cx, jar, request).await?;
    jar.set(&Notice(format!("You are signed in as {name}")))
}

pub fn sign_in_form(cx: &Context, next: &str, is_primary: bool) -> Html {
    html! {
        form.stack method="post" action="/console/sign-in" {
            (hidden("csrf", &cx.csrf))
            (hidden("next", next))
            (name_field(cx, ""))
            label.field {
                span { "Password" }
                input name="password" type="password" autocomplete="current-password" required;
            }
            button.primary[is_primary] { "Sign in" }
        }
    }
}

fn name_field(cx: &Context, hint: &str) -> Html {
    html! {
        label.field {
            span { "Email or name" }
            input name="person" value=(cx.form.raw("person")) autocomplete="username" autocapitalize="none" spellcheck="false" required;
            small { (hint) }
        }
    }
}

fn new_password_fields(label: &str, options: &v1::SignInOptions) -> Html {
    let length_min = options.min_password_characters;
    html! {
        label.field {
            span { (label) }
            input name="password" type="password" autocomplete="new-password" minlength=(length_min) required;
            small { "At least " (length_min) " characters." }
        }
        label.field {
            span { "Repeat password" }
            input name="repeated" type="password" autocomplete="new-password" required;
        }
    }
}

/// The page on which a signed-in person changes their own password.
pub async fn change(cx: &Context, jar: &mut Jar<'_>) -> Result<Response> {
    const TITLE: &str = "Change your password";
    let person = match cx.read(v1::GetCallerRequest::default()).await {
        Err(status) if status.code() == Code::Unauthenticated => {
            let sign_in = cx.url_with("sign-in", &[("next", "/console/password")]);
            return Ok(response::redirect(&sign_in));
        }
        caller => caller?.id,
    };
    if !cx.is_password_session {
        let content = html! {
            p { "You did not sign in with a password. If you have one, sign out, and sign in with it." }
            a.button href=(cx.url("")) { "Go to the console" }
        };
        return Ok(response::page(None, layout::standalone(TITLE, content)));
    }

    let mut error = None;
    if cx.posted {
        match replace_password(cx, jar, &person).await {
            Ok(()) => return Ok(response::redirect(&cx.url(""))),
            Err(status) => error = Some(status),
        }
    }

    let options = cx.read(v1::GetSignInOptionsRequest::default()).await?;
    let content = html! {
        @if let Some(error) = &error {
            (ui::error(error))
        }
        (change_form(cx, &options, &person))
        a.button.quiet href=(cx.url("")) { "Cancel" }
    };
    let page = layout::standalone(TITLE, content);
    Ok(response::page(error.as_ref(), page))
}

/// All of the person's sessions end, so this browser gets a new one.
async fn replace_password(cx: &Context, jar: &mut Jar<'_>, person: &str) -> Result<()> {
    let request = v1::SignInRequest {
        person: person.to_owned(),
        password: cx.form.raw("current").to_owned(),
        new_password: Some(chosen_password(cx)?),
        ..Default::default()
    };
    start_session(cx, jar, request).await?;
    jar.set(&Notice("Password changed".to_owned()))
}

fn change_form(cx: &Context, options: &v1::SignInOptions, person: &str) -> Html {
    html! {
        form.stack method="post" action=(cx.url("password")) {
            (hidden("csrf", &cx.csrf))
            (own_name_field(person))
            label.field {
                span { "Current password" }
                input name="current" type="password" autocomplete="current-password" required;
            }
            (new_password_fields("New password", options))
            p.muted { "This signs you out in your other browsers." }
            button.primary { "Change password" }
        }
    }
}

/// Tells a password manager whose password to store.
fn own_name_field(id: &str) -> Html {
    html! {
        label.field {
            span { "You sign in as" }
            input name="person" value=(text::person(id)) autocomplete="username" readonly;
        }
    }
}

pub async fn first_admin(cx: &Context, jar: &mut Jar<'_>, next: &str) -> Result<Response> {
    let mut error = None;
    if cx.posted {
        match create_first_admin(cx, jar).await {
            Ok(()) => return Ok(response::redirect(next)),
            Err(status) => error = Some(status),
        }
    }

    let options = cx.read(v1::GetSignInOptionsRequest::default()).await?;
    let content = if options.may_create_first_account {
        html! {
            @if let Some(error) = &error {
                (ui::error(error))
            }
            (first_admin_form(cx, &options, next))
            a.button.quiet href=(next) { "Not now" }
        }
    } else {
        let reason = if options.passwords() == Passwords::Off {
            "Passwords are turned off here."
        } else {
            "Only the first person can do this, in a browser on the node's own machine. Ask an admin for a link."
        };
        html! {
            p { (reason) }
            a.button href="/console/" { "Go to the console" }
        }
    };

    let page = layout::standalone("Create the first admin", content);
    Ok(response::page(error.as_ref(), page))
}

async fn create_first_admin(cx: &Context, jar: &mut Jar<'_>) -> Result<()> {
    let request = v1::SignInRequest {
        person: new_token_id(cx, "person")?,
        first_account: true,
        ..Default::default()
    };
    set_password(cx, jar, request).await
}

/// Leads to the address `next`, signed in.
pub fn first_admin_form(cx: &Context, options: &v1::SignInOptions, next: &str) -> Html {
    html! {
        form.stack method="post" action="/console/first-admin" {
            (hidden("csrf", &cx.csrf))
            (hidden("next", next))
            (name_field(cx, "You sign in with it, and it appears beside your changes."))
            (new_password_fields("Password", options))
            p.banner.info {
                "From then on, people must sign in, and applications and the command line need a token. You can create tokens in the console."
            }
            button.primary { "Create admin" }
        }
    }
}

/// The page of an invitation link. Only its form uses the link up.
pub async fn join(cx: &Context, jar: &mut Jar<'_>) -> Response {
    let invitation = cx.form.text("invitation");
    let mut response = match invitation_page(cx, jar, &invitation).await {
        Ok(response) => response,
        Err(status) => unusable_link(&status),
    };

    // The address is a secret. With `no-referrer`, the form's `Origin` would be null and fail the CSRF checks.
    response.headers_mut().insert(
        header::REFERRER_POLICY,
        HeaderValue::from_static("strict-origin"),
    );
    response
}

async fn invitation_page(cx: &Context, jar: &mut Jar<'_>, invitation: &str) -> Result<Response> {
    if invitation.is_empty() {
        return Err(Status::failed_precondition(
            "The link is incomplete. Copy all of it, or ask an admin for a new one.",
        ));
    }

    let options = cx
        .read(v1::GetSignInOptionsRequest {
            invitation: invitation.to_owned(),
        })
        .await?;
    if options.passwords() != Passwords::On {
        return Err(Status::failed_precondition(
            "Passwords are turned off here. Ask an admin how to sign in.",
        ));
    }

    let mut error = None;
    if cx.posted {
        let request = v1::SignInRequest {
            invitation: invitation.to_owned(),
            ..Default::default()
        };
        match set_password(cx, jar, request).await {
            Ok(()) => return Ok(response::redirect("/console/")),
            Err(status) => error = Some(status),
        }
    }

    let title = if options.is_reset {
        "Choose a new password"
    } else {
        "Welcome to featureops"
    };
    let other_person = signed_in_as(cx).await.filter(|id| *id != options.invited);
    let content = html! {
        @if let Some(error) = &error {
            (ui::error(error))
        }
        @if let Some(id) = &other_person {
            p.banner.warning {
                "You are signed in as " (text::person(id))
                ". If you set this password, you use up the link and continue as its owner."
            }
        }
        (join_form(cx, &options, invitation))
    };

    Ok(response::page(
        error.as_ref(),
        layout::standalone(title, content),
    ))
}

async fn signed_in_as(cx: &Context) -> Option<String> {
    if cx.api.token.is_empty() {
        return None;
    }
    let caller = cx.read(v1::GetCallerRequest::default()).await.ok()?;
    Some(caller.id)
}

fn join_form(cx: &Context, options: &v1::SignInOptions, invitation: &str) -> Html {
    html! {
        form.stack method="post" action="/console/join" {
            (hidden("csrf", &cx.csrf))
            (hidden("invitation", invitation))
            (own_name_field(&options.invited))
            (new_password_fields("Password", options))
            button.primary { "Set password" }
        }
    }
}

fn unusable_link(status: &Status) -> Response {
    let content = html! {
        (ui::error(status))
        p.muted { "If you have set your password already, sign in with it." }
        a.button href="/console/sign-in" { "Sign in" }
    };
    response::page(
        Some(status),
        layout::standalone("Invitation to featureops", content),
    )
}
