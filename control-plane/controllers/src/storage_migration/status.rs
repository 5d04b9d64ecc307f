//! Computes the conditions of a StorageVersionMigration, and chooses the migration that runs next. It does no I/O.

use api_client::ObjectKey;
use api_machinery::Status;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::Timestamp;

use super::{Failure, Migration};
use crate::support::{Meta, conditions};

const RUNNING: &str = "Running";
const SUCCEEDED: &str = "Succeeded";
const FAILED: &str = "Failed";
pub(super) const RUNNING_MESSAGE: &str = "The migration is running";

/// Returns the group and the name of the migration's resource.
pub(super) fn resource_of(migration: &Migration) -> ObjectKey {
    let resource = migration.spec.clone().unwrap_or_default().resource;
    ObjectKey::new(resource.group, resource.resource)
}

fn holds(migration: &Migration, kind: &str) -> bool {
    let all = migration.status.as_ref().and_then(|status| status.conditions.as_deref());
    conditions::is_true(all.unwrap_or_default(), kind)
}

pub(super) fn is_running(migration: &Migration) -> bool {
    holds(migration, RUNNING)
}

/// Returns whether the migration is running and has a `status.resourceVersion`. The controller sets that field once it has found the
/// resource whose objects are to be migrated.
pub(super) fn has_begun(migration: &Migration) -> bool {
    let status = migration.status.as_ref();
    is_running(migration) && status.is_some_and(|status| status.resource_version.is_some())
}

/// Returns the resource's running migration, or else its oldest unfinished one.
pub(super) fn next(all: Vec<Migration>, resource: &ObjectKey) -> Option<Migration> {
    let open =
        all.into_iter().filter(|one| resource_of(one) == *resource && !holds(one, SUCCEEDED) && !holds(one, FAILED));
    open.min_by_key(|one| (!is_running(one), one.created(), one.name().to_owned()))
}

pub(super) fn progress(pending: usize, total: usize, transient: Option<&Status>) -> String {
    let error = transient.map(|status| format!("; transient error: {}", status.message));
    format!("{RUNNING_MESSAGE}, {pending}/{total} objects not yet migrated{}", error.unwrap_or_default())
}

fn set(migration: &mut Migration, condition: Condition) {
    conditions::set(migration.status.get_or_insert_default().conditions.get_or_insert_default(), condition);
}

pub(super) fn set_running(migration: &mut Migration, message: &str, now: Timestamp) {
    set(migration, conditions::new(RUNNING, true, ("MigrationRunning", message), None, now));
}

pub(super) fn set_finished(migration: &mut Migration, result: &Result<(), Failure>, now: Timestamp) {
    let completed = ("MigrationCompleted", "Migration completed");
    let generation = migration.metadata.generation;
    set(migration, conditions::new(RUNNING, false, completed, generation, now));
    let (kind, reason, message) = match result {
        Ok(()) => (SUCCEEDED, "StorageVersionMigrationSucceeded", String::new()),
        Err(why) => (FAILED, "StorageVersionMigrationFailed", why.to_string()),
    };
    set(migration, conditions::new(kind, true, (reason, &message), None, now));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn storage_version_migrations_of_a_resource_run_one_at_a_time_and_the_oldest_first() {
        let migration = |name: &str, second: u8, resource: &str| -> Migration {
            let metadata = json!({"name": name, "creationTimestamp": format!("2026-01-01T00:00:0{second}Z")});
            serde_json::from_value(
                json!({"metadata": metadata, "spec": {"resource": {"group": "", "resource": resource}}}),
            )
            .unwrap()
        };
        let mut all = [migration("a", 3, "secrets"), migration("b", 2, "secrets"), migration("c", 1, "pods")];
        let chosen =
            |all: &[Migration]| next(all.to_vec(), &ObjectKey::new("", "secrets")).and_then(|one| one.metadata.name);
        let now = Timestamp::UNIX_EPOCH;
        assert_eq!(chosen(&all).as_deref(), Some("b"));
        set_running(&mut all[0], RUNNING_MESSAGE, now);
        assert_eq!(chosen(&all).as_deref(), Some("a"));
        set_finished(&mut all[0], &Ok(()), now);
        assert!(!is_running(&all[0]));
        assert_eq!(chosen(&all).as_deref(), Some("b"));
        set_finished(&mut all[1], &Err(Failure::UnknownResource), now);
        assert_eq!(chosen(&all), None);
    }
}
