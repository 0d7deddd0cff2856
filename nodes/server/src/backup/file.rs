//! Backup files: written under a temporary name and renamed when complete, read one frame at a time, and
//! always verified.
//!
//! A truncated, modified, foreign or unsupported file is rejected with an error that locates the problem. No
//! part of a file is used before all of it has been verified.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek as _, SeekFrom};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use featureops_cluster::{LAYOUT, crc32};
use featureops_core::replication::unit_key::KEY_BYTES;
use featureops_proto::v1::backup_frame::Frame;
use featureops_proto::v1::{BackupFrame, BackupHead, BackupManifest, BackupTail};
use featureops_state::SectionDigest;
use prost::Message as _;

use super::encryption::{self, Passphrase, Plaintext, Writer};
use super::history::Tally;
use super::{FORMAT, FRAME_BYTES_MAX, Sum, encoded};

/// First and last bytes of a file.
const MAGIC: &[u8; 8] = b"fobackup";
/// Length and checksum before a frame.
const PREFIX_BYTES: u64 = 8;
/// The trailer after the tail frame: its offset, and the magic.
const TRAILER_BYTES: u64 = 16;
/// Longest name of a section, in bytes.
const NAME_BYTES_MAX: u64 = 256;

/// A backup being written under a temporary name.
pub struct Draft {
    path: PathBuf,
    beside: PathBuf,
    file: File,
    writer: Option<Writer>,
    passphrase: Option<Passphrase>,
    /// The removed leftover file, kept locked so that a process that just opened it sees a backup in
    /// progress.
    _before: Option<File>,
    at: u64,
    tail_at: u64,
    done: bool,
}

impl Draft {
    /// Starts a backup that will be named `path`, and encrypts it if there is a passphrase.
    ///
    /// # Errors
    /// The file exists, another process is writing it, or an I/O error.
    pub fn begin(path: &Path, passphrase: Option<&Passphrase>) -> io::Result<Self> {
        if path.symlink_metadata().is_ok() {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                "the file already exists; a backup never overwrites a file",
            ));
        }

        let mut beside = path.as_os_str().to_owned();
        beside.push(".part");
        let beside = PathBuf::from(beside);
        let before = left_before(&beside)?;

        // Always create a new file. An existing one could be readable by its creator, or be a link to another
        // file.
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&beside)?;

        lock(&file)?;
        let mut draft = Self {
            path: path.to_owned(),
            beside,
            _before: before,
            file,
            writer: None,
            passphrase: passphrase.cloned(),
            at: 0,
            tail_at: 0,
            done: false,
        };

        draft.writer = Some(Writer::new(draft.file.try_clone()?, passphrase)?);
        draft.write(MAGIC)?;
        Ok(draft)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writer
            .as_mut()
            .ok_or(io::ErrorKind::BrokenPipe)?
            .write_all(bytes)?;
        self.at += bytes.len() as u64;
        Ok(())
    }

    /// Adds a frame.
    ///
    /// # Errors
    /// The operating system's, or a frame over the bound.
    pub fn add(&mut self, frame: &BackupFrame) -> io::Result<()> {
        let bytes = encoded(frame);
        let length = u32::try_from(bytes.len())
            .ok()
            .filter(|_| bytes.len() <= FRAME_BYTES_MAX);
        let length = length.ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("a frame of {} bytes is too long", bytes.len()),
            )
        })?;
        if matches!(frame.frame, Some(Frame::Tail(_))) {
            self.tail_at = self.at;
        }
        self.write(&length.to_be_bytes())?;
        self.write(&crc32(&bytes).to_be_bytes())?;
        self.write(&bytes)
    }

    /// Syncs and verifies the file, then moves it to its final name.
    ///
    /// # Errors
    /// The backup is incomplete, or an I/O error. The message says if the file already has its final name.
    pub fn finish(mut self) -> Result<BackupManifest, String> {
        let ended = (|| {
            let trailer = [&self.tail_at.to_be_bytes()[..], &MAGIC[..]].concat();
            self.write(&trailer)?;
            self.writer.take().map_or(Ok(()), Writer::finish)?;
            self.file.sync_all()
        })();

        ended.map_err(|error| format!("'{}' cannot be written: {error}", self.beside.display()))?;
        let manifest = check(&self.beside, self.passphrase.as_ref(), &mut |_| Ok(()))?;
        place(&self.beside, &self.path)
            .map_err(|error| format!("'{}' cannot be written: {error}", self.path.display()))?;
        self.done = true;
        let parent = self
            .path
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty());

        let synced =
            File::open(parent.unwrap_or(Path::new("."))).and_then(|folder| folder.sync_all());
        synced.map_err(|error| {
            format!(
                "'{}' was written, but its folder was not synced, so a power failure could lose it: {error}",
                self.path.display()
            )
        })?;

        Ok(BackupManifest {
            file: self.path.display().to_string(),
            ..manifest
        })
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.done {
            let _ = std::fs::remove_file(&self.beside);
        }
    }
}

