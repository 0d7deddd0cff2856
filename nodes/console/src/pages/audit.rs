//! The audit log.

use crate::pages::prelude::*;

pub async fn show(cx: &Context) -> Result<Page> {
    let page = cx.read(v1::ListAuditRequest { page_size: PAGE_SIZE, page_token: cx.page_token() }).await?;
    let rows = page.records.iter().map(|record| {
        let action = html! { (ui::chip(&record.action)) @if !record.refused.is_empty() { " " (ui::badge(Tone::Bad, &format!("Rejected: {}", text::label(&record.refused)))) } };
        row![ui::titled(resource(record), featureops_text::stored::detail(&record.detail)), action, text::author(record.principal.as_ref()), cx.time(record.time), record.number]
    });
    let content = html! { (card("", table(&["Resource", "Action", "By", "Time", "#Number"], rows, "Nothing is recorded yet."))) (cx.pager(&page.next_page_token)) };
    Ok(Page::new("Audit log", content)
        .summary("Who changed what, in all environments.")
        .actions(cx.post(submit("verify", "Verify hash chain", "")))
        .live())
}

fn resource(record: &v1::AuditRecord) -> Markup {
    match record.resource.split('/').collect::<Vec<_>>().as_slice() {
        [
            "environments",
            environment,
            collection @ ("flags" | "experiments" | "decisions" | "incidents" | "campaigns"),
            key,
        ] if record.refused.is_empty() => {
            html! { a.key href={ "/console/" (collection) "/" (key) "?env=" (environment) } { (environment) "/" (collection) "/" (key) } }
        }
        _ => html! { (record.resource.trim_start_matches("environments/")) },
    }
}

pub async fn verify(cx: &Context) -> Result<Outcome> {
    let result = cx.read(v1::VerifyAuditRequest {}).await?;
    Ok(Outcome::Show(if result.intact {
        ui::banner(
            Tone::Good,
            "The hash chain is intact",
            format!("Records {} to {} were checked.", result.first, result.last),
        )
    } else {
        ui::banner(Tone::Bad, "The hash chain is broken", result.fault)
    }))
}
