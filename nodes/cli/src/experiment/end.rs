//! `experiment stop`: ends an experiment and says what its users get from now on.

use featureops_api::rpc::experiment_service_client::ExperimentServiceClient;
use featureops_proto::Collection::Experiments;
use featureops_proto::v1;

use super::{ChangeArgs, check, status};
use crate::failure::Failure;
use crate::page::Tone;
use crate::session::{Session, progress, verb};

pub async fn run(
    session: &Session,
    key: &str,
    ship: Option<String>,
    change: ChangeArgs,
) -> Result<(), Failure> {
    let (id, dry_run) = (change.write.request.id()?, change.write.dry_run);
    let request = v1::StopExperimentRequest {
        name: session.name(Experiments, key)?,
        serve: ship.clone(),
        request_id: id.clone(),
        validate_only: dry_run,
        etag: change.etag.unwrap_or_default(),
    };
    let stopped = session
        .client
        .write(&id, request, |channel, request| async move {
            ExperimentServiceClient::new(channel).stop_experiment(request).await
        })
        .await?;
    // The stop has succeeded even if these reads fail. A draft never held its flag.
    let flag = crate::flag::fetch(session, &stopped.flag).await.ok().filter(|_| stopped.start_time.is_some());
    let verdicts = status::fetch(session, key).await.map(|status| status.decisions).unwrap_or_default();
    let default = ship.clone().or_else(|| flag.as_ref()?.default_variant.clone());
    session.show(&stopped, |page| {
        page.line(Tone::Good, format!("{} experiment {key}", verb(dry_run, "stopped", "would stop")));
        let Some(flag) = &flag else { return };
        let default = default.as_deref().unwrap_or("the code default");
        let served = match &flag.safe_variant {
            Some(safe) if flag.trip.is_some() => {
                format!("{safe} while it is tripped, and {default} once resumed")
            }
            _ if flag.disabled => {
                format!("the code default while it is disabled, and {default} once enabled")
            }
            _ => format!("{default} by default"),
        };
        page.line(
            Tone::Plain,
            format!("flag {} {} {served}", stopped.flag, verb(dry_run, "now serves", "would serve")),
        );
    })?;
    if let Some(variant) = &ship {
        check::warn_of_partial_shipping(session, key, variant).await;
    }
    for v1::ArmVerdict { variant, verdict, reason, .. } in &verdicts {
        let served = default.as_ref() == Some(variant);
        let contextual = stopped.bandit.as_ref().is_some_and(v1::BanditSettings::is_contextual);
        if verdict == "ship" && contextual && variant == featureops_proto::PERSONALIZED_ARM {
            progress(&format!(
                "warning: a stopped experiment no longer personalizes; a paused one does. {reason}"
            ));
        } else if verdict == "ship" && !served {
            let command = if dry_run {
                format!("experiment stop {key} --ship {variant}")
            } else {
                format!("flag set {} --update --default {variant}", stopped.flag)
            };
            progress(&format!(
                "warning: the winner is not shipped. {reason} To ship it: featureops {command}"
            ));
        } else if verdict == "kill" && served {
            progress(&format!("warning: {reason}"));
        }
    }
    Ok(())
}
