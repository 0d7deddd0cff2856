//! A flag's rules: each reads as a sentence, and opens for editing in place.

use featureops_evaluation::lint;
use featureops_proto::internal::flag::{keep_clocks, off_variant, plain_condition};
use featureops_text::internal::serving::sentence;

use super::rule_form::{RAMP_FIELDS, RuleForm, VARIANT, prefix, shares_field};
use super::{exceptions, review, sentences, variant_choices};
use crate::pages::conditions::{self, ConditionForm, Known};
use crate::pages::prelude::*;

pub fn edit(cx: &Context, flag: v1::Flag) -> Result<v1::Flag> {
    let form = &cx.form;

    // The form carries the state that it was opened in. Unless it asks for the other one, the flag stays as it is by now.
    let asked = form.get("enabled").is_none();
    let disabled = if form.raw("was_off") == asked.to_string() {
        flag.disabled
    } else {
        asked
    };

    // A flag that was disabled elsewhere keeps its way of being off.
    let disabled_serves_safe = if disabled == flag.disabled {
        flag.disabled_serves_safe
    } else {
        disabled && flag.safe_variant.is_some()
    };

    let mut edited = v1::Flag {
        rules: RuleForm::read_all(form)
            .iter()
            .enumerate()
            .map(|(index, rule)| rule.parse(index))
            .collect::<Result<_>>()?,
        targeting: match form.raw("targeting") {
            text if crate::form::shows(text, &flag.targeting) => flag.targeting.clone(),
            text => text.to_owned(),
        },
        default_variant: Some(form.raw("default").to_owned()).filter(|variant| !variant.is_empty()),
        forced: exceptions::overrides(form)?,
        prerequisites: exceptions::prerequisites(form)?,
        disabled,
        disabled_serves_safe,
        disabled_serves_off: flag.disabled_serves_off && disabled == flag.disabled,
        ..flag.clone()
    };

    featureops_text::internal::review::gate_by_prerequisites(&flag, &mut edited);
    Ok(edited)
}

pub async fn show(cx: &Context, flag: &v1::Flag) -> Result<Html> {
    let (mut rules, enabled, has_logic) = if cx.is_editing() {
        (
            RuleForm::read_all(&cx.form),
            edit(cx, flag.clone()).map_or(!flag.disabled, |draft| !draft.disabled),
            cx.form.get("targeting").is_some(),
        )
    } else {
        (
            flag.rules.iter().map(RuleForm::of).collect(),
            !flag.disabled,
            !flag.targeting.is_empty(),
        )
    };

    rearrange(&mut rules, flag, cx.action());
    let review = review::panel(cx, flag, edit).await;
    let known = Known::of_users(cx).await?;
    let lints = lints(flag, &rules, &known);
    let is_idle = !enabled || flag.trip.is_some();
    let gets = if enabled {
        "Gets"
    } else {
        "Gets, once turned on"
    };

    let fields = html! {
        (hidden("was_off", &flag.disabled.to_string()))
        @if enabled {
            (hidden("enabled", "on"))
        }
        (known.suggestions())
        div.rules.idle[is_idle] {
            div.rule-line.caption {
                (sentences::line("", html! { "Who, first match wins" }, html! { (gets) }))
            }
            (exceptions::fields(cx, flag).await?)
            @for (index, rule) in rules.iter().enumerate() {
                (rule_line(cx, flag, rule, index, rule_fields(cx, flag, &known, &lints, rule, index, rules.len()), is_reached(&lints, index)))
            }
            @if has_logic {
                (editable(cx, true, sentences::line("", html! { strong { "JsonLogic targeting" } }, html! {}),
                    cx.field("targeting", "Targeting (JsonLogic)").initial(&flag.targeting).hint("Clear it and save to use rules instead.").area()))
            }
            (everyone_else(cx, flag, &rules))
        }
        @if cx.may_request(&cx.environment) && !flag.archived {
            div.actions {
                @if !has_logic {
                    (submit("add-rule", "+ Add rule", "add"))
                    (submit("add-rollout", "+ Add percentage", "add"))
                }
                (exceptions::buttons(cx, flag))
            }
        }
    };

    review::editor(cx, flag, fields, review, about(cx, flag)).await
}

/// A line that opens to show its fields. They are submitted also while it is closed.
pub fn editable(cx: &Context, is_open: bool, line: Html, fields: Html) -> Html {
    html! {
        details.rule open[is_open] {
            summary.rule-line {
                (line)
                span.edit {
                    @if cx.may_request(&cx.environment) {
                        "Edit"
                    } @else {
                        "Show"
                    }
                }
            }
            div.stack { (fields) }
        }
    }
}

fn is_about(finding: &lint::Finding, index: usize) -> bool {
    finding.code.contains("-never-") && finding.path.starts_with(&format!("rules[{index}]"))
}

