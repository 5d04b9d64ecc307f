//! Tests that resolve the kubelet's settings from flags and files, as users write them.

use std::collections::HashSet;

use serde_json::json;

use super::*;

const RULES: LabelRules = LabelRules {
    key_errors: api_machinery::qualified_name_errors,
    value_errors: api_machinery::label_value_errors,
    is_forbidden: admission::is_forbidden_node_label,
};

/// Parses command-line words into `Sources`. It accepts `--name value`, `--name=value`, and a final flag without a value.
fn sources(mut words: impl Iterator<Item = String>) -> Sources {
    let mut sources = Sources::default();
    while let Some(word) = words.next() {
        let (name, value) = match word[2..].split_once('=') {
            Some((name, value)) => (name, value.to_owned()),
            None => (&word[2..], words.next().unwrap_or("true".into())),
        };
        match name {
            "kubelet-config" => sources.file = Some(value.into()),
            "kubelet-config-dir" => sources.folder = Some(value.into()),
            "kubelet-arg" => sources.arguments.push(value),
            _ => {
                let flag = flags().find(|flag| flag.name == name).expect(name);
                sources.own.push((flag, value));
            }
        }
    }
    sources
}

/// Writes `files` to a temporary directory and resolves the settings of a command line. `@` in the line stands for that directory, and
/// `@/d` is the drop-in directory.
fn resolve(line: &str, files: &[(&str, &str)]) -> Result<Settings> {
    let scratch = tempfile::tempdir()?;
    std::fs::create_dir(scratch.path().join("d"))?;
    for (name, text) in files {
        std::fs::write(scratch.path().join(name), text)?;
    }
    let root = scratch.path().display().to_string();
    let line = format!("--kubelet-config-dir @/d {line}");
    let words = line.split_whitespace().map(|word| word.replace('@', &root));
    let settings = Settings::resolve(&sources(words), &RULES);
    settings.map_err(|error| anyhow!("{}", format!("{error:#}").replace(&root, "@")))
}

fn of_file(text: &str) -> Result<Settings> {
    resolve("--kubelet-config @/k", &[("k", text)])
}

#[test]
fn later_kubelet_setting_sources_override_earlier_ones_but_labels_and_taints_accumulate() {
    let files = [
        (
            "k",
            "maxPods: 1\nport: 1\nhealthzPort: 1\nreadOnlyPort: 1\nseccompDefault: true\nstaticPodPath: pods\n\
             evictionHard: {memory.available: 1Gi, nodefs.available: 1%, pid.available: 7}\n\
             registerWithTaints: [{key: replaced, effect: NoSchedule}]",
        ),
        ("d/20.conf", "port: 2\nhealthzPort: 2\nreadOnlyPort: 2"),
        (
            "d/10.conf",
            r#"{"port": 9, "evictionHard": {"nodefs.available": "2%", "pid.available": null},
                "registerWithTaints": [{"key": "a", "value": "1", "effect": "NoExecute"}]}"#,
        ),
        ("d/30.yaml", "maxPods: 9"),
    ];
    let line = "--read-only-port 4 --seccomp-default=false --node-label a=4 --node-taint b:NoSchedule \
        --kubelet-arg config=@/k --kubelet-arg healthz_port=3 --kubelet-arg --read-only-port=3 \
        --kubelet-arg node-labels=a=3,b=3 --kubelet-arg kube-reserved=cpu=1,pid=9 --kubelet-arg kube-reserved=cpu=2";
    let settings = resolve(line, &files).unwrap();
    let fields = settings.fields();
    let taints = json!([{"key": "a", "value": "1", "effect": "NoExecute"}, {"key": "b", "effect": "NoSchedule"}]);
    for (field, expected) in [
        ("maxPods", json!(1)),
        ("port", json!(2)),
        ("healthzPort", json!(3)),
        ("readOnlyPort", json!(4)),
        ("seccompDefault", json!(false)),
        ("kubeReserved", json!({"cpu": "2", "pid": "9"})),
        ("registerWithTaints", taints),
        ("evictionHard", json!({"memory.available": "1Gi", "nodefs.available": "2%"})),
    ] {
        assert_eq!(fields[field], expected, "{field}");
    }
    assert_eq!(json!(settings.config.node_labels), json!({"a": "4", "b": "3"}));
    assert!(settings.config.static_pod_path.unwrap().is_absolute());
    assert!(format!("{:?}", settings.notices).contains("30.yaml is not read"));
}

/// A configuration file with the fields and zero values that kubeadm writes.
const KUBEADM: &str = "kind: InitConfiguration
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication:
  anonymous: {enabled: false}
  webhook: {cacheTTL: 0s, enabled: true}
  x509: {clientCAFile: /etc/kubernetes/pki/ca.crt}
authorization:
  mode: Webhook
  webhook: {cacheAuthorizedTTL: 0s, cacheUnauthorizedTTL: 0s}
