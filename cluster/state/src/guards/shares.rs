//! Reads and lowers the share that a flag's splits and ramps give a variant.

use featureops_proto::log::Refusal;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Flag, Ramp, Rule, Split, WeightedVariant};

use crate::experiments::allocation::BUCKETS;

fn weighted(variant: &str, weight_basis_points: u32) -> WeightedVariant {
    WeightedVariant {
        variant: variant.to_owned(),
        weight_basis_points,
    }
}

fn ramp_share(ramp: &Ramp, now_ms: i64) -> u32 {
    let [start, end] = [ramp.start_time, ramp.end_time]
        .map(|time| i128::from(time.map_or(0, |time| time.seconds)));
    let from = i128::from(ramp.start_basis_points);
    let to = i128::from(ramp.end_basis_points.unwrap_or(BUCKETS));
    let span = (end - start).max(1);
    let elapsed = (i128::from(ramp.clock_second(now_ms)) - start).clamp(0, span);
    (from + (to - from) * elapsed / span).clamp(0, BUCKETS.into()) as u32
}

/// The weights of a split, or of a ramp at this time, in bucket order. Empty for a rule that serves one variant.
pub fn weights(flag: &Flag, rule: &Rule, control: &str, now_ms: i64) -> Vec<WeightedVariant> {
    match &rule.serve {
        Some(Serve::Split(split)) => split.variants.clone(),
        Some(Serve::Ramp(ramp)) => {
            let default = flag.default_variant.as_deref().unwrap_or(control);
            let otherwise = if ramp.otherwise.is_empty() {
                default
            } else {
                &ramp.otherwise
            };
            let share = ramp_share(ramp, now_ms);
            vec![
                weighted(&ramp.variant, share),
                weighted(otherwise, BUCKETS - share),
            ]
        }
        Some(Serve::Variant(_)) | None => Vec::new(),
    }
}

pub fn share(weights: &[WeightedVariant], variant: &str) -> u32 {
    let variant_weights = weights.iter().filter(|entry| entry.variant == variant);
    variant_weights.fold(0, |sum, entry| {
        sum.saturating_add(entry.weight_basis_points)
    })
}

/// Whether the rule has a timed ramp that has not reached its final share. It may stand still.
pub fn is_growing(rule: &Rule, now_ms: i64) -> bool {
    matches!(&rule.serve, Some(Serve::Ramp(ramp)) if !ramp.is_over(now_ms))
}

/// The flag with the variant's ramps stopped and its share at most `cap`. Users move only from the variant to control.
pub fn capped(
    flag: &Flag,
    variant: &str,
    cap: u32,
    control: &str,
    now_ms: i64,
) -> Result<Flag, Refusal> {
    let mut before = flag.clone();
    let mut after = flag.clone();
    for (old, new) in before.rules.iter_mut().zip(&mut after.rules) {
        let current = weights(flag, old, control, now_ms);
        let excess = share(&current, variant).saturating_sub(cap);
        match &old.serve {
            Some(Serve::Variant(served)) if cap == 0 && served == variant => {
                new.serve = Some(Serve::Variant(control.to_owned()));
                continue;
            }
            Some(Serve::Ramp(ramp)) if ramp.variant == variant || excess > 0 => {
                old.serve = Some(Serve::Split(Split {
                    variants: current.clone(),
                    ..Split::default()
                }));
            }
            _ if excess == 0 => continue,
            _ => {}
        }

        let mut variants: Vec<WeightedVariant> = Vec::new();
        for name in current
            .iter()
            .map(|entry| entry.variant.as_str())
            .chain([control])
        {
            let weight = match share(&current, name) {
                weight if name == variant => weight - excess,
                weight if name == control => weight.saturating_add(excess),
                weight => weight,
            };

            if weight > 0 && variants.iter().all(|known| known.variant != name) {
                variants.push(weighted(name, weight));
            }
        }

        let attribute = if let Some(Serve::Split(split)) = &old.serve {
            split.attribute.clone()
        } else {
            String::new()
        };

        new.serve = Some(Serve::Split(Split {
            variants,
            sticky: true,
            runs: Vec::new(),
            attribute,
            hashing: None,
        }));
    }

    crate::flags::sticky::settle(&mut after, Some(&before))?;
    Ok(after)
}