fn is_reached(lints: &[lint::Finding], index: usize) -> bool {
    !lints.iter().any(|finding| is_about(finding, index))
}

/// Whether the name is one that a rule gets by itself, such as `rule-2`.
fn is_numbered(name: &str) -> bool {
    matches!(name.rsplit_once('-'), Some(("rule" | "rollout", number)) if number.parse::<u32>().is_ok())
}

fn rule_line(
    cx: &Context,
    flag: &v1::Flag,
    form: &RuleForm,
    index: usize,
    fields: Html,
    is_reached: bool,
) -> Html {
    let rule = form.parse(index).ok();
    let stored = flag
        .rules
        .iter()
        .find(|stored_rule| stored_rule.id == form.id)
        .and_then(|stored_rule| RuleForm::of(stored_rule).parse(index).ok());

    let is_open = cx.is_editing()
        && (rule.is_none()
            || rule != stored
            || cx.action().starts_with(&format!("{}:", prefix(index))));

    // Who a rule is for stays readable while its shares are being typed.
    let audience = conditions::parse(&form.conditions, "").ok();
    let who = html! {
        @match &audience {
            Some(audience) if audience.is_empty() && index > 0 => strong { "Everyone else" },
            Some(audience) => (sentences::audience(audience)),
            None => span.muted { "Not finished" }
        }
        @if !is_reached {
            " " (ui::badge(Tone::Warning, "Never matches"))
        }
        @if !is_numbered(&form.name) {
            small { (form.name) }
        }
    };

    // The form has no field for a ramp's clock.
    let mut shown = v1::Flag {
        rules: rule.into_iter().collect(),
        ..Default::default()
    };
    keep_clocks(&mut shown, flag);
    let gets = shown
        .rules
        .first()
        .map(|rule| {
            with_holdouts(cx, flag, rule)
                .unwrap_or_else(|| sentences::served(flag, rule, cx.now_ms))
        })
        .unwrap_or_default();

    let line = html! {
        span.sentence data-check={ (prefix(index)) ".sentence" } { (sentences::line(index + 1, who, gets)) }
    };
    editable(cx, is_open, line, fields)
}

/// What a rule serves that does not apply to held-out users. `None` for any other rule.
fn with_holdouts(cx: &Context, flag: &v1::Flag, rule: &v1::Rule) -> Option<Html> {
    let is_held = |held: &v1::HeldVariant| held.shipped_rules.contains(&rule.id);
    if !flag.held_variants.iter().any(is_held) {
        return None;
    }

    let alone = v1::Flag {
        variants: flag.variants.clone(),
        default_variant: flag.default_variant.clone(),
        held_variants: flag.held_variants.clone(),
        rules: vec![v1::Rule {
            conditions: Vec::new(),
            ..rule.clone()
        }],
        ..v1::Flag::default()
    };
    let serving = lint::Serving::of(&alone, cx.now_ms);
    let is_holdout = |qualifier: &&lint::Qualifier| matches!(qualifier, lint::Qualifier::Held(_));
    let holdouts: Vec<_> = serving.qualifiers.iter().filter(is_holdout).collect();
    let shares = serving.shares(&[]);
    let parts = shares
        .iter()
        .map(|(variant, share)| (variant.as_str(), basis_points(share * 100.0)));

    (!holdouts.is_empty() && shares.len() > 1).then(|| {
        html! {
            (sentences::split(flag, parts))
            @for holdout in holdouts {
                small { (sentence(holdout)) }
            }
        }
    })
}

fn everyone_else(cx: &Context, flag: &v1::Flag, rules: &[RuleForm]) -> Html {
    let default = if cx.is_editing() {
        cx.form.raw("default")
    } else {
        flag.default_variant()
    };

    // The other lines show the rules, overrides and prerequisites, and all apply once the flag is on.
    let remaining = v1::Flag {
        variants: flag.variants.clone(),
        default_variant: Some(default.to_owned()),
        allocation: flag.allocation.clone(),
        held_variants: flag.held_variants.clone(),
        ..v1::Flag::default()
    };
    let serving = lint::Serving::of(&remaining, cx.now_ms);
    let is_fallback = rules.iter().any(|rule| rule.conditions.is_empty());
    let is_enrolling = flag
        .allocation
        .iter()
        .any(|running| !running.enrollment_closed);
    let who = html! {
        @if is_fallback {
            span.muted {
                "Fallback, for a request that has no key to split by"
                @if !flag.prerequisites.is_empty() {
                    " or fails a prerequisite"
                }
            }
        } @else {
            strong {
                @if rules.is_empty() && flag.targeting.is_empty() {
                    "Everyone"
                } @else {
                    "Everyone else"
                }
            }
            @if is_enrolling {
                small { "An experiment assigns these users" }
            }
            @for qualifier in &serving.qualifiers {
                small { (sentence(qualifier)) }
            }
        }
    };

    let shares = serving.shares(&[]);
    let parts = shares
        .iter()
        .map(|(variant, share)| (variant.as_str(), basis_points(share * 100.0)));
    let gets = match shares.keys().next() {
        _ if is_fallback => sentences::variant(flag, default),
        Some(only) if shares.len() == 1 => sentences::variant(flag, only),
        _ => sentences::split(flag, parts),
    };

    let line = html! { span.sentence data-check="default" { (sentences::line("", who, gets)) } };
    let field = cx
        .field("default", "Default variant")
        .initial(flag.default_variant());
    editable(
        cx,
        default != flag.default_variant(),
        line,
        field.select(variant_choices(flag, "The fallback value in code")),
    )
}

