//! The shop's users: what they get, and what they then do.

use featureops_evaluation::{Context, evaluate};
use featureops_proto::v1;
use featureops_simulation::story::Story;
use prost_types::Struct;

pub struct User {
    pub key: String,
    context: Struct,
}

impl User {
    pub fn new(number: usize) -> Self {
        let key = format!("user-{number}");
        let device = ["phone", "laptop"][number % 2];
        let fields = [("targetingKey", key.as_str()), ("device", device)]
            .map(|(name, value)| (name.to_owned(), value.into()));
        Self {
            key,
            context: Struct {
                fields: fields.into(),
            },
        }
    }

    pub fn evaluation(&self, variant: &str) -> v1::LocalEvaluation {
        v1::LocalEvaluation {
            flag: "f".into(),
            variant: variant.into(),
            context: Some(self.context.clone()),
            count: 1,
            ..Default::default()
        }
    }

    pub fn event(&self, metric: &str, value: f64) -> v1::Outcome {
        v1::Outcome {
            metric: metric.into(),
            unit: self.key.clone(),
            value: Some(value),
            ..Default::default()
        }
    }
}

#[derive(Debug, Clone)]
pub struct Served {
    pub variant: String,
    /// Present if the user has reached the experiment.
    pub bucket: Option<u16>,
    /// The arm that the user counts for.
    pub arm: Option<usize>,
}

/// What the node answers these users, without recording an exposure.
pub fn serve<'u>(story: &Story, users: impl IntoIterator<Item = &'u User>) -> Vec<Served> {
    let host = story.host();
    let published = host.publisher.load().clone();
    let unit_key = host.unit_key.get().unwrap();
    let now_ms = story.now_ms();

    let answer = |user: &User| {
        let context = Context::new(&user.context)
            .with_unit_key(unit_key)
            .with_sticky_arms(&published.registry);
        let evaluation = evaluate(&published.snapshot, "production", "f", &context, now_ms);
        Served {
            variant: evaluation.variant.unwrap_or_default().to_owned(),
            bucket: evaluation.bucket,
            arm: evaluation.assignment.map(|assigned| assigned.arm.into()),
        }
    };
    users.into_iter().map(answer).collect()
}
