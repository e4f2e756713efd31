//! The rows of the command table, with one file per command group.
//!
//! Arities, flags, key specs, versions and argument lists match Redis 7.2. The table is assembled
//! at compile time, so it is immutable and has no startup cost.

mod acl;
mod bitmap;
mod cluster;
mod common;
mod connection;
mod filters;
mod generic;
mod geo;
mod hash;
mod hyperloglog;
mod json;
mod list;
mod proxy;
mod pubsub;
mod scripting;
mod search;
mod sentinel;
mod series;
mod server;
mod set;
mod sorted_set;
mod stream;
mod string;
mod transactions;

use super::keys::KEY_SPECS_MAX;
use super::lookup;
use super::spec::{Acl, BeginSearch, FindKeys, Flags, Handler, KeyFlags, KeySpec, Spec, WaitsFor};

/// Each group's name, the ACL category of all its commands that have a handler, and its rows.
const FAMILIES: &[(&str, Acl, &[Spec])] = &[
    ("string", Acl::STRING, string::COMMANDS),
    ("bitmap", Acl::BITMAP, bitmap::COMMANDS),
    ("list", Acl::LIST, list::COMMANDS),
    ("hash", Acl::HASH, hash::COMMANDS),
    ("set", Acl::SET, set::COMMANDS),
    ("sorted-set", Acl::SORTEDSET, sorted_set::COMMANDS),
    ("geo", Acl::GEO, geo::COMMANDS),
    ("hyperloglog", Acl::HYPERLOGLOG, hyperloglog::COMMANDS),
    ("stream", Acl::STREAM, stream::COMMANDS),
    ("generic", Acl::empty(), generic::COMMANDS),
    ("connection", Acl::CONNECTION, connection::COMMANDS),
    ("server", Acl::empty(), server::COMMANDS),
    ("server", Acl::empty(), acl::COMMANDS),
    ("pubsub", Acl::empty(), pubsub::COMMANDS),
    ("transactions", Acl::TRANSACTION, transactions::COMMANDS),
    ("cluster", Acl::empty(), cluster::COMMANDS),
    ("scripting", Acl::SCRIPTING, scripting::COMMANDS),
    ("sentinel", Acl::empty(), sentinel::COMMANDS),
    ("proxy", Acl::empty(), proxy::COMMANDS),
    ("json", Acl::JSON, json::COMMANDS),
    ("bf", Acl::BLOOM, filters::BLOOM),
    ("cf", Acl::CUCKOO, filters::CUCKOO),
    ("cms", Acl::CMS, filters::CMS),
    ("topk", Acl::TOPK, filters::TOPK),
    ("tdigest", Acl::TDIGEST, filters::TDIGEST),
    ("search", Acl::SEARCH, search::COMMANDS),
    ("search", Acl::empty(), search::INTERNAL),
    ("timeseries", Acl::TIMESERIES, series::COMMANDS),
    ("timeseries", Acl::empty(), series::INTERNAL),
];

/// The number of top-level commands, not counting subcommands.
pub const COMMANDS: usize = count().0;

/// The number of command IDs: top-level commands plus subcommands.
pub const COUNT: usize = count().0 + count().1;

/// The command table, indexed by command ID. Top-level commands come first, then the subcommands,
/// grouped by container.
pub static ALL: [Spec; COUNT] = assemble();

/// Returns the top-level commands.
pub fn commands() -> &'static [Spec] {
    &ALL[..COMMANDS]
}

/// Looks up a command, or a subcommand as `container|sub`, in any role and ignoring case. This is a
/// linear search.
pub fn named(name: &[u8]) -> Option<&'static Spec> {
    ALL.iter().find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
}

/// Returns whether the lower-case `name` is a Redis command that is not implemented.
/// Configuration files may still refer to such commands.
pub fn is_missing(name: &[u8]) -> bool {
    const NAMES: &str = "cluster|migration module|load module|loadex module|unload trimslots";
    NAMES.split(' ').any(|missing| missing.as_bytes() == name)
}

const fn count() -> (usize, usize) {
    let (mut commands, mut subcommands) = (0, 0);
    let mut family = 0;
    while family < FAMILIES.len() {
        let list = FAMILIES[family].2;
        let mut index = 0;
        while index < list.len() {
            subcommands += list[index].declared_subcommands.len();
            index += 1;
        }
        commands += list.len();
        family += 1;
    }
    (commands, subcommands)
}

const fn assemble() -> [Spec; COUNT] {
    let mut all = [Spec::new("", 0); COUNT];
    let (mut id, mut next_child) = (0, COMMANDS);
    let mut family = 0;
    while family < FAMILIES.len() {
        let (group, category, list) = FAMILIES[family];
        let mut index = 0;
        while index < list.len() {
            let children = list[index].declared_subcommands;
            all[id] = finish(list[index], id, group, category);
            (all[id].first_subcommand, all[id].subcommand_count) =
                (next_child as u16, children.len() as u16);
            let mut child = 0;
            while child < children.len() {
                all[next_child] = finish(children[child], next_child, group, category);
                next_child += 1;
                child += 1;
            }
            id += 1;
            index += 1;
        }
        family += 1;
    }
    all
}

/// Completes a command's spec for the command table: fills in its ID, its group and the other
/// derived fields.
const fn finish(mut spec: Spec, id: usize, group: &'static str, category: Acl) -> Spec {
    assert!(spec.keys.len() <= KEY_SPECS_MAX);
    assert!(spec.flags.contains(Flags::BLOCKING) != matches!(spec.waits_for, WaitsFor::Nothing));
    spec.id = id as u16;
    spec.docs.group = group;
    spec.words = lookup::name_words(spec.name.as_bytes());
    spec.words_prove_match = lookup::words_prove_match(spec.name.as_bytes());
    if !matches!(spec.handler, Handler::Container) {
        spec.acl = spec.acl.union(category);
    }
    spec.acl = spec.acl.union(implied_categories(spec.flags, spec.acl));
    if let [
        KeySpec {
            flags,
            begin: BeginSearch::Index(index),
            find: FindKeys::Range { last: 0, .. },
            ..
        },
    ] = spec.keys
        && !flags.contains(KeyFlags::NOT_KEY)
    {
        spec.only_key = *index;
    }
    spec
}

const fn implied_categories(flags: Flags, own: Acl) -> Acl {
    let mut acl = if flags.contains(Flags::FAST) { Acl::FAST } else { Acl::SLOW };
    if flags.contains(Flags::WRITE) {
        acl = acl.union(Acl::WRITE);
    }
    if flags.contains(Flags::READONLY) && !own.contains(Acl::SCRIPTING) {
        acl = acl.union(Acl::READ);
    }
    if flags.contains(Flags::ADMIN) {
        acl = acl.union(Acl::ADMIN).union(Acl::DANGEROUS);
    }
    if flags.contains(Flags::PUBSUB) {
        acl = acl.union(Acl::PUBSUB);
    }
    if flags.contains(Flags::BLOCKING) {
        acl = acl.union(Acl::BLOCKING);
    }
    acl
}
