//! Applies a contextual bandit's model to a user's attributes. Training and file commands use the same functions.
//!
//! Choosing neither allocates nor fails: a malformed model or a missing attribute contributes nothing.

use featureops_proto::internal::value::string_of;
use featureops_proto::v1::{
    self, ContextFeature, ContextModel, ContextRegression, ContextRule, ContextTest,
};
use featureops_values::number::long_id;
use prost_types::Value;
use prost_types::value::Kind;

use crate::bucket::{BUCKETS, target_of};
use crate::context::Context;
use crate::explain::{Trace, step};
use crate::flag::{Allocation, CompiledFlag};

/// Inputs of a linear model, including the constant and the products.
pub const MAX_INPUTS: usize = 512;
/// Covariance rows are padded to a multiple of this, so that they vectorize.
pub const LANES: usize = 8;
/// Standardized numbers are clipped here, so that an outlier cannot decide alone.
const CLIP: f64 = 2.0;
/// Products are scaled down, which gives them a tighter prior than the features.
const PRODUCT_SCALE: f32 = 0.5;
const EXPLAINED_FEATURES: usize = 3;

/// A user's attribute by its index in the model.
pub type Attributes<'f, 'v> = &'f dyn Fn(usize) -> Option<&'v Value>;

/// The value if it is a finite number.
#[must_use]
pub fn number(value: &Value) -> Option<f64> {
    crate::as_float(value).filter(|number| number.is_finite())
}

/// Whether an attribute's value passes a test of the tree.
#[must_use]
pub fn passes(test: &ContextTest, value: Option<&Value>) -> bool {
    match &test.equals {
        Some(wanted) => value == Some(wanted),
        None => value
            .and_then(|value| number(value).or_else(|| string_of(value).and_then(long_id)))
            .is_some_and(|number| number < test.below),
    }
}

/// The leaf of the tree that a user falls into.
#[must_use]
pub fn leaf<'m>(
    model: &'m ContextModel,
    attributes: Attributes<'_, '_>,
) -> Option<&'m ContextRule> {
    model.rules.iter().find(|rule| {
        rule.tests
            .iter()
            .all(|test| passes(test, attributes(test.attribute as usize)))
    })
}

/// A user's inputs to the linear model, followed by zeros.
#[must_use]
pub fn encode(model: &ContextModel, attributes: Attributes<'_, '_>) -> [f32; MAX_INPUTS] {
    let mut inputs = [0.0; MAX_INPUTS];
    let [constant, rest @ ..] = &mut inputs;
    *constant = 1.0;
    let (features, products) = rest.split_at_mut(model.features.len().min(MAX_INPUTS - 1));
    let mut last = (u32::MAX, None);
    for (input, feature) in features.iter_mut().zip(&model.features) {
        if last.0 != feature.attribute {
            last = (feature.attribute, attributes(feature.attribute as usize));
        }
        let standardize =
            |number: f64| ((number - feature.center) / feature.scale).clamp(-CLIP, CLIP) as f32;
        *input = match &feature.equals {
            Some(wanted) => f32::from(last.1 == Some(wanted)),
            None => last.1.and_then(number).map_or(0.0, standardize),
        };
    }

    let feature = |at: u32| features.get(at as usize).copied().unwrap_or(0.0);
    for (input, product) in products.iter_mut().zip(&model.products) {
        *input = PRODUCT_SCALE * feature(product.first) * feature(product.second);
    }
    inputs
}

/// The predicted reward.
#[must_use]
pub fn predict(regression: &ContextRegression, inputs: &[f32]) -> f32 {
    regression
        .coefficients
        .iter()
        .zip(inputs)
        .map(|(coefficient, input)| coefficient * input)
        .sum()
}

/// The standard error of the prediction, in standard deviations of the reward.
fn uncertainty(regression: &ContextRegression, inputs: &[f32]) -> f32 {
    variance_by_lane(regression, inputs)
        .iter()
        .sum::<f32>()
        .max(0.0)
        .sqrt()
}

