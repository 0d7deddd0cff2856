//! Campaigns: chains of experiments that keep improving one flag.

use v1::campaign::State;

use super::{create_button, experiments, metrics, variations};
use crate::pages::prelude::*;

pub async fn list(cx: &Context) -> Result<Page> {
    let page = cx
        .read(cx.current_page::<v1::ListCampaignsRequest>(PAGE_SIZE))
        .await?;
    Ok(Page::new(
        "Campaigns",
        html! { (card("", overview(cx, &page.campaigns))) (cx.pager(&page.next_page_token)) },
    )
    .summary("Generate variants, test them, ship the winner, and repeat.")
    .actions(create_button(cx, "campaigns", "Create campaign"))
    .live())
}

fn overview(cx: &Context, campaigns: &[v1::Campaign]) -> Markup {
    let rows = campaigns.iter().map(|campaign| {
        let lift = bounds(
            campaign
                .scorecard
                .as_ref()
                .and_then(|scores| scores.holdout_lift),
        );

        row![
            ui::titled(
                cx.link("campaigns", &campaign.name),
                text::sentence(&campaign.status)
            ),
            status(campaign),
            text_of(campaign, &campaign.champion),
            text::estimate(lift, text::lift)
        ]
    });

    table(
        &[
            "Campaign",
            "Status",
            "Best so far",
            "#Gain over the original",
        ],
        rows,
        ui::empty(
            "No campaigns yet",
            "Create one on a flag that holds a headline, a price or a layout.",
        ),
    )
}

/// A variant by its text or price, if a round has tested it.
fn text_of(campaign: &v1::Campaign, variant: &str) -> String {
    let mut tested = campaign.rounds.iter().flat_map(|round| &round.variants);
    let value = tested
        .find(|tested| tested.variant == variant)
        .and_then(|tested| tested.value.as_ref());

    match value.and_then(names::of_value) {
        _ if variant == campaign.baseline => "the original".to_owned(),
        Some(text) => text,
        None => variant.to_owned(),
    }
}

/// What users get today, and what that has gained.
fn achievement(cx: &Context, campaign: &v1::Campaign) -> Markup {
    let scores = campaign.scorecard.clone().unwrap_or_default();
    let metric = cx.metric_name(&campaign.primary_metric);
    let has_winner = campaign.champion != campaign.baseline;

    card(
        "Result so far",
        html! {
            p.lead {
                @if has_winner {
                    "The best variant so far is " strong { (text_of(campaign, &campaign.champion)) } ". "
                } @else {
                    "No variant has beaten the original yet. "
                }
                @match scores.holdout_lift {
                    Some(lift) => {
                        "Against the users who keep the original, "
                        (text_of(campaign, &scores.measured_variant)) " has improved " (metric) " by "
                        strong { (text::lift(lift.estimate)) } " (" (text::lift(lift.lower)) " to "
                        (text::lift(lift.upper)) ")."
                    }
                    None if has_winner => "Its lasting gain is not known yet. That needs more users who keep the original.",
                    None => {},
                }
            }
            dl.facts {
                (fact("Flag", cx.link("flags", &campaign.flag)))
                (fact("Metric to improve", &metric))
                (fact("Winners shipped", scores.shipped))
                @if scores.reverted > 0 {
                    (fact("Winners reverted", scores.reverted))
                }
                @if scores.harmful > 0 {
                    (fact("Rounds stopped for harm", scores.harmful))
                }
            }
            @if !campaign.rounds.is_empty() {
                (ui::method("What testing has cost", html! {
                    p {
                        "The regret is " (text::percent(scores.regret))
                        ". That is how much of the metric was lost because not everyone got each round's best variant from its start."
                    }
                    @if let Some(predicted) = scores.predicted_lift {
                        p { "The rounds' own results predicted a gain of " (text::lift(predicted)) "." }
                    }
                }))
            }
        },
    )
}

fn status(campaign: &v1::Campaign) -> Markup {
    ui::state(
        if campaign.needs_approval && campaign.state() == State::Active {
            "proposed"
        } else {
            campaign.state().as_str_name()
        },
    )
}

fn bounds(lift: Option<v1::CampaignLift>) -> [f64; 3] {
    lift.map_or([f64::NAN; 3], |lift| {
        [lift.lower, lift.estimate, lift.upper]
    })
}

