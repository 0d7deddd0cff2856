//! One supervised task per campaign, under its flag's actor.
//!
//! An actor reads the campaign, computes a step and proposes it with the etag that it read. It remembers nothing else, so
//! after a crash or a failover its successor takes the same step, and a stale actor's step is rejected.

use std::sync::Arc;
use std::time::Duration;

use featureops_actors::learner::{self, Failure, Fit, Subject};
use featureops_actors::ports::{Compute, Work, Worked};
use featureops_actors::supervisor::{self, FlagKey, Task, TaskSet};
use featureops_core::replication::freshness;
use featureops_core::store;
use featureops_decision::campaign::{self, Plan, Step};
use featureops_proto::internal::names;
use featureops_proto::internal::value::number_of;
use featureops_proto::log::change_campaign::{Change, Empty};
use featureops_proto::v1::{
    self, Campaign, CampaignVariant, GenerateVariationsRequest, VariationBrief,
};
use featureops_state::campaigns::check_variant;
use parking_lot::Mutex;
use tonic::{Code, Status};

use super::{NOTHING_TO_TEST, command, situation};
use crate::Automation;
use crate::results::refresh_for_decision;
use crate::tasks::placement::owns_flag;

const TASK: &str = "campaign";
const PLACEMENT_INTERVAL: Duration = Duration::from_secs(2);
const MAX_LOOK_INTERVAL_MS: u64 = 2_000;
/// Generation may call a paid model, so a search that found nothing is not repeated at every look.
const MAX_SEARCH_INTERVAL_MS: u64 = 3_600_000;
const MAX_EXCLUDED: usize = 1_000;

struct Pool(Arc<Automation>);

impl Compute for Pool {
    fn run(&self, work: Work) -> Worked {
        self.0.compute.run(work)
    }
}

/// The task that keeps one task running for each campaign whose flag this node owns.
pub(crate) fn task(automation: &Arc<Automation>) -> Task {
    let shared = (
        Arc::clone(automation),
        Arc::new(TaskSet::new(automation.owners.supervisor())),
    );

    Task::with(
        "campaign placement",
        &shared,
        |(automation, tasks)| async move {
            loop {
                supervisor::sleep(PLACEMENT_INTERVAL).await;
                let owns = owns_flag(&automation);
                let wanted = automation.replica.read(|state| {
                    let live = state
                        .all_stored::<Campaign>()
                        .filter(|stored| stored.value.state() != v1::campaign::State::Stopped)
                        .filter(|stored| owns(state, &stored.environment, &stored.value.flag));

                    live.map(|stored| ((stored.environment, stored.value.flag), stored.id))
                        .collect()
                });

                tasks.reconcile(wanted, |(flag, id): &(FlagKey, String)| {
                    let environment = flag.0.clone();
                    let id = id.clone();
                    let runner = Runner {
                        automation: Arc::clone(&automation),
                        environment,
                        id,
                        pace: Mutex::default(),
                    };

                    learner::task("campaign", runner, Arc::new(Pool(Arc::clone(&automation))))
                        .of_flag(flag.clone())
                });
            }
        },
    )
}

/// The lowest and the highest price that a campaign generates. `None` if the flag's original value is no number.
///
/// The default range refers to the original price. Around each new champion it would drift without limit.
#[must_use]
pub fn price_bounds(
    campaign: &Campaign,
    original: Option<&prost_types::Value>,
) -> Option<[f64; 2]> {
    let price = number_of(original?)?;
    let brief = campaign.brief.as_ref();

    Some([
        brief
            .and_then(|brief| brief.min_price)
            .unwrap_or(0.8 * price),
        brief
            .and_then(|brief| brief.max_price)
            .unwrap_or(1.2 * price),
    ])
}

/// New variants for a campaign, unlike any that it has tested or blocked.
pub async fn generate(
    automation: &Arc<Automation>,
    environment: &str,
    campaign: &Campaign,
    count: usize,
    no_model: bool,
) -> Result<Vec<CampaignVariant>, Status> {
    Ok(
        generate_with_notes(automation, environment, campaign, count, no_model)
            .await?
            .0,
    )
}

/// Like [`generate`], with what the generator said about the variants.
pub async fn generate_with_notes(
    automation: &Arc<Automation>,
    environment: &str,
    campaign: &Campaign,
    count: usize,
    no_model: bool,
) -> Result<(Vec<CampaignVariant>, Vec<String>), Status> {
    let brief = campaign.brief.clone().unwrap_or_default();
    let flag = automation
        .replica
        .read(|state| state.flag(environment, &campaign.flag))
        .unwrap_or_default();

    let original = flag.variants.get(&campaign.baseline);
    let exclude = excluded(campaign, brief.exclude.iter().chain(original));

    let bounds = price_bounds(campaign, original);
    let brief = VariationBrief {
        element: if brief.element.is_empty() {
            campaign.flag.replace(['-', '_', '.'], " ")
        } else {
            brief.element.clone()
        },
        count: count as u32,
        min_price: bounds.map(|[lowest, _]| lowest).or(brief.min_price),
        max_price: bounds.map(|[_, highest]| highest).or(brief.max_price),
        exclude,
        metric: campaign.primary_metric.clone(),
        seed: brief.seed
            ^ campaign
                .rounds
                .last()
                .map_or(0, |round| u64::from(round.number)),
        ..brief
    };

    let request = GenerateVariationsRequest {
        parent: names::environment(environment),
        brief: Some(brief),
        flag: campaign.flag.clone(),
        no_model,
        ..Default::default()
    };

    let v1::VariationSet {
        variations, notes, ..
    } = Box::pin(crate::memory::variations::generate(automation, request)).await?;
    let variants = variations.into_iter().map(|made| CampaignVariant {
        variant: made.variant,
        value: made.value,
        generated: true,
        rationale: made.rationale,
        based_on: made.based_on,
    });

    Ok((
        variants
            .filter(|variant| check_variant(campaign, &flag, variant).is_ok())
            .collect(),
        notes,
    ))
}

