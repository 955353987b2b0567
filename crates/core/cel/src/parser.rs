//! Parses an expression to a tree of bounded depth. Macros stay calls.

use crate::error::{Fault, excerpt, fault};
use crate::lexer::{Placed, Token, tokens};
use crate::types::is_reserved;
use crate::value::Value;

/// The most characters of an expression, as in Kubernetes.
pub(crate) const MAX_LENGTH: usize = 100_000;
/// The most levels of the tree, and of brackets. A run of `&&` or of `||` is one level.
pub(crate) const MAX_DEPTH: usize = 128;

/// The binary operators, from the loosest to the tightest, with the names of their functions.
const OPERATORS: [(&str, usize, &str); 14] = [
    ("||", 0, "_||_"),
    ("&&", 1, "_&&_"),
    ("==", 2, "_==_"),
    ("!=", 2, "_!=_"),
    ("<", 2, "_<_"),
    ("<=", 2, "_<=_"),
    (">", 2, "_>_"),
    (">=", 2, "_>=_"),
    ("in", 2, "@in"),
    ("+", 3, "_+_"),
    ("-", 3, "_-_"),
    ("*", 4, "_*_"),
    ("/", 4, "_/_"),
    ("%", 4, "_%_"),
];

pub(crate) struct Expr<'t> {
    /// The byte that a message about it points to.
    pub at: usize,
    pub kind: Kind<'t>,
    pub children: Vec<Expr<'t>>,
    /// Whether it has a `?` before it, as an item of a list or a key.
    pub is_optional: bool,
    height: usize,
}

