//! Authorization checks in expressions, such as `authorizer.group('apps').resource('deployments').check('get').allowed()`.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/cel/library/authz.go`.

use std::fmt;
use std::sync::Arc;

/// Decides what a user may do. Callers that evaluate expressions with the variable `authorizer` implement it.
pub trait Authorizer: Send + Sync {
    fn authorize(&self, question: &AccessRequest<'_>) -> Decision;
}

/// An authorization check that an expression performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessRequest<'q> {
    /// The namespace and name of the service account to check, or `None` for the user of the request.
    pub service_account: Option<(&'q str, &'q str)>,
    pub verb: &'q str,
    pub target: Target<'q>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target<'q> {
    /// The authorization check is for a non-resource URL path, such as `/healthz`.
    Path(&'q str),
    Resource(&'q ResourceTarget),
}

/// The resource of an authorization check. Fields that the expression has not set are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResourceTarget {
    pub group: String,
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    /// The field selector as text. A selector that cannot be parsed restricts nothing.
    pub field_selector: String,
    pub label_selector: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    pub allowed: bool,
    pub reason: String,
    pub error: Option<String>,
}

/// An authorization check that a CEL expression is building through a chain of calls, such as
/// `authorizer.group('apps').resource('deployments')`.
#[derive(Clone)]
pub struct Authorization<'v> {
    pub(crate) authorizer: &'v dyn Authorizer,
    pub(crate) service_account: Option<Arc<(String, String)>>,
    pub(crate) step: Step,
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    Authorizer,
    Path(String),
    Group(String),
    Resource(Box<ResourceTarget>),
}

impl fmt::Debug for Authorization<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.step.fmt(f)
    }
}

impl<'v> Authorization<'v> {
    /// Creates the value of the variable `authorizer`.
    pub(crate) fn new(authorizer: &'v dyn Authorizer) -> Authorization<'v> {
        Authorization { authorizer, service_account: None, step: Step::Authorizer }
    }

    /// Creates the value of `authorizer.requestResource`.
    pub(crate) fn of_resource(authorizer: &'v dyn Authorizer, resource: ResourceTarget) -> Authorization<'v> {
        Authorization::new(authorizer).with(Step::Resource(Box::new(resource)))
    }

    pub(crate) fn with(&self, step: Step) -> Authorization<'v> {
        Authorization { step, ..self.clone() }
    }

    pub(crate) fn type_name(&self) -> &'static str {
        match self.step {
            Step::Authorizer => "kubernetes.authorization.Authorizer",
            Step::Path(_) => "kubernetes.authorization.PathCheck",
            Step::Group(_) => "kubernetes.authorization.GroupCheck",
            Step::Resource(_) => "kubernetes.authorization.ResourceCheck",
        }
    }

    /// Performs the authorization check for `verb`. Returns `None` if the expression has not selected a path or a resource to check.
    pub(crate) fn check(&self, verb: &str) -> Option<Decision> {
        let target = match &self.step {
            Step::Path(path) => Target::Path(path),
            Step::Resource(resource) => Target::Resource(resource),
            Step::Authorizer | Step::Group(_) => return None,
        };
        let account = self.service_account.as_deref();
        Some(self.authorizer.authorize(&AccessRequest {
            service_account: account.map(|(namespace, name)| (&**namespace, &**name)),
            verb,
            target,
        }))
    }
}
