//! What people do in a story of identities, and by which route the node hears of it.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

pub const PEOPLE: usize = 6;
const DEVICES_PER_PERSON: usize = 2;
const ACCOUNTS: usize = 4;
const STEPS: usize = 70;

/// What the holdout's query measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holdout {
    None,
    RunningExperiments,
    ShipForUsers,
    ShipForAccounts,
}

impl Holdout {
    pub const fn of(seed: u64) -> Self {
        match seed % 4 {
            0 => Self::None,
            1 => Self::RunningExperiments,
            2 => Self::ShipForUsers,
            _ => Self::ShipForAccounts,
        }
    }

    pub const fn has_ship(self) -> bool {
        matches!(self, Self::ShipForUsers | Self::ShipForAccounts)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flag {
    Cart,
    /// Its experiment is the only one with the guardrail `crash`.
    Search,
    /// Its experiment is randomized by account.
    Billing,
    /// Its experiment has shipped under the holdout.
    Shipped,
}

impl Flag {
    pub const TESTED: [Self; 3] = [Self::Cart, Self::Search, Self::Billing];

    pub fn key(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Device {
    pub owner: usize,
    pub number: usize,
}

impl Device {
    pub fn id(self) -> String {
        format!("device-{}-{}", self.owner, self.number)
    }
}

/// The ids that an evaluation or an event carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ids {
    User(usize),
    Visitor(Device),
    /// The device is another person's if they share it.
    Both(usize, Device),
}

impl Ids {
    pub const fn person(self) -> usize {
        match self {
            Self::User(person) | Self::Both(person, _) => person,
            Self::Visitor(device) => device.owner,
        }
    }

    pub fn user_id(self) -> Option<String> {
        (!matches!(self, Self::Visitor(_))).then(|| format!("user-{}", self.person()))
    }

    pub const fn device(self) -> Option<Device> {
        match self {
            Self::User(_) => None,
            Self::Visitor(device) | Self::Both(_, device) => Some(device),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    Track,
    Segment,
    /// With the person's latest receipt of this flag, if they have one.
    Receipt(Flag),
    Load,
    ReplacingLoad,
    JoinedTable,
}

#[derive(Debug, Clone, Copy)]
pub struct Order {
    pub ids: Ids,
    pub account: Option<usize>,
    pub route: Route,
    pub event: &'static str,
}

#[derive(Debug, Clone, Copy)]
pub enum Step {
    /// Segment's `identify`.
    SignIn(usize, Device),
    Visit(Flag, Ids, usize),
    Order(Order),
    Erase(usize),
    /// Longer than an event waits for its exposure or link.
    Pause,
    Restart,
}

fn draw_device(rng: &mut StdRng, owner: usize) -> Device {
    let number = rng.random_range(0..DEVICES_PER_PERSON);
    Device { owner, number }
}

fn draw_ids(rng: &mut StdRng, person: usize) -> Ids {
    match rng.random_range(0..3) {
        0 => Ids::User(person),
        1 => Ids::Visitor(draw_device(rng, person)),
        _ => Ids::Both(person, draw_device(rng, person)),
    }
}

fn draw_order(rng: &mut StdRng, ids: Ids, account: usize) -> Order {
    let tracked = *["buy", "buy", "crash"].choose(rng).unwrap();
    let (route, event) = match rng.random_range(0..12) {
        0 | 1 => (Route::Track, tracked),
        2 => (Route::Segment, tracked),
        3..=5 => (Route::Receipt(*Flag::TESTED.choose(rng).unwrap()), tracked),
        6 => (Route::Load, "added"),
        7..=9 => (Route::ReplacingLoad, "replaced"),
        _ => (Route::JoinedTable, "joined"),
    };

    Order {
        ids,
        account: rng.random_bool(0.5).then_some(account),
        route,
        event,
    }
}

fn draw_step(rng: &mut StdRng, at: usize) -> Step {
    let person = rng.random_range(0..PEOPLE);
    let ids = draw_ids(rng, person);
    let account = (person + usize::from(rng.random_bool(0.3))) % ACCOUNTS;
    let borrowed = draw_device(rng, (person + 1) % PEOPLE);
    let flags = [Flag::Cart, Flag::Search, Flag::Billing, Flag::Shipped];

    // Most orders come after most visits, so that they count.
    let visits_until = if at < STEPS / 2 { 75 } else { 30 };
    match rng.random_range(0..100) {
        0..10 => Step::SignIn(person, draw_device(rng, person)),
        10..12 => Step::SignIn(person, borrowed),
        roll if roll < visits_until => Step::Visit(*flags.choose(rng).unwrap(), ids, account),
        90..95 => Step::Order(draw_order(rng, Ids::Both(person, borrowed), account)),
        95 => Step::Pause,
        96 if rng.random_bool(0.3) => Step::Restart,
        97..100 if at > STEPS * 2 / 3 => Step::Erase(person),
        _ => Step::Order(draw_order(rng, ids, account)),
    }
}

pub fn draw(seed: u64) -> Vec<Step> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut steps: Vec<Step> = (0..STEPS).map(|at| draw_step(&mut rng, at)).collect();
    if rng.random_bool(0.5) {
        steps.push(Step::Erase(rng.random_range(0..PEOPLE)));
    }
    steps
}
