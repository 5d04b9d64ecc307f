//! The ports that a role listens on, and whether they are free.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, TcpListener};

use node::PreflightFailure;

use crate::cli::install::Role;
use crate::machine;

/// Flag, address and port of each TCP listener.
pub fn of(role: &Role) -> Vec<(&'static str, IpAddr, u16)> {
    let any = IpAddr::from(Ipv4Addr::UNSPECIFIED);
    let mut ports = Vec::new();
    if let Role::Server(args) = role {
        let own = machine::fixed_address(args.advertise_address, args.bind_address);
        let own = own.or_else(|| args.address_search().find()).unwrap_or(any);
        ports.extend([
            ("https-port", args.bind_address, args.https_port),
            ("store-peer-port", own, args.store_peer_port),
            ("store-client-port", own, args.store_client_port),
        ]);
    }
    if let Role::Witness(args) = role {
        let own = args
            .advertise_address
            .or_else(|| args.address_search().find());
        ports.push(("store-peer-port", own.unwrap_or(any), args.store_peer_port));
    }
    if let Some(node) = role.node() {
        ports.extend([
            ("kubelet-port", any, node.kubelet.port),
            (
                "healthz-port",
                Ipv4Addr::LOCALHOST.into(),
                node.kubelet.healthz_port,
            ),
            ("read-only-port", any, node.kubelet.read_only_port),
            ("cadvisor-port", any, node.cadvisor_port),
            ("proxy-healthz-port", any, node.proxy_healthz_port),
        ]);
    }
    ports.retain(|(.., port)| *port != 0);
    ports
}

pub fn check(role: &Role) -> Vec<PreflightFailure> {
    let service = role.service().init().pid();
    let lack = |(flag, address, port): (&str, IpAddr, u16)| {
        let error = TcpListener::bind((address, port)).err()?;
        let fix = match error.kind() {
            ErrorKind::AddrInUse if service.is_some_and(|pid| holds(pid, port)) => return None,
            ErrorKind::AddrNotAvailable => "use an address that `ip address` shows".to_owned(),
            _ => format!("stop what `ss -ltnp sport = {port}` shows, or add --{flag} PORT"),
        };
        Some(PreflightFailure::fatal(
            format!("cannot listen on {address}:{port}: {}", error.kind()),
            fix,
        ))
    };
    let mut found: Vec<_> = of(role).into_iter().filter_map(lack).collect();
    // A master runs without these.
    if let Role::Server(args) = role {
        let ports = args.metrics.ports().into_iter();
        let taken = ports.filter_map(|(whose, port)| lack((whose.flag(), args.bind_address, port)));
        found.extend(taken.map(|failure| PreflightFailure::warning(failure.what, failure.fix)));
    }
    found
}

/// Whether a process has a socket on this local port.
fn holds(pid: u32, port: u16) -> bool {
    let files = std::fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    let files: Vec<_> = files
        .filter_map(|file| file.path().read_link().ok())
        .collect();
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"]
        .map(|table| std::fs::read_to_string(table).unwrap_or_default());
    tables.concat().lines().any(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        fields.get(9).is_some_and(|inode| {
            fields[1].ends_with(&format!(":{port:04X}"))
                && files.contains(&format!("socket:[{inode}]").into())
        })
    })
}
