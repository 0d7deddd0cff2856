//! Creating an experiment: pick a flag, then design the test and estimate its size.

use v1::bandit_settings::Algorithm;
use v1::experiment::Policy;

use crate::pages::prelude::*;
use crate::pages::{create_button, flags, metrics};

/// By the name of the policy or, for a bandit, of its algorithm.
const POLICIES: [(&str, &str); 9] = [
    ("FIXED", "A/B test with a fixed split"),
    ("THOMPSON", "Bandit: Thompson sampling"),
    ("TOP_TWO", "Bandit: top-two Thompson"),
    ("UCB1", "Bandit: UCB1"),
    ("KL_UCB", "Bandit: KL-UCB"),
    ("EPSILON_GREEDY", "Bandit: epsilon-greedy"),
    ("TREE", "Personalization: decision tree"),
    ("LINUCB", "Personalization: LinUCB"),
    ("GAUSSIAN_PROCESS", "Tune continuous parameters"),
];
const DEFAULT_CAP_PERCENT: f64 = 20.0;

pub fn policy_label(experiment: &v1::Experiment) -> String {
    let algorithm = experiment
        .bandit
        .as_ref()
        .map(v1::BanditSettings::algorithm)
        .filter(|algorithm| *algorithm != Algorithm::Unspecified);
    let name = algorithm.map_or(experiment.policy().as_str_name(), |algorithm| algorithm.as_str_name());
    POLICIES
        .iter()
        .find(|(known, _)| *known == name)
        .map_or_else(|| text::label(name), |(_, label)| (*label).to_owned())
}

pub async fn show(cx: &Context) -> Result<Page> {
    let key = cx.form.text("flag");
    if key.is_empty() {
        return Ok(Page::new("Create experiment", flag_picker(cx).await?)
            .summary("Choose the flag whose variants you want to test."));
    }
    let flag = cx.read(v1::GetFlagRequest { name: cx.name("flags", &key) }).await?;
    let metrics = metrics::choices(cx).await?;
    let estimate = if cx.action() == "estimate" {
        estimate(cx).await.unwrap_or_else(|error| ui::error(&error))
    } else {
        html! {}
    };
    let form = cx.post(html! {
        (hidden("flag", &key))
        (card("Goal", html! {
            (cx.field("key", "Key").initial(format!("{key}-test")).required())
            (cx.field("hypothesis", "Hypothesis").example("A shorter form raises purchases by 5%"))
            (metrics)
        }))
        (card("Variants and traffic", traffic_fields(cx, &flag)))
        (card("Sample size", html! {
            div.fields {
                (cx.field("baseline", "Baseline").kind("number").hint("Today's conversion rate in %, or the mean."))
                (cx.field("standard_deviation", "Standard deviation").kind("number").hint("Per user. Leave empty for a conversion rate."))
            }
            div.fields {
                (cx.field("effect", "Smallest lift to detect (%)").kind("number").initial(10))
                (cx.field("daily_users", "New users per day").kind("number"))
            }
            div.actions { button name="action" value="estimate" formnovalidate { "Estimate" } }
            (estimate)
        }))
        div.actions { (submit("create", "Create draft", "primary")) a.button data-discard href=(cx.url("experiments")) { "Cancel" } }
    });
    Ok(Page::new("Create experiment", html! { div.editor.narrow { (form) } })
        .summary(format!("On the flag {key}. Nothing changes for users until you start it.")))
}

/// Links back to this page with the `flag` parameter set.
pub async fn flag_picker(cx: &Context) -> Result<Markup> {
    let found = flags::list::matches(cx).await?;
    let rows = found.flags.iter().map(|flag| {
        let link = html! { a.key href=(cx.url_with(&cx.path, &[("flag", key_of(&flag.name))])) { (key_of(&flag.name)) } };
        row![ui::titled(link, &flag.description), html! { @for name in flag.variants.keys().take(6) { (ui::chip(name)) " " } }]
    });
    let empty = ui::empty("No flags found", create_button(cx, "flags", "Create flag"));
    Ok(
        html! { (cx.search("Search flags")) (card("", table(&["Flag", "Variants"], rows, empty))) (cx.pager(&found.next_page_token)) },
    )
}

