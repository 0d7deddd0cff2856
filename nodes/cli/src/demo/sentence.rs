//! A product manager changes a flag with a sentence.

use featureops_terminal::failure::Failure;

use super::traffic::Traffic;
use super::{Tour, shop};

const FLAG: &str = "search-ranking";
const SENTENCE: &str = "Give search-ranking to everyone in France";
const VISITS: u64 = 500;

/// Of some visits, how many came from one group of users, and how many of those got the feature.
#[derive(Default)]
struct Served {
    visits: usize,
    with_feature: usize,
}

pub async fn present(tour: &mut Tour) -> Result<(), Failure> {
    tour.screen.scene(
        "A request in plain English becomes a change",
        "Half of all users have the new search ranking. A product manager wants all French users to have it, and does not know the rule syntax.",
    );

    let plan = tour.announce(&format!("ask '{SENTENCE}' --yes")).await?;
    tour.screen.tell("featureops turns the sentence into a plan. Without --yes, it would ask before it applies it:");
    let first_paragraph = plan.lines().take_while(|line| !line.is_empty());
    tour.screen.list(first_paragraph.map(str::to_owned));

    // Cluster time follows the log, so the change has been published once it has moved on.
    tour.skip_to(0).await?;
    let mut french = Served::default();
    let mut others = Served::default();
    for (visit, variant) in Traffic::new(tour, FLAG, 0)
        .unpaced()
        .visit(VISITS, 0)
        .await?
    {
        let group = if shop::country(visit.user) == "FR" {
            &mut french
        } else {
            &mut others
        };
        group.visits += 1;
        group.with_feature += usize::from(variant == "on");
    }

    tour.screen.result(&format!(
        "In the next {VISITS} visits, {} of {} from France got the new ranking. So did {} of {} from elsewhere, about half as before.",
        french.with_feature, french.visits, others.with_feature, others.visits
    ));

    let share_of_others = others.with_feature as f64 / others.visits as f64;
    tour.check(
        french.visits > 0 && french.with_feature == french.visits,
        "every French user gets the new ranking",
    );
    tour.check(
        (0.35..0.65).contains(&share_of_others),
        "about half of the other users keep the new ranking",
    );
    Ok(())
}
