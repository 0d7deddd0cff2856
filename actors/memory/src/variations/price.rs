//! Price points between the current price and its bounds.

use featureops_proto::internal::value::number_of;
use featureops_proto::v1::{Variation, VariationBrief};
use prost_types::Value;

use super::{Winner, candidate};

/// Shares of the distance to a bound. The first few already cover the range.
const STEPS: [f64; 10] = [0.5, 1.0, 0.25, 0.75, 0.125, 0.375, 0.625, 0.875, 0.06, 0.94];
/// Prices on each side of the current one that fill the gaps between those shares.
const MAX_STEPS: i32 = 20;

fn current(brief: &VariationBrief) -> f64 {
    brief
        .current
        .as_ref()
        .and_then(number_of)
        .unwrap_or_default()
}

pub fn pattern(brief: &VariationBrief, value: &Value) -> &'static str {
    if number_of(value) < Some(current(brief)) {
        "price-decrease"
    } else {
        "price-increase"
    }
}

/// The prices within the bounds that end as the current one does. All amounts are in cents.
struct Endings {
    current: f64,
    low: f64,
    high: f64,
    /// The distance between two such prices.
    unit: f64,
}

impl Endings {
    /// 29.99 keeps its cents, and a whole price, which may count cents, its last digits. Bounds that hold no other such price
    /// get a shorter ending, as 4.49 beside 4.99.
    fn of(brief: &VariationBrief) -> Self {
        let price = current(brief);
        let widest = match price {
            _ if price.fract() != 0.0 => 1e2,
            ..100.0 => 1e2,
            ..1_000.0 => 1e3,
            _ => 1e4,
        };

        let with_unit = |unit| Self {
            current: (price * 100.0).round(),
            low: (brief.min_price.unwrap_or(price) * 100.0 - 1e-6).ceil(),
            high: (brief.max_price.unwrap_or(price) * 100.0 + 1e-6).floor(),
            unit,
        };
        [1e4, 1e3, 1e2, 1e1]
            .into_iter()
            .filter(|unit| *unit <= widest)
            .map(with_unit)
            .find(|endings| endings.outward().any(|cents| cents != endings.current))
            .unwrap_or_else(|| with_unit(1.0))
    }

    fn allows(&self, cents: f64) -> bool {
        cents > 0.0 && (self.low..=self.high).contains(&cents)
    }

    /// The allowed price near `target` that is a whole number of steps from the current one.
    fn near(&self, target: f64, step: f64) -> Option<f64> {
        let ending = self.current - (self.current / step).round() * step;
        let nearest = (target / step).round() * step + ending;
        [nearest, nearest + step, nearest - step]
            .into_iter()
            .find(|cents| self.allows(*cents))
    }

    /// As [`Self::near`], with only the first two digits changed: 179.99 rather than 183.99.
    fn round_near(&self, target: f64) -> Option<f64> {
        let step = 10_f64.powi(target.max(1.0).log10().floor() as i32 - 1);
        self.near(target, step.max(self.unit))
    }

    fn start(&self) -> f64 {
        self.current.max(self.low).min(self.high)
    }

    /// The closest first.
    fn outward(&self) -> impl Iterator<Item = f64> {
        (0..MAX_STEPS)
            .flat_map(|steps| [-steps, steps])
            .filter_map(|steps| self.near(self.start() + f64::from(steps) * self.unit, self.unit))
    }
}

/// A model's price with the current one's ending. A value outside the bounds stays, and is refused later.
pub fn with_ending(brief: &VariationBrief, value: &Value) -> Value {
    let endings = Endings::of(brief);
    number_of(value)
        .map(|price| (price * 100.0).round())
        .filter(|cents| endings.allows(*cents))
        .and_then(|cents| endings.near(cents, endings.unit))
        .map_or_else(|| value.clone(), |cents| (cents / 100.0).into())
}

pub fn candidates(brief: &VariationBrief, winners: &[Winner]) -> Vec<Variation> {
    let endings = Endings::of(brief);
    let mut found = Vec::new();
    for winner in winners {
        let ratio = number_of(&winner.value)
            .zip(number_of(&winner.control))
            .map(|(won, control)| won / control);
        let value = ratio
            .and_then(|ratio| endings.round_near(endings.current * ratio))
            .map(|cents| Value::from(cents / 100.0));
        found.extend(value.map(|value| winner.inspire(value.clone(), pattern(brief, &value))));
    }

    let start = endings.start();
    let targets = || {
        STEPS.iter().flat_map(|step| {
            [endings.low, endings.high].map(|bound| start + step * (bound - start))
        })
    };
    let prices = targets()
        .filter_map(|target| endings.round_near(target))
        .chain(targets().filter_map(|target| endings.near(target, endings.unit)))
        .chain(endings.outward());

    for cents in prices {
        let price = Value::from(cents / 100.0);
        let rationale = format!(
            "{:+} on the current price",
            (cents - endings.current) / 100.0
        );
        found.push(candidate(price.clone(), pattern(brief, &price), rationale));
    }

    found
}
