//! The stand-in for `etcd` in the envtest assets folder. It stores nothing itself. It only answers envtest's health check, and names its
//! data directory in that response. When the API server stops, it saves its objects in that directory, so they last as long as they would
//! in etcd.

use std::fs::File;
use std::io::{BufReader, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_settings::ClusterSettings;
use file_util::atomic_file;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::State;

const TIMEOUT: Duration = Duration::from_secs(15);
const MESSAGE_BYTES_LIMIT: u64 = 16 << 10;
const DATA_DIR_FIELD: &str = "xebecDataDir";
const STATE_FILE: &str = "xebec.state";
const ONLY_HEALTH: &str = "this etcd of `xebec envtest` serves only /health; a suite that uses etcd itself needs a real one in TEST_ASSET_ETCD";

/// Returns the `HOST:PORT` of the first URL in a comma-separated list.
fn authority(urls: &str) -> Option<&str> {
    urls.strip_prefix("http://")?.split([',', '/']).next()
}

/// Serves a fake etcd at `urls` until the future is dropped. It stores nothing, and only answers envtest's health check.
pub async fn serve(urls: &str, data_dir: &Path) -> Result<()> {
    let address =
        authority(urls).with_context(|| format!("--listen-client-urls must be http://HOST:PORT: {ONLY_HEALTH}"))?;
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("--listen-client-urls: cannot listen on {address}"))?;
    atomic_file::private_folder(data_dir).context("--data-dir")?;
    let health = json!({"health": "true", "reason": "", DATA_DIR_FIELD: data_dir.canonicalize()?.to_string_lossy()});
    loop {
        let (stream, _) = listener.accept().await?;
        tokio::spawn(timeout(TIMEOUT, respond(stream, health.to_string())));
    }
}

async fn respond(mut stream: TcpStream, health: String) -> std::io::Result<()> {
    let mut lines = tokio::io::BufReader::new((&mut stream).take(MESSAGE_BYTES_LIMIT)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
    let (status, body) = if request.starts_with("GET /health") {
        ("200 OK", health.as_str())
    } else {
        eprintln!("error: {ONLY_HEALTH}");
        ("501 Not Implemented", ONLY_HEALTH)
    };
    let response = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes()).await
}

/// The data directory of the fake `etcd` that Xebec provides for envtest. The API server keeps its objects there while it is stopped. The
/// directory is locked, so that only one API server uses it.
pub struct DataDir {
    file: PathBuf,
    _lock: File,
}

impl DataDir {
    /// Finds and locks the data directory of the fake `etcd` at `urls`, which Xebec provides for envtest. Returns `None` if the URLs are
    /// those of a real etcd.
    pub async fn of(urls: &str) -> Result<Option<Self>> {
        let Some(address) = authority(urls) else {
            return Ok(None);
        };
        let health = timeout(TIMEOUT, health(address)).await?.with_context(|| format!("cannot reach {address}"))?;
        let Some(path) = health[DATA_DIR_FIELD].as_str() else {
            return Ok(None);
        };
        let lock = File::open(path).with_context(|| format!("cannot open {path}"))?;
        ensure!(
            lock.try_lock().is_ok(),
            "another API server uses this etcd, and the two would not share their objects: give each its own"
        );
        Ok(Some(Self { file: Path::new(path).join(STATE_FILE), _lock: lock }))
    }

    /// Loads the objects that the last API server saved in this directory, or an empty state if there was none.
    pub fn load(&self, settings: ClusterSettings) -> Result<State> {
        let mut state = match File::open(&self.file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(State::new(settings)),
            file => {
                State::read(BufReader::new(file?)).with_context(|| format!("cannot read {}", self.file.display()))?
            }
        };
        state.header.settings = settings;
        Ok(state)
    }

    /// Saves the API server's objects in the data directory of envtest's fake etcd, unless the test has removed that directory.
    pub fn save(&self, state: &State) -> Result<()> {
        if self.file.parent().is_some_and(Path::exists) { state.write(State::create_file(&self.file)?) } else { Ok(()) }
    }
}

async fn health(address: &str) -> std::io::Result<Value> {
    let (mut stream, mut response) = (TcpStream::connect(address).await?, String::new());
    stream.write_all(b"GET /health HTTP/1.0\r\nHost: etcd\r\n\r\n").await?;
    stream.take(MESSAGE_BYTES_LIMIT).read_to_string(&mut response).await?;
    Ok(response.split_once("\r\n\r\n").and_then(|(_, body)| serde_json::from_str(body).ok()).unwrap_or_default())
}