/// Gives a file its final name, without replacing an existing file.
fn place(beside: &Path, path: &Path) -> io::Result<()> {
    match std::fs::hard_link(beside, path) {
        // The backup exists even if its temporary name cannot be removed.
        Ok(()) => drop(std::fs::remove_file(beside)),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Err(error),
        // The file system has no hard links. Claim the name first, because a rename would replace any file.
        Err(_) => {
            OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(path)?;
            if let Err(error) = std::fs::rename(beside, path) {
                drop(std::fs::remove_file(path));
                return Err(error);
            }
        }
    }
    Ok(())
}

/// Removes the leftover of an interrupted attempt. Returns it locked, so that a process that opened it
/// meanwhile does not remove its replacement.
///
/// # Errors
/// It is not a backup's temporary file, another process is writing it, or an I/O error.
fn left_before(beside: &Path) -> io::Result<Option<File>> {
    let seen = match beside.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        seen => seen?,
    };

    if !seen.is_file() {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            format!(
                "'{}' is not a backup file and may be a link: remove it",
                beside.display()
            ),
        ));
    }

    let file = File::open(beside)?;
    lock(&file)?;
    let held = file.metadata()?;
    let now = beside.symlink_metadata()?;
    if (held.dev(), held.ino()) != (now.dev(), now.ino()) {
        return Err(written_elsewhere());
    }
    std::fs::remove_file(beside)?;
    Ok(Some(file))
}

