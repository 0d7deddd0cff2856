//! Data files of every format, with each cell read as every type. The input's length chooses the options of a second reading.

#![no_main]

mod caught_panics;

use std::hint::black_box;

use featureops_datafile::{Header, Options, Row, Table};
use libfuzzer_sys::fuzz_target;

/// A small compressed file can hold a great many cells.
const ROWS_MAX: usize = 200;
const COLUMNS_MAX: usize = 20;

fn read_cells(row: Row<'_>) {
    for column in 0..row.table().columns().len().min(COLUMNS_MAX) {
        if let Ok(Some(number)) = row.number(column) {
            assert!(number.is_finite());
        }
        black_box(row.is_ambiguous(column));
        black_box(row.boolean(column).is_ok());
        black_box(row.event_time(column).is_ok());
        black_box(row.json(column));
    }
}

fn read(input: &[u8], options: &Options) {
    let Ok(mut table) = Table::from_bytes(input, options) else {
        return;
    };
    for _ in 0..ROWS_MAX {
        match table.next_record() {
            Ok(Some(Ok(row))) => read_cells(row),
            Ok(Some(Err(_))) => {}
            Ok(None) | Err(_) => break,
        }
    }
    black_box(table.notes());
}

fuzz_target!(|input: &[u8]| {
    caught_panics::allow_in_libraries();
    let mut options = Options::default();
    read(input, &options);

    match input.len() % 5 {
        0 => options.encoding = Some("windows-1252".to_owned()),
        1 => options.decimal = Some(b','),
        2 => options.header = Header::List,
        3 => options.repeated_names = true,
        _ => {
            options.expected = vec!["user_id".to_owned(), "amount".to_owned()];
            options.numeric = vec!["amount".to_owned()];
            options.only_expected = true;
        }
    }
    read(input, &options);
});
