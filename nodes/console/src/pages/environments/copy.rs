//! Copying a flag from another environment, or all flags that this one lacks.

use featureops_proto::internal::names as resource_names;

use super::comparison::{DifferingSegments, differences};
use crate::pages::changes::submit::{self as change, Change};
use crate::pages::prelude::*;

const REPLACE_SEGMENTS: &str = "replace_segments";
const WITHOUT_USERS: &str = "without_users";
const NAMED_USERS_MAX: usize = 10;
const COPIED: &str = "Flag copied";

/// What the address asks for.
#[derive(Clone)]
struct Copying {
    from: String,
    /// Empty: every missing flag, turned off.
    flag: String,
    replaces_segments: bool,
    brings_users: bool,
}

impl Copying {
    async fn of(cx: &Context) -> Result<Self> {
        let mut copying = Self {
            from: cx.form.key("from")?,
            flag: String::new(),
            replaces_segments: !cx.form.raw(REPLACE_SEGMENTS).is_empty(),
            brings_users: false,
        };
        if !cx.form.raw("flag").is_empty() {
            copying.flag = cx.form.key("flag")?;
            copying.brings_users =
                cx.form.raw(WITHOUT_USERS).is_empty() && copying.new_users(cx).await? > 0;
        }
        Ok(copying)
    }

    /// The number of named users whose variant a copy can bring along.
    async fn new_users(&self, cx: &Context) -> Result<usize> {
        if self.flag.is_empty() {
            return Ok(0);
        }
        let source = super::flag_in(cx, &self.from, &self.flag).await?;
        let here = super::flag_in(cx, &cx.environment, &self.flag).await?;
        let present = here.unwrap_or_default().forced;
        let users = source.unwrap_or_default().forced.into_iter();
        Ok(users
            .filter(|(user, variant)| present.get(user) != Some(variant))
            .count())
    }

    /// Names the users who have an override only here. A copy never removes one.
    async fn staying_users(&self, cx: &Context) -> Result<Html> {
        let Some((here, source)) = self.both(cx).await? else {
            return Ok(html! {});
        };
        let mut staying = here.forced;
        staying.retain(|user, _| !source.forced.contains_key(user));
        let count = text::plural(staying.len() as u64, "named user");
        let named = staying
            .iter()
            .map(|(user, variant)| format!("{user} ({variant})"));
        let named = Cut::new(named, NAMED_USERS_MAX).joined(", ");

        Ok(html! {
            @if !staying.is_empty() {
                p {
                    "Kept in " (cx.environment) ": " strong { (count) } " whom " (self.from) " does not name: " (named) ". "
                    a href=(cx.url_of("flags", &self.flag)) { "Edit them on the flag's page" }
                }
            }
        })
    }

    /// The flag here and its source, if one flag is copied and both exist.
    async fn both(&self, cx: &Context) -> Result<Option<(v1::Flag, v1::Flag)>> {
        if self.flag.is_empty() {
            return Ok(None);
        }
        let here = super::flag_in(cx, &cx.environment, &self.flag).await?;
        let source = super::flag_in(cx, &self.from, &self.flag).await?;
        Ok(here.zip(source))
    }

    /// The parts in which the flag differs from its source now.
    async fn present_differences(&self, cx: &Context) -> Result<Option<String>> {
        let Some((here, source)) = self.both(cx).await? else {
            return Ok(None);
        };
        let segments = DifferingSegments::between(cx, &self.from).await?;
        Ok(differences(&here, &source, &segments))
    }

    fn change(&self, cx: &Context) -> Result<Change> {
        let request = v1::PromoteFlagsRequest {
            from: resource_names::environment(&self.from),
            to: cx.parent(),
            flags: Vec::from_iter(Some(self.flag.clone()).filter(|key| !key.is_empty())),
            start_off: self.flag.is_empty(),
            replace_segments: self.replaces_segments,
            with_overrides: self.brings_users,
            ..Default::default()
        };
        Change::new(cx, [Operation::PromoteFlags(request)])
    }

