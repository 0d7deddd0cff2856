//! No sentence in the console names a command, an option or a raw key. The rules are in `tests/demo/words.txt`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::LazyLock;

use featureops_simulation::story::Story;
use regex_lite::Regex;

use super::cells::SEED;
use super::checks::Finding;
use super::doors::browser::{self, Browser, Tag, tags, unescape};
use super::forms;
use super::operations::OPERATIONS;
use super::report::Report;
use super::situations::{self, SITUATIONS, Situation};
use super::world::{Actor, World};

pub const CHECK: &str = "the console names no command or key";

const RULES: &str = include_str!("../../../../../tests/demo/words.txt");
const REFERENCE: &str = include_str!("../../../../../docs/reference/cli.md");

/// The keys of the metrics that get a display name in the crawl, and the commands that give it.
const NAMED_METRICS: [&str; 2] = ["buy", "fault"];
const NAMING: [&str; 2] = [
    "metric set buy --update --display-name Purchases",
    "metric set fault --update --display-name 'Failure rate'",
];

/// Where a crawl starts. A flag with nothing under way is on none of the lists.
const FLAG_PAGE: &str = "flags/cart";
const OVERVIEWS: [&str; 9] = [
    "",
    "inbox",
    "activity",
    "activity/all",
    "changes",
    "incidents",
    "rollouts",
    "guardrails",
    "campaigns",
];
/// The links that a crawl follows start with one of these.
const FOLLOWED: [&str; 6] = [
    FLAG_PAGE,
    "experiments/",
    "campaigns/",
    "changes/",
    "decisions/",
    "incidents/",
];
/// Of the pages whose addresses differ only in numbers and in the values of parameters.
const PAGES_OF_ONE_SHAPE: usize = 2;

/// These continue a sentence. Any other tag ends it.
const INLINE: [&str; 8] = ["a", "b", "code", "em", "q", "span", "strong", "time"];
/// These attributes are read or spoken.
const LABELS: [&str; 3] = ["title", "aria-label", "placeholder"];

struct Forbidden {
    what: &'static str,
    pattern: Regex,
    allowed_in: Option<&'static str>,
}

