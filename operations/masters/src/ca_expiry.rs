//! Reports a CA that expires soon. Every certificate that it has issued ends with it, and only an operator can replace it.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use health::Health;

/// How long before a CA's expiry the health check begins to fail.
const WARNING_TIME: Duration = Duration::from_secs(120 * SECONDS_PER_DAY);
const SECONDS_PER_DAY: u64 = 24 * 3600;
const PERIOD: Duration = Duration::from_secs(60);
const OF_STORE_FIX: &str = "make new CAs for the store and the front proxy (docs/operations.md)";
/// The name of each CA, and how to replace it.
const AUTHORITIES: [(&str, &str); 4] = [
    ("ca", "run `xebec certificate rotate-ca`"),
    ("etcd/peer-ca", OF_STORE_FIX),
    ("etcd/server-ca", OF_STORE_FIX),
    ("front-proxy-ca", OF_STORE_FIX),
];

/// Keeps the health check `ca-expiry` of the master in `server` up to date. Runs until it is dropped.
pub async fn monitor(server: PathBuf, health: Health) {
    let check = health.check("ca-expiry", "");
    loop {
        match first_expiring(&server, SystemTime::now()) {
            Some((cause, fix)) => check.fail_with_fix(cause, fix),
            None => check.pass(),
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// Returns the cause and the fix for the first CA that expires within [`WARNING_TIME`].
fn first_expiring(server: &Path, now: SystemTime) -> Option<(String, &'static str)> {
    let expiries = crate::certificates::expiries(server);
    AUTHORITIES.into_iter().find_map(|(name, fix)| {
        let end = SystemTime::from(*expiries.get(name)?);
        let cause = match end.duration_since(now) {
            Ok(left) if left > WARNING_TIME => return None,
            Ok(left) => format!("the CA tls/{name}.crt expires in {} days", left.as_secs() / SECONDS_PER_DAY),
            Err(_) => format!("the CA tls/{name}.crt has expired"),
        };
        Some((cause, fix))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ca_is_reported_from_four_months_before_its_expiry() {
        let server = tempfile::tempdir().unwrap();
        let config = pki::PkiConfig {
            node_name: "master".into(),
            advertise_address: [192, 0, 2, 1].into(),
            service_address: [10, 43, 0, 1].into(),
            cluster_domain: "cluster.local".into(),
            tls_sans: Vec::new(),
        };
        let end = pki::Pki::load_or_create(&server.path().join("tls"), &config).unwrap().ca_pem();
        let end = pki::not_after(&end).unwrap();
        let before_end = |days| first_expiring(server.path(), end - Duration::from_secs(days * SECONDS_PER_DAY));
        assert_eq!(before_end(121), None);
        assert_eq!(before_end(5).unwrap().0, "the CA tls/ca.crt expires in 5 days");
    }
}
