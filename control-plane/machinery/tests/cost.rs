//! Tests that the cost of a request is proportional to its size, for every known expensive document and every code path.
//!
//! The tests measure memory, not time: work that is quadratic in its input also allocates quadratically. The exception is loops that
//! allocate nothing, which a generous time limit catches.

#[path = "cost/counting.rs"]
mod counting;
#[path = "cost/documents.rs"]
mod documents;

use std::time::Duration;

use api_machinery::{
    BuiltInType, FieldManager, FieldSelector, FieldSet, Form, JsonPatch, LabelSelector, Quantity, Schema, Status,
    TypeId, apply, apply_defaults, apply_merge_patch, canonical_quantity, decode, dns_subdomain_errors, parse_json,
    strategic_merge, strict_decoding_message, update_managed_fields, validate_meta_create, validate_meta_update,
};
use counting::{Memory, measure};
use documents::DOCUMENTS;
use serde_json::{Value, json};

/// The peak memory, in bytes, that is allowed for each byte of input, in addition to the fixed allowance `PEAK_IN_ANY_CASE`.
const PEAK_FOR_A_BYTE: usize = 120;
const PEAK_IN_ANY_CASE: usize = 4 << 20;
/// The factor by which memory use may grow when the input is four times as large, given in tenths, so that 60 means six times.
const GROWTH_IN_TENTHS: usize = 60;
/// The time limit of one case of the cost tests. It is far above what the slowest case takes in an unoptimised build.
const CLOCK: Duration = Duration::from_secs(10);

/// The CPU time of this thread, in which other load on the machine does not count.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").expect("Linux has it");
    let (_, fields) = stat.rsplit_once(')').expect("the fields follow the name");
    let ticks = fields.split_whitespace().skip(11).take(2);
    Duration::from_millis(10) * ticks.map(|count| count.parse::<u32>().expect("a number")).sum::<u32>()
}

/// Runs `run` on inputs of size `n` and `4 * n`, and returns a description of the problem if the cost exceeds the limits.
fn check(name: &str, n: usize, run: impl Fn(usize) -> (usize, Memory)) -> Option<String> {
    let (_, small) = run(n);
    let started = cpu_time();
    let (bytes, large) = run(4 * n);
    let passed = cpu_time() - started;
    let fits = large.peak <= PEAK_IN_ANY_CASE + PEAK_FOR_A_BYTE * bytes
        && large.taken <= PEAK_IN_ANY_CASE + small.taken / 10 * GROWTH_IN_TENTHS
        && passed < CLOCK;
    let line = format!("{name}: {bytes} bytes, {passed:?}, {small:?} grew to {large:?}");
    println!("{line}");
    (!fits).then_some(line)
}

fn type_of(object: &Value) -> TypeId {
    let text = |field: &str| object[field].as_str().unwrap_or_default();
    let version = text("apiVersion");
    let (group, version) = version.split_once('/').unwrap_or(("", version));
    Schema::newest().kind(group, version, text("kind")).expect("a known kind")
}

/// Parses a test document into an object in its stored form.
fn stored(text: &str) -> Value {
    let mut object = parse_json(text.as_bytes()).expect("JSON").value;
    let id = type_of(&object);
    let _ = decode(Schema::newest(), id, &mut object, Form::Complete);
    object
}

fn writer<'a>(object: &'a Value, manager: &'a str, reset: &'a FieldSet) -> FieldManager<'a, BuiltInType> {
    FieldManager {
        object_type: BuiltInType { schema: Schema::newest(), id: type_of(object) },
        api_version: object["apiVersion"].as_str().unwrap_or_default(),
        manager,
        subresource: "",
        reset,
        now: "2026-01-01T00:00:00Z",
        versions: None,
    }
}

fn answer(errors: &[api_machinery::FieldError]) {
    Status::invalid("", "Pod", "a", errors).to_json();
}

