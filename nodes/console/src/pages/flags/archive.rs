//! Archiving a flag, and bringing it back.

use featureops_proto::internal::words::ChangeKind;

use crate::pages::changes::submit as change;
use crate::pages::prelude::*;

const USAGE_DAYS: u32 = 7;

/// `cx` is that of the flag's page. The dialog says whether clients still use the flag.
pub async fn button(cx: &Context, flag: &v1::Flag, style: &str) -> Result<Markup> {
    if !cx.may(Role::Edit) || flag.archived {
        return Ok(html! {});
    }
    let usage = cx
        .read_or_empty(v1::GetFlagUsageRequest {
            name: flag.name.clone(),
            days: USAGE_DAYS,
        })
        .await?;

    Ok(cx.confirm("archive", "Archive flag", style, html! {
        (hidden("etag", &flag.etag))
        @if usage.evaluations > 0 {
            p.banner.warning {
                "It is still in use: " (text::plural(usage.evaluations, "evaluation"))
                " in the last 7 days, the latest " (cx.time(usage.last_use_time)) "."
            }
        } @else {
            p { "No single evaluations were counted in the last 7 days." }
        }
        @if usage.hidden_clients {
            p { "Some clients read all flags at once, so they may use it without being counted." }
        }
        p {
            "Clients get the error \"flag not found\" and use the fallback value in their code. You can restore the flag later."
        }
        (change::reason(cx))
    }))
}

/// Brings back the last version before the flag was archived.
pub async fn restore_button(cx: &Context, flag: &v1::Flag) -> Result<Markup> {
    let request = v1::ListFlagVersionsRequest {
        name: flag.name.clone(),
        ..cx.first_page(PAGE_SIZE)
    };
    let versions = cx.read(request).await?.versions;
    let last = versions
        .iter()
        .filter(|version| version.change != ChangeKind::Archive)
        .find_map(|version| Some((version.flag_version, version.definition.as_ref()?)));

    Ok(html! {
        @if let Some((number, definition)) = last.filter(|_| cx.may(Role::Edit)) {
            (cx.confirm("revert", "Restore", "primary", html! {
                (hidden("version", &number.to_string()))
                (hidden("etag", &flag.etag))
                p { "The flag serves again as it did before it was archived:" }
                div { (super::list::serving(cx, definition)) }
                (change::reason(cx))
            }))
        }
    })
}
