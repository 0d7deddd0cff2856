//! Small input, small cost: the peak memory of reading generated awkward files.
#![cfg(test)]

#[path = "../../history/tests/counting/mod.rs"]
mod counting;

use counting::{Excess, seeds};
use featureops_datafile::{Options, Table};

/// Fixed bytes for buffers, and the multiple of the file's size.
const BOUND: (usize, usize) = (16 << 20, 128);

fn rows(text: &str) -> Result<usize, String> {
    let (mut table, mut rows) = (Table::from_bytes(text, &Options::default())?, 0);
    while table.next_record()?.is_some() {
        rows += 1;
    }
    Ok(rows)
}

/// One test, because the allocator counts all threads.
#[test]
fn a_file_takes_a_multiple_of_its_size() {
    let mut excess = Excess::default();
    for mut dice in seeds() {
        let (header, long) = (dice.list(3_000, |n| format!("c{n}")), "k".repeat(dice.about(20_000)));
        let keys = dice.list(2_000, |n| format!(r#""c{n}":1"#));
        for (case, text) in [
            ("a wide header and short rows", format!("{header}\n{}", "1,2\n".repeat(dice.about(2_000)))),
            ("empty cells", format!("a,b,c\n{}", "1,,\n".repeat(dice.about(50_000)))),
            ("one long cell", format!("a,b\n1,\"{}\"\n", "\"\"\n".repeat(dice.about(50_000)))),
            ("a new key in each row", (0..dice.about(3_000)).map(|n| format!("{{\"c{n}\":1}}\n")).collect()),
            (
                "a wide row, then narrow ones",
                format!("{{{keys}}}\n{}", "{\"c0\":1}\n".repeat(dice.about(3_000))),
            ),
            (
                "narrow rows, then a wide one",
                format!("{}{{{keys}}}\n", "{\"c0\":1}\n".repeat(dice.about(1_000))),
            ),
            ("many keys below a long one", format!("{{\"{long}\":{{{keys}}}}}\n")),
            ("a long list", format!("{{\"a\":[{}]}}\n", dice.list(50_000, |_| "[]".to_owned()))),
        ] {
            // A file is read or refused with a reason, and never seems empty.
            assert_ne!(excess.measure(case, text.len(), BOUND, || rows(&text)), Ok(0), "{case}");
        }
    }
    excess.assert_none();
}
