//! Property tests: no expression causes a panic or exceeds its resource limits. The same seed gives the same expressions.

use std::time::{Duration, Instant};

use cel::{Activation, Budget, Environment, LIMIT_PER_OBJECT, Type};
use features::KubernetesVersion;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use serde_json::json;

/// The test's timeout for one evaluation. An evaluation is limited to about a tenth of a second, and the rest is margin for busy machines.
const EVALUATION_TIMEOUT: Duration = Duration::from_secs(5);

fn runner(cases: u32) -> TestRunner {
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    let random = TestRng::from_seed(RngAlgorithm::ChaCha, &[7; 32]);
    TestRunner::new_with_rng(config, random)
}

/// Type-checks, estimates and evaluates arbitrary text as a CEL expression.
fn run(text: &str) {
    let start = Instant::now();
    let environment = Environment::new(KubernetesVersion::NEWEST).variable("object", Type::Dyn).with_patches();
    if let Ok(checked) = environment.check(text) {
        let cost = checked.cost();
        assert!(cost.min <= cost.max || cost.max == u64::MAX, "{text}: {cost:?}");
        if let Ok(program) = checked.program() {
            let object = json!({"a": [1, 2.5, "x", null, {"b": true}], "s": "text"});
            let activation = Activation::new().json("object", &object, None);
            let value = program.evaluate(&activation, &mut Budget::new(LIMIT_PER_OBJECT));
            let _ = value.map(|value| value.to_json());
        }
    }
    assert!(start.elapsed() < EVALUATION_TIMEOUT, "{text}: {:?}", start.elapsed());
}

#[test]
fn arbitrary_text_compiled_and_evaluated_as_cel_causes_no_panic() {
    let pieces = prop::sample::select(vec![
        "(", ")", "[", "]", "{", "}", ".", ",", "?", ":", "-", "!", "+", "*", "/", "%", "&&", "||", "==", "<", " in ",
        "a", "object", "has", "all", "map", "'x'", "\"", "b'\\xff'", "1", "1u", "0x", "1e9", "true", "null", "\\", "é",
        "\n", "//", "Object", "`a`", "r'", "'''",
    ]);
    let texts = prop::collection::vec(pieces, 0..40).prop_map(|pieces| pieces.concat());
    runner(4000)
        .run(&texts, |text| {
            run(&text);
            Ok(())
        })
        .expect("nothing panics");
}

const LEAVES: &[&str] = &[
    "1",
    "-7",
    "2.5",
    "3u",
    "true",
    "'text'",
    "''",
    "b'x'",
    "null",
    "[]",
    "[1, 2, 3]",
    "['b', 'a']",
    "{'a': 1}",
    "object",
    "object.a",
    "object.s",
    "x",
    "y",
    "duration('1m')",
    "optional.of(1)",
    "quantity('1Gi')",
    "timestamp(0)",
    "lists.range(50)",
];

const CALLS: &[&str] = &[
    "size()",
    "map(x, x)",
    "map(x, [x, x])",
    "all(x, x == x)",
    "exists(y, y != x)",
    "filter(x, true)",
    "transformMap(x, y, y)",
    "sort()",
    "join()",
    "join('-')",
    "sum()",
    "split('')",
    "replace('', 'xx')",
    "upperAscii()",
    "matches('(x+)+y')",
    "first()",
    "flatten()",
    "distinct()",
    "reverse()",
    "sortBy(x, x)",
    "orValue(1)",
    "optMap(x, x)",
    "a",
    "?a",
    "getHours()",
    "substring(1)",
    "indexOf('x')",
    "isSorted()",
];

/// Generates random CEL expressions, most of which compile.
fn expressions() -> impl Strategy<Value = String> {
    let leaves = prop::sample::select(LEAVES);
    leaves.prop_map(str::to_owned).prop_recursive(6, 48, 4, |inner| {
        let call = prop::sample::select(CALLS);
        let operator = prop::sample::select(vec!["+", "-", "*", "/", "%", "==", "<", "&&", "||", "in"]);
        prop_oneof![
            (inner.clone(), call).prop_map(|(target, call)| format!("{target}.{call}")),
            (inner.clone(), operator, inner.clone()).prop_map(|(a, with, b)| format!("({a} {with} {b})")),
            (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("[{a}, {b}]")),
            (inner.clone(), inner.clone()).prop_map(|(a, b)| format!("{a}[{b}]")),
            (inner.clone(), inner.clone(), inner.clone()).prop_map(|(a, b, c)| format!("({a} ? {b} : {c})")),
            inner.clone().prop_map(|value| format!("dyn({value})")),
            inner.clone().prop_map(|value| format!("string({value})")),
            inner.prop_map(|value| format!("'%s'.format([{value}])")),
        ]
    })
}

