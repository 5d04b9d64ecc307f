//! Tests of the protobuf codec with the golden objects of each version of Kubernetes, if they are available, and with malformed input.

use std::path::PathBuf;

use bytes::Bytes;
use features::KubernetesVersion;
use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};

use super::*;
use crate::schema::{Definition, DefinitionForm, Form, Type, decode};

/// The API groups whose golden files the protobuf tests skip, because those files hold no regular API objects.
const SKIPPED: [&str; 3] = ["admission.k8s.io", "imagepolicy.k8s.io", "apidiscovery.k8s.io"];

/// Returns the name, JSON and protobuf of every golden object, or nothing if the files are not available.
fn golden_objects(version: KubernetesVersion) -> Vec<(String, Vec<u8>, Vec<u8>)> {
    let folder = testbed_core::skip::golden_objects(version.minor());
    let paths = folder.into_iter().flat_map(|folder| std::fs::read_dir(folder).expect("a folder"));
    let paths = paths.map(|file| file.expect("an entry").path());
    let object = |path: PathBuf| {
        let name = path.file_stem().expect("a name").to_string_lossy();
        let read = |path| std::fs::read(path).expect("every object is there in both forms");
        let json = read(path.with_extension("json"));
        (name.into_owned(), json, read(path.clone()))
    };
    let is_object = |path: &PathBuf| path.extension().is_some_and(|e| e == "pb");
    let objects = paths.filter(is_object).map(object);
    objects.filter(|(name, ..)| !SKIPPED.iter().any(|s| name.starts_with(s))).collect()
}

#[test]
fn upstreams_golden_objects_are_the_same_in_json_and_protobuf() {
    for version in KubernetesVersion::SUPPORTED {
        compare_golden_objects(version);
    }
}

fn compare_golden_objects(version: KubernetesVersion) {
    let (mut seen, mut wrong) = (0, Vec::new());
    let objects = golden_objects(version);
    let any = !objects.is_empty();
    for (name, json, protobuf) in objects {
        let expected: Value = serde_json::from_slice(&json).expect("golden files are JSON");
        match decode_protobuf(Schema::of(version), &protobuf, ("", "")) {
            // Versions that are not served are not in the table.
            Err(ProtobufError::Kind { .. }) => continue,
            Ok(value) if value == expected => seen += 1,
            Ok(value) => wrong.push(format!("{name}: {}", first_difference("", &value, &expected))),
            Err(error) => wrong.push(format!("{name}: {error}")),
        }
        let encoded = ProtobufObject::encode(Schema::of(version), &json).expect("is JSON");
        if encoded.bytes() != &protobuf {
            let same = encoded.bytes().iter().zip(&protobuf);
            let at = same.take_while(|(a, b)| a == b).count();
            let rest = |bytes: &[u8]| format!("{:?}", Bytes::copy_from_slice(bytes.get(at..).unwrap_or_default()));
            let (rest, expected) = (rest(encoded.bytes()), rest(&protobuf));
            wrong.push(format!("{name}, byte {at}: {rest:.80} is not {expected:.80}"));
        }
    }
    assert_eq!(wrong, [""; 0], "{version}");
    assert!(seen >= 100 || !any, "only {seen} objects were compared");
}

fn first_difference(path: &str, actual: &Value, expected: &Value) -> String {
    match (actual, expected) {
        (Value::Object(a), Value::Object(e)) => {
            for key in a.keys().chain(e.keys()) {
                let (a, e) = (a.get(key).unwrap_or(&Value::Null), e.get(key).unwrap_or(&Value::Null));
                if a != e {
                    return first_difference(&format!("{path}.{key}"), a, e);
                }
            }
            format!("{path}: null or absent")
        }
        (Value::Array(a), Value::Array(e)) if a.len() == e.len() => {
            let location = a.iter().zip(e).position(|(a, e)| a != e).expect("they differ");
            first_difference(&format!("{path}[{location}]"), &a[location], &e[location])
        }
        _ => format!("{path}: {actual} is not {expected}"),
    }
}

