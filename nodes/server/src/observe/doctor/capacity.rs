//! Warns before something is full: a collection, a volume, or the history while experiments need its files.

use featureops_automation::history::parts;
use featureops_automation::insights::standing_text;
use featureops_connectors::warehouse::space::Space;
use featureops_proto::unix_ms;
use featureops_serving::history::volumes::{DATA, Volume, volumes};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_text::format::{count_text, key_of};

use super::Finding;

/// The share of a limit from which it is near.
const NEAR: f64 = 0.8;

/// The free and the total bytes of the data folder's disk. `None` in a simulation, or if they cannot be read.
pub fn disk_bytes(host: &Host) -> Option<(u64, u64)> {
    let space = host
        .observe_process
        .then(|| Space::of(host.history_store.data_folder()).ok())??;
    Some((space.free, space.total))
}

fn space_text(volume: &Volume) -> String {
    match &volume.space {
        Err(cause) => format!("its free space is unknown, because {cause}"),
        Ok(Space { total: 0, .. }) => "its file system reports no size".to_owned(),
        Ok(space) => format!(
            "{} of {} MiB are free",
            count_text(space.free >> 20),
            count_text(space.total >> 20)
        ),
    }
}

fn volume_fault(volume: &Volume) -> Option<String> {
    let effect = match &volume.space {
        Ok(space) if !space.is_low() => return None,
        Ok(space) if volume.name != DATA => format!(
            ", and below {} MiB its events wait",
            count_text(space.reserve() >> 20)
        ),
        _ => String::new(),
    };

    Some(format!(
        "{} ({}): {}{effect}",
        volume.name,
        volume.folder.display(),
        space_text(volume)
    ))
}

pub(super) fn disk(host: &Host) -> Option<Finding> {
    let volumes = volumes(host);
    let data = volumes.first()?;
    let faults: Vec<String> = volumes.iter().filter_map(volume_fault).collect();

    // Folders on the data folder's volume are not listed again.
    let size = |volume: &Volume| volume.space.as_ref().ok().map(|space| space.total);
    let others = volumes
        .iter()
        .filter(|volume| size(volume) != size(data))
        .map(|volume| format!("; {}: {}", volume.name, space_text(volume)));

    Some(Finding::advice(
        "disk space",
        (!faults.is_empty()).then(|| faults.join("; ")),
        space_text(data) + &others.collect::<String>(),
        "free space or grow the volume; a node with a full data folder takes no writes, and events that wait are lost once their buffer is full",
    ))
}

pub(super) fn findings(host: &Host) -> Vec<Finding> {
    let disk = disk(host);
    host.replica
        .read(|state| [Some(limits(state)), history(state), disk])
        .into_iter()
        .flatten()
        .collect()
}

fn limits(state: &State) -> Finding {
    let near = state
        .capacities()
        .into_iter()
        .filter(|(_, held, most)| *held as f64 >= NEAR * *most as f64);
    let near: Vec<String> = near
        .map(|(name, held, most)| format!("{} of {} {name}", count_text(held), count_text(most)))
        .collect();
    Finding::advice(
        "limits",
        (!near.is_empty()).then(|| near.join("; ")),
        "no collection has reached 80% of its limit".to_owned(),
        "at the limit, new ones are refused; remove unused ones, as with 'featureops environment delete' or 'featureops token revoke'",
    )
}

fn history(state: &State) -> Option<Finding> {
    let settings = state
        .records_history()
        .then(|| featureops_serving::history::settings(state))?;
    let bytes: u64 = parts(state)
        .map(|part| part.files.values().sum::<u64>())
        .sum();
    let detail = format!(
        "{} of {} MiB",
        count_text(bytes.div_ceil(1 << 20)),
        count_text(settings.max_bytes >> 20)
    );

    let running = state
        .running_experiments()
        .into_iter()
        .filter_map(|running_experiment| state.experiment_by_number(running_experiment.experiment));

    let oldest = running
        .filter_map(|experiment| Some((unix_ms(experiment.start_time.as_ref()?), experiment.name)))
        .min();
    let fault = oldest.and_then(|(start_ms, name)| {
        let progress = state.history_progress(featureops_state::history::WRITER);
        if progress.deleted_ms >= start_ms {
            Some(format!(
                "the running experiment {} has lost events: {}",
                key_of(&name),
                progress.deleted_cause
            ))
        } else {
            (bytes as f64 >= NEAR * settings.max_bytes as f64).then(|| {
                format!(
                    "{detail}; at the limit the oldest files go, which the running experiment {} may need",
                    key_of(&name)
                )
            })
        }
    });
    let fault = fault.or_else(|| retention_fault(state));

    let remedy = "raise the limit with 'featureops history set --max-size' or '--retention', or stop the experiment";
    Some(Finding::advice("history size", fault, detail, remedy))
}

fn retention_fault(state: &State) -> Option<String> {
    let standing = state.retention_standings().into_iter().next()?;
    let cause = standing_text::cause(&standing, standing.reasons.first()?);
    Some(format!(
        "the running experiment {} will lose events: {cause}",
        key_of(&standing.name)
    ))
}
