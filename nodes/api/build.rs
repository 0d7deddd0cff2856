//! Generates the service stubs. Our own messages are `featureops_proto`'s; flagd's are generated here, for only its adapters
//! speak them.

use std::path::PathBuf;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = std::env::var("DEP_FEATUREOPS_PROTO_ROOT")?;
    println!("cargo:rerun-if-changed={root}/featureops");
    println!("cargo:rerun-if-changed={root}/flagd");
    let entries = std::fs::read_dir(format!("{root}/featureops/v1"))?;
    let mut files = entries.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
    files.sort();
    let descriptors = protox::compile(files, [&root])?;
    tonic_prost_build::configure()
        .build_transport(true)
        .codec_path("crate::codec::BoundedCodec")
        .extern_path(".featureops.v1", "::featureops_proto::v1")
        .compile_fds(descriptors)?;

    let files = ["evaluation/v1/evaluation", "evaluation/v2/evaluation", "sync/v1/sync"]
        .map(|name| format!("flagd/{name}.proto"));
    let mut compiler = protox::Compiler::new([&root])?;
    compiler.include_imports(true).open_files(files)?;
    // For reflection.
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("flagd.bin"), compiler.encode_file_descriptor_set())?;
    let mut config = tonic_prost_build::Config::new();
    config.enable_type_names();
    tonic_prost_build::configure()
        .build_transport(true)
        .codec_path("crate::codec::BoundedCodec")
        .btree_map(".")
        .compile_fds_with_config(compiler.file_descriptor_set(), config)?;
    Ok(())
}
