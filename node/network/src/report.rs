//! Reports the result of each round of reconciling the kernel's network state in a health check. A failure is reported with advice that
//! matches its cause.

use std::pin::pin;
use std::time::Duration;

use health::Check;

use crate::error::NetworkError;

/// How often the network's state is polled where no notification reports a change, as for sysctls and files. It is also the delay before a
/// failed reconciliation of the kernel's network state is retried.
pub(crate) const POLL_PERIOD: Duration = Duration::from_secs(3);
/// The duration after which a reconciliation round fails its health check. The round itself continues.
///
/// This is the limit of kube-proxy's health check. While many pods start, a round can wait tens of seconds for the kernel's lock on network
/// devices, and that must not make the node NotReady.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_secs(60);

/// Runs a reconciliation round, reports its result in `check`, and returns whether it succeeded.
pub(crate) async fn report(check: &Check, round: impl Future<Output = Result<(), NetworkError>>) -> bool {
    let mut round = pin!(round);
    let outcome = match tokio::time::timeout(SLOW_SYNC_THRESHOLD, &mut round).await {
        Ok(outcome) => outcome,
        Err(_) => {
            check.fail_with_fix(
                format_args!("the kernel has not applied a change within {SLOW_SYNC_THRESHOLD:?}"),
                "check the machine's load, and look for an nft or iptables process that hangs",
            );
            round.await
        }
    };
    record(check, outcome.as_ref().err());
    outcome.is_ok()
}

/// Updates a health check. The check passes if `error` is `None`. Otherwise it fails with the error, and with advice on how to fix it if
/// there is any.
pub(crate) fn record(check: &Check, error: Option<&NetworkError>) {
    match error.map(|error| (error, fix(error))) {
        None => check.pass(),
        Some((error, Some(fix))) => check.fail_with_fix(error, fix),
        Some((error, None)) => check.fail(error),
    }
}

/// Returns advice on how an operator can fix an error, if the error implies any.
pub(crate) fn fix(error: &NetworkError) -> Option<String> {
    Some(match error {
        NetworkError::NotInstalled { package, .. } => format!("install the package {package}"),
        NetworkError::LinkDown(device) => format!("run `ip link set {device} up`"),
        NetworkError::NoCarrier(device) => {
            format!("check the cable or the switch port of {device}")
        }
        NetworkError::NoModule(module) => {
            format!("run `modprobe {module}`, install a kernel that has it, or choose another --network-backend")
        }
        NetworkError::DuplicateAddress { .. } => {
            "give each node an address of its own with --node-ip or --network-interface".to_owned()
        }
        NetworkError::OverlappingPodCidr { .. } => "delete one of the two Nodes, and let it join again".to_owned(),
        NetworkError::OverlappingNetwork { device, .. } | NetworkError::OverlappingRoute { device, .. } => format!(
            "renumber that network, or create the cluster with another --cluster-cidr or --service-cidr; only if a former CNI \
             provider has left the device {device}, delete it"
        ),
        NetworkError::TunnelPortInUse(_) => {
            "remove the device or stop the program that has the port; `ip -d link` and `ss -lunp` show them".to_owned()
        }
        NetworkError::NoInterface(_) => "start its VPN or bring it up, or correct --network-interface; `ip address` lists the devices".to_owned(),
        NetworkError::NoRoute { .. } => {
            "restore this machine's own address and routes, as a restart of its network service does, or correct that node's --node-ip"
                .to_owned()
        }
        NetworkError::File { source, .. } if source.kind() == std::io::ErrorKind::StorageFull => {
            "free space on the disk of the data directory".to_owned()
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use health::Health;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reconciliation_round_that_hangs_fails_its_health_check_but_a_slow_one_does_not() {
        let check = Health::default().check("routes", "");
        check.pass();
        let mut hanging = pin!(report(&check, std::future::pending()));
        for (seconds, passes) in [(45, true), (45, false)] {
            let waited = tokio::time::timeout(Duration::from_secs(seconds), &mut hanging).await;
            assert!(waited.is_err());
            assert_eq!(check.passes(), passes);
        }
    }
}
