//! Counts the rows of a load that name both a user and a visitor.

use featureops_evaluation::ANONYMOUS_ID_ATTRIBUTE;
use featureops_proto::v1;
use featureops_text::format::plural;
use featureops_values::UnitId;

use super::period::Times;

#[derive(Debug, Default)]
pub(super) struct Links {
    rows: u64,
}

impl Links {
    /// Counts a row that is loaded.
    pub fn add(&mut self, event: &v1::Outcome) {
        let visitor = UnitId::of(event.attributes.get(ANONYMOUS_ID_ATTRIBUTE));
        self.rows += u64::from(visitor.is_ok_and(|id| id.as_str() != event.unit.as_str()));
    }

    /// The links of a replacing load go with its rows. Those of another load stay.
    pub fn warning(&self, times: &Times) -> Option<String> {
        (self.rows > 0 && times.period.is_none()).then(|| {
            format!(
                "without --replace, a row with both a user and a visitor is also a sign-in, which counts in other experiments \
                 and which no later load takes back ({} here); to keep such rows correctable, load with --replace --from TIME --until TIME",
                plural(self.rows, "row")
            )
        })
    }
}
