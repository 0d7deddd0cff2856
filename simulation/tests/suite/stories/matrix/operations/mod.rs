//! The writes. Each says what it names, how it is undone, and how it is put at the other doors.
//!
//! A command may have placeholders, which [`fill`] takes from the present state. An operation applies wherever they all have a value.

mod flags;
mod shared;
mod under_way;

use std::sync::LazyLock;

use featureops_proto::v1::{self, ValueType};
use featureops_text::format::key_of;
use featureops_text::rule::describe_rule_in_percent;
use serde_json::Value;

use super::crowd::Users;
use super::doors::Form;
use super::view::{CART, View};

/// The reason that people give for every change.
pub const REASON: &str = "legal agreed";

pub const GERMANS: Users = Users::Country("DE");
const GERMANY: &str = r#"country = "DE""#;

/// Something that can be under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    Rollout,
    Experiment,
    Campaign,
    Guardrail,
    Schedule,
    Request,
}

/// The situations in which an operation is tried.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    Everywhere,
    /// It writes what flags share, so their rules make no difference to it.
    UnderWay,
    /// Nothing that is under way rests on what it writes.
    Home,
}

pub struct Operation {
    pub name: &'static str,
    pub command: &'static str,
    /// A situation in which it must succeed.
    pub home: &'static str,
    pub reach: Reach,
    pub applies: fn(&View) -> bool,
    /// The users who may get another variant, of the flags in `flags`.
    pub users: Users,
    pub flags: &'static [&'static str],
    /// The percentage of `users` who get `on` afterwards.
    pub share: Option<u32>,
    /// Whether it keeps the order in which users get `on` as a share grows.
    pub keeps_order: bool,
    /// The fields that may change: each one whose path has all the parts of an entry, which `*` separates.
    pub fields: &'static [&'static str],
    /// A field of a flag, and the value that it has afterwards.
    pub sets: Option<(&'static str, &'static str)>,
    /// The things under way that it is about. It need not warn of what it does to those.
    pub steers: &'static [Subject],
    /// Its placeholders are filled before the operation.
    pub inverse: Option<&'static str>,
    pub is_undoable: fn(&View) -> bool,
    /// For `ask` and MCP.
    pub sentence: Option<&'static str>,
    pub form: Option<Form>,
    /// Edits a flags file.
    pub file: Option<fn(&mut Value)>,
}

const fn operation(name: &'static str, command: &'static str) -> Operation {
    Operation {
        name,
        command,
        home: "rules",
        reach: Reach::Everywhere,
        applies: |_| true,
        users: Users::Nobody,
        flags: &[CART],
        share: None,
        keeps_order: false,
        fields: &[],
        sets: None,
        steers: &[],
        inverse: None,
        is_undoable: |_| true,
        sentence: None,
        form: None,
        file: None,
    }
}

impl Operation {
    const fn home(self, home: &'static str) -> Self {
        Self { home, ..self }
    }

    const fn reach(self, reach: Reach) -> Self {
        Self { reach, ..self }
    }

    const fn when(self, applies: fn(&View) -> bool) -> Self {
        Self { applies, ..self }
    }

    const fn users(self, users: Users) -> Self {
        Self { users, ..self }
    }

    const fn of_flags(self, flags: &'static [&'static str]) -> Self {
        Self { flags, ..self }
    }

    const fn share(self, users: Users, percent: u32) -> Self {
        Self {
            users,
            share: Some(percent),
            keeps_order: true,
            ..self
        }
    }

    const fn keeping_order(self) -> Self {
        Self {
            keeps_order: true,
            ..self
        }
    }

    const fn fields(self, fields: &'static [&'static str]) -> Self {
        Self { fields, ..self }
    }

    const fn sets(self, path: &'static str, value: &'static str) -> Self {
        Self {
            sets: Some((path, value)),
            ..self
        }
    }

    const fn steers(self, steers: &'static [Subject]) -> Self {
        Self { steers, ..self }
    }

    const fn undo(self, inverse: &'static str) -> Self {
        Self {
            inverse: Some(inverse),
            ..self
        }
    }

    const fn undo_if(self, is_undoable: fn(&View) -> bool, inverse: &'static str) -> Self {
        Self {
            is_undoable,
            inverse: Some(inverse),
            ..self
        }
    }

    const fn say(self, sentence: &'static str) -> Self {
        Self {
            sentence: Some(sentence),
            ..self
        }
    }

    /// The console's page, what is typed there, and the buttons that are pressed.
    const fn form(
        self,
        page: &'static str,
        fields: &'static [(&'static str, &'static str)],
        buttons: &'static [&'static str],
    ) -> Self {
        Self {
            form: Some(Form {
                page,
                fields,
                buttons,
            }),
            ..self
        }
    }

    const fn file(self, edit: fn(&mut Value)) -> Self {
        Self {
            file: Some(edit),
            ..self
        }
    }

    pub fn applies_to(&self, view: &View) -> bool {
        (self.applies)(view) && fill(self.command, view).is_some()
    }

    pub fn inverse_in(&self, view: &View) -> Option<String> {
        let inverse = fill(self.inverse?, view)?;
        (self.is_undoable)(view).then_some(inverse)
    }

    /// Whether it may take effect in staging although production refuses it, or waits for approval.
    pub fn is_for_all_environments(&self) -> bool {
        self.command.contains("--all-environments") && self.command.starts_with("flag ")
    }

    pub fn names_field(&self, path: &str) -> bool {
        let is_set = self.sets.is_some_and(|(field, _)| field == path);
        is_set
            || self
                .fields
                .iter()
                .any(|pattern| pattern.split('*').all(|part| path.contains(part)))
    }
}

