//! Converts objects to the API versions in which their field managers wrote them.
//!
//! Field ownership is computed by functions that do no I/O, and so cannot wait for a conversion webhook. They ask [`Conversions`] for a
//! converted object. If it does not have that conversion yet, it records the request and returns an error. The caller then gets the
//! recorded conversions from the webhook and runs the functions again, until no conversion is missing.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/managedfields/internal/versionconverter.go`.

use api_machinery::{BuiltInType, ObjectExt, ObjectMutExt, OtherVersion, Schema, Status, Versions, same};
use parking_lot::Mutex;
use serde_json::Value;

use crate::registry::Resource;
use crate::registry::conversion::{CustomVersions, conversion_for};
use crate::registry::types::CustomType;

/// The maximum number of conversions between API versions for one write. A server-side apply needs two for each API version in which the
/// object's field managers have written, and a few more to prune the fields that are no longer applied.
const CONVERSIONS_LIMIT: usize = 64;

/// The conversions that one write has requested from its conversion webhook.
#[derive(Default)]
pub(crate) struct Conversions(Mutex<Vec<ConversionRequest>>);

struct ConversionRequest {
    object: Value,
    to: String,
    converted: Option<Result<Value, String>>,
}

impl Conversions {
    fn get(&self, object: Value, to: &str) -> Result<Value, String> {
        let mut all = self.0.lock();
        let found = all.iter().find(|a| a.to == to && same(&a.object, &object));
        let converted = match found {
            Some(request) => request.converted.clone(),
            None if all.len() >= CONVERSIONS_LIMIT => {
                return Err("the object has field managers in too many versions".to_owned());
            }
            None => {
                all.push(ConversionRequest { object, to: to.to_owned(), converted: None });
                None
            }
        };
        converted.unwrap_or_else(|| Err("the conversion webhook was not called".to_owned()))
    }

    /// Runs `work`, which may ask the given `Conversions` for objects in other API versions. If some of those conversions are still
    /// missing, it fetches them from the conversion webhook and runs `work` again, until each has completed or failed. Returns the result
    /// of the last run.
    ///
    /// # Errors
    ///
    /// Returns the error of the last run.
    pub async fn resolve<T>(resource: &Resource, work: impl Fn(&Self) -> Result<T, Status>) -> Result<T, Status> {
        let conversions = Self::default();
        loop {
            let outcome = work(&conversions);
            let (Some(versions), Some(_)) = (&resource.versions, conversions.missing()) else {
                return outcome;
            };
            while let Some(to) = conversions.missing() {
                Box::pin(conversions.fetch(versions, &to)).await;
            }
        }
    }

    /// Returns an API version for which a conversion has been requested but not done yet, if there is one.
    fn missing(&self) -> Option<String> {
        let all = self.0.lock();
        let missing = all.iter().find(|request| request.converted.is_none());
        missing.map(|request| request.to.clone())
    }

    async fn fetch(&self, versions: &CustomVersions, to: &str) {
        let is_meant = |request: &ConversionRequest| request.to == to && request.converted.is_none();
        let objects: Vec<Value> = {
            let all = self.0.lock();
            let meant = all.iter().filter(|request| is_meant(request));
            meant.map(|request| request.object.clone()).collect()
        };
        let mut converted = versions.convert(objects, to).await.map(Vec::into_iter);
        for request in self.0.lock().iter_mut().filter(|request| is_meant(request)) {
            request.converted = Some(match &mut converted {
                Ok(objects) => Ok(objects.next().unwrap_or_default()),
                Err(status) => Err(status.message.clone()),
            });
        }
    }
}

/// Converts the object that a request writes between the versions of its resource, for field management.
pub(crate) struct ManagerVersions<'a> {
    pub resource: &'a Resource,
    pub conversions: &'a Conversions,
    pub namespace: &'a str,
    pub name: &'a str,
}

impl<'a> Versions<CustomType<'a>> for ManagerVersions<'a> {
    fn find(&self, api_version: &str) -> OtherVersion<CustomType<'a>> {
        let resource: &'a Resource = self.resource;
        let version = resource.versions.as_ref().and_then(|v| v.find(api_version));
        version.map_or(OtherVersion::Removed, |version| OtherVersion::Converted(CustomType(&version.schema)))
    }

    fn convert(&self, object: &Value, from: &str, to: &str) -> Result<Value, String> {
        let mut object = object.clone();
        let versions = self.resource.versions.as_ref();
        if versions.is_none_or(|versions| versions.converter.is_none()) {
            object.set(&["apiVersion"], to);
            return Ok(object);
        }
        // Pruning may have taken what a webhook needs to identify the object.
        object.set(&["apiVersion"], from);
        object.set(&["kind"], &*self.resource.kind.kind);
        object.set(&["metadata", "name"], self.name);
        if self.resource.kind.namespaced && object.namespace().is_empty() {
            object.set(&["metadata", "namespace"], self.namespace);
        }
        object.remove_field(&["metadata", "managedFields"]);
        self.conversions.get(object, to)
    }
}

impl Versions<BuiltInType> for ManagerVersions<'_> {
    fn find(&self, api_version: &str) -> OtherVersion<BuiltInType> {
        let kind = &self.resource.kind;
        let (group, version) = group_version(api_version);
        let is_stored = *group == *kind.storage_group && *version == *kind.storage_version;
        let converts = is_stored || conversion_for(group, version, &kind.kind, self.resource.features).is_some();
        let built_in = BuiltInType::of(Schema::of(self.resource.features.version()), group, version, &kind.kind);
        // Versions that Kubernetes has removed, such as `apps/v1beta2`, named their fields as the present ones do.
        built_in.filter(|_| converts).map_or(OtherVersion::Same, OtherVersion::Converted)
    }

    fn convert(&self, object: &Value, from: &str, to: &str) -> Result<Value, String> {
        let conversion = |api_version| {
            let (group, version) = group_version(api_version);
            conversion_for(group, version, &self.resource.kind.kind, self.resource.features)
        };
        let mut object = object.clone();
        if let Some(conversion) = conversion(from) {
            conversion.to_stored(&mut object);
        }
        if let Some(conversion) = conversion(to) {
            conversion.to_served(&mut object);
        }
        Ok(object)
    }
}

fn group_version(api_version: &str) -> (&str, &str) {
    api_version.split_once('/').unwrap_or(("", api_version))
}
