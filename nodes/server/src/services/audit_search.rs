//! Lists the audit log's records that match a request's filters, which apply before the page is cut.

use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_core::access::grant::Grant;
use featureops_core::names::{check_environment_filter, check_flag_filter};
use featureops_core::page::Page;
use featureops_core::refusal;
use featureops_core::request::Reply;
use featureops_proto::internal::audit::{AuditAction, has_action_and_environment, names_action};
use featureops_proto::internal::person::stored_id;
use featureops_proto::unix_ms;
use featureops_proto::v1::{AuditRecord, ListAuditRequest, ListAuditResponse};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::store::CLUSTER;
use featureops_text::nearest::nearest;
use tonic::Status;

const MAX_ACTIONS: usize = 64;
/// The records that are read at once.
const BATCH: usize = 256;

pub(super) async fn list(
    host: &Arc<Host>,
    grant: Option<&Arc<Grant>>,
    request: ListAuditRequest,
) -> Reply<ListAuditResponse> {
    check_actions(&request.actions)?;
    let environment = request.environment.clone();
    if !environment.is_empty() {
        featureops_proto::check_id(&environment).map_err(refusal::bad_name("environment"))?;
    }
    check_flag_filter(host, grant, CLUSTER, &request.flag);

    let page = Page::of(request.page_size, &request.page_token, &["audit"])?;
    let before = page.before()?;
    let search = move |host: &Host| Ok(matching(&host.replica.copy(), &request, before, page));
    let found = super::report(host, search).await?;

    // A deleted environment still has its records.
    let is_deleted = host.replica.read(|state| state.is_deleted(&environment));
    if !environment.is_empty() && !is_deleted {
        check_environment_filter(host, grant, &environment);
    }
    Ok(found)
}

/// An unknown action would match nothing, which reads as if nobody had done it.
fn check_actions(filters: &[String]) -> Result<(), Status> {
    if filters.len() > MAX_ACTIONS {
        let hint = format!("name at most {MAX_ACTIONS}");
        return Err(refusal::invalid("actions", filters.len(), hint));
    }

    let of_commands = AuditAction::ALL.iter().map(ToString::to_string);
    let known: BTreeSet<String> = of_commands.chain(State::record_actions()).collect();
    let is_unknown = |filter: &&String| !known.iter().any(|action| names_action(filter, action));
    match filters.iter().find(is_unknown) {
        Some(unknown) => Err(refusal::invalid("actions", unknown, hint(unknown, &known))),
        None => Ok(()),
    }
}

fn group_of(action: &str) -> &str {
    action.split('.').next().unwrap_or_default()
}

fn hint(unknown: &str, known: &BTreeSet<String>) -> String {
    let actions = || known.iter().map(String::as_str);
    let ending = format!(".{unknown}");
    let near = nearest(unknown, actions().chain(actions().map(group_of)));
    if let Some(meant) = near.or(actions().find(|action| action.ends_with(&ending))) {
        return format!("is no action of the audit log; did you mean '{meant}'?");
    }

    let group = group_of(unknown);
    let in_group: Vec<&str> = actions()
        .filter(|action| group_of(action) == group)
        .collect();
    if in_group.is_empty() {
        return "is no action of the audit log; name one such as flag.set, or a group such as flag, experiment, \
                rollout, token or cluster"
            .to_owned();
    }
    format!(
        "is no action of the audit log; its group has {}",
        in_group.join(", ")
    )
}

fn matching(
    state: &State,
    request: &ListAuditRequest,
    before: u64,
    page: Page,
) -> ListAuditResponse {
    let text = request.resource.to_lowercase();
    let has_text = |record: &AuditRecord| {
        let mut names = record.flags.iter().chain([&record.resource]);
        names.any(|name| name.to_lowercase().contains(&text))
    };

    // A stored record may have the key only in its resource.
    let of_flag = format!("/flags/{}", request.flag);
    let has_flag = |record: &AuditRecord| {
        request.flag.is_empty()
            || record.flags.contains(&request.flag)
            || record.resource.ends_with(&of_flag)
    };

    let person = stored_id(&request.principal).to_lowercase();
    let has_person = |record: &AuditRecord| {
        let id = record
            .principal
            .as_ref()
            .map_or("", |principal| &principal.id);
        id.to_lowercase().contains(&person)
    };

    let start_ms = request.start_time.as_ref().map(unix_ms);
    let end_ms = request.end_time.as_ref().map(unix_ms);
    let time_ms = |record: &AuditRecord| record.time.as_ref().map(unix_ms);
    let next = |batch: &Vec<AuditRecord>| Some(state.audit(batch.last()?.number, BATCH));
    let matching = std::iter::successors(Some(state.audit(before, BATCH)), next)
        .flatten()
        .take_while(|record| time_ms(record) >= start_ms)
        .filter(|record| end_ms.is_none() || time_ms(record) < end_ms)
        .filter(|record| !(request.refused && record.refused.is_empty()))
        .filter(|record| has_action_and_environment(record, request))
        .filter(|record| has_text(record) && has_flag(record) && has_person(record));

    let (records, next_page_token) = page.cut(matching, |record| record.number.to_string());
    ListAuditResponse {
        records,
        next_page_token,
    }
}
