//! Finds an add-on that the cluster's former distribution (k3s or kubeadm) installed, and lists the steps that take it out of service. This
//! module changes nothing in the cluster.

use anyhow::Result;
use api_machinery::{ObjectExt, deployer_of};
use cluster_settings::ClusterSettings;
use kubelet_config::yaml::scalars_as_text;
use node_network::CustomDns;
use serde_json::{Value, json};

use super::Addon;
use super::actions::{Action, Api, KUBE_PROXY};

const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
const LOCAL_PATH: &str = "/apis/storage.k8s.io/v1/storageclasses/local-path";
/// The DaemonSets of the CNI providers that enforce policies.
const POLICY_PROVIDERS: &str =
    "/apis/apps/v1/daemonsets?labelSelector=k8s-app+in+(cilium,calico-node,canal,kube-router)";
const DNS_SERVICE: &str = "/api/v1/namespaces/kube-system/services/kube-dns";
const DNS_SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices";
const RANCHER: &str = "rancher.io/local-path";
/// The directives and options that appear in the default Corefiles of kubeadm and k3s, separated by spaces. The migration ignores their
/// arguments.
const USUAL_WORDS: &str = "errors health lameduck ready kubernetes pods fallthrough ttl prometheus max_concurrent cache disable loop reload loadbalance }";
const USUAL_LINES: [&str; 5] = [
    ".:53",
    "forward . /etc/resolv.conf",
    "hosts /etc/coredns/NodeHosts",
    "import /etc/coredns/custom/*.override",
    "import /etc/coredns/custom/*.server",
];

#[derive(Default)]
pub struct Retirement {
    pub actions: Vec<Action>,
    /// The current state of the API objects that will be changed or deleted in order to remove the old cluster's add-ons.
    pub objects: Vec<Value>,
    pub notes: Vec<String>,
    /// The settings or functions of the old cluster's add-on that Xebec's built-in replacement does not support.
    pub unsupported: Vec<String>,
}

pub async fn plan(api: &Api, addon: Addon) -> Result<Retirement> {
    let settings: ClusterSettings =
        serde_json::from_value(api.get(&format!("{CONFIG_MAPS}/xebec-config")).await?["data"].take())?;
    let mut plan = Retirement::default();
    match addon {
        Addon::MetricsServer => plan.metrics_server(api).await?,
        Addon::Servicelb if settings.service_lb => plan.service_lb(api).await?,
        Addon::LocalPath => plan.local_path(api).await?,
        Addon::Coredns if settings.dns => plan.coredns(api, &settings).await?,
        Addon::KubeProxy => plan.kube_proxy(api).await?,
        // Xebec's counterpart is turned off.
        Addon::Servicelb | Addon::Coredns => {}
    }
    if let Some(owner) = plan.objects.iter().find_map(owner) {
        let notes = vec![format!("it stays, because it belongs to the {owner}")];
        return Ok(Retirement { notes, ..Retirement::default() });
    }
    Ok(plan)
}

/// Returns what would create the object again if the migration deleted it.
fn owner(object: &Value) -> Option<String> {
    deployer_of(object).or_else(|| object.annotation("xebec.io/addon").map(|name| format!("manifest {name}")))
}

fn deployment(namespace: &str, name: &str) -> String {
    format!("/apis/apps/v1/namespaces/{namespace}/deployments/{name}")
}

impl Retirement {
    async fn delete(&mut self, api: &Api, path: &str) -> Result<()> {
        let object = api.get(path).await?;
        if !object.is_null() {
            self.objects.push(object);
            self.actions.push(Action::Delete(path.to_owned()));
        }
        Ok(())
    }

    /// Adds the steps that retire metrics-server, including its APIService. An APIService without its pods would break discovery, and with
    /// it the deletion of namespaces.
    async fn metrics_server(&mut self, api: &Api) -> Result<()> {
        let path = "/apis/apiregistration.k8s.io/v1/apiservices/v1beta1.metrics.k8s.io";
        let service = api.get(path).await?["spec"]["service"].clone();
        if service["name"] == "metrics-server" && service["namespace"] == "kube-system" {
            self.delete(api, path).await?;
        }
        self.delete(api, "/api/v1/namespaces/kube-system/services/metrics-server").await?;
        self.delete(api, &deployment("kube-system", "metrics-server")).await
    }