fn excluded<'a>(
    campaign: &'a Campaign,
    given: impl Iterator<Item = &'a prost_types::Value>,
) -> Vec<prost_types::Value> {
    let tested = campaign
        .rounds
        .iter()
        .rev()
        .flat_map(|round| &round.variants);
    let known = campaign
        .blocked
        .iter()
        .chain(&campaign.ideas)
        .chain(tested)
        .filter_map(|variant| variant.value.as_ref());
    given.chain(known).take(MAX_EXCLUDED).cloned().collect()
}

/// In monotonic time.
#[derive(Default)]
struct Pace {
    next_look_ms: u64,
    next_search_ms: u64,
}

struct Runner {
    automation: Arc<Automation>,
    environment: String,
    id: String,
    pace: Mutex<Pace>,
}

impl Runner {
    async fn submit(&self, campaign: &Campaign, change: Change) -> Result<(), Status> {
        Box::pin(store::propose(
            &self.automation.replica,
            TASK,
            command(&campaign.name, &campaign.etag, change),
        ))
        .await?;
        *self.pace.lock() = Pace::default();
        Ok(())
    }

    async fn propose(&self, campaign: &Campaign, mut plan: Plan) -> Result<(), Status> {
        let now_ms = self.automation.clock.monotonic_ms();
        let flag = self
            .automation
            .replica
            .read(|state| state.flag(&self.environment, &campaign.flag))
            .ok_or_else(|| featureops_core::refusal::not_found("flag", &campaign.flag))?;

        plan.retain(|variant| check_variant(campaign, &flag, variant).is_ok());
        if plan.is_empty() && now_ms < self.pace.lock().next_search_ms {
            return Ok(());
        }

        let generated = if campaign.no_generation || plan.vacancies() == 0 {
            Vec::new()
        } else {
            generate(
                &self.automation,
                &self.environment,
                campaign,
                plan.vacancies(),
                false,
            )
            .await?
        };

        let Some(round) = plan.complete(generated) else {
            // After a round, earlier variants become due again by themselves.
            if campaign.rounds.is_empty() {
                let pause = Change::Pause(NOTHING_TO_TEST.to_owned());
                return self.submit(campaign, pause).await;
            }

            let duration_ms = campaign.min_duration_seconds.unsigned_abs() * 1_000;
            self.pace.lock().next_search_ms = now_ms + duration_ms.min(MAX_SEARCH_INTERVAL_MS);
            return Ok(());
        };

        self.submit(campaign, Change::Propose(round)).await
    }
}

impl Subject for Runner {
    type Claim = Campaign;
    /// With whether the round waits only for a fresh result.
    type Output = (Step, bool);

    async fn claim(&self) -> Option<(Campaign, Fit<Self::Output>)> {
        let now_ms = self.automation.clock.monotonic_ms();
        if now_ms < self.pace.lock().next_look_ms || self.automation.accepts_writes().is_err() {
            return None;
        }

        // A follower that has fallen behind must not end or pause a round on old results.
        Box::pin(freshness::publish(&self.automation)).await.ok()?;
        let situation = self
            .automation
            .replica
            .read(|state| situation(state, &self.environment, &self.id))?;

        let campaign = situation.campaign.clone();
        let interval_ms =
            (campaign.min_duration_seconds.unsigned_abs() * 10).min(MAX_LOOK_INTERVAL_MS);
        self.pace.lock().next_look_ms = now_ms + interval_ms;
        let step: Fit<Self::Output> = Box::new(move |_| {
            (
                campaign::next(&situation),
                campaign::awaits_fresh_sums(&situation),
            )
        });

        Some((campaign, step))
    }

    async fn finish(&self, campaign: Campaign, step: Result<Self::Output, Failure>) {
        if let (Ok((_, true)), Some(round)) = (&step, campaign.rounds.last()) {
            return refresh_for_decision(&self.automation, &self.environment, &round.experiment)
                .await;
        }

        let result = match step.map(|(step, _)| step) {
            Ok(Step::Wait(_)) => Ok(()),
            Ok(Step::Pause(reason)) => self.submit(&campaign, Change::Pause(reason)).await,
            Ok(Step::Propose(plan)) => Box::pin(self.propose(&campaign, plan)).await,
            Ok(Step::StartRound) => self.submit(&campaign, Change::StartRound(Empty {})).await,
            Ok(Step::EndRound(results)) => self.submit(&campaign, Change::EndRound(results)).await,
            Err(failure) => Err(Status::internal(failure.to_string())),
        };

        let Err(status) = result else { return };
        tracing::info!(
            campaign = campaign.name,
            error = status.message(),
            "campaign step failed"
        );

        if needs_a_person(&status) {
            // If this fails too, the next look tries both again.
            let _ = self
                .submit(
                    &campaign,
                    Change::Pause(format!("a step failed: {}", status.message())),
                )
                .await;
        }
    }
}

/// Whether a step was rejected for a reason that a retry would not cure.
fn needs_a_person(status: &Status) -> bool {
    let reason = tonic_types::StatusExt::get_details_error_info(status).map(|info| info.reason);
    let is_rejection = reason
        .as_deref()
        .and_then(featureops_proto::ErrorCode::parse)
        .is_some();
    status.code() == Code::InvalidArgument
        || (is_rejection && !matches!(status.code(), Code::Aborted | Code::Unavailable))
}
