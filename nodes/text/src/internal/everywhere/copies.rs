//! What stays behind when a flag is copied.

use featureops_proto::v1::Flag;

use crate::format::key_of;

/// Warns that the copy of a stopped flag is not stopped.
#[must_use]
pub fn uncopied_kill_switch(flag: &Flag, from: &str) -> Option<String> {
    (flag.trip.is_some() && !flag.disabled).then(|| {
        format!(
            "The kill switch of {} is on in {from}. It is not copied, so the copy has the rules that it has stopped.",
            key_of(&flag.name)
        )
    })
}

/// Removes the rule that keeps the flag's experiment to its audience. In a copy, nothing would ever remove it.
pub fn remove_audience_rule(flag: &mut Flag) {
    if let Some(allocation) = &flag.allocation {
        let id = format!("outside-{}", allocation.experiment_number);
        flag.rules.retain(|rule| rule.id != id);
    }
}
