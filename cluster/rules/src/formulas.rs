//! Statements about one user, and a search for a user for whom several of them hold.
//!
//! A variable stands for something about the user, such as an attribute, and takes one of infinitely many cases. A formula
//! combines tests of the form "this variable takes one of these cases". The search is DPLL: it narrows the variables as far as
//! the formulas force it to, and then tries both answers of one test.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Not;

/// Bounds the work of one comparison, which runs inside the state machine. A typical flag takes a few hundred steps.
const MAX_STEPS: usize = 2_000_000;

/// The comparison has no answer, because it ran out of steps or lacks a definition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Undecided;

/// The steps that a comparison has left. Counting steps, and not time, gives every node the same answer.
pub(crate) struct Budget(Cell<usize>);

impl Budget {
    pub(crate) const fn new() -> Self {
        Self(Cell::new(MAX_STEPS))
    }

    pub(crate) fn spend(&self, steps: usize) -> Result<(), Undecided> {
        let left = self.0.get().checked_sub(steps).ok_or(Undecided)?;
        self.0.set(left);
        Ok(())
    }
}

/// A formula of one [`Formulas`]. Formulas that were built alike are equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Formula {
    node: usize,
    is_negated: bool,
}

impl Formula {
    pub(crate) const ALWAYS: Self = Self {
        node: 0,
        is_negated: false,
    };
}

impl Not for Formula {
    type Output = Self;

