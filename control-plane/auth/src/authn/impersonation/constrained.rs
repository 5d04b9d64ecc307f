//! Constrained impersonation: `impersonate:MODE` limits who may be impersonated, and `impersonate-on:MODE:VERB` limits the requests.
//!
//! On by default since Kubernetes 1.36 (KEP 5284). The plain verb `impersonate` still allows everything.

use api_machinery::{Status, dns_subdomain_errors};

use super::{GROUP, Names, questions, service_account, with_fixed_groups};
use crate::authz::{AccessQuery, Authorization, SUPERUSERS, denied};
use crate::identity::UserInfo;
use crate::request_info::RequestInfo;

const NODE_PREFIX: &str = "system:node:";
const NODES: &str = "system:nodes";
/// The user extra key that names the node of the pod to which a service account token is bound.
const OWN_NODE: &str = "authentication.kubernetes.io/node-name";

/// One mode of Kubernetes' constrained impersonation: its name, and the rule for which users a requester can impersonate in that mode.
struct Mode {
    name: &'static str,
    /// Returns whether this mode of constrained impersonation applies when `user` asks to impersonate `wanted`.
    fits: fn(wanted: &UserInfo, user: &UserInfo) -> bool,
}

/// The modes of constrained impersonation, in order. The first that allows a request decides.
const MODES: [Mode; 4] = [
    Mode {
        name: "associated-node",
        fits: |wanted, user| {
            let own = user.extra.get(OWN_NODE);
            let is_own = |node: &str| own.is_some_and(|own| *own == [node]);
            is_only_name(wanted) && service_account(&user.name).is_some() && node(&wanted.name).is_some_and(is_own)
        },
    },
    Mode { name: "arbitrary-node", fits: |wanted, _| is_only_name(wanted) && node(&wanted.name).is_some() },
    Mode { name: "serviceaccount", fits: |wanted, _| is_only_name(wanted) && service_account(&wanted.name).is_some() },
    Mode {
        name: "user-info",
        fits: |wanted, _| node(&wanted.name).is_none() && service_account(&wanted.name).is_none(),
    },
];

fn is_only_name(wanted: &UserInfo) -> bool {
    wanted.uid.is_empty() && wanted.groups.is_empty() && wanted.extra.is_empty()
}

fn node(user: &str) -> Option<&str> {
    user.strip_prefix(NODE_PREFIX).filter(|name| dns_subdomain_errors(name).is_empty())
}

/// Checks that constrained impersonation allows `user` to impersonate `wanted` for this request, and returns `wanted` as the request's
/// user. Each impersonation mode that applies to `wanted` is tried in turn.
///
/// # Errors
///
/// If no mode allows the impersonation, returns the 403 that names the permission that `user` lacks for the first applicable mode. The
/// error is `None` if no mode applies.
pub(super) async fn act(
    authorization: &Authorization,
    user: &UserInfo,
    wanted: &UserInfo,
    info: &RequestInfo,
) -> Result<UserInfo, Option<Status>> {
    let fitting: Vec<_> = MODES.iter().filter(|mode| (mode.fits)(wanted, user)).collect();
    let mut rejection = None;
    for mode in fitting {
        match allowed(authorization, user, wanted, info, mode.name).await {
            Ok(()) => {
                let mut wanted = wanted.clone();
                if node(&wanted.name).is_some() {
                    wanted.groups = vec![NODES.into()];
                }
                return Ok(with_fixed_groups(wanted));
            }
            Err(status) => rejection = rejection.or(Some(status)),
        }
    }
    Err(rejection)
}

async fn allowed(
    authorization: &Authorization,
    user: &UserInfo,
    wanted: &UserInfo,
    info: &RequestInfo,
    mode: &str,
) -> Result<(), Status> {
    let verb = format!("impersonate-on:{mode}:{}", info.verb);
    let deed = AccessQuery { verb: &verb, ..AccessQuery::of(info) };
    authorization.require_all(user, &[deed]).await?;
    let verb = format!("impersonate:{mode}");
    let names = Names { verb: &verb, group: GROUP };
    if let Some(node) = node(&wanted.name) {
        let name = match mode {
            // Whichever node the account's pod is on.
            "associated-node" => "*",
            _ => node,
        };
        return authorization.require_all(user, &[names.ask("nodes", name)]).await;
    }
    for (group, reason) in [
        ("", "impersonating the empty string group is not allowed"),
        (SUPERUSERS, "impersonating the system:masters group is not allowed"),
    ] {
        if wanted.groups.iter().any(|g| g == group) {
            return Err(denied(user, &names.ask("groups", group), reason));
        }
    }
    authorization.require_all(user, &questions(wanted, names)).await
}
