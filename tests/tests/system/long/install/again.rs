//! Tests the commands on a master that is installed already: further installations, and rollbacks of a version that does not start.

use anyhow::{Result, ensure};
use tests::{FreshMachine, Network, binary, contains, eventually};

use super::WAIT_TIMEOUT;

const INSTALL: &str = "xebec install server --disable-agent --token 0123456789abcdef0123456789abcdef";
const ROTATION: &str = "/var/lib/xebec/server/key-rotation";
/// A script that keeps the installed binary as the previous one, and replaces it by another build whose service never starts.
const BREAK: &str = r"
cd /usr/local/bin; cp xebec xebec.previous; cp xebec next; echo >>next; mv next xebec
printf '[Service]\nExecStartPre=cmp /usr/local/bin/xebec /usr/local/bin/xebec.previous' >/etc/systemd/system/xebec-server.service.d/break.conf
systemctl daemon-reload; ! systemctl restart xebec-server
";

fn boot(network: &Network, number: u8) -> Result<FreshMachine> {
    let machine = FreshMachine::boot(network.host(10 + number)?, &format!("master-{number}"))?;
    machine.give(&binary()?)?;
    machine.run("mv xebec /usr/local/bin")?;
    Ok(machine)
}

#[test]
fn another_installation_applies_what_is_asked_or_fails_and_never_replaces_the_cluster() -> Result<()> {
    let network = Network::new()?;
    let [first, second] = [boot(&network, 1)?, boot(&network, 2)?];
    first.run(&format!("umask 027; {INSTALL} --data-dir /srv/xebec"))?;
    first.run("stat -c %a /etc/xebec | grep 755; grep 127.0.0.1 .kube/config")?;
    let started = first.invocation()?;
    first.run(INSTALL)?;
    ensure!(first.invocation()? == started, "a repeated call has restarted the service");

    let printed = first.run("echo 'tls-san: [cluster.example.com]' | xebec install server --config /dev/stdin")?;
    contains(&printed, "These settings have changed: tls-san.")?;
    contains(&first.fail("xebec install server --data-dir /srv/other")?, "this master's cluster is in /srv/xebec")?;
    first.run("test ! -e /var/lib/xebec; test ! -e /srv/other")?;
    for edit in ["echo 'https-port: 6444' >>/etc/xebec/server.yaml", "echo K3S_DEBUG=true >/etc/xebec/server.env"] {
        let before = first.invocation()?;
        first.run(&format!("{edit}; xebec install server"))?;
        ensure!(first.invocation()? != before, "this was not applied: {edit}");
    }

    let url = format!("https://{}:6444", first.host.address);
    let printed = first.fail(&format!("xebec install agent --server {url}"))?;
    ensure!(printed.contains("is a node already") && !printed.contains("--purge"), "{printed}");
    second.run(INSTALL)?;
    contains(&second.fail(&format!("{INSTALL} --join {url}"))?, "in another cluster")?;
    second.run(&format!("xebec cluster rejoin --join {url} --token 0123456789abcdef0123456789abcdef"))?;
    second.run(&format!("{INSTALL} --join {url}"))?;
    contains(&second.run("xebec uninstall --purge 2>&1")?, "this master's copy of the datastore")?;

    // A machine with files of k3s gets the guard at the next start, and keeps it for as long as its data.
    let guard = "/etc/systemd/system/k3s-xebec-guard.service";
    first.run(&format!("test ! -e {guard}; mkdir -p /var/lib/rancher/k3s/{{server,storage/pvc-1}}"))?;
    first.run(&format!("systemctl restart xebec-server; xebec uninstall; test -f {guard} -a ! -s {guard}"))?;
    let printed = first.run(&format!("xebec uninstall --purge 2>&1; test ! -e {guard}"))?;
    contains(&printed, "/var/lib/rancher/k3s is k3s'")?;
    contains(&printed, "its last master")
}

