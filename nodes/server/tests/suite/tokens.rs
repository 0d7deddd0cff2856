//! Token authentication and authorization: identities, roles, scopes, and invalid credentials.

mod scopes;

use std::time::Duration;

use featureops_api::rpc::administration_service_client::AdministrationServiceClient;
use featureops_api::rpc::decision_service_client::DecisionServiceClient;
use featureops_api::rpc::evaluation_service_client::EvaluationServiceClient;
use featureops_api::rpc::fact_service_client::FactServiceClient;
use featureops_api::rpc::flag_service_client::FlagServiceClient;
use featureops_api::rpc::token_service_client::TokenServiceClient;
use featureops_proto::timestamp;
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{
    CreateTokenRequest, FactBatch, ListAuditRequest, ListFlagsRequest, ListTokensRequest,
    RevokeTokenRequest, TailAuditRequest, Token,
};
use featureops_server::config::NodeConfig;
use tokio::time::Instant;
use tokio_stream::StreamExt as _;
use tonic::metadata::MetadataValue;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_types::StatusExt as _;

use crate::fixture;
use crate::fixture::{Fixture, checkout, evaluate, set};

/// A channel that shows a token, or nothing.
type Shown = InterceptedService<Channel, Show>;

#[derive(Clone)]
struct Show(String);

impl tonic::service::Interceptor for Show {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if !self.0.is_empty() {
            let value: MetadataValue<_> = format!("Bearer {}", self.0).parse().unwrap();
            request.metadata_mut().insert("authorization", value);
        }
        // The self-declared principal must be ignored.
        request.metadata_mut().insert(
            "featureops-principal",
            "human:somebody-else".parse().unwrap(),
        );
        Ok(request)
    }
}

fn shown(fixture: &Fixture, secret: &str) -> Shown {
    InterceptedService::new(fixture.channel.clone(), Show(secret.to_owned()))
}

fn token(id: &str, roles: &[Role]) -> Token {
    let roles = roles.iter().map(|role| *role as i32).collect();
    Token {
        name: format!("tokens/{id}"),
        roles,
        ..Token::default()
    }
}

/// Creates a token using another one, and returns its secret.
async fn create(fixture: &Fixture, admin: &str, token: Token) -> Result<String, Status> {
    let request = CreateTokenRequest {
        token: Some(token),
        ..Default::default()
    };
    let made = TokenServiceClient::new(shown(fixture, admin))
        .create_token(request)
        .await?;
    Ok(made.into_inner().secret)
}

/// A node with a flag and an admin.
async fn started(set_up: impl FnOnce(&mut NodeConfig)) -> (Fixture, String) {
    let fixture = Fixture::start_set(set_up).await;
    fixture.flags().set_flag(set(checkout())).await.unwrap();
    let root = create(&fixture, "", token("root", &[Role::Admin]))
        .await
        .unwrap();
    (fixture, root)
}

fn closed(config: &mut NodeConfig) {
    config.set("flag", "anonymous_evaluation", "none").unwrap();
}

fn reason(status: &Status) -> String {
    status
        .get_details_error_info()
        .map(|info| info.reason)
        .unwrap_or_default()
}

async fn list(fixture: &Fixture, secret: &str) -> Result<(), Status> {
    let request = ListFlagsRequest {
        parent: "environments/test".into(),
        ..Default::default()
    };
    FlagServiceClient::new(shown(fixture, secret))
        .list_flags(request)
        .await
        .map(drop)
}

