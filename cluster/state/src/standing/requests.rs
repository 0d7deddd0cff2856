//! The standing of the change requests that wait for approval.

use featureops_proto::log::{ChangeRecord, Entry, change_record};
use featureops_proto::unix_ms;
use featureops_proto::v1::ChangeRequest;
use featureops_proto::v1::change_request::State as Phase;
use featureops_proto::v1::token::Role;
use prost::Message as _;

use super::{Reason, Standing, Subject};
use crate::State;
use crate::access::changes::part;
use crate::state::key;
use crate::store::Resource as _;

/// The field of a stored change that says whether to decode the rest. Most stored changes have ended.
#[derive(prost::Message)]
struct RecordHead {
    #[prost(message, optional, tag = "1")]
    request: Option<RequestHead>,
}

#[derive(prost::Message)]
struct RequestHead {
    #[prost(int32, tag = "20")]
    state: i32,
}

fn is_pending(stored: &[u8]) -> bool {
    let request = RecordHead::decode(stored)
        .ok()
        .and_then(|head| head.request);
    request.is_some_and(|request| request.state == Phase::Pending as i32)
}

impl State {
    /// The environment's change requests that wait for approval, oldest first.
    #[must_use]
    pub fn request_standings(&self, environment: &str) -> Vec<Standing> {
        let table = self.store.tables.get(ChangeRecord::COLLECTION).into_iter();
        table
            .flat_map(|table| table.oldest_first())
            .filter(|record| record.environment == environment && is_pending(&record.value))
            .filter_map(|record| self.stored::<ChangeRecord>(environment, &record.id))
            .filter_map(|stored| {
                let request = stored.value.request.as_ref()?;
                let reason = self.request_obstacle(environment, &stored.value, request);
                Some(Standing {
                    subject: Subject::Request,
                    name: request.name.clone(),
                    flags: request.flags.clone(),
                    time_ms: request.create_time.as_ref().map_or(0, unix_ms),
                    reasons: vec![reason.unwrap_or(Reason::NeedsApproval)],
                })
            })
            .collect()
    }

    /// Why an approval would be refused, as far as that shows without applying the change.
    fn request_obstacle(
        &self,
        environment: &str,
        record: &ChangeRecord,
        request: &ChangeRequest,
    ) -> Option<Reason> {
        let mut steps = record.steps.iter();
        if !steps.all(|step| self.author_still_may(environment, request, step)) {
            return Some(Reason::AuthorLacksRights);
        }

        let passed_end_ms = record
            .steps
            .iter()
            .filter_map(|step| Some(unix_ms(step.schedule.as_ref()?.time.as_ref()?)))
            .find(|end_ms| *end_ms <= self.log_time_ms());
        if let Some(end_ms) = passed_end_ms {
            return Some(Reason::EndPassed { end_ms });
        }

        self.changed_since_review(environment, record)
            .map(|changed| Reason::Outdated {
                changed: changed.to_owned(),
            })
    }

    /// The id of a flag, segment, experiment or environment that is no longer as the review saw it.
    fn changed_since_review<'a>(
        &self,
        environment: &'a str,
        record: &'a ChangeRecord,
    ) -> Option<&'a str> {
        let by_etag = record
            .flag_etags
            .iter()
            .find(|(flag, etag)| self.flag(environment, flag).unwrap_or_default().etag != **etag)
            .map(|(flag, _)| flag.as_str());
        let by_pin = || {
            let mut pins = record.pins.iter();
            let (name, _) = pins.find(|(name, pin)| self.pin(name) != **pin)?;
            Some(part(name, 3))
        };
        let by_environment = || {
            let mut compiled = record
                .steps
                .iter()
                .filter_map(|step| Entry::decode(step.entry.as_slice()).ok()?.compiled_against);
            compiled
                .any(|against| self.check_compiled(&against).is_err())
                .then_some(environment)
        };

        by_etag.or_else(by_pin).or_else(by_environment)
    }

    fn author_still_may(
        &self,
        environment: &str,
        request: &ChangeRequest,
        step: &change_record::Step,
    ) -> bool {
        let author = request.author.clone().unwrap_or_default();
        let flag = key(environment, &step.flag);
        step.roles().any(|role| {
            self.may(&author, role, &flag)
                || (role == Role::Edit && self.may_request(&author, &flag))
                || (step.rests_on_approval && self.may_ask_own_team(&author, &flag))
        })
    }
}
