//! What ends a session, on every node and after a restore.

use featureops_core::access::console::PasswordSettings;
use featureops_core::access::{Access, Anonymous, Now};
use featureops_core::limits::Limits;
use featureops_proto::log::ReceiptKey;
use featureops_simulation::story::{HOUR, MINUTE, SECOND, Story};
use featureops_state::accounts::MAX_SESSIONS;
use featureops_state::{Restoration, State};

use super::browser::{Browser, join_request, sign_in_request};
use super::{
    ADA, ADAS_ID, NEW_PASSWORD, PASSWORD, add_ada, config, invitation_for, invite, play, reason,
};

#[test]
fn a_sign_out_a_reset_and_a_revocation_end_sessions_on_every_node() {
    Story::play_on_three(1, |story, peers| {
        let root = story.operator().invite("root", "--role admin");
        story.wait(SECOND);
        let [second, third] = peers.each_ref().map(|peer| Browser::at(story, peer));
        let works = |session: &str| {
            story.wait(SECOND);
            [&second, &third].map(|node| node.person(session).is_some())
        };

        let laptop = add_ada(&root, &second);
        let phone = third.sign_in(ADA, PASSWORD).unwrap();
        assert_eq!([works(&laptop), works(&phone)], [[true; 2]; 2]);
        third.sign_out(&laptop);
        third.sign_out(&laptop);
        assert_eq!([works(&laptop), works(&phone)], [[false; 2], [true; 2]]);

        let link = invite(&root.at(&peers[0]), ADA);
        assert_eq!(works(&phone), [false; 2]);
        assert_eq!(reason(third.sign_in(ADA, PASSWORD)), "SIGN_IN_FAILED");
        let renewed = third.join(&link, NEW_PASSWORD).unwrap();
        assert_eq!(reason(second.join(&link, PASSWORD)), "INVITATION_INVALID");
        assert_eq!(reason(second.sign_in(ADA, PASSWORD)), "SIGN_IN_FAILED");
        assert_eq!(works(&renewed), [true; 2]);

        root.run(&format!("token revoke {ADA}"));
        assert_eq!(works(&renewed), [false; 2]);
        assert_eq!(reason(second.sign_in(ADA, NEW_PASSWORD)), "SIGN_IN_FAILED");
    });
}

#[test]
fn a_reset_on_another_node_overtakes_a_sign_in_with_the_old_password() {
    Story::play_on_three(1, |story, peers| {
        let root = story.operator().invite("root", "--role admin");
        story.wait(SECOND);
        let [slow, fast] = peers.each_ref().map(|peer| Browser::at(story, peer));
        add_ada(&root, &fast);
        peers[0].slow_down(2 * SECOND);

        let admin = root.connection();
        let reset = async {
            tokio::time::sleep(SECOND).await;
            let link = admin.call(invitation_for(ADAS_ID)).await.unwrap().link;
            fast.send("", join_request(&link, NEW_PASSWORD)).await
        };
        let late = slow.send("", sign_in_request(ADA, PASSWORD));
        let (late, reset) = story.block_on(async { tokio::join!(late, reset) });

        assert_eq!(reason(late), "SIGN_IN_FAILED");
        assert!(fast.person(&reset.unwrap().session).is_some());
        let audit = root.run("-o json audit list --action token.sign_in");
        assert!(audit.contains("was reset during the sign-in"), "{audit}");
    });
}

#[test]
fn a_link_for_oneself_changes_nothing_until_it_is_used() {
    Story::play_on(config(), 1, |story| {
        let browser = Browser::local(story);
        let session = browser.create_first(ADA, PASSWORD).unwrap();
        let link = browser
            .call(&session, invitation_for(ADAS_ID))
            .unwrap()
            .link;
        assert!(browser.person(&session).is_some());
        browser.sign_in(ADA, PASSWORD).unwrap();

        browser.join(&link, NEW_PASSWORD).unwrap();
        assert_eq!(browser.person(&session), None);
        assert_eq!(reason(browser.sign_in(ADA, PASSWORD)), "SIGN_IN_FAILED");
    });
}

