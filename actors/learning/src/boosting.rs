//! Gradient-boosted trees, trained by forust and stored in a compact form that cannot contain cycles.

use forust_ml::constraints::Constraint;
use forust_ml::tree::Tree;
use forust_ml::{GradientBooster, Matrix};
use ndarray::Array2;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::model::bounded;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Forest {
    base: f64,
    trees: Vec<Node>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Node {
    value: f32,
    /// How an inner node splits: the feature, the threshold, the node for values below it, and the node for the
    /// rest.
    #[serde(skip_serializing_if = "Option::is_none")]
    split: Option<Box<(usize, f64, Node, Node)>>,
}

impl Node {
    fn convert(tree: &Tree, index: usize) -> Option<Self> {
        let node = tree.nodes.get(index)?;
        let mut split = None;
        if !node.is_leaf {
            let below = Self::convert(tree, node.left_child)?;
            let rest = Self::convert(tree, node.right_child)?;
            split = Some(Box::new((
                node.split_feature,
                node.split_value,
                below,
                rest,
            )));
        }
        Some(Self {
            value: node.weight_value,
            split,
        })
    }

    fn is_valid(&self, width: usize) -> bool {
        bounded(self.value.into())
            && self
                .split
                .as_deref()
                .is_none_or(|(feature, threshold, below, rest)| {
                    *feature < width
                        && threshold.is_finite()
                        && below.is_valid(width)
                        && rest.is_valid(width)
                })
    }
}

impl Forest {
    /// Fits boosted trees.
    /// A positive direction lets a feature only raise the prediction, a negative one only lower it, and zero leaves
    /// it free.
    pub fn fit(rows: &Array2<f64>, labels: &[bool], directions: &[f64]) -> Result<Self, Error> {
        let booster = train(rows, labels, directions)?;
        let trees: Option<_> = booster
            .trees
            .iter()
            .map(|tree| Node::convert(tree, 0))
            .collect();
        let trees =
            trees.ok_or_else(|| Error::Training("boosting returned an incomplete tree".into()))?;
        Ok(Self {
            base: booster.base_score,
            trees,
        })
    }

    /// Predicts one case, in log-odds. For each split that the case passes, `report` gets the feature and how much the
    /// split changed the prediction.
    pub fn log_odds(&self, features: &[f64], mut report: impl FnMut(usize, f64)) -> f64 {
        let mut sum = self.base;
        for mut node in &self.trees {
            while let Some((feature, threshold, below, rest)) = node.split.as_deref() {
                let next = if features
                    .get(*feature)
                    .is_some_and(|value| value < threshold)
                {
                    below
                } else {
                    rest
                };
                report(*feature, f64::from(next.value - node.value));
                node = next;
            }
            sum += f64::from(node.value);
        }
        sum
    }

    pub fn is_valid(&self, width: usize) -> bool {
        bounded(self.base) && self.trees.iter().all(|tree| tree.is_valid(width))
    }
}

fn train(
    rows: &Array2<f64>,
    labels: &[bool],
    directions: &[f64],
) -> Result<GradientBooster, Error> {
    let constraints = directions
        .iter()
        .enumerate()
        .filter(|(_, sign)| **sign != 0.0)
        .map(|(feature, sign)| {
            (
                feature,
                if *sign > 0.0 {
                    Constraint::Positive
                } else {
                    Constraint::Negative
                },
            )
        });

    let mut booster = GradientBooster::default()
        .set_iterations(80)
        .set_max_depth(3)
        .set_learning_rate(0.15)
        .set_l2(5.0)
        .set_nbins(32)
        .set_parallel(false)
        .set_allow_missing_splits(false)
        .set_monotone_constraints(Some(constraints.collect()));

    let columns: Vec<f64> = rows.t().iter().copied().collect();
    let targets: Vec<f64> = labels.iter().copied().map(f64::from).collect();
    booster
        .fit_unweighted(
            &Matrix::new(&columns, rows.nrows(), rows.ncols()),
            &targets,
            None,
        )
        .map_err(|error| Error::Training(error.to_string()))?;

    Ok(booster)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_trees_predict_like_forust() {
        let (rows, labels) = crate::generate::classification(1, 1000, 12);
        let booster = train(&rows, &labels, &[]).unwrap();
        let forest = Forest::fit(&rows, &labels, &[]).unwrap();
        for row in rows.rows() {
            let row = row.to_vec();
            let expected = booster.predict(&Matrix::new(&row, 1, 12), false)[0];
            assert!((forest.log_odds(&row, |_, _| ()) - expected).abs() < 1e-9);
        }
        assert!(forest.is_valid(12) && !forest.is_valid(3));
        assert!(serde_json::to_vec(&forest).unwrap().len() < crate::MAX_MODEL_BYTES * 3 / 4);
    }
}
