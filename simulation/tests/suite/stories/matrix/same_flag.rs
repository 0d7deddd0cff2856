//! An operation stores the same flag through every door, also if a colleague edits that flag first or while it waits.

use featureops_simulation::story::Story;

use super::cells::SEED;
use super::checks::{Finding, edits};
use super::doors::{self, Door};
use super::operations::{self, OPERATIONS, Operation};
use super::report::Report;
use super::situations;
use super::view::{CART, View};
use super::world::{Actor, World};

const FIELDS_OF_CART: &str = "flags/cart/";
/// The doors at which a write waits, and is merged with a colleague's edit.
const WAITING: [Door; 5] = [
    Door::Request,
    Door::LaterChange,
    Door::Schedule,
    Door::Apply,
    Door::OpenEditor,
];
/// Operations and their situations, for the quick tier. The long tier adds every edit of `cart` at its home.
const ALWAYS_PLAYED: [(&str, &str); 3] = [
    ("share-25", "share-of-accounts"),
    ("value", "rules"),
    ("override", "rules"),
];

#[derive(Clone, Copy)]
struct Case {
    operation: &'static Operation,
    situation: &'static str,
}

/// What an operation has left behind.
struct Outcome {
    view: View,
    transcript: String,
}

fn edits_cart(operation: &Operation) -> bool {
    let set = operation.sets.map(|(path, _)| path);
    let field = set.or(operation.fields.first().copied());
    operation.command.starts_with("flag ")
        && field.is_some_and(|path| path.starts_with(FIELDS_OF_CART))
}

/// Sends the operation on a new node. `None` if it was refused, as it may be for a conflict with the colleague's `edit`.
fn play(case: Case, door: Door, edit: Option<&'static Operation>) -> Option<Outcome> {
    Story::play(SEED, |story| {
        let world = World::prepare(story, situations::named(case.situation), Actor::Author);
        let prepared = world.view();
        let mut meanwhile = || {
            if let Some(edit) = edit
                && edit.applies_to(&prepared)
            {
                world.colleague_attempts(&doors::command(&world, edit, &prepared));
                world.settle();
            }
        };

        if !WAITING.contains(&door) {
            meanwhile();
        }
        let read = world.view();
        if !case.operation.applies_to(&read) {
            return None;
        }
        let answer = door.send(&world, case.operation, &read, &mut meanwhile);
        world.settle();

        answer.is_done.then(|| Outcome {
            view: world.view(),
            transcript: world.transcript(),
        })
    })
}

/// The fields of `cart` that differ, and the users who get another variant of it.
fn differences(one: &Outcome, other: &Outcome) -> Vec<Finding> {
    let is_elsewhere = |path: &str| !path.starts_with(FIELDS_OF_CART);
    let mut findings = edits::changed(&one.view, &other.view, is_elsewhere);
    findings.extend(edits::moved(&one.view, &other.view, |flag, _| flag != CART));
    findings
}

/// Compares what each door stores with `expected`, or without that with what the first of them stores.
fn compare_doors(
    case: Case,
    doors: &[Door],
    edit: Option<&'static Operation>,
    expected: Option<&Outcome>,
    report: &Report,
) {
    let mut first = None;
    for door in doors.iter().filter(|door| door.takes(case.operation)) {
        let Some(outcome) = play(case, *door, edit) else {
            continue;
        };
        let Some(reference) = expected.or(first.as_ref()) else {
            first = Some(outcome);
            continue;
        };

        let check = |finding| ("every door stores the same flag", finding);
        let findings = differences(reference, &outcome).into_iter().map(check);
        let replay = format!(
            "situation={} operation={} door={}",
            case.situation,
            case.operation.name,
            door.name()
        );
        report.add(&replay, &outcome.transcript, findings.collect(), true);
    }
}

fn check(case: Case, report: &Report) {
    let name = case.operation.name;
    let Some(alone) = play(case, Door::Command, None) else {
        panic!("'{name}' was refused in '{}'", case.situation);
    };
    compare_doors(case, &Door::ALL[1..], None, Some(&alone), report);

    let edit = operations::edit_beside(case.operation);
    if edit.name == name {
        return;
    }

    // A command that replaces a whole list has seen the colleague's item in it. A write that waits has not, and keeps it.
    let after_edit = play(case, Door::Command, Some(edit));
    let keeping_edit = after_edit.filter(|outcome| !differences(&alone, outcome).is_empty());
    compare_doors(case, &WAITING, Some(edit), keeping_edit.as_ref(), report);
}

#[test]
fn every_door_stores_the_same_flag() {
    let mut cases = Vec::from(ALWAYS_PLAYED.map(|(name, situation)| Case {
        operation: operations::named(name),
        situation,
    }));
    if featureops_testkit::long() {
        let all = OPERATIONS.iter().copied();
        cases.extend(
            all.filter(|operation| edits_cart(operation))
                .map(|operation| Case {
                    operation,
                    situation: operation.home,
                }),
        );
    }

    let report = Report::default();
    for case in cases {
        check(case, &report);
    }
    report.finish("doors", "matrix::same_flag");
}
