//! `xebec check`: runs the preflight checks for a machine's role (server, agent or witness). It passes them the role's flags, and the
//! errors that starting with those flags would report.

use std::net::{IpAddr, Ipv4Addr};

use admin::errors::describe;
use features::Features;
use installer::check::{Listener, Options};
use node::PreflightFailure;

use crate::cli::install::Role;
use crate::cli::network::Addresses;
use crate::logging::parse_filter;

pub fn options(role: &Role) -> Options {
    let (advertise_address, node_ip, settings) = match role {
        Role::Server(args) => (args.addresses().own_address(), args.node_ip.as_ref(), args.expected_settings().ok()),
        Role::Agent(args) => (None, args.node_ip.as_ref(), node::saved_settings(&args.data_dir.join("agent"))),
        Role::Witness(args) => (args.advertise_address, None, None),
    };
    let (optional_listeners, address_error) = match role {
        Role::Server(args) => {
            let ports = args.metrics.ports().into_iter();
            let ports = ports.map(|(whose, port)| (whose.flag(), args.bind_address, port));
            (ports.collect(), super::server::check_addresses(args).err())
        }
        Role::Agent(_) | Role::Witness(_) => (Vec::new(), None),
    };
    let server = match role {
        Role::Server(args) => Some(args),
        Role::Agent(_) | Role::Witness(_) => None,
    };
    Options {
        role: role.options(),
        advertise_address,
        node_ip: node_ip.map(Addresses::primary),
        address_search: role.address_search(),
        settings,
        listeners: listeners(role),
        optional_listeners,
        address_error,
        address_warning: server.and_then(|args| super::server::address_warning(args)),
        security: security(role),
        addons: addons(role),
        master: server.map(|args| args.master_options()),
        flag_error: flag_error(role),
        kubeconfig_copy: server.and_then(|args| Some(args.kubeconfig.file()?.path)),
        audit_log: server.and_then(|args| args.audit.audit_log_path.clone()),
    }
}

fn flag_error(role: &Role) -> Option<anyhow::Error> {
    match role {
        Role::Server(args) => parse_filter(&args.log).err(),
        Role::Agent(args) => parse_filter(&args.log).err().or_else(|| super::agent::token(args).err()),
        Role::Witness(_) => None,
    }
}

fn addons(role: &Role) -> Option<Vec<PreflightFailure>> {
    let Role::Server(args) = role else {
        return None;
    };
    let error = args.gateway_crds()?.err();
    Some(Vec::from_iter(error.map(|error| PreflightFailure::warning(format!("--gateway-api: {error}"), error.fix()))))
}

/// Returns the TCP listeners that a machine opens in the given role (server, agent or witness). Each has its address, its port and the flag
/// that sets the port.
fn listeners(role: &Role) -> Vec<Listener> {
    let any = IpAddr::from(Ipv4Addr::UNSPECIFIED);
    let mut ports = Vec::new();
    if let Role::Server(args) = role {
        let own = super::server::expected_address(args).unwrap_or(any);
        let is_test_copy = masters::copy::is_test_copy(&args.data_dir.join("server"));
        let api_port = if is_test_copy { masters::copy::api_port(args.https_port) } else { args.https_port };
        ports.extend([
            ("https-port", args.bind_address, api_port),
            ("store-peer-port", own, args.store_peer_port),
            ("store-client-port", own, args.store_client_port),
        ]);
    }
    if let Role::Witness(args) = role {
        let own = args.advertise_address.or_else(|| args.address_search().find());
        ports.push(("store-peer-port", own.unwrap_or(any), args.store_peer_port));
    }
    if let Some(node) = role.node() {
        ports.extend([
            ("kubelet-port", any, node.kubelet.port),
            ("healthz-port", Ipv4Addr::LOCALHOST.into(), node.kubelet.healthz_port),
            ("read-only-port", any, node.kubelet.read_only_port),
            ("cadvisor-port", any, node.cadvisor_port),
            ("proxy-healthz-port", any, node.proxy_healthz_port),
        ]);
    }
    ports.retain(|(.., port)| *port != 0);
    ports
}

fn security(role: &Role) -> Vec<PreflightFailure> {
    let Role::Server(args) = role else {
        return Vec::new();
    };
    let failure = |error: anyhow::Error| {
        PreflightFailure::fatal(describe(&error), "correct the flag or its file").caused_by(error.as_ref())
    };
    let warning = |text| PreflightFailure::warning(text, "correct or remove it");
    let (mut args, mut found) = (args.clone(), Vec::new());
    let s3 = &mut args.snapshots.s3;
    // The service may have variables that this shell lacks.
    for (key, variable) in
        [(&mut s3.etcd_s3_access_key, "AWS_ACCESS_KEY_ID"), (&mut s3.etcd_s3_secret_key, "AWS_SECRET_ACCESS_KEY")]
    {
        if s3.etcd_s3 && key.is_none() {
            *key = Some(variable.to_owned());
            found.push(PreflightFailure::warning(
                format!("--etcd-s3: {variable} is not set here"),
                "set it for the service, or use its flag",
            ));
        }
    }
    // The files may use a gated feature. Invalid settings are reported elsewhere.
    let features = args.expected_settings().map_or(Features::NEWEST, |settings| settings.features());
    match super::server::load_configuration(&args, features) {
        Ok((security, _)) => found.extend(security.warnings.into_iter().map(warning)),
        Err(error) => found.push(failure(error)),
    }
    found
}
