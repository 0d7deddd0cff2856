//! Hashes a write request, so that the cluster can tell a retry from a different request with the same request id.
//!
//! The log's command cannot be compared for this. The server completes a request before it proposes it: it merges an update
//! mask, draws a seed or compiles a document. A retry may therefore become a different command.
//!
//! The hash covers the request as the client sent it, except for what may differ in a retry: the request id, `validate_only`,
//! etags and the base of a flag (a client that reads again before it retries has new ones), and fields that only the server fills.

use std::sync::Arc;

use featureops_proto::internal::audit;
use featureops_proto::v1::schedule::Action;
use featureops_proto::v1::{self, Flag};
use prost::Message;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request};
use xxhash_rust::xxh3::xxh3_64;

use crate::access::grant::{Grant, granted};
use crate::definition;

/// A request that changes something.
pub trait Meant: Message + Clone {
    /// The name of the request's protobuf message, such as `SetFlagRequest`.
    const KIND: &'static str;

    /// The id that the client chose for the request. Empty if it gave none.
    fn request_id(&self) -> &str;

    /// The request with every field cleared that may differ in a retry.
    #[must_use]
    fn meant(self) -> Self;
}

/// Who sent a write request, and the hash of its content.
#[derive(Debug, Default)]
pub struct Sent {
    /// The request's headers, which name the caller.
    pub metadata: MetadataMap,
    /// The XXH3-64 hash of [`Meant::meant`]. `None` without a request id, because a retry cannot be recognized then.
    pub hash: Option<u64>,
    /// The caller's authenticated identity and rights. If the cluster has tokens, this names the caller.
    pub grant: Option<Arc<Grant>>,
}

impl Sent {
    /// Describes a request from its parts. For a gRPC request, use [`sent`].
    pub fn of(metadata: MetadataMap, extensions: &Extensions, request: &impl Meant) -> Self {
        let hash = (!request.request_id().is_empty()).then(|| hash_of(request.clone()));
        Self {
            metadata,
            hash,
            grant: granted(extensions).cloned(),
        }
    }

    /// The reason that the request's metadata gives, if any.
    pub(crate) fn reason(&self) -> String {
        let given = self.metadata.get_bin(audit::REASON_HEADER);
        let bytes = given.and_then(|value| value.to_bytes().ok());
        bytes.map_or_else(String::new, |bytes| {
            audit::kept_reason(&String::from_utf8_lossy(&bytes))
        })
    }

    /// Adds a message to the hash. A request with user ids is hashed without them, and its handler passes the log's command
    /// here, which has only the hashes of those ids.
    #[must_use]
    pub fn with(self, with_hashed_ids: &impl Message) -> Self {
        Self {
            hash: self.hash.map(|of_rest| of_rest ^ hash(with_hashed_ids)),
            ..self
        }
    }
}

/// Splits a gRPC request into its description and its message.
pub fn sent<T: Meant>(request: Request<T>) -> (Sent, T) {
    let (metadata, extensions, request) = request.into_parts();
    (Sent::of(metadata, &extensions, &request), request)
}

fn hash(message: &impl Message) -> u64 {
    xxh3_64(&message.encode_to_vec())
}

/// Hashes a request's content and its kind, because an approval and a rejection, for example, encode to the same bytes.
fn hash_of<T: Meant>(request: T) -> u64 {
    hash(&request.meant()) ^ xxh3_64(T::KIND.as_bytes())
}

/// Implements [`Meant`] for each listed request. The braces name the request's etag field, if it has one. After a `;` they
/// name the field that holds a resource, and a function that removes what the server fills in that resource.
macro_rules! meant {
    ($($request:ident { $($etag:ident)? $(; $field:ident: $define:expr)? })*) => {$(
        impl Meant for v1::$request {
            const KIND: &'static str = stringify!($request);

            fn request_id(&self) -> &str {
                &self.request_id
            }

            fn meant(mut self) -> Self {
                self.request_id = String::new();
                self.validate_only = false;
                $(self.$etag = String::new();)?
                $(self.$field = self.$field.map($define);)?
                self
            }
        }
    )*};
}

impl Meant for v1::RemoveMemberRequest {
    const KIND: &'static str = "RemoveMemberRequest";

    fn request_id(&self) -> &str {
        &self.request_id
    }

    fn meant(self) -> Self {
        Self {
            request_id: String::new(),
            ..self
        }
    }
}