#[test]
fn setting_that_the_files_lack_is_removed_only_on_request_and_one_that_cannot_take_effect_is_rejected() -> Result<()> {
    let network = Network::new()?;
    let machine = boot(&network, 1)?;
    let install = |text: &str| format!("echo '{text}' | {INSTALL} 2>&1 --config /dev/stdin");
    let has = |text: &str| machine.run(&format!("grep -q '{text}' /etc/xebec/server.yaml")).is_ok();
    let full = install(
        "{kube-apiserver-arg: [token-auth-file=/root/tokens, request-timeout=90s], cluster-cidr: 10.52.0.0/16}",
    );
    let short = install("kube-apiserver-arg: [request-timeout=90s]");
    machine.run("echo secret,user,1 >tokens")?;
    machine.run(&format!("{full} --kubernetes-version 1.37 --agent-token first-0123456789abcdef"))?;
    contains(&machine.fail(&short)?, "token-auth-file")?;
    contains(&machine.fail(&format!("{} --prune", install("")))?, "has no setting")?;
    machine.fail(&format!("{short} --prune --skip-checks --cluster-domain other"))?;
    ensure!(has("token-auth-file"));

    let change = |flag: &str| format!("xebec install server {flag}");
    contains(&machine.fail(&change("--kubernetes-version 1.38"))?, "`xebec cluster kubernetes-version 1.38`")?;
    contains(&machine.fail(&change("--embedded-registry"))?, "`xebec cluster settings --set embedded-registry=true`")?;
    contains(&machine.fail(&change("--agent-token second-0123456789abcdef"))?, "`xebec token rotate --agent`")?;
    machine.run(&change("--network-backend vxlan"))?;
    machine.run("xebec cluster settings --set network-backend=routes")?;
    machine.run("xebec token rotate --agent --new-token second-0123456789abcdef")?;
    eventually("the first run's values pass with warnings", WAIT_TIMEOUT, || {
        let printed = machine.run(&format!("{full} --agent-token first-0123456789abcdef"))?;
        contains(&printed, "--token has no effect; `xebec token rotate`")?;
        contains(&printed, "--agent-token has no effect")?;
        contains(&printed, "--network-backend has no effect, because the cluster has routes")
    })?;
    machine.run(&format!("{}; xebec status", change("--agent-token second-0123456789abcdef")))?;
    machine.run("sed -i s/second-/third-/ /etc/xebec/server.yaml; systemctl restart xebec-server")?;
    eventually("the edit is noticed", WAIT_TIMEOUT, || {
        contains(&machine.fail("xebec status")?, "token rotate --agent")
    })?;
    machine.run("xebec token rotate --agent --new-token third-0123456789abcdef")?;
    eventually("the check passes", WAIT_TIMEOUT, || machine.run("xebec status"))?;

    // Version 0.7 has kept this record.
    let printed = machine.run(&format!("touch /etc/xebec/server.sources.json; {short} --prune"))?;
    contains(&printed, "the cluster's agent token stays valid")?;
    ensure!(printed.lines().any(|line| line.contains("stay until") && line.contains("cluster-cidr")), "{printed}");
    ensure!(!has("token-auth-file") && has("90s") && has("10.52.0.0"));
    machine.run("test ! -e /etc/xebec/server.sources.json")?;

    let printed = machine.run("SUDO_UID=1000 xebec install server")?;
    ensure!(printed.contains("sudo kubectl get nodes") && !printed.contains("--token has no effect"), "{printed}");
    let s3 = "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b xebec install server --etcd-s3 --etcd-s3-bucket b";
    contains(&machine.fail(s3)?, "does not get AWS_ACCESS_KEY_ID from this shell")?;

    machine.run("echo 'disable-agent: true' >>/etc/xebec/server.yaml; xebec uninstall")?;
    machine.run("rm -r /etc/xebec; xebec uninstall --purge; test ! -e /var/lib/xebec").map(drop)
}

#[test]
fn folders_of_other_programs_in_the_data_directory_are_reported_and_not_purged() -> Result<()> {
    let network = Network::new()?;
    let machine = boot(&network, 1)?;
    machine.run("cd /srv; mkdir server agent; touch server/main.py agent/main.py")?;
    let printed = machine.run("xebec check server --disable-agent --data-dir /srv")?;
    contains(&printed, "/srv/server has files that are not Xebec's")?;
    machine.run("xebec halt --purge --data-dir /srv; ls /srv/server/main.py /srv/agent/main.py").map(drop)
}

#[test]
fn halt_and_purge_name_the_data_that_they_do_not_reach() -> Result<()> {
    let network = Network::new()?;
    let machine = boot(&network, 1)?;
    machine.run(&format!("{INSTALL} --no-start --data-dir /srv/xebec; echo /srv/xebec >/etc/xebec/server.data-dir"))?;
    contains(&machine.run("xebec halt 2>&1")?, "nothing is stopped")?;
    machine.run("mkdir -p /srv/old/server/store; touch /srv/old/server/store/store.json; echo /srv/old >/etc/xebec/server.data-dir")?;
    contains(&machine.fail("xebec uninstall --purge")?, "xebec halt --purge --data-dir /srv/old")?;
    machine.run(
        "echo /srv/xebec >/etc/xebec/server.data-dir; mkdir -p /srv/xebec; ln -s /srv/old/server /srv/xebec/server",
    )?;
    for _attempt in 0..2 {
        contains(&machine.fail("xebec uninstall --purge")?, "/srv/old/server (linked from /srv/xebec/server)")?;
    }
    machine.run("rm /srv/xebec/server /srv/old/server/store/store.json")?;
    contains(&machine.run("xebec uninstall --purge 2>&1")?, "is not deleted")
}

