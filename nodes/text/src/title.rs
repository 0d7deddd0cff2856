//! Says in a few words what an edit does to a flag, and what a flag serves.

use featureops_evaluation::lint::{self, Audience, Qualifier, Serving};
use featureops_proto::internal::flag::{definition, differing, off_variant, on_variant};
use featureops_proto::v1::{Flag, ValueType};

use crate::format::{Decimals::UpTo, key_of, percent, plural};
use crate::words;

/// Comparing the audiences of more rules would slow a write down.
const MAX_RULES: usize = 20;
const MAX_AUDIENCE_BYTES: usize = 120;

/// As `Turn on checkout for 50% of users whose country is "FR"`.
#[must_use]
pub fn of_edit(before: Option<&Flag>, after: &Flag) -> String {
    let key = key_of(&after.name);
    let Some(before) = before.filter(|flag| !flag.archived) else {
        return format!("Create the flag {key}");
    };
    let edit_ms = after
        .update_time
        .as_ref()
        .map_or(i64::MAX, featureops_proto::unix_ms);
    let [before, after] = [before, after].map(definition);
    let paths = differing(&before, &after);
    let [old, new] = Serving::around(&before, &after, edit_ms);
    let is_planned = |qualifier| matches!(qualifier, &Qualifier::PlannedRamp(_));
    // A new ramp is compared with the end of the one that it replaces.
    let effect = if new.qualifiers.iter().any(is_planned) {
        effect(key, &before, &after)
    } else {
        effect(key, old.fixed(), new.fixed())
    };

    // An effect on audiences tells what became of these.
    let is_told = |path: &&String| {
        effect.is_some()
            && (["rules", "default_variant", "disabled"].contains(&path.as_str())
                || *path == "safe_variant" && before.safe_variant.is_none())
    };

    let fields = Vec::from_iter(
        paths
            .iter()
            .filter(|path| !is_told(path))
            .filter_map(|path| field_name(path)),
    )
    .join(" and ");

    match (effect, fields.is_empty()) {
        (Some(effect), true) => effect,
        (Some(effect), false) => format!("{effect}, and change its {fields}"),
        (None, true) => format!("Save {key} with the same effect"),
        (None, false) => format!("Change the {fields} of {key}"),
    }
}

/// `None` if no audience is known to get other shares.
fn effect(key: &str, before: &Flag, after: &Flag) -> Option<String> {
    if after.disabled && !before.disabled {
        return Some(format!("Turn off {key}"));
    }
    let is_small = before.rules.len().max(after.rules.len()) <= MAX_RULES;
    let all = is_small.then(|| lint::literal_audiences(before, after))?;
    let changed: Vec<&Audience> = all
        .iter()
        .filter(|audience| audience.before != audience.after && !audience.after.is_empty())
        .collect();

    let first = changed.first()?;

    // An audience of two rules changes along with one of them.
    let is_within_first = |audience: &&Audience| {
        audience.after == first.after
            && first
                .conditions
                .iter()
                .all(|one| audience.conditions.contains(one))
    };

    let who = match () {
        () if all.iter().all(|audience| audience.after == first.after) => "all users".to_owned(),
        () if !changed.iter().all(is_within_first) => {
            return Some(format!(
                "Change {key} for {}",
                plural(changed.len() as u64, "audience")
            ));
        }
        () if first.conditions.is_empty() => "the users whom no rule serves".to_owned(),
        () => Some(words::conditions(&first.conditions))
            .filter(|text| text.len() <= MAX_AUDIENCE_BYTES)
            .map_or_else(
                || "one audience".to_owned(),
                |text| format!("users where {text}"),
            ),
    };

    let on = on_variant(after)
        .filter(|_| after.r#type() == ValueType::Boolean && after.variants.len() == 2);
    let Some(on) = on else {
        return Some(format!(
            "Serve {} of {key} to {who}",
            words::shares(&first.after)
        ));
    };

    let share_of = |shares: &lint::Shares| shares.get(on).copied().unwrap_or(0.0);
    let share = share_of(&first.after);
    let is_lowered = changed
        .iter()
        .all(|audience| share_of(&audience.before) > share);

    Some(match share {
        _ if share <= 0.0 => format!("Turn off {key} for {who}"),
        _ if share >= 1.0 => format!("Turn on {key} for {who}"),
        _ if is_lowered => format!("Reduce {key} to {} of {who}", percent(share, UpTo(2))),
        _ => format!("Turn on {key} for {} of {who}", percent(share, UpTo(2))),
    })
}

fn field_name(path: &str) -> Option<&'static str> {
    const PLAIN: [&str; 9] = [
        "type",
        "variants",
        "rules",
        "description",
        "owner",
        "tags",
        "metadata",
        "purpose",
        "prerequisites",
    ];

    match path {
        "default_variant" => Some("default"),
        "safe_variant" => Some("safe variant"),
        "off_variant" => Some("off variant"),
        "stale_after_seconds" => Some("behavior in an outage"),
        "targeting" => Some("JsonLogic targeting"),
        "display_name" => Some("display name"),
        "forced" => Some("overrides"),
        "for_clients" => Some("visibility to browsers"),
        "disabled" => Some("switch"),
        _ => PLAIN.into_iter().find(|plain_field| *plain_field == path),
    }
}

/// The variant that everyone gets, where the status Off or On would not tell it or would mislead.
#[must_use]
pub fn served(flag: &Flag, now_ms: i64) -> Option<String> {
    use featureops_proto::v1::flag_status::Kind;
    let serving = Serving::of(flag, now_ms);
    let kind = serving.status().kind();
    let shares = matches!(kind, Kind::Off | Kind::On).then(|| serving.shares(&[]))?;
    let is_same_for_all = serving.audiences().len() == 1;

    if shares.len() != 1 || !is_same_for_all {
        return (kind == Kind::On && flag.r#type() != ValueType::Boolean)
            .then(|| "several variants".to_owned());
    }

    let variant = shares
        .into_keys()
        .next()
        .filter(|variant| !variant.is_empty())?;

    let is_told = match flag.r#type() {
        ValueType::Boolean => kind == Kind::On || Some(&variant) == off_variant(flag),
        _ => variant == if kind == Kind::On { "on" } else { "off" },
    };

    (!is_told).then_some(variant)
}
