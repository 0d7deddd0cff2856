//! Campaigns and the digest as tables.

use featureops_decision::campaign::digest::achievement;
use featureops_proto::internal::cut::{Cut, more_text};
use featureops_proto::v1;
use featureops_state::campaigns::open_round;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_text::format::{count_text, key_of, part_text, share_text, value_text, word_of};
use featureops_text::span::moment_text;

use crate::autonomy::level_text;

/// `-o json` has all stored rounds.
const SHOWN_ROUNDS: usize = 20;

fn lift(lift: Option<&v1::CampaignLift>) -> Cell {
    let text = |lift: &v1::CampaignLift| {
        format!(
            "{:+.1}% ({:+.1} to {:+.1})",
            100.0 * lift.estimate,
            100.0 * lift.lower,
            100.0 * lift.upper
        )
    };
    Cell::number(lift.map_or_else(|| "-".to_owned(), text))
}

fn lift_in(round: &v1::CampaignRound, variant: &str) -> Cell {
    lift(
        round
            .results
            .as_ref()
            .and_then(|results| results.lifts.get(variant)),
    )
}

fn value(variant: &v1::CampaignVariant) -> String {
    variant.value.as_ref().map(value_text).unwrap_or_default()
}

fn state(campaign: &v1::Campaign) -> String {
    word_of(campaign.state().as_str_name(), "STATE_")
}

/// Only a round keeps the holdout apart.
fn holdout(campaign: &v1::Campaign) -> String {
    let share = share_text(campaign.holdout_basis_points());
    let baseline = &campaign.baseline;
    let champion = &campaign.champion;
    if campaign.holdout_basis_points() == 0
        || baseline == champion
        || open_round(campaign).is_some()
    {
        format!("{share} on {baseline}")
    } else {
        format!("{share}, on {champion} now, and on {baseline} only while a round runs")
    }
}

pub fn summary(page: &mut Page, campaign: &v1::Campaign) {
    let is_working = campaign.state() == v1::campaign::State::Active && !campaign.needs_approval;
    let headline = format!(
        "campaign {} is {}: {}",
        key_of(&campaign.name),
        state(campaign),
        campaign.status
    );

    page.line(if is_working { Tone::Good } else { Tone::Warn }, headline);
    let guardrails: Vec<&str> = campaign
        .guardrails
        .iter()
        .map(|guardrail| guardrail.metric.as_str())
        .collect();

    let blocked: Vec<&str> = campaign
        .blocked
        .iter()
        .map(|blocked| blocked.variant.as_str())
        .collect();

    let untested: Vec<&str> = campaign
        .ideas
        .iter()
        .map(|idea| idea.variant.as_str())
        .collect();

    page.facts([
        ("flag", campaign.flag.clone()),
        ("metric", campaign.primary_metric.clone()),
        (
            "guardrails",
            if guardrails.is_empty() {
                "none".to_owned()
            } else {
                guardrails.join(", ")
            },
        ),
        ("autonomy", level_text(campaign.autonomy()).to_owned()),
        ("champion", campaign.champion.clone()),
        (
            "new variants",
            format!("at most {}", share_text(campaign.new_arm_cap_basis_points)),
        ),
        ("holdout", holdout(campaign)),
        ("blocked", blocked.join(", ")),
        ("untested", untested.join(", ")),
    ]);

    if campaign.needs_variants && campaign.candidates.is_empty() {
        let id = key_of(&campaign.name);
        let hint =
            format!("To add a variant, run 'featureops campaign resume {id} --idea NAME[=VALUE]'.");
        page.line(Tone::Plain, hint);
    }

    if !(campaign.candidates.is_empty() && campaign.candidate_notes.is_empty()) {
        page.heading("First candidates");
        page.list(&campaign.candidates, "none so far", |candidate| {
            [
                ("VARIANT", Cell::new(&candidate.variant)),
                ("VALUE", Cell::new(value(candidate))),
            ]
        });

        campaign
            .candidate_notes
            .iter()
            .for_each(|note| page.line(Tone::Warn, note));
    }
}

