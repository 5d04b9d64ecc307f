//! The Common Expression Language as Kubernetes uses it: rules in the schemas of custom resources, admission policies,
//! match conditions of webhooks.
//!
//! An [`Environment`] says which variables an expression may use and of which types they are. It checks a text, with upstream's
//! words and positions where that is wrong, and estimates what it can cost. The [`Program`] that comes out is immutable: make it
//! once, share it in an `Arc`, evaluate it as often as there are requests.
//!
//! ```
//! use cel::{Activation, Budget, Environment, LIMIT_PER_OBJECT, Type};
//! use features::KubernetesVersion;
//!
//! let environment = Environment::new(KubernetesVersion::NEWEST).variable("object", Type::Dyn);
//! let checked = environment.check("object.spec.replicas <= 5")?;
//! assert_eq!(checked.output().to_string(), "bool");
//! let program = checked.program()?;
//!
//! let object = serde_json::json!({"spec": {"replicas": 3}});
//! let activation = Activation::new().json("object", &object, None);
//! let result = program.evaluate(&activation, &mut Budget::new(LIMIT_PER_OBJECT))?;
//! assert_eq!(result.as_bool(), Some(true));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! A rule in a schema has its environment from [`Environment::for_rule`]. JSON is read in place; nothing is copied to be
//! read. The crate does no I/O, reads no clock and knows no API kind. No expression makes it panic, and none gets more than its
//! share of time and memory.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/cel`.

mod activation;
mod admission;
mod ast;
mod authorization;
mod checker;
mod cost;
mod cost_tracker;
mod device;
mod environment;
mod error;
mod estimate;
mod functions;
mod lexer;
mod names;
mod parser;
mod program;
mod regexp;
mod schema;
mod shard;
mod source;
mod types;
mod value;

pub use activation::{Activation, Budget, LIMIT_OF_MATCH_CONDITIONS, LIMIT_PER_EVALUATION, LIMIT_PER_OBJECT};
pub use admission::AdmissionVariables;
pub use authorization::{AccessRequest, Authorizer, Decision, ResourceTarget, Target};
pub use checker::Checked;
pub use device::{DeviceValue, device_value};
pub use environment::Environment;
pub use error::{Error, ErrorKind};
pub use estimate::Range;
pub use names::{escape, unescape};
pub use program::Program;
pub use regexp::{Regexp, RegexpError};
pub use schema::{EscapedJson, ListKind, Resource, Schema, Shape, smallest_size};
pub use shard::{ShardSelector, ShardSelectorError};
pub use source::Issues;
pub use types::{LibraryType, Object, Type};
pub use value::{List, Map, Text, Value};
