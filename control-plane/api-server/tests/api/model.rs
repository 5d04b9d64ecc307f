//! A model test of lists and watches: for any interleaving of writes, lists and watches, the server must return exactly what a plain map
//! holds, in every format.
//!
//! It speaks HTTP through a third-party client, so that it can test an API server alone as well as the whole binary.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::time::Duration;

use futures::{AsyncBufRead, AsyncBufReadExt};
use http::Request;
use kube::Client;
use serde_json::{Value, json};

/// Namespace names that are prefixes of each other, and that sort on either side of the slash in key order.
const NAMESPACES: [&str; 6] = ["a", "a-b", "a0", "aa", "ab", "b"];
const NAMES: [&str; 5] = ["a", "a-b", "a.b", "a0", "b"];
/// The values that test objects have for the label `x`. The empty string means that the object lacks the label.
const LABELS: [&str; 4] = ["", "1", "2", "30"];
/// The maximum number of watches that the test keeps open at the same time.
const WATCHES_LIMIT: usize = 8;
/// The timeout for one watch event.
const EVENT_LIMIT: Duration = Duration::from_secs(20);
/// The type that the model gives a `MODIFIED` event whose object has a `deletionTimestamp`.
const MARKED: &str = "MODIFIED with a deletionTimestamp";

/// The random bytes that determine one step of the test, from any source of randomness.
pub type Step = [u8; 6];

