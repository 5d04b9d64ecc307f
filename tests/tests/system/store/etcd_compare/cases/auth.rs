//! Test cases that compare the Auth service of etcd and `xebec store` while authentication is disabled. etcd answers the service's calls
//! even then.

use anyhow::Result;
use xebec_proto::etcdserverpb as pb;

use crate::store::etcd_compare::session::Session;

crate::cases!("auth": status, authenticate, disable, enable, users, roles);

async fn status(s: &mut Session) -> Result<()> {
    let response = s.auth().auth_status(pb::AuthStatusRequest {}).await;
    s.record("status", response).map(drop)
}

async fn authenticate(s: &mut Session) -> Result<()> {
    let request = pb::AuthenticateRequest { name: "root".to_owned(), password: "x".to_owned() };
    let response = s.auth().authenticate(request).await;
    s.record("authenticate", response).map(drop)
}

async fn disable(s: &mut Session) -> Result<()> {
    let response = s.auth().auth_disable(pb::AuthDisableRequest {}).await;
    s.record("disable", response).map(drop)
}

async fn enable(s: &mut Session) -> Result<()> {
    let response = s.auth().auth_enable(pb::AuthEnableRequest {}).await;
    s.record("enable", response).map(drop)
}

async fn users(s: &mut Session) -> Result<()> {
    let response = s.auth().user_list(pb::AuthUserListRequest {}).await;
    s.record("list", response)?;
    let response = s.auth().user_get(pb::AuthUserGetRequest { name: "none".to_owned() }).await;
    s.record("get", response)?;
    let response = s.auth().user_add(pb::AuthUserAddRequest::default()).await;
    s.record("add", response).map(drop)
}

async fn roles(s: &mut Session) -> Result<()> {
    let response = s.auth().role_list(pb::AuthRoleListRequest {}).await;
    s.record("list", response)?;
    let response = s.auth().role_get(pb::AuthRoleGetRequest { role: "none".to_owned() }).await;
    s.record("get", response)?;
    let response = s.auth().role_delete(pb::AuthRoleDeleteRequest { role: "none".to_owned() }).await;
    s.record("delete", response).map(drop)
}
