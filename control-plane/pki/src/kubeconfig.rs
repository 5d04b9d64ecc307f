//! Renders a kubeconfig with one cluster and one user, in which all certificates and keys are embedded.
//!
//! Upstream: `cmd/kubeadm/app/phases/kubeconfig`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::KeyPairPem;
use crate::key_file::pkcs8_as_sec1;

/// Returns a kubeconfig in which `user` authenticates with a client certificate. `name` is used as the name of both the cluster and the
/// context.
pub fn kubeconfig(name: &str, server_url: &str, ca_pem: &str, user: &str, pair: &KeyPairPem) -> String {
    let (ca, certificate, key) = (
        STANDARD.encode(ca_pem),
        STANDARD.encode(&pair.certificate),
        STANDARD.encode(pkcs8_as_sec1(&pair.key).unwrap_or_else(|| pair.key.clone())),
    );
    format!(
        "apiVersion: v1
kind: Config
clusters:
- name: {name}
  cluster:
    certificate-authority-data: {ca}
    server: {server_url}
users:
- name: {user}
  user:
    client-certificate-data: {certificate}
    client-key-data: {key}
contexts:
- name: {name}
  context:
    cluster: {name}
    user: {user}
current-context: {name}
preferences: {{}}
"
    )
}

/// Returns `kubeconfig` with a second context, named `default`, for the given cluster and user. Tools that expect k3s, such as
/// Testcontainers for Java, select the context by that name.
pub(crate) fn with_default_context(kubeconfig: &str, cluster: &str, user: &str) -> String {
    let added = format!("\n- name: default\n  context:\n    cluster: {cluster}\n    user: {user}\ncurrent-context:");
    kubeconfig.replace("\ncurrent-context:", &added)
}

/// The kubeconfig of `kube-public/cluster-info`: where the cluster is and how to trust it, without a user.
pub fn cluster_info(server_url: &str, ca_pem: &str) -> String {
    let ca = STANDARD.encode(ca_pem);
    format!(
        "apiVersion: v1
clusters:
- cluster:
    certificate-authority-data: {ca}
    server: {server_url}
  name: \"\"
contexts: null
current-context: \"\"
kind: Config
preferences: {{}}
users: null
"
    )
}

/// Returns the kubeconfig with its CA replaced by `ca_pem`.
pub fn with_ca(kubeconfig: &str, ca_pem: &str) -> String {
    const FIELD: &str = "certificate-authority-data:";
    let ca = STANDARD.encode(ca_pem);
    let line = |line: &str| match line.split_once(FIELD) {
        Some((indent, _)) => format!("{indent}{FIELD} {ca}\n"),
        None => format!("{line}\n"),
    };
    kubeconfig.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_key_in_a_kubeconfig_has_the_pem_label_ec_private_key() {
        let pair =
            KeyPairPem { certificate: String::new(), key: rcgen::KeyPair::generate().expect("a key").serialize_pem() };
        let text = kubeconfig("a", "https://a:1", "CA", "admin", &pair);
        let label = STANDARD.encode("-----BEGIN EC PRIVATE KEY-----");
        assert!(text.contains(&format!("client-key-data: {label}")));
    }

    #[test]
    fn with_ca_replaces_only_the_ca_of_a_kubeconfig() {
        let before = cluster_info("https://a:1", "OLD");
        assert_eq!(with_ca(&before, "NEW"), cluster_info("https://a:1", "NEW"));
    }
}
