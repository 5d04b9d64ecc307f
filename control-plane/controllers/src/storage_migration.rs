//! The storage version migrator: writes every object of a resource once, so that it is stored in the current version and with the
//! current encryption key.
//!
//! The migrations of one resource run one after the other. A write that would change nothing costs no revision, so a new leader simply
//! starts the running migration again.
//!
//! Upstream: `pkg/controller/storageversionmigrator`.

mod crd;
mod status;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api_client::{Client, ObjectKey, Verb, escape, is_conflict, is_not_found};
use api_machinery::{ListResponse, Status};
use bytes::Bytes;
use dyn_async::dyn_async;
use k8s_openapi::api::storagemigration::v1::StorageVersionMigration as Migration;
use k8s_openapi::jiff::SignedDuration;
use parking_lot::Mutex;
use serde_json::json;

use crate::context::{Context, Controller, Queue, after};
use crate::error::{Error, Outcome};
use crate::resources::{self, ApiResource, Metadata};
use crate::support::{Meta, is_namespace_terminating};

const FIELD_MANAGER: &str = "storage-version-migrator-controller";
/// How long a new storage version migration waits for its resource to appear in discovery. The resource's CRD may have been created at the
/// same time as the migration.
const DISCOVERY_WAIT: SignedDuration = SignedDuration::from_mins(1);
const PAGE_SIZE: usize = 500;
/// The number of objects that a storage version migration rewrites in one reconciliation. If the StorageVersionMigration is deleted, the
/// controller notices that only between two such batches.
const BATCH_SIZE: usize = 100;
const PROGRESS_PERIOD: Duration = Duration::from_secs(10);

/// Starts the storage version migrator. Each key in its queue is the API group and name of a resource to migrate.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let keys = queue.clone();
    context.informer::<Migration>().on_change(move |change| keys.add(status::resource_of(change.object())));
    Arc::new(Migrator { context: context.clone(), queue: queue.clone(), running: Mutex::default() })
}

struct Migrator {
    context: Context,
    queue: Queue,
    running: Mutex<HashMap<ObjectKey, Work>>,
}

/// The reason why a storage version migration failed. The messages have the same text as upstream's.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("resource does not exist in discovery")]
    UnknownResource,
    #[error("resource {0:?} does not support discovery operations: [update patch list]")]
    MissingVerbs(String),
    #[error("migration encountered unhandled error: {}", .0.message)]
    Rejected(Box<Status>),
}

/// The remaining work of a running storage version migration.
struct Work {
    migration_uid: String,
    resource: ApiResource,
    pending: Vec<Metadata>,
    total: usize,
    reported: Instant,
}

#[dyn_async]
impl Controller for Migrator {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        // Not from the informer, whose stale status would start a migration twice.
        let all = self.context.client.list::<Migration>(None).await?;
        let work = self.running.lock().remove(key);
        let Some(mut migration) = status::next(all, key) else {
            return Ok(());
        };
        let mut work = match work.filter(|work| work.migration_uid == migration.uid()) {
            Some(work) => work,
            None => match self.find_resource(key, &mut migration).await? {
                Ok(resource) => self.begin(&mut migration, resource).await?,
                Err(why) => return self.finish(key, migration, Err(why)).await,
            },
        };
        let transient = match migrate_batch(&self.context.client, &mut work).await {
            Ok(()) if work.pending.is_empty() => return self.finish(key, migration, Ok(())).await,
            Ok(()) => None,
            Err(error) if is_transient(&error) => Some(error),
            Err(error) => {
                let why = Failure::Rejected(Box::new(error));
                return self.finish(key, migration, Err(why)).await;
            }
        };
        let is_due = work.reported.elapsed() >= PROGRESS_PERIOD;
        if is_due {
            work.reported = Instant::now();
            let message = status::progress(work.pending.len(), work.total, transient.as_ref());
            status::set_running(&mut migration, &message, self.context.now());
        }
        self.running.lock().insert(key.clone(), work);
        if is_due {
            self.context.client.update_status(&migration, &migration.status).await?;
        }
        match transient {
            Some(error) => return Err(error.into()),
            None => self.queue.add(key.clone()),
        }
        Ok(())
    }
}

