//! The reader on the kinds of file that people export.

use std::io::Write as _;

use crate::{Options, Table};

fn expecting(names: &[&str]) -> Options {
    Options {
        expected: names.iter().map(ToString::to_string).collect(),
        ..Options::default()
    }
}

fn rows(mut table: Table, names: &[&str]) -> Result<Vec<String>, String> {
    let columns = names
        .iter()
        .map(|name| table.column(name))
        .collect::<Result<Vec<_>, _>>()?;
    let mut rows = Vec::new();
    while let Some(row) = table.next_row()? {
        rows.push(
            columns
                .iter()
                .map(|column| row.text(*column).unwrap_or("?"))
                .collect::<Vec<_>>()
                .join(" "),
        );
    }
    Ok(rows)
}

fn read(bytes: impl Into<Vec<u8>>, names: &[&str]) -> Result<Vec<String>, String> {
    rows(
        Table::from_bytes(
            bytes,
            &Options {
                only_expected: true,
                ..expecting(names)
            },
        )?,
        names,
    )
}

fn numbers(
    delimiter: char,
    cells: &[&str],
    decimal: Option<u8>,
) -> Result<(Vec<f64>, String), String> {
    let lines: Vec<String> = cells
        .iter()
        .map(|cell| format!("u{delimiter}\"{cell}\"\n"))
        .collect();

    let mut table = Table::from_bytes(
        format!("id{delimiter}y\n{}", lines.concat()),
        &Options {
            decimal,
            ..Options::default()
        },
    )?;

    let mut numbers = Vec::new();
    while let Some(row) = table.next_row()? {
        numbers.extend(row.number(1)?);
    }
    Ok((numbers, table.notes().concat()))
}

