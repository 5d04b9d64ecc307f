//! Test cases for users, roles and permissions. Each case is a script in `users/`, which runs after the script `_before` and before the
//! script `_after`.
//!
//! A line of a script has the form `CALLERS METHOD [REQUEST]`, and its request is sent once for each of the comma-separated callers. A
//! caller sends the token from its last `Authenticate` call, or its own name as the token if it has none. The caller `-` sends no token. A
//! method that contains a slash is a path of the JSON gateway. Keys and values are written as plain text, not in base64.

use std::collections::HashMap;

use anyhow::{Context, Result, bail};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures::{StreamExt, stream};
use serde_json::{Value, from_value, json, to_value};
use tonic::{Request, Status};

use crate::store::etcd_compare::http::send_with;
use crate::store::etcd_compare::session::{Case, Session};

macro_rules! scripts {
    ($($name:literal),*) => {
        pub const CASES: &[Case] = &[$(Case { name: concat!("users::", $name), run: |session| Box::pin(run(session, $name)) }),*];
    };
}

scripts!("management", "keys", "leases_and_locks", "tokens", "since_3_5", "since_3_6");

async fn run(s: &mut Session, name: &str) -> Result<()> {
    let folder = tests::repository().join("tests/tests/system/store/etcd_compare/cases/users");
    let mut tokens = HashMap::<String, String>::new();
    for part in ["_before", name, "_after"] {
        let script = std::fs::read_to_string(folder.join(format!("{part}.txt")))?;
        for line in script.lines().filter(|line| !line.starts_with('#')) {
            let mut words = line.splitn(3, ' ');
            let [callers, method, request] = [(); 3].map(|()| words.next().unwrap_or("{}"));
            let mut request: Value = serde_json::from_str(request).with_context(|| line.to_owned())?;
            let what = format!("{method} {request}");
            encode_bytes(&mut request, ["Lock", "Campaign", "Leader"].contains(&method));
            for caller in callers.split(',') {
                let token = (caller != "-").then(|| tokens.get(caller).map_or(caller, String::as_str));
                match call(s, token, method, request.clone()).await {
                    Ok(mut response) => {
                        if let Some(Value::String(token)) = response.get_mut("token") {
                            tokens.insert(from_value(request["name"].clone())?, std::mem::take(token));
                        }
                        if part == name {
                            s.message(&format!("{caller} {what}"), response)?;
                        }
                    }
                    Err(error) => s.error(&format!("{caller} {what}"), &error.downcast::<Status>()?),
                }
            }
        }
    }
    Ok(())
}

fn encode_bytes(value: &mut Value, with_name: bool) {
    for item in value.as_array_mut().into_iter().flatten() {
        encode_bytes(item, false);
    }
    for (field, value) in value.as_object_mut().into_iter().flatten() {
        let is_bytes = ["key", "range_end", "value"].contains(&field.as_str()) || with_name && field == "name";
        match value {
            Value::String(text) if is_bytes => *text = BASE64_STANDARD.encode(&text),
            _ => encode_bytes(value, false),
        }
    }
}

fn with_token<T>(token: Option<&str>, message: T) -> Result<Request<T>> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse()?);
    }
    Ok(request)
}

async fn call(s: &Session, token: Option<&str>, method: &str, request: Value) -> Result<Value> {
    macro_rules! methods {
        ($($client:ident: $($call:ident)*;)* => |$response:ident| $shown:expr, |$message:ident| $sent:expr) => {$($(
            if stringify!($call).replace('_', "").eq_ignore_ascii_case(method) {
                let $message = from_value(request)?;
                let $response = Box::pin(s.$client().$call(with_token(token, $sent)?)).await?.into_inner();
                return Ok(to_value($shown)?);
            }
        )*)*};
    }
    methods! {
        kv: range put delete_range txn compact;
        lease: lease_grant lease_revoke;
        locks: lock unlock;
        elections: campaign leader;
        cluster: member_add member_remove member_update member_promote;
        auth: auth_enable auth_disable authenticate user_add user_get user_list user_delete user_change_password user_grant_role
            user_revoke_role role_add role_get role_list role_delete role_grant_permission role_revoke_permission;
        => |response| response, |message| message
    }
    // Their responses differ from store to store.
    methods! {
        auth: auth_status;
        lease: lease_time_to_live lease_leases;
        cluster: member_list;
        maintenance: alarm status defragment hash hash_kv move_leader;
        => |_response| "allowed", |message| message
    }
    methods! {
        maintenance: snapshot;
        => |parts| { parts }.message().await?.map(|_| "allowed"), |message| message
    }
    methods! {
        watch_client: watch;
        lease: lease_keep_alive;
        => |responses| { responses }.message().await?, |message| stream::iter([message]).chain(stream::pending())
    }
    if !method.starts_with('/') {
        bail!("no such method: {method}");
    }
    let header = token.map(|token| format!("Authorization: {token}\r\n"));
    let reply = send_with(s.port, "POST", method, &header.unwrap_or_default(), &request.to_string()).await?;
    let status = json!(reply.status);
    let mut response: Value = serde_json::from_str(&reply.body().await?)?;
    response["status"] = status;
    Ok(response)
}
