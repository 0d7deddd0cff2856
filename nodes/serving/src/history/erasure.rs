//! Removes erased users from the history's files. One pass serves all erasures that are waiting.

use std::sync::Arc;

use featureops_automation::history::parts;
use featureops_connectors::Result;
use featureops_core::store;
use featureops_history::entries::{part_id, path};
use featureops_history::erase::Erased;
use featureops_history::format::Table;
use featureops_history::source::Files as _;
use featureops_proto::log::{ErasedUser, HistoryErasure, HistoryPart};
use featureops_state::State;
use featureops_state::history::HISTORY;
use featureops_state::loads::erased_id;
use featureops_state::store::{CLUSTER, put_record};

use super::check::{FileName, UNLISTED, go_on};
use super::{files, home, in_background, save};
use crate::host::Host;

/// The export goes first, because it finds the users' devices in the history's links.
fn is_owed_to_export(state: &State, erasure: &HistoryErasure) -> bool {
    let pending = state.export_erasures().unwrap_or_default();
    pending
        .binary_search_by_key(&erasure.position, |pending_erasure| {
            pending_erasure.position
        })
        .is_ok()
}

/// Those whose earlier events are all in files, and that do not wait for a working export.
pub(super) fn due(state: &State) -> impl Iterator<Item = &HistoryErasure> {
    let oldest = state
        .outbox(HISTORY)
        .and_then(|outbox| outbox.entries().next())
        .map_or(u64::MAX, |entry| entry.sequence);
    let all = state
        .history_header()
        .into_iter()
        .flat_map(|header| &header.erasures);
    let export_works = crate::connectors::export_works(state);
    all.take_while(move |erasure| {
        erasure.sequence < oldest && !(export_works && is_owed_to_export(state, erasure))
    })
}

struct Target {
    root: String,
    path: String,
    table: Table,
    /// `None`: the file was set aside.
    part: Option<String>,
}

async fn targets(host: &Host, home: &str) -> Result<Vec<Target>> {
    let mut all = Vec::new();
    for part in parts(&host.replica.copy()) {
        let target = |table| Target {
            root: part.root.clone(),
            path: path(&part, table),
            table,
            part: Some(part_id(&part)),
        };

        all.extend(files(&part).map(target));
    }

    for path in host
        .history_store
        .open(home)?
        .list(UNLISTED)
        .await?
        .into_keys()
    {
        if let Some(table) = FileName::parse(&path)
            .filter(|name| !name.is_unfinished)
            .map(|name| name.table)
        {
            all.push(Target {
                root: home.to_owned(),
                path,
                table,
                part: None,
            });
        }
    }

    // Links come last, because a repeated attempt finds the users' devices in them.
    all.sort_by_key(|target| target.table);
    Ok(all)
}

/// Succeeds only if every file was read, and is clean now.
pub(super) async fn run(host: &Host, erasures: &[HistoryErasure]) -> Result<()> {
    let home = host.replica.read(home);
    let all = targets(host, &home).await?;

    // A file that was set aside has the log positions of another cluster.
    let always: Vec<_> = erasures
        .iter()
        .map(|erasure| HistoryErasure {
            position: i64::MAX.cast_unsigned(),
            ..erasure.clone()
        })
        .collect();

    let mut listed = Erased::new(erasures);
    let mut aside = Erased::new(&always);
    let has_aside = all.iter().any(|target| target.part.is_none());
    let mut unclean = None;
    let read = async |target: &Target| {
        go_on().await;
        if target.root != home {
            return Err("has not been moved to the history's url".to_owned());
        }
        let found = host
            .history_store
            .open(&target.root)?
            .get(&target.path)
            .await;

        // A missing file may exist elsewhere, and come back with the user in it.
        found
            .map_err(|error| format!("cannot be read ({error})"))?
            .ok_or_else(|| "is missing".to_owned())
    };

    let mut is_growing = true;
    while std::mem::take(&mut is_growing) {
        for target in all.iter().filter(|target| target.table == Table::Links) {
            let followed = read(target).await.and_then(|links| {
                // A damaged file is reported or deleted below.
                is_growing |= has_aside && aside.follow_chains(links.clone()).unwrap_or(false);
                is_growing |= target.part.is_some() && listed.follow_chains(links)?;
                Ok(())
            });

            unclean = unclean.or(followed.err().map(|cause| (target, cause)));
        }
    }

    // The links go too, so the next load of a table must be told of the devices now.
    for (id, environment, _) in Vec::from_iter(listed.ids()) {
        if host
            .replica
            .read(|state| state.erased_ms(environment, id).is_none())
        {
            let scope = if environment.is_empty() {
                CLUSTER
            } else {
                environment
            };

            let put = put_record(scope, &erased_id(id), &ErasedUser {}, "");
            store::propose(&host.replica, HISTORY, put)
                .await
                .map_err(|status| status.message().to_owned())?;
        }
    }

    let export_waits = host.replica.read(|state| {
        erasures
            .iter()
            .any(|erasure| is_owed_to_export(state, erasure))
    });

    let listed = Arc::new(listed);
    let aside = Arc::new(aside);
    for target in &all {
        if target.table == Table::Links && (unclean.is_some() || export_waits) {
            break;
        }
        let table = target.table;
        let erased = Arc::clone(if target.part.is_some() {
            &listed
        } else {
            &aside
        });

        let rewritten = match read(target).await {
            Ok(bytes) if bytes.is_empty() => Ok(None),
            Ok(bytes) => match in_background(host, move || erased.rewrite(table, bytes))
                .await
                .flatten()
            {
                // Nothing reads it, and it cannot be cleaned.
                Err(_) if target.part.is_none() => host
                    .history_store
                    .open(&target.root)?
                    .delete(&target.path)
                    .await
                    .map(|()| None),
                other => other,
            },
            Err(cause) => Err(cause),
        };

        match rewritten {
            Ok(Some(bytes)) => replace(host, target, bytes.into()).await?,
            Ok(None) => {}
            Err(cause) => unclean = unclean.or(Some((target, cause))),
        }
    }

    let Some((target, cause)) = unclean else {
        let cause =
            "the warehouse export still needs the users' links; see 'featureops connector list'";
        return if export_waits {
            Err(cause.to_owned())
        } else {
            Ok(())
        };
    };

    Err(format!(
        "{}/{} {cause}; put back a copy of it, or an empty file if it is lost for good",
        host.history_store.location(&target.root),
        target.path
    ))
}

/// Records the new size too, by which a check knows a copy from before the erasure.
async fn replace(host: &Host, target: &Target, bytes: Vec<u8>) -> Result<()> {
    let size = bytes.len() as u64;
    host.history_store
        .open(&target.root)?
        .put(&target.path, bytes)
        .await?;
    let stored = |id: &String| {
        host.replica
            .read(|state| state.stored::<HistoryPart>(CLUSTER, id))
    };
    let Some(mut part) = target.part.as_ref().and_then(stored) else {
        return Ok(());
    };
    part.value
        .files
        .insert(target.table.name().to_owned(), size);
    save(host, &part.id, &part.value, &part.etag)
        .await
        .map(drop)
}
