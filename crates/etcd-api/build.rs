//! Generates the messages of etcd's API from the `.proto` files. It needs no `protoc`.

use std::error::Error;

use protox::prost::Message;

fn main() -> Result<(), Box<dyn Error>> {
    let files = ["kv", "watch", "lease", "lock", "cluster", "status"];
    let descriptors = protox::compile(files.map(|name| format!("{name}.proto")), ["proto"])?;
    pbjson_build::Builder::new()
        .register_descriptors(&descriptors.encode_to_vec())?
        .preserve_proto_field_names()
        .ignore_unknown_fields()
        .build(&[".etcd"])?;
    prost_build::Config::new()
        .btree_map(["."])
        .compile_fds(descriptors)?;

    println!("cargo::rerun-if-changed=proto");
    Ok(())
}
