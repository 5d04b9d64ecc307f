//! Tests the manual's user data and its Ansible play. Ansible is real. `sh` stands in for cloud-init, which makes one script of `runcmd`.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tests::{FreshMachine, Network, Process, contains, eventually, python_clients, repository, run};

use super::{INSTALL, WAIT_TIMEOUT};
use crate::packages::Packages;

const TOKEN: &str = "0123456789abcdef0123456789abcdef";
/// A script after which apt has no sources, and finds its lists locked at its first call, as during the daily update.
const BUSY_APT: &str = r#"
: >/etc/apt/sources.list
install /dev/stdin /usr/local/bin/apt-get <<END
#!/usr/bin/python3
import fcntl, os, subprocess, sys
os.remove(__file__)
with open("/var/lib/apt/lists/lock", "w") as lock:
    fcntl.lockf(lock, fcntl.LOCK_EX)
    sys.exit(subprocess.call(["/usr/bin/apt-get", *sys.argv[1:]]))
END
"#;
const ANSIBLE_CONFIG: &str = "
[defaults]
remote_user = root
private_key_file = key
host_key_checking = false
[ssh_connection]
pipelining = true
ssh_args = -F /dev/null -o UserKnownHostsFile=/dev/null
";

/// Returns the rest of the manual's code block that begins with `start`.
fn file_in_manual(start: &str) -> Result<String> {
    let page = fs::read_to_string(repository().join(INSTALL))?;
    let found = page.split_once(start).and_then(|(_, rest)| rest.split_once("```"));
    Ok(found.with_context(|| format!("{INSTALL} has no block {start:?}"))?.0.to_owned())
}

fn run_user_data(network: &Network, machine: &FreshMachine, packages: &Packages) -> Result<()> {
    let served = tempfile::tempdir()?;
    for file in [packages.file("*.deb")?, packages.file("SHA256SUMS")?, repository().join("packaging/install.sh")] {
        fs::copy(&file, served.path().join(file.file_name().context("a file")?))?;
    }
    let address = format!("{}:8080", network.address(1));
    let mut httpd = Command::new("busybox");
    httpd.args(["httpd", "-f", "-p", &address, "-h"]);
    let _running = Process::start(httpd.arg(served.path()), &served.path().join("log"))?;
    eventually("the folder is served", WAIT_TIMEOUT, || Ok(std::net::TcpStream::connect(address.as_str())?))?;
    let script = file_in_manual("#cloud-config\nruncmd:")?
        .replace("\n- ", "\n")
        .replace("https://packages.example.com/xebec", &format!("http://{address}"))
        .replace("=TOKEN", &format!("={TOKEN}"));
    contains(&machine.run(&format!("unset HOME; cd /\n{script}"))?, "This master is ready")
}

#[test]
fn user_data_and_ansible_play_form_a_cluster_while_apt_is_busy() -> Result<()> {
    let (packages, network, libraries) = (Packages::get()?, Network::new()?, python_clients("ansible")?);
    let (empty, home) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let master = FreshMachine::boot_with_runtime(empty.path(), network.host(11)?, "master-1")?;
    let node = FreshMachine::boot_with_runtime(empty.path(), network.host(21)?, "node-1")?;
    master.run(BUSY_APT)?;
    node.run(BUSY_APT)?;
    run_user_data(&network, &master, &packages)?;
    let invocation = master.invocation()?;

    let folder = home.path();
    master.allow_ssh_to(&[&master, &node])?;
    fs::copy(master.path("/root/.ssh/id_ed25519"), folder.join("key"))?;
    fs::copy(packages.file("*.deb")?, folder.join("xebec.deb"))?;
    let hosts = file_in_manual("# hosts.ini\n")?
        .replace("192.0.2.11", &master.host.address.to_string())
        .replace("192.0.2.21", &node.host.address.to_string());
    fs::write(folder.join("hosts.ini"), hosts)?;
    fs::write(folder.join("xebec.yaml"), file_in_manual("# xebec.yaml\n")?)?;
    fs::write(folder.join("token"), TOKEN)?;
    fs::write(folder.join("ansible.cfg"), ANSIBLE_CONFIG)?;
    let mut play = Command::new("python3");
    play.args(["-m", "ansible", "playbook", "-i", "hosts.ini", "xebec.yaml"]).current_dir(folder);
    play.env("HOME", folder).env("PYTHONPATH", libraries).env("LC_ALL", "C.UTF-8");
    run(&mut play, "")?.ok()?;
    master.kubectl("wait --for=condition=Ready node/master-1 node/node-1")?;

    let again = run(&mut play, "")?.ok()?;
    ensure!(again.matches("changed=0").count() == 2, "{again}");
    ensure!(master.invocation()? == invocation, "the play restarted the master");
    Ok(())
}