#[tokio::test]
async fn from_the_first_token_on_every_caller_needs_one() {
    let fixture = Fixture::start().await;
    list(&fixture, "").await.unwrap();
    let root = create(&fixture, "", token("root", &[Role::Admin]))
        .await
        .unwrap();
    assert!(
        root.starts_with("fo_") && root.len() == 84,
        "{}",
        root.len()
    );

    let turned_away = list(&fixture, "").await.unwrap_err();
    assert_eq!(
        (turned_away.code(), reason(&turned_away).as_str()),
        (Code::Unauthenticated, "TOKEN_MISSING")
    );

    list(&fixture, &root).await.unwrap();

    // Health checks need no token, nor do other HTTP endpoints that reveal nothing.
    assert_eq!(fixture.get("/livez").await.0, 200);
    assert_eq!(fixture.get("/readyz").await.0, 200);

    // The principal comes from the token, not from the header.
    FlagServiceClient::new(shown(&fixture, &root))
        .set_flag(set(checkout()))
        .await
        .unwrap();

    let mut administration = AdministrationServiceClient::new(shown(&fixture, &root));
    let records = administration
        .list_audit(ListAuditRequest::default())
        .await
        .unwrap()
        .into_inner()
        .records;

    let by = records[0].principal.clone().unwrap();
    assert_eq!(
        (by.kind(), by.id.as_str(), by.verified),
        (Kind::Human, "root", true)
    );

    assert!(records.iter().any(|record| record.action == "token.create"));
    assert!(records.iter().all(|record| !record.detail.contains("fo_")));
}

#[tokio::test]
async fn wrong_expired_and_foreign_tokens_are_rejected() {
    let (fixture, root) = started(closed).await;
    let (other, foreign) = started(closed).await;
    let log_ms =
        |fixture: &Fixture| featureops_proto::unix_ms(&fixture.node.examine().log_time.unwrap());
    let ending = Token {
        expire_time: Some(timestamp(log_ms(&fixture) + 1_500)),
        ..token("guest", &[Role::View])
    };

    let guest = create(&fixture, &root, ending).await.unwrap();
    list(&fixture, &guest).await.unwrap();
    let mut flipped = root.clone();
    let last = if flipped.pop() == Some('0') { '1' } else { '0' };
    flipped.push(last);
    for wrong in [
        flipped.as_str(),
        foreign.as_str(),
        "fo_",
        "x",
        "Bearer",
        &root[..83],
        &root.to_uppercase(),
    ] {
        let status = list(&fixture, wrong).await.unwrap_err();
        assert_eq!(
            (status.code(), reason(&status).as_str()),
            (Code::Unauthenticated, "TOKEN_UNKNOWN"),
            "{wrong}"
        );

        assert!(!status.message().contains(&root[20..]));
    }

    list(&other, &foreign).await.unwrap();
    let begin = Instant::now();
    let expired = loop {
        match list(&fixture, &guest).await {
            Err(status) => break status,
            Ok(()) => assert!(begin.elapsed() < Duration::from_secs(10)),
        }

        tokio::time::sleep(Duration::from_millis(50)).await;
    };

    assert_eq!(
        (expired.code(), reason(&expired).as_str()),
        (Code::Unauthenticated, "TOKEN_EXPIRED")
    );

    // Repeated failures are rate-limited, while a valid token still passes.
    let mut held = Code::Ok;
    for _ in 0..40 {
        let status = list(&fixture, "fo_x").await.unwrap_err();
        if status.code() == Code::ResourceExhausted {
            assert!(
                status
                    .get_details_retry_info()
                    .unwrap()
                    .retry_delay
                    .is_some()
            );

            held = status.code();
        }
    }

    assert_eq!(held, Code::ResourceExhausted);
    list(&fixture, &root).await.unwrap();
    let twice = fixture
        .http(format!(
            "GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\nauthorization: Bearer {root}\r\nauthorization: Bearer {root}\r\n\r\n"
        ))
        .await;

    assert_eq!(twice.0, 401, "{}", twice.1);
}

