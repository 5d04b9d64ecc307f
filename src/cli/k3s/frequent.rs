//! A table of k3s settings, with how many users have each setting and whether Xebec starts with it, warns about it or rejects it.
//!
//! The counts come from 37 public `config.yaml` files, and the table includes every setting that two or more of them have. Rows with a
//! count of 1 are individual settings that the translation tables must handle. The values of the settings are not taken from those files.

use clap::FromArgMatches;
use flag_sources::config_file::Configuration;
use flag_sources::k3s::{Environment, Translation};

use crate::cli::kubelet::KubeletFlags;
use crate::cli::subcommand;
use Outcome::{Refused, Warns, Works};

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Works,
    /// Xebec starts, and warns that the k3s setting has no effect.
    Warns,
    Refused,
}

#[rustfmt::skip]
const SETTINGS: &[(u8, &str, Outcome)] = &[
    (19, "tls-san: [cluster.example, 192.0.2.1, 'fd00::1']", Works),
    (18, "disable: [traefik]", Warns),
    (14, "write-kubeconfig-mode: 644", Works),
    (11, "disable: [servicelb]", Works),
    (9, "disable: ['servicelb,local-storage']", Works),
    (9, "secrets-encryption: true", Warns),
    (8, "cluster-cidr: 10.42.0.0/16,fd00:42::/56", Works),
    (7, "service-cidr: [10.43.0.0/16]", Works),
    (6, "flannel-backend: none", Works),
    (6, "node-label: tier=edge", Works),
    (6, "cluster-init: true", Warns),
    (5, "disable-network-policy: true", Works),
    (5, "disable: metrics-server", Warns),
    (4, "node-ip: [192.0.2.1, 'fd00::1']", Works),
    (4, "selinux: true", Works),
    (4, "kube-apiserver-arg: [--oidc-issuer-url=https://id.example, --oidc-client-id=a, --oidc-username-claim=email]", Works),
    (3, "kube-apiserver-arg: [oidc-issuer-url=https://id.example, oidc-client-id=a, 'oidc-username-prefix=a:', 'oidc-groups-prefix=a:', oidc-groups-claim=groups]", Works),
    (3, "flannel-ipv6-masq: true", Warns),
    (3, "disable-kube-proxy: true", Works),
    (3, "write-kubeconfig-group: root", Works),
    (2, "server: https://cluster.example:6443\ntoken: secret", Works),
    (2, "node-name: one\nnode-external-ip: 192.0.2.1\nflannel-iface: vpn0", Works),
    (2, "default-local-storage-path: /srv/volumes", Works),
    (2, "disable-helm-controller: true", Works),
    (2, "kube-apiserver-arg: [admission-control-config-file=/a.yaml, enable-admission-plugins=NodeRestriction]", Works),
    (2, "kube-apiserver-arg: [oidc-issuer-url=https://id.example, oidc-client-id=a, oidc-ca-file=/a.crt]", Works),
    (2, "kubelet-arg: [config=/dev/null, eviction-hard=memory.available<6%, eviction-minimum-reclaim=memory.available=4%]", Works),
    (2, "kubelet-arg: [--root-dir=/srv/kubelet]", Warns),
    (2, "servicelb-namespace: lb", Warns),
    (2, "prefer-bundled-bin: true", Warns),
    (2, "disable-cloud-controller: true", Warns),
    (2, "protect-kernel-defaults: true", Warns),
    (1, "cluster-cidr-ipv6: 'fd00:42::/56'", Warns),
    (1, "docker: true", Warns),
    (1, "kube-apiserver-arg: [runtime-config=admissionregistration.k8s.io/v1beta1=true]", Warns),
    (1, "kube-controller-manager-arg: [bind-address=0.0.0.0]", Warns),
    // Without it, the traffic between nodes would not be encrypted.
    (1, "vpn-auth: name=tailscale", Refused),
];

