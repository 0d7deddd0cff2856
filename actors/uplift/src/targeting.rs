//! A targeting policy that people can read: a small tree fitted to the predicted improvements.

use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Condition, Rule};

use crate::features::Matrix;
use crate::tree::{Limits, Sample, Tree};
use crate::{MIN_USERS, Options, Z_95, mean_and_error};

const DEPTH: usize = 3;
/// The least share of users in a leaf, and of the predictions' variance that a split explains.
const MIN_SHARE: f64 = 0.03;
/// So many users may form a leaf whatever their share, or a large test would hide a small group that it harms.
const ENOUGH_USERS: f64 = 150.0;
/// A leaf is treated if its improvement exceeds the cost at one-sided 5%.
const Z_ONE_SIDED: f64 = 1.645;

pub struct Policy {
    /// Its leaves are 1 to treat and 0 not to.
    tree: Tree,
    /// Each leaf's description and rows, before leaves with equal decisions are merged.
    pub segments: Vec<(String, Vec<usize>)>,
}

struct Evidence<'a> {
    matrix: &'a Matrix,
    rows: &'a [usize],
    robust: &'a [f64],
    cost: f64,
    segments: Vec<(String, Vec<usize>)>,
}

impl Evidence<'_> {
    fn decide(&mut self, tree: &Tree, positions: &[usize], path: &[String]) -> Tree {
        let &Tree::Split {
            feature,
            bin,
            ref above,
            ref below,
        } = tree
        else {
            let name = if path.is_empty() {
                "all users".to_owned()
            } else {
                path.join(" and ")
            };

            self.segments
                .push((name, positions.iter().map(|at| self.rows[*at]).collect()));
            let (improvement, error) = mean_and_error(positions, |at| self.robust[at]);

            // Advice for all users must agree with the interval of the average effect.
            let z = if path.is_empty() { Z_95 } else { Z_ONE_SIDED };
            return Tree::Leaf(f64::from(improvement - z * error > self.cost));
        };

        let column = &self.matrix.features[feature];
        let (upper, lower): (Vec<usize>, Vec<usize>) = positions
            .iter()
            .partition(|at| column.bins[self.rows[**at]] >= bin);
        let path = |holds: bool| [path, &[column.describe(bin, holds)]].concat();
        match (
            self.decide(above, &upper, &path(true)),
            self.decide(below, &lower, &path(false)),
        ) {
            (Tree::Leaf(one), Tree::Leaf(other)) if one == other => Tree::Leaf(one),
            (above, below) => Tree::Split {
                feature,
                bin,
                above: Box::new(above),
                below: Box::new(below),
            },
        }
    }
}

impl Policy {
    /// `predicted` shapes the tree and `robust` decides its leaves. Both follow the order of `rows`.
    pub fn learn(
        matrix: &Matrix,
        rows: &[usize],
        predicted: &[f64],
        robust: &[f64],
        cost: f64,
    ) -> Self {
        let positions = Vec::from_iter(0..rows.len());
        let count = rows.len() as f64;
        let samples: Vec<Sample> = rows
            .iter()
            .zip(predicted)
            .map(|(row, target)| Sample {
                row: *row,
                target: *target,
                weight: 1.0,
            })
            .collect();

        let squares = (mean_and_error(&positions, |at| predicted[at]).1 * count).powi(2);
        let limits = Limits {
            depth: DEPTH,
            leaf_weight: (MIN_SHARE * count).clamp(MIN_USERS as f64, ENOUGH_USERS),
            gain: MIN_SHARE * squares,
        };

        let mut evidence = Evidence {
            matrix,
            rows,
            robust,
            cost,
            segments: Vec::new(),
        };

        let tree = evidence.decide(&Tree::grow(matrix, &samples, limits), &positions, &[]);
        Self {
            tree,
            segments: evidence.segments,
        }
    }

    pub fn treats(&self, matrix: &Matrix, row: usize) -> bool {
        self.tree.predict(matrix, row) > 0.0
    }

    /// Empty if everyone gets the same variant. The first matching rule wins, so no condition needs negating.
    pub fn rules(&self, matrix: &Matrix, options: &Options) -> Vec<Rule> {
        let mut rules = Vec::new();
        let mut pending: Vec<(&Tree, Vec<Condition>)> = vec![(&self.tree, Vec::new())];
        while let Some((node, mut conditions)) = pending.pop() {
            match node {
                Tree::Leaf(treats) => {
                    let variant = if *treats > 0.0 {
                        &options.treatment
                    } else {
                        &options.control
                    };

                    let id = format!("uplift-{}", rules.len() + 1);
                    rules.push(Rule {
                        id,
                        conditions,
                        serve: Some(Serve::Variant(variant.clone())),
                        name: String::new(),
                    });
                }
                Tree::Split {
                    feature,
                    bin,
                    above,
                    below,
                } => {
                    pending.push((below, conditions.clone()));
                    conditions.push(matrix.features[*feature].condition(*bin));
                    pending.push((above, conditions));
                }
            }
        }

        if rules.len() > 1 { rules } else { Vec::new() }
    }
}
