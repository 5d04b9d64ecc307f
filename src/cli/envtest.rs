//! Flags of `xebec envtest`, and of this program under the names `etcd` and `kube-apiserver`.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::{Args, CommandFactory, FromArgMatches, Parser};
use control_plane::ControllerList;
use features::KubernetesVersion;
use test_cluster::envtest::assets;

use super::audit::AuditArgs;
use super::inflight::InflightArgs;
use super::node_loss::NodeLossArgs;
use super::security::SecurityArgs;
use super::{Command, LogArgs, boolean};

/// kube-apiserver's flags that are accepted with a warning, and why they have no effect. A name that ends in `-` is a prefix.
#[rustfmt::skip]
const WITHOUT_EFFECT: [(&str, &str); 7] = [
    ("runtime-config", "Xebec serves the API versions that Kubernetes serves by default"),
    ("v vmodule logtostderr alsologtostderr logging-format log-flush-frequency log-json- log-text-", "use --log-level or XEBEC_LOG"),
    ("etcd-cafile etcd-certfile etcd-keyfile etcd-prefix etcd-compaction-interval etcd-count- etcd-db- etcd-healthcheck-timeout \
      etcd-readycheck-timeout etcd-servers-overrides lease-reuse-duration-seconds storage- watch-cache watch-cache-sizes \
      default-watch-cache-size encryption-provider- event-ttl", "objects are kept in memory"),
    ("requestheader- proxy-client-", "aggregated API servers find the front proxy's CA in the ConfigMap extension-apiserver-authentication"),
    ("kubelet-", "there are no kubelets"),
    ("audit-log-format audit-log-mode audit-log-version audit-log-batch- audit-log-truncate- audit-webhook-mode audit-webhook-version \
      audit-webhook-batch-throttle- audit-webhook-truncate-", "audit events are written in the background, as JSON of audit.k8s.io/v1"),
    ("profiling contention-profiling goaway-chance shutdown- request-timeout min-request-timeout endpoint-reconciler-type \
      enable-aggregator-routing enable-bootstrap-token-auth enable-garbage-collector external-hostname delete-collection-workers \
      http2-max-streams-per-connection max-connection-bytes-per-sec permit-address-sharing permit-port-sharing livez-grace-period \
      enable-logs-handler allow-metric- disabled-metrics show-hidden-metrics-for-version tls-min-version tls-cipher-suites", "Xebec has no such setting"),
];

/// The list flags that envtest passes by repeating them. Their values are joined, because only the last would count otherwise.
const LISTS: [&str; 2] = ["--authorization-mode=", "--controllers="];

