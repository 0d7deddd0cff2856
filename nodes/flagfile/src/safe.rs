//! Chooses the safe variants of imported flags.

use std::collections::BTreeMap;

use featureops_proto::internal::flag::variant_meaning_off;
use serde_json::{Value, json};

use crate::FlagFile;
use crate::import::flag_of;

/// Whether the server finds a safe variant for this entry of a flagd document.
fn has_off(entry: &Value) -> bool {
    let variants = json!({"state": "ENABLED", "variants": entry.get("variants")});
    flag_of("flag", &variants, "production").is_ok_and(|flag| variant_meaning_off(&flag).is_some())
}

impl FlagFile {
    /// A live flag keeps its safe variant, unless a flagd document names another. Others take the file's, or the first of
    /// `wanted` that they have, where `default` stands for the default variant. The server gives the rest their variant that means off.
    /// Returns the keys of the flags that are left without one.
    pub fn set_safe_variants(
        &mut self,
        live: &BTreeMap<&str, String>,
        wanted: &[String],
    ) -> Vec<String> {
        let text =
            |flag: &Value, field: &str| flag.get(field).and_then(Value::as_str).map(str::to_owned);
        let flags: Vec<(String, &mut Value)> = match self.document.get_mut("flags") {
            Some(Value::Object(flags)) => flags
                .iter_mut()
                .map(|(key, flag)| (key.clone(), flag))
                .collect(),
            Some(Value::Array(flags)) => flags
                .iter_mut()
                .filter_map(|flag| Some((text(flag, "key")?, flag)))
                .collect(),
            _ => Vec::new(),
        };

        let mut without = Vec::new();
        for (key, flag) in flags {
            let stated_variant = text(flag, "safeVariant");
            if stated_variant.is_some() && self.vendor.is_none() {
                continue;
            }
            let named = wanted.iter().flat_map(|name| {
                [
                    Some(name.clone()),
                    text(flag, "defaultVariant").filter(|_| name == "default"),
                ]
            });

            let exists = |name: &String| {
                flag.get("variants")
                    .is_some_and(|variants| variants.get(name).is_some())
            };

            let safe = [live.get(key.as_str()).cloned(), stated_variant]
                .into_iter()
                .chain(named)
                .flatten()
                .find(exists);

            if safe.is_none() && has_off(flag) {
                continue;
            }

            match (safe, flag.as_object_mut()) {
                // The server keeps a live flag's safe variant by itself.
                (Some(_), _) if wanted.is_empty() && self.vendor.is_none() => {}
                (Some(safe), Some(fields)) => {
                    drop(fields.insert("safeVariant".to_owned(), safe.into()))
                }
                _ => without.push(key),
            }
        }

        without
    }
}
