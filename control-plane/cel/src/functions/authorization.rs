//! The functions that build an authorization check and read its decision.

use std::sync::Arc;

use api_machinery::{dns_label_errors, dns_subdomain_errors};

use super::Row;
use crate::authorization::{Authorization, Decision, ResourceTarget, Step};
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::value::{Library, Value};

pub(super) const ROWS: &[Row] = &[
    ("path", CostRule::ONE, path, &["authorizer.(string): path_check"]),
    ("group", CostRule::ONE, group, &["authorizer.(string): group_check"]),
    ("serviceAccount", CostRule::ONE, service_account, &["authorizer.(string, string): authorizer"]),
    ("resource", CostRule::ONE, resource, &["group_check.(string): resource_check"]),
    (
        "subresource",
        CostRule::ONE,
        |_, arguments| narrowed(arguments, |target, text| target.subresource = text),
        NARROWED,
    ),
    ("namespace", CostRule::ONE, |_, arguments| narrowed(arguments, |target, text| target.namespace = text), NARROWED),
    ("name", CostRule::ONE, |_, arguments| narrowed(arguments, |target, text| target.name = text), NARROWED),
    (
        "fieldSelector",
        CostRule::Selector,
        |_, arguments| narrowed(arguments, |target, text| target.field_selector = text),
        NARROWED,
    ),
    (
        "labelSelector",
        CostRule::Selector,
        |_, arguments| narrowed(arguments, |target, text| target.label_selector = text),
        NARROWED,
    ),
    ("check", CostRule::Fixed(350_000), check, &["path_check.(string): decision", "resource_check.(string): decision"]),
    ("allowed", CostRule::ONE, |_, decision| about(decision, |it| Value::Bool(it.allowed)), TEST),
    ("errored", CostRule::ONE, |_, decision| about(decision, |it| Value::Bool(it.error.is_some())), TEST),
    ("reason", CostRule::ONE, |_, decision| about(decision, |it| Value::text(it.reason.clone())), TEXT),
    (
        "error",
        CostRule::ONE,
        |_, decision| about(decision, |it| Value::text(it.error.clone().unwrap_or_default())),
        TEXT,
    ),
];

const NARROWED: &[&str] = &["resource_check.(string): resource_check"];
const TEST: &[&str] = &["decision.(): bool"];
const TEXT: &[&str] = &["decision.(): string"];

type EvalResult<'v> = Result<Value<'v>, Error>;

fn next<'v>(question: &Authorization<'v>, step: Step) -> Value<'v> {
    Value::Library(Library::Authorization(question.with(step).into()))
}

fn path<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::Library(Library::Authorization(question)), Value::String(path)]
            if matches!(question.step, Step::Authorizer) =>
        {
            if path.trim().is_empty() {
                Err("path must not be empty".into())
            } else {
                Ok(next(question, Step::Path(path.to_string())))
            }
        }
        _ => Err(Error::no_such_overload()),
    }
}

fn group<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::Library(Library::Authorization(question)), Value::String(group)]
            if matches!(question.step, Step::Authorizer) =>
        {
            Ok(next(question, Step::Group(group.to_string())))
        }
        _ => Err(Error::no_such_overload()),
    }
}

fn service_account<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::Library(Library::Authorization(question)), Value::String(namespace), Value::String(name)] = arguments
    else {
        return Err(Error::no_such_overload());
    };
    if !dns_subdomain_errors(name).is_empty() {
        return Err("Invalid service account name".into());
    }
    if !dns_label_errors(namespace).is_empty() {
        return Err("Invalid service account namespace".into());
    }
    let mut question = question.with(Step::Authorizer);
    question.service_account = Some(Arc::new((namespace.to_string(), name.to_string())));
    Ok(Value::Library(Library::Authorization(question.into())))
}

fn resource<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::Library(Library::Authorization(question)), Value::String(resource)] = arguments else {
        return Err(Error::no_such_overload());
    };
    let Step::Group(group) = &question.step else {
        return Err(Error::no_such_overload());
    };
    if resource.trim().is_empty() {
        return Err("resource must not be empty".into());
    }
    let target = ResourceTarget { group: group.clone(), resource: resource.to_string(), ..ResourceTarget::default() };
    Ok(next(question, Step::Resource(Box::new(target))))
}

fn narrowed<'v>(arguments: &[Value<'v>], set: fn(&mut ResourceTarget, String)) -> EvalResult<'v> {
    let [Value::Library(Library::Authorization(question)), Value::String(text)] = arguments else {
        return Err(Error::no_such_overload());
    };
    let Step::Resource(target) = &question.step else {
        return Err(Error::no_such_overload());
    };
    let mut target = target.clone();
    set(&mut target, text.to_string());
    Ok(next(question, Step::Resource(target)))
}

fn check<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::Library(Library::Authorization(question)), Value::String(verb)] = arguments else {
        return Err(Error::no_such_overload());
    };
    let decision = question.check(verb).ok_or_else(Error::no_such_overload)?;
    Ok(Value::Library(Library::Decision(decision.into())))
}

fn about<'v>(arguments: &[Value<'v>], what: fn(&Decision) -> Value<'static>) -> EvalResult<'v> {
    match arguments {
        [Value::Library(Library::Decision(decision))] => Ok(what(decision)),
        _ => Err(Error::no_such_overload()),
    }
}
