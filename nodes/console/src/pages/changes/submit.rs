//! How every page that changes what users get previews its operations and submits them as a change request.

use featureops_proto::internal::operation::{RESUME_CAMPAIGN, STOP_CAMPAIGN};
use prost::Message as _;
use v1::change_request::State;

use crate::pages::prelude::*;
use crate::session::fingerprint;

/// The fields for a change's start and end.
const TIMES: [&str; 2] = ["apply_time", "end_time"];

/// Operations, with the reason and time from the fields of [`panel`] or [`reason`].
pub struct Change(v1::ChangeRequest);

impl Change {
    pub fn new(cx: &Context, operations: impl IntoIterator<Item = Operation>) -> Result<Self> {
        let step = |operation| v1::AskStep {
            description: String::new(),
            request: Some(operation),
        };
        let change = v1::ChangeRequest {
            reason: cx.form.text("reason"),
            operations: operations.into_iter().map(step).collect(),
            apply_time: cx.form.time("apply_time")?,
            request_approval: cx.form.get("request_approval").is_some(),
            requested_reviewer: cx.form.text("reviewer"),
            ..Default::default()
        };
        // A form that is sent twice names the same change.
        let name = name_of(cx, &change.encode_to_vec());
        Ok(Self(v1::ChangeRequest { name, ..change }))
    }

    /// For operations that are worked out from what is stored, and so differ at a second click. See [`after_first_click`].
    #[must_use]
    pub fn named_after_form(self, cx: &Context) -> Self {
        Self(v1::ChangeRequest {
            name: name_of_form(cx),
            ..self.0
        })
    }

    #[must_use]
    pub fn with_warnings(self, warnings: Vec<String>) -> Self {
        Self(v1::ChangeRequest { warnings, ..self.0 })
    }

    /// The review for the start and the end that were entered. If the node refuses those, it is the review without them,
    /// so that its form stays in view. Submitting then names the fault.
    pub async fn preview(&self, cx: &Context) -> Result<v1::ChangeRequest> {
        if has_times(cx)
            && let Ok(preview) = Box::pin(preview_of(cx, self.0.clone())).await
        {
            return Ok(preview);
        }
        Box::pin(preview_of(cx, self.without_times())).await
    }

    /// The change as it is first reviewed, before a start or an end is entered.
    fn without_times(&self) -> v1::ChangeRequest {
        let mut change = v1::ChangeRequest {
            apply_time: None,
            ..self.0.clone()
        };

        for step in &mut change.operations {
            if let Some(Operation::EditFlag(edit)) = &mut step.request {
                edit.end_time = None;
            }
        }

        // Beside an end, a cancellation names the end that moves.
        if change.operations.iter().any(is_end_of_write) {
            change.operations.retain(|step| {
                !is_end_of_write(step)
                    && !matches!(step.request, Some(Operation::CancelSchedule(_)))
            });
        }
        change
    }

    /// Whether the user has confirmed this review, or that of the same change before its times were entered.
    async fn is_reviewed(&self, cx: &Context, preview: &v1::ChangeRequest) -> Result<bool> {
        let mut steps = preview.review.iter().flat_map(|review| &review.timeline);
        let will_fail = steps.any(|step| step.schedule.is_empty() && !step.failure.is_empty());
        if will_fail && has_times(cx) && cx.form.raw("reviewed_times") != times(cx) {
            return Ok(false);
        }

        if Box::pin(was_shown(cx, preview)).await? {
            return Ok(true);
        }
        if !has_times(cx) {
            return Ok(false);
        }
        let first = Box::pin(preview_of(cx, self.without_times())).await?;
        Box::pin(was_shown(cx, &first)).await
    }

    pub async fn was_submitted(&self, cx: &Context) -> Result<bool> {
        Ok(cx
            .optional(v1::GetChangeRequest {
                name: self.0.name.clone(),
            })
            .await?
            .is_some())
    }

    /// Passes on the refusal of an outdated form, unless this very change was submitted: a second click finds what the first did.
    pub async fn if_current(self, cx: &Context, read: Result<()>) -> Result<Self> {
        if let Err(refusal) = read
            && !Box::pin(self.was_submitted(cx)).await?
        {
            return Err(refusal);
        }
        Ok(self)
    }

    /// Goes on to `path` if the change was applied or scheduled, and otherwise to the change.
    pub async fn submit(self, cx: &Context, path: &str, notice: &str) -> Result<Outcome> {
        let mut change = self.0;
        let mut etag = String::new();
        if let Some(earlier) = super::amend::requested(cx).await? {
            etag.clone_from(&earlier.etag);
            change = in_place_of(earlier, change);
        }

        let steps = change.operations.clone();
        let stored = cx
            .write(v1::SubmitChangeRequest {
                change: Some(change),
                etag,
                ..Default::default()
            })
            .await?;

        crate::pages::experiments::conclusion::keep_reason(cx, &stored, &steps).await;
        outcome(cx, &stored, path, notice)
    }