// Inlined next to the final sum, the loop is only half vectorized.
#[inline(never)]
fn variance_by_lane(regression: &ContextRegression, inputs: &[f32]) -> [f32; LANES] {
    let mut rest = regression.covariance.as_chunks::<LANES>().0;
    let mut sums = [0.0_f32; LANES];
    for (at, factor) in inputs.iter().enumerate() {
        let Some((row, later)) = rest.split_at_checked(at / LANES + 1) else {
            break;
        };
        rest = later;
        if *factor == 0.0 {
            continue;
        }
        let mut dots = [0.0_f32; LANES];
        for (entries, inputs) in row.iter().zip(inputs.as_chunks::<LANES>().0) {
            for ((dot, entry), input) in dots.iter_mut().zip(entries).zip(inputs) {
                *dot += entry * input;
            }
        }

        for (sum, dot) in sums.iter_mut().zip(dots) {
            *sum += factor * dot;
        }
    }

    sums
}

fn upper_bound(model: &ContextModel, regression: &ContextRegression, inputs: &[f32]) -> f32 {
    predict(regression, inputs) + model.optimism * uncertainty(regression, inputs)
}

/// LinUCB's choice: the variant with the highest upper bound, the first of equal ones. `None` for a tree.
#[must_use]
pub fn best_bound(model: &ContextModel, inputs: &[f32]) -> Option<usize> {
    let bounds = model
        .regressions
        .iter()
        .map(|regression| upper_bound(model, regression, inputs))
        .enumerate();
    bounds
        .reduce(|best, next| if next.1 > best.1 { next } else { best })
        .map(|(variant, _)| variant)
}

/// What a model wants for one user.
#[derive(Debug, Clone, Copy)]
pub enum Choice<'m> {
    /// LinUCB's variant.
    Variant(usize),
    /// A leaf's split, or without a leaf an equal one.
    Split(Option<&'m ContextRule>),
}

impl<'m> Choice<'m> {
    /// Applies the model.
    #[must_use]
    pub fn of(model: &'m ContextModel, attributes: Attributes<'_, '_>) -> Self {
        if model.regressions.is_empty() {
            return Self::Split(leaf(model, attributes));
        }
        Self::Variant(best_bound(model, &encode(model, attributes)).unwrap_or(0))
    }

    /// How many of `length` buckets each of the variants gets.
    pub fn lengths(self, variants: usize, length: u32) -> impl Iterator<Item = u32> {
        let mut weight = 0_u32;
        let mut given = 0;
        (0..variants).map(move |variant| {
            let variant_weight = match self {
                Self::Variant(chosen) => BUCKETS * u32::from(variant == chosen),
                Self::Split(Some(rule)) => {
                    rule.weights_basis_points.get(variant).copied().unwrap_or(0)
                }
                Self::Split(None) => BUCKETS / variants as u32,
            };
            weight = if variant + 1 == variants {
                BUCKETS
            } else {
                weight.saturating_add(variant_weight).min(BUCKETS)
            };
            let end = length.saturating_mul(weight) / BUCKETS;
            end - std::mem::replace(&mut given, end)
        })
    }

    /// The variant of the bucket at `offset` among `length` buckets.
    #[must_use]
    pub fn pick(self, variants: usize, offset: u32, length: u32) -> usize {
        let mut end = 0;
        let reaches = |variant_length: u32| {
            end += variant_length;
            offset < end
        };
        self.lengths(variants, length)
            .position(reaches)
            .unwrap_or(0)
    }
}

/// The runs of buckets as (arm, start, length).
fn runs(allocation: &Allocation) -> impl Iterator<Item = (usize, u32, u32)> {
    allocation.stretches.iter().scan(0, |start, stretch| {
        let start = std::mem::replace(start, u32::from(stretch.end));
        Some((
            usize::from(stretch.target),
            start,
            u32::from(stretch.end) - start,
        ))
    })
}

/// The buckets, in the holdback and the personalized arm together, that give a user with this choice the variant.
fn propensity(allocation: &Allocation, choice: Choice<'_>, variant: usize) -> u32 {
    let variants = allocation.arms.len().saturating_sub(1);
    let buckets = |(arm, _, length): (usize, u32, u32)| {
        if arm == variants {
            choice.lengths(variants, length).nth(variant).unwrap_or(0)
        } else {
            length * u32::from(arm == variant)
        }
    };
    runs(allocation).map(buckets).sum()
}

