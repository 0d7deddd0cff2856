//! The flag configuration and SDK snippets for a set of variations.

use std::collections::BTreeMap;

use featureops_proto::v1::variation_brief::Kind;
use featureops_proto::v1::{Flag, Purpose, ValueType, VariationBrief, VariationSet};
use featureops_proto::{Collection, id_of};
use prost::Message as _;

use super::constraints::{current_text, infer_kind};
use super::image::is_url;
use crate::text::slug;
use crate::{Error, require};

/// Every client downloads flag values, so a larger image belongs on a web server.
const MAX_INLINE_BYTES: usize = 48 << 10;

/// The flag key for an element: `the checkout button` gives `checkout-button`.
pub fn flag_key(element: &str) -> String {
    let key = slug(element, "variation");
    ["the-", "our-", "my-"]
        .iter()
        .find_map(|article| key.strip_prefix(article))
        .unwrap_or(&key)
        .to_owned()
}

fn value_type(brief: &VariationBrief) -> ValueType {
    match infer_kind(brief) {
        Kind::Price => ValueType::Number,
        Kind::Layout => ValueType::Object,
        Kind::Copy | Kind::Image | Kind::Unspecified => ValueType::String,
    }
}

/// Whether the flag can hold the brief's variations.
pub fn fits(flag: &Flag, brief: &VariationBrief) -> bool {
    let current = brief
        .current
        .as_ref()
        .or_else(|| flag.variants.values().next())
        .cloned();
    flag.r#type()
        == value_type(&VariationBrief {
            current,
            ..brief.clone()
        })
}

/// Adds the variations to the existing flag, or to a new one that serves the resolved brief's current value.
///
/// # Errors
/// The existing flag has another type.
pub fn configure(
    set: &mut VariationSet,
    brief: &VariationBrief,
    name: &str,
    existing: Option<Flag>,
) -> Result<(), Error> {
    let value_type = value_type(brief);
    let mut flag = existing.unwrap_or_else(|| {
        let mut control = brief.current.clone().unwrap_or_default();
        if brief.kind() == Kind::Image && !is_url(current_text(brief)) {
            set.notes
                .push("Control is an empty string: show your current image for it.".to_owned());
            control = "".into();
        }

        Flag {
            name: name.to_owned(),
            r#type: value_type.into(),
            variants: [("control".to_owned(), control)].into(),
            default_variant: Some("control".to_owned()),
            safe_variant: Some("control".to_owned()),
            description: brief.element.clone(),
            purpose: Purpose::Experiment.into(),
            ..Flag::default()
        }
    });

    require(
        flag.r#type() == value_type,
        "the flag's type does not fit this kind of variation; name another flag",
    )?;

    for variation in &set.variations {
        let variant = &variation.variant;
        let value = variation.value.clone().unwrap_or_default();
        if value.encoded_len() <= MAX_INLINE_BYTES {
            flag.variants.entry(variant.clone()).or_insert(value);
        } else {
            set.notes.push(format!(
                "{variant} is too large for a flag. Host the image, and add its URL as a variant."
            ));
        }
    }

    set.snippets = snippets(id_of(name, Collection::Flags), value_type);
    set.flag = Some(flag);
    Ok(())
}

fn snippets(key: &str, value_type: ValueType) -> BTreeMap<String, String> {
    let (python, typescript, rust) = match value_type {
        ValueType::Number => ("float", "Number", "float_value"),
        ValueType::Object => ("object", "Object", "struct_value::<Layout>"),
        _ => ("string", "String", "string_value"),
    };
    [
        ("python", format!(r#"value = client.get_{python}_value("{key}", fallback, EvaluationContext(user_id))"#)),
        ("typescript", format!(r#"const value = await client.get{typescript}Value("{key}", fallback, {{ targetingKey: userId }});"#)),
        ("rust", format!(r#"let value = client.get_{rust}("{key}", Some(&context), None).await.unwrap_or(fallback);"#)),
    ]
    .map(|(language, code)| (language.to_owned(), code))
    .into()
}
