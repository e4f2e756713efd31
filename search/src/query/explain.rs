//! Describes a parsed query for FT.EXPLAIN.

use std::ops::Bound;

use ringfort_collections::geo::cover::Extent;
use ringfort_resp::error::Error;

use super::{Node, Proximity, Query, Test, VectorClause};
use crate::schema::Definition;
use crate::text::pattern::Pattern;

const BYTES_MAX: usize = 1 << 20;
const TOO_LONG: Error = Error::new("ERR the explanation is longer than 1 MiB");

/// Returns the other terms that a word matches, with or without its stem.
type Expand<'a> = &'a dyn Fn(&[u8], bool) -> Vec<Vec<u8>>;

impl Query {
    /// Returns one line per node. Fails if the lines have more than 1 MiB in total.
    pub fn explain(&self, definition: &Definition, expand: Expand) -> Result<Vec<String>, Error> {
        let mut writer =
            Writer { query: self, definition, expand, lines: Vec::new(), depth: 0, bytes: 0 };
        match &self.nearest {
            None => writer.node(&self.root),
            Some((count, clause)) => {
                let text = writer.vector(&format!("K={count} nearest vectors to"), clause);
                if let Test::All = self.root.test {
                    writer.line(format!("VECTOR {text}"));
                } else {
                    writer.block("VECTOR {", |writer| writer.node(&self.root));
                    writer.append(&format!(" => {text}"));
                }
            }
        }
        if writer.bytes > BYTES_MAX { Err(TOO_LONG) } else { Ok(writer.lines) }
    }
}

struct Writer<'a> {
    query: &'a Query,
    definition: &'a Definition,
    expand: Expand<'a>,
    lines: Vec<String>,
    depth: usize,
    bytes: usize,
}

fn pattern_text(pattern: &Pattern) -> String {
    let text = String::from_utf8_lossy(pattern.text());
    match pattern {
        Pattern::Exact(_) => text.into_owned(),
        Pattern::Prefix(_) => format!("PREFIX{{{text}*}}"),
        Pattern::Suffix(_) => format!("SUFFIX{{*{text}}}"),
        Pattern::Infix(_) => format!("INFIX{{*{text}*}}"),
        Pattern::Wildcard(_) => format!("WILDCARD{{{text}}}"),
        Pattern::Fuzzy(..) => format!("FUZZY{{{text}}}"),
    }
}

impl Writer<'_> {
    fn line(&mut self, text: String) {
        self.bytes += 2 * self.depth + text.len();
        self.lines.push(if self.bytes > BYTES_MAX {
            String::new()
        } else {
            "  ".repeat(self.depth) + &text
        });
    }

    fn append(&mut self, text: &str) {
        self.lines.last_mut().expect("a node has a line").push_str(text);
    }

    fn block(&mut self, head: &str, body: impl FnOnce(&mut Self)) {
        self.line(head.to_owned());
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.line("}".to_owned());
    }

    fn children(&mut self, head: &str, children: &[Node]) {
        self.block(head, |writer| children.iter().for_each(|child| writer.node(child)));
    }

    fn vector(&self, start: &str, clause: &VectorClause) -> String {
        let field = &self.definition.fields[clause.field].name;
        let yields =
            clause.yields.map(|at| format!(", yields distance as `{}`", self.query.yields[at]));
        format!(
            "{{{start} the query's vector in vector index associated with field @{field}{}}}",
            yields.unwrap_or_default()
        )
    }

    fn node(&mut self, node: &Node) {
        let fields = &self.definition.fields;
        match &node.test {
            _ if self.bytes > BYTES_MAX => {}
            Test::All => self.line("<WILDCARD>".to_owned()),
            Test::Nothing => self.line("<empty>".to_owned()),
            Test::Text { pattern, scope, is_expanded, .. } => {
                let names = scope.as_ref().map(|scope| {
                    scope.iter().map(|field| &*fields[*field].name).collect::<Vec<_>>()
                });
                let head = names.map(|names| format!("@{}:", names.join("|"))).unwrap_or_default();
                let is_stemmed = scope
                    .as_ref()
                    .is_none_or(|scope| scope.iter().any(|field| fields[*field].kind.is_stemmed()));
                let word = format!("{head}{}", pattern_text(pattern));
                let others = (self.expand)(pattern.text(), is_stemmed);
                if !is_expanded || others.is_empty() {
                    self.line(word);
                } else {
                    self.block(&format!("{head}UNION {{"), |writer| {
                        writer.line(word);
                        for other in &others {
                            let other = String::from_utf8_lossy(other);
                            writer.line(format!("{head}{other}(expanded)"));
                        }
                    });
                }
            }
            Test::Tags { field, patterns } => {
                self.block(&format!("TAG:@{} {{", fields[*field].name), |writer| {
                    patterns.iter().for_each(|pattern| writer.line(pattern_text(pattern)));
                })
            }
            Test::Range { field, low, high } => {
                let parts = |bound: &Bound<f64>, open: f64| match *bound {
                    Bound::Included(number) => (number, "<="),
                    Bound::Excluded(number) => (number, "<"),
                    Bound::Unbounded => (open, "<="),
                };
                let (low, above) = parts(low, f64::NEG_INFINITY);
                let (high, below) = parts(high, f64::INFINITY);
                self.line(format!(
                    "NUMERIC {{{low:.6} {above} @{} {below} {high:.6}}}",
                    fields[*field].name
                ));
            }
            Test::Area { field, shape } => {
                let Extent::Circle { radius } = shape.extent else {
                    unreachable!("an area is a circle")
                };
                let name = &fields[*field].name;
                let center = shape.center;
                let meters = radius * shape.unit;
                self.line(format!(
                    "GEO {name}:{{{:.6},{:.6} --> {meters:.6} m}}",
                    center.longitude, center.latitude
                ));
            }
            Test::Missing { field } => self.line(format!("ISMISSING{{{}}}", fields[*field].name)),
            Test::Within { radius, clause } => {
                let text = self.vector(
                    &format!("Vectors that are within {radius} distance radius from"),
                    clause,
                );
                self.line(format!("VECTOR {text}"));
            }
            Test::And { children, proximity: Proximity::PHRASE | Proximity::WORD } => {
                self.children("EXACT {", children)
            }
            Test::And { children, proximity } => {
                self.children("INTERSECT {", children);
                if *proximity != Proximity::default() {
                    let slop = proximity.slop.map_or(-1, i64::from);
                    self.append(&format!(
                        " => {{ $slop: {slop}; $inorder: {}; }}",
                        proximity.is_ordered
                    ));
                }
            }
            Test::Or(children) => self.children("UNION {", children),
            Test::Not(child) => self.children("NOT{", std::slice::from_ref(child)),
            Test::Optional(child) => self.children("OPTIONAL{", std::slice::from_ref(child)),
        }
        if node.weight != 1.0 {
            self.append(&format!(" => {{ $weight: {}; }}", node.weight));
        }
    }
}
