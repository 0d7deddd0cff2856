//! An address is one person, however they sign in and whatever characters it has.

use featureops_proto::v1;
use featureops_simulation::story::{HOUR, Person, Story};
use tonic::Status;

use super::browser::Browser;
use super::{ADA, PASSWORD, invite, play};
use crate::stories::assert_says;

const ROLES: &str = "--role edit --role approve";
const ADDRESSES: [&str; 3] = [ADA, "o'brien@example.com", "a+b@example.com"];

/// Creates the token that the console issues at single sign-on, and returns its secret.
fn single_sign_on(story: &Story, root: &Person<'_>, address: &str) -> String {
    let id = match address {
        "o'brien@example.com" => {
            "sso.obrien:example.com:51a228e25e7c90b9ea59784be16db963".to_owned()
        }
        "a+b@example.com" => "sso.ab:example.com:7b97e2cd5da4e9d5ce4a2db7d2cb1c40".to_owned(),
        plain => format!("sso:{}", plain.replace('@', ":")),
    };
    let end_ms = story.now_ms() + HOUR.as_millis() as i64;
    let token = v1::Token {
        name: format!("tokens/{id}"),
        roles: vec![
            v1::token::Role::Edit.into(),
            v1::token::Role::Approve.into(),
        ],
        single_sign_on: true,
        expire_time: Some(featureops_proto::timestamp(end_ms)),
        ..Default::default()
    };
    let request = v1::CreateTokenRequest {
        token: Some(token),
        ..Default::default()
    };
    root.call(request).unwrap().secret
}

/// Requests that a new flag be turned on. The request has the flag's key as its id.
fn request(story: &Story, root: &Person<'_>, secret: &str, flag: &str) {
    root.run(&format!("flag create {flag}"));
    story.operator().run(&format!(
        "--token {secret} change submit --id {flag} --reason Launch --request-approval -- flag on {flag}"
    ));
}

fn approve(browser: &Browser<'_>, secret: &str, id: &str) -> Result<(), Status> {
    let name = format!("environments/production/changes/{id}");
    let change = browser.call(secret, v1::GetChangeRequest { name })?;
    let request = v1::ReviewChangeRequest {
        name: change.name,
        etag: change.etag,
        ..Default::default()
    };
    browser.call(secret, request).map(drop)
}

#[test]
fn nobody_approves_their_own_request_by_signing_in_another_way() {
    play(|story, root, browser| {
        // Her address differs from one of the others only by the plus sign.
        let colleague = single_sign_on(story, root, "ab@example.com");
        for (index, address) in ADDRESSES.into_iter().enumerate() {
            let link = invite(root, &format!("\"{address}\" {ROLES}"));
            let session = browser.join(&link, PASSWORD).unwrap();
            let rotated = root.json(&format!("token rotate \"{address}\""));
            let own_secret = rotated["secret"].as_str().unwrap();
            let from_provider = single_sign_on(story, root, address);

            for (way, author, approver) in [
                ("provider", from_provider.as_str(), &session),
                ("token", own_secret, &from_provider),
            ] {
                let flag = format!("{way}-{index}");
                request(story, root, author, &flag);
                let refused = approve(browser, approver, &flag).unwrap_err();
                assert_says(refused.message(), "your own change");
                approve(browser, &colleague, &flag).unwrap();
            }
        }
    });
}

#[test]
fn an_address_with_an_apostrophe_or_a_plus_sign_names_only_its_owner() {
    play(|story, root, browser| {
        let teams_of = |id: &str| {
            let who = v1::Principal {
                id: id.to_owned(),
                ..Default::default()
            };
            story.host().replica.read(|state| state.teams_of(&who))
        };
        for (address, id, similar) in [
            (
                "O'Brien@example.com",
                "o:apos:brien:example.com",
                "obrien@example.com",
            ),
            ("a+b@example.com", "a:plus:b:example.com", "a-b@example.com"),
        ] {
            let other = invite(root, &format!("{similar} --role view"));
            let other = browser.join(&other, PASSWORD).unwrap();
            let link = invite(root, &format!("\"{address}\" --role view"));
            browser.join(&link, PASSWORD).unwrap();
            let session = browser.sign_in(address, PASSWORD).unwrap();
            assert_eq!(browser.person(&session).as_deref(), Some(id));
            assert_says(&root.run(&format!("audit list --by \"{address}\"")), id);

            let team = root.attempt(&format!("team set shop --member \"{address}\""));
            assert_eq!((team.exit_code, team.stderr.as_str()), (0, ""));
            let from_provider = single_sign_on(story, root, &address.to_lowercase());
            for (secret, is_member) in [(&session, true), (&from_provider, true), (&other, false)] {
                let teams = teams_of(&browser.person(secret).unwrap());
                assert_eq!(teams == ["shop"], is_member, "{address}");
            }

            root.run(&format!("token revoke \"{address}\""));
            assert_eq!(browser.person(&session), None);
            assert!(browser.person(&other).is_some());
        }
    });
}
