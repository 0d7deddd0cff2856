//! One flag evaluation with LinUCB over 20 arms and 64 numeric attributes, beside a Vowpal Wabbit prediction of that size.

use std::hint::black_box;
use std::process::Command;

use featureops_bandits::features::Schema;
use featureops_bandits::{Example, linear};
use featureops_decision::chance::Chance;
use featureops_evaluation::{BUCKETS, Context, Snapshot, compile, evaluate};
use featureops_proto::internal::names;
use featureops_proto::{PERSONALIZED_ARM, v1};
use featureops_terminal::failure::Failure;
use tokio::time::Instant;

use super::Plan;
use super::fixture::{ENVIRONMENT, context_of};
use super::report::{Figure, Target, median};

const ARMS: usize = 20;
const FEATURES: usize = 64;
const USERS: usize = 2_000;
const DECISIONS: usize = 50_000;
/// Prints the p99 in microseconds of predictions on examples that are already parsed.
const VOWPAL_WABBIT: &str = "
import random, time, vowpalwabbit
model = vowpalwabbit.Workspace('--cb_explore 20 --quiet')
rows = ['| ' + ' '.join(f'f{i}:{random.random():.4f}' for i in range(64)) for _ in range(2000)]
for at, row in enumerate(rows):
    model.learn(f'{at % 20 + 1}:{random.random():.3f}:0.05 {row}')
times = []
for row in rows * 5:
    example = model.parse(row)
    start = time.perf_counter_ns()
    model.predict(example)
    times.append(time.perf_counter_ns() - start)
    model.finish_example(example)
print(sorted(times)[len(times) * 99 // 100] / 1000)
";

fn flag(model: v1::ContextModel) -> v1::Flag {
    let names = || (0..ARMS).map(|arm| format!("v{arm}"));
    v1::Flag {
        name: names::child(ENVIRONMENT, "flags", "contextual"),
        r#type: v1::ValueType::String.into(),
        variants: names().map(|name| (name.clone(), name.into())).collect(),
        default_variant: names().next(),
        safe_variant: names().next(),
        allocation: Some(v1::Allocation {
            runs: vec![v1::Run {
                arm: ARMS as u32,
                length: BUCKETS,
            }],
            weights_basis_points: names().map(|_| 0).chain([BUCKETS]).collect(),
            variants: names().chain([PERSONALIZED_ARM.to_owned()]).collect(),
            model: Some(model),
            ..Default::default()
        }),
        ..Default::default()
    }
}

pub fn measure(plan: &Plan) -> Result<Vec<Figure>, Failure> {
    let mut rng = Chance::from_seed(1);
    let names: Vec<String> = (0..FEATURES).map(|at| format!("f{at}")).collect();
    let examples: Vec<Example> = (0..USERS)
        .map(|user| {
            let values = names.iter().map(|_| rng.unit().into()).collect();
            Example {
                values,
                action: user % ARMS,
                reward: rng.unit(),
                ..Example::default()
            }
        })
        .collect();

    let untrained = Schema::of(&names, &examples).model(FEATURES + 1, 0);
    let model = linear::fit(&untrained, ARMS, &examples.iter().collect::<Vec<_>>(), 1.0);
    let compiled = compile(&flag(model), &v1::Environment::default())
        .map_err(|error| Failure::internal(error.to_string()))?;
    let snapshot = Snapshot::empty().apply([compiled], 1, 0);
    let mut times = Vec::with_capacity(DECISIONS);
    for (user, example) in examples.iter().cycle().take(DECISIONS).enumerate() {
        let mut attributes = context_of(&format!("user-{user}"));
        attributes
            .fields
            .extend(names.iter().cloned().zip(example.values.iter().cloned()));
        let start = Instant::now();
        let answer = black_box(evaluate(
            &snapshot,
            "bench",
            "contextual",
            &Context::new(&attributes),
            0,
        ));

        times.push(start.elapsed().as_secs_f64() * 1e6);
        answer
            .assignment
            .ok_or_else(|| Failure::internal("the model assigned no variant"))?;
    }

    times.sort_by(f64::total_cmp);
    let p99 = times.get(DECISIONS * 99 / 100).copied().unwrap_or_default();
    let figure = Figure::new("contextual decision p99", "us", p99).target(Target::AtMost(20.0));
    let peer = Command::new(&plan.python)
        .args(["-c", VOWPAL_WABBIT])
        .output()
        .ok();

    let note = format!(
        "{ARMS} arms, {FEATURES} features, median {:.1} us",
        median(&times)
    );

    Ok(vec![match peer.and_then(|output| {
        String::from_utf8(output.stdout)
            .ok()?
            .trim()
            .parse::<f64>()
            .ok()
    }) {
        Some(peer) => figure
            .limit("Vowpal Wabbit", peer)
            .note(format!("{note}; its epsilon-greedy, called from Python")),
        None => figure.note(format!(
            "{note}; to compare, run `pip install vowpalwabbit` or give --python"
        )),
    }])
}
