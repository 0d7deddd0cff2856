//! The free space of a volume, and the two levels at which a node warns and stops writing files.

use std::io;
use std::path::Path;

const GIB: u64 = 1 << 30;

/// The size of a volume in bytes. Some network file systems report a total of 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    pub free: u64,
    pub total: u64,
}

impl Space {
    /// Of the volume that holds a folder, or that would hold it. Blocks while a network file system hangs.
    pub fn of(folder: &Path) -> io::Result<Self> {
        let folder = std::path::absolute(Path::new(".").join(folder))?;
        let disk = folder
            .ancestors()
            .map(|ancestor| rustix::fs::statvfs(ancestor).map_err(io::Error::from))
            .find(|found| !matches!(found, Err(error) if error.kind() == io::ErrorKind::NotFound))
            .unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()))?;

        Ok(Self {
            free: disk.f_bavail.saturating_mul(disk.f_frsize),
            total: disk.f_blocks.saturating_mul(disk.f_frsize),
        })
    }

    /// What the history and the export leave free. The log may be on the same volume, and must not be the one that finds it full.
    #[must_use]
    pub fn reserve(self) -> u64 {
        (self.total / 10).min(GIB)
    }

    /// Whether the reserve stays free after writing so many bytes.
    #[must_use]
    pub fn has_room(self, bytes: u64) -> bool {
        self.total == 0 || self.free >= bytes.saturating_add(self.reserve())
    }

    /// Whether less than a fifth is free, and less than 5 GiB. A large volume with a small share free still has room.
    #[must_use]
    pub fn is_low(self) -> bool {
        self.free < (self.total / 5).min(5 * GIB)
    }
}

/// Why nothing is written to a folder.
#[must_use]
pub fn lacks_room(folder: &str) -> String {
    format!("the volume of {folder} is nearly full; free some space, or grow it")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_of_any_size_is_low_long_before_writes_stop() {
        for total in (20..50).map(|power| 1_u64 << power) {
            let with_free = |free| Space { free, total };
            let reserve = with_free(0).reserve();
            let warned = with_free(2 * reserve - 1);

            assert!(warned.is_low(), "{warned:?}");
            assert!(warned.has_room(reserve / 2), "{warned:?}");
            assert!(!with_free(reserve).has_room(1));
            assert!(!with_free(total / 5).is_low());
        }
    }

    #[test]
    fn a_large_volume_is_low_only_below_five_gibibytes() {
        let with_free = |free| Space {
            free,
            total: 1000 * GIB,
        };

        assert!(!with_free(10 * GIB).is_low());
        assert!(with_free(4 * GIB).is_low());
    }

    #[test]
    fn a_volume_without_a_size_stops_nothing() {
        let unsized_volume = Space { free: 0, total: 0 };
        assert!(unsized_volume.has_room(GIB));
        assert!(!unsized_volume.is_low());
    }

    #[test]
    fn a_folder_that_does_not_exist_yet_is_on_its_parents_volume() {
        let total = |folder: &str| Space::of(Path::new(folder)).unwrap().total;
        assert_eq!(total("absent/below"), total("."));
    }
}
