//! Creating a campaign.

use featureops_text::internal::variant;
use v1::campaign::State;
use v1::{AutonomyLevel, ValueType};

use super::ideas;
use crate::pages::changes::submit::{self as change, Change};
use crate::pages::prelude::*;
use crate::pages::{experiments, metrics, variations};

const TITLE: &str = "Create campaign";
const APPROVALS: [(i32, &str); 2] = [
    (
        AutonomyLevel::A4Bounded as i32,
        "I approve every round and every winner",
    ),
    (
        AutonomyLevel::A5Autopilot as i32,
        "I approve only generated variants",
    ),
];

async fn chosen_flag(cx: &Context) -> Result<v1::Flag> {
    let name = cx.name("flags", &cx.form.text("flag"));
    cx.read(v1::GetFlagRequest { name }).await
}

/// The campaign as it starts: it must beat the flag's default.
fn unstarted(flag: &v1::Flag) -> v1::Campaign {
    v1::Campaign {
        champion: flag.default_variant().to_owned(),
        ..Default::default()
    }
}

pub async fn show_form(cx: &Context) -> Result<Page> {
    let flag_key = cx.form.text("flag");
    if flag_key.is_empty() {
        let picker = experiments::create::flag_picker(cx).await?;
        return Ok(Page::new(TITLE, picker).summary("Choose the flag to improve."));
    }

    let flag = chosen_flag(cx).await?;
    let all = cx
        .read_all(v1::ListCampaignsRequest::default())
        .await?
        .campaigns;
    let metrics = metrics::choices(cx).await?;
    let earlier = || all.iter().filter(|campaign| campaign.flag == flag_key);
    if let Some(current) = earlier().find(|campaign| campaign.state() != State::Stopped) {
        let open = html! {
            a.button.primary href=(cx.url_of("campaigns", &current.name)) { "Open the campaign" }
        };
        let content = card("", ui::empty("This flag has a campaign already", open));
        return Ok(Page::new(TITLE, content));
    }

    let key = featureops_analysis::run::free_key(&flag_key, |key| {
        all.iter().any(|campaign| key_of(&campaign.name) == key)
    });

    // The safe variant is for emergencies, and an earlier campaign's variants have had their turn.
    let is_suggested = |name: &str| {
        let mut blocked = earlier().flat_map(|campaign| &campaign.blocked);
        name != flag.safe_variant()
            && !variant::is_generated(name)
            && blocked.all(|variant| variant.variant != name)
    };
    let today = flag
        .variants
        .get(flag.default_variant())
        .and_then(variant::of_value);

    let form = cx.post(html! {
        (hidden("flag", &flag_key))
        (card("What to test", html! {
            @if let Some(today) = today {
                p { "Users get " strong { (today) } " today. A variant must beat that to ship." }
            }
            (ideas::fields(cx, &flag, &unstarted(&flag), is_suggested))
            (generation_fields(cx, &flag))
        }))
        (card("How to judge it", html! {
            (metrics)
            (cx.field("autonomy", "Approvals").hint("New variants get at most 20% of traffic. While a round runs, 5% of users keep the original.").select(APPROVALS))
            (cx.field("key", "Key").initial(&key).required())
            (change::reason(cx))
        }))
        div.actions {
            (submit("create", "Start campaign", "primary"))
            a.button href=(cx.url("campaigns")) { "Cancel" }
        }
    });

    Ok(Page::new(TITLE, html! { div.narrow { (form) } })
        .summary(format!("On the flag {}.", names::of_flag(&flag))))
}

/// Empty for a boolean flag, which has no other values.
fn generation_fields(cx: &Context, flag: &v1::Flag) -> Html {
    if flag.r#type() == ValueType::Boolean {
        return html! {};
    }
    let choices = [
        ("", "Also test variants that featureops generates"),
        ("own", "Test only my variants"),
    ];

    html! {
        (cx.field("only", "Generated variants").select(choices))
        @if flag.r#type() == ValueType::Number {
            div.fields {
                (cx.field("min_price", "Lowest price"))
                (cx.field("max_price", "Highest price"))
            }
        }
        div.stack data-when="only" data-equals="" {
            (cx.field("element", "Element").example("Checkout button").hint("What the flag's value is, so that generated variants fit."))
            @if flag.r#type() != ValueType::Number {
                (variations::constraint_fields(cx))
            }
        }
    }
}

pub async fn create(cx: &Context) -> Result<Outcome> {
    let key = cx.form.text("key");
    let flag = chosen_flag(cx).await?;
    let ideas = ideas::submitted(cx, &flag, &unstarted(&flag))?;
    let no_generation = cx.form.raw("only") == "own" || flag.r#type() == ValueType::Boolean;
    if no_generation && ideas.is_empty() {
        return Err(ideas::none_chosen());
    }

    let brief = v1::VariationBrief {
        min_price: cx.form.number("min_price")?,
        max_price: cx.form.number("max_price")?,
        ..variations::brief(cx)
    };
    let generates_prices = !no_generation && flag.r#type() == ValueType::Number;
    if generates_prices && brief.min_price.and(brief.max_price).is_none() {
        return Err(Status::invalid_argument(
            "Enter the lowest and the highest price that users may get.",
        ));
    }

    let campaign = v1::Campaign {
        name: cx.name("campaigns", &key),
        flag: cx.form.text("flag"),
        primary_metric: cx.form.text("metric"),
        guardrails: metrics::chosen_guardrails(cx),
        brief: Some(brief),
        ideas,
        no_generation,
        autonomy: cx.form.choice("autonomy"),
        ..Default::default()
    };

    let create = Operation::CreateCampaign(v1::CreateCampaignRequest {
        campaign: Some(campaign),
        require_variants: true,
        ..Default::default()
    });

    Change::new(cx, [create])?
        .submit(cx, &format!("campaigns/{key}"), "Campaign started")
        .await
}
