//! The segment service: definitions, list changes and membership queries.
//!
//! Unit keys go no further than this file. Only their keyed hashes are passed on and logged.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_api::rpc::segment_service_server::SegmentService;
use featureops_core::access::grant::{check, granted};
use featureops_core::definition::segment as definition;
use featureops_core::page::Page;
use featureops_core::publish::view::View;
use featureops_core::request::{Reply, name, required, unit_id};
use featureops_core::sent::sent;
use featureops_core::{Write, refusal};
use featureops_evaluation::limits::MAX_CONTEXT_BYTES;
use featureops_evaluation::{UnitKey, check_segment, explain_segment};
use featureops_proto::log::{self, Done, entry};
use featureops_proto::v1::{
    DeleteSegmentRequest, DeleteSegmentResponse, GetSegmentRequest, ListSegmentsRequest,
    ListSegmentsResponse, Segment, SetSegmentRequest, TestSegmentRequest, TestSegmentResponse,
    UpdateSegmentUnitsRequest, UpdateSegmentUnitsResponse,
};
use featureops_proto::{Collection, environment_of, id_of};
use featureops_serving::host::Host;
use featureops_state::{MAX_SEGMENT_UNITS_CHANGED, State};
use featureops_values::UnitId;
use prost::Message as _;
use prost_types::Struct;
use tonic::{Request, Response, Status};

use crate::changes::merges::{OnConflict, merge_segment};
use crate::services::sight::Sight;
use crate::services::{get, written};

/// The service.
pub struct Segments(pub Arc<Host>);

#[tonic::async_trait]
impl SegmentService for Segments {
    async fn get_segment(&self, request: Request<GetSegmentRequest>) -> Reply<Segment> {
        let sight = Sight::of(request.extensions());
        let found = get(
            &self.0,
            &request.get_ref().name,
            Collection::Segments,
            State::segment_with_users,
        )?;
        Ok(found.map(|segment| sight.segment(segment)))
    }

    async fn list_segments(
        &self,
        request: Request<ListSegmentsRequest>,
    ) -> Reply<ListSegmentsResponse> {
        let (_, extensions, request) = request.into_parts();
        let sight = Sight::of(&extensions);
        let environment = super::parent(&request.parent)?;
        let paging = Page::of(
            request.page_size,
            &request.page_token,
            &["segments", environment],
        )?;

        let read = |after: &str, limit| {
            self.0.replica.read(|state| {
                let listed = state.segments(environment, after, limit);
                let with_users = |segment: &Segment| {
                    let id = id_of(&segment.name, Collection::Segments);
                    Some(sight.segment(state.segment_with_users(environment, id)?))
                };
                listed.iter().filter_map(with_users).collect::<Vec<_>>()
            })
        };

        let (segments, next_page_token) = paging.read(read, |segment| {
            id_of(&segment.name, Collection::Segments).to_owned()
        });
        let mut page = ListSegmentsResponse {
            segments,
            next_page_token,
            differing: Vec::new(),
        };
        if request.compare_with.is_empty() {
            return Ok(Response::new(page));
        }

        let here = environment.to_owned();
        let other = environment_of(&request.compare_with)
            .map_err(refusal::bad_name("compare_with"))?
            .to_owned();
        check(granted(&extensions), &other, "")?;

        // Lists can be long.
        super::report(&self.0, move |host| {
            let state = host.replica.copy();
            for segment in &page.segments {
                let id = id_of(&segment.name, Collection::Segments);
                if !state.is_same_segment(id, [&here, &other]) {
                    page.differing.push(id.to_owned());
                }
            }
            Ok(page)
        })
        .await
    }

