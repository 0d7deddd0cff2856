//! A draft of a flag, compiled beside the current definition so that contexts can be replayed through both.

use std::collections::BTreeSet;

use featureops_core::plan::{Base, Current, Source, Wanted, named_paths, plan};
use featureops_core::usage::rule_attributes::{is_attribute, variables};
use featureops_core::{Core, refusal};
use featureops_evaluation::lint::audiences;
use featureops_evaluation::{CompiledFlag, Context, Snapshot, compile, evaluate_flag};
use featureops_proto::timestamp;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Flag, FlagDraft, Ramp, Rule, ValueType};
use featureops_rules::{Side, exposure, safe_variant};
use featureops_text::format::key_of;
use prost_types::Struct;
use tonic::Status;

/// Whether the draft gives the variant that means off to more users, and no other variant to anybody new.
pub(super) fn is_withdrawal(before: &Flag, after: &Flag, now_ms: i64) -> bool {
    let rises =
        |from: &Flag, to: &Flag| exposure(Side::alone(from), Side::alone(to), now_ms).may_rise();
    let off = featureops_proto::internal::flag::off_variant(before);

    off.is_some() && off == safe_variant(before) && !rises(before, after) && rises(after, before)
}

/// The flag as `SetFlag` would leave it. `current` may come from [`before_creation`].
///
/// # Errors
/// The draft is invalid, or there is none and the flag has no obvious next variant.
pub fn apply(
    core: &Core,
    environment: &str,
    current: &Flag,
    draft: Option<FlagDraft>,
) -> Result<Flag, Status> {
    let Some(draft) = draft else {
        let mut others = current
            .variants
            .keys()
            .filter(|name| Some(*name) != current.default_variant.as_ref());

        return match (others.next(), others.next()) {
            (Some(other), None) => Ok(Flag {
                default_variant: Some(other.clone()),
                ..current.clone()
            }),
            _ => Err(refusal::invalid(
                "draft",
                "",
                "describe the change with --default, --rule or --file",
            )),
        };
    };

    let key = key_of(&current.name);
    let held = Current {
        flag: Some(current.clone()),
        ..core
            .replica
            .read(|state| Current::of(state, environment, key))
    };
    let next = planned(&current.name, draft, &held)?;
    let held_variants = current
        .held_variants
        .iter()
        .filter(|held| held.applies_to(&next))
        .cloned()
        .collect();

    Ok(Flag {
        allocation: current.allocation.clone(),
        trip: current.trip.clone(),
        audience_rules: current.audience_rules.clone(),
        held_variants,
        ..next
    })
}

/// The definition that writing the draft would store.
fn planned(name: &str, draft: FlagDraft, current: &Current) -> Result<Flag, Status> {
    let written = Flag {
        name: name.to_owned(),
        ..draft.flag.unwrap_or_default()
    };
    let wanted = Wanted {
        flag: &written,
        paths: named_paths(draft.update_mask.as_ref()),
        source: Source::Written,
    };

    let next = plan(Base::Current, wanted, current)?;
    next.check_splits()
        .map_err(|error| refusal::refused(&error))?;
    Ok(next.stored)
}

/// What callers get today of a flag that the draft would create: the default in their code. That is taken to be the
/// draft's safe variant, else `false`, else its default variant. A draft without variants is of a boolean flag.
///
/// # Errors
/// A path of the draft's mask is no field that can be written.
pub fn before_creation(name: &str, draft: &FlagDraft) -> Result<Flag, Status> {
    let boolean = Flag {
        name: name.to_owned(),
        r#type: ValueType::Boolean.into(),
        variants: [
            ("on".to_owned(), true.into()),
            ("off".to_owned(), false.into()),
        ]
        .into(),
        default_variant: Some("off".to_owned()),
        ..Flag::default()
    };

    let has_variants = draft
        .flag
        .as_ref()
        .is_some_and(|flag| !flag.variants.is_empty());

    let base = Current {
        flag: Some(Flag {
            default_variant: boolean.default_variant.clone().filter(|_| !has_variants),
            ..boolean
        }),
        ..Current::default()
    };

    let Flag {
        name,
        r#type,
        variants,
        default_variant,
        safe_variant,
        ..
    } = planned(name, draft.clone(), &base)?;

    let off = variants
        .iter()
        .find(|(_, value)| **value == false.into())
        .map(|(name, _)| name.clone());

    let default_variant = safe_variant.or(off).or(default_variant);
    Ok(Flag {
        name,
        r#type,
        variants,
        default_variant,
        ..Flag::default()
    })
}

