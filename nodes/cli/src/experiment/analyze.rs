//! `experiment analyze`: the result, or another test's report, and the segments that stand out in the sample.

use clap::{Args, ValueEnum};
use featureops_api::rpc::insights_client::InsightsClient;
use featureops_automation::insights::message::{metrics_of, report_of};
use featureops_decision::analysis::bayes::Prior;
use featureops_proto::Collection::Experiments;
use featureops_proto::v1;
use featureops_proto::v1::analyze_experiment_request::Method as Asked;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Page, Tone};
use featureops_terminal::session::{Session, print, progress};
use featureops_text::format::{key_of, parse_lift, word_of};
use featureops_text::internal::hints;
use featureops_text::internal::outcome::deciding_text;
use featureops_text::results::{ADJUSTED_MEANS, fallback, narrative};
use featureops_text::span::moment_text;
use featureops_tools::analyze::show::table_with_note;
use featureops_tools::analyze::{only_where_used, parse_prior, segments};

use super::{phases, results};

const ALPHA: f64 = 0.05;
const MINIMUM_EFFECT: f64 = 0.02;
const SRM_THRESHOLD: f64 = 0.001;

/// How an effect is tested. Of a file there is one more, which needs each unit by itself.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Method {
    /// Welch's t-test at a sample size fixed in advance.
    Fixed,
    /// An anytime-valid confidence sequence, narrowest at --horizon units.
    Sequential,
    /// O'Brien-Fleming alpha spending up to --horizon units, with --look for each earlier look.
    Obf,
    /// A normal posterior, with a flat prior or --prior.
    Bayes,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  featureops experiment analyze checkout-test
  featureops experiment analyze checkout-test --method fixed -o json
  featureops experiment analyze checkout-test --segments --watch
  featureops experiment analyze checkout-test --csv > result.csv

Readings:
  better         the primary metric is significantly better, and no other metric is worse
  mixed result   the primary metric is better, and another metric is worse
  worse          the primary metric or a guardrail is significantly worse
  inconclusive   the data show no effect so far
  early result   too few users have had time to convert
  blocked        a data-quality check failed, such as a sample ratio mismatch

Any statistical option shows that test's own report instead, with a verdict: ship, kill, iterate or blocked.")]
pub struct AnalyzeArgs {
    key: String,
    /// Statistical test. Use sequential or obf if you check the results repeatedly.
    #[arg(long, value_enum, default_value = "sequential")]
    method: Method,
    /// Significance level; 0.05 gives 95% confidence intervals.
    #[arg(long, default_value_t = ALPHA)]
    alpha: f64,
    /// Minimum detectable effect, as a relative lift: 0.05 or 5%.
    #[arg(long, value_name = "LIFT", default_value_t = MINIMUM_EFFECT, value_parser = parse_lift)]
    mde: f64,
    /// Planned sample size of control and one other variant together [default: from the experiment].
    #[arg(long, value_name = "USERS")]
    horizon: Option<u64>,
    /// Sample size at an earlier interim analysis, for --method obf. Repeatable.
    #[arg(long, value_name = "USERS")]
    look: Vec<u64>,
    /// Normal prior on the relative lift, for --method bayes [default: flat].
    #[arg(long, value_name = "MEAN,SD", value_parser = parse_prior)]
    prior: Option<Prior>,
    /// The p-value below which a sample ratio mismatch blocks the decision.
    #[arg(long, value_name = "P", default_value_t = SRM_THRESHOLD)]
    srm_threshold: f64,
    /// Search the experiment's dimensions for segments with a different effect (exploratory).
    #[arg(long)]
    segments: bool,
    /// Refresh when the results change, until interrupted.
    #[arg(long)]
    watch: bool,
    /// Print the result's table as CSV, or with --segments the segments. Warnings go to standard error.
    #[arg(long, conflicts_with_all = ["watch", "method", "alpha", "mde", "horizon", "srm_threshold"])]
    csv: bool,
}

impl AnalyzeArgs {
    /// Whether it asks for the test that the result message uses.
    fn is_default_test(&self) -> bool {
        matches!(self.method, Method::Sequential)
            && self.horizon.is_none()
            && (self.alpha, self.mde, self.srm_threshold) == (ALPHA, MINIMUM_EFFECT, SRM_THRESHOLD)
    }
}

