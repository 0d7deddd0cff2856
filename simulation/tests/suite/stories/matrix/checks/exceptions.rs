//! Where a promise does not hold on purpose. `docs/reference/guarantees.md` repeats this list.

use super::Finding;
use crate::stories::matrix::crowd::User;
use crate::stories::matrix::doors::Door;
use crate::stories::matrix::step::Record;
use crate::stories::matrix::view::View;

struct Exception {
    checks: &'static [&'static str],
    applies: fn(&Record, &Finding) -> bool,
}

const EXCEPTIONS: &[Exception] = &[
    // Turning a flag that is off on for some users drops the rules that served others, if that is confirmed.
    Exception {
        checks: &["other fields keep their value"],
        applies: |record, finding| {
            let is_targeting = ["flags/cart/rules", "flags/cart/defaultVariant"]
                .iter()
                .any(|path| finding.cause.contains(path));
            record.before.cart().disabled && !record.after.cart().disabled && is_targeting
        },
    },
    // Turning a flag on for everyone replaces rules of single audiences. Lowering the share again names those rules.
    Exception {
        checks: &["healthy use shows no warning"],
        applies: |_, finding| {
            finding
                .evidence
                .contains("turning it on for everyone replaced")
        },
    },
    // Any approver may reject a team's change request, which leaves its flag as it is.
    Exception {
        checks: &["outsiders change nothing"],
        applies: |record, _| record.step.operation.name == "reject-request",
    },
    // An archived flag that comes back has its guardrails again.
    Exception {
        checks: &[
            "other fields keep their value",
            "other users keep their variant",
            "undoing restores",
        ],
        applies: |record, finding| {
            let is_back = record.before.cart().archived && !record.after.cart().archived;
            let has_its_guardrails = finding.cause.starts_with("guards/");
            is_back && has_its_guardrails
        },
    },
    // A sentence that names no audience rolls a flag out to the one audience that has it. The plan names that audience.
    Exception {
        checks: &[
            "other fields keep their value",
            "other users keep their variant",
            "the write takes effect",
        ],
        applies: |record, _| {
            let started = record.after.rollout();
            record.step.operation.name == "rollout"
                && matches!(record.step.door, Door::Ask | Door::Mcp)
                && started.is_some_and(|rollout| !rollout.conditions.is_empty())
        },
    },
    // An erasure is told to no flag, because that would record which lists held the erased user.
    Exception {
        checks: &["every change is told"],
        applies: |record, _| record.step.operation.name == "erase",
    },
    // Resuming a flag after its kill switch starts its rollout or experiment afresh.
    Exception {
        checks: &["undoing restores"],
        applies: |record, _| {
            let was_testing =
                record.before.rollout().is_some() || record.before.experiment().is_some();
            was_testing && record.step.operation.name == "kill"
        },
    },
    // Stopping a test on a share leaves the layer that was created for it, which then affects nobody.
    Exception {
        checks: &["undoing restores"],
        applies: |record, finding| {
            record.step.operation.name == "experiment-on-a-share"
                && finding.cause.starts_with("layers/cart-test/description")
        },
    },
    // Undoing a write does not start the campaign again that the write has paused.
    Exception {
        checks: &["undoing restores"],
        applies: |record, _| {
            record.before.experiment().is_some()
                && record.before.campaign().is_some()
                && record.after.experiment().is_none()
                || record.before.has_active_campaign() && !record.last_view().has_active_campaign()
        },
    },
];

/// In the phase that follows a smaller audience, the users who stay in a bandit get their variants by its present shares.
/// This exception is for single users, so that the others are still checked.
pub fn is_redrawn(before: &View, after: &View, user: &User) -> bool {
    let [old, new] = [before, after].map(|view| view.cart().allocation.clone().unwrap_or_default());
    let stays = [before, after]
        .iter()
        .all(|view| view.users()[user.number].is_in_experiment);

    stays
        && old.allocation_version > 1
        && new.experiment_number == old.experiment_number
        && new.generation > old.generation
        && new.weights_basis_points == old.weights_basis_points
}

pub fn covers(check: &str, finding: &Finding, record: &Record) -> bool {
    EXCEPTIONS
        .iter()
        .any(|exception| exception.checks.contains(&check) && (exception.applies)(record, finding))
}