    async fn set_segment(&self, request: Request<SetSegmentRequest>) -> Reply<Segment> {
        let (from, mut request) = sent(request);
        self.0
            .replica
            .read(|state| merge_segment(state, &mut request, OnConflict::Refuse))?;

        let segment = required(request.segment, "segment")?;
        name(&segment.name, Collection::Segments, "segment.name")?;
        check_segment(&segment).map_err(refusal::uncompiled("segment"))?;
        let segment = Some(definition(segment));
        let command = entry::Command::SetSegment(log::SetSegment {
            segment,
            etag: request.etag,
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(
                write,
                written(Collection::Segments, State::segment_with_users),
            )
            .await
            .map(Response::new)
    }

    async fn delete_segment(
        &self,
        request: Request<DeleteSegmentRequest>,
    ) -> Reply<DeleteSegmentResponse> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Segments, "name")?;
        let command = entry::Command::DeleteSegment(log::DeleteSegment {
            name: request.name,
            etag: request.etag,
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |_, _| Some(DeleteSegmentResponse {}))
            .await
            .map(Response::new)
    }

    async fn update_segment_units(
        &self,
        request: Request<UpdateSegmentUnitsRequest>,
    ) -> Reply<UpdateSegmentUnitsResponse> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Segments, "name")?;
        let key = self.0.unit_key()?;
        let mut change = hashed(key, &request)?;
        let from = from.with(&change);
        let client_key = key.client_key();
        let added = request.add.iter().flat_map(|user| UnitId::of_text(user));
        change.client_hashes = added.map(|id| client_key.hash(id)).collect();

        let command = entry::Command::UpdateSegmentUnits(change);
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        let answer = |_: &State, done: &Done| {
            let told = done.segment_units?;
            let added = told.added;
            let removed = told.removed;
            let unit_count = told.unit_count;
            Some(UpdateSegmentUnitsResponse {
                added,
                removed,
                unit_count,
            })
        };

        self.0.write(write, answer).await.map(Response::new)
    }

    async fn test_segment(
        &self,
        request: Request<TestSegmentRequest>,
    ) -> Reply<TestSegmentResponse> {
        let request = request.into_inner();
        let name = name(&request.name, Collection::Segments, "name")?;
        let attributes = request.context.unwrap_or_default();
        bounded(&attributes)?;
        self.0.compiled().await;
        let published = self.0.publisher.load();
        let view = View::new(&self.0, &published, name.environment);
        let context = view.context(&attributes);
        let found = explain_segment(&published.snapshot, name.environment, name.id, &context);
        let (contained, steps) = found.ok_or_else(|| refusal::not_found("name", &request.name))?;
        let contained = contained.ok_or_else(refusal::no_unit_key)?;
        Ok(Response::new(TestSegmentResponse { contained, steps }))
    }
}

/// What clauses read of a context is bounded by its size.
fn bounded(context: &Struct) -> Result<(), Status> {
    let bytes = context.encoded_len();
    if bytes <= MAX_CONTEXT_BYTES {
        return Ok(());
    }
    let hint = format!(
        "bytes encoded, over the limit of {MAX_CONTEXT_BYTES}: send only the attributes that clauses use"
    );
    Err(refusal::invalid("context", bytes, hint))
}

/// The change with its units hashed. Errors do not echo them, because unit keys are personal data.
fn hashed(
    key: &UnitKey,
    request: &UpdateSegmentUnitsRequest,
) -> Result<log::UpdateSegmentUnits, Status> {
    let count = request.add.len() + request.remove.len();
    if count == 0 {
        return Err(refusal::invalid(
            "add",
            "",
            "is empty, and so is remove; give at least one user",
        ));
    }

    if count > MAX_SEGMENT_UNITS_CHANGED {
        let hint = format!(
            "users, at most {MAX_SEGMENT_UNITS_CHANGED} at once: send the rest in another request"
        );
        return Err(refusal::invalid("add", count, hint));
    }

    let hashes = |field: &str, units: &[String]| {
        let one = |(at, unit): (usize, &String)| {
            unit_id(format_args!("{field}[{at}]"), unit).map(|id| key.hash(id))
        };

        units
            .iter()
            .enumerate()
            .map(one)
            .collect::<Result<Vec<u64>, Status>>()
    };

    let add = hashes("add", &request.add)?;
    let remove = hashes("remove", &request.remove)?;
    let added: BTreeSet<u64> = add.iter().copied().collect();
    if let Some(at) = remove.iter().position(|hash| added.contains(hash)) {
        let field = format!("remove[{at}]");
        return Err(refusal::invalid(
            &field,
            "",
            "cannot be both added and removed",
        ));
    }

    Ok(log::UpdateSegmentUnits {
        name: request.name.clone(),
        unit_key_id: key.id(),
        add,
        remove,
        client_hashes: Vec::new(),
    })
}
