//! Where the limits of this crate report what guardrails miss.

use featureops_state::guards::losses::{Affected, Loss, Tally};

use crate::Collector;
use crate::buffer::Buffer;
use crate::session::Dropped;

impl Dropped {
    /// What a guardrail that reads the point has lost. `None` if the point held nothing new, belongs to no environment,
    /// or has others that stand for it.
    pub const fn loss(self) -> Option<Loss> {
        match self {
            Self::Baseline
            | Self::Duplicate
            | Self::Replica
            | Self::UnknownEnvironment
            | Self::SampledOut => None,
            Self::Late | Self::Early => Some(Loss::WrongTime),
            Self::Invalid | Self::Unsupported | Self::Incomplete => Some(Loss::Unusable),
            Self::OverLimit => Some(Loss::Series),
        }
    }
}

impl Buffer {
    /// Reports data that guardrails would have read.
    pub fn lose(&mut self, environment: &str, loss: Loss, affected: Affected<'_>, count: u64) {
        self.losses.add(environment, loss, affected, count);
    }
}

impl Collector {
    /// Reports data that guardrails would have read.
    pub fn lose(&self, environment: &str, loss: Loss, affected: Affected<'_>, count: u64) {
        self.buffer.lock().lose(environment, loss, affected, count);
    }

    #[must_use]
    pub fn take_losses(&self) -> Tally {
        std::mem::take(&mut self.buffer.lock().losses)
    }

    /// Counts a request that was refused as a whole. How many points it held is not known.
    pub fn count_batch(&self, environment: &str, result: &str) {
        self.buffer.lock().count(environment, result, 1);
    }
}