pub async fn run(session: &Session, args: AnalyzeArgs) -> Result<(), Failure> {
    // 0 asks for the default, so whoever writes it is told here.
    for (name, value) in [
        ("--alpha", args.alpha),
        ("--mde", args.mde),
        ("--srm-threshold", args.srm_threshold),
    ] {
        if value.is_nan() || value <= 0.0 {
            return Err(Failure::usage(format!(
                "{name} is {value}; it must be above 0"
            )));
        }
    }

    only_where_used(
        (args.prior.is_some(), matches!(args.method, Method::Bayes)),
        (!args.look.is_empty(), matches!(args.method, Method::Obf)),
    )?;

    let watch = args.watch;
    let is_default_test = args.is_default_test();
    let describe = |page: &mut Page, analysis: &v1::ExperimentAnalysis| {
        describe(page, analysis, is_default_test)
    };
    let request = v1::AnalyzeExperimentRequest {
        name: session.name(Experiments, &args.key)?,
        method: match args.method {
            Method::Fixed => Asked::Fixed,
            Method::Sequential => Asked::Sequential,
            Method::Obf => Asked::ObrienFleming,
            Method::Bayes => Asked::Bayesian,
        }
        .into(),
        alpha: args.alpha,
        minimum_effect: args.mde,
        horizon: args.horizon.unwrap_or_default(),
        earlier_looks: args.look,
        prior: args.prior.map(|prior| v1::LiftPrior {
            mean: prior.mean,
            standard_deviation: prior.sd,
        }),
        sample_ratio_threshold: args.srm_threshold,
        watch,
        segments: args.segments,
    };

    let mut stream = session
        .client
        .stream(request, |channel, request| async move {
            InsightsClient::new(channel)
                .analyze_experiment(request)
                .await
        })
        .await?;

    if watch {
        return session.follow(stream, describe).await;
    }
    match stream.message().await {
        Ok(Some(analysis)) if args.csv => print_csv(&analysis),
        Ok(Some(analysis)) => session.show(&analysis, |page| describe(page, &analysis)),
        Ok(None) => Ok(()),
        Err(status) => Err(session.client.stream_failure(&status)),
    }
}

fn print_csv(analysis: &v1::ExperimentAnalysis) -> Result<(), Failure> {
    let result = fallback::of_analysis(analysis);
    for warning in &result.warnings {
        progress(&format!(
            "warning: {}",
            hints::note(&warning.id, &warning.text)
        ));
    }

    if let Some(warning) = featureops_text::internal::effects::segments_warning(analysis) {
        progress(&format!("warning: {warning}"));
    }

    match &analysis.segments {
        Some(search) => segments::print_csv(search),
        None => print(&featureops_text::internal::sheet::of_result(&result)),
    }
}

pub(super) fn describe(page: &mut Page, analysis: &v1::ExperimentAnalysis, is_default_test: bool) {
    let state = word_of(analysis.state().as_str_name(), "STATE_");
    page.line(
        Tone::Strong,
        format!(
            "{} is {state} as of {}",
            key_of(&analysis.name),
            moment_text(analysis.log_time.as_ref())
        ),
    );

    if analysis.stale {
        page.line(
            Tone::Warn,
            "the cluster has no leader: this node may be out of date",
        );
    }

    if let Some(earlier) = deciding_text(analysis.outcome.as_ref()) {
        page.line(Tone::Plain, earlier);
    }

    match analysis.result.clone().filter(|_| is_default_test) {
        Some(mut result) => {
            results::add_commands(&mut result, &analysis.hygiene);
            results::describe(page, &result, analysis.log_time);
        }
        None => report(page, analysis),
    }

    phases::table(page, &analysis.earlier_phases);
    if let Some(search) = &analysis.segments {
        segments(page, search);
        page.lines(
            Tone::Warn,
            featureops_text::internal::effects::segments_warning(analysis),
        );
    }
}

/// The page of a file's analysis: for another test, or for an analysis that has no result.
fn report(page: &mut Page, analysis: &v1::ExperimentAnalysis) {
    let follow_up = analysis.follow_up.as_ref();
    if let Some(follow_up) = follow_up {
        page.line(Tone::Plain, &follow_up.text);
    }
    let mut shown = analysis.clone();
    for decision in &mut shown.decisions {
        decision.narrative = narrative(decision, follow_up);
    }
    let early = if follow_up.is_some_and(|follow_up| follow_up.early) {
        "These effects are an early result. "
    } else {
        ""
    };
    let note = format!("{early}CONTROL and TREATMENT are adjusted means. {ADJUSTED_MEANS}");
    table_with_note(page, &report_of(&shown, &metrics_of(&shown)), Some(&note));
}
