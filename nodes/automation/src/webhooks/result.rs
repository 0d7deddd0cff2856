//! Adds an experiment's result to the events about its end, its promotion and its proposals.

use std::sync::LazyLock;

use featureops_proto::v1::{ExperimentResult, WebhookEvent};
use featureops_state::State;
use featureops_state::store::Resource as _;
use featureops_text::format::key_of;
use featureops_text::internal::result::reading_title;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};

use super::events::EXPERIMENT_STOP;

static DESCRIPTOR: LazyLock<Option<MessageDescriptor>> = LazyLock::new(|| {
    DescriptorPool::decode(featureops_proto::COMPACT_DESCRIPTORS)
        .ok()?
        .get_message_by_name("featureops.v1.ExperimentResult")
});

/// The result that belongs in the event, if any. It is that of the experiment's deciding phase.
pub(super) fn of(
    state: &State,
    environment: &str,
    event: &WebhookEvent,
) -> Option<ExperimentResult> {
    let experiment = match event.r#type.as_str() {
        EXPERIMENT_STOP => event.resource.clone(),
        "decision.promote" | "decision.proposed" | "decision.stop" => {
            state
                .decision(environment, key_of(&event.resource).parse().ok()?)?
                .experiment
        }
        _ => return None,
    };
    crate::insights::overall::result(state, environment, key_of(&experiment))
}

/// The summary, followed by the reading and the headline.
pub(super) fn with_headline(summary: &str, result: &ExperimentResult) -> String {
    format!(
        "{}. {}: {}",
        summary.trim_end_matches('.'),
        reading_title(result.reading()),
        result.headline
    )
}

/// Drops the result's details, and at last the result, until the event can be stored.
pub(super) fn shorten(event: &mut WebhookEvent) {
    let cuts: [fn(&mut ExperimentResult); 4] = [
        |result| {
            (
                result.notes,
                result.segments,
                result.outlook,
                result.after_stop,
            ) = Default::default()
        },
        |result| {
            result
                .variants
                .retain(|variant| variant.variant == result.variant)
        },
        |result| result.metrics.truncate(1),
        |result| result.metrics.clear(),
    ];

    for cut in cuts {
        if event.encoded_len() > WebhookEvent::MAX_BYTES {
            event.result.iter_mut().for_each(cut);
        }
    }

    if event.encoded_len() > WebhookEvent::MAX_BYTES {
        event.result = None;
    }
}

/// As the HTTP API writes it.
pub(super) fn json(result: &ExperimentResult) -> Option<serde_json::Value> {
    serde_json::to_value(
        DynamicMessage::decode(DESCRIPTOR.clone()?, result.encode_to_vec().as_slice()).ok()?,
    )
    .ok()
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::experiment_result::Reading;
    use featureops_proto::v1::{MetricCell, MetricResult};

    use super::*;

    #[test]
    fn a_large_result_keeps_its_headline_and_primary_metric() {
        let cell = MetricCell {
            variant: "v".repeat(60),
            ..Default::default()
        };

        let result = ExperimentResult {
            reading: Reading::Mixed.into(),
            headline: "Revenue falls.".into(),
            metrics: vec![
                MetricResult {
                    cells: vec![cell; 32],
                    ..Default::default()
                };
                33
            ],
            ..Default::default()
        };

        assert_eq!(
            with_headline("It ended.", &result),
            "It ended. Mixed result: Revenue falls."
        );

        let mut event = WebhookEvent {
            result: Some(result),
            ..Default::default()
        };

        shorten(&mut event);
        assert!(event.encoded_len() <= WebhookEvent::MAX_BYTES);
        let sent = json(&event.result.unwrap()).unwrap();
        assert_eq!(
            [&sent["reading"], &sent["headline"]],
            ["MIXED", "Revenue falls."]
        );

        assert_eq!(sent["metrics"].as_array().unwrap().len(), 1);
    }
}
