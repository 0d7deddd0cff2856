//! Submitted fields, from the query string and the body.

use std::collections::BTreeMap;

use featureops_proto::v1::ChangeRequest;
use featureops_text::conflict::{self, Sides};
use featureops_values::context::{of_fields, of_typed, put_attribute};
use featureops_values::json;
use maud::{Html, html};
use prost_types::{Struct, Timestamp};
use tonic::Status;

use crate::Result;
use crate::context::{Context, invalid};
use crate::ui::{self, Tone};

const FIELDS_MAX: usize = 60_000;
/// Starts the name of the hidden field that has what another field first showed.
const OPENED: &str = "opened.";

#[derive(Default)]
pub struct Form(BTreeMap<String, Vec<String>>);

impl Form {
    pub fn extend(&mut self, encoded: &[u8]) -> Result<()> {
        for (index, (name, value)) in url::form_urlencoded::parse(encoded).enumerate() {
            if index == FIELDS_MAX {
                return Err(Status::invalid_argument(
                    "The form has too many fields. Use the command line for this change.",
                ));
            }
            self.0
                .entry(name.into_owned())
                .or_default()
                .push(value.replace("\r\n", "\n"));
        }
        Ok(())
    }

    /// Every name and value.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .iter()
            .flat_map(|(name, values)| values.iter().map(|value| (name.as_str(), value.as_str())))
    }

    pub fn all(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.all(name).last().map(String::as_str)
    }

    /// Exactly as sent; empty if missing.
    pub fn raw(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    /// Trimmed; empty if missing.
    pub fn text(&self, name: &str) -> String {
        self.raw(name).trim().to_owned()
    }

    /// The trimmed field `reason`, of a form that requires one. A browser lets a required field through with only spaces in it.
    pub fn required_reason(&self) -> Result<String> {
        let reason = self.text("reason");
        if reason.is_empty() {
            return Err(invalid("reason", "Enter a reason."));
        }
        Ok(reason)
    }

    /// Like [`Self::text`], but `stored` itself if the field still shows it. A browser changes line breaks, and drops them from a
    /// field of one line.
    pub fn text_or_kept(&self, name: &str, stored: &str) -> String {
        if shows(self.raw(name), stored) || self.raw(name) == stored.replace(['\r', '\n'], "") {
            stored.to_owned()
        } else {
            self.text(name)
        }
    }

    /// The current list with the edit of a field, whose [`opened`] says what it first showed.
    pub fn merged_list(&self, name: &str, current: &[String]) -> Vec<String> {
        let opened = format!("{OPENED}{name}");
        if self.get(&opened).is_none() {
            return self.list(name);
        }
        let sides = Sides {
            base: &self.list(&opened)[..],
            edited: &self.list(name),
            current,
        };
        conflict::set(sides, String::clone)
    }

    /// Like [`Self::choice`], but `current` if the field has the choice that it first showed.
    pub fn merged_choice(&self, name: &str, current: i32) -> i32 {
        if self.get(&format!("{OPENED}{name}")) == self.get(name) {
            current
        } else {
            self.choice(name)
        }
    }

    /// Like [`Self::text`], but `current` if the field has the text that it first showed. It refuses to replace a text that
    /// someone else has written since.
    pub fn merged_text(&self, name: &str, current: &str) -> Result<String> {
        let typed = self.text(name);
        match self.get(&format!("{OPENED}{name}")) {
            Some(opened) if opened.trim() == typed => Ok(current.to_owned()),
            Some(opened) if !shows(opened, current) && !shows(&typed, current) => Err(invalid(
                name,
                "Someone else has changed this text since you opened the page. Nothing was saved. Copy yours, and reload the page.",
            )),
            _ => Ok(typed),
        }
    }

    /// The id of a new resource.
    pub fn key(&self, name: &str) -> Result<String> {
        let key = self.text(name);
        featureops_proto::check_id(&key).map_err(|_| {
            invalid(
                name,
                "A key has 1 to 128 letters, digits or . _ - : and no spaces.",
            )
        })?;
        Ok(key)
    }

    /// Comma-separated items.
    pub fn list(&self, name: &str) -> Vec<String> {
        self.raw(name)
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .map(str::to_owned)
            .collect()
    }

    /// A finite number that is not negative. `None` if the field is empty.
    pub fn number(&self, name: &str) -> Result<Option<f64>> {
        number(name, self.raw(name))
    }

    /// From a `datetime-local` field, in UTC. `None` if it is empty.
    pub fn time(&self, name: &str) -> Result<Option<Timestamp>> {
        time(name, self.raw(name))
    }

    /// A protobuf enum's number, or 0.
    pub fn choice(&self, name: &str) -> i32 {
        self.raw(name).parse().unwrap_or_default()
    }

    /// Reads back a [`crate::ui::hidden_message`].
    pub fn message<M: prost::Message + Default>(&self, name: &str) -> Result<M> {
        let message = hex::decode(self.raw(name))
            .ok()
            .and_then(|bytes| M::decode(bytes.as_slice()).ok());
        message.ok_or_else(|| {
            Status::invalid_argument("The form is damaged. Reload the page and try again.")
        })
    }

    /// An evaluation context, from the fields `user` and `attributes`.
    pub fn user_context(&self) -> Result<Struct> {
        let mut fields = match self.text("attributes").as_str() {
            "" => serde_json::Map::new(),
            lines
                if lines.lines().all(|line| line.contains(['=', ':']))
                    && !lines.starts_with('{') =>
            {
                let pairs = lines
                    .lines()
                    .filter_map(|line| line.split_once('=').or_else(|| line.split_once(':')));
                let mut fields = serde_json::Map::new();
                for (name, value) in pairs {
                    put_attribute(&mut fields, name.trim(), of_typed(value.trim()));
                }
                fields
            }
            object => json::read(object.as_bytes(), |bytes| serde_json::from_slice(bytes))
                .map_err(|_| {
                    invalid(
                        "attributes",
                        "Write one attribute on each line, such as country = DE, or a JSON object.",
                    )
                })?,
        };

        if !self.raw("user").is_empty() {
            fields.insert("targetingKey".to_owned(), self.text("user").into());
        }
        Ok(of_fields(fields))
    }
}

