//! Growth never makes an answer silently wrong.
//!
//! A small company asks its questions, grows by items that have nothing to do with them, and asks again.
//! `FEATUREOPS_LONG=1` plays the full size.

mod caps;
mod company;
mod questions;

use featureops_simulation::story::Story;

use self::company::{Company, Size};
use self::questions::{Expected, Question};
use super::{assert_says, unwrapped};

/// How answers say that they are cut, apart from a number before "more".
const NOTICES: [&str; 9] = [
    "are not shown",
    "are not kept",
    "are kept",
    "keeps its last",
    "most recently changed are shown",
    "The newest ",
    "(100 of ",
    "Next page",
    "\"leftOut\"",
];

fn has_notice(answer: &str) -> bool {
    let words: Vec<&str> = answer.split(' ').collect();
    let counts_more = |pair: &[&str]| {
        pair[0].ends_with(|last: char| last.is_ascii_digit()) && pair[1].starts_with("more")
    };
    words.windows(2).any(counts_more) || NOTICES.iter().any(|notice| answer.contains(notice))
}

fn has_facts(question: &Question, answer: &str) -> bool {
    question.says.iter().all(|fact| answer.contains(fact))
        && !question.lacks.iter().any(|fact| answer.contains(fact))
}

/// What is wrong with the answers before and after growth.
fn fault(question: &Question, small: &str, grown: &str) -> Option<&'static str> {
    if !has_facts(question, small) {
        return Some("the small company's answer is wrong");
    }
    if has_notice(small) {
        return Some("the small company's answer has a notice");
    }
    match question.expected {
        Expected::Same => (small != grown).then_some("the answer has changed"),
        Expected::SameOrNotice => (small != grown && !has_notice(grown))
            .then_some("the answer has changed without a notice"),
        Expected::Facts => (!has_facts(question, grown)).then_some("the facts have changed"),
        Expected::FactsOrNotice => (!has_facts(question, grown) && !has_notice(grown))
            .then_some("the facts have changed without a notice"),
        Expected::Notice => (!has_notice(grown)).then_some("the list is cut without a notice"),
    }
}

fn excerpt(answer: &str) -> String {
    answer.chars().take(1_500).collect()
}

#[test]
fn unrelated_items_leave_an_answer_unchanged_or_add_a_notice() {
    let size = match std::env::var_os("FEATUREOPS_LONG") {
        Some(_) => Size::FULL,
        None => Size::USUAL,
    };

    Story::play(1, |story| {
        let company = Company::found(story);
        let questions = questions::all();
        let ask_all = || -> Vec<String> {
            let answer = |question: &Question| unwrapped(&company.answer(&question.door));
            questions.iter().map(answer).collect()
        };

        company.send_traffic();
        let before = ask_all();
        company.grow(&size);
        company.send_traffic();
        let after = ask_all();

        let mut faults = Vec::new();
        for ((question, small), grown) in questions.iter().zip(&before).zip(&after) {
            faults.extend(fault(question, small, grown).map(|fault| {
                format!(
                    "{:?}: {fault}\n  before: {}\n  after: {}",
                    question.door,
                    excerpt(small),
                    excerpt(grown)
                )
            }));
        }
        assert!(faults.is_empty(), "{}", faults.join("\n\n"));

        counts_cover_the_whole_list(&company);
        a_large_change_fits_an_agents_context(&company);
    });
}

fn counts_cover_the_whole_list(company: &Company<'_>) {
    let listed = company.admin.json("decision list --limit 100000");
    let decisions = listed["decisions"].as_array().unwrap().len() as u64;
    assert!(decisions > 500, "{decisions}");

    let answer = company
        .admin
        .run("ask 'what automatic decisions were made?'");
    let count = featureops_text::format::plural(decisions, "automatic decision");
    assert_says(&answer, &count);

    let answer = company
        .admin
        .run("ask 'what did the system decide about busy?'");
    assert_says(&answer, "Only the last 1,000 decisions on busy are kept");
}

fn a_large_change_fits_an_agents_context(company: &Company<'_>) {
    company.add_flags(
        "production",
        (0..400).map(|number| format!("late-{number}")),
    );
    let text = company.call_tool("list_changes", r#"{"flag": "late-0"}"#);
    assert!(text.len() < 50_000, "{} characters", text.len());

    let reply: serde_json::Value = serde_json::from_str(&text).unwrap();
    let changes = reply["changes"].as_array().unwrap();
    let first = changes.last().unwrap();
    let shown = first["flags"].as_array().unwrap().len() as u64;
    let left_out = first["leftOut"]["flags"].as_u64().unwrap();
    assert_eq!(shown + left_out, 400);
}

#[test]
fn a_silent_cut_is_a_fault() {
    let question = Question::ask("which segments are there?").says(&["vip"]);
    let or_notice = question.or_notice();
    assert!(fault(&or_notice, "a, vip", "a, b").is_some());
    assert!(fault(&or_notice, "a, vip", "a, b, and 12 more").is_none());
    assert!(fault(&question, "a, vip", "a, b, and 12 more").is_some());
    assert!(fault(&question, "vip, and 1 more", "vip").is_some());
}
