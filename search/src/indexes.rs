//! The indexes of a node, and what an RDB holds of them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_resp::error::Error;
use ringfort_store::extension::{Field, Fields};
use ringfort_store::rdb::module::INDEXES_AUX_FIELD;
use ringfort_store::{Hasher, KeyFilter};

use crate::catalog::{Catalog, Origin, Outcome, UNKNOWN_INDEX};
use crate::contents::Contents;
use crate::contents::graphs::{self, GraphWriter, SavedGraphs};
use crate::index::{Beginning, Index, MemoryGauge, Progress};
use crate::routes::Routes;
use crate::schema::redis_rdb;

/// A catalog, with an index for each of its definitions. A change replaces the whole value.
#[derive(Default)]
pub struct Indexes {
    pub catalog: Arc<Catalog>,
    pub routes: Arc<Routes>,
    gauge: MemoryGauge,
    /// The queries of the indexes that no longer exist.
    dropped_uses: u64,
}

/// What new [`Indexes`] are made from. The default is for a load to add its definitions to.
#[derive(Default)]
pub struct Blueprint {
    pub catalog: Catalog,
    graphs: SavedGraphs,
    beginning: Beginning,
    scope: Scope,
}

/// The indexes that a [`Blueprint`] can differ in.
#[derive(Default)]
enum Scope {
    /// None of the present ones remains, because the keys are replaced too.
    #[default]
    Load,
    Any,
    One(String),
}

/// The result of [`Indexes::with`].
#[derive(Default)]
pub struct Replacement {
    pub indexes: Indexes,
    pub added: Vec<Arc<Index>>,
    /// The indexes that have gained fields.
    pub extended: Vec<Arc<Index>>,
    pub dropped: Vec<Arc<Index>>,
}

impl Indexes {
    /// Returns the indexes of `blueprint`. Those of `self` remain if their definitions are the same,
    /// or have only gained fields. The result must replace `self` before any stripe is unlocked.
    pub fn with(&self, blueprint: Blueprint, hasher: &Hasher) -> Replacement {
        let Blueprint { catalog, mut graphs, beginning, scope } = blueprint;
        let mut routes = Routes::clone(&self.routes);
        let mut result = Replacement::default();
        for name in self.names_in_scope(&scope, &catalog) {
            let definition = catalog.definition(name);
            if let Some(index) = self.routes.get(name) {
                let before = self.catalog.definition(name).expect("each index has a definition");
                match definition {
                    _ if matches!(scope, Scope::Load) => {}
                    Some(definition) if definition.is_same(before) => continue,
                    Some(definition) if definition.extends(before) => {
                        index.extend(definition, beginning);
                        result.extended.push(Arc::clone(index));
                        continue;
                    }
                    _ => {}
                }
                routes.remove(index);
                result.dropped.push(Arc::clone(index));
            }
            if let Some(definition) = definition {
                let mut contents = Contents::new(Arc::clone(definition), hasher.clone());
                contents.restore_graphs(&mut graphs);
                let index = Arc::new(Index::new(contents, beginning, Arc::clone(&self.gauge)));
                routes.add(&index);
                result.added.push(index);
            }
        }
        let newly_dropped_uses: u64 = result.dropped.iter().map(|index| index.uses()).sum();
        result.indexes = Indexes {
            catalog: Arc::new(catalog),
            routes: Arc::new(routes),
            gauge: Arc::clone(&self.gauge),
            dropped_uses: self.dropped_uses + newly_dropped_uses,
        };
        result
    }

    fn names_in_scope<'a>(&'a self, scope: &'a Scope, catalog: &'a Catalog) -> BTreeSet<&'a str> {
        if let Scope::One(name) = scope {
            return BTreeSet::from([name.as_str()]);
        }
        let definitions = self.catalog.definitions().chain(catalog.definitions());
        definitions.map(|definition| definition.name.as_str()).collect()
    }

    /// Returns the keys whose changes the indexes need, or `None` if there are no indexes.
    pub fn key_filter(&self) -> Option<Arc<dyn KeyFilter>> {
        if self.iter().len() == 0 {
            return None;
        }
        Some(self.routes.clone())
    }

    /// Returns the number of queries since the node's start.
    pub fn uses(&self) -> u64 {
        self.dropped_uses + self.iter().map(|index| index.uses()).sum::<u64>()
    }

    /// Returns the memory of all indexes, less what their queued removals and compactions will free.
    #[inline]
    pub fn memory_bytes(&self) -> i64 {
        self.gauge.load(Relaxed)
    }

    /// Iterates over the indexes in the order of their names.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Index>> {
        self.routes.iter()
    }

    /// Looks up an index by its name, which is not an alias.
    pub fn get(&self, name: &str) -> Result<&Arc<Index>, Error> {
        self.routes.get(name).ok_or(UNKNOWN_INDEX)
    }
}

impl Blueprint {
    /// With `skips_scan`, new indexes and fields leave out the keys that already exist.
    pub fn of(catalog: Catalog, skips_scan: bool) -> Blueprint {
        let beginning = if skips_scan { Beginning::Empty } else { Beginning::Scan };
        Blueprint { catalog, beginning, scope: Scope::Any, ..Blueprint::default() }
    }

    /// For the `catalog` that one command has made of the present one.
    pub fn after(catalog: Catalog, outcome: &Outcome) -> Blueprint {
        let scope = Scope::One(outcome.index.clone());
        Blueprint { scope, ..Blueprint::of(catalog, outcome.skips_scan) }
    }

    /// Whether the keys are replaced together with the indexes.
    pub fn is_of_snapshot(&self) -> bool {
        matches!(self.scope, Scope::Load)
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
    /// Takes no snapshot yet.
    pub fn of(indexes: &Indexes) -> GraphParts {
        let with_graphs = indexes.catalog.definitions().filter(|definition| definition.has_graph());
        let indexes = with_graphs.flat_map(|definition| indexes.get(&definition.name));
        let indexes = indexes.cloned().collect();
        GraphParts { indexes, ..GraphParts::default() }
    }

    /// Returns the next part, which is empty if the index is busy, or `None` after the last one.
    pub fn next_part(&mut self) -> Option<Vec<u8>> {
        let index = self.indexes.last()?;
        let Some(writer) = &mut self.writer else {
            self.writer = index.poll_contents(&mut self.awaited).map(GraphWriter::new);
            return Some(Vec::new());
        };
        if let Some(part) = writer.next_part() {
            return Some(part);
        }
        self.writer = None;
        self.indexes.pop();
        Some(Vec::new())
    }
}
