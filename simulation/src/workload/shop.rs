//! A shop with two guarded flags and a campaign, in an environment of its own.
//!
//! One guarded flag triples a latency and the other changes nothing. While faults last, a person rolls the harmful flag out
//! again after every rollback, and resumes the campaign whenever it pauses.

use std::time::Duration;

use featureops_api::rpc::administration_service_client::AdministrationServiceClient;
use featureops_api::rpc::campaign_service_client::CampaignServiceClient;
use featureops_api::rpc::evaluation_service_client::EvaluationServiceClient;
use featureops_api::rpc::fact_service_client::FactServiceClient;
use featureops_api::rpc::flag_service_client::FlagServiceClient;
use featureops_api::rpc::guardrail_service_client::GuardrailServiceClient;
use featureops_api::rpc::metric_service_client::MetricServiceClient;
use featureops_api::rpc::telemetry_service_client::TelemetryServiceClient;
use featureops_proto::internal::names;
use featureops_proto::v1;
use featureops_proto::v1::metric::{Direction, Kind};
use tonic::codegen::tokio_stream;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{RunContext, Stage, text};
use crate::faults::late_duplicates::until_answered;
use crate::rng::SeededRng;
use crate::workload::caller::Caller;

pub const ENVIRONMENT: &str = "shop";
pub const HARMFUL_FLAG: &str = "payment";
pub const HARMLESS_FLAG: &str = "theme";
/// The id of the campaign and of its flag.
pub const CAMPAIGN: &str = "offer";
/// The default and safe variant of every flag.
pub const ORIGINAL: &str = "original";
/// The variant that triples a latency.
pub const SLOW: &str = "slow";
/// The campaign's ideas, three to a round, with their conversion rates in percent.
const IDEAS: [(&str, u32); 9] = [
    ("a", 1),
    ("b", 2),
    ("good", 50),
    ("c", 3),
    ("d", 4),
    (SLOW, 6),
    ("e", 7),
    ("f", 8),
    ("best", 95),
];
const PURCHASE: &str = "purchase";
const PAUSE: Duration = Duration::from_millis(400);
/// Batches of traffic after the other clients have stopped, within which the last rollback is due.
const EXTRA_BATCHES: u32 = 30;

/// The true conversion rate of a variant, in percent.
#[must_use]
pub fn conversion(variant: &str) -> u32 {
    IDEAS
        .iter()
        .find(|idea| idea.0 == variant)
        .map_or(5, |idea| idea.1)
}

fn name(collection: &str, id: &str) -> String {
    names::resource(ENVIRONMENT, collection, id)
}

fn latency(flag: &str) -> String {
    format!("{flag}-latency")
}

/// Repeats a call until it is answered. `None` if it was rejected.
macro_rules! call {
    ($shop:expr, $client:ident, $method:ident, $request:expr) => {{
        let request = $request;
        let act = |channel, request| async move { $client::new(channel).$method(request).await };
        let what = stringify!($method);
        Box::pin(until_answered(
            Some(&$shop.simulation),
            &mut $shop.caller,
            what,
            &request,
            act,
        ))
        .await
        .0
        .ok()
    }};
}

async fn evaluate(
    channel: Channel,
    requests: Request<Vec<v1::EvaluateRequest>>,
) -> Result<Response<Vec<String>>, Status> {
    let mut client = EvaluationServiceClient::new(channel);
    let mut answers = client
        .evaluate_stream(tokio_stream::iter(requests.into_inner()))
        .await?
        .into_inner();
    let mut variants = Vec::new();
    while let Some(answer) = answers.message().await? {
        variants.push(answer.variant.unwrap_or_default());
    }
    Ok(Response::new(variants))
}

struct Shop {
    simulation: RunContext,
    caller: Caller,
    rng: SeededRng,
    requests: u64,
    batches: u64,
}

