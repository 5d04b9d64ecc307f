//! Tests that `xebec install` changes a machine that runs pods completely or not at all: its settings, role, name and cluster.

use std::fs;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tests::{FreshMachine, Network, binary, contains, eventually, kubectls};

use super::WAIT_TIMEOUT;

const TOKEN: &str = "0123456789abcdef0123456789abcdef";
/// A script after which this machine cannot connect to the peer port of any other.
const CLOSE_PEER_PORT: &str = "nft 'add table inet own; add chain inet own out { type filter hook output priority 0; }
add rule inet own out tcp dport 2380 drop'";
/// A script that leaves what a stopped k3s does.
const STOPPED_K3S: &str = r"
printf '[Service]\nExecStart=k3s server\n[Install]\nWantedBy=multi-user.target\n' >/etc/systemd/system/k3s.service
systemctl enable k3s; ip link add cni0 type bridge; ip address add 10.42.0.1/24 dev cni0; ip link set cni0 up
";

/// A script after which `systemctl show` is killed once if `/run/signal` exists.
const KILLED_SYSTEMCTL: &str = r#"
real=$(command -v systemctl); mv $real $real.real
printf '#!/bin/sh\n[ "$1" = show ] && rm /run/signal 2>/dev/null && kill $$\nexec $0.real "$@"\n' >$real; chmod +x $real
"#;

/// Returns a folder that adds Xebec and kubectl to a machine's `/usr`.
pub(super) fn programs() -> Result<TempDir> {
    let usr = tempfile::tempdir()?;
    fs::create_dir_all(usr.path().join("local/bin"))?;
    fs::copy(binary()?, usr.path().join("local/bin/xebec"))?;
    fs::copy(kubectls().pop().context("no kubectl")?, usr.path().join("local/bin/kubectl"))?;
    Ok(usr)
}

fn url(master: &FreshMachine) -> String {
    format!("https://{}:6443", master.host.address)
}

/// Returns a script that runs `command`, and stops it once it has printed `text`, as an operator would who has seen enough.
fn interrupted(command: &str, text: &str) -> String {
    format!(
        "{command} >said 2>&1 &
        until grep -q '{text}' said || ! kill -0 $!; do sleep 0.2; done
        kill -HUP $! || true; status=0; wait $! || status=$?; cat said; exit $status"
    )
}

#[test]
fn node_whose_new_setting_or_role_does_not_work_is_changed_back() -> Result<()> {
    let (network, usr) = (Network::new()?, programs()?);
    let boot = |last, name| FreshMachine::boot_with_runtime(usr.path(), network.host(last)?, name);
    let (master, node) = (boot(11, "master-1")?, boot(21, "node-1")?);
    master.run(&format!("xebec install server --disable-agent --token {TOKEN}"))?;
    let join = format!("xebec install agent --server {} --token {TOKEN}", url(&master));
    node.run(STOPPED_K3S)?;
    let printed = node.fail(&join)?;
    ensure!(printed.matches("fix:").count() == 1 && printed.contains("`systemctl disable k3s`, reboot"), "{printed}");
    contains(&node.fail(&format!("systemctl disable k3s; {join}"))?, "the bridge cni0")?;
    node.run("ip link delete cni0")?;
    contains(&node.fail(&format!("{join} --node-ip 192.0.2.99"))?, "does not have 192.0.2.99")?;
    contains(&node.run(&join)?, "This node has joined")?;

    let files = "cd /etc/xebec; grep -r . | sort";
    let before = node.run(files)?;
    let printed = node.fail(&interrupted(&format!("{join} --snapshotter stargz"), "Waiting: .*runtime"))?;
    contains(&printed, "The previous configuration was restored")?;
    ensure!(node.run(files)? == before);
    contains(&node.run(&join)?, "--token has no effect")?;
    master.kubectl("delete node node-1")?;
    contains(&node.run(&join)?, "This node has joined")?;

    // The former containerd keeps running, and the signal also ends the undo's first question to systemd.
    node.run(KILLED_SYSTEMCTL)?;
    let change = interrupted(&format!("{join} --default-runtime nvidia"), "Waiting: .*no handler nvidia");
    let printed = node.fail(&change.replace("kill -HUP", "touch /run/signal; kill -HUP"))?;
    contains(&printed, "The previous configuration was restored")?;
    ensure!(node.run(files)? == before);
    node.run("test ! -e /run/signal")?;

    master.run(CLOSE_PEER_PORT)?;
    let promote = format!("xebec install server --token {TOKEN}");
    contains(&node.fail(&interrupted(&promote, "no leader has reached it"))?, "This machine is a node again")?;
    ensure!(node.run(files)? == before);
    node.run("test ! -e /var/lib/xebec/server; xebec install agent")?;
    ensure!(master.run("xebec member list")?.matches(":2380").count() == 1);

    // Nor does a command that was killed keep the next one from going back, which no third one disturbs.
    let killed = interrupted(&promote, "no leader has reached it");
    node.fail(&killed.replace("kill -HUP", &format!("{promote} 2>&1 | grep -q 'is running' && kill -KILL")))?;
    contains(&node.fail(&interrupted(&promote, "no leader has reached it"))?, "This machine is a node again")?;
    node.run("test ! -e /var/lib/xebec/server; xebec install agent")?;

    // The cluster keeps a setting that it did not get from the flag that is undone.
    master.run("xebec cluster settings --set network-backend=routes")?;
    let change = "xebec install server --disable-agent=false --network-backend routes --snapshotter stargz --write-kubeconfig-mode 644";
    contains(&master.fail(&interrupted(change, "The API is ready"))?, "The previous configuration was restored")?;
    master.run("xebec cluster settings | grep 'network-backend *routes'")?;
    master.run("test $(stat -c %a /etc/xebec/admin.kubeconfig) = 600")?;

    master.run("xebec install server --write-kubeconfig /srv/admin.yaml --write-kubeconfig-mode 644")?;

    // A master that votes is never undone, even if its node fails.
    master.run("nft delete table inet own")?;
    let printed = node.fail(&interrupted(&format!("{promote} --snapshotter stargz"), "The API is ready"))?;
    contains(&printed, "This machine stays a master")?;
    contains(&master.run("xebec member list")?, " voter ")?;

    master.run("test $(stat -c %a /srv/admin.yaml) = 644; systemctl stop xebec-server; xebec uninstall --purge")?;
    master.run("test $(stat -c %a /srv/admin.yaml) = 600").map(drop)
}