#[derive(Default)]
struct Rules {
    /// Each place with the tag and the class of its element. The class may be empty.
    elements: Vec<(&'static str, &'static str, &'static str)>,
    allowed: Vec<Regex>,
    forbidden: Vec<Forbidden>,
}

/// A block's text, and the places that it stands in.
type Sentence = (String, BTreeSet<&'static str>);

/// The commands of this many words, as alternatives of a pattern.
fn commands(length: usize) -> String {
    let headings = REFERENCE.lines().filter(|line| line.starts_with("##"));
    let names = headings.filter_map(|line| Some(line.split_once(" featureops ")?.1));
    let starts =
        names.filter_map(|name| Some(Vec::from_iter(name.split(' ')).get(..length)?.join(" ")));
    Vec::from_iter(BTreeSet::from_iter(starts)).join("|")
}

impl Rules {
    fn new(named_metrics: &[&str]) -> Self {
        let compile = |pattern: &str| {
            let filled = pattern
                .replace("<commands>", &commands(1))
                .replace("<subcommands>", &commands(2))
                .replace("<metrics>", &named_metrics.join("|"));
            Regex::new(&filled).unwrap()
        };

        let mut rules = Self::default();
        for line in RULES
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
            match Vec::from_iter(line.split(" | "))[..] {
                ["element", place, element] => {
                    let (tag, class) = element.split_once('.').unwrap_or((element, ""));
                    rules.elements.push((place, tag, class));
                }
                ["allow", _, pattern] => rules.allowed.push(compile(pattern)),
                ["forbid", _, pattern, ..]
                    if pattern.contains("<metrics>") && named_metrics.is_empty() => {}
                ["forbid", what, pattern, ref places @ ..] => rules.forbidden.push(Forbidden {
                    what,
                    pattern: compile(pattern),
                    allowed_in: places.first().copied(),
                }),
                _ => panic!("this is no rule: {line}"),
            }
        }
        rules
    }

    fn place_of(&self, tag: &Tag<'_>) -> Option<&'static str> {
        let has_class = |class: &str| {
            let classes = tag.get("class").unwrap_or_default();
            class.is_empty() || classes.split(' ').any(|given| given == class)
        };
        let mut elements = self.elements.iter();
        let found = elements.find(|(_, name, class)| *name == tag.name && has_class(class));
        found.map(|(place, ..)| *place)
    }

    fn sentences(&self, page: &str) -> BTreeSet<Sentence> {
        let mut found = BTreeSet::new();
        let mut text = String::new();
        // The open elements whose tag can make a place, each with the place if it does.
        let mut open: Vec<Option<&'static str>> = Vec::new();

        for tag in tags(page) {
            let name = tag.name.trim_start_matches('/');
            let places = || BTreeSet::from_iter(open.iter().flatten().copied());
            let labels = LABELS.iter().filter_map(|label| tag.get(label));
            found.extend(labels.map(|label| (label, places())));

            if name == "code" {
                text.push('`');
            } else if !INLINE.contains(&name) && !text.is_empty() {
                found.insert((unescape(&std::mem::take(&mut text)), places()));
            }

            if self.elements.iter().any(|(_, element, _)| *element == name) {
                if tag.name == name {
                    open.push(self.place_of(&tag));
                } else {
                    open.pop();
                }
            }
            text += tag.text;
        }

        found.retain(|(_, places)| !places.contains("code"));
        found
    }

    fn faults(&self, (text, places): &Sentence) -> Vec<Finding> {
        let remove = |text: String, allowed: &Regex| allowed.replace_all(&text, " ").into_owned();
        let rest = self.allowed.iter().fold(text.clone(), remove);

        let fault = |rule: &Forbidden| {
            let found = rule.pattern.find(&rest)?;
            let start: String = text
                .chars()
                .filter(|letter| !letter.is_ascii_digit())
                .take(40)
                .collect();
            Some(Finding {
                cause: format!("{} in \"{start}\"", rule.what),
                evidence: format!("{:?} in: {text}", found.as_str()),
            })
        };
        let applies =
            |rule: &&Forbidden| rule.allowed_in.is_none_or(|place| !places.contains(place));
        self.forbidden
            .iter()
            .filter(applies)
            .filter_map(fault)
            .collect()
    }
}

/// What is wrong on the pages of a cell, whose metrics have no display names.
pub fn faults(pages: &[String]) -> Vec<Finding> {
    static WITHOUT_NAMES: LazyLock<Rules> = LazyLock::new(|| Rules::new(&[]));

    let sentences = pages.iter().flat_map(|page| WITHOUT_NAMES.sentences(page));
    let distinct = BTreeSet::from_iter(sentences);
    distinct
        .iter()
        .flat_map(|sentence| WITHOUT_NAMES.faults(sentence))
        .collect()
}

fn shape(address: &str) -> String {
    let (path, query) = address.split_once('?').unwrap_or((address, ""));
    let names = query.split('&').filter_map(|pair| pair.split('=').next());
    let path = path.chars().filter(|letter| !letter.is_ascii_digit());
    String::from_iter(path) + &String::from_iter(names)
}

/// The pages that concern the situation, with their dialogs, by their addresses below `/console/`.
fn crawl(world: &World<'_>, is_under_way: bool) -> Vec<(String, String)> {
    let mut browser = Browser::sign_in(world.story, &world.person);
    let overviews = OVERVIEWS
        .iter()
        .filter(|page| is_under_way || page.is_empty());
    let starts = overviews
        .chain([&FLAG_PAGE])
        .map(|page| format!("{page}?env=production"));
    let mut waiting = VecDeque::from_iter(starts);
    let mut shapes: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    shapes.insert(
        shape(&waiting[waiting.len() - 1]),
        BTreeSet::from_iter(waiting.back().cloned()),
    );

    let mut pages = Vec::new();
    while let Some(address) = waiting.pop_front() {
        let page = browser.open(&address);
        for link in tags(&page)
            .filter(|tag| tag.name == "a")
            .filter_map(|tag| tag.get("href"))
        {
            let link = link.split('#').next().unwrap();
            let Some(link) = link.strip_prefix("/console/") else {
                continue;
            };
            let is_followed = FOLLOWED.iter().any(|start| link.starts_with(start))
                && link.contains("env=production");
            let seen = shapes.entry(shape(link)).or_default();
            if is_followed && seen.len() < PAGES_OF_ONE_SHAPE && seen.insert(link.to_owned()) {
                waiting.push_back(link.to_owned());
            }
        }
        pages.push((address, page));
    }
    pages
}

/// The crawl of a situation, and then the pages of one form that changes it. `turn` chooses the form.
fn pages_of(story: &Story, situation: &Situation, turn: usize) -> Vec<(String, String)> {
    let world = World::prepare_after(story, &NAMING, situation, Actor::Author);
    let view = world.view();
    let has_history = situation.is_under_way || !view.experiments.is_empty();
    let mut pages = crawl(&world, has_history);

    let applicable = OPERATIONS
        .iter()
        .filter(|operation| operation.applies_to(&view));
    let forms =
        Vec::from_iter(applicable.filter_map(|operation| Some((operation.name, operation.form?))));
    if let Some((name, form)) = forms.iter().cycle().nth(turn) {
        let browser = Browser::sign_in(story, &world.person);
        let answer = browser::submit(&world, browser, form, &view, &mut || {});
        pages.extend(
            answer
                .pages
                .into_iter()
                .map(|page| (format!("the form of '{name}'"), page)),
        );
    }
    pages
}

#[test]
fn no_page_of_any_situation_names_a_command_or_a_key() {
    let rules = Rules::new(&NAMED_METRICS);
    let chosen = std::env::var("MATRIX_SITUATION").ok();
    let is_chosen = |name: &str| {
        chosen
            .as_ref()
            .is_none_or(|names| names.split(',').any(|given| given == name))
    };

    let report = Report::default();
    let mut read = BTreeSet::new();
    let mut kinds = BTreeSet::<&str>::new();
    for (turn, situation) in SITUATIONS
        .iter()
        .enumerate()
        .filter(|(_, situation)| is_chosen(situation.name))
    {
        let replay = format!("MATRIX_SITUATION={}", situation.name);
        for (address, page) in Story::play(SEED, |story| pages_of(story, situation, turn)) {
            // Most sentences are on many pages, and are judged once.
            let mut sentences = rules.sentences(&page);
            sentences.retain(|sentence| read.insert(sentence.clone()));

            let faults = sentences.iter().flat_map(|sentence| rules.faults(sentence));
            let mut findings: Vec<_> = faults.map(|fault| (CHECK, fault)).collect();
            let unread = forms::faults(&page).into_iter();
            findings.extend(unread.map(|fault| (forms::CHECK, fault)));
            report.add(&replay, &format!("{address}\n"), findings, true);
            kinds.extend(
                FOLLOWED
                    .into_iter()
                    .filter(|start| address.starts_with(*start)),
            );
        }
    }

    println!("{} different texts", read.len());
    report.finish("pages", "matrix::sentences");
    assert!(
        chosen.is_some() || kinds.len() == FOLLOWED.len(),
        "the crawl reached only {kinds:?}"
    );
}

#[test]
fn each_rule_fails_on_a_planted_sentence() {
    let rules = Rules::new(&NAMED_METRICS);
    let found = |page: &str| {
        let sentences = rules.sentences(page);
        let faults = sentences.iter().flat_map(|sentence| rules.faults(sentence));
        Vec::from_iter(faults.map(|fault| fault.cause))
    };
    let planted = [
        "Run <code>featureops impact sample</code>.",
        "Raise --planned-units.",
        "Set llm.model.",
        "Raise planned_units.",
        "Use LOWER_IS_BETTER.",
        "It changes environments/production.",
        "The flag is tripped.",
        "It harms <a href=\"/\">fault</a>.",
        "Ship urgency-b82658.",
        "It needs A4.",
        "Its regret is low.",
    ];
    assert_eq!(planted.len(), rules.forbidden.len());

    for (text, rule) in planted.iter().zip(&rules.forbidden) {
        let causes = found(&format!("<p>{text}</p>"));
        assert!(
            causes.len() == 1 && causes[0].starts_with(rule.what),
            "{text}: {causes:?}"
        );

        let in_method = found(&format!(
            "<details class=\"method\"><details><p>{text}</p></details></details>"
        ));
        assert_eq!(
            in_method.is_empty(),
            rule.allowed_in == Some("method"),
            "{text}"
        );
        assert_eq!(found(&format!("<pre><code>{text}</code></pre>")), [""; 0]);
    }
    assert_eq!(
        found("<pre>x</pre><a title=\"Use --share\">Share</a>").len(),
        1
    );
    assert_eq!(
        found("<p>featureops turned cart on by default, with the flag on.</p>"),
        [""; 0]
    );
}

#[test]
fn a_crawl_finds_a_sentence_that_the_server_sent() {
    let pages = Story::play(SEED, |story| {
        let world = World::prepare(story, situations::named("on"), Actor::Author);
        world.colleague_runs("flag off cart --reason 'Raise --planned-units'");
        crawl(&world, false)
    });

    let is_history = |(address, _): &(String, String)| address.starts_with("flags/cart/history");
    let history = Vec::from_iter(pages.into_iter().filter(is_history).map(|(_, page)| page));
    let found = faults(&history);
    assert!(
        found
            .iter()
            .any(|fault| fault.evidence.contains("--planned-units"))
    );
}
