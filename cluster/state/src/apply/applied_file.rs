//! Records what a flags file said, together with the change that applies it.

use featureops_proto::log::{ChangeRecord, DeleteRecord, PutRecord, Refusal, WaitingEdits};
use featureops_proto::v1::applied_file::entry::Said;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{AppliedFile, ChangeRequest};
use prost::Message as _;

use super::{Context, not_permitted};
use crate::State;
use crate::access::changes::part;
use crate::state::key;
use crate::store::{Resource, record_name};

impl Resource for AppliedFile {
    const COLLECTION: &'static str = "applied-files";
    const LEVEL: u32 = crate::access::teams::LEVEL;
    const MAX_RECORDS: usize = 1_000;
    const MAX_BYTES: usize = 3 << 20;
}

impl Resource for WaitingEdits {
    const COLLECTION: &'static str = "waiting-edits";
    const LEVEL: u32 = crate::access::changes::INTENT_LEVEL;
    const MAX_RECORDS: usize = AppliedFile::MAX_RECORDS;
    const MAX_BYTES: usize = AppliedFile::MAX_BYTES;
}

/// Takes users off the lists that a file's record has. `is_gone` takes a segment's key and a user. Returns whether it took any.
fn drop_users(file: &mut AppliedFile, is_gone: impl Fn(&str, u64) -> bool) -> bool {
    let mut has_changed = false;
    for (path, entry) in &mut file.entries {
        if let Some(Said::Users(users)) = &mut entry.said {
            let segment = path.strip_prefix("lists.").unwrap_or_default();
            let before = users.hashes.len();
            users.hashes.retain(|user| !is_gone(segment, *user));
            has_changed |= users.hashes.len() < before;
        }
    }
    has_changed
}

impl State {
    /// Takes erased ids, which are in ascending order, out of the records of applied files, and of the changes that carry one.
    pub(super) fn erase_from_applied_files(
        &mut self,
        ctx: &Context,
        environments: &[&str],
        ids: &[u64],
    ) -> Result<(), Refusal> {
        if !self.unifies_ids() {
            return Ok(());
        }

        let is_gone = |_: &str, user: u64| ids.binary_search(&user).is_ok();
        let mut rewritten = Vec::new();
        for environment in environments {
            for mut file in self.stored_in::<AppliedFile>(environment, "") {
                if drop_users(&mut file.value, is_gone) {
                    let name = record_name::<AppliedFile>(environment, &file.id);
                    rewritten.push((name, file.value.encode_to_vec()));
                }
            }

            for mut change in self.stored_in::<ChangeRecord>(environment, "") {
                let request = change.value.request.as_mut();
                let file = request.and_then(|request| request.file.as_mut());
                if file.is_some_and(|file| drop_users(file, is_gone)) {
                    let name = record_name::<ChangeRecord>(environment, &change.id);
                    rewritten.push((name, change.value.encode_to_vec()));
                }
            }
        }

        for (name, value) in rewritten {
            let put = PutRecord {
                name,
                value,
                etag: String::new(),
            };
            self.put_record(ctx, &put)?;
        }
        Ok(())
    }

    /// An entry decides what the next `apply` writes, so it takes the right to edit its flag.
    /// Teams share a folder, so an entry for another team's flag stays as it was recorded until someone with that right applies it.
    pub(super) fn record_file(
        &mut self,
        author: &Context,
        change: &ChangeRequest,
    ) -> Result<(), Refusal> {
        let Some(file) = &change.file else {
            return Ok(());
        };
        let environment = part(&change.name, 1);
        let mut all = self
            .stored::<AppliedFile>(environment, &file.id)
            .map(|stored_file| stored_file.value)
            .unwrap_or_default();

        let is_editor = self.may(&author.principal, Role::Edit, &key(environment, ""));
        for (path, entry) in &file.entries {
            let flag = path
                .strip_prefix("flags.")
                .or(path.strip_prefix("guardrails."))
                .unwrap_or_default();

            let flag = key(environment, flag);
            if !(self.may(&author.principal, Role::Edit, &flag)
                || change.needs_approval && self.may_request(&author.principal, &flag))
            {
                if is_editor && !self.is_below_current_level() {
                    continue;
                }
                let message = format!(
                    "the file has changed for {path}, which {} may not edit",
                    author.principal.id
                );

                return not_permitted("", "", message);
            }

            match entry.parts.is_empty() {
                true => all.entries.remove(path),
                false => all.entries.insert(path.clone(), entry.clone()),
            };
        }

        // The file may go on listing a user who has been erased.
        drop_users(&mut all, |segment, user| {
            let list = self.segment_units.get(&key(environment, segment));
            self.erased_ms(environment, user).is_some()
                && list.is_none_or(|list| !list.contains(user))
        });

        self.record_waiting_edits(author, environment, &file.id, &all)?;
        let name = record_name::<AppliedFile>(environment, &file.id);
        self.put_record(
            author,
            &PutRecord {
                name,
                value: all.encode_to_vec(),
                etag: String::new(),
            },
        )
        .map(drop)
    }

    fn record_waiting_edits(
        &mut self,
        ctx: &Context,
        environment: &str,
        id: &str,
        file: &AppliedFile,
    ) -> Result<(), Refusal> {
        let entries = file
            .entries
            .iter()
            .filter(|(_, entry)| !entry.waiting_edit.is_empty());

        let by_flag = entries.filter_map(|(path, entry)| {
            Some((
                path.strip_prefix("flags.")?.to_owned(),
                entry.waiting_edit.clone(),
            ))
        });

        let value = WaitingEdits {
            by_flag: by_flag.collect(),
        }
        .encode_to_vec();

        let name = record_name::<WaitingEdits>(environment, id);
        if !value.is_empty() {
            self.put_record(
                ctx,
                &PutRecord {
                    name,
                    value,
                    etag: String::new(),
                },
            )?;
        } else if self.stored::<WaitingEdits>(environment, id).is_some() {
            self.delete_record(
                ctx,
                &DeleteRecord {
                    name,
                    etag: String::new(),
                },
            )?;
        }

        Ok(())
    }

    pub(super) fn forget_files(&mut self, ctx: &Context, environment: &str) -> Result<(), Refusal> {
        let ids: Vec<String> = self
            .stored_in::<AppliedFile>(environment, "")
            .map(|stored_file| stored_file.id)
            .collect();
        for id in ids {
            self.record_waiting_edits(ctx, environment, &id, &AppliedFile::default())?;
            let name = record_name::<AppliedFile>(environment, &id);
            self.delete_record(
                ctx,
                &DeleteRecord {
                    name,
                    etag: String::new(),
                },
            )?;
        }
        Ok(())
    }
}
