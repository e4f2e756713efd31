//! The commands that describe what is defined, and FT.INFO.

use ringfort_resp::Reply;
use ringfort_resp::error::Error;

use super::options::{Defaults, Options};
use super::search::Search;
use crate::catalog::Catalog;
use crate::contents::{Failures, Statistics};
use crate::index::{Index, OUT_OF_MEMORY};
use crate::replies::Keys;
use crate::schema::{Definition, Field, FieldKind, KeyType};
use crate::text::Language;
use crate::value::{Row, Value};
use crate::words::Words;

const MIB: f64 = 1024.0 * 1024.0;

// The columns of the row in which a shard sends its `IndexState`.
const SCANNED: usize = 0;
const USES: usize = 1;
const FAILURES: usize = 2;
const FIRST_COUNTER: usize = 3;

/// Answers FT._LIST, FT.DICTDUMP, FT.SYNDUMP, FT.EXPLAIN or FT.EXPLAINCLI. `check` fails for an
/// index that the client may not use.
pub fn write(
    reply: &mut Reply,
    command: &[&[u8]],
    catalog: &Catalog,
    defaults: Defaults,
    check: &dyn Fn(&Definition) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut words = Words::new(command);
    let name = words.keyword().unwrap_or_default();
    if name == "FT._LIST" {
        let usable: Vec<_> =
            catalog.definitions().filter(|definition| check(definition).is_ok()).collect();
        reply.set(usable.len());
        usable.iter().for_each(|definition| reply.simple_line(definition.name.as_bytes()));
        return Ok(());
    }
    if name == "FT.DICTDUMP" {
        let all = catalog.dictionary(words.bytes("the dictionary")?).cloned().unwrap_or_default();
        reply.set(all.size());
        all.iter().for_each(|word| reply.bulk(word));
        return Ok(());
    }
    let entry = catalog.find(words.bytes("the index")?)?;
    check(&entry.definition)?;
    if name == "FT.SYNDUMP" {
        reply.map(entry.synonyms.by_word().len());
        for (word, groups) in entry.synonyms.by_word() {
            reply.bulk(word);
            reply.array_of(groups.iter(), |reply, group| reply.bulk(group));
        }
        return Ok(());
    }
    let selection = Search::parse(words, &mut Options::new(entry, defaults))?.selection;
    let mut lines = selection.query.explain(&entry.definition, &|word, is_stemmed| {
        selection.expansions(word)[..1 + usize::from(is_stemmed)].concat()
    })?;
    lines.push(String::new());
    match name.as_str() {
        "FT.EXPLAIN" => reply.text(&lines.join("\n")),
        _ => reply.array_of(&lines, |reply, line| reply.simple_line(line.as_bytes())),
    }
    Ok(())
}

/// The state of an index on one or several shards.
#[derive(Default)]
pub struct IndexState {
    /// The sizes and the failures, summed over the shards.
    pub statistics: Statistics,
    /// The `number_of_uses` of FT.INFO: the highest of any shard.
    pub uses: u64,
    /// The share of the keys that the slowest scan has read, if one is running.
    pub scanned: Option<f64>,
}

impl IndexState {
    /// Reads the state of this node's part of the index.
    pub fn of(index: &Index) -> IndexState {
        let scanned = index.scanned_share();
        let mut statistics = index.statistics();
        if index.is_out_of_memory() {
            statistics.failures.last = Some((b"N/A"[..].into(), OUT_OF_MEMORY.0[..].into()));
        }
        IndexState { scanned, statistics, uses: index.uses() }
    }

    fn counters(&mut self) -> [&mut usize; 7] {
        let Statistics {
            documents,
            terms,
            postings,
            document_bytes,
            inverted_bytes,
            vector_bytes,
            unlinked_vectors,
            ..
        } = &mut self.statistics;
        [documents, terms, postings, document_bytes, inverted_bytes, vector_bytes, unlinked_vectors]
    }

    /// Encodes the state as a shard's reply. The last failure is the row's only field.
    pub(crate) fn into_row(mut self) -> Row {
        let Failures { count, last } = self.statistics.failures.clone();
        let first = [
            self.scanned.map_or(Value::Missing, Value::Number),
            Value::Number(self.uses as f64),
            Value::Number(count as f64),
        ];
        let values = first
            .into_iter()
            .chain(self.counters().map(|counter| Value::Number(*counter as f64)))
            .collect();
        Row {
            fields: last.map(|(key, reason)| (key, Value::text(&*reason))).into_iter().collect(),
            ..Row::of(values)
        }
    }

    /// Adds the state of another shard, from [`IndexState::into_row`].
    pub(crate) fn add(&mut self, row: &Row) {
        self.scanned =
            self.scanned.into_iter().chain(row.get(SCANNED).to_number()).reduce(f64::min);
        self.uses = self.uses.max(row.number_at(USES) as u64);
        self.statistics.failures.count += row.number_at(FAILURES) as u64;
        for (column, counter) in (FIRST_COUNTER..).zip(self.counters()) {
            *counter += row.number_at(column) as usize;
        }
        if let Some((key, reason)) = row.fields.first() {
            self.statistics.failures.last =
                Some((key.clone(), String::from_utf8_lossy(&reason.to_text()).into()));
        }
    }

