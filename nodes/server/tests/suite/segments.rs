//! Segments, from a client's call to evaluations, streams and exports: through one node, over the wire.

use featureops_api::flagd::sync::v1::FetchAllFlagsRequest;
use featureops_api::flagd::sync::v1::flag_sync_service_client::FlagSyncServiceClient;
use featureops_api::rpc::environment_service_client::EnvironmentServiceClient;
use featureops_api::rpc::segment_service_client::SegmentServiceClient;
use featureops_proto::v1::condition::Operator;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    Condition, DeleteSegmentRequest, EvaluationError, ExplainRequest, ExportFlagsRequest, Flag,
    GetSegmentRequest, ListSegmentsRequest, Reason, Rule, Segment, SegmentClause,
    SetSegmentRequest, TestSegmentRequest, UpdateSegmentUnitsRequest,
};
use tonic::Code;
use tonic::transport::Channel;
use tonic_types::StatusExt as _;

use crate::fixture::{Fixture, checkout, condition, context, evaluate, set};

fn name(id: &str) -> String {
    format!("environments/test/segments/{id}")
}

fn define(id: &str, conditions: Vec<Condition>) -> SetSegmentRequest {
    let clauses = if conditions.is_empty() {
        vec![]
    } else {
        vec![SegmentClause { conditions }]
    };
    let segment = Some(Segment {
        name: name(id),
        clauses,
        ..Segment::default()
    });
    SetSegmentRequest {
        segment,
        ..SetSegmentRequest::default()
    }
}

fn units(id: &str, add: &[&str], remove: &[&str]) -> UpdateSegmentUnitsRequest {
    let texts = |units: &[&str]| units.iter().map(|unit| (*unit).to_owned()).collect();
    UpdateSegmentUnitsRequest {
        name: name(id),
        add: texts(add),
        remove: texts(remove),
        ..Default::default()
    }
}

/// The fixture's flag, "on" for a segment.
fn asking(segment: &str) -> Flag {
    let rule = Rule {
        id: "r".into(),
        conditions: vec![condition("", Operator::InSegment, segment)],
        serve: Some(Serve::Variant("on".into())),
        name: String::new(),
    };
    Flag {
        rules: vec![rule],
        ..checkout()
    }
}

fn segments(fixture: &Fixture) -> SegmentServiceClient<Channel> {
    SegmentServiceClient::new(fixture.channel.clone())
}

async fn served(fixture: &Fixture, unit: &str) -> (String, Reason) {
    let answer = fixture
        .evaluation()
        .evaluate(evaluate("checkout", unit))
        .await
        .unwrap()
        .into_inner();
    (answer.variant.clone().unwrap_or_default(), answer.reason())
}

