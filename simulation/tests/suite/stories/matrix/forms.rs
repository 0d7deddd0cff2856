//! Every form of the console sends what it read, unless [`EXEMPT`] says why it cannot overwrite anything.

use std::collections::{BTreeSet, VecDeque};

use featureops_simulation::story::Story;

use super::checks::Finding;
use super::doors::browser::{Browser, forms, tags};

pub const CHECK: &str = "a form sends what it read";

/// The fields that carry what a form read: a version, a definition, a review's fingerprint, or a plan with its etags.
const READ_FIELDS: [&str; 4] = ["etag", "base", "reviewed", "plan"];
/// Starts the name of a field that has what another field first showed.
const OPENED: &str = "opened.";
/// Marks the form that sends another one again, with all its fields, once its consequences are accepted.
const RESENT: &str = "asked";

const READS: &str = "it writes nothing";
const CREATES: &str = "it only creates something";
const STOPS: &str = "a stop or a revocation is never refused";
const ITEMS: &str = "it adds an item to a list as that is by then, or removes one by its value";
const SESSION: &str = "it is about the caller's own sign-in";

struct Exemption {
    /// The start of the form's address, below `/console/`.
    address: &'static str,
    /// Empty: all.
    actions: &'static [&'static str],
    reason: &'static str,
}

const fn exempt(
    address: &'static str,
    actions: &'static [&'static str],
    reason: &'static str,
) -> Exemption {
    Exemption {
        address,
        actions,
        reason,
    }
}

#[rustfmt::skip]
const EXEMPT: &[Exemption] = &[
    exempt("activity", &["verify"], READS),
    exempt("ask", &[], "it answers with a plan, which has etags"),
    exempt("bulk/flags", &[], "it sends a fingerprint of what it showed for each environment"),
    exempt("campaigns/", &["pause", "stop"], STOPS),
    exempt("changes/", &["comment"], ITEMS),
    exempt("connect", &[], CREATES),
    exempt("decisions/", &["replay"], READS),
    exempt("decisions/", &["approve", "reject", "revert"], "a decision never changes, and the node refuses one that is outdated"),
    exempt("design", &[], "it only creates something, or adds variants to a flag as that is by then"),
    exempt("environments?", &["create"], CREATES),
    exempt("experiments/", &["add-metric"], ITEMS),
    exempt("experiments/", &["train"], "a model only advises"),
    exempt("experiments/", &["close", "pause", "stop"], STOPS),
    exempt("flags/", &["add"], ITEMS),
    exempt("flags/", &["duplicate"], CREATES),
    exempt("flags/", &["explain"], READS),
    exempt("flags/", &["rollout-cancel", "rollout-pause", "trip"], STOPS),
    exempt("flags/", &["unschedule"], "it names one schedule, and an amended request gets new ones"),
    exempt("import", &["review"], "it answers with a review"),
    exempt("layers", &["holdout", "layer"], CREATES),
    exempt("memory/import", &["check"], "it answers with a review"),
    exempt("new/", &[], CREATES),
    exempt("password", &[], SESSION),
    exempt("segments/", &["test"], READS),
    exempt("settings?", &["freeze", "unfreeze"], ITEMS),
    exempt("settings/people", &["create", "invite"], CREATES),
    exempt("settings/people", &["revoke", "withdraw"], STOPS),
    exempt("settings/teams", &["assign"], "it takes only flags that have no team by then"),
    exempt("settings/tokens", &["create"], CREATES),
    exempt("settings/tokens", &["revoke"], STOPS),
    exempt("settings/webhooks", &["create", "ping"], CREATES),
    exempt("sign-", &[], SESSION),
    exempt("stale/", &["keep"], "it only postpones a reminder"),
];

fn reason_to_exempt(address: &str, action: &str) -> Option<&'static str> {
    let covers = |exemption: &&Exemption| {
        address.starts_with(exemption.address)
            && (exemption.actions.is_empty() || exemption.actions.contains(&action))
    };
    EXEMPT.iter().find(covers).map(|exemption| exemption.reason)
}

