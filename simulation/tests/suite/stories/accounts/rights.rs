//! A session has its person's rights, in the console only, and nothing shows a hash.

use axum::http::Request;
use featureops_api::rpc::relay_service_client::RelayServiceClient;
use featureops_cluster::Fold as _;
use featureops_core::access::secret;
use featureops_proto::v1;
use featureops_simulation::story::{SECOND, Story};
use prost::Message as _;

use super::browser::{Browser, first_request, secret_of, sign_in_request};
use super::{ADA, ADAS_ID, PASSWORD, add_ada, config, invitation_for, invite, play, reason};
use crate::stories::assert_says;

#[test]
fn the_api_takes_neither_a_session_nor_a_password_nor_a_link() {
    Story::play_on(config(), 1, |story| {
        let operator = story.operator();
        assert_eq!(
            reason(operator.call(first_request(ADA, PASSWORD))),
            "CONSOLE_ONLY"
        );
        let root = operator.invite("root", "--role admin");
        let browser = Browser::local(story);
        let link = invite(&root, &format!("{ADA} --role admin"));
        let session = browser.join(&link, PASSWORD).unwrap();
        let open_link = secret_of(&invite(&root, "ben --role admin"));

        assert_eq!(
            reason(operator.call(sign_in_request(ADA, PASSWORD))),
            "TOKEN_MISSING"
        );
        assert_eq!(
            reason(root.call(sign_in_request(ADA, PASSWORD))),
            "CONSOLE_ONLY"
        );
        assert_eq!(
            reason(root.call(v1::GetSignInOptionsRequest::default())),
            "CONSOLE_ONLY"
        );
        let sign_out = v1::SignOutRequest {
            session: session.clone(),
        };
        assert_eq!(reason(root.call(sign_out)), "CONSOLE_ONLY");
        let over_grpc = operator.attempt(&format!("flag list --token {session}"));
        assert_says(&over_grpc.stderr, "unknown token");

        let connection = operator.connection();
        let status = |path: &str, header: &str, credential: &str| {
            let request = Request::post(path)
                .header("content-type", "application/json")
                .header(header, credential)
                .header("referer", "http://127.0.0.1:7400/console/");
            let body = if path.starts_with("/ofrep") {
                r#"{"context":{}}"#
            } else {
                "{}"
            };
            let response = story.block_on(connection.http(request.body(body.into()).unwrap()));
            response.status().as_u16()
        };

        for (path, header) in [
            ("/featureops.v1.OverviewService/GetCaller", "authorization"),
            ("/ofrep/v1/evaluate/flags", "authorization"),
            ("/ofrep/v1/evaluate/flags", "x-api-key"),
        ] {
            assert_ne!(status(path, header, root.secret().unwrap()), 401, "{path}");
            for credential in [session.as_str(), PASSWORD, open_link.as_str()] {
                assert_eq!(status(path, header, credential), 401, "{path} {header}");
            }
        }
        assert_eq!(browser.person(&session).as_deref(), Some(ADAS_ID));
    });
}

#[test]
fn no_answer_and_no_relay_gets_a_hash_and_the_state_has_no_secret() {
    play(|story, root, browser| {
        root.run("flag create sale");
        let session = add_ada(root, browser);
        let link = secret_of(&invite(root, "ben --role view"));
        let tokens = root.call(v1::ListTokensRequest::default()).unwrap();
        let audit = root.call(v1::ListAuditRequest::default()).unwrap();
        let has_action = |action| audit.records.iter().any(|record| record.action == action);
        assert!(has_action("token.invite") && has_action("token.set_password"));

        let mut request = tonic::Request::new(v1::WatchRulesRequest {
            parent: "environments/production".into(),
            takes_differences: true,
            ..Default::default()
        });
        let bearer = format!("Bearer {}", root.secret().unwrap());
        request
            .metadata_mut()
            .insert("authorization", bearer.parse().unwrap());
        let update = story.block_on(async {
            let mut relay = RelayServiceClient::new(root.connection().channel());
            let mut updates = relay.watch_rules(request).await.unwrap().into_inner();
            updates.message().await.unwrap().unwrap()
        });
        assert_eq!(update.rules.as_ref().unwrap().callers.len(), 3);

        let has =
            |bytes: &[u8], part: &[u8]| bytes.windows(part.len()).any(|window| window == part);
        let state = story.host().replica.read(|state| state.encode());
        let answers = [
            tokens.encode_to_vec(),
            audit.encode_to_vec(),
            update.encode_to_vec(),
        ]
        .concat();
        let hashes = [&session, &link].map(|text| secret::hash(text));
        for hash in [b"$argon2id$".as_slice(), &hashes[0], &hashes[1]] {
            assert!(has(&state, hash) && !has(&answers, hash));
        }
        for text in [PASSWORD, &session, &link] {
            assert!(!has(&state, text.as_bytes()) && !has(&answers, text.as_bytes()));
        }
    });
}

