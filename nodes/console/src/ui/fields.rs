//! Forms and their controls. A control shows what was submitted, so a failed form keeps its input.

use maud::{Html, ToHtml, html};

use crate::context::Context;
use crate::outdated;
use crate::session::fingerprint;

pub fn hidden(name: &str, value: &str) -> Html {
    html! { input type="hidden" name=(name) value=(value); }
}

/// Carries what the user reviewed to the request that applies it.
pub fn hidden_message(name: &str, message: &impl prost::Message) -> Html {
    hidden(name, &hex::encode(message.encode_to_vec()))
}

/// `style` is `primary`, `danger`, `quiet` or empty.
pub fn submit(action: &str, label: &str, style: &str) -> Html {
    html! { button class=(style) name="action" value=(action) { (label) } }
}

/// Options from (value, label). A selected value that is not among them is added, so it is never changed silently.
pub fn options(
    choices: impl IntoIterator<Item = (impl ToString, impl ToHtml)>,
    selected: &str,
) -> Html {
    let choices: Vec<_> = choices
        .into_iter()
        .map(|(value, label)| (value.to_string(), label))
        .collect();
    html! {
        @for (value, label) in &choices {
            option value=(value) selected[value == selected] { (label) }
        }
        @if !selected.is_empty() && choices.iter().all(|(value, _)| value != selected) {
            option value=(selected) selected { (selected) }
        }
    }
}

/// The time zone of a `datetime-local` field. The script shows such fields in the viewer's zone, and submits them in UTC.
pub fn zone() -> Html {
    html! { span.muted data-zone { "(UTC)" } }
}

/// One of several options, drawn as a card.
pub fn option_card(name: &str, value: &str, is_chosen: bool, title: &str, detail: &str) -> Html {
    html! {
        label.option {
            input type="radio" name=(name) value=(value) checked[is_chosen];
            span { strong { (title) } small { (detail) } }
        }
    }
}

pub fn field_error(error: Option<&str>) -> Html {
    html! {
        @if let Some(error) = error {
            small.invalid { (error) }
        }
    }
}

pub fn suggestions(id: &str, values: impl IntoIterator<Item = impl ToHtml>) -> Html {
    html! {
        datalist id=(id) {
            @for value in values {
                option value=(value) {}
            }
        }
    }
}

/// Lets the user pick a file, whose text the script puts into the text area `target`.
pub fn file_picker(label: &str, target: &str) -> Html {
    html! { label.field data-needs-script hidden { span { (label) } input type="file" data-into=(target); } }
}

/// A labelled control; a text input unless finished as something else.
pub struct Field<'a> {
    name: &'a str,
    label: &'a str,
    value: Option<String>,
    kind: &'a str,
    hint: &'a str,
    example: &'a str,
    required: bool,
    posted: bool,
    error: Option<&'a str>,
    list: Option<&'a str>,
}

impl<'a> Field<'a> {
    /// Only posted input replaces it, so a link cannot make a stored setting look different.
    pub fn initial(self, value: impl ToString) -> Self {
        Self {
            value: self
                .value
                .filter(|_| self.posted)
                .or_else(|| Some(value.to_string())),
            ..self
        }
    }

    pub fn kind(self, kind: &'a str) -> Self {
        Self { kind, ..self }
    }

    pub fn hint(self, hint: &'a str) -> Self {
        Self { hint, ..self }
    }

    pub fn example(self, example: &'a str) -> Self {
        Self { example, ..self }
    }

    /// The id of a [`suggestions`] list.
    pub fn list(self, id: &'a str) -> Self {
        Self {
            list: Some(id),
            ..self
        }
    }

    pub fn required(self) -> Self {
        Self {
            required: true,
            ..self
        }
    }

    pub fn select(self, choices: impl IntoIterator<Item = (impl ToString, impl ToHtml)>) -> Html {
        self.around(
            html! {
                select name=(self.name) aria-invalid=[self.error.and(Some("true"))] required[self.required] { (options(choices, self.value())) }
            },
        )
    }

    pub fn area(self) -> Html {
        self.around(html! {
            textarea name=(self.name) aria-invalid=[self.error.and(Some("true"))] rows="3" placeholder=(self.example) required[self.required] { (area_text(self.value())) }
        })
    }

    fn value(&self) -> &str {
        self.value.as_deref().unwrap_or_default()
    }

    fn around(&self, control: Html) -> Html {
        html! {
            label.field {
                span {
                    (self.label)
                    @if self.kind == "datetime-local" {
                        " " (zone())
                    }
                }
                (control)
                (field_error(self.error))
                small { (self.hint) }
            }
        }
    }
}

impl ToHtml for Field<'_> {
    fn append_html_to(&self, output: &mut maud::Output) {
        output.push(self.around(html! {
            input name=(self.name) list=[self.list] aria-invalid=[self.error.and(Some("true"))] type=(self.kind) value=(self.value()) placeholder=(self.example)
                step=[(self.kind == "number").then_some("any")] required[self.required] autocomplete="off";
        }));
    }
}

