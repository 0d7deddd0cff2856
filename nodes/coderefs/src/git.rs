//! What Git knows about a folder that a walk through it does not show.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Empty outside a repository. Inside one, fails with the reason why Git gave no list.
fn listed_files(folder: &Path, options: &[&str]) -> Result<Vec<String>, String> {
    if !folder.is_dir() || !folder.ancestors().any(|top| top.join(".git").exists()) {
        return Ok(Vec::new());
    }

    let mut git = Command::new("git");
    git.arg("-C")
        .arg(folder)
        .args(["-c", "core.fsmonitor=false", "ls-files", "-z"])
        .args(options);
    let output = git
        .output()
        .map_err(|error| format!("git cannot be run ({error}); install it"))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        let words: Vec<&str> = said.split_whitespace().collect();
        return Err(format!("git failed: {:.500}", words.join(" ")));
    }

    Ok(String::from_utf8_lossy(&output.stdout)
        .split_terminator('\0')
        .map(str::to_owned)
        .collect())
}

/// Files that are committed although they match an ignore rule, relative to the folder.
pub fn tracked_but_ignored(folder: &Path) -> Result<Vec<PathBuf>, String> {
    let listed = listed_files(folder, &["--cached", "--ignored", "--exclude-standard"])?;
    Ok(listed.into_iter().map(PathBuf::from).collect())
}

/// Submodules that are not checked out, relative to the folder.
pub fn missing_submodules(folder: &Path) -> Result<Vec<String>, String> {
    let staged = listed_files(folder, &["--stage"])?;
    let submodules = staged
        .iter()
        .filter_map(|entry| Some(entry.strip_prefix("160000 ")?.split_once('\t')?.1));
    let is_empty = |path: &&str| {
        folder
            .join(path)
            .read_dir()
            .map_or(true, |mut entries| entries.next().is_none())
    };
    Ok(submodules.filter(is_empty).map(str::to_owned).collect())
}

/// Files that a sparse checkout leaves out, relative to the folder.
pub fn left_out(folder: &Path) -> Result<Vec<PathBuf>, String> {
    let tagged = listed_files(folder, &["-t"])?;
    let skipped = tagged.iter().filter_map(|entry| entry.strip_prefix("S "));
    Ok(skipped
        .filter(|path| !folder.join(path).exists())
        .map(PathBuf::from)
        .collect())
}
