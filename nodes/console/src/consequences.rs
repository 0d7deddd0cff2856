//! Shows what a form's write would disturb, above a button that sends the form again.
//!
//! Every form gets this step, unless it has shown its consequences already, as a review does.

use featureops_proto::v1::Consequences;
use featureops_text::internal::consequences::{
    CONFIRM_ANY, CONFIRM_DESTRUCTIVE, METADATA, warnings,
};
use maud::{Markup, html};
use prost::Message as _;
use tonic::{Code, Status};

use crate::context::Context;
use crate::ui::{self, hidden};

const FIELD: &str = "confirmed";
const ALL: &str = "1";
const REVERSIBLE: &str = "reversible";

/// For a form that shows the consequences of its write.
pub fn all_shown() -> Markup {
    hidden(FIELD, ALL)
}

/// For a form whose own words cover those that are not destructive.
pub fn reversible_shown() -> Markup {
    hidden(FIELD, REVERSIBLE)
}

/// The consequences for which the node is to refuse this form's writes. `None` if the user has seen them.
pub fn to_confirm(cx: &Context) -> Option<&'static str> {
    let has = |field: &str| !cx.form.raw(field).is_empty();

    // A review comes before its times are entered, so it cannot know of a freeze that holds them.
    let is_reviewed = has("reviewed") && !has("apply_time") && !has("end_time");

    // The inbox has a request's button, but not its review.
    let approves_review =
        cx.segment(0) == "changes" && cx.action() == "approve" && cx.back.is_empty();

    match cx.form.raw(FIELD) {
        ALL => None,
        _ if is_reviewed || approves_review || has("plan") => None,
        REVERSIBLE => Some(CONFIRM_DESTRUCTIVE),
        _ => Some(CONFIRM_ANY),
    }
}

/// The consequences for which a node has refused a write.
pub fn of_refusal(status: &Status) -> Option<Consequences> {
    if status.code() != Code::FailedPrecondition {
        return None;
    }
    let bytes = status.metadata().get_bin(METADATA)?.to_bytes().ok()?;
    Consequences::decode(bytes).ok()
}

/// The form keeps its CSRF token, from which request ids are derived, so its earlier writes are not made twice.
pub fn question(cx: &Context, consequences: &Consequences) -> Markup {
    let fields = cx.form.fields().filter(|(name, _)| *name != FIELD);
    html! {
        section #consequences .card role="alert" tabindex="-1" {
            h2 { "Before you go ahead" }
            form.stack method="post" action=(cx.url(&cx.path)) {
                @for (name, value) in fields {
                    (hidden(name, value))
                }
                (all_shown())
                div.banner.warning { (ui::bullets(&warnings(consequences))) }
                div.actions {
                    button.primary { "Go ahead" }
                    a.button.quiet href=(if cx.back.is_empty() { cx.url(&cx.path) } else { cx.back.clone() }) { "Cancel" }
                }
            }
        }
    }
}
