//! Informers that list, watch, and count their events.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::Method;
use serde::Deserialize;
use serde_json::Value;

use super::client::send;
use crate::connection::PROTOBUF;
use crate::messages::{self, List, WatchEvent};
use crate::{Connection, WatchEvents};

const METADATA: &str = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,\
    application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";
const METADATA_LIST: &str = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,\
    application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

/// The format in which an informer requests objects: JSON, protobuf, or metadata only.
#[derive(Clone, Copy)]
pub enum Format {
    Json,
    Protobuf,
    Metadata,
}

pub struct Informer {
    path: String,
    format: Format,
    query: String,
}

#[derive(Deserialize)]
struct JsonEvent {
    r#type: String,
}

impl Informer {
    pub fn new(path: &str, format: Format) -> Self {
        Self { path: path.into(), format, query: String::new() }
    }

    pub fn selecting(self, labels: &str) -> Self {
        let query = format!("&labelSelector={}", labels.replace('=', "%3D"));
        Self { query, ..self }
    }

    /// Lists the informer's objects, and opens a watch of them. Returns a future that increments `count` for each watch event, and that
    /// ends only with an error.
    pub async fn start(
        self,
        connection: &Connection,
        count: Arc<AtomicU64>,
    ) -> Result<impl Future<Output = Result<()>> + use<>> {
        let Self { path, format, query } = self;
        let (lists, watches) = match format {
            Format::Json => ("application/json", "application/json"),
            Format::Protobuf => (PROTOBUF, PROTOBUF),
            Format::Metadata => (METADATA_LIST, METADATA),
        };
        let list = format!("{path}?limit=500&resourceVersion=0{query}");
        let list = send(&connection.accepting(lists), Method::GET, &list, "", Bytes::new()).await?;
        let version = version_of(&list.into_body().collect().await?.to_bytes())?;
        let watch =
            format!("{path}?watch=true&allowWatchBookmarks=true&timeoutSeconds=36000&resourceVersion={version}{query}");
        let connection = connection.accepting(watches).accepting_gzip();
        let response = send(&connection, Method::GET, &watch, "", Bytes::new()).await?;
        let media_type = response.headers().get("content-type");
        let is_json = media_type.is_some_and(|text| text.as_bytes().starts_with(b"application/json"));
        let mut events = WatchEvents::new(response);
        Ok(async move {
            let _stays_open = connection;
            loop {
                let event = if is_json {
                    events.next::<JsonEvent>().await?.map(|event| event.r#type)
                } else {
                    events.next_protobuf::<WatchEvent>().await?.map(|event| event.r#type)
                };
                match event.as_deref() {
                    None | Some("ERROR") => bail!("the server ended the watch {watch}"),
                    Some("BOOKMARK") => {}
                    Some(_) => {
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                }
            }
        })
    }
}

fn version_of(list: &[u8]) -> Result<String> {
    if !list.starts_with(b"{") {
        return Ok(messages::decode::<List>(list)?.metadata.resource_version);
    }
    let list: Value = serde_json::from_slice(list)?;
    let version = list["metadata"]["resourceVersion"].as_str();
    Ok(version.context("a list has no resourceVersion")?.into())
}
