//! A browser without scripts: it signs in to the console, and submits a page's form with the values that the page put there.

use std::collections::BTreeMap;

use axum::http::{Request, Response, StatusCode};
use featureops_simulation::story::{Person, Story};

use super::Answer;
use crate::stories::matrix::operations::{REASON, fill};
use crate::stories::matrix::view::View;
use crate::stories::matrix::world::World;

/// The button with which a person accepts what a write disturbs.
const ACCEPT: &str = "Go ahead";
/// What a review says if saving would overwrite a colleague's edit.
const CONFLICT: &str = "Your edit conflicts with theirs";
const PASSWORD: &str = "correct horse battery";

/// What a person does on a page.
#[derive(Clone, Copy)]
pub struct Form {
    pub page: &'static str,
    /// Names and what is typed there. Where several fields share a name, `NAME=TEXT` picks the one that holds the text.
    pub fields: &'static [(&'static str, &'static str)],
    /// Actions, each on the page that the one before led to.
    pub buttons: &'static [&'static str],
}

pub struct Browser<'a> {
    story: &'a Story,
    cookies: BTreeMap<String, String>,
}

pub struct Tag<'h> {
    pub name: &'h str,
    attributes: &'h str,
    /// Up to the next tag.
    pub text: &'h str,
}

impl Tag<'_> {
    pub fn get(&self, attribute: &str) -> Option<String> {
        let (_, rest) = self.attributes.split_once(&format!(" {attribute}=\""))?;
        Some(unescape(rest.split_once('"')?.0))
    }

    fn has(&self, attribute: &str) -> bool {
        let mut unquoted = self.attributes.split('"').step_by(2);
        unquoted.any(|part| part.split(' ').any(|word| word == attribute))
    }
}

pub fn unescape(html: &str) -> String {
    let entities = [
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&quot;", "\""),
        ("&amp;", "&"),
    ];
    let replace = |text: String, (entity, character): (&str, &str)| text.replace(entity, character);
    entities.into_iter().fold(html.to_owned(), replace)
}

pub fn tags(html: &str) -> impl Iterator<Item = Tag<'_>> {
    html.split('<').filter_map(|piece| {
        let (tag, text) = piece.split_once('>')?;
        let (name, attributes) = tag.split_at(tag.find(' ').unwrap_or(tag.len()));
        Some(Tag {
            name,
            attributes,
            text,
        })
    })
}

/// The text of a piece of a page, without the choices of its fields.
fn words(html: &str) -> String {
    let texts = tags(html)
        .filter(|tag| tag.name != "option")
        .map(|tag| tag.text);
    let texts: Vec<_> = texts.filter(|text| !text.is_empty()).collect();
    unescape(&texts.join(" "))
}

fn content(page: &str) -> &str {
    &page[page.find("<main").unwrap_or(0)..]
}

pub fn forms(page: &str) -> impl Iterator<Item = &str> {
    let rests = page.match_indices("<form").map(|(start, _)| &page[start..]);
    rests.map(|rest| &rest[..rest.find("</form>").unwrap()])
}

/// The form that has a button with this action or label.
fn form_with<'h>(page: &'h str, button: &str) -> Option<&'h str> {
    forms(page).find(|form| tags(form).any(|tag| is_button(&tag, button)))
}

fn is_button(tag: &Tag<'_>, button: &str) -> bool {
    tag.name == "button" && (tag.get("value").as_deref() == Some(button) || tag.text == button)
}

