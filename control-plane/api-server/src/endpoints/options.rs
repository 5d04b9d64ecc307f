//! Parses and validates the query parameters of the API verbs.
//!
//! Unknown parameters are ignored, as in Kubernetes. Nothing in this module depends on the kind of the object.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/apis/meta/v1/validation`.

use admission::DeleteOptions;
use api_machinery::{FieldError, FieldPath, Status, parse_bool, query_bool};
use auth::query_pairs;
use features::{Features, Gate};
use http::HeaderMap;
use http::header::USER_AGENT;
use serde_json::Value;

/// How strictly a body's fields are checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FieldValidation {
    Ignore,
    #[default]
    Warn,
    Strict,
}

/// A list's `resourceVersionMatch`, which says how its resourceVersion is interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VersionMatch {
    Exact,
    NotOlderThan,
}

/// The parsed query parameters of a request, for all verbs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Query {
    pub label_selector: String,
    pub field_selector: String,
    pub shard_selector: String,
    pub watch: bool,
    pub allow_watch_bookmarks: bool,
    pub send_initial_events: Option<bool>,
    pub timeout_seconds: Option<u64>,
    pub limit: usize,
    pub continue_token: String,
    pub resource_version: String,
    pub resource_version_match: String,
    pub include_object: String,
    /// Whether JSON output is indented, as decided by [`is_pretty`].
    pub pretty: bool,
    /// The `timeout` parameter, a Go duration that is not validated yet.
    pub timeout: String,
    pub dry_run: Vec<String>,
    pub field_manager: String,
    pub field_validation: String,
    pub force: Option<bool>,
    pub grace_period_seconds: Option<i64>,
    pub propagation_policy: Option<String>,
    pub orphan_dependents: Option<bool>,
    pub uid: String,
    pub ignores_read_errors: bool,
}

/// Returns whether JSON responses are indented. The `pretty` parameter in the query string `raw` decides. Without that parameter, JSON is
/// indented if the User-Agent is curl, Wget or a browser.
pub(crate) fn is_pretty(raw: &str, headers: &HeaderMap) -> bool {
    const AGENTS: [&[u8]; 3] = [b"curl", b"Wget", b"Mozilla/5.0"];
    if raw.contains("pretty")
        && let Some((_, value)) = query_pairs(raw).find(|(key, _)| key == "pretty")
        && !value.is_empty()
    {
        return parse_bool(&value) == Some(true);
    }
    let agent = headers.get(USER_AGENT).map(|agent| agent.as_bytes());
    agent.is_some_and(|agent| AGENTS.iter().any(|start| agent.starts_with(start)))
}

fn number<T: std::str::FromStr>(text: &str) -> Result<Option<T>, Status> {
    if text.is_empty() {
        return Ok(None);
    }
    let invalid =
        || Status::bad_request(format!("strconv.ParseInt: parsing {}: invalid syntax", api_machinery::go_quote(text)));
    text.parse().map(Some).map_err(|_| invalid())
}

impl Query {
    /// Returns the maximum number of objects in one page of a list, or 0 for no limit. As in upstream's watch cache, a list at
    /// `resourceVersion=0` ignores `limit`.
    pub(crate) fn page_limit(&self) -> usize {
        if self.resource_version == "0" && self.continue_token.is_empty() { 0 } else { self.limit }
    }

