//! The indexes of a node, and what an RDB holds of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_resp::error::Error;
use ringfort_store::extension::{Field, Fields};
use ringfort_store::rdb::module::INDEXES_AUX_FIELD;
use ringfort_store::{Hasher, Prefixes};

use crate::catalog::{Catalog, Origin, UNKNOWN_INDEX};
use crate::contents::graphs::{self, GraphWriter, SavedGraphs};
use crate::index::{Index, Progress};
use crate::schema::redis_rdb;

/// A catalog, with an index for each of its definitions. A change replaces the whole value.
#[derive(Default)]
pub struct Indexes {
    pub catalog: Arc<Catalog>,
    live: BTreeMap<String, Arc<Index>>,
    /// The queries of the indexes that no longer exist.
    dropped_uses: u64,
}

/// What new [`Indexes`] are made from.
#[derive(Default)]
pub struct Blueprint {
    pub catalog: Catalog,
    graphs: SavedGraphs,
    /// Whether new indexes leave out the keys that already exist.
    skips_scan: bool,
}

impl Indexes {
    /// Returns the indexes of `blueprint`. Those of `self` whose definitions are the same remain.
    pub fn with(
        &self,
        Blueprint { catalog, mut graphs, skips_scan }: Blueprint,
        hasher: &Hasher,
    ) -> Indexes {
        let live = catalog.definitions().map(|definition| {
            let kept =
                self.live.get(&definition.name).filter(|it| it.definition.is_same(definition));
            let new = || {
                Arc::new(Index::new(
                    Arc::clone(definition),
                    hasher.clone(),
                    &mut graphs,
                    skips_scan,
                ))
            };
            (definition.name.clone(), kept.cloned().unwrap_or_else(new))
        });
        let live: BTreeMap<_, _> = live.collect();
        let is_kept = |index: &&Arc<Index>| {
            live.get(&index.definition.name).is_some_and(|it| Arc::ptr_eq(it, index))
        };
        let dropped_uses = self.dropped_uses
            + self.iter().filter(|it| !is_kept(it)).map(|it| it.uses()).sum::<u64>();
        Indexes { live, catalog: Arc::new(catalog), dropped_uses }
    }

    /// Returns the number of queries since the node's start.
    pub fn uses(&self) -> u64 {
        self.dropped_uses + self.iter().map(|it| it.uses()).sum::<u64>()
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Index>> {
        self.live.values()
    }

    /// Looks up an index by its name, which is not an alias.
    pub fn get(&self, name: &str) -> Result<&Arc<Index>, Error> {
        self.live.get(name).ok_or(UNKNOWN_INDEX)
    }

    /// Returns the prefixes of all indexed keys.
    pub fn prefixes(&self) -> Prefixes {
        self.iter().flat_map(|index| index.definition.prefixes.iter().cloned()).collect()
    }
}

impl Blueprint {
    pub fn of(catalog: Catalog, skips_scan: bool) -> Blueprint {
        Blueprint { catalog, skips_scan, ..Blueprint::default() }
    }

    /// Reads an auxiliary field of an RDB, if it concerns the indexes. An invalid part of a graph is
    /// no error, because the graph can be built again.
    pub fn add_aux_field(&mut self, name: &[u8], value: &[u8]) -> Result<(), Error> {
        if name == INDEXES_AUX_FIELD.as_bytes() {
            self.catalog = Catalog::decode(value)?;
        } else if name == graphs::AUX_FIELD.as_bytes() {
            let _ = self.graphs.add(value);
        }
        Ok(())
    }

    /// Reads the definitions that Redis has saved. Returns the reasons for those that are left out.
    pub fn add_module_data(
        &mut self,
        module: &str,
        version: u16,
        fields: Vec<Field>,
    ) -> Vec<String> {
        let commands = match redis_rdb::commands(module, version, &mut Fields::new(fields)) {
            Ok(commands) => commands,
            Err(reason) => return vec![reason.to_owned()],
        };
        let failures = commands.iter().filter_map(|command| {
            let words: Vec<_> = command.iter().map(Vec::as_slice).collect();
            let error = self.catalog.change(&words, &Origin::Trusted).err()?;
            Some(format!("{} {}: {}", words[0].escape_ascii(), words[1].escape_ascii(), error.0))
        });
        failures.collect()
    }
}

/// Produces the values of the auxiliary fields that hold a node's graphs.
#[derive(Default)]
pub struct GraphParts {
    indexes: Vec<Arc<Index>>,
    /// The wait for the last index's contents, and then their writer.
    awaited: Option<Progress>,
    writer: Option<GraphWriter>,
}

impl GraphParts {
    pub fn of(indexes: &Indexes) -> GraphParts {
        let indexes =
            indexes.iter().filter(|index| index.definition.has_graph()).cloned().collect();
        GraphParts { indexes, ..GraphParts::default() }
    }

    /// Returns the next part, which is empty if the index is busy, or `None` after the last one.
    pub fn next_part(&mut self) -> Option<Vec<u8>> {
        let index = self.indexes.last()?;
        let Some(writer) = &mut self.writer else {
            self.writer = index.poll_contents(&mut self.awaited).map(GraphWriter::new);
            return Some(Vec::new());
        };
        writer.next_part().or_else(|| {
            (self.writer, _) = (None, self.indexes.pop());
            Some(Vec::new())
        })
    }
}
