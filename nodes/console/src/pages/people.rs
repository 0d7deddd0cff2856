//! The people who may sign in: invitations, roles and password resets. Each person is a token.

use featureops_proto::internal::roles::{self, ScopedRole, Teams};
use v1::sign_in_options::Passwords;

use super::tokens::{self, PEOPLES_ROLES};
use crate::pages::prelude::*;
use crate::sign_in::{first_admin_form, new_token_id};

/// The description of a person's token.
const PERSON: &str = "Console sign-in";
/// The choice that stands for any other set of roles.
const CUSTOM: &str = "Custom";

/// A common set of roles.
struct Access {
    name: &'static str,
    rights: &'static str,
    roles: &'static [Role],
}

static ACCESS: [Access; 4] = [
    Access {
        name: "Viewer",
        rights: "Has read access, and changes nothing.",
        roles: &[Role::View],
    },
    Access {
        name: "Editor",
        rights: "Changes flags, experiments and safety settings, and uses the kill switch.",
        roles: &[Role::Edit, Role::Operate],
    },
    Access {
        name: "Approver",
        rights: "An editor who also approves other people's changes.",
        roles: &[Role::Edit, Role::Approve, Role::Operate],
    },
    Access {
        name: "Admin",
        rights: "Does everything, and manages people and tokens.",
        roles: &[Role::Admin],
    },
];

impl Access {
    /// `None` if the token has other roles, or some only in one environment or for its teams.
    fn of(token: &v1::Token) -> Option<&'static Self> {
        let held = roles::roles_of(token);
        let is_plain =
            |held: &ScopedRole| held.environment.is_none() && held.teams == Teams::Unstated;
        if !held.iter().all(is_plain) {
            return None;
        }

        let has = |role: &Role| held.iter().any(|held| held.role == *role);
        if has(&Role::Admin) {
            return ACCESS.last();
        }
        // Every other role includes `view`.
        ACCESS.iter().find(|access| {
            let includes =
                |held: &ScopedRole| held.role == Role::View || access.roles.contains(&held.role);
            access.roles.iter().all(has) && held.iter().all(includes)
        })
    }

    /// The roles of the form's choice. `None` if the form lists them itself.
    fn chosen(cx: &Context) -> Option<Vec<ScopedRole>> {
        let name = cx.form.raw("access");
        let access = ACCESS.iter().find(|access| access.name == name)?;
        Some(access.roles.iter().copied().map(ScopedRole::from).collect())
    }
}

fn is_person(token: &v1::Token) -> bool {
    let has_peoples_roles = token
        .roles()
        .all(|role| PEOPLES_ROLES.iter().any(|(listed, _)| *listed == role));
    let looks_personal =
        token.single_sign_on || token.description == PERSON || key_of(&token.name).contains(':');

    token.account.is_some() || (has_peoples_roles && looks_personal)
}

fn first_admin(cx: &Context, options: &v1::SignInOptions) -> Html {
    let content = html! {
        p.muted {
            "Nobody has to sign in yet, which is fine for a trial on this machine. To invite colleagues, create your own account first."
        }
        (first_admin_form(cx, options, &cx.url(&cx.path)))
    };
    html! { div.account-form { (card("Create the first admin", content)) } }
}

pub async fn show(cx: &Context) -> Result<Page> {
    let page =
        |content: Html| Page::new("People", content).summary("Who may sign in to this console.");
    let options = cx.read(v1::GetSignInOptionsRequest::default()).await?;
    if options.may_create_first_account {
        return Ok(page(first_admin(cx, &options)));
    }

    let (people, next_page) = match tokens::list(cx, is_person).await {
        Ok(listed) => listed,
        Err(status) => return tokens::unlisted(status).map(page),
    };
    let has_passwords = options.passwords() == Passwords::On;
    let blank = tokens::blank_forms(cx).await?;
    let forms = blank.as_ref().unwrap_or(cx);

    let rows = people
        .iter()
        .map(|person| person_row(forms, person, has_passwords));
    let empty = if cx.caller.id.is_empty() {
        ui::empty(
            "Authentication is off",
            "Anyone on this machine can change anything. Adding the first person turns it on.",
        )
    } else if has_passwords {
        ui::empty(
            "Nobody was invited yet",
            "Invite yourself too, to sign in with a password in place of a token.",
        )
    } else {
        ui::empty(
            "Nobody was added yet",
            "People who use single sign-on appear here after their first visit.",
        )
    };

    let content = html! {
        (card("", table(&["Name", "Role", "Status", "#Actions"], rows, empty)))
        (cx.pager(&next_page))
    };
    let can_invite = has_passwords && !cx.caller.id.is_empty();
    Ok(page(content).actions(add_dialog(forms, can_invite)))
}

fn name_of(token: &v1::Token) -> String {
    text::person(key_of(&token.name))
}

