//! The requests and responses of the history's API. docs/development/internals.md lists the routes.

use std::fmt::{self, Display, Formatter};
use std::net::IpAddr;

use api_client::escape;
use api_machinery::{Status, Timestamp};
use serde::{Deserialize, Serialize};

pub(crate) const GROUP: &str = "history.xebec.io";
pub(crate) const PATH: &str = "/apis/history.xebec.io/v1";
pub const CHANGES: &str = "changes";
pub const UNDOS: &str = "undos";

/// A selection of objects by type and name, in kubectl's syntax.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectFilter {
    /// The resource types, such as `deploy`, `Deployment`, `deployments.v1.apps`, `deploy,svc` or `all`. Empty means every type.
    pub types: String,
    pub name: Option<String>,
}

impl ObjectFilter {
    /// Parses an object filter that is written as in kubectl: `TYPE/NAME` or `TYPE`.
    pub fn parse(text: &str) -> Self {
        let (types, name) = text.split_once('/').unzip();
        Self { types: types.unwrap_or(text).to_owned(), name: name.map(str::to_owned) }
    }
}

impl Display for ObjectFilter {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "{}/{name}", self.types),
            None => f.write_str(&self.types),
        }
    }
}

/// The query parameters of all history routes. Each route ignores the parameters that it does not use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    /// The object filters. Only changes of an object that matches one of them are selected.
    pub objects: Vec<ObjectFilter>,
    /// Restricts the query to the changes with these IDs.
    pub changes: Vec<u64>,
    /// If set, only the changes that this user made are selected, including those made while impersonating another user.
    pub user: Option<String>,
    pub since: Option<Timestamp>,
    /// If set, only changes with an ID lower than this one are listed.
    pub before: Option<u64>,
    pub limit: Option<usize>,
    pub diff: bool,
    pub show_secrets: bool,
    pub dry_run: bool,
    /// Whether an undo reverts every change that matches the query's filters, and not only the last change of each object.
    pub all: bool,
    /// Whether an undo overwrites the modifications that were made to an object after the change that is undone.
    pub overwrite: bool,
    /// Whether an undo continues without the objects that conflict or are rejected.
    pub partial: bool,
}

impl Query {
    pub(crate) fn parse(raw: &str) -> Result<Self, Status> {
        fn read<T: std::str::FromStr>(key: &str, text: &str, expected: &str) -> Result<Option<T>, Status> {
            let invalid = |_| Status::bad_request(format!("{key}: {text:?} is not {expected}"));
            text.parse().map(Some).map_err(invalid)
        }
        let (mut query, mut single) = (Self::default(), None::<ObjectFilter>);
        for (key, text) in auth::query_pairs(raw) {
            let flag = api_machinery::query_bool(&text);
            match &*key {
                "resource" => single.get_or_insert_default().types = text.into_owned(),
                "name" => single.get_or_insert_default().name = Some(text.into_owned()),
                "object" => query.objects.push(ObjectFilter::parse(&text)),
                "change" => {
                    for id in text.split(',') {
                        query.changes.extend(read::<u64>(&key, id, "the ID of a change")?);
                    }
                }
                "user" => query.user = Some(text.into_owned()),
                "all" => query.all = flag,
                "since" => query.since = read(&key, &text, "a time such as 2030-01-02T15:04:05Z")?,
                "before" => query.before = read(&key, &text, "the ID of a change")?,
                "limit" => query.limit = read(&key, &text, "a number")?,
                "diff" => query.diff = flag,
                "showSecrets" => query.show_secrets = flag,
                "dryRun" => query.dry_run = true,
                "overwrite" => query.overwrite = flag,
                "partial" => query.partial = flag,
                "timeout" => {}
                // A misspelt filter would widen a purge.
                _ => return Err(Status::bad_request(format!("unknown parameter {key:?}"))),
            }
        }
        query.objects.extend(single);
        Ok(query)
    }

    /// Returns the URL for this query at `route`, which is [`CHANGES`] or [`UNDOS`]. The URL covers `namespace`, or the whole cluster if
    /// that is `None`.
    pub fn url(&self, namespace: Option<&str>, route: &str) -> String {
        let flag = |is_set: bool| is_set.then(|| "true".to_owned());
        let ids = Vec::from_iter(self.changes.iter().map(u64::to_string));
        let pairs = [
            ("change", (!ids.is_empty()).then(|| ids.join(","))),
            ("user", self.user.clone()),
            ("all", flag(self.all)),
            ("since", self.since.map(|time| time.to_string())),
            ("before", self.before.map(|id| id.to_string())),
            ("limit", self.limit.map(|limit| limit.to_string())),
            ("diff", flag(self.diff)),
            ("showSecrets", flag(self.show_secrets)),
            ("dryRun", self.dry_run.then(|| "All".to_owned())),
            ("overwrite", flag(self.overwrite)),
            ("partial", flag(self.partial)),
        ];
        let pairs = pairs
            .into_iter()
            .chain(self.objects.iter().map(|one| ("object", Some(one.to_string()))))
            .filter_map(|(key, text)| Some(format!("{key}={}", escape(&text?))));
        let namespace = namespace.map(|name| format!("/namespaces/{}", escape(name)));
        format!("{PATH}{}/{route}?{}", namespace.unwrap_or_default(), Vec::from_iter(pairs).join("&"))
    }
}

