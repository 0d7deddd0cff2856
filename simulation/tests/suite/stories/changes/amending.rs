//! A console form changes only what was typed into it, also if it edits a request.

use featureops_simulation::story::{Person, Story};

use crate::stories::assert_says;
use crate::stories::matrix::doors::Browser;

fn with_browser(steps: impl FnOnce(&Person<'_>, &mut Browser<'_>) + Send) {
    Story::play(1, |story| {
        let ada = story.operator().invite("ada", "--role admin");
        steps(&ada, &mut Browser::sign_in(story, &ada));
    });
}

/// Types into a request's editor and saves. Returns the page with the review.
fn amend(browser: &mut Browser<'_>, address: &str, typed: &[(&str, &str)]) -> String {
    let editor = browser.open(address);
    let review = browser.submit(&editor, "review", typed).into_body();
    let saved = browser.submit(&review, "save", &[]);
    assert!(saved.status().is_redirection(), "{}", saved.body());
    review
}

#[test]
fn a_request_keeps_the_edits_that_its_editor_does_not_show() {
    with_browser(|ada, browser| {
        ada.run("flag create fee --variant low=2 --variant high=8");
        ada.run("change submit --id rise --reason Costs --at +2d -- flag set fee --update --put-variant high=6 --default high");
        amend(
            browser,
            "flags/fee?amend=rise",
            &[("forced_variant", "low"), ("forced", "tester")],
        );

        let request = ada.run("change show rise");
        for line in ["Variant high: 6", "else: high", "Override for tester: low"] {
            assert_says(&request, line);
        }
    });
}

#[test]
fn a_segments_request_opens_in_its_editor() {
    with_browser(|ada, browser| {
        ada.run("segment set early --clause 'tier = 1'");
        ada.run("change submit --id wider --reason Demand --request-approval -- segment set early --add-clause 'tier = 2' --owner growth");
        ada.run("segment set early --add-clause 'age = 30'");
        amend(
            browser,
            "segments/early?amend=wider",
            &[("description", "Early access")],
        );

        let request = ada.json("change show wider");
        let segment = &request["operations"][0]["setSegment"]["segment"];
        assert_eq!(segment["clauses"].as_array().unwrap().len(), 3);
        assert_eq!(segment["owner"], "growth");
        assert_eq!(segment["description"], "Early access");

        ada.run("flag create search");
        ada.run("change submit --id both --reason Launch --request-approval -- segment set early --owner web + flag on search");
        assert_says(&browser.read("changes/wider"), "Edit its content");
        assert!(!browser.read("changes/both").contains("Edit its content"));
    });
}

#[test]
fn an_amended_request_is_reviewed_in_place_of_the_old_one() {
    with_browser(|ada, browser| {
        ada.run("flag create chat");
        ada.run("flag on chat");
        ada.run("change submit --id end --reason Unused --at +2d -- flag set chat --update --off --description Old");
        let review = amend(
            browser,
            "flags/chat/settings?amend=end",
            &[("description", "Retired")],
        );

        assert!(!review.contains("will fail"), "{review}");
        assert_says(&ada.run("change show end"), "Turn off chat");
    });
}

#[test]
fn a_new_reason_leaves_the_operations_of_a_request() {
    with_browser(|ada, browser| {
        ada.run("flag create chat");
        ada.run("change submit --id launch --reason Ready --at +2d -- flag on chat");
        let before = ada.json("change show launch");

        let page = browser.open("changes/launch");
        browser.submit(&page, "move", &[("reason", "Tested")]);
        let after = ada.json("change show launch");
        assert_eq!(after["reason"], "Tested");
        assert_eq!(after["operations"], before["operations"]);
    });
}

#[test]
fn a_conclusion_keeps_what_a_colleague_has_written_meanwhile() {
    with_browser(|ada, browser| {
        ada.run("flag create chat");
        ada.run("experiment run chat --metric order");
        ada.run("experiment stop chat-test");
        let page = browser.open("experiments/chat-test");
        ada.run("experiment conclude chat-test --learned 'Nobody asks'");

        browser.submit(&page, "conclude", &[("conclusion", "Dropped")]);
        let refused = browser.submit(&page, "conclude", &[("learned", "Too slow")]);
        assert_says(refused.body(), "Someone else has changed this text");

        let status = ada.json("experiment status chat-test");
        assert_eq!(status["conclusion"]["conclusion"], "Dropped");
        assert_eq!(status["conclusion"]["learned"], "Nobody asks");
    });
}