    async fn service_lb(&mut self, api: &Api) -> Result<()> {
        for set in api.list("/apis/apps/v1/daemonsets?labelSelector=svccontroller.k3s.cattle.io%2Fsvcname").await? {
            self.delete(api, &format!("/apis/apps/v1/namespaces/{}/daemonsets/{}", set.namespace(), set.name()))
                .await?;
        }
        Ok(())
    }

    async fn local_path(&mut self, api: &Api) -> Result<()> {
        let provisioners =
            api.list("/apis/apps/v1/deployments?fieldSelector=metadata.name%3Dlocal-path-provisioner").await?;
        let provisioner =
            provisioners.iter().find(|one| ["kube-system", "local-path-storage"].contains(&one.namespace()));
        let (old, mut new) = (api.get(LOCAL_PATH).await?, api.get(&format!("{CLASSES}/local")).await?);
        let Some(provisioner) = provisioner.filter(|_| new["provisioner"] == "local.xebec.io") else {
            return Ok(());
        };
        if old.is_null() || old["provisioner"] == RANCHER {
            let default = api_machinery::DEFAULT_STORAGE_CLASS_MARKS[0];
            new["metadata"] =
                json!({"name": "local-path", "annotations": {default: old.annotation(default).unwrap_or("false")}});
            for field in ["reclaimPolicy", "allowedTopologies"].into_iter().filter(|field| !old[field].is_null()) {
                new[field] = old[field].clone();
            }
            self.unsupported
                .extend(old.map(&["parameters"]).map(|_| "the parameters of the StorageClass local-path".into()));
            self.delete(api, LOCAL_PATH).await?;
            let what =
                "create local-path again with Xebec's local volumes, which reserve and enforce the sizes of new claims";
            self.actions.push(Action::Apply { what, path: LOCAL_PATH, object: new });
        }
        // A provisioner may have been given another name.
        let is_its = |name: &str| name.contains("local-path");
        let volumes = api.list("/api/v1/persistentvolumes").await?;
        let volumes = volumes
            .iter()
            .filter(|volume| volume.annotation("pv.kubernetes.io/provisioned-by").is_some_and(is_its))
            .count();
        let classes = api.list(CLASSES).await?;
        let is_replaced = |class: &Value| class.name() == "local-path" && class["provisioner"] == RANCHER;
        let classes =
            classes.iter().filter(|class| is_its(class.text(&["provisioner"])) && !is_replaced(class)).count();
        if volumes + classes > 0 {
            self.notes
                .push(format!("the provisioner stays for its volumes ({volumes}) and its other classes ({classes})"));
            return Ok(());
        }
        self.delete(api, &deployment(provisioner.namespace(), provisioner.name())).await
    }

