//! The errors that keep a HelmChart from being installed or upgraded as specified.

use api_machinery::Status;

#[derive(Debug, thiserror::Error)]
pub enum ChartError {
    #[error("{}", .0.message)]
    Api(Status),
    #[error("cannot run helm: {0}")]
    Io(#[from] std::io::Error),
    #[error("the program helm is not installed on the leading master; install it on every master")]
    NoProgram,
    #[error(
        "a chart is installed with the permissions of cluster-admin, which the namespace {0} has not been given; move the HelmChart to \
         kube-system and set spec.targetNamespace, or trust everyone who can write HelmCharts here: `kubectl create clusterrolebinding \
         xebec:helm:{0} --clusterrole cluster-admin --group xebec:helm:{0}`"
    )]
    Forbidden(String),
    #[error("spec.{0}: {1}")]
    Invalid(&'static str, &'static str),
    #[error("spec.{0}: {1} does not exist")]
    Missing(&'static str, String),
    #[error("the values are larger than {0} MiB, or have more than {1} sources")]
    TooLarge(usize, usize),
    #[error("helm failed: {0}")]
    Helm(String),
    #[error("it waits for the downloads of other charts")]
    Queued,
    #[error("helm made no progress for {0} s; raise spec.timeout")]
    Timeout(u64),
    #[error("the record {0} of the release cannot be read; keep the record, and upgrade the release once with `helm`")]
    Damaged(String),
    #[error("the upgrade was not started, because the chart renders an object whose kind or name cannot be read")]
    Unreadable,
    #[error(
        "the upgrade was not started, because it would delete {object}: {reason}; to delete that with its claims and other data, run `{command}`"
    )]
    WouldDelete { object: String, reason: &'static str, command: String },
    #[error(
        "another helm command has left the release in the state {0}; let that command end or repeat it, or run `helm rollback`"
    )]
    NotDeployed(String),
    #[error(
        "another helm command has left the release in the state {0}; it counts as interrupted when spec.timeout has passed twice"
    )]
    Busy(String),
    #[error(
        "this spec is not deployed: another helm command has followed the last attempt, and left the release in the state {0}; it stays so until you edit the spec"
    )]
    Overtaken(String),
    #[error("this attempt was ended, because another helm command has written a later revision")]
    Superseded,
    #[error(
        "the hook {0} of the last attempt still runs; to end it, change the chart or its values, or delete the hook with --cascade=foreground; if its node is lost, delete that Node"
    )]
    HookRuns(String),
    #[error("the release has more than {0} revisions; delete the records of old ones")]
    TooManyRevisions(usize),
    #[error(
        "the record {record} of the release names {object}, which does not belong to the release, and helm might delete it; if the \
         record is forged, delete it, and otherwise give that object the annotations meta.helm.sh/release-name and release-namespace"
    )]
    Foreign { record: String, object: String },
    #[error(
        "the release has failed, and spec.failurePolicy is abort; see `helm history`, and run `helm rollback` or `helm uninstall`"
    )]
    Aborted,
    #[error(
        "the release was not uninstalled because of {object}: {reason}; to delete it all the same, run `{command}`"
    )]
    HeldBack { object: String, reason: &'static str, command: String },
}

impl From<Status> for ChartError {
    fn from(status: Status) -> Self {
        Self::Api(status)
    }
}

impl ChartError {
    /// Returns the error text for Events and health checks, which go into bug reports. It leaves out the messages of Helm and webhooks,
    /// which may quote a chart's values.
    pub fn summary(&self) -> String {
        match self {
            Self::Helm(_) => "helm failed; the condition Failed has its message".into(),
            Self::Api(status) => format!("a request to the API failed with status {}", status.code),
            other => other.to_string(),
        }
    }
}