#[tokio::test]
async fn a_token_in_a_url_and_headers_without_end_are_refused() {
    let (fixture, root) = started(closed).await;
    for path in [
        format!("/ofrep/v1/events?token={root}"),
        format!("/readyz?verbose&x={root}"),
    ] {
        let (status, text) = fixture.get(&path).await;
        assert_eq!(status, 400, "{text}");
        assert!(
            text.contains("TOKEN_IN_URL") || text.contains("URL"),
            "{text}"
        );

        assert!(!text.contains(&root));
    }

    let browser = create(&fixture, &root, token("site", &[Role::Browser]))
        .await
        .unwrap();
    for (path, key, expected) in [
        ("/sourceConfig/", &browser, 200),
        ("/sourceConfig/", &root, 400),
        ("/readyz", &browser, 400),
    ] {
        assert_eq!(
            fixture.get(&format!("{path}?p=npm&writeKey={key}")).await.0,
            expected,
            "{path}"
        );
    }

    let huge = format!(
        "GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\nauthorization: Bearer {}\r\n\r\n",
        "x".repeat(64 << 10)
    );

    let (status, _) = fixture.http(huge).await;
    assert!(status == 431 || status == 0, "{status}");
    list(&fixture, &root).await.unwrap();
}

#[tokio::test]
async fn each_role_grants_exactly_its_permissions() {
    let (fixture, root) = started(closed).await;
    let make =
        async |id: &str, roles: &[Role]| create(&fixture, &root, token(id, roles)).await.unwrap();
    let viewer = make("viewer", &[Role::View]).await;
    let editor = make("editor", &[Role::Edit]).await;
    let app = make("app", &[Role::Evaluate, Role::Track]).await;
    list(&fixture, &viewer).await.unwrap();
    list(&fixture, &editor).await.unwrap();
    let set_as = async |secret: &str| {
        FlagServiceClient::new(shown(&fixture, secret))
            .set_flag(set(checkout()))
            .await
            .map(drop)
    };

    set_as(&editor).await.unwrap();
    for lesser in [&viewer, &app] {
        let status = set_as(lesser).await.unwrap_err();
        assert_eq!(
            (status.code(), reason(&status).as_str()),
            (Code::PermissionDenied, "ROLE_MISSING")
        );

        assert!(
            status.message().contains("needs edit"),
            "{}",
            status.message()
        );
    }

    assert_eq!(
        list(&fixture, &app).await.unwrap_err().code(),
        Code::PermissionDenied
    );

    let ask = async |secret: &str| {
        let mut client = EvaluationServiceClient::new(shown(&fixture, secret));
        client.evaluate(evaluate("checkout", "ada")).await.map(drop)
    };

    ask(&app).await.unwrap();
    assert_eq!(
        ask(&viewer).await.unwrap_err().code(),
        Code::PermissionDenied
    );

    assert_eq!(ask("").await.unwrap_err().code(), Code::Unauthenticated);
    for lesser in [&viewer, &editor, &app] {
        let status = create(&fixture, lesser, token("mine", &[Role::Admin]))
            .await
            .unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied);
    }

    // Secrets are not in the list, uses are.
    let mut tokens = TokenServiceClient::new(shown(&fixture, &root));
    let all = tokens
        .list_tokens(ListTokensRequest::default())
        .await
        .unwrap()
        .into_inner()
        .tokens;

    assert_eq!(all.len(), 4);
    assert!(
        all.iter()
            .all(|token| token.last_use_time.is_some() && viewer[3..].starts_with(&all[3].key_id))
    );
}

