//! FT.SEARCH.

use ringfort_resp::Reply;
use ringfort_resp::error::Error;
use ringfort_resp::text::printf;
use ringfort_sort::ColdSort;

use super::Extent;
use super::options::Options;
use crate::budget::Budget;
use crate::matching::score::Scoring;
use crate::matching::{Matches, Selection, View};
use crate::pipeline::columns::{Column, Load, Loader, names_bytes, write_results, write_row};
use crate::pipeline::limit;
use crate::pipeline::ranking::{self, Direction};
use crate::query::{Test, geo_area, numeric_bound};
use crate::schema::{Definition, KeyType};
use crate::source::JsonStyle;
use crate::text::markup::{self, Summary, Tags};
use crate::text::{normalized, sound};
use crate::value::{Part, Row, Value};
use crate::words::{Words, invalid, shown, unsupported};

/// The limit of both the offset and the count of LIMIT.
const RESULTS_MAX: usize = 1_000_000;
const DEFAULT_RESULTS: usize = 10;

/// The longest tag of HIGHLIGHT or separator of SUMMARIZE.
const INSERTION_BYTES_MAX: usize = 256;

/// The estimated time to highlight or summarize one byte of a text.
const MARKUP_NS_PER_BYTE: usize = 200;

/// The significant digits of a numeric sort key, which suffice for any `f64`.
const SORT_KEY_DIGITS: usize = 17;

// The hidden columns that each row starts with.
const SCORE: usize = 0;
const SORT_KEY: usize = 1;
/// The distance of the KNN clause.
const DISTANCE: usize = 2;
const PAYLOAD: usize = 3;

/// A parsed FT.SEARCH. [`Search::gather`] runs on each shard, and [`Search::finish`] merges the
/// rows.
pub struct Search {
    /// The query, including the FILTER and GEOFILTER options.
    pub selection: Selection,
    scoring: Scoring,
    style: JsonStyle,
    columns: Vec<Column>,
    order: Order,
    layout: Layout,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Score,
    /// Without words, the scores of the nearest documents say nothing.
    Distance,
    Key {
        is_descending: bool,
    },
}

/// The options that shape the reply.
#[derive(Default)]
struct Layout {
    offset: usize,
    count: usize,
    has_content: bool,
    loads_all: bool,
    with_scores: bool,
    with_payloads: bool,
    with_sort_keys: bool,
    highlight: Option<Markup<Tags>>,
    summary: Option<Markup<Summary>>,
}

/// A HIGHLIGHT or SUMMARIZE clause.
struct Markup<T> {
    /// An empty list stands for all TEXT fields.
    fields: Vec<usize>,
    options: T,
}

impl<T> Markup<T> {
    /// Returns the options if the clause applies to `field`.
    fn options_for(&self, field: usize) -> Option<&T> {
        let applies = self.fields.is_empty() || self.fields.contains(&field);
        if applies { Some(&self.options) } else { None }
    }
}

impl Order {
    fn column(self) -> usize {
        match self {
            Order::Score => SCORE,
            Order::Distance => DISTANCE,
            Order::Key { .. } => SORT_KEY,
        }
    }

    fn direction(self) -> Direction {
        match self {
            Order::Score => Direction::BestScoreFirst,
            Order::Key { is_descending: true } => Direction::Descending,
            Order::Key { is_descending: false } | Order::Distance => Direction::Ascending,
        }
    }

    fn sort(self, rows: &mut [Row]) {
        let column = self.column();
        rows.sort_by(|one, other| {
            self.direction().compare(one.get(column), other.get(column), one.tie_order(other))
        });
    }
}

fn field_of_type(definition: &Definition, words: &mut Words, kind: &str) -> Result<usize, Error> {
    let name = words.bytes(kind)?;
    let field =
        definition.field_named(name).filter(|field| definition.fields[*field].kind.name() == kind);
    field.ok_or_else(|| {
        invalid(format!("Property `{}` is not a {kind} field of the schema", shown(name)))
    })
}

/// Parses the FIELDS of HIGHLIGHT or SUMMARIZE.
fn marked_fields(definition: &Definition, words: &mut Words) -> Result<Vec<usize>, Error> {
    if definition.options.iter().any(|option| option == "NOHL" || option == "NOOFFSETS") {
        return Err(invalid(
            "Cannot highlight or summarize, because the index has NOHL or NOOFFSETS",
        ));
    }
    if definition.key_type == KeyType::Json {
        return Err(unsupported("HIGHLIGHT or SUMMARIZE on JSON"));
    }
    let mut list = if words.accept("FIELDS") { words.list("FIELDS")? } else { Words::new(&[]) };
    let mut fields = Vec::new();
    while !list.is_empty() {
        fields.push(field_of_type(definition, &mut list, "TEXT")?);
    }
    Ok(fields)
}

