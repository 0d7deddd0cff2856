//! A campaign with default settings. A person only resumes it, one day after each trip.

use std::collections::BTreeMap;

use featureops_automation::campaigns::{command, situation};
use featureops_automation::tasks::owners::frozen_view;
use featureops_decision::campaign::{self, Step};
use featureops_decision::chance::Chance;
use featureops_decision::owner::{Action, Config, Event, Owner};
use featureops_decision::replay::replay;
use featureops_decision::traffic::Visit;
use featureops_evaluation::{Context, compile, experiment_bucket};
use featureops_proto::internal::names;
use featureops_proto::internal::units::HOUR_MS;
use featureops_proto::log::change_campaign::{Change, Empty};
use featureops_proto::log::entry::Command;
use featureops_proto::log::{self};
use featureops_proto::v1::metric::{Direction, Kind};
use featureops_proto::{unix_ms, v1};
use featureops_state::Enrollments;

use super::ideas::{Ideas, Variant};
use super::{HOURS_PER_LOOK, Score};
use crate::programme::state_machine::{Fault, StateMachine};

const ENVIRONMENT: &str = "production";
/// The id of both the flag and the campaign.
const ID: &str = "page";
const ORIGINAL: &str = "original";
const BATCH_EVENTS: usize = 4_096;
/// Metric numbers.
const PURCHASE: u32 = 1;
const ERROR: u32 = 2;

pub struct Autopilot {
    pub score: Score,
    machine: StateMachine,
    ideas: Ideas,
    truth: BTreeMap<String, Variant>,
    enrollments: Enrollments,
    /// Of the first round.
    holdout_salt: Option<String>,
    /// By the look before which they arrive.
    outcomes: BTreeMap<u32, Vec<log::OutcomeFact>>,
}

fn name(collection: &str, id: &str) -> String {
    names::resource(ENVIRONMENT, collection, id)
}

fn ensure(holds: bool, invariant: &str) -> Result<(), Fault> {
    if holds {
        Ok(())
    } else {
        Err(Fault(format!("it does not hold that {invariant}")))
    }
}

/// The bounds of a campaign with default settings, on a flag whose first default is named `original`.
pub fn check_oversight(flag: &v1::Flag) -> Result<(), Fault> {
    let Some(allocation) = &flag.allocation else {
        return Ok(());
    };
    let arms = || {
        allocation
            .variants
            .iter()
            .zip(&allocation.weights_basis_points)
    };

    let new: u32 = arms()
        .filter(|(arm, _)| ![ORIGINAL, flag.default_variant()].contains(&arm.as_str()))
        .map(|arm| arm.1)
        .sum();

    let serves_original = |run: &v1::Run| {
        allocation
            .variants
            .get(run.arm as usize)
            .is_some_and(|arm| arm == ORIGINAL)
    };

    ensure(flag.trip.is_none(), "a tripped flag serves no experiment")?;
    ensure(
        arms().map(|arm| arm.1).sum::<u32>() == 10_000,
        "weights sum to 100%",
    )?;

    ensure(new <= 2_000, "new variants get at most 20%")?;
    ensure(
        allocation
            .runs
            .first()
            .is_some_and(|run| serves_original(run) && run.length >= 500),
        "the holdout keeps the original",
    )
}

impl Autopilot {
    pub fn new(seed: u64) -> Result<Self, Fault> {
        let mut machine = StateMachine::new(ENVIRONMENT)?;
        for (id, direction) in [
            ("purchase", Direction::HigherIsBetter),
            ("error", Direction::LowerIsBetter),
        ] {
            let metric = v1::Metric {
                name: name("metrics", id),
                kind: Kind::Proportion.into(),
                direction: direction.into(),
                ..Default::default()
            };

            machine.person(Command::SetMetric(log::SetMetric {
                metric: Some(metric),
                ..Default::default()
            }))?;
        }

        let flag = v1::Flag {
            name: name("flags", ID),
            r#type: v1::ValueType::Number.into(),
            variants: [(ORIGINAL.to_owned(), prost_types::Value::from(0_u32))].into(),
            default_variant: Some(ORIGINAL.to_owned()),
            safe_variant: Some(ORIGINAL.to_owned()),
            ..Default::default()
        };

        machine.person(Command::SetFlag(log::SetFlag {
            flag: Some(flag),
            ..Default::default()
        }))?;

        let campaign = v1::Campaign {
            flag: ID.to_owned(),
            primary_metric: "purchase".to_owned(),
            guardrails: vec![v1::Guardrail {
                metric: "error".to_owned(),
                ..Default::default()
            }],
            no_approval: true,
            ..Default::default()
        };

        machine.person(command(
            &name("campaigns", ID),
            "",
            Change::Create(campaign),
        ))?;

        Ok(Self {
            score: Score::default(),
            machine,
            ideas: Ideas::new(seed),
            truth: BTreeMap::new(),
            enrollments: Enrollments::default(),
            holdout_salt: None,
            outcomes: BTreeMap::new(),
        })
    }