    /// Writes the reply to FT.INFO. Clients read its definition and attributes by position.
    pub fn write_info(&self, reply: &mut Reply, definition: &Definition) {
        let Statistics { documents, terms, postings, failures, .. } = &self.statistics;
        let sizes = [
            ("inverted_sz_mb", self.statistics.inverted_bytes),
            ("vector_index_sz_mb", self.statistics.vector_bytes),
            ("doc_table_size_mb", self.statistics.document_bytes),
            ("total_index_memory_sz_mb", self.statistics.memory_bytes()),
            // Redis has these structures apart. Here they are part of the documents' table.
            ("offset_vectors_sz_mb", 0),
            ("sortable_values_size_mb", 0),
            ("key_table_size_mb", 0),
        ];
        let averages = [
            ("records_per_doc_avg", *postings as f64 / *documents as f64),
            ("bytes_per_record_avg", self.statistics.inverted_bytes as f64 / *postings as f64),
            ("offsets_per_term_avg", f64::NAN),
            ("offset_bits_per_record_avg", f64::NAN),
            ("percent_indexed", self.scanned.unwrap_or(1.0)),
        ];
        let counts = [
            ("num_docs", *documents),
            ("max_doc_id", *documents),
            ("num_terms", *terms),
            ("num_records", *postings),
            ("unlinked_vectors", self.statistics.unlinked_vectors),
            ("hash_indexing_failures", failures.count as usize),
            ("indexing", self.scanned.is_some().into()),
            ("number_of_uses", self.uses as usize),
        ];
        reply.map(
            5 + counts.len()
                + sizes.len()
                + averages.len()
                + usize::from(definition.stop_words.is_some()),
        );
        reply.key("index_name").simple_line(definition.name.as_bytes());
        reply
            .key("index_options")
            .array_of(&definition.options, |reply, option| reply.simple(option));
        write_definition(reply.key("index_definition"), definition);
        reply.key("attributes").array_of(&definition.fields, write_field);
        for (name, count) in counts {
            reply.key(name).int(count as i64);
        }
        for (name, bytes) in sizes {
            reply.key(name).double(bytes as f64 / MIB);
        }
        for (name, average) in averages {
            reply.key(name).double(average);
        }
        if let Some(words) = &definition.stop_words {
            reply.key("stopwords_list").array_of(words, |reply, word| reply.bulk(word));
        }
        let (key, reason) =
            failures.last.as_ref().map_or((&b"N/A"[..], "N/A"), |(key, reason)| (key, reason));
        reply.key("Index Errors").map(3);
        reply.key("indexing failures").int(failures.count as i64);
        reply.key("last indexing error").text(reason);
        reply.key("last indexing error key").bulk(key);
    }
}

fn write_definition(reply: &mut Reply, definition: &Definition) {
    let is_default_language = definition.language == Language::default();
    let language = if is_default_language { None } else { Some(definition.language.name()) };
    let texts = [
        ("filter", definition.filter.as_ref().map(|filter| &*filter.text)),
        ("default_language", language),
        ("language_field", definition.language_field.as_deref()),
        ("score_field", definition.score_field.as_deref()),
        ("payload_field", definition.payload_field.as_deref()),
    ];
    let texts = texts.into_iter().filter_map(|(name, text)| Some((name, text?)));
    reply.map(3 + texts.clone().count());
    let key_type = match definition.key_type {
        KeyType::Hash => "HASH",
        KeyType::Json => "JSON",
    };
    reply.key("key_type").simple(key_type);
    reply.key("prefixes").array_of(&definition.prefixes, |reply, prefix| reply.bulk(prefix));
    texts.for_each(|(name, text)| reply.key(name).text(text));
    reply.key("default_score").double(definition.score.into());
}

fn write_field(reply: &mut Reply, field: &Field) {
    let header = reply.deferred();
    reply.key("identifier").text(&field.path);
    reply.key("attribute").text(&field.name);
    reply.key("type").simple(field.kind.name());
    let options = match &field.kind {
        FieldKind::Text { weight, .. } => {
            reply.key("WEIGHT").double(*weight);
            1
        }
        FieldKind::Tag { separator, .. } => {
            reply.key("SEPARATOR").bulk(separator.as_slice());
            1
        }
        FieldKind::Vector(vector) => vector.describe(reply),
        FieldKind::Numeric | FieldKind::Geo | FieldKind::Shape => 0,
    };
    if reply.is_resp3() {
        reply.key("flags").array_of(&field.flags, |reply, flag| reply.simple(flag));
        reply.finish_map(header, 4 + options);
    } else {
        field.flags.iter().for_each(|flag| reply.simple(flag));
        reply.finish_array(header, 2 * (3 + options) + field.flags.len());
    }
}
