//! Tests of how k3s command lines are translated to Xebec's flags. They also check that the table of k3s settings agrees with the flags
//! that Xebec really has.

use std::ffi::{OsStr, OsString};

use anyhow::Result;
use flag_sources::k3s::table::{self, ANY_COMPONENT, Effect, FLAGS};
use flag_sources::k3s::{Environment, Translation};

use super::*;

/// Translates a line of the form `VARIABLE=VALUE… ROLE ARGUMENT…`, split as a shell would split it.
fn translate(line: &str) -> Result<Line> {
    let mut words = line.split(' ').peekable();
    let variables = std::iter::from_fn(|| words.next_if(|word| word.contains('='))?.split_once('='));
    let environment = variables.map(|(name, value)| (name.into(), value.into())).collect();
    let command = role(words.next().unwrap());
    let mut translation = Translation::new(&command, &environment);
    translation.add(&words.map(OsString::from).collect::<Vec<_>>(), None);
    translation.finish()
}

#[test]
fn k3s_command_lines_are_translated_to_xebec_flags() {
    #[rustfmt::skip]
    let cases = [
        ("server --https-port 1 --controllers -ttl --nothing x -h", "--https-port 1 --controllers -ttl --nothing x -h", 0),
        ("server -d /d -s URL --https-listen-port 0 -v 2", "--data-dir=/d --join=URL --https-port=0", 1),
        ("K3S_URL=a K3S_KUBECONFIG_MODE=644 K3S_VERSION=1 agent -s b", "--server=a --server=b", 1),
        ("K3S_TOKEN=secret K3S_DATA_DIR=/d K3S_URL= server --cluster-init", "--token=secret", 2),
        ("K3S_TOKEN=secret XEBEC_TOKEN=K10a::b agent", "", 0),
        ("K3S_TOKEN=secret agent -t K10a::b", "--token=secret --token=K10a::b", 0),
        ("server --disable traefik,servicelb --disable=coredns", "--disable=servicelb --disable=coredns", 1),
        ("server --disable-agent --disable-kube-proxy=true --disable-agent=false --docker=false", "--disable-kube-proxy", 0),
        ("server --flannel-backend host-gw --selinux --debug", "--network-backend=routes --selinux --log-level=debug", 0),
        ("server --kube-apiserver-arg --oidc-required-claim=a=b --kube-apiserver-arg=profiling=false", "--oidc-required-claim=a=b", 1),
        ("server --kube-scheduler-arg config=f --kube-controller-arg bind-address=0.0.0.0", "--scheduler-config=f", 1),
        ("server --kube-scheduler-arg feature-gates=ImageVolume=true --kube-controller-arg allocate-node-cidrs=false", "--allocate-node-cidrs=false", 1),
        ("agent -node-name=a -kubelet-arg node-ip=192.0.2.1 --kubelet-arg=--hostname_override=b", "--node-name=a --node-ip=192.0.2.1 --node-name=b", 0),
        ("server --kube-apiserver-arg=--audit_log_maxage=3", "--audit-log-maxage=3", 0),
        ("agent --kubelet-arg --v=2 --node-name --self-fence", "--kubelet-arg=--v=2 --node-name --self-fence", 0),
        ("K3S_LB_SERVER_PORT=7445 agent", "--lb-server-port=7445", 0),
        ("K3S_NODE_NAME=Pi-1 agent", "--node-name=pi-1", 0),
        ("server --node-name Pi-1 --disable-agent", "--node-name=Pi-1 --disable-agent", 0),
        ("server --server= --flannel-iface= --etcd-s3-folder=a --etcd-s3-folder=", "--etcd-s3-folder=a --etcd-s3-folder=", 2),
        ("agent -i 192.0.2.1 --node-ip fd00::1", "--node-ip=192.0.2.1 --node-ip=192.0.2.1,fd00::1", 0),
        ("agent -i 192.0.2.1 -i 192.0.2.2 -i fd00::1,192.0.2.3", "--node-ip=192.0.2.1 --node-ip=192.0.2.2 --node-ip=fd00::1,192.0.2.3", 0),
        ("agent --kube-proxy-arg metrics-bind-address=:: --kube-proxy-arg metrics-bind-address=0.0.0.0:1", "--proxy-metrics-address=[::]:10249 --proxy-metrics-address=0.0.0.0:1", 0),
    ];
    for (given, expect, notices) in cases {
        let line = translate(given).unwrap();
        assert_eq!((line.arguments.join(OsStr::new(" ")), line.notices.len()), (expect.into(), notices), "{given}");
    }
}

