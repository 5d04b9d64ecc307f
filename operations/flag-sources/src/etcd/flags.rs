//! The flags of etcd 3.4 to 3.7 that `xebec store` recognizes but does not use: one row each, with how it is handled.
//!
//! Flags that have an effect here are fields of `StoreArgs`. `docs/datastore/etcd-differences.md` shows this table, and a test compares the
//! two.

/// The kind of argument that a flag takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Argument {
    Value,
    /// A switch in Go's syntax: `--flag` or `--flag=BOOL`.
    Bool,
}

/// What `xebec store` does with an etcd flag that it does not implement: ignore it, warn, or reject it. This applies only if the flag has a
/// value that would change etcd's behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handling {
    /// The flag is ignored, because it changes nothing that matters.
    Ignored,
    /// The flag is ignored with a warning: the store works well without it, but whoever set it should know.
    Warned,
    /// The flag is rejected, because the store would not behave as requested.
    Refused,
}

/// One etcd flag that the store does not use.
#[derive(Debug)]
pub struct Row {
    /// The flag's name without dashes.
    pub name: &'static str,
    pub takes: Argument,
    pub then: Handling,
    /// The values of this etcd flag that would not change how the store behaves. They are the flag's defaults, and values that request what
    /// the store always does anyway.
    pub usual: &'static [&'static str],
    /// An optional predicate that recognizes more harmless values of this etcd flag, besides those in `usual`. A value is harmless if it
    /// asks only for what the store does anyway.
    also_usual: Option<fn(&str) -> bool>,
    /// The reason why `xebec store` does not use this etcd flag, and what to do instead.
    pub why: &'static str,
}

impl Row {
    /// Returns how this etcd flag is handled when it is set to `value`. Returns `None` if the value asks only for what the store does
    /// anyway, as the flag's default does.
    pub fn evaluate(&self, value: &str) -> Option<Handling> {
        let listed = self.usual.contains(&value);
        let usual = listed || self.also_usual.is_some_and(|holds| holds(value));
        (!usual).then_some(self.then)
    }
}

/// Looks up a flag's row in the table of etcd's flags. `name` is given without the leading dashes.
pub fn find(name: &str) -> Option<&'static Row> {
    ROWS.iter().find(|row| row.name == name)
}

const fn row(name: &'static str, takes: Argument, then: Handling, why: &'static str) -> Row {
    Row { name, takes, then, usual: &[], also_usual: None, why }
}

const fn ignored(name: &'static str, takes: Argument, why: &'static str) -> Row {
    row(name, takes, Handling::Ignored, why)
}

type Defaults = &'static [&'static str];

const fn warned(name: &'static str, takes: Argument, usual: Defaults, why: &'static str) -> Row {
    Row { usual, ..row(name, takes, Handling::Warned, why) }
}

const fn refused(name: &'static str, takes: Argument, usual: Defaults, why: &'static str) -> Row {
    Row { usual, ..row(name, takes, Handling::Refused, why) }
}

const VALUE: Argument = Argument::Value;
const BOOL: Argument = Argument::Bool;
const UNSET: Defaults = &[""];
const OFF: Defaults = &["false"];
const ON: Defaults = &["true"];
const STDERR: Defaults = &["", "default", "stderr"];