/// The parts of a flag that decide which value a user gets: no descriptions, rule ids or unused variants.
pub(super) fn serving(flag: &Flag) -> Flag {
    let serves_safe = featureops_proto::internal::flag::uses_safe(flag);
    let safe_variant = flag.safe_variant.clone().filter(|_| serves_safe);
    let mut used: BTreeSet<&String> = flag
        .default_variant
        .iter()
        .chain(&safe_variant)
        .chain(flag.forced.values())
        .collect();

    used.extend(
        flag.allocation
            .iter()
            .flat_map(|allocation| &allocation.variants),
    );

    used.extend(flag.held_variants.iter().map(|held| &held.variant));
    for serve in flag.rules.iter().filter_map(|rule| rule.serve.as_ref()) {
        match serve {
            Serve::Variant(variant) => used.extend([variant]),
            Serve::Split(split) => used.extend(split.variants.iter().map(|part| &part.variant)),
            Serve::Ramp(ramp) => used.extend([&ramp.variant, &ramp.otherwise]),
        }
    }

    let mut variants = flag.variants.clone();

    // JsonLogic can compute the name of any variant.
    variants.retain(|name, _| used.contains(name) || !flag.targeting.is_empty());
    Flag {
        variants,
        safe_variant,
        default_variant: flag.default_variant.clone(),
        rules: flag
            .rules
            .iter()
            .map(|rule| Rule {
                id: String::new(),
                ..rule.clone()
            })
            .collect(),
        targeting: flag.targeting.clone(),
        prerequisites: flag.prerequisites.clone(),
        forced: flag.forced.clone(),
        disabled: flag.disabled,
        stale_after_seconds: flag.stale_after_seconds,
        ..Flag::default()
    }
}

/// A draft that only grows a split. It is one stage of giving that rule's users the growing variant.
pub(super) struct Percentage {
    /// The draft at 100%.
    pub whole: Flag,
    /// The growing variant's share before and after.
    from: f64,
    to: f64,
}

impl Percentage {
    pub fn of(before: &Flag, after: &Flag) -> Option<Self> {
        let mut added = rules_only_in(after, before);
        let (
            rule @ Rule {
                serve: Some(Serve::Split(_)),
                ..
            },
            None,
        ) = (added.next()?, added.next())
        else {
            return None;
        };

        let rest = |flag: &Flag| {
            let rules = flag
                .rules
                .iter()
                .filter(|other| other.conditions != rule.conditions)
                .cloned()
                .collect();

            serving(&Flag {
                rules,
                ..flag.clone()
            })
        };

        let audience = audiences(before, after)
            .into_iter()
            .find(|audience| audience.conditions == rule.conditions)?;
        let earlier = |variant: &String| audience.before.get(variant).copied().unwrap_or(0.0);
        let growing: Vec<_> = audience
            .after
            .iter()
            .filter(|(variant, share)| **share > earlier(variant))
            .collect();

        let from: f64 = growing.iter().map(|(variant, _)| earlier(variant)).sum();
        let to: f64 = growing.iter().map(|(_, share)| **share).sum();

        // Any one of several new variants stands for all: the same users change.
        if rest(before) != rest(after) || to > 0.999_95 || (growing.len() > 1 && from > 0.0) {
            return None;
        }
        let mut whole = after.clone();
        whole
            .rules
            .iter_mut()
            .find(|listed_rule| *listed_rule == rule)?
            .serve = Some(Serve::Variant(growing.first()?.0.clone()));

        Some(Self { whole, from, to })
    }

    /// Of the users whom 100% would change, the share that the draft changes.
    pub fn share(&self) -> f64 {
        (self.to - self.from) / (1.0 - self.from)
    }

    /// The split's percentage at which this share of those users has changed.
    pub fn served(&self, share: f64) -> f64 {
        ((self.from + share * (1.0 - self.from)) * 1e8).round() / 1e8
    }
}

