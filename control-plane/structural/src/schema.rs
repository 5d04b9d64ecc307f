//! A structural schema, compiled: small, shared where parts are equal, without descriptions.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/apiserver/schema`.

mod check;
mod compile;
mod compiled;
mod complete;
mod cursor;
mod default_size;
mod defaults;
mod embedded;
mod evaluate;
mod expression;
mod failures;
mod format;
mod lazy;
mod lists;
mod path;
mod pattern;

use std::sync::Arc;

use api_machinery::{DecodeError, FieldErrors, FieldPath, ObjectExt, ObjectMutExt, StrictError};
use serde_json::Value;

use crate::props::Props;
use complete::Malformed;

use compile::Compiler;
pub(crate) use compiled::Node;
pub use cursor::{Cursor, Merge};
pub(crate) use defaults::UNKNOWN_FIELDS;
pub(crate) use expression::{Rule, with_environment};
pub(crate) use format::Format;
pub(crate) use lazy::Schemas;
pub(crate) use path::EMPTY_PATH;

/// The schema of one version. Clones share it.
#[derive(Debug, Clone)]
pub struct Schema {
    /// Those of the whole CRD.
    all: Arc<Schemas>,
    /// The index of the version in `spec.versions`.
    index: usize,
}

impl Schema {
    /// That of a version of a CRD.
    pub(crate) fn later(all: Arc<Schemas>, index: usize) -> Schema {
        Schema { all, index }
    }

    /// One that is needed at once.
    pub(crate) fn new(schema: Props<'_>) -> Schema {
        Schema {
            all: Arc::new(Schemas::compiled(Compiler::default().node(schema))),
            index: 0,
        }
    }

    /// What the schema was compiled to.
    pub(crate) fn node(&self) -> &Node {
        self.all.get(self.index)
    }

    /// Of a document that is no CRD's: what OpenAPI says of a kind, with everything in it that it refers to.
    pub fn of_document(schema: &Value) -> Schema {
        Schema::new(Props(schema))
    }

    /// For expressions about whole objects.
    pub fn as_resource(&self) -> cel::Resource<'_> {
        cel::Resource(self.node())
    }

    /// Brings an object from a client into its stored form: metadata is decoded, unknown fields and meaningless nulls go,
    /// defaults come. Returns what went, for `fieldValidation`.
    ///
    /// # Errors
    /// Malformed metadata, of the object or of one that is embedded in it; defaults that make it larger than a request may be.
    pub fn complete(&self, object: &mut Value) -> Result<Vec<StrictError>, DecodeError> {
        self.completed(object, false)
    }

    /// The same for the result of a server-side apply. As upstream, it keeps its nulls, which validation then rejects.
    ///
    /// # Errors
    /// As [`Schema::complete`].
    pub fn complete_applied(&self, object: &mut Value) -> Result<Vec<StrictError>, DecodeError> {
        self.completed(object, true)
    }

    fn completed(
        &self,
        object: &mut Value,
        keep_nulls: bool,
    ) -> Result<Vec<StrictError>, DecodeError> {
        let unknown = complete::fit(object, self.node(), Malformed::Reject, keep_nulls)?;
        if !default_size::defaults_fit(object, self.node()) {
            return Err(DecodeError::Text(default_size::too_large()));
        }
        complete::fill(object, self.node());
        Ok(unknown)
    }

    /// Takes out of an object that comes from another version what this one does not have. Defaults do not come: those of the
    /// version in which a client wrote the object are in it, and those of the version in which it is stored.
    pub fn fit(&self, object: &mut Value) {
        // Nothing is rejected, hence nothing fails.
        let _ = complete::fit(object, self.node(), Malformed::Drop, false);
    }

    /// The same for an object from the store, which may have been written under another schema: malformed metadata goes, too.
    pub fn restore(&self, object: &mut Value) {
        self.fit(object);
        self.fill(object);
        if object.generation() == 0 {
            object.set(&["metadata", "generation"], 1);
        }
    }

    /// Fills in defaults alone; none if they would make the object larger than a request may be.
    pub fn fill(&self, object: &mut Value) {
        if default_size::defaults_fit(object, self.node()) {
            complete::fill(object, self.node());
        }
    }

    /// The whole object, for server-side apply.
    pub fn root(&self) -> Cursor<'_> {
        Cursor::root(self.node())
    }

    /// Whether a value of the field `prefix` (empty for the object itself) satisfies the schema there.
    pub(crate) fn check(&self, value: &Value, old: Option<&Value>, errors: &mut FieldErrors) {
        check::check(self.node(), value, old, "", errors);
    }

    /// The same for `status` alone.
    pub(crate) fn check_status(
        &self,
        status: &Value,
        old: Option<&Value>,
        errors: &mut FieldErrors,
    ) {
        if let Some(node) = self.node().property("status") {
            check::check(node, status, old, "status", errors);
        }
    }

    pub(crate) fn check_embedded(&self, object: &Value, errors: &mut FieldErrors) {
        embedded::check_embedded(object, self.node(), &path::OBJECT, errors);
    }

    /// Finds repeated items in lists that are sets or maps.
    pub(crate) fn check_unique(&self, object: &Value, errors: &mut FieldErrors) {
        lists::check_unique(object, self.node(), &path::OBJECT, errors);
    }

    /// Whether the defaults of the schema satisfy it; `schema` is what this was compiled from.
    pub(crate) fn check_defaults(
        &self,
        schema: Props<'_>,
        path: &FieldPath<'_>,
        require_pruned: bool,
        errors: &mut FieldErrors,
    ) {
        defaults::check_defaults(schema, self.node(), path, require_pruned, true, errors);
    }

    pub(crate) fn has_rules(&self) -> bool {
        self.node().flags.rules
    }

    /// Evaluates `x-kubernetes-validations`; returns messages about rules that were broken before.
    pub(crate) fn evaluate(
        &self,
        object: &Value,
        old: Option<&Value>,
        errors: &mut FieldErrors,
    ) -> Vec<String> {
        evaluate::evaluate(self.node(), object, old, errors)
    }
}
