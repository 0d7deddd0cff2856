//! YAML to JSON values with the merge keys and numbers of Go's yaml.v3, which flagd uses. Depth and aliases are bounded.

use std::collections::BTreeMap;

use libyaml_safer::{Event, EventData, Mark, Parser, ScalarStyle};
use serde_json::{Map, Number, Value};

use crate::syntax::MAX_NOTES;
use crate::{Note, Result};

const MAX_DEPTH: usize = 128;
/// Approximate memory that anchors and aliases may copy.
const MAX_COPIED_BYTES: usize = 64 << 20;

/// How an unquoted `0123` is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeadingZeros {
    /// Octal, as flagd reads it.
    Number,
    /// Text, so that postal codes and ids survive.
    Text,
}

/// The non-empty documents of a stream.
pub(crate) fn documents(text: &str, zeros: LeadingZeros) -> Result<(Vec<Value>, Vec<Note>)> {
    // The parser panics on a block scalar without a final line break, and on a tag followed by a comma.
    let ended = format!("{}\n", text.strip_suffix('\n').unwrap_or(text));
    let read = std::panic::catch_unwind(|| {
        let mut parser = Parser::new();
        parser.set_input(ended.as_bytes());
        let anchors = BTreeMap::new();
        let notes = Vec::new();
        let mut reader = Reader {
            parser,
            text,
            zeros,
            anchors,
            copied: 0,
            notes,
        };

        let mut documents = Vec::new();
        loop {
            match reader.event()?.data {
                EventData::StreamEnd => return Ok((documents, reader.notes)),
                EventData::DocumentStart { .. } => {
                    let root = reader.event()?;
                    documents.extend(Some(reader.value(root, 0)?).filter(|root| !root.is_null()));
                }
                _ => {}
            }
        }
    });

    read.unwrap_or_else(|_| Err("is not valid YAML; quote values that begin with '!'".to_owned()))
}

/// The line of the deepest key of this path that a YAML or JSON text has. The text must have been parsed without an error.
#[must_use]
pub fn line_of(text: &str, path: &[&str]) -> Option<u64> {
    let ended = format!("{}\n", text.replace('\t', " "));

    let mut parser = Parser::new();
    parser.set_input(ended.as_bytes());

    // For each open collection: whether it is a mapping, and the key whose value is being read.
    let mut open = Vec::<(bool, Option<String>)>::new();
    let mut found = None::<(usize, u64)>;
    while let Ok(event) = parser.parse() {
        match (event.data, open.last_mut()) {
            (EventData::StreamEnd, _) => break,
            (EventData::MappingStart { .. }, _) => open.push((true, None)),
            (EventData::SequenceStart { .. }, _) => open.push((false, None)),
            (EventData::Scalar { value, .. }, Some((true, key @ None))) => {
                *key = Some(value);
                let is_on_path = open.len() <= path.len()
                    && open
                        .iter()
                        .zip(path)
                        .all(|((_, key), wanted)| key.as_deref() == Some(*wanted));

                if is_on_path && found.is_none_or(|(depth, _)| depth < open.len()) {
                    found = Some((open.len(), event.start_mark.line + 1));
                }
            }
            (EventData::Scalar { .. } | EventData::Alias { .. }, Some((_, key))) => *key = None,
            (EventData::MappingEnd | EventData::SequenceEnd, _) => {
                open.pop();
                open.last_mut().into_iter().for_each(|(_, key)| *key = None);
            }
            _ => {}
        }
    }

    found.map(|(_, line)| line)
}

/// The cause of a syntax error in pasted text, which the parser's message would not name.
fn unseen_cause(text: &str, at: Mark) -> Option<String> {
    // After a key without a real space, the parser fails only on the next line.
    let lines = text.lines().zip(0_u64..);
    let mut near = lines.filter(|(_, index)| (*index..=*index + 1).contains(&at.line));
    near.find_map(|(line, index)| {
        let is_failing = index == at.line;
        let cause = if is_failing && line.trim_start_matches(' ').starts_with('\t') {
            "is indented with a tab; use spaces"
        } else if is_failing && line.starts_with("```") {
            "is the fence of a Markdown code block; remove it"
        } else if line.contains(":\u{a0}") {
            "has a no-break space after a colon; type an ordinary space"
        } else {
            return None;
        };
        Some(format!("line {} {cause}", index + 1))
    })
}

