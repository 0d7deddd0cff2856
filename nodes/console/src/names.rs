//! What pages call flags, metrics and variants, and how they show a metric's amounts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use featureops_proto::v1;
use featureops_text::format::key_of;
use featureops_text::internal::effects::{SegmentNames, conditions_text, named_segment_text};
use featureops_text::internal::variant::{is_generated, of_value};

use crate::Result;
use crate::context::Context;
use crate::ui::text;

/// A page reads this many flags for their names. Further ones show their keys.
const FLAGS_MAX: usize = 30;
/// What stands between the words of a key.
const SEPARATORS: [char; 2] = ['-', '_'];

/// The names that one request has read so far. Whatever it has not read shows its key.
#[derive(Default)]
pub struct Names(Mutex<Known>);

#[derive(Default)]
struct Known {
    metrics: BTreeMap<String, MetricLabel>,
    flags: BTreeMap<String, String>,
    /// By key. The key of a generated variant has a hash of its value, so it means the same in every flag.
    generated_variants: BTreeMap<String, String>,
}

struct MetricLabel {
    name: String,
    unit: String,
}

impl Names {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The title of an experiment or a campaign: `cta-round-2` is `Checkout button round 2` if that is the name of the flag `cta`.
    pub fn title(&self, key: &str) -> String {
        let known = self.known();
        let named = known.flags.iter().filter(|(flag, name)| flag != name);
        let mut prefixed = named.filter_map(|(flag, name)| {
            let rest = key.strip_prefix(flag.as_str())?;
            (rest.is_empty() || rest.starts_with(SEPARATORS)).then_some((name.as_str(), rest))
        });

        // Keys are sorted, so the last prefix is the longest.
        let (flag, rest) = prefixed.next_back().unwrap_or(("", key));
        let words = text::capitalized(format!("{flag}{}", rest.replace(SEPARATORS, " ")).trim());
        if words.is_empty() {
            key.to_owned()
        } else {
            words
        }
    }

    pub fn variant(&self, key: &str) -> String {
        self.known()
            .generated_variants
            .get(key)
            .map_or(key, String::as_str)
            .to_owned()
    }

    pub fn metric(&self, key: &str) -> String {
        self.known()
            .metrics
            .get(key)
            .map_or(key, |metric| &metric.name)
            .to_owned()
    }

    /// Empty if the metric has none.
    pub fn unit(&self, metric: &str) -> String {
        self.known()
            .metrics
            .get(metric)
            .map(|label| label.unit.clone())
            .unwrap_or_default()
    }

    /// How a variant's effect in a segment differs from its effect on the other users.
    pub fn segment_text(&self, search: &v1::SegmentSearch, finding: &v1::SegmentFinding) -> String {
        let names = SegmentNames {
            conditions: &conditions_text(finding),
            variant: &self.quoted_variant(&finding.variant),
            metric: &self.metric(&search.metric),
        };
        named_segment_text(search, finding, &names)
    }

    /// A variant inside a sentence, where a name such as `on` would read as a word.
    pub fn quoted_variant(&self, key: &str) -> String {
        match self.variant(key) {
            name if name == key => format!("“{name}”"),
            value => value,
        }
    }

    /// A copy with names in place of keys, for the functions that write sentences from a result's fields.
    pub fn in_result(&self, result: &v1::ExperimentResult) -> v1::ExperimentResult {
        let mut named = result.clone();
        let name_metric = |key: &mut String| *key = self.metric(key);
        let name_variant = |key: &mut String| *key = self.variant(key);

        name_variant(&mut named.variant);
        named.open_guardrails.iter_mut().for_each(name_metric);
        for variant in &mut named.variants {
            name_variant(&mut variant.variant);
            variant.harmed_metrics.iter_mut().for_each(name_metric);
        }
        for row in &mut named.metrics {
            row.metric
                .iter_mut()
                .for_each(|metric| name_metric(&mut metric.metric));
            row.cells
                .iter_mut()
                .for_each(|cell| name_variant(&mut cell.variant));
        }
        named
    }
}

/// The flag's display name, or else its key.
pub fn of_flag(flag: &v1::Flag) -> &str {
    if flag.display_name.is_empty() {
        key_of(&flag.name)
    } else {
        &flag.display_name
    }
}

/// The text of a generated variant. Other variants keep the name that a person gave them.
pub fn of_variant(flag: &v1::Flag, variant: &str) -> String {
    let generated = flag.variants.get(variant).filter(|_| is_generated(variant));
    generated
        .and_then(of_value)
        .unwrap_or_else(|| variant.to_owned())
}

