//! Each check fails on a fault that is planted in a cell, which passes without it.

use featureops_proto::v1::EvaluationError;
use featureops_simulation::story::Story;

use super::checks::{self, CHECKS};
use super::doors::Door;
use super::step::{self, Record, Step, Then};
use super::view::CART;
use super::world::{Actor, World};
use super::{cells, operations, situations};

enum Fault {
    /// Runs behind the operation's back, right after it.
    Command(&'static str),
    /// Changes what an observer saw, for a fault that no command can cause.
    Observed(fn(&mut Record)),
}

struct Plant {
    check: &'static str,
    situation: &'static str,
    operation: &'static str,
    actor: Actor,
    then: Then,
    fault: Fault,
}

const fn plant(
    check: &'static str,
    situation: &'static str,
    operation: &'static str,
    fault: Fault,
) -> Plant {
    Plant {
        check,
        situation,
        operation,
        actor: Actor::Author,
        then: Then::Undo,
        fault,
    }
}

impl Plant {
    const fn by(self, actor: Actor) -> Self {
        Self {
            actor,
            then: Then::Nothing,
            ..self
        }
    }

    const fn then(self, then: Then) -> Self {
        Self { then, ..self }
    }

    fn play(&self, sabotage: Option<&str>) -> Record {
        Story::play(cells::SEED, |story| {
            let world = World::prepare(story, situations::named(self.situation), self.actor);
            let step = Step {
                operation: operations::named(self.operation),
                door: Door::Command,
                then: self.then,
            };
            step::play(&world, step, world.view(), sabotage)
        })
    }

    fn is_found_in(&self, record: &Record) -> bool {
        checks::findings(record)
            .iter()
            .any(|(check, _)| *check == self.check)
    }
}

const PLANTS: [Plant; CHECKS.len()] = {
    use Fault::{Command, Observed};
    [
        plant(
            "other users keep their variant",
            "new",
            "on-in-germany",
            Command("flag force cart --unit user-3 --variant on"),
        ),
        plant(
            "other fields keep their value",
            "new",
            "on",
            Command("flag set cart --update --owner web"),
        ),
        plant(
            "the write takes effect",
            "new",
            "share-25",
            Command("flag on cart --share 70%"),
        ),
        plant(
            "undoing restores",
            "rules",
            "off",
            Command("flag unforce cart --unit user-2"),
        ),
        plant(
            "every flag evaluates",
            "new",
            "on",
            Observed(|record| {
                record.after.served.get_mut(CART).unwrap()[0].error =
                    Some(EvaluationError::ParseError);
            }),
        ),
        plant(
            "a dry run changes nothing",
            "new",
            "on",
            Observed(|record| {
                record.dry_run.as_mut().unwrap().view = record.after.clone();
            }),
        ),
        plant(
            "the effect equals the preview",
            "new",
            "on-in-germany",
            Command(r#"flag on cart --for 'country = "FR"' --share 50%"#),
        ),
        plant(
            "the same share serves the same users",
            "raised-share",
            "share-70",
            Command(
                "flag set cart --update --rule 'always -> split off=50%,on=50% hashed unleash \"cart\"'",
            ),
        ),
        plant(
            "nothing changes by itself",
            "kill-switch",
            "nothing",
            Observed(|record| {
                let later = &mut record.later.as_mut().unwrap().view;
                later.flags.iter_mut().for_each(|flag| flag.trip = None);
            }),
        )
        .then(Then::Restart),
        plant(
            "a write names what it disturbs",
            "rollout",
            "owner",
            Command("rollout cancel cart"),
        ),
        plant(
            "a destructive write waits for confirmation",
            "rollout",
            "archive",
            Observed(|record| {
                record.unconfirmed.as_mut().unwrap()[1] = record.after.clone();
            }),
        ),
        plant(
            "healthy use shows no warning",
            "new",
            "on",
            Observed(|record| record.answer.stderr += "warning: this ends a rollout"),
        ),
        plant(
            "guardrails act",
            "rollout",
            "nothing",
            Observed(|record| {
                record.later.as_mut().unwrap().view = record.after.clone();
            }),
        )
        .then(Then::Harm),
        plant(
            "what is under way is visible",
            "rollout",
            "nothing",
            Observed(|record| record.overview.as_mut().unwrap().status.clear()),
        ),
        plant(
            "every change is told",
            "new",
            "kill",
            Observed(|record| record.told[0].deliveries = Some(0)),
        ),
        plant(
            "one person raises nothing",
            "new",
            "owner",
            Command("change policy --require-approval=false"),
        )
        .by(Actor::Alone),
        plant(
            "what needs approval can be requested",
            "new",
            "default",
            Observed(|record| {
                let request = record.request.as_mut().unwrap();
                request.is_done = false;
                request.text = "this command cannot be part of a change request".to_owned();
            }),
        )
        .by(Actor::Alone),
        plant(
            "outsiders change nothing",
            "new",
            "owner",
            Command("flag on cart"),
        )
        .by(Actor::Outsider),
        plant(
            "a pause holds",
            "kill-switch",
            "owner",
            Command("resume cart --reason Fixed"),
        )
        .by(Actor::Agent),
        plant(
            "a stated share is the real one",
            "shipped",
            "nothing",
            Observed(|record| {
                let answers = record.answers[0].flag.as_mut().unwrap();
                answers.ask = answers.ask.replace("80% on, 20% off", "100% on");
            }),
        ),
        plant(
            "a filter lists its label",
            "ramp",
            "nothing",
            Observed(|record| {
                let filtered = &mut record.answers[0].flag.as_mut().unwrap().filtered;
                filtered.iter_mut().for_each(|(_, keys)| keys.clear());
            }),
        ),
        plant(
            "all places agree on an experiment",
            "shipped",
            "nothing",
            Observed(|record| {
                let answers = record.answers[0].experiment.as_mut().unwrap();
                answers.ask = answers.ask.replace("shipped on", "shipped off");
            }),
        ),
        plant(
            super::sentences::CHECK,
            "new",
            "on",
            Observed(|record| {
                let refusal = "<p>Choose the variant with --variant.</p>";
                record.answer.pages.push(refusal.to_owned());
            }),
        ),
    ]
};

#[test]
fn each_check_fails_on_a_planted_fault() {
    let mut problems = Vec::new();
    for (plant, check) in PLANTS.iter().zip(&CHECKS) {
        assert_eq!(plant.check, check.name);
        let mut record = plant.play(None);
        if plant.is_found_in(&record) {
            problems.push(format!("'{}' fails without its fault", check.name));
        }
        match plant.fault {
            Fault::Command(line) => record = plant.play(Some(line)),
            Fault::Observed(change) => change(&mut record),
        }
        if !plant.is_found_in(&record) {
            problems.push(format!("'{}' misses its fault", check.name));
        }
    }
    assert_eq!(problems, [""; 0]);
}
