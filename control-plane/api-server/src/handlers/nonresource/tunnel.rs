//! `POST /xebec/tunnel`: a node's agent opens a tunnel through which the server can connect to what runs on that node.
//!
//! The agent's request is upgraded to HTTP/2 with the roles reversed: the server sends `CONNECT ADDRESS:PORT`, and the agent connects and
//! relays the bytes.

use api_machinery::Status;
use auth::node_name;
use http::header::{CONNECTION, HeaderValue, UPGRADE};
use http::{Method, StatusCode};

use crate::endpoints::body::ResponseBody;
use crate::endpoints::{Context, Response, TEXT};
use crate::handlers::Core;

pub(crate) const PATH: &str = "/xebec/tunnel";
/// The tunnel's protocol name in the `Upgrade` header.
const PROTOCOL: &str = "xebec-tunnel";

/// Upgrades the request's connection to a tunnel.
///
/// # Errors
///
/// Returns 403 if the user is not a node, and 400 if the request asks for no upgrade.
pub(crate) fn accept(core: &Core, cx: &Context) -> Result<Response, Status> {
    if cx.method != Method::POST {
        return Err(Status::method_not_allowed());
    }
    let node = node_name(&cx.user).filter(|node| !node.is_empty());
    let node = node.ok_or_else(|| Status::forbidden("", "", "", "only a node may open a tunnel, and only its own"))?;
    let wanted = cx.headers.get(UPGRADE);
    let wanted = wanted.is_some_and(|wanted| wanted.as_bytes().eq_ignore_ascii_case(PROTOCOL.as_bytes()));
    let upgrade = cx.upgrade.lock().take().filter(|_| wanted);
    let upgrade = upgrade.ok_or_else(|| Status::bad_request("Upgrade request required"))?;
    tokio::spawn(dialer::serve_tunnel(core.dialer.clone(), node.to_owned(), upgrade, core.drained.clone()));
    let mut response = Response::new(StatusCode::SWITCHING_PROTOCOLS, TEXT, ResponseBody::default());
    response.headers.clear();
    response.headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers.insert(UPGRADE, HeaderValue::from_static(PROTOCOL));
    Ok(response)
}
