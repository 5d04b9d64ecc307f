//! Tests expressions against the table `tests/expressions.txt`. Each line has an expression and its result or, after `!`, its error.

use cel::{Activation, Budget, Environment, LIMIT_PER_OBJECT, Type};
use features::KubernetesVersion;
use serde_json::json;

/// Evaluates a CEL expression, and returns the result as `expressions.txt` writes it: the value as text, or `!` followed by the error.
fn outcome(expression: &str) -> String {
    let environment = Environment::new(KubernetesVersion::NEWEST).variable("object", Type::Dyn);
    // Evaluated as others see it: by its text.
    let shown = format!("'%s'.format([{expression}])");
    let program = match environment.check(&shown) {
        Ok(checked) => match checked.program() {
            Ok(program) => program,
            Err(error) => return format!("! {error}"),
        },
        Err(issues) => {
            let text = issues.to_string();
            let first = text.lines().next().unwrap_or_default();
            let message = first.splitn(5, ':').last().unwrap_or_default();
            return format!("!{message}");
        }
    };
    let object = json!({
        "spec": {"replicas": 3, "template": {"containers": [{"name": "a"}, {"name": "b"}]}},
        "metadata": {"labels": {"app.kubernetes.io/name": "x"}, "name": null},
    });
    let activation = Activation::new().json("object", &object, None);
    match program.evaluate(&activation, &mut Budget::new(LIMIT_PER_OBJECT)) {
        Ok(value) => value.as_str().unwrap_or("no text").to_owned(),
        Err(error) => format!("! {error}"),
    }
}

#[test]
fn each_expression_in_expressions_txt_evaluates_to_its_expected_result() {
    let mut wrong = Vec::new();
    let lines = include_str!("expressions.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with("# ")) {
        let (expression, expected) = line.split_once("  =>  ").expect("two columns");
        let found = outcome(expression);
        if found != expected {
            wrong.push(format!("{expression}\n  expected {expected}\n  found    {found}"));
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn includes_function_exists_from_kubernetes_1_37() {
    let undeclared =
        Environment::new(KubernetesVersion::V1_36).check("[1].includes(1)").err().expect("an issue").to_string();
    assert!(undeclared.contains("undeclared reference to 'includes'"), "{undeclared}");
    for (expression, expected) in [
        ("[1, 2].includes(2)", "true"),
        ("[1, 2].includes('2')", "false"),
        ("object.spec.replicas.includes(3)", "true"),
        ("'ab'.includes('a')", "false"),
    ] {
        assert_eq!(outcome(expression), expected, "{expression}");
    }
}

#[test]
fn is_mask_function_exists_from_kubernetes_1_38() {
    assert!(Environment::new(KubernetesVersion::V1_37).check("cidr('10.0.0.0/8').isMask()").is_err());
    assert_eq!(outcome("[cidr('10.0.0.0/8').isMask(), cidr('10.0.0.1/8').isMask()] == [true, false]"), "true");
}
