//! Parses a query's operators and text. The dialects differ in precedence, from tight to loose:
//!
//! | dialect | order |
//! | --- | --- |
//! | 1 | adjacent plain words; union; intersection; `@field:`; `-` and `~` |
//! | 2 and later | `@field:`; `-` and `~`; intersection; union |
//!
//! A stop word is no node. An operator without operands is none either.

use ringfort_resp::error::Error;

use super::scanner::Scanner;
use super::{Node, Parameters, Proximity, Query, Scope, Test, parameter};
use crate::schema::Definition;
use crate::text::pattern::Pattern;
use crate::text::{self, Language, lower_case, unescaped, word_len};
use crate::words::{invalid, unsupported};

/// The limit of a query's text, and also of all the parameters' values that it refers to.
const BYTES_MAX: usize = 1 << 20;
const DEPTH_MAX: usize = 128;

pub(super) struct Parser<'a> {
    pub scanner: Scanner<'a>,
    pub definition: &'a Definition,
    pub is_dialect_1: bool,
    pub yields: Vec<String>,
    parameters: &'a Parameters<'a>,
    parameter_bytes: usize,
    keeps_stop_words: bool,
    language: Language,
    depth: usize,
}

pub(super) type Parsed = Result<Option<Node>, Error>;

fn check_size(bytes: usize) -> Result<(), Error> {
    if bytes > BYTES_MAX { Err(invalid("ERR the query is longer than 1 MiB")) } else { Ok(()) }
}

impl Query {
    pub fn parse(
        text: &[u8],
        definition: &Definition,
        parameters: &Parameters,
        dialect: usize,
        keeps_stop_words: bool,
        language: Language,
    ) -> Result<Query, Error> {
        check_size(text.len())?;
        let (scanner, is_dialect_1) = (Scanner::new(text), dialect == 1);
        let mut parser = Parser {
            scanner,
            definition,
            parameters,
            is_dialect_1,
            yields: Vec::new(),
            parameter_bytes: 0,
            keeps_stop_words,
            language,
            depth: 0,
        };
        let root = match parser.peek() {
            None => None,
            Some(_) => parser.expression(&None)?,
        };
        let has_knn = !is_dialect_1 && parser.scanner.accept_all(&["=>", "["]);
        let nearest = has_knn.then(|| parser.knn_clause()).transpose()?;
        if parser.peek().is_some() {
            return Err(parser.scanner.syntax_error());
        }
        Ok(Query { root: root.unwrap_or(Test::Nothing.into()), nearest, yields: parser.yields })
    }
}

fn joined(nodes: Vec<Option<Node>>, join: impl FnOnce(Vec<Node>) -> Test) -> Option<Node> {
    let mut nodes: Vec<_> = nodes.into_iter().flatten().collect();
    if nodes.len() > 1 { Some(join(nodes).into()) } else { nodes.pop() }
}

fn all_of(children: Vec<Node>) -> Test {
    // Nested intersections would each get the query's SLOP.
    let flattened = children.into_iter().flat_map(|child| match child.test {
        Test::And { children, proximity }
            if child.weight == 1.0 && proximity == Proximity::default() =>
        {
            children
        }
        _ => vec![child],
    });
    Test::And { children: flattened.collect(), proximity: Proximity::default() }
}