#[test]
fn only_the_first_installation_reads_the_files_for_k3s_and_status_shows_why_the_service_exits() -> Result<()> {
    let network = Network::new()?;
    let machine = boot(&network, 1)?;
    machine.run(
        "mkdir -p /etc/rancher/node /etc/rancher/k3s /var/lib/rancher/k3s/server/manifests
        install -D /dev/null /var/lib/rancher/k3s/server/static/charts/shop.tgz
        echo 'cluster-cidr: 10.52.0.0/16' >/etc/rancher/k3s/config.yaml
        echo '{apiVersion: v1, kind: Namespace, metadata: {name: shop}}' >/var/lib/rancher/k3s/server/manifests/shop.yaml",
    )?;
    machine
        .fail(&format!("echo 'token-auth-file: /missing' >>/etc/rancher/k3s/config.yaml; {INSTALL} --skip-checks"))?;
    machine.run(&format!("sed -i /missing/d /etc/rancher/k3s/config.yaml; {INSTALL}"))?;
    contains(&machine.run("xebec cluster settings")?, "10.52.0.0/16")?;
    machine.run("cd /var/lib/xebec/server; test -f manifests/shop.yaml; test -f static/charts/shop.tgz")?;
    let started = machine.invocation()?;
    machine.run(&format!("echo 'https-listen-port: 6444' >/etc/rancher/k3s/config.yaml; {INSTALL}"))?;
    ensure!(machine.invocation()? == started, "a later installation has read k3s' file");
    contains(&machine.fail("setpriv --reuid=65534 xebec check")?, "sudo")?;

    machine.run("echo 'etcd-snapshot-retention: lots' >>/etc/xebec/server.yaml; ! systemctl restart xebec-server")?;
    eventually("status names the key", WAIT_TIMEOUT, || {
        contains(&machine.fail("xebec status")?, "etcd-snapshot-retention")
    })
}

#[test]
fn installation_of_a_machine_that_waits_for_its_master_can_be_repeated_without_the_token() -> Result<()> {
    let network = Network::new()?;
    let machine = boot(&network, 1)?;
    let absent = network.host(12)?;
    machine.run(&format!("{INSTALL} --join https://{}:6443; grep 127.0.0.1:6443 .kube/config", absent.address))?;
    eventually("a further call restarts nothing", WAIT_TIMEOUT, || {
        let started = machine.invocation()?;
        contains(&machine.run("xebec install server")?, "joins as soon as")?;
        ensure!(machine.invocation()? == started);
        Ok(())
    })
}

#[test]
fn older_binary_is_not_installed_over_a_running_service_and_a_package_replaces_it() -> Result<()> {
    let (network, usr) = (Network::new()?, super::changes::programs()?);
    let machine = FreshMachine::boot_with_runtime(usr.path(), network.host(11)?, "master-1")?;
    // Python stands in for a later Xebec, because it prints a higher version in the same form.
    machine.run(&format!(
        r#"{INSTALL} --no-start; later=/etc/systemd/system/xebec-server.service.d/later.conf
        printf '[Service]\nType=exec\nExecStart=\nExecStart=python3 -c "import signal; signal.pause()"' >$later
        systemctl daemon-reload; systemctl start xebec-server; rm $later"#
    ))?;
    contains(&machine.fail("xebec install server")?, "the service runs Xebec 3.")?;
    machine.run("systemctl stop xebec-server; xebec install server")?;

    machine.run("cp /usr/local/bin/xebec /usr/bin; sed s,/usr/local,/usr, /etc/systemd/system/xebec-server.service >/lib/systemd/system/xebec-server.service")?;
    machine.run("/usr/bin/xebec install server; test $(readlink /usr/local/bin/xebec) = /usr/bin/xebec").map(drop)
}

#[test]
fn node_keeps_its_service_if_the_master_that_it_is_to_join_does_not_respond() -> Result<()> {
    let network = Network::new()?;
    let machine = boot(&network, 1)?;
    let absent = network.host(12)?;
    machine.run(&format!("xebec install agent --no-start --server https://{}:6443", absent.address))?;
    // An agent writes this file once it has joined.
    machine.run("echo /var/lib/xebec >/etc/xebec/agent.data-dir")?;
    let promote = "xebec install server --skip-checks --token 0123456789abcdef0123456789abcdef";
    contains(&machine.fail(promote)?, "to become a master it must reach")?;
    machine.run("systemctl is-enabled xebec-agent; test ! -e /etc/xebec/server.yaml").map(drop)
}

