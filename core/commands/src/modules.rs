//! The Redis modules whose types and commands are built in.

use ringfort_store::extension;

use crate::table::spec::{Acl, Spec};

pub struct Module {
    /// The name and the version that clients look for in MODULE LIST.
    pub name: &'static str,
    pub version: i64,
    /// Each of its commands is in one of these categories.
    categories: Acl,
}

pub const MODULES: [Module; 2] = [
    Module { name: "ReJSON", version: 80800, categories: Acl::JSON },
    Module {
        name: "bf",
        version: 80800,
        categories: Acl::BLOOM
            .union(Acl::CUCKOO)
            .union(Acl::CMS)
            .union(Acl::TOPK)
            .union(Acl::TDIGEST),
    },
];

impl Module {
    pub fn of(command: &Spec) -> Option<&'static Module> {
        MODULES.iter().find(|module| command.acl.intersects(module.categories))
    }
}

/// Lets this process load the modules' values from RDB files and DUMP payloads.
pub fn register_types() {
    extension::register(&[ringfort_json::TYPES, ringfort_filters::TYPES]);
}
