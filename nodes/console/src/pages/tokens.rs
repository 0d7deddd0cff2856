//! Access tokens, for people and for programs.

use featureops_proto::internal::levels;
use featureops_proto::internal::roles::{self, ScopedRole, Teams};
use featureops_proto::internal::units::DAY_MS;
use featureops_text::internal::dependents;

use crate::pages::prelude::*;

const ROLES: [(Role, &str); 10] = [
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
/// The first of [`ROLES`].
const PEOPLES_ROLES: usize = 6;

fn is_for_people(cx: &Context) -> bool {
    cx.key() == "people"
}

/// A token's name cannot hold `@`, so an address is stored with a colon.
fn is_person(token: &v1::Token) -> bool {
    let has_peoples_roles = token.roles().all(|role| {
        ROLES
            .iter()
            .take(PEOPLES_ROLES)
            .any(|(listed_role, _)| *listed_role == role)
    });
    has_peoples_roles
        && (token.single_sign_on
            || token.description == PERSON
            || key_of(&token.name).contains(':'))
}

const PERSON: &str = "Console sign-in";

pub async fn show(cx: &Context) -> Result<Page> {
    let content = match cx
        .optional(v1::ListTokensRequest {
            page_size: PAGE_SIZE,
            page_token: cx.page_token(),
        })
        .await
    {
        // The first token was just created, and its secret is on this page.
        Err(status) if status.code() == tonic::Code::Unauthenticated => {
            html! { p { a.button.primary href="/console/sign-in" { "Sign in" } } }
        }
        Err(status) => return Err(status),
        Ok(None) => card(
            "",
            ui::empty(
                "Only admins manage people and tokens",
                "Sign in with an admin token that has no scope.",
            ),
        ),
        Ok(Some(page)) => {
            let empty = if cx.caller.id.is_empty() {
                ui::empty(
                    "Authentication is off",
                    "Anyone on this machine can change anything. Creating the first token turns it on.",
                )
            } else {
                ui::empty(
                    "Nobody was added yet",
                    "People who use single sign-on appear here after their first visit.",
                )
            };

            let rows = page
                .tokens
                .iter()
                .filter(|token| !is_for_people(cx) || is_person(token))
                .map(|token| token_row(cx, token));

            html! {
                div.actions { (create_dialog(cx)) }
                (card("", table(&["Name", "Roles", "Scope", "Expires", "#Actions"], rows, empty)))
                (cx.pager(&page.next_page_token))
            }
        }
    };

    let roles = offered(cx).map(|(role, rights)| {
        row![
            html! { strong { (text::label(role.as_str_name())) } },
            text::sentence(rights)
        ]
    });

    Ok(Page::new(
        &text::sentence(cx.key()),
        html! { (content) (card("Roles", table(&["Role", "May"], roles, ""))) },
    )
    .summary("Who may use this cluster."))
}

fn offered(cx: &Context) -> impl Iterator<Item = (Role, &'static str)> {
    ROLES.into_iter().take(if is_for_people(cx) {
        PEOPLES_ROLES
    } else {
        ROLES.len()
    })
}

fn token_row(cx: &Context, token: &v1::Token) -> Vec<Markup> {
    let environments = if token.environments.is_empty() {
        "All environments".to_owned()
    } else {
        token.environments.join(", ")
    };

    let name = text::person(key_of(&token.name));
    let revoke = html! {
        (hidden("revoked", &token.name))
        p {
            strong { (name) }
            " loses access at once. What they scheduled or requested will not be applied, unless it is approved already."
        }
        @if token.single_sign_on {
            p { "They can sign in again as long as the identity provider gives them a role." }
        }
    };

    row![
        ui::titled(html! { strong { (name) } }, &token.description),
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
        },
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
        html! { (update_dialog(cx, token)) (cx.confirm("revoke", "Revoke", "danger", revoke)) },
    ]
}

const ROLES_HINT: &str = "As view, edit@staging, approve/teams. A role without an environment applies in all of the token's.";

/// All that the dialog for a token's roles writes.
fn rights_text(token: &v1::Token) -> String {
    let held = roles::listed(&roles::roles_of(token));
    format!("{held} in {}", token.environments.join(", "))
}

