//! JSON Lines, and a JSON array of objects.

use std::io::{BufRead, BufReader, Read as _};

use featureops_values::json;
use serde::de::{Deserializer as _, Error as _, SeqAccess, Visitor};
use serde_json::Value;

use super::encoding::Decoded;
use super::{Sink, message};
use crate::batch::Kind;

pub fn read_lines(text: &mut Decoded<'_>, sink: &mut Sink) -> Result<(), String> {
    let mut reader = BufReader::new(text);
    let mut bytes = Vec::new();
    for line in 1_u64.. {
        bytes.clear();
        reader.get_mut().row_bytes = 0;
        if reader
            .read_until(b'\n', &mut bytes)
            .map_err(|error| format!("line {line}: {error}"))?
            == 0
        {
            break;
        }

        if bytes.trim_ascii().is_empty() {
            continue;
        }
        match json::read(bytes.trim_ascii_end(), |line| {
            serde_json::from_slice::<Value>(line)
        }) {
            Ok(value) => push_object(&value, sink)?,
            Err(error) => sink.reject(not_json(&error)),
        }

        sink.end_row(line)?;
    }

    Ok(())
}

fn not_json(error: &serde_json::Error) -> String {
    // The parser sees one line at a time, so its line number would mislead.
    let text = error.to_string();
    let cause = text.split(" at line ").next().unwrap_or_default();
    format!(
        "is not valid JSON at column {} ({cause}); write one object per line",
        error.column()
    )
}

pub fn read_array(text: &mut Decoded<'_>, sink: &mut Sink) -> Result<(), String> {
    sink.metadata.position_name = "row";
    // `Decoded` limits the size of an array.
    let mut bytes = Vec::new();
    text.read_to_end(&mut bytes).map_err(message)?;
    let repaired = json::repaired(&bytes);
    let exact = json::quote_long_ids(&repaired);

    let mut parser = serde_json::Deserializer::from_slice(&exact);
    parser
        .deserialize_seq(Rows(sink))
        .and_then(|()| parser.end())
        .map_err(message)
}

struct Rows<'a>(&'a mut Sink);

impl<'de> Visitor<'de> for Rows<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an array of objects")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut rows: A) -> Result<(), A::Error> {
        let mut row = 0;
        while let Some(value) = rows.next_element::<Value>()? {
            row += 1;
            push_object(&value, self.0)
                .and_then(|()| self.0.end_row(row))
                .map_err(A::Error::custom)?;
        }
        Ok(())
    }
}

fn push_object(value: &Value, sink: &mut Sink) -> Result<(), String> {
    let Value::Object(fields) = value else {
        sink.reject("is not an object such as {\"unit\":\"u1\"}".to_owned());
        return Ok(());
    };
    sink.make_room(fields.len())?;
    for (name, value) in fields {
        let Some(index) = sink.column(name)? else {
            continue;
        };
        match value {
            Value::Null => sink.cell(index, Kind::Null, ""),
            Value::String(text) => sink.cell(index, Kind::Text, text),
            other => sink.cell(index, Kind::Json, &other.to_string()),
        }
    }
    Ok(())
}
