//! Validation of the signal that stops a container, which depends on the pod's operating system.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use crate::checks::{Errors, supported};

/// The signals of Linux apart from the real-time signals with a number, without `SIG`.
const NAMED: &str = "ABRT ALRM BUS CHLD CLD CONT FPE HUP ILL INT IO IOT KILL PIPE POLL PROF PWR QUIT RTMAX RTMIN SEGV STKFLT STOP \
                     SYS TERM TRAP TSTP TTIN TTOU URG USR1 USR2 VTALRM WINCH XCPU XFSZ";

pub(super) fn check(signal: &str, spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    match spec.field(&["os"]).map(|os| os.text(&["name"])) {
        None => errors.push(FieldError::forbidden(path, "may not be set for containers with empty `spec.os.name`")),
        Some("windows") => supported(signal, &["SIGKILL", "SIGTERM"], path, errors),
        Some("linux") => {
            let mut all: Vec<_> = NAMED.split(' ').map(|name| format!("SIG{name}")).collect();
            all.extend((1..=15).map(|above| format!("SIGRTMIN+{above}")));
            all.extend((1..=14).map(|below| format!("SIGRTMAX-{below}")));
            all.sort_unstable();
            supported(signal, &Vec::from_iter(all.iter().map(String::as_str)), path, errors);
        }
        Some(_) => {}
    }
}
