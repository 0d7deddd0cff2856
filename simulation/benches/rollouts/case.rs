//! What happens during one rollout, drawn from independent choices.

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::causes::Culprit;
use crate::scenario::Scenario;
use crate::traces::Trace;

/// Requests a minute in generated worlds.
pub const THIN: u32 = 6;
pub const MEDIUM: u32 = 100;
pub const HEAVY: u32 = 2_000;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Victims {
    Variant,
    /// In proportion to the variant's share.
    Everyone,
    Route,
    Service,
    Job,
    LargeAccounts,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fault {
    /// Ten points more.
    Errors,
    Refusals,
    /// Three times as long.
    Latency,
    /// Two requests in a hundred take three times the p99.
    Tail,
    MissingData,
    /// A fifth of the requests read the flag, and never end.
    LostRequests,
    TotalFailure,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Onset {
    AtOnce,
    /// During the watch.
    Late,
    Bursts,
    Drifting,
    AboveShare,
    /// From this second on.
    Sudden(i64),
    /// From this second on, by 1% of the latency or 0.05 points of errors a minute.
    Creeping(i64),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Signal {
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
    /// Of the node.
    Restart,
    OtherRollout,
    /// A bot gets 404 on paths that never read the flag.
    Scanner,
    /// A service that never reads the flag has a new version every 16 minutes.
    FrequentDeploys,
    /// The variant is three times as slow for two minutes after each growth.
    ColdStarts,
    /// One user sends a twentieth of the requests, and half of those fail.
    FailingBot,
    /// Each failure is repeated three times.
    Retries,
    /// A pipeline waits for a flag's second rollout, which nobody approves.
    UnapprovedRollout,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Harm {
    pub victims: Victims,
    pub fault: Fault,
    pub onset: Onset,
}

#[derive(Debug, Clone)]
pub struct Replay {
    pub trace: Arc<Trace>,
    pub start_minute: i64,
}

#[derive(Debug, Clone)]
pub struct Case {
    pub seed: u64,
    /// Requests a minute. For a replay, the mean of its first two hours.
    pub rate: u32,
    pub replay: Option<Replay>,
    pub harm: Option<Harm>,
    pub scenario: Option<Scenario>,
    pub culprit: Option<Culprit>,
    pub signal: Signal,
    pub meanwhile: Meanwhile,
    pub has_earlier_days: bool,
    pub counts_evaluations: bool,
    /// The share stays at 25%, to time the reaction to a fault.
    pub has_fixed_share: bool,
}

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).expect("there is a choice")
}

fn in_turn<T: Copy>(seed: u64, choices: &[T]) -> T {
    choices[seed as usize % choices.len()]
}

const SIGNALS: [Signal; 4] = [
    Signal::Spans,
    Signal::Metrics,
    Signal::Events,
    Signal::Query,
];

impl Harm {
    fn shows_in(self, signal: Signal) -> bool {
        let is_broad = matches!(self.victims, Victims::Variant | Victims::Everyone);
        let is_in_totals = is_broad || self.victims == Victims::LargeAccounts;
        match (signal, self.fault) {
            (_, Fault::LostRequests) => {
                is_broad && matches!(signal, Signal::Spans | Signal::Metrics)
            }
            (Signal::Query, fault) => fault != Fault::Tail && is_in_totals,
            (_, Fault::Tail | Fault::MissingData) => {
                is_broad || (self.victims == Victims::Service && signal == Signal::Spans)
            }
            (Signal::Spans, _) => true,
            (Signal::Metrics | Signal::Events, _) => is_in_totals,
        }
    }
}

impl Case {
    pub const fn plain(seed: u64, rate: u32) -> Self {
        Self {
            seed,
            rate,
            replay: None,
            harm: None,
            scenario: None,
            culprit: None,
            signal: Signal::Spans,
            meanwhile: Meanwhile::Nothing,
            has_earlier_days: false,
            counts_evaluations: true,
            has_fixed_share: false,
        }
    }

    /// One run in seven has heavy traffic, which takes as long to simulate as the other six.
    pub fn harmless(seed: u64) -> Self {
        use Meanwhile::*;
        let mut rng = StdRng::seed_from_u64(!seed);
        let surroundings = [
            Nothing,
            Outage,
            DailyPeak,
            Deploy,
            Restart,
            OtherRollout,
            Scanner,
            FrequentDeploys,
            ColdStarts,
            FailingBot,
            Retries,
            UnapprovedRollout,
        ];

        Self {
            signal: pick(&mut rng, &SIGNALS),
            meanwhile: pick(&mut rng, &surroundings),
            has_earlier_days: rng.random_bool(0.5),
            counts_evaluations: rng.random_bool(0.5),
            ..Self::plain(
                seed,
                in_turn(seed, &[THIN, MEDIUM, THIN, MEDIUM, THIN, MEDIUM, HEAVY]),
            )
        }
    }

    /// The choices are drawn again until some guarded series could show the harm. The victims stay, so that each is as frequent.
    pub fn harmful(seed: u64) -> Self {
        use Fault::*;
        use Onset::*;
        use Victims::*;
        let mut rng = StdRng::seed_from_u64(seed ^ 0x5555_5555);
        let victims = in_turn(
            seed,
            &[Variant, Everyone, Route, Service, Job, LargeAccounts],
        );

        loop {
            let fault = pick(
                &mut rng,
                &[Errors, Refusals, Latency, Tail, MissingData, LostRequests],
            );

            let onset = pick(&mut rng, &[AtOnce, Late, Bursts, Drifting, AboveShare]);
            let harm = Harm {
                victims,
                fault,
                onset,
            };

            let signal = pick(&mut rng, &SIGNALS);
            if harm.shows_in(signal) {
                let mut case = Self {
                    harm: Some(harm),
                    signal,
                    ..Self::harmless(seed)
                };

                case.counts_evaluations |= fault == LostRequests;
                return case;
            }
        }
    }

    /// A harmless rollout that starts at any time of a trace after its first two days.
    pub fn replayed(seed: u64, traces: &[Arc<Trace>]) -> Self {
        let trace = Arc::clone(&traces[seed as usize % traces.len()]);
        let start_minute = trace.draw_start(&mut StdRng::seed_from_u64(!seed));
        let rate = trace.requests(start_minute..start_minute + 120) / 120;
        Self {
            replay: Some(Replay {
                trace,
                start_minute,
            }),
            has_earlier_days: true,
            ..Self::plain(seed, rate)
        }
    }

    pub fn replayed_with_harm(seed: u64, traces: &[Arc<Trace>]) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x5555_5555);
        let harm = Harm {
            victims: pick(&mut rng, &[Victims::Variant, Victims::Everyone]),
            fault: pick(
                &mut rng,
                &[Fault::Errors, Fault::Latency, Fault::LostRequests],
            ),
            onset: pick(&mut rng, &[Onset::AtOnce, Onset::Late]),
        };
        Self {
            harm: Some(harm),
            ..Self::replayed(seed, traces)
        }
    }

    /// How many customers the users belong to, if the rollout splits by customer.
    pub fn customers(&self) -> Option<usize> {
        self.scenario?.customers()
    }

    pub const fn sends_spans(&self) -> bool {
        matches!(self.signal, Signal::Spans | Signal::Query)
    }

    pub const fn has_frequent_spans(&self) -> bool {
        self.sends_spans() && self.rate > THIN
    }

    /// Its row in a table.
    pub fn traffic_name(&self) -> String {
        if let Some(culprit) = self.culprit {
            return format!("{culprit:?}");
        }

        match (&self.replay, self.scenario) {
            (Some(replay), _) => replay.trace.name.to_owned(),
            (None, Some(scenario)) => format!("{scenario:?}"),
            (None, None) => format!("{:>4} a minute", self.rate),
        }
    }

    pub fn describe(&self) -> String {
        let Self {
            seed,
            rate,
            signal,
            meanwhile,
            ..
        } = self;

        let mut text = format!("seed {seed}: {rate}/min {signal:?} {meanwhile:?}");
        if let Some(Replay {
            trace,
            start_minute,
        }) = &self.replay
        {
            text += &format!(" {} from minute {start_minute}", trace.name);
        }

        if let Some(Harm {
            victims,
            fault,
            onset,
        }) = self.harm
        {
            text += &format!(" {victims:?} {fault:?} {onset:?}");
        }

        if let Some(culprit) = self.culprit {
            text += &format!(" {culprit:?}");
        }
        if let Some(scenario) = self.scenario {
            text += &format!(" {scenario:?}");
        }

        text + if self.has_earlier_days {
            " TwoDays"
        } else {
            " OneHour"
        }
    }
}
