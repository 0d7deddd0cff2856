//! Usage counts, the context sample and impact assessments on a real node.

use featureops_api::flagd::sync::v1::SyncFlagsRequest;
use featureops_api::flagd::sync::v1::flag_sync_service_client::FlagSyncServiceClient;
use featureops_api::rpc::evaluation_service_server::EvaluationService;
use featureops_api::rpc::impact_service_client::ImpactServiceClient;
use featureops_api::rpc::ledger_service_client::LedgerServiceClient;
use featureops_api::rpc::usage_service_client::UsageServiceClient;
use featureops_proto::v1;
use featureops_serving::services::evaluation::Evaluations;
use featureops_text::rule::parse_rule;
use serde_json::json;
use tonic::{Code, Request};

use crate::fixture::{
    Fixture, checkout, context, evaluate, ofrep, outcome, outcomes, reached, set,
};
use crate::stale::train;

const PARENT: &str = "environments/test";

async fn start() -> Fixture {
    let fixture =
        Fixture::start_set(|config| config.fronts.environments = vec!["test".into()]).await;
    fixture.flags().set_flag(set(checkout())).await.unwrap();
    fixture
}

async fn usage(fixture: &Fixture) -> v1::ListFlagUsageResponse {
    let request = v1::ListFlagUsageRequest {
        parent: PARENT.into(),
        ..Default::default()
    };
    UsageServiceClient::new(fixture.channel.clone())
        .list_flag_usage(request)
        .await
        .unwrap()
        .into_inner()
}

async fn assess(fixture: &Fixture, rule: &str) -> Result<v1::ImpactAssessment, tonic::Status> {
    let flag = v1::Flag {
        rules: vec![parse_rule(rule, "draft").unwrap()],
        ..checkout()
    };
    let request = v1::AssessImpactRequest {
        name: checkout().name,
        draft: Some(v1::FlagDraft {
            flag: Some(flag),
            update_mask: None,
        }),
        stages: vec![0.1, 1.0],
        ..Default::default()
    };
    Ok(ImpactServiceClient::new(fixture.channel.clone())
        .assess_impact(request)
        .await?
        .into_inner())
}

#[tokio::test]
async fn every_protocol_is_counted_and_counts_survive_a_restart() {
    let fixture = start().await;
    for key in ["checkout", "typo"] {
        fixture
            .evaluation()
            .evaluate(evaluate(key, "u"))
            .await
            .unwrap();

        let stream = fixture
            .evaluation()
            .evaluate_stream(tokio_stream::once(evaluate(key, "u")))
            .await;

        stream.unwrap().into_inner().message().await.unwrap();
        ofrep(&fixture, key, json!({})).await;
        for version in ["v1", "v2"] {
            let path = format!("/flagd.evaluation.{version}.Service/ResolveBoolean");
            fixture
                .post(
                    &path,
                    "application/json",
                    json!({"flagKey": key}).to_string().as_bytes(),
                )
                .await;
        }
    }

    assert!(!usage(&fixture).await.flags[0].hidden_clients);
    ofrep(&fixture, "", json!({})).await;
    let fixture = fixture.restart().await;
    let counted = usage(&fixture).await;
    assert_eq!(counted.flags[0].variants, [("off".into(), 5)].into());
    assert!(counted.flags[0].hidden_clients && counted.flags[0].last_use_time.is_some());
    assert_eq!(
        (
            counted.unknown_keys[0].key.as_str(),
            counted.unknown_keys[0].requests
        ),
        ("typo", 5)
    );
}

#[tokio::test]
async fn an_archived_flag_is_listed_only_for_later_requests() {
    let fixture =
        Fixture::start_set(|config| config.fronts.environments = vec!["test".into()]).await;
    fixture
        .evaluation()
        .evaluate(evaluate("checkout", "u"))
        .await
        .unwrap();

    assert_eq!(usage(&fixture).await.unknown_keys.len(), 1);
    fixture.flags().set_flag(set(checkout())).await.unwrap();

    // Requests and changes are stamped with log time, which only ticks advance.
    let log_time_ms = || fixture.node.host().publisher.load().snapshot.log_time_ms();
    let requested_ms = log_time_ms();
    reached("no tick", async || {
        (log_time_ms() > requested_ms).then_some(())
    })
    .await;

    let archive = v1::ArchiveFlagRequest {
        name: checkout().name,
        ..Default::default()
    };

    fixture.flags().archive_flag(archive).await.unwrap();
    assert_eq!(usage(&fixture).await.unknown_keys, []);
    fixture
        .evaluation()
        .evaluate(evaluate("checkout", "u"))
        .await
        .unwrap();

    assert!(usage(&fixture).await.unknown_keys[0].archived);
}

