//! What usage tracking and training cost evaluations. One node runs with and without each, in alternating slices.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use featureops_api::rpc::evaluation_service_client::EvaluationServiceClient;
use featureops_learning::{Kind, Model, generate, impact};
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use tonic::Status;
use tonic::transport::Channel;

use super::Plan;
use super::fixture::{ENVIRONMENT, Fixture, call, context_of, flag_that_is_on, one_of, setting};
use super::flight::{self, Caller, Slices};
use super::report::{Figure, Target, median};

const ROUNDS: u32 = 15;
const FLAGS: u64 = 100;
const USERS: u64 = 100_003;

struct Evaluator(EvaluationServiceClient<Channel>, Arc<AtomicU64>);

impl Caller for Evaluator {
    async fn call(&mut self, _turn: u64) -> Result<(), Status> {
        // Counted over all slices, so that each slice brings other users.
        let turn = self.1.fetch_add(1, Relaxed);
        let mut context = context_of(&format!("user-{}", turn % USERS));
        context.fields.insert("country".to_owned(), "DE".into());
        let request = v1::EvaluateRequest {
            environment: ENVIRONMENT.to_owned(),
            flag: format!("flag-{}", turn % FLAGS),
            context: Some(context),
            ..v1::EvaluateRequest::default()
        };
        self.0.evaluate(request).await.map(drop)
    }
}

pub async fn measure(plan: &Plan) -> Result<Vec<Figure>, Failure> {
    let fixture = Fixture::start(&plan.data).await?;
    let channels = fixture.connect(4).await?;
    let host = fixture.node.host();
    for number in 0..FLAGS {
        call(
            &one_of(&channels, 0)?,
            setting(flag_that_is_on(&format!("flag-{number}"))),
        )
        .await?;
    }

    let turns = Arc::new(AtomicU64::new(0));
    let caller = |channel| Evaluator(EvaluationServiceClient::new(channel), Arc::clone(&turns));
    let load = async || flight::unary(&channels, plan.slice(2 * ROUNDS), caller).await;
    flight::unary(&channels, plan.slice(4), caller).await?;

    let rollouts = Arc::new(generate::rollouts(1, 10_000, 20_000));
    let [mut untracked, mut tracked, mut training] = <[Slices; 3]>::default();
    for _ in 0..ROUNDS {
        host.usage.set_enabled(false);
        untracked.add(load().await?);
        host.usage.set_enabled(true);
        tracked.add(load().await?);

        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let rollouts = Arc::clone(&rollouts);
        let trainer = tokio::spawn(host.compute.train(Box::new(move || {
            while !stopped.load(Relaxed) {
                let _ = std::hint::black_box(impact::train(
                    &Model::prior(Kind::Impact),
                    &rollouts,
                    &|| stopped.load(Relaxed),
                ));
            }
        })));

        let run = load().await;
        stop.store(true, Relaxed);
        let _ = trainer.await;
        training.add(run?);
    }

    fixture.stop().await;
    Ok(vec![
        Figure::beside("evaluate with usage tracking", "/s", &tracked.rates, "without", &untracked.rates)
            .target(Target::Share(0.97))
            .note(format!(
                "{FLAGS} flags, {USERS} users; CPU per call, client included: {:.2} us, without {:.2} us",
                tracked.processor_us(),
                untracked.processor_us()
            )),
        Figure::beside(
            "evaluate p99 during training",
            "ms",
            &training.p99_ms,
            "no training",
            &tracked.p99_ms,
        )
        .target(Target::AtMost(1.1 * median(&tracked.p99_ms)))
        .note("the risk model trains continuously on 10,000 simulated rollouts, on a learner's thread"),
    ])
}
