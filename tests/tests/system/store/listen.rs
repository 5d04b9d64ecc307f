//! Tests at which addresses `xebec store` can be reached, and what a member says that cannot reach the others.

use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use tests::{Certificates, Curl, Process, binary, contains, eventually, free_port, run};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a store with `flags`, in which `PORT` is `port`, and returns the loopback addresses at which that port accepts connections.
fn reached(flags: &str, port: u16) -> Result<String> {
    let (folder, own) = (tempfile::tempdir()?, format!("http://127.0.0.1:{}", free_port()?));
    let flags =
        format!("store --listen-client-urls={own} {flags}").replace("OWN", &own).replace("PORT", &port.to_string());
    let mut command = Command::new(binary()?);
    let store = Process::start(command.args(flags.split(' ')).current_dir(&folder), &folder.path().join("log"))?;
    eventually(&flags, WAIT_TIMEOUT, || Curl::new(format!("{own}/health")).ok())?;
    let hosts = ["127.0.0.1", "::1"].into_iter().filter(|host| TcpStream::connect((*host, port)).is_ok());
    let hosts = Vec::from_iter(hosts).join(" ");
    store.stop()?;
    Ok(hosts)
}

#[test]
fn wildcard_addresses_serve_both_ip_families() -> Result<()> {
    let (both, peers) = ("127.0.0.1 ::1", "--listen-peer-urls=http://0.0.0.0:PORT --initial-advertise-peer-urls");
    for (flags, expect) in [
        ("--listen-client-urls=http://0.0.0.0:PORT,OWN", both),
        ("--listen-client-urls=http://[::]:PORT,OWN", both),
        ("--listen-client-urls=http://0.0.0.0:PORT,http://[::1]:PORT,OWN", both),
        ("--listen-client-urls=http://0.0.0.0:PORT,OWN --listen-metrics-urls=http://[::1]:PORT", both),
        (&format!("{peers}=http://[::1]:PORT"), both),
        (&format!("{peers}=http://127.0.0.1:PORT"), "127.0.0.1"),
    ] {
        assert_eq!(reached(flags, free_port()?)?, expect, "{flags}");
    }
    let port = free_port()?;
    let _other_program = TcpListener::bind(("::1", port))?;
    contains(&reached("--listen-client-urls=http://0.0.0.0:PORT,OWN", port)?, "127.0.0.1")
}

#[test]
fn member_that_joins_with_the_wrong_ca_names_the_certificate() -> Result<()> {
    let folders = [tempfile::tempdir()?, tempfile::tempdir()?];
    let peers = [free_port()?, free_port()?].map(|port| format!("https://127.0.0.1:{port}"));
    let member = |at: usize, more: &str| -> Result<Command> {
        Certificates::write(folders[at].path())?;
        let flags = format!(
            "store --name=m{at} --listen-client-urls=http://127.0.0.1:0 --listen-peer-urls={0} --initial-advertise-peer-urls={0} \
             --peer-cert-file=peer.crt --peer-key-file=peer.key --peer-trusted-ca-file=ca.crt {more}",
            peers[at]
        );
        let mut command = Command::new(binary()?);
        command.args(flags.split_whitespace()).current_dir(&folders[at]);
        Ok(command)
    };
    let _first = Process::start(&mut member(0, "")?, &folders[0].path().join("log"))?;
    eventually("the first listens", WAIT_TIMEOUT, || Ok(TcpStream::connect(&peers[0]["https://".len()..])?))?;
    let joins = format!("--initial-cluster-state=existing --initial-cluster=m0={},m1={}", peers[0], peers[1]);
    contains(&run(&mut member(1, &joins)?, "")?.stderr, "invalid peer certificate")
}
