//! The pages. Each has a function that shows it and, if it has forms, one that acts on them.

mod activity;
mod ask;
mod campaigns;
mod changes;
mod cluster;
mod conditions;
mod connect;
mod decisions;
mod design;
mod environments;
mod experiments;
mod flags;
mod guardrails;
mod history;
mod home;
mod import;
mod inbox;
mod incidents;
mod jump;
mod layers;
mod memory;
mod metrics;
mod models;
mod people;
mod rollouts;
mod segments;
mod settings;
mod stale;
mod teams;
mod tokens;
mod variations;
mod webhooks;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use prelude::*;

mod prelude {
    pub use featureops_proto::internal::cut::Cut;
    pub use featureops_proto::v1::token::Role;
    pub use featureops_proto::v1::{self};
    pub use featureops_text::words;
    pub use maud::{Html, html};
    pub use tonic::Status;
    pub use v1::ask_step::Request as Operation;

    pub use crate::context::{Context, Outcome, invalid, unknown_action, url_in};
    pub use crate::form::basis_points;
    pub use crate::ui::text::{self, key_of};
    pub(crate) use crate::ui::{
        self, PAGE_SIZE, Page, Tone, card, chart, fact, hidden, row, submit, table,
    };
    pub(crate) use crate::{Result, names, outdated};
}

pub fn show(cx: &Context) -> BoxFuture<'_, Result<Page>> {
    match cx.path.split('/').collect::<Vec<_>>().as_slice() {
        [""] => home::show(cx).boxed(),
        // `digest` and `audit` are the earlier addresses of its two views.
        ["activity"] => activity::show(cx).boxed(),
        ["decisions" | "digest"] => activity::decisions(cx).boxed(),
        ["activity", "all"] | ["audit"] => activity::everything(cx).boxed(),
        ["ask"] => ready(Ok(ask::show(cx))).boxed(),
        ["bulk", "flags"] => flags::bulk::show(cx).boxed(),
        ["campaigns"] => campaigns::list(cx).boxed(),
        ["campaigns", _] => campaigns::show(cx).boxed(),
        ["changes"] => changes::list(cx).boxed(),
        ["changes", _] => changes::show(cx).boxed(),
        ["connect"] => connect::show(cx).boxed(),
        ["connect", "applications"] => connect::applications::list(cx).boxed(),
        ["connect", "events"] => connect::events::show(cx).boxed(),
        ["environments"] => environments::list(cx).boxed(),
        ["environments", "copy"] => environments::show_copy(cx).boxed(),
        ["holdouts", _] => experiments::explore::of_holdout(cx).boxed(),
        ["import"] => import::show(cx).boxed(),
        ["layers"] => layers::show(cx).boxed(),
        ["segments"] => segments::list(cx).boxed(),
        ["segments", _] | ["new", "segments"] => segments::show(cx).boxed(),
        ["metrics", _] | ["new", "metrics"] => metrics::builder::show(cx).boxed(),
        ["settings", "people"] => people::show(cx).boxed(),
        ["settings", "tokens"] => tokens::show(cx).boxed(),
        ["settings", "teams"] => teams::show(cx).boxed(),
        ["settings", "webhooks"] => webhooks::show(cx).boxed(),
        ["settings", "history"] => history::show(cx).boxed(),
        ["cluster"] => cluster::show(cx).boxed(),
        ["decisions", _] => decisions::show(cx).boxed(),
        ["design"] => design::show(cx).boxed(),
        ["design", "variations"] => ready(Ok(variations::show(cx))).boxed(),
        ["experiments"] => experiments::list::show(cx).boxed(),
        ["experiments", _]
        | [
            "experiments",
            _,
            "explore" | "segments" | "uplift" | "setup",
        ] => experiments::show(cx).boxed(),
        ["experiments", _, "edit"] => experiments::create::show_edit(cx).boxed(),
        ["flags"] => flags::list::show(cx).boxed(),
        ["flags", _]
        | [
            "flags",
            _,
            "settings" | "usage" | "explain" | "history" | "guardrails" | "environments",
        ] => flags::show(cx).boxed(),
        ["flags", _, "release"] => flags::switch::show(cx).boxed(),
        ["inbox"] => inbox::show(cx).boxed(),
        ["guardrails"] => guardrails::list(cx).boxed(),
        ["rollouts"] => rollouts::list(cx).boxed(),
        ["incidents"] => incidents::list(cx).boxed(),
        ["incidents", _] => incidents::show(cx).boxed(),
        ["memory"] => memory::search(cx).boxed(),
        ["memory", "import"] => ready(Ok(memory::import::show(cx))).boxed(),
        ["memory", "patterns"] => memory::patterns(cx).boxed(),
        ["metrics"] => metrics::show(cx).boxed(),
        ["models"] => models::show(cx).boxed(),
        // Not `flags/new`, which is the flag with the key `new`.
        ["new", "flags"] => flags::create::show(cx).boxed(),
        ["new", "experiments"] => experiments::create::show(cx).boxed(),
        ["new", "campaigns"] => campaigns::show_form(cx).boxed(),
        ["settings"] => settings::show(cx).boxed(),
        ["stale"] => stale::list(cx).boxed(),
        ["stale", _] => stale::show(cx).boxed(),
        _ => ready(Err(Status::not_found("There is no page at this address."))).boxed(),
    }
}

