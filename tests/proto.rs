//! Generates the messages of etcd's API from the `.proto` files, and compares them with the
//! committed code. `UPDATE_GENERATED=1 cargo test --test proto` updates that code.

use std::error::Error;
use std::fs;
use std::path::Path;

use protox::prost::Message;

const SOURCES: &str = "src/api/etcd/proto";

#[test]
fn the_generated_code_is_up_to_date() -> Result<(), Box<dyn Error>> {
    let files = ["kv", "watch", "lease", "lock", "cluster", "status"];
    let descriptors = protox::compile(files.map(|name| format!("{name}.proto")), [SOURCES])?;
    let out = tempfile::tempdir()?;
    pbjson_build::Builder::new()
        .register_descriptors(&descriptors.encode_to_vec())?
        .preserve_proto_field_names()
        .ignore_unknown_fields()
        .out_dir(out.path())
        .build(&[".etcd"])?;
    prost_build::Config::new().btree_map(["."]).out_dir(out.path()).compile_fds(descriptors)?;

    for name in ["etcd.rs", "etcd.serde.rs", "rpc.rs"] {
        let committed = Path::new(SOURCES).join("generated").join(name);
        let generated = fs::read(out.path().join(name))?;
        if std::env::var_os("UPDATE_GENERATED").is_some() {
            fs::write(&committed, &generated)?;
        }
        assert!(fs::read(committed)? == generated, "{name} is out of date: run `just fix`");
    }
    Ok(())
}
