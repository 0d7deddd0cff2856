//! What the simulated experiments share: delivering their events, and letting an owner decide.

use featureops_decision::chance::Chance;
use featureops_decision::owner::{Action, Event, FrozenView, Owner};
use featureops_proto::{log, v1};
use featureops_state::OwnerView;

use super::{Driver, batch, done};

impl Driver {
    /// Ingests one batch, which must be accepted.
    pub fn deliver(
        &mut self,
        sequence: u64,
        exposures: Vec<log::ExposureFact>,
        outcomes: Vec<log::OutcomeFact>,
    ) {
        let replies = self.ingest(vec![log::Batch {
            exposures,
            outcomes,
            ..batch("app", sequence)
        }]);
        assert_eq!(replies[0].refusal, None);
    }

    /// Lets the owner look at a running experiment, submits its decisions and returns its actions. `prepare` may add
    /// to what it sees, and returns its seed.
    pub fn look(
        &mut self,
        owner: &mut Owner,
        number: u32,
        prepare: impl FnOnce(&mut FrozenView, &OwnerView) -> u64,
    ) -> Vec<Action> {
        let mut view = self.state.owner_view(number).unwrap();
        let mut frozen = FrozenView {
            experiment: self.state.experiment_by_number(number).unwrap().name,
            state: v1::experiment::State::Running,
            inputs: std::mem::take(&mut view.inputs),
            growth: view.reallocate,
            protection: view.trip,
            is_held: view.is_held,
            epoch: view.epoch,
            last_sequence: view.last_sequence,
            ..Default::default()
        };

        let rng = &mut Chance::from_seed(prepare(&mut frozen, &view));
        let actions = owner.step(Event::Frozen(Box::new(frozen)), 0, rng);
        for action in &actions {
            if let Action::Submit { stamp, decision } = action {
                done(self.submit(*stamp, (**decision).clone()));
                owner.step(
                    Event::Replied {
                        sequence: stamp.sequence,
                        accepted: Ok(()),
                    },
                    0,
                    rng,
                );
            }
        }

        actions
    }
}
