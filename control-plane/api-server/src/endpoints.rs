//! The HTTP side of a request: request and response, bodies, query options, content negotiation, decoding and encoding.
//!
//! This module does not depend on the handlers of the API verbs, or on the state of the running server.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints`.

pub(crate) mod body;
pub(crate) mod compression;
pub(crate) mod connection;
pub(crate) mod deadline;
pub(crate) mod decoding;
pub(crate) mod heavy;
mod list_scope;
mod message;
pub(crate) mod negotiation;
pub(crate) mod options;
pub(crate) mod origin;
pub(crate) mod protobuf;
pub(crate) mod render;
pub(crate) mod table;
pub(crate) mod warnings;
pub(crate) mod websocket;
pub(crate) mod yaml;

pub(crate) use message::{Context, JSON, PROTOBUF, Request, Response, TEXT, YAML};
