//! The first account, and links: each works once, expires, and can be revoked.

use featureops_proto::v1;
use featureops_proto::v1::sign_in_options::Passwords;
use featureops_simulation::story::{DAY, HOUR, MINUTE, Story};

use super::browser::{Browser, first_request, join_request};
use super::{
    ADA, ADAS_ID, NEW_PASSWORD, PASSWORD, add_ada, config, invitation_for, invite, play, reason,
};
use crate::stories::assert_says;

#[test]
fn only_a_local_visitor_creates_the_first_admin_and_is_then_signed_in() {
    Story::play_on(config(), 1, |story| {
        let proxied = Browser::remote(story, "192.0.2.1");
        assert!(!proxied.options("").unwrap().may_create_first_account);
        let refused = proxied.create_first(ADA, PASSWORD);
        assert_eq!(reason(refused), "FIRST_ACCOUNT_REFUSED");
        let early = story.operator().attempt("token invite ada --role admin");
        assert_says(&early.stderr, "create the first admin");

        let local = Browser::local(story);
        assert!(local.options("").unwrap().may_create_first_account);
        assert_eq!(reason(local.create_first(ADA, "short")), "INVALID_ARGUMENT");
        assert_eq!(
            reason(local.create_first("a/b", PASSWORD)),
            "INVALID_ARGUMENT"
        );
        let session = local.create_first(" Ada@Example.com", PASSWORD).unwrap();
        assert_eq!(local.person(&session).as_deref(), Some(ADAS_ID));
        local
            .call(&session, v1::ListTokensRequest::default())
            .unwrap();

        assert_ne!(story.operator().attempt("flag list").exit_code, 0);
        assert!(!local.options("").unwrap().may_create_first_account);
        let again = local.create_first(ADA, NEW_PASSWORD);
        assert_eq!(reason(again), "FIRST_ACCOUNT_REFUSED");
        local.sign_in("ADA@example.com", PASSWORD).unwrap();
    });
}

#[test]
fn of_two_first_accounts_or_two_uses_of_a_link_at_once_one_counts() {
    Story::play_on(config(), 1, |story| {
        let browser = Browser::local(story);
        let race = |requests: [v1::SignInRequest; 2], refusal: &str| {
            let [one, other] = requests.map(|request| browser.send("", request));
            let (one, other) = story.block_on(async { tokio::join!(one, other) });
            let (won, lost) = if one.is_ok() {
                (one, other)
            } else {
                (other, one)
            };
            assert_eq!(reason(lost), refusal);
            won.unwrap().session
        };

        let passwords = [PASSWORD, NEW_PASSWORD];
        let firsts = passwords.map(|password| first_request(ADA, password));
        let session = race(firsts, "FIRST_ACCOUNT_REFUSED");
        let link = browser
            .call(&session, invitation_for(ADAS_ID))
            .unwrap()
            .link;
        let joins = passwords.map(|password| join_request(&link, password));
        race(joins, "INVITATION_INVALID");

        let works = passwords.map(|password| browser.sign_in(ADA, password).is_ok());
        assert_ne!(works[0], works[1]);
    });
}

#[test]
fn a_link_works_once() {
    play(|_, root, browser| {
        let link = invite(root, "Ada@Example.com --role edit");
        assert!(link.starts_with("http://"), "{link}");
        assert_eq!(reason(browser.sign_in(ADA, "")), "SIGN_IN_FAILED");

        // Neither a look at the link nor a weak password uses it up.
        let options = browser.options(&link).unwrap();
        assert_eq!(
            (options.invited.as_str(), options.is_reset),
            (ADAS_ID, false)
        );
        assert_eq!(reason(browser.join(&link, ADA)), "INVALID_ARGUMENT");
        let session = browser.join(&link, PASSWORD).unwrap();

        assert_eq!(reason(browser.options(&link)), "INVITATION_INVALID");
        assert_eq!(
            reason(browser.join(&link, NEW_PASSWORD)),
            "INVITATION_INVALID"
        );
        assert_eq!(browser.person(&session).as_deref(), Some(ADAS_ID));
        browser.sign_in(ADA, PASSWORD).unwrap();
    });
}

#[test]
fn a_link_expires() {
    play(|story, root, browser| {
        let short = invite(root, "ben --role view --valid 1h");
        let usual = invite(root, "cleo --role view");
        let long = root.attempt("token invite dan --role view --valid 31d");
        assert_says(&long.stderr, "at most 30 days");
        assert_ne!(root.attempt("token get dan").exit_code, 0);

        story.skip(HOUR - MINUTE);
        browser.options(&short).unwrap();
        story.skip(2 * MINUTE);
        assert_eq!(reason(browser.join(&short, PASSWORD)), "INVITATION_EXPIRED");
        assert_says(&root.run("token get ben"), "a link expired");

        story.skip(7 * DAY - 2 * HOUR);
        browser.options(&usual).unwrap();
        story.skip(HOUR);
        assert_eq!(reason(browser.join(&usual, PASSWORD)), "INVITATION_EXPIRED");
        browser.join(&invite(root, "cleo"), PASSWORD).unwrap();
    });
}

