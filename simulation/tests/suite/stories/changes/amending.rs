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
