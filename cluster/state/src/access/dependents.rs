//! Finds what works only while a token keeps its rights: schedules, change requests and relays.

use featureops_proto::log::{ChangeRecord, ScheduleRecord};
use featureops_proto::v1::schedule::State as Phase;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::token_dependent::Kind;
use featureops_proto::v1::{Principal, RelayStatus, TokenDependent, change_request};
use featureops_proto::{Collection, Name};

use crate::State;
use crate::flags::schedules::flag_of;
use crate::state::key;

/// Bounds the response.
const MAX_DEPENDENTS: usize = 1_000;

impl State {
    /// Whether neither the author nor the approver of a pending schedule still has the right to make its change.
    pub(crate) fn lacks_rights(&self, record: &ScheduleRecord) -> bool {
        let flag = flag_of(record);
        let may = |who: &Principal, role: Role| {
            !record.replaced_tokens.contains(&who.id) && self.may(who, role, &flag)
        };
        let author = record.author.clone().unwrap_or_default();
        let is_approved = record
            .approver
            .as_ref()
            .is_some_and(|approver| may(approver, Role::Approve));

        !may(&author, Role::Edit) && !is_approved && !self.is_withdrawal(record)
    }

    /// The pending schedules that rest on the rights of the token `id`.
    pub(crate) fn schedules_resting_on<'s>(
        &'s self,
        id: &'s str,
    ) -> impl Iterator<Item = &'s ScheduleRecord> {
        self.schedules.all().filter(move |record| {
            let mut people = record.author.iter().chain(&record.approver);
            record.state() == Phase::Pending
                && people.any(|who| who.id == id)
                && record.replaced_tokens.iter().all(|replaced| replaced != id)
        })
    }

    /// Whether the schedule of this name would fail now, because the token behind it has lost its rights.
    #[must_use]
    pub fn schedule_lacks_rights(&self, name: &str) -> bool {
        Name::parse(name, Collection::Schedules)
            .ok()
            .and_then(|name| self.schedules.get(&key(name.environment, name.id)))
            .is_some_and(|record| record.state() == Phase::Pending && self.lacks_rights(record))
    }

    /// What depends on the token `id`, which may have been revoked. `key_ids` are those of its secrets.
    #[must_use]
    pub fn token_dependents(&self, id: &str, key_ids: &[String]) -> Vec<TokenDependent> {
        let is_revoked = self.has_tokens() && !self.tokens.contains_key(id);
        let dependent = |kind: Kind, name: String| TokenDependent {
            kind: kind.into(),
            name,
            will_fail: is_revoked,
            ..TokenDependent::default()
        };

        let schedules = self.schedules_resting_on(id).map(|record| TokenDependent {
            kind: Kind::Schedule.into(),
            name: Name::format(&record.environment, Collection::Schedules, &record.schedule),
            flag: flag_of(record).1,
            time: record
                .definition
                .as_ref()
                .and_then(|schedule| schedule.time),
            will_fail: self.lacks_rights(record),
        });

        let changes = self
            .all_stored::<ChangeRecord>()
            .map(|stored| self.change_view(stored))
            .filter(|change| change.state() == change_request::State::Pending)
            .filter(|change| change.author.as_ref().is_some_and(|author| author.id == id))
            .map(|change| dependent(Kind::ChangeRequest, change.name));

        let relays = self
            .all_stored::<RelayStatus>()
            .filter(|stored| key_ids.contains(&stored.value.key_id))
            .map(|stored| dependent(Kind::Relay, stored.value.name));

        relays
            .chain(changes)
            .chain(schedules)
            .take(MAX_DEPENDENTS)
            .collect()
    }
}
