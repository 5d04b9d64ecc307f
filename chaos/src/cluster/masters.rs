//! Runs members as masters (`xebec server`). The first one starts alone, and the others join with a token.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bench::Kubeconfig;
use testbed::{flags, output_async};

use super::{Api, Cluster, Level, Member, START_LIMIT};

pub const API_PORT: u16 = 6443;
/// The endpoint that reports whether a master, including its store, is ready.
const READY: &str = "/readyz";
const READY_LIMIT: Duration = Duration::from_secs(5);
/// The endpoint that lists the masters, which one leads, and which ones respond.
const MASTERS: &str = "/xebec/masters";

impl Cluster {
    pub(super) async fn bootstrap_masters(&mut self) -> Result<()> {
        // Older versions do not know these flags.
        let mut help = tokio::process::Command::new(&self.setting.program);
        let help = output_async(help.args(["server", "--help"])).await?;
        self.announces = self.network.has_links() && help.contains("--api-vip");
        self.set_master_arguments(0, None);
        self.start_member(0)?;
        self.await_response(0, START_LIMIT).await?;
        for number in 1..self.members.len() {
            self.join(number, 0).await?;
            self.await_response(number, START_LIMIT).await?;
        }
        Ok(())
    }

    pub(super) fn server_arguments(&self, member: &Member, host: usize) -> Vec<String> {
        let mut arguments = flags::master(&member.name, &member.data(), self.address(host));
        arguments.push("--disable-agent".to_owned());
        arguments
    }

    /// Sets the command line of a master. `join` holds the master to join through, and the token.
    pub fn set_master_arguments(&mut self, number: usize, join: Option<(usize, String)>) {
        let mut arguments = self.server_arguments(&self.members[number], number);
        // The manual gives the cluster's flags to its first master only.
        let adopts_settings = self.level() == Level::Operations && self.kubeconfig.is_some();
        if !self.announces {
            arguments.push(format!("--bind-address={}", self.address(number)));
        } else if !adopts_settings {
            let (vip, pool) = (self.network.api_vip(), self.network.pool_address());
            arguments.push(format!("--api-vip={vip}"));
            arguments.push(format!("--load-balancer-pool={pool}-{pool}"));
        }
        if let Some((master, token)) = join {
            let master = self.address(master);
            arguments.push(format!("--join=https://{master}:{API_PORT}"));
            arguments.push(format!("--token={token}"));
        }
        self.members[number].arguments = arguments;
    }

    pub async fn xebec(&self, number: usize, arguments: &[&str]) -> Result<String> {
        let mut command = self.network.command(number, self.program(&self.members[number]));
        let data = self.members[number].data();
        let printed = output_async(command.args(arguments).arg("--data-dir").arg(data)).await?;
        Ok(printed.trim().to_owned())
    }

    /// Creates a join token for `role` on the given master.
    pub(super) async fn token(&self, number: usize, role: &str) -> Result<String> {
        let said = self.xebec(number, &["token", "create", "--role", role]).await?;
        Ok(said.lines().last().context("a token")?.to_owned())
    }

    /// Returns an administrator's kubeconfig for the given master.
    pub fn kubeconfig(&self, number: usize) -> Result<Kubeconfig> {
        let known = self.kubeconfig.clone();
        Ok(Kubeconfig {
            host: self.address(number).to_string(),
            port: API_PORT,
            ..known.context("the first master has not begun")?
        })
    }

    /// Loads the first master's admin kubeconfig, which a CA rotation rewrites.
    pub fn read_kubeconfig(&mut self) -> Result<()> {
        let file = self.members[0].data().join("server/admin.kubeconfig");
        self.kubeconfig = Some(Kubeconfig::read(&file)?);
        Ok(())
    }

    /// Waits until all members respond and vote.
    pub async fn await_voters(&mut self) -> Result<()> {
        for number in 0..self.members.len() {
            self.await_response(number, START_LIMIT).await?;
        }
        testbed::until(START_LIMIT, async || {
            let listed = self.api(0)?.get(MASTERS, READY_LIMIT).await?;
            let listed: serde_json::Value = serde_json::from_slice(&listed)?;
            let members = listed["members"].as_array().context("members")?;
            let all_vote = members.iter().all(|member| member["votes"] == true);
            ensure!(all_vote && members.len() == self.members.len(), "{listed}");
            Ok(())
        })
        .await
    }

    pub fn api(&self, number: usize) -> Result<Api> {
        self.kubeconfig(number).map(Api::new)
    }

    pub(super) async fn master_responds(&mut self, number: usize) -> Result<()> {
        // Commands need the file, which a new master writes just after its API has become ready.
        let file = self.members[number].data().join("server/admin.kubeconfig");
        ensure!(file.is_file(), "{} does not exist", file.display());
        if self.kubeconfig.is_none() {
            self.read_kubeconfig()?;
        }
        self.api(number)?.get(READY, READY_LIMIT).await.map(drop)
    }

    /// Removes a master from the cluster, and returns the master on which the command ran.
    pub async fn remove_master(&mut self, number: usize) -> Result<usize> {
        let another = self.another(number)?;
        let name = self.members[number].name.clone();
        self.xebec(another, &["member", "remove", &name]).await?;
        Ok(another)
    }

    pub(super) async fn replace_master(&mut self, number: usize) -> Result<()> {
        let another = self.remove_master(number).await?;
        self.wipe(number).await?;
        self.join(number, another).await
    }

    pub(super) async fn join(&mut self, number: usize, master: usize) -> Result<()> {
        if self.is_witness(number) {
            self.set_witness_arguments(number, master).await?;
        } else {
            let token = self.token(master, "server").await?;
            self.set_master_arguments(number, Some((master, token)));
        }
        self.start_member(number)
    }
}

/// Asks one master for its Raft term and the name of the leader.
pub async fn leader(api: &mut Api, limit: Duration) -> Result<(u64, Option<String>)> {
    let said: serde_json::Value = serde_json::from_slice(&api.get(MASTERS, limit).await?)?;
    let term = said["self"]["raftTerm"].as_u64().context("a term")?;
    let members = said["members"].as_array().context("members")?;
    let leads = members.iter().find(|member| member["leads"] == true);
    let name = leads.and_then(|member| member["name"].as_str());
    Ok((term, name.map(str::to_owned)))
}
