//! What happens during one rollout, drawn from independent choices.

use super::super::scenario::Dice;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Who {
    Variant,
    /// In proportion to the variant's share.
    Everyone,
    Route,
    Service,
    Job,
    LargeAccounts,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum How {
    Errors,
    Refusals,
    Latency,
    Tail,
    MissingData,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum When {
    AtOnce,
    /// During the watch.
    Late,
    Bursts,
    Drifting,
    AboveShare,
    /// From this minute on.
    Sudden(i64),
    /// From this minute on, by 1% of the latency or 0.05 points of errors a minute.
    Creeping(i64),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Seen {
    Spans,
    /// Without users and routes.
    Metrics,
    /// Without routes, and without a past.
    Events,
    /// Only a query shows the harm. Spans are guarded too.
    Query,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Meanwhile {
    Nothing,
    Outage,
    DailyPeak,
    Deploy,
    /// Of the cluster.
    Restart,
    OtherRollout,
}

pub const RATES: [f64; 3] = [6.0, 100.0, 2_000.0];
pub const WHO: [Who; 6] =
    [Who::Variant, Who::Everyone, Who::Route, Who::Service, Who::Job, Who::LargeAccounts];
pub const HOW: [How; 5] = [How::Errors, How::Refusals, How::Latency, How::Tail, How::MissingData];
pub const WHEN: [When; 5] = [When::AtOnce, When::Late, When::Bursts, When::Drifting, When::AboveShare];
pub const SEEN: [Seen; 4] = [Seen::Spans, Seen::Metrics, Seen::Events, Seen::Query];
pub const MEANWHILE: [Meanwhile; 6] = [
    Meanwhile::Nothing,
    Meanwhile::Outage,
    Meanwhile::DailyPeak,
    Meanwhile::Deploy,
    Meanwhile::Restart,
    Meanwhile::OtherRollout,
];

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Harm {
    pub who: Who,
    pub how: How,
    pub when: When,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Case {
    pub seed: u64,
    /// Requests a minute.
    pub rate: f64,
    pub harm: Option<Harm>,
    pub seen: Seen,
    pub meanwhile: Meanwhile,
    pub has_earlier_days: bool,
    /// One account sends 70% of the requests.
    pub has_dominant_account: bool,
}

impl Case {
    pub const fn plain(seed: u64, rate: f64, harm: Option<Harm>) -> Self {
        let (seen, meanwhile) = (Seen::Spans, Meanwhile::Nothing);
        Self { seed, rate, harm, seen, meanwhile, has_earlier_days: false, has_dominant_account: false }
    }

    pub fn harmless(seed: u64) -> Self {
        let mut dice = Dice::new(!seed);
        let (seen, meanwhile, has_earlier_days) =
            (dice.pick(&SEEN), dice.pick(&MEANWHILE), dice.uniform() < 0.5);
        Self { seen, meanwhile, has_earlier_days, ..Self::plain(seed, RATES[seed as usize % 3], None) }
    }

    /// The choices are drawn again until some guarded series could show the harm. Who suffers stays, so that each is as frequent.
    pub fn harmful(seed: u64) -> Self {
        let (mut dice, who) = (Dice::new(seed ^ 0x5555_5555), WHO[seed as usize / 3 % WHO.len()]);
        loop {
            let (harm, seen) = (Harm { who, how: dice.pick(&HOW), when: dice.pick(&WHEN) }, dice.pick(&SEEN));
            let is_broad = matches!(who, Who::Variant | Who::Everyone);
            let can_show = match (seen, harm.how) {
                (Seen::Query, how) => how != How::Tail && (is_broad || who == Who::LargeAccounts),
                (_, How::Tail | How::MissingData) => is_broad || (who == Who::Service && seen == Seen::Spans),
                (Seen::Spans, _) => true,
                (Seen::Metrics | Seen::Events, _) => is_broad || who == Who::LargeAccounts,
            };
            if can_show {
                return Self { harm: Some(harm), seen, ..Self::harmless(seed) };
            }
        }
    }

    /// The value of each choice.
    pub fn values(&self) -> Vec<String> {
        let Self { rate, seen, meanwhile, .. } = self;
        let of_harm = self.harm.iter().flat_map(|Harm { who, how, when }| {
            [format!("{who:?}"), format!("{how:?}"), format!("{when:?}")]
        });
        [format!("{rate} a minute"), format!("{seen:?}"), format!("{meanwhile:?}")]
            .into_iter()
            .chain(of_harm)
            .collect()
    }
}
