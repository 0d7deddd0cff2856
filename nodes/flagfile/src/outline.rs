//! Finds the lines of a YAML text that hold each entry, and the comments on them.

use std::ops::Range;

use libyaml_safer::{Event, EventData, MappingStyle, Parser, SequenceStyle};

use crate::Result;

/// A value, as far as its lines can be edited one by one.
pub enum Shape {
    /// One key on each line.
    Mapping(Vec<Entry>),
    /// One item after each dash.
    List(Vec<Entry>),
    /// A scalar, an alias, or a collection in brackets.
    Other,
}

/// A key with its value, or an item of a list.
pub struct Entry {
    /// Empty for an item.
    pub key: String,
    /// Counted from 0, without the comments above and below.
    pub lines: Range<usize>,
    pub shape: Shape,
}

pub struct Outline<'t> {
    /// Without their line ends.
    pub lines: Vec<&'t str>,
    pub root: Shape,
    /// For each line, how many characters come before a possible comment.
    code_widths: Vec<usize>,
}

impl<'t> Outline<'t> {
    /// `text` must have been parsed without an error, and end with a line break.
    pub fn of(text: &'t str) -> Result<Self> {
        let lines: Vec<&str> = text.lines().collect();
        let mut parser = Parser::new();
        parser.set_input(text.as_bytes());
        let mut reader = Reader {
            parser,
            code_widths: vec![0; lines.len()],
            end_line: 0,
        };

        let root = loop {
            let event = reader.event()?;
            if !matches!(
                event.data,
                EventData::StreamStart { .. } | EventData::DocumentStart { .. }
            ) {
                break reader.shape(&event)?;
            }
        };

        Ok(Self {
            lines,
            root,
            code_widths: reader.code_widths,
        })
    }

    /// The comment on a line, from its `#`.
    pub fn comment(&self, line: usize) -> Option<&'t str> {
        let text = self.lines.get(line)?;
        let mut after_code = text.char_indices().skip(*self.code_widths.get(line)?);
        let (start, _) = after_code.find(|(_, character)| *character == '#')?;
        text.get(start..)
    }

    pub fn is_only_comment(&self, line: usize) -> bool {
        self.comment(line).is_some_and(|comment| {
            self.lines
                .get(line)
                .is_some_and(|text| text.trim_start() == comment)
        })
    }

    /// The spaces that a line starts with.
    pub fn indent(&self, line: usize) -> usize {
        self.lines
            .get(line)
            .map_or(0, |text| text.len() - text.trim_start_matches(' ').len())
    }
}

struct Reader<'t> {
    parser: Parser<&'t [u8]>,
    code_widths: Vec<usize>,
    /// The line after the last one with a value so far.
    end_line: usize,
}

impl Reader<'_> {
    fn event(&mut self) -> Result<Event> {
        self.parser
            .parse()
            .map_err(|error| format!("not readable as YAML: {error}"))
    }

    /// Notes that the text of an event is no comment.
    fn cover(&mut self, event: &Event) {
        let last_line = event.end_mark.line as usize;
        let width = event.end_mark.column as usize;
        for line in event.start_mark.line as usize..=last_line {
            if let Some(known) = self.code_widths.get_mut(line) {
                *known = if line == last_line { width } else { usize::MAX };
            }
        }

        // A text of several lines ends at the start of the next line.
        self.end_line = last_line + usize::from(width > 0);
    }

    fn shape(&mut self, start: &Event) -> Result<Shape> {
        let (is_mapping, is_block) = match &start.data {
            EventData::MappingStart { style, .. } => (true, *style == MappingStyle::Block),
            EventData::SequenceStart { style, .. } => (false, *style == SequenceStyle::Block),
            _ => {
                self.cover(start);
                return Ok(Shape::Other);
            }
        };

        let mut entries = Vec::new();
        let end = loop {
            let first = self.event()?;
            if matches!(first.data, EventData::MappingEnd | EventData::SequenceEnd) {
                break first;
            }
            entries.push(self.entry(&first, is_mapping)?);
        };

        Ok(match (is_block, is_mapping) {
            (true, true) => Shape::Mapping(entries),
            (true, false) => Shape::List(entries),
            (false, _) => {
                self.cover(&end);
                Shape::Other
            }
        })
    }

    fn entry(&mut self, first: &Event, has_key: bool) -> Result<Entry> {
        let mut shape = self.shape(first)?;
        let mut key = String::new();
        if has_key {
            if let EventData::Scalar { value, .. } = &first.data {
                key.clone_from(value);
            }
            let value = self.event()?;
            shape = self.shape(&value)?;
        }

        Ok(Entry {
            key,
            lines: first.start_mark.line as usize..self.end_line,
            shape,
        })
    }
}
