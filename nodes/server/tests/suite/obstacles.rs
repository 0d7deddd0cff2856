//! An experiment names what in its flag keeps users from it, and from a shipped variant.

use featureops_api::rpc::insights_client::InsightsClient;
use featureops_proto::v1::experiment_check::Point;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::{self, Flag};
use featureops_text::rule::parse_rule;

use crate::fixture::{
    Fixture, checkout, confirmed, context, evaluate, experiment, metric, reached, set,
};

const EXPERIMENT: &str = "environments/test/experiments/button";

fn with_rules(rules: &[&str]) -> Flag {
    Flag {
        rules: rules
            .iter()
            .map(|rule| parse_rule(rule, "").unwrap())
            .collect(),
        ..checkout()
    }
}

fn behind_gate() -> Flag {
    let prerequisites = vec![v1::Prerequisite {
        flag: "gate".into(),
        variants: vec!["on".into()],
    }];
    Flag {
        prerequisites,
        ..checkout()
    }
}

async fn write(fixture: &Fixture, flag: Flag) {
    fixture
        .flags()
        .set_flag(confirmed(set(flag)))
        .await
        .unwrap();
}

async fn write_gate(fixture: &Fixture, gate: Flag) {
    write(
        fixture,
        Flag {
            name: "environments/test/flags/gate".into(),
            ..gate
        },
    )
    .await;
}

/// 200 users, of whom 80% are on the free plan and 2% in Iceland. Their `kind` is not sampled.
async fn visit(fixture: &Fixture) {
    for user in 0..200 {
        let plan = if user % 5 == 0 { "pro" } else { "free" };
        let country = if user % 50 == 0 { "IS" } else { "US" };
        let key = format!("u{user}");
        let fields = [
            ("targetingKey", key.as_str()),
            ("plan", plan),
            ("country", country),
            ("kind", "customer"),
        ];
        let request = v1::EvaluateRequest {
            context: Some(context(&fields)),
            ..evaluate("checkout", "")
        };
        fixture.evaluation().evaluate(request).await.unwrap();
    }
}

/// The findings with this id, joined. The status and the analysis must agree on them.
async fn findings(fixture: &Fixture, id: &str) -> String {
    let texts = |findings: Vec<v1::HygieneFinding>| {
        let matching_findings = findings
            .into_iter()
            .filter(|finding| finding.id == id && !finding.blocks);
        matching_findings
            .map(|finding| finding.text)
            .collect::<Vec<_>>()
            .join("\n")
    };

    let request = v1::GetExperimentStatusRequest {
        name: EXPERIMENT.into(),
    };
    let status = texts(
        fixture
            .experiments()
            .get_experiment_status(request)
            .await
            .unwrap()
            .into_inner()
            .hygiene,
    );

    let request = v1::AnalyzeExperimentRequest {
        name: EXPERIMENT.into(),
        ..Default::default()
    };

    let mut stream = InsightsClient::new(fixture.channel.clone())
        .analyze_experiment(request)
        .await
        .unwrap();

    let analysis = texts(stream.get_mut().message().await.unwrap().unwrap().hygiene);
    assert!(
        status.is_empty() || !analysis.is_empty(),
        "only the status says: {status}"
    );

    status
}

async fn point(fixture: &Fixture, id: &str) -> Option<Point> {
    let request = v1::CheckExperimentRequest {
        name: EXPERIMENT.into(),
        ..Default::default()
    };
    let check = InsightsClient::new(fixture.channel.clone())
        .check_experiment(request)
        .await
        .unwrap();
    check
        .into_inner()
        .points
        .into_iter()
        .find(|point| point.id == id)
}

#[track_caller]
fn assert_says(text: &str, parts: &[&str]) {
    assert!(
        parts.iter().all(|part| text.contains(part)),
        "{text:?} lacks one of {parts:?}"
    );
}