/// Findings about the rules as they are typed. One that is not finished is taken to match nobody in particular.
fn lints(flag: &v1::Flag, rules: &[RuleForm], known: &Known) -> Vec<lint::Finding> {
    let rule = |(index, rule): (usize, &RuleForm)| {
        let unfinished = || {
            vec![plain_condition(
                &format!("unfinished {index}"),
                v1::condition::Operator::Exists,
                Vec::new(),
            )]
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

    lint::findings(
        &[draft],
        &v1::Environment::default(),
        known.segments.as_deref().unwrap_or_default(),
    )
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
        let variant = flag
            .variants
            .keys()
            .min_by_key(|variant| *variant == flag.default_variant())?;

        let rule = RuleForm {
            id,
            sticky: true,
            ..RuleForm::default()
        };

        if action == "add-rollout" {
            let rest = flag
                .variants
                .keys()
                .filter(|other| *other != variant)
                .max_by_key(|other| *other == flag.default_variant());

            // The last box takes what the ones above it leave.
            let between = flag
                .variants
                .keys()
                .filter(|other| *other != variant && Some(*other) != rest);
            let shares = [(variant.clone(), "0".to_owned())]
                .into_iter()
                .chain(between.map(|other| (other.clone(), String::new())))
                .chain(rest.map(|rest| (rest.clone(), "100".to_owned())));
            rules.push(RuleForm {
                serve: "split".to_owned(),
                shares: shares.collect(),
                ..rule
            });
        } else {
            // After a rule for everyone it would be unreachable.
            let place = rules
                .iter()
                .position(|rule| rule.conditions.is_empty())
                .unwrap_or(rules.len());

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
    let index = index
        .parse()
        .ok()
        .filter(|index: &usize| *index < rules.len())?;

    match verb {
        "raise" => rules.swap(index.checked_sub(1)?, index),
        "remove-rule" => drop(rules.remove(index)),
        _ => {}
    }

    Some(())
}

fn rule_fields(
    cx: &Context,
    flag: &v1::Flag,
    known: &Known,
    lints: &[lint::Finding],
    rule: &RuleForm,
    index: usize,
    total: usize,
) -> Html {
    let name = |field: &str| format!("{}.{field}", prefix(index));
    let variants = flag.variants.keys().map(|variant| {
        (
            format!("{VARIANT}{variant}"),
            names::of_variant(flag, variant),
        )
    });

    let choices = variants.chain([
        ("split".to_owned(), "A percentage of users".to_owned()),
        ("ramp".to_owned(), "A timed ramp".to_owned()),
    ]);

    html! {
        fieldset.stack.rule-fields aria-label={ "Rule " (index + 1) } {
            div.lints data-check=(name("lints")) {
                @for finding in lints.iter().filter(|finding| is_about(finding, index)) {
                    p.banner.warning { (text::capitalized(&finding.message)) "." }
                }
            }
            (conditions::rows(cx, known, &prefix(index), &rule.conditions, "This rule matches everyone."))
            div.clause {
                span { "Serve" }
                select name=(name("serve")) aria-label="Serve" { (ui::options(choices, &rule.serve)) }
            }
            div.stack.indented.shares data-when=(name("serve")) data-is="split" {
                (share_fields(cx, flag, rule, index))
            }
            div.fields.indented data-when=(name("serve")) data-is="ramp" { (ramp_fields(flag, rule, &name)) }
            div.indented { (ui::field_error(cx.error_of(&name("serve")))) }
            div.rule-foot {
                (conditions::more_options(&rule.id, &prefix(index), &rule.conditions, rare_fields(rule, &name)))
                div.actions {
                    button.quiet name="action" value={ "raise:" (index) } disabled[index == 0] aria-label="Move up" { "↑" }
                    button.quiet name="action" value={ "raise:" (index + 1) } disabled[index + 1 == total] aria-label="Move down" { "↓" }
                    (submit(&format!("remove-rule:{index}"), "Remove", "quiet"))
                }
            }
        }
    }
}

/// The settings that most rules do without.
fn rare_fields(rule: &RuleForm, name: &dyn Fn(&str) -> String) -> Html {
    let example = if is_numbered(&rule.id) {
        "Optional"
    } else {
        &rule.id
    };

    html! {
        label.field {
            span { "Rule name" }
            input name=(name("name")) value=(rule.name) placeholder=(example) autocomplete="off";
            (hidden(&name("id"), &rule.id))
        }
        label.check data-when=(name("serve")) data-is="split" {
            input type="checkbox" name=(name("sticky")) checked[rule.sticky];
            "Move as few users as possible when the shares change"
        }
    }
}

/// A box for each variant, and their total.
fn share_fields(cx: &Context, flag: &v1::Flag, rule: &RuleForm, index: usize) -> Html {
    let name = |field: &str| format!("{}.{field}", prefix(index));
    let error = cx.error_of(&shares_field(index));

    // The default comes last, as after "+ Add percentage".
    let mut unused: Vec<&String> = flag
        .variants
        .keys()
        .filter(|variant| rule.shares.iter().all(|(used, _)| used != *variant))
        .collect();
    unused.sort_by_key(|variant| *variant == flag.default_variant());

    let shares = rule.shares.iter().cloned().chain(
        unused
            .into_iter()
            .map(|variant| (variant.clone(), String::new())),
    );

    html! {
        @for (variant, share) in shares {
            (hidden(&name("variant"), &variant))
            div.share {
                label {
                    span { (names::of_variant(flag, &variant)) " (%)" }
                    input name=(name("share")) value=(share) inputmode="decimal" placeholder="0" autocomplete="off"
                        data-share={ (rule.id) " " (variant) } aria-invalid=[error.and(Some("true"))];
                }
                input type="range" value=(if share.is_empty() { "0" } else { &share }) aria-label={ "Slider for " (names::of_variant(flag, &variant)) } data-needs-script hidden;
            }
        }
        output.total { "Total: " (text::share(rule.total())) }
        (ui::field_error(error))
        label.field {
            span { "Split by" }
            input name=(name("by")) value=(rule.attribute) placeholder="As before, or else the user. Or, as: accountId";
        }
    }
}

fn ramp_fields(flag: &v1::Flag, rule: &RuleForm, name: &dyn Fn(&str) -> String) -> Html {
    let labels = [
        "Growing variant",
        "The rest get",
        "From (%)",
        "Start",
        "To (%)",
        "End",
    ];
    html! {
        @for (at, ((field, label), value)) in RAMP_FIELDS.iter().zip(labels).zip(&rule.ramp).enumerate() {
            label.field {
                span {
                    (label)
                    @if matches!(at, 3 | 5) {
                        " " (ui::zone())
                    }
                }
                @match at {
                    0 | 1 => select name=(name(field)) {
                        (ui::options(variant_choices(flag, if at == 0 { "Choose…" } else { "The default variant" }), value))
                    },
                    2 | 4 => {
                        input name=(name(field)) value=(value) inputmode="decimal" placeholder=(if at == 2 { "0" } else { "100" });
                    }
                    _ => { input name=(name(field)) value=(value) type="datetime-local" step="1"; }
                }
            }
        }
    }
}

fn about(cx: &Context, flag: &v1::Flag) -> Html {
    let other_off = off_variant(flag).filter(|off| *off != flag.safe_variant());
    card(
        "About",
        html! {
            dl.facts {
                @if flag.allocation.is_some() {
                    (fact("Experiment", html! {
                        a href=(cx.url_with("experiments", &[("q", cx.key())])) { "See its result" }
                    }))
                }
                (fact("Variants", html! {
                    @for (name, value) in &flag.variants {
                        p.clipped {
                            (sentences::variant(flag, name))
                            @if names::of_variant(flag, name) == *name {
                                " "
                                span.muted { (text::value_text(value).chars().take(100).collect::<String>()) }
                            }
                        }
                    }
                }))
                (fact("Safe variant", ui::chip(flag.safe_variant())))
                @if let Some(off) = other_off {
                    (fact("Off variant", ui::chip(off)))
                }
                @if !flag.dependent_flags.is_empty() {
                    (fact("Required by", html! {
                        @for key in &flag.dependent_flags {
                            a href=(cx.url(&format!("flags/{key}"))) { (key) } " "
                        }
                    }))
                }
                (fact("Owner", &flag.owner))
                (fact("Tags", html! {
                    @for tag in &flag.tags {
                        span.tag { (tag) } " "
                    }
                }))
                (fact("Purpose", text::label(flag.purpose().as_str_name())))
                @if let Some(origin) = &flag.origin {
                    (fact("Imported from", words::origin(origin)))
                }
                (fact("Version", flag.flag_version))
                (fact("Updated", cx.time(flag.update_time)))
            }
        },
    )
}
