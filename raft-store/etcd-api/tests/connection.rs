//! Tests of a connection as clients see it, whichever internal path a call takes. They use a real gRPC client over a real socket.

use bytes::Bytes;
use etcd_api::{Front, Options};
use futures::StreamExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tonic::Code;
use tonic::transport::Channel;
use xebec_proto::etcdserverpb as pb;
use xebec_proto::etcdserverpb::kv_client::KvClient;
use xebec_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use xebec_proto::etcdserverpb::watch_client::WatchClient;
use xebec_proto::etcdserverpb::watch_request::RequestUnion;

struct Server {
    store: raft_store::Store,
    channel: Channel,
    address: std::net::SocketAddr,
    stop: CancellationToken,
    served: tokio::task::JoinHandle<()>,
    _dir: tempfile::TempDir,
}

impl Server {
    /// Stops the server and waits until all of its threads have ended, because they must not outlive the test's process.
    async fn end(self) {
        self.stop.cancel();
        drop(self.channel);
        self.served.await.expect("serving does not panic");
        self.store.shutdown().await;
    }
}

const MAX_REQUEST_BYTES: usize = 1024 * 1024;

async fn server() -> Server {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = raft_store::Config::new(dir.path().join("data"));
    config.max_request_bytes = MAX_REQUEST_BYTES;
    let store = raft_store::Store::open(config).await.expect("a new store");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("it is bound");
    let url = format!("http://{address}");
    let stop = CancellationToken::new();
    let options = Options { max_request_bytes: MAX_REQUEST_BYTES, ..Options::default() };
    let front = Front::new(store.clone(), options, stop.clone());
    let served = tokio::spawn(async move { front.serve(listener, None).await.expect("it listens") });
    let channel = Channel::from_shared(url).expect("a URL").connect().await.expect("it listens");
    Server { store, channel, address, stop, served, _dir: dir }
}

fn put(key: &str, value: impl Into<Bytes>) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() }
}

fn prefix(key: &str, end: &str, limit: i64) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), range_end: end.to_owned().into(), limit, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_put_and_range_round_trip_values_from_empty_to_one_megabyte() {
    let server = server().await;
    let mut kv = KvClient::new(server.channel.clone()).max_decoding_message_size(usize::MAX);
    for size in [0, 1, 255, 1024, 16_384, 65_536, 1_000_000] {
        let value = Bytes::from(vec![b'v'; size]);
        kv.put(put(&format!("size/{size:08}"), value.clone())).await.unwrap();
        let found = kv.range(prefix(&format!("size/{size:08}"), "", 0)).await.unwrap();
        assert!(found.into_inner().kvs[0].value == value, "{size}");
    }
    // In a task of its own, and in the connection's.
    for limit in [0, 7] {
        let all = kv.range(prefix("size/", "size0", limit)).await.unwrap();
        assert_eq!(all.into_inner().kvs.len(), 7);
    }
    drop(kv);
    server.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_api_errors_reach_the_client_with_their_grpc_code_and_message() {
    let server = server().await;
    let mut kv = KvClient::new(server.channel.clone());
    let refused = kv.put(put("", "v")).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    assert_eq!(refused.message(), "etcdserver: key is not provided");
    // Larger than a request may be, but not than a message: the store refuses it; and larger than both.
    let large = kv.put(put("large", vec![0; MAX_REQUEST_BYTES * 2])).await.unwrap_err();
    assert_eq!(large.code(), Code::ResourceExhausted, "{large}");
    assert!(large.message().starts_with("grpc: received message larger than max"), "{large}");
    // The connection is none the worse.
    kv.put(put("a", "v")).await.unwrap();
    drop(kv);
    server.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_outlives_calls_that_were_cancelled_during_a_stall() {
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        [&[0, 0, u8::try_from(payload.len()).unwrap(), kind, flags][..], &stream.to_be_bytes(), payload].concat()
    };
    // One write, as a server finds it after a stall. The headers are `POST http://a/`.
    let mut sent = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, &[])].concat();
    for stream in (1..200).step_by(2) {
        sent.extend(frame(HEADERS, 4, stream, b"\x83\x86\x84\x01\x01a"));
        sent.extend(frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]));
    }
    sent.extend(frame(PING, 0, 0, b"still on"));
    let server = server().await;
    let mut socket = TcpStream::connect(server.address).await.unwrap();
    socket.write_all(&sent).await.unwrap();
    let mut received = Vec::new();
    while !received.windows(8).any(|bytes| bytes == b"still on") {
        assert_ne!(socket.read_buf(&mut received).await.unwrap(), 0, "{}", received.escape_ascii());
    }
    drop(socket);
    server.end().await;
}

