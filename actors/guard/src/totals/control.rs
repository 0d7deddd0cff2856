//! What a control says about a rise of service-wide metrics: whether the variant has its part in it.

use featureops_proto::v1::{GuardReading, GuardRule};

use super::reference::Reference;
use super::series::HALF_AS_MUCH_AGAIN;
use super::tally::{Periods, Tally, during};
use super::{HOUR, is_mean};
use crate::data::compare::{excess, sign};
use crate::data::measure::limit;
use crate::data::periods::HORIZON;

/// The standard errors by which the variant must differ from control to be clearly better or worse, and to look better.
const CLEAR_Z: f64 = 3.0;
const LIKELY_Z: f64 = 1.0;
/// A variant is spared if it has at most this part of the rise.
const SPARED_PART: f64 = 1.0 / 3.0;

/// The two sides of a rollout's split, under one guardrail or one of its routes.
pub struct Split {
    pub rule: GuardRule,
    pub control: Periods,
    pub variant: Periods,
}

/// Whether the variant's users are spared a rise that control's users have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Spared {
    No,
    Perhaps,
    /// This is known up to the last period that had a control.
    Until(i64),
}

struct Difference {
    variant: f64,
    control: f64,
    both: f64,
    /// By how many standard errors the variant is worse.
    z: f64,
}

impl Split {
    /// Compares the periods in which both sides have events. Control is weighted as the variant is.
    fn difference(&self, first: i64) -> Option<Difference> {
        let mut variant = Tally::default();
        let mut both = Tally::default();
        let mut control_sum = 0.0;
        let mut total_sum = 0.0;

        for (period, of_variant) in self.variant.range(first..) {
            let Some(of_control) = self.control.get(period) else {
                continue;
            };

            let of_both = Tally::pooled([of_variant, of_control]);
            control_sum += of_variant.events * of_control.mean();
            total_sum += of_variant.events * of_both.mean();
            variant.add(of_variant);
            both.add(&of_both);
        }

        let control = control_sum / variant.events;
        let event_variance = if is_mean(&self.rule) {
            both.variance()
        } else {
            both.mean() * (1.0 - both.mean())
        };
        let error =
            (event_variance * (1.0 / variant.events + 1.0 / (both.events - variant.events))).sqrt();
        let z = sign(&self.rule) * (variant.mean() - control) / error;

        z.is_finite().then_some(Difference {
            variant: variant.mean(),
            control,
            both: total_sum / variant.events,
            z,
        })
    }

    /// Whether the variant was clearly beyond its limit against control in the 15 periods up to `last`.
    pub fn is_variant_worse(&self, last: i64) -> bool {
        self.difference(last - HORIZON + 1).is_some_and(|found| {
            found.z > CLEAR_Z
                && excess(&self.rule, limit(&self.rule), found.variant, found.control) > 0.0
        })
    }

    /// The period from which control has been clearly worse than before it, if there is one in the last hour.
    pub fn onset_in_control(&self, last: i64) -> Option<i64> {
        let rule = &self.rule;
        let rise = |onset: i64| {
            let before = during(&self.control, onset - HOUR..=onset - 1);
            let after = during(&self.control, onset..=last);
            let reference = Reference::new(rule, before, HALF_AS_MUCH_AGAIN)?;
            Some((onset, reference.clarity(rule, &after, CLEAR_Z, 1.0)))
        };

        (last - HOUR..=last)
            .filter_map(rise)
            .filter(|(_, clarity)| *clarity > 1.0)
            .max_by(|a, b| a.1.total_cmp(&b.1))
            .map(|(onset, _)| onset)
    }

    /// Whether a raised total would be near its usual value if all users fared as the variant's do.
    pub fn spared(&self, raised: &GuardReading) -> Spared {
        let Some((&last, _)) = self.control.last_key_value() else {
            return Spared::No;
        };

        let in_span = |periods: i64| {
            let found = self.difference(last - periods + 1)?;
            let as_variant = raised.value * found.variant / found.both;
            let part_of_rise = (as_variant - raised.expected) / (raised.value - raised.expected);

            if part_of_rise > SPARED_PART || found.z > -LIKELY_Z {
                None
            } else if found.z > -CLEAR_Z {
                Some(Spared::Perhaps)
            } else {
                Some(Spared::Until(last))
            }
        };

        [HORIZON, HOUR]
            .into_iter()
            .filter_map(in_span)
            .max()
            .unwrap_or(Spared::No)
    }
}
