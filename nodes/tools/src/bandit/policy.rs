//! The names of allocation policies on the command line.

use clap::ValueEnum;
use featureops_proto::v1::bandit_settings::Algorithm;

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Policy {
    /// Each arm's weight follows its probability of being best.
    Thompson,
    /// The starting weights stay.
    Fixed,
    /// The second arm climbs by --step, while no guardrail's metric looks worse than its limit.
    Ramp,
    /// Splits traffic between the leader and its challengers, to find the winner sooner.
    TopTwo,
    /// Serves the highest upper confidence bound.
    Ucb1,
    /// Serves the highest upper confidence bound, with tighter bounds for conversion rates.
    KlUcb,
    /// Serves the best arm so far, except to a random --exploration share.
    EpsilonGreedy,
    /// Picks a variant per user with a linear model of each --attribute.
    Linucb,
    /// Picks a variant per user with readable rules on each --attribute.
    Tree,
    /// Searches for the best value of each --parameter with a Gaussian process.
    Gp,
}

impl Policy {
    /// `None` if it is not a bandit.
    pub const fn algorithm(self) -> Option<Algorithm> {
        Some(match self {
            Self::Fixed | Self::Ramp => return None,
            Self::Thompson => Algorithm::Unspecified,
            Self::TopTwo => Algorithm::TopTwo,
            Self::Ucb1 => Algorithm::Ucb1,
            Self::KlUcb => Algorithm::KlUcb,
            Self::EpsilonGreedy => Algorithm::EpsilonGreedy,
            Self::Linucb => Algorithm::Linucb,
            Self::Tree => Algorithm::Tree,
            Self::Gp => Algorithm::GaussianProcess,
        })
    }
}
