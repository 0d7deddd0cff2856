//! Chooses a round's variants: the last round's promising leader alone, or the user's ideas, generated ones, then retired ones.

use featureops_proto::v1::campaign_round::Outcome;
use featureops_proto::v1::{Campaign, CampaignLift, CampaignRound, CampaignVariant};

use super::results::lead;
use super::{age, end_ms};

/// The lead in standard errors that earns an undecided variant a runoff.
const PROMISING_LEAD: f64 = 1.0;
/// The same for a variant that has already had a round to itself.
const REPEAT_LEAD: f64 = 2.0;
/// A retired variant may be tried again after this many minimum durations, because users change.
const RETIREMENT: f64 = 12.0;

/// A round whose generated variants are still missing.
#[derive(Debug, Clone, PartialEq)]
pub struct Plan {
    pub opportunity: String,
    size: usize,
    preferred: Vec<CampaignVariant>,
    retired: Vec<CampaignVariant>,
}

fn is_allowed(campaign: &Campaign, variant: &CampaignVariant) -> bool {
    variant.variant != campaign.champion
        && campaign.blocked.iter().all(|blocked| blocked.value != variant.value)
}

pub(super) fn untested_ideas(campaign: &Campaign) -> impl Iterator<Item = &CampaignVariant> {
    campaign.ideas.iter().filter(|idea| is_allowed(campaign, idea))
}

fn lift_in<'a>(round: &'a CampaignRound, variant: &CampaignVariant) -> Option<&'a CampaignLift> {
    round.results.as_ref()?.lifts.get(&variant.variant)
}

pub(super) fn promising<'a>(campaign: &Campaign, round: &'a CampaignRound) -> Option<&'a CampaignVariant> {
    let needed = if round.variants.len() > 1 { PROMISING_LEAD } else { REPEAT_LEAD };
    let leads = round.variants.iter().filter_map(|variant| Some((variant, lead(lift_in(round, variant)?))));
    let (variant, best) = leads.max_by(|a, b| a.1.total_cmp(&b.1))?;
    (round.outcome() == Outcome::NoWinner && best >= needed && is_allowed(campaign, variant))
        .then_some(variant)
}

/// Variants whose last test is long ago and did not show them to be worse, best first.
fn retired(campaign: &Campaign, now_ms: i64) -> Vec<CampaignVariant> {
    let (mut seen, mut found) = (std::collections::BTreeSet::new(), Vec::new());
    for round in campaign.rounds.iter().rev() {
        let is_eligible = matches!(round.outcome(), Outcome::NoWinner | Outcome::Shipped)
            && age(campaign, end_ms(round), now_ms) >= RETIREMENT;
        for variant in &round.variants {
            let lift = lift_in(round, variant).copied().unwrap_or_default();
            if seen.insert(&variant.variant)
                && is_eligible
                && lift.upper >= 0.0
                && is_allowed(campaign, variant)
            {
                found.push((lift.estimate, variant));
            }
        }
    }
    found.sort_by(|a, b| b.0.total_cmp(&a.0));
    found.into_iter().map(|(_, variant)| variant.clone()).collect()
}

impl Plan {
    pub(super) fn new(campaign: &Campaign, opportunity: &str, now_ms: i64) -> Self {
        let repeated = campaign.rounds.last().and_then(|last| promising(campaign, last));
        Self {
            opportunity: opportunity.to_owned(),
            size: if repeated.is_some() { 1 } else { campaign.variants_per_round as usize },
            preferred: repeated.into_iter().chain(untested_ideas(campaign)).cloned().collect(),
            retired: retired(campaign, now_ms),
        }
    }

    /// Drops the variants that the flag cannot take.
    pub fn retain(&mut self, is_valid: impl Fn(&CampaignVariant) -> bool) {
        self.preferred.retain(&is_valid);
        self.retired.retain(&is_valid);
    }

    /// How many variants to generate.
    #[must_use]
    pub fn vacancies(&self) -> usize {
        self.size.saturating_sub(self.preferred.len())
    }

    /// The round to propose, or `None` if there is nothing to test.
    #[must_use]
    pub fn complete(self, generated: Vec<CampaignVariant>) -> Option<CampaignRound> {
        let mut variants: Vec<CampaignVariant> = Vec::new();
        for variant in self.preferred.into_iter().chain(generated).chain(self.retired) {
            let is_new =
                variants.iter().all(|other| other.variant != variant.variant && other.value != variant.value);
            if is_new && variants.len() < self.size {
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
