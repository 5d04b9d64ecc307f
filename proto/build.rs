//! Generates the Rust code of the `.proto` files and their JSON form; needs `protoc` (Debian: protobuf-compiler).

use std::path::PathBuf;

const ETCD: &str = "proto/etcd";
const ETCD_FILES: &[&str] = &["rpc", "v3lock", "v3election", "health"];
/// The protobuf packages for which the proto3 JSON mapping is generated, for etcd's JSON gateway.
const JSON: &[&str] = &[".authpb", ".mvccpb", ".etcdserverpb", ".v3lockpb", ".v3electionpb"];
const CSI: &str = "proto/csi";
const CSI_FILES: &[&str] = &["csi", "registration"];
const KUBELET: &str = "proto/kubelet";
const KUBELET_FILES: &[&str] = &["deviceplugin", "podresources", "dra", "dra_v1beta1", "dra_health"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let descriptors = out.join("descriptors.bin");
    tonic_prost_build::configure()
        .bytes(".")
        .file_descriptor_set_path(&descriptors)
        .compile_protos(&files(ETCD, ETCD_FILES), &[ETCD.to_owned()])?;
    pbjson_build::Builder::new()
        .register_descriptors(&std::fs::read(descriptors)?)?
        .preserve_proto_field_names()
        .ignore_unknown_fields()
        .build(JSON)?;
    tonic_prost_build::configure().btree_map(".").compile_protos(&files(CSI, CSI_FILES), &[CSI.to_owned()])?;
    tonic_prost_build::configure()
        .btree_map(".")
        .compile_protos(&files(KUBELET, KUBELET_FILES), &[KUBELET.to_owned()])?;
    // Its package has the same name as that of DRA's health protocol.
    std::fs::create_dir_all(out.join("pods"))?;
    tonic_prost_build::configure()
        .out_dir(out.join("pods"))
        .compile_protos(&files(KUBELET, &["pods"]), &[KUBELET.to_owned()])?;
    Ok(())
}

fn files(folder: &str, names: &[&str]) -> Vec<String> {
    let path = |name| format!("{folder}/{name}.proto");
    names.iter().map(path).collect()
}