struct Reader<'t> {
    parser: Parser<&'t [u8]>,
    /// The text before a final line break was added.
    text: &'t str,
    zeros: LeadingZeros,
    anchors: BTreeMap<String, Value>,
    copied: usize,
    notes: Vec<Note>,
}

impl Reader<'_> {
    fn event(&mut self) -> Result<Event> {
        self.parser.parse().map_err(|error| {
            let cause = error
                .problem_mark()
                .and_then(|at| unseen_cause(self.text, at));
            format!(
                "not readable as YAML: {}",
                cause.unwrap_or_else(|| error.to_string())
            )
        })
    }

    fn value(&mut self, event: Event, depth: usize) -> Result<Value> {
        let at = event.start_mark;
        check_depth(depth, at)?;
        let (anchor, value) = match event.data {
            EventData::Alias { anchor } => {
                let value = self.anchors.get(&anchor).cloned();
                let value =
                    value.ok_or_else(|| format!("{at}: no anchor &{anchor} is defined above"))?;
                self.charge(&value, depth, at)?;
                (None, value)
            }
            EventData::Scalar {
                anchor,
                tag,
                mut value,
                style,
                ..
            } => {
                if event.end_mark.index > self.text.len() as u64 && value.ends_with('\n') {
                    value.pop();
                }
                let typed = match tag
                    .as_deref()
                    .map(|tag| tag.trim_start_matches("tag:yaml.org,2002:"))
                {
                    None => style == ScalarStyle::Plain,
                    Some("str" | "timestamp" | "binary") => false,
                    Some("int" | "float" | "bool" | "null") => true,
                    Some(tag) => {
                        return Err(format!("{at}: unsupported tag '{tag}'; quote the value"));
                    }
                };

                (
                    anchor,
                    if typed {
                        self.scalar(value, at)?
                    } else {
                        Value::String(value)
                    },
                )
            }
            EventData::SequenceStart { anchor, .. } => {
                let mut items = Vec::new();
                loop {
                    let item = self.event()?;
                    if item.data == EventData::SequenceEnd {
                        break (anchor, Value::Array(items));
                    }
                    items.push(self.value(item, depth + 1)?);
                }
            }
            EventData::MappingStart { anchor, .. } => (anchor, self.mapping(depth + 1)?),
            _ => return Err(format!("{at}: expected a value")),
        };

        if let Some(anchor) = anchor {
            self.charge(&value, depth, at)?;
            self.anchors.insert(anchor, value.clone());
        }

        Ok(value)
    }

    fn mapping(&mut self, depth: usize) -> Result<Value> {
        let mut fields = Map::new();
        let mut merged = Vec::new();
        loop {
            let event = self.event()?;
            let at = event.start_mark;
            let (key, is_merge) = match &event.data {
                EventData::MappingEnd => break,
                EventData::Scalar {
                    value,
                    style,
                    anchor: None,
                    tag: None,
                    ..
                } => (value.clone(), value == "<<" && *style == ScalarStyle::Plain),
                EventData::Scalar {
                    value,
                    tag: Some(tag),
                    ..
                } if tag.ends_with(":merge") => (value.clone(), true),
                _ => match self.value(event, depth)? {
                    Value::String(key) => (key, false),
                    key @ (Value::Number(_) | Value::Bool(_)) => (key.to_string(), false),
                    _ => {
                        return Err(format!(
                            "{at}: a key must be text; render templates before importing"
                        ));
                    }
                },
            };

            if !is_merge && fields.contains_key(&key) {
                return Err(format!(
                    "{at}: key '{key}' is written more than once; remove one"
                ));
            }

            let event = self.event()?;
            match self.value(event, depth)? {
                Value::Array(sources) if is_merge => {
                    merged.extend(sources.into_iter().map(|source| (at, source)))
                }
                source if is_merge => merged.push((at, source)),
                value => drop(fields.insert(key, value)),
            }
        }

        // A mapping's own keys win, then those of the earlier source.
        for (at, source) in merged {
            let Value::Object(source) = source else {
                return Err(format!("{at}: '<<' takes a mapping or a list of mappings"));
            };
            for (key, value) in source {
                fields.entry(key).or_insert(value);
            }
        }

        Ok(Value::Object(fields))
    }

    /// Counts a copy against the limits.
    fn charge(&mut self, value: &Value, depth: usize, at: Mark) -> Result<()> {
        check_depth(depth, at)?;
        self.copied += 64 + value.as_str().map_or(0, str::len);
        if self.copied > MAX_COPIED_BYTES {
            return Err(format!(
                "{at}: aliases expand to more than {} MiB; use fewer",
                MAX_COPIED_BYTES >> 20
            ));
        }
        match value {
            Value::Array(items) => items
                .iter()
                .try_for_each(|item| self.charge(item, depth + 1, at)),
            Value::Object(fields) => fields.iter().try_for_each(|(key, value)| {
                self.copied += 128 + key.len();
                self.charge(value, depth + 1, at)
            }),
            _ => Ok(()),
        }
    }

    fn scalar(&mut self, text: String, at: Mark) -> Result<Value> {
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(&text);
        match text.as_str() {
            "" | "~" | "null" | "Null" | "NULL" => return Ok(Value::Null),
            "true" | "True" | "TRUE" => return Ok(Value::Bool(true)),
            "false" | "False" | "FALSE" => return Ok(Value::Bool(false)),
            _ if [".inf", ".nan"]
                .iter()
                .any(|word| unsigned.eq_ignore_ascii_case(word)) =>
            {
                return Err(format!(
                    "{at}: {text} is not a finite number; quote it if it is text"
                ));
            }
            _ if !unsigned
                .starts_with(|character: char| character.is_ascii_digit() || character == '.') =>
            {
                return Ok(text.into());
            }
            _ => {}
        }

        let digits = unsigned.replace('_', "").to_ascii_lowercase();
        let padded = digits.len() > 1
            && digits.starts_with('0')
            && digits.bytes().all(|b| b.is_ascii_digit());
        let (radix, whole) = match digits.split_at_checked(2) {
            Some(("0x", rest)) => (16, rest),
            Some(("0o", rest)) => (8, rest),
            Some(("0b", rest)) => (2, rest),
            _ => (if padded { 8 } else { 10 }, digits.as_str()),
        };

        let sign: i8 = if text.starts_with('-') { -1 } else { 1 };
        let integer = u64::from_str_radix(whole, radix).ok();
        let number = integer
            .and_then(|integer| Number::from_i128(i128::from(integer) * i128::from(sign)))
            .or_else(|| Number::from_f64(digits.parse::<f64>().ok()? * f64::from(sign)));
        let Some(number) = number.filter(|_| !padded || self.zeros == LeadingZeros::Number) else {
            return Ok(text.into());
        };
        if padded && self.notes.len() < MAX_NOTES {
            let message = format!(
                "{text} is read as the number {number}, as in flagd; quote it if it is text"
            );
            self.notes.push(Note {
                path: at.to_string(),
                message,
            });
        }

        Ok(Value::Number(number))
    }
}

fn check_depth(depth: usize, at: Mark) -> Result<()> {
    if depth > MAX_DEPTH {
        return Err(format!(
            "{at}: nested more than {MAX_DEPTH} levels deep; flatten it"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_syntax_error_names_what_pasting_left_in_the_text() {
        for (text, cause) in [
            ("flags:\n\tcart: {}\n", "line 2 is indented with a tab"),
            ("```yaml\nflags: {}\n```\n", "line 1 is the fence"),
            (
                "cart:\n  owner:\u{a0}web\n  safeVariant: 'off'\n",
                "line 2 has a no-break space",
            ),
            ("flags: a: b\n", "mapping values are not allowed"),
        ] {
            let error = documents(text, LeadingZeros::Text).err().unwrap();
            assert!(error.contains(cause), "{error}");
        }
    }
}
