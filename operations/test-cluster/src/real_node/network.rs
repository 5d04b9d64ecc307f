//! The node's network namespace. No device connects it to the machine: slirp4netns turns its packets into ordinary connections.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use nix::net::if_::if_nametoindex;
use nix::sched::{CloneFlags, unshare};
use rtnetlink::{LinkUnspec, LinkVeth, RouteMessageBuilder};
use tokio::process::{Child, Command};
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

pub const SLIRP: &str = "slirp4netns";
/// The node's subnet, from the range that RFC 2544 reserves for tests. The last byte of the node, gateway and resolver addresses in it is
/// fixed by slirp4netns.
const RANGE: &str = "198.19.254.0/24";
/// The address of the node, which inside its network namespace is also the address of the API.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 19, 254, 100);
const GATEWAY: Ipv4Addr = Ipv4Addr::new(198, 19, 254, 2);
const RESOLVER: Ipv4Addr = Ipv4Addr::new(198, 19, 254, 3);
const DEVICE: &str = "eth0";
/// The name of the other, unconnected end of the veth pair that an offline test node uses as its network device.
const PEER: &str = "nowhere";
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Starts the command in a new network namespace, and listens on `port` inside that namespace.
pub(super) fn spawn_in_namespace(command: &mut Command, port: u16, is_offline: bool) -> Result<(Child, TcpListener)> {
    let runtime = Handle::current();
    let inside = async {
        unshare(CloneFlags::CLONE_NEWNET)
            .context("cannot create a network namespace; in a container, --node needs --privileged")?;
        if is_offline {
            add_unconnected_device().await.context("cannot configure the node's network")?;
        }
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?;
        anyhow::Ok((command.spawn()?, listener))
    };
    // Only that thread changes its namespace.
    std::thread::scope(|scope| scope.spawn(|| runtime.block_on(inside)).join())
        .map_err(|_| anyhow!("cannot create the node's network"))?
}

/// Adds an unconnected network device for an offline node. Service addresses need a default route, even one that leads nowhere.
async fn add_unconnected_device() -> Result<()> {
    let (connection, netlink, _) = rtnetlink::new_connection()?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    netlink.link().add(LinkVeth::new(DEVICE, PEER).build()).execute().await?;
    for name in ["lo", PEER, DEVICE] {
        netlink.link().set(LinkUnspec::new_with_index(if_nametoindex(name)?).up().build()).execute().await?;
    }
    netlink.address().add(if_nametoindex(DEVICE)?, ADDRESS.into(), 24).execute().await?;
    Ok(netlink.route().add(RouteMessageBuilder::<Ipv4Addr>::new().gateway(GATEWAY).build()).execute().await?)
}

/// Returns the name server for the test node in whose network namespace this process runs. If the node has no outside network, it is an
/// address at which queries fail at once.
pub(super) fn resolver() -> Ipv4Addr {
    if if_nametoindex(PEER).is_ok() { ADDRESS } else { RESOLVER }
}

/// Starts slirp4netns to connect the network namespace of the process `pid`. slirp4netns exits when its standard input is closed.
pub(super) async fn connect(program: &Path, pid: u32) -> Result<Child> {
    let mut command = Command::new(program);
    command.args(["--configure", "--disable-host-loopback", "--exit-fd=0", "--cidr", RANGE, &pid.to_string(), DEVICE]);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).process_group(0);
    let mut slirp = command.spawn().with_context(|| format!("cannot run {}", program.display()))?;
    let routes = || std::fs::read_to_string(format!("/proc/{pid}/net/route")).context("the node has ended");
    while !routes()?.contains(&format!("{DEVICE}\t00000000")) {
        if slirp.try_wait()?.is_some() {
            let said = slirp.wait_with_output().await?.stderr;
            bail!("{SLIRP} has failed, and --offline does without it: {}", String::from_utf8_lossy(&said).trim());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if let Some(mut log) = slirp.stderr.take() {
        tokio::spawn(async move { tokio::io::copy(&mut log, &mut tokio::io::sink()).await });
    }
    Ok(slirp)
}
