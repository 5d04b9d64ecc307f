//! Watches the ConfigMap `kube-system/coredns-custom`, saves it to disk, and reports in Events which parts of it take no effect.
//!
//! All nodes find the same problems and give their Events the same names, so each Event exists once.

use std::net::IpAddr;
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::api::core::v1::{ConfigMap, Event, EventSource};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::runtime::watcher;
use kube::{Api, Client, Resource};
use node_io::retrying_watch;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::sleep;

use super::custom::{Custom, Files, kept_keys};
use crate::checkpoint::Checkpoint;
use crate::watch_failures::warn_once;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "coredns-custom";
/// The maximum number of Events that are recorded about one version of the ConfigMap `coredns-custom`.
const MAX_EVENTS: usize = 10;
/// The most characters in an Event's message.
const MAX_MESSAGE: usize = 1000;
/// The delay before a failed write to the disk, or a failed write of an Event, is retried.
const RETRY_PERIOD: Duration = Duration::from_secs(10);

/// What the cluster DNS makes of the directives of `coredns-custom` that protect names. Imports check it in advance.
#[derive(Debug, Default)]
pub struct CustomDns {
    /// The problems because of which names get SERVFAIL, each with its key and line.
    pub rejections: Vec<String>,
}

impl CustomDns {
    /// The path of the ConfigMap in the API.
    pub const PATH: &str = "/api/v1/namespaces/kube-system/configmaps/coredns-custom";

    /// Reads a ConfigMap in JSON. Any other ConfigMap than `kube-system/coredns-custom`, and null, protect nothing.
    pub fn of(config_map: &serde_json::Value) -> CustomDns {
        let metadata = &config_map["metadata"];
        if metadata["namespace"] != NAMESPACE || metadata["name"] != NAME {
            return CustomDns::default();
        }
        CustomDns::of_files(&files_of(&ConfigMap::deserialize(config_map).unwrap_or_default()))
    }

    pub(super) fn of_files(files: &Files) -> CustomDns {
        let (_, problems) = Custom::read(files, &[]);
        let rejections = problems.iter().filter(|problem| problem.fails_names()).map(ToString::to_string);
        CustomDns { rejections: rejections.collect() }
    }
}

/// Returns all keys, as a mount would show them. kubectl puts a file into `binaryData` if even one comment is not in UTF-8.
fn files_of(config_map: &ConfigMap) -> Files {
    let binary = config_map.binary_data.iter().flatten();
    let binary = binary.map(|(key, bytes)| (key.clone(), String::from_utf8_lossy(&bytes.0).into_owned()));
    config_map.data.clone().into_iter().flatten().chain(binary).collect()
}

/// Watches the ConfigMap `coredns-custom` forever and publishes its data to `files`, which starts with the content of `saved`, if there is
/// any. `kept` gets the keys that keep an earlier text there. `own` are the addresses of the cluster DNS.
pub(super) async fn follow(
    client: Client,
    own: &[IpAddr],
    saved: &Checkpoint,
    files: &watch::Sender<Option<Files>>,
    kept: &watch::Sender<Vec<String>>,
) {
    let object = watch::Sender::new(None);
    tokio::join!(
        keep_saved(files.subscribe(), saved),
        report(Api::namespaced(client.clone(), NAMESPACE), object.subscribe(), own),
        watch_config_map(Api::namespaced(client, NAMESPACE), |found| {
            let mut data = found.as_ref().map(files_of).unwrap_or_default();
            let former = files.borrow().clone().unwrap_or_default();
            let keys = kept_keys(&data, &former);
            data.extend(former.into_iter().filter(|(key, _)| keys.contains(key)));
            kept.send_replace(keys);
            if files.borrow().as_ref() != Some(&data) {
                if found.is_some() {
                    tracing::info!(keys = data.len(), "applying the ConfigMap {NAME}");
                }
                files.send_replace(Some(data));
            }
            if *object.borrow() != found {
                object.send_replace(found);
            }
        }),
    );
}

async fn watch_config_map(api: Api<ConfigMap>, seen: impl Fn(Option<ConfigMap>)) {
    let config = watcher::Config::default().fields(&format!("metadata.name={NAME}"));
    let mut events = retrying_watch(api, config, warn_once!(&format!("the ConfigMap {NAME}")));
    let mut listed = None;
    while let Some(event) = events.next().await {
        match event {
            watcher::Event::Init => listed = None,
            watcher::Event::InitApply(found) => listed = Some(found),
            watcher::Event::InitDone => seen(listed.take()),
            watcher::Event::Apply(found) => seen(Some(found)),
            watcher::Event::Delete(_) => seen(None),
        }
    }
}

async fn keep_saved(mut files: watch::Receiver<Option<Files>>, saved: &Checkpoint) {
    while files.changed().await.is_ok() {
        let (now, saved) = (files.borrow_and_update().clone(), saved.clone());
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || saved.save(&now)).await {
            tracing::warn!(%error, "failed to save the ConfigMap {NAME}; retrying");
            sleep(RETRY_PERIOD).await;
            files.mark_changed();
        }
    }
}

async fn report(api: Api<Event>, mut object: watch::Receiver<Option<ConfigMap>>, own: &[IpAddr]) {
    while object.changed().await.is_ok() {
        let found = object.borrow_and_update().clone();
        for event in found.iter().flat_map(|found| events(found, own)).collect::<Vec<_>>() {
            match api.create(&Default::default(), &event).await {
                Ok(_) => {}
                // Mostly another node was faster.
                Err(kube::Error::Api(status)) if status.code < 429 => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to record an Event about {NAME}; retrying");
                    sleep(RETRY_PERIOD).await;
                    object.mark_changed();
                    break;
                }
            }
        }
    }
}

fn events(config_map: &ConfigMap, own: &[IpAddr]) -> Vec<Event> {
    let (_, problems) = Custom::read(&files_of(config_map), own);
    let mut messages: Vec<String> = problems.iter().map(ToString::to_string).collect();
    if messages.len() > MAX_EVENTS {
        let more = messages.split_off(MAX_EVENTS - 1).len();
        messages.push(format!("{more} more problems are not shown"));
    }
    let (mut kind, mut reason) = ("Warning", "InvalidDNSConfig");
    if messages.is_empty() {
        (kind, reason) = ("Normal", "DNSConfigApplied");
        messages.push("The cluster DNS uses all keys".to_owned());
    }
    let version = config_map.metadata.resource_version.as_deref();
    let now = Time(k8s_openapi::jiff::Timestamp::now());
    let event = |(index, message): (usize, &String)| Event {
        metadata: ObjectMeta {
            name: Some(format!("{NAME}.{}.{index}", version.unwrap_or("0"))),
            ..ObjectMeta::default()
        },
        involved_object: config_map.object_ref(&()),
        type_: Some(kind.to_owned()),
        reason: Some(reason.to_owned()),
        message: Some(message.chars().take(MAX_MESSAGE).collect()),
        source: Some(EventSource { component: Some("cluster-dns".to_owned()), host: None }),
        count: Some(1),
        first_timestamp: Some(now.clone()),
        last_timestamp: Some(now.clone()),
        ..Event::default()
    };
    messages.iter().enumerate().map(event).collect()
}
