//! The overseer: raises and lowers the environment's traffic budget for new arms.
//!
//! A budget below an experiment's current share is rejected. The actual shares are read from the log.

use std::time::Duration;

use featureops_api::rpc::administration_service_client::AdministrationServiceClient;
use featureops_proto::internal::names;
use featureops_proto::v1;

use super::{ENVIRONMENT, RunContext, Stage};
use crate::faults::late_duplicates::until_answered;
use crate::history::{CommandOutcome, Commanded};
use crate::rng::SeededRng;
use crate::trace::now_micros;
use crate::workload::caller::Answer;

/// Sets budgets until the run closes.
pub async fn run(simulation: RunContext) -> turmoil::Result {
    let mut caller = simulation.caller("overseer", "human:overseer");
    let mut rng = SeededRng::new(simulation.plan.seed, "overseer");
    let mut number = 0_u64;
    while !simulation.stage.reached(Stage::Closing) {
        tokio::time::sleep(Duration::from_millis(rng.between(2_000, 8_000))).await;
        number = number.saturating_add(1);
        let budget = u32::try_from(rng.between(4_500, 9_000)).unwrap_or(9_000);
        let oversight = v1::Oversight {
            name: names::oversight(ENVIRONMENT),
            new_arm_budget_basis_points: Some(budget),
            ..v1::Oversight::default()
        };

        let request = v1::SetOversightRequest {
            oversight: Some(oversight),
            request_id: format!("overseer-{number}"),
            ..v1::SetOversightRequest::default()
        };

        let act = |channel, request| async move {
            AdministrationServiceClient::new(channel)
                .set_oversight(request)
                .await
        };

        let asked = now_micros();
        if let (Answer::Ok(_), _) =
            until_answered(Some(&simulation), &mut caller, "budget", &request, act).await
        {
            let command = Commanded {
                asked,
                answered: now_micros(),
                request: request.request_id,
                verb: "budget",
                flag: String::new(),
                outcome: CommandOutcome::Done(None),
            };

            simulation.history.write(|seen| seen.commands.push(command));
        }
    }

    Ok(())
}
