//! Parses a query's operators and text. The dialects differ in precedence, from tight to loose:
//!
//! | dialect | order |
//! | --- | --- |
//! | 1 | adjacent plain words; union; `@field:`; intersection; `-` and `~` |
//! | 2 and later | `@field:`; `-` and `~`; intersection; union |
//!
//! Redis's grammars have exceptions, on which results depend. In dialect 1, the operand of `-` ends
//! before `-`, `~` or a phrase, that of `~` before `~`, and a list of words before a number. In
//! dialect 2, the operand of all three prefixes includes the patterns, numbers and parameters that
//! follow it, and `a|b|c @f:d` means `(a|b|c) @f:d` if the union has three or more texts.
//!
//! Stop words are dropped, and so are operators left without operands. A stop word in quotes or in
//! a parameter matches nothing instead, so that it does not remove a filter.

use ringfort_resp::error::Error;

use super::scanner::Scanner;
use super::{Node, Parameters, Proximity, Query, Scope, Test, parameter};
use crate::schema::Definition;
use crate::text::pattern::Pattern;
use crate::text::{self, Language, lower_case, unescaped, word_len};
use crate::words::{invalid, unsupported};

/// The limit of a query's text, and also of all the parameters' values that it refers to.
const BYTES_MAX: usize = 1 << 20;

/// Bounds the recursion of the parser.
const DEPTH_MAX: usize = 128;

/// A fuzzy word has one `%` on each side for each edit that it allows.
const FUZZY_DISTANCE_MAX: usize = 3;

/// The words are split at other bytes than the definition says, so a query would find other ones.
const OWN_PUNCTUATION: &str =
    "ERR PUNCTUATION is not supported. To search for words, create the index again without it";

/// A recursive descent parser for one query.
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
    field_clauses: usize,
}

/// `None` is a part of the query that has been dropped, such as a stop word.
pub(super) type Parsed = Result<Option<Node>, Error>;

fn check_size(bytes: usize) -> Result<(), Error> {
    if bytes > BYTES_MAX { Err(invalid("ERR the query is longer than 1 MiB")) } else { Ok(()) }
}

impl Query {
    /// Parses `text`. An empty query matches nothing. Fails for invalid syntax, for an unknown
    /// parameter, for an unknown field after dialect 1, for more than 1 MiB of text or of parameter
    /// values, and for more than 128 levels of nesting.
    pub fn parse(
        text: &[u8],
        definition: &Definition,
        parameters: &Parameters,
        dialect: usize,
        keeps_stop_words: bool,
        language: Language,
    ) -> Result<Query, Error> {
        check_size(text.len())?;
        let scanner = Scanner::new(text);
        let is_dialect_1 = dialect == 1;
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
            field_clauses: 0,
        };
        let root = match parser.peek() {
            None => None,
            Some(_) => parser.expression(&None)?,
        };
        let has_knn = !is_dialect_1 && parser.scanner.accept_all(&["=>", "["]);
        let nearest = if has_knn { Some(parser.knn_clause()?) } else { None };
        if parser.peek().is_some() {
            return Err(parser.scanner.syntax_error());
        }
        let root = root.unwrap_or(if has_knn { Test::All } else { Test::Nothing }.into());
        Ok(Query { root, nearest, yields: parser.yields })
    }
}

