//! `srm`: did units arrive in the shares that were asked for?

use clap::Args;
use featureops_analysis::words::ln_p_text;
use featureops_decision::sample_ratio::{Shares, ln_p_value};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::Tone;
use featureops_terminal::settings::Output;
use featureops_text::format::number_text;
use featureops_tools::analyze::print_value;
use serde_json::json;

/// Arms of one test.
const ARMS_MAX: usize = 1_000;

#[derive(Debug, Args)]
#[command(after_help = "Example:
  featureops srm --users 50000,51300 --weights .5,.5 -o json")]
pub struct SrmArgs {
    /// Observed number of users in each variant.
    #[arg(long, value_name = "N,N…", value_delimiter = ',', required = true)]
    users: Vec<u64>,
    /// Planned traffic weights on any scale; 0 for a variant without traffic [default: equal].
    #[arg(long, value_name = "W,W…", value_delimiter = ',')]
    weights: Vec<f64>,
    /// The p-value below which a mismatch is reported.
    #[arg(long, value_name = "P", default_value_t = 0.001)]
    threshold: f64,
}

pub fn run(output: Option<Output>, args: &SrmArgs) -> Result<(), Failure> {
    let weights = if args.weights.is_empty() {
        vec![1.0; args.users.len()]
    } else {
        args.weights.clone()
    };

    if weights.len() != args.users.len() || !(2..=ARMS_MAX).contains(&weights.len()) {
        return Err(Failure::usage(format!(
            "--users has {} variants and --weights {}; both need the same number, 2 to {ARMS_MAX}",
            args.users.len(),
            weights.len()
        )));
    }

    if let Some(wrong) = weights
        .iter()
        .find(|weight| !weight.is_finite() || **weight < 0.0)
    {
        return Err(Failure::usage(format!(
            "--weights has {wrong}; a weight must be at least 0"
        )));
    }

    if !(args.threshold > 0.0 && args.threshold < 1.0) {
        return Err(Failure::usage(format!(
            "--threshold is {}; it must be between 0 and 1",
            args.threshold
        )));
    }

    let ln_p = ln_p_value(&[Shares {
        units: &args.users,
        expected: &weights,
    }])
    .ok_or_else(|| {
        Failure::usage("nothing to test: fewer than two variants have users and a share")
    })?;

    let mismatch = ln_p.exp() < args.threshold;
    let value = json!({
        "users": args.users, "weights": weights, "p_value": ln_p.exp(), "log10_p_value": ln_p / std::f64::consts::LN_10,
        "threshold": args.threshold, "mismatch": mismatch,
    });

    print_value(output, &value, |page| {
        if mismatch {
            page.line(
                Tone::Bad,
                format!(
                    "Sample ratio MISMATCH: p = {} < {}",
                    ln_p_text(ln_p),
                    number_text(args.threshold)
                ),
            );

            page.line(
                Tone::Plain,
                "The variant sizes do not match the planned split. Find the cause before trusting any result.",
            );
        } else {
            page.line(
                Tone::Good,
                format!(
                    "No sample ratio mismatch: p = {} (threshold {})",
                    ln_p_text(ln_p),
                    number_text(args.threshold)
                ),
            );
        }
    })
}
