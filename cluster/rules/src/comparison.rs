//! Finds the moves that users can make between two sides of a flag.
//!
//! Each side becomes a list of steps in the evaluator's order, of which a user takes the first whose audience they are in. A user
//! takes one step on each side. So a move is possible only if some pair of steps allows it, and some user can take both.
//!
//! ```text
//!   before   DE -> 10% on     pro -> on     everyone -> off
//!   after                     pro -> on     everyone -> off
//!
//!   The pair (DE, pro) allows off -> on, and a pro user in Germany takes both steps.
//! ```

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::internal::flag::{fixed_variant, serves_safe};
use featureops_proto::v1::{Flag, HeldVariant};

use crate::audiences::{Audiences, Case, Relations, Variable};
use crate::draws::{self, Draw, default_of};
use crate::exposure::Exposure;
use crate::formulas::{Budget, Formula, Formulas, Undecided};
use crate::sides::{Both, Move, Served, Surroundings, When};

/// What working out the moves of two draws costs, compared with one step of the search.
const STEPS_OF_A_PAIR: usize = 8;

/// Who reads a flag's result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// An application.
    Subject,
    /// Another flag. A flag that is off meets no prerequisite, even if it serves a variant.
    Prerequisite,
}

/// An audience, and what those of its users get whom no earlier step has taken.
#[derive(Debug, Clone, Copy)]
struct Step<'a> {
    audience: Formula,
    draw: Draw<'a>,
    /// Whether the definition leaves open which users take the step.
    is_opaque: bool,
}

impl<'a> Step<'a> {
    const fn fixed(audience: Formula, served: Served<'a>) -> Self {
        Self {
            audience,
            draw: Draw::Fixed(served),
            is_opaque: false,
        }
    }

    const fn opaque(audience: Formula, served: Served<'a>) -> Self {
        Self {
            is_opaque: true,
            ..Self::fixed(audience, served)
        }
    }
}

/// The steps of one side.
struct Steps<'a> {
    all: Vec<Step<'a>>,
    /// The position of the first step of each audience.
    first: BTreeMap<Formula, usize>,
}

impl<'a> Steps<'a> {
    fn new(mut all: Vec<Step<'a>>) -> Self {
        if let Some(last) = all.iter().position(|step| step.audience == Formula::ALWAYS) {
            all.truncate(last + 1);
        }

        let mut first = BTreeMap::new();
        for (position, step) in all.iter().enumerate() {
            first.entry(step.audience).or_insert(position);
        }
        Self { all, first }
    }

    /// Whether a step ahead of this position has exactly this audience.
    fn takes_earlier(&self, audience: Formula, position: usize) -> bool {
        self.first
            .get(&audience)
            .is_some_and(|first| *first < position)
    }

    fn audiences_ahead_of(&self, position: usize) -> impl Iterator<Item = Formula> {
        self.all.iter().take(position).map(|step| step.audience)
    }
}

/// Both sides of one flag, ready for the search.
struct Search<'a> {
    before: Steps<'a>,
    after: Steps<'a>,
    formulas: Formulas<'a>,
    relations: Relations,
}

impl Search<'_> {
    /// Whether a user can match both audiences, and no step ahead of these positions. [`Exposure::NoRise`] says that none can.
    fn has_user(
        &self,
        audiences: Both<Formula>,
        positions: Both<usize>,
    ) -> Result<Exposure, Undecided> {
        let mut passed: Vec<Formula> = self
            .before
            .audiences_ahead_of(positions.before)
            .chain(self.after.audiences_ahead_of(positions.after))
            .collect();
        // A contradiction most likely involves an audience that the change has touched, so those come first.
        passed.sort_by_key(|audience| {
            self.before.first.contains_key(audience) && self.after.first.contains_key(audience)
        });

        let mut goals = vec![audiences.before, audiences.after];
        goals.extend(passed.into_iter().map(|audience| !audience));
        let Some(variables) = self.formulas.find_user(goals.clone())? else {
            return Ok(Exposure::NoRise);
        };
        let is_related = |variable: &usize| self.relations.variables.contains(variable);
        if !variables.iter().any(is_related) {
            return Ok(Exposure::Rises);
        }

        goals.extend(&self.relations.facts);
        Ok(match self.formulas.find_user(goals)? {
            Some(_) => Exposure::InDoubt,
            None => Exposure::NoRise,
        })
    }
}

/// Compares a flag, and those of its prerequisites that the change can affect.
pub(crate) struct Comparison<'a> {
    surroundings: Both<&'a Surroundings>,
    now_ms: i64,
    budget: &'a Budget,
    /// By prerequisite, the moves that change a user's result.
    prerequisite_moves: BTreeMap<&'a str, Vec<Move<'a>>>,
}

