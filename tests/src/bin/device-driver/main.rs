//! A device plugin and a DRA driver for tests, which talk to the agent as a vendor's plugin and driver do.
//!
//! Each line of `DATA/devices` defines one device: its name, followed by `unhealthy` if the device is unhealthy. A container gets the names
//! of its devices in an environment variable, and `/dev/zero` under each name. Every call is logged to `DATA/journal`.

mod dra;
mod plugin;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::stream::{BoxStream, StreamExt};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;

/// The interval at which files and sockets are polled.
const POLL: Duration = Duration::from_millis(200);

/// The name of each device, and whether it is healthy.
type Devices = Vec<(String, bool)>;

/// The test driver's data folder, which holds the files `devices` and `journal`.
#[derive(Clone)]
struct Data(PathBuf);

impl Data {
    fn devices(&self) -> Devices {
        let text = std::fs::read_to_string(self.0.join("devices")).unwrap_or_default();
        let device = |line: &str| match line.strip_suffix(" unhealthy") {
            Some(name) => (name.to_owned(), false),
            None => (line.to_owned(), true),
        };
        text.lines().map(device).collect()
    }

    /// Returns a stream that yields the current devices at once, and again after each change.
    fn watch(&self) -> BoxStream<'static, Devices> {
        let next = |(data, last): (Data, Option<Devices>)| async move {
            loop {
                let devices = data.devices();
                if last.as_ref() != Some(&devices) {
                    return Some((devices.clone(), (data, Some(devices))));
                }
                tokio::time::sleep(POLL).await;
            }
        };
        futures::stream::unfold((self.clone(), None), next).boxed()
    }

    fn note(&self, line: &str) {
        let mut options = std::fs::File::options();
        let file = options.create(true).append(true).open(self.0.join("journal"));
        if let Err(error) = file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes())) {
            eprintln!("cannot write the journal: {error}");
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["plugin", resource, data, kubelet] => plugin::run(resource, Data(data.into()), Path::new(kubelet)).await,
        ["dra", name, data, kubelet, node, kubeconfig] => {
            let driver = dra::Driver::new(name, Data(data.into()), node, Path::new(kubeconfig));
            driver.await?.run(Path::new(kubelet)).await
        }
        _ => bail!("device-driver plugin RESOURCE DATA KUBELET_DIR | dra NAME DATA KUBELET_DIR NODE KUBECONFIG"),
    }
}

fn listen(path: &Path) -> Result<UnixListenerStream> {
    std::fs::create_dir_all(path.parent().context("a path in a folder")?)?;
    // Of a process that was killed.
    let _ = std::fs::remove_file(path);
    let listener = UnixListener::bind(path).with_context(|| path.display().to_string())?;
    Ok(UnixListenerStream::new(listener))
}
