//! Writes the audit log's records.

use std::collections::BTreeSet;

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::log::{NoteRefusal, Refusal, entry};
use featureops_proto::v1::{AuditRecord, principal};
use featureops_proto::{ErrorCode, timestamp};
use prost::Message as _;

use super::{Context, Outcome, described, not_permitted};
use crate::State;
use crate::access::teams::LEVEL;
use crate::effect::Effect;

const MAX_DETAIL_CHARS: usize = 1_000;
const MAX_TITLE_CHARS: usize = 300;

/// An entry's title, without its command.
#[derive(prost::Message)]
struct Titled {
    #[prost(string, tag = "6")]
    title: String,
}

pub(super) fn title_of(entry: &[u8]) -> String {
    Titled::decode(entry).unwrap_or_default().title
}

/// What a record says of flags, besides those of its resource.
#[derive(Default)]
pub(super) struct About {
    pub flags: BTreeSet<String>,
    pub title: String,
}

/// What was done, and to which resource.
pub(super) struct Act {
    action: String,
    resource: String,
}

impl Act {
    pub fn new(action: AuditAction, resource: String) -> Self {
        Self {
            action: action.to_string(),
            resource,
        }
    }
}

impl State {
    /// What a command does. The write of a stored record is named after its kind, as in `webhook.set`.
    pub(super) fn act_of(&self, command: &entry::Command) -> Act {
        let (action, resource) = described(command);
        let action = self
            .record_action(command)
            .unwrap_or_else(|| action.to_string());
        Act { action, resource }
    }

    /// Appends to the audit chain.
    pub(crate) fn record(
        &mut self,
        ctx: &Context,
        action: AuditAction,
        resource: String,
        detail: String,
        refused: String,
        effects: &mut Vec<Effect>,
    ) {
        self.record_about(
            ctx,
            Act::new(action, resource),
            About::default(),
            detail,
            refused,
            effects,
        );
    }

    pub(super) fn record_about(
        &mut self,
        ctx: &Context,
        act: Act,
        mut about: About,
        detail: String,
        refused: String,
        effects: &mut Vec<Effect>,
    ) {
        if self.feature_level() < LEVEL {
            about = About::default();
        } else {
            about
                .flags
                .extend(self.flags_of_resource(&act.resource).unwrap_or_default());
        }

        let number = self.audit.append(AuditRecord {
            position: ctx.position,
            time: Some(timestamp(ctx.now_ms)),
            principal: Some(ctx.principal.clone()),
            action: act.action,
            resource: act.resource,
            detail: detail.chars().take(MAX_DETAIL_CHARS).collect(),
            refused,
            // A refused command may name anything.
            flags: about
                .flags
                .into_iter()
                .filter(|flag| featureops_proto::check_id(flag).is_ok())
                .collect(),
            title: about.title.chars().take(MAX_TITLE_CHARS).collect(),
            ..AuditRecord::default()
        });

        effects.push(Effect::AuditAppended { number });
    }

    /// Records a write that a node has refused, in its caller's name.
    pub(super) fn note_refusal(
        &mut self,
        ctx: &Context,
        c: &NoteRefusal,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        if ctx.principal.kind() != principal::Kind::System {
            return not_permitted("principal", ctx.caller(), "only a node notes a refusal");
        }
        let earlier = match c.unrecorded {
            0 => String::new(),
            count => format!("; {count} earlier refusals were not recorded"),
        };

        let caller = Context {
            principal: c.caller.clone().unwrap_or_default(),
            ..ctx.clone()
        };

        let detail = format!("{}: {}{earlier}", c.method, c.message);
        let code = ErrorCode::NotPermitted.as_str();
        let flags = c
            .other_resources
            .iter()
            .filter_map(|name| self.flags_of_resource(name))
            .flatten()
            .collect();

        let about = About {
            flags,
            title: String::new(),
        };

        self.record_about(
            &caller,
            Act::new(AuditAction::RequestRefuse, c.resource.clone()),
            about,
            detail,
            code.to_owned(),
            effects,
        );

        Ok(Outcome::default())
    }
}
