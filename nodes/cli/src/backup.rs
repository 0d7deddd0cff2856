//! `backup ...` and `restore`: a cluster's state into a file, and a file into a new cluster.

mod returning;

use std::path::{Path, PathBuf};

use clap::{ArgAction, Args, Subcommand};
use featureops_api::rpc::backup_service_client::BackupServiceClient;
use featureops_api::unary;
use featureops_cluster::Environment;
use featureops_connectors::warehouse::space::Space;
use featureops_proto::internal::byte_order_mark;
use featureops_proto::v1::backup_frame::Frame;
use featureops_proto::v1::{self, BackupFrame, BackupHead, BackupManifest, BackupManifests};
use featureops_server::backup::encryption::Passphrase;
use featureops_server::backup::file::{Draft, begins_as_backup, check, peek};
use featureops_server::backup::restore::{Options, Order, restore};
use featureops_server::backup::{Sum, hex};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::{RequestArgs, Session, progress};
use featureops_terminal::settings::read_bounded;
use featureops_text::format::count_text;
use featureops_text::span::moment_text;
use prost::Message as _;

use super::signals::Signals;

/// How a backup's name ends.
const ENDING: &str = "fobackup";
/// Files of a folder that are listed.
const LISTED_MAX: usize = 10_000;

const PASSPHRASE_BYTES_MAX: u64 = 4_096;

#[derive(Debug, Args)]
pub struct PassphraseArgs {
    /// A file with the passphrase that encrypts or decrypts the backup [default: the value of FEATUREOPS_BACKUP_PASSPHRASE].
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

impl PassphraseArgs {
    fn read(&self) -> Result<Option<Passphrase>, Failure> {
        let text = match (
            &self.passphrase_file,
            std::env::var_os("FEATUREOPS_BACKUP_PASSPHRASE"),
        ) {
            // The path is not shown: it may be the passphrase itself, given by mistake.
            (Some(path), _) => read_bounded(path, PASSPHRASE_BYTES_MAX).map_err(|error| {
                Failure::usage(format!("--passphrase-file cannot be read: {error}"))
            })?,
            (None, Some(text)) => text
                .into_string()
                .map_err(|_| Failure::usage("the passphrase is not UTF-8"))?,
            (None, None) => return Ok(None),
        };

        let text = byte_order_mark::strip(&text).trim_end_matches(['\r', '\n']);
        let empty = || {
            Failure::usage(
                "the passphrase is empty: check --passphrase-file and FEATUREOPS_BACKUP_PASSPHRASE",
            )
        };

        Passphrase::new(text).map(Some).ok_or_else(empty)
    }
}

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Back up the running cluster to a file (mode 0600).
    #[command(
        after_help = "A backup holds everything that a restore needs: the cluster's state, the event history's files, and the
unit key, which hashes targeting keys. It also contains receipt signing keys and token hashes.
With a passphrase the file is encrypted in the age format.
  featureops backup create /backups       # generates the file name
  featureops backup create /backups --passphrase-file FILE
  featureops backup verify /backups/NAME.fobackup
  featureops restore /backups/NAME.fobackup --data ./new"
    )]
    Create {
        /// Output file, or a folder in which to create it. An existing file is never overwritten.
        #[arg(value_name = "FOLDER|FILE")]
        to: PathBuf,
        /// Include the unit key. With --with-unit-key=false, a restore needs a copy of the file unit.key.
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = true, action = ArgAction::Set, value_name = "BOOL")]
        with_unit_key: bool,
        /// Include the event history's files. If one cannot be read, the backup is saved without it and the command fails.
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = true, action = ArgAction::Set, value_name = "BOOL")]
        with_history: bool,
        /// Back up the node's local state, even if it cannot reach a leader.
        #[arg(long)]
        local: bool,
        #[command(flatten)]
        passphrase: PassphraseArgs,
        #[command(flatten)]
        request: RequestArgs,
    },
    /// Verify a backup's checksums and digest. Needs no server.
    Verify {
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        passphrase: PassphraseArgs,
    },
    /// List the backups in a folder, oldest first.
    List {
        #[arg(value_name = "FOLDER")]
        folder: PathBuf,
        /// Also verify each backup, and fail if any is damaged.
        #[arg(long)]
        verify: bool,
        #[command(flatten)]
        passphrase: PassphraseArgs,
    },
}

