//! Writes a patched copy of a project, for a check that must not touch the original.

use std::io;
use std::path::Path;

use crate::remove::Removal;

/// Copies `project` without ignored files to `target`, and applies the patch of its subfolder `patched`.
/// `node_modules` folders are linked, not copied.
///
/// # Errors
/// A file cannot be read or written.
pub fn write_patched_copy(
    project: &Path,
    patched: &Path,
    removal: &Removal,
    target: &Path,
) -> io::Result<()> {
    let mut walk = ignore::WalkBuilder::new(project);
    walk.hidden(false).require_git(false);
    for entry in walk
        .filter_entry(|entry| !matches!(entry.file_name().to_str(), Some(".git" | "node_modules")))
        .build()
    {
        let entry = entry.map_err(io::Error::other)?;
        let (from, kind) = (entry.path(), entry.file_type());
        let to = target.join(from.strip_prefix(project).map_err(io::Error::other)?);
        if entry.depth() > 0 && entry.path_is_symlink() {
            link(&std::fs::read_link(from)?, &to)?;
        } else if kind.is_some_and(|kind| kind.is_dir()) {
            std::fs::create_dir_all(&to)?;
            if from.join("node_modules").is_dir() {
                link(&from.join("node_modules"), &to.join("node_modules"))?;
            }
        } else if kind.is_some_and(|kind| kind.is_file()) {
            std::fs::copy(from, to)?;
        }
    }
    let write =
        |change: &crate::Change| std::fs::write(target.join(patched).join(&change.path), &change.after);
    removal.changes.iter().try_for_each(write)
}

#[cfg(unix)]
fn link(original: &Path, link: &Path) -> io::Result<()> {
    std::os::unix::fs::symlink(original, link)
}

#[cfg(not(unix))]
fn link(original: &Path, link: &Path) -> io::Result<()> {
    std::os::windows::fs::symlink_dir(original, link)
}
