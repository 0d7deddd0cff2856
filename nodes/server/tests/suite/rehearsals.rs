//! Every mutating request can be retried with its id, and has a dry run that changes nothing.

use featureops_api::rpc::administration_service_client::AdministrationServiceClient;
use featureops_api::rpc::decision_service_client::DecisionServiceClient;
use featureops_proto::v1::{
    ApproveDecisionRequest, AutonomyLevel, AutonomyLevels, Budgets, GetBudgetsRequest,
    GetFlagRequest, GetOversightRequest, ListAuditRequest, ListDecisionsRequest, Oversight,
    RaiseAlarmRequest, RejectDecisionRequest, ResumeFlagRequest, RevertDecisionRequest,
    SetBudgetsRequest, SetFlagAutonomyRequest, SetOversightRequest, TripFlagRequest, decision,
};
use prost_types::{FileDescriptorSet, MethodDescriptorProto};
use tonic_types::StatusExt as _;

use crate::fixture::{Fixture, checkout};

/// Name prefixes of the exempt methods. Event batches have their own sequence numbers and no dry run.
const READS: &[&str] = &[
    "Analyze", "Ask", "Assess", "Check", "Get", "List", "Tail", "Export", "Explain", "Evaluate",
    "Replay", "Verify", "Report", "Stream", "Test", "Watch", "Search", "Find", "Design",
    "Generate", "Query", "Hash", "Flush", "Prepare", "Resolve", "Plan",
];
/// A replacing load is identified by its own id. Its beginning changes nothing, and so serves as the dry run.
const REPLACING: &[&str] = &["BeginReplacement", "CommitReplacement"];
/// Only the console calls these. A session's secret cannot be shown twice, and signing out again changes nothing.
const SESSIONS: &[&str] = &["SignIn", "SignOut"];

#[test]
fn every_mutating_request_has_an_id_and_a_dry_run() {
    let set: FileDescriptorSet = prost::Message::decode(featureops_proto::DESCRIPTORS).unwrap();
    let files: Vec<_> = set
        .file
        .iter()
        .filter(|file| file.package() == "featureops.v1")
        .collect();

    let messages: std::collections::BTreeMap<_, _> = files
        .iter()
        .flat_map(|file| &file.message_type)
        .map(|message| (message.name(), message))
        .collect();

    // Raft owns the membership, not the state machine. A change is made once, and a retry is rejected based
    // on the current members.
    let services = files
        .iter()
        .flat_map(|file| &file.service)
        .filter(|service| service.name() != "ClusterService");

    let methods = services
        .flat_map(|service| &service.method)
        .filter(|method| !REPLACING.contains(&method.name()))
        .filter(|method| !SESSIONS.contains(&method.name()));
    let reads =
        |method: &&MethodDescriptorProto| READS.iter().any(|verb| method.name().starts_with(verb));
    let mut seen = 0;
    for method in methods.filter(|method| !reads(method)) {
        let input = method.input_type().trim_start_matches(".featureops.v1.");
        let has = |name: &str| {
            messages[input]
                .field
                .iter()
                .any(|field| field.name() == name)
        };

        assert!(has("request_id"), "{input} has no request_id");
        assert!(has("validate_only"), "{input} has no validate_only");
        seen += 1;
    }

    assert!(seen >= 20, "only {seen} methods change something");
}

/// The node's user-visible state.
async fn shown(fixture: &Fixture) -> String {
    let flag = fixture
        .flags()
        .get_flag(GetFlagRequest {
            name: checkout().name,
        })
        .await
        .unwrap()
        .into_inner();

    let mut administration = fixture.administration();
    let name = "environments/test/oversight".to_owned();
    let oversight = administration
        .get_oversight(GetOversightRequest { name })
        .await
        .unwrap()
        .into_inner();

    let audit = administration
        .list_audit(ListAuditRequest::default())
        .await
        .unwrap()
        .into_inner();

    let parent = "environments/test".to_owned();
    let list = ListDecisionsRequest {
        parent,
        ..ListDecisionsRequest::default()
    };

    let decisions = DecisionServiceClient::new(fixture.channel.clone())
        .list_decisions(list)
        .await
        .unwrap()
        .into_inner();

    // The clock goes on by itself, and the owner may look again.
    let audit: Vec<_> = audit
        .records
        .iter()
        .filter(|record| record.action.starts_with("flag."))
        .collect();

    format!(
        "{:?} {:?} {oversight:?} {} {}",
        flag.trip,
        flag.autonomy,
        audit.len(),
        decisions.decisions.len()
    )
}

macro_rules! rehearse {
    ($fixture:ident, $client:ident, $method:ident, $request:expr) => {{
        let before = shown(&$fixture).await;
        let mut request = $request;
        request.validate_only = true;
        request.request_id = concat!("rehearsal-of-", stringify!($method)).to_owned();
        let would = $client.$method(request.clone()).await.unwrap().into_inner();
        assert_eq!(
            shown(&$fixture).await,
            before,
            concat!(stringify!($method), " changed something")
        );
        would
    }};
}

