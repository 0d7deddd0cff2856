//! Decodes a stream into UTF-8 in which every line ends with a line feed.
//!
//! A byte order mark decides the encoding. Without one, it is the encoding that the caller names, or UTF-8.

use std::io::{self, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

use crate::options::Options;

const CHUNK_BYTES: u64 = 256 << 10;
const MAX_ROW_BYTES: usize = 64 << 20;

pub struct Decoded<'a> {
    source: &'a mut dyn Read,
    decoder: Decoder,
    /// Whether `--encoding` can change how this file is read.
    suggests_option: bool,
    /// An invalid byte follows the chunk. It is reported after the chunk is parsed, so that the error has the right line.
    is_invalid: bool,
    chunk: Cursor<Vec<u8>>,
    last: Option<u8>,
    source_ended: bool,
    /// The last line had no line break.
    pub unterminated: bool,
    /// The parser has read past the end.
    pub exhausted: bool,
    /// Bytes since the last row. The parser resets it.
    pub row_bytes: usize,
}

impl<'a> Decoded<'a> {
    pub fn new(source: &'a mut dyn Read, options: &Options) -> Result<Self, String> {
        let lookup = |label: &str| {
            Encoding::for_label_no_replacement(label.as_bytes()).ok_or_else(|| {
                format!(
                    "unknown encoding '{label}'; examples are utf-8, windows-1252 and shift_jis"
                )
            })
        };

        let encoding = options.encoding.as_deref().map_or(Ok(UTF_8), lookup)?;
        let mut text = Self {
            source,
            decoder: encoding.new_decoder(),
            suggests_option: options.has_encoding_option,
            is_invalid: false,
            chunk: Cursor::default(),
            last: None,
            source_ended: false,
            unterminated: false,
            exhausted: false,
            row_bytes: 0,
        };

        text.fill().map_err(super::message)?;
        if text.chunk.get_ref().iter().take(16).any(|byte| *byte == 0) {
            let option = if text.suggests_option {
                ", or read UTF-16 with --encoding utf-16le or utf-16be"
            } else {
                ""
            };
            return Err(format!(
                "is binary, UTF-32, or UTF-16 without a byte order mark; save it as UTF-8 CSV, JSON Lines, xlsx or Parquet{option}"
            ));
        }

        Ok(text)
    }

    /// The start of the text, before anything is read.
    pub fn sample(&self) -> String {
        String::from_utf8_lossy(self.chunk.get_ref()).into_owned()
    }

    fn fill(&mut self) -> io::Result<()> {
        let mut bytes = std::mem::take(self.chunk.get_mut());
        bytes.clear();
        let count = (&mut self.source).take(CHUNK_BYTES).read_to_end(&mut bytes);
        let count = count.map_err(|error| io::Error::other(super::unreadable(error)))?;
        self.source_ended = (count as u64) < CHUNK_BYTES;
        if self.last.is_none() && Encoding::for_bom(&bytes).is_some() {
            self.suggests_option = false;
        }

        let decoder = &mut self.decoder;
        let capacity = decoder.max_utf8_buffer_length_without_replacement(count);
        let mut text = String::with_capacity(capacity.unwrap_or_default());
        let (result, _) =
            decoder.decode_to_string_without_replacement(&bytes, &mut text, self.source_ended);
        self.is_invalid = result != DecoderResult::InputEmpty;

        let mut decoded = text.into_bytes();
        self.normalize_line_ends(&mut decoded);
        self.chunk = Cursor::new(decoded);
        Ok(())
    }

    fn invalid_text(&self) -> io::Error {
        let encoding = self.decoder.encoding().name();
        let option = if self.suggests_option {
            ", or name its encoding with --encoding, such as windows-1252 or shift_jis"
        } else {
            ""
        };
        io::Error::other(format!(
            "has bytes that are not valid {encoding}; save the file as UTF-8{option}"
        ))
    }

    fn normalize_line_ends(&mut self, bytes: &mut Vec<u8>) {
        let mut after_return = self.last == Some(b'\r');
        self.last = bytes.last().copied().or(self.last);
        if after_return || bytes.contains(&b'\r') {
            bytes.retain_mut(|byte| {
                let keep = !(after_return && *byte == b'\n');
                after_return = *byte == b'\r';
                if after_return {
                    *byte = b'\n';
                }
                keep
            });
        }
        if self.source_ended && !self.is_invalid && !matches!(self.last, None | Some(b'\n' | b'\r'))
        {
            self.unterminated = true;
            bytes.push(b'\n');
        }
    }
}

impl Read for Decoded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.row_bytes > MAX_ROW_BYTES {
            return Err(io::Error::other(format!(
                "a row or JSON array is longer than {} MiB; look for an unclosed quote, or use JSON Lines",
                MAX_ROW_BYTES >> 20
            )));
        }
        while self.chunk.position() >= self.chunk.get_ref().len() as u64 {
            if self.is_invalid {
                return Err(self.invalid_text());
            }
            if self.source_ended {
                break;
            }
            self.fill()?;
        }
        let count = self.chunk.read(buffer)?;
        self.row_bytes += count;
        self.exhausted = count == 0;
        Ok(count)
    }
}
