//! The rule editor.

use featureops_evaluation::lint;

use super::rule_form::{RAMP_FIELDS, RuleForm, VARIANT, prefix};
use super::{exceptions, review, variant_choices};
use crate::pages::conditions::{self, ConditionForm, Known};
use crate::pages::prelude::*;

pub fn edit(cx: &Context, flag: v1::Flag) -> Result<v1::Flag> {
    let form = &cx.form;
    let disabled = form.get("enabled").is_none();
    // A flag that was disabled elsewhere keeps its way of being off.
    let disabled_serves_safe = if disabled == flag.disabled {
        flag.disabled_serves_safe
    } else {
        disabled && cx.has_changes() && flag.safe_variant.is_some()
    };
    Ok(v1::Flag {
        rules: RuleForm::read_all(form)
            .iter()
            .enumerate()
            .map(|(index, rule)| rule.parse(index))
            .collect::<Result<_>>()?,
        targeting: form.raw("targeting").to_owned(),
        default_variant: Some(form.raw("default").to_owned()).filter(|variant| !variant.is_empty()),
        forced: exceptions::overrides(form)?,
        prerequisites: exceptions::prerequisites(form)?,
        disabled,
        disabled_serves_safe,
        ..flag
    })
}

pub async fn show(cx: &Context, flag: &v1::Flag) -> Result<Markup> {
    let (mut rules, enabled, has_logic) = if cx.is_editing() {
        (RuleForm::read_all(&cx.form), cx.form.get("enabled").is_some(), cx.form.get("targeting").is_some())
    } else {
        (flag.rules.iter().map(RuleForm::of).collect(), !flag.disabled, !flag.targeting.is_empty())
    };
    rearrange(&mut rules, flag, cx.action());
    let review = review::panel(cx, flag, edit).await;
    let known = Known::of_users(cx).await?;
    let lints = lints(flag, &rules, &known);
    let serves_safe = flag.safe_variant.is_some()
        && if flag.disabled { flag.disabled_serves_safe } else { cx.has_changes() };
    let fields = html! {
        div.card { label.check {
            input.switch type="checkbox" role="switch" name="enabled" checked[enabled];
            span { strong { "Enabled" } small {
                "The first matching rule decides. Off keeps the rules, and everyone gets "
                @if serves_safe { (ui::chip(flag.safe_variant())) } @else { "the default in their code" } "."
            } }
        } }
        (exceptions::fields(cx, flag).await?)
        (known.suggestions())
        @for (index, rule) in rules.iter().enumerate() { (rule_fields(cx, (flag, &known, &lints), rule, (index, rules.len()))) }
        @if has_logic {
            (card("", cx.field("targeting", "Targeting (JsonLogic)").initial(&flag.targeting).hint("Clear it and save to use rules instead.").area()))
        } @else {
            div.adds { (submit("add-rule", "+ Add rule", "add")) (submit("add-rollout", "+ Add percentage rollout", "add")) }
        }
        (card("Everyone else", html! {
            @if let Some(allocation) = &flag.allocation {
                p { a href=(cx.url_with("experiments", &[("q", cx.key())])) { "An experiment" } " assigns these users." }
                (chart::split(&allocation.variants, &allocation.weights_basis_points))
            }
            (cx.field("default", "Default variant").initial(flag.default_variant()).select(variant_choices(flag, "The default in code")))
        }))
    };
    Ok(html! { div.columns.with-aside { (review::editor(cx, flag, fields, review)) (about(cx, flag)) } })
}

/// Findings about the rules as they are typed. One that is not finished is taken to match nobody in particular.
fn lints(flag: &v1::Flag, rules: &[RuleForm], known: &Known) -> Vec<lint::Finding> {
    let rule = |(index, rule): (usize, &RuleForm)| {
        let unfinished = || {
            vec![v1::Condition {
                attribute: format!("unfinished {index}"),
                operator: v1::condition::Operator::Exists.into(),
                values: Vec::new(),
                options: None,
            }]
        };
        v1::Rule {
            id: rule.id.clone(),
            conditions: conditions::parse(&rule.conditions, "").unwrap_or_else(|_| unfinished()),
            ..Default::default()
        }
    };
    let draft = v1::Flag {
        rules: rules.iter().enumerate().map(rule).collect(),
        allocation: flag.allocation.clone(),
        ..Default::default()
    };
    lint::findings(&[draft], &v1::Environment::default(), known.segments.as_deref().unwrap_or_default())
}

/// Applies a button that adds, moves or removes a row.
fn rearrange(rules: &mut Vec<RuleForm>, flag: &v1::Flag, action: &str) -> Option<()> {
    for (index, rule) in rules.iter_mut().enumerate() {
        conditions::rearrange(&mut rule.conditions, &prefix(index), action);
    }
    if matches!(action, "add-rule" | "add-rollout") {
        let stem = action.trim_start_matches("add-");
        let id = (rules.len() + 1..)
            .map(|number| format!("{stem}-{number}"))
            .find(|id| rules.iter().all(|rule| rule.id != *id))?;
        let variant = flag.variants.keys().min_by_key(|variant| *variant == flag.default_variant())?;
        let rule = RuleForm { id, sticky: true, ..RuleForm::default() };
        if action == "add-rollout" {
            let rest = flag
                .variants
                .keys()
                .filter(|other| *other != variant)
                .max_by_key(|other| *other == flag.default_variant());
            let shares = [(variant.clone(), "0".to_owned())]
                .into_iter()
                .chain(rest.map(|rest| (rest.clone(), "100".to_owned())));
            rules.push(RuleForm { serve: "split".to_owned(), shares: shares.collect(), ..rule });
        } else {
            // After a rule for everyone it would be unreachable.
            let place = rules.iter().position(|rule| rule.conditions.is_empty()).unwrap_or(rules.len());
            rules.insert(
                place,
                RuleForm {
                    serve: format!("{VARIANT}{variant}"),
                    conditions: vec![ConditionForm::default()],
                    ..rule
                },
            );
        }
    }
    let (verb, index) = action.split_once(':')?;
    let index = index.parse().ok().filter(|index: &usize| *index < rules.len())?;
    match verb {
        "raise" => rules.swap(index.checked_sub(1)?, index),
        "remove-rule" => drop(rules.remove(index)),
        _ => {}
    }
    Some(())
}