impl<'a> Comparison<'a> {
    pub(crate) const fn new(
        surroundings: Both<&'a Surroundings>,
        now_ms: i64,
        budget: &'a Budget,
    ) -> Self {
        Self {
            surroundings,
            now_ms,
            budget,
            prerequisite_moves: BTreeMap::new(),
        }
    }

    /// Those of the wanted moves that a user may make, each with how sure that is. No user makes any other wanted move.
    pub(crate) fn moves(
        &mut self,
        flags: Both<&'a Flag>,
        role: Role,
        is_wanted: &dyn Fn(Move<'a>) -> bool,
    ) -> Result<BTreeMap<Move<'a>, Exposure>, Undecided> {
        let search = self.search(flags, role)?;
        let mut found: BTreeMap<Move<'a>, Exposure> = BTreeMap::new();

        for (old_position, old) in search.before.all.iter().enumerate() {
            for (new_position, new) in search.after.all.iter().enumerate() {
                // This rules out most pairs, because an edit keeps most rules and their order.
                let is_taken = |audience: Formula| {
                    search.before.takes_earlier(audience, old_position)
                        || search.after.takes_earlier(audience, new_position)
                };
                if is_taken(old.audience) || is_taken(new.audience) {
                    continue;
                }

                self.budget.spend(STEPS_OF_A_PAIR)?;
                let surest = if old.is_opaque || new.is_opaque {
                    Exposure::InDoubt
                } else {
                    Exposure::Rises
                };
                let mut moves = draws::moves(old.draw, new.draw, self.now_ms);
                moves.retain(|moved| {
                    is_wanted(*moved) && found.get(moved).is_none_or(|known| *known < surest)
                });
                if moves.is_empty() {
                    continue;
                }

                let audiences = Both::new(old.audience, new.audience);
                let positions = Both::new(old_position, new_position);
                let answer = search.has_user(audiences, positions)?.min(surest);
                if answer.may_rise() {
                    found.extend(moves.into_iter().map(|moved| (moved, answer)));
                }
            }
        }

        Ok(found)
    }

    fn search(&mut self, flags: Both<&'a Flag>, role: Role) -> Result<Search<'a>, Undecided> {
        let mut audiences = Audiences::new(self.surroundings, self.budget);
        let before = self.steps(&mut audiences, flags, When::Before, role)?;
        let after = self.steps(&mut audiences, flags, When::After, role)?;
        let relations = audiences.relations();

        Ok(Search {
            before: Steps::new(before),
            after: Steps::new(after),
            formulas: audiences.formulas,
            relations,
        })
    }

    /// One side's steps, as `nodes/evaluation/src/evaluate.rs` takes them. The last one is for everyone.
    fn steps(
        &mut self,
        audiences: &mut Audiences<'a>,
        flags: Both<&'a Flag>,
        when: When,
        role: Role,
    ) -> Result<Vec<Step<'a>>, Undecided> {
        let flag = flags.at(when);
        if flag.archived || flag.disabled || flag.trip.is_some() {
            return Ok(vec![Step::fixed(Formula::ALWAYS, fixed_result(flag, role))]);
        }
        let default = default_of(flag);
        let holdouts = || {
            flag.held_variants
                .iter()
                .filter(|held| held.applies_to(flag))
        };
        let mut steps = override_steps(audiences, flags, when);

        if !flag.prerequisites.is_empty() {
            let unmet = !self.meets_prerequisites(audiences, flag, when)?;
            steps.extend(held_steps(audiences, unmet, holdouts()));
            steps.push(Step::fixed(unmet, default));
        }

        for rule in &flag.rules {
            let audience = audiences.matching(&rule.conditions, when);
            let replacing = holdouts().filter(|held| held.shipped_rules.contains(&rule.id));
            steps.extend(held_steps(audiences, audience, replacing));
            steps.push(Step {
                audience,
                draw: Draw::of(rule, default),
                is_opaque: false,
            });
        }

        steps.extend(targeting_steps(audiences, flag));
        steps.extend(held_steps(audiences, Formula::ALWAYS, holdouts()));
        steps.push(Step {
            audience: Formula::ALWAYS,
            draw: match &flag.allocation {
                Some(allocation) => Draw::Experiment(allocation, default),
                None => Draw::Fixed(default),
            },
            is_opaque: false,
        });
        Ok(steps)
    }

