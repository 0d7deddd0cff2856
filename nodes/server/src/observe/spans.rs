//! The span of a flag evaluation, with OpenTelemetry's `feature_flag.*` attributes. User keys are never recorded.

use featureops_evaluation::Evaluation;
use featureops_proto::v1::EvaluationError;
use tracing::field::Empty;
use tracing::span::EnteredSpan;

const KEY_CHARACTERS_MAX: usize = 128;

pub(crate) struct EvaluationSpan(EnteredSpan);

impl EvaluationSpan {
    pub(crate) fn start(key: &str) -> Self {
        let key = || key.chars().take(KEY_CHARACTERS_MAX).collect::<String>();
        let span = tracing::debug_span!(
            "evaluate",
            flag = key(),
            feature_flag.key = key(),
            feature_flag.provider.name = "featureops",
            feature_flag.result.variant = Empty,
            feature_flag.result.reason = Empty,
            "error.type" = Empty,
        );
        Self(span.entered())
    }

    pub(crate) fn record(&self, evaluation: &Evaluation<'_>) {
        if let Some(error) = evaluation.error {
            self.fail(error);
        } else if !self.0.is_disabled() {
            self.0.record("feature_flag.result.variant", evaluation.variant);
            self.0.record("feature_flag.result.reason", evaluation.reason.as_str_name().to_ascii_lowercase());
        }
    }

    pub(crate) fn fail(&self, error: EvaluationError) {
        if !self.0.is_disabled() {
            self.0.record("feature_flag.result.reason", "error");
            self.0.record("error.type", error.as_str_name().to_ascii_lowercase());
        }
    }
}