#[test]
fn a_session_outlasts_a_restart_and_ends_after_twelve_hours() {
    Story::play_on(config(), 1, |story| {
        let root = story.operator().invite("root", "--role admin");
        let session = add_ada(&root, &Browser::local(story));
        story.restart_after(SECOND);
        story.skip(12 * HOUR - 2 * MINUTE);

        let browser = Browser::local(story);
        assert!(browser.person(&session).is_some());
        story.skip(3 * MINUTE);
        assert_eq!(browser.person(&session), None);
        let token = root.json(&format!("token get {ADA}"));
        assert!(
            token["lastUseTime"].as_str().unwrap().contains("T11:5"),
            "{token}"
        );
        browser.sign_in(ADA, PASSWORD).unwrap();
    });
}

#[test]
fn a_further_session_ends_the_oldest() {
    play(|_, root, browser| {
        let oldest = add_ada(root, browser);
        let later =
            Vec::from_iter((0..MAX_SESSIONS).map(|_| browser.sign_in(ADA, PASSWORD).unwrap()));
        assert_eq!(browser.person(&oldest), None);
        assert!(
            later
                .iter()
                .all(|session| browser.person(session).is_some())
        );
    });
}

#[test]
fn a_rotation_keeps_the_password_and_revives_no_session() {
    play(|story, root, browser| {
        let holder = root.invite("ben", "--role edit --expires +1h");
        let session = browser.join(&invite(root, "ben"), PASSWORD).unwrap();
        holder.run("flag list");
        root.run("token rotate ben --overlap 0");
        assert_ne!(holder.attempt("flag list").exit_code, 0);
        assert!(browser.person(&session).is_some());

        story.skip(HOUR + MINUTE);
        assert_eq!(browser.person(&session), None);
        assert_eq!(reason(browser.sign_in("ben", PASSWORD)), "SIGN_IN_FAILED");
        assert_eq!(reason(root.call(invitation_for("ben"))), "WRONG_STATE");

        root.run("token rotate ben --expires +30d");
        assert_eq!(browser.person(&session), None);
        browser.sign_in("ben", PASSWORD).unwrap();
    });
}

/// `tests/deploy/test_passwords.py` restores a real backup.
#[test]
fn a_restore_keeps_passwords_and_ends_sessions_and_links() {
    play(|story, root, browser| {
        add_ada(root, browser);
        invite(root, "ben --role admin");
        let mut state = story.host().replica.copy();
        let password = state.password_of(ADAS_ID, story.now_ms()).unwrap();
        let open = |state: &State| {
            let account = state.token("ben").unwrap().account.unwrap();
            let has_link = account.invitation_expire_time.is_some();
            (state.session_secrets().count(), has_link)
        };
        assert_eq!(open(&state), (1, true));

        let restoration = Restoration {
            cluster: "restored".into(),
            receipt_key: ReceiptKey {
                id: state.free_receipt_key_id(),
                key: vec![1; 16],
            },
            release: String::new(),
            position: state.position() + 1,
        };
        state.restore(&restoration).unwrap();
        assert_eq!(open(&state), (0, false));
        assert_eq!(state.password_of(ADAS_ID, story.now_ms()), Some(password));
    });
}

#[test]
fn a_node_with_passwords_off_knows_no_session() {
    play(|story, root, browser| {
        let session = add_ada(root, browser);
        let mut headers = axum::http::HeaderMap::new();
        headers.insert(
            "authorization",
            format!("Bearer {session}").parse().unwrap(),
        );
        let uri = "/featureops.v1.OverviewService/GetCaller".parse().unwrap();
        let now = Now {
            log_ms: story.now_ms(),
            monotonic_ms: 0,
        };

        for are_on in [true, false] {
            let access = Access::new(&Anonymous::Nowhere, true, &Limits::default());
            let access = access.with_passwords(PasswordSettings {
                are_on,
                ..PasswordSettings::default()
            });
            story.host().replica.read(|state| access.publish(state));
            let admitted = access.admit_console(None, &uri, &headers, now);
            assert_eq!(admitted.is_some(), are_on);
        }
    });
}
