//! Forms and their controls. A control shows what was submitted, so a failed form keeps its input.

use maud::{Markup, Render, html};

use crate::context::Context;
use crate::session::fingerprint;

pub fn hidden(name: &str, value: &str) -> Markup {
    html! { input type="hidden" name=(name) value=(value); }
}

/// Carries what the user reviewed to the request that applies it.
pub fn hidden_message(name: &str, message: &impl prost::Message) -> Markup {
    hidden(name, &hex::encode(message.encode_to_vec()))
}

/// `style` is `primary`, `danger`, `quiet` or empty.
pub fn submit(action: &str, label: &str, style: &str) -> Markup {
    html! { button class=(style) name="action" value=(action) { (label) } }
}

/// Options from (value, label). A selected value that is not among them is added, so it is never changed silently.
pub fn options(choices: impl IntoIterator<Item = (impl ToString, impl Render)>, selected: &str) -> Markup {
    let choices: Vec<_> = choices.into_iter().map(|(value, label)| (value.to_string(), label)).collect();
    html! {
        @for (value, label) in &choices { option value=(value) selected[value == selected] { (label) } }
        @if !selected.is_empty() && choices.iter().all(|(value, _)| value != selected) {
            option value=(selected) selected { (selected) }
        }
    }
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
}

impl<'a> Field<'a> {
    /// Only posted input replaces it, so a link cannot make a stored setting look different.
    pub fn initial(self, value: impl ToString) -> Self {
        Self { value: self.value.filter(|_| self.posted).or_else(|| Some(value.to_string())), ..self }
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

    pub fn required(self) -> Self {
        Self { required: true, ..self }
    }

    pub fn select(self, choices: impl IntoIterator<Item = (impl ToString, impl Render)>) -> Markup {
        self.around(
            html! { select name=(self.name) required[self.required] { (options(choices, self.value())) } },
        )
    }

    pub fn area(self) -> Markup {
        self.around(html! { textarea name=(self.name) rows="3" placeholder=(self.example) required[self.required] { "\n" (self.value()) } })
    }

    fn value(&self) -> &str {
        self.value.as_deref().unwrap_or_default()
    }

    fn around(&self, control: Markup) -> Markup {
        html! { label.field { span { (self.label) } (control) small { (self.hint) } } }
    }
}

impl Render for Field<'_> {
    fn render(&self) -> Markup {
        self.around(html! {
            input name=(self.name) type=(self.kind) value=(self.value()) placeholder=(self.example)
                step=[(self.kind == "number").then_some("any")] required[self.required] autocomplete="off";
        })
    }
}

impl Context {
    pub fn field<'a>(&self, name: &'a str, label: &'a str) -> Field<'a> {
        Field {
            name,
            label,
            value: self.form.get(name).map(str::to_owned),
            kind: "text",
            hint: "",
            example: "",
            required: false,
            posted: self.posted,
        }
    }

    pub fn checkbox(&self, name: &str, value: &str, label: &str, initial: bool) -> Markup {
        let checked =
            if self.posted { self.form.all(name).iter().any(|sent| sent == value) } else { initial };
        html! { label.check { input type="checkbox" name=(name) value=(value) checked[checked]; (label) } }
    }

    pub fn post(&self, content: Markup) -> Markup {
        self.post_to(&self.path, content)
    }

    pub fn post_to(&self, path: &str, content: Markup) -> Markup {
        html! { form.stack method="post" action=(self.url(path)) { (hidden("csrf", &self.csrf)) (content) } }
    }

    pub fn search(&self, label: &str) -> Markup {
        html! { form.search role="search" action={ "/console/" (self.path) } {
            (hidden("env", &self.environment))
            @if let Some(filter) = self.form.get("filter") { (hidden("filter", filter)) }
            input type="search" name="q" value=(self.form.raw("q")) placeholder=(label) aria-label=(label) aria-keyshortcuts="/";
            button { "Search" }
        } }
    }

    /// A button that opens a dialog, whose own button submits the action.
    pub fn confirm(&self, action: &str, label: &str, style: &str, content: Markup) -> Markup {
        let id = format!("{action}-{}", fingerprint(content.0.as_bytes()));
        html! {
            button type="button" class=(style) popovertarget=(id) { (label) }
            dialog id=(id) popover aria-label=(label) { (self.post(html! {
                h2 { (label) }
                (content)
                div.actions.end {
                    button type="button" popovertarget=(id) popovertargetaction="hide" { "Cancel" }
                    (submit(action, label, if style == "danger" { style } else { "primary" }))
                }
            })) }
        }
    }
}