/// Checks that the request size limit is exact. A request's size is that of the message that etcd would log for it: for a put with a
/// two-byte key, the value plus 26 bytes.
#[tokio::test(flavor = "multi_thread")]
async fn request_size_limit_is_exact_to_the_byte() {
    const AROUND: usize = 26;
    let server = server().await;
    let mut kv = KvClient::new(server.channel.clone());
    let largest = MAX_REQUEST_BYTES - AROUND;
    kv.put(put("at", vec![0; largest])).await.unwrap();
    let refused = kv.put(put("at", vec![0; largest + 1])).await.unwrap_err();
    assert_eq!((refused.code(), refused.message()), (Code::InvalidArgument, "etcdserver: request is too large"));
    drop(kv);
    server.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_does_not_mistake_a_partial_snapshot_for_a_complete_one() {
    let server = server().await;
    let mut kv = KvClient::new(server.channel.clone());
    // More than is on the way at once.
    for number in 0..24 {
        let value = vec![number; 900_000];
        kv.put(put(&format!("{number}"), value)).await.unwrap();
    }
    let mut maintenance = MaintenanceClient::new(server.channel.clone());
    let snapshot = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap();
    let mut snapshot = snapshot.into_inner();
    assert!(snapshot.message().await.unwrap().is_some());
    server.stop.cancel();
    let end = loop {
        match snapshot.message().await {
            Ok(Some(_)) => {}
            Ok(None) => panic!("it ended as if it were whole"),
            Err(error) => break error,
        }
    };
    assert_eq!(end.code(), Code::Unavailable, "{end}");
    drop((kv, maintenance, snapshot));
    server.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_concurrent_etcd_calls_succeed_on_one_connection() {
    let server = server().await;
    let calls = (0..2000).map(|number| {
        let mut kv = KvClient::new(server.channel.clone());
        async move {
            let key = format!("many/{:03}", number % 100);
            kv.put(put(&key, format!("{number}"))).await.unwrap();
            let read = kv.range(prefix(&key, "", 0)).await.unwrap();
            assert_eq!(read.into_inner().kvs.len(), 1);
        }
    });
    futures::future::join_all(calls).await;
    let mut kv = KvClient::new(server.channel.clone());
    let count = kv.range(prefix("many/", "many0", 0)).await.unwrap();
    assert_eq!(count.into_inner().count, 100);
    drop(kv);
    server.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_watch_streams_run_alongside_unary_calls_and_end_when_the_server_stops() {
    let server = server().await;
    let create = pb::WatchCreateRequest { key: "w/".into(), range_end: "w0".into(), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = futures::stream::iter([request]).chain(futures::stream::pending());
    let mut watch = WatchClient::new(server.channel.clone());
    let mut events = watch.watch(requests).await.unwrap().into_inner();
    assert!(events.message().await.unwrap().unwrap().created);
    let mut kv = KvClient::new(server.channel.clone());
    for number in 0..50 {
        let value = vec![b'x'; 100_000];
        kv.put(put(&format!("w/{number:02}"), value)).await.unwrap();
    }
    let mut seen = 0;
    while seen < 50 {
        seen += events.message().await.unwrap().unwrap().events.len();
    }
    server.stop.cancel();
    assert_eq!(events.message().await.unwrap_err().code(), Code::Unavailable);
    drop((watch, kv));
    server.end().await;
}

/// Returns the peak memory usage of this process, in bytes.
fn peak_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("a process");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kilobytes = line.expect("VmHWM").trim().trim_end_matches(" kB");
    1024 * kilobytes.parse::<usize>().expect("a number")
}

/// Requests all keys on each of `streams` streams of one connection, and reads none of the responses.
async fn ask_and_do_not_read(address: std::net::SocketAddr, streams: usize) -> impl Sized {
    let socket = tokio::net::TcpStream::connect(address).await.expect("connected");
    let (mut client, connection) = h2::client::handshake(socket).await.expect("HTTP/2");
    let driver = tokio::spawn(async move { drop(connection.await) });
    let message = prost::Message::encode_to_vec(&prefix("long/", "long0", 0));
    let mut frame = vec![0];
    frame.extend_from_slice(&(message.len() as u32).to_be_bytes());
    frame.extend(message);
    let mut unread = Vec::new();
    for _ in 0..streams {
        let request = http::Request::post(format!("http://{address}/etcdserverpb.KV/Range"))
            .header("content-type", "application/grpc")
            .body(())
            .expect("a request");
        client = client.ready().await.expect("ready");
        let (response, mut body) = client.send_request(request, false).expect("sent");
        body.send_data(frame.clone().into(), true).expect("sent");
        unread.push(response.await.expect("an answer"));
    }
    (client, driver, unread)
}

#[tokio::test(flavor = "multi_thread")]
async fn large_etcd_range_responses_arrive_complete_and_use_little_memory() {
    const KEYS: usize = 24;
    let server = server().await;
    let mut kv = KvClient::new(server.channel.clone()).max_decoding_message_size(usize::MAX);
    for number in 0..KEYS {
        let value = vec![number as u8; 900_000 + number];
        kv.put(put(&format!("long/{number:02}"), value)).await.unwrap();
    }
    let check = |response: pb::RangeResponse, values: bool| {
        assert_eq!((response.kvs.len(), response.count), (KEYS, KEYS as i64));
        assert_eq!(response.header.unwrap().revision, 1 + KEYS as i64);
        for (number, kv) in response.kvs.iter().enumerate() {
            assert_eq!(kv.key, format!("long/{number:02}"));
            assert_eq!((kv.mod_revision, kv.version), (2 + number as i64, 1));
            let value = vec![number as u8; if values { 900_000 + number } else { 0 }];
            assert!(kv.value == value, "{number}");
        }
    };
    let all = prefix("long/", "long0", 0);
    check(kv.range(all.clone()).await.unwrap().into_inner(), true);
    let keys = pb::RangeRequest { keys_only: true, ..all };
    check(kv.range(keys).await.unwrap().into_inner(), false);
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
    let before = peak_bytes();
    let unread = ask_and_do_not_read(server.address, 60).await;
    let took = peak_bytes().saturating_sub(before);
    // Other tests of this process take some, too: the responses are 1.3 GB.
    assert!(took < 600 << 20, "{took} bytes");
    kv.put(put("a", "others go on")).await.unwrap();
    drop((kv, unread));
    server.end().await;
}