fn lock(file: &File) -> io::Result<()> {
    match file.try_lock() {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => Err(written_elsewhere()),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn written_elsewhere() -> io::Error {
    io::Error::new(
        io::ErrorKind::WouldBlock,
        "another process is writing this backup",
    )
}

/// A reader of a file's frames.
struct Frames {
    file: Box<dyn Plaintext>,
    /// The size on disk.
    file_bytes: u64,
    at: u64,
    end: u64,
    number: u64,
}

impl Frames {
    fn manifest(&self, path: &Path, head: BackupHead, tail: BackupTail) -> BackupManifest {
        let file = path.display().to_string();
        let file_bytes = self.file_bytes;
        BackupManifest {
            head: Some(head),
            tail: Some(tail),
            file,
            file_bytes,
            fault: String::new(),
        }
    }

    fn open(path: &Path, passphrase: Option<&Passphrase>) -> Result<(Self, u64), String> {
        let said = |error: io::Error| format!("'{}' cannot be read: {error}", path.display());
        let file = File::open(path).map_err(said)?;
        let kind = file.metadata().map_err(said)?;
        if !kind.is_file() {
            return Err(format!("'{}' is not a file", path.display()));
        }
        let mut file = encryption::open(file, passphrase)
            .map_err(|why| format!("'{}' {why}", path.display()))?;
        let length = file
            .seek(SeekFrom::End(0))
            .and_then(|length| file.rewind().map(|()| length));
        let length = length.map_err(|error| {
            format!(
                "'{}' is truncated or damaged ({error}); use another copy",
                path.display()
            )
        })?;

        let mut frames = Self {
            file,
            file_bytes: kind.len(),
            at: 0,
            end: length,
            number: 0,
        };

        let mut magic = [0; 8];
        if length < MAGIC.len() as u64 || frames.take(&mut magic).map(|()| magic)? != *MAGIC {
            return Err(format!(
                "'{}' is not a backup; use a file created by 'featureops backup create'",
                path.display()
            ));
        }

        let cut = || {
            format!(
                "'{}' is truncated or has trailing data ({length} bytes, no valid trailer); use another \
                 copy",
                path.display()
            )
        };

        frames.end = length
            .checked_sub(TRAILER_BYTES)
            .filter(|end| *end >= frames.at)
            .ok_or_else(cut)?;

        let mut trailer = [0; 16];
        frames
            .file
            .seek(SeekFrom::Start(frames.end))
            .map_err(said)?;

        frames.file.read_exact(&mut trailer).map_err(said)?;
        let (tail_at, magic) = trailer.split_at(8);
        if magic != MAGIC {
            return Err(cut());
        }
        frames.file.seek(SeekFrom::Start(frames.at)).map_err(said)?;
        let tail_at = tail_at
            .try_into()
            .map(u64::from_be_bytes)
            .unwrap_or_default();

        Ok((frames, tail_at))
    }

    fn take(&mut self, bytes: &mut [u8]) -> Result<(), String> {
        self.file
            .read_exact(bytes)
            .map_err(|error| format!("it cannot be read at byte {}: {error}", self.at))?;
        self.at += bytes.len() as u64;
        Ok(())
    }

    /// The next frame, as it is encoded and decoded; `None` at the end.
    fn next(&mut self) -> Result<Option<(Vec<u8>, Frame)>, String> {
        if self.at == self.end {
            return Ok(None);
        }
        let number = self.number;
        let begin = self.at;
        self.number += 1;
        let wrong = |why: String| {
            format!("frame {number} at byte {begin} {why}: the file was changed or truncated")
        };
        let mut prefix = [0; 8];
        if self.end - self.at < PREFIX_BYTES {
            return Err(wrong("has an incomplete length".to_owned()));
        }
        self.take(&mut prefix)?;
        let (length, checksum) = prefix.split_at(4);
        let word = |bytes: &[u8]| bytes.try_into().map(u32::from_be_bytes).unwrap_or_default();
        let length = word(length) as usize;
        if length > FRAME_BYTES_MAX || length as u64 > self.end - self.at {
            return Err(wrong(format!("declares {length} bytes")));
        }
        let mut bytes = vec![0; length];
        self.take(&mut bytes)?;
        if crc32(&bytes) != word(checksum) {
            return Err(wrong("does not match its checksum".to_owned()));
        }
        let frame = BackupFrame::decode(bytes.as_slice())
            .ok()
            .and_then(|frame| frame.frame);
        match frame {
            Some(frame) => Ok(Some((bytes, frame))),
            None => Err(format!(
                "frame {number} at byte {begin} has an unsupported type: use the release that made the file"
            )),
        }
    }
}

fn check_head(head: &BackupHead) -> Result<(), String> {
    if head.format != FORMAT {
        return Err(format!(
            "it uses format {}, and this release (level {}) reads format {FORMAT}: use a release that \
             reads it",
            head.format,
            featureops_state::FEATURE_LEVEL
        ));
    }
    Ok(())
}

/// Reads a whole file, verifies everything that does not need the state in memory, and passes each frame to `each`.
///
/// # Errors
/// Why the file is not a complete backup, the passphrase is missing or wrong, or the error of `each`.
pub fn check(
    path: &Path,
    passphrase: Option<&Passphrase>,
    each: &mut dyn FnMut(Frame) -> Result<(), String>,
) -> Result<BackupManifest, String> {
    let named = |why: String| match why.contains(&path.display().to_string()) {
        true => why,
        false => format!("backup '{}': {why}", path.display()),
    };
    checked(path, passphrase, each).map_err(named)
}

fn checked(
    path: &Path,
    passphrase: Option<&Passphrase>,
    each: &mut dyn FnMut(Frame) -> Result<(), String>,
) -> Result<BackupManifest, String> {
    let (mut frames, tail_at) = Frames::open(path, passphrase)?;
    let Some((bytes, Frame::Head(head))) = frames.next()? else {
        return Err("its header is missing: the file was changed or truncated".to_owned());
    };
    check_head(&head)?;
    let mut sum = Sum::default();
    let mut sections = Sections::default();
    sum.add(&bytes);
    each(Frame::Head(head.clone()))?;
    let mut pieces = 0u64;
    let mut keyed = false;
    let mut history = Tally::default();
    let tail: BackupTail = loop {
        let begin = frames.at;
        let Some((bytes, frame)) = frames.next()? else {
            return Err("its trailer is missing: the file was truncated".to_owned());
        };
        match frame {
            Frame::Piece(piece) if !keyed && history.is_empty() => {
                sections.add(&piece)?;
                pieces += 1;
                sum.add(&bytes);
                each(Frame::Piece(piece))?;
            }
            Frame::UnitKey(key) if !keyed && head.has_unit_key && key.len() == KEY_BYTES => {
                keyed = true;
                sum.add(&bytes);
                each(Frame::UnitKey(key))?;
            }
            Frame::History(piece) if head.has_history && keyed == head.has_unit_key => {
                history.add(&piece)?;
                sum.add(&bytes);
                each(Frame::History(piece))?;
            }
            Frame::Tail(tail) if begin == tail_at => break tail,
            _ => {
                return Err(format!(
                    "the frame at byte {begin} is out of order: the file was changed"
                ));
            }
        }
    };

    if frames.at != frames.end {
        return Err(format!(
            "{} bytes follow its trailer: the file was changed",
            frames.end - frames.at
        ));
    }

    if keyed != head.has_unit_key {
        return Err(
            "the unit key declared in its header is missing: the file was changed".to_owned(),
        );
    }

    if sum.finish() != tail.sha256 {
        return Err("it does not match its SHA-256: the file was changed".to_owned());
    }
    history.finish(&head, &tail)?;
    let (bytes, digest) = sections.finish()?;
    for (what, found, said) in [
        ("bytes", bytes, tail.bytes),
        ("pieces", pieces, tail.pieces),
    ] {
        if found != said {
            return Err(format!(
                "the state has {found} {what}, but its trailer says {said}: the file was changed"
            ));
        }
    }

    if digest != tail.digest {
        return Err(format!(
            "the state's digest is {digest:016x}, but its trailer says {:016x}: the file was changed",
            tail.digest
        ));
    }

    Ok(frames.manifest(path, head, tail))
}

/// Whether it is a regular file that starts like a backup, complete or not.
pub fn begins_as_backup(path: &Path) -> bool {
    let mut magic = [0; 8];
    // Opening a pipe would block until it has a writer.
    path.metadata().is_ok_and(|kind| kind.is_file())
        && File::open(path).is_ok_and(|mut file| file.read_exact(&mut magic).is_ok())
        && [MAGIC, encryption::MAGIC].contains(&&magic)
}

/// Reads only a file's head and tail.
///
/// # Errors
/// Why the file does not start or end like a backup, or the passphrase is missing or wrong.
pub fn peek(path: &Path, passphrase: Option<&Passphrase>) -> Result<BackupManifest, String> {
    let (mut frames, tail_at) = Frames::open(path, passphrase)?;
    let Some((_, Frame::Head(head))) = frames.next()? else {
        return Err("its header is missing: the file was changed".to_owned());
    };
    check_head(&head)?;
    if tail_at < frames.at || tail_at >= frames.end {
        return Err("its trailer offset is invalid: the file was changed".to_owned());
    }
    let sought = frames.file.seek(SeekFrom::Start(tail_at));
    sought.map_err(|error| format!("it cannot be read at byte {tail_at}: {error}"))?;
    frames.at = tail_at;
    let Some((_, Frame::Tail(tail))) = frames.next()? else {
        return Err("its trailer is missing: the file was changed".to_owned());
    };
    Ok(frames.manifest(path, head, tail))
}

/// Parses the state's sections as a stream to compute their digest, without buffering any.
#[derive(Default)]
struct Sections {
    bytes: u64,
    digest: SectionDigest,
    reads: Reads,
    held: Vec<u8>,
}

#[derive(Default)]
enum Reads {
    #[default]
    Layout,
    NameLength,
    Name(u64),
    Length(String),
    Body(u64),
}

impl Sections {
    fn add(&mut self, mut piece: &[u8]) -> Result<(), String> {
        self.bytes += piece.len() as u64;
        while !piece.is_empty() {
            if let Reads::Body(left) = &mut self.reads {
                let length = usize::try_from(*left)
                    .unwrap_or(usize::MAX)
                    .min(piece.len());
                let (body, rest) = piece.split_at(length);
                self.digest.bytes(body);
                piece = rest;
                *left -= length as u64;
                if *left == 0 {
                    self.reads = Reads::NameLength;
                }
                continue;
            }

            let wanted = match &self.reads {
                Reads::Name(length) => usize::try_from(*length).unwrap_or(usize::MAX),
                _ => 8,
            };

            let length = wanted.saturating_sub(self.held.len()).min(piece.len());
            let (part, rest) = piece.split_at(length);
            self.held.extend_from_slice(part);
            piece = rest;
            if self.held.len() == wanted {
                let held = std::mem::take(&mut self.held);
                let reads = std::mem::take(&mut self.reads);
                self.reads = self.read(reads, held)?;
            }
        }

        Ok(())
    }

    fn read(&mut self, reads: Reads, held: Vec<u8>) -> Result<Reads, String> {
        let number = held
            .as_slice()
            .try_into()
            .map(u64::from_be_bytes)
            .unwrap_or_default();

        Ok(match reads {
            Reads::Layout if held != LAYOUT => {
                return Err("this release does not support its state format".to_owned());
            }
            Reads::Layout => Reads::NameLength,
            Reads::NameLength if number == 0 || number > NAME_BYTES_MAX => {
                return Err(format!(
                    "a section's name of {number} bytes: the file was changed"
                ));
            }
            Reads::NameLength => Reads::Name(number),
            Reads::Name(_) => Reads::Length(
                String::from_utf8(held)
                    .map_err(|_| "a section's name is not valid UTF-8".to_owned())?,
            ),
            Reads::Length(name) => {
                self.digest.section(&name, number);
                if number == 0 {
                    Reads::NameLength
                } else {
                    Reads::Body(number)
                }
            }
            Reads::Body(left) => Reads::Body(left),
        })
    }

    fn finish(self) -> Result<(u64, u64), String> {
        match (self.reads, self.held.is_empty()) {
            (Reads::NameLength, true) => Ok((self.bytes, self.digest.finish())),
            _ => Err("its state ends within a section: the file was changed".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn part_of(path: &Path) -> PathBuf {
        path.with_extension("fobackup.part")
    }

    #[test]
    fn an_existing_temporary_file_is_never_written_to() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.fobackup");
        let beside = part_of(&path);
        let theirs = folder.path().join("theirs");

        // Another user keeps a world-readable file open, and would be able to read the backup in it.
        std::fs::write(&beside, "before").unwrap();
        std::fs::set_permissions(&beside, std::fs::Permissions::from_mode(0o666)).unwrap();
        let kept = File::open(&beside).unwrap();
        let draft = Draft::begin(&path, None).unwrap();
        let draft_metadata = std::fs::metadata(&beside).unwrap();
        let before = kept.metadata().unwrap();
        assert_eq!(draft_metadata.permissions().mode() & 0o777, 0o600);
        assert_ne!(draft_metadata.ino(), before.ino());
        assert_eq!((before.len(), before.nlink()), (6, 0));

        // Another process tries concurrently, including one that opened the old file.
        assert_eq!(
            Draft::begin(&path, None).err().unwrap().kind(),
            io::ErrorKind::WouldBlock
        );

        assert!(matches!(kept.try_lock(), Err(TryLockError::WouldBlock)));
        assert!(beside.exists(), "the draft is not its to take away");
        drop(draft);
        assert!(!beside.exists());

        std::fs::write(&theirs, "theirs").unwrap();
        std::os::unix::fs::symlink(&theirs, &beside).unwrap();
        let refused = Draft::begin(&path, None).err().unwrap();
        assert!(
            refused.to_string().contains("may be a link: remove it"),
            "{refused}"
        );

        assert_eq!(std::fs::read(&theirs).unwrap(), b"theirs");
        assert!(beside.symlink_metadata().unwrap().is_symlink());
        std::fs::remove_file(&beside).unwrap();
        std::os::unix::fs::symlink(folder.path().join("nowhere"), &beside).unwrap();
        assert!(Draft::begin(&path, None).is_err() && !folder.path().join("nowhere").exists());
    }
}
