//! The switch of a flag whose safe variant is not the one that means off.

use featureops_proto::log::entry::Command;
use featureops_proto::v1::Flag;

use crate::access::changes::scheduled_flag;

/// Whether the command sets `disabled_serves_off`. The releases of feature level 9 would drop it, and serve the safe variant.
pub(crate) fn needs_level(command: &Command) -> bool {
    let serves_off = |flag: &Flag| flag.disabled_serves_off;
    match command {
        Command::SetFlag(set) => set.flag.iter().any(serves_off),
        Command::ImportFlags(import) => import.flags.iter().any(serves_off),
        Command::CreateSchedule(create) => scheduled_flag(create).is_some_and(serves_off),
        _ => false,
    }
}