/// Sends traffic until the run closes, then stops the campaign.
pub async fn run(simulation: RunContext) -> turmoil::Result {
    let caller = simulation.caller("shop", "human:shop");
    let rng = SeededRng::new(simulation.plan.seed, "shop");
    let mut shop = Shop {
        simulation,
        caller,
        rng,
        requests: 0,
        batches: 0,
    };

    while shop.set_up().await.is_none() && !shop.simulation.stage.reached(Stage::Closing) {
        tokio::time::sleep(PAUSE).await;
    }
    while !shop.simulation.stage.reached(Stage::Closing) {
        shop.send_traffic().await;
        if shop.rng.percent(25) && !shop.simulation.stage.reached(Stage::Healed) {
            shop.resume().await;
        }
    }

    for _ in 0..EXTRA_BATCHES {
        if shop.simulation.plan.stops() || shop.is_tripped(HARMFUL_FLAG).await {
            break;
        }
        shop.send_traffic().await;
    }

    call!(
        shop,
        CampaignServiceClient,
        stop_campaign,
        shop.campaign_request()
    );

    Ok(())
}

impl Shop {
    fn request_id(&mut self) -> String {
        self.requests += 1;
        format!("shop-{}", self.requests)
    }

    fn campaign_request(&mut self) -> v1::ChangeCampaignRequest {
        v1::ChangeCampaignRequest {
            name: name("campaigns", CAMPAIGN),
            request_id: self.request_id(),
            ..Default::default()
        }
    }

    async fn set_metric(&mut self, id: &str, kind: Kind, direction: Direction) -> Option<()> {
        let metric = v1::Metric {
            name: name("metrics", id),
            kind: kind.into(),
            direction: direction.into(),
            ..Default::default()
        };
        let request = v1::SetMetricRequest {
            metric: Some(metric),
            request_id: self.request_id(),
            ..Default::default()
        };
        call!(self, MetricServiceClient, set_metric, request).map(drop)
    }

    /// Writes a flag that serves `rollout`, if any, to 25% of users.
    async fn set_flag(&mut self, id: &str, rollout: Option<&str>) -> Option<()> {
        let rule = rollout.map(|rollout| {
            let variants =
                [(ORIGINAL, 7_500), (rollout, 2_500)].map(|(variant, weight_basis_points)| {
                    v1::WeightedVariant {
                        variant: variant.to_owned(),
                        weight_basis_points,
                    }
                });

            let split = v1::Split {
                variants: variants.into(),
                ..Default::default()
            };

            v1::Rule {
                id: "all".to_owned(),
                conditions: Vec::new(),
                serve: Some(v1::rule::Serve::Split(split)),
                name: String::new(),
            }
        });

        let flag = v1::Flag {
            name: name("flags", id),
            r#type: v1::ValueType::String.into(),
            variants: rollout
                .into_iter()
                .chain([ORIGINAL])
                .map(|id| (id.to_owned(), text(id)))
                .collect(),
            default_variant: Some(ORIGINAL.to_owned()),
            safe_variant: Some(ORIGINAL.to_owned()),
            rules: rule.into_iter().collect(),
            ..Default::default()
        };

        let request = v1::SetFlagRequest {
            flag: Some(flag),
            request_id: self.request_id(),
            ..Default::default()
        };

        call!(self, FlagServiceClient, set_flag, request).map(drop)
    }

    async fn set_up(&mut self) -> Option<()> {
        let settings = Some(v1::TelemetrySettings {
            period_seconds: 1,
            ..Default::default()
        });

        let request = v1::SetTelemetrySettingsRequest {
            settings,
            request_id: self.request_id(),
            validate_only: false,
        };

        call!(
            self,
            TelemetryServiceClient,
            set_telemetry_settings,
            request
        )?;

        self.set_metric(PURCHASE, Kind::Proportion, Direction::HigherIsBetter)
            .await?;
        for (flag, rollout) in [
            (HARMFUL_FLAG, Some(SLOW)),
            (HARMLESS_FLAG, Some("dark")),
            (CAMPAIGN, None),
        ] {
            self.set_metric(&latency(flag), Kind::Mean, Direction::LowerIsBetter)
                .await?;
            self.set_flag(flag, rollout).await?;
        }

        for flag in [HARMFUL_FLAG, HARMLESS_FLAG] {
            let rule = v1::GuardRule {
                metric: latency(flag),
                statistic: "mean".to_owned(),
                ..Default::default()
            };

            let guard = v1::Guard {
                name: name("guards", flag),
                rules: vec![rule],
                ..Default::default()
            };

            let request = v1::SetGuardRequest {
                guard: Some(guard),
                request_id: self.request_id(),
                ..Default::default()
            };

            call!(self, GuardrailServiceClient, set_guard, request)?;
        }

        let ideas = IDEAS.map(|(id, _)| v1::CampaignVariant {
            variant: id.to_owned(),
            value: Some(text(id)),
            ..Default::default()
        });

        let campaign = v1::Campaign {
            name: name("campaigns", CAMPAIGN),
            flag: CAMPAIGN.to_owned(),
            primary_metric: PURCHASE.to_owned(),
            guardrails: vec![v1::Guardrail {
                metric: latency(CAMPAIGN),
                ..Default::default()
            }],
            ideas: ideas.into(),
            no_generation: true,
            variants_per_round: 3,
            min_duration_seconds: 10,
            ..Default::default()
        };

        let request = v1::CreateCampaignRequest {
            campaign: Some(campaign),
            request_id: self.request_id(),
            ..Default::default()
        };

        call!(self, CampaignServiceClient, create_campaign, request).map(drop)
    }