/// The forms of a page that could overwrite a later change.
pub fn faults(page: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for form in forms(page) {
        let head = tags(form).next().unwrap();
        let says_what_it_read = tags(form).filter_map(|tag| tag.get("name")).any(|name| {
            READ_FIELDS.contains(&name.as_str()) || name.starts_with(OPENED) || name == RESENT
        });
        if head.get("method").as_deref() != Some("post") || says_what_it_read {
            continue;
        }

        let address = head.get("action").unwrap();
        let address = address.trim_start_matches("/console/");
        let mut actions: BTreeSet<String> = tags(form)
            .filter(|tag| tag.name == "button" && tag.get("name").as_deref() == Some("action"))
            .filter_map(|tag| tag.get("value"))
            .collect();
        if actions.is_empty() {
            actions.insert(String::new());
        }

        actions.retain(|action| reason_to_exempt(address, action).is_none());
        findings.extend(actions.into_iter().map(|action| Finding {
            cause: format!("the form with the action '{action}' does not send what it read"),
            evidence: format!("It posts to {address}. Give it `read_field`, or exempt it."),
        }));
    }
    findings
}

/// Every page of production that links lead to, by its path below `/console/`.
fn crawl(browser: &mut Browser<'_>) -> Vec<(String, String)> {
    let mut waiting = VecDeque::from(["?env=production".to_owned()]);
    let mut seen = BTreeSet::from([String::new()]);
    let mut pages = Vec::new();
    while let Some(address) = waiting.pop_front() {
        let page = browser.open(&address);
        let links = tags(&page).filter(|tag| tag.name == "a");
        for link in links.filter_map(|tag| tag.get("href")) {
            let link = link.split('#').next().unwrap();
            if let Some(link) = link.strip_prefix("/console/")
                && link.contains("env=production")
                && seen.insert(path_of(link))
            {
                waiting.push_back(link.to_owned());
            }
        }
        pages.push((path_of(&address), page));
    }
    pages
}

fn path_of(address: &str) -> String {
    address.split('?').next().unwrap().to_owned()
}

/// The crawl in `sentences.rs` checks the forms of everything that can be under way. This one reaches all other pages.
#[test]
fn every_form_sends_what_it_read() {
    let pages = Story::play(1, |story| {
        let ada = story.operator().invite("ada", "--role admin");
        ada.invite("ben", "--role edit");
        for line in [
            "metric set buy --kind proportion",
            "flag create cart",
            "segment set beta",
            "layer set funnel",
            "holdout set quarter --share 5%",
            "team set shop --member ben",
            "freeze add --for 1h --reason Sale",
            "experiment create trial --flag cart --arm off --arm on --primary-metric buy",
        ] {
            ada.confirming().run(line);
        }
        crawl(&mut Browser::sign_in(story, &ada))
    });

    for wanted in [
        "experiments/trial",
        "flags/cart/settings",
        "layers",
        "metrics/buy",
        "segments/beta",
        "settings",
        "settings/history",
        "settings/teams",
        "settings/tokens",
    ] {
        assert!(
            pages.iter().any(|(path, _)| path == wanted),
            "the crawl did not reach {wanted}"
        );
    }

    let found: Vec<String> = pages
        .iter()
        .flat_map(|(_, page)| faults(page))
        .map(|fault| format!("{}. {}", fault.cause, fault.evidence))
        .collect();
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn a_planted_form_is_found() {
    let count = |action: &str, field: &str| {
        let page = format!(
            r#"<form method="post" action="/console/experiments/e?env=production"><input name="{field}"><button name="action" value="{action}">Go</button></form>"#
        );
        faults(&page).len()
    };

    assert_eq!(count("weights", "share"), 1);
    assert_eq!(count("weights", "etag"), 0);
    assert_eq!(count("weights", "opened.share"), 0);
    assert_eq!(count("stop", "share"), 0);
}
