//! The Redis modules whose types and commands are built in.

use ringfort_resp::Reply;
use ringfort_store::extension;

use crate::table::spec::{Acl, ProcessRole, Spec};

pub struct Module {
    /// The name and the version that clients look for in MODULE LIST.
    pub name: &'static str,
    pub version: i64,
    /// How the names of its files in Redis's and Valkey's packages start.
    files: &'static [&'static str],
    /// What the log says about such a line.
    pub notice: &'static str,
    /// Each of its commands is in one of these categories.
    categories: Acl,
}

pub const MODULES: [Module; 4] = [
    Module {
        name: "ReJSON",
        version: 80800,
        files: &["rejson", "libjson"],
        notice: "loadmodule (JSON is built in)",
        categories: Acl::JSON,
    },
    Module {
        name: "bf",
        version: 80800,
        files: &["redisbloom", "libvalkey_bloom"],
        notice: "loadmodule (filters are built in)",
        categories: Acl::BLOOM
            .union(Acl::CUCKOO)
            .union(Acl::CMS)
            .union(Acl::TOPK)
            .union(Acl::TDIGEST),
    },
    Module {
        name: "search",
        version: 80800,
        files: &["redisearch", "libsearch"],
        notice: "loadmodule (search is built in)",
        categories: Acl::SEARCH,
    },
    Module {
        name: "timeseries",
        version: 81000,
        files: &["redistimeseries"],
        notice: "loadmodule (time series are built in)",
        categories: Acl::TIMESERIES,
    },
];

impl Module {
    pub fn in_file(path: &[u8]) -> Option<&'static Module> {
        let file = path.rsplit(|it| *it == b'/').next()?;
        let is_named = |name: &&str| {
            file.starts_with(name.as_bytes()) || file.starts_with(format!("lib{name}").as_bytes())
        };
        MODULES.iter().find(|module| module.files.iter().any(is_named))
    }

    pub fn of(command: &Spec) -> Option<&'static Module> {
        MODULES.iter().find(|module| command.acl.intersects(module.categories))
    }
}

/// Lets this process load the modules' values from RDB files and DUMP payloads.
pub fn register_types() {
    extension::register(&[
        ringfort_json::TYPES,
        ringfort_filters::TYPES,
        ringfort_suggestions::TYPES,
        ringfort_series::TYPES,
    ]);
}

/// Writes the reply to MODULE LIST, which is also part of HELLO's.
pub fn write_list(reply: &mut Reply, role: ProcessRole) {
    let modules = if role == ProcessRole::OfSentinel { &[] } else { &MODULES[..] };
    reply.array_of(modules, |reply, module| {
        reply.map(4);
        reply.field("name").text(module.name);
        reply.field("ver").int(module.version);
        reply.field("path").text("");
        reply.field("args").array(0);
    });
}

/// Writes the lines of INFO's section `modules`.
pub fn write_info(text: &mut String) {
    for Module { name, version, .. } in MODULES {
        *text += &format!(
            "module:name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]\r\n"
        );
    }
}
