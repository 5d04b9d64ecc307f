//! Role-based access control as in Kubernetes (`rbac.authorization.k8s.io/v1`): roles and bindings decide who may do what.
//!
//! Roles and bindings are read only from the watch caches, and are compiled into a form that is evaluated without I/O. The cluster's
//! default roles and bindings are in the data file `bootstrap_policy.txt`. This module does not depend on HTTP, tokens or certificates.
//!
//! Upstream: `plugin/pkg/auth/authorizer/rbac`.

mod aggregation;
mod bootstrap;
mod policy;
mod reconcile;
mod rule;

pub use aggregation::{aggregate_cluster_roles, aggregated_rules};
pub use bootstrap::{BootstrapObject, bootstrap_objects};
pub use policy::{GROUP, Rbac, RoleRef, not_found, rules_in};
pub use reconcile::reconciled;
pub use rule::{PolicyRule, missing_permissions, quoted_list};