/// For a user in `arm`: the arm whose variant is served, and that variant's propensity.
#[inline(never)]
pub(crate) fn resolve(
    flag: &CompiledFlag,
    allocation: &Allocation,
    model: &ContextModel,
    arm: usize,
    context: &Context<'_>,
    trace: &mut impl Trace,
) -> (usize, u32) {
    let attributes = |at: usize| context.attribute(model.attributes.get(at)?);
    let choice = Choice::of(model, &attributes);
    let variants = allocation.arms.len().saturating_sub(1);
    let served = if arm < variants {
        trace.step(|| {
            step(
                "holdback",
                "assigned at random, to measure the model's lift",
                true,
            )
        });

        arm
    } else {
        trace.step(|| {
            let arms = allocation
                .arms
                .iter()
                .filter_map(|arm| flag.variants.get(usize::from(arm.variant)));

            let names: Vec<&str> = arms.map(|variant| variant.name.as_ref()).collect();
            step("model", explain(model, choice, &attributes, &names), true)
        });

        let kept = context
            .sticky_variant(allocation.experiment)
            .map(usize::from)
            .filter(|kept| *kept < variants);

        if kept.is_some() {
            trace.step(|| {
                step(
                    "sticky",
                    "the user keeps the variant of their first exposure",
                    true,
                )
            });
        }

        kept.unwrap_or_else(|| {
            let bucket = context
                .unit()
                .map_or(0, |unit| u32::from(flag.experiment_bucket(unit)));
            let run = runs(allocation).find(|(_, start, length)| bucket < start + length);
            run.map_or(0, |(_, start, length)| {
                choice.pick(variants, bucket - start, length)
            })
        })
    };

    (served, propensity(allocation, choice, served))
}

impl CompiledFlag {
    /// The attributes that the flag's contextual bandit learns from; `None` if it has none.
    #[must_use]
    pub fn model_attributes(&self) -> Option<&[String]> {
        Some(&self.allocation.as_ref()?.model.as_ref()?.attributes)
    }

    /// For an exposure that a client reports with the variant of arm `served`: the arm that the user counts in, and the
    /// propensity under the exported rules, which is 0 if those would have served something else.
    #[must_use]
    pub fn reported_assignment(
        &self,
        unit: &str,
        served: usize,
        attributes: Attributes<'_, '_>,
    ) -> Option<(usize, u32)> {
        let allocation = self.allocation.as_ref()?;
        let arm = usize::from(target_of(
            &allocation.stretches,
            self.experiment_bucket(unit),
        )?);

        let Some(model) = &allocation.model else {
            return Some((
                served,
                allocation.arms.get(served)?.weight_basis_points * u32::from(arm == served),
            ));
        };

        let plausible = arm == served || arm + 1 == allocation.arms.len();
        Some((
            arm,
            u32::from(plausible)
                * propensity(allocation, Choice::Split(leaf(model, attributes)), served),
        ))
    }
}

/// The variants and lengths of an allocation's runs, with the personalized arm split as the leaf says.
pub(crate) fn stretches<'a>(
    given: &'a v1::Allocation,
    leaf: Option<&ContextRule>,
) -> Vec<(&'a str, u32)> {
    let mut all = Vec::with_capacity(given.runs.len());
    for run in &given.runs {
        let arm = run.arm as usize;
        if given.model.is_some() && arm + 1 == given.variants.len() {
            all.extend(
                given
                    .variants
                    .iter()
                    .map(String::as_str)
                    .zip(Choice::Split(leaf).lengths(arm, run.length)),
            );
        } else {
            all.push((
                given.variants.get(arm).map_or("", String::as_str),
                run.length,
            ));
        }
    }

    all
}

fn label(model: &ContextModel, attribute: u32, equals: Option<&Value>) -> String {
    let name = model
        .attributes
        .get(attribute as usize)
        .map_or("", String::as_str);
    match equals.and_then(|value| value.kind.as_ref()) {
        Some(Kind::StringValue(text)) => format!("{name} = {text:?}"),
        Some(Kind::BoolValue(value)) => format!("{name} = {value}"),
        Some(Kind::NumberValue(value)) => format!("{name} = {value}"),
        _ => name.to_owned(),
    }
}

fn test_text(model: &ContextModel, test: &ContextTest) -> String {
    let label = label(model, test.attribute, test.equals.as_ref());
    if test.equals.is_some() {
        label
    } else {
        format!("{label} < {}", test.below)
    }
}