fn rule_fields(
    cx: &Context,
    (flag, known, lints): (&v1::Flag, &Known, &[lint::Finding]),
    rule: &RuleForm,
    (index, total): (usize, usize),
) -> Markup {
    let name = |field: &str| format!("{}.{field}", prefix(index));
    let variants = flag.variants.keys().map(|variant| (format!("{VARIANT}{variant}"), variant.as_str()));
    let choices =
        variants.chain([("split".to_owned(), "A percentage rollout"), ("ramp".to_owned(), "A timed ramp")]);
    let unused = flag.variants.keys().filter(|variant| rule.shares.iter().all(|(used, _)| used != *variant));
    let shares = rule.shares.iter().cloned().chain(unused.map(|variant| (variant.clone(), String::new())));
    let is_own = |finding: &&lint::Finding| {
        finding.code.contains("-never-") && finding.path.starts_with(&format!("rules[{index}]"))
    };
    html! { fieldset.card.rule aria-label={ "Rule " (index + 1) } {
        div.rule-head {
            span.order { (index + 1) }
            @if cx.caller.feature_level >= 6 {
                (hidden(&name("id"), &rule.id))
                input name=(name("name")) value=(if rule.name.is_empty() { &rule.id } else { &rule.name }) aria-label="Rule name";
            } @else {
                input name=(name("id")) value=(rule.id) aria-label="Rule name";
            }
            button.quiet name="action" value={ "raise:" (index) } disabled[index == 0] aria-label="Move up" { "↑" }
            button.quiet name="action" value={ "raise:" (index + 1) } disabled[index + 1 == total] aria-label="Move down" { "↓" }
            (submit(&format!("remove-rule:{index}"), "Remove", "quiet"))
        }
        div.lints data-check=(name("lints")) { @for finding in lints.iter().filter(is_own) { p.banner.warning { (text::sentence(&finding.message)) "." } } }
        (conditions::fields(cx, known, &prefix(index), &rule.conditions, "This rule matches everyone."))
        div.clause { span { "Serve" } select name=(name("serve")) aria-label="Serve" { (ui::options(choices, &rule.serve)) } }
        div.stack.indented.shares data-when=(name("serve")) data-is="split" {
            @for (variant, share) in shares {
                (hidden(&name("variant"), &variant))
                div.share {
                    label { span { (variant) " (%)" } input name=(name("share")) value=(share) inputmode="decimal" placeholder="0"; }
                    input type="range" value=(if share.is_empty() { "0" } else { &share }) aria-label={ "Slider for " (variant) } data-needs-script hidden;
                }
            }
            @if cx.caller.feature_level >= 6 {
                label.field { span { "Split by" } input name=(name("by")) value=(rule.attribute) placeholder="The user. Or an attribute, as accountId"; }
            }
            label.check { input type="checkbox" name=(name("sticky")) checked[rule.sticky]; "Move as few users as possible when the shares change" }
        }
        div.fields.indented data-when=(name("serve")) data-is="ramp" { (ramp_fields(flag, rule, &name)) }
        div.indented { (ui::field_error(cx.error_of(&name("serve")))) }
    } }
}

fn ramp_fields(flag: &v1::Flag, rule: &RuleForm, name: &dyn Fn(&str) -> String) -> Markup {
    let labels = ["Growing variant", "The rest get", "From (%)", "Start (UTC)", "To (%)", "End (UTC)"];
    html! { @for (at, ((field, label), value)) in RAMP_FIELDS.iter().zip(labels).zip(&rule.ramp).enumerate() { label.field {
        span { (label) }
        @match at {
            0 | 1 => select name=(name(field)) { (ui::options(variant_choices(flag, if at == 0 { "Choose…" } else { "The default variant" }), value)) },
            2 | 4 => { input name=(name(field)) value=(value) inputmode="decimal" placeholder=(if at == 2 { "0" } else { "100" }); }
            _ => { input name=(name(field)) value=(value) type="datetime-local" step="1"; }
        }
    } } }
}

fn about(cx: &Context, flag: &v1::Flag) -> Markup {
    card(
        "About",
        html! { dl.facts {
            (fact("Variants", html! { @for (name, value) in &flag.variants {
                p.clipped { (ui::chip(name)) " " (text::value_text(value).chars().take(100).collect::<String>()) }
            } }))
            (fact("Safe variant", ui::chip(flag.safe_variant())))
            @if !flag.dependent_flags.is_empty() {
                (fact("Required by", html! { @for key in &flag.dependent_flags { a href=(cx.url(&format!("flags/{key}"))) { (key) } " " } }))
            }
            (fact("Owner", &flag.owner))
            (fact("Tags", html! { @for tag in &flag.tags { span.tag { (tag) } " " } }))
            (fact("Purpose", text::label(flag.purpose().as_str_name())))
            @if let Some(origin) = &flag.origin { (fact("Imported from", words::origin(origin))) }
            (fact("Version", flag.flag_version))
            (fact("Updated", cx.time(flag.update_time)))
        } },
    )
}
