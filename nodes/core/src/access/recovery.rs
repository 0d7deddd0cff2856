//! Admin token recovery: the owner of the data folder starts the node with an option that writes a new token
//! there.
//!
//! ```text
//!   serve --recover-admin ──> secret into admin.token (0600) ──> CreateToken in the log, by system:recovery, audited
//!                                └─ an existing file is never overwritten, and no token is created
//! ```
//!
//! Anyone who can write to the folder and start the node could already change all of its data. The secret is
//! stored only in that file.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::time::Duration;

use featureops_cluster::environment::Entropy;
use featureops_proto::log::{CreateToken, entry, reply};
use featureops_proto::v1::Token;
use featureops_proto::v1::token::Role;
use featureops_state::State;

use crate::access::{caller, secret};
use crate::replication::peer_key::write_beside;
use crate::replication::replica::Replica;

/// Name of the file in the data folder.
pub const FILE_NAME: &str = "admin.token";
/// Attempts to propose the token, a second apart, since the cluster may need to elect a leader first.
const ATTEMPTS: usize = 15;

/// Creates an admin token and stores its secret in the folder.
///
/// # Errors
/// What failed and why. Nothing is left behind.
pub async fn make(folder: &Path, entropy: &dyn Entropy, replica: &Replica) -> Result<(), String> {
    let made =
        secret::make(entropy).map_err(|error| format!("no entropy for a secret: {error}"))?;
    let path = folder.join(FILE_NAME);
    match keep(folder, &made.text) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            tracing::warn!(file = %path.display(), "the admin token file already exists; remove it to create a new token");
            return Ok(());
        }
        Err(error) => return Err(format!("'{}' cannot be written: {error}", path.display())),
    }

    let mut last = String::new();
    for _ in 0..ATTEMPTS {
        let position = replica.read(State::position);
        let is_free = replica.read(|state| state.token("admin").is_none());
        let id = if is_free {
            "admin".to_owned()
        } else {
            format!("admin-{position}")
        };

        let token = Token {
            name: format!("tokens/{id}"),
            roles: vec![Role::Admin.into()],
            description: "created by --recover-admin".to_owned(),
            ..Token::default()
        };

        let command = entry::Command::CreateToken(CreateToken {
            overlap_seconds: None,
            token: Some(token),
            secret_hash: made.hash.clone(),
            key_id: made.key_id.clone(),
        });

        let entry = caller::entry(caller::system("recovery"), command);
        match replica.propose(&entry).await {
            Ok((_, answered)) => match answered.result {
                // An earlier unanswered attempt may have created it, so look it up by key id.
                Some(reply::Result::Refusal(_))
                    if replica.read(|state| {
                        state.token_records().any(|held| held.key_id == made.key_id)
                    }) =>
                {
                    return said(&path, &id);
                }
                Some(reply::Result::Refusal(refusal)) => {
                    last = refusal.message;
                    break;
                }
                _ => return said(&path, &id),
            },
            Err(failure) => last = format!("{failure:?}"),
        }

        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    let known = replica.read(|state| state.token_records().any(|held| held.key_id == made.key_id));
    if known {
        return said(&path, "admin");
    }
    let _ = std::fs::remove_file(&path);
    Err(format!("could not create an admin token: {last}"))
}

fn said(path: &Path, id: &str) -> Result<(), String> {
    tracing::warn!(file = %path.display(), token = id, "created an admin token; move its file to a safe place");
    Ok(())
}

fn keep(folder: &Path, text: &str) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder)?;
    let beside = folder.join(format!("{FILE_NAME}.new"));
    // Link instead of renaming, so that an existing token file is never overwritten.
    let kept = write_beside(&beside, format!("{text}\n").as_bytes())
        .and_then(|()| std::fs::hard_link(&beside, folder.join(FILE_NAME)));
    // A partial file would be mistaken for a token and block the next recovery.
    let removed = std::fs::remove_file(&beside);
    kept?;
    removed?;
    File::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_written_atomically_and_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let names = || {
            let read = std::fs::read_dir(folder.path()).unwrap();
            read.map(|entry| entry.unwrap().file_name().into_string().unwrap())
                .collect::<Vec<_>>()
        };

        // A temporary file left by a crash does not get in the way.
        std::fs::write(folder.path().join("admin.token.new"), "fo_ha").unwrap();
        keep(folder.path(), "fo_one").unwrap();
        assert_eq!(names(), [FILE_NAME]);
        assert_eq!(
            std::fs::read_to_string(folder.path().join(FILE_NAME)).unwrap(),
            "fo_one\n"
        );

        let error = keep(folder.path(), "fo_two").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(names(), [FILE_NAME]);
        assert_eq!(
            std::fs::read_to_string(folder.path().join(FILE_NAME)).unwrap(),
            "fo_one\n"
        );

        // A failed write leaves nothing. Here the temporary name is taken by a folder.
        std::fs::remove_file(folder.path().join(FILE_NAME)).unwrap();
        std::fs::create_dir(folder.path().join("admin.token.new")).unwrap();
        assert!(keep(folder.path(), "fo_three").is_err());
        assert_eq!(names(), ["admin.token.new"]);
    }
}
