//! A minimal HTTP/1.1 client that behaves like curl. It sends one request per connection, and reads the parts of the response as they
//! arrive.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::session::{Session, comparable};

/// How long a response may take on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

pub struct Reply {
    pub status: String,
    content_type: String,
    length: Option<usize>,
    reader: BufReader<TcpStream>,
}

/// Sends a request and reads the head of its response.
pub async fn send(port: u16, method: &str, path: &str, body: &str) -> Result<Reply> {
    send_with(port, method, path, "", body).await
}

/// Sends a request like [`send`], with additional header lines.
pub async fn send_with(port: u16, method: &str, path: &str, headers: &str, body: &str) -> Result<Reply> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\n{headers}Connection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).await?;
    let mut reader = BufReader::new(stream);
    let mut status = String::new();
    reader.read_line(&mut status).await?;
    let (mut content_type, mut length) = (String::new(), None);
    loop {
        let mut line = String::new();
        let read = reader.read_line(&mut line).await?;
        anyhow::ensure!(read > 0, "the connection ended in the head of the answer");
        let Some((name, value)) = line.trim().split_once(": ") else {
            break;
        };
        match name.to_ascii_lowercase().as_str() {
            "content-type" => content_type = value.to_owned(),
            "content-length" => length = Some(value.parse()?),
            _ => {}
        }
    }
    Ok(Reply { status: status.trim().to_owned(), content_type, length, reader })
}

impl Reply {
    /// The whole body, put together from its chunks.
    pub async fn body(mut self) -> Result<String> {
        let mut body = Vec::new();
        if let Some(length) = self.length {
            body.resize(length, 0);
            self.reader.read_exact(&mut body).await?;
        } else {
            while let Some(chunk) = self.chunk().await? {
                body.extend(chunk.into_bytes());
            }
        }
        Ok(String::from_utf8(body)?)
    }

    /// Reads the next chunk of a chunked HTTP response. Returns `None` at the end of the body.
    pub async fn chunk(&mut self) -> Result<Option<String>> {
        let read = async {
            let mut size = String::new();
            self.reader.read_line(&mut size).await?;
            let size = usize::from_str_radix(size.trim(), 16).unwrap_or(0);
            let mut chunk = vec![0; size + 2];
            self.reader.read_exact(&mut chunk).await?;
            chunk.truncate(size);
            anyhow::Ok((size > 0).then(|| String::from_utf8(chunk)).transpose()?)
        };
        tokio::time::timeout(WAIT_TIMEOUT, read).await.context("no chunk")?
    }
}

/// Sends an HTTP request, and records the response's status, content type and body in the session. Returns the body as JSON, or as a string
/// if it is not JSON.
pub async fn exchange(session: &mut Session, method: &str, path: &str, body: &str) -> Result<Value> {
    let response = send(session.port, method, path, body).await?;
    let (status, content_type) = (response.status.clone(), response.content_type.clone());
    let text = response.body().await?;
    let mut value = serde_json::from_str(&text).unwrap_or(Value::String(text));
    let raw = value.clone();
    comparable(&mut value, session.base());
    session.note(format!("{method} {path}: {status} {content_type:?} {value}"));
    Ok(raw)
}
