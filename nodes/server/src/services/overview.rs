//! Overviews: the caller, counts, flag search and change notifications.

use std::sync::Arc;
use std::time::Duration;

use featureops_api::rpc::overview_service_server::OverviewService;
use featureops_automation::campaigns::awaits_approval;
use featureops_automation::insights::attention;
use featureops_core::access::grant::granted;
use featureops_core::names::{MAX_CHECKED_NAMES, check_slip};
use featureops_core::page::Page;
use featureops_core::refusal;
use featureops_core::request::{Reply, name};
use featureops_core::streaming::{Streamed, until_drain};
use featureops_decision::draft::{Draft, units_to_plan};
use featureops_proto::internal::units::WEEK_MS;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{self, allocation_history, decision};
use featureops_proto::{Collection, unix_ms};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::consequences::NameKind;
use featureops_text::format::key_of;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response};

use crate::services::{flag_search, inbox};

const WATCH_INTERVAL: Duration = Duration::from_millis(200);
const WEEKLY_DECISIONS_MAX: usize = 10;
const POINTS_MAX: usize = 1_000;

/// The service.
pub struct Overviews(pub Arc<Host>);

#[tonic::async_trait]
impl OverviewService for Overviews {
    type WatchRevisionStream = Streamed<v1::ClusterRevision>;

    async fn get_caller(&self, request: Request<v1::GetCallerRequest>) -> Reply<v1::Caller> {
        use Role::{Admin, Approve, Edit, Evaluate, Operate, Track, View};
        let grant = granted(request.extensions());
        let all = [Evaluate, Track, View, Edit, Approve, Operate, Admin];
        let roles = grant.map_or(all.as_slice(), |grant| grant.roles());
        let environments = self
            .0
            .replica
            .read(|state| inbox::visible(state, grant.map(Arc::as_ref)));

        let me = self.0.principal_of(grant, request.metadata())?;
        let token = grant
            .and_then(|grant| self.0.replica.read(|state| state.token(grant.id())))
            .unwrap_or_default();
        Ok(Response::new(v1::Caller {
            teams: self.0.replica.read(|state| state.teams_of(&me)),
            limited_to_teams: featureops_proto::internal::roles::is_limited(&token)
                && !roles.contains(&Admin),
            limited_to_environments: grant.is_some_and(|grant| grant.environments().is_some()),
            all_teams_roles: token.all_teams_roles,
            id: grant.map(|grant| grant.id().to_owned()).unwrap_or_default(),
            roles: roles.iter().map(|role| i32::from(*role)).collect(),
            environments,
            revision: self.0.replica.read(revision),
            feature_level: self.0.replica.read(State::feature_level),
            environment_roles: grant
                .map(|grant| grant.environment_roles().to_vec())
                .unwrap_or_default(),
        }))
    }

    async fn list_flag_statuses(
        &self,
        request: Request<v1::ListFlagStatusesRequest>,
    ) -> Reply<v1::ListFlagStatusesResponse> {
        let grant = granted(request.extensions()).cloned();
        let page = Page::of(
            request.get_ref().page_size,
            &request.get_ref().page_token,
            &["flag statuses"],
        )?;

        super::report(&self.0, move |host| {
            let state = host.replica.copy();
            let (flags, next_page_token) = page.cut(
                inbox::statuses(&state, grant.as_deref(), &page.after),
                |row| row.flag.clone(),
            );

            Ok(v1::ListFlagStatusesResponse {
                flags,
                next_page_token,
            })
        })
        .await
    }

    async fn get_inbox(&self, request: Request<v1::GetInboxRequest>) -> Reply<v1::Inbox> {
        let grant = granted(request.extensions()).cloned();
        let me = self.0.principal_of(grant.as_ref(), request.metadata())?;
        super::report(&self.0, move |host| {
            let state = host.replica.copy();
            Ok(inbox::inbox(host, &state, grant.as_deref(), &me))
        })
        .await
    }

    async fn get_overview(&self, request: Request<v1::GetOverviewRequest>) -> Reply<v1::Overview> {
        let environment = super::parent(&request.get_ref().parent)?;
        let prefix = granted(request.extensions()).map_or("", |grant| grant.flag_prefix());
        let since_ms = self.0.log_time_ms().saturating_sub(WEEK_MS);
        Ok(Response::new(self.0.replica.read(|state| {
            overview(state, environment, prefix, since_ms)
        })))
    }

    async fn list_flag_matches(
        &self,
        request: Request<v1::ListFlagMatchesRequest>,
    ) -> Reply<v1::ListFlagMatchesResponse> {
        let grant = granted(request.extensions()).cloned();
        let request = request.into_inner();
        for team in request.teams.iter().take(MAX_CHECKED_NAMES) {
            check_slip(&self.0, &request.parent, NameKind::Team, team);
        }
        if request.summaries {
            featureops_core::usage::flush(&self.0).await;
        }
        super::report(&self.0, move |host| {
            flag_search::matches(&host.replica.copy(), grant.as_deref(), &request)
        })
        .await
    }

    async fn get_allocation_history(
        &self,
        request: Request<v1::GetAllocationHistoryRequest>,
    ) -> Reply<v1::AllocationHistory> {
        let request = request.into_inner();
        let name = name(&request.name, Collection::Experiments, "name")?;
        let points = self.0.replica.read(|state| {
            let flag = state.experiment(name.environment, name.id)?.flag;
            let decisions = state.flag_decisions(name.environment, &flag);
            let experiment_decisions =
                decisions.filter(|decision| key_of(&decision.experiment) == name.id);
            Some(
                experiment_decisions
                    .take(POINTS_MAX)
                    .map(point)
                    .collect::<Vec<_>>(),
            )
        });

        let mut points = points.ok_or_else(|| refusal::not_found("name", &request.name))?;
        points.reverse();
        Ok(Response::new(v1::AllocationHistory { points }))
    }

