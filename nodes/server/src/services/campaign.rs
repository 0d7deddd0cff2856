//! The campaign service, and the digest of decisions.

use std::sync::Arc;

use featureops_api::rpc::campaign_service_server::CampaignService;
use featureops_automation::campaigns::actor::generate_with_notes;
use featureops_automation::campaigns::{describe, digest};
use featureops_core::access::grant::{Grant, check, granted};
use featureops_core::request::Reply;
use featureops_core::sent::{Sent, sent};
use featureops_core::{Write, capture, refusal, request, store};
use featureops_proto::ErrorCode;
use featureops_proto::internal::token::adds;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::internal::value::number_of;
use featureops_proto::log::ChangeCampaign;
use featureops_proto::log::change_campaign::{Change, Empty, Review};
use featureops_proto::log::entry::Command;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{
    AutonomyLevel, Campaign, CampaignVariant, ChangeCampaignRequest, CreateCampaignRequest,
    DecisionDigest, Flag, GetCampaignRequest, GetDecisionDigestRequest, ListCampaignsRequest,
    ListCampaignsResponse, Metric, ReviewCampaignRequest, ValueType, metric,
};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::store::parse_record_name;
use featureops_text::format::{key_of, number_text};
use tonic::{Request, Response, Status};

pub struct Campaigns(pub Arc<Host>);

fn parse(name: &str) -> Result<(&str, &str), Status> {
    parse_record_name::<Campaign>(name).map_err(|error| refusal::refused(&error))
}

/// Tells a reviewer which prices users get as soon as the campaign is approved. `None` if it tests no prices, or asks again first.
fn first_prices(
    campaign: &Campaign,
    candidates: &[CampaignVariant],
    has_model: bool,
) -> Option<String> {
    let prices: Vec<String> = candidates
        .iter()
        .filter_map(|candidate| number_of(candidate.value.as_ref()?))
        .map(number_text)
        .collect();
    let asks_again = campaign.autonomy() == AutonomyLevel::A4Bounded
        || (!campaign.no_approval && candidates.iter().any(|candidate| candidate.generated));
    if prices.is_empty() || asks_again {
        return None;
    }

    let alternative = if has_model && campaign.no_approval && !campaign.no_generation {
        ", or others within the bounds that the language model proposes"
    } else {
        ""
    };
    let later = if campaign.no_approval || campaign.no_generation {
        "Nothing else waits for approval"
    } else {
        "Generated prices wait for approval"
    };

    Some(format!(
        "As soon as this applies, some users get the prices {}{alternative}. {later}.",
        prices.join(", ")
    ))
}

/// Cheaper always sells more, so a price campaign that counts only buyers ends at its lowest price.
fn unwatched_revenue(state: &State, environment: &str, campaign: &Campaign) -> Option<String> {
    let flag = state.flag(environment, &campaign.flag)?;
    let brief = campaign.brief.clone().unwrap_or_default();
    let words = format!("{} {} {}", campaign.flag, flag.description, brief.element).to_lowercase();
    let is_price = brief.min_price.or(brief.max_price).is_some()
        || words
            .split(|character: char| !character.is_alphabetic())
            .any(|word| ["price", "prices", "pricing", "fee", "cost"].contains(&word));
    if flag.r#type() != ValueType::Number || !is_price {
        return None;
    }

    let is_amount = |metric: &Metric| {
        matches!(metric.kind(), metric::Kind::Mean | metric::Kind::Ratio)
            && metric.direction() != metric::Direction::LowerIsBetter
    };
    let mut watched = campaign
        .guardrails
        .iter()
        .map(|guardrail| &guardrail.metric)
        .chain([&campaign.primary_metric])
        .filter_map(|key| state.metric(environment, key));
    if watched.any(|metric| is_amount(&metric)) {
        return None;
    }

    let metrics = state.metrics(environment, "", usize::MAX);
    let revenue = metrics
        .iter()
        .filter(|metric| is_amount(metric))
        .map(|metric| key_of(&metric.name))
        .find(|key| key.contains("revenue"));
    Some(format!(
        "Nothing watches revenue, so a lower price can win on {} while it earns less. Make {} the primary metric, or a guardrail.",
        campaign.primary_metric,
        revenue.unwrap_or("a metric of revenue per user")
    ))
}

