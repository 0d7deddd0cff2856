//! One question has one answer.

use std::collections::BTreeMap;
use std::ops::Range;

use featureops_proto::v1::Reason;
use featureops_text::format::count_text;
use featureops_text::internal::result::reading_text;

use super::{Finding, finding};
use crate::stories::matrix::answers::{ExperimentAnswers, FlagAnswers};
use crate::stories::matrix::crowd::{self, CROWD};
use crate::stories::matrix::step::Record;
use crate::stories::matrix::view::{CART, View};
use crate::stories::unwrapped;

/// A group's share may miss a stated share by this many standard deviations.
const TOLERANCE: f64 = 4.0;
/// The segment `beta` lists at most this many users of the crowd.
const LISTED_USERS: usize = 3;

/// Shares of 1 by variant.
type Stated = BTreeMap<String, f64>;

/// Whether `share` of these users get `on`, as far as chance lets one tell.
fn fits(view: &View, users: Range<usize>, share: f64) -> bool {
    let count = users.len() as f64;
    let on = view.users()[users]
        .iter()
        .filter(|served| served.variant == "on");
    let deviation = (count * share * (1.0 - share)).sqrt();
    let named_users = (LISTED_USERS + view.cart().forced.len()) as f64;
    (on.count() as f64 - count * share).abs() <= TOLERANCE * deviation + named_users
}

/// Whether each group of the crowd has one of these shares of `on`. A single share is compared with the whole crowd.
fn explains_crowd(view: &View, shares: &[f64]) -> bool {
    match shares {
        [only] => fits(view, 0..CROWD.len(), *only),
        _ => crowd::groups().all(|group| {
            shares
                .iter()
                .any(|share| fits(view, group.users.clone(), *share))
        }),
    }
}

/// Whether the text names a reason for which its shares leave out many users, and that reason holds.
fn names_exception(view: &View, text: &str) -> bool {
    let cart = view.cart();
    let allocation = cart.allocation.clone().unwrap_or_default();
    let exceptions = [
        (!cart.prerequisites.is_empty(), "prerequisite"),
        (!cart.targeting.is_empty(), "jsonlogic"),
        (allocation.enrollment_closed, "enrollment is closed"),
        (allocation.allocation_version > 1, "enrolled users"),
        (cart.trip.is_some(), "once it is resumed"),
    ];
    let text = text.to_lowercase();
    exceptions
        .iter()
        .any(|(holds, words)| *holds && text.contains(words))
}

fn percent(word: &str) -> Option<f64> {
    let number: f64 = word
        .trim_end_matches([',', '.', ')'])
        .strip_suffix('%')?
        .parse()
        .ok()?;
    Some(number / 100.0)
}

/// The share of `on` in each audience of a line such as `users get: plan is "pro": 10% on, 90% off; everyone else: 100% off`.
fn shares_in_line(text: &str) -> Vec<f64> {
    let Some((_, rest)) = text.split_once("users get") else {
        return Vec::new();
    };
    let line = rest.lines().next().unwrap_or_default();
    let audiences = line.split(". ").next().unwrap_or_default().split(';');
    let share_of_on = |audience: &str| {
        let words: Vec<&str> = audience.split_whitespace().collect();
        let on = words
            .windows(2)
            .find(|pair| pair[1].trim_end_matches(',') == "on");
        on.and_then(|pair| percent(pair[0])).unwrap_or(0.0)
    };
    audiences.map(share_of_on).collect()
}

/// The shares of `on` that the page's list of rules shows. A rule that serves one variant shows no number.
fn shares_on_page(page: &str) -> Vec<f64> {
    // The dialog Release comes earlier, and shows the split that a new experiment would have.
    let (_, rules) = page.split_once("Who, first match wins").unwrap();
    let words: Vec<&str> = rules.split_whitespace().collect();
    let stated = words
        .windows(2)
        .filter(|pair| ["on", "at"].contains(&pair[0]));
    stated.filter_map(|pair| percent(pair[1])).collect()
}

fn page_is_right(answers: &FlagAnswers) -> bool {
    let view = &answers.view;
    let mut shares = shares_on_page(&answers.page);
    if shares.is_empty() || !view.cart().rules.is_empty() {
        shares.extend([0.0, 1.0]);
    }
    shares.dedup();
    !view.is_serving() || names_exception(view, &answers.page) || explains_crowd(view, &shares)
}

fn label_is_right(view: &View, label: &str) -> bool {
    let mut served = view.users().iter();
    match label {
        "On" => served.all(|served| !["off", ""].contains(&served.variant)),
        "Off" => served.all(|served| ["off", ""].contains(&served.variant)),
        _ => match (label.strip_prefix("Serves "), percent(label)) {
            (Some("several variants"), _) | (None, None) => true,
            (Some(variant), _) => served.all(|served| served.variant == variant),
            (None, Some(share)) => {
                let count = CROWD.len() as f64;
                let off = served.filter(|served| served.variant == "off").count() as f64;
                (count - off - count * share).abs()
                    <= TOLERANCE * (count * share * (1.0 - share)).sqrt()
            }
        },
    }
}

