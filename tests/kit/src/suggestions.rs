//! Keeps the outputs of commands, so that `.ci/run` can check the commands that they suggest.
//!
//! The check itself is `tests/harness/suggestions.py`, which the Python tests use too.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::process::{Command, Output};

/// Saves an output that may suggest a command, if `SUGGESTIONS_FOLDER` names a folder.
/// The file's first line is `source`, the command that printed the output.
///
/// # Panics
/// The file cannot be written.
pub fn keep(source: &str, output: &str) {
    let Some(folder) = std::env::var_os("SUGGESTIONS_FOLDER") else {
        return;
    };
    if !output.contains("featureops ") {
        return;
    }

    // Equal outputs share one file.
    let mut hasher = DefaultHasher::new();
    output.hash(&mut hasher);
    let path = Path::new(&folder).join(format!("{:016x}", hasher.finish()));

    let content = format!("{}\n{output}", source.replace('\n', " "));
    let written = std::fs::write(&path, content);
    assert!(written.is_ok(), "{}: {written:?}", path.display());
}

/// Saves both outputs of a process that has ended, if its program is `featureops`.
pub fn keep_output(command: &Command, output: &Output) {
    if !Path::new(command.get_program()).ends_with("featureops") {
        return;
    }
    let arguments: Vec<_> = command
        .get_args()
        .map(|argument| argument.to_string_lossy())
        .collect();

    for stream in [&output.stdout, &output.stderr] {
        keep(&arguments.join(" "), &String::from_utf8_lossy(stream));
    }
}

/// Runs a command like [`Command::output`], and saves its output for the check.
pub trait CheckedOutput {
    /// # Errors
    /// The program cannot be started.
    fn checked_output(&mut self) -> std::io::Result<Output>;
}

impl CheckedOutput for Command {
    fn checked_output(&mut self) -> std::io::Result<Output> {
        let output = self.output()?;
        keep_output(self, &output);
        Ok(output)
    }
}