    /// Parses a raw query string.
    ///
    /// # Errors
    ///
    /// Returns 400 if a numeric parameter is not a number.
    pub fn parse(raw: &str) -> Result<Self, Status> {
        let mut query = Self::default();
        let mut seen = Vec::new();
        for (key, value) in query_pairs(raw) {
            // Of a repeated parameter the first counts, as it does for authorization.
            if seen.contains(&key) {
                continue;
            }
            let text = value.as_ref();
            match key.as_ref() {
                "shardSelector" => query.shard_selector = value.into_owned(),
                "labelSelector" => query.label_selector = value.into_owned(),
                "fieldSelector" => query.field_selector = value.into_owned(),
                "watch" => query.watch = query_bool(text),
                "allowWatchBookmarks" => query.allow_watch_bookmarks = query_bool(text),
                "sendInitialEvents" => query.send_initial_events = Some(query_bool(text)),
                "timeoutSeconds" => query.timeout_seconds = number::<i64>(text)?.map(|n| n.max(0).unsigned_abs()),
                "limit" => query.limit = number::<i64>(text)?.unwrap_or(0).max(0).unsigned_abs() as usize,
                "continue" => query.continue_token = value.into_owned(),
                "resourceVersion" => query.resource_version = value.into_owned(),
                "resourceVersionMatch" => query.resource_version_match = value.into_owned(),
                "includeObject" => query.include_object = value.into_owned(),
                "timeout" => query.timeout = value.into_owned(),
                "dryRun" => {
                    query.dry_run.push(value.into_owned());
                    continue;
                }
                "fieldManager" => query.field_manager = value.into_owned(),
                "fieldValidation" => query.field_validation = value.into_owned(),
                "force" => query.force = Some(query_bool(text)),
                "gracePeriodSeconds" => query.grace_period_seconds = number(text)?,
                "propagationPolicy" => query.propagation_policy = Some(value.into_owned()),
                IGNORE_READ_ERRORS => query.ignores_read_errors = query_bool(text),
                "uid" => query.uid = value.into_owned(),
                "orphanDependents" => query.orphan_dependents = Some(query_bool(text)),
                // Unknown names are not remembered, so `seen` stays short.
                _ => continue,
            }
            seen.push(key);
        }
        Ok(query)
    }

    /// Returns whether the write is a dry run.
    ///
    /// # Errors
    ///
    /// Returns 422 for any `dryRun` value but `All`.
    pub fn dry_run(&self, options_kind: &str) -> Result<bool, Status> {
        dry_run(&self.dry_run, options_kind)
    }

    /// Returns the `fieldValidation` mode, which says how strictly the body is checked.
    ///
    /// # Errors
    ///
    /// Returns 422 for an unknown value.
    pub fn field_validation(&self, options_kind: &str) -> Result<FieldValidation, Status> {
        match self.field_validation.as_str() {
            "Ignore" => Ok(FieldValidation::Ignore),
            "Warn" | "" => Ok(FieldValidation::Warn),
            "Strict" => Ok(FieldValidation::Strict),
            other => {
                let path = FieldPath::root("fieldValidation");
                let error = FieldError::not_supported(&path, other, &["Ignore", "Strict", "Warn"]);
                Err(Status::invalid("meta.k8s.io", options_kind, "", &[error]))
            }
        }
    }

    /// Returns the resourceVersion as a number, or `None` if it is unset.
    ///
    /// # Errors
    ///
    /// Returns 400 or 422 with upstream's message if it is not a number.
    pub fn revision(&self) -> Result<Option<u64>, Status> {
        if self.resource_version.is_empty() {
            return Ok(None);
        }
        parse_revision(&self.resource_version).map(Some)
    }

    /// Returns the parsed `resourceVersionMatch`. Call it after [`Query::check_list`].
    pub fn version_match(&self) -> Option<VersionMatch> {
        match self.resource_version_match.as_str() {
            "Exact" => Some(VersionMatch::Exact),
            "NotOlderThan" => Some(VersionMatch::NotOlderThan),
            _ => None,
        }
    }

    /// Rejects invalid combinations of list and watch parameters.
    ///
    /// # Errors
    ///
    /// Returns 422 with every cause.
    pub fn check_list(&self, watch: bool) -> Result<(), Status> {
        let mut errors = Vec::new();
        if watch {
            self.check_watch(&mut errors)
        } else {
            self.check_plain_list(&mut errors)
        }
        if errors.is_empty() {
            return Ok(());
        }
        Err(Status::invalid("meta.k8s.io", "ListOptions", "", &errors))
    }

    fn check_plain_list(&self, errors: &mut Vec<FieldError>) {
        let path = FieldPath::root("resourceVersionMatch");
        let mode = self.resource_version_match.as_str();
        if !mode.is_empty() {
            if self.resource_version.is_empty() {
                let why = "resourceVersionMatch is forbidden unless resourceVersion is provided";
                errors.push(FieldError::forbidden(&path, why));
            }
            if !self.continue_token.is_empty() {
                errors
                    .push(FieldError::forbidden(&path, "resourceVersionMatch is forbidden when continue is provided"));
            }
            if self.version_match().is_none() {
                errors.push(FieldError::not_supported(&path, mode, &["Exact", "NotOlderThan", ""]));
            }
            if mode == "Exact" && self.resource_version == "0" {
                let why = "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"";
                errors.push(FieldError::forbidden(&path, why));
            }
        }
        if self.send_initial_events.is_some() {
            let path = FieldPath::root("sendInitialEvents");
            errors.push(FieldError::forbidden(&path, "sendInitialEvents is forbidden for list"));
        }
    }