#[derive(Debug, Args)]
#[command(
    after_help = "The restored cluster has one node and a new ID, so the original nodes cannot join it with their old data.
Flags, experiments, counts, tokens and the audit log are as of the backup. Automation waits until you remove the freeze that the restore adds.
Receipts issued before the backup remain valid.
  featureops restore NAME.fobackup --data ./new --dry-run   # lists what would come back
  featureops restore NAME.fobackup --data ./new
  featureops serve --data ./new"
)]
pub struct RestoreArgs {
    /// The backup file.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Data folder of the new cluster; must be empty or not exist.
    #[arg(long, value_name = "FOLDER")]
    data: PathBuf,
    /// ID of the new cluster's first node.
    #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=65_535))]
    node: u64,
    /// The original cluster's unit.key file, if the backup does not include it.
    #[arg(long, value_name = "FILE")]
    unit_key: Option<PathBuf>,
    /// Only test the backup: the new cluster has no webhooks, and does not use the original one's history store.
    #[arg(long)]
    drill: bool,
    /// Start with a freeze in every environment, so that schedules, rollouts and ramps wait until you remove it. With --hold=false, overdue schedules run at startup.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = true, action = ArgAction::Set, value_name = "BOOL")]
    hold: bool,
    /// Check the backup and list what it would bring back, without writing anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    passphrase: PassphraseArgs,
}

pub async fn run(session: &Session, command: BackupCommand) -> Result<(), Failure> {
    match command {
        BackupCommand::Create {
            to,
            with_unit_key,
            with_history,
            local,
            passphrase,
            request,
        } => {
            let asked = v1::StreamBackupRequest {
                with_unit_key: Some(with_unit_key),
                local,
                with_history: Some(with_history),
            };

            let passphrase = passphrase.read()?;

            // With their handlers a file that may not grow is an error, and an interrupt leaves no half file.
            let mut signals = Signals::install()?;
            tokio::select! {
                created = create(session, &to, asked, passphrase.as_ref(), &request) => created,
                () = signals.next() => Err(Failure::refused("interrupted: nothing was saved")),
            }
        }
        BackupCommand::Verify { file, passphrase } => {
            let manifest = check(&file, passphrase.read()?.as_ref(), &mut |_| Ok(()))
                .map_err(Failure::refused)?;
            session.show(&manifest, |page| {
                page.line(Tone::Good, format!("{} is intact", manifest.file));
                describe(page, &manifest);
            })
        }
        BackupCommand::List {
            folder,
            verify,
            passphrase,
        } => list(session, &folder, verify, passphrase.read()?.as_ref()),
    }
}