#[test]
fn unknown_keys_in_a_k3s_config_file_are_skipped_with_one_notice_each() {
    let command = role("agent");
    let mut translation = Translation::new(&command, &Environment::new());
    let keys = ["--no-such-key=a", "--no-such-key=b", "--node-nmae=s3cret", "--https-port=1", "--self-fence"];
    translation.add(&keys.map(OsString::from), Some("f"));
    let line = translation.finish().unwrap();
    assert_eq!(line.arguments, ["--self-fence"]);
    let expected = [
        "no-such-key in f has no effect: there is no such setting",
        "node-nmae in f has no effect: there is no such setting; did you mean node-name?",
        "https-port in f has no effect: it is a setting of masters",
    ];
    assert_eq!(line.notices, expected);
}

#[test]
fn error_for_an_unsupported_k3s_setting_does_not_reveal_its_value() {
    for (given, expect) in [
        ("K3S_DATASTORE_ENDPOINT=mysql://s3cret server", "K3S_DATASTORE_ENDPOINT: the datastore is embedded"),
        ("server --kube-apiserver-arg data-dir=s3cret", "--kube-apiserver-arg data-dir: Xebec has no such"),
        ("server --kube-apiserver-arg oidc-secret=s3cret", "--kube-apiserver-arg oidc-secret: Xebec has no such"),
        ("server --etcd-arg", "--etcd-arg: expected NAME=VALUE"),
        ("agent --cluster-cidr s3cret", "--cluster-cidr: this is a setting of masters"),
    ] {
        let error = translate(given).err().unwrap().to_string();
        assert!(error.starts_with(expect) && !error.contains("s3cret"), "{error}");
    }
}

/// Checks that the table of k3s settings has a row for every flag of each Kubernetes component. Each paragraph of `component_flags.txt`
/// begins with the k3s flag that passes arguments to one component, followed by the names of that component's own flags.
#[test]
fn k3s_flag_translation_recognizes_every_flag_of_the_kubernetes_components() {
    let server = role("server");
    for component in include_str!("component_flags.txt").split("\n\n") {
        let mut words = component.split_whitespace();
        let flag = words.next().unwrap();
        for name in words {
            let value = match name {
                "tls-min-version" => "VersionTLS12",
                _ => "true",
            };
            let mut translation = Translation::new(&server, &Environment::new());
            translation.add(&[format!("--{flag}={name}={value}").into()], None);
            if let Err(error) = translation.finish() {
                let error = error.to_string();
                assert!(!error.contains(table::NO_SUCH_SETTING), "{error}");
            }
        }
    }
}

#[test]
fn k3s_flag_table_agrees_with_the_flags_that_xebec_server_has() {
    let server = subcommand("server");
    let exists = |word: &'static str| {
        let mut flags = server.get_arguments().filter_map(clap::Arg::get_long);
        flags.any(|flag| table::effect(&[(word, Effect::Same)], flag, "").is_some())
    };
    let mut rows: Vec<_> = FLAGS.iter().chain(ANY_COMPONENT).collect();
    while let Some((words, effect)) = rows.pop() {
        let named: Vec<&str> = match effect {
            Effect::Same => words.split(' ').filter(|word| !word.starts_with(['-', 'K'])).collect(),
            Effect::Renamed(flag) | Effect::Address(flag, _) | Effect::Sets(flag) => vec![flag],
            // What stands in backticks is another command.
            Effect::Needless(text) | Effect::Refused(text) => text
                .split('`')
                .step_by(2)
                .flat_map(|part| part.split([' ', ',']))
                .filter_map(|word| word.strip_prefix("--"))
                .filter(|word| word.is_ascii())
                .collect(),
            Effect::Component(more) => {
                rows.extend(*more);
                continue;
            }
            Effect::TokenFile | Effect::FeatureGates | Effect::RuntimeConfig => continue,
        };
        named.into_iter().for_each(|flag| assert!(exists(split(flag).0), "{words}: there is no --{flag}"));
    }
    for (words, _) in FLAGS.iter().filter(|(_, effect)| !matches!(effect, Effect::Same)) {
        assert!(!exists(words), "{words} is a flag of Xebec");
    }
}