fn update_dialog(cx: &Context, token: &v1::Token) -> Markup {
    html! {
        @if cx.caller.feature_level >= levels::STRICT_APPROVAL {
            (cx.confirm("update", "Change roles", "", html! {
                (hidden("updated", &token.name))
                (hidden("shown_rights", &rights_text(token)))
                label.field {
                    span { "Roles" }
                    input name="new_roles" value=(roles::listed(&roles::roles_of(token))) required;
                    small { (ROLES_HINT) }
                }
                label.field {
                    span { "Only in these environments" }
                    input name="scope" value=(token.environments.join(", ")) placeholder="All";
                }
                @if token.single_sign_on {
                    p { "At their next sign-in, the identity provider's roles apply again." }
                }
            }))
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

fn create_dialog(cx: &Context) -> Markup {
    let (title, label) = if is_for_people(cx) {
        ("Add person", "Email address")
    } else {
        ("Create token", "Name")
    };

    cx.confirm("create", title, "primary", html! {
        (cx.field("name", label).hint("Shown in the audit log.").required())
        @if cx.caller.id.is_empty() {
            (hidden("role", Role::Admin.as_str_name()))
            p.banner.warning {
                "The first token is an admin token. From then on, the console, the command line and clients that send events need a token."
            }
        } @else {
            fieldset.choices.listed {
                legend { "Roles" }
                @for (role, rights) in offered(cx) {
                    (cx.checkbox("role", role.as_str_name(), &format!("{}: {rights}", text::label(role.as_str_name())), role == Role::View))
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
    })
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    if cx.action() == "revoke" {
        let request = v1::RevokeTokenRequest {
            name: cx.form.text("revoked"),
            ..Default::default()
        };

        let revoked = cx.write(request).await?;
        return cx.done(
            &match dependents::warnings(&revoked.dependents).as_slice() {
                [] => "Token revoked".to_owned(),
                [only] => format!("Token revoked, so {only}"),
                [first, others @ ..] => format!(
                    "Token revoked, so {first}. {} more will fail too",
                    others.len()
                ),
            },
        );
    }

    if cx.action() == "update" {
        let token = roles::token_with(&read_roles(cx, "new_roles")?, &cx.form.list("scope"))
            .map_err(Status::invalid_argument)?;
        let before = cx
            .read(v1::GetTokenRequest {
                name: cx.form.text("updated"),
            })
            .await?;

        if cx
            .form
            .get("shown_rights")
            .is_some_and(|shown| shown != rights_text(&before))
        {
            return Err(Status::failed_precondition(
                "Someone else has changed these roles since you opened the page. Nothing was saved. Check them, and try again.",
            ));
        }

        let warning = roles::widening_warning(&before, &token);
        let notice = warning.map_or_else(
            || "Roles changed".to_owned(),
            |warning| format!("Roles changed, and {warning}"),
        );

        let token = Some(v1::Token {
            name: before.name,
            ..token
        });

        return cx
            .save(
                v1::UpdateTokenRequest {
                    token,
                    ..Default::default()
                },
                &notice,
            )
            .await;
    }

    let plain = cx
        .form
        .all("role")
        .iter()
        .filter_map(|name| Role::from_str_name(name).map(ScopedRole::from));

    let all: Vec<_> = plain.chain(read_roles(cx, "further")?).collect();
    let rights = roles::token_with(&all, &cx.form.list("environments"))
        .map_err(|problem| invalid("roles", problem))?;
    let roles: Vec<Role> = rights.roles().collect();
    let token = v1::Token {
        flag_prefix: cx.form.text("prefix"),

        expire_time: cx.form.number("days")?.map(|days| {
            featureops_proto::timestamp(cx.now_ms.saturating_add((days * (DAY_MS as f64)) as i64))
        }),
        description: if is_for_people(cx) { PERSON } else { "" }.to_owned(),
        ..rights
    };

    create(cx, &roles, token).await
}

/// Creates a token that is named by the field `name`. The response has its secret.
pub async fn issue(
    cx: &Context,
    roles: &[Role],
    token: v1::Token,
) -> Result<v1::CreateTokenResponse> {
    let id = cx
        .form
        .text("name")
        .replace('@', ":")
        .replace([' ', '+'], "-");

    featureops_proto::check_id(&id).map_err(|_| {
        invalid(
            "name",
            "Use letters without accents, digits and . _ - @ only.",
        )
    })?;

    let token = v1::Token {
        name: format!("tokens/{id}"),
        client_flags_only: roles == [Role::Browser]
            && cx.caller.feature_level >= levels::STRICT_APPROVAL,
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
    let v1::CreateTokenResponse {
        secret, warnings, ..
    } = issue(cx, roles, token).await?;

    Ok(Outcome::Show(ui::banner(
        Tone::Good,
        "Copy this token now. It will not be shown again.",
        html! {
            (ui::secret("token", &secret))
            @for warning in &warnings {
                p { "Warning: " (warning) "." }
            }
            @if is_for_people(cx) {
                p { "They sign in with it at " code { (cx.origin) "/console/" } "." }
            }
            @if cx.path == "connect" {
                p { "The code below reads it from the environment variable " code { "FEATUREOPS_TOKEN" } "." }
            }
        },
    )))
}
