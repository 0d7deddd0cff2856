//! Connecting an application: its language, a token, code to copy, and whether it has called.
//!
//! The answer that shows a new token has the steps of every language, and the script only hides the others.
//! So no request is needed, and the token is not lost, until the application has connected.

pub mod applications;
pub mod events;
mod snippets;

use snippets::{LANGUAGES, Language, Values};
use v1::list_flag_matches_request::Order;

use super::tokens;
use crate::pages::prelude::*;

/// For code that has no flag or no token to take a name from.
const EXAMPLE_FLAG: &str = "my-flag";
const EXAMPLE_APPLICATION: &str = "my-app";
const EXAMPLE_TOKEN: &str = "YOUR_TOKEN";

/// The flag that the code reads.
struct Subject {
    key: String,
    /// `None` if the environment lacks it.
    flag: Option<v1::Flag>,
}

/// A token that this request has created.
struct Issued {
    application: String,
    /// The application's name, unless another token has that.
    id: String,
    secret: String,
    is_for_browsers: bool,
}

/// Whether an application has read this environment's flags lately.
pub async fn is_connected(cx: &Context) -> Result<bool> {
    let request = cx.first_page::<v1::ListApplicationsRequest>(1);
    Ok(!cx.read_or_empty(request).await?.applications.is_empty())
}

/// The flag that the address names, or else the most used one.
async fn subject(cx: &Context) -> Result<Subject> {
    let key = cx.form.text("flag");
    if !key.is_empty() {
        let name = cx.name("flags", &key);
        let flag = cx.optional(v1::GetFlagRequest { name }).await?;
        return Ok(Subject { key, flag });
    }

    let most_used = v1::ListFlagMatchesRequest {
        parent: cx.parent(),
        order: Order::MostUsed.into(),
        page_size: 1,
        ..Default::default()
    };
    let flag = cx.read_or_empty(most_used).await?.flags.pop();
    let key = flag
        .as_ref()
        .map_or(EXAMPLE_FLAG, |flag| key_of(&flag.name));
    Ok(Subject {
        key: key.to_owned(),
        flag,
    })
}

fn chosen_language(cx: &Context) -> &'static Language {
    let [first, ..] = &LANGUAGES;
    let is_chosen = |language: &&Language| language.name == cx.form.raw("language");
    LANGUAGES.iter().find(is_chosen).unwrap_or(first)
}

pub async fn show(cx: &Context) -> Result<Page> {
    // Only `act` has the secret, so it shows the steps itself.
    let has_acted = cx.posted && cx.problem.get().is_none();
    let content = if has_acted {
        html! {}
    } else {
        let subject = subject(cx).await?;
        let status = applications::status(cx, "", &subject.key).await?;
        steps(cx, &subject, None, status)
    };

    Ok(Page::new("Connect an app", content).summary(format!(
        "Read flags of {} and send events from your application.",
        cx.environment
    )))
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let is_for_browsers = chosen_language(cx).is_for_browsers();
    let roles: &[Role] = if is_for_browsers {
        &[Role::Browser]
    } else {
        &[Role::Evaluate, Role::Track]
    };
    let token = v1::Token {
        environments: vec![cx.environment.clone()],
        ..Default::default()
    };

    // Nothing may fail after the write, because the secret would be lost.
    let subject = subject(cx).await?;
    let (application, created) = Box::pin(tokens::issue_for_application(cx, roles, token)).await?;
    let issued = Issued {
        application,
        id: key_of(&created.token.unwrap_or_default().name).to_owned(),
        secret: created.secret,
        is_for_browsers,
    };
    let status = applications::waiting(&issued.id);
    Ok(Outcome::Show(steps(cx, &subject, Some(&issued), status)))
}

fn steps(cx: &Context, subject: &Subject, issued: Option<&Issued>, status: Html) -> Html {
    let token_id = issued.map_or("", |issued| issued.id.as_str());
    let status_url = cx.url_with(
        "parts/connection",
        &[("app", token_id), ("flag", &subject.key)],
    );
    let token = issued.map_or_else(|| token_form(cx), |issued| new_token(cx, issued));
    let code = html! {
        @if subject.flag.is_none() {
            p.banner.info {
                "The code reads the flag " (ui::chip(&subject.key)) ", which does not exist yet. "
                (aside(cx, "new/flags", "Create a flag")) "."
            }
        }
        @for language in &LANGUAGES {
            div.stack data-when="language" data-equals=(language.name) {
                (language_steps(cx, language, subject, issued))
            }
        }
    };
    let connection = html! { div.stack role="status" data-load=(status_url) { (status) } };

    cx.post(html! {
        (hidden("flag", cx.form.raw("flag")))
        (card("1. Choose your language", languages(cx)))
        (card("2. Create a token", token))
        (card("3. Add the code and run it", code))
        (card("4. See it connect", connection))
    })
}

