//! An experiment's covariates: validation, and their views for decisions and the API.
//!
//! CUPED (Deng, Xu, Kohavi & Walker 2013) reduces an outcome's variance by subtracting what pre-exposure data
//! predicts. Covariate slots follow all metric slots in the ledger, so no outcome maps to one.

use featureops_proto::log::{ExperimentRecord, Refusal};
use featureops_proto::v1::{Covariate, CovariateInput, CovariateStatus, Experiment, PairInput};

use crate::apply::invalid;
use crate::events::metrics::DEFAULT_SCALE;
use crate::ledger::{Ledger, MAX_COVARIATES, MAX_DIMENSION_BYTES};

const MAX_SCALE: u32 = 9;

/// Checks the number of covariates, and that their names are unique.
pub fn check(given: &Experiment) -> Result<(), Refusal> {
    let all = &given.covariates;
    if all.len() > MAX_COVARIATES {
        let message = format!("at most {MAX_COVARIATES}; leave some out");
        return invalid("experiment.covariates", all.len(), message);
    }

    for (at, covariate) in all.iter().enumerate() {
        let field = format!("experiment.covariates[{at}].attribute");
        let name = &covariate.attribute;
        if name.is_empty() || name.len() > MAX_DIMENSION_BYTES {
            let message =
                format!("the name of a context attribute, 1 to {MAX_DIMENSION_BYTES} bytes");
            return invalid(&field, name, message);
        }

        // Its value is the unit's key, which never enters the log.
        if name == "targetingKey" {
            return invalid(&field, name, "the unit's key is no number; name a measure");
        }
        if all
            .iter()
            .take(at)
            .any(|earlier| earlier.attribute == *name)
        {
            return invalid(&field, name, "a covariate twice");
        }

        if scale(covariate) > MAX_SCALE {
            let field = format!("experiment.covariates[{at}].decimal_scale");
            return invalid(&field, scale(covariate), "0 to 9");
        }
    }

    Ok(())
}

fn scale(covariate: &Covariate) -> u32 {
    covariate.decimal_scale.unwrap_or(DEFAULT_SCALE)
}

fn declared(record: &ExperimentRecord) -> &[Covariate] {
    record
        .definition
        .as_ref()
        .map_or(&[], |definition| &definition.covariates)
}

/// The covariates and their slots, for decisions.
pub fn inputs(record: &ExperimentRecord) -> Vec<CovariateInput> {
    let slots = record.slots.len() as u32..;
    let input = |(slot, covariate): (u32, &Covariate)| CovariateInput {
        attribute: covariate.attribute.clone(),
        decimal_scale: scale(covariate),
        slot,
    };
    slots.zip(declared(record)).map(input).collect()
}

/// The products that the moments hold. Empty without covariates, because a ratio declares its own.
pub fn pair_inputs(record: &ExperimentRecord) -> Vec<PairInput> {
    if declared(record).is_empty() {
        return Vec::new();
    }
    record
        .pairs
        .iter()
        .map(|pair| PairInput {
            first: pair.numerator,
            second: pair.denominator,
        })
        .collect()
}

/// The covariates' status, for the API.
pub fn status(record: &ExperimentRecord, ledger: &Ledger) -> Vec<CovariateStatus> {
    let missing = ledger.missing.iter().copied().chain(std::iter::repeat(0));
    let status = |(covariate, missing_units): (&Covariate, u64)| CovariateStatus {
        attribute: covariate.attribute.clone(),
        decimal_scale: scale(covariate),
        missing_units,
    };
    declared(record).iter().zip(missing).map(status).collect()
}
