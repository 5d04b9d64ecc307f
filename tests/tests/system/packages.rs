//! Tests the Xebec packages in the directory that `XEBEC_PACKAGES` names. They are built by `scripts/build-test-packages.sh` or by `make
//! package`.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::{Process, contains, ensure_root_in_sandbox, eventually, free_port, repository, run};

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

pub struct Packages(PathBuf);

impl Packages {
    pub fn get() -> Result<Self> {
        let folder = std::env::var_os("XEBEC_PACKAGES");
        let folder = folder.context("XEBEC_PACKAGES is not set: run this test with nextest")?;
        Ok(Self(folder.into()))
    }

    fn shell(&self, script: &str) -> Result<String> {
        run(Command::new("sh").args(["-ec", script]).current_dir(&self.0), "")?.ok()
    }

    /// Returns the package file that matches a shell pattern.
    pub fn file(&self, pattern: &str) -> Result<PathBuf> {
        Ok(self.0.join(self.shell(&format!("ls {pattern}"))?.trim()))
    }

    fn are_whole(&self) -> Result<()> {
        self.shell("sha256sum --check SHA256SUMS")?;
        for list in ["tar -tf *.tar.gz", "dpkg-deb --contents *.deb", "rpm --query --list --package *.rpm"] {
            let files = self.shell(list)?;
            for file in [
                "bin/xebec",
                "xebec-agent.service",
                "xebec-witness.service",
                "man1/xebec-upgrade.1.gz",
                "completions/xebec",
                "hello.yaml",
            ] {
                contains(&files, file)?;
            }
        }
        for list in ["dpkg-deb --contents *.deb", "rpm --query --list --package *.rpm"] {
            let files = self.shell(list)?;
            contains(&files, "/usr/libexec/xebec/kubectl")?;
            contains(&files, "/usr/share/xebec/images/xebec-example.tar")?;
            ensure!(!files.contains("bin/kubectl"), "it would conflict with another kubectl");
        }
        contains(&self.shell("dpkg-deb --info *.deb conffiles")?, "/etc/needrestart/conf.d/xebec.conf")?;
        let sbom: Value = serde_json::from_str(&self.shell("cat xebec-[0-9]*.cdx.json")?)?;
        let has = |name| sbom["components"].as_array().into_iter().flatten().any(|part| part["name"] == name);
        ensure!(has("openraft") && has("librocksdb-sys") && !has("proptest"));
        Ok(())
    }
}

/// Checks that the packages are intact, and that the installer accepts only intact ones. This is a short form of the full packaging test,
/// for the CI gate. The installer downloads from loopback, and a fake package manager only records its arguments.
#[test]
fn packages_are_intact_and_the_installer_accepts_only_intact_ones() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let packages = Packages::get()?;
    packages.are_whole()?;

    let served = scratch.path().join("served");
    std::fs::create_dir(&served)?;
    packages.shell(&format!("cp SHA256SUMS *.deb {}", served.display()))?;
    let port = free_port()?;
    let mut server = Command::new("busybox");
    server.args(["httpd", "-f", "-p", &format!("127.0.0.1:{port}"), "-h"]);
    let _server = Process::start(server.arg(&served), &scratch.path().join("log"))?;
    eventually("the folder is served", WAIT_TIMEOUT, || Ok(std::net::TcpStream::connect(("127.0.0.1", port))?))?;
    let install = || {
        let script = r#"
            mkdir -p bin
            for name in apt-get xebec; do printf '#!/bin/sh\necho %s "$@"\n' $name >bin/$name; chmod +x bin/$name; done
            PATH=$PWD/bin:$PATH no_proxy=127.0.0.1 sh -s - server --tls-san example <"$1""#;
        let mut command = Command::new("sh");
        command.args(["-ec", script, "sh"]).current_dir(scratch.path());
        command.arg(repository().join("packaging/install.sh"));
        run(command.env("XEBEC_URL", format!("http://127.0.0.1:{port}")), "")
    };
    let printed = install()?.ok()?;
    contains(&printed, "apt-get install --yes --no-install-recommends ./xebec_")?;
    contains(&printed, "xebec install server --tls-san example")?;

    Packages(served).shell("echo >>$(ls *.deb)")?;
    let refused = install()?;
    ensure!(!refused.success && !refused.stdout.contains("apt-get"));
    contains(&refused.stderr, "does not match its checksum")
}

/// Runs the installer on a host that has dnf and SELinux, whose programs only print their arguments. `INSTALLED` and `AVAILABLE` list the
/// host's packages and those of its repositories.
const HOST_WITH_DNF: &str = r#"
    mount -t tmpfs tmpfs /opt
    [ "$INSTALLED" != archive ] || mkdir /opt/xebec
    mkdir -p bin xebec/bin
    for name in chmod curl grep gzip id mkdir mktemp rm sha256sum tar uname; do ln -s "$(command -v $name)" bin; done
    fake() { printf '#!/bin/sh\n%s\n' "$2" >"$1"; chmod +x "$1"; }
    for name in bin/restorecon bin/xebec xebec/bin/xebec; do fake $name 'echo "$0" "$@"'; done
    fake bin/selinuxenabled true
    fake bin/rpm 'for name; do :; done; echo "$INSTALLED" | grep -qw "$name"'
    fake bin/dnf 'for name; do :; done
        [ "$3" = repoquery ] || { echo dnf "$@"; exit; }
        echo "$AVAILABLE" | grep -ow "$name" || [ "$AVAILABLE" != unreachable ]'
    tar -czf "xebec-node-1-$(uname -m).tgz" xebec
    touch "xebec-1-1.$(uname -m).rpm"
    sha256sum xebec-* >SHA256SUMS
    PATH=$PWD/bin XEBEC_URL=file://$PWD /bin/sh "$1" server"#;

#[test]
fn installer_takes_the_node_archive_where_dnf_has_no_container_runtime() -> Result<()> {
    ensure_root_in_sandbox()?;
    let rpm = "dnf install --assumeyes ./xebec-1-1.";
    let archive = "dnf install --assumeyes container-selinux\n";
    for (installed, available, expected) in [
        ("", "runc containerd containernetworking-plugins", rpm),
        ("runc", "containerd containernetworking-plugins", rpm),
        ("", "runc containerd", archive),
        ("xebec", "", rpm),
        ("", "containerd", archive),
        ("runc", "", archive),
        ("archive", "runc containerd containernetworking-plugins", archive),
        ("", "unreachable", "dnf cannot read its repositories"),
    ] {
        let scratch = tempfile::tempdir()?;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", HOST_WITH_DNF, "sh"]).arg(repository().join("packaging/install.sh"));
        command.current_dir(scratch.path()).envs([("INSTALLED", installed), ("AVAILABLE", available)]);
        let done = run(&mut command, "")?;
        let printed = done.stdout + &done.stderr;
        contains(&printed, expected)?;
        ensure!(done.success == (available != "unreachable"), "{printed}");
        let is_unpacked = printed.contains("restorecon -R /opt/xebec/\n/opt/xebec/bin/xebec install server");
        ensure!(is_unpacked == (expected == archive), "{printed}");
    }
    Ok(())
}
