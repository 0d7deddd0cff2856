//! Keeps a form that was opened earlier from overwriting what has changed since.
//!
//! Such a form sends the version that it read. Its handler passes that on as the write's etag, or compares it itself.

use std::fmt::Debug;

use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::{Flag, FlagVersionRecord, ListFlagVersionsRequest, Principal};
use maud::{Html, html};
use tonic::{Code, Status};

use crate::Result;
use crate::context::Context;
use crate::session::fingerprint;
use crate::ui::problem::Problem;
use crate::ui::{self, hidden};

/// The field with the version that a form read. A refusal of an outdated form is about this field.
pub const FIELD: &str = "etag";
/// The field that tells the forms of one page apart.
const SUBJECT: &str = "etag_of";
/// The field with the version of the flag that a review was made of.
const REVIEWED_VERSION: &str = "reviewed_version";
/// How many of a flag's newest versions are searched for the reviewed one.
const RECENT_VERSIONS: i32 = 20;

pub const GUARDRAILS_CHANGED: &str = "The guardrails of this flag have changed";

/// A version for something that has no etag, or whose etag also changes for reasons that do not concern the form.
pub fn version(parts: &impl Debug) -> String {
    fingerprint(format!("{parts:?}").as_bytes())
}

/// The refusal of an outdated form. `news` says what has happened, as "This flag has changed".
pub fn refusal(news: &str) -> Status {
    Status::failed_precondition(sentence(news))
}

fn sentence(news: &str) -> String {
    format!("{FIELD}: {news} since you opened the page. Nothing was saved.")
}

/// Lets the review of a flag's edit outlast what automation does to that flag. See [`Context::has_only_automation_acted`].
pub fn reviewed_version_field(flag: &Flag) -> Html {
    hidden(REVIEWED_VERSION, &flag.flag_version.to_string())
}

/// Whether the node has acted by itself, and not for a person or an agent.
pub fn is_automation(principal: Option<&Principal>) -> bool {
    principal.is_some_and(|principal| principal.kind() == Kind::System)
}

/// Whether the API has refused a write because of its etag.
pub fn is_etag_mismatch(status: &Status) -> bool {
    status.code() == Code::Aborted && Problem::of(status).field == FIELD
}

/// The API names the present etag, which means nothing to a person. This names what the page is about.
pub fn in_plain_words(cx: &Context, status: &Status) -> Status {
    if !is_etag_mismatch(status) {
        return status.clone();
    }

    let news = match (cx.segment(0), cx.segment(2)) {
        ("flags", "guardrails") => GUARDRAILS_CHANGED,
        ("flags", _) => "This flag has changed",
        ("segments", _) => "This segment has changed",
        ("metrics", _) => "This metric has changed",
        ("experiments", _) => "This experiment has changed",
        ("campaigns", _) => "This campaign has changed",
        ("changes", _) => "This request has changed",
        ("layers", _) => "This layer or holdout has changed",
        ("settings", _) => "These settings have changed",
        _ => "What this form writes has changed",
    };
    Status::aborted(sentence(news))
}

impl Context {
    /// Makes a form send the version that it shows. `subject` tells it from the page's other forms.
    ///
    /// A form that is shown again keeps its input, so it also keeps the version that this input rests on.
    pub fn read_field(&self, subject: &str, version: &str) -> Html {
        let is_resent = self.is_resent(subject);
        let read = if is_resent {
            self.form.raw(FIELD)
        } else {
            version
        };
        let is_refused = is_resent && self.error_of(FIELD).is_some();

        html! {
            (hidden(SUBJECT, subject))
            (hidden(FIELD, read))
            @if is_refused {
                p {
                    (ui::field_error(self.error_of(FIELD))) " "
                    a data-discard href=(self.url(&self.path)) { "Start from the present version" }
                }
            }
        }
    }

    /// Whether the page answers the form whose [`Self::read_field`] has this subject.
    pub fn is_resent(&self, subject: &str) -> bool {
        self.posted && self.form.get(SUBJECT) == Some(subject)
    }

    /// Whether the form has read this version. One that names no version makes no claim.
    pub fn has_read(&self, version: &str) -> bool {
        self.form.get(FIELD).is_none_or(|read| read == version)
    }

    /// Whether nothing but automation, such as a rollout's stage, has changed the page's flag since the form's review.
    pub async fn has_only_automation_acted(&self) -> Result<bool> {
        let Ok(reviewed) = self.form.raw(REVIEWED_VERSION).parse::<u64>() else {
            return Ok(false);
        };
        let request = ListFlagVersionsRequest {
            name: self.resource(),
            page_size: RECENT_VERSIONS,
            ..Default::default()
        };
        let versions = self.read(request).await?.versions;

        let is_automatic = |version: &FlagVersionRecord| {
            is_automation(version.principal.as_ref()) && version.schedule.is_empty()
        };
        Ok(versions
            .iter()
            .find(|version| version.flag_version <= reviewed || !is_automatic(version))
            .is_some_and(|version| version.flag_version <= reviewed))
    }

    /// Refuses a form that has read another version. `news` is as for [`refusal`].
    pub fn check_read(&self, version: &str, news: &str) -> Result<()> {
        if self.has_read(version) {
            Ok(())
        } else {
            Err(refusal(news))
        }
    }
}
