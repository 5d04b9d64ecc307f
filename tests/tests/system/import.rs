//! Tests `xebec import` through a stand-in for kine, which reads a range as kine does. `long/import.rs` imports a real cluster from etcd.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use serde_json::json;
use tests::{binary, contains, run};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};
use xebec_proto::etcdserverpb as pb;
use xebec_proto::mvccpb::KeyValue;

/// Enough objects for several pages.
const CONFIG_MAPS: usize = 600;
const REVISION: i64 = 1000;
const EVENT: &str = "/registry/events/default/old";
const OBJECT: &str = "/registry/configmaps/default/map-300";

type Keys = BTreeMap<String, KeyValue>;
type Reply<T> = Result<Response<T>, Status>;

#[derive(Clone, Copy)]
enum Ranges {
    /// Up to 0.14.3, the range's end stands for a prefix, and the first key is left out.
    Prefix,
    /// From 0.16.3 on, the database compares keys with both ends.
    Between,
    /// Every page is the first one.
    Unpaged,
    /// The list lacks a key that the count has.
    Lossy,
}

struct Kine {
    ranges: Ranges,
    /// What happens to the database after the first request.
    change: fn(&mut Keys),
    has_answered: AtomicBool,
}

fn keys() -> Keys {
    let object = |kind: &str, name: &str| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}});
    let maps = (0..CONFIG_MAPS).map(|number| format!("map-{number}"));
    let maps = maps.map(|name| (format!("/registry/configmaps/default/{name}"), object("ConfigMap", &name)));
    let others = [
        ("/bootstrap/0123", json!("")),
        ("/registry/health", json!({"health": "true"})),
        ("/registry/namespaces/kube-system", object("Namespace", "kube-system")),
        (EVENT, object("Event", "old")),
    ];
    let all = maps.chain(others.map(|(key, value)| (key.to_owned(), value))).map(|(key, value)| {
        let (value, lease) = (value.to_string().into(), if key == EVENT { 3600 } else { 0 });
        (key.clone(), KeyValue { key: key.into(), value, lease, mod_revision: REVISION, ..KeyValue::default() })
    });
    all.collect()
}

#[tonic::async_trait]
impl pb::kv_server::Kv for Kine {
    type RangeStreamStream = tokio_stream::Empty<Result<pb::RangeStreamResponse, Status>>;

    async fn range(&self, request: Request<pb::RangeRequest>) -> Reply<pb::RangeResponse> {
        let request = request.into_inner();
        let [start, end] = [&request.key, &request.range_end].map(|key| String::from_utf8_lossy(key).into_owned());
        if end != "0" || start.contains('\0') || request.keys_only || request.serializable {
            return Err(Status::invalid_argument("not every version of kine serves this range"));
        }
        let is_later = self.has_answered.swap(true, Ordering::Relaxed);
        let mut keys = keys();
        if is_later && request.revision != REVISION {
            (self.change)(&mut keys);
        }
        keys.retain(|key, _| match self.ranges {
            Ranges::Prefix => *key > start,
            Ranges::Between => *key >= start,
            Ranges::Unpaged => true,
            Ranges::Lossy => *key >= start && (request.count_only || key != OBJECT),
        });
        let (count, limit) = (keys.len() as i64, if request.count_only { 0 } else { request.limit });
        Ok(Response::new(pb::RangeResponse {
            header: Some(pb::ResponseHeader { revision: REVISION + i64::from(is_later), ..Default::default() }),
            kvs: keys.into_values().take(limit as usize).collect(),
            more: !request.count_only && count > limit,
            count,
        }))
    }

    async fn range_stream(&self, _: Request<pb::RangeRequest>) -> Reply<Self::RangeStreamStream> {
        Err(Status::unimplemented("RangeStream"))
    }

    async fn put(&self, _: Request<pb::PutRequest>) -> Reply<pb::PutResponse> {
        Err(Status::unimplemented("Put"))
    }

    async fn delete_range(&self, _: Request<pb::DeleteRangeRequest>) -> Reply<pb::DeleteRangeResponse> {
        Err(Status::unimplemented("DeleteRange"))
    }

    async fn txn(&self, _: Request<pb::TxnRequest>) -> Reply<pb::TxnResponse> {
        Err(Status::unimplemented("Txn"))
    }

    async fn compact(&self, _: Request<pb::CompactionRequest>) -> Reply<pb::CompactionResponse> {
        Err(Status::unimplemented("Compact"))
    }
}

/// Imports from a stand-in. Returns everything that the command printed, and whether it has left a master's data.
fn import(ranges: Ranges, change: fn(&mut Keys), flags: &[&str]) -> Result<(String, bool)> {
    let scratch = tempfile::tempdir()?;
    let key = rcgen::KeyPair::generate()?;
    let mut ca = rcgen::CertificateParams::default();
    ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    fs::write(scratch.path().join("ca.crt"), ca.self_signed(&key)?.pem())?;
    for name in ["ca.key", "sa.key"] {
        fs::write(scratch.path().join(name), key.serialize_pem())?;
    }
    let runtime = tokio::runtime::Runtime::new()?;
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
    let address = listener.local_addr()?.to_string();
    let kine = pb::kv_server::KvServer::new(Kine { ranges, change, has_answered: AtomicBool::new(false) });
    runtime.spawn(tonic::transport::Server::builder().serve_with_incoming(kine, TcpListenerStream::new(listener)));

    let mut command = Command::new(binary()?);
    command.current_dir(scratch.path()).args(["import", "--endpoints", &address, "--pki-dir=.", "--data-dir=data"]);
    let done = run(command.args(["--cluster-cidr=10.42.0.0/16", "--service-cidr=10.43.0.0/16"]).args(flags), "")?;
    let (printed, has_data) = (done.stdout + &done.stderr, scratch.path().join("data").exists());
    ensure!(has_data == (done.success && flags.is_empty()), "{printed}");
    Ok((printed, has_data))
}

fn write(keys: &mut Keys) {
    keys.entry(OBJECT.to_owned()).and_modify(|entry| entry.mod_revision += 1);
}

#[test]
fn import_reads_every_key_of_old_and_new_kine_unless_the_database_changes() -> Result<()> {
    let expire: fn(&mut Keys) = |keys| drop(keys.remove(EVENT));
    let delete: fn(&mut Keys) = |keys| drop(keys.remove(OBJECT));
    let whole = "Read 604 of 604 keys";
    let cases = [
        (Ranges::Prefix, expire, true, whole),
        (Ranges::Between, expire, true, whole),
        (Ranges::Between, write, false, "map-300 was written meanwhile: stop every k3s server"),
        (Ranges::Prefix, delete, false, "deleted meanwhile: stop every k3s server"),
        (Ranges::Unpaged, expire, false, "it counts 604 keys"),
        (Ranges::Lossy, expire, false, "it counts 604 keys"),
    ];
    // Each import waits for writes, so they run at the same time.
    let imports = cases.map(|(ranges, change, is_imported, text)| {
        std::thread::spawn(move || {
            let (printed, has_data) = import(ranges, change, &[])?;
            ensure!(has_data == is_imported, "{printed}");
            contains(&printed, text)
        })
    });
    imports.into_iter().try_for_each(|thread| thread.join().expect("an import does not panic"))
}

#[test]
fn dry_run_reads_kine_while_k3s_writes() -> Result<()> {
    contains(&import(Ranges::Between, write, &["--dry-run"])?.0, "This was a dry run")
}