/// A leaf as `if device = "mobile": a 2%, b 98%`.
#[must_use]
pub fn rule_text(model: &ContextModel, rule: &ContextRule, variants: &[&str]) -> String {
    let tests: Vec<String> = rule
        .tests
        .iter()
        .map(|test| test_text(model, test))
        .collect();
    let served = variants
        .iter()
        .zip(&rule.weights_basis_points)
        .filter(|(_, weight)| **weight > 0);
    let split: Vec<String> = served
        .map(|(name, weight)| format!("{name} {}%", f64::from(*weight) / 100.0))
        .collect();
    let condition = match (tests.is_empty(), model.rules.len()) {
        (true, 1) => "everyone".to_owned(),
        (true, _) => "otherwise".to_owned(),
        (false, _) => format!("if {}", tests.join(" and ")),
    };
    format!("{condition}: {}", split.join(", "))
}

fn explain(
    model: &ContextModel,
    choice: Choice<'_>,
    attributes: Attributes<'_, '_>,
    names: &[&str],
) -> String {
    let mut parts = Vec::new();
    match choice {
        Choice::Split(None) => {
            parts.push("no model has been fitted yet, so the variant is random".to_owned())
        }
        Choice::Split(Some(rule)) => {
            for earlier in model.rules.iter().take_while(|earlier| *earlier != rule) {
                let failed = earlier
                    .tests
                    .iter()
                    .find(|test| !passes(test, attributes(test.attribute as usize)));

                parts.extend(failed.map(|test| format!("not {}", test_text(model, test))));
            }

            parts.dedup();
            parts.push(rule_text(model, rule, names));
        }
        Choice::Variant(chosen) => parts.extend(explain_linear(
            model,
            chosen,
            &encode(model, attributes),
            names,
        )),
    }

    for (at, name) in model.attributes.iter().enumerate() {
        let attribute_features = || {
            model
                .features
                .iter()
                .filter(|feature| feature.attribute as usize == at)
        };

        match attributes(at) {
            None => parts.push(format!("{name} is missing")),
            Some(value) => {
                let knows = |feature: &ContextFeature| {
                    feature
                        .equals
                        .as_ref()
                        .map_or(number(value).is_some(), |known| known == value)
                };

                if attribute_features().next().is_some() && !attribute_features().any(knows) {
                    parts.push(format!(
                        "this value of {name} is new to the model and is ignored"
                    ));
                }
            }
        }
    }

    parts.join("; ")
}

/// The inputs that contribute most to the lead over the runner-up.
fn explain_linear(
    model: &ContextModel,
    chosen: usize,
    inputs: &[f32],
    names: &[&str],
) -> Option<String> {
    let others = model
        .regressions
        .iter()
        .enumerate()
        .filter(|(at, _)| *at != chosen);

    let (second, other) = others.max_by(|a, b| {
        upper_bound(model, a.1, inputs).total_cmp(&upper_bound(model, b.1, inputs))
    })?;
    let chosen_regression = model.regressions.get(chosen)?;
    let features: Vec<String> = model
        .features
        .iter()
        .map(|feature| label(model, feature.attribute, feature.equals.as_ref()))
        .collect();

    let feature = |at: u32| features.get(at as usize).map_or("", String::as_str);
    let products = model
        .products
        .iter()
        .map(|product| format!("{} x {}", feature(product.first), feature(product.second)));

    let labels = std::iter::once("baseline".to_owned())
        .chain(features.iter().cloned())
        .chain(products);
    let leads = chosen_regression
        .coefficients
        .iter()
        .zip(&other.coefficients)
        .zip(inputs)
        .map(|((a, b), input)| (a - b) * input);

    let mut terms: Vec<(String, f32)> =
        labels.zip(leads).filter(|(_, lead)| *lead != 0.0).collect();
    terms.push((
        "exploration".to_owned(),
        model.optimism * (uncertainty(chosen_regression, inputs) - uncertainty(other, inputs)),
    ));

    terms.sort_by(|a, b| b.1.abs().total_cmp(&a.1.abs()));
    let terms: Vec<String> = terms
        .iter()
        .take(EXPLAINED_FEATURES)
        .map(|(label, lead)| format!("{label} ({lead:+.4})"))
        .collect();

    Some(format!(
        "prefers {} to {}: {}",
        names.get(chosen)?,
        names.get(second)?,
        terms.join(", ")
    ))
}
