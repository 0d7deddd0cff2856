//! What is lost, expires or is deleted over months.

use featureops_proto::v1::{Outcome, RelayStatus, ReportOutcomesRequest, ReportRelayRequest};
use featureops_simulation::story::{DAY, MINUTE, Person, Story};

use super::{unwrapped, users_with};

fn fails(admin: &Person<'_>, check: &str) -> bool {
    admin
        .attempt("doctor")
        .stderr
        .contains(&format!("{check}: "))
}

#[test]
fn a_lost_relay_is_named_until_someone_removes_it() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        admin.run("flag create till");
        let status = RelayStatus {
            name: "osaka".into(),
            id: "0a".into(),
            ..Default::default()
        };

        admin
            .call(ReportRelayRequest {
                status: Some(status),
                ..Default::default()
            })
            .unwrap();

        assert!(!fails(&admin, "relays"));
        story.skip(3 * DAY);
        assert!(fails(&admin, "relays"));
        assert!(
            unwrapped(&admin.run("trip till --reason Errors"))
                .contains("not confirmed by relay osaka")
        );

        admin.run("cluster remove --relay osaka");
        assert!(!fails(&admin, "relays"));
    });
}

#[test]
fn a_token_in_use_fails_a_check_two_weeks_before_it_expires() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        admin.run("flag create till");
        admin.invite("unused", "--role evaluate --expires +5d");
        let shop = admin.invite("shop", "--role evaluate --expires +15d");
        users_with(&shop, "till", 1);
        assert!(!fails(&admin, "tokens"));
        story.skip(2 * DAY);
        assert!(fails(&admin, "tokens"));
        admin.run("token revoke shop");
        assert!(!fails(&admin, "tokens"));
    });
}

#[test]
fn only_a_person_deletes_an_environment_and_not_while_it_is_in_use() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        admin.run("environment set japan");
        admin.run("flag create till");
        assert_eq!(
            admin.attempt("environment delete japan --dry-run").stderr,
            "dry run: nothing was written\n"
        );

        let shop = admin.invite("shop", "--role evaluate --in japan");
        let request = featureops_proto::v1::EvaluateRequest {
            flag: "till".into(),
            ..Default::default()
        };

        assert_eq!(shop.call(request).unwrap().variant(), "off");
        story.wait(5 * MINUTE);
        assert!(
            admin
                .invite("bot", "--role agent")
                .attempt("environment delete japan")
                .stderr
                .contains("only a person")
        );

        assert!(
            unwrapped(&admin.attempt("environment delete japan").stderr)
                .contains("in use, with 1 request in the last day and 1 application token")
        );
        assert!(admin.run("environment list").contains("japan"));
    });
}

#[test]
fn a_sender_that_ran_on_after_the_backup_is_heard_by_the_restored_cluster() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        admin.run("flag create till");
        admin.run("metric set sale --kind proportion");
        let is_duplicate = |producer: &str, sequence| {
            let request = ReportOutcomesRequest {
                environment: "production".into(),
                producer: producer.into(),
                sequence,
                outcomes: vec![Outcome {
                    metric: "sale".into(),
                    unit: "ada".into(),
                    ..Default::default()
                }],
            };
            let response = admin.call(request).map_err(|status| status.code());
            response.map(|response| response.duplicate)
        };
        assert_eq!(is_duplicate("shop", 7), Ok(false));
        story.restore_with_hold(&admin);

        // What the backup has still counts once.
        assert_eq!(is_duplicate("shop", 7), Ok(true));

        // This number shares its place in the window with 7.
        let far = 7 + (1 << 40);
        assert_eq!(is_duplicate("shop", far + 1), Ok(false));
        assert_eq!(is_duplicate("shop", far), Ok(false));
        assert_eq!(is_duplicate("shop", far), Ok(true));

        // Only the first batch may jump.
        assert_eq!(is_duplicate("shop", 2 * far), Err(tonic::Code::OutOfRange));
    });
}
