//! The expressions of APPLY and FILTER.

use std::cmp::Ordering;

use ringfort_resp::error::Error;
use ringfort_resp::text::number::parse_double;

use super::functions::{self, Function};
use crate::text::{unescaped, word_len};
use crate::value::{Row, Value};
use crate::words::{invalid, is, shown};

const NODES_MAX: usize = 16_384;

/// This bounds the recursion of parsing, evaluating and dropping an expression.
const DEPTH_MAX: usize = 64;

const ARGUMENTS_BYTES_MAX: usize = 8 << 20;
const TOO_LARGE: Error = Error::new("ERR the arguments of a function are limited to 8 MiB");

/// A parsed expression. Its properties are resolved to the columns of a row.
#[derive(Clone)]
pub enum Expression {
    Literal(Value),
    /// A column, and its name.
    Property(usize, String),
    Not(Box<Expression>),
    /// Operators of one precedence, which are applied from left to right.
    Chain(Box<Expression>, Vec<(&'static str, Expression)>),
    Call(&'static Function, Vec<Expression>),
}

/// The binary operators, from the loosest. `!` applies to a whole comparison.
const LEVELS: [&[&str]; 6] =
    [&["||"], &["&&"], &["==", "!=", "<=", ">=", "<", ">"], &["+", "-"], &["*", "/", "%"], &["^"]];
const COMPARISON: usize = 2;
const POWER: usize = 5;

/// Returns the column of a property.
pub type Resolve<'a> = &'a mut dyn FnMut(&str) -> Result<usize, Error>;

struct Parser<'a> {
    text: &'a [u8],
    rest: &'a [u8],
    resolve: Resolve<'a>,
    nodes: usize,
    depth: usize,
}

impl Parser<'_> {
    fn accept(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.starts_with(token.as_bytes()) && self.rest.split_off(..token.len()).is_some()
    }

    fn error(&self) -> Error {
        invalid(format!(
            "Syntax error at offset {} near '{}'",
            self.text.len() - self.rest.len(),
            shown(self.rest)
        ))
    }

    fn nested(&mut self, level: usize) -> Result<Expression, Error> {
        self.depth += 1;
        let expression = if self.depth > DEPTH_MAX {
            Err(invalid("ERR the expression is nested too deeply"))
        } else {
            self.level(level)
        };
        self.depth -= 1;
        expression
    }

    fn level(&mut self, level: usize) -> Result<Expression, Error> {
        let Some(operators) = LEVELS.get(level) else { return self.atom() };
        let first = self.level(level + 1)?;
        let mut rest = Vec::new();
        while let Some(operator) = operators.iter().find(|operator| self.accept(operator)) {
            let operand = if level == POWER { self.nested(level)? } else { self.level(level + 1)? };
            rest.push((*operator, operand));
        }
        Ok(if rest.is_empty() { first } else { Expression::Chain(Box::new(first), rest) })
    }

    fn word(&mut self) -> Vec<u8> {
        unescaped(self.rest.split_off(..word_len(self.rest)).unwrap_or_default())
    }

    fn atom(&mut self) -> Result<Expression, Error> {
        self.nodes += 1;
        if self.nodes > NODES_MAX {
            return Err(invalid("ERR the expression is too long"));
        }
        if self.accept("!") {
            return Ok(Expression::Not(Box::new(self.nested(COMPARISON)?)));
        }
        if self.accept("(") {
            let inner = self.nested(0)?;
            return if self.accept(")") { Ok(inner) } else { Err(self.error()) };
        }
        if self.accept("@") {
            let name = String::from_utf8_lossy(&self.word()).into_owned();
            return Ok(Expression::Property((self.resolve)(&name)?, name));
        }
        match self.rest {
            [quote @ (b'"' | b'\''), text @ ..] => {
                let mut len = 0;
                while *text.get(len).ok_or_else(|| self.error())? != *quote {
                    len += if text[len] == b'\\' { 2 } else { 1 };
                }
                self.rest = &text[len + 1..];
                Ok(Expression::Literal(Value::text(unescaped(&text[..len]))))
            }
            [first, ..] if first.is_ascii_alphabetic() => self.call(),
            _ => self.number(),
        }
    }

    fn number(&mut self) -> Result<Expression, Error> {
        let text = self.rest;
        let is_part = |at: &usize| match text[*at] {
            b'-' | b'+' => *at == 0 || matches!(text[at - 1], b'e' | b'E'),
            byte => byte.is_ascii_alphanumeric() || byte == b'.',
        };
        let len = (0..text.len()).take_while(is_part).count();
        let number = parse_double(&text[..len]).ok_or_else(|| self.error())?;
        self.rest = &text[len..];
        Ok(Expression::Literal(Value::Number(number)))
    }

    fn call(&mut self) -> Result<Expression, Error> {
        let name = self.word();
        if !self.accept("(") {
            if is(&name, "null") {
                return Ok(Expression::Literal(Value::Null));
            }
            if is(&name, "inf") {
                return Ok(Expression::Literal(Value::Number(f64::INFINITY)));
            }
            return Err(invalid(format!("Unknown symbol '{}'", shown(&name))));
        }
        let mut arguments = Vec::new();
        while !self.accept(")") {
            if !arguments.is_empty() && !self.accept(",") {
                return Err(self.error());
            }
            arguments.push(self.nested(0)?);
        }
        Ok(Expression::Call(functions::find(&name, arguments.len())?, arguments))
    }
}

impl Expression {
    /// Parses `text`, and calls `resolve` for each `@property`. Fails for invalid syntax, for an
    /// unknown function, if `resolve` fails, and beyond 16,384 operands or 64 levels of nesting.
    pub fn parse(text: &str, resolve: Resolve) -> Result<Expression, Error> {
        let text = text.as_bytes();
        let mut parser =
            Parser { text, rest: text, resolve: &mut |name| resolve(name), nodes: 0, depth: 0 };
        let expression = parser.level(0)?;
        if parser.rest.trim_ascii().is_empty() { Ok(expression) } else { Err(parser.error()) }
    }

