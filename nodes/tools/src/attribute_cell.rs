//! Types a cell of a table of contexts, whose attributes have no declared types.

use featureops_datafile::Row;
use featureops_values::context;
use serde_json::Value;

use crate::facts::versions::is_lost_as_number;

/// The value of a cell of CSV text. Versions, IP addresses and phone numbers stay text.
///
/// # Errors
/// The cell is a number whose decimal mark is unclear.
pub(crate) fn read(row: Row<'_>, column: usize) -> Result<Value, String> {
    let text = row.raw(column).trim();
    if text.is_empty() {
        return Ok(Value::Null);
    }
    if is_lost_as_number(row, column) {
        return Ok(text.into());
    }

    let digits = text.replacen('.', "", 1).replacen(',', "", 1);
    let has_mark = digits.len() < text.len();
    if has_mark && digits.parse::<i128>().is_ok() {
        return Ok(row.number(column)?.into());
    }

    // Digits grouped by plain spaces alone could be a phone number.
    let is_grouped = text.contains(['\u{a0}', '\u{202f}']) || (has_mark && text.contains(' '));
    if is_grouped && let Ok(Some(number)) = row.number(column) {
        return Ok(number.into());
    }
    Ok(context::of_cell(text))
}