pub fn status(page: &mut Page, campaign: &v1::Campaign) {
    summary(page, campaign);
    if let Some(round) = &campaign.proposal {
        page.heading(&format!(
            "Proposed for round {}, because {}",
            round.number, round.opportunity
        ));

        // Not a table, which would cut the text that is being approved.
        for variant in &round.variants {
            page.line(
                Tone::Plain,
                format!(
                    "{} = {}  {}",
                    variant.variant,
                    value(variant),
                    variant.rationale
                ),
            );
        }

        if campaign.needs_approval {
            page.line(
                Tone::Warn,
                format!(
                    "featureops campaign approve {} [--reject VARIANT]",
                    key_of(&campaign.name)
                ),
            );
        }
    }

    let Some(last) = campaign.rounds.last() else {
        return;
    };
    page.heading(&format!("Round {} against {}", last.number, last.control));
    let rows = last.variants.iter().map(|variant| {
        vec![
            Cell::new(&variant.variant),
            Cell::new(value(variant)),
            lift_in(last, &variant.variant),
        ]
    });

    page.table(
        &["VARIANT", "VALUE", "IMPROVEMENT (95%)"],
        rows.collect(),
        "",
    );
    if last.results.as_ref().is_some_and(|results| results.early) {
        page.line(
            Tone::Warn,
            "These lifts are an early result: too few users had had time to convert.",
        );
    }

    if let Some(results) = last
        .results
        .as_ref()
        .filter(|results| !results.mixed.is_empty())
    {
        page.line(
            Tone::Plain,
            format!("Mixed result: {}.", results.mixed.join(", ")),
        );
    }

    if let Some(results) = last
        .results
        .as_ref()
        .filter(|results| !results.undecided.is_empty())
    {
        page.line(
            Tone::Plain,
            format!("Undecided: {}.", results.undecided.join(", ")),
        );
    }

    page.heading("Rounds");
    let (rounds, older) = Cut::new(campaign.rounds.iter().rev(), SHOWN_ROUNDS).into_parts();
    page.list(rounds, "", |round| {
        [
            ("EXPERIMENT", Cell::new(&round.experiment)),
            ("STARTED", Cell::new(moment_text(round.start_time.as_ref()))),
            (
                "USERS",
                Cell::number(count_text(
                    round.results.as_ref().map_or(0, |results| results.users),
                )),
            ),
            (
                "OUTCOME",
                Cell::new(word_of(round.outcome().as_str_name(), "")),
            ),
            ("WINNER", Cell::new(&round.winner)),
            ("IMPROVEMENT (95%)", lift_in(round, &round.winner)),
        ]
    });

    if let Some(more) = more_text(older) {
        page.line(Tone::Faint, format!("{more}; -o json lists all"));
    }

    page.blank();
    page.line(Tone::Plain, achievement(campaign));
    let regret = campaign
        .scorecard
        .as_ref()
        .map_or(0.0, |score| score.regret);

    page.line(
        Tone::Faint,
        format!(
            "Regret against each round's best variant in hindsight: {}.",
            part_text(regret)
        ),
    );
}

pub fn list(page: &mut Page, campaigns: &[v1::Campaign]) {
    page.list(campaigns.iter(), "no campaigns", |campaign| {
        let score = campaign.scorecard.clone().unwrap_or_default();
        [
            ("CAMPAIGN", Cell::new(key_of(&campaign.name))),
            ("FLAG", Cell::new(&campaign.flag)),
            ("STATE", Cell::new(state(campaign))),
            ("SHIPPED", Cell::number(score.shipped.to_string())),
            (
                "IMPROVEMENT OVER HOLDOUT",
                lift(score.holdout_lift.as_ref()),
            ),
            ("STATUS", Cell::new(&campaign.status)),
        ]
    });
}

pub fn digest(page: &mut Page, digest: &v1::DecisionDigest) {
    page.heading(&format!(
        "{} to {}",
        moment_text(digest.start_time.as_ref()),
        moment_text(digest.end_time.as_ref())
    ));

    page.lines(Tone::Plain, &digest.summary);
    page.blank();
    let rows = digest.highlights.iter().map(|entry| {
        let time = moment_text(entry.time.as_ref());
        let cells: [&str; 6] = [
            key_of(&entry.decision),
            &time,
            &entry.flag,
            &entry.action,
            &entry.status,
            &entry.reason,
        ];

        cells.map(Cell::new).into()
    });

    page.table(
        &["DECISION", "TIME", "FLAG", "ACTION", "STATUS", "REASON"],
        rows.collect(),
        "no promotions, trips or reverts",
    );

    page.section("Waiting for approval", Tone::Warn, &digest.pending);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_holdout_is_said_to_get_the_champion_between_rounds() {
        let mut campaign = v1::Campaign {
            holdout_basis_points: Some(1_000),
            baseline: "plain".to_owned(),
            champion: "bold".to_owned(),
            ..v1::Campaign::default()
        };
        assert!(holdout(&campaign).starts_with("10%, on bold now"));

        campaign.rounds.push(v1::CampaignRound::default());
        assert_eq!(holdout(&campaign), "10% on plain");
    }
}