    /// For a form that is reviewed first. Applies the change if the user confirmed this very review, and otherwise returns it.
    pub async fn confirmed(
        self,
        cx: &Context,
        path: &str,
        notice: &str,
    ) -> Result<Result<Outcome, v1::ChangeRequest>> {
        let is_confirmed = cx.action() == "save";
        if is_confirmed && self.was_submitted(cx).await? {
            return self.submit(cx, path, notice).await.map(Ok);
        }
        let preview = self.preview(cx).await?;
        if is_confirmed && self.is_reviewed(cx, &preview).await? {
            return self.submit(cx, path, notice).await.map(Ok);
        }
        Ok(Err(preview))
    }
}

/// A name that only this content gets, and only from this copy of the page.
fn name_of(cx: &Context, content: &[u8]) -> String {
    let id = fingerprint(&[cx.form.raw("csrf").as_bytes(), content].concat());
    cx.name("changes", id.get(..10).unwrap_or(&id))
}

fn name_of_form(cx: &Context) -> String {
    let fields = Vec::from_iter(cx.form.fields());
    name_of(cx, format!("{fields:?}").as_bytes())
}

fn outcome(cx: &Context, stored: &v1::ChangeRequest, path: &str, notice: &str) -> Result<Outcome> {
    match stored.state() {
        State::Pending | State::Rejected | State::Cancelled => cx.done_at(
            &format!("changes/{}", key_of(&stored.name)),
            "Approval requested",
        ),
        State::Scheduled => cx.done_at(path, "Change scheduled"),
        _ => cx.done_at(path, notice),
    }
}

/// The answer to a second click, if the first one has submitted a change that was [`Change::named_after_form`].
pub async fn after_first_click(cx: &Context, path: &str, notice: &str) -> Result<Option<Outcome>> {
    let name = name_of_form(cx);
    let stored = Box::pin(cx.optional(v1::GetChangeRequest { name })).await?;
    stored
        .map(|stored| outcome(cx, &stored, path, notice))
        .transpose()
}

/// The change as it replaces the request that it amends, whose times and reason stay unless it has its own.
fn in_place_of(earlier: v1::ChangeRequest, mut change: v1::ChangeRequest) -> v1::ChangeRequest {
    change.name = earlier.name;
    change.apply_time = change.apply_time.or(earlier.apply_time);
    change.request_approval |= earlier.request_approval;
    if !change.operations.iter().any(is_end_of_write) {
        let end = earlier.operations.into_iter().filter(is_end_of_write);
        change.operations.extend(end);
    }
    if change.reason.is_empty() {
        change.reason = earlier.reason;
    }
    change
}

/// The review of what saving submits. If the node refuses an amended request's times, as when they have passed, it is the review
/// without them, so that the user can enter others.
async fn preview_of(cx: &Context, change: v1::ChangeRequest) -> Result<v1::ChangeRequest> {
    if let Some(earlier) = Box::pin(super::amend::requested(cx)).await?
        && let Ok(preview) = Box::pin(previewed(cx, in_place_of(earlier, change.clone()))).await
    {
        return Ok(preview);
    }
    Box::pin(previewed(cx, change)).await
}

async fn previewed(cx: &Context, change: v1::ChangeRequest) -> Result<v1::ChangeRequest> {
    let request = v1::SubmitChangeRequest {
        change: Some(v1::ChangeRequest {
            request_approval: false,
            ..change
        }),
        ..Default::default()
    };
    cx.api
        .call_method("ChangeService/PreviewChange", request)
        .await
}

/// Whether a step only takes back the request's write of a flag.
pub const fn is_end_of_write(step: &v1::AskStep) -> bool {
    matches!(&step.request, Some(Operation::EditFlag(edit)) if edit.edit.is_none())
}

/// Whether the form has a start or an end.
pub fn has_times(cx: &Context) -> bool {
    TIMES.iter().any(|name| !cx.form.raw(name).is_empty())
}

/// The form's start and end, as one text.
fn times(cx: &Context) -> String {
    TIMES.map(|name| cx.form.raw(name)).join("/")
}

/// Submits one operation from a dialog that has [`reason`] in it.
pub async fn one(cx: &Context, operation: Operation, notice: &str) -> Result<Outcome> {
    Change::new(cx, [operation])?
        .submit(cx, &cx.path, notice)
        .await
}

/// Submits one operation from a dialog, unless `read`, the result of [`Context::check_read`], refuses the dialog.
pub async fn one_if_current(
    cx: &Context,
    read: Result<()>,
    operation: Operation,
    notice: &str,
) -> Result<Outcome> {
    let change = Change::new(cx, [operation])?.if_current(cx, read).await?;
    change.submit(cx, &cx.path, notice).await
}

/// For an operation that needs approval only sometimes: writes it directly unless this time it does.
pub async fn direct_or_request(
    cx: &Context,
    operation: Operation,
    reason: &str,
    notice: &str,
) -> Result<Outcome> {
    let mut change = Change::new(cx, [operation.clone()])?;
    if !cx.requires_approval || !change.preview(cx).await?.needs_approval {
        return write_directly(cx, operation).await.and(cx.done(notice));
    }
    if change.0.reason.is_empty() {
        reason.clone_into(&mut change.0.reason);
    }
    change.submit(cx, &cx.path, notice).await
}