pub async fn show(cx: &Context) -> Result<Page> {
    let campaign = cx
        .read(v1::GetCampaignRequest {
            name: cx.resource(),
        })
        .await?;

    cx.read_flag_names(vec![&campaign.flag]).await?;
    let content = html! {
        @if let Some(round) = campaign.proposal.as_ref().filter(|_| campaign.needs_approval) {
            (proposal(cx, &campaign.etag, round))
        }
        (achievement(cx, &campaign))
        @for past in campaign.rounds.iter().rev() {
            (round(cx, &campaign, past))
        }
        @if !campaign.blocked.is_empty() {
            (card("Never tested again", html! {
                ul.bullets {
                    @for variant in &campaign.blocked {
                        li { (preview(variant)) }
                    }
                }
            }))
        }
    };

    let actions = html! {
        @if (cx.may(Role::Edit) || cx.may(Role::Operate)) && campaign.state() != State::Stopped {
            (cx.post(if campaign.state() == State::Paused { submit("resume", "Resume", "primary") } else { submit("pause", "Pause", "") }))
            (cx.confirm("stop", "Stop", "danger", html! {
                p { "The campaign and its running round end. What it shipped stays." }
            }))
        }
    };

    Ok(Page::new(cx.key(), content)
        .status(status(&campaign))
        .summary(text::sentence(&campaign.status))
        .actions(actions)
        .live())
}

fn preview(variant: &v1::CampaignVariant) -> Markup {
    html! {
        @if variant.value.is_some() {
            (variations::preview(variant.value.as_ref()))
        } @else {
            strong { (variant.variant) }
        }
    }
}

fn proposal(cx: &Context, etag: &str, round: &v1::CampaignRound) -> Markup {
    let rows = round.variants.iter().map(|variant| {
        row![
            ui::titled(preview(variant), &variant.rationale),
            cx.checkbox("rejected", &variant.variant, "Reject", false)
        ]
    });
    card(
        &format!("Round {} needs approval", round.number),
        cx.post(html! {
            fieldset.stack disabled[!cx.may(Role::Approve)] {
                (hidden("etag", etag))
                p.muted { "These variants would be tested next, because " (round.opportunity) "." }
                (table(&["What users would see", "Your decision"], rows, ""))
                div.actions { (submit("review", "Approve all but the rejected", "primary")) }
            }
        }),
    )
}

fn round(cx: &Context, campaign: &v1::Campaign, round: &v1::CampaignRound) -> Markup {
    let results = round.results.clone().unwrap_or_default();
    let scale = chart::scale(
        results
            .lifts
            .values()
            .flat_map(|lift| [lift.lower, lift.upper]),
    );

    let rows = round.variants.iter().map(|variant| {
        let lift = bounds(results.lifts.get(&variant.variant).copied());
        let won = variant.variant == round.winner;
        let name = ui::titled(
            preview(variant),
            html! {
                @if won {
                    "The winner"
                } @else if results.mixed.contains(&variant.variant) {
                    "A mixed result"
                } @else if results.undecided.contains(&variant.variant) {
                    "Undecided"
                }
            },
        );

        row![
            name,
            text::estimate(lift, text::lift),
            chart::interval(lift, scale, if won { Tone::Good } else { Tone::Neutral })
        ]
    });

    card(
        &format!("Round {}", round.number),
        html! {
            p {
                (ui::state(round.outcome().as_str_name())) " Against " (text_of(campaign, &round.control))
                ", with " (text::plural(results.users, "user")) ". "
                a href=(cx.url_of("experiments", &round.experiment)) { "See the experiment" }
            }
            (table(&["Variant", "#Improvement", "95% interval"], rows, ""))
            @if results.early {
                small { "These lifts are an early result: too few users had had time to convert." }
            }
        },
    )
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    use super::changes::submit::direct_or_request;

    let request = v1::ChangeCampaignRequest {
        name: cx.resource(),
        ..Default::default()
    };

    match cx.action() {
        "pause" => cx
            .write_method("CampaignService/PauseCampaign", request)
            .await
            .and(cx.done("Campaign paused")),
        "resume" => {
            let resume = Operation::ResumeCampaign(request);
            direct_or_request(cx, resume, "Resume a campaign", "Campaign resumed").await
        }
        "stop" => {
            let stop = Operation::StopCampaign(request);
            direct_or_request(cx, stop, "Stop a campaign", "Campaign stopped").await
        }
        "review" => {
            let review = v1::ReviewCampaignRequest {
                name: request.name,
                etag: cx.form.text("etag"),
                rejected_variants: cx.form.all("rejected").to_vec(),
                ..Default::default()
            };

            cx.save(review, "Review saved").await
        }
        _ => unknown_action(),
    }
}

