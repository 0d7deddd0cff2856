//! Access tokens, and the parts of their forms that the page of people shares.

use featureops_proto::internal::roles::{self, ScopedRole, Teams};
use featureops_proto::internal::units::DAY_MS;
use featureops_text::internal::dependents;

use crate::pages::prelude::*;
use crate::sign_in::new_token_id;

/// A role, and what it allows.
type Described = (Role, &'static str);

const ROLES: &[Described] = &[
    (Role::View, "read everything but tokens"),
    (
        Role::Edit,
        "change flags, segments, metrics and experiments",
    ),
    (
        Role::Approve,
        "approve other people's changes and automatic decisions",
    ),
    (
        Role::Operate,
        "use the kill switch, and set guardrails, autonomy and freezes",
    ),
    (
        Role::Member,
        "use the kill switch of their teams' flags, and the roles above only on what those teams own",
    ),
    (
        Role::Admin,
        "do all of this, manage people and tokens, and require approvals",
    ),
    (Role::Evaluate, "get flag values, for a server"),
    (Role::Track, "send events, for a server"),
    (
        Role::Browser,
        "get the flags for browsers and apps, and send events; combines with no other role",
    ),
    (
        Role::Agent,
        "read and edit as an AI agent, which can never approve",
    ),
];
pub const PEOPLES_ROLES: &[Described] = ROLES.split_at(6).0;

const TOKENS_PER_REQUEST: i32 = 1_000;
const ROLES_HINT: &str = "As view, edit@staging, approve/teams. A role without an environment applies in all of the token's.";

pub async fn show(cx: &Context) -> Result<Page> {
    let roles = ROLES.iter().map(|(role, rights)| {
        row![
            html! { strong { (text::label(role.as_str_name())) } },
            text::capitalized(rights)
        ]
    });
    let roles = card("Roles", table(&["Role", "What it allows"], roles, ""));
    let page = |content: Html| {
        Page::new("Tokens", html! { (content) (roles) })
            .summary("The keys with which applications and scripts use this cluster.")
    };

    // People who have an account are on their own page.
    let (tokens, next_page) = match list(cx, |token| token.account.is_none()).await {
        Ok(listed) => listed,
        Err(status) => return unlisted(status).map(page),
    };
    let blank = blank_forms(cx).await?;
    let forms = blank.as_ref().unwrap_or(cx);

    let rows = tokens.iter().map(|token| token_row(forms, token));
    let headings = ["Name", "Roles", "Scope", "Expires", "#Actions"];
    let content = html! {
        (card("", table(&headings, rows, no_tokens(cx))))
        (cx.pager(&next_page))
    };
    Ok(page(content).actions(create_dialog(forms)))
}

/// One page of the tokens that are wanted, and the name after which the next page starts.
pub async fn list(
    cx: &Context,
    is_wanted: fn(&v1::Token) -> bool,
) -> Result<(Vec<v1::Token>, String)> {
    let after = cx.page_token();
    let size = PAGE_SIZE as usize;
    let mut wanted: Vec<v1::Token> = Vec::new();
    let mut page_token = String::new();
    loop {
        let request = v1::ListTokensRequest {
            page_size: TOKENS_PER_REQUEST,
            page_token,
        };
        let page = cx.read(request).await?;
        let is_listed = |token: &v1::Token| is_wanted(token) && token.name > after;
        wanted.extend(page.tokens.into_iter().filter(is_listed));

        if wanted.len() > size {
            wanted.truncate(size);
            let last = wanted.last().map(|token| token.name.clone());
            return Ok((wanted, last.unwrap_or_default()));
        }
        if page.next_page_token.is_empty() {
            return Ok((wanted, String::new()));
        }
        page_token = page.next_page_token;
    }
}

/// What stands in place of a list of tokens that the caller may not read.
pub fn unlisted(status: Status) -> Result<Html> {
    match status.code() {
        // The first token was just created, and its secret is on this page.
        tonic::Code::Unauthenticated => Ok(html! {
            p { a.button.primary href="/console/sign-in?with=token" { "Sign in" } }
        }),
        tonic::Code::PermissionDenied => Ok(card(
            "",
            ui::empty(
                "Only admins manage people and tokens",
                "Ask an admin whose access is not limited to some environments or flags.",
            ),
        )),
        _ => Err(status),
    }
}

fn no_tokens(cx: &Context) -> Html {
    if !cx.caller.id.is_empty() {
        return ui::empty(
            "No tokens yet",
            "Create one for each application or script.",
        );
    }

    let next_step = html! {
        "Anyone on this machine can change anything. To turn it on, "
        a href=(cx.url("settings/people")) { "create the first admin" }
        " or the first token."
    };
    ui::empty("Authentication is off", next_step)
}

/// A context whose forms are empty, if this one's form has succeeded. The next dialog must not offer the same name again.
pub async fn blank_forms(cx: &Context) -> Result<Option<Context>> {
    if !cx.posted || cx.problem.get().is_some() {
        return Ok(None);
    }
    let mut blank = cx.embed(&cx.environment, &cx.path).await?;
    blank.back.clear();
    Ok(Some(blank))
}

fn token_row(cx: &Context, token: &v1::Token) -> Vec<Html> {
    let environments = if token.environments.is_empty() {
        "All environments".to_owned()
    } else {
        token.environments.join(", ")
    };
    let name = text::person(key_of(&token.name));

    row![
        ui::titled(html! { strong { (name) } }, &token.description),
        role_tags(token),
        ui::titled(
            environments,
            html! {
                @if !token.flag_prefix.is_empty() {
                    "Flags " (token.flag_prefix) "* "
                }
                @if token.client_flags_only {
                    "Client flags only"
                }
            }
        ),
        html! {
            @if token.expired {
                (ui::state("expired"))
            } @else if token.expire_time.is_some() {
                (cx.time(token.expire_time))
            } @else {
                "Never"
            }
        },
        html! {
            div.actions.of-row {
                (cx.confirm("update", "Change roles", "", html! {
                    (roles_field(token))
                    (update_fields(token))
                }))
                (cx.confirm("revoke", "Revoke", "danger", revocation(token)))
            }
        },
    ]
}

pub fn role_tags(token: &v1::Token) -> Html {
    html! {
        @for held in roles::roles_of(token) {
            span.tag {
                (text::label(held.role.as_str_name()))
                @if let Some(environment) = &held.environment {
                    " in " (environment)
                }
                @if held.teams == Teams::Own {
                    " for their teams"
                }
                @if held.teams == Teams::All {
                    " for all teams"
                }
            }
            " "
        }
    }
}

/// The content of the dialog for [`revoke`].
pub fn revocation(token: &v1::Token) -> Html {
    html! {
        (hidden("revoked", &token.name))
        p {
            strong { (text::person(key_of(&token.name))) }
            " loses access at once. What they scheduled or requested will not be applied, unless it is approved already."
        }
        @if token.single_sign_on {
            p { "They can sign in again as long as the identity provider gives them a role." }
        }
    }
}

/// All that the dialog for a token's roles writes.
fn rights_text(token: &v1::Token) -> String {
    let held = roles::listed(&roles::roles_of(token));
    format!("{held} in {}", token.environments.join(", "))
}

pub fn roles_field(token: &v1::Token) -> Html {
    html! {
        label.field {
            span { "Roles" }
            input name="new_roles" value=(roles::listed(&roles::roles_of(token)));
            small { (ROLES_HINT) }
        }
    }
}

/// The fields for [`update`], apart from the roles.
pub fn update_fields(token: &v1::Token) -> Html {
    html! {
        (hidden("updated", &token.name))
        (hidden(outdated::FIELD, &rights_text(token)))
        label.field {
            span { "Only in these environments" }
            input name="scope" value=(token.environments.join(", ")) placeholder="All";
        }
        @if token.single_sign_on {
            p { "At their next sign-in, the identity provider's roles apply again." }
        }
    }
}

fn read_roles(cx: &Context, field: &str) -> Result<Vec<ScopedRole>> {
    cx.form
        .list(field)
        .iter()
        .map(|text| {
            text.parse()
                .map_err(|problem: String| invalid(field, problem))
        })
        .collect()
}

fn create_dialog(cx: &Context) -> Html {
    let content = html! {
        (cx.field("name", "Name").hint("Shown in the audit log.").required())
        @if cx.caller.id.is_empty() {
            (first_token_fields())
        } @else {
            (rights_fields(cx, ROLES, &[Role::Evaluate, Role::Track]))
        }
    };
    cx.confirm("create", "Create token", "primary", content)
}

/// Stands in place of [`rights_fields`] while authentication is off.
pub fn first_token_fields() -> Html {
    html! {
        (hidden("role", Role::Admin.as_str_name()))
        p.banner.warning {
            "The first token is an admin token. From then on, the console, the command line and all applications need a token."
        }
    }
}

/// The fields for [`read_rights`].
pub fn rights_fields(cx: &Context, offered: &[Described], initial: &[Role]) -> Html {
    html! {
        fieldset.choices.listed {
            legend { "Roles" }
            @for (role, rights) in offered {
                @let label = format!("{}: {rights}", text::label(role.as_str_name()));
                (cx.checkbox("role", role.as_str_name(), &label, initial.contains(role)))
            }
            (ui::field_error(cx.error_of("roles")))
        }
        (cx.field("further", "Roles in one environment").example("edit@staging"))
        div.fields {
            (cx.field("environments", "Environments").example("All"))
            (cx.field("prefix", "Flag key prefix").example("Any"))
        }
        (cx.field("days", "Expires after (days)").kind("number").example("Never"))
    }
}

/// A token with the form's roles, scope and expiry.
pub fn read_rights(cx: &Context) -> Result<v1::Token> {
    let plain = cx
        .form
        .all("role")
        .iter()
        .filter_map(|name| Role::from_str_name(name).map(ScopedRole::from));

    let all: Vec<_> = plain.chain(read_roles(cx, "further")?).collect();
    if all.is_empty() {
        return Err(invalid("roles", "Choose at least one role."));
    }
    let rights = roles::token_with(&all, &cx.form.list("environments"))
        .map_err(|problem| invalid("roles", problem))?;

    Ok(v1::Token {
        flag_prefix: cx.form.text("prefix"),
        expire_time: cx.form.number("days")?.map(|days| {
            featureops_proto::timestamp(cx.now_ms.saturating_add((days * (DAY_MS as f64)) as i64))
        }),
        ..rights
    })
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    match cx.action() {
        "revoke" => revoke(cx, "Token revoked").await,
        "update" => update(cx, None, "Roles changed").await,
        _ => {
            let token = read_rights(cx)?;
            let roles: Vec<Role> = token.roles().collect();
            create(cx, &roles, token).await
        }
    }
}

/// `done` starts the notice.
pub async fn revoke(cx: &Context, done: &str) -> Result<Outcome> {
    let request = v1::RevokeTokenRequest {
        name: cx.form.text("revoked"),
        ..Default::default()
    };

    let revoked = cx.write(request).await?;
    cx.done(
        &match dependents::warnings(&revoked.dependents).as_slice() {
            [] => done.to_owned(),
            [only] => format!("{done}, so {only}"),
            [first, others @ ..] => {
                format!("{done}, so {first}. {} more will fail too", others.len())
            }
        },
    )
}

/// Gives a token the `chosen` roles, or else those of [`roles_field`]. `done` starts the notice.
pub async fn update(cx: &Context, chosen: Option<Vec<ScopedRole>>, done: &str) -> Result<Outcome> {
    let new_roles = chosen.map_or_else(|| read_roles(cx, "new_roles"), Ok)?;
    if new_roles.is_empty() {
        return Err(invalid("new_roles", "Enter at least one role."));
    }
    let before = cx
        .read(v1::GetTokenRequest {
            name: cx.form.text("updated"),
        })
        .await?;

    let given = roles::replacing(&before, &new_roles);
    let token =
        roles::token_with(&given, &cx.form.list("scope")).map_err(Status::invalid_argument)?;
    let present = rights_text(&before);
    if rights_text(&token) != present {
        cx.check_read(&present, "Someone has changed these roles")?;
    }

    let request = v1::UpdateTokenRequest {
        token: Some(v1::Token {
            name: before.name,
            ..token
        }),
        ..Default::default()
    };
    cx.save(request, done).await
}

/// Creates a token that is named by the field `name`. The response has its secret.
async fn issue(cx: &Context, roles: &[Role], token: v1::Token) -> Result<v1::CreateTokenResponse> {
    issue_as(cx, &new_token_id(cx, "name")?, roles, token).await
}

/// As [`issue`], for an application, which may have a token in each environment. Also returns the application's name.
pub async fn issue_for_application(
    cx: &Context,
    roles: &[Role],
    token: v1::Token,
) -> Result<(String, v1::CreateTokenResponse)> {
    const NUMBER_MAX: usize = 9;

    let application = new_token_id(cx, "name")?;
    let qualified = format!("{application}-{}", cx.environment);
    let mut ids = vec![application.clone(), qualified.clone()];
    ids.extend((2..=NUMBER_MAX).map(|number| format!("{qualified}-{number}")));

    for id in ids {
        let name = format!("tokens/{id}");
        let holder = cx.optional(v1::GetTokenRequest { name }).await?;
        let is_of_here = holder.map(|held| held.environments == token.environments);
        if is_of_here == Some(false) {
            continue;
        }

        let created = Box::pin(issue_as(cx, &id, roles, token.clone())).await;
        // An admin with limits may not see the token that has the name.
        let is_taken = created
            .as_ref()
            .is_err_and(|status| status.code() == tonic::Code::AlreadyExists);
        if !is_taken || is_of_here.is_some() {
            return Ok((application, created?));
        }
    }
    Err(invalid("name", "is taken; choose another name"))
}

async fn issue_as(
    cx: &Context,
    id: &str,
    roles: &[Role],
    token: v1::Token,
) -> Result<v1::CreateTokenResponse> {
    let token = v1::Token {
        name: format!("tokens/{id}"),
        roles: roles.iter().copied().map(i32::from).collect(),
        ..token
    };

    let request = v1::CreateTokenRequest {
        token: Some(token),
        ..Default::default()
    };

    let created = cx.write(request).await?;
    if created.secret.is_empty() {
        return Err(Status::already_exists(
            "This token was already created. If you did not copy it, revoke it and create another.",
        ));
    }

    Ok(created)
}

/// As [`issue`], and shows the secret.
pub async fn create(cx: &Context, roles: &[Role], token: v1::Token) -> Result<Outcome> {
    let created = issue(cx, roles, token).await?;
    let content = html! {
        div.stack {
            (ui::secret("token", &created.secret))
            @if cx.key() == "people" {
                p { "They sign in with it at " code { (cx.origin) "/console/" } "." }
            }
        }
    };

    let title = "Copy this token now. It will not be shown again.";
    Ok(Outcome::Show(ui::banner(Tone::Good, title, content)))
}
