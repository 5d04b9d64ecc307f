//! NamespaceLifecycle: no object is created in a namespace that is missing or terminating, and three system namespaces cannot be deleted.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/namespace/lifecycle`.

use std::sync::Arc;

use api_client::ObjectReader;
use api_machinery::{ObjectExt, Status, StatusCause};
use dyn_async::dyn_async;

use super::{forbid, namespace_of};
use crate::interfaces::{Admission, Attributes, Operation};

const IMMORTAL: [&str; 3] = ["default", "kube-system", "kube-public"];

pub(super) struct NamespaceLifecycle {
    reader: Arc<dyn ObjectReader>,
}

impl NamespaceLifecycle {
    pub(super) fn new(reader: Arc<dyn ObjectReader>) -> Self {
        Self { reader }
    }
}

#[dyn_async]
impl Admission for NamespaceLifecycle {
    fn name(&self) -> &'static str {
        "NamespaceLifecycle"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        if attributes.group.is_empty() && attributes.resource == "namespaces" {
            return attributes.operation == Operation::Delete;
        }
        // An access review must not reveal whether a namespace exists.
        let review = attributes.is("authorization.k8s.io", "localsubjectaccessreviews");
        !attributes.namespace.is_empty() && attributes.operation == Operation::Create && !review
    }

    async fn admit(&self, attributes: &mut Attributes) -> Result<(), Status> {
        if attributes.operation == Operation::Delete {
            let immortal = attributes.subresource.is_empty() && IMMORTAL.contains(&attributes.name.as_str());
            return if immortal {
                Err(Status::forbidden("", "namespaces", &attributes.name, "this namespace may not be deleted"))
            } else {
                Ok(())
            };
        }
        let name = &attributes.namespace;
        let namespace = namespace_of(&*self.reader, attributes).await?;
        if namespace.text(&["status", "phase"]) != "Terminating" {
            return Ok(());
        }
        let reason = format!("unable to create new content in namespace {name} because it is being terminated");
        Err(forbid(attributes, reason).with_cause(StatusCause {
            cause_type: "NamespaceTerminating".into(),
            message: format!("namespace {name} is being terminated"),
            field: "metadata.namespace".into(),
        }))
    }
}
