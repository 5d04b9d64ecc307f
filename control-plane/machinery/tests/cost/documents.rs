//! Documents designed to make a small request expensive. Each generator returns a stored object and a request's document for it.

/// A generator of test input that is expensive to process. It consists of a name, an initial size, and a function that builds a stored
/// object and a request body for a given size.
pub type Document = (&'static str, usize, fn(usize) -> [String; 2]);

pub const DOCUMENTS: &[Document] = &[
    ("duplicate fields under a long key", 2_000, |n| {
        both(|v| {
            let fields = list(n, |i| format!(r#""{i}":"{v}","{i}":"{v}""#));
            config_map(&format!(r#""{}":{{{fields}}}"#, "k".repeat(10 * n)))
        })
    }),
    ("one duplicate field again and again", 5_000, |n| both(|v| config_map(&list(n, |_| format!(r#""a":"{v}""#))))),
    ("unknown fields under a long key", 2_000, |n| {
        both(|v| {
            let fields = list(n, |i| format!(r#""{i}":"{v}""#));
            let volume = format!(r#"{{"name":"{}","csi":{{{fields}}}}}"#, "k".repeat(10 * n));
            pod(&format!(r#""volumes":[{volume}]"#))
        })
    }),
    ("a map below a long name", 2_000, |n| {
        both(|v| {
            let fields = list(n, |i| format!(r#""{i}":"{v}""#));
            let csi = format!(r#"{{"driver":"d","volumeAttributes":{{{fields}}}}}"#);
            let volume = format!(r#"{{"name":"{}","csi":{csi}}}"#, "k".repeat(10 * n));
            pod(&format!(r#""volumes":[{volume}]"#))
        })
    }),
    ("invalid labels", 3_000, |n| {
        both(|v| metadata(&format!(r#""labels":{{{}}}"#, list(n, |i| format!(r#""-{i}":"-{v}""#)))))
    }),
    ("invalid annotations and finalizers", 2_000, |n| {
        both(|v| {
            let annotations = list(n, |i| format!(r#""-{i}":"{v}""#));
            let finalizers = list(n, |i| format!(r#""-{v}{i}""#));
            metadata(&format!(r#""annotations":{{{annotations}}},"finalizers":[{finalizers}]"#))
        })
    }),
    ("owners that all control", 1_000, |n| {
        both(|v| {
            let owner =
                |i| format!(r#"{{"apiVersion":"v1","kind":"A","name":"{v}{i}","uid":"{i}","controller":true}}"#);
            metadata(&format!(r#""ownerReferences":[{}]"#, list(n, owner)))
        })
    }),
    ("a wide map that is cleared", 6_000, |n| {
        let entries = |v: &str| format!(r#""data":{{{}}}"#, list(n, |i| format!(r#""{i}":{v}"#)));
        [r#""a""#, "null"].map(|v| object("v1", "ConfigMap", &entries(v)))
    }),
    ("short texts", 10_000, |n| {
        both(|v| pod(&format!(r#""containers":[{{"name":"c","args":[{}]}}]"#, list(n, |_| format!(r#""{v}""#)))))
    }),
    ("environment variables", 2_000, |n| {
        both(|v| {
            let variables = list(n, |i| format!(r#"{{"name":"{i}","value":"{v}"}}"#));
            pod(&format!(r#""containers":[{{"name":"c","env":[{variables}]}}]"#))
        })
    }),
    ("environment variables that are deleted", 8_000, |n| {
        let known = list(n, |i| format!(r#"{{"name":"{i}"}}"#));
        let gone = list(n, |i| format!(r#"{{"name":"{i}","$patch":"delete"}}"#));
        [known, gone].map(|env| pod(&format!(r#""containers":[{{"name":"c","env":[{env}]}}]"#)))
    }),
    ("new elements without an order", 3_000, |n| {
        let of = |v: &str| list(n, |i| format!(r#"{{"name":"{v}{i}"}}"#));
        let order = r#""$setElementOrder/env":[],"#;
        [("a", ""), ("b", order)]
            .map(|(v, order)| pod(&format!(r#""containers":[{{"name":"c",{order}"env":[{}]}}]"#, of(v))))
    }),
    ("keys that are retained", 5_000, |n| {
        let data = list(n, |i| format!(r#""{i}":"a""#));
        let keys = list(n, |i| format!(r#""{i}""#));
        let patch = format!(r#""data":{{{data},"$retainKeys":[{keys}]}}"#);
        [config_map(&data), object("v1", "ConfigMap", &patch)]
    }),
    ("the same element again and again", 3_000, |n| {
        let element = |i| format!(r#"{{"name":"c","env":[{{"name":"{i}","value":"b"}}]}}"#);
        let [live, _] = both(|v| pod(&format!(r#""containers":[{{"name":"c","image":"{v}"}}]"#)));
        [live, pod(&format!(r#""containers":[{}]"#, list(n, element)))]
    }),
    ("large numbers", 3_000, |n| {
        both(|v| {
            let exponent = if v == "a" { "2147483647" } else { "-2147483648" };
            let amounts = list(n, |i| format!(r#""r{i}":"1e{exponent}""#));
            pod(&format!(r#""containers":[{{"name":"c","resources":{{"limits":{{{amounts}}}}}}}]"#))
        })
    }),
    ("elements without fields", 10_000, |n| {
        both(|_| pod(&format!(r#""containers":[{}]"#, list(n, |_| "{}".to_owned()))))
    }),
    ("numbers of one digit", 30_000, |n| {
        both(|_| {
            let groups = list(n, |_| "0".to_owned());
            pod(&format!(r#""securityContext":{{"supplementalGroups":[{groups}]}}"#))
        })
    }),
    ("deep nesting", 20, |n| {
        both(|v| {
            let deep = format!("{}\"{v}\"{}", r#"{"a":"#.repeat(n), "}".repeat(n));
            object("apps/v1", "ControllerRevision", &format!(r#""data":{deep}"#))
        })
    }),
];

fn both(make: impl Fn(&str) -> String) -> [String; 2] {
    [make("a"), make("b")]
}

fn list(n: usize, item: impl Fn(usize) -> String) -> String {
    (0..n).map(item).collect::<Vec<_>>().join(",")
}

fn object(api_version: &str, kind: &str, rest: &str) -> String {
    let metadata = r#""metadata":{"name":"a","namespace":"b"}"#;
    format!(r#"{{"apiVersion":"{api_version}","kind":"{kind}",{metadata},{rest}}}"#)
}

fn config_map(data: &str) -> String {
    object("v1", "ConfigMap", &format!(r#""data":{{{data}}}"#))
}

fn pod(spec: &str) -> String {
    object("v1", "Pod", &format!(r#""spec":{{{spec}}}"#))
}

fn metadata(fields: &str) -> String {
    format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"a","namespace":"b",{fields}}}}}"#)
}
