//! The export's destination: a folder or an S3 bucket.

pub mod internal;
mod listing;
pub mod space;
mod table;

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStoreExt as _, RetryConfig};
pub use table::{Cell, Table};

use self::space::Space;
use crate::Result;
use crate::settings::choice;

/// How to authenticate to S3.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Credentials {
    /// `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY` are required.
    Keys,
    /// Without keys, ask for a web identity, container or instance role. This contacts the cloud's metadata service.
    Role,
}

impl Credentials {
    pub fn parse(text: &str) -> Result<Self> {
        choice(text, &[("keys", Self::Keys), ("role", Self::Role)])
    }

    fn check(self, builder: &AmazonS3Builder) -> Result<()> {
        let is_set = |key| {
            builder
                .get_config_value(&key)
                .is_some_and(|value| !value.is_empty())
        };
        if self == Self::Role
            || is_set(AmazonS3ConfigKey::AccessKeyId) && is_set(AmazonS3ConfigKey::SecretAccessKey)
        {
            return Ok(());
        }
        Err("S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; to use the machine's cloud role instead, set \
             warehouse.credentials=role".to_owned())
    }
}

/// The `warehouse.*` settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    pub url: String,
    pub endpoint: String,
    pub credentials: Credentials,
    pub interval: Duration,
    pub buffer_bytes: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            url: String::new(),
            endpoint: String::new(),
            credentials: Credentials::Keys,
            interval: Duration::from_secs(60),
            buffer_bytes: 64 << 20,
        }
    }
}

enum Store {
    Folder(PathBuf),
    S3 { bucket: AmazonS3, prefix: String },
}

pub struct Destination(Store);

impl Destination {
    /// `None` if no export is configured. Does not connect.
    pub fn new(settings: &Settings) -> Result<Option<Self>> {
        let store = match settings.url.split_once("://") {
            None if settings.url.is_empty() => return Ok(None),
            None => Store::Folder(PathBuf::from(&settings.url)),
            Some(("file", path)) if !path.is_empty() => Store::Folder(path.into()),
            Some(("s3", location)) => s3(settings, location)?,
            Some(_) => {
                return Err("warehouse.url must be a folder or s3://bucket/prefix".to_owned());
            }
        };
        Ok(Some(Self(store)))
    }

    /// Creates or replaces a file, atomically and durably.
    pub fn put<'a>(&'a self, path: &'a str, bytes: Vec<u8>) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.write(path, bytes)
                .await
                .map_err(|error| format!("cannot write {path}: {}", explained(&error)))
        })
    }

    /// Reads a file. `None` if it does not exist.
    pub fn get<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Option<Bytes>>> {
        let read = async move {
            match &self.0 {
                Store::Folder(root) => tokio::fs::read(root.join(path)).await.map(Bytes::from),
                Store::S3 { bucket, prefix } => Ok(bucket
                    .get(&Path::from(format!("{prefix}/{path}")))
                    .await?
                    .bytes()
                    .await?),
            }
        };
        Box::pin(async move {
            absent_is_none(read.await)
                .map_err(|error| format!("cannot read {path}: {}", explained(&error)))
        })
    }

    /// Deletes a file, if it exists.
    pub fn delete<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<()>> {
        let delete = async move {
            match &self.0 {
                Store::Folder(root) => {
                    let file = root.join(path);
                    tokio::fs::remove_file(&file).await?;

                    // Succeeds only for the day's last file.
                    let _ = tokio::fs::remove_dir(file.parent().unwrap_or(root)).await;
                    Ok(())
                }
                Store::S3 { bucket, prefix } => Ok(bucket
                    .delete(&Path::from(format!("{prefix}/{path}")))
                    .await?),
            }
        };

        Box::pin(async move {
            absent_is_none(delete.await)
                .map(drop)
                .map_err(|error| format!("cannot delete {path}: {}", explained(&error)))
        })
    }

    /// Whether a tenth of the disk, or 1 GiB if that is less, stays free after writing so many bytes.
    pub fn has_room(&self, bytes: u64) -> bool {
        match &self.0 {
            Store::Folder(root) => fits(root, bytes),
            Store::S3 { .. } => true,
        }
    }

    /// As [`Self::has_room`], without blocking.
    pub fn check_room(&self, bytes: u64) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Store::Folder(root) = &self.0 else {
                return Ok(());
            };
            let folder = root.clone();
            match tokio::task::spawn_blocking(move || fits(&folder, bytes)).await {
                Ok(true) => Ok(()),
                Ok(false) => Err(space::lacks_room(&root.display().to_string())),
                Err(error) => Err(error.to_string()),
            }
        })
    }

    async fn write(&self, path: &str, bytes: Vec<u8>) -> std::io::Result<()> {
        match &self.0 {
            Store::Folder(root) => {
                tokio::fs::create_dir_all(root).await?;
                let folder = LocalFileSystem::new_with_prefix(root)?.with_fsync(true);
                folder.put(&Path::from(path), bytes.into()).await?
            }
            Store::S3 { bucket, prefix } => {
                bucket
                    .put(&Path::from(format!("{prefix}/{path}")), bytes.into())
                    .await?
            }
        };
        Ok(())
    }
}

