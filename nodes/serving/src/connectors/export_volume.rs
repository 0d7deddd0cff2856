//! Tells the export's folder from an empty mount point at its path, where files would be hidden by the next mount.
//!
//! A node notes in its data folder that it has exported to a folder, and leaves a marker there. That folder is then never
//! empty, even if another program takes the exported files away. The note is per node, because nodes may not share the folder.

use std::io::ErrorKind;
use std::path::PathBuf;

use featureops_connectors::Result;
use featureops_connectors::warehouse::Destination;

use crate::host::Host;

/// Query engines pass over names that begin with a dot.
const MARKER_FILE: &str = ".featureops-export";
/// In the data folder. It holds the url.
const NOTE_FILE: &str = "export-folder";

fn note(host: &Host) -> PathBuf {
    host.history_store.data_folder().join(NOTE_FILE)
}

/// `None` for a bucket: one that cannot be reached fails every request.
fn folder(host: &Host) -> Option<&str> {
    Some(host.connectors.settings.warehouse.url.as_str()).filter(|url| !url.starts_with("s3://"))
}

async fn is_noted(host: &Host, url: &str) -> Result<bool> {
    match tokio::fs::read(note(host)).await {
        Ok(noted) => Ok(noted == url.as_bytes()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(format!("cannot read {}: {error}", note(host).display())),
    }
}

/// Fails if the folder that this node has exported to is empty or gone.
pub async fn verify(host: &Host, destination: &Destination) -> Result<()> {
    if let Some(url) = folder(host)
        && is_noted(host, url).await?
        && destination.names().await?.is_empty()
    {
        return Err(format!(
            "{url} no longer holds the export; check that its volume is mounted. If you emptied it, create an empty \
             file {MARKER_FILE} there"
        ));
    }
    Ok(())
}

/// Call it after [`verify`], before files are written.
pub async fn mark(host: &Host, destination: &Destination) -> Result<()> {
    if let Some(url) = folder(host)
        && !is_noted(host, url).await?
    {
        destination.put(MARKER_FILE, Vec::new()).await?;
        tokio::fs::write(note(host), url)
            .await
            .map_err(|error| format!("cannot write {}: {error}", note(host).display()))?;
    }
    Ok(())
}
