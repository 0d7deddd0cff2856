//! Recognizes an input by its first bytes and runs the parser for its format.

mod commits;
mod delimited;
mod dictionary;
mod encoding;
mod folder;
mod header;
mod json;
mod parquet;
mod sink;
mod workbook;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use encoding::Decoded;
pub use sink::Sink;
use xxhash_rust::xxh3::Xxh3Default;

use crate::options::{Format, Header};
use crate::{progress, reading};

fn message(error: impl std::fmt::Display) -> String {
    error.to_string()
}

fn unreadable(error: io::Error) -> String {
    format!("could not be read; is it damaged or cut off? ({error})")
}

pub fn read_path(path: &Path, sink: &mut Sink) -> Result<(), String> {
    let parts = if path.is_dir() {
        folder::parts(path)?
    } else {
        vec![path.to_owned()]
    };

    sink.progress = progress::bar(
        parts
            .iter()
            .filter_map(|part| part.metadata().ok())
            .map(|data| data.len())
            .sum(),
    );

    let mut hash = Xxh3Default::new();
    for part in &parts {
        let relative = part.strip_prefix(path).unwrap_or(part);
        sink.start_part(relative.display().to_string(), folder::partition(relative))?;
        read_part(part, &mut hash, sink).map_err(|error| {
            if part == path {
                error
            } else {
                format!("{}: {error}", relative.display())
            }
        })?;
    }

    sink.metadata.digest = hash.digest128();
    Ok(())
}

pub fn read_bytes(mut bytes: &[u8], sink: &mut Sink) -> Result<(), String> {
    sink.metadata.digest = xxhash_rust::xxh3::xxh3_128(bytes);
    decompress(&mut bytes, None, sink)
}

fn read_part(path: &Path, hash: &mut Xxh3Default, sink: &mut Sink) -> Result<(), String> {
    let mut source = sink.progress.wrap_read(reading::open(path)?);
    let file = Some(path).filter(|path| path.is_file());
    if !sink.options.digest {
        return decompress(&mut source, file, sink);
    }
    let mut source = Hashed { source, hash };
    decompress(&mut source, file, sink)?;
    io::copy(&mut source, &mut io::sink())
        .map(drop)
        .map_err(message)
}

struct Hashed<'a, R> {
    source: R,
    hash: &'a mut Xxh3Default,
}

impl<R: Read> Read for Hashed<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.hash.update(buffer.get(..count).unwrap_or_default());
        Ok(count)
    }
}

fn magic(source: &mut dyn Read) -> Result<Vec<u8>, String> {
    let mut start = Vec::new();
    source.take(4).read_to_end(&mut start).map_err(unreadable)?;
    Ok(start)
}

fn decompress(source: &mut dyn Read, file: Option<&Path>, sink: &mut Sink) -> Result<(), String> {
    let start = magic(source)?;
    let mut source = start.as_slice().chain(source);
    match start.as_slice() {
        [0x1f, 0x8b, ..] => parse(&mut flate2::read::MultiGzDecoder::new(source), None, sink),
        [0x28, 0xb5, 0x2f, 0xfd] => parse(
            &mut zstd::Decoder::new(source).map_err(message)?,
            None,
            sink,
        ),
        _ => parse(&mut source, file, sink),
    }
}

fn parse(source: &mut dyn Read, file: Option<&Path>, sink: &mut Sink) -> Result<(), String> {
    let start = magic(source)?;
    let mut source = start.as_slice().chain(source);
    sink.metadata.position_name = "row";
    match start.as_slice() {
        b"PAR1" => parquet::read(seekable(&mut source, file).map_err(message)?, sink),
        b"PK\x03\x04" => workbook::read(seekable(&mut source, file).map_err(message)?, sink),
        b"\xd0\xcf\x11\xe0" => {
            Err("is an .xls or password-protected workbook; save it as .xlsx or CSV".to_owned())
        }
        b"BZh9" | b"\xfd7zX" | b"7z\xbc\xaf" => {
            Err("uses a compression other than gzip or zstd; decompress it first".to_owned())
        }
        _ => parse_text(&mut source, file, sink),
    }
}

/// Parquet and xlsx keep their index at the end, so a pipe is copied to a temporary file.
fn seekable(source: &mut dyn Read, file: Option<&Path>) -> io::Result<File> {
    if let Some(path) = file {
        return File::open(path);
    }
    let mut copy = tempfile::tempfile()?;
    io::copy(source, &mut copy)?;
    io::Seek::rewind(&mut copy)?;
    Ok(copy)
}

fn parse_text(source: &mut dyn Read, file: Option<&Path>, sink: &mut Sink) -> Result<(), String> {
    let mut text = Decoded::new(source, &sink.options)?;
    let sample = text.sample();
    let start: String = sample
        .chars()
        .filter(|each| !each.is_whitespace())
        .take(2)
        .collect();

    let named_json = file
        .and_then(Path::extension)
        .is_some_and(|ending| ending == "jsonl" || ending == "ndjson");
    let is_json = sink.options.header != Header::WholeLines
        && (named_json || matches!(start.as_str(), "{\"" | "{}" | "[{" | "[]" | "[\""));
    sink.metadata.position_name = "line";
    match sink
        .options
        .format
        .unwrap_or(if is_json { Format::Json } else { Format::Csv })
    {
        Format::Json if start == "[{" || (start.starts_with('[') && !named_json) => {
            json::read_array(&mut text, sink)
        }
        Format::Json => json::read_lines(&mut text, sink),
        Format::Csv => delimited::read(&mut text, &sample, sink),
    }
}