/// Each metric's name by its key. A name that could mean two metrics also shows the key.
fn of_metrics(metrics: &[v1::Metric]) -> BTreeMap<String, MetricLabel> {
    let plain = |metric: &v1::Metric| match metric.display_name.as_str() {
        "" => key_of(&metric.name).to_owned(),
        name => name.to_owned(),
    };
    let mut seen = BTreeSet::new();
    let repeated: BTreeSet<String> = metrics
        .iter()
        .map(plain)
        .filter(|name| !seen.insert(name.clone()))
        .collect();

    let label = |metric: &v1::Metric| {
        let key = key_of(&metric.name);
        let name = match plain(metric) {
            name if name != key && repeated.contains(&name) => format!("{name} ({key})"),
            name => name,
        };
        (
            key.to_owned(),
            MetricLabel {
                name,
                unit: metric.unit.clone(),
            },
        )
    };
    metrics.iter().map(label).collect()
}

impl Context {
    pub async fn read_metric_names(&self) -> Result<()> {
        let listed = self
            .read_all_or_empty(v1::ListMetricsRequest::default())
            .await?;
        self.names.known().metrics = of_metrics(&listed.metrics);
        Ok(())
    }

    /// Reads the names of these flags and of their variants. A flag is given by its key or its full name.
    pub async fn read_flag_names(&self, flags: Vec<&str>) -> Result<()> {
        for key in flags.into_iter().map(key_of).filter(|key| !key.is_empty()) {
            let is_wanted = {
                let known = self.names.known();
                known.flags.len() < FLAGS_MAX && !known.flags.contains_key(key)
            };

            if is_wanted
                && let Some(flag) = self
                    .optional(v1::GetFlagRequest {
                        name: self.name("flags", key),
                    })
                    .await?
            {
                self.remember_names(&flag);
            }
        }
        Ok(())
    }

    /// For a flag that the page has read anyway.
    pub fn remember_names(&self, flag: &v1::Flag) {
        self.names
            .known()
            .flags
            .insert(key_of(&flag.name).to_owned(), of_flag(flag).to_owned());
        for (variant, value) in &flag.variants {
            self.remember_variant(variant, value);
        }
    }

    pub fn remember_variant(&self, variant: &str, value: &prost_types::Value) {
        if is_generated(variant)
            && let Some(name) = of_value(value)
        {
            self.names
                .known()
                .generated_variants
                .insert(variant.to_owned(), name);
        }
    }

    pub fn flag_name(&self, flag: &str) -> String {
        let key = key_of(flag);
        self.names
            .known()
            .flags
            .get(key)
            .map_or(key, String::as_str)
            .to_owned()
    }

    /// The title of an experiment or a campaign, given by key or by full name.
    pub fn title(&self, name: &str) -> String {
        self.names.title(key_of(name))
    }

    pub fn variant_name(&self, variant: &str) -> String {
        self.names.variant(variant)
    }

    pub fn metric_name(&self, key: &str) -> String {
        self.names.metric(key)
    }

    /// A value of the metric, such as `7.87 EUR`.
    pub fn amount(&self, metric: &str, value: f64) -> String {
        text::amount(value, &self.names.unit(metric))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_two_metrics_share_shows_their_keys() {
        let metrics = [
            ("gross", "Revenue"),
            ("net", "Revenue"),
            ("orders", ""),
            ("buys", "orders"),
            ("refund", "Refund rate"),
        ];
        let metrics = metrics.map(|(key, name)| v1::Metric {
            name: format!("environments/shop/metrics/{key}"),
            display_name: name.to_owned(),
            ..Default::default()
        });

        let names: Vec<String> = of_metrics(&metrics)
            .into_values()
            .map(|label| label.name)
            .collect();
        assert_eq!(
            names,
            [
                "orders (buys)",
                "Revenue (gross)",
                "Revenue (net)",
                "orders",
                "Refund rate"
            ]
        );
    }

    #[test]
    fn a_title_starts_with_the_name_of_its_flag() {
        let names = Names::default();
        let flags = [
            ("cta", "Buy button"),
            ("cta-ios", "App button"),
            ("cart", "cart"),
        ];
        names.known().flags = flags
            .map(|(key, name)| (key.to_owned(), name.to_owned()))
            .into();

        let keys = ["cta-round-2", "cta-ios-test", "ctas", "cart_test", "--"];
        assert_eq!(
            keys.map(|key| names.title(key)),
            [
                "Buy button round 2",
                "App button test",
                "Ctas",
                "Cart test",
                "--"
            ]
        );
    }

    #[test]
    fn only_a_generated_text_or_price_replaces_its_key() {
        let variants = [
            ("control", "Buy".into()),
            ("urgency-b82658", "Buy now".into()),
            ("lower-0a1b2c", 19.5.into()),
            ("image-0a1b2c", "data:image/svg+xml,x".into()),
        ];
        let flag = v1::Flag {
            variants: variants
                .clone()
                .map(|(key, value)| (key.to_owned(), value))
                .into(),
            ..Default::default()
        };

        let names = variants.map(|(key, _)| of_variant(&flag, key));
        assert_eq!(names, ["control", "“Buy now”", "19.5", "image-0a1b2c"]);
    }
}