#[tokio::test]
async fn random_keys_do_not_hide_a_misspelled_one() {
    let fixture = start().await;
    let service = Evaluations(fixture.node.host().clone());
    let request = async |environment: &str, key: &str| {
        let request = v1::EvaluateRequest {
            environment: environment.into(),
            ..evaluate(key, "u")
        };

        let _ = EvaluationService::evaluate(&service, Request::new(request)).await;
    };

    for (environment, typo) in [("other", "chekout"), ("test", "checkuot")] {
        for key in 0..2_100 {
            request(environment, &format!("{key:x}")).await;
        }
        usage(&fixture).await;
        for _ in 0..5 {
            request("test", typo).await;
        }
        let listed = async || {
            usage(&fixture)
                .await
                .unknown_keys
                .into_iter()
                .find(|found| found.key == typo)
        };

        assert_eq!(reached("not listed", listed).await.requests, 5);
    }
}

#[tokio::test]
async fn an_in_process_client_marks_the_counts_incomplete() {
    let fixture = start().await;
    let _stream = FlagSyncServiceClient::new(fixture.channel.clone())
        .sync_flags(SyncFlagsRequest::default())
        .await
        .unwrap();
    reached("no hidden client", async || {
        usage(&fixture).await.flags[0].hidden_clients.then_some(())
    })
    .await;
}

