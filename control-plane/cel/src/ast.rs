//! Expressions as trees. Macros such as `all` and `map` are nodes of their own, not what upstream expands them to.
//!
//! Upstream: `vendor/github.com/google/cel-go/common/ast`.

use crate::value::Value;

/// Names a node; its position in the source and its type are found by it.
pub(crate) type Id = u32;

#[derive(Debug)]
pub(crate) struct Expression {
    pub(crate) id: Id,
    pub(crate) kind: Kind,
}

#[derive(Debug)]
pub(crate) enum Kind {
    /// Where a syntax error was reported.
    Missing,
    Literal(Value<'static>),
    Name(String),
    /// `operand.field`; with `optional`, `operand.?field`.
    Select {
        operand: Box<Expression>,
        field: String,
        optional: bool,
    },
    /// `has(operand.field)`.
    Has {
        operand: Box<Expression>,
        field: String,
    },
    Call {
        function: String,
        target: Option<Box<Expression>>,
        arguments: Vec<Expression>,
    },
    /// `a && b && c`, or the same with `||`.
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

/// An item of a list; `?item` is left out where it is none.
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

/// Goes through a list or a map.
#[derive(Debug)]
pub(crate) struct Fold {
    pub(crate) range: Expression,
    /// The variable for an item or a key; where there are two, for its position or its key.
    pub(crate) first: String,
    pub(crate) second: Option<String>,
    pub(crate) kind: FoldKind,
    /// Which elements take part.
    pub(crate) filter: Option<Expression>,
    /// The condition, or what an element becomes.
    pub(crate) step: Expression,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FoldKind {
    All,
    Exists,
    ExistsOne,
    /// `map`, `transformList`.
    List,
    /// `filter`: the elements themselves.
    Filter,
    /// `transformMap`: keys stay.
    Map,
    /// `transformMapEntry`: the step is a map with new entries.
    Entries,
}

/// Gives a value a name and goes on with it.
#[derive(Debug)]
pub(crate) struct Bind {
    pub(crate) target: Expression,
    pub(crate) name: String,
    pub(crate) kind: BindKind,
    pub(crate) body: Expression,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BindKind {
    /// `optMap`: the body's value becomes optional.
    Map,
    /// `optFlatMap`: it is optional already.
    FlatMap,
    /// `sortBy`: the list in the order of the body's values.
    Sort,
    /// `cel.bind`: any value.
    Let,
}
