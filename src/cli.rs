//! The definitions of all commands and flags, with their help texts.

pub mod access;
pub mod addons;
pub mod audit;
pub mod autoscaling;
pub mod certificate;
mod cluster;
pub mod continuous_backup;
pub mod envtest;
#[cfg(test)]
mod etcd_tests;
pub mod explain_connection;
mod flags;
mod help;
pub mod history;
pub mod import;
pub mod inflight;
pub mod install;
pub mod k3s;
pub mod kubeconfig;
pub mod kubelet;
pub mod kubernetes;
mod logging;
mod maturity;
pub mod metrics;
pub mod migrate;
pub mod network;
pub mod node_agent;
pub mod node_loss;
mod parse;
pub mod peers;
pub mod recovery;
#[cfg(test)]
mod reference;
mod request;
pub mod run;
pub mod s3;
pub mod secrets_encrypt;
pub mod security;
pub mod serving;
pub mod snapshot;
pub mod state;
pub mod store_auth;
pub mod timers;
mod token;
pub mod ui;
pub mod upgrade;
pub mod witness;

pub use cluster::{Check, ClusterArgs, Output, StatusArgs};
pub use logging::{LogArgs, LogFormat};
pub use masters::data_dir::DATA_DIR;
pub use parse::{parse, parse_flags, subcommand};
pub use token::{TokenArgs, TokenCommand};

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{ArgAction, Args, Parser, Subcommand};
use control_plane::{ControllerList, SchedulerConfiguration};
use file_util::text_file;
use flag_sources::boolean;