    fn not(self) -> Self {
        Self {
            is_negated: !self.is_negated,
            ..self
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Node {
    Test {
        variable: usize,
        cases: BTreeSet<usize>,
    },
    All(BTreeSet<Formula>),
}

/// The cases that a variable can still take. It is never empty.
#[derive(Debug, Clone)]
enum Cases {
    Only(BTreeSet<usize>),
    AllBut(BTreeSet<usize>),
}

impl Cases {
    /// Whether a test holds, if that is settled.
    fn pass(&self, tested: &BTreeSet<usize>) -> Option<bool> {
        match self {
            Self::Only(left) if left.is_subset(tested) => Some(true),
            Self::Only(left) if left.is_disjoint(tested) => Some(false),
            Self::AllBut(excluded) if tested.is_subset(excluded) => Some(false),
            Self::Only(_) | Self::AllBut(_) => None,
        }
    }

    /// Settles a test that is still open.
    fn settle(&mut self, tested: &BTreeSet<usize>, holds: bool) {
        match self {
            Self::Only(left) => left.retain(|case| tested.contains(case) == holds),
            Self::AllBut(excluded) if holds => {
                let left = tested.difference(excluded).copied().collect();
                *self = Self::Only(left);
            }
            Self::AllBut(excluded) => excluded.extend(tested),
        }
    }

    fn size(&self) -> usize {
        let (Self::Only(cases) | Self::AllBut(cases)) = self;
        cases.len()
    }
}

/// What the search has assumed about the user, by variable.
type Known = BTreeMap<usize, Cases>;

/// Builds formulas, and stores each of them once.
pub(crate) struct Formulas<'a> {
    nodes: Vec<Node>,
    positions: BTreeMap<Node, usize>,
    budget: &'a Budget,
}

impl<'a> Formulas<'a> {
    pub(crate) fn new(budget: &'a Budget) -> Self {
        let always = Node::All(BTreeSet::new());
        Self {
            nodes: vec![always.clone()],
            positions: BTreeMap::from([(always, Formula::ALWAYS.node)]),
            budget,
        }
    }

    /// The variable takes one of the cases.
    pub(crate) fn test(&mut self, variable: usize, cases: BTreeSet<usize>) -> Formula {
        if cases.is_empty() {
            return !Formula::ALWAYS;
        }
        self.store(Node::Test { variable, cases })
    }

    pub(crate) fn all(&mut self, parts: impl IntoIterator<Item = Formula>) -> Formula {
        let mut parts: BTreeSet<Formula> = parts.into_iter().collect();
        parts.remove(&Formula::ALWAYS);

        match parts.first() {
            Some(only) if parts.len() == 1 => *only,
            _ => self.store(Node::All(parts)),
        }
    }

    pub(crate) fn any(&mut self, parts: impl IntoIterator<Item = Formula>) -> Formula {
        !self.all(parts.into_iter().map(Not::not))
    }

    fn store(&mut self, node: Node) -> Formula {
        let nodes = &mut self.nodes;
        let position = self.positions.entry(node).or_insert_with_key(|node| {
            nodes.push(node.clone());
            nodes.len() - 1
        });

        Formula {
            node: *position,
            is_negated: false,
        }
    }

    /// Looks for a user for whom all goals hold, and returns the variables that matter for that user. `None` proves that
    /// there is no such user. The search is fastest if the goals that may contradict each other come first.
    pub(crate) fn find_user(&self, goals: Vec<Formula>) -> Result<Option<Vec<usize>>, Undecided> {
        let mut branches = vec![(Known::new(), goals)];

        while let Some((mut known, goals)) = branches.pop() {
            let Some(open) = self.propagate(goals, &mut known)? else {
                continue;
            };
            let Some(first) = open.first() else {
                return Ok(Some(known.into_keys().collect()));
            };

            let test = self.open_test(*first, &known)?;
            let size: usize = known.values().map(Cases::size).sum();
            for choice in [!test, test] {
                self.budget.spend(size + open.len())?;
                let mut assumed = known.clone();
                self.assume(choice, &mut assumed)?;
                branches.push((assumed, open.clone()));
            }
        }

        Ok(None)
    }

    /// Assumes all that the goals force. Returns the goals that are still open, or `None` if one of them fails.
    fn propagate(
        &self,
        mut goals: Vec<Formula>,
        known: &mut Known,
    ) -> Result<Option<Vec<Formula>>, Undecided> {
        loop {
            let mut open = Vec::new();
            let mut has_learned = false;
            for goal in goals {
                match self.truth(goal, known)? {
                    Some(true) => {}
                    Some(false) => return Ok(None),
                    None => {
                        has_learned |= self.assume(goal, known)?;
                        open.push(goal);
                    }
                }
            }

            if !has_learned {
                return Ok(Some(open));
            }
            goals = open;
        }
    }

    fn node(&self, formula: Formula) -> Result<&Node, Undecided> {
        self.budget.spend(1)?;
        self.nodes.get(formula.node).ok_or(Undecided)
    }

    /// Whether the formula holds. `None` while it is open.
    fn truth(&self, formula: Formula, known: &Known) -> Result<Option<bool>, Undecided> {
        let truth = match self.node(formula)? {
            Node::Test { variable, cases } => {
                self.budget.spend(cases.len() / 8)?;
                known.get(variable).and_then(|left| left.pass(cases))
            }
            Node::All(parts) => self.truth_of_all(parts, known)?,
        };
        Ok(truth.map(|holds| holds != formula.is_negated))
    }

    fn truth_of_all(
        &self,
        parts: &BTreeSet<Formula>,
        known: &Known,
    ) -> Result<Option<bool>, Undecided> {
        let mut truth = Some(true);
        for part in parts {
            match self.truth(*part, known)? {
                Some(true) => {}
                Some(false) => return Ok(Some(false)),
                None => truth = None,
            }
        }
        Ok(truth)
    }

    fn open_parts(
        &self,
        parts: &BTreeSet<Formula>,
        known: &Known,
    ) -> Result<Vec<Formula>, Undecided> {
        let mut open = Vec::new();
        for part in parts {
            if self.truth(*part, known)?.is_none() {
                open.push(*part);
            }
        }
        Ok(open)
    }

    /// Settles the tests that an open formula forces. Returns whether there was one.
    fn assume(&self, formula: Formula, known: &mut Known) -> Result<bool, Undecided> {
        match self.node(formula)? {
            Node::Test { variable, cases } => {
                let unknown = Cases::AllBut(BTreeSet::new());
                let left = known.entry(*variable).or_insert(unknown);
                left.settle(cases, !formula.is_negated);
                Ok(true)
            }
            Node::All(parts) if formula.is_negated => {
                match self.open_parts(parts, known)?.as_slice() {
                    [last] => self.assume(!*last, known),
                    _ => Ok(false),
                }
            }
            Node::All(parts) => {
                let mut has_learned = false;
                for part in parts {
                    // An earlier part may have settled this one.
                    if self.truth(*part, known)?.is_none() {
                        has_learned |= self.assume(*part, known)?;
                    }
                }
                Ok(has_learned)
            }
        }
    }

    /// An open test within an open formula, with the answer that helps the formula to hold.
    fn open_test(&self, formula: Formula, known: &Known) -> Result<Formula, Undecided> {
        let Node::All(parts) = self.node(formula)? else {
            return Ok(formula);
        };
        let part = *self.open_parts(parts, known)?.first().ok_or(Undecided)?;
        let wanted = if formula.is_negated { !part } else { part };
        self.open_test(wanted, known)
    }
}
