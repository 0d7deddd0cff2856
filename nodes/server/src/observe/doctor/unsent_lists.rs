//! Names the lists and sign-ins that providers and relays cannot receive, and therefore lack in an outage.

use featureops_proto::internal::cut::Cut;
use featureops_serving::fronts::sync::user_sets::{Obstacle, Owner, unsent};
use featureops_serving::host::Host;
use featureops_state::client_hashes::MAX_SENT;
use featureops_text::format::count_text;

use super::Finding;

const MAX_NAMED: usize = 5;

/// They only warn, because nodes still answer for these users.
pub(super) fn findings(host: &Host) -> Vec<Finding> {
    let unsent = unsent(host);
    let (shown, others) = Cut::new(&unsent, MAX_NAMED).into_parts();
    let mut details = Vec::from_iter(shown.into_iter().map(|(environment, owner, obstacle)| {
        format!(
            "warning: providers and relays need a node for {} in {environment}, because {}",
            subject(host, owner),
            cause(owner, *obstacle)
        )
    }));

    if others > 0 {
        details.push(format!("warning: the same holds for {others} more"));
    }
    let finding = |detail| Finding::note("lists for clients", detail);
    details.into_iter().map(finding).collect()
}

fn subject(host: &Host, owner: &Owner) -> String {
    match owner {
        Owner::Segment(segment) => format!("the list of segment {segment}"),
        Owner::Experiment(number) => {
            let published = host.publisher.load();
            let key = published.registry.experiment_key(*number);
            format!("the users of experiment {}", key.unwrap_or("?"))
        }
    }
}

fn cause(owner: &Owner, obstacle: Obstacle) -> String {
    match (obstacle, owner) {
        (Obstacle::TooLarge, _) => format!(
            "they receive at most {} listed and signed-in users per environment. Describe a large group by an attribute instead",
            count_text(MAX_SENT as u64)
        ),
        (Obstacle::NoClientHashes, Owner::Segment(segment)) => format!(
            "some users were added by an earlier release, or by a very large import. \
             Add the same users again with `featureops segment add {segment} --file FILE`"
        ),
        (Obstacle::NoClientHashes, Owner::Experiment(_)) => {
            "some users signed in under an earlier release. Later experiments are not affected"
                .to_owned()
        }
    }
}
