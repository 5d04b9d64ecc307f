//! The old cluster's address ranges and flags, as far as its objects reveal them.

use std::collections::{BTreeMap, BTreeSet};

use api_machinery::{ObjectExt, PROTOBUF_MAGIC, is_mirror, parse_stored};
use cluster_settings::{ClusterSettings, EMBEDDED_REGISTRY, Invalid, Values, joined};
use ipnet::IpNet;
use prost::Message;
use serde_json::Value;

/// An error in determining the settings, such as the address ranges, of the cluster that is being imported.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error(transparent)]
    Invalid(#[from] Invalid),
    #[error("{what} is outside of {ranges}: pass the old cluster's range as --{flag}")]
    Outside { what: String, ranges: String, flag: &'static str },
}

/// The hints about the imported cluster's settings that were found in its objects, such as kubeadm's configuration and the flags of its
/// servers. The fields are ordered from the least to the most reliable source.
#[derive(Default)]
pub struct Sources {
    kubeadm: Values,
    /// The flags of k3s servers, and of the static pods of kube-apiserver and kube-controller-manager.
    pub flags: Values,
    /// The names of the flags that each k3s node was started with, keyed by node. The values are not kept, because they may be secrets.
    pub node_flags: BTreeMap<String, BTreeSet<String>>,
    /// The primary and the secondary Service CIDR, read from the stored bitmaps of the IP allocators. Those bitmaps still exist in clusters
    /// that have switched to ServiceCIDR objects.
    service_ranges: [Option<String>; 2],
    in_effect: Values,
    /// The backend that flannel has written into the Nodes. A file of `--flannel-conf` can choose it too.
    flannel_backend: Option<String>,
    pod_cidrs: Vec<IpNet>,
    api_address: Option<std::net::IpAddr>,
}

/// A protobuf message of which only field 2 is decoded. It serves for two types: in the envelope in which Kubernetes stores an object,
/// field 2 is the object, and in a `RangeAllocation` it is the address range.
#[derive(Message)]
struct SecondField {
    #[prost(bytes = "vec", tag = "2")]
    bytes: Vec<u8>,
}

fn texts(list: &[Value]) -> impl Iterator<Item = &str> {
    list.iter().filter_map(Value::as_str)
}

/// Returns the names of the flags in a command line. A flag that passes another flag to a component is listed together with that flag's
/// name, as in `kubelet-arg NAME`.
fn flag_names(line: &[Value]) -> BTreeSet<String> {
    let (mut words, mut names) = (texts(line), BTreeSet::new());
    while let Some(flag) = words.find_map(|word| word.strip_prefix("--")) {
        let mut parts = flag.split('=');
        names.insert(match parts.next().unwrap_or_default() {
            name if name.ends_with("-arg") => {
                let inner = parts.next().or_else(|| words.next()?.split('=').next());
                format!("{name} {}", inner.unwrap_or_default())
            }
            name => name.to_owned(),
        });
    }
    names
}

fn set(values: &mut Values, flag: &str, value: &str) {
    if !value.is_empty() {
        values.insert(flag.to_owned(), value.to_owned());
    }
}

impl Sources {
    pub fn note_range(&mut self, path: &str, stored: &[u8]) {
        let second = |bytes: &[u8]| Some(SecondField::decode(bytes).ok()?.bytes);
        let range = stored.strip_prefix(PROTOBUF_MAGIC).and_then(second);
        let range = range.and_then(|object| String::from_utf8(second(&object)?).ok());
        match (path, range.filter(|range| !range.is_empty())) {
            ("ranges/serviceips", range) => self.service_ranges[0] = range,
            ("ranges/secondaryserviceips", range) => self.service_ranges[1] = range,
            ("ranges/servicenodeports", Some(range)) => set(&mut self.in_effect, "service-node-port-range", &range),
            _ => {}
        }
    }

    pub fn note(&mut self, resource: &str, object: &Value) {
        let spec = |field| texts(object.list(&["spec", field]));
        match (resource, object.namespace(), object.name()) {
            ("servicecidrs", _, "kubernetes") => set(&mut self.in_effect, "service-cidr", &joined(spec("cidrs"))),
            ("services", "kube-system", "kube-dns") => {
                set(&mut self.in_effect, "cluster-dns", &joined(spec("clusterIPs")))
            }
            ("services", "default", "kubernetes") => {
                self.api_address = object.text(&["spec", "clusterIP"]).parse().ok()
            }
            ("configmaps", "kube-system", "kubeadm-config") => {
                let text = object.text(&["data", "ClusterConfiguration"]);
                let (config, _) = api_server::parse_yaml(text.as_bytes()).unwrap_or_default();
                for (flag, field) in
                    [("cluster-cidr", "podSubnet"), ("service-cidr", "serviceSubnet"), ("cluster-domain", "dnsDomain")]
                {
                    set(&mut self.kubeadm, flag, config.text(&["networking", field]));
                }
            }
            ("pods", "kube-system", _)
                if is_mirror(object)
                    && matches!(object.label("component"), Some("kube-apiserver" | "kube-controller-manager")) =>
            {
                for container in object.list(&["spec", "containers"]) {
                    self.note_flags(container.list(&["command"]));
                    self.note_flags(container.list(&["args"]));
                }
            }
            ("nodes", ..) => {
                self.pod_cidrs.extend(spec("podCIDRs").filter_map(|cidr| cidr.parse::<IpNet>().ok()));
                if let Some(backend) = object.annotation("flannel.alpha.coreos.com/backend-type") {
                    self.flannel_backend = Some(backend.to_owned());
                }
                let line = object.annotation("k3s.io/node-args").and_then(|json| parse_stored(json.as_bytes()));
                if let Some(Value::Array(line)) = &line {
                    self.node_flags.insert(object.name().to_owned(), flag_names(line));
                }
                if let Some(Value::Array(line)) = line.filter(|line| line[0] == "server") {
                    self.note_flags(&line);
                }
            }
            _ => {}
        }
    }

    /// Records the flags in the command line of one of the old cluster's components. The values of a repeated flag are joined by commas.
    fn note_flags(&mut self, line: &[Value]) {
        let (mut words, mut flags) = (texts(line).peekable(), Values::new());
        while let Some(word) = words.next() {
            let Some(flag) = word.strip_prefix("--") else {
                continue;
            };
            let apart = || (flag, words.next_if(|next| !next.starts_with("--")).unwrap_or("true"));
            let (flag, value) = match flag.split_once('=').unwrap_or_else(apart) {
                ("kube-apiserver-arg", inner) => inner.split_once('=').unwrap_or((inner, "true")),
                own => own,
            };
            let held = flags.entry(flag.trim_start_matches('-').to_owned());
            held.and_modify(|held| *held = format!("{held},{value}")).or_insert_with(|| value.to_owned());
        }
        self.flags.extend(flags);
    }

    pub fn settings(&self, is_k3s: bool, given: &Values) -> Result<ClusterSettings, SettingsError> {
        let mut values = self.kubeadm.clone();
        for flag in ["cluster-cidr", "service-cidr", "cluster-dns", "cluster-domain"] {
            set(&mut values, flag, self.flag(flag));
        }
        set(&mut values, "service-cidr", &joined(self.service_ranges.iter().flatten()));
        for cidr in &self.pod_cidrs {
            let family = if cidr.addr().is_ipv4() { 4 } else { 6 };
            values.insert(format!("node-cidr-mask-size-ipv{family}"), cidr.prefix_len().to_string());
        }
        values.extend(self.in_effect.clone());
        values.extend(self.network(is_k3s));
        values.extend(given.clone());
        let settings = ClusterSettings::new(&values, false)?;
        let inside = |flag, ranges: &[IpNet], what: &str, used: &IpNet| {
            if ranges.iter().any(|range| range.contains(used)) {
                Ok(())
            } else {
                Err(SettingsError::Outside { what: format!("{what} {used}"), ranges: joined(ranges), flag })
            }
        };
        for cidr in &self.pod_cidrs {
            inside("cluster-cidr", &settings.cluster_cidrs, "a Node's podCIDR", cidr)?;
        }
        if let Some(address) = self.api_address {
            inside("service-cidr", &settings.service_cidrs, "the Service `kubernetes` at", &address.into())?;
        }
        Ok(settings)
    }

    /// Whether k3s' `--disable` names this component.
    pub fn disables(&self, component: &str) -> bool {
        self.flag("disable").split(',').any(|name| name.trim() == component)
    }

    fn flag(&self, name: &str) -> &str {
        self.flags.get(name).map_or("", String::as_str)
    }

    /// Returns the value of a flag that is no list. k3s records its configuration file and then its command line, and the last value counts.
    fn last(&self, name: &str) -> &str {
        self.flag(name).rsplit(',').next().unwrap_or_default()
    }

    /// Returns the network settings for the new cluster. Xebec takes over the network functions that were built into the k3s process.
    /// Network components that ran in pods keep running, so Xebec's counterparts of them are turned off.
    fn network(&self, is_k3s: bool) -> Values {
        let mut values = Values::new();
        let asked = self.last("flannel-backend");
        let backend = match self.flannel_backend.as_deref().unwrap_or(asked) {
            _ if !is_k3s || asked == "none" => "none",
            "wireguard-native" | "wireguard" => "wireguard",
            "host-gw" => "routes",
            _ => "vxlan",
        };
        set(&mut values, "network-backend", backend);
        for flag in ["disable-kube-proxy", "disable-network-policy"] {
            values.insert(flag.into(), (!is_k3s || self.last(flag) == "true").to_string());
        }
        if is_k3s && self.last(EMBEDDED_REGISTRY) == "true" {
            set(&mut values, EMBEDDED_REGISTRY, "true");
        }
        let dns = self.disables("coredns").then_some("coredns");
        let service_lb = (!is_k3s || self.disables("servicelb")).then_some("servicelb");
        set(&mut values, "disable", &joined(dns.into_iter().chain(service_lb)));
        values
    }
}
