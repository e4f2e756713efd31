//! The typed configuration: Redis's directives and a few that are specific to Ringfort.
//!
//! [`Config`] is plain data. The worker that handles CONFIG SET builds a modified copy and sends it
//! to the other workers. Each directive is a row in `table/`, and its value type in `setting/`
//! parses and formats it. This crate does not apply values (such as opening ports or entering
//! `dir`) and runs nothing after startup.
//!
//! Source: the behaviour of Redis 7.2.

pub mod cgroup;
mod command_line;
mod directive;
pub mod disk;
pub mod fuzzing;
mod get_set;
mod included;
mod load;
#[cfg(test)]
mod manual;
mod quote;
mod rewrite;
#[cfg(any(test, feature = "testing"))]
pub mod scratch;
mod serving;
mod setting;
mod subcommands;
mod table;
mod tls;
mod users;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

pub use command_line::{HELP, Invocation, from_args};
pub use directive::Directive;
pub use get_set::{ConfigChange, SetContext, SetError};
pub use load::{
    ConfigError, ConfigLine, ConfigSource, LoadedConfig, Loader, OwnLine, is_first_word, read_file,
};
pub use rewrite::{RewriteError, rewrite_sentinel};
use ringfort_acl::Users;
use ringfort_commands::table::Renames;
pub use setting::*;
pub use subcommands::expand_subcommand;
pub use table::is_for_data_nodes;

/// The values of all directives, grouped by topic.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// The absolute path of the configuration file, which CONFIG REWRITE updates.
    pub file: Option<PathBuf>,
    /// What its included files have defined, if it has any.
    pub included: Option<Arc<included::Included>>,
    pub users: Users,
    /// The `rename-command` mappings, or `None` if there are none.
    pub renames: Option<Arc<Renames>>,
    pub network: table::network::Network,
    pub access: table::access::Access,
    pub process: table::process::Process,
    pub search: table::search::Search,
    pub series: table::series::Series,
    pub threading: table::threading::Threading,
    pub clients: table::clients::Clients,
    pub memory: table::memory::Memory,
    pub tier: table::tier::Tier,
    pub encoding: table::encoding::Encoding,
    pub monitoring: table::monitoring::Monitoring,
    pub persistence: table::persistence::Persistence,
    pub replication: table::replication::Replication,
    pub cluster: table::cluster::Cluster,
    pub tls: table::tls::Tls,
    pub redis: table::redis::Redis,
    pub valkey: table::valkey::Valkey,
}

impl Default for Config {
    /// Returns the default configuration. `dir` is the working directory at the time of the first
    /// call.
    fn default() -> Config {
        static DEFAULT: OnceLock<Config> = OnceLock::new();
        DEFAULT.get_or_init(Config::from_default_texts).clone()
    }
}

impl Config {
    fn from_default_texts() -> Config {
        let mut config = Config {
            file: None,
            included: None,
            users: Users::new(None),
            renames: None,
            network: Default::default(),
            access: Default::default(),
            process: Default::default(),
            search: Default::default(),
            series: Default::default(),
            threading: Default::default(),
            clients: Default::default(),
            memory: Default::default(),
            tier: Default::default(),
            encoding: Default::default(),
            monitoring: Default::default(),
            persistence: Default::default(),
            replication: Default::default(),
            cluster: Default::default(),
            tls: Default::default(),
            redis: Default::default(),
            valkey: Default::default(),
        };
        for directive in table::directives() {
            let words: Vec<Vec<u8>> = if directive.is(directive::MULTI) {
                directive.default.split(' ').map(Into::into).collect()
            } else {
                vec![directive.default.into()]
            };
            let set = directive.set(&mut config, &words, false);
            // Only the default of `dir` can fail, if the working directory no longer exists.
            assert!(set.is_ok() || directive.name == "dir", "{}: {set:?}", directive.name);
        }
        config
    }

    /// Returns the number of databases: `cluster-databases` in cluster mode, otherwise `databases`.
    pub fn databases(&self) -> usize {
        match self.cluster.cluster_enabled {
            true => self.valkey.cluster_databases as usize,
            false => self.process.databases as usize,
        }
    }

    /// Whether `no-appendfsync-on-rewrite` applies. A synchronous member with `appendfsync always`
    /// ignores it, because its shard relies on that member's disk after a power failure.
    pub fn suspends_fsync_for_snapshots(&self) -> bool {
        let is_durable_member = self.replication.min_sync_replicas > 0
            && self.persistence.appendfsync == AppendFsync::Always;
        self.persistence.no_appendfsync_on_rewrite && !is_durable_member
    }

    /// Clamps `hz` and `repl-backlog-size` to their usable ranges. Values outside them are not
    /// errors.
    fn settle(&mut self) {
        self.process.hz = self.process.hz.clamp(1, 500);
        let backlog = &mut self.replication.repl_backlog_size_bytes;
        *backlog = (*backlog).max(16 << 10);
    }
}

impl Config {
    /// Returns the `rdb-compat` for this node's files and DUMP. A synchronous member ignores the
    /// directive there, because older formats would drop committed data.
    pub fn own_rdb_compat(&self) -> RdbCompat {
        match self.replication.min_sync_replicas {
            0 => self.persistence.rdb_compat,
            _ => RdbCompat::Auto,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sensitive_directives_match_the_slow_log_redaction_list() {
        let secret = table::directives().filter(|it| it.is(directive::SENSITIVE));
        let names: Vec<&str> = secret.flat_map(|it| it.names()).collect();
        assert_eq!(names, ringfort_commands::table::SECRET_DIRECTIVES);
    }

    #[test]
    fn defaults_are_shown_as_declared() {
        let config = Config::default();
        for directive in table::directives() {
            let shown = String::from_utf8(directive.show(&config)).unwrap();
            match directive.name {
                // These defaults are shown normalized: an absolute path, sizes in bytes, and the
                // class name `slave`.
                "dir" => assert!(shown.starts_with('/')),
                "client-output-buffer-limit" => assert_eq!(
                    shown,
                    "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60"
                ),
                _ if shown.parse::<u64>().is_ok() => {}
                name => assert_eq!(shown, directive.default, "{name}"),
            }
        }
        assert_eq!(config.network.port, 6379);
        assert_eq!(config.clients.proto_max_bulk_len_bytes, 512 << 20);
    }
}