cgroupDriver: systemd
clusterDNS: [10.96.0.10]
containerRuntimeEndpoint: ''
cpuManagerReconcilePeriod: 0s
crashLoopBackOff: {}
evictionPressureTransitionPeriod: 0s
healthzBindAddress: 127.0.0.1
imageMaximumGCAge: 0s
imageMinimumGCAge: 0s
logging: {flushFrequency: 0, options: {json: {infoBufferSize: '0'}}, verbosity: 0}
memorySwap: {}
shutdownGracePeriod: 0s
shutdownGracePeriodCriticalPods: 0s
staticPodPath: /etc/kubernetes/manifests
syncFrequency: 0s
";

#[test]
fn kubeadm_configuration_is_accepted_with_warnings_for_fields_without_effect() {
    let settings = of_file(KUBEADM).unwrap();
    let (fields, defaults) = (settings.fields(), Settings::default().fields());
    let changed = fields.iter().filter(|(k, v)| defaults.get(*k) != Some(v));
    assert_eq!(
        values::joined(changed.map(|(field, _)| field)),
        "staticPodPath,cgroupDriver,shutdownGracePeriod,shutdownGracePeriodCriticalPods"
    );
    let warnings = settings.warnings().filter_map(|line| line.split(' ').next());
    assert_eq!(values::joined(warnings), "authentication.x509.clientCAFile,clusterDNS,logging,graceful");
}

#[test]
fn configz_output_round_trips_as_a_configuration_file() {
    let line = "--node-taint a=b:NoSchedule --provider-id x://1 --system-reserved cpu=500m,memory=1Gi --pod-max-pids -1 \
        --eviction-soft memory.available<1Gi --eviction-soft-grace-period memory.available=90s --reserved-cpus 0-2,4 \
        --eviction-minimum-reclaim nodefs.available=1% --eviction-max-pod-grace-period -1 --enforce-node-allocatable= \
        --cpu-manager-policy static --cpu-manager-policy-options full-pcpus-only=true --container-log-max-size 50M \
        --shutdown-grace-period 0 --shutdown-grace-period-by-pod-priority 0=5,1000=60 --allowed-unsafe-sysctls net.core.* \
        --eviction-hard memory.available<1Gi --merge-default-eviction-settings";
    for line in ["", line] {
        let fields = resolve(line, &[]).unwrap().fields();
        let again = of_file(&json!({"kubeletconfig": fields}).to_string()).unwrap();
        assert_eq!(again.fields(), fields);
        assert_eq!(fields["evictionHard"]["nodefs.available"], "5%");
    }
}

