//! Gives admission plugins the resources that are equivalent to a requested resource, and converts objects between them. The data comes
//! from the registry's current snapshot.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/runtime/mapper.go`.

use std::sync::Arc;

use admission::{GroupVersionKind, ObjectInterfaces, ResourceMapping};
use api_machinery::{Kind, ObjectExt, ObjectMutExt, Status, StrictError, Text};
use dyn_async::dyn_async;
use serde_json::Value;

use crate::endpoints::decoding;
use crate::endpoints::decoding::Expected;
use crate::handlers::admission_chain::body_kind;
use crate::handlers::{Core, virtual_resources};
use crate::loopback::Loopback;
use crate::registry::Resource;

#[dyn_async]
impl ObjectInterfaces for Loopback {
    fn equivalents(&self, group: &str, resource: &str, subresource: &str) -> Vec<ResourceMapping> {
        let Ok(core) = self.core() else {
            return Vec::new();
        };
        let snapshot = core.registry.snapshot();
        let table = &snapshot.table;
        let Some(kind) = table.group_resource(group, resource) else {
            return Vec::new();
        };
        let same_storage = |other: &Kind| other.storage_prefix.is_some() && other.storage_prefix == kind.storage_prefix;
        let mut same: Vec<_> = table.iter().filter(|other| same_storage(other)).collect();
        if same.is_empty() {
            same.push(kind);
        }
        same.into_iter()
            .flat_map(|kind| kind.versions.iter().map(move |version| (kind, version)))
            .filter_map(|(kind, version)| snapshot.get(&kind.group, version, &kind.plural))
            .map(|resource| served_form(resource, subresource))
            .collect()
    }

    async fn convert(&self, mut object: Value, from: &ResourceMapping, to: &ResourceMapping) -> Result<Value, Status> {
        // The body of `scale` and its like is the same under every name of the resource.
        if from.kind == to.kind {
            return Ok(object);
        }
        let from = resource(self.core()?, from)?;
        if let Some(view) = &from.view {
            object = view.to_stored(&object).await?;
        }
        if let Some(conversion) = &from.conversion {
            conversion.to_stored(&mut object);
        }
        self.convert_stored(object, to).await
    }

    async fn convert_stored(&self, mut object: Value, to: &ResourceMapping) -> Result<Value, Status> {
        let to = resource(self.core()?, to)?;
        if let Some(conversion) = &to.conversion {
            conversion.to_served(&mut object);
        }
        match &to.view {
            Some(view) => view.to_version(object).await,
            None => Ok(object),
        }
    }

    fn definition(&self, form: &ResourceMapping) -> Option<Text> {
        resource(self.core().ok()?, form).ok()?.kind.definition.clone()
    }

    fn complete(&self, form: &ResourceMapping, object: &mut Value) -> Result<Vec<StrictError>, Status> {
        let internal = |status: Status| Status::internal_error(status.message);
        let api_version = form.kind.api_version();
        let expected = Expected { api_version: &api_version, kind: &form.kind.kind };
        let features = self.core()?.settings.features;
        decoding::check_kind(object, &expected, features).map_err(internal)?;
        let resource = resource(self.core()?, form)?;
        if resource.kind.kind == form.kind.kind {
            decoding::complete_or(&resource, object, |error| Status::internal_error(error))
        } else {
            virtual_resources::typed(&expected, object, features).map_err(internal)
        }
    }

    fn merge(&self, form: &ResourceMapping, object: &Value, mut config: Value) -> Result<Value, String> {
        let resource = self.core().and_then(|core| resource(core, form));
        let resource = resource.map_err(|status| status.message)?;
        config.set(&["apiVersion"], object.api_version());
        config.set(&["kind"], object.kind());
        let merged = resource.types.merge(object, &config);
        merged.unwrap_or_else(|| Err(format!("{} has no type to merge by", form.kind.kind)))
    }

    fn resource_of(&self, kind: &GroupVersionKind) -> Option<(ResourceMapping, bool)> {
        let snapshot = self.core().ok()?.registry.snapshot();
        let mut rows = snapshot.table.iter();
        let row = rows.find(|row| row.group == kind.group && row.kind == kind.kind && row.serves(&kind.version))?;
        let resource = snapshot.get(&row.group, &kind.version, &row.plural)?;
        Some((served_form(resource, ""), row.namespaced))
    }
}

fn resource(core: &Core, form: &ResourceMapping) -> Result<Arc<Resource>, Status> {
    core.registry.resource(&form.group, &form.version, &form.resource).ok_or_else(Status::no_such_path)
}

fn served_form(resource: &Resource, subresource: &str) -> ResourceMapping {
    ResourceMapping {
        group: resource.kind.group.clone(),
        version: resource.version.clone().into(),
        resource: resource.kind.plural.clone(),
        subresource: subresource.to_owned().into(),
        kind: body_kind(resource, subresource),
    }
}
