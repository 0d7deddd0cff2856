//! Campaigns: chains of experiments that keep improving one flag.

mod form;
mod ideas;

use featureops_text::internal::variant;
pub use form::{create, show_form};
use v1::campaign::State;

use super::{create_button, variations};
use crate::pages::prelude::*;

pub async fn list(cx: &Context) -> Result<Page> {
    let page = cx
        .read(cx.current_page::<v1::ListCampaignsRequest>(PAGE_SIZE))
        .await?;
    for campaign in &page.campaigns {
        cx.read_flag_names(vec![&campaign.flag]).await?;
    }

    Ok(Page::new(
        "Campaigns",
        html! { (card("", overview(cx, &page.campaigns))) (cx.pager(&page.next_page_token)) },
    )
    .summary("Test your own and generated variants, ship the winner, and repeat.")
    .actions(create_button(cx, "campaigns", "Create campaign"))
    .live())
}

fn overview(cx: &Context, campaigns: &[v1::Campaign]) -> Html {
    let rows = campaigns.iter().map(|campaign| {
        let lift = bounds(
            campaign
                .scorecard
                .as_ref()
                .and_then(|scores| scores.holdout_lift),
        );

        row![
            ui::titled(cx.link("campaigns", &campaign.name), activity(campaign)),
            status(campaign),
            text_of(cx, campaign, &campaign.champion),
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

/// A variant by the name that a person gave it, or else by its text or price.
fn text_of(cx: &Context, campaign: &v1::Campaign, variant: &str) -> String {
    let mut tested = campaign.rounds.iter().flat_map(|round| &round.variants);
    let value = tested
        .find(|tested| tested.variant == variant)
        .and_then(|tested| tested.value.as_ref());

    if variant == campaign.baseline {
        return "the original".to_owned();
    }
    value.map_or_else(
        || cx.variant_name(variant),
        |value| ideas::label(variant, value),
    )
}

/// What users get today, and what that has gained.
fn achievement(cx: &Context, campaign: &v1::Campaign) -> Html {
    let scores = campaign.scorecard.clone().unwrap_or_default();
    let metric = cx.metric_name(&campaign.primary_metric);
    let has_winner = campaign.champion != campaign.baseline;

    card(
        "Result so far",
        html! {
            p.lead {
                @if has_winner {
                    "The best variant so far is " strong { (text_of(cx, campaign, &campaign.champion)) } ". "
                } @else {
                    "No variant has beaten the original yet. "
                }
                @match scores.holdout_lift {
                    Some(lift) => {
                        "Against the users who keep the original during rounds, "
                        (text_of(cx, campaign, &scores.measured_variant)) " has improved " (metric) " by "
                        strong { (text::lift(lift.estimate)) } " (" (text::lift(lift.lower)) " to "
                        (text::lift(lift.upper)) ")."
                    }
                    None if has_winner => (unknown_gain(campaign)),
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
                        "The regret is " (text::measured_share(scores.regret))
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

/// Why a winner has no gain over the holdout, which exists only while a round runs.
fn unknown_gain(campaign: &v1::Campaign) -> &'static str {
    let is_testing = campaign
        .rounds
        .last()
        .is_some_and(|round| round.end_time.is_none());

    match campaign.state() {
        _ if campaign.holdout_basis_points() == 0 => {
            "No users keep the original, so its lasting gain is not measured."
        }
        State::Stopped => "The campaign ended before its lasting gain was measured.",
        _ if is_testing => {
            "Its lasting gain is not known yet. That needs more users who keep the original."
        }
        _ => {
            "It is the flag's default now. The next round measures its lasting gain, by giving some users the original."
        }
    }
}

/// What the campaign is doing, with its times in the viewer's zone.
fn activity(campaign: &v1::Campaign) -> Html {
    if let Some(timed) = &campaign.timed_status {
        return html! { (text::capitalized(&timed.lead)) " " (text::moment(timed.time)) };
    }

    // A paused campaign's status is stored text.
    ui::prose(&text::capitalized(&featureops_text::stored::display(
        &campaign.status,
    )))
}

fn status(campaign: &v1::Campaign) -> Html {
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

    let name = cx.name("flags", &campaign.flag);
    let flag = cx.read_or_empty(v1::GetFlagRequest { name }).await?;
    cx.remember_names(&flag);

    let awaited = campaign
        .proposal
        .as_ref()
        .filter(|_| campaign.needs_approval);
    let waiting = waiting_ideas(&campaign);
    let content = html! {
        @if let Some(round) = awaited {
            (proposal(cx, &campaign, round))
        }
        (achievement(cx, &campaign))
        (listed("Your variants that wait for their round", &waiting))
        @for past in campaign.rounds.iter().rev() {
            (round(cx, &campaign, past))
        }
        (listed("Never tested again", &campaign.blocked))
    };

    Ok(Page::new(&cx.title(cx.key()), content)
        .status(status(&campaign))
        .summary(html! { (ui::chip(cx.key())) " " (activity(&campaign)) })
        .actions(actions(cx, &campaign, &flag))
        .live())
}

/// The forms that resume a campaign have read why it is paused, if it is. Its etag also changes with each step that it takes by itself.
fn version(campaign: &v1::Campaign) -> String {
    let cause = (campaign.state() == State::Paused).then_some(&campaign.status);
    outdated::version(&cause)
}

/// The page's campaign, unless the form would end a pause that it did not show. Variants may end the wait for variants.
async fn resumable(cx: &Context) -> Result<v1::Campaign> {
    let name = cx.resource();
    let campaign = cx.read(v1::GetCampaignRequest { name }).await?;
    let awaits_these = cx.action() == "add" && campaign.paused_itself && campaign.needs_variants;
    if campaign.state() == State::Paused && !awaits_these {
        cx.check_read(&version(&campaign), "This campaign has been paused")?;
    }
    Ok(campaign)
}

fn actions(cx: &Context, campaign: &v1::Campaign, flag: &v1::Flag) -> Html {
    if campaign.state() == State::Stopped || !(cx.may(Role::Edit) || cx.may(Role::Operate)) {
        return html! {};
    }
    let is_paused = campaign.state() == State::Paused;
    let may_add = cx.may(Role::Edit);
    let (add_style, resume_style) = if campaign.needs_variants && may_add {
        ("primary", "")
    } else {
        ("", "primary")
    };

    let add = html! {
        (cx.read_field("add", &version(campaign)))
        (ideas::fields(cx, flag, campaign, |_| false))
        p.muted {
            "They are tested in the next rounds, before any generated variants."
            @if is_paused {
                " Adding them resumes the campaign."
            }
        }
        (super::changes::submit::reason(cx))
    };

    html! {
        @if may_add {
            (cx.confirm("add", "Add variants", add_style, add))
        }
        @if is_paused {
            (cx.post(html! {
                (hidden(outdated::FIELD, &version(campaign)))
                (submit("resume", "Resume", resume_style))
            }))
        } @else {
            (cx.post(submit("pause", "Pause", "")))
        }
        (cx.confirm("stop", "Stop", "danger", html! {
            p { "The campaign and its running round end. What it shipped stays." }
        }))
    }
}

/// A blocked idea stays among the campaign's ideas, but no round takes it.
fn waiting_ideas(campaign: &v1::Campaign) -> Vec<v1::CampaignVariant> {
    if campaign.state() == State::Stopped {
        return Vec::new();
    }
    let mut ideas = campaign.ideas.clone();
    ideas.retain(|idea| campaign.blocked.iter().all(|one| one.value != idea.value));
    ideas
}

/// Empty without variants.
fn listed(title: &str, variants: &[v1::CampaignVariant]) -> Html {
    html! {
        @if !variants.is_empty() {
            (card(title, html! {
                ul.bullets {
                    @for variant in variants {
                        li { (preview(variant)) }
                    }
                }
            }))
        }
    }
}

/// The variant's value, and its name if a person gave it one.
fn preview(variant: &v1::CampaignVariant) -> Html {
    html! {
        (variations::preview(variant.value.as_ref()))
        @if !variant::is_generated(&variant.variant) {
            " " span.tag { (variant.variant) }
        }
    }
}

/// Why a variant was generated, with an earlier round's number in place of its experiment's key.
fn rationale(campaign: &v1::Campaign, variant: &v1::CampaignVariant) -> String {
    let mut rounds = campaign.rounds.iter();
    match rounds.find(|round| !variant.based_on.is_empty() && round.experiment == variant.based_on)
    {
        Some(round) => format!("Based on the winner of round {}", round.number),
        None => variant.rationale.clone(),
    }
}

fn proposal(cx: &Context, campaign: &v1::Campaign, round: &v1::CampaignRound) -> Html {
    let rows = round.variants.iter().map(|variant| {
        row![
            ui::titled(preview(variant), rationale(campaign, variant)),
            cx.checkbox("rejected", &variant.variant, "Reject", false)
        ]
    });
    card(
        &format!("Round {} needs approval", round.number),
        cx.post(html! {
            fieldset.stack disabled[!cx.may(Role::Approve)] {
                (hidden("etag", &campaign.etag))
                p.muted { "These variants would be tested next, because " (round.opportunity) "." }
                (table(&["What users would see", "Your decision"], rows, ""))
                div.actions { (submit("review", "Approve all but the rejected", "primary")) }
            }
        }),
    )
}

fn round(cx: &Context, campaign: &v1::Campaign, round: &v1::CampaignRound) -> Html {
    let results = round.results.clone().unwrap_or_default();
    let axis = chart::Axis::of_lifts(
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
            axis.bar(lift, if won { Tone::Good } else { Tone::Neutral })
        ]
    });

    card(
        &format!("Round {}", round.number),
        html! {
            p {
                (ui::state(round.outcome().as_str_name())) " Against " (text_of(cx, campaign, &round.control))
                ", with " (text::plural(results.users, "user")) ". "
                a href=(cx.url_of("experiments", &round.experiment)) { "See the experiment" }
            }
            (axis.table(&["Variant", "#Improvement", "95% interval"], "95% interval", rows, ""))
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
            Box::pin(resumable(cx)).await?;
            let resume = Operation::ResumeCampaign(request);
            direct_or_request(cx, resume, "Resume a campaign", "Campaign resumed").await
        }
        "add" => {
            let campaign = Box::pin(resumable(cx)).await?;
            let name = cx.name("flags", &campaign.flag);
            let flag = cx.read(v1::GetFlagRequest { name }).await?;
            let ideas = ideas::submitted(cx, &flag, &campaign)?;
            if ideas.is_empty() {
                return Err(ideas::none_chosen());
            }

            let resume = Operation::ResumeCampaign(v1::ChangeCampaignRequest { ideas, ..request });
            direct_or_request(cx, resume, "Add variants to a campaign", "Variants added").await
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
