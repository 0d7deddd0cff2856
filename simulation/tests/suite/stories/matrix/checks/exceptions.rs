//! Where a promise does not hold on purpose. `docs/reference/guarantees.md` repeats this list.

use super::Finding;
use crate::stories::matrix::step::Record;

struct Exception {
    checks: &'static [&'static str],
    applies: fn(&Record, &Finding) -> bool,
}

const EXCEPTIONS: &[Exception] = &[
    // Turning a flag that is off on for some users drops the rules that served others, because those would get it too.
    Exception {
        checks: &["other fields keep their value"],
        applies: |record, finding| {
            let is_targeting = ["flags/cart/rules", "flags/cart/defaultVariant"]
                .iter()
                .any(|path| finding.cause.contains(path));
            record.before.cart().disabled && !record.after.cart().disabled && is_targeting
        },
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

pub fn covers(check: &str, finding: &Finding, record: &Record) -> bool {
    EXCEPTIONS
        .iter()
        .any(|exception| exception.checks.contains(&check) && (exception.applies)(record, finding))
}