#[test]
fn node_takes_another_cluster_or_name_at_once_or_stays_as_it_is() -> Result<()> {
    let (network, usr) = (Network::new()?, programs()?);
    let boot = |last, name| FreshMachine::boot_with_runtime(usr.path(), network.host(last)?, name);
    let [old, new] = [boot(11, "old")?, boot(12, "new")?];
    let node = boot(21, "node-1")?;
    for master in [&old, &new] {
        master.run(&format!("xebec install server --disable-agent --token {TOKEN}"))?;
    }
    node.run(&format!("xebec install agent --server {} --token {TOKEN}", url(&old)))?;
    let token = new.run("xebec token create")?;
    let go = format!("xebec install agent --server {} --token {}", url(&new), token.trim());

    new.run("systemctl stop xebec-server")?;
    contains(&node.fail(&go)?, "nothing was installed")?;
    contains(&node.fail(&format!("{go} --skip-checks"))?, "The previous configuration was restored")?;
    node.run("! grep -ra K10 /etc/xebec /proc/$(systemctl show --value --property MainPID xebec-agent)/environ")?;
    new.run("systemctl start xebec-server")?;
    let shared = format!("xebec install agent --server {} --token {TOKEN} --node-name other --skip-checks", url(&new));
    contains(&node.fail(&shared)?, "The previous configuration was restored")?;

    contains(&node.run(&go)?, "This node has joined")?;
    node.run(&format!("! grep {} /var/lib/xebec/agent/pki/servers", old.host.address))?;
    contains(&node.fail("xebec install agent --node-name node-2")?, "add --node-name node-1")?;
    contains(&node.fail(&format!("hostname node-2; xebec install agent --token {TOKEN}"))?, "add --node-name node-1")?;
    contains(&node.run(&format!("xebec install agent --node-name node-2 --token {TOKEN}"))?, "This node has joined")?;
    contains(&new.run("xebec status || true")?, "node-2")
}

#[test]
fn node_is_changed_while_its_master_has_no_quorum_and_an_undone_master_leaves_no_node() -> Result<()> {
    let (network, usr) = (Network::new()?, programs()?);
    let boot = |last, name| FreshMachine::boot_with_runtime(usr.path(), network.host(last)?, name);
    let [first, second, third, node] =
        [boot(11, "master-1")?, boot(12, "master-2")?, boot(13, "master-3")?, boot(21, "node-1")?];
    let install = format!("xebec install server --disable-agent --token {TOKEN}");
    first.run(&format!("{install} --cluster-cidr 10.52.0.0/16"))?;
    node.run(&format!("xebec install agent --server {} --token {TOKEN}", url(&first)))?;
    contains(&first.run("xebec install server --https-port 7443")?, "warning: the API has moved")?;
    first.run("xebec install server --https-port 6443")?;

    let change = "xebec install server --disable-agent=false --cluster-cidr 10.52.0.0/15";
    let registered = "kubectl get node master-1 || ! kill -0 $!";
    let undone = interrupted(change, "The API is ready")
        .replace("kill -HUP", &format!("until {registered}; do sleep 0.1; done; kill -HUP"));
    let printed = first.fail(&undone)?;
    contains(&printed, "The previous configuration was restored")?;
    contains(&printed, "The cluster keeps its new address ranges")?;
    ensure!(!first.kubectl("get nodes")?.contains("master-1"));

    for other in [&second, &third] {
        other.run(&format!("{install} --join {}", url(&first)))?;
    }
    eventually("the node knows all masters", WAIT_TIMEOUT, || {
        first.run("xebec status --check api")?;
        node.run("test $(wc -l </var/lib/xebec/agent/pki/servers) -ge 3")
    })?;
    first.run(CLOSE_PEER_PORT)?;
    first.run(
        "nft 'add chain inet own in { type filter hook input priority 0; }; add rule inet own in tcp dport 2380 drop'",
    )?;
    contains(&node.run("xebec install agent --max-pods 50")?, "This node has joined")
}