/// What a change did to its object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    #[default]
    Create,
    Update,
    /// The object was removed, or marked for deletion.
    Delete,
    /// The final removal of an object that was already marked for deletion. Examples are a namespace once all its objects are gone, and a
    /// PersistentVolumeClaim once no pod uses it.
    Finalize,
}

/// One recorded change of one object. Changes are also persisted in the store in this form, so fields may be added but not changed or
/// removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Change {
    /// The ID of the change, which is the resourceVersion that its write produced.
    pub id: u64,
    pub time: Timestamp,
    pub action: Action,
    pub verb: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subresource: String,
    pub group: String,
    pub resource: String,
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub user: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub impersonator: Option<String>,
    /// The first word of the `User-Agent` header of the request that made the change.
    pub client: String,
    #[serde(rename = "sourceIP", skip_serializing_if = "Option::is_none")]
    pub source_ip: Option<IpAddr>,
    /// Whether the object was deleted along with its owner, its namespace or its CRD.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cascade: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo_of: Option<u64>,
    /// A unified diff of the object's YAML, if one was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diff: Option<String>,
}

impl Change {
    /// Returns the object's name as kubectl prints it, such as `deployment.apps/web`.
    pub fn object(&self) -> String {
        let dot = if self.group.is_empty() { "" } else { "." };
        format!("{}{dot}{}/{}", self.kind.to_lowercase(), self.group, self.name)
    }

    pub(crate) fn group_resource(&self) -> (&str, &str) {
        (&self.group, &self.resource)
    }
}

/// A page of changes, the newest first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ChangeList {
    pub items: Vec<Change>,
    /// Whether older changes exist beyond this page.
    pub more: bool,
    /// The reason why the master currently records no changes, if it is paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Purged {
    pub changes: usize,
}

/// What an undo does with one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Effect {
    Restore,
    Revert,
    Overwrite,
    Delete,
    /// The undo adds owner references to an object that was already restored.
    Link,
    /// The object is already in the state that the undo would produce.
    Unchanged,
    Skip,
    /// The undo must wait, because the object's deletion has not finished.
    Wait,
    Conflict,
}

impl Effect {
    pub fn writes(self) -> bool {
        matches!(self, Self::Restore | Self::Revert | Self::Overwrite | Self::Delete | Self::Link)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Step {
    pub effect: Effect,
    pub namespace: String,
    /// The name of the object that this undo step concerns, as kubectl prints it, such as `deployment.apps/web`. [`Change::object`] uses
    /// the same form.
    pub object: String,
    pub note: String,
    /// Whether the step is skipped although the object is then not as the user has asked for.
    #[serde(default, rename = "heldBack", skip_serializing_if = "std::ops::Not::not")]
    pub held_back: bool,
    /// The reason why this undo step's write failed, if it did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Failure {
    pub message: String,
    /// Whether the failure is transient, so that the same write may succeed later.
    pub transient: bool,
    /// Whether this failure stops the undo even if a partial undo was requested. That is the case if the failed object is a namespace or a
    /// CRD.
    #[serde(default)]
    pub fatal: bool,
}

/// The steps of an undo, as reported to the client. The steps have been run, up to the first failure, except in three cases in which none
/// is run: the request is a `dryRun`, a conflict blocks the undo, or the deletion of an object has not finished yet.
#[derive(Debug, Serialize, Deserialize)]
pub struct Plan {
    /// The oldest of the recorded changes that this undo plan reverts.
    pub change: Change,
    /// The changes that the undo reverts in addition to `change`, which is the oldest one. They are in chronological order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more_changes: Vec<Change>,
    pub steps: Vec<Step>,
    pub warnings: Vec<String>,
    /// Whether the journal lacks some of the objects that a deletion has removed, so that the undo cannot restore them.
    #[serde(default)]
    pub incomplete: bool,
    /// Whether the plan leaves out changes of its period because they followed an earlier undo.
    #[serde(default, rename = "endsEarly")]
    pub ends_early: bool,
    /// Whether a conflict keeps the undo from running.
    pub blocked: bool,
}

impl Plan {
    /// Returns the changes that this plan undoes, the oldest first.
    pub fn changes(&self) -> impl Iterator<Item = &Change> {
        [&self.change].into_iter().chain(&self.more_changes)
    }

    /// Returns the last step of the undo plan that must wait because its object is still being deleted, if there is one.
    ///
    /// The last such step is returned because it names the object whose deletion must finish first. A namespace or CRD comes earlier in the
    /// plan, but its deletion finishes only after that of its objects.
    pub fn waits_for(&self) -> Option<&Step> {
        self.steps.iter().rfind(|step| step.effect == Effect::Wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_api_query_round_trips_through_its_url() {
        let mut query = Query {
            objects: vec![ObjectFilter::parse("deploy/a&b=c+d ü")],
            changes: vec![1, 5],
            user: Some("a b".into()),
            all: true,
            since: Some(Timestamp::UNIX_EPOCH),
            before: Some(2),
            limit: Some(3),
            diff: true,
            show_secrets: true,
            dry_run: true,
            overwrite: true,
            partial: true,
        };
        for more in ["svc,ing", "secret/db", "ns/shop"] {
            let url = query.url(Some("shop"), CHANGES);
            assert_eq!(Query::parse(url.split_once('?').unwrap().1).unwrap(), query);
            query.objects.push(ObjectFilter::parse(more));
        }
        assert!(Query::parse("nmae=web").is_err() && Query::parse("since=1h").is_err());
    }
}