async fn holds_a_price(cx: &Context) -> Result<bool> {
    let name = cx.name("flags", &cx.form.text("flag"));
    Ok(cx.api.call(v1::GetFlagRequest { name }).await?.r#type() == v1::ValueType::Number)
}

pub async fn show_form(cx: &Context) -> Result<Page> {
    let flag = cx.form.text("flag");
    cx.read_flag_names(vec![&flag]).await?;
    if flag.is_empty() {
        return Ok(Page::new(
            "Create campaign",
            experiments::create::flag_picker(cx).await?,
        )
        .summary("Choose the flag to improve."));
    }

    let existing = cx
        .read_all(v1::ListCampaignsRequest::default())
        .await?
        .campaigns;
    if let Some(current) = existing
        .iter()
        .find(|campaign| campaign.flag == flag && campaign.state() != State::Stopped)
    {
        let open = html! {
            a.button.primary href=(cx.url_of("campaigns", &current.name)) { "Open the campaign" }
        };
        return Ok(Page::new(
            "Create campaign",
            card("", ui::empty("This flag has a campaign already", open)),
        ));
    }

    let key = featureops_analysis::run::free_key(&flag, |key| {
        existing
            .iter()
            .any(|campaign| key_of(&campaign.name) == key)
    });
    let metrics = metrics::choices(cx).await?;
    let is_price = holds_a_price(cx).await?;
    let levels = [
        (
            v1::AutonomyLevel::A4Bounded as i32,
            "I approve every round and every winner",
        ),
        (
            v1::AutonomyLevel::A5Autopilot as i32,
            "I approve only generated text",
        ),
    ];

    let form = cx.post(html! {
        (hidden("flag", &flag))
        div.fields {
            (cx.field("key", "Key").initial(&key).required())
            (cx.field("element", "Element").example("Checkout button").required())
        }
        (metrics)
        @if is_price {
            div.fields {
                (cx.field("min_price", "Lowest price").required())
                (cx.field("max_price", "Highest price").required())
            }
        } @else {
            (variations::constraint_fields(cx))
        }
        (cx.field("autonomy", "Approvals").hint("New variants get at most 20% of traffic, and 5% of users keep the original.").select(levels))
        (super::changes::submit::reason(cx))
        div.actions {
            (submit("create", "Start campaign", "primary"))
            a.button href=(cx.url("campaigns")) { "Cancel" }
        }
    });

    Ok(
        Page::new("Create campaign", html! { div.narrow { (card("", form)) } })
            .summary(format!("On the flag {}.", cx.flag_name(&flag))),
    )
}

pub async fn create(cx: &Context) -> Result<Outcome> {
    let key = cx.form.text("key");
    let brief = v1::VariationBrief {
        min_price: cx.form.number("min_price")?,
        max_price: cx.form.number("max_price")?,
        ..variations::brief(cx)
    };

    if brief.min_price.and(brief.max_price).is_none() && holds_a_price(cx).await? {
        return Err(tonic::Status::invalid_argument(
            "Enter the lowest and the highest price that users may get.",
        ));
    }

    let campaign = v1::Campaign {
        name: cx.name("campaigns", &key),
        flag: cx.form.text("flag"),
        primary_metric: cx.form.text("metric"),
        guardrails: metrics::chosen_guardrails(cx),
        brief: Some(brief),
        autonomy: cx.form.choice("autonomy"),
        ..Default::default()
    };

    let create = Operation::CreateCampaign(v1::CreateCampaignRequest {
        campaign: Some(campaign),
        ..Default::default()
    });

    super::changes::submit::Change::new(cx, [create])?
        .submit(cx, &format!("campaigns/{key}"), "Campaign started")
        .await
}
