//! One edit of flags in several environments: the list that says what happens in each, and the answer afterwards.

use featureops_proto::internal::{Rpc, WriteRpc};
use featureops_text::internal::everywhere::{
    self, Edit, LIMITED_ACCESS, Node, Outcome as Fate, Plan, Problem, Ready, Submission,
};
use tonic::Code;

use crate::pages::prelude::*;
use crate::session::fingerprint;

/// The field of the environments' checkboxes.
const CHOSEN: &str = "in";
/// Has a fingerprint of what the list said about each environment.
const SHOWN: &str = "shown";
const WARNINGS_MAX: usize = 10;
/// A notice travels in a cookie.
const NOTICE_PLACES_MAX: usize = 4;
const NOTICE_REASON_CHARS_MAX: usize = 160;

fn problem(status: &Status) -> Problem {
    let reason = ui::problem::Problem::of(status).sentence;
    match status.code() {
        Code::NotFound => Problem::NotFound(reason),
        Code::DeadlineExceeded | Code::Cancelled | Code::Unavailable | Code::Unknown => {
            Problem::Unanswered(reason)
        }
        _ => Problem::Refused(reason),
    }
}

impl Node for Context {
    async fn read<R: Rpc + Default>(&self, request: R) -> Result<R::Response, Problem> {
        let answer = Box::pin(self.api.call(request)).await;
        answer.map_err(|status| problem(&status))
    }

    async fn preview(
        &self,
        request: v1::SubmitChangeRequest,
    ) -> Result<v1::ChangeRequest, Problem> {
        let call = self.api.call_method("ChangeService/PreviewChange", request);
        Box::pin(call).await.map_err(|status| problem(&status))
    }

    async fn write<R: WriteRpc + Default>(&self, request: R) -> Result<R::Response, Problem> {
        let answer = Box::pin(self.write_method(R::METHOD, request)).await;
        answer.map_err(|status| problem(&status))
    }
}

/// An edit, with what would happen in each environment.
pub struct Plans {
    edit: Edit,
    flag_count: usize,
    all: Vec<(String, Plan)>,
}

impl Plans {
    /// For every environment that the user may see.
    pub async fn new(cx: &Context, keys: &[String], edit: Edit) -> Self {
        let environments = everywhere::environments(&cx.caller, &cx.environment);
        Self::of(cx, keys, edit, environments).await
    }

    /// For a form that changes the current environment by itself.
    pub async fn elsewhere(cx: &Context, keys: &[String], edit: Edit) -> Self {
        let mut environments = cx.caller.environments.clone();
        environments.retain(|id| *id != cx.environment);
        Self::of(cx, keys, edit, environments).await
    }

    async fn of(cx: &Context, keys: &[String], edit: Edit, environments: Vec<String>) -> Self {
        let mut all = Vec::new();
        for environment in environments {
            let plan = Box::pin(everywhere::plan(cx, &environment, keys, &edit)).await;
            all.push((environment, plan));
        }
        Self {
            edit,
            flag_count: keys.len(),
            all,
        }
    }

    pub fn ready(&self) -> impl Iterator<Item = (&str, &Ready)> {
        self.all
            .iter()
            .filter_map(|(environment, plan)| Some((environment.as_str(), plan.as_ref().ok()?)))
    }

    /// Whether any of these environments has one of the flags.
    pub fn has_flags(&self) -> bool {
        self.all
            .iter()
            .any(|(_, plan)| !matches!(plan, Err(Fate::Absent)))
    }

    pub fn has_choice(cx: &Context) -> bool {
        !cx.form.all(CHOSEN).is_empty()
    }

    /// Whether a chosen environment has something to read that the list did not say.
    pub fn is_outdated(&self, cx: &Context) -> bool {
        self.ready()
            .any(|(id, ready)| is_chosen(cx, id) && !was_shown(cx, id, ready))
    }