#[tokio::test]
async fn a_dry_run_reports_the_result_and_changes_nothing() {
    let fixture = Fixture::start().await;
    fixture.run_experiment().await;
    let name = checkout().name;
    let reason = "a drill".to_owned();
    let mut administration: AdministrationServiceClient<_> = fixture.administration();

    let trip = TripFlagRequest {
        name: name.clone(),
        reason: reason.clone(),
        ..TripFlagRequest::default()
    };

    assert!(
        rehearse!(fixture, administration, trip_flag, trip.clone())
            .trip
            .is_some()
    );

    let levels = AutonomyLevels {
        growth: AutonomyLevel::A4Bounded.into(),
        protection: AutonomyLevel::A2Recommend.into(),
    };

    let autonomy = SetFlagAutonomyRequest {
        name: name.clone(),
        autonomy: Some(levels),
        ..SetFlagAutonomyRequest::default()
    };

    assert_eq!(
        rehearse!(fixture, administration, set_flag_autonomy, autonomy.clone()).autonomy,
        Some(levels)
    );

    let oversight = Oversight {
        name: "environments/test/oversight".into(),
        new_arm_budget_basis_points: Some(100),
        ..Oversight::default()
    };

    let set = SetOversightRequest {
        oversight: Some(oversight),
        ..SetOversightRequest::default()
    };

    assert_eq!(
        rehearse!(fixture, administration, set_oversight, set).new_arm_budget_basis_points,
        Some(100)
    );

    let budgets = Budgets {
        experiment_units: 2_000_000,
        ..Budgets::default()
    };

    let set = SetBudgetsRequest {
        budgets: Some(budgets),
        ..SetBudgetsRequest::default()
    };

    assert_eq!(
        rehearse!(fixture, administration, set_budgets, set.clone()).set,
        Some(budgets)
    );

    let read = administration
        .get_budgets(GetBudgetsRequest {})
        .await
        .unwrap()
        .into_inner();

    assert_eq!(
        (read.set, read.budgets.unwrap().experiment_units),
        (None, 16 << 20)
    );

    administration.set_budgets(set).await.unwrap();
    let read = administration
        .get_budgets(GetBudgetsRequest {})
        .await
        .unwrap()
        .into_inner();

    assert_eq!(
        read.budgets.unwrap(),
        Budgets {
            experiment_units: 2_000_000,
            ..read.budgets.unwrap()
        }
    );

    // A dry run with a used id reports whether the write would count as a retry.
    let budgets = |experiment_units, request_id: &str, validate_only| SetBudgetsRequest {
        budgets: Some(Budgets {
            experiment_units,
            ..Budgets::default()
        }),
        request_id: request_id.to_owned(),
        validate_only,
        ..SetBudgetsRequest::default()
    };

    administration
        .set_budgets(budgets(3_000_000, "used", false))
        .await
        .unwrap();

    for validate_only in [true, false] {
        let refused = administration
            .set_budgets(budgets(4_000_000, "used", validate_only))
            .await
            .unwrap_err();

        let reason = refused.get_details_error_info().unwrap().reason;
        assert_eq!(
            reason, "CONTENT_MISMATCH",
            "validate_only {validate_only}: {refused:?}"
        );

        administration
            .set_budgets(budgets(3_000_000, "used", validate_only))
            .await
            .unwrap();
    }

    administration
        .set_budgets(budgets(4_000_000, "free", true))
        .await
        .unwrap();

    administration
        .set_budgets(budgets(2_000_000, "back", false))
        .await
        .unwrap();

    let alarm = RaiseAlarmRequest {
        name: name.clone(),
        source: "monitor".into(),
        reason: reason.clone(),
        ..RaiseAlarmRequest::default()
    };

    assert!(rehearse!(fixture, administration, raise_alarm, alarm.clone()).tripped);

    // A decision that waits for a person: an alarm on a flag that may not be tripped by itself.
    administration.set_flag_autonomy(autonomy).await.unwrap();

    // Not by the person who approves it.
    let mut by_monitor = tonic::Request::new(alarm);
    by_monitor
        .metadata_mut()
        .insert("featureops-principal", "agent:monitor".parse().unwrap());
    let waiting = administration
        .raise_alarm(by_monitor)
        .await
        .unwrap()
        .into_inner();

    assert!(!waiting.tripped);
    let mut decisions = DecisionServiceClient::new(fixture.channel.clone());
    let decision = waiting.decision;
    let approve = ApproveDecisionRequest {
        name: decision.clone(),
        ..ApproveDecisionRequest::default()
    };

    let approved = rehearse!(fixture, decisions, approve_decision, approve.clone());
    assert_eq!(approved.status(), decision::Status::Applied);
    let reject = RejectDecisionRequest {
        name: decision.clone(),
        ..RejectDecisionRequest::default()
    };

    let rejected = rehearse!(fixture, decisions, reject_decision, reject);
    assert_eq!(rejected.status(), decision::Status::Rejected);
    decisions.approve_decision(approve).await.unwrap();
    let revert = RevertDecisionRequest {
        name: decision,
        ..RevertDecisionRequest::default()
    };

    let reverted = rehearse!(fixture, decisions, revert_decision, revert);
    assert_eq!(reverted.status(), decision::Status::Reverted);
    let resume = ResumeFlagRequest {
        name,
        reason,
        ..ResumeFlagRequest::default()
    };

    assert!(
        rehearse!(fixture, administration, resume_flag, resume)
            .trip
            .is_none()
    );
}
