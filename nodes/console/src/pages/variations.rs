//! Generated candidate values for a flag.

use featureops_proto::internal::flag::set_fields;
use featureops_values::pasted;
use prost_types::value::Kind as ValueKind;
use v1::variation_brief::Kind;

use crate::pages::prelude::*;

pub fn show(cx: &Context) -> Page {
    let kinds = [
        (Kind::Unspecified, "Automatic"),
        (Kind::Copy, "Text"),
        (Kind::Layout, "Layout"),
        (Kind::Price, "Price"),
        (Kind::Image, "Image"),
    ];

    let form = cx.post(html! {
        div.fields {
            (cx.field("element", "Element").example("Checkout button").required())
            (cx.field("kind", "Kind").select(kinds.map(|(kind, label)| (kind as i32, label))))
            (cx.field("flag", "Flag").example("A new flag"))
            (cx.field("current", "Current value").example("The flag's default"))
        }
        (constraint_fields(cx))
        div.actions { (submit("generate", "Generate", "primary")) }
    });

    Page::new("Find ideas", card("", form))
        .summary("New text, layouts, prices and images to test.")
        .tabs(cx.tabs(&super::design::TABS))
        .result_last()
}

pub fn constraint_fields(cx: &Context) -> Html {
    html! {
        div.fields {
            (cx.field("claims", "True claims that the text may use").example("Over 1,000 reviews").hint("One on each line.").area())
            (cx.field("banned", "Banned words").example("cheap, hurry"))
        }
    }
}

pub fn brief(cx: &Context) -> v1::VariationBrief {
    let current = Some(cx.form.text("current")).filter(|text| !text.is_empty());
    let claims = pasted::lines(cx.form.raw("claims"));
    v1::VariationBrief {
        kind: cx.form.choice("kind"),
        element: cx.form.text("element"),
        current: current.map(|text| {
            featureops_values::json::value(
                serde_json::from_str(&text).unwrap_or_else(|_| text.as_str().into()),
            )
        }),
        claims: claims.into_iter().map(str::to_owned).collect(),
        banned_words: cx.form.list("banned"),
        ..Default::default()
    }
}

/// Browsers run no scripts in an `img`, so a generated SVG is safe to show.
pub fn preview(value: Option<&prost_types::Value>) -> Html {
    match value.and_then(|value| value.kind.as_ref()) {
        Some(ValueKind::StringValue(url)) if url.starts_with("data:image/") => {
            html! { img.preview src=(url) alt="The variant's image"; }
        }
        Some(ValueKind::StringValue(text)) => html! { strong { (text) } },
        _ => html! { code { (value.map(text::value_text).unwrap_or_default()) } },
    }
}

/// With what it rests on, because the same kind of change may have been tested on quite another element.
fn forecast(prior: Option<&v1::MemoryForecast>) -> Html {
    html! {
        @match prior {
            None => "No forecast",
            Some(prior) => (ui::titled(text::probability(prior.probability_better), match prior.basis.as_str() {
                "text" => "From the wording alone".to_owned(),
                _ => format!("From {}, on any element", text::plural(prior.experiments.into(), "past test")),
            })),
        }
    }
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    if cx.action() == "save" {
        return save(cx).await;
    }
    let set = cx
        .read(v1::GenerateVariationsRequest {
            parent: cx.parent(),
            brief: Some(brief(cx)),
            flag: cx.form.text("flag"),
            ..Default::default()
        })
        .await?;

    let rows = set.variations.iter().map(|variation| {
        row![
            html! {
                (hidden("offered", &variation.variant))
                label.check {
                    input type="checkbox" name="chosen" value=(variation.variant) checked;
                    span { (ui::titled(preview(variation.value.as_ref()), &variation.rationale)) }
                }
            },
            text::label(&variation.source),
            forecast(variation.prior.as_ref()),
        ]
    });

    Ok(Outcome::Show(card("Variations", cx.post(html! {
        (table(&["Variant to add", "Source", "#Chance that it is better"], rows, "No variation meets these constraints."))
        (ui::method_notes("How these were written and rated", &set.notes))
        @for (language, code) in &set.snippets {
            details { summary { "Code: " (language) } (ui::command(code)) }
        }
        @if let Some(flag) = set.flag.as_ref().filter(|_| cx.may(Role::Edit) && !set.variations.is_empty()) {
            (ui::hidden_message("definition", flag))
            @if cx.requires_approval {
                (super::changes::submit::reason(cx))
            }
            div.actions {
                (submit("save", &format!("Add to {}", key_of(&flag.name)), "primary"))
                small { "What users get does not change." }
            }
        }
    }))))
}

async fn save(cx: &Context) -> Result<Outcome> {
    let mut flag: v1::Flag = cx.form.message("definition")?;
    flag.variants.retain(|name, _| {
        !cx.form.all("offered").contains(name) || cx.form.all("chosen").contains(name)
    });
    let path = format!("flags/{}", key_of(&flag.name));
    let name = flag.name.clone();
    let set = match cx.optional(v1::GetFlagRequest { name }).await? {
        Some(mut current) => {
            for (name, value) in flag.variants {
                if cx.form.all("chosen").contains(&name) {
                    current.variants.entry(name).or_insert(value);
                }
            }

            // A write of the whole definition would bring an archived flag back.
            let etag = current.etag.clone();
            set_fields(current, vec!["variants".to_owned()], etag)
        }
        None => v1::SetFlagRequest {
            flag: Some(flag),
            ..Default::default()
        },
    };

    super::changes::submit::Change::new(cx, [Operation::SetFlag(set)])?
        .submit(cx, &path, "Variants added")
        .await
}
