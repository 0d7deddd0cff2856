//! The rule editor.

use v1::condition::Operator;

use super::rule_form::{ConditionForm, RuleForm, VARIANT};
use super::{review, variant_choices};
use crate::form::Form;
use crate::pages::prelude::*;

const OPERATORS: [(Operator, &str); 15] = [
    (Operator::In, "is one of"),
    (Operator::NotIn, "is not one of"),
    (Operator::Equals, "equals"),
    (Operator::NotEquals, "does not equal"),
    (Operator::Less, "is less than"),
    (Operator::LessOrEqual, "is at most"),
    (Operator::Greater, "is more than"),
    (Operator::GreaterOrEqual, "is at least"),
    (Operator::StartsWith, "starts with"),
    (Operator::EndsWith, "ends with"),
    (Operator::Contains, "contains"),
    (Operator::Exists, "is set"),
    (Operator::NotExists, "is not set"),
    (Operator::InSegment, "is in segment"),
    (Operator::NotInSegment, "is not in segment"),
];

pub fn edit(form: &Form, flag: v1::Flag) -> Result<v1::Flag> {
    Ok(v1::Flag {
        rules: RuleForm::read_all(form).iter().map(RuleForm::parse).collect::<Result<_>>()?,
        targeting: form.raw("targeting").to_owned(),
        default_variant: Some(form.raw("default").to_owned()).filter(|variant| !variant.is_empty()),
        disabled: form.get("enabled").is_none(),
        ..flag
    })
}

pub async fn show(cx: &Context, flag: &v1::Flag) -> Markup {
    let (mut rules, enabled, has_logic) = if review::is_editing(cx) {
        (RuleForm::read_all(&cx.form), cx.form.get("enabled").is_some(), cx.form.get("targeting").is_some())
    } else {
        (flag.rules.iter().map(RuleForm::of).collect(), !flag.disabled, !flag.targeting.is_empty())
    };
    rearrange(&mut rules, flag, cx.action());
    let fields = html! {
        div.card { label.check {
            input.switch type="checkbox" role="switch" name="enabled" checked[enabled];
            span { strong { "Enabled" } small { "The first matching rule decides. While disabled, clients use the default in their code." } }
        } }
        @for (index, rule) in rules.iter().enumerate() { (rule_fields(flag, rule, index, rules.len())) }
        @if has_logic {
            (card("", cx.field("targeting", "Targeting (JsonLogic)").initial(&flag.targeting).hint("Clear it and save to use rules instead.").area()))
        } @else {
            (submit("add-rule", "+ Add rule", "add"))
        }
        (card("Everyone else", html! {
            @if let Some(allocation) = &flag.allocation {
                p { a href=(cx.url_with("experiments", &[("q", cx.key())])) { "An experiment" } " assigns these users." }
                (chart::split(&allocation.variants, &allocation.weights_basis_points))
            }
            (cx.field("default", "Default variant").initial(flag.default_variant()).select(variant_choices(flag, "The default in code")))
        }))
    };
    let editor = review::editor(cx, flag, edit, fields).await;
    html! { div.columns.with-aside { (editor) (about(cx, flag)) } }
}

/// Applies a button that adds, moves or removes a row. Its value is `VERB[:RULE[:CONDITION]]`.
fn rearrange(rules: &mut Vec<RuleForm>, flag: &v1::Flag, action: &str) -> Option<()> {
    if action == "add-rule" {
        let id = (rules.len() + 1..)
            .map(|number| format!("rule-{number}"))
            .find(|id| rules.iter().all(|rule| rule.id != *id))?;
        let variant = flag.variants.keys().min_by_key(|variant| *variant == flag.default_variant())?;
        let (serve, conditions) = (format!("{VARIANT}{variant}"), vec![ConditionForm::default()]);
        rules.push(RuleForm { id, serve, conditions, sticky: true, ..RuleForm::default() });
    }
    let mut parts = action.split(':');
    let verb = parts.next()?;
    let mut position = |length: usize| parts.next()?.parse().ok().filter(|index: &usize| *index < length);
    let index = position(rules.len())?;
    match verb {
        "raise" => rules.swap(index.checked_sub(1)?, index),
        "remove-rule" => drop(rules.remove(index)),
        "add-condition" => rules.get_mut(index)?.conditions.push(ConditionForm::default()),
        "remove-condition" => {
            let conditions = &mut rules.get_mut(index)?.conditions;
            conditions.remove(position(conditions.len())?);
        }
        _ => {}
    }
    Some(())
}

