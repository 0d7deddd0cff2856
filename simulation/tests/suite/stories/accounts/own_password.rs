//! A person changes their own password by giving the current one.

use featureops_proto::log::change_account::{Change, CreateFirst, Secret};
use featureops_proto::log::{self, entry};
use featureops_proto::v1;
use featureops_simulation::story::{MINUTE, SECOND, Story};
use tonic::Status;

use super::browser::{Browser, join_request, sign_in_request};
use super::{
    ADA, ADAS_ID, NEW_PASSWORD, PASSWORD, add_ada, config, invitation_for, invite, play, reason,
};
use crate::stories::assert_says;

fn change_request(current: &str, new: &str) -> v1::SignInRequest {
    v1::SignInRequest {
        new_password: Some(new.to_owned()),
        ..sign_in_request(ADA, current)
    }
}

/// Returns the new session.
fn change(browser: &Browser<'_>, current: &str, new: &str) -> Result<String, Status> {
    let answer = browser.call("", change_request(current, new));
    answer.map(|answer| answer.session)
}

#[test]
fn a_new_password_ends_the_other_sessions_on_every_node() {
    Story::play_on_three(1, |story, peers| {
        let root = story.operator().invite("root", "--role admin");
        story.wait(SECOND);
        let [second, third] = peers.each_ref().map(|peer| Browser::at(story, peer));
        add_ada(&root, &second);
        story.wait(SECOND);
        let phone = third.sign_in(ADA, PASSWORD).unwrap();

        let laptop = change(&second, PASSWORD, NEW_PASSWORD).unwrap();
        story.wait(SECOND);
        for node in [&second, &third] {
            assert_eq!(node.person(&phone), None);
            assert_eq!(node.person(&laptop).as_deref(), Some(ADAS_ID));
            assert_eq!(reason(node.sign_in(ADA, PASSWORD)), "SIGN_IN_FAILED");
            node.sign_in(ADA, NEW_PASSWORD).unwrap();
        }
        let audit = root.json("audit list --action token.set_password");
        assert_eq!(audit["records"].as_array().unwrap().len(), 2, "{audit}");
    });
}

#[test]
fn a_reset_on_another_node_overtakes_a_change() {
    Story::play_on_three(1, |story, peers| {
        let root = story.operator().invite("root", "--role admin");
        story.wait(SECOND);
        let [slow, fast] = peers.each_ref().map(|peer| Browser::at(story, peer));
        add_ada(&root, &fast);
        story.wait(SECOND);
        peers[0].slow_down(2 * SECOND);

        let admin = root.connection();
        let reset = async {
            tokio::time::sleep(SECOND).await;
            admin.call(invitation_for(ADAS_ID)).await.unwrap().link
        };
        let late = slow.send("", change_request(PASSWORD, NEW_PASSWORD));
        let (late, link) = story.block_on(async { tokio::join!(late, reset) });

        assert_eq!(reason(late), "SIGN_IN_FAILED");
        let audit = root.run("-o json audit list --action token.set_password");
        assert!(audit.contains("was reset during the change"), "{audit}");
        assert_eq!(reason(fast.sign_in(ADA, NEW_PASSWORD)), "SIGN_IN_FAILED");
        fast.join(&link, PASSWORD).unwrap();
    });
}

#[test]
fn wrong_guesses_share_the_limits_of_signing_in() {
    play(|story, root, browser| {
        let session = add_ada(root, browser);
        let guess = "a wrong password";
        for _ in 0..3 {
            let refused = change(browser, guess, NEW_PASSWORD).unwrap_err();
            assert_says(refused.message(), "current password is wrong");
        }
        for _ in 0..2 {
            assert_eq!(reason(browser.sign_in(ADA, guess)), "SIGN_IN_FAILED");
        }
        assert_eq!(reason(browser.sign_in(ADA, PASSWORD)), "TOO_MANY_REQUESTS");
        assert_eq!(
            reason(change(browser, PASSWORD, NEW_PASSWORD)),
            "TOO_MANY_REQUESTS"
        );
        assert!(browser.person(&session).is_some());

        story.wait(MINUTE);
        change(browser, PASSWORD, NEW_PASSWORD).unwrap();
    });
}

#[test]
fn a_refused_change_changes_nothing_and_an_accepted_one_ends_the_open_link() {
    play(|_, root, browser| {
        let link = invite(root, &format!("{ADA} --role admin"));
        let session = browser.join(&link, PASSWORD).unwrap();
        let own_link = browser
            .call(&session, invitation_for(ADAS_ID))
            .unwrap()
            .link;

        for (new, advice) in [
            ("", "at least 15"),
            ("sunshine12345678", "too common"),
            (ADA, "your name"),
            (PASSWORD, "current"),
        ] {
            assert_says(
                change(browser, PASSWORD, new).unwrap_err().message(),
                advice,
            );
        }
        let with_link = v1::SignInRequest {
            new_password: Some(NEW_PASSWORD.to_owned()),
            ..join_request(&own_link, PASSWORD)
        };
        assert_says(
            browser.call("", with_link).unwrap_err().message(),
            "takes neither",
        );
        assert!(browser.person(&session).is_some());

        change(browser, PASSWORD, NEW_PASSWORD).unwrap();
        assert_eq!(
            reason(browser.join(&own_link, PASSWORD)),
            "INVITATION_INVALID"
        );
    });
}

#[test]
fn a_password_from_before_the_present_rules_still_signs_in() {
    const SHORT: &str = "twelve chars";
    const HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$MDEyMzQ1Njc4OWFiY2RlZg$afkpV/pMuPQW/sdDSh3fRyxgf0vZ9jp4ElhMDq+1lRU";

    Story::play_on(config(), 1, |story| {
        let browser = Browser::local(story);
        let refused = browser.create_first(ADA, SHORT).unwrap_err();
        assert_says(refused.message(), "at least 15");

        // What an earlier release wrote for that password.
        let secret = |byte: u8| Secret {
            hash: vec![byte; 32],
            key_id: format!("{byte:016x}"),
        };
        let first = CreateFirst {
            token_secret: Some(secret(1)),
            password_hash: HASH.to_owned(),
            session: Some(secret(2)),
        };
        let entry = log::Entry {
            principal: Some(v1::Principal {
                kind: v1::principal::Kind::Human.into(),
                id: ADAS_ID.to_owned(),
                verified: false,
            }),
            command: Some(entry::Command::ChangeAccount(log::ChangeAccount {
                name: format!("tokens/{ADAS_ID}"),
                token_time_ms: 0,
                change: Some(Change::CreateFirst(first)),
            })),
            ..Default::default()
        };
        let host = story.host();
        story.block_on(host.replica.propose(&entry)).unwrap();
        story.wait(SECOND);

        let session = browser.sign_in(ADA, SHORT).unwrap();
        assert_eq!(browser.person(&session).as_deref(), Some(ADAS_ID));
        change(&browser, SHORT, NEW_PASSWORD).unwrap();
    });
}
