//! A compiled structural schema. It is compact, shares equal parts, and has no descriptions.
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
mod need;
mod path;
mod pattern;

use std::sync::Arc;

use api_machinery::{DecodeError, FieldErrors, FieldPath, ObjectExt, ObjectMutExt, StrictError};
use features::Features;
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
pub use need::Need;
pub(crate) use path::EMPTY_PATH;

/// The compiled schema of one version of a CRD. Clones share it.
#[derive(Debug, Clone)]
pub struct Schema {
    /// The schemas of all versions of the CRD.
    all: Arc<Schemas>,
    /// The index in the CRD's `spec.versions` of the version that this schema belongs to.
    index: usize,
}

impl Schema {
    /// Returns the schema of the CRD version at `index`, which is compiled when it is first needed.
    pub(crate) fn later(all: Arc<Schemas>, index: usize) -> Schema {
        Schema { all, index }
    }

    /// Compiles a schema immediately.
    pub(crate) fn new(schema: Props<'_>) -> Schema {
        Schema { all: Arc::new(Schemas::compiled(Compiler::default().node(schema))), index: 0 }
    }

    /// Returns the root node of the compiled schema.
    pub(crate) fn node(&self) -> &Node {
        self.all.get(self.index)
    }

    /// Returns whether `other`, the schema of another version of the same CRD, differs from this one in nothing but descriptions.
    pub fn is_same(&self, other: &Schema) -> bool {
        std::ptr::eq(self.node(), other.node())
    }

    /// Compiles a schema that does not come from a CRD: a kind's OpenAPI schema, which must contain everything that it refers to.
    pub fn of_document(schema: &Value) -> Schema {
        Schema::new(Props(schema))
    }

    /// Returns the schema as a CEL resource type, for expressions about whole objects.
    pub fn as_resource(&self) -> cel::Resource<'_> {
        cel::Resource(self.node())
    }

    /// Brings an object from a client into its stored form: decodes its metadata, prunes unknown fields and the nulls of fields that are
    /// neither nullable nor have a default, and applies defaults. Returns the pruned unknown fields, for `fieldValidation`.
    ///
    /// # Errors
    ///
    /// Fails if the metadata of the object or of an embedded resource is malformed, or if defaults make the object larger than a request
    /// may be.
    pub fn complete(&self, object: &mut Value) -> Result<Vec<StrictError>, DecodeError> {
        self.completed(object, false)
    }

    /// Like [`Schema::complete`], for the result of a server-side apply. As upstream, nulls are kept, and validation then rejects them.
    ///
    /// # Errors
    ///
    /// Fails like [`Schema::complete`].
    pub fn complete_applied(&self, object: &mut Value) -> Result<Vec<StrictError>, DecodeError> {
        self.completed(object, true)
    }

    fn completed(&self, object: &mut Value, keep_nulls: bool) -> Result<Vec<StrictError>, DecodeError> {
        let unknown = complete::fit(object, self.node(), Malformed::Reject, keep_nulls)?;
        if !default_size::defaults_fit(object, self.node()) {
            return Err(DecodeError::Text(default_size::too_large()));
        }
        complete::fill(object, self.node());
        Ok(unknown)
    }

    /// Prunes an object that comes from another API version: removes the fields that this version's schema does not have. It applies no
    /// defaults, because the object already has the defaults of the version in which a client wrote it, and of the storage version.
    pub fn fit(&self, object: &mut Value) {
        // Nothing is rejected, hence nothing fails.
        let _ = complete::fit(object, self.node(), Malformed::Drop, false);
    }

    /// Prunes and defaults an object from the store, which may have been written under another schema. Malformed metadata is dropped too.
    pub fn restore(&self, object: &mut Value) {
        self.fit(object);
        self.fill(object);
        if object.generation() == 0 {
            object.set(&["metadata", "generation"], 1);
        }
    }

    /// Applies defaults without pruning. It applies none if they would make the object larger than a request may be.
    pub fn fill(&self, object: &mut Value) {
        if default_size::defaults_fit(object, self.node()) {
            complete::fill(object, self.node());
        }
    }

    /// Returns a cursor at the root of the object, for server-side apply.
    pub fn root(&self) -> Cursor<'_> {
        Cursor::root(self.node())
    }

    /// Validates a whole object against the schema. `old` is the object before an update.
    pub(crate) fn check(&self, value: &Value, old: Option<&Value>, features: Features, errors: &mut FieldErrors) {
        check::check(self.node(), value, old, "", features, errors);
    }

    /// Validates an object's `status` against the schema of that field.
    pub(crate) fn check_status(
        &self,
        status: &Value,
        old: Option<&Value>,
        features: Features,
        errors: &mut FieldErrors,
    ) {
        if let Some(node) = self.node().property("status") {
            check::check(node, status, old, "status", features, errors);
        }
    }

    pub(crate) fn check_embedded(&self, object: &Value, errors: &mut FieldErrors) {
        embedded::check_embedded(object, self.node(), &path::OBJECT, errors);
    }

    /// Finds repeated items in lists that are sets or maps.
    pub(crate) fn check_unique(&self, object: &Value, errors: &mut FieldErrors) {
        lists::check_unique(object, self.node(), &path::OBJECT, errors);
    }

    /// Validates each default value in the schema against the part of the schema that declares it. `schema` is the source from which `self`
    /// was compiled. With `require_pruned`, a default that pruning would change is an error too.
    pub(crate) fn check_defaults(
        &self,
        schema: Props<'_>,
        path: &FieldPath<'_>,
        require_pruned: bool,
        features: Features,
        errors: &mut FieldErrors,
    ) {
        defaults::check_defaults(schema, self.node(), path, require_pruned, true, features, errors);
    }

    pub(crate) fn need(&self, path: &[&str]) -> Need {
        need::need(self.node(), path)
    }

    pub(crate) fn has_rules(&self) -> bool {
        self.node().flags.rules
    }

    /// Evaluates `x-kubernetes-validations`. Returns warnings for the rules that were already violated before the update.
    pub(crate) fn evaluate(
        &self,
        object: &Value,
        old: Option<&Value>,
        features: Features,
        errors: &mut FieldErrors,
    ) -> Vec<String> {
        evaluate::evaluate(self.node(), object, old, features, errors)
    }
}
