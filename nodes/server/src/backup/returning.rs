//! What a restore brings back that someone may have ended since the backup.

use featureops_proto::v1::{Schedule, Token};
use featureops_state::State;
use featureops_state::standing::{Standing, Subject};
use featureops_text::format::key_of;

/// Something that was under way at the time of the backup.
#[derive(Debug, Clone)]
pub struct Resumed {
    pub environment: String,
    pub standing: Standing,
    pub schedule: Option<Schedule>,
    /// It is a schedule whose time has passed.
    pub is_overdue: bool,
    /// A freeze keeps it from going on when the node starts.
    pub is_held: bool,
}

/// An environment whose automation waits for a person.
#[derive(Debug, Clone)]
pub struct Hold {
    pub environment: String,
    /// As in `freeze list`.
    pub freeze_number: usize,
}

#[derive(Debug, Clone, Default)]
pub struct Returning {
    /// By environment, and then by kind and time.
    pub under_way: Vec<Resumed>,
    pub tokens: Vec<Token>,
    pub holds: Vec<Hold>,
}

impl Returning {
    /// Of a restored state whose node starts at `now_ms`.
    #[must_use]
    pub fn of(state: &State, now_ms: i64) -> Self {
        // Log time never goes back.
        let now_ms = now_ms.max(state.log_time_ms());
        let mut all = Self {
            tokens: state.tokens("", usize::MAX),
            ..Self::default()
        };

        for environment in state.environments_after("", usize::MAX) {
            let hold = state.restore_hold_number(&environment);
            all.holds.extend(hold.map(|freeze_number| Hold {
                environment: environment.clone(),
                freeze_number,
            }));

            let mut standings = state.standings(&environment);
            standings.retain(|standing| standing.subject != Subject::Freeze);
            standings.sort_by_key(|standing| (standing.subject, standing.time_ms));

            for standing in standings {
                let is_schedule = standing.subject == Subject::Schedule;
                all.under_way.push(Resumed {
                    environment: environment.clone(),
                    schedule: is_schedule
                        .then(|| state.schedule(&environment, key_of(&standing.name)))
                        .flatten(),
                    is_overdue: is_schedule && standing.time_ms <= now_ms,
                    is_held: state.is_held_at(&standing, now_ms),
                    standing,
                });
            }
        }
        all
    }
}
