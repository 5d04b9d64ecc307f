//! Finds the CEL expressions of a ValidatingAdmissionPolicy that fail type checking against the types that it matches. It does no I/O.

use std::sync::Arc;

use cel::{AdmissionVariables, Environment, Type};
use features::Features;
use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicySpec;
use serde_json::{Value, json};
use structural::Schema;

use super::TypeName;

/// A type that a policy matches, against which its expressions are checked.
pub(super) struct CheckedType {
    pub name: TypeName,
    pub schema: Schema,
}

/// Computes a policy's `status.typeChecking.expressionWarnings`.
pub(super) fn warnings(
    spec: &ValidatingAdmissionPolicySpec,
    types: &[CheckedType],
    params: Option<&Schema>,
    features: Features,
) -> Vec<Value> {
    let mut found = Vec::new();
    for (index, validation) in spec.validations.iter().flatten().enumerate() {
        let expressions = [
            ("expression", Some(&validation.expression)),
            ("messageExpression", validation.message_expression.as_ref()),
        ];
        for (field, text) in expressions {
            let Some(text) = text.filter(|text| !text.is_empty()) else {
                continue;
            };
            let sentences = types.iter().filter_map(|checked| {
                let issues = issues(spec, checked, params, text, features)?;
                let (group, version, kind) = &checked.name;
                Some(format!("{group}/{version}, Kind={kind}: {issues}\n"))
            });
            let sentences: Vec<String> = sentences.collect();
            if !sentences.is_empty() {
                found.push(json!({
                    "fieldRef": format!("spec.validations[{index}].{field}"),
                    "warning": sentences.join("\n"),
                }));
            }
        }
    }
    found
}

/// Returns the type errors of an expression for objects of one type, if it has any.
fn issues(
    spec: &ValidatingAdmissionPolicySpec,
    checked: &CheckedType,
    params: Option<&Schema>,
    text: &str,
    features: Features,
) -> Option<String> {
    let (object, params) = (checked.schema.as_resource(), params.map(Schema::as_resource));
    let mut environment: Environment<'_> = Environment::admission(
        AdmissionVariables { params: spec.param_kind.is_some(), authorizer: true },
        features.version(),
    );
    if let Some(kind) = Type::of(&object) {
        environment = environment.variable("object", kind.clone()).variable("oldObject", kind);
    }
    if let Some(kind) = params.as_ref().and_then(|params| Type::of(params)) {
        environment = environment.variable("params", kind);
    }
    let mut variables: Vec<(Arc<str>, Type<'static>)> = Vec::new();
    for variable in spec.variables.iter().flatten() {
        let known = environment.clone().composed(&variables);
        let kind = match known.check(&variable.expression) {
            Ok(checked) => checked.output().named_elsewhere(),
            Err(_) => Type::Dyn,
        };
        variables.push((variable.name.as_str().into(), kind));
    }
    let checked = environment.composed(&variables).check(text);
    checked.err().map(|issues| issues.to_string())
}

#[cfg(test)]
mod tests {
    use super::super::schema::of_kind;
    use super::*;

    #[test]
    fn type_errors_in_policy_expressions_are_reported() {
        let document = json!({"components": {"schemas": {
            "Thing": {
                "type": "object",
                "x-kubernetes-group-version-kind": [{"group": "g", "version": "v1", "kind": "Thing"}],
                "properties": {"spec": {"default": {}, "allOf": [{"$ref": "#/components/schemas/Spec"}]}},
            },
            "Spec": {"type": "object", "properties": {
                "replicas": {"type": "integer", "format": "int32"},
                "port": {"format": "int-or-string", "oneOf": [{"type": "integer"}, {"type": "string"}]},
                "inner": {"$ref": "#/components/schemas/Spec"},
            }},
        }}});
        let name = ("g".to_owned(), "v1".to_owned(), "Thing".to_owned());
        let schema = of_kind(&document, &name).expect("the kind");
        let check = |text: &str| {
            let spec = json!({
                "variables": [{"name": "replicas", "expression": "object.spec.replicas"}],
                "validations": [{"expression": text}],
            });
            let spec = serde_json::from_value(spec).expect("a spec");
            let types = [CheckedType { name: name.clone(), schema: schema.clone() }];
            let found = warnings(&spec, &types, None, Features::NEWEST);
            found.first().map(|first| first["warning"].to_string())
        };
        assert_eq!(check("object.spec.replicas > 1 && variables.replicas > 1"), None);
        assert_eq!(check("object.spec.port == 'http' || object.spec.port == 80"), None);
        for (text, part) in [
            ("object.spec.replicas > '1'", "found no matching overload for '_>_' applied to '(int, string)'"),
            ("variables.replicas > '1'", "applied to '(int, string)'"),
            ("object.spec.missing == 1", "g/v1, Kind=Thing: ERROR: <input>:1:12: undefined field 'missing'"),
        ] {
            let found = check(text).expect(text);
            assert!(found.contains(part), "{found}");
        }
    }
}