meant! {
    ApproveDecisionRequest {}
    RejectDecisionRequest {}
    RevertDecisionRequest {}
    RaiseAlarmRequest {}
    TripFlagRequest {}
    ResumeFlagRequest {}
    SetGuardRequest { etag; guard: definition::guard }
    DeleteGuardRequest { etag }
    SetGuardSettingsRequest {}
    SetExperimentGuardRequest {}
    StartRolloutRequest {}
    ChangeRolloutRequest {}
    ResolveIncidentRequest {}
    RecordIncidentEventRequest {}
    SetBudgetsRequest { etag }
    SetHistoryRequest { etag }
    SetOversightRequest { etag; oversight: |one| v1::Oversight { etag: String::new(), ..one } }
    SetFlagAutonomyRequest {}
    ArchiveFlagRequest { etag }
    RevertFlagRequest { etag }
    SetMetricRequest { etag; metric: definition::metric }
    CreateExperimentRequest { ; experiment: definition::experiment }
    UpdateExperimentRequest { etag; experiment: definition::experiment }
    DiscardExperimentRequest { etag }
    StartExperimentRequest { etag }
    PauseExperimentRequest { etag }
    StopExperimentRequest { etag }
    SetAllocationRequest { etag }
    SetLayerShareRequest { etag }
    ChangeAddedMetricsRequest { etag }
    CloseEnrollmentRequest { etag }
    CreateCampaignRequest {}
    ChangeCampaignRequest { etag }
    ReviewCampaignRequest { etag }
    SetTelemetrySettingsRequest {}
    SubmitChangeRequest { etag; change: definition::change }
    ReviewChangeRequest { etag }
    SetChangePolicyRequest {}
    CreateWebhookRequest {}
    DeleteWebhookRequest {}
    PingWebhookRequest {}
    SetLayerRequest { etag; layer: definition::layer }
    DeleteLayerRequest { etag }
    SetHoldoutRequest { etag; holdout: definition::holdout }
    DeleteHoldoutRequest { etag }
    SetSegmentRequest { etag; segment: definition::segment }
    DeleteSegmentRequest { etag }
    SetEnvironmentRequest { etag; environment: definition::environment }
    ImportFlagsRequest {}
    PromoteFlagsRequest {}
    CreateScheduleRequest { ; schedule: schedule_definition }
    CancelScheduleRequest { etag }
    TrainModelRequest {}
    TrainUpliftRequest {}
    ConcludeExperimentRequest {}
    ImportMemoryRequest {}
    DeleteMemoryImportRequest {}
    RollbackModelRequest {}
    SetSearchModelRequest {}
    KeepFlagRequest {}
    UploadCodeScanRequest {}
    DeleteCodeScanRequest {}
    SetContextSampleRequest {}
    CreateTokenRequest { ; token: definition::token }
    UpdateTokenRequest { ; token: definition::token }
    InvitePersonRequest { ; token: definition::token }
    RotateTokenRequest {}
    RevokeTokenRequest {}
    SetTeamRequest { etag }
    DeleteTeamRequest {}
    AssignTeamRequest {}
    DeleteEnvironmentRequest {}
    ConfirmTimeRequest {}
    ResetConnectorRequest {}
    RaiseLevelRequest {}
    RecordBackupRequest { ; backup: definition::backup }
    DrainMemberRequest {}
    SetOwnerWeightRequest {}
}

impl Meant for v1::SetFlagRequest {
    const KIND: &'static str = "SetFlagRequest";

    fn request_id(&self) -> &str {
        &self.request_id
    }

    fn meant(mut self) -> Self {
        self.request_id = String::new();
        self.validate_only = false;
        self.etag = String::new();
        self.base = None;

        // With an update mask, only the named fields count. The client read the others, and they may differ in a retry.
        let named = self
            .update_mask
            .as_ref()
            .map(|mask| mask.paths.as_slice())
            .unwrap_or_default();

        if !named.is_empty()
            && named.iter().all(|path| path != "*")
            && let Some(written) = self.flag.clone()
        {
            let name_only = Flag {
                name: written.name.clone(),
                ..Flag::default()
            };

            // The handler rejects an invalid mask later, so the hash of such a request does not matter.
            self.flag = definition::merge(name_only, written, named).ok();
        }

        self.flag = self.flag.map(definition::flag);
        self
    }
}

impl Meant for v1::UpdateSegmentUnitsRequest {
    const KIND: &'static str = "UpdateSegmentUnitsRequest";

    fn request_id(&self) -> &str {
        &self.request_id
    }

    /// Leaves out the user ids. The hash is stored in the log, where a reader could check guessed ids against it.
    /// [`Sent::with`] adds the ids in the hashed form that the log already has.
    fn meant(mut self) -> Self {
        self.request_id = String::new();
        self.validate_only = false;
        self.add.clear();
        self.remove.clear();
        self
    }
}

