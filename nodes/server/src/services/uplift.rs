//! The uplift service. It only queues a run; the learner, on whichever node, trains.

use std::sync::Arc;

use featureops_api::rpc::uplift_service_server::UpliftService;
use featureops_automation::learning::advice;
use featureops_automation::learning::uplift::Plan;
use featureops_automation::results::freshen;
use featureops_core::refusal::Hinted as _;
use featureops_core::request::{Reply, name};
use featureops_core::sent::sent;
use featureops_core::{Write, refusal};
use featureops_proto::v1::training_run::State as RunState;
use featureops_proto::v1::{GetUpliftRequest, TrainUpliftRequest, TrainingRun, Uplift};
use featureops_proto::{Collection, ErrorCode};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::store::put_record;
use tonic::{Request, Response};

pub struct Uplifts(pub Arc<Host>);

#[tonic::async_trait]
impl UpliftService for Uplifts {
    async fn train_uplift(&self, request: Request<TrainUpliftRequest>) -> Reply<Uplift> {
        let (from, request) = sent(request);
        let name = name(&request.name, Collection::Experiments, "name")?;
        let options = request.options.unwrap_or_default();
        let plan = self
            .0
            .replica
            .read(|state| Plan::new(state, name.environment, name.id, &options))?;

        // The model learns from the users whom the result counts.
        if !request.validate_only {
            Box::pin(freshen(&self.0.automation, name.environment, name.id)).await;
        }

        let read = |state: &State| advice::kept_report(state, name.environment, name.id);
        let record = Uplift {
            name: request.name.clone(),
            options: Some(options),
            run: Some(TrainingRun {
                state: RunState::Queued.into(),
                ..TrainingRun::default()
            }),
            report: self.0.replica.read(read),
            flag: plan.experiment.flag,
            ..Uplift::default()
        };

        let command = put_record(name.environment, name.id, &record, "");
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |state, _| {
                advice::stored(state, name.environment, name.id)
            })
            .await
            .map(Response::new)
    }

    async fn get_uplift(&self, request: Request<GetUpliftRequest>) -> Reply<Uplift> {
        let name = name(&request.get_ref().name, Collection::Experiments, "name")?;
        let stored = self
            .0
            .replica
            .read(|state| advice::stored(state, name.environment, name.id));
        stored.map(Response::new).ok_or_else(|| {
            let message = format!("no uplift model was trained for '{}'", name.id);
            refusal::coded(ErrorCode::NotFound, message)
                .hint(format!("run 'featureops experiment uplift {}'", name.id))
        })
    }
}