/// What a form sends if only this button is pressed.
fn values(form: &str, button: &str) -> Vec<(String, String)> {
    let mut values: Vec<(String, String)> = Vec::new();
    let mut is_first_option = false;
    let mut is_in_select = false;
    // For each open fieldset, whether it is disabled. A browser sends no field of such a one.
    let mut fieldsets = Vec::new();
    for tag in tags(form) {
        let value = tag.get("value");
        let is_choice = matches!(tag.get("type").as_deref(), Some("checkbox" | "radio"));
        match (tag.name, tag.get("name")) {
            ("fieldset", _) => fieldsets.push(tag.has("disabled")),
            ("/fieldset", _) => fieldsets.truncate(fieldsets.len() - 1),
            ("input" | "textarea" | "select", _) if fieldsets.contains(&true) => {}
            ("input", Some(name)) if !is_choice || tag.has("checked") => {
                values.push((name, value.unwrap_or_default()))
            }
            ("textarea", Some(name)) => {
                let text = tag.text.strip_prefix('\n').unwrap_or(tag.text);
                values.push((name, unescape(text)));
            }
            ("select", Some(name)) => {
                values.push((name, String::new()));
                is_in_select = true;
                is_first_option = true;
            }
            ("/select", _) => is_in_select = false,
            ("option", _) if is_in_select && (is_first_option || tag.has("selected")) => {
                values.last_mut().unwrap().1 = value.unwrap_or_else(|| unescape(tag.text));
                is_first_option = false;
            }
            ("button", Some(name)) if is_button(&tag, button) && !tag.has("hidden") => {
                values.push((name, value.unwrap_or_default()));
            }
            _ => {}
        }
    }
    values
}

fn encode(text: &str) -> String {
    let escaped = |byte: u8| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(escaped).collect()
}

impl<'a> Browser<'a> {
    pub fn sign_in(story: &'a Story, person: &Person<'_>) -> Self {
        Self::enter(story, "sign-in", &[("secret", person.secret().unwrap())])
    }

    /// The actor signs in with a password, which they choose at their first visit.
    pub fn sign_in_by_password(world: &World<'a>) -> Self {
        let name = world.actor.name();
        if !world.has_password.replace(true) {
            let invited = world.colleague.json(&format!("token invite {name}"));
            let link = invited["link"].as_str().unwrap();
            let (_, page) = link.split_once("/console/").unwrap();
            Self::enter(
                world.story,
                page,
                &[("password", PASSWORD), ("repeated", PASSWORD)],
            );
        }
        world.note(&format!("{name}: signs in with a password"));
        Self::enter(
            world.story,
            "sign-in",
            &[("password", PASSWORD), ("person", name)],
        )
    }

