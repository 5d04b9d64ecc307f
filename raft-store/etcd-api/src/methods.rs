//! The table of all gRPC methods of the etcd API, with the service, name and call type of each. It is used for dispatch, for metrics and
//! for precise error messages.

/// Whether a method's requests and responses are unary or streamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Unary,
    ServerStream,
    BidiStream,
}

impl Kind {
    /// Returns the name of this call type in metrics labels.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Unary => "unary",
            Kind::ServerStream => "server_stream",
            Kind::BidiStream => "bidi_stream",
        }
    }
}

/// One method of the API.
#[derive(Debug)]
pub(crate) struct Method {
    pub service: &'static str,
    pub name: &'static str,
    pub kind: Kind,
}

macro_rules! methods {
    ($($service:literal: $($name:ident $kind:ident),*;)*) => {
        &[$($(Method { service: $service, name: stringify!($name), kind: Kind::$kind }),*),*]
    };
}

/// All gRPC methods of the API. A method's index in this table is its number in the metrics.
pub(crate) const METHODS: &[Method] = methods! {
    "etcdserverpb.KV": Range Unary, RangeStream ServerStream, Put Unary, DeleteRange Unary, Txn Unary, Compact Unary;
    "etcdserverpb.Watch": Watch BidiStream;
    "etcdserverpb.Lease": LeaseGrant Unary, LeaseRevoke Unary, LeaseKeepAlive BidiStream, LeaseTimeToLive Unary,
        LeaseLeases Unary;
    "etcdserverpb.Cluster": MemberAdd Unary, MemberRemove Unary, MemberUpdate Unary, MemberList Unary,
        MemberPromote Unary;
    "etcdserverpb.Maintenance": Alarm Unary, Status Unary, Defragment Unary, Hash Unary, HashKV Unary,
        Snapshot ServerStream, MoveLeader Unary, Downgrade Unary;
    "etcdserverpb.Auth": AuthEnable Unary, AuthDisable Unary, AuthStatus Unary, Authenticate Unary, UserAdd Unary,
        UserGet Unary, UserList Unary, UserDelete Unary, UserChangePassword Unary, UserGrantRole Unary,
        UserRevokeRole Unary, RoleAdd Unary, RoleGet Unary, RoleList Unary, RoleDelete Unary,
        RoleGrantPermission Unary, RoleRevokePermission Unary;
    "v3lockpb.Lock": Lock Unary, Unlock Unary;
    "v3electionpb.Election": Campaign Unary, Proclaim Unary, Leader Unary, Observe ServerStream, Resign Unary;
    "grpc.health.v1.Health": Check Unary, Watch ServerStream;
};

/// Returns whether a learner serves the method, as in etcd. Of range requests, it serves only the serializable ones.
pub(crate) fn is_for_learners(method: usize) -> bool {
    matches!(METHODS[method].name, "Range" | "Status" | "Snapshot")
}

/// The reason why a request path matches no gRPC method. The messages are the same as in grpc-go.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum UnknownMethod<'a> {
    #[error("malformed method name: {0:?}")]
    Malformed(&'a str),
    #[error("unknown service {0}")]
    Service(&'a str),
    #[error("unknown method {name} for service {service}")]
    Method { service: &'a str, name: &'a str },
}

/// Returns the index in `METHODS` of the gRPC method with this request path.
///
/// # Errors
///
/// Fails if the path names no known method.
pub(crate) fn find(path: &str) -> Result<usize, UnknownMethod<'_>> {
    let (service, name) =
        path.strip_prefix('/').and_then(|path| path.rsplit_once('/')).ok_or(UnknownMethod::Malformed(path))?;
    let found = METHODS.iter().position(|method| method.name == name && method.service == service);
    found.ok_or_else(|| {
        if METHODS.iter().any(|method| method.service == service) {
            UnknownMethod::Method { service, name }
        } else {
            UnknownMethod::Service(service)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_resolves_to_its_grpc_method_or_fails_with_the_error_message_of_grpc_go() {
        let name = |path| find(path).map(|at| METHODS[at].name);
        assert_eq!(name("/etcdserverpb.KV/Range"), Ok("Range"));
        assert_eq!(name("/grpc.health.v1.Health/Watch"), Ok("Watch"));
        let unknown = |path| name(path).expect_err("no such method").to_string();
        assert_eq!(unknown("/a.B/C"), "unknown service a.B");
        assert_eq!(unknown("/etcdserverpb.KV/Drop"), "unknown method Drop for service etcdserverpb.KV");
        assert_eq!(unknown("x"), "malformed method name: \"x\"");
    }
}