#[test]
fn kubelet_setting_errors_name_the_flag_or_field_and_how_to_fix_it() {
    #[rustfmt::skip]
    let lines = [
        ("--kubelet-arg maxpods=9", "--kubelet-arg maxpods: the kubelet has no such flag; did you mean max-pods?"),
        ("--kubelet-arg zzz", "--kubelet-arg zzz: the kubelet has no such flag; remove it"),
        ("--kubelet-arg maxPods=9", "its flag is max-pods"),
        ("--kubelet-arg max-pods=many", "--kubelet-arg max-pods: \"many\" is no whole number"),
        ("--kubelet-arg address=::1 --kubelet-arg max-pods=x", "with a firewall\n  --kubelet-arg max-pods: "),
        ("--kubelet-arg enable-server=false", "--kubelet-arg enable-server: not supported, except as true"),
        ("--kubelet-arg hostname-override=a", "not supported: use --node-name"),
        ("--kubelet-arg config=k", "the path must be absolute"),
        ("--kubelet-config @/none", "cannot read the KubeletConfiguration @/none"),
        ("--node-label node-role.kubernetes.io/worker=", "kubectl label node NAME node-role.kubernetes.io/worker="),
        ("--node-label a=b!", "value \"b!\""),
        ("--node-taint a=b", "is not KEY[=VALUE]:EFFECT"),
        ("--system-reserved memory=512m", "megabytes are \"Mi\""),
        ("--container-log-max-files 1", "from 2"),
        ("--image-gc-high-threshold 70", "80 must be less than"),
        ("--image-maximum-gc-age 1m", "must be greater than imageMinimumGCAge"),
        ("--eviction-soft memory.available<1Gi", "needs a time"),
        ("--shutdown-grace-period 5s --shutdown-grace-period-critical-pods 6s", "cannot be longer"),
        ("--reserved-cpus 3-1", "from 3"),
    ];
    #[rustfmt::skip]
    let files = [
        ("maxPods: [1]", "maxPods in @/k: expected one value"),
        ("imageMaximumGCAge: 7d", "imageMaximumGCAge in @/k: \"7d\" is no duration"),
        ("registerWithTaints: [{key: a, efect: b}]", "efect is none of key, value, effect"),
        ("kind: Pod", "in @/k: kind is \"Pod\""),
        ("apiVersion: v1", "expected kubelet.config.k8s.io/v1beta1"),
        ("a: [", "in @/k: this is not YAML"),
    ];
    let lines = lines.map(|(line, expected)| (resolve(line, &[]), expected));
    let files = files.map(|(text, expected)| (of_file(text), expected));
    for (outcome, expected) in lines.into_iter().chain(files) {
        let message = outcome.expect_err(expected).to_string();
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn unsupported_settings_that_are_safe_to_ignore_give_a_warning() {
    #[rustfmt::skip]
    let files = [
        ("maxpods: 9", "has no effect: the kubelet has no such field; did you mean maxPods?"),
        ("authentication: {anonymous: {enable: no}}", "did you mean authentication.anonymous.enabled?"),
        ("topologyManagerPolicy: restricted", "not supported, except as none"),
        ("reservedMemory: [{numaNode: 0}]", "has no effect: not supported"),
    ];
    for (text, expected) in files {
        let notices = of_file(&format!("{text}\nport: 1")).map(|settings| (settings.port, settings.notices));
        assert!(
            matches!(notices.unwrap(), (1, notices) if matches!(&notices[..], [Notice::Warning(line)] if line.contains(expected))),
            "{text}"
        );
    }
}

#[test]
fn each_field_and_flag_name_occurs_in_only_one_row_of_the_settings_table() {
    let (mut fields, mut flags) = (HashSet::new(), HashSet::new());
    for row in Row::all() {
        assert!(row.field.is_empty() || fields.insert(row.field), "{row:?}");
        for flag in HashSet::from([row.flag, row.own_flag()]) {
            assert!(flag.is_empty() || flags.insert(flag), "{row:?}");
        }
    }
}

#[test]
fn flags_and_files_of_an_existing_kubelet_are_translated_into_xebec_flags() {
    let arguments = [
        ("hostname-override", "Edge-1"),
        ("node-ip", "0.0.0.0"),
        ("port", "10251"),
        ("kubeconfig", "/etc/kubernetes/kubelet.conf"),
        ("anonymous-auth", "false"),
        ("topology-manager-policy", "restricted"),
        ("max-pods", "many"),
    ];
    let arguments = arguments.map(|(name, text)| (name.to_owned(), text.to_owned()));
    let found = translate(&arguments, Vec::new(), &RULES).unwrap();
    assert_eq!(found.flags, [("node-name", "edge-1".to_owned()), ("kubelet-port", "10251".to_owned())]);
    assert_eq!(found.notes, ["these settings of the kubelet have no effect in Xebec: kubeconfig"]);
    let named = found.unsupported.iter().filter_map(|line| line.split(':').next());
    assert_eq!(values::joined(named), "--kubelet-arg topology-manager-policy,--kubelet-arg max-pods");
}

#[test]
fn the_memory_throttling_factor_must_be_a_number_above_zero_and_at_most_one() {
    let settings = of_file("memoryThrottlingFactor: 0.9").unwrap();
    assert_eq!(settings.fields()["memoryThrottlingFactor"], json!(0.9));
    for wrong in ["0", "1.5", "NaN", "high"] {
        let line = format!("--memory-throttling-factor {wrong}");
        assert!(resolve(&line, &[]).is_err(), "{wrong}");
    }
}

#[test]
fn default_pod_sysctls_keep_the_commas_and_spaces_of_their_values() {
    let sysctls = json!({"net.ipv4.ip_local_reserved_ports": "80,8000-8080", "net.ipv4.tcp_rmem": "1 2 3"});
    let settings = of_file(&json!({"defaultPodSysctls": sysctls}).to_string()).unwrap();
    assert_eq!(json!(settings.config.default_pod_sysctls.0), sysctls);
    assert_eq!(settings.fields()["defaultPodSysctls"], sysctls);
    for (value, why) in [("vm.swappiness=1", "not known to be namespaced"), ("net.core.somaxconn", "has no value")] {
        let error = resolve(&format!("--default-pod-sysctls {value}"), &[]).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn huge_pages_are_reserved_in_whole_pages() {
    let settings = resolve("--system-reserved hugepages-2048Ki=64Mi", &[]).unwrap();
    assert_eq!(settings.config.system_reserved.value("hugepages-2Mi"), Some(64 << 20));
    for wrong in ["hugepages-2Mi=3Mi", "hugepages-0=0", "hugepages-x=2Mi"] {
        assert!(resolve(&format!("--kube-reserved {wrong}"), &[]).is_err(), "{wrong}");
    }
}

#[test]
fn another_key_algorithm_than_the_default_gives_a_warning() {
    let settings =
        of_file("clientCertificateKeyAlgorithm: ECDSA-P256\nserverCertificateKeyAlgorithm: RSA-2048").unwrap();
    let warnings = Vec::from_iter(settings.warnings());
    assert!(matches!(warnings[..], [one] if one.starts_with("server") && one.contains("except as ECDSA-P256")));
}