async fn create(
    session: &Session,
    to: &Path,
    asked: v1::StreamBackupRequest,
    passphrase: Option<&Passphrase>,
    request: &RequestArgs,
) -> Result<(), Failure> {
    let request_id = request.id()?;
    let mut frames = session
        .client
        .stream(asked, |channel, request| async move {
            BackupServiceClient::new(channel)
                .stream_backup(request)
                .await
        })
        .await?;

    let ended = || {
        Failure::refused(
            "the node ended the stream before the backup was complete: see its log, and try again",
        )
    };

    let mut next = async || match frames.message().await {
        Ok(frame) => frame.ok_or_else(ended),
        Err(status) => Err(session.client.stream_failure(&status)),
    };

    let first = next().await?;
    let Some(Frame::Head(head)) = first.frame.clone() else {
        return Err(ended());
    };

    let suffix = if passphrase.is_some() { ".age" } else { "" };
    let path = if to.is_dir() {
        to.join(name_of(&head) + suffix)
    } else {
        to.to_owned()
    };

    let written = |error: std::io::Error| {
        Failure::refused(format!("'{}' cannot be written: {error}", path.display()))
    };
    let mut draft = Draft::begin(&path, passphrase).map_err(written)?;
    let mut sum = Sum::default();
    let mut frame: BackupFrame = first;
    loop {
        draft.add(&frame).map_err(written)?;
        if let Some(Frame::Tail(tail)) = &frame.frame {
            if tail.sha256 != sum.finish() {
                return Err(Failure::refused(
                    "the backup was corrupted in transit and was not saved; try again",
                ));
            }

            break;
        }

        sum.add(&frame.encode_to_vec());
        frame = next().await?;
    }

    let manifest = draft.finish().map_err(Failure::refused)?;

    // An incomplete one must not satisfy the check of the last backup's age.
    if gap(&manifest).is_none() {
        note(session, &manifest, &request_id).await;
    }
    warn_of_space(&path, manifest.file_bytes);

    session.show(&manifest, |page| {
        page.line(Tone::Good, format!("written to {}", manifest.file));
        match passphrase {
            Some(_) => page.line(
                Tone::Plain,
                "encrypted: it cannot be restored without the passphrase",
            ),
            None => page.line(
                Tone::Warn,
                "not encrypted, and it contains keys: use --passphrase-file to encrypt backups",
            ),
        }

        describe(page, &manifest);
    })?;

    gap(&manifest).map_or(Ok(()), |gap| {
        Err(Failure::refused(format!(
            "the backup was saved and can be restored, but {gap}. If their store is down or not mounted, repair \
             that. Otherwise put back a copy of each, or an empty file if it is lost for good. Then back up again"
        )))
    })
}

/// No node sees the volume of the backups, so only this command can say that it is filling.
fn warn_of_space(backup: &Path, backup_bytes: u64) {
    let is_short =
        |space: &Space| space.is_low() || space.total > 0 && space.free / 2 < backup_bytes;
    if let Some(space) = Space::of(backup).ok().filter(is_short) {
        progress(&format!(
            "warning: the volume of this backup has only {} of {} MiB free; delete old backups, or grow it",
            count_text(space.free >> 20),
            count_text(space.total >> 20)
        ));
    }
}

fn history_of(manifest: &BackupManifest) -> Option<&v1::BackupHistory> {
    manifest.tail.as_ref()?.history.as_ref()
}

/// Names the history's files that a backup should have and does not.
fn gap(manifest: &BackupManifest) -> Option<String> {
    let history = history_of(manifest).filter(|history| history.missing_files > 0)?;
    Some(format!(
        "it lacks {} of the history's files: {}",
        history.missing_files,
        history.missing.join("; ")
    ))
}

/// What a backup holds of the history, or else `absent`.
fn describe_history(page: &mut Page, manifest: &BackupManifest, absent: &str) {
    let Some(history) = history_of(manifest) else {
        return page.line(Tone::Warn, absent);
    };
    let files = count_text(history.files);
    let bytes = count_text(history.bytes);
    page.line(
        Tone::Plain,
        format!("event history: {files} files, {bytes} bytes"),
    );

    if let Some(gap) = gap(manifest) {
        page.line(Tone::Bad, format!("INCOMPLETE: {gap}"));
    }
    if history.expired_files > 0 {
        page.line(
            Tone::Warn,
            format!(
                "{} files expired while the backup ran",
                history.expired_files
            ),
        );
    }

    if history.erased_meanwhile {
        page.line(
            Tone::Warn,
            "a user was erased while the backup ran: erase them again after a restore",
        );
    }
}

/// Notes it in the log; a backup that is not noted is one all the same.
async fn note(session: &Session, manifest: &BackupManifest, request_id: &str) {
    let head = manifest.head.clone().unwrap_or_default();
    let tail = manifest.tail.clone().unwrap_or_default();
    let backup = v1::BackupRecord {
        position: head.position,
        bytes: manifest.file_bytes,
        digest: tail.digest,
        sha256: tail.sha256,
        ..v1::BackupRecord::default()
    };

    let message = v1::RecordBackupRequest {
        backup: Some(backup),
        request_id: request_id.to_owned(),
        validate_only: false,
    };

    let noted = session.client.write(request_id, message, unary);
    if let Err(failure) = noted.await {
        progress(&format!(
            "the backup is intact, but the cluster did not record it: {}",
            failure.message
        ));
    }
}

