//! Archiving, restoring or tagging one flag or several, in every environment that the user leaves ticked.

use std::collections::BTreeSet;

use featureops_text::internal::everywhere::{Edit, Labels};

use super::everywhere::Plans;
use crate::consequences;
use crate::pages::prelude::*;

/// The field of the list's checkboxes.
pub const SELECTED: &str = "flag";
/// A page of stale flags has this many.
const SELECTED_MAX: usize = 100;
const NAMED_MAX: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Archive,
    Restore,
    Tag,
    Untag,
}

/// What the form asks for.
struct Task {
    action: Action,
    keys: Vec<String>,
    tags: Vec<String>,
}

impl Task {
    fn of(cx: &Context) -> Result<Self> {
        let action = match cx.form.raw("do") {
            "archive" => Action::Archive,
            "restore" => Action::Restore,
            "untag" => Action::Untag,
            _ => Action::Tag,
        };
        let keys = BTreeSet::from_iter(cx.form.all(SELECTED).iter().cloned());
        let tags = cx.form.list("tags");

        if keys.is_empty() {
            return Err(Status::invalid_argument("Select flags in the list first."));
        }
        if keys.len() > SELECTED_MAX {
            let message = format!("Select at most {SELECTED_MAX} flags.");
            return Err(Status::invalid_argument(message));
        }
        if matches!(action, Action::Tag | Action::Untag) && tags.is_empty() {
            return Err(Status::invalid_argument("Enter a tag."));
        }
        Ok(Self {
            action,
            keys: Vec::from_iter(keys),
            tags,
        })
    }

    async fn plans(&self, cx: &Context) -> Plans {
        let mut labels = Box::<Labels>::default();
        let edit = match self.action {
            Action::Archive => Edit::Archive,
            Action::Restore => Edit::Restore,
            Action::Tag => {
                labels.added_tags.clone_from(&self.tags);
                Edit::Labels(labels)
            }
            Action::Untag => {
                labels.removed_tags.clone_from(&self.tags);
                Edit::Labels(labels)
            }
        };
        Box::pin(Plans::new(cx, &self.keys, edit)).await
    }

    const fn verb(&self) -> &'static str {
        match self.action {
            Action::Archive => "Archive",
            Action::Restore => "Restore",
            Action::Tag => "Tag",
            Action::Untag => "Untag",
        }
    }

    const fn participle(&self) -> &'static str {
        match self.action {
            Action::Archive => "archived",
            Action::Restore => "restored",
            Action::Tag | Action::Untag => "saved",
        }
    }

    fn noun(&self) -> &'static str {
        if self.keys.len() == 1 {
            "flag"
        } else {
            "flags"
        }
    }

    /// As "Archive checkout" or "Archive 3 flags".
    fn title(&self) -> String {
        match self.keys.as_slice() {
            [key] => format!("{} {key}", self.verb()),
            keys => format!("{} {} flags", self.verb(), keys.len()),
        }
    }

    fn done(&self) -> String {
        let subject = match self.action {
            Action::Archive | Action::Restore => self.noun(),
            Action::Tag | Action::Untag => "tags",
        };
        text::capitalized(&format!("{subject} {}", self.participle()))
    }

    fn explanation(&self) -> String {
        match self.action {
            Action::Archive => {
                "Applications then get the fallback value in their code. You can restore an archived flag later.".to_owned()
            }
            Action::Restore => "A restored flag serves as it did before it was archived.".to_owned(),
            Action::Tag => format!("Adds {}. Other tags stay.", self.tags.join(", ")),
            Action::Untag => format!("Removes {}. Other tags stay.", self.tags.join(", ")),
        }
    }
}

/// The address of the review for one flag. `action` is `archive` or `restore`.
pub fn url(cx: &Context, action: &str, key: &str) -> String {
    cx.url_with("bulk/flags", &[("do", action), (SELECTED, key)])
}

fn review(cx: &Context, task: &Task, plans: &Plans) -> Html {
    let can_apply = plans.ready().next().is_some();
    let has_uncounted_clients = plans.ready().any(|(_, ready)| ready.has_uncounted_clients);
    let names = ui::first(&task.keys, NAMED_MAX, |key| html! { (ui::chip(key)) " " });

    cx.post(html! {
        @for key in &task.keys {
            (hidden(SELECTED, key))
        }
        @for name in ["do", "tags"] {
            (hidden(name, cx.form.raw(name)))
        }
        (consequences::all_shown())
        section #review .card tabindex="-1" {
            h2 { (task.title()) }
            @if task.keys.len() > 1 {
                div { (names) }
            }
            p { (task.explanation()) }
            (plans.list(cx))
            @if has_uncounted_clients {
                p.muted {
                    "Some clients read all flags at once, so they may use a flag without being counted."
                }
            }
            @if can_apply {
                (confirmation(cx, task, plans))
            } @else {
                p { strong { "There is nothing that you can change." } }
            }
        }
    })
}

fn confirmation(cx: &Context, task: &Task, plans: &Plans) -> Html {
    let some_need_approval = plans.ready().any(|(_, ready)| ready.needs_approval);
    let all_need_approval = plans.ready().all(|(_, ready)| ready.needs_approval);
    let label = if all_need_approval {
        "Request approval".to_owned()
    } else {
        format!("{} {}", task.verb(), task.noun())
    };
    let hint = if some_need_approval {
        "For the history, and for the person who approves."
    } else {
        ""
    };

    html! {
        div.confirm {
            (cx.field("reason", "Reason").example("Optional").hint(hint))
            @if !all_need_approval {
                (ui::folded("Ask for approval", cx.checkbox("request_approval", "on", "Ask another person to approve it first", false)))
            }
            div.actions { (submit("save", &label, "primary")) }
        }
    }
}

fn back_url(cx: &Context) -> String {
    if cx.back.is_empty() {
        cx.url("flags")
    } else {
        cx.back.clone()
    }
}

pub async fn show(cx: &Context) -> Result<Page> {
    let task = Task::of(cx);
    let content = match &task {
        // The form's answer takes its place.
        _ if cx.posted => html! {},
        Ok(task) => review(cx, task, &task.plans(cx).await),
        Err(error) => ui::error(error),
    };

    let title = task.map_or_else(
        |_| "Change flags".to_owned(),
        |task| format!("{} {}", task.verb(), task.noun()),
    );
    Ok(
        Page::new(&title, html! { div #sheet .narrow { (content) } })
            .actions(html! { a.button href=(back_url(cx)) { "Back" } }),
    )
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let task = Task::of(cx)?;
    let plans = task.plans(cx).await;
    let obstacle = if !Plans::has_choice(cx) {
        Some("Tick at least one environment. Nothing was saved.")
    } else if plans.is_outdated(cx) {
        Some(
            "Something has changed since you opened this review. Nothing was saved. Review it again.",
        )
    } else {
        None
    };
    if let Some(obstacle) = obstacle {
        return Ok(Outcome::Show(html! {
            div.narrow.stack {
                p.banner.warning role="alert" tabindex="-1" { (obstacle) }
                (review(cx, &task, &plans))
            }
        }));
    }

    let answer = Box::pin(plans.apply(cx)).await?;
    if answer.is_settled() {
        let notice = answer.notice(&task.done());

        // A form that is sent twice finds nothing left to do.
        let notice = if notice.is_empty() {
            task.done()
        } else {
            notice
        };
        return cx.done_at("flags", &notice);
    }

    let result = answer.table(&text::capitalized(task.participle()));
    Ok(Outcome::Show(html! {
        div.narrow { (card(&task.title(), result)) }
    }))
}
