//! Experiments: read, listed, created, started, paused, stopped, allocated by hand, watched.

use std::sync::Arc;
use std::time::Duration;

use featureops_api::rpc::experiment_service_server::ExperimentService;
use featureops_automation::insights::hygiene::add_to_result;
use featureops_automation::insights::{hygiene, obstacles, overall, status};
use featureops_automation::memory::losses;
use featureops_automation::results::freshen;
use featureops_core::definition::experiment as definition;
use featureops_core::gather::{Gathered, Wait, gather};
use featureops_core::page::Page;
use featureops_core::request::{Reply, name, required};
use featureops_core::sent::{Sent, sent};
use featureops_core::streaming::{Streamed, until_drain};
use featureops_core::{Write, refusal};
use featureops_proto::log::{self, entry};
use featureops_proto::v1::{
    ChangeAddedMetricsRequest, CloseEnrollmentRequest, CreateExperimentRequest,
    DiscardExperimentRequest, DiscardExperimentResponse, Experiment, ExperimentStatus,
    GetExperimentRequest, GetExperimentStatusRequest, ListExperimentsRequest,
    ListExperimentsResponse, PauseExperimentRequest, SetAllocationRequest, SetLayerShareRequest,
    StartExperimentRequest, StopExperimentRequest, UpdateExperimentRequest, experiment,
};
use featureops_proto::{Collection, Name, id_of};
use featureops_serving::fronts::in_process;
use featureops_serving::host::Host;
use featureops_state::State;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::services::{get, written};

/// Arms of an experiment.
const ARMS_MAX: usize = 32;
/// Shortest time between two statuses of one watch.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// Metrics that one request adds, or removes.
const CHANGED_METRICS_MAX: usize = 16;

/// The service.
pub struct Experiments(pub Arc<Host>);

impl Experiments {
    /// Checks what the state machine cannot, and fills in a warm start.
    async fn prepared(&self, experiment: Option<Experiment>) -> Result<Experiment, Status> {
        let mut experiment = required(experiment, "experiment")?;
        let environment = name(&experiment.name, Collection::Experiments, "experiment.name")?
            .environment
            .to_owned();
        if experiment::Policy::try_from(experiment.policy).is_err() {
            let hint = "is not a valid policy; send THOMPSON, FIXED or RAMP";
            return Err(refusal::invalid(
                "experiment.policy",
                experiment.policy,
                hint,
            ));
        }

        if experiment.external.is_some() {
            return Ok(experiment);
        }
        featureops_automation::bandits::prepare(&self.0, &environment, &mut experiment).await;
        Ok(experiment)
    }

    /// The fields that a change of the excluded segments reads, if the history can tell those segments' members.
    fn exclusions(&self, experiment: Option<Experiment>) -> Result<Experiment, Status> {
        let given = required(experiment, "experiment")?;
        let key = self.0.unit_key()?;
        self.0
            .replica
            .read(|state| featureops_automation::history::check_can_exclude(state, key, &given))?;

        Ok(Experiment {
            name: given.name,
            flag: given.flag,
            excluded_segments: given.excluded_segments,
            ..Experiment::default()
        })
    }

    async fn write(
        &self,
        from: &Sent,
        request_id: &str,
        validate_only: bool,
        command: entry::Command,
    ) -> Reply<Experiment> {
        let write = Write::new(from, request_id, validate_only, command);
        self.0
            .write(write, written(Collection::Experiments, State::experiment))
            .await
            .map(Response::new)
    }
}

#[tonic::async_trait]
impl ExperimentService for Experiments {
    async fn get_experiment(&self, request: Request<GetExperimentRequest>) -> Reply<Experiment> {
        get(
            &self.0,
            &request.get_ref().name,
            Collection::Experiments,
            State::experiment,
        )
    }

    async fn list_experiments(
        &self,
        request: Request<ListExperimentsRequest>,
    ) -> Reply<ListExperimentsResponse> {
        let (_, extensions, request) = request.into_parts();
        let environment = super::parent(&request.parent)?;
        let page = Page::of(
            request.page_size,
            &request.page_token,
            &["experiments", environment],
        )?;

        let read = |after: &str, limit| {
            self.0
                .replica
                .read(|state| state.experiments(environment, after, limit))
        };

        let (experiments, next_page_token) = page.read_where(
            read,
            |experiment| id_of(&experiment.name, Collection::Experiments).to_owned(),
            |experiment| super::sees(&extensions, &experiment.flag),
        );
        Ok(Response::new(ListExperimentsResponse {
            experiments,
            next_page_token,
        }))
    }

