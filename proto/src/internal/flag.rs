//! The one list of a flag's writable fields. Masks, differences, promotion, rebasing and approval derive from it.

use crate::v1::condition::Operator;
use crate::v1::rule::Serve;
use crate::v1::{Condition, Flag, Ramp, Rule, SetFlagRequest, ValueType};

macro_rules! fields {
    ($($field:ident $name:literal $kind:ident,)*) => {
        /// Each as a path of an update mask.
        pub const FIELDS: &[(&str, Kind)] = &[$(($name, Kind::$kind)),*];

        /// Copies one field. Returns whether it is a writable one.
        pub fn copy(into: &mut Flag, from: &Flag, path: &str) -> bool {
            match path {
                $($name => into.$field.clone_from(&from.$field),)*
                _ => return false,
            }
            if path == "variants" {
                into.float_variants = from.float_variants;
            }
            if path == "disabled_serves_safe" {
                into.disabled_serves_off = from.disabled_serves_off;
            }
            true
        }

        fn differing_exactly(one: &Flag, other: &Flag) -> Vec<String> {
            let compared = [$(($name, one.$field != other.$field)),*];
            compared.iter().filter(|(_, differs)| *differs).map(|(name, _)| (*name).to_owned()).collect()
        }
    };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// It can change what a client gets.
    Serving,
    /// It is for people. Changing it needs no approval, and voids none.
    Label,
}

fields! {
    r#type "type" Serving,
    variants "variants" Serving,
    default_variant "default_variant" Serving,
    safe_variant "safe_variant" Serving,
    rules "rules" Serving,
    disabled "disabled" Serving,
    disabled_serves_safe "disabled_serves_safe" Serving,
    description "description" Label,
    owner "owner" Label,
    tags "tags" Label,
    stale_after_seconds "stale_after_seconds" Serving,
    targeting "targeting" Serving,
    metadata "metadata" Serving,
    purpose "purpose" Label,
    prerequisites "prerequisites" Serving,
    forced "forced" Serving,
    for_clients "for_clients" Serving,
    float_variants "float_variants" Serving,
    display_name "display_name" Label,
    disabled_serves_off "disabled_serves_off" Serving,
    off_variant "off_variant" Serving,
}

fn only(flag: &Flag, is_wanted: impl Fn(Kind) -> bool) -> Flag {
    let mut part = Flag::default();
    for (path, _) in FIELDS.iter().filter(|(_, kind)| is_wanted(*kind)) {
        copy(&mut part, flag, path);
    }
    part
}

/// The flag without what the log adds to it.
#[must_use]
pub fn definition(flag: &Flag) -> Flag {
    Flag {
        name: flag.name.clone(),
        imported: flag.imported,
        ..only(flag, |_| true)
    }
}

/// The part of a definition that decides what clients get. It lacks the clocks of ramps, so no hold counts as an edit.
#[must_use]
pub fn serving(flag: &Flag) -> Flag {
    let mut part = only(flag, |kind| kind == Kind::Serving);
    part.disabled_serves_safe &= part.disabled;
    part.disabled_serves_off &= part.disabled_serves_safe;
    part.rules.iter_mut().for_each(|rule| rule.name.clear());
    clear_clocks(&mut part.rules);
    part
}

/// The rule's timed ramp, if it serves one.
#[must_use]
pub const fn ramp_of(rule: &Rule) -> Option<&Ramp> {
    match &rule.serve {
        Some(Serve::Ramp(ramp)) => Some(ramp),
        _ => None,
    }
}

/// Removes the clocks of timed ramps, which only the state machine sets.
pub fn clear_clocks(rules: &mut [Rule]) {
    for rule in rules {
        if let Some(Serve::Ramp(ramp)) = &mut rule.serve {
            ramp.clock = None;
        }
    }
}

