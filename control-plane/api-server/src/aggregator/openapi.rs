//! Merges the OpenAPI documents of aggregated servers into this server's. Version 3 has one document for each group and version, so only
//! its index is merged; version 2 is a single document.
//!
//! Upstream: `staging/src/k8s.io/kube-aggregator/pkg/controllers/openapi`.

use api_machinery::{OpenApiParts, Schema};
use features::Features;
use serde_json::{Map, Value, json};

use super::Aggregator;

impl Aggregator {
    /// Adds the URLs of the aggregated servers' documents to the `/openapi/v3` index.
    pub fn add_v3_paths(&self, index: &mut Value) {
        for remote in self.now.load().all() {
            let discovered = remote.server.discovered.load();
            if let Some(url) = discovered.as_ref().and_then(|discovered| discovered.openapi_v3.as_ref()) {
                let path = format!("apis/{}/{}", remote.group, remote.version);
                index["paths"][path] = json!({"serverRelativeURL": url});
            }
        }
    }

    /// Adds the aggregated servers' paths and definitions to the `/openapi/v2` document.
    pub fn add_v2(&self, parts: &mut OpenApiParts) {
        for remote in self.now.load().all() {
            if let Some(discovered) = &*remote.server.discovered.load() {
                let (paths, definitions) = (&discovered.openapi_v2.paths, &discovered.openapi_v2.definitions);
                parts.paths.extend(paths.clone());
                parts.definitions.extend(definitions.clone());
            }
        }
    }
}

/// Extracts the parts of an aggregated server's OpenAPI v2 document that are merged into the API server's own document: the paths below
/// `prefix`, and the types that are not built into Kubernetes. Built-in types can be left out because a type name that both servers use
/// denotes the same Go type.
pub(super) fn part(document: Value, prefix: &str, features: Features) -> OpenApiParts {
    let Value::Object(mut document) = document else {
        return OpenApiParts::default();
    };
    let mut taken = |field: &str| match document.remove(field) {
        Some(Value::Object(entries)) => entries,
        _ => Map::new(),
    };
    let (mut paths, mut definitions) = (taken("paths"), taken("definitions"));
    paths.retain(|path, _| {
        let rest = path.strip_prefix(prefix);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    });
    definitions.retain(|name, _| Schema::of(features.version()).named(name).is_none());
    OpenApiParts { paths, definitions }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openapi_merge_takes_only_the_paths_and_types_that_belong_to_the_api_service() {
        let meta = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
        let document = json!({
            "swagger": "2.0",
            "paths": {"/apis/a.io/v1/": 1, "/apis/a.io/v1/things": 2, "/apis/a.io/v1beta1/things": 3, "/version/": 4},
            "definitions": {meta: "theirs", "thing": "theirs"},
        });
        let part = part(document, "/apis/a.io/v1", Features::NEWEST);
        let expect = json!({"/apis/a.io/v1/": 1, "/apis/a.io/v1/things": 2});
        assert_eq!(Value::Object(part.paths), expect);
        assert_eq!(Value::Object(part.definitions), json!({"thing": "theirs"}));
    }
}