fn traffic_fields(cx: &Context, flag: &v1::Flag) -> Markup {
    html! {
        div.fields {
            (cx.field("policy", "Policy").select(POLICIES))
            (cx.field("control", "Control").initial(flag.default_variant()).select(flag.variants.keys().map(|name| (name, name))))
            (cx.field("cap", "Cap on new variants (%)").kind("number").initial(DEFAULT_CAP_PERCENT).hint("100 allows an even split."))
        }
        fieldset.choices {
            legend { "Variants to include" }
            @for name in flag.variants.keys() { (cx.checkbox("arm", name, name, true)) }
        }
        div data-when="policy" data-is="TREE LINUCB" { (cx.field("attributes", "Attributes to personalize on").example("country, device, visits")) }
        div data-when="policy" data-is="GAUSSIAN_PROCESS" {
            (cx.field("parameters", "Parameters").example("discount 0.0 0.3\npage_size 10 50 integer").hint("One per line: name, minimum and maximum. Trials take the place of the variants above.").area())
        }
        (cx.field("dimensions", "Segment attributes").example("country, plan").hint("Recorded for segment and uplift analysis. Categories only, never personal data."))
    }
}

/// Control first.
fn arms(cx: &Context) -> Vec<v1::Arm> {
    let control = cx.form.raw("control");
    let others = cx.form.all("arm").iter().map(String::as_str).filter(|arm| *arm != control);
    [control]
        .into_iter()
        .chain(others)
        .map(|variant| v1::Arm { variant: variant.to_owned(), ..Default::default() })
        .collect()
}

async fn sample_size(cx: &Context) -> Result<Option<u64>> {
    let Some(baseline) = cx.form.number("baseline")? else { return Ok(None) };
    let standard_deviation = cx.form.number("standard_deviation")?;
    let request = v1::GetSampleSizeRequest {
        parent: cx.parent(),
        baseline: if standard_deviation.is_some() { baseline } else { baseline / 100.0 },
        standard_deviation,
        minimum_effect: cx.form.number("effect")?.unwrap_or_default() / 100.0,
        arms: arms(cx).len() as u32,
        new_arm_cap: cx.form.number("cap")?.unwrap_or(DEFAULT_CAP_PERCENT) / 100.0,
    };
    Ok(Some(cx.read(request).await?.users))
}

async fn estimate(cx: &Context) -> Result<Markup> {
    let users = sample_size(cx)
        .await?
        .ok_or_else(|| Status::invalid_argument("Enter a baseline to estimate the sample size."))?;
    let days = cx
        .form
        .number("daily_users")?
        .filter(|daily| *daily > 0.0)
        .map(|daily| (users as f64 / daily).ceil() as u64);
    Ok(html! { div #review .banner.info tabindex="-1" {
        h3 { "About " (text::plural(users, "user")) @if let Some(days) = days { ", or " (text::plural(days, "day")) } }
        p { "For 80% power at a 5% error rate with a fixed split, however often you check the results." }
    } })
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    if cx.action() != "create" {
        return Ok(Outcome::Show(html! {}));
    }
    let (key, planned_units) = (cx.form.text("key"), sample_size(cx).await?.unwrap_or_default());
    let mut experiment = v1::Experiment {
        name: cx.name("experiments", &key),
        flag: cx.form.text("flag"),
        hypothesis: cx.form.text("hypothesis"),
        arms: arms(cx),
        primary_metric: cx.form.text("metric"),
        guardrails: metrics::chosen_guardrails(cx),
        policy: Policy::from_str_name(cx.form.raw("policy")).unwrap_or(Policy::Thompson).into(),
        new_arm_cap_basis_points: cx.form.number("cap")?.map(basis_points),
        dimensions: cx.form.list("dimensions"),
        planned_units,
        ..Default::default()
    };
    if let Some(algorithm) = Algorithm::from_str_name(cx.form.raw("policy")) {
        let bandit = experiment
            .bandit
            .insert(v1::BanditSettings { algorithm: algorithm.into(), ..Default::default() });
        match algorithm {
            Algorithm::Tree | Algorithm::Linucb => bandit.attributes = cx.form.list("attributes"),
            Algorithm::GaussianProcess => {
                bandit.parameters =
                    cx.form.text("parameters").lines().map(parameter).collect::<Result<_>>()?;
                experiment.arms.truncate(1);
            }
            _ => {}
        }
    }
    cx.write(v1::CreateExperimentRequest { experiment: Some(experiment), ..Default::default() }).await?;
    cx.done_at(&format!("experiments/{key}"), "Draft created")
}

fn parameter(line: &str) -> Result<v1::BanditParameter> {
    let words: Vec<&str> = line.split_whitespace().collect();
    if let [name, min, max] | [name, min, max, "integer"] = words.as_slice()
        && let (Ok(min), Ok(max)) = (min.parse(), max.parse())
    {
        return Ok(v1::BanditParameter {
            name: (*name).to_owned(),
            min,
            max,
            integer: words.len() == 4,
            ..Default::default()
        });
    }
    Err(Status::invalid_argument(format!(
        "Write the parameter '{line}' as name, minimum and maximum, as: discount 0 0.3"
    )))
}
