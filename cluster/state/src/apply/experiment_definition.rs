//! Validates an experiment's definition.

use featureops_proto::log::Refusal;
use featureops_proto::v1::Experiment;
use featureops_proto::v1::experiment::Policy;

use super::{Context, invalid, not_found};
use crate::State;
use crate::experiments::allocation::BUCKETS;
use crate::experiments::{DEFAULT_COOL_DOWN_SECONDS, DEFAULT_NEW_ARM_CAP, MAX_ARMS, ramps};
use crate::state::{Key, key};

/// Guardrails and secondary metrics of one experiment.
const MAX_METRICS: usize = 32;
/// The name of an arm of an experiment without a flag.
const MAX_VARIANT_BYTES: usize = 128;
const MAX_TEXT_BYTES: usize = 4_096;

impl State {
    pub(super) fn check_definition(&self, id: &Key, given: &Experiment) -> Result<(), Refusal> {
        let flag = self
            .flags
            .get(&key(&id.0, &given.flag))
            .filter(|record| !record.archived);

        let flag = flag.and_then(|record| record.definition.as_ref());
        if flag.is_none() && given.external.is_none() {
            return not_found(
                "experiment.flag",
                &given.flag,
                "no such flag in this environment",
            );
        }

        if flag.is_some_and(|flag| flag.safe_variant.is_none()) {
            return invalid(
                "experiment.flag",
                &given.flag,
                "the flag needs a safe_variant before it can be experimented on",
            );
        }

        if given.arms.len() < 2 || given.arms.len() > MAX_ARMS {
            return invalid(
                "experiment.arms",
                given.arms.len(),
                "2 to 32 arms; the first is control",
            );
        }

        for (at, arm) in given.arms.iter().enumerate() {
            let field = format!("experiment.arms[{at}].variant");
            if flag.is_none() && !(1..=MAX_VARIANT_BYTES).contains(&arm.variant.len()) {
                return invalid(&field, &arm.variant, "must have 1 to 128 bytes");
            }
            if flag.is_some_and(|flag| !flag.variants.contains_key(&arm.variant))
                && !crate::experiments::policies::is_generated_arm(given, arm)
            {
                return invalid(&field, &arm.variant, "not among the flag's variants");
            }

            if given
                .arms
                .iter()
                .take(at)
                .any(|earlier| earlier.variant == arm.variant)
            {
                return invalid(&field, &arm.variant, "an arm twice");
            }
        }

        check_shares_and_times(given)?;

        if given.guardrails.len() + given.secondary_metrics.len() > MAX_METRICS {
            return invalid(
                "experiment.guardrails",
                "",
                "at most 32 guardrails and secondary metrics",
            );
        }

        if given.hypothesis.len() > MAX_TEXT_BYTES {
            return invalid("experiment.hypothesis", "", "at most 4096 bytes");
        }
        if Policy::try_from(given.policy).is_err() {
            return invalid("experiment.policy", given.policy, "THOMPSON, FIXED or RAMP");
        }
        let environment = crate::access::changes::part(&given.name, 1);
        if !given.audience.is_empty() && self.segment(environment, &given.audience).is_none() {
            return invalid(
                "experiment.audience",
                &given.audience,
                "no such segment; create it first",
            );
        }

        check_unit_attribute(given)?;

        ramps::check(given)?;
        crate::experiments::dimensions::check(given)?;
        crate::experiments::covariates::check(given)?;
        for (at, guardrail) in given.guardrails.iter().enumerate() {
            if guardrail.limit_basis_points > BUCKETS {
                return invalid(
                    &format!("experiment.guardrails[{at}].limit_basis_points"),
                    guardrail.limit_basis_points,
                    "0 to 10000",
                );
            }
        }

        Ok(())
    }

    /// Control is exempt from the new-arm cap, so it must be the default variant unless a person overrides
    /// that.
    pub(super) fn check_control(
        &self,
        ctx: &Context,
        flag: &Key,
        given: &Experiment,
    ) -> Result<(), Refusal> {
        let control = given.arms.first().map(|arm| arm.variant.as_str());
        let default = self
            .flags
            .get(flag)
            .and_then(|record| record.definition.as_ref())
            .and_then(|definition| definition.default_variant.as_deref());
        if control == default && control.is_some() {
            return Ok(());
        }
        ctx.require_human("a first arm (control) that is not the flag's default variant")
    }
}

/// Checks the ranges of the floor, the cap, the cool-down and the duration.
fn check_shares_and_times(given: &Experiment) -> Result<(), Refusal> {
    if given.control_floor_basis_points > BUCKETS {
        return invalid(
            "experiment.control_floor_basis_points",
            given.control_floor_basis_points,
            "0 to 10000",
        );
    }

    if given
        .new_arm_cap_basis_points
        .is_some_and(|cap| cap > BUCKETS)
    {
        return invalid("experiment.new_arm_cap_basis_points", "", "0 to 10000");
    }

    if given
        .cool_down_seconds
        .is_some_and(|seconds| !(0..=86_400 * 30).contains(&seconds))
    {
        return invalid("experiment.cool_down_seconds", "", "0 to 2592000 (30 days)");
    }

    if given.duration_seconds != 0 && !(60..=366 * 86_400).contains(&given.duration_seconds) {
        return invalid(
            "experiment.duration_seconds",
            given.duration_seconds,
            "60 to 31622400 (366 days)",
        );
    }

    if given.duration_seconds != 0 && !crate::experiments::policies::may_have_duration(given) {
        let message =
            "a ramp, a search or a contextual bandit has no last look; leave out the duration";
        return invalid(
            "experiment.duration_seconds",
            given.duration_seconds,
            message,
        );
    }

    Ok(())
}

/// Checks the attribute of an experiment that assigns accounts instead of users.
fn check_unit_attribute(given: &Experiment) -> Result<(), Refusal> {
    let attribute = given.unit_attribute.as_str();
    if attribute.len() > 64
        || attribute.contains('.')
        || ["targetingKey", "anonymousId"].contains(&attribute)
    {
        let message =
            "must be a top-level context attribute of at most 64 bytes, such as accountId";
        return invalid("experiment.unit_attribute", attribute.to_owned(), message);
    }

    if !attribute.is_empty() && crate::experiments::policies::is_contextual(given) {
        let message =
            "a contextual bandit chooses for each user, so it cannot keep an account together";
        return invalid("experiment.unit_attribute", attribute.to_owned(), message);
    }

    if !attribute.is_empty() && !given.layer.is_empty() {
        let message = "a layer divides users, which would split an account; leave out the layer";
        return invalid("experiment.unit_attribute", attribute.to_owned(), message);
    }

    Ok(())
}

/// The setting, if any, that loosens a bound and therefore needs a person.
pub(super) fn loosened(given: &Experiment) -> Option<&'static str> {
    if given.arms.iter().skip(1).any(|arm| arm.established) {
        return Some("calling an arm established");
    }
    if given
        .new_arm_cap_basis_points
        .is_some_and(|cap| cap > DEFAULT_NEW_ARM_CAP)
    {
        return Some("a cap on new arms above 2,000 basis points");
    }
    if !given.excluded_segments.is_empty() {
        return Some("leaving a segment out of a result");
    }
    if ramps::is_loose(given) {
        return Some("a ramp beyond 2,000 basis points to an arm that is not established");
    }
    given
        .cool_down_seconds
        .is_some_and(|seconds| seconds < DEFAULT_COOL_DOWN_SECONDS)
        .then_some("a cool-down below 300 seconds")
}
