//! Parquet and CSV give the same sums.

use std::fmt::Write as _;
use std::fs::File;
use std::sync::Arc;

use featureops_analysis::input::Missing;
use featureops_analysis::metrics::parse;
use parquet::basic::Compression;
use parquet::data_type::{
    BoolType, ByteArray, ByteArrayType, DataType, DoubleType, Int32Type, Int64Type,
};
use parquet::file::properties::WriterProperties;
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;

use super::*;

fn put<T: DataType>(
    group: &mut SerializedRowGroupWriter<'_, File>,
    values: &[T::T],
    levels: Option<&[i16]>,
) {
    let mut column = group.next_column().unwrap().unwrap();
    column
        .typed::<T>()
        .write_batch(values, levels, None)
        .unwrap();
    column.close().unwrap();
}

/// Three row groups of people with every type of column, and the same as CSV.
fn write(folder: &std::path::Path, compression: Compression) -> String {
    let schema = "message people {
            required int64 user; required binary arm (UTF8); required boolean paid; optional double spend;
            required int32 price (DECIMAL(9, 2)); required int32 day (DATE); optional binary note (UTF8); }";
    let schema = Arc::new(parse_message_type(schema).unwrap());
    let settings = Arc::new(
        WriterProperties::builder()
            .set_compression(compression)
            .build(),
    );

    let file = File::create(folder.join("people.parquet")).unwrap();
    let mut writer = SerializedFileWriter::new(file, schema, settings).unwrap();
    let mut csv = String::from("user,arm,paid,spend,price,day,note\n");
    for part in 0..3_i64 {
        let users: Vec<i64> = (0..9_000)
            .map(|row| (part * 9_000 + row) % 20_011)
            .collect();
        let arms = users
            .iter()
            .map(|user| ByteArray::from(["a", "b"][*user as usize % 2]))
            .collect::<Vec<_>>();

        let paid: Vec<bool> = users.iter().map(|user| user % 7 < 3).collect();
        let prices: Vec<i32> = users
            .iter()
            .map(|user| (user % 1_000) as i32 - 100)
            .collect();

        let spend = |user: i64| (user % 5 != 0).then_some(user as f64 / 8.0);
        let levels: Vec<i16> = users
            .iter()
            .map(|user| i16::from(spend(*user).is_some()))
            .collect();

        let spends: Vec<f64> = users.iter().filter_map(|user| spend(*user)).collect();
        let days: Vec<i32> = users.iter().map(|user| (user % 3) as i32).collect();
        let mut group = writer.next_row_group().unwrap();
        put::<Int64Type>(&mut group, &users, None);
        put::<ByteArrayType>(&mut group, &arms, None);
        put::<BoolType>(&mut group, &paid, None);
        put::<DoubleType>(&mut group, &spends, Some(&levels));
        put::<Int32Type>(&mut group, &prices, None);
        put::<Int32Type>(&mut group, &days, None);
        put::<ByteArrayType>(&mut group, &[], Some(&vec![0; users.len()]));
        group.close().unwrap();
        for (at, user) in users.iter().enumerate() {
            let spend = spend(*user)
                .map(|spend| spend.to_string())
                .unwrap_or_default();
            let price = f64::from(prices[at]) / 100.0;
            let arm = ["a", "b"][*user as usize % 2];
            let day = days[at] + 1;
            writeln!(
                csv,
                "{user},{arm},{},{spend},{price},1970-01-0{day},",
                paid[at]
            )
            .unwrap();
        }
    }

    writer.close().unwrap();
    std::fs::write(folder.join("people.csv"), &csv).unwrap();
    csv
}

fn layout(unit: bool) -> Layout {
    let metrics = [
        "paid=paid:proportion",
        "spend=spend:mean",
        "p9=spend:quantile@.9",
        "each=price:ratio/paid",
    ];

    Layout {
        arm: "arm".to_owned(),
        control: "a".to_owned(),
        metrics: parse(&metrics.map(ToOwned::to_owned), &[], &[], &[]).unwrap(),
        unit: unit.then(|| "user".to_owned()),
        covariates: vec!["price".to_owned()],
        segments: vec!["day".to_owned()],
        arms: Vec::new(),
        missing: Missing::Skip,
        units_max: 100_000,
        segments_max: 10,
        discover: false,
    }
}

#[test]
fn the_same_results_as_from_csv() {
    for compression in [
        Compression::UNCOMPRESSED,
        Compression::SNAPPY,
        Compression::LZ4_RAW,
        Compression::ZSTD(Default::default()),
        Compression::GZIP(Default::default()),
    ] {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), compression);

        // By its first bytes, whatever its name.
        std::fs::rename(
            folder.path().join("people.parquet"),
            folder.path().join("people"),
        )
        .unwrap();

        // Plain sums are added by column, all others by row.
        let mut plain = Layout {
            covariates: Vec::new(),
            segments: Vec::new(),
            ..layout(false)
        };

        plain.metrics.truncate(2);
        let by_row = Layout {
            segments: vec!["arm".to_owned()],
            ..plain.clone()
        };

        let whole = |layout| {
            format!(
                "{:?}",
                read_file(&folder.path().join("people"), layout, &Options::default())
                    .unwrap()
                    .whole
            )
        };

        assert_eq!(whole(&plain), whole(&by_row));
        for layout in [layout(false), layout(true)] {
            let read = |name: &str| {
                read_file(&folder.path().join(name), &layout, &Options::default())
                    .map_err(|error| format!("{error:?}"))
                    .unwrap()
            };

            let ours = read("people");
            let csv = read("people.csv");
            assert_eq!(ours.rows, 27_000);
            assert_eq!(format!("{ours:?}"), format!("{csv:?}"));
        }
    }
}

#[test]
fn what_is_wrong_is_said() {
    let folder = tempfile::tempdir().unwrap();
    write(folder.path(), Compression::SNAPPY);
    let path = folder.path().join("people.parquet");
    let said = |layout: &Layout| {
        format!(
            "{:?}",
            read_file(&path, layout, &Options::default()).unwrap_err()
        )
    };

    let mut other = layout(false);
    other.segments = vec!["days".to_owned()];
    assert!(
        said(&other).contains("no column 'days'"),
        "{}",
        said(&other)
    );

    other.segments = Vec::new();
    other.covariates = vec!["day".to_owned()];
    assert!(
        said(&other).contains("row 1: column 'day': '1970-01-01' is not a number"),
        "{}",
        said(&other)
    );

    let whole = std::fs::read(&path).unwrap();
    std::fs::write(&path, &whole[..whole.len() / 2]).unwrap();
    assert!(
        said(&layout(false)).contains("cut off"),
        "{}",
        said(&layout(false))
    );
}

#[test]
fn ids_that_a_spreadsheet_rounded_do_not_merge_users() {
    let folder = tempfile::tempdir().unwrap();
    write(folder.path(), Compression::UNCOMPRESSED);
    let path = folder.path().join("people.csv");
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, text.replacen("\n5,", "\n7.65612E+16,", 1)).unwrap();

    let error = read_file(&path, &layout(true), &Options::default()).unwrap_err();
    let message = format!("{error:?}");
    assert!(
        message.contains("line 7: column 'user': '7.65612E+16' is a rounded number"),
        "{message}"
    );
}
