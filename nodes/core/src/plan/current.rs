//! The flag that an edit is planned against.

use featureops_proto::internal::flag::{FIELDS, copy};
use featureops_proto::log::Draws;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Environment, Flag};
use featureops_state::{State, draws};

/// Everything that decides what a write makes of a flag, read at one moment.
#[derive(Clone, Default)]
pub struct Current {
    /// The flag with its output fields, also if it is archived. `None` if there is none.
    pub flag: Option<Flag>,
    pub draws: Draws,
    pub environment: Environment,
    /// The log's time, at which timed ramps are read.
    pub now_ms: i64,
}

impl Current {
    #[must_use]
    pub fn of(state: &State, environment: &str, key: &str) -> Self {
        Self {
            draws: state.draws(environment, key),
            ..Self::without_draws(state, environment, key)
        }
    }

    /// What one write of `wanted` is planned against. Only a split needs the draws, which can be larger than the flag.
    #[must_use]
    pub fn for_write(state: &State, environment: &str, key: &str, wanted: &Flag) -> Self {
        let mut rules = wanted.rules.iter();
        if rules.any(|rule| matches!(rule.serve, Some(Serve::Split(_)))) {
            return Self::of(state, environment, key);
        }
        Self::without_draws(state, environment, key)
    }

    fn without_draws(state: &State, environment: &str, key: &str) -> Self {
        Self {
            flag: state.flag(environment, key),
            draws: Draws::default(),
            environment: state.environment(environment),
            now_ms: state.log_time_ms(),
        }
    }

    /// Goes on to the flag after a write, so that a further write can be planned. `stored` is [`super::Planned::stored`].
    /// The flag is then not archived. Its etag, its version and its other output fields stay.
    pub fn advance(&mut self, stored: &Flag) {
        let Some(flag) = &mut self.flag else {
            self.flag = Some(stored.clone());
            return;
        };

        draws::record(&mut self.draws, flag, stored, self.now_ms);
        for (path, _) in FIELDS {
            copy(flag, stored, path);
        }
        flag.imported = stored.imported;
        flag.archived = false;
    }
}