#[test]
fn a_relay_that_takes_no_differences_is_told_to_upgrade() {
    Story::play_on(config(), 1, |story| {
        let operator = story.operator();
        let request = v1::WatchRulesRequest::default();
        let refusal = story.block_on(async {
            let mut relay = RelayServiceClient::new(operator.connection().channel());
            relay.watch_rules(request).await.unwrap_err()
        });
        assert_eq!(refusal.code(), tonic::Code::FailedPrecondition);
        assert_says(refusal.message(), "upgrade the relay");
    });
}

#[test]
fn only_an_unlimited_admin_invites_and_only_people_are_invited() {
    play(|story, root, browser| {
        let session = add_ada(root, browser);
        let by_editor = browser.call(&session, invitation_for("root"));
        assert_eq!(reason(by_editor), "ROLE_MISSING");
        story.wait(SECOND);
        assert_says(&root.run("audit list --action request"), ADAS_ID);

        root.run("environment set staging");
        for (name, rights) in [
            ("local-admin", "--role admin --in staging"),
            ("shop-admin", "--role admin --flags shop-"),
            ("editor", "--role edit --role approve --role operate"),
            ("tuner", "--role agent"),
        ] {
            let limited = root.invite(name, rights);
            for arguments in [ADA, "root", "root --cancel", "new --role view --in staging"] {
                let refused = limited.attempt(&format!("token invite {arguments}"));
                assert_says(&refused.stderr, &format!("token '{name}'"));
            }
        }
        assert!(browser.person(&session).is_some());

        root.run("token create shop --role evaluate --role view");
        for arguments in ["tuner", "shop", "bot --role agent", "site --role browser"] {
            let refused = root.attempt(&format!("token invite {arguments}"));
            assert_says(&refused.stderr, "only people get a password");
        }
        assert_says(
            &root.attempt("token invite nobody").stderr,
            "no such person",
        );
        let taken = root.attempt(&format!("token invite {ADA} --role admin"));
        assert_says(&taken.stderr, "already exists");
    });
}

#[test]
fn a_session_follows_its_persons_roles_and_never_approves_their_own_request() {
    play(|_, root, browser| {
        let author = root.invite("ben", "--role edit --role approve");
        let session = browser.join(&invite(root, "ben"), PASSWORD).unwrap();
        let colleague = add_ada(root, browser);
        root.run("flag create sale");
        root.run("change policy --require-approval");
        author.run("change submit --id launch --reason why -- flag on sale");
        let name = "environments/production/changes/launch";
        let request = v1::GetChangeRequest { name: name.into() };
        let etag = root.call(request).unwrap().etag;

        let approve = |session: &str| {
            let request = v1::ReviewChangeRequest {
                name: name.into(),
                etag: etag.clone(),
                ..Default::default()
            };
            browser.call(session, request)
        };
        assert_says(approve(&session).unwrap_err().message(), "your own change");
        assert_eq!(reason(approve(&colleague)), "ROLE_MISSING");
        root.run(&format!("token update {ADA} --add-role approve"));
        approve(&colleague).unwrap();
    });
}

#[test]
fn everyone_who_can_be_invited_can_join_and_sign_in_and_out() {
    play(|_, root, browser| {
        root.run("environment set staging");
        root.run("team set web --member in-team");
        for (name, rights) in [
            ("in-team", "--role member --role edit"),
            ("no-team", "--role member"),
            ("on-call", "--role member --role edit --role operate/all"),
            ("local", "--role admin --in staging"),
        ] {
            let link = invite(root, &format!("{name} {rights}"));
            browser.join(&link, PASSWORD).unwrap();
            let session = browser.sign_in(name, PASSWORD).unwrap();
            assert_eq!(browser.person(&session).as_deref(), Some(name));
            browser.call(&session, invitation_for("root")).unwrap_err();

            browser.sign_out(&session);
            assert_eq!(browser.person(&session), None, "{name}");
        }
    });
}

#[test]
fn a_team_knows_an_invited_person_by_their_address() {
    play(|_, root, _| {
        invite(root, &format!("{ADA} --role edit"));
        let warnings = |member: &str| {
            let answer = root.attempt(&format!("team set web --member {member}"));
            assert_eq!(answer.exit_code, 0, "{}", answer.stderr);
            answer.stderr
        };
        assert!(!warnings(ADA).contains("No token has"));
        assert_says(&warnings("ada:example.con"), "No token has");
    });
}