#[test]
fn protobuf_decoding_omits_empty_fields() {
    // {metadata: {name: "n", generateName: "", namespace: ""}, spec: {}, status: {phase: ""}} of a Namespace.
    let meta = [&[0x0a, 1, b'n', 0x12, 0, 0x1a, 0][..]].concat();
    let object = [&[0x0a, meta.len() as u8][..], &meta, &[0x12, 0, 0x1a, 2, 0x0a, 0]].concat();
    let head = [0x0a, 15, 0x0a, 2, b'v', b'1', 0x12, 9];
    let bytes = [&PROTOBUF_MAGIC[..], &head, b"Namespace", &[0x12, object.len() as u8], &object].concat();
    assert_eq!(
        decode_protobuf(Schema::newest(), &bytes, ("", "")),
        Ok(json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "n"}, "spec": {}, "status": {}}))
    );
}

#[test]
fn malformed_protobuf_is_rejected() {
    let decode = |bytes: &[u8]| decode_protobuf(Schema::newest(), bytes, ("v1", "Pod"));
    assert_eq!(decode(b"{}"), Err(ProtobufError::Prefix));
    assert_eq!(decode(b"k8s\0\x12\x05ab"), Err(ProtobufError::Truncated));
    assert_eq!(decode(b"k8s\0\x00"), Err(ProtobufError::Tag));
    let unknown = decode_protobuf(Schema::newest(), b"k8s\0", ("v1", "Nothing"));
    assert_eq!(unknown.expect_err("no such kind").to_string(), r#"no kind "Nothing" is registered for version "v1""#);
}

proptest! {
    #[test]
    fn decoding_arbitrary_bytes_as_protobuf_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        let framed = [&PROTOBUF_MAGIC[..], &[0x12, bytes.len() as u8 | 0x80, (bytes.len() >> 7) as u8], &bytes].concat();
        let _ = decode_protobuf(Schema::newest(), &framed, ("v1", "Pod"));
    }
}

/// Encodes a length-delimited field.
fn field(tag: u8, bytes: &[u8]) -> Vec<u8> {
    let (mut out, mut rest) = (vec![tag], bytes.len());
    while rest > 127 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
    out.extend(bytes);
    out
}

#[test]
fn short_protobuf_messages_cannot_decode_to_large_or_deep_objects() {
    let decode = |object: &[u8], kind| {
        let bytes = [&PROTOBUF_MAGIC[..], &field(0x12, object)].concat();
        decode_protobuf(Schema::newest(), &bytes, kind)
    };
    // Data of a ConfigMap: entries without key and value.
    let entries = [0x12, 0].repeat(600_000);
    assert_eq!(decode(&entries, ("v1", "ConfigMap")), Err(ProtobufError::Values));
    // Raw JSON in a ControllerRevision, as deep as is read alone and too deep for what is around it.
    let revision = |levels: usize| {
        let json = format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        let data = field(0x12, &field(0x0a, json.as_bytes()));
        decode(&data, ("apps/v1", "ControllerRevision"))
    };
    assert_eq!(revision(127), Err(ProtobufError::Depth));
    let deepest = revision(125).expect("is read").to_string();
    assert!(serde_json::from_str::<Value>(&deepest).is_ok());
}

