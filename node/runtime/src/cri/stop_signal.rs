//! The stop signal of a container in CRI's messages (KEP-4960). The types of `k8s-cri` predate these fields, so the two messages that have
//! them are defined here, around the encoded form of the older ones.

use k8s_cri::v1 as cri;
use prost::Message;
use tonic::Status;

/// The signals with the numbers 1 to 34 in CRI's enum `Signal`. The real-time signals follow them.
const NAMED: [&str; 34] = [
    "ABRT", "ALRM", "BUS", "CHLD", "CLD", "CONT", "FPE", "HUP", "ILL", "INT", "IO", "IOT", "KILL", "PIPE", "POLL",
    "PROF", "PWR", "QUIT", "SEGV", "STKFLT", "STOP", "SYS", "TERM", "TRAP", "TSTP", "TTIN", "TTOU", "URG", "USR1",
    "USR2", "VTALRM", "WINCH", "XCPU", "XFSZ",
];
const RTMIN: i32 = 35;
const RTMAX: i32 = 65;

/// Returns the API's name for a value of CRI's enum. The value 0 has none: it leaves the choice to the runtime.
fn name(number: i32) -> Option<String> {
    Some(match number {
        RTMIN => "SIGRTMIN".into(),
        36..=50 => format!("SIGRTMIN+{}", number - RTMIN),
        51..RTMAX => format!("SIGRTMAX-{}", RTMAX - number),
        RTMAX => "SIGRTMAX".into(),
        _ => format!("SIG{}", NAMED.get(usize::try_from(number).ok()?.checked_sub(1)?)?),
    })
}

fn number(signal: &str) -> i32 {
    (1..=RTMAX).find(|number| name(*number).as_deref() == Some(signal)).unwrap_or(0)
}

/// The newer field of `ContainerConfig`.
#[derive(Message)]
struct ConfigFields {
    #[prost(int32, tag = "18")]
    stop_signal: i32,
}

/// The newer field of `ContainerStatus`.
#[derive(Message)]
struct StatusFields {
    #[prost(int32, tag = "19")]
    stop_signal: i32,
}

#[derive(Message)]
pub(super) struct CreateContainerRequest {
    #[prost(string, tag = "1")]
    pod_sandbox_id: String,
    #[prost(bytes = "vec", optional, tag = "2")]
    config: Option<Vec<u8>>,
    #[prost(message, optional, tag = "3")]
    sandbox_config: Option<cri::PodSandboxConfig>,
}

impl CreateContainerRequest {
    pub(super) fn new(request: cri::CreateContainerRequest, signal: Option<&str>) -> Self {
        let cri::CreateContainerRequest { pod_sandbox_id, config, sandbox_config } = request;
        let newer = ConfigFields { stop_signal: signal.map_or(0, number) }.encode_to_vec();
        let config = config.map(|config| [config.encode_to_vec(), newer].concat());
        Self { pod_sandbox_id, config, sandbox_config }
    }
}

#[derive(Message)]
pub(super) struct ContainerStatusResponse {
    #[prost(bytes = "vec", optional, tag = "1")]
    status: Option<Vec<u8>>,
}

/// A container's status, with the signal that stops it.
#[derive(Debug, Clone, PartialEq)]
pub struct StatusWithSignal {
    pub status: cri::ContainerStatus,
    /// The signal's name, such as `SIGTERM`. It is `None` if the runtime does not know stop signals.
    pub stop_signal: Option<String>,
}

impl ContainerStatusResponse {
    pub(super) fn into_status(self) -> Result<Option<StatusWithSignal>, Status> {
        let decode = |bytes: &[u8]| {
            let stop_signal = name(StatusFields::decode(bytes)?.stop_signal);
            Ok(StatusWithSignal { status: cri::ContainerStatus::decode(bytes)?, stop_signal })
        };
        self.status
            .as_deref()
            .map(decode)
            .transpose()
            .map_err(|error: prost::DecodeError| Status::internal(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_have_the_numbers_of_the_cri() {
        let all = [
            ("SIGABRT", 1),
            ("SIGTERM", 23),
            ("SIGXFSZ", 34),
            ("SIGRTMIN", 35),
            ("SIGRTMIN+15", 50),
            ("SIGRTMAX-14", 51),
            ("SIGRTMAX-1", 64),
            ("SIGRTMAX", 65),
            ("SIGNONE", 0),
        ];
        assert_eq!(all.map(|(signal, _)| (signal, number(signal))), all);
        assert_eq!([-1, 0, 66].map(name), [None, None, None]);
    }

    #[test]
    fn stop_signal_is_one_more_field_of_the_older_messages() {
        let config = Some(cri::ContainerConfig { tty: true, ..Default::default() });
        let older = cri::CreateContainerRequest { pod_sandbox_id: "s".into(), config, sandbox_config: None };
        let encode = |signal| CreateContainerRequest::new(older.clone(), signal).encode_to_vec();
        assert_eq!(encode(None), older.encode_to_vec());
        assert_eq!(encode(Some("SIGUSR1")), b"\x0a\x01s\x12\x05\x70\x01\x90\x01\x1d");

        let decode = |bytes: &[u8]| {
            let found = ContainerStatusResponse::decode(bytes).unwrap().into_status().unwrap().unwrap();
            (found.status.id, found.stop_signal)
        };
        assert_eq!(decode(b"\x0a\x06\x0a\x01c\x98\x01\x17"), ("c".into(), Some("SIGTERM".into())));
        assert_eq!(decode(b"\x0a\x03\x0a\x01c"), ("c".into(), None));
    }
}
