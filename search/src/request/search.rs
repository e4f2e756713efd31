//! FT.SEARCH.

use ringfort_resp::Reply;
use ringfort_resp::error::Error;
use ringfort_resp::text::printf;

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

const RESULTS_MAX: usize = 1_000_000;

// The hidden columns that each row starts with.
const SCORE: usize = 0;
const SORT_KEY: usize = 1;
/// The distance of the KNN clause.
const DISTANCE: usize = 2;
const PAYLOAD: usize = 3;

pub struct Search {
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
    /// Each with the fields that it applies to. None stands for all TEXT fields.
    highlight: Option<(Vec<usize>, Tags)>,
    summary: Option<(Vec<usize>, Summary)>,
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
        definition.field_named(name).filter(|it| definition.fields[*it].kind.name() == kind);
    field.ok_or_else(|| {
        invalid(format!("Property `{}` is not a {kind} field of the schema", shown(name)))
    })
}

/// Parses the FIELDS of HIGHLIGHT or SUMMARIZE.
fn marked_fields(definition: &Definition, words: &mut Words) -> Result<Vec<usize>, Error> {
    if definition.options.iter().any(|it| it == "NOHL" || it == "NOOFFSETS") {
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
    let text = Some(words.bytes(option)?).filter(|it| it.len() <= 256);
    text.map(<[u8]>::to_vec).ok_or_else(|| invalid(format!("ERR {option} is limited to 256 bytes")))
}

fn parse_summary(words: &mut Words) -> Result<Summary, Error> {
    let mut summary = Summary { fragments: 3, len: 20, separator: b"... ".to_vec() };
    loop {
        match () {
            _ if words.accept("FRAGS") => summary.fragments = words.count("FRAGS")?,
            _ if words.accept("LEN") => summary.len = words.count("LEN")?,
            _ if words.accept("SEPARATOR") => summary.separator = insertion(words, "SEPARATOR")?,
            _ => return Ok(summary),
        }
    }
}

impl Search {
    pub fn parse<'a>(mut words: Words<'a>, options: &mut Options<'a>) -> Result<Search, Error> {
        let definition = options.definition();
        let text = words.bytes("the query")?;
        let mut layout = Layout { count: 10, has_content: true, ..Layout::default() };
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
                    sort =
                        Some((words.text("SORTBY")?.trim_start_matches('@'), words.is_descending()))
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
                    filters.push(Test::Area {
                        field,
                        shape: geo_area([next()?, next()?, next()?, next()?])?,
                    });
                }
                "HIGHLIGHT" => {
                    let fields = marked_fields(definition, &mut words)?;
                    let tags = match words.accept("TAGS") {
                        true => [insertion(&mut words, "TAGS")?, insertion(&mut words, "TAGS")?],
                        false => [b"<b>".to_vec(), b"</b>".to_vec()],
                    };
                    layout.highlight = Some((fields, tags));
                }
                "SUMMARIZE" => {
                    layout.summary =
                        Some((marked_fields(definition, &mut words)?, parse_summary(&mut words)?))
                }
                _ => options.parse(&keyword, &mut words)?,
            }
        }
        if layout.count > RESULTS_MAX || layout.offset > RESULTS_MAX {
            return Err(invalid(format!("LIMIT exceeds maximum of {RESULTS_MAX}")));
        }
        let mut selection = options.select(text)?;
        if (layout.highlight.is_some() || layout.summary.is_some())
            && (selection.language.is_chinese() || definition.language.is_chinese())
        {
            return Err(unsupported("HIGHLIGHT or SUMMARIZE in Chinese"));
        }
        selection.query.restrict(filters);
        layout.has_content &= returned.is_none_or(|it| !it.is_empty());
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
        search.columns = search.columns(definition, sort.map(|it| it.0), returned)?;
        Ok(search)
    }

    fn columns<'a>(
        &'a self,
        definition: &Definition,
        sort: Option<&'a str>,
        returned: Option<Words<'a>>,
    ) -> Result<Vec<Column>, Error> {
        let query = &self.selection.query;
        let distance =
            |name: &str| query.yields.iter().position(|it| it == name).map(Load::Distance);
        let sort_key = sort.map(|name| {
            let field =
                || Some(Load::of_field(definition, definition.field_named(name.as_bytes())?, true));
            distance(name)
                .or_else(field)
                .ok_or_else(|| invalid(format!("Property `{name}` not loaded nor in schema")))
        });
        let payload = definition.payload_field.clone().filter(|_| self.layout.with_payloads);
        let hidden = [
            (self.layout.with_scores || self.order == Order::Score).then_some(Load::Score),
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
            names.sort_by_key(|name| first.iter().position(|it| it == name).unwrap_or(usize::MAX));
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
            matches.view.contents.words.find(term).is_some_and(|it| terms.contains(&it))
        };
        let paths = self.columns.iter().map(|column| match &column.load {
            Load::Path(path) if column.is_shown => Some(path.as_bytes()),
            _ => None,
        });
        for (path, value) in paths
            .zip(&mut row.values)
            .chain(row.fields.iter_mut().map(|it| (Some(&*it.0), &mut it.1)))
        {
            let field = definition
                .fields
                .iter()
                .position(|it| it.kind.is_text() && Some(it.path.as_bytes()) == path);
            let (Some(field), Value::Text(text)) = (field, &*value) else { continue };
            let applies = |fields: &Vec<usize>| fields.is_empty() || fields.contains(&field);
            let tags = highlight.as_ref().filter(|it| applies(&it.0)).map(|it| &it.1);
            let summary = summary.as_ref().filter(|it| applies(&it.0)).map(|it| &it.1);
            let is_match = |word: &[u8]| {
                let word = normalized(word);
                let stem = || {
                    definition
                        .language
                        .stem(&word)
                        .filter(|_| definition.fields[field].kind.is_stemmed())
                };
                let sound = || definition.fields[field].kind.is_phonetic().then(|| sound(&word))?;
                is_found(&word)
                    || sound().is_some_and(|it| is_found(&it))
                    || stem().is_some_and(|it| is_found(&it))
            };
            budget.spend(text.len(), 200)?;
            *value = Value::text(markup::apply(text, tags, summary, is_match));
        }
        Ok(())
    }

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
            .filter(|it| *it)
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
                Value::Number(number) => reply.text(&format!("#{}", printf::general(*number, 17))),
                Value::Text(text) => reply.bulk(&[b"$", &text[..]].concat()),
                _ => reply.null(),
            }
        }
        if begins(reply, self.layout.has_content, "extra_attributes") {
            write_row(reply, &self.columns, row);
        }
    }
}