pub(crate) enum Kind<'t> {
    Literal(Box<Value<'static>>),
    Name(&'t str),
    /// A name after a leading dot, which the variables of macros don't hide.
    GlobalName(&'t str),
    /// `a.b`
    Select(&'t str),
    /// `a.?b`
    OptionalSelect(&'t str),
    /// `a[b]`
    Index,
    /// `a[?b]`
    OptionalIndex,
    /// A function or an operator.
    Call(&'t str),
    /// A call whose first child is the receiver.
    Method(&'t str),
    Conditional,
    List,
    /// The children are keys and values in turn.
    Map,
    /// The children are the name of the type, and then fields and values in turn.
    Message,
}

impl Expr<'_> {
    /// The name that it spells, if it has only names and dots.
    pub(crate) fn dotted_name(&self) -> Option<String> {
        let (mut parts, mut expr) = (Vec::new(), self);
        while let Kind::Select(field) = expr.kind {
            parts.push(field);
            expr = &expr.children[0];
        }
        let (Kind::Name(first) | Kind::GlobalName(first)) = expr.kind else { return None };
        parts.push(first);
        parts.reverse();
        Some(parts.join("."))
    }
}

type Parsed<'t> = Result<Expr<'t>, Fault>;

pub(crate) fn parse(text: &str) -> Parsed<'_> {
    if text.chars().count() > MAX_LENGTH {
        return fault(0, format!("expression code point size exceeds limit: {MAX_LENGTH}"));
    }
    let mut parser = Parser { text, tokens: tokens(text)?, position: 0, depth: 0 };
    let expr = parser.expression()?;
    match parser.peek(0) {
        Token::End => Ok(expr),
        _ => parser.unexpected("the end"),
    }
}

fn too_deep<T>(at: usize) -> Result<T, Fault> {
    fault(at, format!("expression recursion limit exceeded: {MAX_DEPTH}"))
}

fn tree<'t>(at: usize, kind: Kind<'t>, children: Vec<Expr<'t>>) -> Parsed<'t> {
    let height = 1 + children.iter().map(|child| child.height).max().unwrap_or(0);
    if height > MAX_DEPTH {
        return too_deep(at);
    }
    Ok(Expr { at, kind, children, is_optional: false, height })
}

fn literal<'t>(at: usize, value: Value<'static>) -> Parsed<'t> {
    tree(at, Kind::Literal(Box::new(value)), Vec::new())
}

struct Parser<'t> {
    text: &'t str,
    tokens: Vec<Placed<'t>>,
    position: usize,
    /// The calls of `binary` that have not returned. Every recursion passes through it.
    depth: usize,
}

impl<'t> Parser<'t> {
    fn peek(&self, ahead: usize) -> &Token<'t> {
        self.tokens.get(self.position + ahead).map_or(&Token::End, |placed| &placed.token)
    }

    fn at(&self) -> usize {
        self.tokens[self.position].start
    }

    fn sees(&self, symbol: &str) -> bool {
        matches!(self.peek(0), Token::Symbol(next) if *next == symbol)
    }

    fn eat(&mut self, symbol: &str) -> bool {
        let is_next = self.sees(symbol);
        self.position += usize::from(is_next);
        is_next
    }

    fn expect(&mut self, symbol: &str) -> Result<(), Fault> {
        if self.eat(symbol) { Ok(()) } else { self.unexpected(&format!("'{symbol}'")) }
    }

    fn unexpected<T>(&self, expected: &str) -> Result<T, Fault> {
        let Placed { start, end, .. } = self.tokens[self.position];
        let found = if start == end { "<EOF>" } else { excerpt(&self.text[start..end]) };
        fault(start, format!("Syntax error: mismatched input '{found}' expecting {expected}"))
    }

    fn expression(&mut self) -> Parsed<'t> {
        let first = self.binary(0)?;
        if self.sees("?") { self.conditional(first) } else { Ok(first) }
    }

    fn conditional(&mut self, condition: Expr<'t>) -> Parsed<'t> {
        let at = self.at();
        self.position += 1;
        let then = self.binary(0)?;
        self.expect(":")?;
        self.depth += 1;
        let otherwise = self.expression()?;
        self.depth -= 1;
        tree(at, Kind::Conditional, vec![condition, then, otherwise])
    }

    /// Parses operators of a level of precedence, or tighter ones.
    fn binary(&mut self, loosest: usize) -> Parsed<'t> {
        if self.depth >= MAX_DEPTH {
            return too_deep(self.at());
        }
        self.depth += 1;
        let mut left = self.unary()?;
        while let Some(operator) = OPERATORS.iter().find(|it| it.1 >= loosest && self.sees(it.0)) {
            left = self.operands(left, operator)?;
        }
        self.depth -= 1;
        Ok(left)
    }

    fn operands(
        &mut self,
        left: Expr<'t>,
        &(symbol, level, name): &(&str, usize, &'static str),
    ) -> Parsed<'t> {
        let (at, mut operands) = (self.at(), vec![left]);
        while (operands.len() == 1 || matches!(symbol, "&&" | "||")) && self.eat(symbol) {
            operands.push(self.binary(level + 1)?);
        }
        tree(at, Kind::Call(name), operands)
    }

    fn sees_negative_number(&self) -> bool {
        self.sees("-")
            && matches!(self.peek(1), Token::Digits(_) | Token::Literal(Value::Double(_)))
    }

    fn unary(&mut self) -> Parsed<'t> {
        let at = self.at();
        let (symbol, name) = if self.sees("!") { ("!", "!_") } else { ("-", "-_") };
        // Two signs cancel out.
        let (mut is_odd, is_literal) = (false, self.sees_negative_number());
        while !is_literal && self.eat(symbol) {
            is_odd = !is_odd;
        }
        let mut operand = self.primary()?;
        while self.sees(".") || self.sees("[") || self.sees("{") {
            operand = match self.peek(0) {
                Token::Symbol(".") => self.member(operand),
                Token::Symbol("[") => self.index(operand),
                _ => self.message(operand),
            }?;
        }
        if is_odd { tree(at, Kind::Call(name), vec![operand]) } else { Ok(operand) }
    }

    fn member(&mut self, operand: Expr<'t>) -> Parsed<'t> {
        let at = self.at();
        self.position += 1;
        let is_optional = self.eat("?");
        let is_plain = matches!(self.peek(0), Token::Name(_));
        let (name, children) = (self.field()?, vec![operand]);
        match is_optional {
            true => tree(at, Kind::OptionalSelect(name), children),
            false if is_plain && self.sees("(") => self.call(Kind::Method(name), children),
            false => tree(at, Kind::Select(name), children),
        }
    }

    fn field(&mut self) -> Result<&'t str, Fault> {
        let (Token::Name(name) | Token::Quoted(name)) = *self.peek(0) else {
            return self.unexpected("IDENTIFIER");
        };
        self.position += 1;
        Ok(name)
    }

    fn index(&mut self, operand: Expr<'t>) -> Parsed<'t> {
        let at = self.at();
        self.position += 1;
        let kind = if self.eat("?") { Kind::OptionalIndex } else { Kind::Index };
        let key = self.expression()?;
        self.expect("]")?;
        tree(at, kind, vec![operand, key])
    }

    fn call(&mut self, kind: Kind<'t>, mut arguments: Vec<Expr<'t>>) -> Parsed<'t> {
        let at = self.at();
        self.position += 1;
        let mut has_more = !self.sees(")");
        while has_more {
            arguments.push(self.expression()?);
            has_more = self.eat(",");
        }
        self.expect(")")?;
        tree(at, kind, arguments)
    }

    fn message(&mut self, name: Expr<'t>) -> Parsed<'t> {
        match name.dotted_name() {
            Some(_) => self.collection(Kind::Message, vec![name]),
            None => self.unexpected("an operator"),
        }
    }

    /// Parses a list, a map or the fields of a message, from the opening bracket on.
    fn collection(&mut self, kind: Kind<'t>, mut children: Vec<Expr<'t>>) -> Parsed<'t> {
        let at = self.at();
        self.position += 1;
        let end = if matches!(kind, Kind::List) { "]" } else { "}" };
        let mut has_more = !self.eat(",");
        while has_more && !self.sees(end) {
            let is_optional = self.eat("?");
            let mut first = match kind {
                Kind::Message => self.field_name(),
                _ => self.expression(),
            }?;
            first.is_optional = is_optional;
            children.push(first);
            if end == "}" {
                self.expect(":")?;
                children.push(self.expression()?);
            }
            has_more = self.eat(",");
        }
        self.expect(end)?;
        tree(at, kind, children)
    }

    fn field_name(&mut self) -> Parsed<'t> {
        literal(self.at(), Value::string(self.field()?))
    }

    fn primary(&mut self) -> Parsed<'t> {
        match self.peek(0) {
            Token::Symbol("(") => {
                self.position += 1;
                let inner = self.expression()?;
                self.expect(")").map(|()| inner)
            }
            Token::Symbol("[") => self.collection(Kind::List, Vec::new()),
            Token::Symbol("{") => self.collection(Kind::Map, Vec::new()),
            Token::Symbol(".") | Token::Name(_) => self.name(),
            _ => self.constant(),
        }
    }

    fn name(&mut self) -> Parsed<'t> {
        let (at, is_global) = (self.at(), self.eat("."));
        let Token::Name(name) = *self.peek(0) else { return self.unexpected("IDENTIFIER") };
        if is_reserved(name) {
            return fault(at, format!("reserved identifier: {name}"));
        }
        self.position += 1;
        if self.sees("(") {
            return self.call(Kind::Call(name), Vec::new());
        }
        tree(at, if is_global { Kind::GlobalName(name) } else { Kind::Name(name) }, Vec::new())
    }

    fn constant(&mut self) -> Parsed<'t> {
        let (at, is_negative) = (self.at(), self.sees_negative_number() && self.eat("-"));
        let value = match self.peek(0) {
            Token::Digits(digits) => {
                let int = i128::from(*digits) * if is_negative { -1 } else { 1 };
                Value::Int(int.try_into().or_else(|_| fault(at, "invalid int literal"))?)
            }
            Token::Literal(Value::Double(double)) if is_negative => Value::Double(-double),
            Token::Literal(value) => value.clone(),
            _ => return self.unexpected("an expression"),
        };
        self.position += 1;
        literal(at, value)
    }
}