    /// Computes the value for `row`. Fails if a needed property is missing, if an operand of
    /// arithmetic is not a number, or if a function fails. `&&` and `||` short-circuit.
    pub fn evaluate(&self, row: &Row) -> Result<Value, Error> {
        match self {
            Expression::Literal(value) => Ok(value.clone()),
            Expression::Property(column, name) => match row.get(*column) {
                Value::Missing => Err(Error::text(format!(
                    "Could not find the value for a parameter name, consider using EXISTS if applicable for {name}"
                ))),
                value => Ok(value.clone()),
            },
            Expression::Not(operand) => Ok(Value::boolean(!operand.evaluate(row)?.is_true())),
            Expression::Chain(first, rest) => rest.iter().try_fold(
                first.evaluate(row)?,
                |left, (operator, right)| match *operator {
                    "||" => Ok(Value::boolean(left.is_true() || right.evaluate(row)?.is_true())),
                    "&&" => Ok(Value::boolean(left.is_true() && right.evaluate(row)?.is_true())),
                    _ => operate(operator, &left, &right.evaluate(row)?),
                },
            ),
            // These two do not evaluate all their arguments.
            Expression::Call(function, arguments) => match (function.name, &arguments[..]) {
                ("exists", [Expression::Property(column, _)]) => {
                    Ok(Value::boolean(!row.get(*column).is_absent()))
                }
                ("case", [test, then, otherwise]) => {
                    let chosen = if test.evaluate(row)?.is_true() { then } else { otherwise };
                    chosen.evaluate(row)
                }
                _ => {
                    let mut bytes = 0;
                    let values = arguments.iter().map(|argument| {
                        let value = argument.evaluate(row)?;
                        bytes += value.memory_bytes();
                        if bytes > ARGUMENTS_BYTES_MAX { Err(TOO_LARGE) } else { Ok(value) }
                    });
                    (function.run)(&values.collect::<Result<Vec<_>, _>>()?)
                }
            },
        }
    }
}

fn operate(operator: &str, left: &Value, right: &Value) -> Result<Value, Error> {
    let numbers = left.to_number().zip(right.to_number());
    if LEVELS[COMPARISON].contains(&operator) {
        let order = match (left, right, numbers) {
            (Value::Number(_), _, Some((one, other)))
            | (_, Value::Number(_), Some((one, other))) => one.partial_cmp(&other),
            _ if std::mem::discriminant(left) == std::mem::discriminant(right) => {
                Some(left.compare(right))
            }
            _ => None,
        };
        return Ok(Value::boolean(match order {
            None => operator == "!=",
            Some(Ordering::Less) => matches!(operator, "<" | "<=" | "!="),
            Some(Ordering::Equal) => matches!(operator, "==" | "<=" | ">="),
            Some(Ordering::Greater) => matches!(operator, ">" | ">=" | "!="),
        }));
    }
    let (one, other) = numbers.ok_or(Error::new("Could not convert value to a number"))?;
    Ok(Value::Number(match operator {
        "+" => one + other,
        "-" => one - other,
        "*" => one * other,
        "/" => one / other,
        "%" => one % other,
        _ => one.powf(other),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators_and_functions_give_the_documented_values() {
        let row = Row::of(vec![Value::text("15"), Value::Missing]);
        for (text, wanted) in [
            ("1 + 2 * 3 - -4 / 2", "9"),
            ("2 ^ 3 ^ 2 % 500", "12"),
            ("@n == 15 && !(@n < 1e1) || @gone", "1"),
            ("case(exists(@gone), @gone, 'no')", "no"),
            ("format('%s%%', upper(substr('abcdef', -3, 2)))", "DE%"),
            ("timefmt(month(1700000000), '%F %T')", "2023-11-01 00:00:00"),
            ("parsetime('1970-01-02', '%Y-%m-%d') + dayofweek(0)", "86404"),
            ("1 / 3", "0.333333333333"),
        ] {
            let expression =
                Expression::parse(text, &mut |name| Ok(usize::from(name != "n"))).unwrap();
            assert_eq!(
                str::from_utf8(&expression.evaluate(&row).unwrap().to_text()),
                Ok(wanted),
                "{text}"
            );
        }
    }
}
