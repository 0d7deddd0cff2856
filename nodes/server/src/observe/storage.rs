//! The gauges of volumes and of replicated buffers, by which an alert can tell that one is filling.

use featureops_connectors::warehouse::space::Space;
use featureops_serving::history::volumes::{Buffer, Volume, buffers, volumes};
use featureops_serving::host::Host;

/// A gauge with one label.
pub(super) struct Series {
    pub name: &'static str,
    pub help: &'static str,
    pub label: &'static str,
    pub values: Vec<(&'static str, u64)>,
}

pub(super) fn series(host: &Host) -> Vec<Series> {
    let volumes = volumes(host);
    let of_volumes = |name, help, value: fn(&Space) -> u64| {
        let measured = |volume: &Volume| {
            let space = volume.space.as_ref().ok().filter(|space| space.total > 0)?;
            Some((volume.name, value(space)))
        };
        Series {
            name,
            help,
            label: "volume",
            values: volumes.iter().filter_map(measured).collect(),
        }
    };

    let buffers = host.replica.read(buffers);
    let of_buffers = |name, help, value: fn(&Buffer) -> u64| Series {
        name,
        help,
        label: "buffer",
        values: buffers
            .iter()
            .map(|buffer| (buffer.name, value(buffer)))
            .collect(),
    };

    let mut all = vec![
        of_volumes(
            "volume_free_bytes",
            "free space for a folder that this node writes to",
            |space| space.free,
        ),
        of_volumes(
            "volume_size_bytes",
            "size of that folder's volume",
            |space| space.total,
        ),
        of_volumes(
            "volume_reserve_bytes",
            "free space below which the history and the export wait",
            |space| space.reserve(),
        ),
        of_buffers(
            "buffer_bytes",
            "size of the records that wait to be written or published",
            |buffer| buffer.bytes,
        ),
        of_buffers(
            "buffer_limit_bytes",
            "size at which a buffer drops new records",
            |buffer| buffer.max_bytes,
        ),
    ];
    all.retain(|series| !series.values.is_empty());
    all
}
