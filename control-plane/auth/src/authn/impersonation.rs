//! Impersonation: the `Impersonate-*` headers (`kubectl --as`). Each part of the identity must be allowed by the verb `impersonate` or by a
//! constrained variant of it.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/filters/impersonation`.

mod constrained;

use api_machinery::{Status, dns_label_errors, dns_subdomain_errors};
use dyn_async::dyn_async;
use http::HeaderMap;

use super::{ANONYMOUS, AUTHENTICATED, UNAUTHENTICATED, add_group, peer};
use crate::authz::{AccessQuery, Authorization};
use crate::identity::{Impersonation, UserInfo};
use crate::request_info::RequestInfo;
use crate::tokens::service_account_groups;

const GROUP: &str = "authentication.k8s.io";

/// Returns the user that `user` impersonates in this request, if that is allowed. Returns `None` if the request does not ask for
/// impersonation.
pub(super) async fn impersonated(
    authorization: &Authorization,
    user: &UserInfo,
    headers: &HeaderMap,
    info: &RequestInfo,
) -> Result<Option<UserInfo>, Status> {
    let Some(wanted) = wanted_user(headers)? else {
        return Ok(None);
    };
    let rejection = match Box::pin(constrained::act(authorization, user, &wanted, info)).await {
        Ok(user) => return Ok(Some(user)),
        Err(rejection) => rejection,
    };
    let names = Names { verb: "impersonate", group: "" };
    let questions = questions(&wanted, names);
    if let Err(plain) = authorization.require_all(user, &questions).await {
        // A caller that may impersonate this user with the plain verb learns which group or extra it lacks.
        let uses_plain_verb = authorization.require_all(user, &questions[..1]).await.is_ok();
        return Err(rejection.filter(|_| !uses_plain_verb).unwrap_or(plain));
    }
    drop(questions);
    Ok(Some(with_fixed_groups(wanted)))
}

/// Adds the groups that the user's name implies: those of a service account, and `system:authenticated` or `system:unauthenticated`.
fn with_fixed_groups(mut wanted: UserInfo) -> UserInfo {
    let account = service_account(&wanted.name).map(|(namespace, _)| namespace);
    if let Some(namespace) = account.filter(|_| wanted.groups.is_empty()) {
        wanted.groups = service_account_groups(namespace).into();
    }
    if wanted.name == ANONYMOUS {
        add_group(&mut wanted, UNAUTHENTICATED);
    } else if !wanted.is_in_group(UNAUTHENTICATED) {
        add_group(&mut wanted, AUTHENTICATED);
    }
    wanted
}

/// Parses the user that the `Impersonate-*` headers name.
fn wanted_user(headers: &HeaderMap) -> Result<Option<UserInfo>, Status> {
    let all = |name: &str| -> Vec<String> {
        let values = headers.get_all(name).iter();
        values.map(peer::text).collect()
    };
    let first = |name: &str| all(name).into_iter().next().unwrap_or_default();
    let wanted = UserInfo {
        name: first("impersonate-user"),
        uid: first("impersonate-uid"),
        groups: all("impersonate-group"),
        extra: peer::extra(headers, "impersonate-extra-"),
        warning: None,
    };
    if wanted == UserInfo::default() {
        return Ok(None);
    }
    if wanted.name.is_empty() {
        return Err(Status::bad_request("requested groups, uid or extra without impersonating a user name"));
    }
    Ok(Some(wanted))
}

/// Returns the namespace and name of the service account in a user name of the form `system:serviceaccount:NAMESPACE:NAME`, or `None` for
/// any other user name.
fn service_account(user: &str) -> Option<(&str, &str)> {
    let account = user.strip_prefix("system:serviceaccount:")?;
    account
        .split_once(':')
        .filter(|(namespace, name)| dns_label_errors(namespace).is_empty() && dns_subdomain_errors(name).is_empty())
}

/// The verb and API group that are used to check the permission to impersonate a user, group or service account.
#[derive(Clone, Copy)]
struct Names<'a> {
    verb: &'a str,
    /// The API group under which impersonating users, groups and service accounts is authorized.
    group: &'a str,
}

impl<'a> Names<'a> {
    fn ask(self, resource: &'a str, name: &'a str) -> AccessQuery<'a> {
        AccessQuery { verb: self.verb, is_resource: true, group: self.group, resource, name, ..AccessQuery::default() }
    }
}

/// Returns every access query that must be allowed to impersonate `wanted`.
fn questions<'a>(wanted: &'a UserInfo, names: Names<'a>) -> Vec<AccessQuery<'a>> {
    let mut questions = vec![match service_account(&wanted.name) {
        Some((namespace, name)) => AccessQuery { namespace, ..names.ask("serviceaccounts", name) },
        None => names.ask("users", &wanted.name),
    }];
    questions.extend(wanted.groups.iter().map(|group| names.ask("groups", group)));
    let others = Names { group: GROUP, ..names };
    for (key, values) in &wanted.extra {
        let extra = |value| AccessQuery { subresource: key, ..others.ask("userextras", value) };
        questions.extend(values.iter().map(|value| extra(value)));
    }
    if !wanted.uid.is_empty() {
        questions.push(others.ask("uids", &wanted.uid));
    }
    questions
}

#[dyn_async]
impl Impersonation for Authorization {
    async fn impersonate(
        &self,
        user: &UserInfo,
        headers: &HeaderMap,
        info: &RequestInfo,
    ) -> Result<Option<UserInfo>, Status> {
        impersonated(self, user, headers, info).await
    }
}

#[cfg(test)]
mod tests;