    /// Evaluates the flags for new users on a random node, and reports what they did.
    async fn send_traffic(&mut self) {
        tokio::time::sleep(PAUSE).await;
        if self.rng.percent(20)
            && let Some(machine) = self.rng.pick(self.simulation.machines.as_slice())
            && machine.life.is_powered()
        {
            self.caller.move_to(&machine.name);
        }

        let mut visits: Vec<(&str, String)> = Vec::new();
        for (flag, users) in [(HARMFUL_FLAG, 40), (HARMLESS_FLAG, 10), (CAMPAIGN, 100)] {
            visits.extend((0..users).map(|_| (flag, format!("{:x}", self.rng.bits()))));
        }
        let requests = visits.iter().map(|(flag, user)| v1::EvaluateRequest {
            environment: ENVIRONMENT.to_owned(),
            flag: (*flag).to_owned(),
            context: Some(prost_types::Struct {
                fields: [("targetingKey".to_owned(), text(user))].into(),
            }),
            ..Default::default()
        });

        let requests: Vec<_> = requests.collect();
        let Some(variants) = self
            .caller
            .call("evaluate_stream", requests, evaluate)
            .await
            .ok()
        else {
            return;
        };

        let mut outcomes = Vec::new();
        for ((flag, unit), variant) in visits.into_iter().zip(variants) {
            if flag == CAMPAIGN && self.rng.percent(conversion(&variant).into()) {
                outcomes.push(v1::Outcome {
                    metric: PURCHASE.to_owned(),
                    unit: unit.clone(),
                    ..Default::default()
                });
            }

            // The noise is below the guardrail's limit of 5%, so chance cannot explain a false alarm.
            let value = self.rng.between(100, 104) * if variant == SLOW { 3 } else { 1 };
            outcomes.push(v1::Outcome {
                metric: latency(flag),
                unit,
                value: Some(value as f64),
                ..Default::default()
            });
        }

        self.batches += 1;
        let batch = v1::ReportOutcomesRequest {
            environment: ENVIRONMENT.to_owned(),
            producer: "shop".to_owned(),
            sequence: self.batches,
            outcomes,
        };

        call!(self, FactServiceClient, report_outcomes, batch);
    }

    async fn is_tripped(&mut self, flag: &str) -> bool {
        let request = v1::GetFlagRequest {
            name: name("flags", flag),
        };
        call!(self, FlagServiceClient, get_flag, request).is_some_and(|flag| flag.trip.is_some())
    }

    async fn resume(&mut self) {
        if self.is_tripped(HARMFUL_FLAG).await {
            self.set_flag(HARMFUL_FLAG, Some(SLOW)).await;
            let request = v1::ResumeFlagRequest {
                name: name("flags", HARMFUL_FLAG),
                reason: "another attempt".to_owned(),
                request_id: self.request_id(),
                validate_only: false,
            };

            call!(self, AdministrationServiceClient, resume_flag, request);
        }

        let request = v1::GetCampaignRequest {
            name: name("campaigns", CAMPAIGN),
        };
        let campaign = call!(self, CampaignServiceClient, get_campaign, request);
        if campaign.is_some_and(|campaign| campaign.state() == v1::campaign::State::Paused) {
            call!(
                self,
                CampaignServiceClient,
                resume_campaign,
                self.campaign_request()
            );
        }
    }
}