/// Kubernetes in one binary: datastore, API server, scheduler, controllers and node agent.
#[derive(Parser, Debug)]
#[command(name = "xebec", version, max_term_width = 110, args_override_self = true)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand, Debug)]
pub enum Command {
    /// Install a master, a node or a witness on this machine as a systemd service, and start it.
    ///
    /// The flags are saved in /etc/xebec. Running it again changes the flags that it names, or with --config the whole configuration, and
    /// restarts the service only if something has changed.
    Install(install::InstallArgs),
    /// Stop and remove the service, its containers and its network. Data is kept unless --purge is given.
    Uninstall(install::UninstallArgs),
    /// Run preflight checks on this machine, and print a fix for each problem.
    ///
    /// Takes the flags of `xebec install`. Without a role it checks the installed role or, if none is installed, that of a first
    /// master.
    Check(install::CheckArgs),
    /// Upgrade the whole cluster, one machine at a time, or roll it back.
    ///
    /// Connects to the machines over SSH, checks that the new version runs on each, and saves a snapshot. Stops when a health check
    /// fails; a machine that does not become healthy is rolled back. Containers keep running.
    Upgrade(upgrade::UpgradeArgs),
    /// Run a master (control-plane node): datastore, API server, scheduler, controllers and a node agent.
    ///
    /// The first start generates the cluster's certificates and prints the path of the admin kubeconfig. All state is stored under
    /// --data-dir; a restart with the same directory resumes the cluster.
    Server(Box<ServerArgs>),
    /// Run a node: join a cluster with a token and run its pods.
    ///
    /// `xebec token create` on a master prints the token. It is needed only once: the node stores its certificates under --data-dir
    /// and renews them automatically.
    Agent(Box<AgentArgs>),
    /// Run a witness: the third vote for two masters. It serves no API and runs no pods.
    ///
    /// It keeps a copy of the datastore, but no key that decrypts Secrets. `xebec token create --role witness` on a master prints
    /// the token, which is needed only once.
    Witness(Box<witness::WitnessArgs>),
    /// Run the datastore alone, as a drop-in etcd: etcd's v3 API, etcd's flags, variables and configuration file.
    ///
    /// Every flag can be given in etcd's syntax, as a variable such as ETCD_DATA_DIR (flags take precedence), or in etcd's
    /// configuration file. etcd flags that are not listed here are either ignored or rejected with a reason.
    Store(Box<StoreArgs>),
    /// Run a command with a throw-away cluster in KUBECONFIG.
    ///
    /// The cluster has the API, the scheduler and the controllers, and needs no root. It is removed when the command ends, and the
    /// exit status is the command's.
    Run(Box<run::RunArgs>),
    /// Print a folder for KUBEBUILDER_ASSETS, with which Go tests that use envtest run on Xebec.
    Envtest(envtest::EnvtestArgs),
    #[command(skip)]
    EnvtestEtcd(envtest::EtcdArgs),
    #[command(skip)]
    EnvtestApiServer(Box<envtest::ApiServerArgs>),
    /// Hold the namespaces of the node of `xebec run`, which runs this.
    #[command(hide = true, name = test_cluster::real_node::COMMAND)]
    TestNode(run::TestNodeArgs),
    /// Create, list and delete join tokens, and change the pre-shared token.
    Token(TokenArgs),
    /// Print or merge a kubeconfig under the cluster's own name, or make one for a further user.
    ///
    /// Without --user it has the credentials with which you run this command.
    Kubeconfig(access::AccessArgs),
    /// List, remove and promote masters.
    Member(MemberArgs),
    /// Save, list, verify and restore snapshots of the datastore.
    Snapshot(snapshot::SnapshotArgs),
    /// Show or change the cluster's settings; restore it from a snapshot, reset it to this master, or rejoin it.
    ///
    /// On an installed master restore, reset and rejoin stop the service, start it again and wait until it is ready. Any
    /// other master must be stopped first. Volumes, token and snapshots are kept; replaced data is moved to
    /// DATA_DIR/server/replaced.
    Cluster(recovery::RecoveryArgs),
    /// Take over a cluster of kubeadm or k3s: make the first master's data from its datastore and its keys.
    ///
    /// Objects keep their uids; kubeconfigs, tokens and kubelets stay valid. The source is only read. Begin with --dry-run.
    Import(Box<import::ImportArgs>),
    /// Move this machine from k3s or kubeadm to Xebec: its settings, registries, static pods and manifests.
    ///
    /// Each step prints its plan, and changes nothing without --apply.
    Migrate(migrate::MigrateArgs),
    /// Show and rotate the keys that encrypt Secrets at rest.
    SecretsEncrypt(secrets_encrypt::SecretsEncryptArgs),
    /// Show and rotate the cluster's CA, its service-account key and the masters' certificates.
    Certificate(certificate::CertificateArgs),
    /// Show who changed what and when: for an object, a namespace or the cluster.
    ///
    /// The newest change comes first. Leases, Events, status updates and the routine work of controllers are not recorded.
    History(history::HistoryArgs),
    /// Undo an object's last change, or a deletion with all that it took along.
    ///
    /// Shows the plan and asks. It overwrites nothing newer without --overwrite, and can be repeated after an interruption.
    Undo(history::UndoArgs),
    /// Show the cluster at a glance: API, nodes, certificates, and all problems with their fixes.
    Status(StatusArgs),
    /// Serve a live, read-only page of the cluster for your browser.
    ///
    /// It is served on loopback behind a one-time link, and shows what the kubeconfig's user may see.
    Ui(ui::UiArgs),
    /// Write the cluster's state and this machine's recent logs into one file for a bug report.
    ///
    /// Keys, tokens, and containers' commands and variables are redacted. Names and addresses stay, and a log may quote a secret in a
    /// form that is not recognized: read the file before you share it.
    Report(ui::ReportArgs),
    /// Explain why NetworkPolicies allow or deny a connection.
    ///
    /// Names the policies that isolate each end, and how each of their rules matches. Reads the API and sends no packet. Exits with 1
    /// if the connection is denied.
    ExplainConnection(explain_connection::ExplainConnectionArgs),
    /// Remove the containers, mounts and network that a stopped server or agent has left running.
    Halt(install::HaltArgs),
    /// Run the installed `ctr` with this node's containerd, in the namespace of Kubernetes.
    Ctr(install::ClientArgs),
    /// Run the installed `crictl` with this node's containerd.
    Crictl(install::ClientArgs),
    /// Print a shell completion script.
    Completion { shell: clap_complete::Shell },
    /// Print the names that complete a command line. The completion scripts run this.
    #[command(hide = true)]
    Complete {
        #[arg(last = true)]
        words: Vec<String>,
    },
    /// Print the version.
    Version,
    /// Write the man pages to a directory.
    #[command(hide = true)]
    Manual { folder: PathBuf },
    /// Serve the cluster DNS of a node. The node agent runs this.
    #[command(hide = true, name = node::CLUSTER_DNS_COMMAND)]
    ClusterDns {
        /// Data directory of the agent that runs this process.
        #[arg(long)]
        agent_dir: PathBuf,
        /// DNS domain of the cluster.
        #[arg(long)]
        cluster_domain: String,
        /// Log level or filter.
        #[arg(long)]
        log_level: tracing::level_filters::LevelFilter,
    },
    /// List what a change between two versions affects on this machine. The `xebec upgrade` of an older version runs this.
    #[command(hide = true)]
    CheckUpgrade {
        /// The version that the machine runs.
        from: masters::version::Version,
        /// The version that it is to run.
        to: masters::version::Version,
        /// Also check the cluster's objects.
        #[arg(long)]
        objects: bool,
    },
    /// Kill the pods of a self-fencing node if its agent does not stop them. The node agent runs this.
    #[command(hide = true, name = node::FENCE_WATCHDOG_COMMAND)]
    FenceWatchdog {
        /// Data directory of the agent that runs this process.
        #[arg(long)]
        agent_dir: PathBuf,
    },
    /// Keep the load balancer addresses of a node if its agent crashes. The node agent runs this.
    #[command(hide = true, name = node::POOL_STANDBY_COMMAND)]
    PoolStandby {
        /// Data directory of the agent that runs this process.
        #[arg(long)]
        agent_dir: PathBuf,
        /// Name of that agent's node.
        #[arg(long, default_value = "")]
        node_name: String,
        /// The id of that node's cluster, or 0 if it is unknown.
        #[arg(long, default_value_t = 0)]
        cluster: u64,
        /// The addresses that the agent holds, each with its interface, in JSON.
        #[arg(long)]
        addresses: String,
    },
}

