//! Writes JSON as YAML that YAML 1.1 and 1.2 read alike.

use std::collections::BTreeMap;
use std::error::Error;

use libyaml_safer::{Emitter, Encoding, Event, MappingStyle, ScalarStyle, SequenceStyle};
use serde_json::value::RawValue;

/// Words that YAML 1.1, which most tools still read, does not take for text: `on: ...` would be the key `true`.
const YAML_1_1_WORDS: [&str; 10] = [
    "on", "off", "yes", "no", "y", "n", "true", "false", "<<", "=",
];
const NULLS: [&str; 5] = ["", "~", "null", "Null", "NULL"];

/// The YAML has block style, keeps the order of the keys, and ends with a line break.
///
/// # Errors
/// The text is not JSON.
pub fn yaml_of_json(json: &str) -> Result<String, Box<dyn Error>> {
    let mut yaml = Vec::new();
    let mut emitter = Emitter::new();
    emitter.set_output_string(&mut yaml);
    emitter.set_unicode(true);
    emitter.set_width(-1);

    emitter.emit(Event::stream_start(Encoding::Utf8))?;
    emitter.emit(Event::document_start(None, &[], true))?;
    emit_value(&mut emitter, serde_json::from_str(json)?)?;
    // This flushes. Ending the stream too could append `...`, and callers join documents.
    emitter.emit(Event::document_end(true))?;
    drop(emitter);

    Ok(String::from_utf8(yaml)?)
}

fn emit_value(emitter: &mut Emitter<'_>, value: &RawValue) -> Result<(), Box<dyn Error>> {
    let json = value.get();
    match json.chars().next() {
        Some('{') => {
            let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json)?;
            // The values are slices of the text, so their addresses give the original order.
            let mut fields = Vec::from_iter(fields);
            fields.sort_by_key(|(_, field)| field.get().as_ptr());

            emitter.emit(Event::mapping_start(None, None, true, MappingStyle::Any))?;
            for (key, field) in fields {
                emitter.emit(scalar(&key, style_of(&key)))?;
                emit_value(emitter, field)?;
            }
            emitter.emit(Event::mapping_end())?;
        }
        Some('[') => {
            emitter.emit(Event::sequence_start(None, None, true, SequenceStyle::Any))?;
            for item in serde_json::from_str::<Vec<&RawValue>>(json)? {
                emit_value(emitter, item)?;
            }
            emitter.emit(Event::sequence_end())?;
        }
        Some('"') => {
            let text: String = serde_json::from_str(json)?;
            emitter.emit(scalar(&text, style_of(&text)))?;
        }
        _ => emitter.emit(scalar(&json.replace("e+", "e"), ScalarStyle::Plain))?,
    }
    Ok(())
}

fn scalar(text: &str, style: ScalarStyle) -> Event {
    Event::scalar(None, None, text, true, true, style)
}

/// Quotes text that a reader would take for another type. The emitter adds the quotes that the syntax needs.
fn style_of(text: &str) -> ScalarStyle {
    let is_word = |word: &&str| text.eq_ignore_ascii_case(word);
    if text.contains('\n') {
        ScalarStyle::Literal
    } else if is_number_or_date(text) || YAML_1_1_WORDS.iter().any(is_word) {
        ScalarStyle::DoubleQuoted
    } else if NULLS.contains(&text) || [".inf", "+.inf", "-.inf", ".nan"].iter().any(is_word) {
        ScalarStyle::SingleQuoted
    } else {
        ScalarStyle::Any
    }
}

/// Whether some YAML reader takes this text for a number, such as `1_000` or `12:30`, or for a date.
fn is_number_or_date(text: &str) -> bool {
    let starts_with_digit = text
        .trim_start_matches(['+', '-', '.'])
        .starts_with(|character: char| character.is_ascii_digit());
    let is_numeric =
        |character: char| character.is_ascii_hexdigit() || "_.:+- xXoOtTZ".contains(character);

    starts_with_digit && text.chars().all(is_numeric) && !text.contains(": ")
}
