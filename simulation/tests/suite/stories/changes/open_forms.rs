//! A console form that was opened before a colleague's change never undoes that change unseen.

use axum::http::Response;
use featureops_simulation::story::{HOUR, MINUTE, Person, SECOND, Story};

use crate::stories::matrix::doors::Browser;
use crate::stories::{assert_says, users_in_country_with, users_with};

/// Ben uses the browser, and Ada the command line.
fn with_colleagues(steps: impl FnOnce(&Story, &Person<'_>, &mut Browser<'_>) + Send) {
    Story::play(1, |story| {
        let ada = story.operator().invite("ada", "--role admin");
        let ben = ada.invite("ben", "--role admin");
        steps(story, &ada, &mut Browser::sign_in(story, &ben));
    });
}

#[track_caller]
fn assert_saved(response: &Response<String>) {
    assert!(response.status().is_redirection(), "{}", response.body());
}

/// Reviews an editor's input and saves it. Returns the page with the review.
#[track_caller]
fn review_and_save(browser: &mut Browser<'_>, editor: &str, typed: &[(&str, &str)]) -> String {
    let review = browser.submit(editor, "review", typed).into_body();
    assert_saved(&browser.submit(&review, "save", &[]));
    review
}

fn variant_of(person: &Person<'_>, flag: &str, user: &str) -> String {
    let explained = person.run(&format!("flag explain {flag} --unit {user}"));
    explained.split_whitespace().next().unwrap().to_owned()
}

