//! Generates the messages (no services) from the .proto files, with ordered maps so that equal messages have equal bytes.

use prost::Message as _;

/// An `Rpc` for each request message. One that several methods take gets the method of its own name, or else the first.
fn methods(descriptors: &prost_types::FileDescriptorSet) -> String {
    let files = || {
        descriptors
            .file
            .iter()
            .filter(|file| file.package() == "featureops.v1")
    };

    let mut code = std::collections::BTreeMap::new();
    for service in files().flat_map(|file| &file.service) {
        for method in service
            .method
            .iter()
            .filter(|method| !method.client_streaming())
        {
            let [Some(input), Some(output)] = [method.input_type(), method.output_type()]
                .map(|name| name.strip_prefix(".featureops.v1."))
            else {
                continue;
            };

            let message = files()
                .flat_map(|file| &file.message_type)
                .find(|message| message.name() == input);
            let has = |name| {
                message
                    .is_some_and(|message| message.field.iter().any(|field| field.name() == name))
            };

            let setter = if has("request_id") {
                "fn set_request_id(&mut self, id: String) { self.request_id = id; }"
            } else {
                ""
            };

            if input == format!("{}Request", method.name()) || !code.contains_key(input) {
                let path = format!("{}/{}", service.name(), method.name());
                let items = format!(
                    "const METHOD: &'static str = {path:?}; type Response = v1::{output}; {setter}"
                );
                let mut impls = format!("impl Rpc for v1::{input} {{ {items} }}\n");
                if has("request_id") && has("validate_only") {
                    let setter = "fn set_validate_only(&mut self, only: bool) { self.validate_only = only; }";
                    impls += &format!("impl WriteRpc for v1::{input} {{ {setter} }}\n");
                }

                if has("page_size") && has("page_token") {
                    let page = "fn set_page(&mut self, size: i32, token: String) { self.page_size = size; self.page_token = token; }";
                    let parent =
                        "fn set_parent(&mut self, parent: String) { self.parent = parent; }";
                    let parent = if has("parent") { parent } else { "" };
                    impls += &format!("impl ListRpc for v1::{input} {{ {page} {parent} }}\n");
                }

                code.insert(input, impls);
            }
        }
    }

    code.into_values().collect()
}

/// A `FullName` for each public message.
fn full_names(descriptors: &prost_types::FileDescriptorSet) -> String {
    let files = descriptors
        .file
        .iter()
        .filter(|file| file.package() == "featureops.v1");
    let code = |name| {
        format!(
            "impl FullName for v1::{name} {{ const FULL_NAME: &str = \"featureops.v1.{name}\"; }}\n"
        )
    };
    files
        .flat_map(|file| &file.message_type)
        .map(|message| message.name())
        .map(code)
        .collect()
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut files = Vec::new();
    for folder in ["featureops/v1", "featureops/log/v1"] {
        for entry in std::fs::read_dir(folder)? {
            files.push(entry?.path());
        }
    }

    files.retain(|file| {
        file.extension()
            .is_some_and(|extension| extension == "proto")
    });

    files.sort();
    println!("cargo:rerun-if-changed=featureops");
    println!(
        "cargo::metadata=root={}",
        std::env::var("CARGO_MANIFEST_DIR")?
    );

    let descriptors = protox::compile(files, ["."])?;
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let mut compact = descriptors.clone();
    compact
        .file
        .iter_mut()
        .for_each(|file| file.source_code_info = None);

    std::fs::write(out.join("compact_descriptors.bin"), compact.encode_to_vec())?;
    std::fs::write(
        out.join("methods.rs"),
        methods(&descriptors) + &full_names(&descriptors),
    )?;

    let mut config = prost_build::Config::new();
    config.prost_path("crate::wire");
    config.btree_map(["."]);
    config.enable_type_names();

    // Few have these.
    config
        .boxed(".featureops.v1.Condition.options")
        .boxed(".featureops.v1.Split.hashing");
    config.boxed(".featureops.v1.Schedule.intent");
    config.boxed(".featureops.v1.GuardInputs.completed_stage");
    config.boxed(".featureops.v1.OverallOutcome.earlier_result");

    // Older and rejected records have none.
    config.boxed(".featureops.v1.AuditRecord.facts");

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