#[derive(Args, Debug, Clone)]
pub struct EnvtestArgs {
    /// Delete owned objects with their owners, and namespaces with their contents, as a real cluster does.
    #[arg(long)]
    pub garbage_collection: bool,
    /// Version of Kubernetes, as MAJOR.MINOR [default: the newest].
    #[arg(long, value_name = "VERSION")]
    pub kubernetes_version: Option<KubernetesVersion>,
    /// The folder to create [default: one below ~/.cache/xebec/envtest].
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

/// Xebec in the place of envtest's etcd. It serves only /health, and ignores etcd's other flags. `xebec store` is a real datastore.
#[derive(Parser, Debug)]
#[command(name = assets::ETCD, version, args_override_self = true)]
pub struct EtcdArgs {
    /// URL at which /health is served.
    #[arg(long, value_name = "URL")]
    pub listen_client_urls: String,
    /// Directory in which the API server keeps its objects while it is stopped.
    #[arg(long, value_name = "DIR", default_value = "default.etcd")]
    pub data_dir: PathBuf,
}

/// Xebec in the place of envtest's kube-apiserver. It keeps its objects in memory, and ends with the process that has started it.
#[derive(Parser, Debug)]
#[command(name = assets::API_SERVER, display_name = "Kubernetes", args_override_self = true)]
#[command(mut_arg("audit_log_path", |flag| flag.default_value("").help("Path of the audit log: a file, or - for standard output")))]
pub struct ApiServerArgs {
    /// Address that the API listens on.
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    pub bind_address: IpAddr,
    /// Port of the API.
    #[arg(long, value_name = "PORT", default_value_t = 6443)]
    pub secure_port: u16,
    /// Endpoint of the Service `kubernetes` [default: the address of the default route].
    #[arg(long, value_name = "IP")]
    pub advertise_address: Option<IpAddr>,
    /// URL of the folder's etcd, in whose data directory objects outlive a restart.
    #[arg(long, value_name = "URL", default_value = "")]
    pub etcd_servers: String,
    /// Directory with apiserver.crt and apiserver.key.
    #[arg(long, value_name = "DIR", required_unless_present = "tls_cert_file")]
    pub cert_dir: Option<PathBuf>,
    /// Serving certificate, in place of that in --cert-dir.
    #[arg(long, value_name = "FILE", requires = "tls_private_key_file")]
    pub tls_cert_file: Option<PathBuf>,
    /// Private key of --tls-cert-file.
    #[arg(long, value_name = "FILE", requires = "tls_cert_file")]
    pub tls_private_key_file: Option<PathBuf>,
    /// CAs of clients' certificates.
    #[arg(long, value_name = "FILE")]
    pub client_ca_file: Option<PathBuf>,
    /// Addresses of Services; one range of each family for dual stack.
    #[arg(long, value_name = "CIDR[,CIDR]", default_value = "10.0.0.0/24")]
    pub service_cluster_ip_range: String,
    /// Ports of NodePort Services.
    #[arg(long, value_name = "FIRST-LAST", default_value = "30000-32767")]
    pub service_node_port_range: String,
    /// Privileged containers are always allowed, so this must be true.
    #[arg(long, value_name = "BOOL", value_parser = boolean, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub allow_privileged: Option<bool>,
    /// Controllers to run, by kube-controller-manager's names [default: none, or those of `xebec envtest --garbage-collection`].
    #[arg(long, value_name = "NAMES", default_value = "", hide_default_value = true, allow_hyphen_values = true)]
    pub controllers: ControllerList,
    /// Version of Kubernetes, as MAJOR.MINOR. The default is that of `xebec envtest --kubernetes-version`.
    #[arg(long, value_name = "VERSION")]
    pub emulated_version: KubernetesVersion,
    /// Feature gates, as NAME=BOOL. Those that Xebec cannot switch give a warning.
    #[arg(long, value_name = "GATES")]
    pub feature_gates: Vec<String>,
    #[command(flatten)]
    pub security: SecurityArgs,
    #[command(flatten, next_help_heading = "Audit log")]
    pub audit: AuditArgs,
    #[command(flatten, next_help_heading = "API Priority and Fairness")]
    pub inflight: InflightArgs,
    #[command(flatten, next_help_heading = "Lost nodes")]
    pub node_loss: NodeLossArgs,
    #[command(flatten, next_help_heading = "Logging")]
    pub log: LogArgs,
}

/// Parses the command if this program was started as `etcd` or `kube-apiserver`. Returns `None` if a subcommand follows the name.
pub(super) fn parse(arguments: &[OsString]) -> Option<Command> {
    let (program, flags) = arguments.split_first()?;
    flags.first().filter(|word| is_flag(word))?;
    match Path::new(program).file_name()?.to_str()? {
        assets::ETCD => {
            let flags =
                retain(flags, |name| ["listen-client-urls", "data-dir", "help", "h", "version"].contains(&name));
            let flags = flags.into_iter().map(with_two_dashes);
            Some(Command::EnvtestEtcd(EtcdArgs::parse_from([program.clone()].into_iter().chain(flags))))
        }
        assets::API_SERVER => {
            let mut notices = Vec::new();
            let flags = Vec::from_iter(flags.iter().map(without_underscores));
            let flags = retain(&flags, |name| {
                let reason = why_without_effect(name);
                notices.extend(reason.map(|reason| format!("--{name} has no effect: {reason}")));
                reason.is_none()
            });
            let controllers = OsString::from(format!("--controllers={}", assets::controllers(Path::new(program))));
            let version = assets::version(Path::new(program));
            let emulated = OsString::from(format!("--emulated-version={version}"));
            let lists = LISTS.map(|prefix| joined(prefix, &flags));
            let words = [program, &controllers, &emulated].into_iter().chain(flags);
            let shown = version.parse().unwrap_or(KubernetesVersion::NEWEST);
            let command = ApiServerArgs::command().version(&*shown.git_version().leak());
            let matches = command.get_matches_from(words.chain(lists.iter().flatten()));
            let mut args = ApiServerArgs::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
            args.log.notices = notices;
            Some(Command::EnvtestApiServer(Box::new(args)))
        }
        _ => None,
    }
}

/// Joins the values of all flags with this prefix into one comma-separated flag. Returns `None` unless there are several.
fn joined(prefix: &str, flags: &[&OsString]) -> Option<OsString> {
    let values: Vec<&str> = flags.iter().filter_map(|flag| flag.to_str()?.strip_prefix(prefix)).collect();
    (values.len() > 1).then(|| OsString::from(format!("{prefix}{}", values.join(","))))
}

fn is_flag(word: &OsString) -> bool {
    word.as_encoded_bytes().starts_with(b"-")
}

/// Rewrites a flag such as `--secure_port=1` to `--secure-port=1`, because kube-apiserver accepts both forms.
fn without_underscores(word: &OsString) -> OsString {
    let Some(flag) = word.to_str().filter(|_| is_flag(word)) else {
        return word.clone();
    };
    let (name, value) = flag.split_at(flag.find('=').unwrap_or(flag.len()));
    format!("{}{value}", name.replace('_', "-")).into()
}

/// Rewrites a flag such as `-data-dir` to `--data-dir`, because etcd's parser accepts both forms.
fn with_two_dashes(word: &OsString) -> OsString {
    let has_one_dash = is_flag(word) && !word.as_encoded_bytes().starts_with(b"--") && word != "-h";
    let mut spelt = OsString::from(if has_one_dash { "-" } else { "" });
    spelt.push(word);
    spelt
}

/// Returns the flags whose names `keep` accepts, with their values. It drops the empty words that envtest's templates yield.
fn retain(words: &[OsString], mut keep: impl FnMut(&str) -> bool) -> Vec<&OsString> {
    let mut is_kept = true;
    let kept = words.iter().filter(|word| {
        if is_flag(word) {
            is_kept = keep(word.to_string_lossy().trim_start_matches('-').split('=').next().unwrap_or_default());
        }
        is_kept && !word.is_empty()
    });
    kept.collect()
}

fn why_without_effect(flag: &str) -> Option<&'static str> {
    let matches = |name: &str| name == flag || name.ends_with('-') && flag.starts_with(name);
    WITHOUT_EFFECT.iter().find(|(names, _)| names.split(' ').any(matches)).map(|(_, reason)| *reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn envtest_stand_in_for_etcd_accepts_flags_with_a_single_dash() {
        let line = "etcd -data-dir d -wal-dir w -listen-client-urls=http://a";
        let Some(Command::EnvtestEtcd(args)) = parse(&Vec::from_iter(line.split(' ').map(OsString::from))) else {
            panic!("it is etcd's command line");
        };
        assert_eq!((args.data_dir, &*args.listen_client_urls), ("d".into(), "http://a"));
    }

    #[test]
    fn envtest_api_server_accepts_underscores_in_the_names_of_flags() {
        for (word, expected) in [("--cert_dir=a_b", "--cert-dir=a_b"), ("--cert_dir", "--cert-dir"), ("a_b", "a_b")] {
            assert_eq!(without_underscores(&word.into()), expected);
        }
    }

    #[test]
    fn envtest_flag_definitions_are_valid_and_no_implemented_flag_is_listed_as_ignored() {
        EtcdArgs::command().debug_assert();
        ApiServerArgs::command().debug_assert();
        for name in ApiServerArgs::command().get_arguments().filter_map(|flag| flag.get_long()) {
            assert_eq!(why_without_effect(name), None, "{name}");
        }
    }
}
