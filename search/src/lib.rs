//! Secondary indexes on hashes and JSON documents, and their queries: the `FT.*` commands.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`catalog`], [`schema`] | the definitions, and their merging across shards |
//! | [`indexes`], [`routes`], [`index`] | an index's queue of changed keys, and the work that empties it |
//! | [`contents`], [`source`], `text` | an index at one time; its documents; their words |
//! | `query`, `matching` | the query language; finding and scoring its matches |
//! | `pipeline`, [`cursors`] | the steps of FT.AGGREGATE |
//! | [`request`] | the commands that read an index |
//! | [`shards`] | the same commands on several nodes |
//!
//! An index shares its documents' values with the key space. So a query reads one immutable
//! [`Contents`](contents::Contents), takes no stripe lock, and can run on any thread.
//!
//! Deliberately absent: sockets, clocks and the key space. The behaviour follows Redis 8.8's.

#![forbid(unsafe_code)]

mod best;
pub mod budget;
pub mod catalog;
pub mod contents;
pub mod cursors;
pub mod index;
pub mod indexes;
mod matching;
mod pipeline;
mod query;
mod replies;
pub mod request;
pub mod routes;
pub mod schema;
pub mod shards;
pub mod source;
#[cfg(test)]
mod tests;
mod text;
mod value;
pub mod words;

use std::sync::{Mutex, MutexGuard, PoisonError};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
