//! The interface between an owner's actor and its decision logic. Tests substitute an implementation that
//! panics.

use featureops_decision::chance::Chance;
use featureops_decision::owner::{Action, Config, Event, Owner};

/// Pure decision logic: takes an event and returns actions.
pub trait Mind: Send + 'static {
    /// One step; see `featureops_decision::owner`.
    fn step(&mut self, event: Event, now_ms: i64, rng: &mut Chance) -> Vec<Action>;
}

impl Mind for Owner {
    fn step(&mut self, event: Event, now_ms: i64, rng: &mut Chance) -> Vec<Action> {
        Owner::step(self, event, now_ms, rng)
    }
}

/// A factory for decision logic.
pub trait Minds: Send + Sync + 'static {
    /// Creates the experiment's decision logic in its initial state.
    fn mind(&self, experiment: u32) -> Box<dyn Mind>;
}

/// The production factory.
#[derive(Debug, Clone, Default)]
pub struct OwnerMinds(pub Config);

impl Minds for OwnerMinds {
    fn mind(&self, _experiment: u32) -> Box<dyn Mind> {
        Box::new(Owner::new(self.0.clone()))
    }
}
