//! Reads a list that the API hands out page by page.
//!
//! A page also ends at a number of bytes, so no page size guarantees a whole list.

use featureops_proto::internal::ListRpc;
use featureops_proto::v1;

/// The largest page that a node hands out.
const PAGE_MAX: i32 = 1_000;

/// A page, or several put together: items, and where the next one begins.
pub trait Listing {
    type Item;

    fn parts(&mut self) -> (&mut Vec<Self::Item>, &mut String);
}

macro_rules! listings {
    ($($page:ident . $items:ident : $item:ty),* $(,)?) => {$(
        impl Listing for v1::$page {
            type Item = $item;

            fn parts(&mut self) -> (&mut Vec<$item>, &mut String) {
                (&mut self.$items, &mut self.next_page_token)
            }
        }
    )*};
}

listings!(
    ListApplicationsResponse.applications: v1::Application,
    ListAuditResponse.records: v1::AuditRecord,
    ListChangesResponse.changes: v1::ChangeRequest,
    ListGuardsResponse.guards: v1::Guard,
    ListRolloutsResponse.rollouts: v1::Rollout,
    ListIncidentsResponse.incidents: v1::Incident,
    ListCampaignsResponse.campaigns: v1::Campaign,
    ListDecisionsResponse.decisions: v1::Decision,
    ListEnvironmentsResponse.environments: v1::Environment,
    ListExperimentSummariesResponse.summaries: v1::ExperimentSummary,
    ListExperimentsResponse.experiments: v1::Experiment,
    ListFlagMatchesResponse.flags: v1::Flag,
    ListFlagStatusesResponse.flags: v1::list_flag_statuses_response::Row,
    ListFlagVersionsResponse.versions: v1::FlagVersionRecord,
    ListFlagsResponse.flags: v1::Flag,
    ListHoldoutsResponse.holdouts: v1::Holdout,
    ListLayersResponse.layers: v1::Layer,
    ListMetricsResponse.metrics: v1::Metric,
    ListSchedulesResponse.schedules: v1::Schedule,
    ListSegmentsResponse.segments: v1::Segment,
    ListTokensResponse.tokens: v1::Token,
);

/// What to say below the last page of change requests, if the cluster may have dropped older ones.
#[must_use]
pub fn dropped_changes_note(list: &v1::ListChangesResponse) -> Option<&'static str> {
    let note = "Older change requests may be missing, because only the newest are kept. The audit log has them.";
    (list.drops_oldest && list.next_page_token.is_empty()).then_some(note)
}

/// The unknown keys that a node lists.
pub const MAX_UNKNOWN_KEYS: usize = 100;

/// What to say below the unknown keys, if the list is full.
#[must_use]
pub fn unknown_keys_note(keys: &[v1::UnknownKey]) -> Option<String> {
    (keys.len() >= MAX_UNKNOWN_KEYS).then(|| {
        format!("These are the {MAX_UNKNOWN_KEYS} most requested keys. Any others are not shown.")
    })
}

/// The whole list. Its other fields are those of the first page.
pub async fn all<R, E, F>(request: R, fetch: impl FnMut(R) -> F) -> Result<R::Response, E>
where
    R: ListRpc<Response: Listing>,
    F: Future<Output = Result<R::Response, E>>,
{
    first(request, usize::MAX, PAGE_MAX, fetch).await
}

/// The first `limit` items, in pages of at most `page_max`. If there are more, the token says where they begin.
pub async fn first<R, E, F>(
    request: R,
    limit: usize,
    page_max: i32,
    mut fetch: impl FnMut(R) -> F,
) -> Result<R::Response, E>
where
    R: ListRpc<Response: Listing>,
    F: Future<Output = Result<R::Response, E>>,
{
    let page_of = move |count: usize, token: String| {
        let left = i32::try_from(limit - count).unwrap_or(page_max);
        let mut page = request.clone();
        page.set_page(left.clamp(1, page_max), token);
        page
    };

    let mut list = fetch(page_of(0, String::new())).await?;
    loop {
        let next = {
            let (items, token) = list.parts();
            if token.is_empty() || items.len() >= limit {
                items.truncate(limit);
                return Ok(list);
            }
            page_of(items.len(), std::mem::take(token))
        };

        let mut page = fetch(next).await?;
        let (items, token) = list.parts();
        let (more, next_token) = page.parts();
        items.append(more);
        *token = std::mem::take(next_token);
    }
}