    fn check_watch(&self, errors: &mut Vec<FieldError>) {
        let path = FieldPath::root("resourceVersionMatch");
        let mode = self.resource_version_match.as_str();
        if self.send_initial_events.is_some() && mode != "NotOlderThan" {
            let why = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
            errors.push(FieldError::forbidden(&path, why));
        }
        if mode.is_empty() {
            return;
        }
        if self.send_initial_events.is_none() {
            let why = "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
            errors.push(FieldError::forbidden(&path, why));
        }
        if mode != "NotOlderThan" {
            errors.push(FieldError::not_supported(&path, mode, &["NotOlderThan"]));
        }
        if !self.continue_token.is_empty() {
            errors.push(FieldError::forbidden(&path, "resourceVersionMatch is forbidden when continue is provided"));
        }
    }
}

fn dry_run(values: &[String], options_kind: &str) -> Result<bool, Status> {
    if values.iter().all(|v| v == "All") {
        return Ok(!values.is_empty());
    }
    let path = FieldPath::root("dryRun");
    let error = FieldError::not_supported(&path, Value::from(values.to_vec()), &["All"]);
    Err(Status::invalid("meta.k8s.io", options_kind, "", &[error]))
}

/// Parses a resourceVersion into a revision.
///
/// # Errors
///
/// Returns an `Invalid` error (422) if `text` is not a number.
pub(crate) fn parse_revision(text: &str) -> Result<u64, Status> {
    text.parse().map_err(|_| {
        let why = format!("strconv.ParseUint: parsing {}: invalid syntax", api_machinery::go_quote(text));
        let error = FieldError::invalid(&FieldPath::root("resourceVersion"), text, why);
        Status::invalid("", "ListOptions", "", &[error])
    })
}

/// Returns the options of a delete from the body, or from the query if there is no body.
///
/// # Errors
///
/// Returns 400 if the body is not a `DeleteOptions`, and 422 for invalid values.
pub(crate) fn delete_options(body: Option<&Value>, query: &Query, features: Features) -> Result<DeleteOptions, Status> {
    let mut options = match body {
        Some(body) => delete_options_of(body)?,
        None => DeleteOptions {
            grace_period_seconds: query.grace_period_seconds,
            propagation_policy: query.propagation_policy.clone(),
            orphan_dependents: query.orphan_dependents,
            ignores_read_errors: query.ignores_read_errors,
            dry_run: query.dry_run("DeleteOptions")?,
            ..DeleteOptions::default()
        },
    };
    // kubectl sends dryRun in the query and a body besides.
    options.dry_run |= query.dry_run("DeleteOptions")?;
    options.ignores_read_errors =
        options.ignores_read_errors && features.enabled(Gate::AllowUnsafeMalformedObjectDeletion);
    check_propagation(&options)?;
    Ok(options)
}

/// The option of a delete that removes an object which cannot be read.
pub(crate) const IGNORE_READ_ERRORS: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";

fn delete_options_of(body: &Value) -> Result<DeleteOptions, Status> {
    let text = |value: &Value| value.as_str().map(str::to_owned);
    if !body.is_object() {
        return Err(Status::bad_request("the body of a delete must be a DeleteOptions object"));
    }
    let texts = |value: &Value| -> Option<Vec<String>> { value.as_array()?.iter().map(text).collect() };
    let values = delete_option(body, "dryRun", texts)?.unwrap_or_default();
    delete_option(body, "preconditions", Value::as_object)?;
    Ok(DeleteOptions {
        grace_period_seconds: delete_option(body, "gracePeriodSeconds", Value::as_i64)?,
        uid: delete_option(&body["preconditions"], "uid", text)?,
        resource_version: delete_option(&body["preconditions"], "resourceVersion", text)?,
        orphan_dependents: delete_option(body, "orphanDependents", Value::as_bool)?,
        propagation_policy: delete_option(body, "propagationPolicy", text)?,
        dry_run: dry_run(&values, "DeleteOptions")?,
        ignores_read_errors: delete_option(body, IGNORE_READ_ERRORS, Value::as_bool)?.unwrap_or_default(),
    })
}