/// Test cases of k3s settings that Xebec accepts, warns about or rejects, chosen near the boundaries between those outcomes. An unsupported
/// setting causes a warning if it is safe to ignore, and an error otherwise.
#[rustfmt::skip]
const BORDER: &[(&str, Outcome)] = &[
    ("disable: [gateway-api-crd]", Works),
    ("disable: [debug]", Works),
    ("no-deploy: traefik\nwith-node-id: true", Warns),
    ("kube-proxy-arg: [proxy-mode=ipvs, ipvs-scheduler=lc, conntrack-max-per-core=0, iptables-sync-period=1m]", Warns),
    ("kube-apiserver-arg: [feature-gates=EventedPLEG=true]", Warns),
    ("kube-apiserver-arg: [feature-gates=HPAScaleToZero=true, emulated-version=kube=1.36]", Works),
    ("kube-scheduler-arg: [feature-gates=HPAScaleToZero=false]", Works),
    ("kube-controller-manager-arg: [cluster-signing-duration=87600h]", Works),
    ("feature-gates: [EventedPLEG=true]", Refused),
    ("kubelet-arg: [feature-gates=WatchList=false]", Warns),
    ("kube-apiserver-arg: [feature-gates=WatchList=false]", Refused),
    ("kube-apiserver-arg: [feature-gates=KubeletRegistrationGetOnExistsOnly=true]", Refused),
    ("kube-apiserver-arg: [runtime-config=batch/v1=false]", Refused),
    ("kube-apiserver-arg: [tls-min-version=VersionTLS13, request-timeout=300s]", Works),
    ("kube-scheduler-arg: [tls-min-version=VersionTLS13]", Works),
    ("kubelet-arg: [tls-min-version=VersionTLS13]", Refused),
    ("kubelet-arg: [topology-manager-policy=best-effort]", Warns),
    ("kubelet-arg: [enable-debugging-handlers=false]", Refused),
    ("kube-apiserver-arg: [audit-log-mode=blocking, audit-log-truncate-enabled, service-account-lookup=false, secure-port=6444]", Warns),
    ("kube-apiserver-arg: [audit-log-mode=blocking-strict]", Refused),
    ("kube-apiserver-arg: [etcd-prefix=/registry]", Warns),
    ("kube-apiserver-arg: [etcd-prefix=/other]", Refused),
    ("kube-apiserver-arg: [allow-privileged=false]", Refused),
    ("kube-apiserver-arg: [anonymus-auth=false]", Refused),
    ("kube-controller-manager-arg: [cluster-cidr=10.42.0.0/16]", Works),
    ("kube-scheduler-arg: [authorization-always-allow-paths=/metrics]", Warns),
    ("kube-proxy-arg: [nodeport-addresses=192.0.2.0/24]", Works),
    ("kube-proxy-arg: [iptables-localhost-nodeports=false]", Refused),
    ("etcd-arg: [max-request-bytes=10485760, feature-gates=StopGRPCServiceOnDefrag=true]", Warns),
    ("etcd-arg: [data-dir=/srv/etcd]", Refused),
    ("datastore-endpoint: postgres://db.example/k3s", Refused),
    ("datastore-endpoint: ''\nserver: ''\ntoken-file: ''\nnode-ip: []\nkubelet-arg: ['']", Warns),
    ("data-dir: ''", Refused),
    ("i: 192.0.2.1", Works),
    ("write-kubeconfig-name: edge\netcd-snapshot-restrictions: [all]", Warns),
];

fn outcome(text: &str) -> anyhow::Result<Outcome> {
    let (file, role) = (tempfile::NamedTempFile::new()?, super::role("server"));
    std::fs::write(&file, text)?;
    let mut translation = Translation::new(&role, &Environment::new());
    translation.add_configuration(Configuration::Alone(file.path()))?;
    let line = translation.finish()?;
    let matches = subcommand("server").no_binary_name(true).try_get_matches_from(line.arguments)?;
    let kubelet = KubeletFlags::from_arg_matches(&matches)?.resolve()?;
    let is_ignored = !line.notices.is_empty() || kubelet.warnings().next().is_some();
    Ok(if is_ignored { Warns } else { Works })
}

#[test]
fn frequently_used_k3s_settings_are_accepted_unless_ignoring_them_is_unsafe() {
    assert!(SETTINGS.is_sorted_by(|a, b| a.0 >= b.0));
    let frequent = SETTINGS.iter().map(|(_, text, expected)| (text, expected));
    for (text, expected) in frequent.chain(BORDER.iter().map(|(text, expected)| (text, expected))) {
        let found = outcome(text);
        assert_eq!(found.as_ref().unwrap_or(&Refused), expected, "{text}: {found:?}");
    }
}

#[test]
fn malformed_config_values_are_reported_together_with_the_other_errors() {
    let text = "node-name: [a, b]\ntls-san: {a: b}\nrootless: true\ncluster-cidr: x\ncluster-dns: y";
    let error = outcome(text).unwrap_err().to_string();
    for key in ["node-name", "tls-san", "rootless", "cluster-cidr", "cluster-dns"] {
        assert!(error.contains(key), "{error}");
    }
}
