//! Runs the admission plugins on a write in their order: first the mutating phase, then the validating phase.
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

/// Builds the admission attributes for the write that a request makes.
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
        is_bootstrap: cx.origin.is_bootstrap,
        dry_run,
        options,
        deadline: cx.deadline,
        recorder: cx.recorder.clone(),
        reinvocation: Default::default(),
        features: cx.features,
    }
}

/// Returns the kind of the request body for a resource or one of its subresources.
pub(crate) fn body_kind(resource: &Resource, subresource: &str) -> GroupVersionKind {
    let kind = &resource.kind;
    let own = (kind.group.clone(), resource.version.clone().into());
    let row = kind.subresource(subresource);
    let (group, version) = match row {
        Some(row) => (row.group.clone().unwrap_or(own.0), row.version.clone().unwrap_or(own.1)),
        None => own,
    };
    GroupVersionKind { group, version, kind: row.map_or_else(|| kind.kind.clone(), |row| row.kind.clone()) }
}

/// Sets the object that admission plugins see in `attributes`: the object as it will be stored, but in the request's API version. If
/// `object` had to be converted to that version, returns the unconverted object.
pub(crate) fn show(attributes: &mut Attributes, resource: &Resource, object: Value) -> Option<Value> {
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
    /// Returns whether an admission webhook or policy may need to read the whole object of this write.
    pub fn reads_whole_object(&self, attributes: &Attributes) -> bool {
        let mut plugins = self.plugins.iter();
        plugins.any(|plugin| plugin.reads_whole_object(attributes))
    }

    /// Runs mutating admission, and a second round if a plugin asks for reinvocation.
    ///
    /// # Errors
    ///
    /// Returns the first plugin's rejection.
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

    /// Runs validating admission on the object as it would be stored.
    ///
    /// # Errors
    ///
    /// Returns the first plugin's rejection.
    pub async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let mut timer = StepTimer::start("validate", attributes);
        for plugin in &self.plugins {
            if plugin.handles(attributes) {
                timer.plugin(plugin.name(), plugin.validate(attributes).await, attributes)?;
            }
        }
        Ok(())
    }

    /// Runs mutating and then validating admission, for a request that does not create or update a stored object, such as a delete or a
    /// connect.
    ///
    /// # Errors
    ///
    /// Returns the rejection of the first plugin that rejects the request.
    pub async fn admit_and_validate(&self, attributes: &mut Attributes) -> Result<(), Status> {
        self.admit(attributes).await?;
        self.validate(attributes).await
    }

    /// Asks each admission plugin what must be committed together with the object, and returns their plans.
    ///
    /// # Errors
    ///
    /// Returns the rejection of the first plugin that rejects the write.
    pub async fn settle(&self, attributes: &Attributes) -> Result<Vec<CommitPlan>, Status> {
        let mut settled = Vec::new();
        for plugin in &self.plugins {
            if plugin.handles(attributes) {
                settled.push(plugin.plan_commit(attributes).await?);
            }
        }
        Ok(settled)
    }

    /// Adds to the write's transaction the writes of other objects that admission plugins want committed atomically with it. `settled`
    /// holds the plugins' commit plans, which list those writes.
    pub fn add_extra_ops(&self, extra_ops: &mut ExtraOps, settled: Vec<CommitPlan>) -> Result<(), Status> {
        for along in settled.iter().flat_map(|settlement| &settlement.companions) {
            let resource = self.registry.preferred(along.group, along.resource).ok_or_else(Status::no_such_path)?;
            extra_ops.change(&resource, &along.object)?;
        }
        extra_ops.locks.extend(settled.into_iter().filter_map(|plan| plan.lock).map(Arc::new));
        Ok(())
    }
}