    fn meets_prerequisites(
        &mut self,
        audiences: &mut Audiences<'a>,
        flag: &'a Flag,
        when: When,
    ) -> Result<Formula, Undecided> {
        let mut parts = Vec::new();
        for required in &flag.prerequisites {
            let accepted = required.variants.iter().map(|name| Some(name.as_str()));
            let accepted: BTreeSet<Served<'a>> = accepted.collect();

            // Any variant counts as possible, also one that nobody gets today, because that can change.
            let staying = accepted.iter().map(|served| Move::new(*served, *served));
            let moving = self.moves_of_prerequisite(&required.flag)?.into_iter();
            let cases = moving
                .filter(|moved| accepted.contains(&moved.at(when)))
                .chain(staying)
                .map(Case::Move);
            parts.push(audiences.one_of(Variable::Prerequisite(&required.flag), cases));
        }
        Ok(audiences.formulas.all(parts))
    }

    fn moves_of_prerequisite(&mut self, id: &'a str) -> Result<Vec<Move<'a>>, Undecided> {
        if let Some(known) = self.prerequisite_moves.get(id) {
            return Ok(known.clone());
        }
        let Both { before, after } = self.surroundings;
        let flags = match (before.flags.get(id), after.flags.get(id)) {
            (Some(old), Some(new)) => Both::new(old, new),
            (None, None) => return Ok(Vec::new()),
            (Some(_), None) | (None, Some(_)) => return Err(Undecided),
        };

        // This ends a cycle, which a write may contain until it is refused for it.
        self.prerequisite_moves.insert(id, Vec::new());
        let is_change = |moved: Move<'a>| moved.before != moved.after;
        let found = self.moves(flags, Role::Prerequisite, &is_change)?;

        let moves: Vec<Move<'a>> = found.into_keys().collect();
        self.prerequisite_moves.insert(id, moves.clone());
        Ok(moves)
    }
}

/// What everyone gets from a flag that is archived, off or stopped by its kill switch.
fn fixed_result(flag: &Flag, role: Role) -> Served<'_> {
    let is_read = role == Role::Subject || flag.trip.is_some();
    if flag.archived || !serves_safe(flag) || !is_read {
        return None;
    }
    fixed_variant(flag).map(String::as_str)
}

/// One step for each variant that overrides give. Users whose overrides agree on both sides are one case.
fn override_steps<'a>(
    audiences: &mut Audiences<'a>,
    flags: Both<&'a Flag>,
    when: When,
) -> Vec<Step<'a>> {
    let mut by_variant: BTreeMap<&'a str, BTreeSet<Case<'a>>> = BTreeMap::new();
    for (user, variant) in &flags.at(when).forced {
        let [before, after] =
            [flags.before, flags.after].map(|flag| flag.forced.get(user).map(String::as_str));
        let cases = by_variant.entry(variant.as_str()).or_default();
        cases.insert(Case::Move(Move::new(before, after)));
    }

    by_variant
        .into_iter()
        .map(|(variant, cases)| {
            Step::opaque(audiences.one_of(Variable::Override, cases), Some(variant))
        })
        .collect()
}

/// The steps of the users in `audience` who keep the variant from before a ship.
fn held_steps<'a>(
    audiences: &mut Audiences<'a>,
    audience: Formula,
    holdouts: impl IntoIterator<Item = &'a HeldVariant>,
) -> Vec<Step<'a>> {
    let mut steps = Vec::new();
    for held in holdouts {
        let is_held_out = audiences.is_true(Variable::HeldOut {
            holdout: &held.holdout,
            basis_points: held.basis_points,
            unit_attribute: &held.unit_attribute,
            follows_sign_in: held.follows_sign_in,
        });
        let both = audiences.formulas.all([audience, is_held_out]);
        steps.push(Step::fixed(both, Some(held.variant.as_str())));
    }
    steps
}

/// JsonLogic can name any variant, fail, or leave the user to the steps behind it.
fn targeting_steps<'a>(audiences: &mut Audiences<'a>, flag: &'a Flag) -> Vec<Step<'a>> {
    if flag.targeting.is_empty() {
        return Vec::new();
    }
    let variable = Variable::Targeting(&flag.targeting);

    let mut steps = Vec::new();
    for variant in flag.variants.keys().map(String::as_str) {
        let names_it = audiences.one_of(variable.clone(), [Case::Text(Cow::Borrowed(variant))]);
        steps.push(Step::opaque(names_it, Some(variant)));
    }

    // Whatever else it returns fails, such as a variant that only the other side has.
    let passes = audiences.is_true(variable);
    steps.push(Step::opaque(!passes, None));
    steps
}
