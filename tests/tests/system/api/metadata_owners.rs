//! Every finalizer, annotation, label, taint and condition that Xebec puts on objects needs an owner that removes it or keeps it correct.
//! This file lists the owners: a name in the source code without a row fails the test, and so does a row whose name is not in the source.

mod conditions;

use std::collections::BTreeSet;

use conditions::CONDITIONS;
use tests::repository;

/// Who is responsible for removing a finalizer, annotation, label or taint, or for keeping it correct.
#[derive(Clone, Copy, Debug)]
enum End {
    /// The code in the named source file is responsible for removing or updating this label, annotation or other metadata. The path is
    /// relative to the repository's root.
    By(&'static str),
    /// Names the code that is responsible for removing or updating a label, annotation or finalizer, if that code uses a constant for its
    /// name. The first field is the source file, and the second is the name of the constant.
    ByConstant(&'static str, &'static str),
    /// No code needs to update or remove the metadata entry: it stays correct as long as its object exists, and is deleted with the object.
    WithObject,
    /// The user is responsible for removing or updating this label, annotation or other metadata. Xebec only reads the value, or records
    /// what a user chose.
    User,
    /// The name is not a label, annotation or other object metadata. It names a type, a signer, a resource or a key in the audit log.
    NoMark,
}
use End::{By, ByConstant, NoMark, User, WithObject};

const HELM: &str = "control-plane/addons/src/helm/chart.rs";
const CONTROLLERS: &str = "control-plane/controllers/src";
const VOLUME_REPORT: &str = "node/volumes/src/local/report.rs";

/// The finalizers whose names have no domain prefix, each with the source file that handles it. They are listed here because a search of
/// the source code cannot tell them from ordinary words.
const PLAIN_FINALIZERS: [(&str, &str); 2] = [
    ("orphan", "control-plane/controllers/src/garbage_collector.rs"),
    ("foregroundDeletion", "control-plane/controllers/src/garbage_collector.rs"),
];

/// Every domain-qualified name in the source code, such as a label, annotation or finalizer, in sorted order. Each comes with the owner
/// that removes it from objects or keeps it correct.
const MARKS: &[(&str, End)] = &[
    (".deviceclass.resource.k8s.io/devices", NoMark),
    (".docker/config.json", NoMark),
    (".kube/cache", NoMark),
    (".kube/config", NoMark),
    ("alpha.kubernetes.io/provided-node-ip", By("node/src/node/registration.rs")),
    ("apf.kubernetes.io/autoupdate-spec", By("control-plane/flow-control/src/bootstrap.rs")),
    ("apiextensions.k8s.io/customresourcedefinitions", NoMark),
    ("apiregistration.k8s.io/apiservices", NoMark),
    ("apiserver.k8s.io/unsafe-delete-ignore-read-error", NoMark),
    ("app.kubernetes.io/created-by", User),
    ("apps.kubernetes.io/pod-index", By("control-plane/controllers/src/stateful_set/identity.rs")),
    ("audit.k8s.io/truncated", NoMark),
    ("authentication.kubernetes.io/credential-id", NoMark),
    ("authentication.kubernetes.io/node-name", NoMark),
    ("authorization.k8s.io/decision", NoMark),
    ("authorization.k8s.io/reason", NoMark),
    ("autoscaling.alpha.kubernetes.io/behavior", By("control-plane/validation/src/hpa_annotations.rs")),
    ("autoscaling.alpha.kubernetes.io/conditions", By("control-plane/validation/src/hpa_annotations.rs")),
    ("autoscaling.alpha.kubernetes.io/current-metrics", By("control-plane/validation/src/hpa_annotations.rs")),
    ("autoscaling.alpha.kubernetes.io/metrics", By("control-plane/validation/src/hpa_annotations.rs")),
    ("autoscaling.alpha.kubernetes.io/scale-down-tolerance", By("control-plane/validation/src/hpa_annotations.rs")),
    ("autoscaling.alpha.kubernetes.io/scale-up-tolerance", By("control-plane/validation/src/hpa_annotations.rs")),
    ("batch.kubernetes.io/controller-uid", WithObject),
    ("batch.kubernetes.io/cronjob-scheduled-timestamp", WithObject),
    ("batch.kubernetes.io/job-completion-index", WithObject),
    ("batch.kubernetes.io/job-index-failure-count", WithObject),
    ("batch.kubernetes.io/job-index-ignored-failure-count", WithObject),
    ("batch.kubernetes.io/job-name", WithObject),
    ("batch.kubernetes.io/job-tracking", By("control-plane/controllers/src/job.rs")),
    ("beta.kubernetes.io/arch", By("node/src/node/registration.rs")),
    ("beta.kubernetes.io/instance-type", User),
    ("beta.kubernetes.io/os", By("node/src/node/registration.rs")),
    ("bootstrap.kubernetes.io/token", NoMark),
    // Of snapshots in the runtime: the agent removes them with their last user.
    ("containerd.io/gc.root", By("node/volumes/src/image/snapshots.rs")),
    ("control-plane.alpha.kubernetes.io/leader", User),
    ("controller.kubernetes.io/hash", WithObject),
    ("controller.kubernetes.io/pod-deletion-cost", User),
    ("csi.storage.k8s.io/drivername", WithObject),
    ("csi.storage.k8s.io/fstype", User),
    ("csi.storage.k8s.io/serviceAccount.tokens", NoMark),
    ("csi.volume.kubernetes.io/nodeid", By("node/volumes/src/csi/csi_node.rs")),
    ("deployment.kubernetes.io/desired-replicas", By("control-plane/controllers/src/deployment/revision.rs")),
    ("deployment.kubernetes.io/max-replicas", By("control-plane/controllers/src/deployment/revision.rs")),
    ("deployment.kubernetes.io/revision", By("control-plane/controllers/src/deployment/revision.rs")),
    ("deployment.kubernetes.io/revision-history", By("control-plane/controllers/src/deployment/revision.rs")),
    ("endpoints.kubernetes.io/last-change-trigger-time", By("control-plane/controllers/src/services/trigger_time.rs")),
    ("endpoints.kubernetes.io/managed-by", By("control-plane/controllers/src/services/endpoints.rs")),
    ("endpoints.kubernetes.io/over-capacity", By("control-plane/controllers/src/services/endpoints.rs")),
    ("endpointslice.kubernetes.io/managed-by", By("control-plane/controllers/src/services/slices.rs")),
    ("endpointslice.kubernetes.io/skip-mirror", By("control-plane/src/endpoints.rs")),
    ("external-provisioner.volume.kubernetes.io/finalizer", By("control-plane/controllers/src/volumes/provision.rs")),
    ("failure-domain.beta.kubernetes.io/region", User),
    ("failure-domain.beta.kubernetes.io/zone", User),
    ("helm.sh/hook", User),
    ("helm.sh/resource-policy", WithObject),
    ("helmcharts.cattle.io/managed-by", User),
    ("helmcharts.helm.cattle.io/unmanaged", User),
    ("ingressclass.kubernetes.io/is-default-class", User),
    ("io.containerd.runtime.v2.task/k8s.io", NoMark),
    ("ipaddress.kubernetes.io/ip-family", WithObject),
    ("ipaddress.kubernetes.io/managed-by", WithObject),
    // On bookmarks, which are no stored objects.
    ("k8s.io/initial-events-end", NoMark),
    ("kube-aggregator.kubernetes.io/automanaged", By("control-plane/api-server/src/aggregator/registration.rs")),
    // kubectl's; server-side apply keeps it true.
    ("kubectl.kubernetes.io/last-applied-configuration", By("control-plane/machinery/src/apply.rs")),
    ("kubernetes.io/arch", By("node/src/node/registration.rs")),
    ("kubernetes.io/basic-auth", NoMark),
    ("kubernetes.io/bootstrapping", WithObject),
    ("kubernetes.io/cluster-service", WithObject),
    ("kubernetes.io/config.hash", WithObject),
    ("kubernetes.io/config.mirror", WithObject),
    ("kubernetes.io/config.seen", WithObject),
    ("kubernetes.io/config.source", WithObject),
    ("kubernetes.io/csi", NoMark),
    ("kubernetes.io/description", By("control-plane/controllers/src/root_ca.rs")),
    ("kubernetes.io/dockercfg", NoMark),
    ("kubernetes.io/dockerconfigjson", NoMark),
    ("kubernetes.io/enforce-mountable-secrets", User),
    ("kubernetes.io/hostname", By("node/src/node/registration.rs")),
    ("kubernetes.io/ingress.class", User),
    ("kubernetes.io/job-controller", NoMark),
    ("kubernetes.io/kube-apiserver-client", NoMark),
    ("kubernetes.io/kube-apiserver-client-kubelet", NoMark),
    ("kubernetes.io/kube-apiserver-serving", NoMark),
    ("kubernetes.io/kubelet-serving", NoMark),
    // Taken off by whoever wants the token to work again, else gone with its Secret.
    ("kubernetes.io/legacy-token-invalid-since", By("control-plane/controllers/src/service_account/unused_tokens.rs")),
    ("kubernetes.io/legacy-token-last-used", By("control-plane/auth/src/tokens/legacy.rs")),
    ("kubernetes.io/legacy-unknown", NoMark),
    ("kubernetes.io/limit-ranger", WithObject),
    ("kubernetes.io/local-volume", NoMark),
    ("kubernetes.io/metadata.name", WithObject),
    ("kubernetes.io/name", WithObject),
    ("kubernetes.io/nfs", NoMark),
    ("kubernetes.io/no-provisioner", NoMark),
    ("kubernetes.io/os", By("node/src/node/registration.rs")),
    // Of volumes that come from other clusters.
    ("kubernetes.io/pv-controller", By("control-plane/controllers/src/volumes/binder/volume.rs")),
    ("kubernetes.io/pv-protection", By("control-plane/controllers/src/volumes/protection/volumes.rs")),
    ("kubernetes.io/pvc-protection", By("control-plane/controllers/src/volumes/protection/claims.rs")),
    ("kubernetes.io/role", User),
    ("kubernetes.io/service-account-token", NoMark),
    ("kubernetes.io/service-account.name", User),
    ("kubernetes.io/service-account.uid", WithObject),
    ("kubernetes.io/service-name", WithObject),
    ("kubernetes.io/ssh-auth", NoMark),
    ("kubernetes.io/tls", NoMark),
    ("kubernetes.io/vac-protection", By("control-plane/controllers/src/volumes/protection/attributes_classes.rs")),
    ("local.xebec.io/class-keep-deleted", WithObject),
    ("local.xebec.io/keep-deleted", User),
    ("local.xebec.io/kept-volumes", By(VOLUME_REPORT)),
    ("local.xebec.io/room", By(VOLUME_REPORT)),
    ("local.xebec.io/unused-volumes", By(VOLUME_REPORT)),
    ("local.xebec.io/used-volumes", By(VOLUME_REPORT)),
    ("networking.k8s.io/service-cidr-finalizer", By("control-plane/controllers/src/service_cidr.rs")),
    ("argocd.argoproj.io/tracking-id", User),
    ("kustomize.toolkit.fluxcd.io/name", User),
    ("meta.helm.sh/release-name", User),
    ("meta.helm.sh/release-namespace", User),
    ("node-role.kubernetes.io/control-plane", By("control-plane/src/own_node.rs")),
    ("node-restriction.kubernetes.io/xebec-master", User),
    ("node-role.kubernetes.io/master", User),
    ("node.alpha.kubernetes.io/ttl", By("control-plane/controllers/src/ttl.rs")),
    // A cloud controller manager removes it.
    ("node.cloudprovider.kubernetes.io/uninitialized", User),
    ("node.kubernetes.io/disk-pressure", By("control-plane/controllers/src/node_lifecycle/taints.rs")),
    ("node.kubernetes.io/exclude-from-external-load-balancers", User),
    ("node.kubernetes.io/exclude-disruption", User),
    ("node.kubernetes.io/instance-type", User),
    ("node.kubernetes.io/memory-pressure", By("control-plane/controllers/src/node_lifecycle/taints.rs")),
    ("node.kubernetes.io/network-unavailable", By("control-plane/controllers/src/node_lifecycle/taints.rs")),
    ("node.kubernetes.io/not-ready", By("control-plane/controllers/src/node_lifecycle/taints.rs")),
    ("node.kubernetes.io/out-of-service", User),
    ("node.kubernetes.io/pid-pressure", By("control-plane/controllers/src/node_lifecycle/taints.rs")),
    ("node.kubernetes.io/unreachable", By("control-plane/controllers/src/node_lifecycle/taints.rs")),
    ("node.kubernetes.io/unschedulable", By("control-plane/controllers/src/node_lifecycle/taints.rs")),
    ("pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match", User),
    ("pod-security.kubernetes.io/audit-violations", NoMark),
    ("pod-security.kubernetes.io/enforce-policy", NoMark),
    ("pod-security.kubernetes.io/exempt", NoMark),
    ("pod.alpha.kubernetes.io/init-container-statuses", User),
    ("pod.alpha.kubernetes.io/init-containers", User),
    ("pod.beta.kubernetes.io/init-container-statuses", User),
    ("pod.beta.kubernetes.io/init-containers", User),
    ("pv.beta.kubernetes.io/gid", User),
    ("pv.kubernetes.io/bind-completed", WithObject),
    // The binder takes it off a volume together with the binding.
    ("pv.kubernetes.io/bound-by-controller", WithObject),
    ("pv.kubernetes.io/migrated-to", User),
    ("pv.kubernetes.io/provisioned-by", WithObject),
    ("rancher.io/local-path", NoMark),
    ("rbac.authorization.kubernetes.io/autoupdate", User),
    ("resource.kubernetes.io/admin-access", User),
    (
        "resource.kubernetes.io/delete-protection",
        ByConstant("control-plane/controllers/src/devices/release.rs", "FINALIZER"),
    ),
    ("resource.kubernetes.io/extended-resource-claim", WithObject),
    ("resource.kubernetes.io/pod-claim-name", WithObject),
    ("runtime.xebec.io/crun", ByConstant("node/src/runtime_class.rs", "PREFIX")),
    ("runtime.xebec.io/kata", ByConstant("node/src/runtime_class.rs", "PREFIX")),
    ("runtime.xebec.io/nvidia", ByConstant("node/src/runtime_class.rs", "PREFIX")),
    ("runtime.xebec.io/runsc", ByConstant("node/src/runtime_class.rs", "PREFIX")),
    ("scheduler.alpha.kubernetes.io/critical-pod", User),
    ("scheduler.alpha.kubernetes.io/defaultTolerations", User),
    ("scheduler.alpha.kubernetes.io/node-selector", User),
    ("scheduler.alpha.kubernetes.io/preferAvoidPods", User),
    ("scheduler.alpha.kubernetes.io/taints", User),
    ("scheduler.alpha.kubernetes.io/tolerations", User),
    ("scheduler.alpha.kubernetes.io/tolerationsWhitelist", User),
    ("scheduling.k8s.io/group-template-name", User),
    ("scheduling.k8s.io/parent-compositepodgroup", User),
    ("scheduling.k8s.io/workload-name", User),
    ("seccomp.security.alpha.kubernetes.io/pod", User),
    ("security.alpha.kubernetes.io/sysctls", User),
    ("security.alpha.kubernetes.io/unsafe-sysctls", User),
    ("service.beta.kubernetes.io/load-balancer-source-ranges", User),
    // Of a Service, copied to what is made for it.
    ("service.kubernetes.io/headless", By("control-plane/controllers/src/services.rs")),
    ("service.kubernetes.io/load-balancer-cleanup", By("control-plane/controllers/src/load_balancer.rs")),
    ("service.kubernetes.io/service-proxy-name", User),
    ("service.kubernetes.io/topology-aware-hints", User),
    ("service.kubernetes.io/topology-mode", User),
    ("statefulset.kubernetes.io/pod-name", By("control-plane/controllers/src/stateful_set/identity.rs")),
    ("storageclass.beta.kubernetes.io/is-default-class", User),
    ("storageclass.kubernetes.io/is-default-class", User),
    ("topology.kubernetes.io/region", User),
    ("topology.kubernetes.io/zone", User),
    ("validation.policy.admission.k8s.io/validation_failure", NoMark),
    ("volume.alpha.kubernetes.io/pre-resize-capacity", WithObject),
    ("volume.beta.kubernetes.io/mount-options", User),
    ("volume.beta.kubernetes.io/storage-class", User),
    ("volume.beta.kubernetes.io/storage-provisioner", WithObject),
    // A provisioner that cannot make the volume there takes it off.
    ("volume.kubernetes.io/selected-node", WithObject),
    ("volume.kubernetes.io/storage-provisioner", WithObject),
    ("volumes.kubernetes.io/controller-managed-attach-detach", WithObject),
    ("xebec.io/LoadBalancer", By("control-plane/controllers/src/load_balancer/status.rs")),
    ("xebec.io/helm-may-delete", User),
    ("xebec.io/helm-release", By("control-plane/addons/src/helm/record.rs")),
    ("xebec.io/helm-uninstall", By(HELM)),
    ("xebec.io/imported", WithObject),
    ("xebec.io/network-addresses", By("node/network/src/routes/publish.rs")),
    ("xebec.io/network-backend", By("node/network/src/routes/publish.rs")),
    ("xebec.io/network-probes", By("node/network/src/routes/publish.rs")),
    ("xebec.io/network-unprobed", By("node/network/src/routes/publish.rs")),
    ("xebec.io/addon", By("control-plane/addons/src/objects.rs")),
    ("xebec.io/addon-created", WithObject),
    ("xebec.io/client-certificate", ByConstant("node/src/node/registration.rs", "CertificateSummary::ANNOTATION")),
    ("xebec.io/config.file", NoMark),
    ("xebec.io/devices", NoMark),
    ("xebec.io/node-key", WithObject),
    ("xebec.io/node-key-signature", WithObject),
    ("xebec.io/self-fence", ByConstant("node/src/node/self_fence.rs", "ANNOTATION")),
    ("xebec.io/servicelb", NoMark),
    ("xebec.io/simulated", User),
    ("xebec.io/simulated-phase", User),
    ("xebec.io/Announced", By("control-plane/controllers/src/load_balancer/status.rs")),
    ("xebec.io/NodeSelector", By("control-plane/controllers/src/load_balancer/status.rs")),
    ("xebec.io/PortUnavailable", By("control-plane/controllers/src/load_balancer/status.rs")),
    ("xebec.io/announced-addresses", By("node/network/src/routes/publish.rs")),
    ("xebec.io/cluster-uid", By("control-plane/src/published_settings.rs")),
    ("xebec.io/load-balancer-addresses", By("node/network/src/routes/publish.rs")),
    ("xebec.io/load-balancer-all-addresses", User),
    ("xebec.io/unusable-addresses", By("node/network/src/routes/publish.rs")),
    ("xebec.io/vxlan-filter-trial", By("node/network/src/routes/publish.rs")),
    ("xebec.io/vxlan-to-external-ip", By("node/network/src/routes/publish.rs")),
    ("xebec.io/wireguard-public-key", By("node/network/src/routes/publish.rs")),
];

/// Returns the path and text of each of the product's source files, without their tests.
fn product() -> Vec<(String, String)> {
    let root = repository();
    let mut files = Vec::new();
    let folders = "control-plane node src operations/admin operations/flag-sources operations/import/src/migrate \
                   operations/installer operations/machine operations/test-cluster lib/self-fence";
    let mut folders = Vec::from_iter(folders.split(' ').map(|folder| root.join(folder)));
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("a folder").flatten() {
            let path = entry.path();
            let short = path.strip_prefix(&root).expect("below the root");
            let short = short.to_string_lossy().into_owned();
            if path.is_dir() {
                folders.push(path);
            } else if short.ends_with(".rs") && !is_test(&short) {
                let text = std::fs::read_to_string(&path).expect("UTF-8");
                let end = text.find("#[cfg(test)]\nmod ").unwrap_or(text.len());
                files.push((short, text[..end].to_owned()));
            }
        }
    }
    assert!(files.len() > 300, "the sources were not found");
    files
}

