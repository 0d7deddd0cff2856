//! Reads the table of `--users`. Only the columns that the query names are sent.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::Path;

use featureops_datafile::Table;
use featureops_proto::internal::TRAITS_EVENT;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::table_args::{RowReport, TableArgs, in_file};
use featureops_tools::facts::events::EventColumns;
use prost::Message as _;

use super::own_events::{MAX_ROWS, append, require_wellformed, warn_of_versions};

/// The rows as encoded requests.
pub fn read(
    path: &Path,
    args: &TableArgs,
    user_column: Option<String>,
    query: &v1::QueryExperimentRequest,
) -> Result<Vec<Vec<u8>>, Failure> {
    let invalid = in_file(path);
    let mut columns = EventColumns::for_users(user_column);
    let mut batches = Vec::new();
    let names: Vec<&String> = query
        .filter
        .iter()
        .map(|condition| &condition.attribute)
        .chain([&query.by])
        .filter(|name| !name.is_empty())
        .collect();

    columns.follow(&v1::Metric {
        filter: query.filter.clone(),
        ..v1::Metric::default()
    });

    columns.spell(&query.by);
    let mut table = Table::open(path, &columns.options(args.options())).map_err(invalid)?;

    // By the hash of a user, that of their attributes.
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let mut seen = HashMap::new();
    let report = RowReport::read(&mut table, path, |row| {
        columns.update(row.table()).map_err(invalid)?;
        if seen.len() >= MAX_ROWS {
            return Err(invalid(
                "has more than 5,000,000 users; export only those of the experiment".to_owned(),
            ));
        }

        columns.watch_versions(row);
        Ok(columns.event(row).and_then(|mut user| {
            user.attributes.retain(|name, _| names.contains(&name));
            let content = hasher.hash_one(user.encode_to_vec());
            match seen.insert(hasher.hash_one(&user.unit), content) {
                Some(earlier) if earlier != content => {
                    return Err("gives a user other values than an earlier row does".to_owned());
                }
                Some(_) => {}
                None => append(
                    &mut batches,
                    v1::Outcome {
                        metric: TRAITS_EVENT.to_owned(),
                        ..user
                    },
                ),
            }

            Ok(())
        }))
    })?;

    if !names.iter().any(|name| table.find(name).is_some()) {
        return Err(invalid(format!(
            "has no column that --by or --where names; it has: {:.500}",
            table.columns().join(", ")
        )));
    }

    require_wellformed(path, report)?;
    warn_of_versions(&columns, &table);
    Ok(batches)
}