/// `featureops-CLUSTER-pPOSITION.fobackup`: in a folder of one cluster's backups, by rising positions.
fn name_of(head: &BackupHead) -> String {
    let cluster: String = head
        .cluster
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .take(32)
        .collect();
    format!("featureops-{cluster}-p{:012x}.{ENDING}", head.position)
}

fn describe(page: &mut Page, manifest: &BackupManifest) {
    let head = manifest.head.clone().unwrap_or_default();
    let tail = manifest.tail.clone().unwrap_or_default();
    page.facts([
        ("cluster", head.cluster),
        ("position", count_text(head.position)),
        ("cluster time", moment_text(head.log_time.as_ref())),
        (
            "made",
            format!(
                "{} by node {}, release {}",
                moment_text(head.create_time.as_ref()),
                head.node,
                head.release
            ),
        ),
        ("feature level", head.feature_level.to_string()),
        (
            "size",
            format!(
                "{} bytes, {} of state",
                count_text(manifest.file_bytes),
                count_text(tail.bytes)
            ),
        ),
        (
            "unit key",
            match head.has_unit_key {
                true => format!("included, id {:016x}", head.unit_key_id),
                false => {
                    format!(
                        "not included (id {:016x}): a restore requires --unit-key FILE",
                        head.unit_key_id
                    )
                }
            },
        ),
        ("digest", format!("{:016x}", tail.digest)),
        ("sha256", hex(&tail.sha256)),
    ]);

    let absent = "the event history's files are not included, and queries and results need them: keep a copy of them";
    describe_history(page, manifest, absent);
}

fn list(
    session: &Session,
    folder: &Path,
    verify: bool,
    passphrase: Option<&Passphrase>,
) -> Result<(), Failure> {
    let said = |error: std::io::Error| {
        Failure::usage(format!("'{}' cannot be read: {error}", folder.display()))
    };
    let mut backups = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(said)? {
        let path = entry.map_err(said)?.path();

        // Whoever gave a backup a name of their own finds it, too.
        if path.extension().is_none_or(|ending| ending != ENDING) && !begins_as_backup(&path) {
            continue;
        }
        if backups.len() == LISTED_MAX {
            return Err(Failure::usage(format!(
                "'{}' holds more than {LISTED_MAX} backups",
                folder.display()
            )));
        }

        let file = path.display().to_string();
        let read = if verify {
            check(&path, passphrase, &mut |_| Ok(()))
        } else {
            peek(&path, passphrase)
        };

        backups.push(read.unwrap_or_else(|fault| BackupManifest {
            file,
            fault,
            ..BackupManifest::default()
        }));
    }

    let place = |manifest: &BackupManifest| {
        let head = manifest.head.clone().unwrap_or_default();
        (head.cluster, head.position, manifest.file.clone())
    };

    backups.sort_by_key(place);
    let all = BackupManifests { backups };
    session.show(&all, |page| {
        let rows = all.backups.iter().map(|manifest| {
            let head = manifest.head.clone().unwrap_or_default();
            vec![
                Cell::new(&manifest.file),
                Cell::new(&head.cluster),
                Cell::number(count_text(head.position)),
                Cell::new(moment_text(head.log_time.as_ref())),
                Cell::new(&head.release),
                Cell::number(count_text(manifest.file_bytes)),
                Cell::new(match history_of(manifest) {
                    _ if manifest.head.is_none() => String::new(),
                    None => "no".to_owned(),
                    Some(history) if history.missing_files == 0 => "yes".to_owned(),
                    Some(history) => format!("lacks {}", history.missing_files),
                }),
                Cell::new(&manifest.fault).tone(Tone::Bad),
            ]
        });

        let heads = [
            "FILE",
            "CLUSTER",
            "POSITION",
            "CLUSTER TIME",
            "RELEASE",
            "BYTES",
            "HISTORY",
            "FAULT",
        ];

        page.table(&heads, rows.collect(), "no backups");
    })?;

    match all
        .backups
        .iter()
        .filter(|manifest| !manifest.fault.is_empty())
        .count()
    {
        bad if verify && bad > 0 => Err(Failure::refused(format!(
            "{bad} of {} backups are damaged: see FAULT",
            all.backups.len()
        ))),
        _ => Ok(()),
    }
}