/// The review's shares before and after the write, where the write is all that changes them.
fn review(record: &Record) -> Option<Finding> {
    let review = record.dry_run.as_ref()?.review.as_ref()?;
    let audiences = review
        .audiences
        .iter()
        .filter(|audience| audience.flag == CART);
    let on = |shares: &Stated| shares.get("on").copied().unwrap_or(0.0);
    let notes = review.notes.join(" ");
    let is_right = |view: &View, shares: Vec<f64>| {
        let is_replaced = view
            .users()
            .iter()
            .any(|served| served.reason == Reason::Tripped);
        let is_computed = !view.cart().targeting.is_empty();
        shares.is_empty()
            || is_replaced
            || is_computed
            || names_exception(view, &notes)
            || explains_crowd(view, &shares)
    };

    // A rollout and a new ramp are reviewed as they end, a schedule as it runs, and a campaign answers the write.
    let is_later = record.after.rollout().is_some()
        || notes.contains("end of a ramp")
        || record.after.schedules != record.before.schedules
        || record.before.campaign().is_some();
    let before = audiences
        .clone()
        .map(|audience| on(&audience.before))
        .collect();
    let after = audiences.map(|audience| on(&audience.after)).collect();
    let agrees = is_right(&record.before, before) && (is_later || is_right(&record.after, after));
    let evidence = format!("{:?} {notes}", review.audiences);
    (record.answer.is_done && !agrees).then(|| finding("the review states another share", evidence))
}

pub fn stated_shares(record: &Record) -> Vec<Finding> {
    let mut findings = Vec::from_iter(review(record));
    for answers in record
        .answers
        .iter()
        .filter_map(|answers| answers.flag.as_ref())
    {
        let view = &answers.view;
        let on = view
            .users()
            .iter()
            .filter(|served| served.variant == "on")
            .count();
        let mut differs = |place: &str, text: &str| {
            let evidence = format!(
                "{on} of {} users get 'on', but it says:\n{text}",
                CROWD.len()
            );
            findings.push(finding(format!("{place} states another share"), evidence));
        };

        for (place, text) in [("flag get", &answers.get), ("ask", &answers.ask)] {
            let shares = shares_in_line(text);
            let line = text.lines().find(|line| line.contains("users get"));
            let is_excused = names_exception(view, line.unwrap_or_default());
            if shares.is_empty() || !(is_excused || explains_crowd(view, &shares)) {
                differs(place, text);
            }
        }
        let asked = unwrapped(&answers.ask);
        for (words, label) in [("cart is on for everyone", "On"), ("cart is off", "Off")] {
            if asked.contains(words) && !label_is_right(view, label) {
                differs("the first line of ask", &asked);
            }
        }
        if !page_is_right(answers) {
            differs("the flag's page", &answers.page);
        }
        let listed = answers.labels.iter().find(|(key, _)| key == CART);
        if !listed.is_some_and(|(_, label)| label_is_right(view, label)) {
            differs("flag list", &format!("{listed:?}"));
        }
    }
    findings
}

pub fn filtered_lists(record: &Record) -> Vec<Finding> {
    let mut findings = Vec::new();
    for answers in record
        .answers
        .iter()
        .filter_map(|answers| answers.flag.as_ref())
    {
        for (wanted, keys) in &answers.filtered {
            // A flag that is turned off may be labelled with the variant that it serves.
            let has_label = |(key, label): &&(String, String)| {
                let is_turned_off = label.starts_with("Serves ") && answers.view.flag(key).disabled;
                label.starts_with(wanted) || (*wanted == "Off" && is_turned_off)
            };
            let labelled = answers.labels.iter().filter(has_label).map(|(key, _)| key);
            if !labelled.eq(keys) {
                let evidence =
                    format!("it lists {keys:?}, and the labels are {:?}", answers.labels);
                findings.push(finding(
                    format!("the filter '{wanted}' differs from the labels"),
                    evidence,
                ));
            }
        }
    }
    findings
}

/// What one place says otherwise than the node's own account.
fn disagreements(answers: &ExperimentAnswers) -> Vec<Finding> {
    let status = &answers.status;
    let result = status.result.clone().unwrap_or_default();
    let shipped = status
        .experiment
        .clone()
        .unwrap_or_default()
        .shipped_variant;
    let mut findings = Vec::new();
    let places = [
        ("experiment status", &answers.command),
        ("ask", &answers.ask),
        ("the experiment's page", &answers.page),
    ];
    for (place, text) in places {
        let has_number = |number: u64| {
            let mut words = text
                .split_whitespace()
                .map(|word| word.trim_end_matches([',', '.']));
            words.any(|word| word == count_text(number))
        };
        let has_users = result.enrolled_users == 0
            || has_number(result.enrolled_users)
            || status.arms.iter().all(|arm| has_number(arm.units));
        let lowercase = text.to_lowercase();
        let says_shipped = ["off", "on", "alt"]
            .map(|variant| (variant, lowercase.contains(&format!("shipped {variant}"))));
        let facts = [
            ("users", has_users),
            ("result", lowercase.contains(reading_text(result.reading()))),
            (
                "shipped variant",
                says_shipped
                    .iter()
                    .all(|(variant, is_said)| *is_said == (*variant == shipped)),
            ),
        ];
        for (fact, _) in facts.iter().filter(|(_, agrees)| !agrees) {
            let evidence = format!(
                "{} users, {:?}, shipped '{shipped}', but it says:\n{text}",
                result.enrolled_users,
                result.reading()
            );
            findings.push(finding(format!("{place} differs in the {fact}"), evidence));
        }
    }

    let remembered = answers
        .remembered
        .iter()
        .find(|entry| entry.shipped_variant != shipped);
    findings.extend(remembered.map(|entry| {
        let evidence = format!("'{}' instead of '{shipped}'", entry.shipped_variant);
        finding("the memory differs in the shipped variant", evidence)
    }));
    findings
}

pub fn experiments(record: &Record) -> Vec<Finding> {
    let all = record
        .answers
        .iter()
        .filter_map(|answers| answers.experiment.as_ref());
    all.flat_map(disagreements).collect()
}
