//! Impact assessments that have to say "nobody" or "unknown", and their revenue, on a real node.

use featureops_api::rpc::evaluation_service_server::EvaluationService;
use featureops_api::rpc::impact_service_client::ImpactServiceClient;
use featureops_proto::v1::{self, AssessImpactRequest, ImpactAssessment};
use featureops_serving::services::evaluation::Evaluations;
use featureops_text::rule::parse_rule;
use tonic::{Code, Request, Status};

use crate::fixture::{Fixture, checkout, context, evaluate, outcome, outcomes, set};

const PARENT: &str = "environments/test";
const USERS: usize = 1_000;

/// A tenth of the users are on the plan `pro`, and a twentieth in each team.
async fn visit(fixture: &Fixture) {
    let service = Evaluations(fixture.node.host().clone());
    for user in 0..USERS {
        let key = user.to_string();
        let team = format!("t{}", user % 20);
        let plan = if user % 10 == 0 { "pro" } else { "free" };
        let context = Some(context(&[
            ("targetingKey", &key),
            ("plan", plan),
            ("teamId", &team),
            ("workEmail", "e"),
        ]));

        let request = v1::EvaluateRequest {
            context,
            ..evaluate("checkout", "")
        };

        EvaluationService::evaluate(&service, Request::new(request))
            .await
            .unwrap();
    }
}

async fn start() -> Fixture {
    let fixture = Fixture::start().await;
    fixture.flags().set_flag(set(checkout())).await.unwrap();
    visit(&fixture).await;
    fixture
}

fn with_rule(rule: &str) -> v1::Flag {
    v1::Flag {
        rules: vec![parse_rule(rule, "draft").unwrap()],
        ..checkout()
    }
}

fn draft(flag: v1::Flag) -> AssessImpactRequest {
    let name = flag.name.clone();
    AssessImpactRequest {
        name,
        draft: Some(v1::FlagDraft {
            flag: Some(flag),
            update_mask: None,
        }),
        ..Default::default()
    }
}

fn client(fixture: &Fixture) -> ImpactServiceClient<tonic::transport::Channel> {
    ImpactServiceClient::new(fixture.channel.clone())
}

async fn assess(
    fixture: &Fixture,
    request: AssessImpactRequest,
) -> Result<ImpactAssessment, Status> {
    Ok(client(fixture).assess_impact(request).await?.into_inner())
}

fn share(assessed: &ImpactAssessment) -> f64 {
    assessed
        .stages
        .last()
        .unwrap()
        .affected_share
        .unwrap()
        .estimate
}