/// Without a change request.
async fn write_directly(cx: &Context, operation: Operation) -> Result<()> {
    macro_rules! write {
        ($($variant:ident $kind:ident, $handler:ident.$method:ident, |$request:ident| $name:expr;)*) => {
            match operation {
                $(Operation::$variant(request) => Box::pin(cx.write(request)).await.map(drop),)*
                Operation::ResumeCampaign(request) => Box::pin(cx.write_method(RESUME_CAMPAIGN, request)).await.map(drop),
                Operation::StopCampaign(request) => Box::pin(cx.write_method(STOP_CAMPAIGN, request)).await.map(drop),
                Operation::EditFlag(_) | Operation::Announce(_) => unknown_action(),
            }
        };
    }
    featureops_proto::for_each_operation!(write)
}

/// Covers what the reader saw. Users' ids and a running experiment's weights are not part of it.
fn reviewed(preview: &v1::ChangeRequest) -> String {
    let review = preview.review.clone().unwrap_or_default();
    fingerprint(format!("{}\n{}", review.summary, review.diff).as_bytes())
}

/// Covers what a change does, without the unchanged lines that its review shows around that.
fn reviewed_edits(preview: &v1::ChangeRequest) -> String {
    let review = preview.review.clone().unwrap_or_default();
    let mut lines = Vec::from_iter(review.diff.lines());
    lines.retain(|line| line.starts_with(['+', '-']));
    fingerprint(format!("{}\n{}", review.summary, lines.join("\n")).as_bytes())
}

/// Whether the form showed this review. Automation may have changed the lines that the change leaves alone.
async fn was_shown(cx: &Context, preview: &v1::ChangeRequest) -> Result<bool> {
    if cx.form.raw("reviewed") == reviewed(preview) {
        return Ok(true);
    }
    Ok(cx.form.raw("reviewed_edits") == reviewed_edits(preview)
        && cx.has_only_automation_acted().await?)
}

/// The reason field of a dialog whose change may need approval.
pub fn reason(cx: &Context) -> Html {
    let field = cx.field("reason", "Reason");
    html! {
        @if cx.requires_approval || cx.may_request(&cx.environment) && !cx.may(Role::Edit) {
            (field.required().hint("Nothing changes until another person approves."))
        } @else {
            (field.example("Optional"))
        }
    }
}

/// What a confirmation answers if the review is no longer the one that the user saw.
pub fn outdated() -> Outcome {
    Outcome::Show(html! {
        p.banner.warning role="alert" {
            "Something has changed since you opened this review. Nothing was saved. Review it again."
        }
    })
}

/// The review and the button that confirms it, inside the form that led to it.
pub fn panel(cx: &Context, preview: &v1::ChangeRequest, can_schedule: bool, more: Html) -> Html {
    let title = html! { "Review changes to " (ui::environment(&cx.environment)) };
    confirmation(cx, preview, title, "Save changes", can_schedule, more)
}

/// Like [`panel`], with another title and another label for the button.
pub fn confirmation(
    cx: &Context,
    preview: &v1::ChangeRequest,
    title: Html,
    label: &str,
    can_schedule: bool,
    more: Html,
) -> Html {
    let reason = cx.field("reason", "Reason");
    let is_switch = cx.segment(2) == "release";
    let has_edits = preview.review.iter().any(|review| !review.diff.is_empty());
    let can_end = is_switch || can_schedule && has_edits;
    let is_set = has_times(cx) || cx.form.get("request_approval").is_some();
    let options = match (can_schedule, preview.needs_approval) {
        (true, true) => "Schedule",
        (true, false) => "Schedule, or ask for approval",
        (false, false) => "Ask for approval",
        (false, true) => "",
    };

    html! {
        section #review .card tabindex="-1" {
            h2 { (title) }
            (more)
            // The script draws this part again when a time is entered.
            div.stack data-check="review" {
                (hidden("reviewed_times", &times(cx)))
                (super::review::with_summary(cx, preview))
            }
            (hidden("reviewed", &reviewed(preview)))
            (hidden("reviewed_edits", &reviewed_edits(preview)))
            div.confirm {
                (if preview.needs_approval { reason.hint("For the reviewer. Nothing changes until another person approves.") } else { reason.example("Optional") })
                @if preview.needs_approval {
                    (cx.field("reviewer", "Ask to review").example("Optional: an email address or a token's name"))
                }
                @if !options.is_empty() {
                    details open[is_set] {
                        summary { (options) }
                        div.stack {
                            @if can_schedule {
                                (cx.field("apply_time", "Apply on").kind("datetime-local").hint("Leave empty to apply it as soon as possible."))
                            }
                            @if can_end {
                                (cx.field("end_time", "Take it back on").kind("datetime-local").hint("Leave empty to keep it."))
                            }
                            @if !preview.needs_approval {
                                (cx.checkbox("request_approval", "on", "Ask another person to approve it first", false))
                            }
                        }
                    }
                }
                div.actions {
                    (submit("save", if preview.needs_approval { "Request approval" } else { label }, "primary"))
                }
            }
        }
    }
}
