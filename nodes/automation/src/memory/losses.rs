//! Finds the past loser that a starting experiment repeats.

use std::sync::Arc;

use featureops_memory::repeats::lost_before;
use featureops_proto::log::entry::Command;
use featureops_proto::v1::{Experiment, MemoryEntry};
use featureops_proto::{Collection, Name};
use featureops_state::State;
use featureops_state::consequences::{Finding, Findings, Kind};

use crate::Automation;

fn finding(past: &[MemoryEntry], experiment: &Experiment) -> Option<Finding> {
    let (entry, effect) = lost_before(past, experiment)?;
    Some(Finding {
        subject: experiment.name.clone(),
        flag: experiment.flag.clone(),
        kind: Kind::RepeatsLoss {
            experiment: entry.id.clone(),
            metric: effect.metric.clone(),
        },
    })
}

/// For the response to a start.
pub async fn of_start(automation: &Arc<Automation>, experiment: &Experiment) -> Findings {
    let name = Name::parse(&experiment.name, Collection::Experiments).ok();
    let Some(name) = name.filter(|_| !experiment.hypothesis.is_empty()) else {
        return Findings::default();
    };

    let memory = super::current(automation, name.environment).await;
    Findings {
        is_unknown: memory.is_err(),
        items: Vec::from_iter(
            memory
                .ok()
                .and_then(|memory| finding(memory.entries(), experiment)),
        ),
        left_out: 0,
    }
}

/// For the review of a change request. `after` is the state that its commands leave.
#[must_use]
pub fn of_commands(after: &State, commands: &[Command]) -> Vec<Finding> {
    let of_command = |command: &Command| {
        let Command::StartExperiment(start) = command else {
            return None;
        };
        let name = Name::parse(&start.name, Collection::Experiments).ok()?;
        let experiment = after
            .experiment(name.environment, name.id)
            .filter(|experiment| !experiment.hypothesis.is_empty())?;
        finding(&super::entries(after, name.environment), &experiment)
    };
    commands.iter().filter_map(of_command).collect()
}