/// The kind under test.
pub struct Subject {
    pub plural: &'static str,
    /// The path of a field of this kind that is immutable and can be used in field selectors.
    pub field: &'static str,
    pub values: [&'static str; 2],
    /// Builds a test object without metadata. The argument becomes the value of the field that the test's field selectors use.
    pub object: fn(&str) -> Value,
}

#[derive(Clone, Debug, PartialEq)]
struct Object {
    label: String,
    field: String,
    /// A number unique to each write, which distinguishes the states of an object.
    number: u64,
}

/// The model's objects by namespace and name.
type State = BTreeMap<(String, String), Object>;
/// A watch event: its type, the object's namespace and name, and the unique number of the write that produced this state of the object.
type Event = (&'static str, String, String, u64);
type Test = fn(&str) -> bool;

/// The label selectors under test, each with the predicate that it applies to the value of the label `x`.
const LABEL_SELECTORS: [(&str, Test); 8] = [
    ("", |_| true),
    ("x=1", |x| x == "1"),
    ("x!=1", |x| x != "1"),
    ("x", |x| !x.is_empty()),
    ("!x", |x| x.is_empty()),
    ("x in (1,2),x notin (2,3),!y", |x| x == "1"),
    ("x>1,x<31", |x| x == "2" || x == "30"),
    ("x notin (1,30)", |x| x != "1" && x != "30"),
];

/// The objects that a list or watch asks for, selected by namespace, labels, fields or name.
#[derive(Clone, Debug)]
struct Part {
    /// The namespace to list or watch, or empty for all namespaces.
    namespace: &'static str,
    labels: usize,
    fields: usize,
    value: &'static str,
    /// The name of the single object to watch, if the URL path names one. Only the deprecated `/watch/` paths support that.
    name: Option<&'static str>,
}

impl Part {
    fn new(subject: &Subject, [_, namespace, labels, fields, value, _]: Step) -> Self {
        let namespace = usize::from(namespace) % (NAMESPACES.len() + 1);
        Self {
            namespace: NAMESPACES.get(namespace).copied().unwrap_or_default(),
            // Half of all questions have no selector of a sort.
            labels: usize::from(labels / 2) % LABEL_SELECTORS.len() * usize::from(labels % 2),
            fields: usize::from(fields / 2) % 7 * usize::from(fields % 2),
            value: subject.values[usize::from(value % 2)],
            name: None,
        }
    }

    fn field_selector(&self, subject: &Subject) -> String {
        let (field, value) = (subject.field, self.value);
        match self.fields {
            1 => "metadata.name=a".into(),
            2 => "metadata.name!=a,metadata.name!=a0".into(),
            3 => "metadata.namespace=a".into(),
            4 => format!("{field}={value}"),
            5 => format!("{field}!={value},metadata.namespace!=a-b"),
            6 => format!("{field}={value},metadata.name=a-b"),
            _ => String::new(),
        }
    }

    fn contains(&self, (namespace, name): (&str, &str), object: &Object) -> bool {
        let is_value = object.field == self.value;
        (self.namespace.is_empty() || self.namespace == namespace)
            && self.name.is_none_or(|wanted| wanted == name)
            && LABEL_SELECTORS[self.labels].1(&object.label)
            && match self.fields {
                1 => name == "a",
                2 => name != "a" && name != "a0",
                3 => namespace == "a",
                4 => is_value,
                5 => !is_value && namespace != "a-b",
                6 => is_value && name == "a-b",
                _ => true,
            }
    }

    fn query(&self, subject: &Subject) -> String {
        let labels = encoded(LABEL_SELECTORS[self.labels].0);
        let fields = encoded(&self.field_selector(subject));
        format!("labelSelector={labels}&fieldSelector={fields}")
    }

    fn is_unfiltered(&self) -> bool {
        self.labels == 0 && self.fields == 0
    }

    /// Returns the objects in the model's `state` that this list or watch filter selects, in key order. Each is given as its namespace, its
    /// name, and the unique number of the write that last changed it.
    fn shown(&self, state: &State) -> Vec<(String, String, u64)> {
        let of_part = state
            .iter()
            .filter(|((namespace, name), object)| self.contains((namespace.as_str(), name.as_str()), object));
        let mut shown: Vec<_> =
            of_part.map(|((namespace, name), o)| (namespace.clone(), name.clone(), o.number)).collect();
        shown.sort_by_key(|(namespace, name, _)| format!("{namespace}/{name}"));
        shown
    }
}

fn encoded(text: &str) -> String {
    let byte = |b: u8| match b {
        b if b.is_ascii_alphanumeric() => char::from(b).to_string(),
        b => format!("%{b:02X}"),
    };
    text.bytes().map(byte).collect()
}

/// The response formats in which objects are requested. Each is a pair of `Accept` headers: one for lists and one for watches.
const FORMS: [(&str, &str); 3] = [
    ("application/json", "application/json"),
    ("application/json;as=Table;v=v1;g=meta.k8s.io", "application/json;as=Table;v=v1;g=meta.k8s.io"),
    (
        "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io",
        "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io",
    ),
];

fn identity(object: &Value) -> (String, String, u64) {
    let meta = &object["metadata"];
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let number = text(&meta["annotations"]["n"]).parse().unwrap_or_default();
    (text(&meta["namespace"]), text(&meta["name"]), number)
}

struct Watch {
    url: String,
    part: Part,
    lines: Pin<Box<dyn AsyncBufRead>>,
    expected: Vec<Event>,
}

/// The server under test and the map that models it.
pub struct Model {
    client: Client,
    subject: Subject,
    /// The model's state at each revision that the test has observed, ordered from oldest to newest.
    states: Vec<(u64, State)>,
    watches: Vec<Watch>,
    number: u64,
}

impl Model {
    pub async fn new(client: Client, subject: Subject) -> Self {
        let mut model = Self { client, subject, states: Vec::new(), watches: Vec::new(), number: 0 };
        for name in NAMESPACES {
            let body = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
            model.ask("POST", "/api/v1/namespaces", FORMS[0].0, &body).await;
        }
        // Objects of others are there like our own.
        let list = model.list("", "", FORMS[0].0).await;
        let others = list["items"].as_array().expect("items").iter().map(|item| {
            let (namespace, name, number) = identity(item);
            let field = item[model.subject.field].as_str().unwrap_or_default();
            let object = Object { label: String::new(), field: field.to_owned(), number };
            ((namespace, name), object)
        });
        let state = others.collect();
        model.states.push((revision(&list), state));
        model
    }

    /// Runs the random writes, lists and watches that `steps` describe, and then verifies the events of every open watch against the
    /// reference model.
    pub async fn run(&mut self, steps: &[Step]) {
        for step in steps {
            match step[0] % 8 {
                0..5 => self.change(*step).await,
                5 => self.compare_list(*step).await,
                6 => self.compare_past(*step).await,
                _ => self.watch(*step).await,
            }
        }
        while let Some(watch) = self.watches.pop() {
            self.compare_watch(watch).await;
        }
        if let Some(step) = steps.last() {
            self.delete_collection(*step).await;
        }
    }

    async fn ask(&self, method: &str, url: &str, accept: &str, body: &Value) -> Value {
        let content_type = match method {
            "PATCH" => "application/merge-patch+json",
            _ => "application/json",
        };
        let bytes = match body {
            Value::Null => Vec::new(),
            body => body.to_string().into_bytes(),
        };
        let request = Request::builder()
            .method(method)
            .uri(url)
            .header("accept", accept)
            .header("content-type", content_type)
            .body(bytes);
        let request = request.expect("a request");
        let response = self.client.request::<Value>(request).await;
        response.unwrap_or_else(|error| panic!("{method} {url}: {error}"))
    }

    fn collection(&self, root: &str, namespace: &str) -> String {
        let plural = self.subject.plural;
        match namespace {
            "" => format!("{root}/{plural}"),
            namespace => format!("{root}/namespaces/{namespace}/{plural}"),
        }
    }

    async fn list(&self, namespace: &str, query: &str, accept: &str) -> Value {
        let url = format!("{}?{query}", self.collection("/api/v1", namespace));
        self.ask("GET", &url, accept, &Value::Null).await
    }

    fn state(&self) -> &State {
        &self.states.last().expect("the first state").1
    }

    /// Records a new state in the test's reference model, and adds the resulting events to those that each open watch is expected to send.
    async fn enter(&mut self, state: State) {
        let (_, before) = self.states.last().expect("the first state");
        for watch in &mut self.watches {
            watch.expected.extend(events(&self.subject, &watch.part, before, &state));
        }
        let list = self.list("b", "limit=1", FORMS[0].0).await;
        self.states.push((revision(&list), state));
    }

    async fn change(&mut self, [action, namespace, name, label, field, delete]: Step) {
        let key = (
            NAMESPACES[usize::from(namespace) % NAMESPACES.len()].to_owned(),
            NAMES[usize::from(name) % NAMES.len()].to_owned(),
        );
        if action % 8 == 0 && delete % 2 == 0 {
            return self.delete(&key).await;
        }
        let label = LABELS[usize::from(label) % LABELS.len()];
        let field = self.subject.values[usize::from(field % 2)];
        self.put(&key, label, field).await;
    }

    async fn delete(&mut self, key: &(String, String)) {
        let mut state = self.state().clone();
        if state.remove(key).is_none() {
            return;
        }
        let url = format!("{}/{}", self.collection("/api/v1", &key.0), key.1);
        let now = json!({"gracePeriodSeconds": 0});
        self.ask("DELETE", &url, FORMS[0].0, &now).await;
        self.enter(state).await;
    }

    async fn put(&mut self, key: &(String, String), label: &str, field: &str) {
        if self.state().get(key).is_some_and(|o| o.field != field) {
            self.delete(key).await;
        }
        self.number += 1;
        let mut state = self.state().clone();
        let object = Object { label: label.to_owned(), field: field.to_owned(), number: self.number };
        let is_new = state.insert(key.clone(), object).is_none();
        let url = self.collection("/api/v1", &key.0);
        let label = (!label.is_empty()).then_some(label);
        let metadata = json!({
            "name": key.1, "labels": {"x": label}, "annotations": {"n": self.number.to_string()},
        });
        if is_new {
            let mut body = (self.subject.object)(field);
            body["metadata"] = metadata;
            if label.is_none() {
                body["metadata"]["labels"] = json!({});
            }
            self.ask("POST", &url, FORMS[0].0, &body).await;
        } else {
            let url = format!("{url}/{}", key.1);
            let patch = json!({"metadata": metadata});
            self.ask("PATCH", &url, FORMS[0].0, &patch).await;
        }
        self.enter(state).await;
    }

    /// Lists objects page by page, with writes between the pages. Asserts that all pages show the state as it was when the first page was
    /// read.
    async fn compare_list(&mut self, step: Step) {
        let part = Part::new(&self.subject, step);
        let limit = usize::from(step[5] % 4);
        let accept = FORMS[usize::from(step[5] / 4) % FORMS.len()].0;
        let query = part.query(&self.subject);
        let expected = part.shown(self.state());
        let what = format!("{part:?} {query} limit={limit} {accept}");
        let (mut shown, mut token, mut first) = (Vec::new(), String::new(), None);
        loop {
            let page = format!("{query}&limit={limit}&continue={token}");
            let list = self.list(part.namespace, &page, accept).await;
            let items = list["items"].as_array().or(list["rows"].as_array());
            for item in items.expect("items") {
                shown.push(identity(item.get("object").unwrap_or(item)));
            }
            let first = *first.get_or_insert(revision(&list));
            assert_eq!(revision(&list), first, "{what}: one revision");
            let remaining = list["metadata"]["remainingItemCount"].as_u64();
            let continued = list["metadata"]["continue"].as_str().unwrap_or_default();
            let left = expected.len().saturating_sub(shown.len()) as u64;
            let counted = !continued.is_empty() && part.is_unfiltered();
            assert_eq!(remaining, counted.then_some(left), "{what}: remaining");
            if continued.is_empty() {
                break;
            }
            token = continued.to_owned();
            self.change(step.map(|n| n.wrapping_mul(7).wrapping_add(shown.len() as u8))).await;
        }
        assert_eq!(shown, expected, "{what}");
    }

    /// Lists at an older revision and compares the result with the model.
    async fn compare_past(&mut self, step: Step) {
        let part = Part::new(&self.subject, step);
        let (revision, state) = &self.states[usize::from(step[5]) % self.states.len()];
        let query = format!("{}&resourceVersionMatch=Exact&resourceVersion={revision}", part.query(&self.subject));
        let list = self.list(part.namespace, &query, FORMS[0].0).await;
        let items = list["items"].as_array().expect("items");
        let shown: Vec<_> = items.iter().map(identity).collect();
        assert_eq!(shown, part.shown(state), "{part:?} {query}");
    }

    /// Opens a watch for the model test. The random bytes in `step` choose its filter, its response format and the revision at which it
    /// starts.
    async fn watch(&mut self, step: Step) {
        if self.watches.len() >= WATCHES_LIMIT {
            return;
        }
        let mut part = Part::new(&self.subject, step);
        let (way, form) = (step[5] % 7, usize::from(step[5] / 7) % FORMS.len());
        let past = usize::from(step[4]) % self.states.len();
        let (since, _) = self.states[past];
        let mut root = "/api/v1/watch";
        let mut more = match way {
            0 => "watch=1".to_owned(),
            1 => "watch=true&resourceVersion=0".to_owned(),
            2 => format!("watch=1&resourceVersion={since}"),
            3 => "watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan\
                  &allowWatchBookmarks=true"
                .to_owned(),
            _ => format!("resourceVersion={since}"),
        };
        if way < 4 {
            root = "/api/v1";
        }
        let mut path = self.collection(root, part.namespace);
        if way == 6 && !part.namespace.is_empty() {
            let name = NAMES[usize::from(step[3]) % NAMES.len()];
            (part.name, part.fields) = (Some(name), 0);
            path = format!("{path}/{name}");
        }
        let from_now = matches!(way, 0 | 1 | 3);
        let mut expected: Vec<Event> = Vec::new();
        if from_now {
            let existing = part.shown(self.state()).into_iter();
            expected.extend(existing.map(|(space, name, n)| ("ADDED", space, name, n)));
        } else {
            for pair in self.states[past..].windows(2) {
                expected.extend(events(&self.subject, &part, &pair[0].1, &pair[1].1));
            }
        }
        if way == 3 {
            expected.push(("BOOKMARK", String::new(), String::new(), 0));
        }
        more = format!("{more}&{}", part.query(&self.subject));
        let url = format!("{path}?{more}");
        let request = Request::get(&url).header("accept", FORMS[form].1).body(Vec::new()).expect("a request");
        let lines = self.client.request_stream(request).await;
        let lines = lines.unwrap_or_else(|error| panic!("{url}: {error}"));
        self.watches.push(Watch { url, part, lines: Box::pin(lines), expected });
    }

    /// Verifies a watch's events. It first makes a change that the watch must send last, so that no unexpected event can hide after the
    /// expected ones.
    async fn compare_watch(&mut self, watch: Watch) {
        let Some((key, label, field)) = self.any_of(&watch.part) else {
            return;
        };
        self.watches.push(watch);
        self.put(&key, label, field).await;
        let mut watch = self.watches.pop().expect("it was pushed");
        let mut sent = Vec::new();
        while sent.len() < watch.expected.len() {
            let mut line = String::new();
            let read = tokio::time::timeout(EVENT_LIMIT, watch.lines.read_line(&mut line)).await;
            let ended = !matches!(read, Ok(Ok(1..)));
            assert!(!ended, "{}: {sent:?}, then nothing", watch.url);
            sent.push(event(&line));
        }
        assert_eq!(sent, watch.expected, "{} {:?}", watch.url, watch.part);
    }

    /// Finds an example of an object that the list or watch filter `part` would select. Returns its namespace and name, its label value and
    /// its field value, or `None` if the filter can select nothing.
    fn any_of(&self, part: &Part) -> Option<((String, String), &'static str, &'static str)> {
        let all = NAMESPACES.iter().flat_map(|namespace| {
            NAMES.iter().flat_map(move |name| {
                LABELS.iter().flat_map(move |label| {
                    let values = self.subject.values;
                    values.map(|field| (*namespace, *name, *label, field))
                })
            })
        });
        for (namespace, name, label, field) in all {
            let object = Object { label: label.to_owned(), field: field.to_owned(), number: 0 };
            if part.contains((namespace, name), &object) {
                return Some(((namespace.to_owned(), name.to_owned()), label, field));
            }
        }
        None
    }

    /// Deletes a collection, and asserts that exactly the objects that a list would return are gone.
    async fn delete_collection(&mut self, mut step: Step) {
        step[1] %= NAMESPACES.len() as u8;
        let part = Part::new(&self.subject, step);
        let query = part.query(&self.subject);
        let url = format!("{}?{query}", self.collection("/api/v1", part.namespace));
        let now = json!({"gracePeriodSeconds": 0});
        self.ask("DELETE", &url, FORMS[0].0, &now).await;
        let mut state = self.state().clone();
        state.retain(|(namespace, name), object| !part.contains((namespace, name), object));
        let list = self.list("", "", FORMS[0].0).await;
        let items = list["items"].as_array().expect("items");
        let left: Vec<_> = items.iter().map(identity).collect();
        let everything = Part { namespace: "", labels: 0, fields: 0, ..part };
        assert_eq!(left, everything.shown(&state), "after DELETE {url}");
        // Nobody knows in which order they went: later questions begin here.
        self.states = vec![(revision(&list), state)];
    }
}

fn revision(list: &Value) -> u64 {
    let text = list["metadata"]["resourceVersion"].as_str();
    text.expect("a list has a version").parse().expect("number")
}

/// Returns the events that a watch of `part` must send when the state changes from `before` to `after`.
fn events(subject: &Subject, part: &Part, before: &State, after: &State) -> Vec<Event> {
    let keys: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let sent = keys.into_iter().flat_map(|key| {
        let shown = |state: &State| {
            let object = state.get(key)?;
            part.contains((&key.0, &key.1), object).then_some(object.number)
        };
        let (kind, number) = match (shown(before), shown(after)) {
            (None, Some(number)) => ("ADDED", number),
            (Some(old), Some(number)) if old != number => ("MODIFIED", number),
            (Some(number), None) => ("DELETED", number),
            _ => return Vec::new(),
        };
        let event = |kind| (kind, key.0.clone(), key.1.clone(), number);
        // A pod on a node is marked as deleted before it is removed, even by force.
        let is_marked = subject.field == "spec.nodeName" && !after.contains_key(key);
        if is_marked { vec![event(MARKED), event(kind)] } else { vec![event(kind)] }
    });
    sent.collect()
}

/// Parses one line of a watch response.
fn event(line: &str) -> Event {
    let event: Value = serde_json::from_str(line).expect("a line of JSON");
    let object = match event["object"]["rows"].as_array() {
        Some(rows) => &rows[0]["object"],
        None => &event["object"],
    };
    let (namespace, name, number) = identity(object);
    let kinds = ["ADDED", "MODIFIED", "DELETED", "BOOKMARK"];
    let kind = kinds.into_iter().find(|kind| event["type"] == *kind);
    let kind = kind.unwrap_or_else(|| panic!("an event that nobody expects: {line}"));
    let is_marked = kind == "MODIFIED" && object["metadata"]["deletionTimestamp"].is_string();
    (if is_marked { MARKED } else { kind }, namespace, name, number)
}
