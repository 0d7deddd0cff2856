//! The names by which people know flags and metrics, beside their keys.

use featureops_proto::log::entry::Command;
use featureops_proto::v1::Flag;

use crate::access::changes::scheduled_flag;
use crate::replay::levels;

/// The feature level from which flags and metrics have a display name.
pub(crate) const LEVEL: u32 = levels::DISPLAY_NAMES;
pub(crate) const MAX_BYTES: usize = 128;

/// Whether the command sets a display name, which the releases of feature level 8 would drop.
pub(crate) fn needs_level(command: &Command) -> bool {
    let is_named = |flag: &Flag| !flag.display_name.is_empty();
    match command {
        Command::SetFlag(set) => set.flag.iter().any(is_named),
        Command::ImportFlags(import) => import.flags.iter().any(is_named),
        Command::CreateSchedule(create) => scheduled_flag(create).is_some_and(is_named),
        Command::SetMetric(set) => set
            .metric
            .iter()
            .any(|metric| !metric.display_name.is_empty()),
        _ => false,
    }
}