const LOG_IS_CUT: &str = "The Raft log is truncated automatically once its entries are in the state on disk.";
const OWN_DISK: &str = "The Raft log is stored in `--data-dir`: put that on the fast disk.";
const NO_BBOLT: &str = "Tunes etcd's bbolt file: there is none, and nothing to defragment.";
const NOT_LOCKED: &str = "Memory is not locked: disable swap on the store's machine instead.";
const ALWAYS_ON: &str = "Always on.";
const SYNCED: &str = "Acknowledged writes are always synced to disk.";
const ONE_LEARNER: &str = "A cluster has one learner at a time: promote it before the next is added.";
const CONNECTIONS: &str = "Keepalives are always on, with etcd's default intervals.";
const ONE_PROCESS: &str = "A port is served by one process: stop the other one first.";
const GATEWAY: &str = "The JSON gateway is always served, at the same port as gRPC.";
const SAME_PORT: &str = "gRPC and HTTP share a port: list the URL in `--listen-client-urls`.";
const NO_DISCOVERY: &str = "No discovery: name the members in `--initial-cluster`.";
const OF_DISCOVERY: &str = "Only used with discovery.";
const NO_V2: &str = "No v2 API, as in etcd 3.6: use clients of v3.";
const NO_PROXY: &str = "No v2 proxy: clients take several endpoints.";
const OF_PROXY: &str = "Only used with a v2 proxy.";
const ONE_FORMAT: &str = "The store chooses its data format by itself.";
const NO_CALLS: &str = "The gateway makes no connection of its own.";
const NO_LISTS: &str = "Revocation lists are not checked: use short-lived certificates.";
const OWN_CA: &str = "Every certificate from the trusted CA is accepted: use a dedicated CA for these clients.";
const OWN_PEER_CA: &str = "Every certificate from the peer CA is accepted: use a dedicated CA for the members.";
const NO_AUTO_TLS: &str = "Create certificates, and pass them in `--cert-file` and `--key-file`.";
const NO_PEER_AUTO_TLS: &str =
    "Create certificates, and pass them in `--peer-cert-file`, `--peer-key-file` and `--peer-trusted-ca-file`.";
const OF_AUTO_TLS: &str = "Only used with certificates that etcd generates.";
const ONE_IDENTITY: &str = "`--peer-cert-file` and `--peer-key-file` are used as both server and client certificate.";
const NO_NAMES: &str = "The names in the certificates of connecting peers are not checked, only the CA.";
const CIPHERS: &str = "TLS 1.2 uses the six ECDHE suites with AES-GCM or ChaCha20: a list must include them all.";
const TLS_VERSIONS: &str = "Both TLS 1.2 and 1.3 are always served.";
const NO_CORS: &str = "No CORS headers are sent.";
const ANY_HOST: &str = "Every `Host` is accepted: use TLS.";
const NO_PPROF: &str = "There is no Go runtime to profile: see `/metrics`.";
const ALL_METRICS: &str = "All metrics are always exported.";
const TO_STDERR: &str = "Logs go to standard error, in `--log-format`: the service manager stores and rotates them.";
const NO_ZAP: &str = "See `--log-format`.";
const LOG_LEVEL: &str = "Use `--log-level`, such as `--log-level=debug`.";
const IN_METRICS: &str = "Slow requests show in `/metrics`.";
const NO_TRACES: &str = "No traces are sent: see `/metrics`.";
const OF_TRACES: &str = "Only used with tracing.";
const COMPARED: &str = "`--corrupt-check-time` compares the members' hashes.";
const FULL_TIME: &str = "A new leader resets each lease to its full TTL.";

