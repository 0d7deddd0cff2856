//! The words for which nodes and relays have applied a trip.

use featureops_proto::internal::cut::Cut;
use featureops_proto::v1::TripReach;
use featureops_proto::v1::trip_reach::Server;

use crate::format::plural;

/// The servers that are named one by one.
const MAX_NAMED: usize = 20;

/// As in "applied by 2 of 3 nodes and 1 of 1 relay".
#[must_use]
pub fn summary(reach: &TripReach) -> String {
    let share = |all: &[Server], noun| {
        format!(
            "{} of {}",
            all.iter().filter(|server| server.applied).count(),
            plural(all.len() as u64, noun)
        )
    };
    let relays = if reach.relays.is_empty() {
        String::new()
    } else {
        format!(" and {}", share(&reach.relays, "relay"))
    };
    format!("applied by {}{relays}", share(&reach.nodes, "node"))
}

/// A line for each server that has not confirmed the trip, and one for what that means. Empty if all have.
#[must_use]
pub fn unconfirmed(reach: &TripReach) -> Vec<String> {
    let missing: Vec<&Server> = reach
        .nodes
        .iter()
        .chain(&reach.relays)
        .filter(|server| !server.applied)
        .collect();

    let (mut lines, others) = Cut::new(&missing, MAX_NAMED)
        .map(|server| format!("not confirmed by {}: {}", server.name, server.problem))
        .into_parts();
    if others > 0 {
        lines.push(format!("not confirmed by {others} more"));
    }

    lines.extend((!missing.is_empty()).then(|| {
        "applications that can reach only those may still serve the earlier variants".to_owned()
    }));
    lines
}
