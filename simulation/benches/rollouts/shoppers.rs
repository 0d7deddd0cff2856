//! A shop's visitors, for rollouts that guard revenue. Each comes once, reads the flag, and may buy at once.

use featureops_proto::v1::{LocalEvaluation, Outcome};
use prost_types::Struct;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::case::Case;
use crate::export::{FLAG, variant};
use crate::world::log_normal;

pub const REVENUE: &str = "revenue";
pub const VISITORS_PER_MINUTE: usize = 100;
const CONVERSION_RATE: f64 = 0.03;
const MEDIAN_ORDER: f64 = 50.0;

pub struct Shoppers {
    seed: u64,
    rng: StdRng,
    /// The share of its buyers that the variant loses.
    lost_buyers: f64,
    visitors: u64,
}

impl Shoppers {
    pub fn new(case: &Case) -> Option<Self> {
        Some(Self {
            seed: case.seed,
            rng: StdRng::seed_from_u64(case.seed ^ 0x3333_3333),
            lost_buyers: case.scenario?.lost_buyers()?,
            visitors: 0,
        })
    }

    /// One minute's evaluations and purchases. `is_on` evaluates the flag for a targeting key.
    pub fn minute(&mut self, is_on: impl Fn(&str) -> bool) -> (Vec<LocalEvaluation>, Vec<Outcome>) {
        let mut evaluations = Vec::new();
        let mut purchases = Vec::new();
        for _ in 0..VISITORS_PER_MINUTE {
            self.visitors += 1;
            let key = format!("visitor-{}-{}", self.seed, self.visitors);
            let has_variant = is_on(&key);
            evaluations.push(LocalEvaluation {
                flag: FLAG.into(),
                variant: variant(has_variant).into(),
                context: Some(Struct {
                    fields: [("targetingKey".to_owned(), key.as_str().into())].into(),
                }),
                ..Default::default()
            });

            let kept_buyers = if has_variant {
                1.0 - self.lost_buyers
            } else {
                1.0
            };
            if self.rng.random_bool(CONVERSION_RATE * kept_buyers) {
                purchases.push(Outcome {
                    metric: REVENUE.into(),
                    unit: key,
                    value: Some(MEDIAN_ORDER * log_normal(&mut self.rng, 0.5)),
                    ..Default::default()
                });
            }
        }

        (evaluations, purchases)
    }
}