/// Flags of `xebec server`.
#[derive(Args, Debug, Clone)]
#[command(args_override_self = true)]
pub struct ServerArgs {
    /// Directory for all state. A directory of another cluster is rejected.
    #[arg(long, value_name = "DIR", default_value = DATA_DIR)]
    pub data_dir: PathBuf,
    /// YAML file with the same names as these flags, e.g. `https-port: 6443`, or k3s' config.yaml; FILE.d/*.yaml is read too.
    /// May be repeated. Later files and command-line flags take precedence.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Address that the API listens on. With an IPv6 advertise address, 0.0.0.0 means both families, as `::` does.
    #[arg(long, value_name = "IP", default_value = "0.0.0.0", help_heading = "Network")]
    pub bind_address: IpAddr,
    /// Address advertised to other masters, nodes and clients [default: the bind address if it is set, or the --node-external-ip or
    /// --node-ip of a master that was created with one, or the address of the default route].
    #[arg(long, value_name = "IP", help_heading = "Network")]
    pub advertise_address: Option<IpAddr>,
    /// Name of the Node object [default: the hostname].
    #[arg(long, value_name = "NAME", value_parser = host_name, help_heading = "Node")]
    pub node_name: Option<String>,
    /// Address of the node, its InternalIP; one of each family for dual stack [default: the advertise address, and that of the
    /// other family on its interface].
    #[arg(long, value_name = "IP[,IP]", help_heading = "Node")]
    pub node_ip: Option<network::Addresses>,
    /// Port of the API.
    #[arg(long, value_name = "PORT", default_value_t = 6443, help_heading = "Network")]
    pub https_port: u16,
    /// Raft peer port of the store; with 0, no other master can join.
    #[arg(long, value_name = "PORT", default_value_t = 2380, help_heading = "Network")]
    pub store_peer_port: u16,
    /// Port of the store's etcd API, for clients with a certificate from its CA; 0 disables it.
    #[arg(long, value_name = "PORT", default_value_t = 2379, help_heading = "Network")]
    pub store_client_port: u16,
    /// URL of a master whose cluster to join as an additional master; requires --token. Ignored once this master has joined.
    #[arg(long, value_name = "https://HOST:6443", help_heading = "Cluster")]
    pub join: Option<String>,
    /// Pre-shared token of your choice, the same on all machines; or a join token from `xebec token create --role server`; or, after
    /// `xebec snapshot restore`, the server token (DATA_DIR/server/token). Prefer the environment variable to the flag.
    #[arg(long, env = "XEBEC_TOKEN", hide_env_values = true, help_heading = "Cluster")]
    pub token: Option<String>,
    /// A second pre-shared token, with which only agents can join. Prefer --config or --agent-token-file to the flag.
    #[arg(long, value_name = "TOKEN", help_heading = "Cluster")]
    pub agent_token: Option<String>,
    /// Reset a stopped master as `xebec cluster reset` does, then exit.
    #[arg(long, help_heading = "Cluster")]
    pub cluster_reset: bool,
    /// Additional host name or IP address (SAN) for the API server's certificate. May be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = host_name, help_heading = "Network")]
    pub tls_san: Vec<String>,
    #[command(flatten, next_help_heading = "Cluster")]
    pub kubeconfig: kubeconfig::KubeconfigArgs,
    #[command(flatten, next_help_heading = "Cluster")]
    pub kubernetes: kubernetes::FeatureArgs,
    /// Do not run a node agent: this master runs no pods.
    #[arg(long, help_heading = "Cluster")]
    pub disable_agent: bool,
    /// Disable a bundled component, and remove it unless it is a CRD: `local-storage` is the StorageClass `local`, `servicelb` the
    /// addresses of LoadBalancer Services, `coredns` the cluster DNS, `gateway-api-crd` the CRDs of --gateway-api. Any other name skips
    /// that file or subfolder of the manifests. Use the same value on all masters.
    #[arg(long, value_name = "NAME", value_delimiter = ',', help_heading = "Cluster")]
    pub disable: Vec<Component>,
    /// Controllers to run, by kube-controller-manager's names: `*` for all, NAME to enable one, -NAME to disable one, e.g.
    /// `*,-node-ipam-controller`. Use the same value on all masters.
    #[arg(long, value_name = "NAMES", default_value = "*", allow_hyphen_values = true, help_heading = "Cluster")]
    pub controllers: ControllerList,
    /// Give each node a range of pod addresses. `false` leaves that to another program, as `--controllers '*,-node-ipam-controller'` does.
    #[arg(
        long,
        value_name = "BOOL",
        action = ArgAction::Set,
        value_parser = boolean,
        num_args = 0..=1,
        require_equals = true,
        default_value = "true",
        default_missing_value = "true",
        help_heading = "Cluster"
    )]
    pub allocate_node_cidrs: bool,
    /// Number of terminated pods that are kept; older ones are deleted. 0 keeps all.
    #[arg(long, value_name = "NUMBER", default_value_t = 12_500, help_heading = "Cluster")]
    pub terminated_pod_gc_threshold: usize,
    /// Longest lifetime of the certificates that are signed for CertificateSigningRequests, including those of agents. Use the same
    /// value on all masters.
    #[arg(long, value_name = "DURATION", default_value = "8760h", value_parser = certificate::signing_duration, help_heading = "Cluster")]
    pub cluster_signing_duration: std::time::Duration,
    /// Scheduler configuration file (KubeSchedulerConfiguration, kubescheduler.config.k8s.io/v1): profiles, plugins and their
    /// arguments. Use the same file on all masters.
    #[arg(long, value_name = "FILE", value_parser = scheduler_configuration, help_heading = "Cluster")]
    pub scheduler_config: Option<SchedulerConfiguration>,
    #[command(flatten, next_help_heading = "Serving the API")]
    pub serving: serving::ServingArgs,
    #[command(flatten, next_help_heading = "API Priority and Fairness")]
    pub inflight: inflight::InflightArgs,
    #[command(flatten, next_help_heading = "History")]
    pub journal: history::JournalArgs,
    #[command(flatten, next_help_heading = "Network")]
    pub network: network::NetworkArgs,
    #[command(flatten)]
    pub security: security::SecurityArgs,
    #[command(flatten, next_help_heading = "Audit log")]
    pub audit: audit::AuditArgs,
    #[command(flatten, next_help_heading = "Datastore")]
    pub quota: state::QuotaArgs,
    #[command(flatten)]
    pub timers: timers::TimerArgs,
    #[command(flatten, next_help_heading = "Snapshots")]
    pub snapshots: snapshot::ScheduleArgs,
    #[command(flatten, next_help_heading = "Metrics")]
    pub metrics: metrics::MetricsArgs,
    #[command(flatten, next_help_heading = "Add-ons")]
    pub addons: addons::AddonArgs,
    #[command(flatten, next_help_heading = "Lost nodes")]
    pub node_loss: node_loss::NodeLossArgs,
    #[command(flatten, next_help_heading = "Autoscaling")]
    pub autoscaling: autoscaling::AutoscalingArgs,
    #[command(flatten, next_help_heading = "Node")]
    pub agent: node_agent::NodeArgs,
    #[command(flatten, next_help_heading = "Logging")]
    pub log: LogArgs,
}

