//! The syntax tree of expressions. Macros such as `all` and `map` are nodes of their own, rather than being expanded as in upstream.
//!
//! Upstream: `vendor/github.com/google/cel-go/common/ast`.

use crate::value::Value;

/// The ID of a syntax node, by which its source position and its type are looked up.
pub(crate) type Id = u32;

#[derive(Debug)]
pub(crate) struct Expression {
    pub(crate) id: Id,
    pub(crate) kind: Kind,
}

#[derive(Debug)]
pub(crate) enum Kind {
    /// A placeholder for a node at which a syntax error was reported.
    Missing,
    Literal(Value<'static>),
    Name(String),
    /// A field selection: `operand.field`, or `operand.?field` if `optional` is set.
    Select {
        operand: Box<Expression>,
        field: String,
        optional: bool,
    },
    /// The CEL macro `has(operand.field)`, which tests whether a field is present.
    Has {
        operand: Box<Expression>,
        field: String,
    },
    Call {
        function: String,
        target: Option<Box<Expression>>,
        arguments: Vec<Expression>,
    },
    /// A chain of terms that are joined by one logical operator: `a && b && c`, or `a || b || c`.
    Logic {
        all: bool,
        terms: Vec<Expression>,
    },
    List(Vec<Item>),
    Map(Vec<Entry>),
    Message {
        name: String,
        fields: Vec<Field>,
    },
    Fold(Box<Fold>),
    Bind(Box<Bind>),
}

/// An item of a list literal. An optional item, `?item`, is omitted if it has no value.
#[derive(Debug)]
pub(crate) struct Item {
    pub(crate) value: Expression,
    pub(crate) optional: bool,
}

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) key: Expression,
    pub(crate) value: Expression,
    pub(crate) optional: bool,
}

#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) id: Id,
    pub(crate) name: String,
    pub(crate) value: Expression,
    pub(crate) optional: bool,
}

/// A comprehension macro, which iterates over a list or a map.
#[derive(Debug)]
pub(crate) struct Fold {
    pub(crate) range: Expression,
    /// The name of the first iteration variable. If it is the only variable, it is bound to a list's item or a map's key. If there is a
    /// second variable, the first is bound to a list's index or a map's key.
    pub(crate) first: String,
    pub(crate) second: Option<String>,
    pub(crate) kind: FoldKind,
    /// The condition that selects which elements a CEL macro such as `map` or `filter` processes.
    pub(crate) filter: Option<Expression>,
    /// The expression that a CEL comprehension macro evaluates for each element: a predicate or a transformation.
    pub(crate) step: Expression,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FoldKind {
    All,
    Exists,
    ExistsOne,
    /// The macros `map` and `transformList`. They evaluate an expression for each element, and return the list of the results.
    List,
    /// The CEL macro `filter`. It returns the elements that satisfy a condition, unchanged.
    Filter,
    /// The CEL macro `transformMap`. It returns a map with the same keys and with new values that an expression computes.
    Map,
    /// The CEL macro `transformMapEntry`. Its expression returns a map for each element, and the result holds the entries of all these
    /// maps.
    Entries,
}

/// A macro that binds a value to a name and evaluates a body with it.
#[derive(Debug)]
pub(crate) struct Bind {
    pub(crate) target: Expression,
    pub(crate) name: String,
    pub(crate) kind: BindKind,
    pub(crate) body: Expression,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BindKind {
    /// The macro `optMap`, which evaluates an expression with the value of an optional and wraps the result in an optional.
    Map,
    /// The CEL macro `optFlatMap`. It evaluates an expression with the value of an optional, and that expression must itself return an
    /// optional.
    FlatMap,
    /// The CEL macro `sortBy`. Its expression is evaluated for each item of the list, and the list is sorted by the results.
    Sort,
    /// `cel.bind`: binds any value to a name.
    Let,
}