#[test]
fn random_cel_expressions_finish_without_a_panic() {
    runner(4000)
        .run(&expressions(), |text| {
            run(&text);
            Ok(())
        })
        .expect("nothing panics");
}

#[test]
fn expressions_with_runaway_size_or_depth_are_stopped_by_the_limits() {
    let chains = [
        ("[0]", ".map(x, [x, x])", " == [0]"),
        ("'ab'", ".replace('', 'abababab')", ".size() > 0"),
        ("[0]", ".map(x, {1: x, 2: x})", ".size() > 0"),
        ("optional.of(1)", ".optMap(x, [x, x])", ".hasValue()"),
        ("lists.range(1000)", ".map(x, lists.range(1000))", ".size() > 0"),
        ("1", " + 1", " > 0"),
        ("object", ".a", " == null"),
    ];
    for (start, step, end) in chains {
        for length in [10, 30, 100, 240, 1000, 20_000] {
            run(&format!("{start}{}{end}", step.repeat(length)));
            run(&format!("'%s'.format([{start}{}])", step.repeat(length)));
        }
    }
}

/// Extreme inputs must not overflow the arithmetic of costs, times and patterns, or the stack.
#[test]
fn cel_expressions_with_extreme_numbers_or_patterns_cause_no_overflow() {
    let quotes = "\\\\Q\\\\E".repeat(16_000);
    let wide = "(?i)".to_owned() + &"[ -\u{10ffff}]".repeat(10_000);
    for text in [
        "[1, [2]].flatten(9223372036854775807).size() == 2".to_owned(),
        "timestamp(0).getHours('-2147483648:00') == 0".to_owned(),
        "timestamp(0).getHours('00:-2147483648') == 0".to_owned(),
        format!("'x'.matches('{quotes}')"),
        format!("object.s.matches('{quotes}' + object.s)"),
        "object.s.matches(lists.range(30000).map(i, '\\\\Q\\\\E').join())".to_owned(),
        format!("object.s.matches('{wide}' + object.s)"),
        "lists.range(1000).all(i, object.s.matches('(a{100}){9}' + string(i)))".to_owned(),
        "a.?1 ".repeat(20_000),
    ] {
        run(&text);
    }
}

/// Tests the limit on the nesting depth of values, with an expression in which each step nests the value in more lists than the step
/// before.
#[test]
fn deeply_nested_cel_values_cause_no_panic_or_timeout() {
    for hidden in ["", "dyn"] {
        let steps = (1..200).map(|step| {
            let (open, close) = ("[".repeat(step), "]".repeat(step));
            format!(".map(x, {hidden}({open}x{close}))")
        });
        let chain: String = steps.collect();
        run(&format!("[1]{chain}.size() == 1"));
        run(&format!("[1]{chain} == [1]{chain}"));
    }
}

#[test]
fn deeply_nested_expressions_do_not_overflow_the_stack() {
    let nested = [
        ("(", "1", ")"),
        ("[", "1", "]"),
        ("!", "true", ""),
        ("-", "x", ""),
        ("{1:", "1", "}"),
        ("[1].map(x, ", "x", ")"),
        ("[1].all(x, ", "true", ")"),
        ("true ? 1 : ", "1", ""),
        ("dyn(", "1", ")"),
    ];
    let tracker = move || {
        for (open, middle, close) in nested {
            for depth in [100, 240, 249, 250, 300, 10_000] {
                run(&format!("{}{middle}{}", open.repeat(depth), close.repeat(depth)));
            }
        }
    };
    // As much as a thread of the API server has.
    let thread = std::thread::Builder::new().stack_size(2 << 20).spawn(tracker);
    thread.expect("a thread").join().expect("nothing overflows");
}