/// What `--disable` turns off: a bundled component under its name in k3s, or a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Component {
    LocalStorage,
    Servicelb,
    Coredns,
    GatewayApiCrd,
    Manifest(String),
}

impl From<&str> for Component {
    fn from(name: &str) -> Self {
        match name {
            "local-storage" => Self::LocalStorage,
            "servicelb" => Self::Servicelb,
            "coredns" => Self::Coredns,
            "gateway-api-crd" => Self::GatewayApiCrd,
            _ => Self::Manifest(name.to_owned()),
        }
    }
}

/// Flags of `xebec agent`.
#[derive(Args, Debug, Clone)]
#[command(args_override_self = true)]
pub struct AgentArgs {
    /// URL of any master of the cluster.
    #[arg(long, value_name = "https://HOST:6443")]
    pub server: String,
    /// Pre-shared token or join token; not needed once the node has joined. Prefer the environment variable to the flag.
    #[arg(long, env = "XEBEC_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// Directory for all state.
    #[arg(long, value_name = "DIR", default_value = DATA_DIR)]
    pub data_dir: PathBuf,
    /// YAML file with the same names as these flags, e.g. `node-name: edge-1`, or k3s' config.yaml; FILE.d/*.yaml is read too.
    /// May be repeated. Later files and command-line flags take precedence.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Name of the Node object [default: the hostname].
    #[arg(long, value_name = "NAME", value_parser = host_name)]
    pub node_name: Option<String>,
    /// Address of the node, its InternalIP; one of each family for dual stack [default: the address of the default route, and
    /// that of the other family on its interface].
    #[arg(long, value_name = "IP[,IP]")]
    pub node_ip: Option<network::Addresses>,
    #[command(flatten, next_help_heading = "Node")]
    pub agent: node_agent::NodeArgs,
    #[command(flatten, next_help_heading = "Logging")]
    pub log: LogArgs,
}

