//! Runs the admission plugins over a write, in their order: first those that change, then those that refuse.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/chain.go`.

use std::sync::Arc;

use admission::{Attributes, CommitPlan, GroupVersionKind, Operation, OperationOptions};
use api_machinery::Status;
use serde_json::Value;

use crate::endpoints::Context;
use crate::handlers::Core;
use crate::handlers::write::ExtraOps;
use crate::metrics::admission_steps::StepTimer;
use crate::registry::Resource;

/// The attributes of a request's write.
pub(crate) fn attributes(
    cx: &Context,
    resource: &Resource,
    operation: Operation,
    object: Option<Value>,
    old: Option<Arc<Value>>,
    dry_run: bool,
) -> Attributes {
    let (manager, validation) = (&cx.query.field_manager, &cx.query.field_validation);
    let options = match operation {
        Operation::Create => OperationOptions::create(manager, validation, dry_run),
        Operation::Update => OperationOptions::update(manager, validation, dry_run),
        Operation::Delete | Operation::Connect => OperationOptions::None,
    };
    Attributes {
        operation,
        verb: cx.info.verb,
        group: resource.kind.group.to_string(),
        version: resource.version.clone(),
        kind: body_kind(resource, &cx.info.subresource),
        resource: resource.kind.plural.to_string(),
        subresource: cx.info.subresource.clone(),
        // A namespace is its own namespace, as upstream's request info has it.
        namespace: cx.info.namespace.clone(),
        name: cx.info.name.clone(),
        object,
        old,
        user: cx.user.clone(),
        dry_run,
        options,
        deadline: cx.deadline,
        recorder: cx.recorder.clone(),
        reinvocation: Default::default(),
    }
}

/// What the body of a request for a resource, or for one of its subresources, is.
pub(crate) fn body_kind(resource: &Resource, subresource: &str) -> GroupVersionKind {
    let kind = &resource.kind;
    let own = (kind.group.clone(), resource.version.clone().into());
    let row = kind.subresource(subresource);
    let (group, version) = match row {
        Some(row) => (
            row.group.clone().unwrap_or(own.0),
            row.version.clone().unwrap_or(own.1),
        ),
        None => own,
    };
    GroupVersionKind {
        group,
        version,
        kind: row.map_or_else(|| kind.kind.clone(), |row| row.kind.clone()),
    }
}

/// Shows plugins the object as it will be stored, in the request's version. Gives the object back where that is another
/// one than the stored version.
pub(crate) fn show(
    attributes: &mut Attributes,
    resource: &Resource,
    object: Value,
) -> Option<Value> {
    let Some(conversion) = resource.before_rules() else {
        attributes.object = Some(object);
        return None;
    };
    let mut served = object.clone();
    conversion.to_served(&mut served);
    attributes.object = Some(served);
    Some(object)
}

impl Core {
    /// Whether a webhook or a policy may read the objects of a write.
    pub fn reads_whole_object(&self, attributes: &Attributes) -> bool {
        let mut plugins = self.plugins.iter();
        plugins.any(|plugin| plugin.reads_whole_object(attributes))
    }

    /// Lets plugins change the object; a second time, where one asks for it.
    ///
    /// # Errors
    /// What the first plugin to refuse says.
    pub async fn admit(&self, attributes: &mut Attributes) -> Result<(), Status> {
        self.admit_once(attributes).await?;
        if attributes.reinvocation.begin_reinvocation() {
            self.admit_once(attributes).await?;
        }
        Ok(())
    }

    async fn admit_once(&self, attributes: &mut Attributes) -> Result<(), Status> {
        let mut timer = StepTimer::start("admit", attributes);
        for plugin in &self.plugins {
            if plugin.handles(attributes) {
                timer.plugin(plugin.name(), plugin.admit(attributes).await, attributes)?;
            }
        }
        Ok(())
    }

    /// Lets plugins refuse the object as it would be stored.
    ///
    /// # Errors
    /// What the first plugin to refuse says.
    pub async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let mut timer = StepTimer::start("validate", attributes);
        for plugin in &self.plugins {
            if plugin.handles(attributes) {
                timer.plugin(plugin.name(), plugin.validate(attributes).await, attributes)?;
            }
        }
        Ok(())
    }

    /// Both, for a write that is no change of a stored object.
    ///
    /// # Errors
    /// What the first plugin to refuse says.
    pub async fn admit_and_validate(&self, attributes: &mut Attributes) -> Result<(), Status> {
        self.admit(attributes).await?;
        self.validate(attributes).await
    }

    /// Asks plugins what must be written along with the object. What is answered must be kept until it is.
    ///
    /// # Errors
    /// What the first plugin to refuse says.
    pub async fn settle(&self, attributes: &Attributes) -> Result<Vec<CommitPlan>, Status> {
        let mut settled = Vec::new();
        for plugin in &self.plugins {
            if plugin.handles(attributes) {
                settled.push(plugin.plan_commit(attributes).await?);
            }
        }
        Ok(settled)
    }

    /// Adds what was settled to a write's companions.
    pub fn add_extra_ops(
        &self,
        extra_ops: &mut ExtraOps,
        settled: &[CommitPlan],
    ) -> Result<(), Status> {
        for along in settled.iter().flat_map(|settlement| &settlement.companions) {
            let resource = self
                .registry
                .preferred(along.group, along.resource)
                .ok_or_else(Status::no_such_path)?;
            extra_ops.change(&resource, &along.object)?;
        }
        Ok(())
    }
}