    /// A row for each environment, with a checkbox where the edit can be made.
    pub fn list(&self, cx: &Context) -> Html {
        html! {
            fieldset.stack.places aria-label="Environments" {
                @for (environment, plan) in &self.all {
                    @match plan {
                        Ok(ready) => (self.ready_row(cx, environment, ready)),
                        Err(fate) => (self.blocked_row(environment, fate)),
                    }
                }
            }
            @if cx.caller.limited_to_environments {
                p.muted { "Environments outside your access are not checked or changed." }
            }
        }
    }

    fn ready_row(&self, cx: &Context, environment: &str, ready: &Ready) -> Html {
        let is_unexpected = ready.needs_consent() && environment != cx.environment;
        let was_listed = cx.form.all(SHOWN).iter().any(|shown| {
            shown
                .rsplit_once('/')
                .is_some_and(|(id, _)| id == environment)
        });
        let is_checked = if cx.posted && was_listed {
            is_chosen(cx, environment) && (!is_unexpected || was_shown(cx, environment, ready))
        } else {
            !is_unexpected
        };

        let warnings = Cut::new(&ready.review.warnings, WARNINGS_MAX).lines();
        html! {
            div.place {
                label.check {
                    input type="checkbox" name=(CHOSEN) value=(environment) checked[is_checked];
                    (ui::environment(environment))
                    span { (self.effect(ready)) }
                }
                (hidden(SHOWN, &shown(environment, ready)))
                @if !warnings.is_empty() {
                    div.banner.warning {
                        @if !ready.in_use.is_empty() {
                            strong { "Still in use in " (environment) }
                        }
                        (ui::bullets(&warnings))
                        @if is_unexpected {
                            p { "It stays as it is there, unless you tick " (environment) "." }
                        }
                    }
                }
            }
        }
    }

    fn blocked_row(&self, environment: &str, fate: &Fate) -> Html {
        let refusal = match fate {
            Fate::Refused(reason) => Some(reason),
            _ => None,
        };
        html! {
            div.place {
                label.check {
                    input type="checkbox" disabled;
                    (ui::environment(environment))
                    @if refusal.is_some() {
                        span { "Cannot be changed." }
                    } @else {
                        span.muted { (fate.reason(&self.edit)) }
                    }
                }
                @if let Some(reason) = refusal {
                    p.banner.bad { (reason) }
                }
            }
        }
    }

    fn effect(&self, ready: &Ready) -> String {
        let flags = text::plural(ready.flags.len() as u64, "flag");
        let status = ready.review.statuses.values().next();
        let effect = match (&self.edit, status) {
            (Edit::Archive, _) if self.flag_count > 1 => format!("Archives {flags}."),
            (Edit::Restore, _) if self.flag_count > 1 => format!("Restores {flags}."),
            (Edit::Labels(_), _) if self.flag_count > 1 => format!("Changes {flags}."),
            (Edit::Archive, _) if ready.in_use.is_empty() => {
                "No evaluations counted in the last 7 days.".to_owned()
            }
            (Edit::Archive, _) => "In use.".to_owned(),
            (Edit::Restore, Some(status)) => {
                let status = featureops_text::internal::review::status(status);
                format!("Comes back as it was: {status}.")
            }
            (Edit::Restore, None) => "Comes back as it was.".to_owned(),
            (Edit::Labels(labels), _) => format!("Changes the {}.", listed(&labels.names())),
        };

        if ready.needs_approval {
            format!("{effect} Waits for another person's approval.")
        } else {
            effect
        }
    }

    /// Applies the edit where the user chose to.
    pub async fn apply(self, cx: &Context) -> Result<Answer> {
        let id = fingerprint(format!("{} everywhere", cx.form.raw("csrf")).as_bytes());
        let submission = Submission {
            id: id.chars().take(10).collect(),
            reason: cx.form.text("reason"),
            apply_time: cx.form.time("apply_time")?,
            request_approval: cx.form.get("request_approval").is_some(),
        };

        let mut fates = Vec::new();
        for (environment, plan) in self.all {
            let fate = match plan {
                Ok(ready) if is_chosen(cx, &environment) => {
                    let applied =
                        everywhere::apply(cx, &environment, &ready, &self.edit, &submission);
                    Box::pin(applied).await
                }
                Ok(_) => Fate::Skipped,
                Err(fate) => fate,
            };
            fates.push((environment, fate));
        }

        Ok(Answer {
            edit: self.edit,
            fates,
            is_limited: cx.caller.limited_to_environments,
        })
    }
}

