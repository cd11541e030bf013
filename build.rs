//! Compiles every file in `proto/` with a compiler written in Rust, so that building needs no protoc.

use std::path::PathBuf;

use protox::prost::Message;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let mut files: Vec<PathBuf> =
        std::fs::read_dir("proto")?.map(|entry| entry.map(|entry| entry.path())).collect::<Result<_, _>>()?;
    files.retain(|path| path.extension().is_some_and(|extension| extension == "proto"));
    files.sort();
    let descriptors = protox::compile(&files, ["proto"])?;
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    // The command line prints these as REST answers them.
    let printed = [
        "Listing",
        "ServiceEndpoint",
        "AbsentEndpoint",
        "ConfigVersion",
        "ArtifactVersion",
        "ArtifactCopies",
        "ArtifactCopy",
        "PublishArtifactResponse",
        "MemberRow",
        "OwnMember",
        "KeyRow",
    ];
    let builder = printed.into_iter().fold(tonic_prost_build::configure().bytes("."), |builder, name| {
        builder.message_attribute(format!(".quorate.v1.{name}"), "#[derive(serde::Serialize)]")
    });
    builder.compile_fds(descriptors)?;
    Ok(())
}
