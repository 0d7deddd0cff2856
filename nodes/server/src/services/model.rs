//! The model service. It only edits a model's record; the learner, on whichever node, acts on that.

use std::sync::Arc;

use featureops_api::rpc::model_service_server::ModelService;
use featureops_automation::learning::models;
use featureops_automation::memory::search_model;
use featureops_core::refusal::Hinted as _;
use featureops_core::request::Reply;
use featureops_core::sent::{Sent, sent};
use featureops_core::{Write, refusal};
use featureops_learning::Kind;
use featureops_proto::ErrorCode;
use featureops_proto::v1::training_run::State as RunState;
use featureops_proto::v1::{
    GetModelRequest, ListModelsRequest, ListModelsResponse, Model, RollbackModelRequest,
    SearchModel, SetSearchModelRequest, TrainModelRequest, TrainingRun,
};
use featureops_serving::host::Host;
use featureops_state::store::{CLUSTER, put_record};
use tonic::{Code, Request, Response, Status};

pub struct Models(pub Arc<Host>);

fn kind_of(name: &str) -> Result<Kind, Status> {
    let kind = Kind::ALL
        .into_iter()
        .find(|kind| name.strip_prefix("models/") == Some(kind.as_str()));
    kind.ok_or_else(|| refusal::not_found("name", name))
}

impl Models {
    fn placed(&self, kind: Kind, model: Model) -> Model {
        Model {
            learner_node: models::learner_node(&self.0.replica, kind).unwrap_or(0),
            ..model
        }
    }

    fn describe(&self, kind: Kind) -> Model {
        self.placed(
            kind,
            self.0.replica.read(|state| models::describe(state, kind)),
        )
    }

    /// Edits the record, and tries again if the learner wrote to it meanwhile.
    async fn update(
        &self,
        name: &str,
        from: &Sent,
        request_id: &str,
        validate_only: bool,
        edit: impl Fn(&mut Model) -> Result<(), Status>,
    ) -> Reply<Model> {
        let kind = kind_of(name)?;
        let mut retries = 0..3;
        loop {
            let (mut record, etag) = self.0.replica.read(|state| models::record(state, kind));
            edit(&mut record)?;
            let command = put_record(CLUSTER, kind.as_str(), &record, &etag);
            let write = Write::new(from, request_id, validate_only, command);
            match self
                .0
                .write(write, |state, _| Some(models::describe(state, kind)))
                .await
            {
                Err(status) if status.code() == Code::Aborted && retries.next().is_some() => {}
                result => return Ok(Response::new(self.placed(kind, result?))),
            }
        }
    }
}

#[tonic::async_trait]
impl ModelService for Models {
    async fn list_models(&self, _: Request<ListModelsRequest>) -> Reply<ListModelsResponse> {
        Ok(Response::new(ListModelsResponse {
            models: Kind::ALL.map(|kind| self.describe(kind)).into(),
            search_model: Some(search_model::describe(&self.0)),
        }))
    }

    async fn set_search_model(
        &self,
        request: Request<SetSearchModelRequest>,
    ) -> Reply<SearchModel> {
        let (from, request) = sent(request);
        let record = SearchModel {
            enabled: request.enabled,
            hub: search_model::checked_hub(&request.hub)?,
            ..SearchModel::default()
        };

        let command = put_record(CLUSTER, search_model::RECORD, &record, "");
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        let stored = self
            .0
            .write(write, |state, _| Some(search_model::wish(state)))
            .await?;

        Ok(Response::new(search_model::with_progress(&self.0, stored)))
    }

    async fn get_model(&self, request: Request<GetModelRequest>) -> Reply<Model> {
        Ok(Response::new(
            self.describe(kind_of(&request.get_ref().name)?),
        ))
    }

    async fn train_model(&self, request: Request<TrainModelRequest>) -> Reply<Model> {
        let (from, request) = sent(request);
        let queue = |record: &mut Model| {
            record.schedule_paused = false;
            record.last_run = Some(TrainingRun {
                state: RunState::Queued.into(),
                ..TrainingRun::default()
            });
            Ok(())
        };
        self.update(
            &request.name,
            &from,
            &request.request_id,
            request.validate_only,
            queue,
        )
        .await
    }

    async fn rollback_model(&self, request: Request<RollbackModelRequest>) -> Reply<Model> {
        let (from, request) = sent(request);
        let roll_back = |record: &mut Model| {
            if record.versions.is_empty() {
                return Err(refusal::coded(
                    ErrorCode::WrongState,
                    "the model has no trained version to roll back",
                ));
            }

            let find = |number| record.versions.iter().find(|kept| kept.version == number);
            let previous =
                find(record.serving_version).map_or(0, |serving| serving.replaced_version);
            let target = request.to_version.unwrap_or(previous);
            if target != 0 && find(target).is_none() {
                return Err(refusal::invalid("to_version", target, "is not kept")
                    .hint("'featureops model show' lists the versions"));
            }

            record.serving_version = target;
            record.schedule_paused = true;
            if let Some(run) = record
                .last_run
                .as_mut()
                .filter(|run| models::is_unfinished(run))
            {
                run.state = RunState::Cancelled.into();
                run.message = "the model was rolled back".to_owned();
            }

            Ok(())
        };

        self.update(
            &request.name,
            &from,
            &request.request_id,
            request.validate_only,
            roll_back,
        )
        .await
    }
}