#[test]
fn a_link_ends_when_it_is_cancelled_or_replaced_or_its_person_is_revoked() {
    play(|_, root, browser| {
        let replaced = invite(root, "ben --role view");
        let cancelled = invite(root, "ben");
        assert_eq!(reason(browser.options(&replaced)), "INVITATION_INVALID");
        root.run("token invite ben --cancel");
        assert_eq!(reason(browser.options(&cancelled)), "INVITATION_INVALID");
        let again = root.attempt("token invite ben --cancel");
        assert_says(&again.stderr, "no open link");

        let revoked = invite(root, "ben");
        root.run("token revoke ben");
        let current = invite(root, "ben --role admin");
        for link in [replaced, cancelled, revoked] {
            assert_eq!(reason(browser.join(&link, PASSWORD)), "INVITATION_INVALID");
        }
        browser.join(&current, PASSWORD).unwrap();
    });
}

#[test]
fn a_dry_run_and_a_repeated_request_show_no_link_and_change_nothing() {
    play(|_, root, browser| {
        let session = add_ada(root, browser);
        let dry_run = root.run(&format!("token invite {ADA} --dry-run"));
        assert_says(&dry_run, "would end the password and the sessions");
        assert!(!dry_run.contains("invitation=") && browser.person(&session).is_some());

        let request = v1::InvitePersonRequest {
            request_id: "once".into(),
            ..invitation_for(ADAS_ID)
        };
        let link = root.call(request.clone()).unwrap().link;
        assert_eq!(root.call(request).unwrap().link, "");
        assert!(browser.options(&link).unwrap().is_reset);
    });
}

#[test]
fn the_only_admin_who_forgot_their_password_gets_back_in() {
    Story::play_on(config(), 1, |story| {
        let browser = Browser::local(story);
        browser.create_first(ADA, PASSWORD).unwrap();

        // What `serve --recover-admin` does.
        let host = story.host();
        let folder = tempfile::tempdir().unwrap();
        let recovery = featureops_core::access::recovery::make(
            folder.path(),
            host.entropy.as_ref(),
            &host.replica,
        );
        story.block_on(recovery).unwrap();
        let secret = std::fs::read_to_string(folder.path().join("admin.token")).unwrap();

        let operator = story.operator();
        let link = invite(&operator, &format!("{ADA} --token {}", secret.trim()));
        let session = browser.join(&link, NEW_PASSWORD).unwrap();
        operator.run(&format!("token revoke admin --token {}", secret.trim()));
        assert_eq!(browser.person(&session).as_deref(), Some(ADAS_ID));
    });
}

#[test]
fn single_sign_on_turns_passwords_off_unless_a_setting_turns_them_on() {
    let mut with_provider = config();
    with_provider.console.oidc_issuer = "https://idp.example".into();
    with_provider.console.url = "https://flags.example/console/".into();
    Story::play_on(with_provider.clone(), 1, |story| {
        assert_no_passwords(story);
    });

    with_provider
        .console
        .set_oidc_option("console.passwords", "true");
    Story::play_on(with_provider, 1, |story| {
        let root = story.operator().invite("root", "--role admin");
        let browser = Browser::local(story);
        let link = invite(&root, &format!("{ADA} --role view"));
        assert!(
            link.starts_with("https://flags.example/console/join?"),
            "{link}"
        );
        browser.join(&link, PASSWORD).unwrap();
        browser.sign_in(ADA, PASSWORD).unwrap();
    });
}

fn assert_no_passwords(story: &Story) {
    let browser = Browser::local(story);
    let options = browser.options("").unwrap();
    assert_eq!(options.passwords(), Passwords::Off);
    assert!(!options.may_create_first_account);
    assert_eq!(reason(browser.create_first(ADA, PASSWORD)), "PASSWORDS_OFF");

    let root = story.operator().invite("root", "--role admin");
    assert_says(
        &root.attempt("token invite ben --role view").stderr,
        "turned off",
    );
    assert_eq!(reason(browser.sign_in(ADA, PASSWORD)), "PASSWORDS_OFF");
    assert!(browser.person(root.secret().unwrap()).is_some());
}

#[test]
fn someone_whose_token_has_capitals_does_not_become_a_second_person() {
    play(|_, root, browser| {
        root.run("token create Ada:Example.com --role edit");
        let refused = root.attempt("token invite Ada@Example.com --role approve");
        assert_says(&refused.stderr, "spelled Ada:Example.com");

        browser
            .join(&invite(root, "Ada:Example.com"), PASSWORD)
            .unwrap();
        let session = browser.sign_in(ADA, PASSWORD).unwrap();
        assert_eq!(browser.person(&session).as_deref(), Some("Ada:Example.com"));
    });
}
