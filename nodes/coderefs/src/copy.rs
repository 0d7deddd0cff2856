//! Writes a patched copy of a project, for a check that must not touch the original.
//!
//! The copy has no ignored files, except for links to installed Node.js packages. npm workspaces, and Python packages with
//! a `pyproject.toml` or `setup.py`, resolve to the copy.

use std::io;
use std::path::{Path, PathBuf};

use crate::remove::Removal;

/// Copies `project` without ignored files to `target`, and applies the patch of its subfolder `patched`.
/// Installed Node.js packages are linked, not copied. Returns the copy's Python source folders, which must come first in
/// `PYTHONPATH`, because an editable installation points to the original.
///
/// # Errors
/// A file cannot be read or written.
pub fn write_patched_copy(
    project: &Path,
    patched: &Path,
    removal: &Removal,
    target: &Path,
) -> io::Result<Vec<PathBuf>> {
    let mut python_folders = Vec::new();
    let mut walk = ignore::WalkBuilder::new(project);
    walk.hidden(false).require_git(false);
    for entry in walk
        .filter_entry(|entry| !matches!(entry.file_name().to_str(), Some(".git" | "node_modules")))
        .build()
    {
        let entry = entry.map_err(io::Error::other)?;
        let from = entry.path();
        let kind = entry.file_type();
        let to = target.join(from.strip_prefix(project).map_err(io::Error::other)?);
        if entry.depth() > 0 && entry.path_is_symlink() {
            link(&std::fs::read_link(from)?, &to)?;
        } else if kind.is_some_and(|kind| kind.is_dir()) {
            std::fs::create_dir_all(&to)?;
            if from.join("node_modules").is_dir() {
                link_packages(&from.join("node_modules"), project, target)?;
            }
            if ["pyproject.toml", "setup.py", "setup.cfg"]
                .iter()
                .any(|name| from.join(name).is_file())
            {
                python_folders.extend([to.join("src"), to]);
            }
        } else if kind.is_some_and(|kind| kind.is_file()) {
            std::fs::copy(from, to)?;
        }
    }

    // The scan has already said so if Git fails.
    for path in crate::git::tracked_but_ignored(project).unwrap_or_default() {
        let from = project.join(&path);
        let to = target.join(&path);
        if from.is_file() && !path.iter().any(|part| part == "node_modules") {
            std::fs::create_dir_all(to.parent().unwrap_or(target))?;
            std::fs::copy(from, to)?;
        }
    }

    for change in &removal.changes {
        std::fs::write(target.join(patched).join(&change.path), &change.after)?;
    }
    Ok(python_folders)
}

/// Links each package in a folder of `project`. A workspace's own packages are linked to their copies.
fn link_packages(folder: &Path, project: &Path, target: &Path) -> io::Result<()> {
    let copy = target.join(folder.strip_prefix(project).map_err(io::Error::other)?);
    std::fs::create_dir_all(&copy)?;
    for entry in folder.read_dir()? {
        let (name, path) = entry.map(|entry| (entry.file_name(), entry.path()))?;
        let real = path.canonicalize().unwrap_or_else(|_| path.clone());
        match real.strip_prefix(project) {
            Ok(relative_path) if !relative_path.iter().any(|part| part == "node_modules") => {
                link(&target.join(relative_path), &copy.join(name))?
            }
            _ if name.to_string_lossy().starts_with('@') && !path.is_symlink() && path.is_dir() => {
                link_packages(&path, project, target)?
            }
            _ => link(&path, &copy.join(name))?,
        }
    }
    Ok(())
}

#[cfg(unix)]
fn link(original: &Path, link: &Path) -> io::Result<()> {
    std::os::unix::fs::symlink(original, link)
}

#[cfg(not(unix))]
fn link(original: &Path, link: &Path) -> io::Result<()> {
    std::os::windows::fs::symlink_dir(original, link)
}