/// All etcd flags that the store does not use, grouped by topic.
#[rustfmt::skip]
pub const ROWS: &[Row] = &[
    ignored("snapshot-count", VALUE, LOG_IS_CUT),
    ignored("max-snapshots", VALUE, LOG_IS_CUT),
    ignored("max-wals", VALUE, LOG_IS_CUT),
    ignored("snapshot-catchup-entries", VALUE, LOG_IS_CUT),
    ignored("experimental-snapshot-catchup-entries", VALUE, LOG_IS_CUT),
    warned("wal-dir", VALUE, UNSET, OWN_DISK),
    ignored("backend-bbolt-freelist-type", VALUE, NO_BBOLT),
    ignored("experimental-backend-bbolt-freelist-type", VALUE, NO_BBOLT),
    ignored("backend-batch-interval", VALUE, NO_BBOLT),
    ignored("backend-batch-limit", VALUE, NO_BBOLT),
    ignored("compaction-batch-limit", VALUE, NO_BBOLT),
    ignored("experimental-compaction-batch-limit", VALUE, NO_BBOLT),
    ignored("compaction-sleep-interval", VALUE, NO_BBOLT),
    ignored("experimental-compaction-sleep-interval", VALUE, NO_BBOLT),
    ignored("bootstrap-defrag-threshold-megabytes", VALUE, NO_BBOLT),
    ignored("experimental-bootstrap-defrag-threshold-megabytes", VALUE, NO_BBOLT),
    ignored("experimental-stop-grpc-service-on-defrag", BOOL, NO_BBOLT),
    ignored("experimental-txn-mode-write-with-shared-buffer", BOOL, NO_BBOLT),
    warned("memory-mlock", BOOL, OFF, NOT_LOCKED),
    warned("experimental-memory-mlock", BOOL, OFF, NOT_LOCKED),
    warned("unsafe-no-fsync", BOOL, OFF, SYNCED),

    ignored("initial-election-tick-advance", BOOL, ALWAYS_ON),
    warned("pre-vote", BOOL, ON, ALWAYS_ON),
    warned("strict-reconfig-check", BOOL, ON, ALWAYS_ON),
    refused("max-learners", VALUE, &["1"], ONE_LEARNER),
    ignored("raft-read-timeout", VALUE, CONNECTIONS),
    ignored("raft-write-timeout", VALUE, CONNECTIONS),
    ignored("grpc-keepalive-min-time", VALUE, CONNECTIONS),
    ignored("grpc-keepalive-interval", VALUE, CONNECTIONS),
    ignored("grpc-keepalive-timeout", VALUE, CONNECTIONS),
    refused("socket-reuse-port", BOOL, OFF, ONE_PROCESS),
    ignored("socket-reuse-address", BOOL, ALWAYS_ON),
    refused("enable-grpc-gateway", BOOL, ON, GATEWAY),
    refused("listen-client-http-urls", VALUE, UNSET, SAME_PORT),

    refused("discovery", VALUE, UNSET, NO_DISCOVERY),
    refused("discovery-srv", VALUE, UNSET, NO_DISCOVERY),
    refused("discovery-endpoints", VALUE, UNSET, NO_DISCOVERY),
    refused("discovery-token", VALUE, UNSET, NO_DISCOVERY),
    ignored("discovery-fallback", VALUE, OF_DISCOVERY),
    ignored("discovery-proxy", VALUE, OF_DISCOVERY),
    ignored("discovery-srv-name", VALUE, OF_DISCOVERY),
    ignored("discovery-dial-timeout", VALUE, OF_DISCOVERY),
    ignored("discovery-request-timeout", VALUE, OF_DISCOVERY),
    ignored("discovery-keepalive-time", VALUE, OF_DISCOVERY),
    ignored("discovery-keepalive-timeout", VALUE, OF_DISCOVERY),
    ignored("discovery-insecure-transport", BOOL, OF_DISCOVERY),
    ignored("discovery-insecure-skip-tls-verify", BOOL, OF_DISCOVERY),
    ignored("discovery-cert", VALUE, OF_DISCOVERY),
    ignored("discovery-key", VALUE, OF_DISCOVERY),
    ignored("discovery-cacert", VALUE, OF_DISCOVERY),
    ignored("discovery-user", VALUE, OF_DISCOVERY),
    ignored("discovery-password", VALUE, OF_DISCOVERY),

    refused("enable-v2", BOOL, OFF, NO_V2),
    refused("experimental-enable-v2v3", VALUE, UNSET, NO_V2),
    refused("proxy", VALUE, &["", "off"], NO_PROXY),
    ignored("proxy-failure-wait", VALUE, OF_PROXY),
    ignored("proxy-refresh-interval", VALUE, OF_PROXY),
    ignored("proxy-dial-timeout", VALUE, OF_PROXY),
    ignored("proxy-write-timeout", VALUE, OF_PROXY),
    ignored("proxy-read-timeout", VALUE, OF_PROXY),
    ignored("v2-deprecation", VALUE, ONE_FORMAT),
    ignored("next-cluster-version-compatible", BOOL, ONE_FORMAT),
    ignored("downgrade-check-time", VALUE, ONE_FORMAT),
    ignored("experimental-downgrade-check-time", VALUE, ONE_FORMAT),

    ignored("client-cert-file", VALUE, NO_CALLS),
    ignored("client-key-file", VALUE, NO_CALLS),
    refused("client-crl-file", VALUE, UNSET, NO_LISTS),
    refused("peer-crl-file", VALUE, UNSET, NO_LISTS),
    refused("client-cert-allowed-hostname", VALUE, UNSET, OWN_CA),
    refused("peer-cert-allowed-cn", VALUE, UNSET, OWN_PEER_CA),
    refused("peer-cert-allowed-hostname", VALUE, UNSET, OWN_PEER_CA),
    refused("auto-tls", BOOL, OFF, NO_AUTO_TLS),
    refused("peer-auto-tls", BOOL, OFF, NO_PEER_AUTO_TLS),
    ignored("self-signed-cert-validity", VALUE, OF_AUTO_TLS),
    refused("peer-client-cert-file", VALUE, UNSET, ONE_IDENTITY),
    refused("peer-client-key-file", VALUE, UNSET, ONE_IDENTITY),
    ignored("peer-skip-client-san-verification", BOOL, NO_NAMES),
    ignored("experimental-peer-skip-client-san-verification", BOOL, NO_NAMES),
    Row { also_usual: Some(holds_all_suites), ..refused("cipher-suites", VALUE, UNSET, CIPHERS) },
    refused("tls-min-version", VALUE, &["", "TLS1.2"], TLS_VERSIONS),
    refused("tls-max-version", VALUE, &["", "TLS1.3"], TLS_VERSIONS),
    refused("cors", VALUE, &["", "*"], NO_CORS),
    refused("host-whitelist", VALUE, &["", "*"], ANY_HOST),

    warned("enable-pprof", BOOL, OFF, NO_PPROF),
    ignored("metrics", VALUE, ALL_METRICS),
    warned("log-outputs", VALUE, STDERR, TO_STDERR),
    warned("log-output", VALUE, STDERR, TO_STDERR),
    warned("enable-log-rotation", BOOL, OFF, TO_STDERR),
    ignored("log-rotation-config-json", VALUE, TO_STDERR),
    ignored("logger", VALUE, NO_ZAP),
    warned("debug", BOOL, OFF, LOG_LEVEL),
    warned("log-package-levels", VALUE, UNSET, LOG_LEVEL),
    ignored("warning-apply-duration", VALUE, IN_METRICS),
    ignored("experimental-warning-apply-duration", VALUE, IN_METRICS),
    ignored("warning-unary-request-duration", VALUE, IN_METRICS),
    ignored("experimental-warning-unary-request-duration", VALUE, IN_METRICS),
    refused("enable-distributed-tracing", BOOL, OFF, NO_TRACES),
    refused("experimental-enable-distributed-tracing", BOOL, OFF, NO_TRACES),
    ignored("distributed-tracing-address", VALUE, OF_TRACES),
    ignored("experimental-distributed-tracing-address", VALUE, OF_TRACES),
    ignored("distributed-tracing-service-name", VALUE, OF_TRACES),
    ignored("experimental-distributed-tracing-service-name", VALUE, OF_TRACES),
    ignored("distributed-tracing-instance-id", VALUE, OF_TRACES),
    ignored("experimental-distributed-tracing-instance-id", VALUE, OF_TRACES),
    ignored("distributed-tracing-sampling-rate", VALUE, OF_TRACES),
    ignored("experimental-distributed-tracing-sampling-rate", VALUE, OF_TRACES),
    warned("experimental-compact-hash-check-enabled", BOOL, OFF, COMPARED),
    ignored("compact-hash-check-time", VALUE, COMPARED),
    ignored("experimental-compact-hash-check-time", VALUE, COMPARED),
    warned("experimental-enable-lease-checkpoint", BOOL, OFF, FULL_TIME),
    warned("experimental-enable-lease-checkpoint-persist", BOOL, OFF, FULL_TIME),
];

