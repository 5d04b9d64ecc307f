//! Tests of the jumps to Xebec's rules, with the real iptables.

use crate::testbed::{self, Namespace};

const OLD: &str = "-m comment --comment xebec-pods -j";

struct Node {
    namespace: Namespace,
    directory: tempfile::TempDir,
}

impl Node {
    fn new() -> Option<Node> {
        if let Some(reason) = testbed::missing(&["ip", "nft", "iptables"]) {
            testbed_core::skip::because(&reason);
            return None;
        }
        Some(Node { namespace: Namespace::new(), directory: tempfile::tempdir().unwrap() })
    }

    /// Sets up the pod network, and returns the targets of the rules of a chain.
    fn targets_after_a_round(&self, chain: &str) -> String {
        let network = testbed::network(self.directory.path(), &["10.42.0.0/24"]);
        self.namespace.block_on(|| async move { testbed::configure(&network).await }).expect("the network");
        let script = format!("nft list chain ip filter {chain} | awk '/counter/ {{print $NF}}' | xargs");
        self.namespace.sh(&script).trim().to_owned()
    }

    /// Runs iptables with each of the arguments, which `; ` separates.
    fn iptables(&self, arguments: &str) {
        self.namespace.sh(&format!("set -e; iptables {}", arguments.replace("; ", "; iptables ")));
    }
}

#[test]
fn host_without_a_policy_that_drops_gets_no_table() {
    let Some(node) = Node::new() else { return };
    node.targets_after_a_round("FORWARD");
    assert!(!node.namespace.sh("nft list tables").contains("filter"));
    node.iptables("-A FORWARD -j DROP");
    assert_eq!(node.targets_after_a_round("FORWARD"), "drop");
}

#[test]
fn jump_stays_last_also_if_the_owner_appends_a_final_drop() {
    let Some(node) = Node::new() else { return };
    for (arguments, expected) in [
        ("-P FORWARD DROP", "XEBEC-FORWARD"),
        ("-A FORWARD -p tcp -j ACCEPT; -A FORWARD -j DROP", "accept drop XEBEC-FORWARD"),
        ("-I FORWARD -m comment --comment xebec-last -j XEBEC-FORWARD", "accept drop XEBEC-FORWARD"),
        ("-P FORWARD ACCEPT", "accept drop XEBEC-FORWARD"),
    ] {
        node.iptables(arguments);
        assert_eq!(node.targets_after_a_round("FORWARD"), expected, "{arguments}");
    }
    assert_eq!(node.targets_after_a_round("INPUT"), "");
}

#[test]
fn jump_of_0_7_stays_only_before_a_final_drop_and_is_uninstalled() {
    let Some(node) = Node::new() else { return };
    node.iptables(&format!(
        "-N XEBEC-INPUT; -A INPUT {OLD} XEBEC-INPUT; -N XEBEC-INNER-FORWARD; -N mine; -A FORWARD -j mine"
    ));
    node.iptables(&format!("-A mine {OLD} XEBEC-INNER-FORWARD; -A mine -j DROP; -P FORWARD DROP"));
    assert_eq!(node.targets_after_a_round("INPUT"), "");
    assert_eq!(node.targets_after_a_round("mine"), "XEBEC-INNER-FORWARD drop");
    assert_eq!(node.targets_after_a_round("XEBEC-INNER-FORWARD"), "accept accept accept accept");

    let passed = super::passed_drops(&node.namespace.sh("iptables-save -t filter"));
    assert!(matches!(&passed[..], [line] if line.contains("-A FORWARD -d 10.42.0.0/16 -j ACCEPT")), "{passed:?}");

    let agent_dir = node.directory.path().to_owned();
    node.namespace.block_on(|| async move { crate::pod_network::remove(&agent_dir, &[]).await }).expect("removed");
    assert!(!node.namespace.sh("iptables-save").contains("XEBEC"));
}

#[test]
fn jump_is_appended_once_to_a_table_that_iptables_cannot_list() {
    let Some(node) = Node::new() else { return };
    node.iptables("-P INPUT DROP");
    node.namespace.sh("nft 'add rule ip filter INPUT tcp dport { 22, 443 } ct state new accept'");
    assert!(
        !node.namespace.sh("iptables-save -t filter || true").contains("-A INPUT"),
        "this iptables can list the table"
    );
    for _ in 0..2 {
        assert_eq!(node.targets_after_a_round("FORWARD"), "XEBEC-FORWARD");
    }
}
