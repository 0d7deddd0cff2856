//! Every reader of `featureops-values`. A repair is final and leaves valid input alone, and a pasted list reads back as it is shown.

#![no_main]

use std::hint::black_box;

use featureops_values::protobuf::{self, Field, Layout};
use featureops_values::version::{Version, without_leading_zeros};
use featureops_values::{ID_BYTES_MAX, UnitId, context, json, number, pasted, time};
use libfuzzer_sys::fuzz_target;
use serde_json::Value;

/// Field 1 is a string, and field 2 is another tree.
#[derive(Clone, Copy)]
struct Tree;

impl Layout for Tree {
    fn field(self, number: u32) -> Field<Self> {
        match number {
            1 => Field::Text,
            2 => Field::Message(Self),
            _ => Field::Other,
        }
    }
}

fn repairs(input: &[u8]) {
    let repaired = json::repaired(input);
    assert_eq!(json::repaired(&repaired), repaired);
    if serde_json::from_slice::<Value>(input).is_ok() {
        assert_eq!(&*repaired, input);
        assert!(serde_json::from_slice::<Value>(&json::quote_long_ids(input)).is_ok());
    }

    if let Some(message) = protobuf::repaired(input, Tree) {
        assert_eq!(protobuf::repaired(&message, Tree), None);
    }
}

fn json_value(input: &[u8]) {
    black_box(json::has_more_objects_than(input, 3));
    let Ok(value) = json::read(input, |text| serde_json::from_slice::<Value>(text)) else {
        return;
    };

    if let Ok(id) = UnitId::of_json(&value) {
        assert!(id.as_str().len() <= ID_BYTES_MAX);
    }
    if let Value::Object(fields) = value {
        for attribute in context::of_fields(fields).fields.values() {
            black_box(UnitId::of(Some(attribute)).is_ok());
            black_box(number::as_integer(attribute));
        }
    }
}

fn cell(text: &str) {
    if let Ok(id) = UnitId::of_cell(text) {
        assert!(id.as_str().len() <= ID_BYTES_MAX);
    }
    black_box(number::long_id(text));
    context::put_attribute(&mut serde_json::Map::new(), text, context::of_cell(text));

    black_box(time::event_time(text).is_ok());
    black_box(time::any_time(text).is_ok());
    black_box(time::has_zone(text));
    black_box(time::with_year_first(text, true));
}

fn version(text: &str) {
    black_box(Version::strict(text));
    if let Some(written) = Version::written(text) {
        let without_zeros = without_leading_zeros(text);
        let again = Version::written(&without_zeros).unwrap();
        assert!(written.order(&again).is_eq());
    }
}

fn list(text: &str) {
    black_box(pasted::lines(text));
    black_box(pasted::ids(text, "2").is_ok());

    if let Ok(read) = pasted::ids(text, "")
        && !read.ids.is_empty()
    {
        let shown: Vec<String> = read.ids.iter().map(|id| pasted::id_text(id)).collect();
        let again = pasted::ids(&shown.join("\n"), "").unwrap();
        assert_eq!(again.ids, read.ids, "{shown:?}");
    }

    for item in pasted::items(text).unwrap_or_default() {
        let again = pasted::items(&pasted::item_text(&item.text)).unwrap();
        assert_eq!(
            Vec::from_iter(again.iter().map(|read| &read.text)),
            [&item.text]
        );
    }
}

fuzz_target!(|input: &[u8]| {
    repairs(input);
    json_value(input);
    if let Ok(text) = str::from_utf8(input) {
        cell(text);
        version(text);
        list(text);
    }
});
