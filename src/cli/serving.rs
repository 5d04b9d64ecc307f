//! How the API server serves its clients: flags named as kube-apiserver's.

use std::time::Duration;

use clap::Args;
use pki::TlsVersion;

use super::state::parse_duration;

/// Flags of the API's port. Each master has values of its own.
#[derive(Args, Debug, Clone)]
pub struct ServingArgs {
    /// Longest time that a request may take. It does not apply to watches and other streams.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = request_timeout)]
    pub request_timeout: Duration,
    /// Oldest version of TLS that the API and the ports of the scheduler's and the controllers' metrics accept: VersionTLS12 or VersionTLS13.
    #[arg(long, value_name = "VERSION", default_value = "VersionTLS12", value_parser = tls_version)]
    pub tls_min_version: TlsVersion,
}

fn request_timeout(text: &str) -> Result<Duration, &'static str> {
    parse_duration(text)
        .filter(|duration| *duration >= Duration::from_secs(1))
        .ok_or("expected a duration of at least 1s, such as 300s")
}

fn tls_version(text: &str) -> Result<TlsVersion, &'static str> {
    match text {
        "VersionTLS12" => Ok(TlsVersion::Tls12),
        "VersionTLS13" => Ok(TlsVersion::Tls13),
        _ => Err("expected VersionTLS12 or VersionTLS13"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_request_timeout_below_one_second_is_rejected() {
        let minute = api_server::DEFAULT_REQUEST_TIMEOUT;
        assert_eq!(request_timeout("60s"), Ok(minute));
        assert_eq!(request_timeout("5m0s"), Ok(minute * 5));
        for invalid in ["999ms", "0", "-1m", "300", ""] {
            assert!(request_timeout(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn tls_version_flag_accepts_only_the_golang_names_of_tls_1_2_and_1_3() {
        assert_eq!(tls_version("VersionTLS12"), Ok(TlsVersion::Tls12));
        assert_eq!(tls_version("VersionTLS13"), Ok(TlsVersion::Tls13));
        for invalid in ["VersionTLS11", "1.3", ""] {
            assert!(tls_version(invalid).is_err(), "{invalid}");
        }
    }
}
