//! Line diffs. `similar` is generic and slow to compile, so it is instantiated once, here, without optimization.

use std::ops::Range;

use similar::TextDiff;

fn diff<'a>(before: &'a [&'a str], after: &'a [&'a str]) -> TextDiff<'a, 'a, str> {
    TextDiff::configure()
        .newline_terminated(true)
        .diff_slices(before, after)
}

/// Lines that start with `-`, `+` or a space. `context` limits the unchanged lines around each change.
#[must_use]
pub fn lines(before: &str, after: &str, context: Option<usize>) -> String {
    lines_shown_as([before, after], [before, after], context)
}

/// As [`lines`], but each line is printed as the line with the same number in `shown`.
/// So a label may hold a position, and a new line does not mark all those below it.
#[must_use]
pub fn lines_shown_as(compared: [&str; 2], shown: [&str; 2], context: Option<usize>) -> String {
    let [[before, after], [shown_before, shown_after]] = [compared, shown]
        .map(|texts| texts.map(|text| text.split_inclusive('\n').collect::<Vec<_>>()));
    let diff = diff(&before, &after);
    let operations = context.map_or_else(
        || diff.ops().to_vec(),
        |context| diff.grouped_ops(context).concat(),
    );
    let changes = operations
        .iter()
        .flat_map(|operation| diff.iter_changes(operation));
    changes
        .map(|change| {
            let new = change.new_index().and_then(|index| shown_after.get(index));
            let line = new.or_else(|| shown_before.get(change.old_index()?));
            format!(
                "{} {}",
                change.tag(),
                line.copied().unwrap_or_else(|| change.value())
            )
        })
        .collect::<Vec<_>>()
        .concat()
}

/// A unified diff under two file headers. Lines keep their line ends.
#[must_use]
pub fn unified(before: &[&str], after: &[&str], old_header: &str, new_header: &str) -> String {
    diff(before, after)
        .unified_diff()
        .header(old_header, new_header)
        .to_string()
}

/// The ranges of old and new lines that correspond to each other, in order.
#[must_use]
pub fn ranges(before: &[&str], after: &[&str]) -> Vec<(Range<usize>, Range<usize>)> {
    diff(before, after)
        .ops()
        .iter()
        .map(|operation| (operation.old_range(), operation.new_range()))
        .collect()
}