impl<'a> Parser<'a> {
    /// Skips punctuation without a meaning, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        loop {
            let byte = self.scanner.peek()?;
            let rest = self.scanner.rest();
            let is_token = match byte {
                b'\'' => !self.is_dialect_1 && { self.scanner }.quoted().is_some(),
                b'=' => rest.starts_with(b"=>"),
                _ => {
                    b"(){}[]|-~%:;*@$\"".contains(&byte) || word_len(&rest[..rest.len().min(2)]) > 0
                }
            };
            if is_token {
                return Some(byte);
            }
            self.scanner.at += 1;
        }
    }

    fn nested(&mut self, parse: impl FnOnce(&mut Self) -> Parsed) -> Parsed {
        if self.depth == DEPTH_MAX {
            return Err(invalid(format!(
                "ERR the query is nested more than {DEPTH_MAX} levels deep"
            )));
        }
        self.depth += 1;
        let node = parse(self);
        self.depth -= 1;
        node
    }

    fn expression(&mut self, scope: &Scope) -> Parsed {
        match self.is_dialect_1 {
            true => self.intersection(scope, b""),
            false => self.union(|parser| parser.intersection(scope, b"")),
        }
    }

    fn union(&mut self, mut operand: impl FnMut(&mut Self) -> Parsed) -> Parsed {
        let mut nodes = vec![operand(self)?];
        while self.peek() == Some(b'|') && self.scanner.accept("|") {
            nodes.push(operand(self)?);
        }
        Ok(joined(nodes, Test::Or))
    }

    /// Parses operands until one would start with any of `ends`.
    fn intersection(&mut self, scope: &Scope, ends: &[u8]) -> Parsed {
        let mut nodes = Vec::new();
        while nodes.is_empty()
            || self.peek().is_some_and(|it| !b")|=".contains(&it) && !ends.contains(&it))
        {
            nodes.push(match self.is_dialect_1 {
                true => self.union(|parser| parser.word_list(scope))?,
                false => self.unary(scope)?,
            });
        }
        Ok(joined(nodes, all_of))
    }

    fn word_list(&mut self, scope: &Scope) -> Parsed {
        let is_at_word =
            |parser: &mut Self| parser.peek().is_some() && word_len(parser.scanner.rest()) > 0;
        let (is_list, mut nodes) = (is_at_word(self), vec![self.unary(scope)?]);
        while is_list && is_at_word(self) {
            nodes.push(self.unary(scope)?);
        }
        Ok(joined(nodes, all_of))
    }

    fn unary(&mut self, scope: &Scope) -> Parsed {
        let operator = match self.peek() {
            Some(b'-') if self.scanner.number_len() == 0 => Test::Not,
            Some(b'~') => Test::Optional,
            _ => {
                let mut node = self.nested(|parser| parser.atom(scope))?;
                if self.scanner.accept_all(&["=>", "{"]) {
                    let mut ignored = Test::Nothing.into();
                    self.attributes(node.as_mut().unwrap_or(&mut ignored))?;
                }
                return Ok(node);
            }
        };
        self.scanner.at += 1;
        let child = self.nested(|parser| {
            if parser.is_dialect_1 { parser.expression(scope) } else { parser.unary(scope) }
        })?;
        Ok(child.map(|child| operator(Box::new(child)).into()))
    }

    fn atom(&mut self, scope: &Scope) -> Parsed {
        let first = self.peek();
        if self.scanner.accept("(") {
            let node = self.expression(scope)?;
            self.peek();
            return self.scanner.expect(")").map(|()| node);
        }
        if first == Some(b'@') && (scope.is_none() || self.is_dialect_1) {
            return self.field_clause();
        }
        if !self.is_dialect_1 && self.scanner.accept_all(&["ismissing", "("]) {
            return self.missing_clause();
        }
        let mut ahead = self.scanner;
        if ahead.accept("*")
            && !matches!(ahead.rest(), [b'$' | b'"' | b'\'', ..])
            && word_len(ahead.rest()) == 0
        {
            // Dialect 1 has it only as the whole query.
            let is_alone = self.depth == 1 && ahead.peek().is_none();
            if scope.is_some() || self.is_dialect_1 && !is_alone {
                return Err(self.scanner.syntax_error());
            }
            self.scanner = ahead;
            return Ok(Some(Test::All.into()));
        }
        self.text(scope)
    }

    /// Parses what follows `@field:` for TEXT fields.
    pub(super) fn scoped(&mut self, scope: &Scope) -> Parsed {
        if self.is_dialect_1 { self.intersection(scope, b"@-~") } else { self.unary(scope) }
    }

    fn value_of(&mut self, name: &[u8]) -> Result<&'a [u8], Error> {
        let value = parameter(self.parameters, name)?;
        self.parameter_bytes += value.len();
        check_size(self.parameter_bytes).map(|()| value)
    }

    /// Takes `$name` and returns its value, if that follows directly.
    pub(super) fn parameter(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if self.is_dialect_1 || !self.scanner.accept_adjacent("$") {
            return Ok(None);
        }
        let name = self.scanner.word()?;
        Ok(Some(self.value_of(&name)?.to_vec()))
    }

    /// Takes `w'pattern'`, if that follows directly.
    pub(super) fn wildcard(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let mut ahead = self.scanner;
        let text = (!self.is_dialect_1 && ahead.accept_adjacent("w")).then(|| ahead.quoted());
        let Some(text) = text.flatten() else { return Ok(None) };
        self.scanner = ahead;
        let text = text.strip_prefix(b"$").map_or(Ok(text), |name| self.value_of(name))?;
        // A glob's brackets have no meaning here.
        let (mut pattern, mut is_escaped) = (Vec::new(), false);
        for &byte in text {
            pattern.extend((byte == b'[' && !is_escaped).then_some(b'\\'));
            pattern.push(byte);
            is_escaped = byte == b'\\' && !is_escaped;
        }
        Ok(Some(pattern))
    }

    fn text(&mut self, scope: &Scope) -> Parsed {
        let language = self.language;
        if !language.is_supported() {
            return Err(unsupported(&format!("LANGUAGE {}", language.name())));
        }
        let node = |pattern, is_expanded| {
            Some(Node::from(Test::Text {
                pattern,
                scope: scope.clone(),
                is_expanded,
                is_phonetic: true,
            }))
        };
        let is_split = |word: &[u8]| language.terms(word.to_vec()).ne([word]);
        let in_chinese = || unsupported("a wildcard or fuzzy word in Chinese");
        if let Some(pattern) = self.wildcard()? {
            if is_split(&pattern) {
                return Err(in_chinese());
            }
            return Ok(node(Pattern::Wildcard(lower_case(pattern)), false));
        }
        let distance = (0..3).take_while(|_| self.scanner.accept_adjacent("%")).count();
        let has_star_before = distance == 0 && self.scanner.accept_adjacent("*");
        let quoted = self.scanner.quoted();
        let word = lower_case(match (quoted, self.scanner.number_len()) {
            (Some(text), _) => unescaped(text),
            (None, len) if len > word_len(self.scanner.rest()) => self.scanner.take(len).to_vec(),
            _ => self.parameter()?.map_or_else(|| self.scanner.word(), Ok)?,
        });
        if distance > 0 {
            if is_split(&word) {
                return Err(in_chinese());
            }
            self.scanner.expect(&"%%%"[..distance])?;
            return Ok(node(Pattern::Fuzzy(word, distance), false));
        }
        let has_star_after = self.scanner.accept_adjacent("*");
        let pattern = Pattern::affix(has_star_before, word, has_star_after);
        let is_kept = |word: &Vec<u8>| self.keeps_stop_words || !self.definition.is_stop_word(word);
        let phrase_of = |words: Vec<Vec<u8>>| {
            let terms: Vec<_> =
                words.into_iter().flat_map(|word| language.terms(word)).filter(is_kept).collect();
            let count = terms.len();
            let nodes = (1..).zip(terms).map(|(number, term)| {
                node(
                    Pattern::affix(
                        has_star_before && number == 1,
                        term,
                        has_star_after && number == count,
                    ),
                    false,
                )
            });
            joined(nodes.collect(), |children| Test::And { children, proximity: Proximity::PHRASE })
        };
        Ok(match (pattern, quoted) {
            (Pattern::Exact(word), _) if word.is_empty() => {
                let allows = |field: &usize| self.definition.fields[*field].indexes_empty;
                check_empty(scope.as_ref().is_none_or(|fields| fields.iter().any(allows)))?;
                node(Pattern::Exact(word), false)
            }
            (Pattern::Exact(_), Some(phrase)) => phrase_of(
                text::words(phrase).map(|range| text::normalized(&phrase[range])).collect(),
            ),
            (pattern, _) if is_split(pattern.text()) => phrase_of(vec![pattern.text().to_vec()]),
            (Pattern::Exact(word), None) => {
                Some(word).filter(is_kept).and_then(|it| node(Pattern::Exact(it), true))
            }
            (pattern, _) => node(pattern, false),
        })
    }
}

pub(super) fn check_empty(is_indexed: bool) -> Result<(), Error> {
    const TEXT: &str =
        "Use `INDEXEMPTY` in field creation in order to index and query for empty strings";
    if is_indexed { Ok(()) } else { Err(invalid(TEXT)) }
}
