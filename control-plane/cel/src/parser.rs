//! Parses expressions. Errors have the same messages and positions as in upstream's generated parser.
//!
//! Upstream: `vendor/github.com/google/cel-go/parser`.

use crate::ast::{Entry, Expression, Field, Id, Item, Kind};
use crate::lexer::{Token, TokenKind, tokens};
use crate::names::is_reserved;
use crate::source::Source;

mod literals;
mod macros;

/// The maximum depth of nested expressions and of chained operators. Later passes rely on it to avoid a stack overflow.
const MAX_DEPTH: u16 = 250;
/// The maximum length of an expression, in characters.
const MAX_LENGTH: usize = 100_000;

/// The tokens that can begin an expression, as error messages list them.
const EXPECTED_TOKENS: &str =
    "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";

/// An expression, and the position of each of its nodes.
pub(crate) struct Parsed {
    pub(crate) expression: Expression,
    pub(crate) positions: Vec<u32>,
}

/// Parses an expression. `bindings` enables `cel.bind()`.
pub(crate) fn parse(source: &mut Source<'_>, bindings: bool) -> Parsed {
    let length = source.text().chars().count();
    let mut parser =
        Parser { tokens: Vec::new(), at: 0, positions: Vec::new(), depths: Vec::new(), nested: 0, bindings, source };
    if length > MAX_LENGTH {
        let message = format!("expression code point size exceeds limit: size: {length}, limit {MAX_LENGTH}");
        parser.source.report(None, message);
        let expression = parser.node(0, 0, Kind::Missing);
        return Parsed { expression, positions: parser.positions };
    }
    parser.tokens = tokens(parser.source);
    let expression = parser.expression();
    let token = parser.token();
    if token.kind != TokenKind::End {
        let last = parser.tokens.get(parser.at + 1).is_none_or(|next| next.kind == TokenKind::End);
        let what = if last { "extraneous" } else { "mismatched" };
        parser.wrong(format!("{what} input '{token}' expecting <EOF>"));
    }
    Parsed { expression, positions: parser.positions }
}

struct Parser<'s, 't> {
    source: &'s mut Source<'t>,
    tokens: Vec<Token<'t>>,
    at: usize,
    positions: Vec<u32>,
    /// The nesting depth of each node of the syntax tree that has been parsed so far.
    depths: Vec<u16>,
    /// The current nesting depth of the expressions being parsed.
    nested: u16,
    /// Whether `cel.bind()` is enabled.
    bindings: bool,
}

/// The binary operators, each with its precedence and the name of its function.
const OPERATORS: [(&str, u8, &str); 12] = [
    ("<", 3, "_<_"),
    ("<=", 3, "_<=_"),
    (">=", 3, "_>=_"),
    (">", 3, "_>_"),
    ("==", 3, "_==_"),
    ("!=", 3, "_!=_"),
    ("in", 3, "@in"),
    ("+", 4, "_+_"),
    ("-", 4, "_-_"),
    ("*", 5, "_*_"),
    ("/", 5, "_/_"),
    ("%", 5, "_%_"),
];

