//! Decides when a client must reconnect. That is shortly before its certificate expires, by which time the client should have a renewed
//! certificate. Otherwise a client that never loses its connection would keep using an expired certificate forever.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use auth::PeerCertificates;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The percentage of a certificate's lifetime after which its holder is assumed to have renewed it. Kubelets renew at 70 to 90 percent.
const RENEWED_AFTER_PERCENT: u64 = 95;
/// The longest certificate lifetime, in seconds, that is used to compute when a client must reconnect. A client reconnects when only a
/// fixed percentage of that lifetime remains. The masters' own certificates are backdated by decades, so without this cap they would
/// reconnect much too early.
const LONGEST_LIFE_SECONDS: u64 = 365 * 24 * 3600;
/// The interval at which the wall clock is read again while a connection waits for the time at which its client must reconnect. The clock
/// is polled because it may jump. This is also how long a connection lasts if its client certificate has already expired.
const POLL: Duration = Duration::from_secs(5);

/// Returns the time at which a client should be made to reconnect, so that it presents its current certificate. That is the time by which
/// it should have renewed the certificate or, if that time has passed, the certificate's expiry. Returns `None` if the client has no
/// certificate.
pub(super) fn reconnect_at(peer: Option<&PeerCertificates>, now: SystemTime) -> Option<SystemTime> {
    let (_, leaf) = X509Certificate::from_der(peer?.0.first()?).ok()?;
    let start = u64::try_from(leaf.validity().not_before.timestamp()).unwrap_or(0);
    let end = u64::try_from(leaf.validity().not_after.timestamp()).ok()?;
    let life = end.saturating_sub(start).min(LONGEST_LIFE_SECONDS);
    let end = UNIX_EPOCH + Duration::from_secs(end);
    let renewed = end - Duration::from_secs(life * (100 - RENEWED_AFTER_PERCENT) / 100);
    Some(if now < renewed { renewed } else { end })
}

/// Waits until the wall clock reaches `time`, or forever if it is `None`.
pub(super) async fn wait(time: Option<SystemTime>) {
    let Some(time) = time else {
        return std::future::pending().await;
    };
    loop {
        let left = time.duration_since(SystemTime::now());
        tokio::time::sleep(left.map_or(POLL, |left| left.min(POLL))).await;
        if SystemTime::now() >= time {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair};

    #[test]
    fn client_must_reconnect_shortly_before_its_certificate_expires() {
        let mut params = CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(2026, 1, 1);
        params.not_after = rcgen::date_time_ymd(2026, 4, 11);
        let key = KeyPair::generate().expect("key");
        let leaf = params.self_signed(&key).expect("certificate").der().clone();
        let peer = PeerCertificates([leaf].into());
        let start = UNIX_EPOCH + Duration::from_secs(1_767_225_600);
        let day = Duration::from_secs(86_400);
        let at = |now| reconnect_at(Some(&peer), now);
        assert_eq!(at(start), Some(start + day * 95));
        assert_eq!(at(start + day * 90), Some(start + day * 95));
        assert_eq!(at(start + day * 96), Some(start + day * 100));
        assert_eq!(at(start + day * 900), Some(start + day * 100));
        assert_eq!(reconnect_at(None, start), None);

        params.not_before = rcgen::date_time_ymd(1970, 1, 1);
        let leaf = params.self_signed(&key).expect("certificate").der().clone();
        let backdated = reconnect_at(Some(&PeerCertificates([leaf].into())), start);
        assert_eq!(backdated, Some(start + day * 100 - day * 365 / 20));
    }
}
