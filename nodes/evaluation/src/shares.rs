//! Finds a user's place in a rule's split or ramp.

use featureops_proto::v1::Reason;
use featureops_values::UnitId;

use crate::bucket::{BUCKETS, Stretch, spread};
use crate::context::Context;
use crate::evaluate::{Evaluation, Now, bucket_step, find_hash, serve, serve_default};
use crate::explain::{Trace, step};
use crate::flag::CompiledFlag;
use crate::hashing::HashedSplit;
use crate::ramp::Ramp;

/// Its own function, so that the loop over rules stays small.
#[inline(never)]
pub(crate) fn serve_ramp<'s>(
    flag: &'s CompiledFlag,
    ramp: &Ramp,
    context: &Context<'_>,
    now: Now<'s>,
    trace: &mut impl Trace,
) -> Evaluation<'s> {
    // As `$flagd.timestamp`, by which clients that evaluate by themselves follow the ramp.
    let at = now.ms.div_euclid(1_000);
    trace.step(|| step("ramp", ramp.describe(at), true));
    let Some(hash) = find_hash(flag, context, trace) else {
        return serve_default(flag, trace);
    };
    let bucket = Some(spread(hash));
    match ramp.serves(hash, at) {
        Some(variant) => Evaluation {
            bucket,
            ..serve(flag, Some(variant), Reason::Split, trace)
        },
        None => Evaluation {
            bucket,
            ..serve_default(flag, trace)
        },
    }
}

pub(crate) fn split_bucket(
    flag: &CompiledFlag,
    attribute: Option<&str>,
    context: &Context<'_>,
    trace: &mut impl Trace,
) -> Option<u16> {
    let Some(attribute) = attribute else {
        return find_bucket(flag, context, trace);
    };
    let id = UnitId::of(context.descend(attribute)).ok();
    let bucket = id.map(|id| spread(flag.generation.hash_of_joined(&flag.key, id.as_str())));
    trace.step(|| match bucket {
        Some(bucket) => step("bucket", format!("{bucket} of 10000, by {attribute}"), true),
        None => step(
            "bucket",
            format!("the split needs {attribute} as text or a whole number"),
            false,
        ),
    });

    bucket
}

pub(crate) fn find_bucket(
    flag: &CompiledFlag,
    context: &Context<'_>,
    trace: &mut impl Trace,
) -> Option<u16> {
    find_hash(flag, context, trace).map(spread)
}

#[inline(never)]
pub(crate) fn serve_hashed<'s>(
    flag: &'s CompiledFlag,
    split: &HashedSplit,
    stretches: &[Stretch],
    context: &Context<'_>,
    trace: &mut impl Trace,
) -> Evaluation<'s> {
    let position = split.hashing.position(context);
    let bucket =
        position.map(|position| ((position * f64::from(BUCKETS) + 1e-6) as u16).min(9_999));
    trace.step(|| bucket_step(bucket));
    match position.and_then(|position| stretches.get(split.stretch(position))) {
        Some(stretch) => Evaluation {
            bucket,
            ..serve(flag, Some(stretch.target), Reason::Split, trace)
        },
        None => serve_default(flag, trace),
    }
}