/// All TLS 1.2 cipher suites that the store supports, by their names in Go.
const SUITES: [&str; 6] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
];

/// Returns whether a comma-separated `list` of TLS cipher suites includes all suites that the store uses, so that restricting the store to
/// it would change nothing. Both of Go's names for each ChaCha20 suite are accepted.
fn holds_all_suites(list: &str) -> bool {
    let listed = |suite: &&str| {
        let mut listed = list.split(',').map(str::trim);
        listed.any(|named| {
            named
                .strip_suffix("POLY1305_SHA256")
                .map_or_else(|| named == *suite, |stem| suite.strip_suffix("POLY1305") == Some(stem))
        })
    };
    SUITES.iter().all(listed)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn etcd_flag_is_accepted_if_its_value_matches_the_behaviour_of_xebec() {
        let check = |name: &str, value: &str, expect: Option<Handling>| {
            let row = find(name).expect("a row");
            assert_eq!(row.evaluate(value), expect, "--{name}={value}");
        };
        check("snapshot-count", "10000", Some(Handling::Ignored));
        check("pre-vote", "true", None);
        check("pre-vote", "false", Some(Handling::Warned));
        check("discovery", "", None);
        check("discovery", "https://x", Some(Handling::Refused));
        check("proxy", "off", None);
        check("proxy", "on", Some(Handling::Refused));
        check("cors", "https://a.example", Some(Handling::Refused));
        let all = SUITES.join(",");
        check("cipher-suites", "", None);
        check("cipher-suites", &all, None);
        check("cipher-suites", &all.replace("POLY1305", "POLY1305_SHA256"), None);
        check("cipher-suites", &all.replace("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "x"), Some(Handling::Refused));
    }

    #[test]
    fn no_etcd_flag_appears_twice_in_the_table() {
        let names: BTreeSet<_> = ROWS.iter().map(|row| row.name).collect();
        assert_eq!(names.len(), ROWS.len());
    }

    /// Renders the etcd flags that the store does not use as the Markdown table that the documentation shows. Flags that differ only in
    /// their names share a line.
    fn table() -> String {
        let mut lines: Vec<(String, String)> = Vec::new();
        for row in ROWS {
            let values: Vec<_> = row.usual.iter().map(|value| format!("`{value}`")).collect();
            let values = values.join(", ").replace("``", "unset");
            let fate = match (row.then, values.is_empty()) {
                (Handling::Ignored, _) => "ignored".to_owned(),
                (Handling::Warned, _) => format!("ignored with a warning unless {values}"),
                (Handling::Refused, _) => format!("refused unless {values}"),
            };
            let fate = fate.replace("unless unset, ", "if set, except to ");
            let fate = fate.replace("unless unset", "if set");
            let rest = format!("{fate} | {}", row.why);
            match lines.iter_mut().find(|(_, known)| *known == rest) {
                Some((names, _)) => *names += &format!(", --{}", row.name),
                None => lines.push((format!("--{}", row.name), rest)),
            }
        }
        let lines = lines.iter();
        lines.map(|(names, rest)| format!("| {names} | {rest} |\n")).collect()
    }

    #[test]
    fn documented_list_of_unused_etcd_flags_matches_the_table_in_the_code() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/datastore/etcd-differences.md");
        let page = std::fs::read_to_string(page).unwrap();
        let shown = page.lines().filter(|line| line.starts_with("| --"));
        let shown: String = shown.map(|line| format!("{line}\n")).collect();
        let wanted = table();
        assert_eq!(shown, wanted, "the rows of docs/datastore/etcd-differences.md should be:\n{wanted}");
    }
}