/// For a campaign without ideas, for whose flag nothing can be generated.
fn nothing_to_test(flag: &Flag) -> String {
    let next_step = if flag.variants.len() > 1 {
        "Choose some of the flag's own variants, or add new ones."
    } else {
        "Add variants of your own."
    };
    format!(
        "The campaign has nothing to test: without a language model, featureops cannot write variants for this flag. {next_step}"
    )
}

/// A person's prices must keep the campaign's limits too. The default range binds only generated prices.
fn check_prices(
    state: &State,
    environment: &str,
    campaign: &Campaign,
    ideas: &[CampaignVariant],
) -> Result<(), Status> {
    let Some(brief) = &campaign.brief else {
        return Ok(());
    };
    let flag = state.flag(environment, &campaign.flag).unwrap_or_default();

    let values = ideas
        .iter()
        .filter_map(|idea| idea.value.as_ref().or(flag.variants.get(&idea.variant)));
    for price in values.filter_map(number_of) {
        let (side, limit) = match (brief.min_price, brief.max_price) {
            (Some(lowest), _) if price < lowest => ("below the campaign's lowest", lowest),
            (_, Some(highest)) if price > highest => ("above the campaign's highest", highest),
            _ => continue,
        };
        let problem = format!("The price {price} is {side} price, {limit}.");
        return Err(refusal::invalid_fields([("ideas".to_owned(), problem)]));
    }
    Ok(())
}

/// The role `operate` may resume a campaign, but must not put new values before users that way.
fn check_may_add_ideas(grant: &Grant, environment: &str) -> Result<(), Status> {
    let has =
        |role| grant.roles().contains(&role) || adds(grant.environment_roles(), role, environment);
    if has(Role::Operate) && !has(Role::Edit) {
        let message = format!(
            "token '{}' needs the role edit to add variants to a campaign",
            grant.id()
        );
        return Err(refusal::permission_denied("ROLE_MISSING", message));
    }
    Ok(())
}

