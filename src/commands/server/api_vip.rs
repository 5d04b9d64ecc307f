//! Passes `--api-vip` and the master's addresses to [`masters::api_vip`].

use std::net::IpAddr;

use anyhow::Result;
use masters::api_vip::Master;
pub(super) use masters::api_vip::{Cluster, start};

use crate::cli::ServerArgs;

pub(super) fn master(args: &ServerArgs, advertised: IpAddr) -> Master {
    Master {
        advertised,
        bound: args.bind_address,
        interface: args.agent.network_interface.clone(),
        is_root: machine::is_root(),
    }
}

/// Rejects an `--api-vip` address at which this master could not serve the API.
pub(super) fn check(args: &ServerArgs, advertised: IpAddr) -> Result<()> {
    match args.network.api_vip {
        Some(vip) => masters::api_vip::check(&master(args, advertised), vip, &args.data_dir),
        None => Ok(()),
    }
}