    async fn coredns(&mut self, api: &Api, settings: &ClusterSettings) -> Result<()> {
        let workload = deployment("kube-system", "coredns");
        if api.get(&workload).await?.is_null() {
            return Ok(());
        }
        if let Some(provider) = api.list(POLICY_PROVIDERS).await?.first() {
            self.notes.push(format!(
                "it stays, because policies that {} enforces allow DNS by CoreDNS's pods",
                provider.name()
            ));
            return Ok(());
        }
        let config = api.get(&format!("{CONFIG_MAPS}/coredns")).await?;
        let unusual = unusual_lines(config.text(&["data", "Corefile"]));
        self.unsupported
            .extend(unusual.map(|line| format!("`{line}` in the Corefile; put it into the ConfigMap coredns-custom")));
        let rejections = CustomDns::of(&api.get(CustomDns::PATH).await?).rejections;
        self.unsupported
            .extend(rejections.iter().map(|rejection| format!("in the ConfigMap coredns-custom, {rejection}")));
        let policies = api.list("/apis/networking.k8s.io/v1/networkpolicies").await?;
        if !settings.network_policy
            && policies.iter().any(|policy| policy.list(&["spec", "policyTypes"]).contains(&json!("Egress")))
        {
            self.unsupported.push(
                "egress policies that allow DNS by the labels of CoreDNS's pods; allow the address of kube-dns in them"
                    .into(),
            );
        }
        if let Some(hosts) = config["data"]["NodeHosts"].as_str().filter(|hosts| !hosts.trim().is_empty()) {
            let data = json!({"node-hosts.override": format!("hosts {{\n{}\nfallthrough\n}}\n", hosts.trim())});
            self.actions.push(Action::Apply {
                what: "copy the names of today's nodes into the ConfigMap coredns-custom",
                path: CustomDns::PATH,
                object: json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "coredns-custom"}, "data": data}),
            });
        }
        self.objects.extend(Some(api.get(DNS_SERVICE).await?).filter(Value::is_object));
        let what = "remove the selector of the Service kube-dns, so that each node serves its address";
        self.actions.push(Action::Patch { what, path: DNS_SERVICE, patch: json!({"spec": {"selector": null}}) });
        // No controller updates the endpoints of a Service without a selector.
        self.actions.push(Action::Delete(DNS_SERVICE.replace("services", "endpoints")));
        for slice in api.list(&format!("{DNS_SLICES}?labelSelector=kubernetes.io%2Fservice-name%3Dkube-dns")).await? {
            self.actions.push(Action::Delete(format!("{DNS_SLICES}/{}", slice.name())));
        }
        self.delete(api, &workload).await
    }

    async fn kube_proxy(&mut self, api: &Api) -> Result<()> {
        if api.get(KUBE_PROXY).await?.is_null() {
            return Ok(());
        }
        let config = api.get(&format!("{CONFIG_MAPS}/kube-proxy")).await?;
        let config = scalars_as_text(config.text(&["data", "config.conf"]))?;
        let used = [
            ("nodePortAddresses", !config.list(&["nodePortAddresses"]).is_empty()),
            ("masqueradeAll", ["iptables", "nftables"].iter().any(|mode| config[mode]["masqueradeAll"] == "true")),
            ("ipvs.scheduler", !["", "rr"].contains(&config.text(&["ipvs", "scheduler"]))),
        ];
        self.unsupported.extend(
            used.iter()
                .filter(|(_, is_used)| *is_used)
                .map(|(field, _)| format!("{field} in the ConfigMap kube-proxy")),
        );
        self.actions.extend([Action::StartOwnProxy, Action::CleanUpKubeProxy]);
        self.delete(api, KUBE_PROXY).await
    }
}

/// Returns the lines of a Corefile that are not part of the default one of kubeadm or k3s.
fn unusual_lines(corefile: &str) -> impl Iterator<Item = String> {
    corefile.lines().filter_map(|line| {
        let words = Vec::from_iter(line.split('#').next()?.split_whitespace().filter(|word| *word != "{"));
        let (first, line) = (*words.first()?, words.join(" "));
        (!USUAL_WORDS.split(' ').any(|word| word == first) && !USUAL_LINES.contains(&line.as_str())).then_some(line)
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn add_on_that_flux_deploys_has_an_owner() {
        let object = serde_json::json!({"metadata": {"labels": {"kustomize.toolkit.fluxcd.io/name": "base"}}});
        assert_eq!(super::owner(&object).as_deref(), Some("Flux Kustomization base"));
    }

    #[test]
    fn only_corefile_lines_added_by_the_user_are_reported_as_unusual() {
        let corefile = ".:53 {\n  errors\n  kubernetes cluster.local {\n    ttl 30\n  }\n  # a comment\n\n  forward . /etc/resolv.conf {\n  }\n  \
                    rewrite  name a b # why\n}\ncorp.example:53 {\n  forward . 192.0.2.53\n}\n";
        assert_eq!(
            Vec::from_iter(super::unusual_lines(corefile)),
            ["rewrite name a b", "corp.example:53", "forward . 192.0.2.53"]
        );
    }
}
