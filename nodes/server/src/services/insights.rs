//! Insights: the analysis of a running experiment, once or again when its numbers change.
//!
//! ```text
//!   watch ── room for an answer? ── State's counts changed? ── current? ── off the event loop: analysis ──> answer
//!     ^                                       └── no ──┐                                                       │
//!     └──────────────── three seconds ─────────────────┴───────────────────────────────────────────────────────┘
//! ```

use std::sync::Arc;
use std::time::Duration;

use featureops_analysis::live::Question;
use featureops_api::rpc::insights_server::Insights;
use featureops_automation::insights::draft::check;
use featureops_automation::insights::{
    Material, Print, hygiene, inside, obstacles, overall, question,
};
use featureops_automation::results::{freshen, refresh_for_analysis};
use featureops_core::limits::WATCHES_MAX;
use featureops_core::refusal;
use featureops_core::replication::freshness;
use featureops_core::request::{Reply, name};
use featureops_core::streaming::{Streamed, until_drain};
use featureops_proto::Collection;
use featureops_proto::v1::{
    AnalyzeExperimentRequest, CheckExperimentRequest, ExperimentAnalysis, ExperimentCheck,
};
use featureops_serving::host::Host;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Shortest time between two answers of one watch.
const WATCH_INTERVAL: Duration = Duration::from_secs(3);
/// What the middleware asks the cluster for, too, before the first answer.
const PATH: &str = "/featureops.v1.Insights/AnalyzeExperiment";

/// The service.
pub struct Analyses {
    host: Arc<Host>,
    watches: Arc<Semaphore>,
}

impl Analyses {
    /// Of a node.
    #[must_use]
    pub fn new(host: Arc<Host>) -> Self {
        Self {
            host,
            watches: Arc::new(Semaphore::new(WATCHES_MAX)),
        }
    }
}

/// One client's question.
struct Asked {
    host: Arc<Host>,
    name: String,
    environment: String,
    id: String,
    question: Question,
    segments: bool,
}

impl Asked {
    /// What State holds now; an experiment that is not there any more ends the stream.
    fn look(&self) -> Result<Material, Status> {
        let found = self
            .host
            .replica
            .read(|state| Material::of(state, &self.environment, &self.id));
        found.ok_or_else(|| refusal::not_found("name", &self.name))
    }

    /// The answer of now, what it was made from, and whether it is the last.
    async fn answer(&self) -> Result<(ExperimentAnalysis, Print, bool), Status> {
        // Boxed: what asks a cluster is too deep a future to lie within a service's.
        let is_reached = Box::pin(freshness::reach(&self.host, PATH)).await;
        let automation = &self.host.automation;
        let environment = &self.environment;
        let stale = !(is_reached
            && Box::pin(refresh_for_analysis(automation, environment, &self.id)).await);
        let material = self.look()?;
        let print = material.print();
        let over = material.is_over();

        // A look over tens of thousands of sampled units is not for the lock that apply waits for.
        let sampled = self.segments.then(|| Arc::clone(&self.host.automation));
        let question = self.question.clone();
        let analysed = self.host.beside(move || {
            let state = sampled.as_ref().map(|automation| automation.replica.copy());
            let mut answer = material.analysis(&question, state.as_ref())?;
            if let Some((automation, state)) = sampled.zip(state) {
                material.add_history_segments(&automation, &state, &question, &mut answer);
            }
            Ok::<_, Status>(answer)
        });

        let mut answer = analysed.await??;
        let gathered = super::experiment::traffic(&self.host, &self.environment, &self.id).await;
        hygiene::annotate_analysis_with(
            &self.host,
            &gathered,
            &self.environment,
            &self.id,
            &mut answer,
        );
        self.add_outcome(&mut answer);
        Ok((ExperimentAnalysis { stale, ..answer }, print, over))
    }

    fn add_outcome(&self, answer: &mut ExperimentAnalysis) {
        let replica = &self.host.replica;
        let experiment = replica.read(|state| state.experiment(&self.environment, &self.id));
        if let Some(experiment) = experiment {
            overall::add_to_analysis(&experiment, answer);
        }
    }

    /// Answers again whenever the counts have changed, until the experiment is over or nobody reads.
    async fn watch(
        self,
        sender: mpsc::Sender<Result<ExperimentAnalysis, Status>>,
        mut shown: Print,
    ) {
        loop {
            tokio::select! {
                () = sender.closed() => return,
                () = tokio::time::sleep(WATCH_INTERVAL) => {}
            }

            // Room first, then the look: what waits for a slow reader is never older than it must be.
            let Ok(room) = sender.reserve().await else {
                return;
            };
            Box::pin(freshen(&self.host.automation, &self.environment, &self.id)).await;
            let now = self
                .host
                .replica
                .read(|state| Print::of(state, &self.environment, &self.id));

            if now == Some(shown) {
                continue;
            }
            match self.answer().await {
                Ok((answer, print, over)) => {
                    room.send(Ok(answer));
                    shown = print;
                    if over {
                        return;
                    }
                }
                Err(status) => return room.send(Err(status)),
            }
        }
    }
}

#[tonic::async_trait]
impl Insights for Analyses {
    type AnalyzeExperimentStream = Streamed<ExperimentAnalysis>;

    async fn analyze_experiment(
        &self,
        request: Request<AnalyzeExperimentRequest>,
    ) -> Reply<Self::AnalyzeExperimentStream> {
        let request = request.into_inner();
        let parsed = name(&request.name, Collection::Experiments, "name")?;
        let asked = Asked {
            host: Arc::clone(&self.host),
            environment: parsed.environment.to_owned(),
            id: parsed.id.to_owned(),
            question: question(&request)?,
            segments: request.segments,
            name: request.name,
        };

        let place = if request.watch {
            let place = Arc::clone(&self.watches).try_acquire_owned();
            Some(place.map_err(|_| {
                let what = format!(
                    "this node is at its limit of {WATCHES_MAX} watched analyses; retry without watch"
                );
                refusal::too_many(what, WATCH_INTERVAL)
            })?)
        } else {
            None
        };

        // The first answer before the stream begins: what is wrong with the question is an answer of its own.
        let (first, shown, over) = asked.answer().await?;
        let (sender, receiver) = mpsc::channel(1);

        // There is room: it was made for one.
        let _ = sender.try_send(Ok(first));
        if let Some(place) = place.filter(|_| !over) {
            tokio::spawn(async move {
                asked.watch(sender, shown).await;
                drop(place);
            });
        }

        Ok(Response::new(until_drain(
            &self.host,
            ReceiverStream::new(receiver),
            None,
        )))
    }

    async fn check_experiment(
        &self,
        request: Request<CheckExperimentRequest>,
    ) -> Reply<ExperimentCheck> {
        let (_, extensions, request) = request.into_parts();
        let parsed = name(&request.name, Collection::Experiments, "name")?;
        let lift = inside("minimum_effect", request.minimum_effect, 0.02, 100.0)?;
        let environment = parsed.environment.to_owned();
        let id = parsed.id.to_owned();
        let host = Arc::clone(&self.host);

        let gathered = super::experiment::traffic(&host, &environment, &id).await;

        // Every experiment of the environment is looked through.
        let found = self.host.beside(move || {
            let sees = |flag: &str| super::sees(&extensions, flag);
            let mut found = check(&host.replica.copy(), &environment, &id, lift, &sees)?;
            found
                .points
                .extend(obstacles::points_with(&host, &gathered, &environment, &id));
            Some(found)
        });

        found
            .await?
            .map(Response::new)
            .ok_or_else(|| refusal::not_found("name", &request.name))
    }
}
