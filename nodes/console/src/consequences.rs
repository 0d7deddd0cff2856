//! Shows what a form's write would disturb, above a button that sends the form again.
//!
//! Every form gets this step, unless it has shown its consequences already, as a review does.
//! The page after any other form shows what its writes did disturb: a kill switch never asks, and a review can be outdated.

use std::sync::{Mutex, PoisonError};

use featureops_proto::v1::Consequences;
use featureops_text::internal::consequences::{
    CONFIRM_ANY, CONFIRM_DESTRUCTIVE, CONFIRM_YES, METADATA, warnings,
};
use maud::{Html, html};
use prost::Message as _;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::context::Context;
use crate::ui::{self, hidden};

const FIELD: &str = "confirmed";
const ALL: &str = "1";
const REVERSIBLE: &str = "reversible";
/// Marks the form that answers [`question`].
const ASKED: &str = "asked";
/// Of the warnings after a form. They must fit a cookie of 4 KiB, once encrypted and in Base64.
const KEPT_BYTES_MAX: usize = 2_200;

/// What the writes of a form have disturbed.
#[derive(Default)]
pub struct Found(Mutex<Consequences>);

impl Found {
    pub fn add(&self, more: Consequences) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.left_out = all.left_out.saturating_add(more.left_out);
        all.unknown |= more.unknown;

        for finding in more.findings {
            if all.findings.contains(&finding) {
                continue;
            }
            let bytes: usize = all.findings.iter().map(|kept| kept.text.len()).sum();
            if bytes + finding.text.len() > KEPT_BYTES_MAX {
                all.left_out = all.left_out.saturating_add(1);
            } else {
                all.findings.push(finding);
            }
        }
    }
}

/// The warnings for the page after a form. Someone who has just accepted them does not get them again.
pub fn after_form(cx: &Context) -> Vec<String> {
    if !cx.form.raw(ASKED).is_empty() {
        return Vec::new();
    }
    let all = cx.found.0.lock().unwrap_or_else(PoisonError::into_inner);
    warnings(&all)
}

/// It stands above `main`, whose content a live update replaces.
pub fn banner(warnings: &[String]) -> Html {
    html! {
        @if !warnings.is_empty() {
            section #disturbed aria-label="Warnings about your change" {
                div.banner.warning { (ui::bullets(warnings)) }
            }
        }
    }
}

/// For a form that shows the consequences of its write.
pub fn all_shown() -> Html {
    hidden(FIELD, ALL)
}

/// For a form whose own words cover those that are not destructive.
pub fn reversible_shown() -> Html {
    hidden(FIELD, REVERSIBLE)
}

/// The consequences for which the node is to refuse this form's writes. If the user has seen them, the form confirms them.
pub fn to_confirm(cx: &Context) -> &'static str {
    let has = |field: &str| !cx.form.raw(field).is_empty();

    // A review comes before its times are entered, so it cannot know of a freeze that holds them.
    let is_reviewed = has("reviewed") && !has("apply_time") && !has("end_time");

    // The inbox has a request's button, but not its review.
    let approves_review =
        cx.segment(0) == "changes" && cx.action() == "approve" && cx.back.is_empty();

    match cx.form.raw(FIELD) {
        ALL => CONFIRM_YES,
        _ if is_reviewed || approves_review || has("plan") => CONFIRM_YES,
        REVERSIBLE => CONFIRM_DESTRUCTIVE,
        _ => CONFIRM_ANY,
    }
}

/// The consequences for which a node has refused a write.
pub fn of_refusal(status: &Status) -> Option<Consequences> {
    if status.code() != Code::FailedPrecondition {
        return None;
    }
    of_metadata(status.metadata())
}

pub fn of_metadata(metadata: &MetadataMap) -> Option<Consequences> {
    let bytes = metadata.get_bin(METADATA)?.to_bytes().ok()?;
    Consequences::decode(bytes).ok()
}

/// The form keeps its CSRF token, from which request ids are derived, so its earlier writes are not made twice.
pub fn question(cx: &Context, consequences: &Consequences) -> Html {
    let fields = cx.form.fields().filter(|(name, _)| *name != FIELD);
    html! {
        section #consequences .card role="alert" tabindex="-1" {
            h2 { "Before you go ahead" }
            form.stack method="post" action=(cx.url(&cx.path)) {
                @for (name, value) in fields {
                    (hidden(name, value))
                }
                (all_shown())
                (hidden(ASKED, ALL))
                div.banner.warning { (ui::bullets(&warnings(consequences))) }
                div.actions {
                    button.primary { "Go ahead" }
                    a.button.quiet href=(if cx.back.is_empty() { cx.url(&cx.path) } else { cx.back.clone() }) { "Cancel" }
                }
            }
        }
    }
}