fn person_row(cx: &Context, person: &v1::Token, has_passwords: bool) -> Vec<Html> {
    let is_caller = key_of(&person.name) == cx.caller.id;
    let can_get_link = has_passwords && !person.single_sign_on && !person.expired;
    let has_link = person.account.as_ref().is_some_and(|account| {
        account.invitation_expire_time.is_some() && !account.invitation_expired
    });

    let actions = html! {
        div.actions.of-row {
            @if !is_caller {
                (role_dialog(cx, person))
            }
            @if can_get_link {
                (link_dialog(cx, person, is_caller))
            }
            @if has_link {
                (withdraw_dialog(cx, person))
            }
            @if !is_caller {
                (cx.confirm("revoke", "Remove", "danger", tokens::revocation(person)))
            }
        }
    };

    row![
        ui::titled(
            html! { strong { (name_of(person)) } },
            if is_caller { "You" } else { "" }
        ),
        role(cx, person),
        status(cx, person),
        actions,
    ]
}

fn role(cx: &Context, person: &v1::Token) -> Html {
    let expires = person.expire_time.is_some() && !person.expired && !person.single_sign_on;
    html! {
        @if let Some(access) = Access::of(person) {
            (access.name)
        } @else {
            (tokens::role_tags(person))
        }
        @if !person.environments.is_empty() {
            small { "Only in " (person.environments.join(", ")) }
        }
        @if !person.flag_prefix.is_empty() {
            small { "Only flags that start with " (person.flag_prefix) }
        }
        @if expires {
            small { "Ends " (cx.time(person.expire_time)) }
        }
    }
}

fn status(cx: &Context, person: &v1::Token) -> Html {
    let (tone, label, detail) = match &person.account {
        _ if person.single_sign_on => (Tone::Good, "Active", html! { "Uses single sign-on" }),
        _ if person.expired => (Tone::Neutral, "Access ended", cx.time(person.expire_time)),
        None => (Tone::Good, "Active", html! { "Signs in with a token" }),
        Some(account) if account.has_password => {
            let time = cx.time(account.last_sign_in_time);
            (Tone::Good, "Active", html! { "Signed in " (time) })
        }
        Some(account) if account.invitation_expired => {
            (Tone::Warning, "Link expired", html! { "Needs a new link" })
        }
        Some(account) if account.invitation_expire_time.is_some() => {
            let time = cx.time(account.invitation_expire_time);
            (Tone::Info, "Invited", html! { "Link expires " (time) })
        }
        Some(_) => (Tone::Neutral, "No password", html! { "Needs a new link" }),
    };
    ui::titled(ui::badge(tone, label), detail)
}

/// The style sheet shows `custom` only while that choice is made.
fn access_fields(chosen: &str, custom: Html) -> Html {
    html! {
        fieldset.access {
            legend { "Role" }
            @for access in &ACCESS {
                (ui::option_card("access", access.name, access.name == chosen, access.name, access.rights))
            }
            (ui::option_card("access", CUSTOM, chosen == CUSTOM, CUSTOM, "Single rights, or only some environments or teams."))
            div.stack { (custom) }
        }
    }
}

/// Without passwords, a new person gets a token in place of a link.
fn add_dialog(cx: &Context, can_invite: bool) -> Html {
    let (action, label) = if can_invite {
        ("invite", "Invite")
    } else {
        ("create", "Add person")
    };
    let chosen = match cx.form.get("access") {
        Some(name) if cx.action() == action => name,
        _ => "Viewer",
    };

    let content = html! {
        (cx.field("name", "Email or name").hint("It appears beside their changes.").required())
        @if cx.caller.id.is_empty() {
            (tokens::first_token_fields())
        } @else {
            (access_fields(chosen, tokens::rights_fields(cx, PEOPLES_ROLES, &[Role::View])))
        }
    };
    cx.confirm(action, label, "primary", content)
}

fn role_dialog(cx: &Context, person: &v1::Token) -> Html {
    let chosen = Access::of(person).map_or(CUSTOM, |access| access.name);
    let content = html! {
        p { "For " strong { (name_of(person)) } ". The change applies at once." }
        (access_fields(chosen, tokens::roles_field(person)))
        (tokens::update_fields(person))
    };
    cx.confirm("update", "Change role", "", content)
}

fn link_dialog(cx: &Context, person: &v1::Token, is_caller: bool) -> Html {
    let has_password = person
        .account
        .as_ref()
        .is_some_and(|account| account.has_password);
    let name = name_of(person);
    let (label, effect) = match (is_caller, has_password) {
        (true, true) => (
            "Reset password",
            "You choose a new password on the next page, without giving the old one. That signs you out in other browsers."
                .to_owned(),
        ),
        (true, false) => (
            "Set a password",
            "You choose a password on the next page. Your token keeps working.".to_owned(),
        ),
        (false, true) => (
            "Reset password",
            format!(
                "The password of {name} stops working at once, and they are signed out. You get a link with which they choose a new one."
            ),
        ),
        (false, false) => (
            "New link",
            format!(
                "You get a link with which {name} chooses a password. Any earlier link stops working."
            ),
        ),
    };
    let content = html! {
        (hidden("person", &person.name))
        (hidden(outdated::FIELD, &sign_in_version(person)))
        p { (effect) }
    };
    cx.confirm("link", label, "", content)
}

