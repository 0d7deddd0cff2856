//! What became of a rollout, as its node's state shows it. Times are in seconds since its start.

use featureops_automation::guard::rollout::stalled;
use featureops_proto::unix_ms;
use featureops_proto::v1::{Decision, GuardAction, GuardTurn, Incident, rollout};
use featureops_state::State;

use crate::export::FLAG;
use crate::world::{JOB, Request};

#[derive(Debug, Clone, Copy, Default)]
pub struct Tally {
    pub requests: f64,
    pub failures: f64,
    pub total_ms: f64,
}

/// What a plain rule sees of one minute.
#[derive(Debug, Clone, Copy, Default)]
pub struct Minute {
    pub control: Tally,
    pub variant: Tally,
}

impl Minute {
    pub fn add(&mut self, is_on: bool, request: &Request) {
        let tally = if is_on {
            &mut self.variant
        } else {
            &mut self.control
        };
        tally.requests += 1.0;
        tally.failures += f64::from(request.failed());
        tally.total_ms += request.ms;
    }
}

#[derive(Debug, Default)]
pub struct Outcome {
    pub completed: Option<i64>,
    pub reached_full_share: bool,
    /// How long it had the share before 100%.
    pub last_split_seconds: Option<i64>,
    pub first_incident: Option<Incident>,
    pub by_flag: crate::causes::ByFlag,
    /// As by `impact assess`.
    pub predicted_seconds: Option<u32>,
    /// By a rollback or a step down, or a proposal of either.
    pub lost_traffic: Option<i64>,
    pub stepped_back: Option<i64>,
    pub suspected: Option<i64>,
    pub incident: Option<i64>,
    /// When the inbox first had an item about it.
    pub told: Option<i64>,
    /// Whether it was followed for the day after its completion, and someone was told then.
    pub told_next_day: Option<bool>,
    pub harm_counts: Option<i64>,
    /// A pipeline took a release for done that nobody had approved.
    pub has_false_success: bool,
    pub minutes: Vec<Minute>,
    /// The decisions, and what people were told.
    pub log: Vec<String>,
    last_decision: String,
}

impl Outcome {
    pub fn tally(&mut self, request: &Request) {
        let Some(is_on) = request
            .is_on
            .filter(|_| request.route != JOB && !request.is_lost)
        else {
            return;
        };
        let index = request.second as usize / 60;
        self.minutes
            .resize(self.minutes.len().max(index + 1), Minute::default());
        self.minutes[index].add(is_on, request);
    }

    fn note_decision(&mut self, decision: &Decision, second: i64) {
        self.log
            .push(format!("minute {}: {}", second / 60, decision.reason));
        let guard = decision.guard.as_ref().expect("only the guard decides");
        match guard.turn() {
            GuardTurn::StepBack => self.stepped_back = self.stepped_back.or(Some(second)),
            GuardTurn::Suspect => self.suspected = Some(second),
            _ if guard.action() > GuardAction::Hold && self.completed.is_none() => {
                self.lost_traffic = self.lost_traffic.or(Some(second));
            }
            _ => {}
        }
    }

    pub fn read_decisions(&mut self, state: &State, environment: &str, start_ms: i64) {
        let new = state
            .flag_decisions(environment, FLAG)
            .take_while(|decision| decision.name != self.last_decision);
        for decision in new.collect::<Vec<_>>().into_iter().rev() {
            assert_eq!(
                featureops_guard::actions::replay::replay(decision).as_ref(),
                Ok(decision),
                "a decision replays"
            );

            let elapsed_ms = unix_ms(&decision.time.expect("a decision has a time")) - start_ms;
            let second = (elapsed_ms + 999) / 1_000;
            self.note_decision(decision, second);
            self.last_decision.clone_from(&decision.name);
            if state
                .rollout(environment, FLAG)
                .is_some_and(|rollout| rollout.state() == rollout::State::Completed)
            {
                self.completed.get_or_insert(second);
            }
        }
    }

    pub fn read_inbox(&mut self, state: &State, environment: &str, start_ms: i64) {
        let seconds = |time_ms: i64| (time_ms - start_ms) / 1_000;
        let mut opened = state
            .stored_in::<Incident>(environment, "")
            .map(|incident| seconds(incident.create_ms));
        if let Some(completed) = self.completed {
            self.told_next_day = Some(opened.any(|second| second > completed));
            return;
        }
        self.incident = opened.min();
        self.first_incident = state
            .stored::<Incident>(environment, "1")
            .map(|stored| stored.value);
        let item =
            stalled(state, environment, FLAG).or(self.incident.map(|_| "an incident".to_owned()));
        if let Some(item) = item.filter(|_| self.told.is_none()) {
            let now = seconds(state.log_time_ms());
            self.log
                .push(format!("minute {}: the inbox has: {item}", now / 60));
            self.told = Some(now);
        }
    }
}