pub static OPERATIONS: LazyLock<Vec<&'static Operation>> = LazyLock::new(|| {
    [flags::ALL, shared::ALL, under_way::ALL]
        .into_iter()
        .flatten()
        .collect()
});

pub fn named(name: &str) -> &'static Operation {
    let found = OPERATIONS.iter().find(|operation| operation.name == name);
    found.unwrap_or_else(|| panic!("there is no operation '{name}'"))
}

/// What a colleague edits while a write waits, by the first of these paths that starts the write's first field.
/// It is another item of the list or map that the write edits.
pub fn edit_beside(operation: &Operation) -> &'static Operation {
    const NEIGHBORS: [(&str, &str); 9] = [
        ("flags/cart/rules", "off-in-france"),
        ("flags/cart/variants", "other-value"),
        ("flags/cart/forced", "other-override"),
        ("flags/cart/tags", "other-tag"),
        ("flags/cart/prerequisites", "other-prerequisite"),
        ("segments/beta/unitCount", "other-member"),
        ("segments/", "other-clause"),
        ("metrics/", "metric-unit"),
        ("", "description"),
    ];
    let set = operation.sets.map(|(path, _)| path);
    let field = operation
        .fields
        .first()
        .copied()
        .or(set)
        .unwrap_or_default();
    let (_, name) = NEIGHBORS
        .iter()
        .find(|(start, _)| field.starts_with(start))
        .unwrap();
    named(name)
}

fn repeated(option: &str, values: impl Iterator<Item = String>) -> String {
    let options = values.map(|value| format!("{option} {}", shlex::try_quote(&value).unwrap()));
    options.collect::<Vec<_>>().join(" ")
}

/// What follows `--share` to give an audience its present share.
fn share_options(view: &View, conditions: &str) -> Option<String> {
    let percent = f64::from(view.share(conditions)?) / 100.0;
    Some(match &view.rule(conditions)?.serve {
        Some(v1::rule::Serve::Split(split)) if !split.attribute.is_empty() => {
            format!("{percent}% --by {}", split.attribute)
        }
        _ => format!("{percent}%"),
    })
}

fn value_of(placeholder: &str, view: &View) -> Option<String> {
    use v1::decision::Status;
    use v1::experiment::State;

    let cart = view.cart();
    let key = |name: &String| key_of(name).to_owned();

    let experiment_in = |state| {
        view.experiments
            .iter()
            .find(|experiment| experiment.state() == state)
    };
    let decision_in = |wanted| view.decisions.iter().find(|(_, status)| *status == wanted);
    Some(match placeholder {
        "reason" => format!("--reason '{REASON}'"),
        "why" => format!("'{REASON}'"),
        // A version that a decision made holds no definition to return to.
        "version" => decision_in(Status::Applied)
            .is_none()
            .then(|| cart.flag_version.to_string())?,
        // Behind an audience's rule, the last split is not the share of everyone.
        "share" if !cart.audience_rules.is_empty() => return None,
        "share" => share_options(view, "")?,
        "german-share" => share_options(view, GERMANY)?,
        "rules" => {
            let typed =
                |rule: &v1::Rule| format!("{}: {}", rule.id, describe_rule_in_percent(rule));
            repeated("--rule", cart.rules.iter().map(typed))
        }
        "tags" => repeated("--tag", cart.tags.iter().cloned()),
        "prerequisites" => {
            let typed = |required: &v1::Prerequisite| {
                format!("{}={}", required.flag, required.variants.join(","))
            };
            repeated("--prerequisite", cart.prerequisites.iter().map(typed))
        }
        "clauses" => repeated("--clause", view.clauses_of("beta").into_iter()),
        // Valid as a text and as a number.
        "value" => (cart.r#type() != ValueType::Boolean)
            .then_some("7")?
            .to_owned(),
        "rollout" => key(&view.rollout()?.name),
        "experiment" => key(&view.experiment()?.name),
        "paused" => key(&experiment_in(State::Paused)?.name),
        "draft" => key(&experiment_in(State::Draft)?.name),
        "ended" => key(&experiment_in(State::Stopped)?.name),
        "added-metric" => view.experiment()?.added_metrics.first()?.clone(),
        "campaign" => key(&view.campaign()?.name),
        "schedule" => key(&view
            .pending_schedules()
            .find(|schedule| schedule.flag == CART)?
            .name),
        "request" => key(&view.requests.first()?.name),
        "proposal" => decision_in(Status::Proposed)?.0.clone(),
        "decision" => decision_in(Status::Applied)?.0.clone(),
        "audience" => Some(&view.experiment()?.audience)
            .filter(|segment| !segment.is_empty())?
            .clone(),
        "segment" => key(&view.segments.last()?.name),
        "holdout" => key(&view.holdouts.first()?.name),
        "layer" => key(&view.layers.first()?.name),
        _ => panic!("there is no placeholder {{{placeholder}}}"),
    })
}

/// `None` if a placeholder has no value, as `{rollout}` has none without a rollout.
pub fn fill(template: &str, view: &View) -> Option<String> {
    let mut pieces = template.split('{');
    let mut line = pieces.next()?.to_owned();
    for piece in pieces {
        let (placeholder, rest) = piece.split_once('}').unwrap();
        line += &value_of(placeholder, view)?;
        line += rest;
    }
    Some(line)
}
