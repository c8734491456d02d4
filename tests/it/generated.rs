//! Generated files that are committed are up to date.

use std::fs;

use remora_testkit::generated::assert_current;
use remora_testkit::paths;

#[test]
#[ignore = "needs protoc"]
fn the_generated_etcd_code_matches_the_proto_files() {
    let package = paths::workspace().join("crates/etcd-proto");
    let proto = package.join("proto");
    let packages = ["etcdserverpb", "mvccpb", "authpb", "v3lockpb", "v3electionpb"];
    let out = tempfile::TempDir::new().unwrap();
    let files = [
        "kv",
        "lease",
        "watch",
        "cluster",
        "maintenance",
        "authpb",
        "auth",
        "lock",
        "election",
        "health",
    ];
    let files = files.map(|file| proto.join(format!("{file}.proto")));
    let definitions = tonic_prost_build::Config::new().load_fds(&files, &[&proto]).unwrap();
    let mut json = pbjson_build::Builder::new();
    definitions.file.iter().for_each(|file| {
        json.register_file_descriptor(file.clone());
    });
    json.preserve_proto_field_names()
        .ignore_unknown_fields()
        .exclude([".mvccpb.Event"])
        .out_dir(out.path())
        .build(&packages.map(|name| format!(".{name}")))
        .unwrap();
    tonic_prost_build::configure()
        .bytes(".")
        .extern_path(".mvccpb.Event", "crate::event::Event")
        .build_client(false)
        .build_server(false)
        .build_transport(false)
        .out_dir(out.path())
        .compile_fds(definitions)
        .unwrap();
    let names = packages.map(|name| [format!("{name}.rs"), format!("{name}.serde.rs")]);
    // The JSON gateway doesn't serve gRPC's health service, so there is no serde code for it.
    let health = ["grpc.health.v1.rs".to_owned()];
    for name in names.as_flattened().iter().chain(&health) {
        let fresh = fs::read_to_string(out.path().join(name)).unwrap();
        assert_current(&package.join("src/generated").join(name), &fresh);
    }
}