/// Gives each ramp the clock that it has in `present`. Of several that start alike, that with its id or audience counts first.
pub fn keep_clocks(definition: &mut Flag, present: &Flag) {
    for rule in &mut definition.rules {
        let Some(Serve::Ramp(ramp)) = &mut rule.serve else {
            continue;
        };
        let by_id = present.rules.iter().filter(|old| old.id == rule.id);
        let by_audience = present
            .rules
            .iter()
            .filter(|old| old.conditions == rule.conditions);
        let known = by_id
            .chain(by_audience)
            .chain(&present.rules)
            .filter_map(ramp_of)
            .find(|known| known.starts_like(ramp));
        if let Some(known) = known {
            ramp.clock = known.clock;
        }
    }
}

/// Removes the bucket maps of sticky splits and the clocks of ramps, which each environment keeps for itself.
pub fn clear_maps(rules: &mut [Rule]) {
    clear_clocks(rules);
    for rule in rules {
        if let Some(Serve::Split(split)) = &mut rule.serve {
            split.runs.clear();
        }
    }
}

/// The paths of the fields in which two definitions differ, apart from bucket maps and clocks.
#[must_use]
pub fn differing(one: &Flag, other: &Flag) -> Vec<String> {
    let [one, other] = [one, other].map(|flag| {
        let mut part = definition(flag);
        clear_maps(&mut part.rules);
        part
    });
    differing_exactly(&one, &other)
}

/// Gives an edit of `base` the labels that others have changed since, unless the edit changes them too. From feature level 10,
/// which stores a base with its version, the edit's tags are merged with theirs.
pub fn keep_labels(edited: &mut Flag, base: &Flag, current: &Flag) {
    let edited_paths = differing_exactly(edited, base);
    for (path, _) in FIELDS.iter().filter(|(path, kind)| {
        *kind == Kind::Label && edited_paths.iter().all(|edited_path| edited_path != path)
    }) {
        copy(edited, current, path);
    }

    if base.flag_version > 0 && current.tags != base.tags {
        let is_kept = |tag: &&String| edited.tags.contains(tag) || !base.tags.contains(tag);
        let is_added = |tag: &&String| !base.tags.contains(tag) && !current.tags.contains(tag);
        let kept = current.tags.iter().filter(is_kept);
        edited.tags = kept
            .chain(edited.tags.iter().filter(is_added))
            .cloned()
            .collect();
    }

    for rule in &mut edited.rules {
        let [before, now] = [base, current].map(|flag| {
            flag.rules
                .iter()
                .find(|listed_rule| listed_rule.id == rule.id)
        });

        if let Some((_, now)) = before
            .zip(now)
            .filter(|(before, _)| before.name == rule.name)
        {
            rule.name.clone_from(&now.name);
        }
    }
}

/// The one variant that everyone gets, because the flag is tripped or off.
#[must_use]
pub fn fixed_variant(flag: &Flag) -> Option<&String> {
    if !serves_safe(flag) {
        return None;
    }
    if flag.trip.is_none() && flag.disabled_serves_off {
        return off_variant(flag).or(flag.safe_variant.as_ref());
    }
    flag.safe_variant.as_ref()
}

/// Whether everyone gets one variant, because the flag is tripped or off. [`fixed_variant`] names it.
#[must_use]
pub const fn serves_safe(flag: &Flag) -> bool {
    flag.trip.is_some() || flag.disabled && flag.disabled_serves_safe && flag.safe_variant.is_some()
}

/// The flag as a relay gets it. A relay of an earlier release does not know `off_variant`, and would serve the implied one.
/// So a flag that is off, and serves another one, names that as its safe variant. A kill switch sends the flag anew.
#[must_use]
pub fn for_relays(mut flag: Flag) -> Flag {
    flag.audience_rules.clear();
    let serves_off = serves_safe(&flag) && flag.trip.is_none() && flag.disabled_serves_off;
    if serves_off && off_variant(&flag) != implied_off_variant(&flag) {
        flag.safe_variant = off_variant(&flag).cloned();
        flag.disabled_serves_off = false;
    }
    flag
}

/// Whether anybody can get the flag's safe variant as such.
#[must_use]
pub const fn uses_safe(flag: &Flag) -> bool {
    serves_safe(flag) || flag.stale_after_seconds > 0
}