#[test]
fn an_editor_keeps_its_input_until_an_archived_flag_is_restored() {
    with_colleagues(|_, ada, browser| {
        ada.run("flag create maps");
        ada.run(r#"flag on maps --for 'country = "NO"'"#);
        ada.run("flag force maps --unit kim --variant on");
        let editor = browser.open("flags/maps");
        let typed = [("rule.0.name", "Norway")];
        let review = browser.submit(&editor, "review", &typed).into_body();
        ada.confirming().run("flag archive maps");

        let refused = browser.submit(&review, "save", &[]).into_body();
        assert_says(&refused, "Someone has archived this flag");
        assert_says(&refused, "Restore in a new tab");
        let refused = browser.submit(&refused, "review", &[]).into_body();
        assert_says(&refused, "Someone has archived this flag");

        let restore = browser.open("bulk/flags?do=restore&flag=maps");
        assert_saved(&browser.submit(&restore, "save", &[]));
        review_and_save(browser, &refused, &[]);
        assert_eq!(ada.json("flag get maps")["rules"][0]["name"], "Norway");
        assert_eq!(users_in_country_with(ada, "NO", "maps", 10), 10);
        assert_eq!(variant_of(ada, "maps", "kim"), "on");
    });
}

#[test]
fn an_editor_replaces_a_colleagues_value_only_after_its_review_has_named_it() {
    with_colleagues(|_, ada, browser| {
        ada.run("flag create fee --variant low=2 --variant high=8");
        let editor = browser.open("flags/fee/settings");
        let first = browser
            .submit(&editor, "review", &[("value=2", "3")])
            .into_body();
        ada.run("flag set fee --update --put-variant low=1 --put-variant high=9");

        let second = browser.submit(&first, "save", &[]).into_body();
        assert_says(&second, "the variant low, which has been set to 1");
        assert_says(&ada.run("flag explain fee --unit kim"), "low = 1");

        assert_saved(&browser.submit(&second, "save", &[]));
        assert_says(&ada.run("flag explain fee --unit kim"), "low = 3");
        ada.run("flag force fee --unit kim --variant high");
        assert_says(&ada.run("flag explain fee --unit kim"), "high = 9");
    });
}

#[test]
fn an_editor_gives_a_share_back_to_the_same_accounts() {
    with_colleagues(|_, ada, browser| {
        let served = || -> Vec<String> {
            let of_account = |account: u32| {
                let user = format!("user-{account} -a teamId=team-{account}");
                variant_of(ada, "board", &user)
            };
            (0..24).map(of_account).collect()
        };
        ada.run("flag create board");
        ada.run("flag on board --share 40% --by teamId");
        let before = served();

        let editor = browser.open("flags/board");
        review_and_save(browser, &editor, &[("rule.0.serve", "variant:on")]);
        assert!(served().iter().all(|variant| variant == "on"));

        // The boxes are empty, and the default variant has the last one.
        let editor = browser.open("flags/board");
        let typed = [
            ("rule.0.serve", "split"),
            ("rule.0.share=", "40"),
            ("rule.0.share=", "60"),
        ];
        assert_says(&review_and_save(browser, &editor, &typed), "by teamId");
        assert_eq!(served(), before);
    });
}

#[test]
fn an_open_split_does_not_bring_back_a_variant_that_was_excluded_meanwhile() {
    with_colleagues(|_, ada, browser| {
        ada.run("metric set buy --kind proportion");
        ada.run("flag create hero --variant a --variant b --variant c");
        ada.run("experiment run hero --name trial --metric buy --autopilot");
        let page = browser.open("experiments/trial");
        ada.confirming()
            .run("experiment set-allocation trial a=90% b=10% c=0");

        let typed = [("weight0", "84"), ("weight1", "8"), ("weight2", "8")];
        let refused = browser.submit(&page, "weights", &typed).into_body();
        assert_says(&refused, "The split is now");
        assert_says(&refused, r#"value="84""#);
        let refused = browser.submit(&refused, "weights", &[]).into_body();
        assert_says(&refused, "Nothing was saved");
        let refused = browser.submit(&page, "ship", &[("winner", "c")]);
        assert_says(refused.body(), "Nothing was saved");

        for user in 0..40 {
            assert_ne!(variant_of(ada, "hero", &format!("user-{user}")), "c");
        }
    });
}

#[test]
fn amending_a_launch_does_not_bring_back_its_cancelled_end() {
    with_colleagues(|story, ada, browser| {
        ada.run("flag create sale");
        ada.run("change submit --id launch --reason Spring --at +1h -- flag on sale --until +3h");
        let mut author = Browser::sign_in(story, ada);
        let earlier = author.open("changes/launch");

        // The timeline has the start first, and the end last.
        let page = browser.open("flags/sale");
        let end = page.rfind(r#"name="schedule""#).unwrap();
        let last_form = &page[page[..end].rfind("<form").unwrap()..];
        assert_saved(&browser.submit(last_form, "unschedule", &[("confirmed", "1")]));

        let typed = [("reason", "Spring sale")];
        let refused = author.submit(&earlier, "move", &typed);
        assert_says(refused.body(), "cancelled or moved the end");
        let later = author.open("changes/launch");
        assert_saved(&author.submit(&later, "move", &typed));

        story.skip(2 * HOUR);
        story.wait(5 * SECOND);
        assert_eq!(users_with(ada, "sale", 10), 10);
        story.skip(2 * HOUR);
        story.wait(5 * SECOND);
        assert_eq!(users_with(ada, "sale", 10), 10);
    });
}

#[test]
fn an_approval_says_that_the_author_has_changed_the_request() {
    with_colleagues(|story, ada, browser| {
        ada.run("flag create chat");
        ada.run(
            "change submit --id some --reason Trial --request-approval -- flag on chat --share 10%",
        );
        let page = browser.open("changes/some");
        let mut author = Browser::sign_in(story, ada);
        let own_page = author.open("changes/some");
        assert_saved(&author.submit(&own_page, "move", &[("share", "90")]));

        let refused = browser.submit(&page, "approve", &[]).into_body();
        assert_says(&refused, "The author, ada, has changed this request");
        assert!(!refused.contains("current etag"), "{refused}");
        assert_eq!(users_with(ada, "chat", 50), 0);
    });
}

#[test]
fn an_open_dialog_does_not_undo_a_later_kill_switch() {
    with_colleagues(|_, ada, browser| {
        for line in ["flag create pay", "flag on pay", "trip pay --reason Drill"] {
            ada.run(line);
        }
        let page = browser.open("flags/pay");
        ada.run("resume pay --reason Over");
        ada.run("trip pay --reason Outage");

        let typed = [("reason", "The drill is over")];
        let refused = browser.submit(&page, "resume", &typed);
        assert_says(refused.body(), "stopped again");
        assert_eq!(users_with(ada, "pay", 10), 0);

        // A second click is no conflict with the first.
        let page = browser.open("flags/pay");
        assert_saved(&browser.submit(&page, "resume", &typed));
        assert_saved(&browser.submit(&page, "resume", &typed));
        assert_eq!(users_with(ada, "pay", 10), 10);
    });
}

#[test]
fn open_settings_do_not_turn_off_approvals_that_were_turned_on_meanwhile() {
    with_colleagues(|_, ada, browser| {
        ada.run("flag create chat");
        let page = browser.open("settings");
        ada.run("change policy --require-approval");

        let refused = browser.submit(&page, "approvals", &[]);
        assert_says(refused.body(), "Someone has turned approvals on");
        drop(ada.attempt("flag on chat --reason Launch"));
        assert_eq!(users_with(ada, "chat", 10), 0);
    });
}

#[test]
fn a_stage_outdates_neither_a_reviewed_edit_nor_the_switch() {
    with_colleagues(|story, ada, browser| {
        ada.run("flag create feed");
        ada.run("rollout start feed --by-time --stages 10:1m,50:1d,100");
        let editor = browser.open("flags/feed/settings");
        let review = browser.submit(&editor, "review", &[("owner", "growth")]);
        let switch = browser.open("flags/feed/release?to=off");

        story.wait_until(5 * MINUTE, || {
            ada.json("flag get feed")["rolloutBasisPoints"] == 5_000
        });
        story.wait(MINUTE);
        let served = users_with(ada, "feed", 100);
        assert_saved(&browser.submit(review.body(), "save", &[]));
        assert_eq!(ada.json("flag get feed")["owner"], "growth");
        assert_eq!(users_with(ada, "feed", 100), served);

        assert_saved(&browser.submit(&switch, "save", &[]));
        assert_eq!(users_with(ada, "feed", 100), 0);
    });
}

#[test]
fn a_second_click_is_no_conflict_with_the_first() {
    with_colleagues(|story, ada, _| {
        ada.run("token invite abe --role view");
        for line in [
            "metric set buy --kind proportion --direction higher",
            "flag create sale",
            "flag create fee --variant low=2 --variant high=8",
            "guardrail set sale --metric buy",
            "holdout set quarter --share 5%",
            "change submit --id some --reason Trial --request-approval -- flag on sale --share 10%",
        ] {
            ada.confirming().run(line);
        }

        let mut browser = Browser::sign_in(story, ada);
        let mut click_twice = |page: &str, button: &str, typed: &[(&str, &str)]| {
            let page = browser.open(page);
            let typed = [typed, &[("confirmed", "1")]].concat();
            for _ in 0..2 {
                assert_saved(&browser.submit(&page, button, &typed));
            }
        };

        click_twice("changes/some", "move", &[("share", "30")]);
        click_twice("flags/sale/guardrails", "remove", &[]);
        click_twice("layers", "resize", &[("share", "8")]);
        click_twice("settings", "limits", &[("budget", "15")]);
        click_twice("settings/people", "update", &[("access", "Editor")]);

        let renamed = [("old_name", "low"), ("new_name", "small")];
        click_twice("flags/fee/settings", "rename", &renamed);
        assert_eq!(variant_of(ada, "fee", "kim"), "small");
    });
}

#[test]
fn an_open_dialog_does_not_replace_a_later_link() {
    with_colleagues(|story, ada, browser| {
        ada.run("token invite abe --role view");
        let page = browser.open("settings/people");
        story.wait(5 * SECOND);
        ada.run("token invite abe");

        let refused = browser.submit(&page, "link", &[]);
        assert_says(
            refused.body(),
            "The link or the password of abe has changed",
        );
        let page = browser.open("settings/people");
        assert_says(browser.submit(&page, "link", &[]).body(), "works once");
    });
}

#[test]
fn an_open_form_does_not_sample_an_attribute_that_was_excluded_meanwhile() {
    with_colleagues(|_, ada, browser| {
        let page = browser.open("settings/history?add=email");
        ada.run("impact sample --remove email");

        let refused = browser.submit(&page, "add-attributes", &[]);
        assert_says(refused.body(), "Someone has excluded email from the sample");
    });
}

#[test]
fn the_settings_name_and_clear_the_off_variant() {
    with_colleagues(|_, ada, browser| {
        ada.run("flag create theme --variant dark --variant light");
        assert_eq!(variant_of(ada, "theme", "kim"), "dark");

        let editor = browser.open("flags/theme/settings");
        review_and_save(browser, &editor, &[("off_variant", "light")]);
        ada.run("flag on theme --variant dark");
        ada.run("flag off theme");
        assert_eq!(variant_of(ada, "theme", "kim"), "light");
        assert_says(&browser.read("flags/theme"), "Off variant light");

        let editor = browser.open("flags/theme/settings");
        review_and_save(browser, &editor, &[("off_variant", "")]);
        assert_eq!(variant_of(ada, "theme", "kim"), "dark");
    });
}

#[test]
fn a_copy_names_the_users_who_stay() {
    with_colleagues(|_, ada, browser| {
        ada.run("flag create gift --here");
        ada.run("flag force gift --unit kim --variant off");
        let staging = ada.working_in("staging");
        staging.run("flag create gift --here");
        staging.run("flag on gift");

        let review = browser.open("environments/copy?env=production&from=staging&flag=gift");
        assert_says(&review, "whom staging does not name: kim (off)");
        assert_saved(&browser.submit(&review, "save", &[]));
        assert_says(
            &browser.open("flags/gift"),
            "It still differs from staging in: overrides",
        );
        assert_eq!(users_with(ada, "gift", 10), 10);
        assert_eq!(variant_of(ada, "gift", "kim"), "off");
    });
}

#[test]
fn a_flag_differs_if_a_segment_that_it_reaches_has_other_users() {
    with_colleagues(|_, ada, browser| {
        let staging = ada.working_in("staging");
        for place in [ada, &staging] {
            place.run("segment set crew");
            place.run("segment set insiders --clause 'in-segment(crew)'");
            place.run("flag create labs --here");
            place.run("flag on labs --for 'in-segment(insiders)'");
        }
        assert!(!browser.read("environments").contains("Differs"));

        // Only the node can tell two lists of one length apart.
        ada.run("segment add crew --unit kim");
        staging.run("segment add crew --unit lee");
        assert_eq!(variant_of(ada, "labs", "kim"), "on");
        assert_eq!(variant_of(&staging, "labs", "kim"), "off");
        for page in ["environments", "flags/labs/environments"] {
            assert_says(&browser.read(page), "the users of the segment crew");
        }
    });
}

#[test]
fn the_editor_shows_the_share_at_which_a_held_ramp_stands() {
    with_colleagues(|story, ada, browser| {
        ada.run("flag create feed");
        ada.run(
            r#"flag set feed --update --rule 'always -> ramp on from 20% at "2026-01-01T01:00:00Z" to 100% at "2026-01-01T03:00:00Z" else off'"#,
        );
        ada.run("freeze add --for 5h --reason Sale");
        story.skip(2 * HOUR);

        assert_says(&browser.open("flags/feed"), "held at 20%");
    });
}
