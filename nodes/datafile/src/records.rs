//! Bytes of a CSV file as records, without copying or checking what nobody asks for.
//!
//! ```text
//!   source ─> buffer ─> the next line, its fields' places        most records: no quotes in them
//!                    └> csv-core, the same state machine as `csv`  a record with a quote
//! ```
//!
//! The same records as the `csv` crate gives: lines end with LF, CRLF or CR, empty ones are no records, a quote counts where a field
//! begins. What is found does not depend on how the source cuts its bytes.

use std::io::Read;

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};

/// Read at once; little where tests look for what a block's end may do.
const BLOCK: usize = if cfg!(test) { 64 } else { 1 << 18 };
/// Largest record. Beyond it a quote was opened and never closed, or it is no such file.
const RECORD_MAX: usize = 64 << 20;

/// Where a field lies.
type Span = (u32, u32);

/// A source of records.
pub struct Records<R> {
    source: R,
    buffer: Vec<u8>,
    /// Of the buffer, the part that is filled and not yet given out.
    from: usize,
    to: usize,
    ended: bool,
    /// The source's last byte.
    last: u8,
    delimiter: u8,
    spans: Vec<Span>,
    quoted: Quoted,
    /// Lines that ended.
    lines: u64,
    /// The last of them by CR: an LF behind it ends none.
    returned: bool,
}

/// For records with quotes.
struct Quoted {
    reader: Reader,
    text: Vec<u8>,
    ends: Vec<usize>,
}

/// One record.
#[derive(Debug, Clone, Copy)]
pub struct Record<'a> {
    text: &'a [u8],
    spans: &'a [Span],
}

impl<'a> Record<'a> {
    /// Fields.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.spans.len()
    }

    /// A field; nothing where there is none.
    #[must_use]
    #[inline]
    pub fn field(&self, at: usize) -> &'a [u8] {
        let (from, to) = self.spans.get(at).copied().unwrap_or_default();
        self.text.get(from as usize..to as usize).unwrap_or_default()
    }
}

/// How the search for a record's end ended.
enum Found {
    /// With so many bytes, the line's end included.
    Line(usize),
    /// At a field that begins with a quote.
    Quote,
    /// Nowhere: there must be more.
    Nothing,
}

/// The fields of the line at the start of `bytes`.
#[inline(always)]
fn line(bytes: &[u8], delimiter: u8, spans: &mut Vec<Span>) -> Found {
    spans.clear();
    let mut from = 0;
    for (at, byte) in bytes.iter().enumerate() {
        // Nearly all bytes of data are letters, digits, points and signs, and those lie above all of the others.
        if *byte > b',' && *byte != delimiter {
            continue;
        }
        if *byte == delimiter {
            spans.push((from, at as u32));
            from = at as u32 + 1;
        } else if *byte == b'\n' || *byte == b'\r' {
            spans.push((from, at as u32));
            return Found::Line(at + 1);
        } else if *byte == b'"' && from == at as u32 {
            return Found::Quote;
        }
    }
    Found::Nothing
}

impl<R: Read> Records<R> {
    /// Takes over a source whose first bytes were read already.
    pub fn new(source: R, start: Vec<u8>, delimiter: u8) -> Self {
        Self {
            source,
            from: 0,
            to: start.len(),
            ended: false,
            last: start.last().copied().unwrap_or(b'\n'),
            buffer: start,
            delimiter,
            spans: Vec::new(),
            quoted: Quoted {
                reader: ReaderBuilder::new().delimiter(delimiter).build(),
                text: vec![0; 1 << 12],
                ends: vec![0; 1 << 7],
            },
            lines: 0,
            returned: false,
        }
    }

    /// Whether the source ended within a line.
    #[must_use]
    pub const fn unfinished(&self) -> bool {
        self.last != b'\n' && self.last != b'\r'
    }

    /// The line at which the record that was given last ends, the first being 1.
    #[must_use]
    pub const fn line(&self) -> u64 {
        self.lines
    }

