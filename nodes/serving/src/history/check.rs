//! Compares the list of files with storage, and brings every file home: to this cluster's folder under the current url.
//!
//! | difference | what happens |
//! |---|---|
//! | listed, and somewhere else | copied home; the original is deleted if it is this cluster's |
//! | listed, and nowhere | reported until it is back or given up |
//! | not listed | set aside in `unlisted/`, which queries ignore, and which erasure and retention reach |
//! | expired, left by an interrupted write, or missed by an erasure | deleted |
//! | another cluster's, or not a file of the history | reported, and never changed |
//!
//! The leader checks everything. Other nodes check their own data folders, which the leader cannot see.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use featureops_actors::supervisor;
use featureops_automation::history::unavailable;
use featureops_connectors::Result;
use featureops_history::entries::{part_id, path};
use featureops_history::format::Table;
use featureops_history::internal::verify;
use featureops_history::source::Files as _;
use featureops_proto::internal::cut::Cut;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::log::{HistoryCheck, HistoryPart, history_part};
use featureops_state::State;
use featureops_state::history::WRITER;
use featureops_state::store::{CLUSTER, Stored};
use featureops_text::format::plural;
use tonic::Status;

use super::probe::{nonce, test_file};
use super::{
    NEEDS_URL, POLL_INTERVAL, fault_of_node, files, home, lacks_url, marker, problem, record,
    root_in, save, settings, shorten,
};
use crate::connectors::compute;
use crate::host::Host;

/// The ids of the record that asks for a check, and of the leader's report.
pub(super) const REQUEST: &str = "request";
pub(super) const REPORT: &str = "report";
pub(super) const UNLISTED: &str = "unlisted";
/// The root of a node's data folder.
const LOCAL: &str = "";
const MAX_LINES: usize = 12;
const MAX_FORMER_ROOTS: usize = 16;
const SETTLE_POLLS: u32 = 16;
const TIMEOUT: Duration = Duration::from_secs(3_600);

/// Sizes by path.
type Listing = BTreeMap<String, u64>;

pub(super) fn folder_id(node: u64) -> String {
    format!("folder-{node}")
}

/// What the path of one of the history's files says.
pub(super) struct FileName<'a> {
    pub table: Table,
    /// Without `unlisted/` and the suffix of an unfinished write.
    plain: &'a str,
    id: &'a str,
    first_ms: i64,
    is_aside: bool,
    pub is_unfinished: bool,
}

impl<'a> FileName<'a> {
    pub fn parse(whole: &'a str) -> Option<Self> {
        let aside = whole
            .strip_prefix(UNLISTED)
            .and_then(|rest| rest.strip_prefix('/'));
        let rest = aside.unwrap_or(whole);
        let unfinished = rest
            .split_once('#')
            .filter(|(_, number)| number.parse::<u32>().is_ok());
        let plain = unfinished.map_or(rest, |(plain, _)| plain);
        let id = plain.rsplit_once('/')?.1.strip_suffix(".parquet")?;
        let (first_ms, sequence) = id.split_once('-')?;
        let first_ms = first_ms.parse().ok()?;
        let first_sequence = sequence.parse().ok()?;
        let part = HistoryPart {
            first_ms,
            first_sequence,
            ..HistoryPart::default()
        };

        let table = Table::ALL
            .into_iter()
            .find(|table| path(&part, *table) == plain)?;
        Some(Self {
            table,
            plain,
            id,
            first_ms,
            is_aside: aside.is_some(),
            is_unfinished: unfinished.is_some(),
        })
    }
}