    fn flag(&self) -> v1::Flag {
        self.machine.state.flag(ENVIRONMENT, ID).unwrap_or_default()
    }

    fn variant(&self, name: &str) -> Variant {
        self.truth.get(name).copied().unwrap_or_default()
    }

    /// The time from one look to the next.
    pub fn run(&mut self, hour: u32, visits: &[Visit]) -> Result<(), Fault> {
        let trip_time = self.flag().trip.and_then(|trip| trip.time);
        if trip_time.is_some_and(|time| self.machine.now_ms() - unix_ms(&time) >= 24 * HOUR_MS) {
            self.machine.person(Command::ResumeFlag(log::ResumeFlag {
                name: name("flags", ID),
                ..Default::default()
            }))?;

            self.machine.person(command(
                &name("campaigns", ID),
                "",
                Change::Resume(Empty {}),
            ))?;

            self.score.trips += 1;
        }

        self.step_campaign(hour)?;
        let flag = self.flag();
        check_oversight(&flag)?;
        if let Some(allocation) = &flag.allocation {
            let first = self
                .holdout_salt
                .get_or_insert_with(|| allocation.reserved_salt.clone());
            ensure(!allocation.salt.is_empty(), "every round has a salt")?;
            ensure(
                allocation.reserved_salt == *first && allocation.reserved_buckets == 500,
                "the holdout keeps its users",
            )?;
        }

        self.serve(&flag, hour, visits)?;
        self.machine.tick(HOUR_MS * i64::from(HOURS_PER_LOOK))?;
        if hour.is_multiple_of(7 * 24) {
            self.machine
                .state
                .check()
                .map_err(|violation| Fault(violation.to_string()))?;
        }

        self.step_owner(&flag, hour)
    }

    fn generate(&mut self, parent: &Variant, hour: u32) -> v1::CampaignVariant {
        self.score.ideas += 1;
        let variant = format!("idea-{}", self.score.ideas);
        self.truth
            .insert(variant.clone(), self.ideas.vary(parent, hour));
        v1::CampaignVariant {
            variant,
            value: Some(self.score.ideas.into()),
            ..Default::default()
        }
    }

    fn step_campaign(&mut self, hour: u32) -> Result<(), Fault> {
        while let Some(now) = situation(&self.machine.state, ENVIRONMENT, ID) {
            let change = match campaign::next(&now) {
                Step::Wait(_) => break,
                Step::Pause(reason) => return Err(Fault(format!("the campaign paused: {reason}"))),
                Step::Propose(plan) => {
                    let champion = self.variant(&now.campaign.champion);
                    let generated = (0..plan.vacancies())
                        .map(|_| self.generate(&champion, hour))
                        .collect();
                    Change::Propose(plan.complete(generated).unwrap_or_default())
                }
                Step::StartRound => Change::StartRound(Empty {}),
                Step::EndRound(results) => Change::EndRound(results),
            };

            self.machine
                .system(command(&now.campaign.name, &now.campaign.etag, change))?;
        }

        for owned in self
            .machine
            .state
            .running_experiments()
            .into_iter()
            .filter(|owned| owned.epoch == 0)
        {
            let assignments = vec![log::assign_owners::Assignment {
                experiment: owned.experiment,
                node: 1,
                from_epoch: None,
            }];

            self.machine
                .system(Command::AssignOwners(log::AssignOwners { assignments }))?;
        }

        Ok(())
    }

