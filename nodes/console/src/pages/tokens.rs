//! Access tokens.

use crate::pages::prelude::*;

const ROLES: [Role; 9] = [
    Role::View,
    Role::Edit,
    Role::Approve,
    Role::Operate,
    Role::Admin,
    Role::Evaluate,
    Role::Track,
    Role::Browser,
    Role::Agent,
];
const DAY_MS: f64 = 86_400_000.0;

pub async fn show(cx: &Context) -> Result<Page> {
    let content = match cx
        .optional(v1::ListTokensRequest { page_size: PAGE_SIZE, page_token: cx.page_token() })
        .await
    {
        // The first token was just created, and its secret is on this page.
        Err(status) if status.code() == tonic::Code::Unauthenticated => {
            html! { p { a.button.primary href="/console/sign-in" { "Sign in" } } }
        }
        Err(status) => return Err(status),
        Ok(None) => {
            card("", ui::empty("Only admins manage tokens", "Sign in with an admin token that has no scope."))
        }
        Ok(Some(page)) => {
            let empty = ui::empty(
                "Authentication is off",
                "Anyone on this machine can change anything. Creating the first token turns it on.",
            );
            html! {
                div.actions { (create_dialog(cx)) }
                (card("", table(&["Name", "Roles", "Scope", "Expires", "#Actions"], page.tokens.iter().map(|token| token_row(cx, token)), empty)))
                (cx.pager(&page.next_page_token))
            }
        }
    };
    Ok(Page::new("Settings", content)
        .summary("Who may use this cluster.")
        .tabs(cx.tabs(&super::settings::TABS)))
}

fn token_row(cx: &Context, token: &v1::Token) -> Vec<Markup> {
    let environments = if token.environments.is_empty() {
        "All environments".to_owned()
    } else {
        token.environments.join(", ")
    };
    row![
        ui::titled(html! { strong { (key_of(&token.name)) } }, &token.description),
        html! { @for role in token.roles() { span.tag { (text::label(role.as_str_name())) } " " } },
        ui::titled(environments, html! { @if !token.flag_prefix.is_empty() { "Flags " (token.flag_prefix) "*" } }),
        html! { @if token.expired { (ui::state("expired")) } @else if token.expire_time.is_some() { (cx.time(token.expire_time)) } @else { "Never" } },
        cx.confirm("revoke", "Revoke", "danger", html! { (hidden("revoked", &token.name)) p { strong { (key_of(&token.name)) } " stops working at once." } }),
    ]
}

fn create_dialog(cx: &Context) -> Markup {
    cx.confirm("create", "Create token", "primary", html! {
        (cx.field("name", "Name").hint("Shown in the audit log.").required())
        @if cx.caller.id.is_empty() {
            (hidden("role", Role::Admin.as_str_name()))
            p.banner.warning { "The first token is an admin token. From then on, the console, the command line and clients that send events need a token." }
        } @else {
            fieldset.choices {
                legend { "Roles" }
                @for role in ROLES { (cx.checkbox("role", role.as_str_name(), &text::label(role.as_str_name()), role == Role::View)) }
            }
            div.fields { (cx.field("environments", "Environments").example("All")) (cx.field("prefix", "Flag key prefix").example("Any")) }
            (cx.field("days", "Expires after (days)").kind("number").example("Never"))
        }
    })
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    if cx.action() == "revoke" {
        return cx
            .write(v1::RevokeTokenRequest { name: cx.form.text("revoked"), ..Default::default() })
            .await
            .and(cx.done("Token revoked"));
    }
    let token = v1::Token {
        name: format!("tokens/{}", cx.form.text("name")),
        roles: cx
            .form
            .all("role")
            .iter()
            .filter_map(|name| Role::from_str_name(name))
            .map(i32::from)
            .collect(),
        environments: cx.form.list("environments"),
        flag_prefix: cx.form.text("prefix"),
        expire_time: cx
            .form
            .number("days")?
            .map(|days| featureops_proto::timestamp(cx.now_ms.saturating_add((days * DAY_MS) as i64))),
        ..Default::default()
    };
    let secret = cx.write(v1::CreateTokenRequest { token: Some(token), ..Default::default() }).await?.secret;
    if secret.is_empty() {
        return Err(Status::already_exists(
            "This token was already created. If you did not copy it, revoke it and create another.",
        ));
    }
    Ok(Outcome::Show(ui::banner(
        Tone::Good,
        "Copy this token now. It will not be shown again.",
        html! { pre.secret { (secret) } },
    )))
}
