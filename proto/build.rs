//! Generates the messages (no services) from the .proto files, with ordered maps so that equal messages have equal bytes.

use prost::Message as _;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut files = Vec::new();
    for folder in ["featureops/v1", "featureops/log/v1"] {
        for entry in std::fs::read_dir(folder)? {
            files.push(entry?.path());
        }
    }
    files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
    files.sort();
    println!("cargo:rerun-if-changed=featureops");
    println!("cargo::metadata=root={}", std::env::var("CARGO_MANIFEST_DIR")?);
    let descriptors = protox::compile(files, ["."])?;
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let mut compact = descriptors.clone();
    compact.file.iter_mut().for_each(|file| file.source_code_info = None);
    std::fs::write(out.join("compact_descriptors.bin"), compact.encode_to_vec())?;
    let mut config = prost_build::Config::new();
    config.btree_map(["."]);
    config.enable_type_names();
    // Shared by the copies of State that snapshots are written from.
    config.bytes([".featureops.log.v1.FlagHistoryRecord.versions"]);
    config.compile_fds(descriptors)?;

    // Apart from the others: nobody outside a cluster is told of it.
    let mut config = prost_build::Config::new();
    config.bytes([
        ".featureops.peer.v1.LogEntry.record",
        ".featureops.peer.v1.InstallRequest.piece",
        ".featureops.peer.v1.ForwardRequest.entry",
        ".featureops.peer.v1.IngestRequest.batches",
    ]);
    config.compile_fds(protox::compile(["featureops/peer/v1/peer.proto"], ["."])?)?;
    Ok(())
}