/// Returns a random value of the type `ty`, whose fields are nested at most `depth` levels deep.
fn random(schema: &Schema, ty: Type, depth: u32, rng: &mut StdRng) -> Value {
    match ty {
        Type::String => ["", "a", "é\n", "some longer text"][rng.random_range(0..4)].into(),
        Type::Bytes => ["", "YQ==", "AP8="][rng.random_range(0..3)].into(),
        Type::Bool => rng.random::<bool>().into(),
        Type::Int32 => [0, -1, 300, i32::MIN][rng.random_range(0..4)].into(),
        Type::Int64 => [0, -1, 300, i64::MAX][rng.random_range(0..4)].into(),
        Type::Double => [0.0, -1.5, 1e300][rng.random_range(0..3)].into(),
        Type::Quantity => ["0", "100m", "2Gi", "-1"][rng.random_range(0..4)].into(),
        Type::IntOrString => [json!(0), json!(-8080), json!("50%"), json!("")][rng.random_range(0..4)].clone(),
        Type::Time => {
            ["1970-01-01T00:00:00Z", "2026-11-22T18:27:26Z", "1969-12-31T23:59:59Z"][rng.random_range(0..3)].into()
        }
        Type::MicroTime => {
            ["1970-01-01T00:00:00.000000Z", "1969-12-31T23:59:59.000001Z"][rng.random_range(0..2)].into()
        }
        Type::List(list) => {
            let item = schema.list(list).item;
            let items = 0..rng.random_range(1..3);
            items.map(|_| random(schema, item, depth, rng)).collect()
        }
        Type::Map(map) => {
            let value = schema.map(map).value;
            let keys = ["b", "a.b/c", "", "é"][rng.random_range(0..3)..].iter();
            let entries = keys.map(|key| ((*key).to_owned(), random(schema, value, depth, rng)));
            Value::Object(entries.collect())
        }
        Type::Struct(id) => {
            let definition = schema.definition(id);
            let mut schema_or = |other| [json!({"type": "object"}), other][rng.random_range(0..2)].clone();
            match (definition.form, definition.short_name()) {
                (DefinitionForm::Any, "JSONSchemaPropsOrBool") => return schema_or(json!(true)),
                (DefinitionForm::Any, "JSONSchemaPropsOrArray") => {
                    return schema_or(json!([{"type": "a"}]));
                }
                (DefinitionForm::Any, "JSONSchemaPropsOrStringArray") => {
                    return schema_or(json!(["a", "b"]));
                }
                (DefinitionForm::Any, _) => return json!({"any": [1, 2.5, {"é": null}]}),
                _ => {}
            }
            let mut object = Map::new();
            for field in &definition.fields {
                let is_type = field.inlined.is_some_and(|path| path.ends_with("TypeMeta:0"));
                // Go cannot distinguish these from zero, so that they are always there.
                let is_kept = !field.pointer() && matches!(field.ty, Type::Quantity | Type::IntOrString);
                if field.go_type == Some(DURATION) {
                    object.insert(field.name.into(), "1m15.5s".into());
                } else if !is_type && (is_kept || depth > 0 && rng.random_ratio(2, 3)) {
                    object.insert(field.name.into(), random(schema, field.ty, depth.saturating_sub(1), rng));
                }
            }
            Value::Object(object)
        }
    }
}

#[test]
fn every_type_round_trips_through_protobuf() {
    for version in KubernetesVersion::SUPPORTED {
        round_trip_every_type(Schema::of(version));
    }
}

fn round_trip_every_type(schema: &'static Schema) {
    let mut rng = StdRng::seed_from_u64(17);
    // What has no numbers has no such form.
    let has_form = |definition: &Definition| {
        definition.form == DefinitionForm::Struct && definition.fields.iter().all(|f| f.number != 0)
    };
    let structs = schema.definitions().filter(|(_, d)| has_form(d));
    for (id, definition) in structs {
        for _ in 0..4 {
            let mut value = random(schema, Type::Struct(id), 2, &mut rng);
            decode(schema, id, &mut value, Form::Complete).expect("fits its type");
            let text = value.to_string();
            let json = json::Json::parse(text.as_bytes()).expect("is JSON");
            let mut bytes = writer::Writer::with_capacity(0);
            encode::message(schema, id, &json, &mut bytes);
            let mut read = Map::new();
            message::read(schema, id, bytes.bytes(), &mut read).expect("is read");
            let mut read = Value::Object(read);
            decode(schema, id, &mut read, Form::Complete).expect("fits its type");
            assert!(read == value, "{}: {}", definition.name, first_difference("", &read, &value));
        }
    }
}