fn is_chosen(cx: &Context, environment: &str) -> bool {
    cx.form.all(CHOSEN).iter().any(|id| id == environment)
}

fn was_shown(cx: &Context, environment: &str, ready: &Ready) -> bool {
    cx.form.all(SHOWN).contains(&shown(environment, ready))
}

/// Counts of evaluations and users are not part of it, because they grow while the list is open.
fn shown(environment: &str, ready: &Ready) -> String {
    let used = &ready.in_use;
    let findings = ready
        .review
        .consequences
        .iter()
        .flat_map(|all| &all.findings);
    let codes: Vec<i32> = findings.map(|finding| finding.code).collect();
    let said = format!(
        "{:?} {used:?} {codes:?} {} {}",
        ready.flags, ready.needs_approval, ready.review.diff
    );
    format!("{environment}/{}", fingerprint(said.as_bytes()))
}

/// As "a, b and c".
fn listed(items: &[String]) -> String {
    match items.split_last() {
        Some((last, others)) if !others.is_empty() && items.len() <= NOTICE_PLACES_MAX => {
            format!("{} and {last}", others.join(", "))
        }
        _ => Cut::new(items, NOTICE_PLACES_MAX).joined(", "),
    }
}

/// What became of each environment.
pub struct Answer {
    edit: Edit,
    fates: Vec<(String, Fate)>,
    is_limited: bool,
}

impl Answer {
    /// Whether nothing waits or has failed, so that a notice can tell it all.
    pub fn is_settled(&self) -> bool {
        self.fates.iter().all(|(_, fate)| {
            !matches!(
                fate,
                Fate::Requested(_) | Fate::Refused(_) | Fate::Unknown(_)
            )
        })
    }

    /// One sentence for each kind of outcome, without the last full stop. `done` is as "Flag archived".
    pub fn notice(&self, done: &str) -> String {
        let mut sentences = Vec::new();
        for (code, words) in [
            ("done", done),
            ("scheduled", "Scheduled"),
            ("requested", "Approval requested"),
            ("skipped", "Left as it is"),
            ("refused", "Refused"),
            ("unknown", "The outcome is unknown"),
        ] {
            let found = || self.fates.iter().filter(|(_, fate)| fate.code() == code);
            let places: Vec<String> = found().map(|(id, _)| id.clone()).collect();
            let reason = match found().next() {
                Some((_, Fate::Refused(reason) | Fate::Unknown(reason))) => {
                    format!(
                        ": {:.NOTICE_REASON_CHARS_MAX$}",
                        reason.trim_end_matches('.')
                    )
                }
                Some(_) => String::new(),
                None => continue,
            };
            sentences.push(format!("{words} in {}{reason}", listed(&places)));
        }

        if self.is_limited {
            sentences.push(LIMITED_ACCESS.trim_end_matches('.').to_owned());
        }
        sentences.join(". ")
    }

    /// `done` is as "Archived".
    pub fn table(&self, done: &str) -> Html {
        let rows = self.fates.iter().map(|(environment, fate)| {
            let (tone, result) = match fate {
                Fate::Done => (Tone::Good, done),
                Fate::Scheduled => (Tone::Info, "Scheduled"),
                Fate::Requested(_) => (Tone::Warning, "Approval requested"),
                Fate::Refused(_) => (Tone::Bad, "Refused"),
                Fate::Unknown(_) => (Tone::Bad, "Unknown"),
                _ => (Tone::Neutral, "Unchanged"),
            };
            let detail = html! {
                (ui::badge(tone, result))
                small { (fate.reason(&self.edit)) }
                @if let Fate::Requested(id) = fate {
                    a href=(url_in(environment, &format!("changes/{id}"), &[])) { "Open the request" }
                }
            };
            row![ui::environment(environment), detail]
        });

        html! {
            (table(&["Environment", "Result"], rows, ""))
            @if self.is_limited {
                p.muted { (LIMITED_ACCESS) }
            }
        }
    }
}