    /// More of the source, behind what is not yet given out.
    fn fill(&mut self) -> Result<(), String> {
        if self.to - self.from > RECORD_MAX {
            return Err(format!(
                "line {}: a row is longer than {} MiB; is a quote opened there and never closed?",
                self.lines + 1,
                RECORD_MAX >> 20
            ));
        }
        self.buffer.copy_within(self.from..self.to, 0);
        (self.from, self.to) = (0, self.to - self.from);
        // A record that did not fit asks for twice the room, so that it is not searched too often.
        let room = self.to.max(BLOCK);
        if self.buffer.len() < self.to + room {
            self.buffer.resize(self.to + room, 0);
        }
        while !self.ended {
            match self.source.read(self.buffer.get_mut(self.to..).unwrap_or_default()) {
                Ok(0) => self.ended = true,
                Ok(count) => {
                    self.to += count;
                    self.last = self.buffer.get(self.to - 1).copied().unwrap_or(b'\n');
                    break;
                }
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        Ok(())
    }

    /// The next record.
    ///
    /// # Errors
    /// The source cannot be read, or its row has no end.
    #[inline(always)]
    pub fn next(&mut self) -> Result<Option<Record<'_>>, String> {
        loop {
            let rest = self.buffer.get(self.from..self.to).unwrap_or_default();
            match line(rest, self.delimiter, &mut self.spans) {
                // An empty line, or the second half of CRLF.
                Found::Line(1) => {
                    let returned = rest.first() == Some(&b'\r');
                    self.lines += u64::from(returned || !self.returned);
                    self.returned = returned;
                    self.from += 1;
                }
                Found::Line(length) => {
                    self.lines += 1;
                    self.returned = rest.get(length - 1) == Some(&b'\r');
                    let from = self.from;
                    self.from += length;
                    let text = self.buffer.get(from..self.from).unwrap_or_default();
                    return Ok(Some(Record { text, spans: &self.spans }));
                }
                Found::Quote => {
                    if let Some(length) = self.quoted.read(rest, self.ended, &mut self.spans) {
                        let own = rest.get(..length).unwrap_or_default();
                        let count = |end: u8| own.iter().filter(|byte| **byte == end).count() as u64;
                        self.returned = own.last() == Some(&b'\r');
                        // The source's last line may have no end.
                        let open = !self.returned && own.last() != Some(&b'\n');
                        self.lines += count(b'\n').max(count(b'\r')) + u64::from(open);
                        self.from += length;
                        return Ok(Some(Record { text: &self.quoted.text, spans: &self.spans }));
                    }
                    self.fill()?;
                }
                Found::Nothing if self.ended => {
                    if rest.is_empty() {
                        return Ok(None);
                    }
                    self.lines += 1;
                    let begun = self.spans.last().map_or(0, |(_, to)| to + 1);
                    self.spans.push((begun, rest.len() as u32));
                    let from = self.from;
                    self.from = self.to;
                    let text = self.buffer.get(from..self.to).unwrap_or_default();
                    return Ok(Some(Record { text, spans: &self.spans }));
                }
                Found::Nothing => self.fill()?,
            }
        }
    }
}

impl Quoted {
    /// The record at the start of `bytes`: its length there, or nothing when it goes on behind them.
    fn read(&mut self, bytes: &[u8], ended: bool, spans: &mut Vec<Span>) -> Option<usize> {
        loop {
            self.reader.reset();
            let (mut result, mut read, mut written, mut fields) =
                self.reader.read_record(bytes, &mut self.text, &mut self.ends);
            if result == ReadRecordResult::InputEmpty {
                if !ended {
                    return None;
                }
                // Nothing more: the record ends here.
                let text = self.text.get_mut(written..).unwrap_or_default();
                let ends = self.ends.get_mut(fields..).unwrap_or_default();
                let more = self.reader.read_record(&[], text, ends);
                (result, read, written, fields) = (more.0, read + more.1, written + more.2, fields + more.3);
            }
            match result {
                ReadRecordResult::OutputFull => self.text.resize(self.text.len() * 2, 0),
                ReadRecordResult::OutputEndsFull => self.ends.resize(self.ends.len() * 2, 0),
                _ => {
                    spans.clear();
                    let mut from = 0;
                    for end in self.ends.get(..fields).unwrap_or_default() {
                        spans.push((from, *end as u32));
                        from = *end as u32;
                    }
                    debug_assert!(from as usize <= written);
                    return Some(read);
                }
            }
        }
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A source that gives a few bytes at a time.
    pub struct Drops<'a>(pub &'a [u8], pub usize);

    impl Read for Drops<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
            let count = self.1.min(self.0.len()).min(buffer.len());
            buffer[..count].copy_from_slice(&self.0[..count]);
            self.0 = &self.0[count..];
            Ok(count)
        }
    }

    fn ours(text: &[u8], drops: usize, delimiter: u8) -> Vec<Vec<Vec<u8>>> {
        let mut records = Records::new(Drops(text, drops), Vec::new(), delimiter);
        let mut all = Vec::new();
        while let Some(record) = records.next().unwrap() {
            all.push((0..record.len()).map(|at| record.field(at).to_vec()).collect());
        }
        all
    }

    fn theirs(text: &[u8], delimiter: u8) -> Vec<Vec<Vec<u8>>> {
        let mut reader = csv::ReaderBuilder::new()
            .has_headers(false)
            .flexible(true)
            .delimiter(delimiter)
            .from_reader(text);
        reader.byte_records().map(|record| record.unwrap().iter().map(<[u8]>::to_vec).collect()).collect()
    }

    #[test]
    fn records_are_those_of_the_csv_crate_however_the_bytes_come() {
        // Every text of up to five of these bytes: all ways in which quotes, ends of lines and separators can meet.
        let bytes = b"a,\"\n\r;";
        let mut texts: Vec<Vec<u8>> = vec![Vec::new()];
        let mut first = 0;
        for _ in 0..5 {
            let last = texts.len();
            for at in first..last {
                for byte in bytes {
                    let mut text = texts[at].clone();
                    text.push(*byte);
                    texts.push(text);
                }
            }
            first = last;
        }
        for text in &texts {
            let expected = theirs(text, b',');
            for drops in [1, 2, 100] {
                assert_eq!(
                    ours(text, drops, b','),
                    expected,
                    "{:?} by {drops}",
                    String::from_utf8_lossy(text)
                );
            }
        }
        let text = b"\"a;\"\"b\";'c'\r\n\r\nd;e\r\n1;2";
        assert_eq!(ours(text, 3, b';'), theirs(text, b';'));
    }

    #[test]
    fn lines_are_counted_for_whoever_looks_for_a_row() {
        for (text, lines) in [
            (&b"a,b\n1,2\n\n3,4\n"[..], vec![1, 2, 4]),
            (&b"a,b\r\n1,2\r\n3,4"[..], vec![1, 2, 3]),
            (&b"a\r1\r2\r"[..], vec![1, 2, 3]),
        ] {
            for drops in [1, 5, 100] {
                let mut records = Records::new(Drops(text, drops), Vec::new(), b',');
                let mut found = Vec::new();
                while records.next().unwrap().is_some() {
                    found.push(records.line());
                }
                assert_eq!(found, lines, "{:?} by {drops}", String::from_utf8_lossy(text));
            }
        }
    }
}
