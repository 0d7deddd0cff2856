//! Decides whether a user is in a flag's experiment, and which variant they get there.

use featureops_proto::v1::Reason;
use featureops_values::{IdFlaw, UnitId};

use super::{Assignment, Evaluation, by_bucket, key_bucket_step, serve, serve_default};
use crate::context::Context;
use crate::explain::{Trace, Untraced, step};
use crate::flag::{Allocation, CompiledFlag};
use crate::limits::MAX_UNIT_BYTES;

/// Chooses a user's variant in an experiment.
/// It tries these in order: the variant in their receipt, the variant that they saw before signing in, and the variant
/// of their bucket.
pub(super) fn allocate<'s>(
    flag: &'s CompiledFlag,
    allocation: &Allocation,
    context: &Context<'_>,
    trace: &mut impl Trace,
) -> Evaluation<'s> {
    if let Some(attribute) = &allocation.unit_attribute {
        let id = UnitId::of(context.attribute(attribute));
        trace.step(|| {
            let fix = match id {
                Ok(_) => String::new(),
                Err(IdFlaw::Missing | IdFlaw::WrongType) => {
                    ", which must be text or a whole number in the context".to_owned()
                }
                Err(flaw) => format!(", which {flaw}"),
            };

            step(
                "unit",
                format!("the experiment is randomized by {attribute}{fix}"),
                id.is_ok(),
            )
        });

        let Ok(id) = id else {
            return serve_default(flag, trace);
        };
        let account = context.of_attribute(attribute, &id);
        let user = if context.unit().is_some() {
            context
        } else {
            &account
        };

        if !may_enter(flag, allocation, &account, user, trace) {
            return serve_default(flag, trace);
        }
        return by_bucket(flag, allocation, &account, trace);
    }

    if let Some(evaluation) = honour_receipt(flag, allocation, context, trace) {
        return evaluation;
    }
    if !may_enter(flag, allocation, context, context, trace) {
        return serve_default(flag, trace);
    }
    if let Some(device) = context.enrolled_device(allocation.experiment, allocation.generation) {
        trace.step(|| {
            step(
                "link",
                "the anonymousId is enrolled, so it chooses the variant",
                true,
            )
        });

        return by_bucket(
            flag,
            allocation,
            &context.clone().with_targeting_key(device.as_str()),
            trace,
        );
    }

    let has_traffic = |arm: &u16| {
        allocation
            .arms
            .get(usize::from(*arm))
            .is_some_and(|allocated_arm| allocated_arm.weight_basis_points > 0)
    };

    if let Some(arm) = context
        .linked_arm(allocation.experiment)
        .filter(has_traffic)
    {
        trace.step(|| {
            step(
                "link",
                "the user keeps the variant of an id that they are linked to",
                true,
            )
        });

        return serve_arm(flag, allocation, arm, None, context, trace);
    }

    by_bucket(flag, allocation, context, trace)
}

/// Like [`allocate`], after a rule that could not be checked. That rule may exclude the user, so nobody is newly enrolled.
#[cold]
pub(super) fn allocate_unchecked<'s>(
    flag: &'s CompiledFlag,
    allocation: &Allocation,
    context: &Context<'_>,
    trace: &mut impl Trace,
) -> Evaluation<'s> {
    let has_receipt = honour_receipt(flag, allocation, context, &mut Untraced).is_some();
    if has_receipt || context.is_enrolled(allocation.experiment, allocation.generation) {
        return allocate(flag, allocation, context, trace);
    }

    trace.step(|| {
        let finding = "a rule reads an attribute whose lookup failed, so the user is not enrolled";
        step("allocation", finding, false)
    });
    serve_default(flag, trace)
}

pub(super) fn find_experiment_bucket(
    flag: &CompiledFlag,
    context: &Context<'_>,
    trace: &mut impl Trace,
) -> Option<u16> {
    let bucket = context.unit().map(|unit| flag.experiment_bucket(unit));
    trace.step(|| key_bucket_step(bucket, context));
    bucket
}