fn is_test(path: &str) -> bool {
    ["/tests", "tests.rs", "testing", "/examples/"].iter().any(|part| path.contains(part))
}

/// Returns the quoted `DOMAIN/NAME` strings in `text` that are not versions of an API group.
fn marks(text: &str) -> impl Iterator<Item = &str> {
    text.split('"').filter(|word| {
        let Some((domain, name)) = word.split_once('/') else {
            return false;
        };
        let in_domain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-.".contains(&b);
        let in_name = |b: u8| b.is_ascii_alphanumeric() || b"-._".contains(&b);
        let is_version = name.starts_with('v') && name[1..].starts_with(|c: char| c.is_ascii_digit());
        domain.contains('.')
            && domain.bytes().all(in_domain)
            && domain.bytes().any(|b| b.is_ascii_lowercase())
            && !name.is_empty()
            && name.bytes().all(in_name)
            && !is_version
    })
}

fn writes_conditions(text: &str) -> bool {
    let made = text.lines().any(|line| {
        let is_type = ["-> ", "struct ", "impl "].iter().any(|w| line.contains(w));
        line.contains("Condition {") && !is_type
    });
    made || text.contains("\"lastTransitionTime\"") || text.contains("conditions::set(")
}

fn report(findings: Vec<String>) {
    assert!(findings.is_empty(), "\n{}\n", findings.join("\n"));
}