#[tokio::test]
async fn a_segment_is_served_from_its_write_on_and_after_a_restart() {
    let fixture = Fixture::start().await;
    let mut client = segments(&fixture);

    // A missing segment cannot be referenced.
    let refused = fixture
        .flags()
        .set_flag(set(asking("beta")))
        .await
        .unwrap_err();

    assert_eq!(refused.code(), Code::InvalidArgument);
    assert!(
        refused
            .message()
            .contains("flag.rules[0].conditions[0].values[0]"),
        "{}",
        refused.message()
    );

    client
        .set_segment(define(
            "staff",
            vec![condition("country", Operator::Equals, "DE")],
        ))
        .await
        .unwrap();

    let beta = define("beta", vec![condition("", Operator::InSegment, "staff")]);
    let rehearsed = client
        .set_segment(SetSegmentRequest {
            validate_only: true,
            ..beta.clone()
        })
        .await
        .unwrap();

    assert_eq!(rehearsed.into_inner().segment_version, 1);
    assert_eq!(
        client
            .get_segment(GetSegmentRequest { name: name("beta") })
            .await
            .unwrap_err()
            .code(),
        Code::NotFound
    );

    let written = client.set_segment(beta.clone()).await.unwrap().into_inner();
    assert_eq!((written.segment_version, written.unit_count), (1, 0));
    fixture.flags().set_flag(set(asking("beta"))).await.unwrap();
    assert_eq!(
        served(&fixture, "ada").await,
        ("off".into(), Reason::Default)
    );

    let told = client
        .update_segment_units(units("beta", &["ada", "bob", "ada"], &[]))
        .await
        .unwrap()
        .into_inner();

    assert_eq!((told.added, told.removed, told.unit_count), (2, 0, 2));
    assert_eq!(
        served(&fixture, "ada").await,
        ("on".into(), Reason::TargetingMatch)
    );

    assert_eq!(served(&fixture, "eve").await.0, "off");

    // One request id, one change, whatever came in between.
    let named = UpdateSegmentUnitsRequest {
        request_id: "r-1".into(),
        ..units("beta", &["eve"], &["bob"])
    };

    for _ in 0..2 {
        let told = client
            .update_segment_units(named.clone())
            .await
            .unwrap()
            .into_inner();

        assert_eq!((told.added, told.removed, told.unit_count), (1, 1, 2));
        client
            .update_segment_units(units("beta", &[], &["mallory"]))
            .await
            .unwrap();
    }

    assert_eq!(
        (
            served(&fixture, "bob").await.0,
            served(&fixture, "eve").await.0
        ),
        ("off".into(), "on".into())
    );

    let only_said = UpdateSegmentUnitsRequest {
        validate_only: true,
        ..units("beta", &["bob"], &[])
    };

    assert_eq!(
        client
            .update_segment_units(only_said)
            .await
            .unwrap()
            .into_inner()
            .unit_count,
        3
    );

    let read = client
        .get_segment(GetSegmentRequest { name: name("beta") })
        .await
        .unwrap()
        .into_inner();

    assert_eq!(
        (read.unit_count, read.used_by_flags, read.etag),
        (2, vec!["checkout".to_owned()], written.etag)
    );

    let stale = SetSegmentRequest {
        etag: "s0".into(),
        ..beta
    };

    assert_eq!(
        client.set_segment(stale).await.unwrap_err().code(),
        Code::Aborted
    );

    let page = ListSegmentsRequest {
        parent: "environments/test".into(),
        page_size: 1,
        ..Default::default()
    };

    let first = client
        .list_segments(page.clone())
        .await
        .unwrap()
        .into_inner();

    assert_eq!(first.segments[0].name, name("beta"));
    let second = ListSegmentsRequest {
        page_token: first.next_page_token,
        ..page
    };

    assert_eq!(
        client
            .list_segments(second)
            .await
            .unwrap()
            .into_inner()
            .segments[0]
            .used_by_segments,
        ["beta"]
    );

    let delete = |id: &str| DeleteSegmentRequest {
        name: name(id),
        ..DeleteSegmentRequest::default()
    };

    let kept = client.delete_segment(delete("beta")).await.unwrap_err();
    assert_eq!(kept.code(), Code::FailedPrecondition);
    assert!(
        kept.message().contains("flag checkout uses it"),
        "{}",
        kept.message()
    );

    let fixture = fixture.restart().await;
    assert_eq!(
        (
            served(&fixture, "bob").await.0,
            served(&fixture, "eve").await.0
        ),
        ("off".into(), "on".into())
    );

    let mut client = segments(&fixture);
    fixture.flags().set_flag(set(checkout())).await.unwrap();
    client.delete_segment(delete("beta")).await.unwrap();
    let gone = TestSegmentRequest {
        name: name("beta"),
        context: None,
    };

    assert_eq!(
        client.test_segment(gone).await.unwrap_err().code(),
        Code::NotFound
    );

    fixture.node.shutdown().await;
}

#[tokio::test]
async fn a_node_without_the_unit_key_has_no_answer_where_a_list_matters() {
    let fixture = Fixture::start().await;
    segments(&fixture)
        .set_segment(define("staff", vec![]))
        .await
        .unwrap();

    segments(&fixture)
        .update_segment_units(units("staff", &["ada"], &[]))
        .await
        .unwrap();

    fixture
        .flags()
        .set_flag(set(asking("staff")))
        .await
        .unwrap();

    let key = fixture.folder.path().join("data/unit.key");
    let kept = fixture.folder.path().join("unit.key");
    let Fixture { node, folder, .. } = fixture;
    node.shutdown().await;
    std::fs::rename(&key, &kept).unwrap();

    let fixture = Fixture::start_in(folder).await;
    let answer = fixture
        .evaluation()
        .evaluate(evaluate("checkout", "ada"))
        .await
        .unwrap()
        .into_inner();

    assert_eq!(
        (answer.variant.as_deref(), answer.error()),
        (None, EvaluationError::NotReady),
        "{answer:?}"
    );

    let ask = |fields: &[(&str, &str)]| TestSegmentRequest {
        name: name("staff"),
        context: Some(context(fields)),
    };

    let refused = segments(&fixture)
        .test_segment(ask(&[("targetingKey", "ada")]))
        .await
        .unwrap_err();

    assert_eq!(refused.code(), Code::Unavailable);
    assert_eq!(
        refused.get_details_error_info().unwrap().reason,
        "NO_UNIT_KEY"
    );

    // A context that cannot be on a list does not match, and other flags are unaffected.
    assert!(
        !segments(&fixture)
            .test_segment(ask(&[]))
            .await
            .unwrap()
            .into_inner()
            .contained
    );

    fixture
        .flags()
        .set_flag(set(Flag {
            name: "environments/test/flags/plain".into(),
            ..checkout()
        }))
        .await
        .unwrap();

    let plain = fixture
        .evaluation()
        .evaluate(evaluate("plain", "ada"))
        .await
        .unwrap()
        .into_inner();

    assert!(plain.variant.is_some(), "{plain:?}");

    let Fixture { node, folder, .. } = fixture;
    node.shutdown().await;
    std::fs::rename(&kept, &key).unwrap();
    let fixture = Fixture::start_in(folder).await;
    assert_eq!(served(&fixture, "ada").await.0, "on");
}

