//! The schemas of a CRD, which are compiled only when one of them is first needed. Software often installs many CRDs of which few are used,
//! and a compiled schema takes more memory than its JSON text, which the server holds anyway.

use std::sync::{Arc, OnceLock};

use api_machinery::ObjectExt;
use bytes::Bytes;
use serde_json::Value;

use super::{Compiler, Node};
use crate::props::Props;

#[derive(Debug)]
pub(crate) struct Schemas {
    /// The JSON of the stored CRD, from which its schemas are compiled on first use.
    crd: Bytes,
    /// The compiled schema of each version, in the order of `spec.versions`. Equal parts are shared.
    nodes: OnceLock<Box<[Arc<Node>]>>,
}

impl Schemas {
    pub(crate) fn new(crd: Bytes) -> Schemas {
        Schemas { crd, nodes: OnceLock::new() }
    }

    pub(super) fn compiled(node: Arc<Node>) -> Schemas {
        Schemas { crd: Bytes::new(), nodes: OnceLock::from(Box::from([node])) }
    }

    pub(super) fn get(&self, index: usize) -> &Node {
        &self.nodes.get_or_init(|| compile(&self.crd))[index]
    }
}

fn compile(crd: &[u8]) -> Box<[Arc<Node>]> {
    let crd = api_machinery::parse_stored(crd).unwrap_or_default();
    let mut compiler = Compiler::default();
    let node = |version: &Value| {
        let schema = version.field(&["schema", "openAPIV3Schema"]);
        match schema.filter(|schema| schema.is_object()) {
            Some(schema) => compiler.node(Props(schema)),
            // A version without a schema knows no field but metadata.
            None => Arc::new(Node::empty()),
        }
    };
    let versions = crd.list(&["spec", "versions"]);
    versions.iter().map(node).collect()
}