#[tokio::test]
async fn an_agent_never_approves_whatever_it_calls_itself() {
    let (fixture, root) = started(closed).await;
    let agent = create(
        &fixture,
        &root,
        token("tuner", &[Role::Agent, Role::Operate]),
    )
    .await
    .unwrap();

    let approve = featureops_proto::v1::ApproveDecisionRequest {
        name: "environments/test/decisions/1".into(),
        ..Default::default()
    };

    let mut decisions = DecisionServiceClient::new(shown(&fixture, &agent));
    let status = decisions.approve_decision(approve).await.unwrap_err();
    assert_eq!(
        (status.code(), reason(&status).as_str()),
        (Code::PermissionDenied, "ROLE_MISSING")
    );

    for roles in [[Role::Agent, Role::Approve], [Role::Agent, Role::Admin]] {
        let status = create(&fixture, &root, token("other", &roles))
            .await
            .unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");
    }

    // It acts as an agent, whatever it calls itself.
    FlagServiceClient::new(shown(&fixture, &agent))
        .set_flag(set(checkout()))
        .await
        .unwrap();

    let resume = featureops_proto::v1::ResumeFlagRequest {
        name: "environments/test/flags/checkout".into(),
        ..Default::default()
    };

    let mut administration = AdministrationServiceClient::new(shown(&fixture, &agent));
    administration.resume_flag(resume).await.unwrap_err();
    let mut root = AdministrationServiceClient::new(shown(&fixture, &root));
    let records = root
        .list_audit(ListAuditRequest::default())
        .await
        .unwrap()
        .into_inner()
        .records;

    let by = records[0].principal.clone().unwrap();
    assert_eq!(
        (by.kind(), by.id.as_str(), by.verified),
        (Kind::Agent, "tuner", true)
    );

    assert!(!records[0].refused.is_empty());
}

#[tokio::test]
async fn a_stream_ends_within_seconds_of_its_tokens_end() {
    let (fixture, root) = started(closed).await;
    let viewer = create(&fixture, &root, token("viewer", &[Role::View]))
        .await
        .unwrap();
    let tracker = create(
        &fixture,
        &root,
        token("tracker", &[Role::Track, Role::Evaluate]),
    )
    .await
    .unwrap();

    let mut administration = AdministrationServiceClient::new(shown(&fixture, &viewer));
    let mut tail = administration
        .tail_audit(TailAuditRequest::default())
        .await
        .unwrap()
        .into_inner();

    let (events, batches) = tokio::sync::mpsc::channel::<FactBatch>(1);
    let mut client = FactServiceClient::new(shown(&fixture, &tracker));
    let streaming = tokio::spawn(async move {
        client
            .stream_facts(tokio_stream::wrappers::ReceiverStream::new(batches))
            .await
            .map(drop)
    });

    let (questions, asked) = tokio::sync::mpsc::channel(1);
    let mut evaluation = EvaluationServiceClient::new(shown(&fixture, &tracker));
    let answers = evaluation.evaluate_stream(tokio_stream::wrappers::ReceiverStream::new(asked));
    questions.send(evaluate("checkout", "ada")).await.unwrap();
    let mut answers = answers.await.unwrap().into_inner();
    assert!(answers.next().await.unwrap().is_ok());
    let begin = Instant::now();
    for id in ["viewer", "tracker"] {
        let revoke = RevokeTokenRequest {
            name: format!("tokens/{id}"),
            ..Default::default()
        };

        TokenServiceClient::new(shown(&fixture, &root))
            .revoke_token(revoke)
            .await
            .unwrap();
    }

    let ended = loop {
        match tail.next().await {
            Some(Ok(_)) => {}
            Some(Err(status)) => break status,
            None => panic!("ended without a reason"),
        }
    };

    assert_eq!(ended.code(), Code::Unauthenticated, "{ended:?}");
    assert_eq!(
        streaming.await.unwrap().unwrap_err().code(),
        Code::Unauthenticated
    );

    assert_eq!(
        answers.next().await.unwrap().unwrap_err().code(),
        Code::Unauthenticated
    );

    assert!(
        begin.elapsed() < Duration::from_secs(5),
        "{:?}",
        begin.elapsed()
    );

    drop((events, questions));
    assert_eq!(
        list(&fixture, &viewer).await.unwrap_err().code(),
        Code::Unauthenticated
    );
}

