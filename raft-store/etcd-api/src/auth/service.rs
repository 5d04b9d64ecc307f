//! The Auth service.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc/auth.go`.

use std::sync::{Arc, LazyLock};

use base64::prelude::{BASE64_STANDARD, Engine};
use raft_store::Error;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};
use xebec_proto::authpb::{Permission, permission};
use xebec_proto::etcdserverpb as pb;
use xebec_proto::etcdserverpb::auth_server::Auth;

use super::access::{ATTEMPTS_LIMIT, Access, Snapshot};
use super::credentials::Claims;
use super::error::AuthError;
use super::state::{AuthState, Changed, ROOT, require};
use crate::front::Front;

/// The maximum length of a password in bytes. bcrypt ignores any further bytes.
const PASSWORD_BYTES_LIMIT: usize = 72;

/// Limits concurrent password hashing to half of the processors, because any client can have a password checked.
static HASHING: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, |n| n.get().div_ceil(2))));

type Reply<T> = Result<Response<T>, Status>;

async fn hashing<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, AuthError> {
    let permit = HASHING.acquire().await;
    let done = tokio::task::spawn_blocking(move || (work(), permit).0);
    Ok(done.await.map_err(|_| Error::Stopped)?)
}

impl Front {
    /// Returns the latest users and roles, if `check` authorizes the caller to see them.
    async fn read_auth(
        &self,
        check: impl Fn(&Access<'_>) -> Result<(), AuthError>,
    ) -> Result<Arc<Snapshot>, AuthError> {
        self.store.read_index().await?;
        Ok(self.decoded(self.authorize(check).await?))
    }

    /// Applies a change to the users and roles, and replicates it. The caller must have the role `root`.
    async fn change_auth(
        &self,
        change: impl Fn(&mut AuthState) -> Changed,
    ) -> Result<Option<pb::ResponseHeader>, AuthError> {
        self.require_root().await?;
        let _turn = self.auth.changing.lock().await;
        for _ in 0..ATTEMPTS_LIMIT {
            let old = self.read_auth(|access| access.root()).await?;
            let mut new = old.state.clone();
            change(&mut new)?;
            if new == old.state {
                return Ok(self.current_header());
            }
            if old.rows.version == 0 {
                require(self.options.auth.allows_users, AuthError::NotAllowed)?;
            }
            match self.store.replace_auth_rows(&old.rows, new.enabled, &new.encode()).await {
                Err(Error::Fenced) => continue,
                outcome => outcome?,
            }
            tracing::info!(
                enabled = new.enabled,
                auth_revision = new.revision,
                "changed the store's users, roles or authentication"
            );
            return Ok(self.current_header());
        }
        Err(Error::TooManyRequests.into())
    }

    async fn hash_password(&self, password: String) -> Result<Vec<u8>, AuthError> {
        self.require_root().await?;
        require(password.len() <= PASSWORD_BYTES_LIMIT, AuthError::PasswordTooLong)?;
        let cost = self.options.auth.bcrypt_cost;
        let hash = hashing(move || bcrypt::hash(password, cost)).await?;
        Ok(hash.map_err(|_| AuthError::InvalidManagement)?.into_bytes())
    }

    /// Checks a password and issues a token. The token carries the revision at which the password was checked, so a concurrent change of
    /// the password invalidates it.
    async fn log_in(&self, username: String, password: String) -> Result<String, AuthError> {
        self.store.read_index().await?;
        let newest = self.decoded(self.store.auth_rows());
        require(newest.state.enabled, AuthError::NotEnabled)?;
        let user = newest.state.users.get(&username).ok_or(AuthError::Failed)?;
        require(!user.has_no_password(), AuthError::NoPasswordUser)?;
        let hash = String::from_utf8_lossy(&user.password).into_owned();
        if !hashing(move || bcrypt::verify(password, &hash).unwrap_or(false)).await? {
            tracing::warn!(user = username, "a client of the store gave a wrong password");
            return Err(AuthError::Failed);
        }
        let claims = Claims { username, revision: newest.state.revision };
        self.options.auth.tokens.issue(&self.store, claims).await
    }
}

#[tonic::async_trait]
impl Auth for Front {
    async fn auth_enable(&self, _: Request<pb::AuthEnableRequest>) -> Reply<pb::AuthEnableResponse> {
        let header = self.change_auth(AuthState::enable).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(&self, _: Request<pb::AuthDisableRequest>) -> Reply<pb::AuthDisableResponse> {
        let header = self.change_auth(AuthState::disable).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    async fn auth_status(&self, _: Request<pb::AuthStatusRequest>) -> Reply<pb::AuthStatusResponse> {
        let newest = self.read_auth(|access| access.root()).await?;
        Ok(Response::new(pb::AuthStatusResponse {
            header: self.current_header(),
            enabled: newest.state.enabled,
            auth_revision: newest.state.revision,
        }))
    }

    async fn authenticate(&self, request: Request<pb::AuthenticateRequest>) -> Reply<pb::AuthenticateResponse> {
        let request = request.into_inner();
        let token = self.log_in(request.name, request.password).await?;
        let header = self.current_header();
        Ok(Response::new(pb::AuthenticateResponse { header, token }))
    }

    async fn user_add(&self, request: Request<pb::AuthUserAddRequest>) -> Reply<pb::AuthUserAddResponse> {
        let request = request.into_inner();
        let hash = if request.options.unwrap_or_default().no_password {
            None
        } else {
            Some(self.hash_password(request.password).await?)
        };
        let header = self.change_auth(|state| state.add_user(&request.name, hash.as_deref())).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_get(&self, request: Request<pb::AuthUserGetRequest>) -> Reply<pb::AuthUserGetResponse> {
        let request = request.into_inner();
        let newest = self.read_auth(|access| access.user(&request.name)).await?;
        let user = newest.state.users.get(&request.name);
        Ok(Response::new(pb::AuthUserGetResponse {
            header: self.current_header(),
            roles: user.ok_or(AuthError::UserNotFound)?.roles.clone(),
        }))
    }

    async fn user_list(&self, _: Request<pb::AuthUserListRequest>) -> Reply<pb::AuthUserListResponse> {
        let newest = self.read_auth(|access| access.root()).await?;
        Ok(Response::new(pb::AuthUserListResponse {
            header: self.current_header(),
            users: newest.state.users.keys().cloned().collect(),
        }))
    }

    async fn user_delete(&self, request: Request<pb::AuthUserDeleteRequest>) -> Reply<pb::AuthUserDeleteResponse> {
        let request = request.into_inner();
        let header = self.change_auth(|state| state.delete_user(&request.name)).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Reply<pb::AuthUserChangePasswordResponse> {
        let request = request.into_inner();
        let hash = if request.password.is_empty() {
            BASE64_STANDARD.decode(request.hashed_password).map_err(|_| AuthError::NoPasswordUser)?
        } else {
            self.hash_password(request.password).await?
        };
        let header = self.change_auth(|state| state.change_password(&request.name, &hash)).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Reply<pb::AuthUserGrantRoleResponse> {
        let request = request.into_inner();
        let header = self.change_auth(|state| state.grant_role(&request.user, &request.role)).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Reply<pb::AuthUserRevokeRoleResponse> {
        let request = request.into_inner();
        let header = self.change_auth(|state| state.revoke_role(&request.name, &request.role)).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(&self, request: Request<pb::AuthRoleAddRequest>) -> Reply<pb::AuthRoleAddResponse> {
        let request = request.into_inner();
        let header = self.change_auth(|state| state.add_role(&request.name)).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_get(&self, request: Request<pb::AuthRoleGetRequest>) -> Reply<pb::AuthRoleGetResponse> {
        let request = request.into_inner();
        let newest = self.read_auth(|access| access.role(&request.role)).await?;
        let role = newest.state.roles.get(&request.role).ok_or(AuthError::RoleNotFound)?;
        let perm = match request.role.as_str() {
            ROOT => vec![Permission {
                perm_type: permission::Type::Readwrite as i32,
                key: "".into(),
                range_end: "\0".into(),
            }],
            _ => role.permissions.clone(),
        };
        Ok(Response::new(pb::AuthRoleGetResponse { header: self.current_header(), perm }))
    }

    async fn role_list(&self, _: Request<pb::AuthRoleListRequest>) -> Reply<pb::AuthRoleListResponse> {
        let newest = self.read_auth(|access| access.root()).await?;
        Ok(Response::new(pb::AuthRoleListResponse {
            header: self.current_header(),
            roles: newest.state.roles.keys().cloned().collect(),
        }))
    }

    async fn role_delete(&self, request: Request<pb::AuthRoleDeleteRequest>) -> Reply<pb::AuthRoleDeleteResponse> {
        let request = request.into_inner();
        let header = self.change_auth(|state| state.delete_role(&request.role)).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Reply<pb::AuthRoleGrantPermissionResponse> {
        let request = request.into_inner();
        let header = self.change_auth(|state| state.grant_permission(&request.name, request.perm.as_ref())).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Reply<pb::AuthRoleRevokePermissionResponse> {
        let request = request.into_inner();
        let header =
            self.change_auth(|state| state.revoke_permission(&request.role, &request.key, &request.range_end)).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header }))
    }
}