#[tokio::test]
async fn what_takes_everyone_is_named_before_the_start_and_without_traffic() {
    let fixture = Fixture::start().await;
    write(&fixture, checkout()).await;
    write_gate(
        &fixture,
        Flag {
            disabled: true,
            default_variant: Some("on".into()),
            ..checkout()
        },
    )
    .await;

    fixture
        .metrics()
        .set_metric(metric("revenue", Kind::Mean))
        .await
        .unwrap();

    fixture.create_experiment("revenue").await;
    assert_eq!(point(&fixture, "flag").await, None);

    let ramp = r#"slow: always -> ramp on from 1% at "2090-01-01T00:00:00Z" to 100% at "2090-02-01T00:00:00Z""#;
    for (flag, parts) in [
        (
            with_rules(&["quarter: always -> split on=25%,off=75%"]),
            ["`quarter`", "on=25%,off=75%", "remove"],
        ),
        (with_rules(&[ramp]), ["`slow`", "ramp on", "remove"]),
        (
            Flag {
                targeting: r#"{"fractional":[["on",1],["off",3]]}"#.into(),
                ..checkout()
            },
            ["JsonLogic", "every user", "null"],
        ),
        (
            Flag {
                disabled: true,
                ..checkout()
            },
            ["`checkout`", "is disabled", "enable"],
        ),
        (
            behind_gate(),
            [
                "prerequisite `gate`",
                "never met",
                "remove the prerequisite",
            ],
        ),
    ] {
        write(&fixture, flag).await;
        let found = point(&fixture, "flag").await.unwrap();
        assert!(found.open, "{found:?}");
        assert_says(&found.text, &parts);
    }

    write_gate(&fixture, with_rules(&[r#"never: plan = "pro" -> off"#])).await;
    assert_says(&point(&fixture, "flag").await.unwrap().text, &["never met"]);
    write_gate(&fixture, with_rules(&[r#"some: plan = "pro" -> on"#])).await;
    let unknown = point(&fixture, "flag").await.unwrap();
    assert!(
        !unknown.open && unknown.text.starts_with("cannot tell"),
        "{unknown:?}"
    );

    fixture.start_experiment("button").await;
    assert_eq!(findings(&fixture, "flag_obstacle").await, "");
    let trip = v1::TripFlagRequest {
        name: checkout().name,
        reason: "errors".into(),
        ..Default::default()
    };

    fixture.administration().trip_flag(trip).await.unwrap();
    assert_says(
        &findings(&fixture, "flag_obstacle").await,
        &["kill switch", "resume"],
    );

    assert_says(
        &point(&fixture, "ship.on").await.unwrap().text,
        &["no user gets `on`", "resume"],
    );
}

#[tokio::test]
async fn sampled_users_tell_a_rule_for_most_from_a_rule_for_a_few() {
    let fixture = Fixture::start().await;
    write_gate(&fixture, with_rules(&[r#"paying: plan = "pro" -> on"#])).await;
    fixture.run_experiment().await;
    visit(&fixture).await;
    assert!(
        fixture
            .node
            .host()
            .exposures
            .flush(std::time::Duration::from_secs(10))
            .await
    );

    let forced = |users| Flag {
        forced: (0..users)
            .map(|user| (format!("u{user}"), "on".into()))
            .collect(),
        ..checkout()
    };

    let targeting = r#"{"if":[{"==":[{"var":"plan"},"free"]},"off",null]}"#.into();
    for (flag, parts) in [
        (
            with_rules(&[r#"free: plan = "free" -> off"#]),
            ["80% of 200", "`free`"],
        ),
        (
            with_rules(&[
                r#"is: country = "IS" -> on"#,
                r#"free: plan = "free" -> off"#,
            ]),
            ["82% of 200", "`is`"],
        ),
        (
            Flag {
                targeting,
                ..checkout()
            },
            ["80% of 200", "JsonLogic"],
        ),
        (behind_gate(), ["80% of 200", "prerequisite `gate`"]),
        (forced(150), ["75% of 200", "150 user overrides"]),
    ] {
        write(&fixture, flag).await;
        assert_says(&findings(&fixture, "flag_obstacle").await, &parts);
    }

    // In the sample, which lacks `kind`, the last rule would match everyone.
    for flag in [
        forced(3),
        with_rules(&[r#"is: country = "IS" -> on"#]),
        with_rules(&[r#"staff: kind != "customer" -> on"#]),
    ] {
        write(&fixture, flag).await;

        // A new rule starts a new phase, which the users must enter again.
        visit(&fixture).await;
        let exposures = &fixture.node.host().exposures;
        assert!(exposures.flush(std::time::Duration::from_secs(10)).await);
        assert_eq!(findings(&fixture, "flag_obstacle").await, "");
        assert!(!point(&fixture, "flag").await.unwrap().open);
    }
}

#[tokio::test]
async fn a_rule_on_an_unsampled_attribute_is_named_once_nobody_enrolls() {
    let fixture = Fixture::start().await;
    fixture.run_experiment().await;
    write(
        &fixture,
        with_rules(&[r#"customers: kind = "customer" -> off"#]),
    )
    .await;

    assert_eq!(findings(&fixture, "flag_obstacle").await, "");
    let text = reached("no finding", async || {
        visit(&fixture).await;
        let request = v1::ListFlagUsageRequest {
            parent: "environments/test".into(),
            ..Default::default()
        };

        let mut usage = featureops_api::rpc::usage_service_client::UsageServiceClient::new(
            fixture.channel.clone(),
        );
        usage.list_flag_usage(request).await.unwrap();
        Some(findings(&fixture, "flag_obstacle").await).filter(|text| !text.is_empty())
    })
    .await;

    assert_says(&text, &["0 users", "`customers`", "--add kind"]);
}

#[tokio::test]
async fn shipping_says_who_gets_the_winner() {
    let fixture = Fixture::start().await;
    fixture.run_experiment().await;
    visit(&fixture).await;
    assert_eq!(point(&fixture, "ship.on").await, None);
    let partial = with_rules(&[
        r#"pro: plan = "pro" -> on"#,
        "quarter: always -> split on=25%,off=75%",
    ]);

    write(&fixture, partial.clone()).await;
    let preview = point(&fixture, "ship.on").await.unwrap();
    assert_says(&preview.text, &["about 40% of users get `on`", "`quarter`"]);
    assert!(
        preview.open && !preview.text.contains("`pro`"),
        "{preview:?}"
    );

    let stop = v1::StopExperimentRequest {
        name: EXPERIMENT.into(),
        serve: Some("on".into()),
        ..Default::default()
    };

    fixture.experiments().stop_experiment(stop).await.unwrap();
    assert_eq!(findings(&fixture, "partly_shipped").await, preview.text);
    assert_eq!(findings(&fixture, "flag_obstacle").await, "");

    let shipped = |flag| Flag {
        default_variant: Some("on".into()),
        ..flag
    };

    write(
        &fixture,
        shipped(with_rules(&[r#"is: country = "IS" -> off"#])),
    )
    .await;

    assert_eq!(findings(&fixture, "partly_shipped").await, "");
    assert_says(
        &point(&fixture, "ship.on").await.unwrap().text,
        &["about 98%", "`is`"],
    );

    let ramp = |otherwise: &str| {
        let mut flag = with_rules(&[
            r#"slow: always -> ramp on from 5% at "2090-01-01T00:00:00Z" to 100% at "2090-02-01T00:00:00Z""#,
        ]);
        let Some(v1::rule::Serve::Ramp(ramp)) = &mut flag.rules[0].serve else {
            panic!("not a ramp")
        };
        ramp.otherwise = otherwise.into();
        shipped(flag)
    };

    write(&fixture, ramp("off")).await;
    assert_says(
        &findings(&fixture, "partly_shipped").await,
        &["about 5%", "`slow`"],
    );

    write(
        &fixture,
        shipped(with_rules(&[
            r#"customers: kind = "customer" -> on"#,
            "rest: always -> off",
        ])),
    )
    .await;

    assert_says(
        &findings(&fixture, "partly_shipped").await,
        &["`rest`", "unknown number taken by rule `customers`"],
    );

    write(&fixture, partial).await;
    assert_says(
        &point(&fixture, "ship.on").await.unwrap().text,
        &["no longer serves `on`"],
    );
}

#[tokio::test]
async fn an_unmet_prerequisite_keeps_users_from_whatever_is_shipped() {
    let fixture = Fixture::start().await;
    write_gate(&fixture, with_rules(&[r#"paying: plan = "pro" -> on"#])).await;
    write(&fixture, behind_gate()).await;
    fixture
        .metrics()
        .set_metric(metric("revenue", Kind::Mean))
        .await
        .unwrap();

    let bandit = v1::BanditSettings {
        algorithm: v1::bandit_settings::Algorithm::Tree.into(),
        attributes: vec!["country".into()],
        ..Default::default()
    };

    fixture
        .create(v1::Experiment {
            bandit: Some(bandit),
            ..experiment("button", "checkout")
        })
        .await;

    fixture.start_experiment("button").await;
    visit(&fixture).await;
    for id in ["ship.on", "ship.personalized"] {
        assert_says(
            &point(&fixture, id).await.unwrap().text,
            &["about 20%", "prerequisite `gate`"],
        );
    }
}