/// Takes a text that is inserted many times, and must therefore be short.
fn insertion(words: &mut Words, option: &str) -> Result<Vec<u8>, Error> {
    let text = words.bytes(option)?;
    if text.len() > INSERTION_BYTES_MAX {
        return Err(invalid(format!("ERR {option} is limited to {INSERTION_BYTES_MAX} bytes")));
    }
    Ok(text.to_vec())
}

fn parse_summary(words: &mut Words) -> Result<Summary, Error> {
    let mut summary = Summary { fragments: 3, len: 20, separator: b"... ".to_vec() };
    loop {
        if words.accept("FRAGS") {
            summary.fragments = words.count("FRAGS")?;
        } else if words.accept("LEN") {
            summary.len = words.count("LEN")?;
        } else if words.accept("SEPARATOR") {
            summary.separator = insertion(words, "SEPARATOR")?;
        } else {
            return Ok(summary);
        }
    }
}

impl Search {
    /// Parses the query and the options after the index's name. The options that other commands
    /// share are stored in `options`.
    pub fn parse<'a>(mut words: Words<'a>, options: &mut Options<'a>) -> Result<Search, Error> {
        let definition = options.definition();
        let text = words.bytes("the query")?;
        let mut layout = Layout { count: DEFAULT_RESULTS, has_content: true, ..Layout::default() };
        let mut returned = None;
        let mut sort = None;
        let mut filters = Vec::new();
        while let Some(keyword) = words.keyword() {
            match keyword.as_str() {
                "NOCONTENT" => layout.has_content = false,
                "WITHSCORES" => layout.with_scores = true,
                "WITHPAYLOADS" => layout.with_payloads = true,
                "WITHSORTKEYS" => layout.with_sort_keys = true,
                "LIMIT" => (layout.offset, layout.count) = limit(&mut words)?,
                "RETURN" => returned = Some(words.list("RETURN")?),
                "SORTBY" if sort.is_some() => {
                    return Err(invalid("Multiple SORTBY steps are not allowed"));
                }
                "SORTBY" => {
                    let name = words.text("SORTBY")?.trim_start_matches('@');
                    let is_descending = words.is_descending();
                    sort = Some((name, is_descending));
                }
                "FILTER" => {
                    let field = field_of_type(definition, &mut words, "NUMERIC")?;
                    let low = numeric_bound(words.bytes("FILTER")?)?;
                    let high = numeric_bound(words.bytes("FILTER")?)?;
                    filters.push(Test::Range { field, low, high });
                }
                "GEOFILTER" => {
                    let field = field_of_type(definition, &mut words, "GEO")?;
                    let mut next = || words.bytes("GEOFILTER");
                    let shape = geo_area([next()?, next()?, next()?, next()?])?;
                    filters.push(Test::Area { field, shape });
                }
                "HIGHLIGHT" => {
                    let fields = marked_fields(definition, &mut words)?;
                    let tags = if words.accept("TAGS") {
                        [insertion(&mut words, "TAGS")?, insertion(&mut words, "TAGS")?]
                    } else {
                        [b"<b>".to_vec(), b"</b>".to_vec()]
                    };
                    layout.highlight = Some(Markup { fields, options: tags });
                }
                "SUMMARIZE" => {
                    let fields = marked_fields(definition, &mut words)?;
                    let summary = parse_summary(&mut words)?;
                    layout.summary = Some(Markup { fields, options: summary });
                }
                _ => options.parse(&keyword, &mut words)?,
            }
        }
        if layout.count > RESULTS_MAX {
            return Err(invalid(format!("LIMIT exceeds maximum of {RESULTS_MAX}")));
        }
        if layout.offset > RESULTS_MAX {
            return Err(invalid(format!("OFFSET exceeds maximum of {RESULTS_MAX}")));
        }
        let mut selection = options.select(text)?;
        if (layout.highlight.is_some() || layout.summary.is_some())
            && (selection.language.is_chinese() || definition.language.is_chinese())
        {
            return Err(unsupported("HIGHLIGHT or SUMMARIZE in Chinese"));
        }
        selection.query.restrict(filters);
        layout.has_content &= returned.is_none_or(|list| !list.is_empty());
        layout.loads_all = layout.has_content && returned.is_none();
        let order = match sort {
            Some((_, is_descending)) => Order::Key { is_descending },
            None if selection.query.nearest.is_some()
                && selection.query.root.words().is_empty() =>
            {
                Order::Distance
            }
            None => Order::Score,
        };
        let scoring = options.scoring.clone();
        let style = options.json_style(JsonStyle::Text);
        let mut search = Search { selection, scoring, style, columns: Vec::new(), order, layout };
        search.columns = search.columns(definition, sort.map(|(name, _)| name), returned)?;
        Ok(search)
    }

    fn columns<'a>(
        &'a self,
        definition: &Definition,
        sort: Option<&'a str>,
        returned: Option<Words<'a>>,
    ) -> Result<Vec<Column>, Error> {
        let query = &self.selection.query;
        let distance = |name: &str| {
            query.yields.iter().position(|yielded| yielded == name).map(Load::Distance)
        };
        let sort_key = sort.map(|name| {
            let field =
                || Some(Load::of_field(definition, definition.field_named(name.as_bytes())?, true));
            distance(name)
                .or_else(field)
                .ok_or_else(|| invalid(format!("Property `{name}` not loaded nor in schema")))
        });
        let payload =
            if self.layout.with_payloads { definition.payload_field.clone() } else { None };
        let needs_score = self.layout.with_scores || self.order == Order::Score;
        let hidden = [
            if needs_score { Some(Load::Score) } else { None },
            sort_key.transpose()?,
            query.nearest.as_ref().and_then(|(_, clause)| clause.yields).map(Load::Distance),
            payload.map(Load::Path),
        ];
        let hidden = hidden.map(|load| Column {
            name: String::new(),
            load: load.unwrap_or(Load::Nothing),
            is_shown: false,
        });
        // As in Redis, the distances come first, and then the field that is sorted by.
        let mut names: Vec<_> =
            query.yields.iter().map(String::as_str).chain(sort).map(|name| (name, name)).collect();
        if let Some(mut list) = returned {
            let first = std::mem::take(&mut names);
            while !list.is_empty() {
                let path = list.text("RETURN")?.trim_start_matches('@');
                names.push((path, list.alias()?.unwrap_or(path)));
            }
            names.cold_sort_by_key(|name| {
                first.iter().position(|early| early == name).unwrap_or(usize::MAX)
            });
        }
        let mut seen = std::collections::HashSet::new();
        let shown = names
            .into_iter()
            .filter(|(_, name)| self.layout.has_content && seen.insert(*name))
            .map(|(path, name)| {
                let load = distance(path).unwrap_or_else(|| Load::stored(definition, path));
                Column { name: name.to_owned(), load, is_shown: true }
            });
        Ok(hidden.into_iter().chain(shown).collect())
    }

    /// Returns the rows that one index contributes.
    pub fn gather(&self, view: &View, extent: Extent, budget: &mut Budget) -> Result<Part, Error> {
        let matches = self.selection.run(view, budget)?;
        let total = matches.documents.len();
        let mut loader = Loader::new(matches, &self.scoring, self.style, budget)?;
        let chosen = self.choose(&mut loader, extent, budget)?;
        let loaded = chosen.get(self.skipped_early(extent)..).unwrap_or_default();
        if matches!(self.columns[SCORE].load, Load::Score) {
            loader.score(loaded.to_vec(), budget)?;
        }
        let names_bytes = names_bytes(&self.columns);
        let mut rows = Vec::new();
        for document in view.contents.read_ahead(loaded.iter().copied()) {
            let mut row = loader.row(&self.columns, self.layout.loads_all, document, budget)?;
            self.mark(&mut row, &loader.matches, budget)?;
            budget.hold(row.memory_bytes() + names_bytes)?;
            rows.push(row);
        }
        Ok(Part { total, rows })
    }

    /// Returns the matches that may be in the reply, including those before its offset.
    fn choose(
        &self,
        loader: &mut Loader,
        extent: Extent,
        budget: &mut Budget,
    ) -> Result<Vec<u32>, Error> {
        const LISTING_NS: usize = 5;
        let mut count = self.layout.offset + self.layout.count;
        let has_equal_scores =
            self.order == Order::Score && loader.scores.are_equal(&loader.matches);
        // The nearest documents of all shards are chosen before any other order applies.
        if extent == Extent::All || self.selection.query.nearest.is_some() {
            count = usize::MAX;
        } else if count > 0 && !has_equal_scores {
            let load = &self.columns[self.order.column()].load;
            return ranking::best(loader, load, self.order.direction(), count, budget);
        }
        let documents = &loader.matches.documents;
        budget.spend(count.min(documents.len() as usize), LISTING_NS)?;
        Ok(documents.iter().take(count).collect())
    }

    /// Returns the number of rows before the offset that need not be loaded.
    fn skipped_early(&self, extent: Extent) -> usize {
        if extent == Extent::Final && self.selection.query.nearest.is_none() {
            self.layout.offset
        } else {
            0
        }
    }

    /// Applies HIGHLIGHT and SUMMARIZE.
    fn mark(&self, row: &mut Row, matches: &Matches, budget: &mut Budget) -> Result<(), Error> {
        let Layout { highlight, summary, .. } = &self.layout;
        let definition = &matches.view.contents.definition;
        if highlight.is_none() && summary.is_none() {
            return Ok(());
        }
        let terms = matches.terms_of(row.number, budget)?;
        let is_found = |term: &[u8]| {
            matches.view.contents.words.find(term).is_some_and(|number| terms.contains(&number))
        };
        let paths = self.columns.iter().map(|column| match &column.load {
            Load::Path(path) if column.is_shown => Some(path.as_bytes()),
            _ => None,
        });
        let fields = row.fields.iter_mut().map(|(name, value)| (Some(&**name), value));
        for (path, value) in paths.zip(&mut row.values).chain(fields) {
            let field = definition
                .fields
                .iter()
                .position(|field| field.kind.is_text() && Some(field.path.as_bytes()) == path);
            let (Some(field), Value::Text(text)) = (field, &*value) else { continue };
            let tags = highlight.as_ref().and_then(|markup| markup.options_for(field));
            let summary = summary.as_ref().and_then(|markup| markup.options_for(field));
            let kind = &definition.fields[field].kind;
            let is_match = |word: &[u8]| {
                let word = normalized(word);
                let has_sound = || sound(&word).is_some_and(|term| is_found(&term));
                let has_stem =
                    || definition.language.stem(&word).is_some_and(|term| is_found(&term));
                is_found(&word)
                    || kind.is_phonetic() && has_sound()
                    || kind.is_stemmed() && has_stem()
            };
            budget.spend(text.len(), MARKUP_NS_PER_BYTE)?;
            *value = Value::text(markup::apply(text, tags, summary, is_match));
        }
        Ok(())
    }

    /// Sorts the rows of all shards, applies the KNN count and LIMIT, and writes the reply.
    /// `extent` must be the one that the rows were gathered with.
    pub fn finish(&self, Part { mut total, mut rows }: Part, extent: Extent, reply: &mut Reply) {
        if let Some((count, _)) = &self.selection.query.nearest {
            Order::Distance.sort(&mut rows);
            rows.truncate(*count);
            total = rows.len() as u64;
        }
        self.order.sort(&mut rows);
        let rows = &rows[(self.layout.offset - self.skipped_early(extent)).min(rows.len())..];
        let rows = &rows[..self.layout.count.min(rows.len())];
        let Layout { with_scores, with_payloads, with_sort_keys, has_content, .. } = self.layout;
        let parts = 1 + [with_scores, with_payloads, with_sort_keys, has_content]
            .into_iter()
            .filter(|is_wanted| *is_wanted)
            .count();
        write_results(reply, total, rows, parts, |reply, row| self.write(reply, row));
    }

    fn write(&self, reply: &mut Reply, row: &Row) {
        let begins = |reply: &mut Reply, is_wanted: bool, name| {
            if is_wanted && reply.is_resp3() {
                reply.simple(name);
            }
            is_wanted
        };
        begins(reply, true, "id");
        reply.bulk(&row.key);
        if begins(reply, self.layout.with_scores, "score") {
            reply.double(row.number_at(SCORE));
        }
        if begins(reply, self.layout.with_payloads, "payload") {
            row.get(PAYLOAD).write(reply);
        }
        if begins(reply, self.layout.with_sort_keys, "sortkey") {
            match row.get(SORT_KEY) {
                Value::Number(number) => {
                    reply.text(&format!("#{}", printf::general(*number, SORT_KEY_DIGITS)))
                }
                Value::Text(text) => reply.bulk(&[b"$", &text[..]].concat()),
                _ => reply.null(),
            }
        }
        if begins(reply, self.layout.has_content, "extra_attributes") {
            write_row(reply, &self.columns, row);
        }
    }
}