pub(super) fn ramps(flag: &Flag) -> impl Iterator<Item = &Ramp> {
    flag.rules.iter().filter_map(|rule| match &rule.serve {
        Some(Serve::Ramp(ramp)) => Some(ramp),
        _ => None,
    })
}

/// The rules of `flag` that `other` lacks.
pub(super) fn rules_only_in<'a>(flag: &'a Flag, other: &'a Flag) -> impl Iterator<Item = &'a Rule> {
    let same = |a: &Rule, b: &Rule| a.conditions == b.conditions && a.serve == b.serve;
    flag.rules
        .iter()
        .filter(move |rule| !other.rules.iter().any(|known| same(rule, known)))
}

/// The attributes that a flag reads: directly, or through segments, shared evaluators and prerequisites.
pub(super) fn attributes(core: &Core, environment: &str, flag: &Flag) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    core.replica.read(|state| {
        let prerequisites = state.rested_on(environment, std::slice::from_ref(flag));
        let shared = state.environment(environment).evaluators;
        for flag in prerequisites.values().chain([flag]) {
            let asked = state.segments_asked(environment, [flag]);
            let clauses = asked
                .iter()
                .filter_map(|id| state.segment(environment, id))
                .flat_map(|segment| segment.clauses);

            let flag_conditions = flag.rules.iter().flat_map(|rule| rule.conditions.clone());
            names.extend(
                flag_conditions
                    .chain(clauses.flat_map(|clause| clause.conditions))
                    .map(|condition| condition.attribute),
            );

            names.extend(featureops_proto::internal::flag::split_attributes(flag).cloned());
            let referenced = shared
                .iter()
                .filter(|(name, _)| flag.targeting.contains(&format!("\"{name}\"")));
            for logic in referenced.map(|(_, logic)| logic).chain([&flag.targeting]) {
                variables(&serde_json::from_str(logic).unwrap_or_default(), &mut names);
            }
        }
    });

    names.retain(|name| is_attribute(name));
    names
}

/// Evaluates two definitions without counting usage or exposures.
pub struct Comparison<'a> {
    core: &'a Core,
    snapshot: Snapshot,
    flags: [CompiledFlag; 2],
}

impl<'a> Comparison<'a> {
    /// A ramp that is new in `after` is evaluated at its final share.
    ///
    /// # Errors
    /// A definition does not compile, or refers to a segment or flag that does not exist.
    pub fn new(
        core: &'a Core,
        environment: &str,
        before: &Flag,
        after: &Flag,
    ) -> Result<Self, Status> {
        let shared = core.replica.read(|state| state.environment(environment));
        let compiled = |flag: &Flag| {
            compile(flag, &shared).map_err(|error| {
                refusal::invalid(
                    &format!("draft.flag.{}", error.path),
                    &error.value,
                    &error.message,
                )
            })
        };

        let snapshot = core.publisher.load().snapshot.clone();
        let draft = compiled(after)?;
        if let Some(missing) = draft
            .segments()
            .find(|id| snapshot.segment(environment, id).is_none())
        {
            return Err(refusal::not_found("segment", missing));
        }

        if let Some(missing) = draft
            .prerequisites()
            .find(|key| snapshot.get(environment, key).is_none())
        {
            return Err(refusal::not_found("prerequisite", missing));
        }

        let mut finished = after.clone();
        for rule in &mut finished.rules {
            if let Some(Serve::Ramp(ramp)) = &mut rule.serve
                && ramps(before).all(|known| known != ramp)
            {
                ramp.start_time = Some(timestamp(1_000));
                ramp.end_time = Some(timestamp(1_000_000));
            }
        }

        Ok(Self {
            core,
            snapshot,
            flags: [compiled(before)?, compiled(&finished)?],
        })
    }

    /// The variants before and after, if the user's value changes.
    pub fn change(&self, attributes: &Struct) -> Option<[&str; 2]> {
        let mut context = Context::new(attributes);
        if let Some(key) = self.core.unit_key.get() {
            context = context.with_unit_key(key);
        }
        let now_ms = self.snapshot.log_time_ms();
        let [before, after] = self
            .flags
            .each_ref()
            .map(|flag| evaluate_flag(&self.snapshot, flag, &context, now_ms));
        (before.value != after.value)
            .then(|| [before.variant, after.variant].map(Option::unwrap_or_default))
    }
}
