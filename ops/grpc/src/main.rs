//! Generates the Rust code of the gRPC interface from `crates/http/proto/store.proto`.
//!
//! Run it in the root of the repository after each change of that file:
//!
//! ```sh
//! cargo run --manifest-path ops/grpc/Cargo.toml --locked
//! ```

use std::error::Error;
use std::fs;

use prost::Message;

const PROTO: &str = "crates/http/proto";
const CODE: &str = "crates/http/src/grpc/generated";

fn main() -> Result<(), Box<dyn Error>> {
    let files = protox::compile(["store.proto"], [PROTO])?;
    fs::create_dir_all(CODE)?;
    // For reflection, which needs no comments.
    let mut bare = files.clone();
    bare.file.iter_mut().for_each(|file| file.source_code_info = None);
    fs::write(format!("{CODE}/descriptor.bin"), bare.encode_to_vec())?;
    tonic_prost_build::configure()
        .build_client(false)
        .build_transport(false)
        .codec_path("crate::grpc::codec::CountingCodec")
        .emit_rerun_if_changed(false)
        .bytes(".")
        .btree_map(".")
        .out_dir(CODE)
        .compile_fds(files)?;
    fs::rename(format!("{CODE}/dynkv.v1.rs"), format!("{CODE}/mod.rs"))?;
    Ok(())
}
