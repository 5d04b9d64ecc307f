//! CustomResourceDefinitions at work: every server follows those in the store and serves what they define.
//!
//! `follow` turns each change into another picture of what is served; `status` gives a definition its conditions and
//! `clean_up` removes the objects of one that is deleted. All servers do so at once: every write says which state it is
//! about, so that of two only one succeeds.
//!
//! A custom resource is written only while its definition is as the writer knew it (`standing`). So what the store holds was
//! written under the newest definition that is older, and nothing is left of a kind whose objects were cleaned up.

mod clean_up;
mod follow;
mod picture;
mod renewal;
mod standing;
mod status;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) use follow::Follower;
pub(crate) use picture::Defined;
pub(crate) use renewal::Renewal;
pub(crate) use standing::Standing;
pub(crate) use view::View;

/// Where definitions lie in the store.
pub(crate) const PREFIX: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/";
/// All definitions by name, whether or not their resources are served.
pub(crate) type Known = BTreeMap<Arc<str>, Arc<Defined>>;

const PATH: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