    /// A new browser submits the page's form that has the first of these fields.
    fn enter(story: &'a Story, page: &str, typed: &[(&str, &str)]) -> Self {
        let mut browser = Self {
            story,
            cookies: BTreeMap::new(),
        };
        let page = browser.open(page);
        let field = format!(r#"name="{}""#, typed[0].0);
        let form = forms(&page).find(|form| form.contains(&field)).unwrap();
        let response = browser.press(form, "", typed);
        assert_eq!(
            response.status(),
            StatusCode::SEE_OTHER,
            "{}",
            words(response.body())
        );
        browser
    }

    fn send(&mut self, request: axum::http::request::Builder, body: String) -> Response<String> {
        let cookies: Vec<_> = self
            .cookies
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let request = request.header("cookie", cookies.join("; "));
        let connection = self.story.operator().connection();
        let response = self
            .story
            .block_on(connection.http(request.body(body.into_bytes()).unwrap()));
        for cookie in response.headers().get_all("set-cookie") {
            let pair = cookie.to_str().unwrap().split(';').next().unwrap();
            let (name, value) = pair.split_once('=').unwrap();
            self.cookies.insert(name.to_owned(), value.to_owned());
        }
        response
    }

    pub fn open(&mut self, page: &str) -> String {
        self.send(Request::get(format!("/console/{page}")), String::new())
            .into_body()
    }

    /// What a page says below its navigation.
    pub fn read(&mut self, page: &str) -> String {
        words(content(&self.open(page)))
    }

    /// As [`Self::read`], without the card that has this title.
    pub fn read_without(&mut self, page: &str, title: &str) -> String {
        let page = self.open(page);
        let page = content(&page);
        match page.split_once(&format!("<h2>{title}</h2>")) {
            Some((before, rest)) => {
                let (_, after) = rest.split_once("</section>").unwrap();
                words(&format!("{before}{after}"))
            }
            None => words(page),
        }
    }

    /// What a page says after typing into its form and pressing a button that stays on it.
    pub fn read_after(&mut self, page: &str, button: &str, typed: &[(&str, &str)]) -> String {
        let page = self.open(page);
        let form = form_with(&page, button).unwrap();
        words(content(self.press(form, button, typed).body()))
    }

    /// Types into the form of a page that was opened earlier, and presses its button.
    pub fn submit(&mut self, page: &str, button: &str, typed: &[(&str, &str)]) -> Response<String> {
        self.press(form_with(page, button).unwrap(), button, typed)
    }

    fn press(&mut self, form: &str, button: &str, typed: &[(&str, &str)]) -> Response<String> {
        let mut values = values(form, button);
        for (field, text) in typed {
            let (name, holds) = field
                .split_once('=')
                .map_or((*field, None), |(name, holds)| (name, Some(holds)));
            let is_meant = |pair: &&mut (String, String)| {
                pair.0 == name && holds.is_none_or(|holds| pair.1 == holds)
            };
            match values.iter_mut().find(is_meant) {
                Some(pair) => pair.1 = (*text).to_owned(),
                None if holds.is_none() => values.push((name.to_owned(), (*text).to_owned())),
                None => {}
            }
        }

        let pairs: Vec<_> = values
            .iter()
            .map(|(name, value)| format!("{}={}", encode(name), encode(value)))
            .collect();
        let address = tags(form).next().unwrap().get("action").unwrap();
        let request =
            Request::post(address).header("content-type", "application/x-www-form-urlencoded");
        self.send(request, pairs.join("&"))
    }
}

/// Opens the page, lets a colleague edit, and then presses the buttons.
pub fn submit(
    world: &World<'_>,
    mut browser: Browser<'_>,
    form: &Form,
    view: &View,
    meanwhile: &mut dyn FnMut(),
) -> Answer {
    let mut answer = Answer::default();
    let Some(address) = fill(form.page, view) else {
        answer.text = "There is no such page.".to_owned();
        return answer;
    };
    let actor = world.actor.name();
    let mut page = browser.open(&address);
    answer.pages.push(page.clone());
    world.note(&format!(
        "{actor}: opens /console/{address} and types {:?}",
        form.fields
    ));
    meanwhile();

    let mut typed = form.fields.to_vec();
    for button in form.buttons.iter().chain([&ACCEPT]) {
        let Some(html) = form_with(&page, button).filter(|html| !html.contains(CONFLICT)) else {
            answer.text += &format!("No button '{button}': {}", words(content(&page)));
            return answer;
        };
        let review = html
            .find("<section id=\"review\"")
            .map(|start| &html[start..]);
        if *button == ACCEPT {
            answer.text += &words(content(&page));
        } else if *button != "review" {
            answer.text += &words(review.unwrap_or(html));
        }

        let reason_field = ["reason", "note"]
            .into_iter()
            .find(|name| html.contains(&format!("name=\"{name}\"")));
        typed.extend(reason_field.map(|name| (name, REASON)));
        answer.has_reason |= reason_field.is_some();
        world.note(&format!("{actor}: presses '{button}'"));
        let response = browser.press(html, button, &std::mem::take(&mut typed));
        if response.status() == StatusCode::SEE_OTHER {
            let location = response.headers()["location"].to_str().unwrap();
            answer.is_done = !location.contains("/changes/");
            // The next page has the notice.
            answer
                .pages
                .push(browser.open(location.trim_start_matches("/console/")));
            return answer;
        }
        page = response.into_body();
        answer.pages.push(page.clone());
    }
    answer
}