#[test]
fn master_whose_restore_was_interrupted_does_not_replace_the_cluster_at_a_later_start() -> Result<()> {
    let network = Network::new()?;
    let [first, second, third] = [boot(&network, 1)?, boot(&network, 2)?, boot(&network, 3)?];
    first.run(INSTALL)?;
    for other in [&second, &third] {
        other.run(&format!("{INSTALL} --join https://{}:6443", first.host.address))?;
    }
    eventually("all vote", WAIT_TIMEOUT, || first.run("xebec status"))?;
    first.run("xebec snapshot save /root/snapshot")?;
    let restore = "xebec cluster restore /root/snapshot --replace";
    let drop_ins = "/etc/systemd/system/xebec-server.service.d";
    first.run(&format!(
        "mkdir -p {drop_ins}; printf '[Unit]\\nRefuseManualStart=yes' >{drop_ins}/no.conf; systemctl daemon-reload"
    ))?;
    contains(&first.fail(restore)?, "The snapshot is restored")?;

    first.run(&format!("rm {drop_ins}/no.conf; systemctl daemon-reload; systemctl start --no-block xebec-server"))?;
    eventually("it waits", WAIT_TIMEOUT, || contains(&first.fail("xebec status")?, "the cluster has a quorum"))?;
    second.run("xebec status --check api")?;

    second.run("xebec member remove master-1")?;
    first.run(&format!("xebec cluster rejoin --join https://{}:6443", second.host.address))?;
    eventually("all vote again", WAIT_TIMEOUT, || first.run("xebec status"))?;
    first.run(restore)?;
    eventually("the others stop", WAIT_TIMEOUT, || contains(&second.fail("xebec status")?, "cluster rejoin"))
}

#[test]
fn rollback_brings_back_a_master_that_does_not_start_whether_or_not_another_serves() -> Result<()> {
    let network = Network::new()?;
    let [first, second, third] = [boot(&network, 1)?, boot(&network, 2)?, boot(&network, 3)?];
    first.run(INSTALL)?;
    first.run(BREAK)?;
    first.run(&format!("touch {ROTATION}"))?;
    contains(&first.fail("xebec upgrade --rollback")?, "again to completion")?;
    contains(&first.run("xebec upgrade --rollback --dry-run --force")?, " -> ")?;
    first.run(&format!("rm {ROTATION}"))?;
    contains(&first.run("xebec upgrade --rollback")?, "Only this machine is rolled back")?;
    first.run("xebec status --check api")?;

    for other in [&second, &third] {
        other.run(&format!("{INSTALL} --join https://{}:6443", first.host.address))?;
    }
    eventually("all vote", WAIT_TIMEOUT, || first.run("xebec status"))?;
    first.allow_ssh_to(&[&second, &third])?;
    second.run(BREAK)?;
    third.run("cd /usr/local/bin; cp xebec xebec.previous; cp xebec next; echo >>next; mv next xebec")?;
    third.run("systemctl restart xebec-server")?;
    let rollback = "xebec upgrade --rollback --settle 0s";
    contains(&first.fail(&format!("{rollback} --skip master-2 --timeout 1s"))?, "would break quorum")?;
    for (master, name) in [(&second, "master-2"), (&third, "master-3")] {
        master.run(&format!("touch {ROTATION}"))?;
        contains(&first.fail(rollback)?, &format!("{name}: a rotation of the root key or the server token"))?;
        contains(&first.run(&format!("{rollback} --dry-run --force"))?, "2. master-3")?;
        master.run(&format!("rm {ROTATION}"))?;
    }
    let printed = first.run(rollback)?;
    contains(&printed, "1. master-2")?;
    ensure!(printed.matches(": healthy").count() == 2, "{printed}");

    // As if the last upgrade had left this master out.
    third.run(r"cd /usr/local/bin; printf '#!/bin/sh\necho xebec 0.1.0' >old; chmod +x old; mv old xebec.previous")?;
    contains(&first.run(rollback)?, "master-3: stays on")?;
    contains(&third.run("xebec --version")?, env!("CARGO_PKG_VERSION"))?;
    contains(&third.run("xebec uninstall; xebec uninstall --purge 2>&1")?, "xebec member remove NAME")
}

#[test]
fn installation_with_join_fails_on_a_restored_copy_of_that_cluster() -> Result<()> {
    let network = Network::new()?;
    let original = boot(&network, 1)?;
    let copy = boot(&network, 2)?;
    original.run("xebec install server --disable-agent; xebec snapshot save saved")?;
    copy.give(&original.home().join("saved"))?;
    copy.give(&original.path("/var/lib/xebec/server/token"))?;
    copy.run(r#"xebec cluster restore saved --test-copy --token "$(cat token)""#)?;
    let join = format!("xebec install server --disable-agent --join https://{}:6443", original.host.address);
    contains(&copy.fail(&join)?, "in another cluster")?;
    contains(&copy.fail("xebec check")?, "xebec cluster rejoin")
}
