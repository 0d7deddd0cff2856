//! Shortens the items of a reply, so that it fits into an agent's context, and says what is left out.

use std::collections::BTreeMap;

use featureops_proto::internal::cut::Cut;
use serde_json::{Value, json};

/// Some agents replace a result of more than 50,000 characters with a file.
const MAX_REPLY_CHARACTERS: usize = 36_000;
/// Objects whose keys are names of flags, and not of fields.
const MAPS: [&str; 2] = ["review.statuses", "review.impacts"];
/// Its last items are the newest, so they stay.
const COMMENTS: &str = "untrustedComments";
/// A text may have this many characters for each item that a list may have.
const CHARACTERS_PER_ITEM: usize = 100;
/// The lengths of lists that are tried, until the change fits.
const LENGTHS: [usize; 6] = [100, 30, 10, 5, 2, 1];

/// Gives each change request an equal part of the reply. One that fits stays as it is.
pub fn changes(reply: &mut Value) {
    let Some(changes) = reply.get_mut("changes").and_then(Value::as_array_mut) else {
        return;
    };
    let room = MAX_REPLY_CHARACTERS / changes.len().max(1);
    let fits = |change: &Value| change.to_string().len() <= room;

    for change in changes.iter_mut().filter(|change| !fits(change)) {
        let whole = change.clone();
        for length in LENGTHS {
            *change = shortened(whole.clone(), length);
            if fits(change) {
                break;
            }
        }
    }
}

/// Its field `leftOut` has the number of items or characters that each field has lost.
fn shortened(mut change: Value, length: usize) -> Value {
    let mut left_out = BTreeMap::new();
    cut(&mut change, "", length, &mut left_out);
    if let Some(fields) = change.as_object_mut().filter(|_| !left_out.is_empty()) {
        fields.insert("leftOut".to_owned(), json!(left_out));
    }
    change
}

fn cut(value: &mut Value, path: &str, length: usize, left_out: &mut BTreeMap<String, usize>) {
    let mut lost = 0;
    match value {
        // A name is of use only if it is whole.
        Value::String(_) if path == "name" => {}
        Value::String(text) => {
            let kept;
            (kept, lost) = Cut::new(text.chars(), length * CHARACTERS_PER_ITEM).into_parts();
            *text = kept.into_iter().chain((lost > 0).then_some('…')).collect();
        }
        Value::Array(items) => {
            if path == COMMENTS {
                (*items, lost) = Cut::new(items.drain(..).rev(), length).into_parts();
                items.reverse();
            } else {
                (*items, lost) = Cut::new(items.drain(..), length).into_parts();
            }
            for item in items {
                cut(item, path, length, left_out);
            }
        }
        Value::Object(fields) => {
            if MAPS.contains(&path) {
                let kept;
                (kept, lost) = Cut::new(std::mem::take(fields), length).into_parts();
                fields.extend(kept);
            }
            for (name, field) in fields {
                let inner = match path {
                    "" => name.clone(),
                    _ => format!("{path}.{name}"),
                };
                cut(field, &inner, length, left_out);
            }
        }
        _ => {}
    }

    if lost > 0 {
        *left_out.entry(path.to_owned()).or_default() += lost;
    }
}
