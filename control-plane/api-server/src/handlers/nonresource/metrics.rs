//! Serves `/metrics` and the paths below it. The query parameter `component` selects the metrics of another component of the master.

use api_machinery::Status;
use auth::query_pairs;
use component_metrics::{CONTENT_TYPE, Component, Kind, Page};
use http::{HeaderValue, StatusCode};

use super::{health, platform};
use crate::endpoints::body::ResponseBody;
use crate::endpoints::{Context, Response};
use crate::handlers::Core;
use crate::metrics::{feature_gates, remove_resources};
use crate::storage::cache::custom_prefix;

pub(super) fn run(core: &Core, cx: &Context, rest: &str) -> Result<Response, Status> {
    let mut page = Page::default();
    match (rest, component(&cx.raw_query)?) {
        ("slis", _) => page = health::slis(core),
        ("resources", Component::Scheduler) => Component::PodResources.write(&mut page),
        ("", Component::Store) => Component::Store.write(&mut page),
        ("", component) => {
            remove_resources(|group, plural| is_deleted_crd(core, group, plural));
            page = component.page();
            page.tasks(core.metrics.runtime.metrics().num_alive_tasks());
            build_info(core, &mut page);
            feature_gates::write(cx.features, &mut page);
            if component == Component::ApiServer {
                objects(core, &mut page);
                flow_control(core, &mut page);
            }
        }
        _ => return Err(Status::no_such_path()),
    }
    let body = ResponseBody::Bytes(page.finish().into());
    Ok(Response::new(StatusCode::OK, HeaderValue::from_static(CONTENT_TYPE), body))
}

/// Returns whether the resource belonged to a CRD that was deleted. It recognizes this by the resource no longer being served while it
/// still has an empty watch cache. A resource of an aggregated API has no such cache.
fn is_deleted_crd(core: &Core, group: &str, plural: &str) -> bool {
    core.registry.preferred(group, plural).is_none() && core.caches.by_prefix(&custom_prefix(group, plural)).is_some()
}

fn component(query: &str) -> Result<Component, Status> {
    let named = query_pairs(query).find(|(key, _)| key == "component");
    match named.as_ref().map(|(_, name)| &**name) {
        None => Ok(Component::ApiServer),
        Some("kube-scheduler") => Ok(Component::Scheduler),
        Some("kube-controller-manager") => Ok(Component::ControllerManager),
        Some("store") => Ok(Component::Store),
        Some(_) => Err(Status::bad_request("component must be kube-scheduler, kube-controller-manager or store")),
    }
}

fn build_info(core: &Core, page: &mut Page) {
    let platform = format!("{}/{}", std::env::consts::OS, platform());
    let minor = core.settings.features.version().minor().to_string();
    let labels = [
        ("compiler", "rustc"),
        ("git_commit", &core.settings.commit),
        ("git_version", &core.settings.features.version().git_version()),
        ("major", "1"),
        ("minor", &minor),
        ("platform", &platform),
    ];
    let help = "The version that is running; always 1";
    page.single("kubernetes_build_info", Kind::Gauge, help, &labels, 1.0);
}

fn objects(core: &Core, page: &mut Page) {
    let served = core.registry.snapshot();
    let stored = served.table.iter().filter(|kind| kind.storage_group == kind.group);
    let counts = stored.filter_map(|kind| {
        let cache = core.caches.by_prefix(&kind.storage_list_prefix(None)?)?;
        Some((&*kind.group, &*kind.plural, cache.len() as f64))
    });
    let counts: Vec<_> = counts.collect();
    let name = "apiserver_storage_objects";
    page.family(name, Kind::Gauge, "Stored objects");
    for (group, plural, count) in &counts {
        let resource = format!("{plural}.{group}");
        page.series(name, &[("resource", resource.trim_end_matches('.'))], *count, None);
    }
    let name = "apiserver_resource_objects";
    page.family(name, Kind::Gauge, "Stored objects");
    for (group, plural, count) in counts {
        page.series(name, &[("group", group), ("resource", plural)], count, None);
    }
}

fn flow_control(core: &Core, page: &mut Page) {
    core.flow.write_metrics(page);
    let name = "apiserver_current_inqueue_requests";
    page.family(name, Kind::Gauge, "Requests queued for a seat");
    let (reads, writes) = core.flow.waiting();
    for (kind, count) in [("readOnly", reads), ("mutating", writes), ("heavy", core.heavy.waiting())] {
        page.series(name, &[("request_kind", kind)], count as f64, None);
    }
}