impl Campaigns {
    async fn change(
        &self,
        (from, request): (Sent, ChangeCampaignRequest),
        change: Change,
    ) -> Reply<Campaign> {
        let (environment, id) = parse(&request.name)?;
        let replica = &self.0.replica;
        if let Change::Create(new) = &change {
            replica.read(|state| check_prices(state, environment, new, &new.ideas))?;
        } else {
            let stored = store::get::<Campaign>(replica, &request.name)?.value;
            check(from.grant.as_ref(), environment, &stored.flag)?;
            replica.read(|state| check_prices(state, environment, &stored, &request.ideas))?;
        }

        if let Some(grant) = from.grant.as_ref().filter(|_| !request.ideas.is_empty()) {
            check_may_add_ideas(grant, environment)?;
        }

        let command = Command::ChangeCampaign(ChangeCampaign {
            name: request.name.clone(),
            etag: request.etag.clone(),
            change: Some(change),
            ideas: request.ideas.clone(),
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        Box::pin(
            self.0
                .write(write, |state, _| describe(state, environment, id)),
        )
        .await
        .map(Response::new)
    }
}

#[tonic::async_trait]
impl CampaignService for Campaigns {
    async fn create_campaign(&self, request: Request<CreateCampaignRequest>) -> Reply<Campaign> {
        let (
            from,
            CreateCampaignRequest {
                campaign,
                request_id,
                validate_only,
                require_variants,
            },
        ) = sent(request);

        let campaign = request::required(campaign, "campaign")?;
        let (environment, _) = parse(&campaign.name)?;
        let size = if campaign.variants_per_round == 0 {
            5
        } else {
            campaign.variants_per_round.min(5) as usize
        };

        let mut candidates = campaign.ideas.clone();
        let mut candidate_notes = Vec::new();
        if !campaign.no_generation
            && let Some(flag) = self
                .0
                .replica
                .read(|state| state.flag(environment, &campaign.flag))
        {
            if flag.r#type() == ValueType::Boolean {
                let hint = "is a boolean flag, so no variants can be generated; run an experiment on it instead";
                return Err(refusal::invalid("flag", &campaign.flag, hint));
            }

            // Reports a brief that cannot be used now, rather than in a later round.
            let started = Campaign {
                baseline: flag.default_variant().to_owned(),
                ..campaign.clone()
            };

            let vacancies = size.saturating_sub(candidates.len()).max(1);
            let (generated, notes) =
                generate_with_notes(&self.0, environment, &started, vacancies, true).await?;
            candidates.extend(generated);
            if self.0.llm.has_chat() {
                candidate_notes
                    .push("The language model may propose others for the first round.".to_owned());
            } else if candidates.is_empty() {
                let problem = nothing_to_test(&flag);
                if require_variants {
                    return Err(refusal::coded(ErrorCode::InvalidArgument, problem));
                }
                capture::warn(Some(problem.clone()));
                candidate_notes.push(problem);
                candidate_notes.extend(notes);
            } else if candidates.len() < size {
                candidate_notes = notes;
            }
        }

        let request = ChangeCampaignRequest {
            name: campaign.name.clone(),
            request_id,
            validate_only,
            ..ChangeCampaignRequest::default()
        };

        candidates.truncate(size);
        let unwatched = self
            .0
            .replica
            .read(|state| unwatched_revenue(state, environment, &campaign));
        capture::warn(unwatched.clone());
        candidate_notes.extend(unwatched);
        capture::warn(first_prices(&campaign, &candidates, self.0.llm.has_chat()));
        let created = self
            .change((from, request), Change::Create(campaign))
            .await?;
        Ok(created.map(|created| Campaign {
            candidates,
            candidate_notes,
            ..created
        }))
    }

    async fn get_campaign(&self, request: Request<GetCampaignRequest>) -> Reply<Campaign> {
        let name = &request.get_ref().name;
        let (environment, id) = parse(name)?;
        let campaign = self
            .0
            .replica
            .read(|state| describe(state, environment, id));
        let campaign = campaign.ok_or_else(|| refusal::not_found("name", name))?;
        check(granted(request.extensions()), environment, &campaign.flag)?;
        Ok(Response::new(campaign))
    }

    async fn list_campaigns(
        &self,
        request: Request<ListCampaignsRequest>,
    ) -> Reply<ListCampaignsResponse> {
        let grant = granted(request.extensions()).cloned();
        let request = request.into_inner();
        let work = move |host: &Host| {
            let environment = super::parent(&request.parent)?;
            let keep = |campaign: &Campaign| {
                grant
                    .as_ref()
                    .is_none_or(|grant| grant.covers_flag(&campaign.flag))
            };

            let (stored, next_page_token) = store::list(
                &host.replica,
                environment,
                request.page_size,
                &request.page_token,
                keep,
            )?;

            let campaigns = stored.iter().filter_map(|stored| {
                let (_, id) = parse(&stored.name).ok()?;
                let mut campaign = host
                    .replica
                    .read(|state| describe(state, environment, id))?;
                campaign.rounds = campaign.rounds.pop().into_iter().collect();
                Some(campaign)
            });

            Ok(ListCampaignsResponse {
                campaigns: campaigns.collect(),
                next_page_token,
            })
        };

        super::report(&self.0, work).await
    }

    async fn pause_campaign(&self, request: Request<ChangeCampaignRequest>) -> Reply<Campaign> {
        self.change(sent(request), Change::Pause(String::new()))
            .await
    }

    async fn resume_campaign(&self, request: Request<ChangeCampaignRequest>) -> Reply<Campaign> {
        self.change(sent(request), Change::Resume(Empty {})).await
    }

    async fn stop_campaign(&self, request: Request<ChangeCampaignRequest>) -> Reply<Campaign> {
        self.change(sent(request), Change::Stop(Empty {})).await
    }

    async fn review_campaign(&self, request: Request<ReviewCampaignRequest>) -> Reply<Campaign> {
        let (
            from,
            ReviewCampaignRequest {
                name,
                request_id,
                validate_only,
                etag,
                rejected_variants,
            },
        ) = sent(request);

        let request = ChangeCampaignRequest {
            name,
            request_id,
            validate_only,
            etag,
            ideas: Vec::new(),
        };

        self.change(
            (from, request),
            Change::Review(Review { rejected_variants }),
        )
        .await
    }

    async fn get_decision_digest(
        &self,
        request: Request<GetDecisionDigestRequest>,
    ) -> Reply<DecisionDigest> {
        let GetDecisionDigestRequest {
            parent,
            window_seconds,
        } = request.into_inner();
        let environment = super::parent(&parent)?.to_owned();
        let window_ms = if window_seconds == 0 {
            7 * DAY_MS
        } else {
            i64::from(window_seconds) * 1_000
        };
        super::report(&self.0, move |host| {
            Ok(digest(&host.replica.copy(), &environment, window_ms))
        })
        .await
    }
}
