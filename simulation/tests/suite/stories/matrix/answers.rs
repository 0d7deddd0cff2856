//! The observers that ask one question in several places: what `cart` serves, and how its experiment stands.

use featureops_proto::v1;
use featureops_proto::v1::list_flag_matches_request::Filter;
use featureops_text::format::key_of;

use super::doors::Browser;
use super::view::{CART, PRODUCTION, View};
use super::world::World;
use crate::stories::unwrapped;

/// Each filter, with the label of the flags that it must list.
const FILTERS: [(Filter, &str); 4] = [
    (Filter::Off, "Off"),
    (Filter::RollingOut, "Rolling out"),
    (Filter::InExperiment, "In an experiment"),
    (Filter::Tripped, "Rolled back"),
];

/// What each place says of `cart`, beside what the crowd gets.
#[derive(Clone)]
pub struct FlagAnswers {
    pub view: View,
    pub get: String,
    pub ask: String,
    pub page: String,
    /// Each flag's key and label in `flag list`.
    pub labels: Vec<(String, String)>,
    /// Each filter's label, and the keys that it lists.
    pub filtered: Vec<(&'static str, Vec<String>)>,
}

/// What each place says of an experiment, beside the node's own account.
#[derive(Clone)]
pub struct ExperimentAnswers {
    pub status: v1::ExperimentStatus,
    pub command: String,
    pub ask: String,
    pub page: String,
    /// `None` until the memory has it.
    pub remembered: Option<v1::MemoryEntry>,
}

#[derive(Clone, Default)]
pub struct Answers {
    pub flag: Option<FlagAnswers>,
    pub experiment: Option<ExperimentAnswers>,
}

/// The first two columns of `flag list`, without its headings.
fn labels(table: &str) -> Vec<(String, String)> {
    let row = |line: &str| {
        let mut cells = line
            .split("  ")
            .map(str::trim)
            .filter(|cell| !cell.is_empty());
        Some((cells.next()?.to_owned(), cells.next()?.to_owned()))
    };
    let lines = table.lines().skip(1).take_while(|line| !line.is_empty());
    lines.filter_map(row).collect()
}

fn of_flag(world: &World<'_>, view: &View, browser: &mut Browser<'_>) -> FlagAnswers {
    let reader = &world.colleague;
    let filtered = |(filter, label): (Filter, &'static str)| {
        let request = v1::ListFlagMatchesRequest {
            parent: PRODUCTION.to_owned(),
            filter: filter.into(),
            ..Default::default()
        };
        let flags = reader.call(request).unwrap().flags;
        let keys = flags.iter().map(|flag| key_of(&flag.name).to_owned());
        (label, Vec::from_iter(keys))
    };
    FlagAnswers {
        view: view.clone(),
        get: reader.run("flag get cart"),
        ask: reader.run("ask 'Is cart on?'"),
        page: browser.read("flags/cart"),
        labels: labels(&reader.run("flag list")),
        filtered: FILTERS.map(filtered).into(),
    }
}

fn of_experiment(world: &World<'_>, name: &str, browser: &mut Browser<'_>) -> ExperimentAnswers {
    let reader = &world.colleague;
    let id = key_of(name);
    let request = v1::GetExperimentStatusRequest {
        name: name.to_owned(),
    };
    let search = v1::SearchMemoryRequest {
        parent: PRODUCTION.to_owned(),
        ..Default::default()
    };
    let matches = reader.call(search).unwrap().matches;
    let mut entries = matches.into_iter().filter_map(|found| found.entry);
    ExperimentAnswers {
        status: reader.call(request).unwrap(),
        command: unwrapped(&reader.run(&format!("experiment status {id}"))),
        ask: unwrapped(&reader.run(&format!("ask 'How is the {id} experiment doing?'"))),
        page: browser.read(&format!("experiments/{id}")),
        remembered: entries.find(|entry| entry.id == id),
    }
}

impl Answers {
    /// Asks only about what differs from `earlier`, because pages take long to render.
    pub fn take(world: &World<'_>, earlier: Option<&View>, view: &View) -> Self {
        let has_new_serving = earlier.is_none_or(|earlier| earlier.users() != view.users());
        let is_new = |experiment: &&v1::Experiment| {
            let is_same =
                |old: &v1::Experiment| old.name == experiment.name && old.state == experiment.state;
            experiment.flag == CART
                && experiment.start_time.is_some()
                && earlier.is_none_or(|earlier| !earlier.experiments.iter().any(is_same))
        };
        let experiment = view.experiments.iter().find(is_new);
        let asks_about_flag = has_new_serving && !view.cart().archived;
        if !asks_about_flag && experiment.is_none() {
            return Self::default();
        }

        let mut browser = Browser::sign_in(world.story, &world.colleague);
        Self {
            flag: asks_about_flag.then(|| of_flag(world, view, &mut browser)),
            experiment: experiment.map(|found| of_experiment(world, &found.name, &mut browser)),
        }
    }
}