#[test]
fn every_finalizer_label_annotation_and_taint_declares_what_updates_or_removes_it() {
    let files = product();
    let found: BTreeSet<&str> = files.iter().flat_map(|(_, text)| marks(text)).collect();
    let known: BTreeSet<&str> = MARKS.iter().map(|(name, _)| *name).collect();
    let mut findings: Vec<String> = found
        .difference(&known)
        .map(|name| format!("{name}: who takes it off or keeps it true? Say so in MARKS"))
        .collect();
    findings.extend(known.difference(&found).map(|name| format!("{name}: is nowhere any more")));
    let plain = PLAIN_FINALIZERS.map(|(name, file)| (name, By(file)));
    for (name, end) in MARKS.iter().chain(&plain) {
        let (file, spelled) = match *end {
            By(file) => (file, format!("\"{name}\"")),
            ByConstant(file, constant) => (file, constant.to_owned()),
            WithObject | User | NoMark => continue,
        };
        let text = files.iter().find(|(path, _)| path == file).map(|(_, text)| text);
        if !text.is_some_and(|text| text.contains(&spelled)) {
            findings.push(format!("{name}: {file} does not know it"));
        }
    }
    report(findings);
}

/// Checks that each finalizer is removed by a controller that examines all objects at every start, since finalizers block deletion.
#[test]
fn every_known_finalizer_has_a_controller_that_removes_it() {
    let finalizers = MARKS
        .iter()
        .filter(|(name, _)| ["-protection", "-finalizer", "job-tracking"].iter().any(|end| name.ends_with(end)));
    let mut count = 0;
    for (name, end) in finalizers {
        assert!(matches!(end, By(file) | ByConstant(file, _) if file.starts_with(CONTROLLERS)), "{name}: {end:?}");
        count += 1;
    }
    assert_eq!(count, 6);
}

#[test]
fn every_source_file_that_writes_status_conditions_is_listed_in_the_conditions_table() {
    let mut findings = Vec::new();
    for (path, text) in product() {
        let row = CONDITIONS.iter().find(|(file, ..)| *file == path);
        match (writes_conditions(&text), row) {
            (true, None) => findings.push(format!("{path}: who changes its conditions again? Say so in CONDITIONS")),
            (false, Some(_)) => findings.push(format!("{path}: writes no conditions any more")),
            (_, Some((_, types, _))) => {
                let missing = types.iter().filter(|t| !text.contains(&format!("\"{t}\"")));
                findings.extend(missing.map(|t| format!("{path}: does not write {t}")));
            }
            (false, None) => {}
        }
    }
    report(findings);
}
