//! Chooses a round's variants: one for a runoff, or the user's ideas, generated ones, then retired ones.

use std::collections::BTreeSet;

use featureops_proto::unix_ms;
use featureops_proto::v1::campaign_round::Outcome;
use featureops_proto::v1::{Campaign, CampaignLift, CampaignRound, CampaignVariant};

use super::lift::lead;
use super::time::{age, end_ms};

/// The lead in standard errors that earns an undecided variant a runoff.
const PROMISING_LEAD: f64 = 1.0;
/// The lead in standard errors that earns a runoff for a variant that has already had a round to itself.
const REPEAT_LEAD: f64 = 2.0;
/// A retired variant may be tried again after this many minimum durations, because users change.
const RETIREMENT: f64 = 12.0;
/// Untested ideas go first until this many runoffs are due. More could outlast the stored rounds.
const MAX_DUE_RUNOFFS: usize = 20;

/// A round whose generated variants are still missing.
#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    pub opportunity: String,
    size: usize,
    /// The first of these gets the round to itself.
    runoffs: Vec<CampaignVariant>,
    preferred: Vec<CampaignVariant>,
    retired: Vec<CampaignVariant>,
}

fn is_allowed(campaign: &Campaign, variant: &CampaignVariant) -> bool {
    let mut mixed = campaign
        .rounds
        .iter()
        .filter_map(|round| round.results.as_ref())
        .flat_map(|results| &results.mixed);
    variant.variant != campaign.champion
        && mixed.all(|name| *name != variant.variant)
        && campaign
            .blocked
            .iter()
            .all(|blocked| blocked.value != variant.value)
}

pub(super) fn untested_ideas(campaign: &Campaign) -> impl Iterator<Item = &CampaignVariant> {
    campaign
        .ideas
        .iter()
        .filter(|idea| is_allowed(campaign, idea))
}

fn lift_in<'a>(round: &'a CampaignRound, variant: &CampaignVariant) -> Option<&'a CampaignLift> {
    round.results.as_ref()?.lifts.get(&variant.variant)
}

/// The variants that the round left undecided, the most promising first.
fn undecided(round: &CampaignRound) -> impl Iterator<Item = &CampaignVariant> {
    let names = round.results.iter().flat_map(|results| &results.undecided);
    names.filter_map(|name| {
        round
            .variants
            .iter()
            .find(|variant| variant.variant == *name)
    })
}

pub(super) fn promising<'a>(
    campaign: &Campaign,
    round: &'a CampaignRound,
) -> Option<&'a CampaignVariant> {
    let is_shared = round.variants.len() > 1;

    // A variant that only converts sooner would lead every early reading, and be repeated forever.
    round
        .results
        .as_ref()
        .filter(|results| is_shared || !results.early)?;

    let needed = if is_shared {
        PROMISING_LEAD
    } else {
        REPEAT_LEAD
    };

    let leads = round
        .variants
        .iter()
        .filter_map(|variant| Some((variant, lead(lift_in(round, variant)?))));

    let (best, lead) = leads.max_by(|a, b| a.1.total_cmp(&b.1))?;

    // The order of the undecided variants rests on more users than their lifts do.
    let variant = if undecided(round).any(|undecided_variant| undecided_variant == best) {
        undecided(round).next()?
    } else {
        best
    };

    (round.outcome() == Outcome::NoWinner && lead >= needed && is_allowed(campaign, variant))
        .then_some(variant)
}

/// The stored rounds that tested the variant, oldest first.
fn tests_of<'a>(
    campaign: &'a Campaign,
    variant: &'a CampaignVariant,
) -> impl Iterator<Item = (&'a CampaignRound, &'a CampaignVariant)> {
    let variant_in = move |round: &'a CampaignRound| {
        round
            .variants
            .iter()
            .find(|tested_variant| tested_variant.variant == variant.variant)
    };
    campaign
        .rounds
        .iter()
        .filter_map(move |round| Some((round, variant_in(round)?)))
}

/// Whether a person supplied the variant. A generated one is marked as such only in its first round.
fn is_idea(campaign: &Campaign, variant: &CampaignVariant) -> bool {
    tests_of(campaign, variant)
        .next()
        .is_some_and(|(_, first)| !first.generated)
}

/// Whether the round may end on users who have not had time to convert. It may not if it is the last chance of a person's
/// idea, or retries a retired variant: one that only converts later would be screened out every time.
pub(super) fn may_screen(campaign: &Campaign, round: &CampaignRound) -> bool {
    let start_ms = round.start_time.as_ref().map_or(0, unix_ms);
    let is_retry = |variant| {
        let mut earlier =
            tests_of(campaign, variant).filter(|(past, _)| past.number < round.number);
        earlier.any(|(past, _)| age(campaign, end_ms(past), start_ms) >= RETIREMENT)
    };
    let is_last = round.variants.len() == 1 || round.number == campaign.max_rounds;
    !round
        .variants
        .iter()
        .any(|variant| is_retry(variant) || (is_last && is_idea(campaign, variant)))
}