#[tokio::test]
async fn membership_is_explained_and_exported_for_local_evaluation() {
    let fixture = Fixture::start().await;
    let mut client = segments(&fixture);
    client
        .set_segment(define(
            "staff",
            vec![condition("country", Operator::Equals, "DE")],
        ))
        .await
        .unwrap();

    client
        .update_segment_units(units("staff", &["ada"], &[]))
        .await
        .unwrap();

    fixture
        .flags()
        .set_flag(set(asking("staff")))
        .await
        .unwrap();

    let mut ask = async |fields: &[(&str, &str)]| {
        let request = TestSegmentRequest {
            name: name("staff"),
            context: Some(context(fields)),
        };

        let answer = client.test_segment(request).await.unwrap().into_inner();
        (
            answer.contained,
            answer.steps.last().unwrap().finding.clone(),
        )
    };

    assert_eq!(
        ask(&[("targetingKey", "ada")]).await,
        (true, "member: the user is on the list".into())
    );

    assert_eq!(
        ask(&[("country", "DE")]).await,
        (true, "member: clause 0 matches".into())
    );

    assert!(
        ask(&[("targetingKey", "bob")])
            .await
            .1
            .contains("not on the list of 1")
    );

    let explain = ExplainRequest {
        environment: "test".into(),
        flag: "checkout".into(),
        context: Some(context(&[("targetingKey", "ada")])),
    };

    let steps = fixture
        .evaluation()
        .explain(explain)
        .await
        .unwrap()
        .into_inner()
        .steps;

    assert!(
        steps
            .iter()
            .any(|step| step.subject == "segment staff" && step.matched),
        "{steps:?}"
    );

    let document = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
    let expected = serde_json::json!({"if": [{"===": [{"var": "country"}, "DE"]}, "on"]});
    let export = ExportFlagsRequest {
        parent: "environments/test".into(),
    };
    let mut environments = EnvironmentServiceClient::new(fixture.channel.clone());
    let exported = environments
        .export_flags(export)
        .await
        .unwrap()
        .into_inner();

    assert_eq!(
        document(&exported.document)["flags"]["checkout"]["targeting"],
        expected
    );

    assert_eq!(exported.warnings[0].path, "flags.checkout");
    assert!(
        exported.warnings[0]
            .message
            .contains("list of segment staff"),
        "{:?}",
        exported.warnings
    );

    let mut sync = FlagSyncServiceClient::new(fixture.channel.clone());
    let request = || FetchAllFlagsRequest {
        selector: "source=test".into(),
        ..FetchAllFlagsRequest::default()
    };

    let fetched = sync
        .fetch_all_flags(request())
        .await
        .unwrap()
        .into_inner()
        .flag_configuration;

    assert_eq!(
        document(&fetched)["flags"]["checkout"]["targeting"],
        expected
    );

    // Only the segment changes, and the document with it.
    client
        .set_segment(define(
            "staff",
            vec![condition("country", Operator::Equals, "FR")],
        ))
        .await
        .unwrap();

    let fetched = sync
        .fetch_all_flags(request())
        .await
        .unwrap()
        .into_inner()
        .flag_configuration;

    let condition = &document(&fetched)["flags"]["checkout"]["targeting"]["if"][0];
    assert_eq!(
        condition,
        &serde_json::json!({"===": [{"var": "country"}, "FR"]})
    );

    fixture.node.shutdown().await;
}

#[tokio::test]
async fn invalid_requests_are_rejected_with_field_and_fix() {
    let fixture = Fixture::start().await;
    let mut client = segments(&fixture);
    client.set_segment(define("a", vec![])).await.unwrap();
    let field = |status: &tonic::Status| {
        let details = status.get_error_details();
        details
            .error_info()
            .and_then(|info| info.metadata.get("field").cloned())
            .unwrap_or_default()
    };

    let many: Vec<String> = (0..10_001).map(|user| format!("u{user}")).collect();
    let long = "x".repeat(1_025);
    let cases = [
        (units("a", &[], &[]), "add"),
        (units("a", &["u", ""], &[]), "add[1]"),
        (units("a", &[], &[&long]), "remove[0]"),
        (units("a", &["u"], &["v", "u"]), "remove[1]"),
        (
            UpdateSegmentUnitsRequest {
                add: many,
                ..units("a", &[], &[])
            },
            "add",
        ),
    ];

    for (request, expected) in cases {
        let status = client.update_segment_units(request).await.unwrap_err();
        assert_eq!(
            (status.code(), field(&status).as_str()),
            (Code::InvalidArgument, expected),
            "{status:?}"
        );

        assert!(!status.message().contains("xxx"), "a unit is shown back");
    }

    let circle = client
        .set_segment(define("a", vec![condition("", Operator::InSegment, "a")]))
        .await
        .unwrap_err();

    assert!(circle.message().contains("a -> a"), "{}", circle.message());
    let broken = client
        .set_segment(define("a", vec![condition("age", Operator::Less, "x")]))
        .await
        .unwrap_err();

    assert_eq!(field(&broken), "segment.clauses[0].conditions[0].values[0]");
    fixture.node.shutdown().await;
}