/// Whether the page or part may name a metric. The others are spared that request.
pub fn shows_metrics(cx: &Context) -> bool {
    let is_without = matches!(
        cx.segment(0),
        "settings" | "cluster" | "environments" | "stale" | "models"
    );
    !is_without && !matches!(cx.path.as_str(), "flags" | "parts/jump" | "parts/waiting")
}

/// The parts of pages that the script fetches by themselves.
pub fn part(cx: &Context) -> BoxFuture<'_, Result<Html>> {
    match cx.path.split('/').skip(1).collect::<Vec<_>>().as_slice() {
        ["connection"] => connect::applications::connection(cx).boxed(),
        ["attributes", key] => conditions::offers::of_flag(cx, key).boxed(),
        ["jump"] => jump::suggestions(cx).boxed(),
        ["waiting"] => inbox::count(cx).boxed(),
        ["lift", key] => experiments::over_time::lift(cx, key).boxed(),
        _ => ready(Err(Status::not_found("There is no page at this address."))).boxed(),
    }
}

pub fn act(cx: &Context) -> BoxFuture<'_, Result<Outcome>> {
    match cx.path.split('/').collect::<Vec<_>>().as_slice() {
        ["ask"] => ask::act(cx).boxed(),
        ["activity", "all"] | ["activity" | "audit"] => activity::audit::verify(cx).boxed(),
        ["campaigns", _] => campaigns::act(cx).boxed(),
        ["decisions", _] => decisions::act(cx).boxed(),
        ["design"] => design::act(cx).boxed(),
        ["design", "variations"] => variations::act(cx).boxed(),
        ["experiments", _, "edit"] => experiments::create::save(cx).boxed(),
        ["experiments", _, ..] => experiments::act(cx).boxed(),
        ["bulk", "flags"] => flags::bulk::act(cx).boxed(),
        ["flags", _, "release"] => flags::switch::act(cx).boxed(),
        ["flags", _, ..] => flags::act(cx).boxed(),
        ["incidents", _] => incidents::resolve(cx).boxed(),
        ["changes", _] => changes::act(cx).boxed(),
        ["connect"] => connect::act(cx).boxed(),
        ["environments"] => environments::create(cx).boxed(),
        ["environments", "copy"] => environments::copy(cx).boxed(),
        ["import"] => import::act(cx).boxed(),
        ["layers"] => layers::act(cx).boxed(),
        ["segments", _] | ["new", "segments"] => segments::act(cx).boxed(),
        ["metrics", _] | ["new", "metrics"] => metrics::builder::act(cx).boxed(),
        ["settings", "people"] => people::act(cx).boxed(),
        ["settings", "tokens"] => tokens::act(cx).boxed(),
        ["settings", "teams"] => teams::act(cx).boxed(),
        ["settings", "webhooks"] => webhooks::act(cx).boxed(),
        ["settings", "history"] => history::act(cx).boxed(),
        ["memory"] => memory::act(cx).boxed(),
        ["memory", "import"] => memory::import::act(cx).boxed(),
        ["models"] => models::act(cx).boxed(),
        ["new", "flags"] => flags::create::act(cx).boxed(),
        ["new", "experiments"] => experiments::create::act(cx).boxed(),
        ["new", "campaigns"] => campaigns::create(cx).boxed(),
        ["settings"] => settings::act(cx).boxed(),
        ["stale", _] => stale::keep(cx).boxed(),
        _ => ready(unknown_action()).boxed(),
    }
}

fn create_button(cx: &Context, collection: &str, label: &str) -> Html {
    html! {
        @if cx.may(Role::Edit) {
            a.button.primary href=(cx.url_of("new", collection)) { (label) }
        }
    }
}