/// A link that opens another tab, because a new token cannot be shown again in this one.
fn aside(cx: &Context, path: &str, label: &str) -> Html {
    html! { a href=(cx.url(path)) target="_blank" { (label) } }
}

fn languages(cx: &Context) -> Html {
    let chosen = chosen_language(cx).name;
    html! {
        fieldset.chips aria-label="Language" {
            @for language in &LANGUAGES {
                label {
                    input type="radio" name="language" value=(language.name) checked[language.name == chosen];
                    (language.name)
                }
            }
        }
    }
}

fn token_form(cx: &Context) -> Html {
    let hint = format!(
        "The token works only in {}, and cannot change anything.",
        cx.environment
    );
    let name = cx.field("name", "Application name").example("shop");
    html! {
        @if cx.caller.id.is_empty() {
            p.muted {
                "Authentication is off, so the code needs no token yet. It needs one once you "
                a href=(cx.url("settings/people")) { "create the first admin" } "."
            }
        } @else if cx.may(Role::Admin) {
            div.narrow { (name.hint(&hint).required()) }
            div.actions { (submit("create", "Create token", "primary")) }
        } @else {
            p.muted {
                "Ask an admin to create one on this page, and put it in place of "
                code { (EXAMPLE_TOKEN) } " below."
            }
        }
    }
}

fn new_token(cx: &Context, issued: &Issued) -> Html {
    html! {
        p {
            "This is the token of " strong { (issued.application) } " in " (cx.environment)
            ". The steps below already use it. "
            strong { "Copy it before you leave this page: it will not be shown again." }
        }
        (ui::secret("token", &issued.secret))
        @if issued.id != issued.application {
            p.muted {
                "The token is named " (issued.id) ", because another token is already named "
                (issued.application) "."
            }
        }
    }
}

fn language_steps(
    cx: &Context,
    language: &Language,
    subject: &Subject,
    issued: Option<&Issued>,
) -> Html {
    if issued.is_some_and(|issued| issued.is_for_browsers != language.is_for_browsers()) {
        return needs_another_token(cx, language, subject);
    }

    let example_token = (!cx.caller.id.is_empty()).then_some(EXAMPLE_TOKEN);
    let values = Values {
        url: &cx.origin,
        environment: &cx.environment,
        application: issued.map_or(EXAMPLE_APPLICATION, |issued| issued.application.as_str()),
        token: issued
            .map(|issued| issued.secret.as_str())
            .or(example_token),
        key: &subject.key,
        flag: subject.flag.as_ref(),
    };
    let is_hidden_from_browsers =
        language.is_for_browsers() && values.flag.is_some_and(|flag| !flag.for_clients);
    let settings = format!("flags/{}/settings", subject.key);

    html! {
        @if is_hidden_from_browsers {
            p.banner.warning {
                "A browser token cannot see this flag yet. "
                (aside(cx, &settings, "Let browsers and apps see it")) "."
            }
        }
        @for step in language.steps(&values) {
            p { (ui::prose(&step.instruction)) }
            (ui::copyable(step.noun, &step.text))
        }
        p.muted { (language.note) }
    }
}

/// A server's token must never go into a page, and a page's token sees too little for a server.
fn needs_another_token(cx: &Context, language: &Language, subject: &Subject) -> Html {
    let reason = if language.is_for_browsers() {
        "The token above is for a server. It must stay secret, so a web page needs its own. "
    } else {
        "The token above is for a web page. It sees only some flags, so a server needs its own. "
    };
    let url = cx.url_with(
        "connect",
        &[("language", language.name), ("flag", &subject.key)],
    );
    html! {
        p.banner.warning { (reason) a href=(url) target="_blank" { "Create one in a new tab" } "." }
    }
}
