//! A scan as a SARIF 2.1.0 log.

use serde_json::{Value, json};

use crate::scan::{Kind, Scan};

const RULES: [(&str, &str); 6] = [
    ("flag-reference", "A feature flag is evaluated."),
    ("flag-mention", "The text mentions a feature flag."),
    ("undefined-flag", "The flag is not among the known flags."),
    ("dynamic-key", "The flag key is only known at run time."),
    ("skipped-file", "The file was not fully scanned."),
    ("archived-flag", "The flag is archived."),
];

fn result(rule: &str, message: &str, path: &str, line: usize, column: usize) -> Value {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"/-._~".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    json!({
        "ruleId": rule,
        "level": if rule.starts_with("flag-") { "note" } else { "warning" },
        "message": { "text": message },
        "locations": [{ "physicalLocation": {
            "artifactLocation": { "uri": path.bytes().map(encode).collect::<String>() },
            "region": { "startLine": line.max(1), "startColumn": column },
        }}],
    })
}

/// Locations are relative to the scanned folder. The `archived` keys are told from the other undefined ones.
pub fn sarif(scan: &Scan, archived: &[String]) -> Value {
    let mut results = Vec::new();
    for found in &scan.references {
        let (rule, state) = match found.kind {
            _ if archived.contains(&found.key) => ("archived-flag", "archived"),
            _ if scan.undefined.contains(&found.key) => ("undefined-flag", "not defined"),
            Kind::Call => ("flag-reference", "evaluated here"),
            Kind::Mention => ("flag-mention", "mentioned here"),
        };

        results.push(result(
            rule,
            &format!("Flag '{}' is {state}.", found.key),
            &found.path,
            found.line,
            found.column,
        ));
    }

    for (rule, notes) in [
        ("dynamic-key", &scan.dynamic),
        ("skipped-file", &scan.skipped),
    ] {
        results.extend(
            notes
                .iter()
                .map(|note| result(rule, &note.message, &note.path, note.line, 1)),
        );
    }

    let rules = RULES.map(|(id, text)| json!({ "id": id, "shortDescription": { "text": text } }));
    json!({
        "$schema": "https://json.schemastore.org/sarif-2.1.0.json",
        "version": "2.1.0",
        "runs": [{
            "tool": { "driver": { "name": "featureops", "version": env!("CARGO_PKG_VERSION"), "rules": rules } },
            "columnKind": "unicodeCodePoints",
            "results": results,
        }],
    })
}
