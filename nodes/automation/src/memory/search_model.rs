//! Puts the built-in embedding model on each node, once a person has turned search by meaning on.
//!
//! The cluster stores only that wish. Each node downloads the files into its data folder, so a node that joins later does too.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use featureops_actors::supervisor::{self, Task};
use featureops_core::refusal;
use featureops_embedding::{FILES, REPOSITORY, is_intact};
use featureops_proto::v1::SearchModel;
use featureops_proto::v1::search_model::State as Progress;
use featureops_state::State;
use featureops_state::store::CLUSTER;
use parking_lot::Mutex;
use reqwest::redirect::Policy;
use tonic::Status;

use crate::{Automation, http};

/// The id of the cluster's one record.
pub const RECORD: &str = "built-in";
pub const DEFAULT_HUB: &str = "https://huggingface.co";

const MAX_FILE_BYTES: usize = 128 << 20;
const MAX_HUB_BYTES: usize = 500;
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL_MS: u64 = 300_000;

/// One try to get the files, for one version of the cluster's wish.
#[derive(Clone)]
struct Attempt {
    wish_version: u64,
    /// Monotonic time.
    start_ms: u64,
    /// `None` while it runs.
    result: Option<Result<(), String>>,
}

/// The model's files on this node.
#[derive(Default)]
pub(super) struct Files {
    pub(super) folder: OnceLock<PathBuf>,
    latest: Mutex<Option<Attempt>>,
}

/// Why a file of the model is not in its folder.
#[derive(Debug)]
#[non_exhaustive]
pub enum FetchError {
    /// Holds the host that failed, and the root cause.
    Download(String),
    /// Holds the file's name.
    WrongDigest(&'static str),
    Unwritable(PathBuf, std::io::Error),
}

impl std::fmt::Display for FetchError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Download(cause) => write!(f, "the download failed: {cause}"),
            Self::WrongDigest(name) => write!(
                f,
                "{name} does not have the expected SHA-256 digest, and was not saved"
            ),
            Self::Unwritable(path, error) => write!(f, "cannot write {}: {error}", path.display()),
        }
    }
}

/// A hub sends large files from other hosts, so an error names the host that failed.
async fn download(url: &str) -> Result<Vec<u8>, FetchError> {
    let asked = Arc::new(Mutex::new(reqwest::Url::parse(url).ok()));
    let latest = Arc::clone(&asked);
    let redirects = Policy::custom(move |attempt| {
        *latest.lock() = Some(attempt.url().clone());
        Policy::default().redirect(attempt)
    });

    read(url, redirects).await.map_err(|error| {
        let cause = http::root_cause(error);
        FetchError::Download(
            match asked.lock().as_ref().and_then(reqwest::Url::host_str) {
                Some(host) => format!("{host}: {cause}"),
                None => cause,
            },
        )
    })
}

async fn read(url: &str, redirects: Policy) -> Result<Vec<u8>, reqwest::Error> {
    let client = http::builder()
        .redirect(redirects)
        .connect_timeout(Duration::from_secs(30))
        .read_timeout(Duration::from_secs(300))
        .build()?;

    let mut response = client.get(url).send().await?.error_for_status()?;
    let mut bytes = Vec::new();
    while bytes.len() <= MAX_FILE_BYTES
        && let Some(chunk) = response.chunk().await?
    {
        bytes.extend_from_slice(&chunk);
    }

    Ok(bytes)
}

/// Returns the bytes if they are those of the file with this name. Hashing 91 MB must not block the node's requests.
async fn verified(name: &'static str, bytes: Vec<u8>) -> Option<Vec<u8>> {
    let check = move || is_intact(name, &bytes).then_some(bytes);
    tokio::task::spawn_blocking(check).await.ok()?
}

/// Downloads the files that the folder lacks. `announce` is given each URL first.
///
/// # Errors
/// A download failed or was damaged, or the folder cannot be written.
pub async fn fetch(hub: &str, folder: &Path, announce: impl Fn(&str)) -> Result<(), FetchError> {
    let created = tokio::fs::create_dir_all(folder).await;
    created.map_err(|error| FetchError::Unwritable(folder.to_owned(), error))?;

    for (name, _) in FILES {
        let path = folder.join(name);
        let present = tokio::fs::read(&path).await.unwrap_or_default();
        if verified(name, present).await.is_some() {
            continue;
        }

        let url = format!(
            "{}/{REPOSITORY}/resolve/main/{name}",
            hub.trim_end_matches('/')
        );
        announce(&url);

        let bytes = download(&url).await?;
        let bytes = verified(name, bytes)
            .await
            .ok_or(FetchError::WrongDigest(name))?;
        let written = tokio::fs::write(&path, bytes).await;
        written.map_err(|error| FetchError::Unwritable(path, error))?;
    }

    Ok(())
}