    async fn create_experiment(
        &self,
        request: Request<CreateExperimentRequest>,
    ) -> Reply<Experiment> {
        let (from, request) = sent(request);
        let mut experiment = self.prepared(request.experiment).await?;
        if experiment.seed == 0 {
            // Drawn here, once: the log carries it, so every replica and every replay has the same.
            experiment.seed = self.0.entropy.next_u64().max(1);
        }
        let command = entry::Command::CreateExperiment(log::CreateExperiment {
            experiment: Some(definition(experiment)),
        });
        self.write(&from, &request.request_id, request.validate_only, command)
            .await
    }

    async fn update_experiment(
        &self,
        request: Request<UpdateExperimentRequest>,
    ) -> Reply<Experiment> {
        let (from, request) = sent(request);
        let experiment = if request.only_excluded_segments {
            self.exclusions(request.experiment)?
        } else {
            definition(self.prepared(request.experiment).await?)
        };
        let command = entry::Command::UpdateExperiment(log::UpdateExperiment {
            experiment: Some(experiment),
            only_excluded_segments: request.only_excluded_segments,
            etag: request.etag,
        });
        self.write(&from, &request.request_id, request.validate_only, command)
            .await
    }

    async fn discard_experiment(
        &self,
        request: Request<DiscardExperimentRequest>,
    ) -> Reply<DiscardExperimentResponse> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Experiments, "name")?;
        let command = entry::Command::DiscardExperiment(log::DiscardExperiment {
            name: request.name,
            etag: request.etag,
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |_, _| Some(DiscardExperimentResponse {}))
            .await
            .map(Response::new)
    }

    async fn start_experiment(
        &self,
        request: Request<StartExperimentRequest>,
    ) -> Reply<Experiment> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Experiments, "name")?;
        super::administration::check_level(request.autonomy, "autonomy")?;
        let command = entry::Command::StartExperiment(log::StartExperiment {
            name: request.name,
            autonomy: request.autonomy,
            etag: request.etag,
        });
        let started = self
            .write(&from, &request.request_id, request.validate_only, command)
            .await?;

        let findings = Box::pin(losses::of_start(&self.0, started.get_ref())).await;
        featureops_core::consequences::report(findings, from.grant.as_ref());
        Ok(started)
    }

    async fn pause_experiment(
        &self,
        request: Request<PauseExperimentRequest>,
    ) -> Reply<Experiment> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Experiments, "name")?;
        let command = entry::Command::PauseExperiment(log::PauseExperiment {
            name: request.name,
            etag: request.etag,
        });
        self.write(&from, &request.request_id, request.validate_only, command)
            .await
    }

    async fn stop_experiment(&self, request: Request<StopExperimentRequest>) -> Reply<Experiment> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Experiments, "name")?;
        let command = entry::Command::StopExperiment(log::StopExperiment {
            name: request.name,
            serve: request.serve,
            etag: request.etag,
        });
        self.write(&from, &request.request_id, request.validate_only, command)
            .await
    }

    async fn set_allocation(&self, request: Request<SetAllocationRequest>) -> Reply<Experiment> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Experiments, "name")?;
        let weights = request.weights_basis_points;
        let sum: u64 = weights.iter().map(|weight| u64::from(*weight)).sum();
        if weights.len() > ARMS_MAX || sum != 10_000 {
            return Err(refusal::invalid(
                "weights_basis_points",
                sum,
                format!(
                    "is the sum of {} weights; send one per variant, at most {ARMS_MAX}, that sum to 10,000",
                    weights.len()
                ),
            ));
        }

        let command = entry::Command::SetAllocation(log::SetAllocation {
            name: request.name,
            weights_basis_points: weights,
            new_users_only: request.new_users_only,
            etag: request.etag,
        });

        self.write(&from, &request.request_id, request.validate_only, command)
            .await
    }

    async fn set_layer_share(&self, request: Request<SetLayerShareRequest>) -> Reply<Experiment> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Experiments, "name")?;
        let command = entry::Command::SetLayerShare(log::SetLayerShare {
            name: request.name,
            basis_points: request.basis_points,
            etag: request.etag,
        });
        self.write(&from, &request.request_id, request.validate_only, command)
            .await
    }

    async fn change_added_metrics(
        &self,
        request: Request<ChangeAddedMetricsRequest>,
    ) -> Reply<Experiment> {
        let (from, request) = sent(request);
        let environment = name(&request.name, Collection::Experiments, "name")?.environment;
        for (field, keys) in [("add", &request.add), ("remove", &request.remove)] {
            if keys.len() > CHANGED_METRICS_MAX {
                return Err(refusal::invalid(
                    field,
                    keys.len(),
                    format!("name at most {CHANGED_METRICS_MAX} metrics"),
                ));
            }

            for key in keys {
                name(
                    &Name::format(environment, Collection::Metrics, key),
                    Collection::Metrics,
                    field,
                )?;
            }
        }

        let command = entry::Command::ChangeAddedMetrics(log::ChangeAddedMetrics {
            name: request.name,
            add: request.add,
            remove: request.remove,
            etag: request.etag,
        });

        self.write(&from, &request.request_id, request.validate_only, command)
            .await
    }

    async fn close_enrollment(
        &self,
        request: Request<CloseEnrollmentRequest>,
    ) -> Reply<Experiment> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Experiments, "name")?;
        let command = entry::Command::CloseEnrollment(log::CloseEnrollment {
            name: request.name,
            etag: request.etag,
        });
        self.write(&from, &request.request_id, request.validate_only, command)
            .await
    }

    async fn get_experiment_status(
        &self,
        request: Request<GetExperimentStatusRequest>,
    ) -> Reply<ExperimentStatus> {
        let request = request.into_inner();
        let name = name(&request.name, Collection::Experiments, "name")?;
        Box::pin(freshen(&self.0.automation, name.environment, name.id)).await;
        let gathered = traffic(&self.0, name.environment, name.id).await;
        let status = status::of(&self.0.replica, name.environment, name.id);
        let status = status.map(|status| annotate(&self.0, &gathered, name.environment, status));
        status
            .map(Response::new)
            .ok_or_else(|| refusal::not_found("name", &request.name))
    }

    type WatchExperimentStatusStream = Streamed<ExperimentStatus>;

    async fn watch_experiment_status(
        &self,
        request: Request<GetExperimentStatusRequest>,
    ) -> Reply<Self::WatchExperimentStatusStream> {
        let request = request.into_inner();
        let parsed = name(&request.name, Collection::Experiments, "name")?;
        let environment = parsed.environment.to_owned();
        let id = parsed.id.to_owned();
        let host = Arc::clone(&self.0);
        if host
            .replica
            .read(|state| state.experiment(&environment, &id))
            .is_none()
        {
            return Err(refusal::not_found("name", &request.name));
        }

        // Latest wins: a slow reader misses statuses in between, never the newest.
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut shown = Vec::new();
            Box::pin(freshen(&host.automation, &environment, &id)).await;
            while let Some(status) = status::of(&host.replica, &environment, &id) {
                let gathered = traffic(&host, &environment, &id).await;
                let status = annotate(&host, &gathered, &environment, status);

                // Log time and position move by themselves; only a change of the rest is news. The outcome follows from the rest.
                let mut quiet = ExperimentStatus {
                    log_time: None,
                    position: String::new(),
                    outcome: None,
                    ..status.clone()
                };

                quiet
                    .result
                    .iter_mut()
                    .for_each(|result| result.data_time = None);

                let bytes = quiet.encode_to_vec();
                if bytes != shown {
                    shown = bytes;
                    if sender.send(Ok(status)).await.is_err() {
                        return;
                    }
                }

                tokio::select! {
                    () = sender.closed() => return,
                    () = tokio::time::sleep(WATCH_INTERVAL) => {}
                }
            }
        });

        Ok(Response::new(until_drain(
            &self.0,
            ReceiverStream::new(receiver),
            None,
        )))
    }
}

/// What the nodes know of the users and the clients of an experiment's flag.
pub(super) async fn traffic(host: &Host, environment: &str, id: &str) -> Gathered {
    gather(
        host,
        obstacles::question(host, environment, id),
        Wait::Brief,
    )
    .await
}

/// Adds the findings that come from the nodes' sampled users and sync clients, and then the outcome.
fn annotate(
    host: &Host,
    gathered: &Gathered,
    environment: &str,
    status: ExperimentStatus,
) -> ExperimentStatus {
    let status = hygiene::annotate_status_with(host, gathered, environment, status);
    let mut status = in_process::annotate_with(host, gathered, environment, status);
    add_to_result(&status.hygiene, status.result.as_mut());
    overall::add_to_status(&mut status);
    status
}
