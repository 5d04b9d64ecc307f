//! Clusters on loopback for benchmarks. They run any program that takes Xebec's or etcd's flags, on a disk that the caller chooses.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use testbed_core::free_port;

use crate::command::output_async;
use crate::flags;
use crate::process::Process;

/// How long a server may take to exit gracefully, as under systemd. An instrumented build writes its profile only on such an exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// A group of servers on loopback, which are killed on drop. Their data is kept.
#[derive(Default)]
pub struct Loopback {
    pub members: Vec<LoopbackMember>,
}

/// One server of a [`Loopback`].
pub struct LoopbackMember {
    /// The address of a master, or the client URL of a member of a store.
    pub address: String,
    pub data_dir: PathBuf,
    pub process: Process,
}

impl Loopback {
    /// Starts members of a store, with their data and logs in `FOLDER/NAME-mN`, and does not wait for them.
    pub fn stores(
        program: &Path,
        folder: &Path,
        name: &str,
        count: u16,
        further_flags: &[String],
        environment: &[(String, String)],
    ) -> Result<Self> {
        let url = || anyhow::Ok(format!("http://127.0.0.1:{}", free_port()?));
        let peers = (0..count).map(|_| url()).collect::<Result<Vec<_>>>()?;
        let named = peers.iter().enumerate();
        let initial: Vec<_> = named.map(|(at, peer)| format!("m{at}={peer}")).collect();
        let (mut cluster, is_xebec) = (Self::default(), flags::is_xebec(program));
        for (number, peer) in peers.iter().enumerate() {
            let (address, data_dir) = (url()?, folder.join(format!("{name}-m{number}")));
            if data_dir.exists() {
                fs::remove_dir_all(&data_dir)?;
            }
            fs::create_dir_all(&data_dir)?;
            let log = folder.join(format!("{name}-m{number}.log"));
            File::create(&log)?;
            let mut command = Command::new(program);
            command.args(is_xebec.then_some("store"));
            command.arg(format!("--name=m{number}"));
            command.args(flags::store(&data_dir, &address));
            if count > 1 || !is_xebec {
                command.args(flags::store_peer(peer));
                command.arg(format!("--initial-cluster={}", initial.join(",")));
                command.arg("--initial-cluster-state=new");
            }
            command.args(further_flags);
            command.envs(environment.iter().cloned());
            cluster.members.push(LoopbackMember {
                address,
                data_dir,
                process: Process::start_quietly(&mut command, &log)?,
            });
        }
        Ok(cluster)
    }

    /// Starts `count` masters without nodes, with their data directories in `folder`. Each master joins once `wait` has returned for the
    /// previous one.
    pub async fn masters(
        program: &Path,
        folder: &Path,
        log: &Path,
        count: u8,
        mut wait: impl AsyncFnMut(&LoopbackMember) -> Result<()>,
    ) -> Result<Self> {
        File::create(log)?;
        let (mut cluster, https_port, peer_port) = (Self::default(), free_port()?, free_port()?);
        for number in 1..=count {
            let address = format!("127.0.0.{number}");
            let data_dir = folder.join(number.to_string());
            // `scripts/upstream-server.sh` reads the address, the ports and the directory in exactly this form.
            let mut command = Command::new(program);
            command
                .env("BENCH_MASTERS", count.to_string())
                .args(["server", "--disable-agent", "--store-client-port=0"])
                .arg(format!("--node-name=master-{number}"))
                .arg(format!("--bind-address={address}"))
                .arg(format!("--advertise-address={address}"))
                // A range for each of many thousand nodes.
                .arg("--cluster-cidr=10.128.0.0/9")
                // The largest fleet exceeds the default quota.
                .arg(format!("--quota-backend-bytes={}", 8_u64 << 30))
                .arg(format!("--https-port={https_port}"))
                .arg(format!("--store-peer-port={peer_port}"))
                .arg("--data-dir")
                .arg(&data_dir);
            if let Some(first) = cluster.members.first() {
                let mut token = tokio::process::Command::new(program);
                token.args(["token", "create", "--role=server", "--data-dir"]);
                let token = output_async(token.arg(&first.data_dir)).await?;
                command.arg(format!("--join=https://{}:{https_port}", first.address));
                command.env("XEBEC_TOKEN", token.trim());
            }
            let member = LoopbackMember { address, data_dir, process: Process::start_quietly(&mut command, log)? };
            wait(&member).await?;
            cluster.members.push(member);
        }
        Ok(cluster)
    }

    /// Asks all servers to end, and waits for them.
    pub async fn stop(self) -> Result<()> {
        let members = self.members.into_iter();
        let stops = members.map(|member| member.process.stop_async(STOP_TIMEOUT));
        futures::future::try_join_all(stops).await.map(drop)
    }
}