/// Whether dialect 2 adds the operand at `next` to that of a preceding `-`, `~` or `@field:`.
fn binds_tightly(next: Scanner) -> bool {
    next.is_at_number()
        || next.is_at_affix()
        || matches!(next.rest(), [b'%' | b'$', ..] | [b'w', b'\'', ..])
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
        let clauses = self.field_clauses;
        let mut nodes = vec![self.intersection(scope, |_| true)?];
        while self.accept_bar() {
            let is_list_of_texts = nodes.len() >= 2 && self.field_clauses == clauses;
            let continues: fn(Scanner) -> bool =
                if is_list_of_texts { |next| next.rest()[0] != b'@' } else { |_| true };
            nodes.push(self.intersection(scope, continues)?);
            if self.peek() == Some(b'@') {
                let operands = vec![joined(nodes, Test::Or), self.intersection(scope, |_| true)?];
                nodes = vec![joined(operands, all_of)];
            }
        }
        Ok(joined(nodes, Test::Or))
    }

    fn accept_bar(&mut self) -> bool {
        self.peek() == Some(b'|') && self.scanner.accept("|")
    }

    /// Parses a union of dialect 1.
    fn word_lists(&mut self, scope: &Scope) -> Parsed {
        let mut nodes = vec![self.word_list(scope)?];
        while self.accept_bar() {
            nodes.push(self.word_list(scope)?);
        }
        Ok(joined(nodes, Test::Or))
    }

    /// Parses one operand, and more while `continues` accepts the text that they start.
    fn intersection(&mut self, scope: &Scope, continues: fn(Scanner) -> bool) -> Parsed {
        let mut nodes = Vec::new();
        while nodes.is_empty()
            || self.peek().is_some_and(|byte| !b")|=".contains(&byte)) && continues(self.scanner)
        {
            let node = if self.is_dialect_1 { self.word_lists(scope)? } else { self.unary(scope)? };
            nodes.push(node);
        }
        Ok(joined(nodes, all_of))
    }

    fn word_list(&mut self, scope: &Scope) -> Parsed {
        let is_at_word = |parser: &mut Self| {
            parser.peek().is_some()
                && word_len(parser.scanner.rest()) > 0
                && !parser.scanner.is_at_affix()
        };
        let is_list = is_at_word(self);
        let mut nodes = vec![self.unary(scope)?];
        while is_list && is_at_word(self) && (nodes.len() < 2 || !self.scanner.is_at_number()) {
            nodes.push(self.unary(scope)?);
        }
        Ok(joined(nodes, all_of))
    }

    fn unary(&mut self, scope: &Scope) -> Parsed {
        let is_negation = match self.peek() {
            Some(b'-') if self.scanner.number_len() == 0 => true,
            Some(b'~') => false,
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
        let continues: fn(Scanner) -> bool = match (self.is_dialect_1, is_negation) {
            (true, true) => |next| !b"-~\"".contains(&next.rest()[0]),
            (true, false) => |next| next.rest()[0] != b'~',
            (false, _) => binds_tightly,
        };
        let child = self.nested(|parser| parser.intersection(scope, continues))?;
        Ok(child.map(|child| match child.test {
            // Its words then add to the score.
            Test::Not(inner) if is_negation => *inner,
            _ if is_negation => Test::Not(Box::new(child)).into(),
            _ => Test::Optional(Box::new(child)).into(),
        }))
    }

    fn atom(&mut self, scope: &Scope) -> Parsed {
        let first = self.peek();
        if self.scanner.accept("(") {
            let node = self.expression(scope)?;
            self.peek();
            self.scanner.expect(")")?;
            return Ok(node);
        }
        if first == Some(b'@') && (scope.is_none() || self.is_dialect_1) {
            self.field_clauses += 1;
            return self.field_clause(scope);
        }
        if !self.is_dialect_1 && self.scanner.accept_all(&["ismissing", "("]) {
            self.field_clauses += 1;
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
        self.intersection(scope, if self.is_dialect_1 { |_| false } else { binds_tightly })
    }

    fn value_of(&mut self, name: &[u8]) -> Result<&'a [u8], Error> {
        let value = parameter(self.parameters, name)?;
        self.parameter_bytes += value.len();
        check_size(self.parameter_bytes)?;
        Ok(value)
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
        if self.is_dialect_1 || !ahead.accept_adjacent("w") {
            return Ok(None);
        }
        let Some(text) = ahead.quoted() else { return Ok(None) };
        self.scanner = ahead;
        let text = text.strip_prefix(b"$").map_or(Ok(text), |name| self.value_of(name))?;
        // A glob's brackets have no meaning here.
        let mut pattern = Vec::new();
        let mut is_escaped = false;
        for &byte in text {
            if byte == b'[' && !is_escaped {
                pattern.push(b'\\');
            }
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
        if self.definition.has_own_punctuation {
            return Err(invalid(OWN_PUNCTUATION));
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
        let distance =
            (0..FUZZY_DISTANCE_MAX).take_while(|_| self.scanner.accept_adjacent("%")).count();
        let has_star_before = distance == 0 && self.scanner.accept_adjacent("*");
        let is_parameter = !self.is_dialect_1 && self.scanner.rest().starts_with(b"$");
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
            let proximity = match &words[..] {
                [word] if !text::has_inner_punctuation(word) => Proximity::WORD,
                _ => Proximity::PHRASE,
            };
            let terms: Vec<_> =
                words.into_iter().flat_map(|word| language.terms(word)).filter(is_kept).collect();
            let count = terms.len();
            let nodes = (1..).zip(terms).map(|(number, term)| {
                let is_open_before = has_star_before && number == 1;
                let is_open_after = has_star_after && number == count;
                node(Pattern::affix(is_open_before, term, is_open_after), false)
            });
            let phrase = |children| Test::And { children, proximity };
            joined(nodes.collect(), phrase).or(Some(Test::Nothing.into()))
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
                if is_parameter || is_kept(&word) {
                    node(Pattern::Exact(word), true)
                } else {
                    None
                }
            }
            (pattern, _) => node(pattern, false),
        })
    }
}

/// Fails for a search for the empty string, unless the field has INDEXEMPTY.
pub(super) fn check_empty(is_indexed: bool) -> Result<(), Error> {
    const TEXT: &str =
        "Use `INDEXEMPTY` in field creation in order to index and query for empty strings";
    if is_indexed { Ok(()) } else { Err(invalid(TEXT)) }
}
