//! Names what depends on a token.

use featureops_proto::v1::TokenDependent;
use featureops_proto::v1::token_dependent::Kind;

use crate::format::key_of;
use crate::words;

/// As "the scheduled change sale-end of the flag sale in production, due on ...".
#[must_use]
pub fn name(dependent: &TokenDependent) -> String {
    let id = key_of(&dependent.name);
    let environment = dependent.name.split('/').nth(1).unwrap_or_default();
    match dependent.kind() {
        Kind::Schedule => format!(
            "the schedule {id}, which changes {} in {environment} on {}",
            dependent.flag,
            words::time(dependent.time.as_ref())
        ),
        Kind::ChangeRequest => format!("the change request {id} in {environment}"),
        Kind::Team => format!("the team {id}"),
        Kind::Relay | Kind::Unspecified => format!("the relay {}", dependent.name),
    }
}

/// One line for each dependent that fails, with what to do about it.
#[must_use]
pub fn warnings(dependents: &[TokenDependent]) -> Vec<String> {
    let warning = |dependent: &TokenDependent| {
        let name = name(dependent);
        match dependent.kind() {
            Kind::Schedule => {
                format!("{name}, will fail; cancel it, and schedule the change again")
            }
            Kind::ChangeRequest => format!("{name} can no longer be approved; submit it again"),
            Kind::Team => format!("{name} loses a member or reviewer; add their successor to it"),
            Kind::Relay | Kind::Unspecified => {
                format!("{name} gets no more changes; give it another token")
            }
        }
    };

    dependents
        .iter()
        .filter(|dependent| dependent.will_fail)
        .map(warning)
        .collect()
}