/// Reads an optional field. A value of the wrong type is an error, because without it more would be deleted than the client wants.
fn delete_option<'v, T>(
    parent: &'v Value,
    name: &str,
    read: impl FnOnce(&'v Value) -> Option<T>,
) -> Result<Option<T>, Status> {
    let wrong_type = || Status::bad_request(format!("the field {name} of DeleteOptions has the wrong type"));
    match &parent[name] {
        Value::Null => Ok(None),
        value => read(value).map(Some).ok_or_else(wrong_type),
    }
}

fn check_propagation(options: &DeleteOptions) -> Result<(), Status> {
    let path = FieldPath::root("propagationPolicy");
    let error = match options.propagation_policy.as_deref() {
        Some(policy) if options.orphan_dependents.is_some() => {
            FieldError::invalid(&path, policy, "orphanDependents and deletionPropagation cannot be both set")
        }
        None | Some("Orphan" | "Background" | "Foreground") => return Ok(()),
        Some(policy) => FieldError::not_supported(&path, policy, &["Background", "Foreground", "Orphan", "nil"]),
    };
    Err(Status::invalid("meta.k8s.io", "DeleteOptions", "", &[error]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(query: &str, watch: bool, expect: &str) {
        let outcome = Query::parse(query).and_then(|q| q.check_list(watch).and_then(|()| q.revision().map(drop)));
        assert_eq!(outcome.map_or_else(|s| s.message, |()| String::new()), expect, "{query}");
    }

    #[test]
    fn first_value_of_a_repeated_query_parameter_wins() {
        let query = Query::parse("fieldSelector=metadata.name%3Da&fieldSelector=&dryRun=All&dryRun=x").expect("parses");
        assert_eq!(query.field_selector, "metadata.name=a");
        assert!(query.dry_run("CreateOptions").is_err());
    }

    #[test]
    fn invalid_combinations_of_list_parameters_are_rejected() {
        check("resourceVersion=5&resourceVersionMatch=Exact", false, "");
        check("limit=5&continue=x", false, "");
        check(
            "resourceVersionMatch=Exact",
            false,
            "ListOptions.meta.k8s.io \"\" is invalid: resourceVersionMatch: Forbidden: resourceVersionMatch is forbidden \
             unless resourceVersion is provided",
        );
        check("sendInitialEvents=true&resourceVersionMatch=NotOlderThan", true, "");
        check("limit=x", false, "strconv.ParseInt: parsing \"x\": invalid syntax");
    }

    #[test]
    fn delete_option_of_the_wrong_type_is_rejected() {
        let query = Query::parse("").expect("query");
        for text in [
            r#"{"dryRun": "All"}"#,
            r#"{"dryRun": true}"#,
            r#"{"gracePeriodSeconds": "600"}"#,
            r#"{"orphanDependents": "true"}"#,
            r#"{"propagationPolicy": ["Orphan"]}"#,
            r#"{"preconditions": "u"}"#,
            r#"{"preconditions": {"resourceVersion": 1}}"#,
        ] {
            let body: Value = serde_json::from_str(text).expect("JSON");
            let rejection = delete_options(Some(&body), &query, Features::NEWEST).err();
            assert_eq!(rejection.map(|status| status.code), Some(400), "{text}");
        }
    }

    #[test]
    fn delete_options_come_from_the_body_or_the_query() {
        let query = Query::parse("gracePeriodSeconds=3&propagationPolicy=Orphan").expect("query");
        let from_query = delete_options(None, &query, Features::NEWEST).expect("options");
        assert_eq!(from_query.grace_period_seconds, Some(3));
        let body = serde_json::json!({"gracePeriodSeconds": 0, "preconditions": {"uid": "u"}, "dryRun": ["All"]});
        let from_body = delete_options(Some(&body), &query, Features::NEWEST).expect("options");
        assert_eq!((from_body.grace_period_seconds, from_body.dry_run), (Some(0), true));
        assert_eq!((from_body.uid.as_deref(), from_body.propagation_policy), (Some("u"), None));
    }
}