/// Asks for a check and waits for its report.
///
/// # Errors
/// There is nothing to check, or no report came.
pub async fn request(host: &Host, give_up: bool) -> std::result::Result<(), Status> {
    let cluster = host.replica.read(|state| {
        host.history.files(state)?;
        if lacks_url(host, state) {
            Err(unavailable(NEEDS_URL))
        } else {
            Ok(state.cluster().to_owned())
        }
    })?;

    let asked = HistoryCheck {
        cluster,
        request: nonce(host),
        give_up,
        ..HistoryCheck::default()
    };

    save(host, REQUEST, &asked, "").await.map_err(unavailable)?;

    // The answer to a later request is as good.
    let is_done = |state: &State| record(state, REPORT).request == record(state, REQUEST).request;
    let wait = async {
        while !host.replica.read(is_done) && host.accepts_writes().is_ok() {
            tokio::time::sleep(POLL_INTERVAL / 5).await;
        }
    };

    let late = |_| {
        unavailable("the check is still running; 'featureops history status' will show its report")
    };
    tokio::time::timeout(TIMEOUT, wait).await.map_err(late)?;

    // What the check repaired takes a moment to clear the other nodes' faults, and those of a waiting erasure.
    let is_settled = |state: &State| {
        !record(state, REPORT).problems.is_empty() || problem(host, state).is_empty()
    };
    for _ in 0..SETTLE_POLLS {
        if !host.replica.read(is_settled) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    host.accepts_writes()
}

/// Whether the leader has not checked the current place yet.
pub(super) fn is_outdated(state: &State) -> bool {
    let report = record(state, REPORT);
    report.time_ms == 0 || report.root != home(state)
}

/// Tells the supervisor that a long task is making progress.
pub(super) async fn go_on() {
    supervisor::idle(std::future::ready(())).await;
}

struct Check<'a> {
    host: &'a Host,
    leads: bool,
    give_up: bool,
    home: String,
    /// How this cluster's roots end.
    own_folder: String,
    /// The places that could be listed.
    found: BTreeMap<String, Listing>,
    /// Those that are the home under another name.
    aliases: BTreeSet<String>,
    former: BTreeSet<String>,
    problems: Vec<String>,
    notes: Vec<String>,
    /// How many files each thing was done to.
    counts: BTreeMap<&'static str, u64>,
    /// Files that an erasure would not reach.
    is_untidy: bool,
}

/// What a check means for the rest of the upkeep.
pub(super) struct Checked {
    pub has_problems: bool,
    /// Why an erasure would miss files that are not listed.
    pub obstacle: Option<String>,
}

/// Checks, and stores the report.
pub(super) async fn run(host: &Host, leads: bool) -> Result<Checked> {
    let id = if leads {
        REPORT.to_owned()
    } else {
        folder_id(host.replica.health().node)
    };

    let (asked, before, cluster, home, own_folder) = host.replica.read(|state| {
        // A restored cluster inherits the former roots.
        let before = state
            .stored::<HistoryCheck>(CLUSTER, &id)
            .map(|stored_check| stored_check.value)
            .unwrap_or_default();

        (
            record(state, REQUEST),
            before,
            state.cluster().to_owned(),
            home(state),
            root_in(state, "/"),
        )
    });

    if !leads
        && before.problems.is_empty()
        && list(host, LOCAL).await.is_ok_and(|all| all.is_empty())
    {
        return Ok(Checked {
            has_problems: false,
            obstacle: None,
        });
    }

    let (found, aliases, former, problems, notes, counts) = Default::default();
    let give_up = leads && asked.give_up && asked.request != before.request;
    let is_untidy = false;
    let mut check = Check {
        host,
        leads,
        give_up,
        home,
        own_folder,
        found,
        aliases,
        former,
        problems,
        notes,
        counts,
        is_untidy,
    };

    if let Err(error) = Box::pin(check.compare(&id, &before)).await {
        check.untidy(fault_of_node(host, "check the history's files", &error));
    }
    let Check {
        mut problems,
        mut notes,
        counts,
        former,
        home,
        is_untidy,
        ..
    } = check;

    notes.splice(
        ..0,
        counts
            .iter()
            .map(|(what, count)| format!("{} {what}", plural(*count, "file"))),
    );

    if !counts.is_empty() {
        tracing::info!(?counts, "the event history's files were checked");
    }
    let checked = Checked {
        has_problems: !problems.is_empty(),
        obstacle: problems.first().filter(|_| is_untidy).cloned(),
    };

    for lines in [&mut problems, &mut notes] {
        *lines = Cut::new(lines.iter(), MAX_LINES)
            .map(|line| shorten(line))
            .lines();
    }

    let report = HistoryCheck {
        cluster,
        root: home,
        request: asked.request,
        time_ms: host.replica.read(State::log_time_ms),
        problems,
        notes,
        former_roots: former.into_iter().take(MAX_FORMER_ROOTS).collect(),
        ..HistoryCheck::default()
    };

    save(host, &id, &report, "").await?;
    Ok(checked)
}

