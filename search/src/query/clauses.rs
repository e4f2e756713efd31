//! Parses the parts of a query that concern one field: tags, ranges, areas and vectors.

use std::ops::Bound::{self, Excluded, Included, Unbounded};

use ringfort_collections::geo::cover::Extent;
use ringfort_collections::geo::{Position, Shape};
use ringfort_resp::error::Error;
use ringfort_resp::text::number::{parse_count, parse_double};

use super::parse::{Parsed, Parser, check_empty};
use super::scanner::Scanner;
use super::{Node, Scope, Test, VectorClause, scope_of};
use crate::schema::FieldKind;
use crate::text::pattern::Pattern;
use crate::text::{lower_case, normalized_tag, unescaped};
use crate::words::{choice, invalid, shown, unsupported};

/// Parses a number, which is excluded if it follows `(`.
pub fn numeric_bound(text: &[u8]) -> Result<Bound<f64>, Error> {
    let bound = match text {
        [b'(', number @ ..] => parse_double(number).map(Excluded),
        _ => parse_double(text).map(Included),
    };
    bound.ok_or_else(|| invalid(format!("Invalid numeric value ({})", shown(text))))
}

/// Parses a longitude, a latitude, a radius and its unit.
pub fn geo_area(words: [&[u8]; 4]) -> Result<Shape, Error> {
    /// In meters.
    const UNITS: [(&str, f64); 4] = [("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];
    let [longitude, latitude, radius, unit] = words;
    let center = parse_double(longitude).zip(parse_double(latitude));
    let center = center
        .map(|(longitude, latitude)| Position { longitude, latitude })
        .filter(Position::is_valid);
    let radius = parse_double(radius).filter(|radius| *radius > 0.0 && radius.is_finite());
    Ok(Shape {
        center: center.ok_or_else(|| invalid("Invalid GeoFilter lat/lon"))?,
        extent: Extent::Circle {
            radius: radius.ok_or_else(|| invalid("Invalid GeoFilter radius"))?,
        },
        unit: choice(unit, &UNITS).ok_or_else(|| invalid("Invalid GeoFilter unit"))?,
    })
}

/// Removes the backslashes before punctuation and spaces. A tag keeps any other.
fn unescaped_tag(text: &[u8]) -> Vec<u8> {
    let mut bytes = text.iter().copied().peekable();
    let mut out = Vec::with_capacity(text.len());
    while let Some(byte) = bytes.next() {
        let is_escaped = |next: &u8| {
            byte == b'\\' && (next.is_ascii_punctuation() || next.is_ascii_whitespace())
        };
        out.push(bytes.next_if(is_escaped).unwrap_or(byte));
    }
    out
}

fn invalid_value(name: &[u8], value: &[u8]) -> Error {
    invalid(format!("Invalid value ({}) for `{}`", shown(value), shown(name)))
}

impl Parser<'_> {
    /// Takes a field's name. An unknown field is an error, except in dialect 1.
    fn field(&mut self) -> Result<Option<usize>, Error> {
        self.scanner.peek();
        let start = self.scanner;
        self.scanner.accept("@");
        let field = self.definition.field_named(&self.scanner.word()?);
        if field.is_none() && !self.is_dialect_1 {
            Err(start.error("Unknown field"))
        } else {
            Ok(field)
        }
    }

    /// Returns `field` if it has the type `kind`. If not, it matches nothing in dialect 1.
    fn typed(
        &self,
        field: Option<usize>,
        kind: &str,
        start: Scanner,
    ) -> Result<Option<usize>, Error> {
        let field = field.filter(|field| self.definition.fields[*field].kind.name() == kind);
        if field.is_none() && !self.is_dialect_1 {
            Err(start.error(&format!("Syntax error: Expected a {kind} field")))
        } else {
            Ok(field)
        }
    }

    /// Parses a clause that starts with `@field`. Words are looked up only in the fields that are
    /// also in the `outer` scope.
    pub(super) fn field_clause(&mut self, outer: &Scope) -> Parsed {
        let start = self.scanner;
        let mut fields = vec![self.field()?];
        while self.scanner.accept_adjacent("|") {
            fields.push(self.field()?);
        }
        let only = if fields.len() == 1 { fields[0] } else { None };
        let test = if !self.scanner.accept(":") {
            self.comparison(only, start)?
        } else if self.scanner.accept("{") {
            self.tags(self.typed(only, "TAG", start)?)?
        } else if self.scanner.accept("[") {
            self.bracket(only, start)?
        } else {
            let typed =
                fields.into_iter().filter_map(|field| self.typed(field, "TEXT", start).transpose());
            let mut fields = typed.collect::<Result<Vec<_>, _>>()?;
            fields.retain(|field| outer.as_ref().is_none_or(|allowed| allowed.contains(field)));
            return self.scoped(&Some(scope_of(fields)));
        };
        Ok(Some(test.into()))
    }

    /// Parses what follows `ismissing(`. Fails unless the field has INDEXMISSING.
    pub(super) fn missing_clause(&mut self) -> Parsed {
        let field = self.field()?.filter(|field| self.definition.fields[*field].indexes_missing);
        let field = field.ok_or_else(|| {
            invalid("'ismissing' requires defining the field with 'INDEXMISSING'")
        })?;
        self.scanner.expect(")")?;
        Ok(Some(Test::Missing { field }.into()))
    }

    /// Takes a word of a range or of an option, which may be a parameter after a sign or `(`.
    fn value(&mut self) -> Result<Vec<u8>, Error> {
        let mut value = Vec::new();
        for prefix in ["(", "-"] {
            if self.scanner.accept(prefix) {
                value.extend_from_slice(prefix.as_bytes());
            }
        }
        self.scanner.accept("+");
        let rest = self.scanner.rest();
        let len = rest
            .iter()
            .take_while(|byte| !byte.is_ascii_whitespace() && !b"[]{}();,|@=".contains(byte))
            .count();
        match self.parameter()? {
            Some(parameter) if value.ends_with(b"-") && parameter.starts_with(b"-") => {
                value.pop();
                value.extend(&parameter[1..]);
            }
            Some(parameter) => value.extend(parameter),
            None if len == 0 => return Err(self.scanner.syntax_error()),
            None => value.extend(self.scanner.take(len)),
        }
        Ok(value)
    }

    fn comparison(&mut self, field: Option<usize>, start: Scanner) -> Result<Test, Error> {
        let operator = ["==", "!=", ">=", "<=", ">", "<"]
            .into_iter()
            .find(|operator| !self.is_dialect_1 && self.scanner.accept(operator));
        let operator = operator.ok_or_else(|| self.scanner.syntax_error())?;
        let Some(field) = self.typed(field, "NUMERIC", start)? else { return Ok(Test::Nothing) };
        let number = parse_double(&self.value()?).ok_or_else(|| start.syntax_error())?;
        let (low, high) = match operator {
            ">=" => (Included(number), Unbounded),
            ">" => (Excluded(number), Unbounded),
            "<=" => (Unbounded, Included(number)),
            "<" => (Unbounded, Excluded(number)),
            _ => (Included(number), Included(number)),
        };
        let range = Test::Range { field, low, high };
        Ok(if operator == "!=" { Test::Not(Box::new(range.into())) } else { range })
    }

    fn bracket(&mut self, field: Option<usize>, start: Scanner) -> Result<Test, Error> {
        if field.is_some_and(|field| matches!(self.definition.fields[field].kind, FieldKind::Shape))
        {
            return Err(unsupported("searching a GEOSHAPE field"));
        }
        if !self.is_dialect_1 && self.scanner.accept_keyword("VECTOR_RANGE") {
            let radius = parse_double(&self.value()?).filter(|radius| *radius >= 0.0);
            let radius = radius
                .ok_or_else(|| invalid("Error parsing vector similarity query: invalid radius"))?;
            let clause = self.vector_clause(field)?;
            self.scanner.expect("]")?;
            return Ok(Test::Within { radius, clause });
        }
        let mut values = Vec::new();
        while values.len() <= 4 && !self.scanner.accept("]") {
            values.push(self.value()?);
            self.scanner.accept(",");
        }
        let test = match &values[..] {
            [longitude, latitude, radius, unit] => {
                let shape = geo_area([longitude, latitude, radius, unit])?;
                self.typed(field, "GEO", start)?.map(|field| Test::Area { field, shape })
            }
            [low, ..] if values.len() == 2 || values.len() == 1 && !self.is_dialect_1 => {
                let bound = |text| numeric_bound(text).map_err(|_| start.syntax_error());
                let low = bound(low)?;
                let high = bound(&values[values.len() - 1])?;
                self.typed(field, "NUMERIC", start)?.map(|field| Test::Range { field, low, high })
            }
            _ => return Err(start.syntax_error()),
        };
        Ok(test.unwrap_or(Test::Nothing))
    }

    fn tags(&mut self, field: Option<usize>) -> Result<Test, Error> {
        let options = field.map(|field| &self.definition.fields[field]);
        let is_case_sensitive = options.is_some_and(|field| {
            matches!(field.kind, FieldKind::Tag { is_case_sensitive: true, .. })
        });
        let mut patterns = Vec::new();
        while patterns.is_empty() || self.scanner.accept("|") {
            let pattern = self.tag(is_case_sensitive)?;
            if pattern == Pattern::Exact(Vec::new()) {
                check_empty(options.is_none_or(|field| field.indexes_empty))?;
            }
            patterns.push(pattern);
        }
        self.scanner.expect("}")?;
        Ok(field.map_or(Test::Nothing, |field| Test::Tags { field, patterns }))
    }

    fn tag(&mut self, is_case_sensitive: bool) -> Result<Pattern, Error> {
        self.scanner.peek();
        if let Some(pattern) = self.wildcard()? {
            let pattern = if is_case_sensitive { pattern } else { lower_case(pattern) };
            return Ok(Pattern::Wildcard(pattern));
        }
        let has_star_before = self.scanner.accept_adjacent("*");
        let tag = match self.scanner.quoted() {
            Some(text) => text.to_vec(),
            None => self.parameter()?.map_or_else(|| self.plain_tag(), Ok)?,
        };
        let tag = normalized_tag(&unescaped_tag(&tag), is_case_sensitive);
        let has_star_after = self.scanner.accept_adjacent("*");
        Ok(Pattern::affix(has_star_before, tag, has_star_after))
    }

    /// Takes words up to the end of a tag, and joins them with single spaces.
    fn plain_tag(&mut self) -> Result<Vec<u8>, Error> {
        let mut words = Vec::new();
        while let Some(len @ 1..) = Scanner::len_until(self.scanner.rest(), b"|}* \t\r\n") {
            words.push(self.scanner.take(len));
            self.scanner.peek();
        }
        if words.is_empty() { Err(self.scanner.syntax_error()) } else { Ok(words.join(&b' ')) }
    }

    fn vector_clause(&mut self, field: Option<usize>) -> Result<VectorClause, Error> {
        self.scanner.peek();
        let (field, vector) =
            field.zip(self.parameter()?).ok_or_else(|| self.scanner.syntax_error())?;
        VectorClause::new(self.definition, field, vector)
    }

    /// Parses what follows `=>[`.
    pub(super) fn knn_clause(&mut self) -> Result<(usize, VectorClause), Error> {
        if !self.scanner.accept_keyword("KNN") {
            return Err(self.scanner.syntax_error());
        }
        let count_text = self.value()?;
        let count = parse_count(&count_text).ok_or_else(|| invalid_value(b"K", &count_text))?;
        let field = self.field()?;
        let mut clause = self.vector_clause(field)?;
        let name = format!("__{}_score", self.definition.fields[clause.field].name);
        self.yield_as(&mut clause, name);
        while !self.scanner.accept("]") {
            let name = self.scanner.word()?;
            let value = self.value()?;
            let name =
                if name.eq_ignore_ascii_case(b"as") { b"yield_distance_as".to_vec() } else { name };
            self.vector_option(&mut clause, &name, &value)?;
        }
        if self.scanner.accept_all(&["=>", "{"]) {
            self.each_attribute(|parser, name, value| {
                parser.vector_option(&mut clause, name, value)
            })?;
        }
        Ok((count, clause))
    }

    fn yield_as(&mut self, clause: &mut VectorClause, name: String) {
        match clause.yields {
            Some(position) => self.yields[position] = name,
            None => {
                clause.yields = Some(self.yields.len());
                self.yields.push(name);
            }
        }
    }

    fn vector_option(
        &mut self,
        clause: &mut VectorClause,
        name: &[u8],
        value: &[u8],
    ) -> Result<(), Error> {
        if !name.eq_ignore_ascii_case(b"yield_distance_as") {
            return clause.set(name, value);
        }
        let alias = String::from_utf8_lossy(&unescaped(value)).into_owned();
        if self.definition.field_named(alias.as_bytes()).is_some() {
            return Err(invalid(format!("Property `{alias}` already exists in schema")));
        }
        self.yield_as(clause, alias);
        Ok(())
    }

    fn each_attribute(
        &mut self,
        mut apply: impl FnMut(&mut Self, &[u8], &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        while !self.scanner.accept("}") {
            self.scanner.expect("$")?;
            let name = self.scanner.word()?.to_ascii_lowercase();
            self.scanner.expect(":")?;
            let value = self.value()?;
            apply(self, &name, &value)?;
            self.scanner.accept(";");
        }
        Ok(())
    }

    /// Parses what follows `=>{`.
    pub(super) fn attributes(&mut self, node: &mut Node) -> Result<(), Error> {
        self.each_attribute(|parser, name, value| {
            let bad = || invalid_value(name, value);
            let boolean = || {
                choice(value, &[("true", true), ("1", true), ("false", false), ("0", false)])
                    .ok_or_else(bad)
            };
            match (name, &mut node.test) {
                (b"weight", _) => {
                    node.weight =
                        parse_double(value).filter(|weight| *weight >= 0.0).ok_or_else(bad)?
                }
                (b"slop", Test::And { proximity, .. }) if value == b"-1" => proximity.slop = None,
                (b"slop", Test::And { proximity, .. }) => {
                    let slop = parse_count(value).ok_or_else(bad)?;
                    proximity.slop = Some(slop.try_into().unwrap_or(u32::MAX));
                }
                (b"inorder", Test::And { proximity, .. }) => proximity.is_ordered = boolean()?,
                (b"slop" | b"inorder", _) => {}
                (b"phonetic", _) => node.set_phonetic(boolean()?),
                (_, Test::Within { clause, .. }) => parser.vector_option(clause, name, value)?,
                _ => return Err(invalid(format!("Invalid attribute {}", shown(name)))),
            }
            Ok(())
        })
    }
}

impl VectorClause {
    /// Sets an option of the search. Fails for an unknown name or an invalid value.
    pub fn set(&mut self, name: &[u8], value: &[u8]) -> Result<(), Error> {
        let bad = || invalid_value(name, value);
        match &name.to_ascii_lowercase()[..] {
            b"ef_runtime" | b"search_window_size" => {
                self.ef = parse_count(value).filter(|ef| *ef > 0).ok_or_else(bad)?
            }
            b"epsilon" => {
                self.epsilon =
                    parse_double(value).filter(|epsilon| *epsilon > 0.0).ok_or_else(bad)?
            }
            b"hybrid_policy" | b"policy" => {
                let policies = [("adhoc_bf", true), ("adhoc", true), ("batches", false)];
                self.is_exhaustive = choice(value, &policies).ok_or_else(bad)?;
            }
            // These tune how Redis finds the same result.
            b"batch_size"
            | b"shard_k_ratio"
            | b"search_buffer_capacity"
            | b"use_search_history" => {}
            _ => return Err(invalid(format!("Invalid attribute {}", shown(name)))),
        }
        Ok(())
    }
}