/// The variants whose turn it is to have a round to themselves, in order: a person's ideas that a shared round left undecided,
/// and retired variants that looked worse only on an early reading.
pub(super) fn due_runoffs(campaign: &Campaign, now_ms: i64) -> Vec<&CampaignVariant> {
    let mut due = Vec::new();
    for (at, round) in campaign.rounds.iter().enumerate() {
        let Some(results) = &round.results else {
            continue;
        };
        let later = || {
            campaign
                .rounds
                .iter()
                .skip(at + 1)
                .flat_map(|later| &later.variants)
        };

        due.extend(undecided(round).filter(|variant| {
            let upper = lift_in(round, variant).map_or(f64::INFINITY, |lift| lift.upper);
            let is_beaten = results
                .lifts
                .get(&round.winner)
                .is_some_and(|winner| upper < winner.lower);

            let may_be_slow =
                results.early && upper < 0.0 && age(campaign, end_ms(round), now_ms) >= RETIREMENT;
            (may_be_slow || (round.variants.len() > 1 && is_idea(campaign, variant)))
                && !is_beaten
                && is_allowed(campaign, variant)
                && later().all(|later_variant| later_variant.variant != variant.variant)
        }));
    }

    if due.len() < MAX_DUE_RUNOFFS && untested_ideas(campaign).next().is_some() {
        due.clear();
    }
    due
}

/// Variants whose last test is long ago and did not show them to be worse, best first.
fn retired(campaign: &Campaign, now_ms: i64) -> Vec<CampaignVariant> {
    let mut seen = BTreeSet::new();
    let mut found = Vec::new();
    for round in campaign.rounds.iter().rev() {
        let is_eligible = matches!(round.outcome(), Outcome::NoWinner | Outcome::Shipped)
            && age(campaign, end_ms(round), now_ms) >= RETIREMENT;
        for variant in &round.variants {
            let lift = lift_in(round, variant).copied().unwrap_or_default();
            if seen.insert(&variant.variant)
                && is_eligible
                && (lift.upper >= 0.0
                    || undecided(round).any(|undecided_variant| undecided_variant == variant))
                && is_allowed(campaign, variant)
            {
                found.push((lift.estimate, variant));
            }
        }
    }

    found.sort_by(|a, b| b.0.total_cmp(&a.0));
    found
        .into_iter()
        .map(|(_, variant)| variant.clone())
        .collect()
}

impl Plan {
    pub(super) fn new(campaign: &Campaign, opportunity: &str, now_ms: i64) -> Self {
        let repeated = campaign
            .rounds
            .last()
            .and_then(|last| promising(campaign, last));
        Self {
            opportunity: opportunity.to_owned(),
            size: campaign.variants_per_round as usize,
            runoffs: repeated
                .into_iter()
                .chain(due_runoffs(campaign, now_ms))
                .cloned()
                .collect(),
            preferred: untested_ideas(campaign).cloned().collect(),
            retired: retired(campaign, now_ms),
        }
    }

    /// Drops the variants that the flag cannot take.
    pub fn retain(&mut self, is_valid: impl Fn(&CampaignVariant) -> bool) {
        self.runoffs.retain(&is_valid);
        self.preferred.retain(&is_valid);
        self.retired.retain(&is_valid);
    }

    /// Whether only generated variants could fill the round.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.runoffs.is_empty() && self.preferred.is_empty() && self.retired.is_empty()
    }

    /// How many variants to generate.
    #[must_use]
    pub fn vacancies(&self) -> usize {
        if self.runoffs.is_empty() {
            self.size.saturating_sub(self.preferred.len())
        } else {
            0
        }
    }

    /// The round to propose, or `None` if there is nothing to test.
    #[must_use]
    pub fn complete(self, generated: Vec<CampaignVariant>) -> Option<CampaignRound> {
        let mut variants: Vec<CampaignVariant> = Vec::new();
        let size = if self.runoffs.is_empty() {
            self.size
        } else {
            1
        };

        for variant in self
            .runoffs
            .into_iter()
            .chain(self.preferred)
            .chain(generated)
            .chain(self.retired)
        {
            let is_new = variants
                .iter()
                .all(|other| other.variant != variant.variant && other.value != variant.value);
            if is_new && variants.len() < size {
                variants.push(variant);
            }
        }

        (!variants.is_empty()).then(|| CampaignRound {
            opportunity: self.opportunity,
            variants,
            ..CampaignRound::default()
        })
    }
}
