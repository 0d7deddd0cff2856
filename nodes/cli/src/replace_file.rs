//! Writes a file that must never be left half written.

use std::path::Path;

use featureops_terminal::failure::Failure;

/// Replaces a file in one step, so that a crash leaves the old text or the new one.
pub fn replace_file(file: &Path, text: &str) -> Result<(), Failure> {
    let write = || -> std::io::Result<()> {
        // A link stays a link.
        let file = file.canonicalize().unwrap_or_else(|_| file.to_owned());
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let draft = file.with_file_name(format!(".{name}.new"));
        std::fs::write(&draft, text)?;
        std::fs::rename(draft, file)
    };
    write()
        .map_err(|error| Failure::refused(format!("{} cannot be written: {error}", file.display())))
}