/// The value of `float_variants` for a flag whose variants were typed as these texts. A fraction makes all of them floats anyway.
pub fn has_whole_floats<'t>(mut typed: impl Iterator<Item = &'t str>, flag: &Flag) -> bool {
    let is_whole = |value: &prost_types::Value| matches!(value.kind, Some(prost_types::value::Kind::NumberValue(number)) if number.fract() == 0.0);
    flag.variants.values().all(is_whole) && typed.any(|text| text.contains('.'))
}

/// The variant that has this value.
#[must_use]
pub fn boolean_variant(flag: &Flag, truth: bool) -> Option<&String> {
    flag.variants
        .iter()
        .find(|(_, value)| **value == truth.into())
        .map(|(name, _)| name)
}

/// The variant that "off" means: the one that the flag names, or else [`implied_off_variant`].
#[must_use]
pub fn off_variant(flag: &Flag) -> Option<&String> {
    named_off_variant(flag).or_else(|| implied_off_variant(flag))
}

/// The flag's field `off_variant`, if the flag has that variant.
#[must_use]
pub fn named_off_variant(flag: &Flag) -> Option<&String> {
    let named = flag.off_variant.as_ref()?;
    flag.variants.contains_key(named).then_some(named)
}

/// The off variant of a flag that names none. Stored flags and released SDKs depend on this choice, so it must not change.
#[must_use]
pub fn implied_off_variant(flag: &Flag) -> Option<&String> {
    let named = |name: &str| flag.variants.get_key_value(name).map(|(name, _)| name);
    match flag.r#type() {
        ValueType::Boolean => boolean_variant(flag, false),
        _ => named("off")
            .or(flag.safe_variant.as_ref())
            .or(named("control")),
    }
}

/// The variant that means off, by its value or its name. It is the safe variant of a flag that is created or imported.
#[must_use]
pub fn variant_meaning_off(flag: &Flag) -> Option<&String> {
    let says_off = |name: &&String| {
        let mut words = ["off", "disabled", "false"].iter();
        words.any(|word| name.eq_ignore_ascii_case(word))
    };

    named_off_variant(flag)
        .or(boolean_variant(flag, false))
        .or(implied_off_variant(flag))
        .or(flag.variants.keys().find(says_off))
}

/// Makes the variant that means off a new flag's default and safe variant. If none does, `first` takes its place.
pub fn start_off(flag: &mut Flag, first: &str) {
    let off = variant_meaning_off(flag)
        .map_or(first, String::as_str)
        .to_owned();

    flag.default_variant = Some(off.clone());
    flag.safe_variant = Some(off);
}

/// The variant that "on" means.
#[must_use]
pub fn on_variant(flag: &Flag) -> Option<&String> {
    let off = off_variant(flag).filter(|_| flag.variants.len() == 2);
    let truthful = boolean_variant(flag, true).filter(|on| named_off_variant(flag) != Some(*on));
    truthful.or_else(|| {
        flag.variants
            .keys()
            .find(|name| off.is_some_and(|off| off != *name))
    })
}

/// The attributes by which its rules split users.
pub fn split_attributes(flag: &Flag) -> impl Iterator<Item = &String> {
    let splits = flag.rules.iter().filter_map(|rule| match &rule.serve {
        Some(Serve::Split(split)) => Some(split),
        _ => None,
    });
    let options = flag
        .rules
        .iter()
        .flat_map(|rule| &rule.conditions)
        .filter_map(|condition| condition.options.as_ref()?.hashing.as_ref());
    let hashed = splits
        .clone()
        .filter_map(|split| split.hashing.as_deref())
        .chain(options)
        .flat_map(|hashing| &hashing.attributes);
    splits
        .map(|split| &split.attribute)
        .filter(|attribute| !attribute.is_empty())
        .chain(hashed.filter(|attribute| *attribute != "targetingKey"))
}

/// Whether a condition has only what feature level 5 knows, and what filters and queries can evaluate.
#[must_use]
pub fn is_plain(condition: &Condition) -> bool {
    condition.options.is_none()
        && !matches!(
            condition.operator(),
            Operator::Matches | Operator::InNetwork | Operator::InBuckets
        )
        && time_bound(condition).is_none()
}