#[test]
fn every_form_of_a_table_gives_the_same_rows() {
    let plain = "city,orders\nMünchen,3\nGenève,\n";
    let json = "{\"city\":\"München\",\"orders\":3}\n{\"orders\":null,\"city\":\"Genève\"}";
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(plain.as_bytes()).unwrap();
    let gzip = gzip.finish().unwrap();
    assert!(read(&gzip[..gzip.len() - 9], &["city"]).is_err());
    let texts = [
        plain.replace(',', ";").replace('\n', "\r"),
        plain.replace(',', "\t").replace('\n', "\r\n"),
        plain.replace('\n', ",,\n"),
        plain
            .replace(",\n", ",\\N\n")
            .replace("city", "\u{feff} City "),
        plain.replace("3\n", "3\n,\ncity,orders\n"),
        plain.replace("3\n", "3\n\u{feff}city,orders\n"),
        format!("# Orders; by city\nExported,today\n\n{plain}   \n"),
        format!("sep=|\n{}", plain.replace(',', "|")),
        json.to_owned(),
        format!("[\n{}]", json.replace('\n', ",")),
    ];

    let encoded = [
        gzip,
        zstd::encode_all(json.as_bytes(), 1).unwrap(),
        format!("\u{feff}{plain}")
            .encode_utf16()
            .flat_map(u16::to_be_bytes)
            .collect(),
        format!("\u{feff}{plain}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect(),
    ];

    for bytes in texts.map(String::into_bytes).into_iter().chain(encoded) {
        let found = read(bytes.clone(), &["city", "orders"]).map(|rows| rows.join("/"));
        assert_eq!(
            found.as_deref(),
            Ok("München 3/Genève ?"),
            "{}",
            String::from_utf8_lossy(&bytes)
        );
    }
}

/// Reads the column `city` as a command with `--encoding` does.
fn cities(bytes: &[u8], encoding: Option<&str>) -> Result<Vec<String>, String> {
    let options = Options {
        encoding: encoding.map(str::to_owned),
        has_encoding_option: true,
        ..expecting(&["city"])
    };
    rows(Table::from_bytes(bytes, &options)?, &["city"])
}

#[test]
fn an_invalid_byte_is_reported_with_its_line_and_the_named_encoding_reads_it() {
    // With 30,000 rows, the byte is beyond the first chunk.
    for rows_before in [0, 30_000] {
        let ascii = "Amsterdam Zuid\n".repeat(rows_before);
        let bytes = [b"city\n", ascii.as_bytes(), b"M\xfcnchen\n"].concat();
        let cause = format!(
            "line {}: has bytes that are not valid UTF-8; save the file as UTF-8",
            rows_before + 2
        );

        let error = cities(&bytes, None).unwrap_err();
        assert!(
            error.starts_with(&cause) && error.contains("--encoding"),
            "{error}"
        );
        assert_eq!(
            cities(&bytes, Some("windows-1252")).unwrap()[rows_before],
            "München"
        );

        // A command without the option does not suggest it.
        assert_eq!(read(bytes, &["city"]).unwrap_err(), cause);
    }

    for json in [
        &b"{\"city\":\"K\xf6ln\"}\n"[..],
        b"[{\"city\":\"K\xf6ln\"}]",
    ] {
        assert!(cities(json, None).unwrap_err().contains("--encoding"));
        assert_eq!(cities(json, Some("windows-1252")).unwrap(), ["Köln"]);
    }
}

#[test]
fn utf16_without_a_byte_order_mark_must_be_named() {
    let units = "city\nKöln\n".encode_utf16();
    let bytes: Vec<u8> = units.flat_map(u16::to_le_bytes).collect();

    assert!(
        cities(&bytes, None)
            .unwrap_err()
            .contains("--encoding utf-16le")
    );
    assert_eq!(cities(&bytes, Some("utf-16le")).unwrap(), ["Köln"]);
}

#[test]
fn a_byte_order_mark_overrides_the_named_encoding() {
    let marked = "\u{feff}city\nKöln\n".as_bytes();
    assert_eq!(cities(marked, Some("windows-1252")).unwrap(), ["Köln"]);

    // The option would not help, so the error does not suggest it.
    let damaged = [marked, b"M\xfcnchen\n"].concat();
    assert_eq!(
        cities(&damaged, None).unwrap_err(),
        "line 3: has bytes that are not valid UTF-8; save the file as UTF-8"
    );
}

#[test]
fn a_character_may_span_two_chunks() {
    let text = format!("city\n{}", "東京都\n".repeat(100_000));
    let found = cities(text.as_bytes(), None).unwrap();
    assert_eq!(found, vec!["東京都"; 100_000]);
}

#[test]
fn a_json_field_may_first_appear_late() {
    let json = "{\"id\":1}\n".repeat(9_000) + "{\"id\":2,\"spend\":5}\n";
    assert_eq!(
        read(json.as_str(), &["id", "spend"]).unwrap()[8_999..],
        ["1 ?", "2 5"]
    );
    assert!(
        read(json, &["spent"])
            .unwrap_err()
            .contains("did you mean 'spend'")
    );
}

#[test]
fn malformed_rows_are_reported_by_line() {
    for end in ["\n", "\r\n", "\r"] {
        let text = "unit;value\nu1;1\n\n\"u\n2\";3\nu3\nu4;5\nu5;\"6\nu6;7\n".replace('\n', end);
        let error = read(text.as_str(), &["unit"]).unwrap_err();
        assert_eq!(error, "line 8: a quote is opened and never closed");
        let mut table =
            Table::from_bytes(text.split("u5").next().unwrap(), &Options::default()).unwrap();
        let lines: Vec<_> =
            std::iter::from_fn(|| Some(table.next_record().unwrap()?.map(|row| row.line())))
                .collect();
        assert_eq!(
            lines,
            [
                Ok(2),
                Ok(4),
                Err("line 6: has 1 fields, the header 2".to_owned()),
                Ok(7)
            ]
        );
    }

    assert!(
        read("{\"a\":1}\n\n[1]\n", &["a"])
            .unwrap_err()
            .starts_with("line 3: is not an object")
    );

    assert!(
        read("id,plan\nu1,pro\nu2,free\n", &["pro"])
            .unwrap_err()
            .contains("no column 'pro'")
    );
}

#[test]
fn number_formats_are_detected_per_column() {
    for (cells, expected) in [
        (
            ["1.234", "2,5", "-1.234.567,5"],
            [1_234.0, 2.5, -1_234_567.5],
        ),
        (["1,234", "2.5", "12,34,567"], [1_234.0, 2.5, 1_234_567.0]),
        (["1.234", "0.125", "-1.5e3"], [1.234, 0.125, -1_500.0]),
        (["12 000", "1'234.5", "−3"], [12_000.0, 1_234.5, -3.0]),
        (["$5", "($1,200.50)", "12.5%"], [5.0, -1_200.5, 0.125]),
        (["T", "no", "YES"], [1.0, 0.0, 1.0]),
    ] {
        assert_eq!(
            numbers(';', &cells, None).unwrap(),
            (expected.to_vec(), String::new())
        );
    }

    for cells in [
        ["1.5", "2,5"],
        ["$1", "€1"],
        ["1", "1.2.3"],
        ["1", "1e999"],
        ["1", "--1"],
        ["1", "1 2"],
    ] {
        assert!(numbers(';', &cells, None).is_err(), "{cells:?}");
    }
}

#[test]
fn a_possible_thousands_separator_is_never_read_silently() {
    assert!(
        numbers(';', &["820", "2.450"], None)
            .unwrap_err()
            .contains("thousands separator")
    );

    assert!(
        numbers(';', &["820", "2,450"], None)
            .unwrap_err()
            .contains("thousands separator")
    );

    assert_eq!(
        numbers(';', &["820", "2.450"], Some(b',')).unwrap().0,
        [820.0, 2_450.0]
    );

    for (cell, decimal, expected) in [
        ("2,450", None, 2_450.0),
        ("2,450", Some(b','), 2.45),
        ("2.450", None, 2.45),
    ] {
        let (found, note) = numbers(',', &["820", cell], decimal).unwrap();
        assert!(
            found[1] == expected && note.contains("thousands separator"),
            "{found:?} {note}"
        );
    }
}

#[test]
fn typed_files_from_other_writers() {
    let workbook = include_bytes!("../fixtures/orders.xlsx");
    assert_eq!(
        read(workbook, &["id", "amount", "paid", "day"]).unwrap(),
        ["7 1.361 true 2026-03-01", "8 ? false 2026-03-02T12:30:00Z"]
    );

    let parquet = include_bytes!("../fixtures/types.parquet");
    assert_eq!(
        read(parquet, &["id", "amount", "note"]).unwrap(),
        ["18446744073709551615 -12.50 ?"]
    );

    // The column has no time zone, so a load's `--time-zone` decides.
    assert_eq!(
        read(parquet, &["day", "time"]).unwrap(),
        ["2026-03-01 2026-03-01T12:00:00.500"]
    );

    assert_eq!(
        read(parquet, &["key"]).unwrap(),
        ["01234567-89ab-cdef-0123-456789abcdef"]
    );
}

#[test]
fn a_typed_file_cannot_pass_a_rounded_double_for_an_id() {
    for file in [
        &include_bytes!("../fixtures/doubles.xlsx")[..],
        &include_bytes!("../fixtures/doubles.parquet")[..],
    ] {
        let table = Table::from_bytes(file, &Options::default()).unwrap();
        let rows = Vec::from_iter(table.rows());
        assert_eq!(rows[0].id(0), Ok(Some("1001")));
        assert!(rows[1].id(0).unwrap_err().contains("rounded"));
        assert!(rows[1].check_not_rounded(0).is_err());
        assert_eq!(rows[1].number(0), Ok(Some(7.656_119_8e16)));
        assert!(rows[2].id(0).unwrap_err().contains("fraction"));
    }
}

#[test]
fn a_flawed_json_value_is_repaired_and_broken_json_names_its_cause() {
    let objects = [r#"{"a":NaN,"b":"x\ud83d"}"#, r#"{"a":2,"b":-Infinity}"#];
    for text in [objects.join("\n"), format!("[{}]", objects.join(","))] {
        assert_eq!(read(text, &["a", "b"]).unwrap(), ["? x\u{fffd}", "2 ?"]);
    }

    let error = read("{\"a\":1}\n{\"a\":2,}\n", &["a"]).unwrap_err();
    assert!(
        error.starts_with("line 2: is not valid JSON") && error.contains("(trailing comma)"),
        "{error}"
    );
}

#[test]
fn a_folder_is_one_table_with_its_partition_columns() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    };

    let read = || {
        rows(
            Table::open(folder.path(), &Options::default())?,
            &["arm", "id", "y"],
        )
    };

    write("_SUCCESS", "done");
    write("arm=a/0.csv", "id,y\nu1,1\n");
    write("arm=a/1.csv", "");
    write("arm=b%2Fc/0.csv", "y,id\n2,u2\n");
    assert_eq!(read().unwrap(), ["a u1 1", "b/c u2 2"]);
    write("other.csv", "id,z\nu3,3\n");
    assert!(
        read()
            .unwrap_err()
            .starts_with("other.csv: column 'y' is not in every part")
    );
}