/// If the volume cannot be measured, the write itself reports what is wrong.
fn fits(folder: &std::path::Path, bytes: u64) -> bool {
    Space::of(folder)
        .ok()
        .is_none_or(|space| space.has_room(bytes))
}

/// Puts the likely fix before S3's long answer, which is often cut.
fn explained(error: &std::io::Error) -> String {
    let text = error.to_string();

    // The client has no kind of error for this in a listing.
    if text.contains("403 Forbidden") || text.contains("401 Unauthorized") {
        format!(
            "S3 refuses this node's keys or role; after changing its AWS_* variables, restart it ({text})"
        )
    } else {
        text
    }
}

fn absent_is_none<T>(result: std::io::Result<T>) -> std::io::Result<Option<T>> {
    match result {
        // S3 answers 404 for a missing bucket too, and tells the two apart only by the code in the body.
        Err(error)
            if error.kind() == std::io::ErrorKind::NotFound
                && !error.to_string().contains("NoSuchBucket") =>
        {
            Ok(None)
        }
        other => other.map(Some),
    }
}

fn s3(settings: &Settings, location: &str) -> Result<Store> {
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    if bucket.is_empty()
        || !bucket
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
    {
        return Err("warehouse.url has no valid bucket name; use s3://bucket/prefix".to_owned());
    }

    let retry = RetryConfig {
        max_retries: 2,
        ..RetryConfig::default()
    };

    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_retry(retry);
    settings.credentials.check(&builder)?;
    if !settings.endpoint.is_empty() {
        let endpoint = url::Url::parse(&settings.endpoint)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"));
        let endpoint = endpoint.ok_or("warehouse.endpoint must be an http:// or https:// URL")?;
        builder = builder
            .with_allow_http(endpoint.scheme() == "http")
            .with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }

    crate::install_tls_provider();
    let bucket = builder
        .build()
        .map_err(|error| format!("warehouse.url: {error}"))?;
    Ok(Store::S3 {
        bucket,
        prefix: prefix.to_owned(),
    })
}

/// The UTC date of a time, as `2026-06-01`.
pub fn date(unix_ms: i64) -> String {
    jiff::Timestamp::from_millisecond(unix_ms)
        .unwrap_or_default()
        .strftime("%F")
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the rule alone. No client is built.
    #[test]
    fn keys_are_required_by_default() {
        let credentials = Settings::default().credentials;
        let builder = AmazonS3Builder::new()
            .with_endpoint("http://127.0.0.1")
            .with_access_key_id("id");
        let error = credentials
            .check(&builder.clone().with_secret_access_key(""))
            .unwrap_err();
        assert!(error.contains("warehouse.credentials=role"));
        assert_eq!(
            credentials.check(&builder.with_secret_access_key("secret")),
            Ok(())
        );
    }

    #[test]
    fn days_change_at_midnight_utc() {
        assert_eq!(
            [date(86_399_999), date(86_400_000)],
            ["1970-01-01", "1970-01-02"]
        );
    }
}