async fn list(host: &Host, root: &str) -> Result<Listing> {
    let place = host.history_store.open(root)?;
    let mut all = Listing::new();
    for folder in Table::ALL.map(Table::name).into_iter().chain([UNLISTED]) {
        go_on().await;
        all.extend(place.list(folder).await?);
    }
    Ok(all)
}

async fn all_parts(host: &Host) -> Result<Vec<Stored<HistoryPart>>> {
    let replica = host.replica.clone();
    compute(move || Ok(replica.copy().stored_in(CLUSTER, "").collect())).await
}

impl Check<'_> {
    fn is_own(&self, root: &str) -> bool {
        root == LOCAL || root.ends_with(&self.own_folder)
    }

    fn location(&self, root: &str) -> String {
        self.host.history_store.location(root)
    }

    fn size(&self, root: &str, path: &str) -> Option<u64> {
        self.found.get(root)?.get(path).copied()
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn untidy(&mut self, problem: String) {
        self.is_untidy = true;
        self.problems.insert(0, problem);
    }

    async fn compare(&mut self, id: &str, before: &HistoryCheck) -> Result<()> {
        let host = self.host;
        let url = root_in_url(&self.home, &self.own_folder);
        let mut others = BTreeSet::from([LOCAL.to_owned()]);
        if self.leads {
            self.former
                .extend(before.former_roots.iter().chain([&before.root]).cloned());
            self.former.extend(self.roots_in_use().await?);

            // A copy of the folder may have been put under the url, with or without the cluster's own level.
            let names = self
                .former
                .iter()
                .filter_map(|root| root.rsplit_once('/'))
                .map(|(_, name)| name);

            let copies: Vec<_> = names
                .map(|name| format!("{url}/{name}"))
                .chain([url.clone()])
                .collect();

            others.extend(
                copies
                    .into_iter()
                    .filter(|_| !url.is_empty())
                    .chain(self.former.iter().cloned()),
            );

            self.former
                .retain(|root| *root != LOCAL && *root != self.home);
        }

        if !self.give_up {
            marker::verify(host, &self.home).await?;
        }

        // The folder in the data folder is created and marked with its first file.
        if self.give_up || self.leads && self.home != LOCAL {
            marker::mark(host, &self.home).await?;
        }

        others.remove(&self.home);
        let at_home = list(host, &self.home)
            .await
            .map_err(|error| format!("{}: {error}", self.location(&self.home)));
        self.found.insert(self.home.clone(), at_home?);
        for root in others {
            match list(host, &root).await {
                Ok(listing) if !listing.is_empty() && self.is_alias(&root).await? => {
                    self.aliases.insert(root);
                }
                Ok(listing) => drop(self.found.insert(root, listing)),
                Err(_) if self.give_up => drop(self.former.remove(&root)),
                Err(error) if root == LOCAL || self.former.contains(&root) => {
                    let location = self.location(&root);
                    let text = format!(
                        "cannot tell what is left in {location} ({error}); make it readable, or run 'featureops history check --give-up'"
                    );
                    if self.is_own(&root) {
                        self.untidy(text)
                    } else {
                        self.notes.push(text)
                    }
                }
                Err(_) => {}
            }
        }

        // A part is recorded before its files are written. After this write, the state has the part of every file found,
        // also on a node that only believes that it leads. It also keeps the roots that parts are about to leave.
        let former_roots = self.former.iter().take(MAX_FORMER_ROOTS).cloned().collect();
        save(
            host,
            id,
            &HistoryCheck {
                former_roots,
                ..before.clone()
            },
            "",
        )
        .await?;

        let mut parts = BTreeMap::new();
        let deleted_ms = host
            .replica
            .read(|state| state.history_progress(WRITER).deleted_ms);
        for mut part in all_parts(host).await? {
            if host.replica.read(home) != self.home {
                return Err("the url changed meanwhile".to_owned());
            }
            if !part.value.pending && part.value.last_ms > deleted_ms {
                self.bring_home(&mut part).await?;
            }
            parts.insert(part.id, part.value);
        }

        for (root, listing) in self.found.clone() {
            if self.is_own(&root) && (self.leads || root != self.home) {
                self.sweep(&root, &listing, &parts).await?;
            }
        }

        self.report_leftovers(&url, &parts).await;
        Ok(())
    }

    /// The roots of the listed files, and that of the cluster which this one was restored from.
    async fn roots_in_use(&self) -> Result<BTreeSet<String>> {
        let host = self.host;
        loop {
            let revision = host.replica.read(State::stored_revision::<HistoryPart>);
            let local = |parts: &[Stored<HistoryPart>]| {
                parts.iter().filter(|part| part.value.root == LOCAL).count()
            };
            let parts = all_parts(host).await?;
            if self.home != LOCAL && local(&parts) > 0 && host.replica.health().members.len() > 1 {
                // Another node may be bringing the files of its data folder.
                supervisor::sleep(POLL_INTERVAL * 8).await;
                if revision != host.replica.read(State::stored_revision::<HistoryPart>)
                    && local(&all_parts(host).await?) < local(&parts)
                {
                    continue;
                }
            }

            let parent = host
                .replica
                .read(|state| parent_root(state).filter(|_| is_outdated(state)));
            return Ok(parts
                .into_iter()
                .map(|part| part.value.root)
                .chain(parent)
                .collect());
        }
    }

    /// Whether a root is the home under another name, as through a link or a second mount. A move would then delete the files.
    async fn is_alias(&self, root: &str) -> Result<bool> {
        let store = &self.host.history_store;
        let name = test_file(nonce(self.host));
        let home = store.open(&self.home)?;
        let other = store.open(root)?;
        home.put(&name, Vec::new())
            .await
            .map_err(|error| format!("{}: {error}", self.location(&self.home)))?;
        let is_seen = other.has(&name).await;
        home.delete(&name).await?;
        is_seen
    }

    /// A file's content, if it is whole or stands for one that is lost.
    async fn read(&self, root: &str, path: &str) -> Result<Bytes> {
        go_on().await;
        let bytes = self.host.history_store.open(root)?.get(path).await;
        let bytes = bytes
            .map_err(|error| format!("cannot be read ({error})"))?
            .ok_or("is missing")?;
        compute(move || {
            if bytes.is_empty() {
                Ok(bytes)
            } else {
                verify(bytes.clone()).map(|()| bytes)
            }
        })
        .await
    }

    async fn put(&mut self, path: &str, bytes: Bytes) -> Result<()> {
        let home = self.host.history_store.open(&self.home)?;
        let size = bytes.len() as u64;
        self.host.history_store.check_room(&self.home, size).await?;
        home.put(path, bytes.into()).await?;
        self.found
            .entry(self.home.clone())
            .or_default()
            .insert(path.to_owned(), size);
        Ok(())
    }

    async fn delete(&mut self, root: &str, path: &str) -> Result<()> {
        go_on().await;
        self.host.history_store.open(root)?.delete(path).await?;
        self.found
            .get_mut(root)
            .and_then(|listing| listing.remove(path));
        Ok(())
    }

    /// Makes sure that one file is at home. The inner error says why it is not.
    async fn fetch(&mut self, part: &Stored<HistoryPart>, table: Table) -> Result<Result<u64>> {
        let path = path(&part.value, table);
        let listed = part.value.files.get(table.name()).copied();
        let root = if self.aliases.contains(&part.value.root) {
            &self.home
        } else {
            &part.value.root
        }
        .clone();

        let mut places = vec![
            (root.clone(), path.clone()),
            (self.home.clone(), path.clone()),
        ];

        for other in self.found.keys() {
            places.extend([
                (other.clone(), path.clone()),
                (other.clone(), format!("{UNLISTED}/{path}")),
            ]);
        }

        // The first place is read even if it was not listed, because the file may have been written since.
        let is_open = self.found.contains_key(&root);
        let mut cause = None;
        for (at, (from, name)) in places.into_iter().enumerate() {
            let size = self.size(&from, &name);
            let is_home = from == self.home && name == path;
            if let Some(size) = size.filter(|_| is_home && root == self.home && size == listed) {
                return Ok(Ok(size));
            }
            if size.is_none() && (at > 0 || !is_open) {
                continue;
            }
            match self.read(&from, &name).await {
                Ok(bytes) => {
                    let size = bytes.len() as u64;
                    if is_home {
                        self.found.entry(from).or_default().insert(name, size);
                        return Ok(Ok(size));
                    }

                    let now = self
                        .host
                        .replica
                        .read(|state| state.stored::<HistoryPart>(CLUSTER, &part.id));

                    if now.is_none_or(|now| now.etag != part.etag) {
                        return Err("another node is moving them".to_owned());
                    }
                    self.put(&path, bytes).await?;
                    self.count(if self.is_own(&from) {
                        "moved here"
                    } else {
                        "copied here"
                    });

                    if self.leads && from != LOCAL && from != self.home {
                        self.former.insert(from);
                    }
                    return Ok(Ok(size));
                }
                Err(error) => cause = cause.or(Some(error)),
            }
        }

        let cause = cause.unwrap_or_else(|| "cannot be reached".to_owned());
        Ok(Err(format!("{}/{path} {cause}", self.location(&root))))
    }

    async fn bring_home(&mut self, stored: &mut Stored<HistoryPart>) -> Result<()> {
        let is_here = |table| self.size(LOCAL, &path(&stored.value, table)).is_some();
        if !self.leads && !files(&stored.value).any(is_here) {
            return Ok(());
        }
        let mut part = stored.value.clone();
        let mut is_whole = true;
        for table in files(&stored.value).collect::<Vec<_>>() {
            let name = format!("{}/{}", self.location(&self.home), path(&part, table));
            let listed = part.files.get(table.name()).copied().unwrap_or_default();
            match self.fetch(stored, table).await? {
                // Only an erasure changes a file, and that makes it smaller.
                Ok(size) if size > listed && !self.give_up => self.problems.push(format!(
                    "{name} is a copy from before an erasure; put back the newer file, or erase those users again"
                )),
                Ok(0) => self.notes.push(format!("{name} is empty, so queries name a gap")),
                Ok(size) => drop(part.files.insert(table.name().to_owned(), size)),
                Err(_) if self.give_up => {
                    give_up(&mut part, table);
                    self.count("given up");
                }
                Err(cause) => {
                    is_whole = false;
                    self.problems.push(format!(
                        "{cause}; put back a copy of it, or run 'featureops history check --give-up' if it is lost for good"
                    ));
                }
            }
        }

        if is_whole {
            part.root.clone_from(&self.home);
        }
        if part != stored.value {
            save(self.host, &part_id(&part), &part, &stored.etag).await?;
            stored.value = part;
        }

        Ok(())
    }

    /// Deals with the files in one of this cluster's roots that the list does not expect there.
    async fn sweep(
        &mut self,
        root: &str,
        listing: &Listing,
        parts: &BTreeMap<String, HistoryPart>,
    ) -> Result<()> {
        let (expired_ms, erased_ms) = self.host.replica.read(|state| {
            let oldest = state.log_time_ms() - i64::from(settings(state).retention_days) * DAY_MS;
            (
                oldest.max(state.history_progress(WRITER).deleted_ms),
                state.erasures().time_ms,
            )
        });

        let is_home = root == self.home;
        for whole in listing.keys() {
            let Some(name) = FileName::parse(whole) else {
                let location = self.location(root);
                self.notes.push(format!(
                    "{location}/{whole} is not a file of the history, and is left alone"
                ));
                continue;
            };

            let part = parts.get(name.id);
            let listed =
                part.filter(|part| part.pending || part.files.contains_key(name.table.name()));
            let fate = match listed {
                // It may be being written.
                Some(part) if part.pending || part.root != self.home => continue,
                _ if name.is_unfinished => Some("deleted, left by interrupted writes"),
                Some(_)
                    if is_home && !name.is_aside || self.size(&self.home, name.plain).is_none() =>
                {
                    continue;
                }
                // A copy of what is at home.
                Some(_) => None,
                None if name.first_ms <= expired_ms => Some("deleted, expired"),
                None if name.is_aside && is_home => continue,
                None if !name.is_aside && name.first_ms <= erased_ms => {
                    Some("deleted, not listed and older than an erasure")
                }
                None => {
                    let Some(bytes) = self.host.history_store.open(root)?.get(whole).await? else {
                        continue;
                    };
                    self.put(&format!("{UNLISTED}/{}", name.plain), bytes)
                        .await?;
                    None
                }
            };

            self.delete(root, whole).await?;
            fate.into_iter().for_each(|fate| self.count(fate));
        }

        Ok(())
    }

    /// Names what stays outside the list, and forgets the former roots that are empty.
    async fn report_leftovers(&mut self, url: &str, parts: &BTreeMap<String, HistoryPart>) {
        if !self.leads {
            return;
        }
        let count = |root: &str, prefix: &str| {
            let paths = self
                .found
                .get(root)?
                .keys()
                .filter(|path| path.starts_with(prefix));

            Some(paths.filter(|path| FileName::parse(path).is_some()).count() as u64)
        };

        if let Some(aside) = count(&self.home, UNLISTED).filter(|aside| *aside > 0) {
            self.notes.push(format!(
                "{} not in the list, as after a restore, set aside in {}/{UNLISTED}; queries ignore them, and erasure and retention apply",
                plural(aside, "file"),
                self.location(&self.home)
            ));
        }

        let has_erased = self.host.replica.read(|state| {
            state.erasures().position > state.restored().map_or(0, |from| from.position)
        });
        let in_use: BTreeSet<&String> = parts.values().map(|part| &part.root).collect();
        for root in std::mem::take(&mut self.former) {
            let left = count(&root, "");
            let is_foreign = !self.is_own(&root);
            if !in_use.contains(&root)
                && (left == Some(0) || self.aliases.contains(&root) || is_foreign && self.give_up)
            {
                continue;
            }

            if let Some(left) = left.filter(|_| is_foreign && !in_use.contains(&root)) {
                let text = format!(
                    "{root} still holds {} that erasure and retention do not reach, because another cluster may use them; \
                     delete them if none does, or run 'featureops history check --give-up'",
                    plural(left, "file")
                );

                if has_erased {
                    self.problems.push(text)
                } else {
                    self.notes.push(text)
                }
            }

            self.former.insert(root);
        }

        if url.is_empty() {
            return;
        }

        // Credentials may be limited to this cluster's folder.
        let names = async { self.host.history_store.open(url)?.names().await }
            .await
            .unwrap_or_default();
        for root in names
            .iter()
            .filter(|name| name.starts_with("cluster-"))
            .map(|name| format!("{url}/{name}"))
        {
            if root != self.home && !self.former.contains(&root) && count(&root, "") != Some(0) {
                self.notes.push(format!(
                    "{root} belongs to another cluster, and is left alone"
                ));
            }
        }
    }
}

/// Where the cluster that this one was restored from has its files, if it uses the same url.
fn parent_root(state: &State) -> Option<String> {
    state
        .restored()
        .map(|from| super::root_of(&from.from_cluster, &state.history_settings().url))
}

/// The url that a root is below.
fn root_in_url(root: &str, own_folder: &str) -> String {
    root.strip_suffix(own_folder).unwrap_or_default().to_owned()
}

/// Replaces a file by a gap.
fn give_up(part: &mut HistoryPart, table: Table) {
    part.files.remove(table.name());
    let mut start_ms = part.first_ms;
    if table == Table::Events {
        part.events = 0;
        start_ms = start_ms.min(part.min_event_ms);
    }
    let cause = format!("a file of {} was lost", table.name());
    part.gaps.push(history_part::Gap {
        start_ms,
        end_ms: part.last_ms,
        lost: 0,
        cause,
    });
}