#[tokio::test]
async fn writes_have_a_rate_and_reads_have_none() {
    let (fixture, root) = started(|config| config.limits.writes_per_second = 2).await;
    let editor = create(&fixture, &root, token("editor", &[Role::Edit]))
        .await
        .unwrap();
    let mut flags = FlagServiceClient::new(shown(&fixture, &editor));
    let mut refused = None;
    for _ in 0..10 {
        if let Err(status) = flags.set_flag(set(checkout())).await {
            refused = Some(status);
        }
    }

    let status = refused.unwrap();
    assert_eq!(
        (status.code(), reason(&status).as_str()),
        (Code::ResourceExhausted, "TOO_MANY_REQUESTS")
    );

    let wait = status
        .get_details_retry_info()
        .unwrap()
        .retry_delay
        .unwrap();

    assert!(wait <= Duration::from_secs(1));
    for _ in 0..50 {
        list(&fixture, &editor).await.unwrap();
    }
    tokio::time::sleep(wait + Duration::from_millis(50)).await;
    flags.set_flag(set(checkout())).await.unwrap();
}

#[tokio::test]
async fn a_lost_admin_token_is_recovered_through_the_data_folder() {
    let (fixture, _lost) = started(closed).await;
    let Fixture { node, folder, .. } = fixture;
    node.shutdown().await;
    let again = fixture::start_set(&folder, |config| {
        closed(config);
        config.recover_admin = true;
    })
    .await
    .unwrap();

    let channel = fixture::channel(again.local_addr()).await;
    let fixture = Fixture {
        node: again,
        folder,
        channel,
    };

    let file = fixture.folder.path().join("data").join("admin.token");
    let mode =
        std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(&file).unwrap().permissions());
    assert_eq!(mode & 0o777, 0o600);
    let secret = std::fs::read_to_string(&file).unwrap().trim().to_owned();
    list(&fixture, &secret).await.unwrap();
    let mut administration = AdministrationServiceClient::new(shown(&fixture, &secret));
    let records = administration
        .list_audit(ListAuditRequest::default())
        .await
        .unwrap()
        .into_inner()
        .records;

    let made = records
        .iter()
        .find(|record| record.action == "token.create")
        .unwrap();

    let by = made.principal.clone().unwrap();
    assert_eq!((by.kind(), by.id.as_str()), (Kind::System, "recovery"));
}

#[tokio::test]
async fn beyond_loopback_takes_tls_and_a_token() {
    let folder = tempfile::tempdir().unwrap();
    let beyond = |config: &mut NodeConfig| config.listen = "0.0.0.0:0".parse().unwrap();
    let error = fixture::start_set(&folder, beyond)
        .await
        .err()
        .unwrap()
        .message;

    assert!(
        error.contains("--tls-cert") && error.contains("plain_text"),
        "{error}"
    );

    let error = fixture::start_set(&folder, |config| {
        beyond(config);
        config.plain_text = true;
    })
    .await
    .err()
    .unwrap()
    .message;

    assert!(
        error.contains("--role admin") && error.contains("--recover-admin"),
        "{error}"
    );

    let node = fixture::start_set(&folder, |config| {
        beyond(config);
        config.plain_text = true;
        config.recover_admin = true;
    })
    .await
    .unwrap();

    let address = format!("127.0.0.1:{}", node.local_addr().port())
        .parse()
        .unwrap();
    let channel = fixture::channel(address).await;
    let fixture = Fixture {
        node,
        folder,
        channel,
    };

    assert_eq!(
        list(&fixture, "").await.unwrap_err().code(),
        Code::Unauthenticated
    );

    let mut evaluation = EvaluationServiceClient::new(shown(&fixture, ""));
    assert_eq!(
        evaluation
            .evaluate(evaluate("checkout", "ada"))
            .await
            .unwrap_err()
            .code(),
        Code::Unauthenticated
    );

    let (status, _) = fixture::http(
        address,
        "GET /metrics HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n",
    )
    .await;

    assert_eq!(status, 401);
    let secret = std::fs::read_to_string(fixture.folder.path().join("data/admin.token")).unwrap();
    list(&fixture, secret.trim()).await.unwrap();
}
