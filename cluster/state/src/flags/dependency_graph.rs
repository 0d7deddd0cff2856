//! Dependency graphs: a reverse index, and checks for cycles and chain length.
//!
//! ```text
//!   above:  its dependents, transitively      first      below:  its dependencies, transitively
//!            at most MAX_LEVELS links from the farthest above to the farthest below
//! ```
//!
//! After every write there is no cycle, and no chain has more than [`MAX_LEVELS`] links. Callers supply the
//! edges.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::log::Refusal;

use crate::apply::{invalid, limit_reached};

/// Maximum links in a dependency chain.
pub const MAX_LEVELS: usize = 16;

/// The reverse index, as (environment, dependency, dependent). `U::default()` must be the smallest value.
#[derive(Debug, Clone, Default)]
pub struct Links<U: Ord + Default>(BTreeSet<(String, String, U)>);

impl<U: Ord + Default> Links<U> {
    /// Adds a dependent's links.
    pub fn insert(&mut self, links: impl Iterator<Item = (String, String, U)>) {
        self.0.extend(links);
    }

    /// Removes the links that `insert` added.
    pub fn remove(&mut self, links: impl Iterator<Item = (String, String, U)>) {
        for link in links {
            self.0.remove(&link);
        }
    }

    /// The dependents of `named`, in order.
    pub fn of<'a>(&'a self, environment: &'a str, named: &'a str) -> impl Iterator<Item = &'a U> {
        let first = (environment.to_owned(), named.to_owned(), U::default());
        let links = self.0.range(first..);
        links
            .take_while(move |(link_environment, link_name, _)| {
                link_environment == environment && link_name == named
            })
            .map(|(_, _, user)| user)
    }
}

/// Rejects a cycle or an overlong chain through `first`. `below` gives a node's dependencies (none if it does
/// not exist), and `above` its dependents. The error calls the nodes `noun` and names `field`.
pub fn check_levels<'a, B, A>(
    first: &'a str,
    below: impl Fn(&'a str) -> Option<B>,
    above: impl Fn(&'a str) -> A,
    noun: &str,
    field: &str,
) -> Result<(), Refusal>
where
    B: IntoIterator<Item = &'a str>,
    A: IntoIterator<Item = &'a str>,
{
    let mut descent = Descent {
        below,
        path: Vec::new(),
        known: BTreeMap::new(),
        noun,
        field,
    };

    let down = descent.links(first)?;
    let levels = down + climb(first, 0, &above, &mut BTreeMap::new());
    if levels > MAX_LEVELS {
        descent.refuse_levels(first, levels)
    } else {
        Ok(())
    }
}

struct Descent<'a, 'w, F> {
    below: F,
    /// The path from `first` to the current node, which bounds the recursion.
    path: Vec<&'a str>,
    known: BTreeMap<&'a str, usize>,
    noun: &'w str,
    field: &'w str,
}

impl<'a, B, F> Descent<'a, '_, F>
where
    B: IntoIterator<Item = &'a str>,
    F: Fn(&'a str) -> Option<B>,
{
    /// Length of the longest chain of dependencies.
    fn links(&mut self, from: &'a str) -> Result<usize, Refusal> {
        if let Some(links) = self.known.get(from) {
            return Ok(*links);
        }
        let Some(named) = (self.below)(from) else {
            return Ok(0);
        };
        if self.path.len() > MAX_LEVELS
            && let Some(first) = self.path.first()
        {
            return self.refuse_levels(first, self.path.len());
        }
        self.path.push(from);
        let mut links = 0;
        for next in named {
            if let Some(at) = self.path.iter().position(|earlier| *earlier == next) {
                let mut round: Vec<&str> = self.path.iter().skip(at).copied().collect();
                round.push(next);
                let message = format!(
                    "{} in a circle: {}; leave one out",
                    self.noun,
                    round.join(" -> ")
                );

                return invalid(self.field, next, message);
            }

            links = links.max(self.links(next)? + 1);
        }

        self.path.pop();
        self.known.insert(from, links);
        Ok(links)
    }

    fn refuse_levels<T>(&self, first: &str, levels: usize) -> Result<T, Refusal> {
        let noun = self.noun;
        let message =
            format!("{levels} levels of {noun}, at most {MAX_LEVELS}: name the last ones directly");
        limit_reached(self.field, first, message)
    }
}

/// Length of the longest chain of dependents, up to the limit.
fn climb<'a, A>(
    from: &'a str,
    climbed: usize,
    above: &impl Fn(&'a str) -> A,
    known: &mut BTreeMap<&'a str, usize>,
) -> usize
where
    A: IntoIterator<Item = &'a str>,
{
    if climbed > MAX_LEVELS {
        return 0;
    }
    let mut links = 0;
    for user in above(from) {
        let high = match known.get(user) {
            Some(high) => *high,
            None => climb(user, climbed + 1, above, known),
        };

        links = links.max(high + 1);
    }

    known.insert(from, links);
    links
}