fn rule_fields(flag: &v1::Flag, rule: &RuleForm, index: usize, total: usize) -> Markup {
    let name = |field: &str| format!("rule.{index}.{field}");
    let variants = flag.variants.keys().map(|variant| (format!("{VARIANT}{variant}"), variant.as_str()));
    let choices =
        variants.chain([("split".to_owned(), "A percentage rollout"), ("ramp".to_owned(), "A timed ramp")]);
    let unused = flag.variants.keys().filter(|variant| rule.shares.iter().all(|(used, _)| used != *variant));
    let shares = rule.shares.iter().cloned().chain(unused.map(|variant| (variant.clone(), String::new())));
    html! { fieldset.card.rule aria-label={ "Rule " (index + 1) } {
        div.rule-head {
            span.order { (index + 1) }
            input name=(name("id")) value=(rule.id) aria-label="Rule name";
            button.quiet name="action" value={ "raise:" (index) } disabled[index == 0] aria-label="Move up" { "↑" }
            button.quiet name="action" value={ "raise:" (index + 1) } disabled[index + 1 == total] aria-label="Move down" { "↓" }
            (submit(&format!("remove-rule:{index}"), "Remove", "quiet"))
        }
        @for (position, condition) in rule.conditions.iter().enumerate() { div.clause {
            span { @if position == 0 { "If" } @else { "and" } }
            input name=(name("attribute")) value=(condition.attribute) placeholder="Attribute" aria-label="Attribute";
            select name=(name("operator")) aria-label="Operator" {
                (ui::options(OPERATORS.map(|(operator, label)| (operator.as_str_name(), label)), condition.operator.as_str_name()))
            }
            input name=(name("values")) value=(condition.values) placeholder="Values" aria-label="Values";
            button.quiet name="action" value={ "remove-condition:" (index) ":" (position) } aria-label="Remove condition" { "×" }
        } }
        div.actions.indented {
            (submit(&format!("add-condition:{index}"), "+ Add condition", "quiet"))
            small { @if rule.conditions.is_empty() { "This rule matches everyone." } @else { "Separate values with commas. Quote digits that are text: \"10115\"." } }
        }
        div.clause { span { "Serve" } select name=(name("serve")) aria-label="Serve" { (ui::options(choices, &rule.serve)) } }
        div.stack.indented data-when=(name("serve")) data-is="split" {
            div.fields { @for (variant, share) in shares {
                (hidden(&name("variant"), &variant))
                label.field { span { (variant) " (%)" } input name=(name("share")) value=(share) inputmode="decimal" placeholder="0"; }
            } }
            label.check { input type="checkbox" name=(name("sticky")) checked[rule.sticky]; "Move as few users as possible when the shares change" }
        }
        label.field.indented data-when=(name("serve")) data-is="ramp" {
            span { "Schedule" }
            input name=(name("ramp")) value=(rule.ramp);
            small { r#"For example: on from 5% at "2030-01-01T09:00:00Z" to 100% at "2030-01-08T09:00:00Z""# }
        }
    } }
}

fn about(cx: &Context, flag: &v1::Flag) -> Markup {
    card(
        "About",
        html! { dl.facts {
            (fact("Variants", html! { @for (name, value) in &flag.variants {
                p.clipped { (ui::chip(name)) " " (text::value_text(value).chars().take(100).collect::<String>()) }
            } }))
            (fact("Safe variant", ui::chip(flag.safe_variant())))
            (fact("Requires", html! { @for other in &flag.prerequisites { p { (cx.link("flags", &other.flag)) " is " (other.variants.join(" or ")) } } }))
            @if !flag.forced.is_empty() { (fact("Overrides, before all rules", text::plural(flag.forced.len() as u64, "user"))) }
            (fact("Owner", &flag.owner))
            (fact("Tags", html! { @for tag in &flag.tags { span.tag { (tag) } " " } }))
            (fact("Purpose", text::label(flag.purpose().as_str_name())))
            (fact("Version", flag.flag_version))
            (fact("Updated", cx.time(flag.update_time)))
        } },
    )
}