impl Migrator {
    /// Looks up in discovery the API resource that `migration` is to migrate. The inner error is the reason why the migration must fail.
    async fn find_resource(&self, key: &ObjectKey, migration: &mut Migration) -> Outcome<Result<ApiResource, Failure>> {
        let mut found = match resources::discover_group(&self.context.client, &key.namespace).await {
            Err(status) if is_not_found(&status) => Default::default(),
            found => found?,
        };
        let Some(resource) = found.resources.into_iter().find(|resource| resource.plural == key.name) else {
            if let Some((_, status)) = found.failed_groups.pop() {
                return Err(status.into());
            }
            if self.context.now() < after(migration.created(), DISCOVERY_WAIT) {
                // As upstream, a migration is Running while it waits for its resource.
                if !status::is_running(migration) {
                    status::set_running(migration, status::RUNNING_MESSAGE, self.context.now());
                    self.context.client.update_status(&*migration, &migration.status).await?;
                }
                return Err(Error::NotReady(format!("{key} is not in discovery yet")));
            }
            return Ok(Err(Failure::UnknownResource));
        };
        Ok(if ["update", "patch", "list"].iter().all(|verb| resource.can(verb)) {
            Ok(resource)
        } else {
            Err(Failure::MissingVerbs(resource.name()))
        })
    }

    /// Marks a StorageVersionMigration as running, unless it has already begun, and lists the objects that it must rewrite.
    async fn begin(&self, migration: &mut Migration, resource: ApiResource) -> Outcome<Work> {
        let (client, now) = (&self.context.client, self.context.now());
        let path = resource.path(None, "");
        if !status::has_begun(migration) {
            crd::mark_migrating(client, &resource.name(), migration.name(), now).await?;
            status::set_running(migration, status::RUNNING_MESSAGE, now);
            let version = latest_version(client, &path).await?;
            migration.status.get_or_insert_default().resource_version.get_or_insert(version);
            *migration = client.update_status(migration, &migration.status).await?;
        }
        let (mut pending, mut token) = (Vec::new(), String::new());
        loop {
            let (page, next) =
                resources::page(client, format!("{path}?limit={PAGE_SIZE}&continue={}", escape(&token))).await?;
            pending.extend(page);
            token = next;
            if token.is_empty() {
                break;
            }
        }
        Ok(Work {
            migration_uid: migration.uid().to_owned(),
            resource,
            total: pending.len(),
            pending,
            reported: Instant::now(),
        })
    }

    async fn finish(&self, key: &ObjectKey, mut migration: Migration, result: Result<(), Failure>) -> Outcome {
        let (client, now) = (&self.context.client, self.context.now());
        if status::is_running(&migration) {
            crd::mark_finished(client, &format!("{}.{}", key.name, key.namespace), result.is_ok(), now).await?;
        }
        status::set_finished(&mut migration, &result, now);
        client.update_status(&migration, &migration.status).await?;
        Ok(())
    }
}

async fn latest_version(client: &Client, path: &str) -> Result<String, Status> {
    let body = client.raw(Verb::Get, format!("{path}?limit=1"), "application/json", Bytes::new()).await?;
    Ok(ListResponse::parse(&body).map_err(Status::internal_error)?.resource_version)
}

/// Migrates the next batch of objects by sending an empty server-side apply for each, which makes the API server store it again. An object
/// that was written or deleted since it was listed needs no migration.
async fn migrate_batch(client: &Client, work: &mut Work) -> Result<(), Status> {
    let resource = &work.resource;
    for _ in 0..BATCH_SIZE {
        let Some(object) = work.pending.last() else {
            break;
        };
        let metadata = json!({"name": object.name, "uid": object.uid, "resourceVersion": object.resource_version});
        let body = json!({"apiVersion": resource.api_version(), "kind": resource.kind, "metadata": metadata});
        let path = resource.path(Some(&object.namespace), &object.name);
        let path = format!("{path}?fieldManager={FIELD_MANAGER}");
        match client.raw(Verb::Patch, path, "application/apply-patch+yaml", body.to_string().into()).await {
            Err(status)
                if !is_conflict(&status) && !is_namespace_terminating(&status) && !is_namespace_gone(&status) =>
            {
                return Err(status);
            }
            _ => drop(work.pending.pop()),
        }
    }
    Ok(())
}

/// Returns whether `status` is a 404 error which says that the object's namespace no longer exists. Any other 404 may mean that the API
/// version is no longer served.
fn is_namespace_gone(status: &Status) -> bool {
    is_not_found(status) && status.message.starts_with("namespaces ")
}

fn is_transient(status: &Status) -> bool {
    status.code == 429 || status.code >= 500
}