impl Meant for v1::EraseUnitRequest {
    const KIND: &'static str = "EraseUnitRequest";

    fn request_id(&self) -> &str {
        &self.request_id
    }

    /// Keeps only the parent, so that a reader of the log cannot check a guessed user id against the hash.
    /// The handler adds eight bits of the id's hash through [`Sent::with`].
    fn meant(self) -> Self {
        Self {
            parent: self.parent,
            ..Self::default()
        }
    }
}

/// A schedule without the fields that the server fills.
fn schedule_definition(mut schedule: v1::Schedule) -> v1::Schedule {
    if let Some(Action::Change(change)) = &mut schedule.action {
        change.flag = change.flag.take().map(definition::flag);
    }
    v1::Schedule {
        name: schedule.name,
        flag: schedule.flag,
        time: schedule.time,
        description: schedule.description,
        action: schedule.action,
        ..v1::Schedule::default()
    }
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::{ImportFlagsRequest, SetFlagRequest, UpdateSegmentUnitsRequest};
    use prost_types::FieldMask;

    use super::*;

    #[test]
    fn requests_with_the_same_fields_are_not_taken_for_one_another() {
        let name = "environments/p/decisions/2".to_owned();
        let request_id = "r".to_owned();
        let approve = v1::ApproveDecisionRequest {
            name: name.clone(),
            request_id: request_id.clone(),
            ..v1::ApproveDecisionRequest::default()
        };
        let reject = v1::RejectDecisionRequest {
            name,
            request_id,
            ..v1::RejectDecisionRequest::default()
        };
        assert_eq!(approve.encode_to_vec(), reject.encode_to_vec());
        assert_ne!(hash_of(approve), hash_of(reject));
    }

    fn hash_of(request: impl Meant) -> u64 {
        sent(Request::new(request)).0.hash.unwrap()
    }

    fn set(flag: Flag) -> SetFlagRequest {
        SetFlagRequest {
            flag: Some(flag),
            request_id: "r".into(),
            ..SetFlagRequest::default()
        }
    }

    #[test]
    fn what_the_server_fills_is_no_content_and_what_a_person_says_is() {
        let flag = Flag {
            name: "environments/p/flags/f".into(),
            owner: "a".into(),
            ..Flag::default()
        };

        let first = hash_of(set(flag.clone()));
        let filled = Flag {
            flag_version: 7,
            etag: "e".into(),
            archived: true,
            ..flag.clone()
        };

        let again = SetFlagRequest {
            etag: "e".into(),
            base: Some(flag.clone()),
            validate_only: true,
            ..set(filled)
        };

        assert_eq!(hash_of(again), first);
        assert_ne!(
            hash_of(set(Flag {
                owner: "b".into(),
                ..flag
            })),
            first
        );

        assert_eq!(sent(Request::new(SetFlagRequest::default())).0.hash, None);
    }

    #[test]
    fn of_a_masked_write_what_the_mask_names_counts() {
        let masked = |owner: &str, description: &str| {
            let flag = Flag {
                name: "environments/p/flags/f".into(),
                owner: owner.into(),
                description: description.into(),
                ..Flag::default()
            };
            hash_of(SetFlagRequest {
                update_mask: Some(FieldMask {
                    paths: vec!["owner".into()],
                }),
                ..set(flag)
            })
        };
        assert_eq!(masked("a", "as read once"), masked("a", "as read later"));
        assert_ne!(masked("a", ""), masked("b", ""));
    }

    #[test]
    fn units_count_as_the_log_has_them_and_a_document_as_it_was_sent() {
        let units = |add: &str| UpdateSegmentUnitsRequest {
            add: vec![add.into()],
            request_id: "r".into(),
            ..UpdateSegmentUnitsRequest::default()
        };

        assert_eq!(
            hash_of(units("ada")),
            hash_of(units("bob")),
            "nothing of a unit by itself"
        );

        let with = |add: &str, hash: u64| {
            let change = featureops_proto::log::UpdateSegmentUnits {
                add: vec![hash],
                ..Default::default()
            };

            sent(Request::new(units(add))).0.with(&change).hash
        };

        assert!(with("ada", 1) == with("ada", 1) && with("ada", 1) != with("bob", 2));
        let import = |document: &str| {
            hash_of(ImportFlagsRequest {
                document: document.into(),
                request_id: "r".into(),
                ..ImportFlagsRequest::default()
            })
        };

        assert_ne!(import("{}"), import("{ }"));
    }
}
