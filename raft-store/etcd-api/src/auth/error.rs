//! The errors for a rejected caller or a rejected change of users and roles. They have etcd's messages and gRPC codes, because clients
//! compare both.

use tonic::{Code, Status};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AuthError {
    #[error("etcdserver: root user does not exist")]
    NoRootUser,
    #[error("etcdserver: root user does not have root role")]
    NoRootRole,
    #[error("etcdserver: user name already exists")]
    UserExists,
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    #[error("etcdserver: user name not found")]
    UserNotFound,
    #[error("etcdserver: role name already exists")]
    RoleExists,
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    Failed,
    #[error("etcdserver: authentication is not enabled")]
    NotEnabled,
    #[error("etcdserver: invalid auth token")]
    InvalidToken,
    #[error("etcdserver: invalid auth management")]
    InvalidManagement,
    #[error("etcdserver: revision of auth store is old")]
    OldRevision,
    #[error("auth: authentication failed, password was given for no password user")]
    NoPasswordUser,
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnly,
    #[error("bcrypt: password length exceeds 72 bytes")]
    PasswordTooLong,
    #[error("etcdserver: a master's store has no users and roles: its clients are restricted by certificates")]
    NotAllowed,
    #[error(transparent)]
    Store(#[from] raft_store::Error),
}

impl From<AuthError> for Status {
    fn from(error: AuthError) -> Self {
        use AuthError::*;
        let code = match error {
            // The front uses no other fence.
            Store(raft_store::Error::Fenced) => return OldRevision.into(),
            Store(error) => return crate::error::status(error),
            UserEmpty | RoleEmpty | PermissionNotGiven | Failed | InvalidManagement | OldRevision => {
                Code::InvalidArgument
            }
            NoRootUser | NoRootRole | UserExists | UserNotFound | RoleExists | RoleNotFound | RoleNotGranted
            | PermissionNotGranted | NotEnabled => Code::FailedPrecondition,
            PermissionDenied => Code::PermissionDenied,
            InvalidToken => Code::Unauthenticated,
            NoPasswordUser | VerifyOnly | PasswordTooLong => Code::Unknown,
            NotAllowed => Code::Unimplemented,
        };
        Self::new(code, error.to_string())
    }
}