/// The time that a condition orders by. A date alone is none.
#[must_use]
pub fn time_bound(condition: &Condition) -> Option<prost_types::Timestamp> {
    use Operator::{Greater, GreaterOrEqual, Less, LessOrEqual};
    let is_order = matches!(
        condition.operator(),
        Less | LessOrEqual | Greater | GreaterOrEqual
    );
    match &condition.values.first()?.kind {
        Some(prost_types::value::Kind::StringValue(text)) if is_order && text.contains(':') => {
            text.parse().ok()
        }
        _ => None,
    }
}

/// Whether the rule with this id serves the users outside an experiment's audience. `flag` must have its output fields.
#[must_use]
pub fn is_audience_rule(flag: &Flag, id: &str) -> bool {
    flag.audience_rules.contains_key(id)
}

/// The id of the rule for the audience of the flag's running or paused experiment. `flag` must have its output fields.
#[must_use]
pub fn running_audience_rule(flag: &Flag) -> Option<&String> {
    let running = flag.allocation.as_ref()?.experiment_number;
    flag.audience_rules
        .iter()
        .find(|(_, experiment)| **experiment == running)
        .map(|(id, _)| id)
}

/// What people call a rule.
#[must_use]
pub fn rule_name(rule: &Rule) -> &str {
    if rule.name.is_empty() {
        &rule.id
    } else {
        &rule.name
    }
}

/// A condition without options.
#[must_use]
pub fn plain_condition(
    attribute: &str,
    operator: Operator,
    values: Vec<prost_types::Value>,
) -> Condition {
    Condition {
        attribute: attribute.to_owned(),
        operator: operator.into(),
        values,
        options: None,
    }
}

/// A request that writes the fields at `paths`, unless the flag has changed since `etag`.
#[must_use]
pub fn set_fields(flag: Flag, paths: Vec<String>, etag: String) -> SetFlagRequest {
    let update_mask = Some(prost_types::FieldMask { paths });
    SetFlagRequest {
        flag: Some(flag),
        update_mask,
        etag,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn switched_off(off: &str) -> Flag {
        Flag {
            r#type: ValueType::String.into(),
            variants: ["classic", "modern"]
                .map(|name| (name.to_owned(), name.into()))
                .into(),
            safe_variant: Some("modern".to_owned()),
            off_variant: Some(off.to_owned()),
            disabled: true,
            disabled_serves_safe: true,
            disabled_serves_off: true,
            ..Flag::default()
        }
    }

    #[test]
    fn a_named_off_variant_counts_only_if_the_flag_has_it() {
        let named = switched_off("classic");
        assert_eq!(fixed_variant(&named).unwrap(), "classic");
        assert_eq!(on_variant(&named).unwrap(), "modern");
        assert_eq!(fixed_variant(&switched_off("removed")).unwrap(), "modern");
    }

    #[test]
    fn a_relay_that_drops_the_off_variant_serves_what_a_node_does() {
        for trip in [None, Some(crate::v1::Trip::default())] {
            let flag = Flag {
                trip,
                ..switched_off("classic")
            };
            let sent = for_relays(flag.clone());
            assert_eq!(fixed_variant(&sent), fixed_variant(&flag));

            let as_it_reads = Flag {
                off_variant: None,
                ..sent
            };
            assert_eq!(fixed_variant(&as_it_reads), fixed_variant(&flag));
        }
    }

    #[test]
    fn the_list_has_every_writable_field_of_the_descriptor() {
        let files = prost_types::FileDescriptorSet::decode(crate::COMPACT_DESCRIPTORS)
            .unwrap()
            .file;
        let flag = files
            .iter()
            .flat_map(|file| &file.message_type)
            .find(|message| message.name() == "Flag")
            .unwrap();
        let output = "name imported flag_version etag archived create_time update_time trip allocation autonomy warnings \
                      origin held_variants dependent_flags rollout_basis_points rollout_undone team waiting_edits \
                      rollout_measurement audience_rules";
        let names = flag.field.iter().map(|field| field.name());
        let mut writable: Vec<&str> = names
            .filter(|name| !output.split(' ').any(|output_field| output_field == *name))
            .collect();
        let mut listed: Vec<&str> = FIELDS.iter().map(|(name, _)| *name).collect();
        writable.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, writable);
    }
}