#[test]
fn protobuf_encoding_treats_json_values_of_the_wrong_type_as_absent() {
    let wrong = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": [], "status": 5,
        "spec": {"containers": [7, {"name": 1, "ports": [{"containerPort": 1.5}, {"containerPort": 5_000_000_000_i64}]}],
                 "hostNetwork": "yes", "terminationGracePeriodSeconds": {}, "nodeSelector": ["a"], "restartPolicy": null},
    });
    let encoded = ProtobufObject::encode(Schema::newest(), wrong.to_string().as_bytes()).expect("is JSON");
    let read = decode_protobuf(Schema::newest(), encoded.bytes(), ("", "")).expect("is read");
    let port = json!({"containerPort": 0});
    let expected = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {}, "status": {},
        "spec": {"containers": [{"name": "", "ports": [port, port], "resources": {}}]},
    });
    assert_eq!(read, expected);
    assert!(ProtobufObject::encode(Schema::newest(), b"{\"a").is_err());
    for json in ["null", "7", "{}", r#"{"kind":7}"#] {
        assert!(ProtobufObject::encode(Schema::newest(), json.as_bytes()).is_ok(), "{json}");
    }
}

#[test]
fn metadata_of_a_protobuf_object_can_be_decoded_without_the_rest_of_the_object() {
    for (api_version, kind) in [("v1", "ConfigMap"), ("example.com/v1", "Widget"), ("example.com/v1", "DeleteOptions")]
    {
        let metadata = json!({"name": "a", "labels": {"b": "c"}, "resourceVersion": "7"});
        let object = json!({"kind": kind, "apiVersion": api_version, "metadata": metadata, "data": {"x": "y"}});
        let encoded = ProtobufObject::encode(Schema::newest(), object.to_string().as_bytes()).expect("is JSON");
        let partial = encoded.partial("v1beta1");
        let read = decode_protobuf(Schema::newest(), &partial, ("", "")).expect("is read");
        assert_eq!(
            read,
            json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1beta1", "metadata": metadata})
        );
        for bytes in [encoded.bytes(), &partial] {
            let read = protobuf_metadata(Schema::newest(), bytes);
            assert_eq!(read.as_ref(), Some(&metadata));
        }
        // Nothing but the envelope differs from the same ConfigMap without data.
        let plain = json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": metadata});
        let plain = ProtobufObject::encode(Schema::newest(), plain.to_string().as_bytes()).expect("is JSON");
        assert_eq!(encoded.metadata(), plain.message());
    }
}

#[test]
fn lists_and_watch_events_built_from_already_encoded_protobuf_objects_decode_correctly() {
    let item = json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": "a"}});
    let item = ProtobufObject::encode(Schema::newest(), item.to_string().as_bytes()).expect("is JSON");
    let message = item.message();
    let items = protobuf_item_head_length(message.len()) + message.len();
    let meta =
        crate::ListMeta { resource_version: "7".into(), remaining_item_count: Some(3), ..crate::ListMeta::default() };
    let mut list = protobuf_list_head("v1", "ConfigMapList", &meta, 2 * items).to_vec();
    for _ in 0..2 {
        put_protobuf_item_head(message.len(), &mut list);
        list.extend_from_slice(message);
    }
    list.extend_from_slice(PROTOBUF_LIST_TAIL);
    let read = decode_protobuf(Schema::newest(), &list, ("", "")).expect("is read");
    let expected = json!({"metadata": {"name": "a"}});
    assert_eq!(
        read,
        json!({"kind": "ConfigMapList", "apiVersion": "v1", "items": [expected, expected],
               "metadata": {"resourceVersion": "7", "remainingItemCount": 3}})
    );
    let event = protobuf_event("ADDED", item.bytes());
    let (length, event) = event.split_first_chunk::<4>().expect("a length");
    assert_eq!(u32::from_be_bytes(*length) as usize, event.len());
    assert!(event.starts_with(b"\x0a\x05ADDED\x12") && event.ends_with(item.bytes()));
}
