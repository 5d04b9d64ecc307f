//! The resources that a CustomResourceDefinition defines. `controllers::crd` keeps them in sync with the store.
//!
//! A write of a custom resource succeeds only if its CRD is unchanged since the writer read it ([`CrdState`]). So every stored object was
//! written under the CRD that was current at that time, and no object remains after a kind was cleaned up.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/apiserver/customresource_handler.go`.

mod defaulting;
mod info;
mod reverse_patch;
mod state;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) use defaulting::{apply_defaults, is_stored_in, with_defaults};
pub(crate) use info::CrdInfo;
pub(crate) use state::CrdState;
pub(crate) use view::View;

/// The key prefix of CRDs in the store.
pub(crate) const PREFIX: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/";
/// All CRDs by name, whether or not their resources are served.
pub(crate) type Crds = BTreeMap<Arc<str>, Arc<CrdInfo>>;