#[tokio::test]
async fn an_unsampled_attribute_is_unknown_until_users_are_listed_or_a_rule_reads_it() {
    let fixture = start().await;
    let request = || draft(with_rule(r#"teamId = "t3" -> on"#));
    let blind = assess(&fixture, request()).await.unwrap();
    assert!(
        blind.risk_level == "unknown"
            && blind.unknown_reason.contains("teamId")
            && blind.hints.concat().contains("--add teamId"),
        "{blind:?}"
    );

    assert!(blind.stages[0].affected_share.is_none() && blind.lowest_risk() < blind.risk);
    assert!(!format!("{blind:?}").contains("100.0% of users"));

    let listed = |attribute: &str, changed| AssessImpactRequest {
        listed_users: Some(v1::ListedUsers {
            tested: 400,
            changed,
            attributes: vec![attribute.into()],
        }),
        ..request()
    };

    let found = assess(&fixture, listed("teamId", 8)).await.unwrap();
    assert!(
        found.from_listed_users && share(&found) == 0.02 && found.unknown_reason.is_empty(),
        "{found:?}"
    );

    assert_eq!(
        assess(&fixture, listed("team_id", 0))
            .await
            .unwrap()
            .risk_level,
        "unknown"
    );

    assert_eq!(
        assess(&fixture, listed("teamId", 401))
            .await
            .unwrap_err()
            .code(),
        Code::InvalidArgument
    );

    let other = with_rule(r#"teamId = "t1" and workEmail = "e" -> on"#);
    fixture
        .flags()
        .set_flag(set(v1::Flag {
            name: format!("{PARENT}/flags/other"),
            ..other
        }))
        .await
        .unwrap();

    let sample = async || {
        let request = v1::GetContextSampleRequest {
            parent: PARENT.into(),
        };
        client(&fixture)
            .get_context_sample(request)
            .await
            .unwrap()
            .into_inner()
    };

    assert_eq!(sample().await.rule_attributes, ["teamId"]);

    // Users who have not come back since do not count as lacking it.
    assert_eq!(
        assess(&fixture, request()).await.unwrap().risk_level,
        "unknown"
    );

    visit(&fixture).await;
    let found = assess(&fixture, request()).await.unwrap();
    assert_eq!((share(&found), found.sampled_users), (0.05, USERS as u64));
    let host = fixture.node.host();

    // The recommended command quotes the caller's own draft.
    let found = v1::ImpactAssessment {
        rollout: None,
        ..found
    };

    let shown = (
        found,
        sample().await,
        host.usage
            .samples
            .audience(&host.replica, "test", "", USERS)
            .contexts,
    );

    assert!(!format!("{shown:?}").contains("t3"));

    let sample = Some(v1::ContextSample {
        excluded_attributes: vec!["teamId".into()],
        ..sample().await
    });

    let exclude = v1::SetContextSampleRequest {
        parent: PARENT.into(),
        sample,
        ..Default::default()
    };

    client(&fixture).set_context_sample(exclude).await.unwrap();
    visit(&fixture).await;
    assert_eq!(
        assess(&fixture, request()).await.unwrap().risk_level,
        "unknown"
    );
}

#[tokio::test]
async fn equal_changes_have_equal_risks_and_no_change_has_none() {
    let fixture = start().await;
    for rule in [
        "always -> off",
        r#"teamId = "t1" -> off"#,
        "always -> split on=0%,off=100%",
        r#"plan = "gold" -> on"#,
    ] {
        let found = assess(&fixture, draft(with_rule(rule))).await.unwrap();
        assert!(
            found.risk_level == "none" && found.recommended_stages.is_empty(),
            "{rule}: {found:?}"
        );
    }

    let everyone = v1::Flag {
        default_variant: Some("on".into()),
        ..checkout()
    };

    for (split, whole, stage) in [
        ("always -> split on=10%,off=90%", everyone, 0.1),
        (
            r#"plan = "pro" -> split off=75%,on=25%"#,
            with_rule(r#"plan = "pro" -> on"#),
            0.25,
        ),
    ] {
        let split = assess(&fixture, draft(with_rule(split))).await.unwrap();
        let staged = assess(
            &fixture,
            AssessImpactRequest {
                stages: vec![stage],
                ..draft(whole)
            },
        )
        .await
        .unwrap();

        assert_eq!((split.risk, split.factors), (staged.risk, staged.factors));
        assert_eq!(
            (split.stages, split.recommended_stages),
            (staged.stages, staged.recommended_stages)
        );
    }

    fixture
        .flags()
        .set_flag(set(with_rule("always -> split on=20%,off=80%")))
        .await
        .unwrap();

    let wider = assess(&fixture, draft(with_rule("always -> split on=60%,off=40%")))
        .await
        .unwrap();
    assert!(
        wider.stages[0].share == 0.6 && (share(&wider) - 0.4).abs() < 0.03,
        "{wider:?}"
    );

    assert!(wider.recommended_start_share > 0.2);

    let new = v1::Flag {
        name: format!("{PARENT}/flags/new"),
        ..with_rule(r#"plan = "pro" -> on"#)
    };

    let found = assess(&fixture, draft(new.clone())).await.unwrap();
    assert!(
        found.new_flag && share(&found) == 0.1 && found.notes.concat().contains("does not exist"),
        "{found:?}"
    );

    let undescribed = AssessImpactRequest {
        name: new.name,
        ..Default::default()
    };

    assert_eq!(
        assess(&fixture, undescribed).await.unwrap_err().code(),
        Code::NotFound
    );
}

#[tokio::test]
async fn exposed_revenue_is_what_the_affected_users_were_recorded_to_spend() {
    let fixture = start().await;
    let request = || draft(with_rule(r#"plan = "pro" -> on"#));
    let given = assess(
        &fixture,
        AssessImpactRequest {
            revenue_per_user: Some(2.0),
            ..request()
        },
    )
    .await
    .unwrap();

    let stage = given.stages[0];
    assert_eq!(
        stage.exposed_revenue.unwrap().estimate,
        2.0 * stage.affected_users.unwrap().estimate
    );

    assert_eq!(
        stage.expected_loss(),
        given.risk * stage.revenue_at_risk.unwrap().estimate
    );

    fixture.node.enable_history().await.unwrap();
    let revenue = crate::fixture::metric("revenue", v1::metric::Kind::Mean);
    fixture.metrics().set_metric(revenue).await.unwrap();
    let spent = (0..USERS)
        .step_by(5)
        .map(|user| outcome(&user.to_string(), if user % 10 == 0 { 90.0 } else { 10.0 }));
    fixture
        .events()
        .report_outcomes(outcomes("shop", 1, spent.collect()))
        .await
        .unwrap();

    let found = assess(
        &fixture,
        AssessImpactRequest {
            stages: vec![0.1, 1.0],
            ..request()
        },
    )
    .await
    .unwrap();

    let exposed: Vec<_> = found
        .stages
        .iter()
        .map(|stage| stage.exposed_revenue.unwrap().estimate.round())
        .collect();

    assert_eq!(exposed, [900.0, 9_000.0], "{found:?}");
    let typo = AssessImpactRequest {
        revenue_metric: "revnue".into(),
        ..request()
    };

    assert_eq!(
        assess(&fixture, typo).await.unwrap_err().code(),
        Code::InvalidArgument
    );
}