    async fn get_sample_size(
        &self,
        request: Request<v1::GetSampleSizeRequest>,
    ) -> Reply<v1::SampleSizeEstimate> {
        let v1::GetSampleSizeRequest {
            baseline,
            standard_deviation,
            minimum_effect,
            arms,
            new_arm_cap,
            ..
        } = request.into_inner();

        if !(2..=32).contains(&arms) {
            return Err(refusal::invalid(
                "arms",
                arms,
                "must be 2 to 32, including control",
            ));
        }

        let variance = standard_deviation.map_or(baseline * (1.0 - baseline), |deviation| {
            deviation * deviation
        });
        for (field, value, fix) in [
            (
                "baseline",
                variance,
                "give a rate between 0 and 100%, or a mean with its standard deviation",
            ),
            ("minimum_effect", minimum_effect, "must be above 0"),
            ("new_arm_cap", new_arm_cap, "must be above 0"),
        ] {
            if !value.is_finite() || value <= 0.0 {
                return Err(refusal::invalid(field, "", fix));
            }
        }

        let treatments = f64::from(arms - 1);
        let each = (new_arm_cap / treatments).min(1.0 / f64::from(arms));
        let shares: Vec<f64> = (0..arms)
            .map(|arm| {
                if arm == 0 {
                    1.0 - each * treatments
                } else {
                    each
                }
            })
            .collect();

        let history = Some((baseline, variance));
        let draft = Draft {
            shares: &shares,
            lift: minimum_effect,
            alpha: 0.05,
            history,
            ..Draft::default()
        };

        let users = units_to_plan(draft).ok_or_else(|| {
            refusal::invalid(
                "minimum_effect",
                minimum_effect,
                "has no sample size at this baseline; try another",
            )
        })?;

        Ok(Response::new(v1::SampleSizeEstimate { users }))
    }

    async fn watch_revision(
        &self,
        _request: Request<v1::WatchRevisionRequest>,
    ) -> Reply<Self::WatchRevisionStream> {
        let replica = self.0.replica.clone();
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut sent = None;
            while let Ok(slot) = sender.reserve().await {
                let revision = replica.read(revision);
                if sent.replace(revision) != Some(revision) {
                    slot.send(Ok(v1::ClusterRevision { revision }));
                }
                tokio::time::sleep(WATCH_INTERVAL).await;
            }
        });

        Ok(Response::new(until_drain(
            &self.0,
            ReceiverStream::new(receiver),
            None,
        )))
    }
}

pub(super) fn revision(state: &State) -> u64 {
    state.last_audit_number()
}

fn overview(state: &State, environment: &str, prefix: &str, since_ms: i64) -> v1::Overview {
    let mut overview = v1::Overview::default();
    for record in state
        .environment_flags(environment)
        .filter(|record| record.flag.starts_with(prefix))
    {
        overview.flags += u64::from(!record.archived);
        overview.active_experiments += u64::from(record.experiment != 0);
    }

    // An experiment that another system assigned has no flag, so a caller who is limited to some flags cannot see it.
    if prefix.is_empty() {
        overview.active_experiments += state.running_loaded_experiments(environment) as u64;
    }

    let campaigns = state
        .stored_in::<v1::Campaign>(environment, "")
        .map(|stored| stored.value);
    overview.proposals = campaigns
        .filter(|campaign| {
            campaign.flag.starts_with(prefix) && awaits_approval(state, environment, campaign)
        })
        .count() as u64;

    let changes = state
        .stored_in::<featureops_proto::log::ChangeRecord>(environment, "")
        .filter_map(|stored| stored.value.request);
    overview.proposals += changes
        .filter(|change| {
            change.state() == v1::change_request::State::Pending
                && change.flags.iter().all(|flag| flag.starts_with(prefix))
        })
        .count() as u64;

    for found in state
        .environment_decisions(environment)
        .filter(|found| key_of(&found.flag).starts_with(prefix))
    {
        overview.proposals += u64::from(attention::awaits_approval(state, found));
        let was_applied = matches!(
            found.status(),
            decision::Status::Applied | decision::Status::Reverted
        );

        if !was_applied || found.time.as_ref().map_or(0, unix_ms) < since_ms {
            continue;
        }
        let action = match (found.action(), found.status()) {
            // A promotion that was taken back has not shipped anything.
            (decision::Action::Promote, decision::Status::Reverted) => "PROMOTE_REVERTED",
            (action, _) => action.as_str_name(),
        };

        *overview
            .weekly_actions
            .entry(action.to_owned())
            .or_default() += 1;

        let shown = &mut overview.weekly_decisions;
        if shown.len() < WEEKLY_DECISIONS_MAX
            && !shown
                .iter()
                .any(|other| other.flag == found.flag && other.action == found.action)
        {
            shown.push(v1::Decision {
                inputs: None,
                ..found.clone()
            });
        }
    }

    overview
}

fn point(decision: &v1::Decision) -> allocation_history::Point {
    let probability = |number: &v1::Number| {
        Some((
            number.name.strip_prefix("p_best.")?.to_owned(),
            number.value.parse::<f64>().ok()?,
        ))
    };
    allocation_history::Point {
        time: decision.time,
        weights_basis_points: decision.weights_applied.clone(),
        probability_best: decision.statistics.iter().filter_map(probability).collect(),
    }
}
