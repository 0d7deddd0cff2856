//! The users whom every observation evaluates: six groups of equal size, by country and plan.

use std::ops::Range;
use std::sync::LazyLock;

use prost_types::Struct;

pub const GROUP_SIZE: usize = 100;
/// This many users of each group have taken part in whatever experiment runs.
const ACTIVE_PER_GROUP: usize = 15;

pub struct Group {
    pub country: &'static str,
    pub plan: &'static str,
    pub users: Range<usize>,
}

pub struct User {
    pub number: usize,
    pub key: String,
    pub country: &'static str,
    pub plan: &'static str,
    pub context: Struct,
}

impl User {
    pub const fn is_active(&self) -> bool {
        self.number % GROUP_SIZE < ACTIVE_PER_GROUP
    }
}

pub fn groups() -> impl Iterator<Item = Group> {
    let pairs = ["US", "DE", "FR"]
        .into_iter()
        .flat_map(|country| [(country, "free"), (country, "pro")]);
    pairs.enumerate().map(|(index, (country, plan))| Group {
        country,
        plan,
        users: index * GROUP_SIZE..(index + 1) * GROUP_SIZE,
    })
}

fn user(group: &Group, number: usize) -> User {
    let key = format!("user-{number}");
    let account = format!("account-{number}");
    let attributes = [
        ("accountId", account.as_str()),
        ("targetingKey", key.as_str()),
        ("country", group.country),
        ("plan", group.plan),
    ];
    let fields = attributes.map(|(name, value)| (name.to_owned(), value.into()));
    User {
        number,
        key,
        country: group.country,
        plan: group.plan,
        context: Struct {
            fields: fields.into(),
        },
    }
}

pub static CROWD: LazyLock<Vec<User>> = LazyLock::new(|| {
    groups()
        .flat_map(|group| group.users.clone().map(move |number| user(&group, number)))
        .collect()
});

/// Users as an operation names them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Users {
    Nobody,
    One(usize),
    /// An audience leaves out the users whom an override serves, or another audience's rule excludes.
    Country(&'static str),
    Plan(&'static str),
    /// Those whom neither an override nor an audience's rule serves.
    EveryoneElse,
    /// Everyone, whatever serves them.
    All,
}

impl Users {
    pub fn include(self, user: &User) -> bool {
        match self {
            Self::Nobody => false,
            Self::One(number) => user.number == number,
            Self::Country(country) => user.country == country,
            Self::Plan(plan) => user.plan == plan,
            Self::EveryoneElse | Self::All => true,
        }
    }

    /// The conditions of the audience's rule.
    pub fn conditions(self) -> Option<String> {
        match self {
            Self::Country(country) => Some(format!("country = \"{country}\"")),
            Self::Plan(plan) => Some(format!("plan = \"{plan}\"")),
            _ => None,
        }
    }

    /// A group of these users that is in no other audience.
    pub fn typical_group(self) -> Option<Group> {
        let wanted = match self {
            Self::Country(country) => (country, "free"),
            Self::Plan(plan) => ("US", plan),
            Self::EveryoneElse | Self::All => ("US", "free"),
            Self::Nobody | Self::One(_) => return None,
        };
        groups().find(|group| (group.country, group.plan) == wanted)
    }
}
