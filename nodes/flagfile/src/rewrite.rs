//! Makes a YAML text say another value. Only the lines of what changed are written anew, and comments stay.
//!
//! A comment goes only with the entry that it belongs to: the one on its line, or directly below it.

use std::ops::Range;

use serde_json::{Map, Value, json};

use crate::Result;
use crate::outline::{Entry, Outline, Shape};

/// An edit to a value with an anchor also changes its aliases, which the next pass puts right.
const MAX_PASSES: usize = 3;

/// Writes a value as YAML in block style.
type Render<'a> = &'a dyn Fn(&Value) -> Result<String>;

/// # Errors
/// The text is not YAML, or its anchors or layout do not allow the change.
pub fn rewrite(text: &str, wanted: &Value, render: Render<'_>) -> Result<String> {
    let line_end = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let mut current = text.replace("\r\n", "\n");
    if !current.ends_with('\n') {
        current.push('\n');
    }

    for _ in 0..=MAX_PASSES {
        let Ok(said) = crate::parse(&current) else {
            break;
        };
        if said == *wanted {
            return Ok(current.replace('\n', line_end));
        }
        current = pass(&current, &said, wanted, render)?;
    }

    Err("cannot be updated in place; write out its anchors and aliases, and try again".to_owned())
}

fn pass(text: &str, said: &Value, wanted: &Value, render: Render<'_>) -> Result<String> {
    let outline = Outline::of(text)?;
    let mut writer = Writer {
        outline: &outline,
        render,
        lines: Vec::new(),
        next_line: 0,
    };

    match (&outline.root, said, wanted) {
        (Shape::Mapping(entries), Value::Object(said), Value::Object(wanted)) => {
            writer.mapping(entries, said, wanted)?
        }
        _ if text.trim_start().starts_with('{') => return Ok(format!("{wanted:#}\n")),
        _ => return render(wanted),
    }

    writer.copy_until(outline.lines.len());
    Ok(writer.lines.join("\n") + "\n")
}

/// Goes through the old text once, from the top.
struct Writer<'a> {
    outline: &'a Outline<'a>,
    render: Render<'a>,
    lines: Vec<String>,
    /// The first old line that has been neither copied nor dropped.
    next_line: usize,
}

impl Writer<'_> {
    fn copy(&mut self, range: Range<usize>) {
        let old = self.outline.lines.get(range).unwrap_or_default();
        self.lines.extend(old.iter().map(|line| (*line).to_owned()));
    }

    fn copy_until(&mut self, line: usize) {
        self.copy(self.next_line..line);
        self.next_line = self.next_line.max(line);
    }

    /// The first line of the comments directly above an entry.
    fn top_of(&self, entry: &Entry) -> usize {
        let comments = (self.next_line..entry.lines.start)
            .rev()
            .take_while(|line| self.outline.is_only_comment(*line));
        entry.lines.start - comments.count()
    }

    /// Writes `value` with the comments of the `replaced` lines. That of the first line stays beside it, and others go above.
    fn write(&mut self, value: &Value, indent: usize, replaced: Range<usize>) -> Result<()> {
        let margin = " ".repeat(indent);
        let mut comments = replaced.map(|line| self.outline.comment(line));
        let beside = comments.next().flatten();
        self.lines.extend(
            comments
                .flatten()
                .map(|comment| format!("{margin}{comment}")),
        );
        for (number, line) in (self.render)(value)?.lines().enumerate() {
            self.lines.push(match beside.filter(|_| number == 0) {
                Some(comment) => format!("{margin}{line}  {comment}"),
                None if line.is_empty() => String::new(),
                None => format!("{margin}{line}"),
            });
        }
        Ok(())
    }

    fn mapping(
        &mut self,
        entries: &[Entry],
        said: &Map<String, Value>,
        wanted: &Map<String, Value>,
    ) -> Result<()> {
        for entry in entries {
            match (said.get(&entry.key), wanted.get(&entry.key)) {
                (Some(_), None) => {
                    self.copy_until(self.top_of(entry));
                    self.next_line = entry.lines.end;
                }
                (Some(old), Some(new)) if old != new => self.change(entry, old, new)?,
                _ => {}
            }
            self.copy_until(entry.lines.end);
        }

        // A field that comes from a merge key is overridden by writing it out.
        let indent = entries
            .first()
            .map_or(0, |entry| self.outline.indent(entry.lines.start));
        for (key, value) in wanted {
            if said.get(key) != Some(value) && entries.iter().all(|entry| entry.key != *key) {
                self.write(&json!({key: value}), indent, 0..0)?;
            }
        }
        Ok(())
    }

    fn change(&mut self, entry: &Entry, said: &Value, wanted: &Value) -> Result<()> {
        match (&entry.shape, said, wanted) {
            (Shape::Mapping(entries), Value::Object(said), Value::Object(wanted))
                if can_remove(entries, said, wanted) =>
            {
                self.mapping(entries, said, wanted)
            }
            (Shape::List(items), Value::Array(said), Value::Array(wanted))
                if !wanted.is_empty() =>
            {
                self.list(items, said, wanted)
            }
            _ => {
                self.copy_until(entry.lines.start);
                self.next_line = entry.lines.end;
                let indent = self.outline.indent(entry.lines.start);
                self.write(&json!({&entry.key: wanted}), indent, entry.lines.clone())
            }
        }
    }

    /// An item that stays keeps its lines wherever it moves. A new item takes the comments of one that is gone.
    fn list(&mut self, items: &[Entry], said: &[Value], wanted: &[Value]) -> Result<()> {
        let Some(first) = items.first() else {
            return Ok(());
        };
        self.copy_until(self.top_of(first));
        let mut unused = Vec::new();
        for (item, value) in items.iter().zip(said) {
            let above = self.next_line..item.lines.start;
            unused.push((above, item.lines.clone(), value));
            self.next_line = item.lines.end;
        }

        let mut old_items = Vec::new();
        for value in wanted {
            let same = unused.iter().position(|(.., old)| *old == value);
            old_items.push(same.map(|at| unused.remove(at)));
        }

        let mut gone = unused.into_iter();
        for (value, old_item) in wanted.iter().zip(old_items) {
            if let Some((above, lines, _)) = old_item {
                self.copy(above.start..lines.end);
            } else {
                let (above, lines, _) = gone.next().unwrap_or((0..0, 0..0, value));
                self.copy(above);
                self.write(
                    &json!([value]),
                    self.outline.indent(first.lines.start),
                    lines,
                )?;
            }
        }
        Ok(())
    }
}

/// Whether a mapping keeps a line, and each field that must go has lines of its own.
fn can_remove(entries: &[Entry], said: &Map<String, Value>, wanted: &Map<String, Value>) -> bool {
    let mut removed = said.keys().filter(|key| !wanted.contains_key(*key));
    !wanted.is_empty() && removed.all(|key| entries.iter().any(|entry| entry.key == *key))
}
