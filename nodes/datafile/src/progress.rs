//! How far a long file is read, on a terminal; silent for everybody else.

use std::io::{IsTerminal, Read, Write, stderr};

/// Less than this is read before anybody wonders.
const SILENT: u64 = 64 << 20;
/// Steps of the bar.
const WIDTH: u64 = 30;

/// A bar on standard error, which leaves no trace.
#[derive(Debug)]
pub struct Progress {
    /// Whether somebody sees it.
    on: bool,
    /// Bytes, where they are known beforehand.
    total: Option<u64>,
    done: u64,
    /// At which it was drawn last.
    drawn: u64,
}

impl Progress {
    /// For a source of so many bytes.
    #[must_use]
    pub fn new(total: Option<u64>) -> Self {
        let long = total.is_none_or(|total| total > SILENT);
        Self { on: long && stderr().is_terminal(), total, done: 0, drawn: 0 }
    }

    /// So many more bytes were read.
    pub fn add(&mut self, bytes: u64) {
        self.done += bytes;
        let step = self.total.map_or(SILENT, |total| total / 100);
        if self.on && self.done >= self.drawn + step && self.done > SILENT / 4 {
            self.drawn = self.done;
            // Nobody reading it is no reason to stop.
            let _ = stderr().write_all(format!("\r\x1b[K{}", bar(self.done, self.total)).as_bytes());
        }
    }
}

/// What stands on the terminal.
fn bar(done: u64, total: Option<u64>) -> String {
    let mib = done >> 20;
    let Some(total) = total.filter(|total| *total > 0) else { return format!("{mib} MiB read") };
    let share = (done as f64 / total as f64).min(1.0);
    let full = (share * WIDTH as f64) as usize;
    format!(
        "{}{} {:3.0} %  {mib} of {} MiB",
        "█".repeat(full),
        "░".repeat(WIDTH as usize - full),
        share * 100.0,
        total >> 20
    )
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.drawn > 0 {
            let _ = stderr().write_all(b"\r\x1b[K");
        }
    }
}

/// A source whose bytes are counted.
#[derive(Debug)]
pub struct Watched<R> {
    pub source: R,
    pub progress: Progress,
}

impl<R: Read> Read for Watched<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.progress.add(count as u64);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_says_how_far() {
        assert_eq!(bar(256 << 20, Some(1 << 30)), "███████░░░░░░░░░░░░░░░░░░░░░░░  25 %  256 of 1024 MiB");
        assert_eq!(bar(300 << 20, None), "300 MiB read");
        // A file that grew while it was read.
        assert!(bar(2 << 30, Some(1 << 30)).contains("100 %"));
    }
}
