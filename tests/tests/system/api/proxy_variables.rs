//! Tests whether a master's calls to an OIDC issuer and to S3 go directly or through the proxy, for each form of the proxy environment
//! variables. Needs root.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::time::Duration;

use anyhow::{Context, Result};
use tests::{Network, Process, binary, eventually};

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

#[test]
fn calls_to_the_oidc_issuer_and_s3_both_honor_the_proxy_environment_variables() -> Result<()> {
    let network = Network::new()?;
    let host = network.host(10)?;
    // Loopback addresses are never proxied, so the servers are at this end of the host's link.
    let own = std::net::UdpSocket::bind("0.0.0.0:0")?;
    own.connect((host.address, 1))?;
    let ip = own.local_addr()?.ip();
    let listen = || {
        let listener = TcpListener::bind((ip, 0))?;
        listener.set_nonblocking(true)?;
        anyhow::Ok((listener.local_addr()?.to_string(), listener))
    };
    for (variable, no_proxy, expected) in [
        ("ALL_PROXY", "", ["proxied", "proxied"]),
        ("HTTPS_PROXY", "ISSUER", ["direct", "proxied"]),
        ("https_proxy", "other.test, S3", ["proxied", "direct"]),
        ("all_proxy", "*", ["direct", "direct"]),
    ] {
        let ((proxy_address, proxy), servers) = (listen()?, [listen()?, listen()?]);
        let [(issuer, _), (s3, _)] = &servers;
        let (directory, mut master) = (tempfile::tempdir()?, host.command("env"));
        master.arg("-i").arg(format!("{variable}=http://{proxy_address}"));
        master.arg(format!("NO_PROXY={}", no_proxy.replace("ISSUER", issuer).replace("S3", s3)));
        master.args(std::env::var("XEBEC_PANIC_LOG").map(|file| format!("XEBEC_PANIC_LOG={file}")));
        let flags = format!(
            "server --disable-agent --oidc-issuer-url=https://{issuer} --oidc-client-id=a --etcd-s3 --etcd-s3-endpoint={s3} \
             --etcd-s3-bucket=b --etcd-s3-access-key=a --etcd-s3-secret-key=s --data-dir"
        );
        master.arg(binary()?).args(flags.split(' ')).arg(directory.path());
        master.arg("--etcd-snapshot-schedule-cron=@every 2s");
        let _master = Process::start(&mut master, &directory.path().join("log"))?;
        let mut requests = String::new();
        for ((address, server), expected) in servers.iter().zip(expected) {
            let found = eventually("a call arrives", WAIT_TIMEOUT, || {
                while let Ok((stream, _)) = proxy.accept() {
                    BufReader::new(stream).read_line(&mut requests)?;
                }
                let proxied = requests.contains(&format!("CONNECT {address} ")).then_some("proxied");
                proxied.or(server.accept().ok().map(|_| "direct")).context("none yet")
            })?;
            assert_eq!(found, expected, "{address} with {variable} and {no_proxy:?}");
        }
    }
    Ok(())
}