/// Whether events could be attributed to this user.
/// Otherwise the user stays out of the experiment, because they would see a variant without being counted.
pub(super) fn counts(context: &Context<'_>, trace: &mut impl Trace) -> bool {
    let counts = context
        .unit()
        .is_none_or(|unit| UnitId::of_text(unit).is_ok());
    if !counts {
        trace.step(|| {
            let finding = format!(
                "the targetingKey has more than {MAX_UNIT_BYTES} bytes, so it cannot be enrolled in the \
             experiment"
            );
            step("allocation", finding, false)
        });
    }
    counts
}

/// Whether the user may enter the experiment. Once enrollment is closed, only users who are already enrolled may. A
/// signed-in user is also refused if they are in a holdout, or in another experiment that excludes this one.
fn may_enter(
    flag: &CompiledFlag,
    allocation: &Allocation,
    unit: &Context<'_>,
    user: &Context<'_>,
    trace: &mut impl Trace,
) -> bool {
    if allocation.is_closed && flag.enrolled_as(unit).is_none() {
        trace.step(|| step("enrollment", "closed, and the user is not enrolled", false));
        return false;
    }
    allocation
        .placement
        .as_ref()
        .is_none_or(|placement| !placement.follows_sign_in || placement.admits(flag, user, trace))
}

/// Serves the variant in the user's receipt, if the receipt belongs to this experiment's current generation.
fn honour_receipt<'s>(
    flag: &'s CompiledFlag,
    allocation: &Allocation,
    context: &Context<'_>,
    trace: &mut impl Trace,
) -> Option<Evaluation<'s>> {
    let receipt = context.receipt()?.fields();
    let arm = u16::from(receipt.arm);
    let honoured = receipt.experiment == allocation.experiment
        && receipt.generation == allocation.generation
        && usize::from(arm) < allocation.arms.len();
    trace.step(|| {
        let finding = if honoured {
            "from the current generation: its variant is kept"
        } else {
            "from another experiment or generation: ignored"
        };

        step("receipt", finding, honoured)
    });

    honoured.then(|| {
        serve_arm(
            flag,
            allocation,
            arm,
            Some(receipt.propensity_basis_points),
            context,
            trace,
        )
    })
}

/// Serves one of the experiment's variants. If a receipt chose it, `recorded` is the traffic share in that receipt.
pub(super) fn serve_arm<'s>(
    flag: &'s CompiledFlag,
    allocation: &Allocation,
    arm: u16,
    recorded: Option<u32>,
    context: &Context<'_>,
    trace: &mut impl Trace,
) -> Evaluation<'s> {
    if allocation
        .removed_arms
        .checked_shr(arm.into())
        .is_some_and(|bits| bits & 1 == 1)
    {
        trace.step(|| {
            step(
                "allocation",
                "the user's variant was excluded from the experiment, so they get control",
                false,
            )
        });

        return serve(
            flag,
            allocation.arms.first().map(|control| control.variant),
            Reason::Default,
            trace,
        );
    }

    let (chosen, propensity) = allocation
        .model
        .as_deref()
        .map(|model| {
            crate::personalized::resolve(flag, allocation, model, arm.into(), context, trace)
        })
        .unzip();

    let Some(served) = allocation.arms.get(chosen.unwrap_or(usize::from(arm))) else {
        return serve_default(flag, trace);
    };
    let propensity_basis_points = recorded
        .or(propensity)
        .unwrap_or(served.weight_basis_points);
    trace.step(|| {
        let finding = format!(
            "variant {arm} at {propensity_basis_points} of 10,000, experiment {}, generation {}, allocation {}",
            allocation.experiment, allocation.generation, allocation.allocation_version
        );

        step("allocation", finding, true)
    });

    Evaluation {
        assignment: Some(Assignment {
            experiment: allocation.experiment,
            arm,
            generation: allocation.generation,
            allocation_version: allocation.allocation_version,
            propensity_basis_points,
            from_receipt: recorded.is_some(),
        }),
        ..serve(flag, Some(served.variant), Reason::Split, trace)
    }
}
