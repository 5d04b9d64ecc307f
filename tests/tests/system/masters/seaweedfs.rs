//! SeaweedFS as the S3 server of tests. Its listeners use their default ports, which are free in the test's sandbox.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::json;
use tests::{Curl, Process, cache, eventually};

/// The port on which SeaweedFS serves S3 without TLS.
pub const HTTP_PORT: u16 = 8333;
/// The filer's URL of the bucket. Creating a bucket that exists is an error, and a client's first upload also creates it.
const BUCKET_URL: &str = "http://127.0.0.1:8888/buckets/backups/";
/// How long one start of SeaweedFS may take. A start usually takes three seconds.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How often SeaweedFS is started before the test fails. In rare starts its filer comes up and its S3 gateway does not.
const START_ATTEMPTS: usize = 3;
/// The sockets that SeaweedFS creates in `/tmp`. No flag moves them.
const SOCKETS: [&str; 4] = ["filer-grpc-18888", "master-grpc-19333", "s3-grpc-18333", "volume-grpc-18080"];

/// A running SeaweedFS that has the bucket `backups`. It is killed when dropped.
pub struct SeaweedFs(Process);

impl SeaweedFs {
    /// Returns the path of SeaweedFS's program. If the program is not installed, it records the test as skipped and returns `None`.
    pub fn program() -> Result<Option<PathBuf>> {
        let program = cache().context("no home directory")?.join("s3/bin/weed");
        if !program.exists() {
            tests::skip::because("SeaweedFS is not installed");
            return Ok(None);
        }
        Ok(Some(program))
    }

    /// Starts SeaweedFS, and waits until it serves S3 on [`HTTP_PORT`] and on `https_port`. `folder` must hold the test certificates.
    pub fn start(program: &Path, folder: &Path, https_port: u16) -> Result<Self> {
        let identity =
            json!({"name": "a", "credentials": [{"accessKey": "access", "secretKey": "secret"}], "actions": ["Admin"]});
        let config = json!({"identities": [identity]});
        std::fs::write(folder.join("s3.json"), config.to_string())?;
        for attempt in 1..=START_ATTEMPTS {
            let data = folder.join(format!("seaweedfs-{attempt}"));
            let mut server = Self::spawn(program, &data, https_port)?;
            match server.wait_ready(https_port) {
                Ok(()) => return Ok(server),
                Err(error) => eprintln!("start {attempt} of SeaweedFS failed: {error:#}"),
            }
        }
        bail!("SeaweedFS did not start in {START_ATTEMPTS} attempts")
    }

    /// Runs SeaweedFS in the new folder `data`, whose parent holds its configuration and certificates.
    fn spawn(program: &Path, data: &Path, https_port: u16) -> Result<Self> {
        std::fs::create_dir(data)?;
        let flags = format!(
            "server -dir=. -ip=127.0.0.1 -master.telemetry=false -master.peers=none -master.volumeSizeLimitMB=256 -volume.max=32 \
             -volume.minFreeSpace=0 -filer.localSocket=filer.sock -s3 -s3.localSocket=s3.sock -s3.config=../s3.json -s3.port.iceberg=0 \
             -s3.ip.bind=0.0.0.0 -s3.port={HTTP_PORT} -s3.port.https={https_port} -s3.cert.file=../peer.crt -s3.key.file=../peer.key"
        );
        let mut command = Command::new(program);
        command.current_dir(data).args(flags.split(' '));
        Process::start(&mut command, &data.join("log")).map(Self)
    }

    /// Creates the bucket through the filer, and waits for the S3 gateway, which starts later. Fails at once if SeaweedFS exits.
    fn wait_ready(&mut self, https_port: u16) -> Result<()> {
        let exit = eventually("SeaweedFS serves S3", START_TIMEOUT, || {
            if let Some(status) = self.0.ended()? {
                return Ok(Some(status));
            }
            let curl = |url: &str| Curl::new(url).timeout_seconds(10);
            curl(BUCKET_URL).ok().or_else(|_| curl(BUCKET_URL).args(["--request", "POST"]).ok())?;
            curl(&format!("http://127.0.0.1:{HTTP_PORT}/healthz")).ok()?;
            curl(&format!("https://127.0.0.1:{https_port}/healthz")).insecure().ok()?;
            Ok(None)
        })?;
        exit.map_or(Ok(()), |status| bail!("SeaweedFS ended with {status}"))
    }
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        for socket in SOCKETS {
            let _ = std::fs::remove_file(format!("/tmp/seaweedfs-{socket}.sock"));
        }
    }
}