type Named<F> = (&'static str, F);
type Make<T> = Named<fn(usize) -> T>;
type CodePath = Named<fn(&Value, &str)>;

/// The code paths, such as a create, whose memory and CPU cost the test measures. Each is called with the stored object and the request's
/// body.
const CODE_PATHS: &[CodePath] = &[
    ("create", |_, request| {
        let parsed = parse_json(request.as_bytes()).expect("JSON");
        let (schema, mut object) = (Schema::newest(), parsed.value);
        let id = type_of(&object);
        if let Ok(unknown) = decode(schema, id, &mut object, Form::Complete) {
            strict_decoding_message(&unknown);
        }
        apply_defaults(schema, id, &mut object);
        answer(&validate_meta_create(&object, true, |name| dns_subdomain_errors(&name.checked())));
    }),
    ("update", |live, request| {
        let mut live = live.clone();
        live["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        let object = stored(request);
        answer(&validate_meta_update(&object, &live));
        let reset = FieldSet::default();
        let tracked = update_managed_fields(&writer(&live, "a", &reset), None, live.clone());
        update_managed_fields(&writer(&live, "b", &reset), Some(&tracked), object);
    }),
    ("apply", |live, request| {
        let (reset, config) = (FieldSet::default(), parse_json(request.as_bytes()).expect("JSON").value);
        let live = update_managed_fields(&writer(live, "a", &reset), None, live.clone());
        for (manager, force) in [("b", false), ("kubectl", false), ("b", true)] {
            match apply(&writer(&live, manager, &reset), Some(&live), &config, force) {
                Ok(applied) => drop(apply(&writer(&live, manager, &reset), Some(&applied), &live, force)),
                Err(error) => drop(error.to_string()),
            }
        }
    }),
    ("merge patch", |live, request| {
        apply_merge_patch(live, &parse_json(request.as_bytes()).expect("JSON").value);
    }),
    ("strategic merge patch", |live, request| {
        let patch = parse_json(request.as_bytes()).expect("JSON").value;
        if let Err(error) = strategic_merge(Schema::newest(), type_of(live), live.clone(), patch) {
            drop(error.to_string());
        }
    }),
    ("JSON patch", |live, request| {
        let patch = format!(r#"[{{"op":"add","path":"/x","value":{request}}},{{"op":"move","from":"/x","path":""}}]"#);
        drop(JsonPatch::parse(patch.as_bytes()).expect("a patch").apply(live));
    }),
];

#[test]
fn cost_of_a_request_is_linear_in_its_size() {
    let mut dear = Vec::new();
    for (document, n, make) in DOCUMENTS {
        for (code_path, go) in CODE_PATHS {
            dear.extend(check(&format!("{code_path} with {document}"), *n, |n| {
                let [live, request] = make(n);
                let live = stored(&live);
                (live.to_string().len() + request.len(), measure(|| go(&live, &request)))
            }));
        }
    }
    assert!(dear.is_empty(), "{dear:#?}");
}

#[test]
fn memory_and_time_of_an_expensive_json_patch_stay_bounded() {
    let live = json!({"data": {"a": "x".repeat(1 << 16)}, "list": vec![0; 1 << 14]});
    let operations: [Make<Value>; 6] = [
        ("copy", |i| json!({"op": "copy", "from": "/data/a", "path": format!("/data/{i}")})),
        ("copy everything", |_| json!({"op": "copy", "from": "", "path": "/data/a"})),
        ("add first", |i| json!({"op": "add", "path": "/list/0", "value": i})),
        ("move to the front", |_| json!({"op": "move", "from": "/list/9999", "path": "/list/0"})),
        ("test", |_| json!({"op": "test", "path": "/list/1", "value": 0})),
        ("replace", |i| json!({"op": "replace", "path": "/data", "value": {"a": i}})),
    ];
    for (name, operation) in operations {
        let patch: Vec<Value> = (0..10_000).map(operation).collect();
        let patch = serde_json::to_vec(&patch).expect("JSON");
        let started = cpu_time();
        let memory = measure(|| drop(JsonPatch::parse(&patch).expect("a patch").apply(&live)));
        assert!(memory.peak < 64 << 20, "{name}: {memory:?}");
        assert!(cpu_time() - started < CLOCK, "{name}: took {:?}", cpu_time() - started);
    }
}

#[test]
fn cost_of_parsing_a_quantity_or_a_selector_is_linear_in_its_length() {
    let texts: [Make<String>; 8] = [
        ("digits", |n| "9".repeat(n)),
        ("a fraction", |n| format!("0.{}1Ki", "0".repeat(n))),
        ("an exponent", |n| format!("1e{}", "9".repeat(n))),
        ("terms", |n| vec!["a=b"; n / 4].join(",")),
        ("values", |n| format!("a in ({})", vec!["-"; n / 2].join(","))),
        ("bad values of a long key", |n| format!("{} in ({})", "k".repeat(n), vec!["-"; n].join(","))),
        ("negations", |n| (0..n / 8).map(|i| format!("!k{i}")).collect::<Vec<_>>().join(",")),
        ("escapes", |n| format!("a={}", r"\,".repeat(n))),
    ];
    let readers: [Named<fn(&str)>; 4] = [
        ("quantity", |text| {
            if let (Ok(quantity), Ok(_)) = (Quantity::parse(text), canonical_quantity(text)) {
                drop((quantity + quantity).to_string());
            }
        }),
        ("label selector", |text| {
            let _ = LabelSelector::parse(text).map(|selector| selector.to_string());
        }),
        ("label selector object", |text| {
            let values: Vec<&str> = text.split(',').collect();
            let selector = json!({"matchExpressions": [{"key": text, "operator": "In", "values": values}]});
            let _ = LabelSelector::from_object(Some(&selector));
        }),
        ("field selector", |text| drop(FieldSelector::parse(text))),
    ];
    let mut dear = Vec::new();
    for (name, make) in texts {
        for (reader, read) in readers {
            dear.extend(check(&format!("{reader} of {name}"), 20_000, |n| {
                let text = make(n);
                (text.len(), measure(|| read(&text)))
            }));
        }
    }
    assert!(dear.is_empty(), "{dear:#?}");
}