/// What a new link ends: a password, or an earlier link.
fn sign_in_version(person: &v1::Token) -> String {
    let account = person.account.as_ref();
    let has_password = account.is_some_and(|account| account.has_password);
    let link = account.and_then(|account| account.invitation_expire_time);
    outdated::version(&(has_password, link))
}

async fn new_link(cx: &Context, person: v1::Token) -> Result<Outcome> {
    let name = person.name.clone();
    let stored = cx.read(v1::GetTokenRequest { name }).await?;
    let news = format!(
        "The link or the password of {} has changed",
        name_of(&stored)
    );
    cx.check_read(&sign_in_version(&stored), &news)?;
    invite(cx, person).await
}

fn withdraw_dialog(cx: &Context, person: &v1::Token) -> Html {
    let content = html! {
        (hidden("person", &person.name))
        p { "The link for " strong { (name_of(person)) } " stops working. You can make a new one later." }
    };
    cx.confirm("withdraw", "Withdraw link", "", content)
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let existing = v1::Token {
        name: cx.form.text("person"),
        ..Default::default()
    };
    match cx.action() {
        "invite" => {
            let id = new_token_id(cx, "name")?.to_lowercase();
            let token = v1::Token {
                name: format!("tokens/{id}"),
                ..new_person(cx)?
            };
            invite(cx, token).await
        }
        "link" => Box::pin(new_link(cx, existing)).await,
        "withdraw" => {
            let request = v1::InvitePersonRequest {
                token: Some(existing),
                cancel: true,
                ..Default::default()
            };
            cx.save(request, "Link withdrawn").await
        }
        "create" => {
            let token = new_person(cx)?;
            let roles: Vec<Role> = token.roles().collect();
            tokens::create(cx, &roles, token).await
        }
        "update" => tokens::update(cx, Access::chosen(cx), "Role changed").await,
        "revoke" => tokens::revoke(cx, "Person removed").await,
        _ => unknown_action(),
    }
}

/// The token that the dialog for a new person describes, without a name.
fn new_person(cx: &Context) -> Result<v1::Token> {
    let rights = match Access::chosen(cx) {
        Some(chosen) => roles::token_with(&chosen, &[]).map_err(Status::invalid_argument)?,
        None => tokens::read_rights(cx)?,
    };
    Ok(v1::Token {
        description: PERSON.to_owned(),
        ..rights
    })
}

async fn invite(cx: &Context, token: v1::Token) -> Result<Outcome> {
    let name = name_of(&token);
    let is_caller = key_of(&token.name) == cx.caller.id;
    let request = v1::InvitePersonRequest {
        token: Some(token),
        ..Default::default()
    };
    let invited = cx.write(request).await.map_err(|status| {
        if status.code() == tonic::Code::AlreadyExists {
            let problem = format!("The name {name} is taken. To send that person a new link, use their row in the list.");
            invalid("name", problem)
        } else {
            status
        }
    })?;

    // A repeated request gets no link.
    let Some((origin, path)) = invited.link.split_once("/console/") else {
        return Err(Status::already_exists(
            "This link was shown already. If you did not copy it, make a new one.",
        ));
    };
    if is_caller {
        return Ok(Outcome::Done {
            url: format!("/console/{path}"),
            notice: String::new(),
        });
    }

    let origin = if origin.is_empty() {
        cx.origin.as_str()
    } else {
        origin
    };
    let account = invited.token.and_then(|token| token.account);
    let expire_time = account.and_then(|account| account.invitation_expire_time);
    let content = html! {
        div.stack {
            p {
                "It lets them choose a password, works once, and expires on " (text::moment(expire_time))
                ". featureops sends no email, and will not show the link again."
            }
            (ui::secret("link", &format!("{origin}/console/{path}")))
            @if is_loopback(origin) {
                p {
                    "This address works only on this machine. For colleagues elsewhere, the node needs an address that they can reach."
                }
            }
        }
    };
    let title = format!("Send this link to {name}");
    Ok(Outcome::Show(ui::banner(Tone::Good, &title, content)))
}

fn is_loopback(origin: &str) -> bool {
    url::Url::parse(origin).is_ok_and(|url| match url.host() {
        Some(url::Host::Ipv4(address)) => address.is_loopback(),
        Some(url::Host::Ipv6(address)) => address.is_loopback(),
        Some(url::Host::Domain(name)) => name == "localhost",
        None => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exactly_its_roles_have_a_plain_name() {
        for (held, name) in [
            ("view", Some("Viewer")),
            ("view operate edit", Some("Editor")),
            ("edit approve operate", Some("Approver")),
            ("view admin", Some("Admin")),
            ("edit", None),
            ("view edit@staging", None),
            ("member edit operate", None),
        ] {
            let scoped: Vec<ScopedRole> =
                held.split(' ').map(|role| role.parse().unwrap()).collect();
            let token = roles::token_with(&scoped, &[]).unwrap();
            assert_eq!(Access::of(&token).map(|access| access.name), name, "{held}");
        }
    }
}
