//! Past results suggest the next experiment.

use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_text::format::{Decimals::Fixed, count_text, percent};

use super::tally::{Tally, is_near};
use super::{PARENT, Tour};

const GOAL: &str = "raise purchases";
/// The shop's experiments from before it used featureops: id, description, lift of purchases and its standard error.
const PAST: [(&str, &str, f64, f64); 8] = [
    ("guest-checkout", "Guest checkout option", 0.11, 0.03),
    (
        "short-address",
        "Fewer fields in the checkout's address form",
        0.07,
        0.02,
    ),
    (
        "security-seal",
        "Security seal on the checkout page",
        0.05,
        0.02,
    ),
    (
        "reviews",
        "Customer reviews on the product page",
        0.06,
        0.025,
    ),
    ("cart-timer", "Countdown timer in the cart", -0.04, 0.02),
    (
        "low-stock",
        "Low stock warning on the product page",
        0.0,
        0.02,
    ),
    ("larger-photos", "Larger product photos", 0.01, 0.02),
    (
        "exit-popup",
        "Newsletter popup when leaving the cart",
        -0.02,
        0.015,
    ),
];

pub async fn present(tour: &mut Tour, buttons: &Tally) -> Result<(), Failure> {
    tour.screen.scene(
"Past results suggest what to try next",
&format!("The shop wants more purchases, and has imported the results of {} experiments from before it used featureops.", PAST.len()),
);

    let entries = PAST.map(|(id, description, lift, standard_error)| {
        let metric = "purchase".to_owned();
        let variant = "new".to_owned();
        let effects = vec![v1::MemoryEffect {
            metric,
            variant,
            lift,
            standard_error,
            ..Default::default()
        }];

        v1::MemoryEntry {
            id: id.to_owned(),
            description: description.to_owned(),
            effects,
            ..Default::default()
        }
    });

    let name = format!("{PARENT}/memory-imports/simulated-past");
    let request = v1::ImportMemoryRequest {
        name,
        entries: entries.into(),
        ..Default::default()
    };

    tour.call(request).await?;
    tour.announce(&format!("design goal '{GOAL}' --limit 2"))
        .await?;

    let request = v1::DesignExperimentRequest {
        parent: PARENT.to_owned(),
        goal: GOAL.to_owned(),
        limit: 2,
        ..Default::default()
    };

    let ideas = tour.call(request).await?.hypotheses;
    tour.screen.tell(
        "featureops looks for the kinds of change that have won before, and plans a test for each:",
    );
    for (number, idea) in (1..).zip(&ideas) {
        tour.screen.list([
            format!("{number}. {}", idea.hypothesis),
            format!("   {}", outlook(idea)),
        ]);
    }

    tour.screen.result("The shop has two experiments to choose from. Adding --start 1 to the command would create the first one's flag, and start its test.");

    let rate = buttons.mean("control", "purchase", buttons.last_complete_step());
    let has_rate = |idea: &v1::GoalHypothesis| {
        idea.baseline
            .is_some_and(|baseline| is_near(baseline, rate, 0.1))
    };

    tour.check(
        ideas.len() == 2 && ideas.iter().all(has_rate),
        "both ideas start from the shop's purchase rate",
    );

    Ok(())
}

/// What testing an idea takes, and how likely it is to win.
fn outlook(idea: &v1::GoalHypothesis) -> String {
    let users = idea
        .sample_size
        .map(|users| format!("The test needs {} users.", count_text(users.ceil() as u64)));
    let chance = idea
        .probability_of_success
        .map(|chance| format!("Its chance of a win is {}.", percent(chance, Fixed(0))));
    Vec::from_iter(users.into_iter().chain(chance)).join(" ")
}