impl<'t> Parser<'_, 't> {
    fn token(&self) -> Token<'t> {
        self.tokens[self.at.min(self.tokens.len() - 1)]
    }

    fn advance(&mut self) -> Token<'t> {
        let token = self.token();
        self.at += usize::from(token.kind != TokenKind::End);
        token
    }

    fn skip(&mut self, sign: &str) -> bool {
        let found = self.token().is(sign);
        self.at += usize::from(found);
        found
    }

    /// Reports a syntax error at the present token.
    fn wrong(&mut self, message: impl AsRef<str>) {
        if self.at >= self.tokens.len() {
            return;
        }
        let position = self.token().position;
        let message = format!("Syntax error: {}", message.as_ref());
        self.source.report(Some(position), message);
    }

    /// Creates a node whose depth is one more than `below`, the depth of its deepest child.
    fn node(&mut self, position: u32, below: u16, kind: Kind) -> Expression {
        let id = self.positions.len() as Id;
        self.positions.push(position);
        self.depths.push(below + 1);
        if below >= MAX_DEPTH {
            self.give_up();
        }
        Expression { id, kind }
    }

    fn depth(&self, parts: impl IntoIterator<Item = Id>) -> u16 {
        let depths = parts.into_iter().map(|id| self.depths[id as usize]);
        depths.max().unwrap_or(0)
    }

    fn give_up(&mut self) {
        if self.at < self.tokens.len() {
            let message = format!("expression recursion limit exceeded: {MAX_DEPTH}");
            self.source.report(None, message);
            self.at = self.tokens.len();
        }
    }

    /// Consumes a closing token. If it is missing, reports that and recovers as upstream's parser does.
    fn expect(&mut self, sign: &str) {
        if self.skip(sign) || self.at >= self.tokens.len() {
            return;
        }
        let token = self.token();
        let next = self.tokens.get(self.at + 1);
        if next.is_some_and(|next| next.is(sign)) {
            self.wrong(format!("extraneous input '{token}' expecting '{sign}'"));
            self.at += 2;
        } else if token.kind == TokenKind::End {
            self.wrong(format!("missing '{sign}' at '{token}'"));
        } else {
            self.wrong(format!("mismatched input '{token}' expecting '{sign}'"));
            self.at = self.tokens.len() - 1;
        }
    }

    fn expression(&mut self) -> Expression {
        self.nested += 1;
        if self.nested > MAX_DEPTH {
            self.give_up();
        }
        let condition = self.binary(1);
        let question = self.token();
        let result = if self.skip("?") {
            let yes = self.binary(1);
            self.expect(":");
            let no = self.expression();
            let below = self.depth([condition.id, yes.id, no.id]);
            let call = call("_?_:_", None, vec![condition, yes, no]);
            self.node(question.position, below, call)
        } else {
            condition
        };
        self.nested -= 1;
        result
    }

    /// Parses binary operators whose precedence is at least `level`.
    fn binary(&mut self, level: u8) -> Expression {
        if level < 3 {
            return self.logic(level);
        }
        let mut left = self.unary();
        loop {
            let token = self.token();
            let found = OPERATORS.iter().find(|(sign, binds, _)| *binds >= level && token.is(sign));
            let Some((_, binds, function)) = found else {
                return left;
            };
            self.advance();
            let right = self.binary(binds + 1);
            let below = self.depth([left.id, right.id]);
            left = self.node(token.position, below, call(function, None, vec![left, right]));
        }
    }

    /// Parses `||` or `&&`. A chain of terms becomes one node.
    fn logic(&mut self, level: u8) -> Expression {
        let sign = if level == 1 { "||" } else { "&&" };
        let first = self.binary(level + 1);
        let position = self.token().position;
        let mut terms = vec![first];
        while self.skip(sign) {
            terms.push(self.binary(level + 1));
        }
        if terms.len() == 1 {
            return terms.remove(0);
        }
        let below = self.depth(terms.iter().map(|term| term.id));
        let all = level == 2;
        self.node(position, below, Kind::Logic { all, terms })
    }

    fn unary(&mut self) -> Expression {
        let first = self.token();
        let function = match first.text {
            "!" if first.is("!") => "!_",
            "-" if first.is("-") => {
                let next = self.tokens.get(self.at + 1).map(|token| token.kind);
                if let Some(TokenKind::Int | TokenKind::Float) = next {
                    return self.member();
                }
                "-_"
            }
            _ => return self.member(),
        };
        let mut count = 0;
        while self.skip(first.text) {
            count += 1;
        }
        let operand = self.member();
        if count % 2 == 0 {
            return operand;
        }
        let below = self.depth([operand.id]);
        self.node(first.position, below, call(function, None, vec![operand]))
    }

    /// Parses a primary expression with its field selections, calls and indices.
    fn member(&mut self) -> Expression {
        let start = self.at;
        let mut value = self.primary();
        loop {
            let token = self.token();
            value = match token.text {
                "." if token.is(".") => self.after_point(value),
                "[" if token.is("[") => {
                    self.advance();
                    let function = if self.skip("?") { "_[?_]" } else { "_[_]" };
                    let index = self.expression();
                    self.expect("]");
                    let below = self.depth([value.id, index.id]);
                    self.node(token.position, below, call(function, None, vec![value, index]))
                }
                "{" if token.is("{") => match self.message_name(start) {
                    Some(name) => self.message(name),
                    None => return value,
                },
                _ => return value,
            };
        }
    }

    fn after_point(&mut self, operand: Expression) -> Expression {
        let point = self.advance();
        let optional = self.skip("?");
        let name = self.token();
        if name.kind != TokenKind::Name && name.kind != TokenKind::QuotedName {
            self.no_field(point, name);
            self.recover();
            let below = self.depth([operand.id]);
            return self.node(point.position, below, Kind::Missing);
        }
        self.advance();
        let open = self.token();
        if !optional && name.kind == TokenKind::Name && self.skip("(") {
            let arguments = self.list_of_expressions(")");
            return self.call_or_macro(open.position, name.text, Some(operand), arguments);
        }
        if name.kind == TokenKind::QuotedName {
            self.source.report(Some(name.position), "unsupported syntax: '`'");
        }
        let below = self.depth([operand.id]);
        let kind = Kind::Select { operand: Box::new(operand), field: name.text.to_owned(), optional };
        self.node(point.position, below, kind)
    }

    fn no_field(&mut self, point: Token<'t>, found: Token<'t>) {
        if matches!(found.text, "true" | "false" | "null") {
            self.wrong(format!("mismatched input '{found}' expecting IDENTIFIER"));
            return;
        }
        if self.source.is_full() {
            self.wrong("no viable alternative");
            return;
        }
        let positions = point.position as usize..(found.position as usize + found.text.chars().count());
        let text: String = self.source.text().chars().skip(positions.start).take(positions.len()).collect();
        let text = text.replace('\n', "\\n").replace('\t', "\\t");
        self.wrong(format!("no viable alternative at input '{text}'"));
    }

    /// Recovers from a syntax error by skipping to a token that may follow an expression.
    fn recover(&mut self) {
        let ends = |token: &Token<'_>| {
            token.kind == TokenKind::End
                || token.kind == TokenKind::Sign && !matches!(token.text, "!" | "(" | "[" | "{" | ".")
        };
        while !ends(&self.token()) {
            self.advance();
        }
    }

    /// Parses a list of expressions up to the closing token `end`, and consumes that token.
    fn list_of_expressions(&mut self, end: &str) -> Vec<Expression> {
        let mut expressions = Vec::new();
        if self.skip(end) {
            return expressions;
        }
        loop {
            expressions.push(self.expression());
            if !self.skip(",") {
                self.expect(end);
                return expressions;
            }
        }
    }

    fn primary(&mut self) -> Expression {
        let token = self.token();
        match (token.kind, token.text) {
            (TokenKind::Sign, "(") => {
                self.advance();
                let inner = self.expression();
                self.expect(")");
                return inner;
            }
            (TokenKind::Sign, "[") => return self.list(),
            (TokenKind::Sign, "{") => return self.map(),
            (TokenKind::Sign, ".") => {
                self.advance();
                if self.token().kind == TokenKind::Name {
                    return self.name();
                }
            }
            (TokenKind::Name, _) => return self.name(),
            _ => {
                if let Some(literal) = self.literal() {
                    return literal;
                }
            }
        }
        let token = self.token();
        self.wrong(format!("mismatched input '{token}' expecting {EXPECTED_TOKENS}"));
        self.recover();
        self.node(token.position, 0, Kind::Missing)
    }

    fn name(&mut self) -> Expression {
        let name = self.advance();
        let open = self.token();
        let is_call = self.skip("(");
        let arguments = if is_call { self.list_of_expressions(")") } else { Vec::new() };
        if is_reserved(name.text) {
            let message = format!("reserved identifier: {}", name.text);
            self.source.report(Some(name.position), message);
            return self.node(name.position, 0, Kind::Missing);
        }
        if is_call {
            return self.call_or_macro(open.position, name.text, None, arguments);
        }
        self.node(name.position, 0, Kind::Name(name.text.to_owned()))
    }

    fn call_or_macro(
        &mut self,
        position: u32,
        function: &str,
        target: Option<Expression>,
        arguments: Vec<Expression>,
    ) -> Expression {
        let parts = target.iter().chain(&arguments).map(|part| part.id);
        let below = self.depth(parts.collect::<Vec<_>>());
        let kind = self.expand(function, target, arguments);
        self.node(position, below, kind)
    }

    fn list(&mut self) -> Expression {
        let open = self.advance();
        let mut items = Vec::new();
        while self.token().kind != TokenKind::End && !self.token().is("]") {
            let optional = self.skip("?");
            let value = self.expression();
            items.push(Item { value, optional });
            if !self.skip(",") {
                break;
            }
        }
        self.expect("]");
        let below = self.depth(items.iter().map(|item| item.value.id));
        self.node(open.position, below, Kind::List(items))
    }

    fn map(&mut self) -> Expression {
        let open = self.advance();
        let mut entries = Vec::new();
        while self.token().kind != TokenKind::End && !self.token().is("}") {
            let optional = self.skip("?");
            let key = self.expression();
            self.expect(":");
            let value = self.expression();
            entries.push(Entry { key, value, optional });
            if !self.skip(",") {
                break;
            }
        }
        self.expect("}");
        let below = self.depth(entries.iter().flat_map(|entry| [entry.key.id, entry.value.id]));
        self.node(open.position, below, Kind::Map(entries))
    }

    /// Returns the type name of a CEL message literal, such as `a.b.C`, from the tokens between `start` and the current token. Returns
    /// `None` if those tokens are not a dotted name.
    fn message_name(&self, start: usize) -> Option<String> {
        let tokens = &self.tokens[start..self.at];
        let is_name = |(index, token): (usize, &Token<'_>)| match index % 2 {
            0 => token.kind == TokenKind::Name,
            _ => token.is("."),
        };
        let plain = tokens.len() % 2 == 1 && tokens.iter().enumerate().all(is_name);
        plain.then(|| tokens.iter().map(|token| token.text).collect())
    }

    fn message(&mut self, name: String) -> Expression {
        let open = self.advance();
        let mut fields = Vec::new();
        while !self.token().is("}") {
            let optional = self.skip("?");
            let field = self.token();
            if field.kind != TokenKind::Name {
                let expected = "{'}', ',', '?', IDENTIFIER, ESC_IDENTIFIER}";
                self.wrong(format!("mismatched input '{field}' expecting {expected}"));
                self.at = self.tokens.len() - 1;
                return self.node(open.position, 0, Kind::Missing);
            }
            self.advance();
            let colon = self.token();
            self.expect(":");
            let value = self.expression();
            let id = self.node(colon.position, 0, Kind::Missing).id;
            fields.push(Field { id, name: field.text.to_owned(), value, optional });
            if !self.skip(",") {
                break;
            }
        }
        self.expect("}");
        let below = self.depth(fields.iter().map(|field| field.value.id));
        self.node(open.position, below, Kind::Message { name, fields })
    }
}

fn call(function: &str, target: Option<Expression>, arguments: Vec<Expression>) -> Kind {
    Kind::Call { function: function.to_owned(), target: target.map(Box::new), arguments }
}
