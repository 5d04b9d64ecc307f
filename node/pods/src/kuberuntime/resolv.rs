//! Computes a pod's DNS configuration and hostname from its spec and DNS policy. It does no I/O: the node's own `resolv.conf` is passed in
//! as text.
//!
//! Upstream: `pkg/kubelet/network/dns`.

use k8s_cri::v1::DnsConfig;
use k8s_openapi::api::core::v1::Pod;
use node_core::spec;

/// The most nameservers that the C library uses.
const MAX_NAMESERVERS: usize = 3;
/// The most search domains that Kubernetes allows.
const MAX_SEARCHES: usize = 32;
/// The maximum length of a search domain, in bytes. Some versions of glibc abort if a domain or the search line exceeds its limit.
const MAX_DOMAIN: usize = 253;
const MAX_SEARCH_LINE: usize = 2048;
/// The length in bytes to which a pod's name is truncated when it is used as the pod's hostname. It is the maximum length of a DNS label.
const MAX_HOSTNAME: usize = 63;

/// The DNS settings of the cluster and of this node.
#[derive(Debug, Clone, Default)]
pub struct ClusterDns {
    pub servers: Vec<String>,
    pub domain: String,
    /// The node's `resolv.conf`.
    pub host: String,
    /// The nameservers that replace the node's if a pod can use none of those.
    pub fallback: Vec<String>,
}

/// Reads `nameserver`, `search` and `options` lines.
fn parse(text: &str) -> DnsConfig {
    let mut config = DnsConfig::default();
    for line in text.lines() {
        let mut words = line.split_whitespace();

        match words.next() {
            Some("nameserver") => config.servers.extend(words.next().map(str::to_string)),
            Some("search") => {
                config.searches = words.filter(|s| *s != ".").map(|s| s.trim_end_matches('.').into()).collect();
            }
            Some("options") => words.for_each(|option| set_option(&mut config, option)),
            _ => {}
        }
    }
    config
}

/// Sets a resolver option, replacing an earlier option of the same name.
fn set_option(config: &mut DnsConfig, option: &str) {
    config.options.retain(|o| o.split(':').next() != option.split(':').next());
    config.options.push(option.into());
}

/// Returns the DNS configuration for the pod's `resolv.conf`.
pub(crate) fn dns_config(pod: &Pod, dns: &ClusterDns) -> DnsConfig {
    let mut config = unlimited(pod, dns);
    config.servers.truncate(MAX_NAMESERVERS);
    config.searches.truncate(MAX_SEARCHES);
    config.searches.retain(|domain| domain.len() <= MAX_DOMAIN);
    while config.searches.join(" ").len() > MAX_SEARCH_LINE {
        config.searches.pop();
    }
    config
}

/// Returns the Event messages about the DNS settings that [`dns_config`] omits because they exceed a limit.
pub(crate) fn exceeded_limits(pod: &Pod, dns: &ClusterDns) -> Vec<String> {
    let (wanted, applied) = (unlimited(pod, dns), dns_config(pod, dns));
    let mut messages = Vec::new();
    if wanted.servers != applied.servers {
        let line = applied.servers.join(" ");
        messages.push(format!("Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: {line}"));
    }
    if wanted.searches != applied.searches {
        let line = applied.searches.join(" ");
        messages.push(format!(
            "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: {line}"
        ));
    }
    messages
}