impl Context {
    pub fn error_of(&self, name: &str) -> Option<&str> {
        self.problem
            .get()
            .filter(|problem| problem.field == name)
            .map(|problem| problem.sentence.as_str())
    }

    /// The form's error, unless it stands beside one of the fields whose names start with `prefix`, or beside [`Self::read_field`].
    pub fn unplaced_error(&self, prefix: &str) -> Option<&str> {
        self.problem
            .get()
            .filter(|problem| !problem.field.starts_with(prefix))
            .filter(|problem| problem.field != outdated::FIELD)
            .map(|problem| problem.sentence.as_str())
    }

    pub fn field<'a>(&'a self, name: &'a str, label: &'a str) -> Field<'a> {
        Field {
            name,
            label,
            value: self.form.get(name).map(str::to_owned),
            kind: "text",
            hint: "",
            example: "",
            required: false,
            posted: self.posted,
            error: self.error_of(name),
            list: None,
        }
    }

    pub fn checkbox(&self, name: &str, value: &str, label: &str, initial: bool) -> Html {
        let checked = if self.posted {
            self.form.all(name).iter().any(|sent| sent == value)
        } else {
            initial
        };
        html! { label.check { input type="checkbox" name=(name) value=(value) checked[checked]; (label) } }
    }

    pub fn post(&self, content: Html) -> Html {
        self.post_to(&self.path, content)
    }

    pub fn post_to(&self, path: &str, content: Html) -> Html {
        html! {
            form.stack method="post" action=(self.url(path)) {
                (hidden("csrf", &self.csrf))
                @if !self.back.is_empty() {
                    (hidden("back", &self.back))
                }
                (content)
            }
        }
    }

    /// A form that asks the page a question, and so can be linked to.
    pub fn query(&self, content: Html) -> Html {
        html! {
            form.stack action={ "/console/" (self.path) } { (hidden("env", &self.environment)) (content) }
        }
    }

    /// A form that is submitted without leaving the page. Enter presses the button `first`.
    pub fn editor(&self, first: &str, content: Html) -> Html {
        html! {
            div.editor {
                (self.post(html! {
                    (hidden("editing", "1"))
                    button hidden name="action" value=(first) formnovalidate {}
                    @if let Some(id) = self.form.get("amend") {
                        (hidden("amend", id))
                        p.banner.info {
                            span {
                                "Saving replaces " a href=(self.url_of("changes", id)) { "your request" }
                                ". Its time and reason stay unless you enter others."
                            }
                        }
                    }
                    (content)
                }))
            }
        }
    }

    /// Whether the request carries an editor's fields.
    pub fn is_editing(&self) -> bool {
        self.posted && self.form.get("editing").is_some()
    }

    pub fn search(&self, label: &str) -> Html {
        self.search_with(label, html! {})
    }

    pub fn search_with(&self, label: &str, filters: Html) -> Html {
        html! {
            form.search role="search" data-instant action={ "/console/" (self.path) } {
                (hidden("env", &self.environment))
                @if let Some(filter) = self.form.get("filter") {
                    (hidden("filter", filter))
                }
                input type="search" name="q" value=(self.form.raw("q")) placeholder=(label) aria-label=(label) aria-keyshortcuts="/";
                (filters)
                button { "Search" }
            }
        }
    }

    /// Whether what the page shows belongs to one environment.
    fn is_in_environment(&self) -> bool {
        !matches!(
            self.path.as_str(),
            "settings/people" | "settings/teams" | "settings/tokens" | "environments"
        )
    }

    /// A button that opens a dialog, whose own button submits the action.
    pub fn confirm(&self, action: &str, label: &str, style: &str, content: Html) -> Html {
        let source = content.clone().into_string();
        let id = format!(
            "{action}-{}",
            fingerprint(
                [&self.environment, &self.path, &source]
                    .map(String::as_str)
                    .join(" ")
                    .as_bytes()
            )
        );

        let confirm_style = if style.contains("danger") {
            "danger"
        } else {
            "primary"
        };

        html! {
            button type="button" class=(style) popovertarget=(id) { (label) }
            dialog id=(id) popover closedby="any" aria-label=(label) data-reopen[self.action() == action && source.contains("class=\"invalid\"")] {
                (self.post(html! {
                    h2 {
                        (label)
                        @if self.is_in_environment() {
                            " " (super::environment(&self.environment))
                        }
                    }
                    (content)
                    div.actions.end {
                        button type="button" popovertarget=(id) popovertargetaction="hide" { "Cancel" }
                        (submit(action, label, confirm_style))
                    }
                }))
            }
        }
    }
}

/// The content of a `textarea`. Browsers drop one leading line break, so a text that starts with one needs another.
pub fn area_text(text: impl ToHtml) -> Html {
    html! { "\n" (text) }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_text_area_holds_its_text_and_one_line_break() {
        for text in ["small", "  indented", "\nsecond line", ""] {
            assert_eq!(super::area_text(text).into_string(), format!("\n{text}"));
        }
    }
}
