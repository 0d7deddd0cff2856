//! What sticky assignment costs: unary evaluations of a bandit against a fixed split with the same enrolled users.

use std::time::Duration;

use featureops_api::rpc::evaluation_service_client::EvaluationServiceClient;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::{self};
use featureops_terminal::failure::Failure;
use tonic::Status;
use tonic::transport::Channel;

use super::Plan;
use super::fixture::{
    ARMS, Fixture, call, conversions, define_metrics, exposure, exposure_batch, one_of,
    start_experiment,
};
use super::flight::{self, Caller, Slices};
use super::report::{Figure, Target};

const STICKY: &str = "sticky";
const PLAIN: &str = "stable";
const USERS: u64 = 1_000_000;
const BATCH: u64 = 4_000;
const ROUNDS: u32 = 15;

pub async fn measure(plan: &Plan) -> Result<Vec<Figure>, Failure> {
    let fixture = Fixture::start(&plan.data).await?;
    let channels = fixture.connect(4).await?;
    let control = one_of(&channels, 0)?;
    define_metrics(&control).await?;
    for (flag, policy) in [(STICKY, Policy::Thompson), (PLAIN, Policy::Fixed)] {
        start_experiment(&control, flag, policy).await?;
        enroll(&control, flag).await?;
    }

    reallocate(&control).await?;
    let mut sticky = Slices::default();
    let mut plain = Slices::default();
    for round in 0..u64::from(ROUNDS) {
        for (flag, slices) in [(STICKY, &mut sticky), (PLAIN, &mut plain)] {
            let first = round * USERS / u64::from(ROUNDS);
            let caller = |channel| Returning {
                client: EvaluationServiceClient::new(channel),
                flag,
                first,
            };

            slices.add(flight::unary(&channels, plan.slice(2 * ROUNDS), caller).await?);
        }
    }

    fixture.stop().await;
    let note = format!(
        "{USERS} enrolled users; CPU per call {:.1} us, without {:.1} us",
        sticky.processor_us(),
        plain.processor_us()
    );

    Ok(vec![
        Figure::beside(
            "evaluate, sticky",
            "/s",
            &sticky.rates,
            "not sticky",
            &plain.rates,
        )
        .target(Target::Share(0.95))
        .note(note),
    ])
}

fn arm_of(user: u64) -> &'static str {
    let [control, treatment] = ARMS;
    if user.is_multiple_of(2) {
        control
    } else {
        treatment
    }
}

async fn enroll(channel: &Channel, flag: &str) -> Result<(), Failure> {
    for batch in 0..USERS / BATCH {
        let users = batch * BATCH..(batch + 1) * BATCH;
        let exposures = users
            .map(|user| exposure(flag, user.to_string(), arm_of(user)))
            .collect();
        call(
            channel,
            exposure_batch(flag.to_owned(), batch + 1, exposures),
        )
        .await?;
    }
    Ok(())
}

/// Evaluation looks users up only after the bandit has moved.
async fn reallocate(channel: &Channel) -> Result<(), Failure> {
    let request = conversions(
        "conversions".to_owned(),
        (0..BATCH).step_by(2).map(|user| user.to_string()),
    );
    call(channel, request).await?;
    for _ in 0..100 {
        if call(channel, evaluation(STICKY, 0))
            .await?
            .propensity_basis_points()
            != 5_000
        {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Err(Failure::internal(
        "the bandit did not reallocate within 20 s",
    ))
}

/// Without exposures: their cost is the same on both sides and would hide that of the lookup.
fn evaluation(flag: &str, user: u64) -> v1::EvaluateRequest {
    v1::EvaluateRequest {
        no_exposure: true,
        ..super::fixture::evaluation(flag, &user.to_string())
    }
}

struct Returning {
    client: EvaluationServiceClient<Channel>,
    flag: &'static str,
    first: u64,
}

impl Caller for Returning {
    async fn call(&mut self, turn: u64) -> Result<(), Status> {
        let user = (self.first + turn) % USERS;
        let answer = self.client.evaluate(evaluation(self.flag, user)).await?;
        if self.flag == STICKY && answer.get_ref().variant() != arm_of(user) {
            return Err(Status::internal(format!(
                "enrolled user {user} changed variant"
            )));
        }
        Ok(())
    }
}
