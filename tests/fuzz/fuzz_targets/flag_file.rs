//! Flags files and the exports of flagd and of vendors, as YAML or JSON.
//!
//! A document that was imported is exported, and imported again as the same flags.

#![no_main]

mod caught_panics;

use std::hint::black_box;

use featureops_evaluation::flagd::{export, export_for_sync, import};
use featureops_flagfile::{line_of, parse, read, rewrite, yaml_of_json};
use featureops_proto::v1::{Environment, Flag};
use libfuzzer_sys::fuzz_target;
use serde_json::{Value, json};

/// A flag without the fields for which a flagd document has no place.
fn as_flagd_keeps(flag: Flag) -> Flag {
    Flag {
        description: String::new(),
        tags: Vec::new(),
        safe_variant: None,
        owner: String::new(),
        purpose: 0,
        origin: None,
        for_clients: false,
        ..flag
    }
}

fn flagd_document(text: &str) {
    let Ok(imported) = import(text, "production", &Environment::default()) else {
        return;
    };
    let _ = export_for_sync(&imported.flags, &imported.environment);
    let document = export(&imported.flags, &imported.environment).to_string();
    let again = import(&document, "production", &imported.environment);
    let kept: Vec<Flag> = imported.flags.into_iter().map(as_flagd_keeps).collect();
    assert_eq!(again.map(|again| again.flags), Ok(kept));
}

/// Edits the file in place, as an export into it does.
fn edit(text: &str, mut document: Value) {
    let Some(fields) = document.as_object_mut() else {
        return;
    };
    fields.retain(|name, _| name.len() % 2 == 1);
    fields.insert("added".to_owned(), json!({"on": ["a: b", 1]}));

    let render =
        |value: &Value| yaml_of_json(&value.to_string()).map_err(|error| error.to_string());
    if let Ok(edited) = rewrite(text, &document, &render) {
        assert_eq!(parse(&edited), Ok(document), "{edited}");
    }
}

fuzz_target!(|text: &str| {
    caught_panics::allow_in_libraries();
    flagd_document(text);
    for select in [None, Some("production")] {
        if let Ok(file) = read(text, select) {
            flagd_document(&file.document.to_string());
        }
    }

    if let Ok(document) = parse(text) {
        black_box(line_of(text, &["flags", "a"]));
        edit(text, document);
    }
});