#[tokio::test]
async fn affected_users_are_within_two_points_of_the_truth() {
    let fixture = start().await;
    fixture
        .flags()
        .set_flag(set(v1::Flag {
            name: format!("{PARENT}/flags/other"),
            ..checkout()
        }))
        .await
        .unwrap();

    // 20,000 users request the flag. The 30% in Germany come four times as often, and 2,000 others never request it.
    let service = Evaluations(fixture.node.host().clone());
    for user in 0..22_000 {
        let (country, visits) = if user % 10 < 3 { ("DE", 4) } else { ("US", 1) };
        let context = Some(context(&[
            ("targetingKey", &user.to_string()),
            ("country", country),
            ("email", "e"),
        ]));

        let request = v1::EvaluateRequest {
            context,
            ..evaluate(if user < 20_000 { "checkout" } else { "other" }, "")
        };

        for _ in 0..visits {
            EvaluationService::evaluate(&service, Request::new(request.clone()))
                .await
                .unwrap();
        }
    }

    let ramp = r#"country = "US" -> ramp on from 1% at "2090-01-01T00:00:00Z" to 100% at "2090-01-02T00:00:00Z""#;
    for (rule, truth) in [
        (r#"country = "DE" -> on"#, 0.3),
        ("always -> sticky on=10%,off=90%", 0.1),
        (ramp, 0.7),
    ] {
        let assessed = assess(&fixture, rule).await.unwrap();
        let share = assessed.stages[1].affected_share.unwrap().estimate;
        println!(
            "{share:.4} for {truth}; {} daily users",
            assessed.daily_users
        );

        assert!((share - truth).abs() < 0.02, "{rule}: {share}");
        assert!(
            assessed.daily_users.abs_diff(20_000) < 1_400 && assessed.from_prior,
            "{assessed:?}"
        );

        assert!(
            assessed
                .segments
                .iter()
                .map(|segment| &segment.attribute)
                .eq(["country"; 2])
        );
    }

    let blind = assess(&fixture, r#"email = "e" -> on"#).await.unwrap();
    assert!(
        blind.sampled_users == 0
            && blind.notes.concat().contains("email")
            && blind.hints.concat().contains("--add email"),
        "{blind:?}"
    );

    assert_eq!(
        assess(&fixture, "always -> typo").await.unwrap_err().code(),
        Code::InvalidArgument
    );

    assert_eq!(
        assess(&fixture, "in-segment(typo) -> on")
            .await
            .unwrap_err()
            .code(),
        Code::NotFound
    );

    assert_eq!(usage(&fixture).await.flags[0].evaluations, 38_000);
}

#[tokio::test]
async fn a_draft_that_serves_the_same_has_no_forecast() {
    let fixture = start().await;
    let rule = |id| parse_rule(r#"plan = "pro" -> on"#, id).unwrap();
    let current = v1::Flag {
        rules: vec![rule("old-name")],
        ..checkout()
    };

    let stages = async |current: &v1::Flag, draft: v1::Flag| {
        fixture
            .flags()
            .set_flag(set(current.clone()))
            .await
            .unwrap();

        let draft = Some(v1::FlagDraft {
            flag: Some(draft),
            update_mask: None,
        });

        let request = v1::AssessImpactRequest {
            name: checkout().name,
            draft,
            ..Default::default()
        };

        let found = ImpactServiceClient::new(fixture.channel.clone())
            .assess_impact(request)
            .await
            .unwrap()
            .into_inner();

        assert_eq!(
            found.stages.is_empty(),
            found.risk == 0.0 && found.risk_level == "none",
            "{found:?}"
        );

        found.stages.len() + found.recommended_stages.len()
    };

    let mut spare = current.clone();
    spare.variants.insert("spare".into(), true.into());
    let renamed = v1::Flag {
        rules: vec![rule("new-name")],
        ..checkout()
    };

    for draft in [
        v1::Flag {
            tags: vec!["web".into()],
            owner: "ada".into(),
            ..current.clone()
        },
        spare,
        renamed,
    ] {
        assert_eq!(stages(&current, draft).await, 0);
    }

    let disabled = v1::Flag {
        disabled: true,
        ..current.clone()
    };

    assert_eq!(
        stages(
            &disabled,
            v1::Flag {
                disabled: true,
                ..checkout()
            }
        )
        .await,
        0
    );

    let forced = v1::Flag {
        forced: [("qa".into(), "on".into())].into(),
        ..current.clone()
    };

    for draft in [forced, disabled, checkout()] {
        assert!(stages(&current, draft).await > 0);
    }
}

#[tokio::test]
async fn a_sample_of_everyone_seen_so_far_still_has_a_wide_interval() {
    let fixture = start().await;
    let mut seen = 0;
    for (users, width) in [(4, 0.6), (120, 0.14)] {
        for user in seen..users {
            let plan = if user % 2 == 0 { "pro" } else { "free" };
            let context = Some(context(&[
                ("targetingKey", &user.to_string()),
                ("plan", plan),
            ]));

            fixture
                .evaluation()
                .evaluate(v1::EvaluateRequest {
                    context,
                    ..evaluate("checkout", "")
                })
                .await
                .unwrap();
        }

        seen = users;
        let assessed = assess(&fixture, r#"plan = "pro" -> on"#).await.unwrap();
        let share = assessed.stages[1].affected_share.unwrap();
        assert!(share.high - share.low > width, "{share:?}");
        assert_eq!(
            assessed.notes.concat().contains("too little data"),
            users == 4,
            "{assessed:?}"
        );
    }
}

#[tokio::test]
async fn erasing_a_user_or_disabling_the_sample_removes_contexts() {
    let fixture = start().await;
    let sampled =
        async |fixture: &Fixture| assess(fixture, "always -> on").await.unwrap().sampled_users;
    for user in ["a", "b"] {
        fixture
            .evaluation()
            .evaluate(evaluate("checkout", user))
            .await
            .unwrap();
    }

    assert_eq!(sampled(&fixture).await, 2);
    let erase = v1::EraseUnitRequest {
        parent: PARENT.into(),
        unit: "a".into(),
        ..Default::default()
    };

    LedgerServiceClient::new(fixture.channel.clone())
        .erase_unit(erase)
        .await
        .unwrap();

    assert_eq!(sampled(&fixture).await, 1);

    let sample = Some(v1::ContextSample {
        disabled: true,
        ..Default::default()
    });

    let request = v1::SetContextSampleRequest {
        parent: PARENT.into(),
        sample,
        ..Default::default()
    };

    ImpactServiceClient::new(fixture.channel.clone())
        .set_context_sample(request)
        .await
        .unwrap();

    let fixture = fixture.restart().await;
    fixture
        .evaluation()
        .evaluate(evaluate("checkout", "c"))
        .await
        .unwrap();

    assert_eq!(sampled(&fixture).await, 0);
}

#[tokio::test]
async fn a_tripped_experiment_becomes_a_failed_rollout_and_a_baseline() {
    let fixture = start().await;
    fixture.run_experiment().await;
    let mut revenue = Vec::new();
    for user in 0..200 {
        let served = fixture
            .evaluation()
            .evaluate(evaluate("checkout", &user.to_string()))
            .await
            .unwrap();

        let base = if served.get_ref().variant() == "on" {
            8.0
        } else {
            10.0
        };

        revenue.push(outcome(
            &user.to_string(),
            base + f64::from(user % 2) / 100.0,
        ));
    }

    assert!(
        fixture
            .node
            .host()
            .exposures
            .flush(std::time::Duration::from_secs(10))
            .await
    );

    fixture
        .events()
        .report_outcomes(outcomes("shop", 1, revenue))
        .await
        .unwrap();

    let trip = v1::TripFlagRequest {
        name: checkout().name,
        reason: "revenue fell".into(),
        ..Default::default()
    };

    fixture.administration().trip_flag(trip).await.unwrap();

    for _ in 0..2 {
        let model = train(&fixture.channel, "impact").await;
        assert_eq!(
            (model.available_examples, model.last_run.unwrap().state()),
            (1, v1::training_run::State::Skipped)
        );
    }

    let rollout = fixture
        .node
        .host()
        .replica
        .read(|state| state.all_stored::<v1::FinishedRollout>().next())
        .unwrap()
        .value;

    assert!(
        rollout.failed && (rollout.revenue_loss() - 0.2).abs() < 0.01,
        "{rollout:?}"
    );

    // A draft of the tripped flag reaches nobody, so the baseline is checked on the next flag.
    let name = format!("{PARENT}/flags/next");
    fixture
        .flags()
        .set_flag(set(v1::Flag {
            name: name.clone(),
            ..checkout()
        }))
        .await
        .unwrap();

    let request = v1::AssessImpactRequest {
        name,
        guardrails: vec!["revenue".into()],
        ..Default::default()
    };

    let assessed = ImpactServiceClient::new(fixture.channel.clone())
        .assess_impact(request)
        .await
        .unwrap()
        .into_inner();

    assert_eq!(assessed.recommended_guardrails.len(), 1, "{assessed:?}");
    assert_eq!(assessed.recommended_guardrails[0].metric, "revenue");
    assert!(
        assessed.notes.concat().contains("Revenue of 10.0"),
        "{assessed:?}"
    );
}