    fn fields(&self) -> [(&str, &str); 4] {
        let checkbox = |is_set: bool| if is_set { "on" } else { "" };
        [
            ("from", self.from.as_str()),
            ("flag", self.flag.as_str()),
            (REPLACE_SEGMENTS, checkbox(self.replaces_segments)),
            (WITHOUT_USERS, checkbox(!self.brings_users)),
        ]
    }

    fn url(&self, cx: &Context) -> String {
        cx.url_with("environments/copy", &self.fields())
    }

    /// A copy that also replaces segments, if one that the flag needs has other users here.
    async fn with_segments(&self, cx: &Context, plain: &v1::ChangeRequest) -> Option<Self> {
        if self.replaces_segments || self.flag.is_empty() {
            return None;
        }
        let replacing = Self {
            replaces_segments: true,
            ..self.clone()
        };
        let preview = replacing.change(cx).ok()?.preview(cx).await.ok()?;
        let summary = |change: &v1::ChangeRequest| {
            change.review.as_ref().map(|review| review.summary.clone())
        };
        (summary(&preview) != summary(plain)).then_some(replacing)
    }

    /// Says whether the named users come along, beside the link that changes that.
    fn users_choice(&self, cx: &Context, count: usize) -> Html {
        let other = Self {
            brings_users: !self.brings_users,
            ..self.clone()
        };
        let (state, link) = if self.brings_users {
            ("Also copied: ", "Leave named users behind")
        } else {
            ("Not copied: ", "Copy named users too")
        };
        html! {
            @if count > 0 {
                p {
                    (state) strong { (text::plural(count as u64, "named user")) } " of " (self.from) ". "
                    a href=(other.url(cx)) { (link) }
                }
            }
        }
    }
}

async fn review(cx: &Context) -> Result<Html> {
    let copying = Copying::of(cx).await?;
    let preview = copying.change(cx)?.preview(cx).await?;
    let with_segments = copying.with_segments(cx, &preview).await;
    let users = copying.users_choice(cx, copying.new_users(cx).await?);
    let staying = copying.staying_users(cx).await?;
    let note = if copying.flag.is_empty() {
        "The flags arrive turned off. Experiments, rollouts, guardrails and named users are not copied, and archived flags stay archived."
    } else {
        "Experiments, guardrails and the kill switch are not copied. A flag that exists here keeps its labels, such as its owner."
    };

    Ok(cx.post(html! {
        @for (name, value) in copying.fields() {
            (hidden(name, value))
        }
        @if let Some(replacing) = with_segments {
            p { a.button href=(replacing.url(cx)) { "Copy its segments too" } }
        }
        (change::panel(cx, &preview, false, html! {
            (users)
            (staying)
            p.muted { (note) }
        }))
    }))
}

pub async fn show_copy(cx: &Context) -> Result<Page> {
    let content = review(cx).await.unwrap_or_else(|error| ui::error(&error));
    let title = match cx.form.raw("flag") {
        "" => "Copy missing flags".to_owned(),
        key => format!("Copy {key}"),
    };
    let from = cx.form.raw("from");
    Ok(Page::new(&title, html! { div.narrow { (content) } })
        .summary(format!("From {from} to {}.", cx.environment)))
}

pub async fn copy(cx: &Context) -> Result<Outcome> {
    let copying = Copying::of(cx).await?;
    let (path, notice) = match copying.flag.as_str() {
        "" => ("environments".to_owned(), "Flags copied"),
        key => (format!("flags/{key}"), COPIED),
    };
    let done = copying.change(cx)?.confirmed(cx, &path, notice).await?;
    let mut outcome = done.unwrap_or_else(|_| change::outdated());

    // The copy has succeeded, so a failure to compare is no error.
    if let Outcome::Done { notice, .. } = &mut outcome
        && notice == COPIED
        && let Ok(Some(parts)) = Box::pin(copying.present_differences(cx)).await
    {
        *notice = format!(
            "{COPIED}. It still differs from {} in: {parts}",
            copying.from
        );
    }
    Ok(outcome)
}