/// Arguments of `xebec member`.
#[derive(Args, Debug, Clone)]
pub struct MemberArgs {
    #[command(subcommand)]
    pub command: MemberCommand,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Subcommand, Debug, Clone)]
pub enum MemberCommand {
    /// List the masters with their roles (leader, voter, learner, witness) and addresses.
    List,
    /// Permanently remove a master or the witness, running or lost. Its process exits.
    Remove {
        /// ID or name of the master.
        member: String,
    },
    /// Promote a learner to a voting member. A joining master is promoted automatically once it has caught up.
    Promote {
        /// ID or name of the master.
        member: String,
    },
}

/// Flags of `xebec store`, named as etcd's.
#[derive(Args, Debug, Clone)]
#[command(args_override_self = true)]
pub struct StoreArgs {
    /// Name of this member.
    #[arg(long, default_value = "default")]
    pub name: String,
    /// Data directory [default: NAME.etcd].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// YAML file with the same names as these flags. Command-line flags and ETCD_… variables take precedence.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Configuration file in etcd's format. As in etcd, flags and variables are then ignored.
    #[arg(long, value_name = "FILE")]
    pub config_file: Option<PathBuf>,
    /// URLs to listen on for clients.
    #[arg(long, value_name = "URLS", value_delimiter = ',', default_value = "http://localhost:2379")]
    pub listen_client_urls: Vec<String>,
    /// Client URLs to advertise.
    #[arg(long, value_name = "URLS", value_delimiter = ',', default_value = "http://localhost:2379")]
    pub advertise_client_urls: Vec<String>,
    #[command(flatten)]
    pub state: state::StateArgs,
    #[command(flatten)]
    pub auth: store_auth::StoreAuthArgs,
    #[command(flatten)]
    pub peers: peers::PeerArgs,
    /// TLS certificate for the client URLs.
    #[arg(long, value_name = "FILE")]
    pub cert_file: Option<PathBuf>,
    /// Private key of --cert-file.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// CA for client certificates; clients without a valid certificate are rejected.
    #[arg(long, value_name = "FILE")]
    pub trusted_ca_file: Option<PathBuf>,
    /// Require client certificates; implied by --trusted-ca-file.
    #[arg(
        long,
        value_name = "BOOL",
        action = ArgAction::Set,
        value_parser = boolean,
        num_args = 0..=1,
        require_equals = true,
        default_value = "false",
        default_missing_value = "true"
    )]
    pub client_cert_auth: bool,
    /// Additional URLs that serve only metrics and health.
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub listen_metrics_urls: Vec<String>,
    /// Maximum size of a write request, in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = raft_store::limits::MAX_REQUEST_BYTES)]
    pub max_request_bytes: usize,
    /// Maximum number of operations in a transaction.
    #[arg(long, value_name = "NUMBER", default_value_t = raft_store::limits::MAX_TXN_OPS)]
    pub max_txn_ops: usize,
    /// Maximum number of concurrent streams per client connection.
    #[arg(long, value_name = "NUMBER", default_value_t = etcd_api::limits::MAX_STREAMS)]
    pub max_concurrent_streams: u32,
    /// Interval between progress notifications to idle watchers that requested them.
    #[arg(
        long,
        visible_alias = "experimental-watch-progress-notify-interval",
        value_name = "DURATION",
        default_value = "10m"
    )]
    pub watch_progress_notify_interval: String,
    /// Notices about etcd flags that have no effect here.
    #[arg(skip)]
    pub notices: flag_sources::etcd::FlagNotices,
    #[command(flatten, next_help_heading = "Logging")]
    pub log: LogArgs,
}

/// Reads and parses the scheduler's configuration file, so that its errors are reported before anything starts.
fn scheduler_configuration(file: &str) -> anyhow::Result<SchedulerConfiguration> {
    let text = text_file::read(file)?;
    Ok(SchedulerConfiguration::parse(&text)?)
}

/// Parses a host name or IP address that a certificate can hold.
fn host_name(text: &str) -> Result<String, &'static str> {
    match text.trim() {
        name if name.contains('/') => Err("expected a host name or IP address, not a URL"),
        name if name.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(name.to_owned()),
        _ => Err("a host name has no spaces and only ASCII letters; write others as Punycode (xn--…)"),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn xebec_command_line_definition_passes_the_consistency_checks_of_clap() {
        super::Cli::command().debug_assert();
    }
}