    fn serve(&mut self, flag: &v1::Flag, hour: u32, visits: &[Visit]) -> Result<(), Fault> {
        let allocation = flag.allocation.clone().unwrap_or_default();
        let truth = |name: &str| {
            (
                self.variant(name).lift(hour),
                self.variant(name).behavior(hour),
            )
        };

        let fallback = truth(if flag.trip.is_some() {
            flag.safe_variant()
        } else {
            flag.default_variant()
        });

        let arms: Vec<_> = allocation.variants.iter().map(|name| truth(name)).collect();
        let buckets = allocation
            .runs
            .iter()
            .map(|run| vec![run.arm; run.length as usize])
            .collect::<Vec<_>>()
            .concat();

        let experiment = allocation.experiment_number;
        let mut exposures = Vec::new();
        let compiled = compile(flag, &v1::Environment::default())
            .map_err(|error| Fault(format!("the flag does not compile: {error}")))?;
        self.enrollments.refresh(&self.machine.state);
        for visit in visits {
            let unit_hash = visit.user;
            let key = format!("{:x}", visit.user);
            let bucket = experiment_bucket(&compiled, &Context::empty().with_targeting_key(&key))
                .unwrap_or(0);
            let arm = self
                .enrollments
                .arm(experiment, unit_hash, bucket)
                .map(u32::from)
                .or(buckets.get(usize::from(bucket)).copied());

            exposures.extend(arm.map(|arm| log::ExposureFact {
                experiment,
                arm,
                unit_hash,
                ..Default::default()
            }));

            let (lift, behavior) = arm
                .and_then(|arm| arms.get(arm as usize))
                .unwrap_or(&fallback);
            self.score.gain += lift;
            self.score.visits += 1;
            let response = visit.respond(behavior);
            for (happened, metric, delay) in [
                (response.revenue.is_some(), PURCHASE, response.delay_hours),
                (response.failed, ERROR, 0),
            ] {
                if happened {
                    let outcome = log::OutcomeFact {
                        metric,
                        unit_hash,
                        value: 1,
                        ..Default::default()
                    };

                    self.outcomes
                        .entry((hour + delay) / HOURS_PER_LOOK)
                        .or_default()
                        .push(outcome);
                }
            }
        }

        for batch in exposures.chunks(BATCH_EVENTS) {
            self.machine.facts(log::Batch {
                exposures: batch.to_vec(),
                ..Default::default()
            })?;
        }

        // Follow-up ends with the round, so nothing would count the events between rounds.
        let outcomes = self
            .outcomes
            .remove(&(hour / HOURS_PER_LOOK))
            .filter(|_| flag.allocation.is_some());

        for batch in outcomes.unwrap_or_default().chunks(BATCH_EVENTS) {
            self.machine.facts(log::Batch {
                outcomes: batch.to_vec(),
                ..Default::default()
            })?;
        }

        Ok(())
    }

    /// Every look has a new owner, as after a failover.
    fn step_owner(&mut self, flag: &v1::Flag, hour: u32) -> Result<(), Fault> {
        let state = &self.machine.state;
        let number = flag
            .allocation
            .as_ref()
            .map_or(0, |allocation| allocation.experiment_number);

        let Some((view, experiment)) = state
            .owner_view(number)
            .zip(state.experiment_by_number(number))
        else {
            return Ok(());
        };

        let mut rng = Chance::from_seed(view.seed);
        let confirming = view
            .inputs
            .optimizer
            .as_ref()
            .and_then(|optimizer| optimizer.confirmation.clone());

        let frozen = Box::new(frozen_view(
            view,
            &experiment,
            flag,
            state.flag_decisions(ENVIRONMENT, ID),
        ));

        for action in Owner::new(Config::default()).step(Event::Frozen(frozen), 0, &mut rng) {
            let Action::Submit { stamp, decision } = action else {
                continue;
            };
            let is_same = |again: v1::Decision| {
                again.weights_after == decision.weights_after && again.variant == decision.variant
            };
            ensure(replay(&decision).is_ok_and(is_same), "decisions replay")?;
            if decision.action() == v1::decision::Action::Promote {
                let winner = self.variant(&decision.variant);
                ensure(
                    confirming
                        .as_ref()
                        .is_some_and(|phase| phase.variant == decision.variant),
                    "a winner is confirmed first",
                )?;

                self.score.shipped += 1;
                self.score.mistakes += u32::from(
                    winner.is_harmful
                        || winner.lift(hour) < self.variant(flag.default_variant()).lift(hour),
                );
            }

            if let Some(refusal) = self.machine.owner(stamp, *decision)? {
                return Err(Fault(format!(
                    "a decision was rejected: {}",
                    refusal.message
                )));
            }
        }

        Ok(())
    }
}
