//! The steps of a first day, until the environment has a flag and an application.

use crate::pages::connect;
use crate::pages::prelude::*;

pub async fn show(cx: &Context, overview: &v1::Overview) -> Result<Option<Html>> {
    let has_flags = overview.flags > 0;
    let is_connected = overview.active_experiments > 0 || connect::is_connected(cx).await?;
    if has_flags && is_connected || !cx.may(Role::Edit) {
        return Ok(None);
    }

    let step = |path: &str, title: &str, detail: &str, is_done: bool| {
        html! {
            li {
                a href=(cx.url(path)) { strong { (title) } }
                @if is_done {
                    " " (ui::badge(Tone::Good, "Done"))
                }
                small { (detail) }
            }
        }
    };
    let has_accounts = !cx.caller.id.is_empty();
    let is_admin = cx.may(Role::Admin);

    Ok(Some(html! {
        ol.steps {
            @if !has_accounts {
                (step("settings/people", "Create the first admin", "Until then, anyone on this machine can change anything.", false))
            }
            (step("new/flags", "Create a flag", "Turn a feature on and off without a deploy.", has_flags))
            (step("connect", "Connect your application", "Choose your language, and copy a few lines of code.", is_connected))
            @if has_accounts && is_admin {
                (step("settings/people", "Invite your team", "Each colleague gets a link, and chooses a password.", false))
            }
        }
        small { "Moving from another tool? " a href=(cx.url("import")) { "Import your flags" } "." }
    }))
}