pub async fn run_restore(session: &Session, args: RestoreArgs) -> Result<(), Failure> {
    let RestoreArgs {
        file,
        data,
        node,
        unit_key,
        drill,
        hold,
        dry_run,
        passphrase,
    } = args;

    let passphrase = passphrase.read()?;
    let environment = Environment::production(&data);
    let address = format!("127.0.0.1:{}", featureops_server::config::PORT);
    let order = Order {
        file,
        folder: data.clone(),
        node,
        address,
        unit_key,
    };

    let options = Options {
        is_drill: drill,
        skips_hold: !hold,
        is_dry_run: dry_run,
    };

    let mut signals = Signals::install()?;
    let (restored, brought_back) = tokio::select! {
        restored = restore(&environment, order, passphrase.as_ref(), options) => restored.map_err(Failure::refused)?,
        () = signals.next() => {
            return Err(Failure::refused(format!("interrupted: '{}' may be half restored; run it again", data.display())));
        }
    };

    let head = restored.manifest.head.clone().unwrap_or_default();
    let tail = restored.manifest.tail.clone().unwrap_or_default();
    let tokens = brought_back.tokens.len();
    if tokens == 0 {
        progress(
            "warning: this backup has no tokens, so authentication is OFF in the restored cluster. To turn it on, start the node once with --recover-admin.",
        );
    }

    let value = serde_json::json!({
        "cluster": (!dry_run).then_some(&restored.cluster),
        "position": restored.position,
        "fromCluster": head.cluster,
        "fromPosition": head.position,
        "digest": format!("{:016x}", tail.digest),
        "data": data.display().to_string(),
        "node": node,
        "tokens": tokens,
        "dryRun": dry_run,
        "bringsBack": returning::value(&brought_back, head.log_time.as_ref()),
        "history": tail.history.as_ref().map(|history| serde_json::json!({
            "files": history.files,
            "missingFiles": history.missing_files,
            "missing": history.missing,
        })),
    });

    session.show_value(&value, |page| {
        let headline = if dry_run {
            format!("the backup can be restored to {}", data.display())
        } else {
            format!("cluster {} restored to {}", restored.cluster, data.display())
        };
        page.line(Tone::Good, headline);
        page.facts([
            ("from", format!("cluster {}, position {}", head.cluster, count_text(head.position))),
            ("cluster time", moment_text(head.log_time.as_ref())),
            ("digest", format!("{:016x}, matches the backup", tail.digest)),
            ("tokens", format!("{tokens}, including any revoked since the backup")),
            (
                "receipts",
                format!(
                    "from the original cluster are valid if issued up to position {}",
                    count_text(head.position)
                ),
            ),
        ]);

        let absent = format!(
            "this backup has no history files: if the cluster kept them in its data folder, copy them to {}",
            data.join("history").display()
        );

        describe_history(page, &restored.manifest, &absent);
        returning::describe(page, &brought_back, head.log_time.as_ref());
        if drill {
            page.line(Tone::Warn, "this is a drill: start it without the original's Kafka and warehouse settings, and delete its folder afterwards, because erasures do not reach it");
        }
        if dry_run {
            return;
        }
        let number = if node == 1 { String::new() } else { format!(" --node {node}") };
        page.line(Tone::Plain, format!("start it: featureops serve --data {}{number}", data.display()));
    })
}
