//! Parses a path in Valkey's syntax.
//!
//! Valkey parses while it searches, so it accepts any text after a step that selects nothing. A
//! path therefore ends with [`Step::Unknown`] where this parser stops, and fails only if a search
//! gets there. The parser may accept what Valkey rejects, which is never replicated.

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::value::{Kind, Value};

/// These bound the stack of the parser and of the search.
const STEPS_MAX: usize = 300;
const PARENTHESES_NESTED_MAX: usize = 50;
/// Valkey's arithmetic on longer indexes can overflow.
const INDEX_DIGITS_MAX: usize = 9;

/// One selector of a path. Negative indexes and bounds count from the end.
pub enum Step<'a> {
    Name(Cow<'a, str>),
    Names(Vec<Cow<'a, str>>),
    Index(i64),
    Indexes(Vec<i64>),
    /// The elements from `start` to before `end`. `stride` is not 0, and goes backwards if it is
    /// negative.
    Slice {
        start: i64,
        end: i64,
        stride: i64,
    },
    /// `*`: every element or member.
    All,
    /// The value itself and all its descendants, if they are containers.
    Descend,
    /// The elements of an array that pass, or any other value if it passes itself.
    Filter(Filter<'a>),
    /// The rest of the path, which this parser cannot read with certainty.
    Unknown,
}

/// Alternatives, each of which is a list of conditions that must all hold.
pub type Filter<'a> = Vec<Vec<Condition<'a>>>;

/// One operand of `&&` in a filter.
pub enum Condition<'a> {
    /// A filter in parentheses.
    Group(Filter<'a>),
    /// The candidate is an object with this member.
    Has(Cow<'a, str>),
    Compare(Subject<'a>, Test<'a>),
}

/// What a condition looks at in a candidate.
pub enum Subject<'a> {
    Itself,
    Member(Cow<'a, str>),
    /// The element at an index of a member, or any element.
    Element(Cow<'a, str>, Option<i64>),
}

/// The operator and the operand of a comparison, as if the subject came first.
pub struct Test<'a> {
    /// The orders of the subject and the operand that pass.
    pub orders: &'static [Ordering],
    pub operand: Operand<'a>,
}

/// The value that a subject is compared with.
pub enum Operand<'a> {
    Literal(Value),
    /// A path from the root. It must select exactly one value.
    Path(Vec<Step<'a>>),
}

/// Parses a path. It never fails, but the result may end with [`Step::Unknown`].
pub fn steps(path: &str) -> Vec<Step<'_>> {
    // Valkey ends a path at a zero byte.
    if path.contains('\0') {
        return vec![Step::Unknown];
    }
    let after_root =
        path.strip_prefix('$').or(path.strip_prefix('.').filter(|rest| rest.is_empty()));
    let mut parser = Parser { rest: after_root.unwrap_or(path), depth: 0 };
    let mut steps = Vec::new();
    while !parser.rest.is_empty() {
        let follows_star = path[..path.len() - parser.rest.len()].ends_with('*');
        if steps.len() > STEPS_MAX || parser.step(&mut steps, follows_star).is_none() {
            // What follows a wildcard can change its meaning.
            steps.pop_if(|step| matches!(step, Step::All));
            steps.push(Step::Unknown);
            break;
        }
    }
    steps
}

struct Parser<'a> {
    rest: &'a str,
    depth: usize,
}

impl<'a> Parser<'a> {
    fn eat(&mut self, token: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(token) else { return false };
        self.rest = rest;
        true
    }

    fn eat_spaced(&mut self, token: &str) -> bool {
        self.skip_spaces();
        self.eat(token)
    }

    fn expect(&mut self, token: &str) -> Option<()> {
        if self.eat_spaced(token) { Some(()) } else { None }
    }

    fn skip_spaces(&mut self) {
        self.rest = self.rest.trim_start_matches(' ');
    }

    fn take_while(&mut self, accepts: impl Fn(char) -> bool) -> &'a str {
        let len = self.rest.find(|character| !accepts(character)).unwrap_or(self.rest.len());
        let (taken, rest) = self.rest.split_at(len);
        self.rest = rest;
        taken
    }

    fn step(&mut self, steps: &mut Vec<Step<'a>>, follows_star: bool) -> Option<()> {
        let is_first = steps.is_empty();
        if self.eat("..") {
            steps.push(Step::Descend);
        } else if !self.eat(".") && !self.rest.starts_with('[') && !is_first {
            return None;
        }
        // In these places, Valkey may take `$` for the root.
        let may_restart = follows_star || matches!(steps.last(), Some(Step::Descend));
        let step = if self.eat("[") {
            let step = self.bracketed()?;
            self.expect("]")?;
            // `[*][?…]` is the filter alone.
            let is_filter = matches!(step, Step::All) && self.eat("[?");
            if is_filter {
                let filter = self.filter_step()?;
                self.expect("]")?;
                filter
            } else {
                step
            }
        } else if self.eat("*") {
            // So is `*[?…]`.
            let is_filter = self.eat("[?") || self.eat(".[?");
            if is_filter {
                let filter = self.filter_step()?;
                if !self.eat("]") {
                    return None;
                }
                filter
            } else {
                Step::All
            }
        } else if self.rest.starts_with('$') && may_restart {
            return None;
        } else {
            Step::Name(self.bare_name()?.into())
        };
        steps.push(step);
        Some(())
    }

    fn bare_name(&mut self) -> Option<&'a str> {
        let name = self.take_while(|character| !".[]()<>=!'\" |&".contains(character));
        if name.is_empty() { None } else { Some(name) }
    }

    fn bracketed(&mut self) -> Option<Step<'a>> {
        if self.eat_spaced("*") {
            return Some(Step::All);
        }
        if self.eat("?") {
            return self.filter_step();
        }
        if self.rest.starts_with(['\'', '"']) {
            let mut names = vec![self.quoted_name()?];
            while self.eat_spaced(",") {
                names.push(self.later_name()?);
            }
            return Some(if names.len() == 1 {
                Step::Name(names.pop()?)
            } else {
                Step::Names(names)
            });
        }
        let first = if self.rest.starts_with(':') { 0 } else { self.index()? };
        if self.eat_spaced(":") {
            let end = self.optional_index(i64::MAX)?;
            let stride = if self.eat_spaced(":") { self.optional_index(1)? } else { 1 };
            if stride == 0 {
                return None;
            }
            return Some(Step::Slice { start: first, end, stride });
        }
        let mut indexes = Vec::new();
        while self.eat_spaced(",") {
            indexes.push(self.index()?);
        }
        if indexes.is_empty() {
            return Some(Step::Index(first));
        }
        indexes.insert(0, first);
        Some(Step::Indexes(indexes))
    }

    fn index(&mut self) -> Option<i64> {
        self.skip_spaces();
        let text = self.take_while(|it| it.is_ascii_digit() || it == '-' || it == '+');
        let digits = text.trim_start_matches(['-', '+']);
        if digits.len() > INDEX_DIGITS_MAX {
            return None;
        }
        text.parse().ok()
    }

    fn optional_index(&mut self, default: i64) -> Option<i64> {
        self.skip_spaces();
        if self.rest.starts_with([':', ']']) { Some(default) } else { self.index() }
    }

    /// Takes a string with its quotation marks. It ends at the first one after no backslash.
    fn quoted(&mut self) -> Option<&'a str> {
        let bytes = self.rest.as_bytes();
        let quote = *bytes.first().filter(|byte| matches!(byte, b'\'' | b'"'))?;
        let end = bytes.windows(2).position(|pair| pair[1] == quote && pair[0] != b'\\')? + 2;
        let (quoted, rest) = self.rest.split_at(end);
        self.rest = rest;
        Some(quoted)
    }

    fn quoted_name(&mut self) -> Option<Cow<'a, str>> {
        let quoted = self.quoted()?;
        if quoted.starts_with('"') {
            return serde_json::from_str::<String>(quoted).ok().map(Cow::Owned);
        }
        let mut rest = &quoted[1..quoted.len() - 1];
        let mut name = Cow::Borrowed("");
        while let Some((plain, escaped)) = rest.split_once('\\') {
            let known = escaped.chars().next().and_then(|letter| "\\'tbfnr".find(letter));
            name += plain;
            name += known.map_or("\\", |at| &"\\'\t\x08\x0c\n\r"[at..=at]);
            rest = &escaped[usize::from(known.is_some())..];
        }
        Some(name + rest)
    }

    /// Takes a name in a place where Valkey may drop the spaces at its start.
    fn later_name(&mut self) -> Option<Cow<'a, str>> {
        self.skip_spaces();
        self.quoted_name().filter(|name| !name.starts_with(' '))
    }

    fn filter_step(&mut self) -> Option<Step<'a>> {
        self.expect("(")?;
        self.group().map(Step::Filter)
    }

    /// Takes a filter and its closing parenthesis.
    fn group(&mut self) -> Option<Filter<'a>> {
        self.depth += 1;
        let mut alternatives = Vec::new();
        let mut conditions = Vec::new();
        while self.depth <= PARENTHESES_NESTED_MAX {
            conditions.push(self.condition()?);
            if !self.eat_spaced("&&") {
                alternatives.push(std::mem::take(&mut conditions));
                if !self.eat("||") {
                    self.depth -= 1;
                    return if self.eat(")") { Some(alternatives) } else { None };
                }
            }
        }
        None
    }

    fn condition(&mut self) -> Option<Condition<'a>> {
        if self.eat_spaced("(") {
            return self.group().map(Condition::Group);
        }
        if !self.eat("@") {
            let (subject, test) = self.reversed_comparison()?;
            return Some(Condition::Compare(subject, test));
        }
        let subject = self.subject()?;
        Some(match subject {
            Subject::Member(name) if self.eat("[?(") => {
                let test = if self.eat("@") {
                    self.test()?
                } else {
                    let (Subject::Itself, test) = self.reversed_comparison()? else { return None };
                    test
                };
                self.expect(")]")?;
                Condition::Compare(Subject::Element(name, None), test)
            }
            Subject::Member(name) if self.rest.trim_start().starts_with([')', '&', '|']) => {
                Condition::Has(name)
            }
            subject => Condition::Compare(subject, self.test()?),
        })
    }

    /// Takes what follows `@`.
    fn subject(&mut self) -> Option<Subject<'a>> {
        let name = if self.eat(".[") || self.eat("[") {
            let name = self.later_name()?;
            self.expect("]")?;
            name
        } else if self.eat(".") {
            self.bare_name()?.into()
        } else {
            return Some(Subject::Itself);
        };
        if self.rest.starts_with("[?") || !self.eat("[") {
            return Some(Subject::Member(name));
        }
        let index = self.index()?;
        if self.eat("]") { Some(Subject::Element(name, Some(index))) } else { None }
    }

    fn test(&mut self) -> Option<Test<'a>> {
        Some(Test { orders: self.operator(false)?, operand: self.operand()? })
    }

    /// Takes a comparison with the operand first.
    fn reversed_comparison(&mut self) -> Option<(Subject<'a>, Test<'a>)> {
        // Valkey drops the spaces after the first character.
        if self.rest.as_bytes().get(1) == Some(&b' ') && self.rest.starts_with(['\'', '"']) {
            return None;
        }
        let test = Test { operand: self.operand()?, orders: self.operator(true)? };
        self.expect("@")?;
        Some((self.subject()?, test))
    }

    fn operator(&mut self, is_reversed: bool) -> Option<&'static [Ordering]> {
        use Ordering::{Equal, Greater, Less};
        const OPERATORS: [(&str, [&[Ordering]; 2]); 6] = [
            ("==", [&[Equal], &[Equal]]),
            ("!=", [&[Less, Greater], &[Less, Greater]]),
            ("<=", [&[Less, Equal], &[Greater, Equal]]),
            (">=", [&[Greater, Equal], &[Less, Equal]]),
            ("<", [&[Less], &[Greater]]),
            (">", [&[Greater], &[Less]]),
        ];
        let (_, orders) = OPERATORS.into_iter().find(|(token, _)| self.eat_spaced(token))?;
        Some(orders[usize::from(is_reversed)])
    }

    fn operand(&mut self) -> Option<Operand<'a>> {
        self.skip_spaces();
        let text = if self.rest.starts_with('$') {
            let path = self.take_while(|it| !"()<>=! |&".contains(it));
            return Some(Operand::Path(steps(path)));
        } else if self.rest.starts_with('\'') {
            let quoted = self.quoted()?;
            if quoted.contains(|character: char| character < ' ' || character == '\\') {
                return None;
            }
            let string = &quoted.as_bytes()[1..quoted.len() - 1];
            return Some(Operand::Literal(Value::of(Kind::String(string))));
        } else if self.rest.starts_with('"') {
            self.quoted()?
        } else {
            self.take_while(|it| it.is_ascii_alphanumeric() || "+-.".contains(it))
        };
        crate::parse::parse(text, None).ok().map(Operand::Literal)
    }
}
