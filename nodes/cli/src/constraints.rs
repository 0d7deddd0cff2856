//! The options that constrain generated variations.

use clap::Args;
use featureops_proto::v1::VariationBrief;
use prost_types::{ListValue, Value};

#[derive(Debug, Args)]
pub struct Constraints {
    /// The longest text, in characters.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_length: Option<u32>,
    /// Words or phrases that must not appear.
    #[arg(long, value_name = "WORDS", value_delimiter = ',')]
    ban: Vec<String>,
    /// A true statement that the text may use, such as "Free shipping". Repeatable.
    #[arg(long, value_name = "TEXT")]
    claim: Vec<String>,
    /// The lowest price [default: 20% below the current one].
    #[arg(long, value_name = "PRICE")]
    min_price: Option<f64>,
    /// The highest price [default: 20% above the current one].
    #[arg(long, value_name = "PRICE")]
    max_price: Option<f64>,
    /// A layout parameter and its allowed values. Repeatable.
    #[arg(long, value_name = "NAME=A,B", value_parser = parse_factor)]
    factor: Vec<(String, ListValue)>,
}

impl Constraints {
    pub fn brief(&self) -> VariationBrief {
        VariationBrief {
            max_length: self.max_length.unwrap_or_default(),
            banned_words: self.ban.clone(),
            claims: self.claim.clone(),
            min_price: self.min_price,
            max_price: self.max_price,
            factors: self.factor.iter().cloned().collect(),
            ..VariationBrief::default()
        }
    }
}

/// JSON if it parses, or else text.
pub fn parse_value(text: &str) -> Value {
    serde_json::from_str(text).map_or_else(|_| text.into(), featureops_values::json::value)
}

fn parse_factor(text: &str) -> Result<(String, ListValue), &'static str> {
    let (name, values) = text
        .split_once('=')
        .filter(|(name, values)| !name.is_empty() && !values.is_empty())
        .ok_or("must look like columns=1,2,3")?;
    Ok((
        name.to_owned(),
        ListValue {
            values: values.split(',').map(str::trim).map(parse_value).collect(),
        },
    ))
}
