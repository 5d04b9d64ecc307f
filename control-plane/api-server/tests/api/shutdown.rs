//! Tests that a server that is shutting down completes the requests that it has accepted.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::server::{start, start_over};
use super::{MAPS, map};

#[tokio::test]
async fn a_request_in_flight_during_shutdown_still_sees_new_writes() {
    let stopping = start().await;
    let other = start_over(stopping.store.clone(), |_| Vec::new()).await;
    let body = map("late", "2").to_string();
    let request = format!(
        "PUT {MAPS}/late HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nContent-Length: {}\r\nExpect: 100-continue\r\n\r\n",
        body.len()
    );
    let (head, mut stream) = stopping.http(&request).await;
    assert!(head.starts_with("HTTP/1.1 100"), "{head}");
    let finish = async {
        let address = stopping.api.address().expect("listens");
        while TcpStream::connect(address).await.is_ok() {}
        other.post(MAPS, &map("late", "1")).await.expect("create");
        stream.write_all(body.as_bytes()).await.expect("write");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("read");
        response
    };
    let ((), response) = tokio::join!(stopping.api.shutdown(), finish);
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}