/// # Errors
/// It is no plain HTTP address. The audit log shows it, so it may hold no password.
pub fn checked_hub(given: &str) -> Result<String, Status> {
    let hub = if given.is_empty() { DEFAULT_HUB } else { given };
    let is_plain = |url: reqwest::Url| {
        matches!(url.scheme(), "http" | "https")
            && url.password().is_none()
            && url.query().is_none()
    };

    if hub.len() <= MAX_HUB_BYTES && reqwest::Url::parse(hub).is_ok_and(is_plain) {
        Ok(hub.to_owned())
    } else {
        Err(refusal::invalid(
            "hub",
            "",
            "must be an http or https URL without a password or a query",
        ))
    }
}

/// What the cluster has stored.
#[must_use]
pub fn wish(state: &State) -> SearchModel {
    let stored = state.stored::<SearchModel>(CLUSTER, RECORD);
    stored.map(|stored| stored.value).unwrap_or_default()
}

/// The wish, with how far this node has got.
#[must_use]
pub fn with_progress(automation: &Automation, wish: SearchModel) -> SearchModel {
    let stored = automation
        .replica
        .read(|state| state.stored::<SearchModel>(CLUSTER, RECORD));
    let wish_version = stored.map_or(0, |stored| stored.version);
    let latest = automation.memory.files.latest.lock().clone();

    let (progress, error) =
        match latest.and_then(|attempt| Some((attempt.wish_version, attempt.result?))) {
            _ if automation.llm.has_embeddings() => (Progress::Configured, String::new()),
            _ if !wish.enabled => (Progress::Off, String::new()),
            Some((_, Ok(()))) => (Progress::Ready, String::new()),
            Some((version, Err(error))) if version == wish_version => (Progress::Failed, error),
            _ => (Progress::Downloading, String::new()),
        };

    SearchModel {
        state: progress.into(),
        error,
        ..wish
    }
}

#[must_use]
pub fn describe(automation: &Automation) -> SearchModel {
    with_progress(automation, automation.replica.read(wish))
}

/// The folder of the built-in model, if this node searches with it.
pub(super) fn folder(automation: &Automation) -> Option<PathBuf> {
    match describe(automation).state() {
        Progress::Configured => automation.llm.embedding_folder().map(PathBuf::from),
        Progress::Ready => automation.memory.files.folder.get().cloned(),
        _ => None,
    }
}

/// Starts a download if the files are wanted and missing. A failed one is repeated after five minutes, or when a person asks again.
fn start_if_due(automation: &Arc<Automation>) {
    let stored = automation
        .replica
        .read(|state| state.stored::<SearchModel>(CLUSTER, RECORD));
    let wanted = stored.filter(|stored| stored.value.enabled && !automation.llm.has_embeddings());
    let Some((wanted, folder)) = wanted.zip(automation.memory.files.folder.get().cloned()) else {
        return;
    };

    let now_ms = automation.clock.monotonic_ms();
    let mut latest = automation.memory.files.latest.lock();
    let is_due = latest.as_ref().is_none_or(|attempt| {
        let has_failed = matches!(attempt.result, Some(Err(_)));
        has_failed
            && (attempt.wish_version != wanted.version
                || now_ms >= attempt.start_ms + RETRY_INTERVAL_MS)
    });
    if !is_due {
        return;
    }

    *latest = Some(Attempt {
        wish_version: wanted.version,
        start_ms: now_ms,
        result: None,
    });

    let node = Arc::downgrade(automation);
    tokio::spawn(async move {
        let announce =
            |url: &str| tracing::info!(url, "downloading the model for search by meaning");
        let result = fetch(&wanted.value.hub, &folder, announce)
            .await
            .map_err(|error| error.to_string());
        if let Err(error) = &result {
            tracing::warn!(error, "search by meaning is not available on this node");
        }

        if let Some(automation) = node.upgrade()
            && let Some(attempt) = automation.memory.files.latest.lock().as_mut()
        {
            attempt.result = Some(result);
        }
    });
}

pub(crate) fn task(automation: &Arc<Automation>) -> Task {
    Task::with("search model", automation, |automation| async move {
        loop {
            supervisor::sleep(CHECK_INTERVAL).await;
            start_if_due(&automation);
        }
    })
}