/// Whether a text area's content is the stored text, as a browser sends it back.
pub fn shows(submitted: &str, stored: &str) -> bool {
    submitted == stored.replace("\r\n", "\n").replace('\r', "\n")
}

/// Remembers what a field first showed, so that saving it keeps what others have changed since.
pub fn opened(cx: &Context, name: &str, shown: &str) -> Html {
    let name = format!("{OPENED}{name}");
    ui::hidden(&name, cx.form.get(&name).unwrap_or(shown))
}

/// Says what saving does to the edits that someone else made while a form was open.
pub fn edited_meanwhile(what: &str, preview: &ChangeRequest) -> Html {
    let review = preview.review.as_ref();
    let conflicts = review.map_or(&[][..], |review| review.conflicts.as_slice());
    let title = format!("Someone else changed this {what} while you were editing");
    if conflicts.is_empty() {
        return ui::banner(
            Tone::Neutral,
            &title,
            "The review shows what saving changes. Their other edits stay.",
        );
    }
    let named = conflict::listed(conflicts, "; ");
    ui::banner(
        Tone::Warning,
        &title,
        html! {
            p {
                "Your edit conflicts with theirs: " (named) ". "
                "Your input is kept, and has not been saved. Saving replaces their version as the review shows. To start from their version, discard yours."
            }
        },
    )
}

pub fn number(field: &str, text: &str) -> Result<Option<f64>> {
    match text.trim().parse::<f64>() {
        Ok(number) if number.is_finite() && number >= 0.0 => Ok(Some(number)),
        _ if text.trim().is_empty() => Ok(None),
        _ => Err(invalid(
            field,
            "must be a number of 0 or more, such as 12.5",
        )),
    }
}

pub fn basis_points(percent: f64) -> u32 {
    (percent * 100.0).round() as u32
}

pub fn time(field: &str, text: &str) -> Result<Option<Timestamp>> {
    let seconds = if text.matches(':').count() == 1 {
        ":00"
    } else {
        ""
    };
    let parse = || {
        format!("{text}{seconds}Z")
            .parse()
            .map_err(|_| invalid(field, "needs a date and a time"))
    };
    (!text.is_empty()).then(parse).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_attributes_are_read_as_a_node_reads_them() {
        let mut form = Form::default();
        form.extend(b"attributes=org.plan+%3D+pro%0Aorg.id+%3D+1152921504606846977")
            .unwrap();

        let expected = r#"{"org": {"plan": "pro", "id": "1152921504606846977"}}"#;
        assert_eq!(
            Some(form.user_context().unwrap().fields),
            json::parse_fields(expected)
        );
    }
}