fn unlimited(pod: &Pod, dns: &ClusterDns) -> DnsConfig {
    let mut host = parse(&dns.host);
    if !spec::host_network(pod) {
        // An address such as `fe80::1%eth0` names an interface of the host.
        host.servers.retain(|server| server.parse::<std::net::IpAddr>().is_ok());
        if host.servers.is_empty() {
            // Without any, the runtime may copy the node's file.
            host.servers.clone_from(&dns.fallback);
        }
    }
    let policy = pod.spec.as_ref().and_then(|s| s.dns_policy.as_deref()).unwrap_or("ClusterFirst");
    let cluster_first = match policy {
        "ClusterFirst" => !spec::host_network(pod),
        "ClusterFirstWithHostNet" => true,
        _ => false,
    };
    let mut config = match policy {
        "None" => DnsConfig::default(),
        _ if cluster_first && !dns.servers.is_empty() => {
            let own = format!("{}.svc.{}", spec::namespace(pod), dns.domain);
            let mut searches = vec![own, format!("svc.{}", dns.domain), dns.domain.clone()];
            append(&mut searches, host.searches.iter());
            DnsConfig { servers: dns.servers.clone(), searches, options: vec!["ndots:5".into()] }
        }
        _ => host,
    };
    if let Some(extra) = pod.spec.as_ref().and_then(|s| s.dns_config.as_ref()) {
        append(&mut config.servers, extra.nameservers.iter().flatten());
        append(&mut config.searches, extra.searches.iter().flatten());
        for option in extra.options.iter().flatten() {
            let name = option.name.clone().unwrap_or_default();
            let value = option.value.as_ref().filter(|value| !value.is_empty());
            set_option(&mut config, &value.map_or(name.clone(), |v| format!("{name}:{v}")));
        }
    }
    config
}

fn append<'a>(list: &mut Vec<String>, more: impl Iterator<Item = &'a String>) {
    for item in more {
        if !list.contains(item) {
            list.push(item.clone());
        }
    }
}

/// The pod's host name, and its domain if it has a subdomain.
pub fn hostname(pod: &Pod, cluster_domain: &str) -> (String, Option<String>) {
    let spec = pod.spec.as_ref();
    if let Some(name) = spec.and_then(|s| s.hostname_override.clone()).filter(|n| !n.is_empty()) {
        return (name, None);
    }
    let name = spec.and_then(|s| s.hostname.clone()).filter(|n| !n.is_empty());
    let name = name.unwrap_or_else(|| {
        let name = spec::name(pod);
        name[..name.len().min(MAX_HOSTNAME)].trim_end_matches(['-', '.']).to_string()
    });
    let subdomain = spec.and_then(|s| s.subdomain.clone()).filter(|n| !n.is_empty());
    let domain = subdomain.map(|s| format!("{s}.{}.svc.{cluster_domain}", spec::namespace(pod)));
    (name, domain)
}

/// Returns the hostname to set in the pod's sandbox. Returns an empty string for a `hostNetwork` pod, which uses the node's hostname.
pub(crate) fn kernel_hostname(pod: &Pod, cluster_domain: &str) -> String {
    let as_fqdn = pod.spec.as_ref().and_then(|s| s.set_hostname_as_fqdn) == Some(true);
    match hostname(pod, cluster_domain) {
        _ if spec::host_network(pod) => String::new(),
        (name, Some(domain)) if as_fqdn => format!("{name}.{domain}"),
        (name, _) => name,
    }
}

