//! structural: CustomResourceDefinitions, and the objects that they describe, as pure data and functions.
//!
//! The server builds one [`Crd`] from every stored CustomResourceDefinition whenever that changes, and uses it for everything else. An
//! object in one of its versions passes through these functions:
//!
//! - from a client: [`Schema::complete`], then the [`Version`]'s `validate_*`, after the server's own checks of metadata;
//! - to and from the store: [`Schema::restore`];
//! - to another version: [`Schema::fit`] of that version;
//! - to a client: [`Columns`], [`Scale`], selectable fields.
//!
//! CRDs themselves are defaulted and validated by [`default_crd`], [`validate_crd`] and related functions, and [`next_status`] decides
//! their names and conditions. [`write_openapi_v3`] publishes their resources' schemas to clients. Nothing here does I/O, reads a clock or
//! knows its callers. Responses and errors are worded as upstream's.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/apiserver/schema`.

mod columns;
mod crd;
mod field_path;
mod go;
mod json_path;
mod metrics;
mod openapi;
mod props;
mod review;
mod scale;
mod schema;
mod status;
mod validation;
mod version;

pub use columns::{Columns, PrinterColumn};
pub use crd::{Conversion, Crd, Names, condition};
pub use openapi::{openapi_v2, write_openapi_v3};
pub use review::ConversionReview;
pub use scale::Scale;
pub use schema::{Cursor, Merge, Need, Schema};
pub use status::{CLEANUP_FINALIZER, begin_termination, next_status};
pub use validation::{
    crd_warnings, default_crd, prepare_crd_create, prepare_crd_update, validate_crd, validate_crd_status,
    validate_crd_update,
};
pub use version::Version;