/// Returns the content of a pod's `/etc/hosts`. `host` is the content of the node's own `/etc/hosts`, which is used for pods on the host
/// network.
pub(crate) fn hosts_file(pod: &Pod, ips: &[String], host: &str, cluster_domain: &str) -> String {
    let mut text = if spec::host_network(pod) {
        format!("# Kubernetes-managed hosts file (host network).\n{host}")
    } else {
        let mut text = String::from(
            "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
             fe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n",
        );
        let (name, domain) = hostname(pod, cluster_domain);
        let names = domain.map_or(name.clone(), |d| format!("{name}.{d}\t{name}"));
        ips.iter().for_each(|ip| text += &format!("{ip}\t{names}\n"));
        text
    };
    let aliases = pod.spec.as_ref().and_then(|s| s.host_aliases.as_deref()).unwrap_or_default();
    if !aliases.is_empty() {
        text += "\n# Entries added by HostAliases.\n";
        for alias in aliases {
            text += &format!("{}\t{}\n", alias.ip, alias.hostnames.clone().unwrap_or_default().join("\t"));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(spec: Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "n"}, "spec": spec})).expect("a pod")
    }

    #[test]
    fn only_host_network_pods_get_link_local_nameservers_with_an_interface_suffix() {
        let dns = ClusterDns { host: "nameserver fe80::1%3\nnameserver 192.0.2.1".into(), ..Default::default() };
        for (host_network, expected) in [(false, "192.0.2.1"), (true, "fe80::1%3 192.0.2.1")] {
            let pod = json!({"spec": {"containers": [], "dnsPolicy": "Default", "hostNetwork": host_network}});
            let pod: Pod = serde_json::from_value(pod).expect("a pod");
            assert_eq!(dns_config(&pod, &dns).servers.join(" "), expected);
        }
    }

    #[test]
    fn dns_config_follows_the_dns_policy_of_the_pod() {
        let host = "nameserver 9.9.9.9\nsearch lan\noptions edns0\n".to_string();
        let dns = ClusterDns {
            servers: vec!["10.43.0.10".into(), "fd43::a".into()],
            domain: "cluster.local".into(),
            host,
            fallback: Vec::new(),
        };
        let check = |spec: Value, expect: &str| {
            let c = dns_config(&pod(spec), &dns);
            assert_eq!(format!("{:?} {:?} {:?}", c.servers, c.searches, c.options), expect);
        };
        let cluster = r#"["10.43.0.10", "fd43::a"] ["n.svc.cluster.local", "svc.cluster.local", "cluster.local", "lan"] ["ndots:5"]"#;
        check(json!({"containers": []}), cluster);
        check(json!({"containers": [], "hostNetwork": true}), r#"["9.9.9.9"] ["lan"] ["edns0"]"#);
        check(json!({"containers": [], "hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"}), cluster);
        check(
            json!({"containers": [], "dnsPolicy": "None", "dnsConfig": {"nameservers": ["1.1.1.1"], "options": [{"name": "ndots", "value": "2"}]}}),
            r#"["1.1.1.1"] [] ["ndots:2"]"#,
        );
    }

    #[test]
    fn hostname_and_domain_come_from_the_pod_spec_and_the_hosts_file_lists_the_pod_ip() {
        let (name, domain) = hostname(&pod(json!({"containers": [], "hostname": "h", "subdomain": "s"})), "c");
        assert_eq!((name.as_str(), domain.as_deref()), ("h", Some("s.n.svc.c")));
        let text = hosts_file(&pod(json!({"containers": []})), &["10.0.0.1".into()], "", "c");
        assert!(text.ends_with("10.0.0.1\tp\n"), "{text}");
    }

    #[test]
    fn search_domains_and_options_from_the_hosts_resolv_conf_are_normalized_and_limited() {
        let options = serde_json::json!([{"name": "edns0", "value": ""}]);
        let pod = serde_json::json!({"spec": {"dnsPolicy": "Default", "dnsConfig": {"options": options}}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let host = format!("search a. . {}\noptions ndots:1 ndots:2", "x".repeat(254));
        let dns = ClusterDns { host, ..Default::default() };
        let config = dns_config(&pod, &dns);
        assert_eq!(config.searches, ["a"]);
        assert_eq!(config.options, ["ndots:2", "edns0"]);
        assert!(exceeded_limits(&pod, &dns)[0].ends_with("search line is: a"));
    }

    #[test]
    fn pod_that_can_use_no_nameserver_of_the_node_gets_the_fallback() {
        let host = "nameserver fe80::1%3\nnameserver wrong".into();
        let dns = ClusterDns { host, fallback: vec!["127.0.0.1".into()], ..Default::default() };
        for (host_network, expected) in [(false, "127.0.0.1"), (true, "fe80::1%3 wrong")] {
            let pod = serde_json::json!({"spec": {"dnsPolicy": "Default", "hostNetwork": host_network}});
            assert_eq!(dns_config(&serde_json::from_value(pod).expect("a pod"), &dns).servers.join(" "), expected);
        }
    }
}
