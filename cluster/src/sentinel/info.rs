//! Parses the fields that a sentinel needs from a data node's INFO reply.
//!
//! Source: the fields of Redis 7.2 and Valkey 9.1. A missing field is treated as unknown.

use ringfort_resp::text::plain::is_plain;

/// The priority of a replica whose INFO has none: the default of `replica-priority`.
pub const DEFAULT_PRIORITY: i64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Primary,
    Replica,
}

/// The fields of a data node's INFO reply that a sentinel uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Info {
    pub run_id: Option<String>,
    pub role: Option<Role>,
    /// The hosts and ports of the replicas that a monitored node lists in INFO.
    pub replicas: Vec<(String, u16)>,
    /// The host and port of the primary that a monitored node reports in INFO, or `None` if it
    /// reports none.
    pub primary: Option<(String, u16)>,
    /// Whether the node's link to its primary is up.
    pub is_linked: bool,
    /// How long the node's link to its primary has been down, in milliseconds, or 0 if it is up.
    pub link_down_ms: u64,
    /// The replica priority. The lowest is promoted first, and 0 is never promoted.
    pub priority: Option<i64>,
    pub offset: Option<u64>,
    /// `replica-announced`: whether SENTINEL REPLICAS may list the node.
    pub is_announced: Option<bool>,
    /// Whether the node is running FAILOVER. `None` if it does not support that command.
    pub fails_over: Option<bool>,
    pub is_loading: bool,
    pub uptime_s: Option<u64>,
    /// The number of keys in all databases.
    pub keys: u64,
    /// The number of keys in the last RDB that the node has loaded.
    pub loaded_keys: Option<u64>,
    pub replid: Option<String>,
    /// The previous replication ID: that of a promoted replica's primary, or of a loaded file.
    pub replid2: Option<String>,
    /// The replication ID that a Ringfort node had before its restart.
    pub restart_replid: Option<String>,
    /// The group whose hellos a Ringfort node has received, even before a restart.
    pub group_tag: Option<String>,
    /// The ID of a member of a synchronous shard.
    pub member_id: Option<String>,
    /// The end of the node's replication log, in either role.
    pub log_offset: u64,
    /// The offset of the data with which a primary began, if it knows that.
    pub start_offset: Option<u64>,
    /// Whether the node can load its latest data without an offset: from an AOF, or from any file
    /// before Redis 7.
    pub omits_position: bool,
    /// Whether the node itself has found that it restarted with less data than a replica.
    pub is_outranked: bool,
    /// Whether the node is a Ringfort primary that has had that role since its start.
    pub has_started_as_primary: bool,
}

impl Info {
    /// Whether this primary has replicated `other`, and may have been promoted since. A node that has
    /// started as a primary from a replica's file looks the same, unless it reports `restart_status`.
    pub fn has_been_promoted_from(&self, other: &Info) -> bool {
        !self.has_started_as_primary && self.replid2.is_some() && self.replid2 == other.replid
    }

    /// Whether this node, a primary in its `earlier` INFO too, has replicated another node in between.
    pub fn has_been_promoted_since(&self, earlier: &Info) -> bool {
        // The end of a load also sets the second ID, to the one in the file.
        if earlier.is_loading {
            return false;
        }
        let are_primaries = self.role == Some(Role::Primary) && earlier.role == self.role;
        let was_known = self.replid2 == earlier.replid2 || self.replid2 == earlier.replid;
        are_primaries && self.run_id == earlier.run_id && self.replid2.is_some() && !was_known
    }

    /// Parses an INFO reply. Unknown fields and invalid values are ignored.
    pub fn read(text: &str) -> Info {
        let mut info = Info::default();
        let mut host = None;
        let mut port = None;
        let mut second_offset: Option<u64> = None;
        for line in text.lines() {
            let Some((name, value)) = line.split_once(':') else { continue };
            let is_on = || value == "1";
            // An ID of all zeros means that there is none.
            let id = || value.contains(|digit| digit != '0').then(|| value.to_owned());
            match name {
                "run_id" if is_plain(value) => info.run_id = Some(value.to_owned()),
                "role" => {
                    info.role = match value {
                        "master" => Some(Role::Primary),
                        "slave" => Some(Role::Replica),
                        _ => None,
                    }
                }
                "master_host" if is_plain(value) => host = Some(value.to_owned()),
                "master_port" => port = value.parse().ok(),
                "master_link_status" => info.is_linked = value == "up",
                "master_link_down_since_seconds" => {
                    // -1 means that the link was never up. Redis compares the number as is, which
                    // treats the link as up.
                    info.link_down_ms = value.parse::<u64>().unwrap_or(0).saturating_mul(1000);
                }
                "slave_priority" => info.priority = value.parse().ok(),
                "slave_repl_offset" => info.offset = value.parse().ok(),
                "replica_announced" => info.is_announced = Some(is_on()),
                "master_failover_state" => info.fails_over = Some(value != "no-failover"),
                "loading" => info.is_loading = is_on(),
                "uptime_in_seconds" => info.uptime_s = value.parse().ok(),
                "rdb_last_load_keys_loaded" => info.loaded_keys = value.parse().ok(),
                "master_replid" => info.replid = id(),
                "master_replid2" => info.replid2 = id(),
                "restart_replid" => info.restart_replid = id(),
                "quorum_member_id" => info.member_id = id(),
                "master_repl_offset" => info.log_offset = value.parse().unwrap_or(0),
                "second_repl_offset" => second_offset = value.parse().ok(),
                "restart_repl_offset" => info.start_offset = value.parse().ok(),
                "sentinel_group" => info.group_tag = Some(value.to_owned()),
                "restart_status" => {
                    info.has_started_as_primary = true;
                    info.is_outranked = value == "outranked";
                }
                "aof_enabled" => info.omits_position |= is_on(),
                "redis_version" => {
                    info.omits_position |= major_version(value).is_some_and(|major| major < 7)
                }
                _ if is_numbered(name, "db") => info.keys = info.keys.saturating_add(keys(value)),
                _ if is_numbered(name, "slave") => info.replicas.extend(replica(value)),
                _ => {}
            }
        }
        info.primary = host.zip(port);
        // The second offset counts from one.
        info.start_offset = info.start_offset.or(second_offset.map(|next| next.saturating_sub(1)));
        info
    }

    /// Returns the IDs that show where the node's data comes from.
    pub(super) fn ids(&self) -> impl Iterator<Item = &String> {
        [&self.restart_replid, &self.replid2, &self.replid, &self.member_id].into_iter().flatten()
    }

    /// Whether this restarted primary has less data than a node of its former history, which is at
    /// `offset` and has `keys`. False while it loads, because that is not known yet.
    pub fn lacks_data(&self, offset: u64, keys: u64) -> bool {
        match self.start_offset {
            _ if self.is_loading || self.replid.is_none() => false,
            Some(start_offset) => offset > start_offset,
            // An intact AOF has writes that replicas lack, so it wins unless it is clearly smaller.
            None if self.omits_position => offset > 0 && self.keys < keys.div_ceil(2),
            None => offset > 0,
        }
    }

    /// Whether this restarted primary has taken more new writes than it lacks, compared with a node
    /// at `offset`. Replacing it would then lose more than it saves.
    pub fn has_overtaken(&self, offset: u64) -> bool {
        /// Hellos and pings advance the offset too.
        const MARGIN_BYTES: u64 = 64 << 10;
        !self.is_outranked && self.log_offset > offset.saturating_add(MARGIN_BYTES)
    }
}

fn major_version(version: &str) -> Option<u32> {
    version.split('.').next()?.parse().ok()
}

/// Parses the number of keys from `keys=3,expires=0,…`.
fn keys(value: &str) -> u64 {
    field(value, "keys").and_then(|keys| keys.parse().ok()).unwrap_or(0)
}

/// Returns the value of `name` in a list such as `ip=127.0.0.1,port=6380`.
fn field<'a>(list: &'a str, name: &str) -> Option<&'a str> {
    list.split(',').find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
}

/// Whether `name` is `prefix` followed by a number, such as `slave0`.
fn is_numbered(name: &str, prefix: &str) -> bool {
    let number = name.strip_prefix(prefix).unwrap_or_default();
    !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
}

/// Parses a replica's host and port from `ip=127.0.0.1,port=6380,state=online,…`.
fn replica(value: &str) -> Option<(String, u16)> {
    let host = field(value, "ip").filter(|host| is_plain(host))?;
    let port = field(value, "port")?.parse().ok().filter(|port| *port > 0)?;
    Some((host.to_owned(), port))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PRIMARY: &str = "# Server\r\nrun_id:aaaa\r\n\r\n# Replication\r\nrole:master\r\nconnected_slaves:2\r\n\
        slave0:ip=10.0.0.2,port=6380,state=online,offset=14,lag=0\r\nslave1:ip=::1,port=6381,state=wait_bgsave\r\n\
        master_failover_state:no-failover\r\nmaster_repl_offset:14\r\n";
    const REPLICA: &str = "run_id:bbbb\r\nrole:slave\r\nmaster_host:10.0.0.1\r\nmaster_port:6379\r\n\
        master_link_status:down\r\nslave_repl_offset:77\r\nmaster_link_down_since_seconds:5\r\nslave_priority:100\r\n\
        replica_announced:1\r\nconnected_slaves:0\r\nmaster_failover_state:no-failover\r\n";

    #[test]
    fn primary_info_lists_replicas() {
        let info = Info::read(PRIMARY);
        assert_eq!((info.run_id.as_deref(), info.role), (Some("aaaa"), Some(Role::Primary)));
        assert_eq!(info.replicas, [("10.0.0.2".to_owned(), 6380), ("::1".to_owned(), 6381)]);
        assert_eq!((info.primary, info.fails_over), (None, Some(false)));
    }

    #[test]
    fn replica_info_has_its_primary_and_offset() {
        let info = Info::read(REPLICA);
        assert_eq!(info.role, Some(Role::Replica));
        assert_eq!(info.primary, Some(("10.0.0.1".to_owned(), 6379)));
        assert_eq!((info.is_linked, info.link_down_ms), (false, 5000));
        assert_eq!((info.offset, info.priority), (Some(77), Some(100)));
        assert_eq!(info.is_announced, Some(true));
    }

    #[test]
    fn a_restarted_primary_is_compared_by_offset_or_else_by_keys() {
        // The replica is at offset 100, and has 10 keys.
        let lacks = |fields: &str| {
            let text =
                format!("master_replid:a second_repl_offset:-1 {fields}").replace(' ', "\r\n");
            Info::read(&text).lacks_data(100, 10)
        };
        assert!(lacks(""));
        assert!(!lacks("loading:1"));
        assert!(lacks("db0:keys=10"));
        assert!(lacks("second_repl_offset:100 db0:keys=20"));
        assert!(!lacks("second_repl_offset:101"));
        assert!(lacks("aof_enabled:1 db0:keys=4"));
        assert!(!lacks("aof_enabled:1 db0:keys=4 db1:keys=1"));
        assert!(!lacks("redis_version:6.2.0 db0:keys=10"));
        assert!(lacks("aof_enabled:1 db0:keys=10 restart_repl_offset:99"));
        assert!(!lacks("restart_repl_offset:100"));
    }

    #[test]
    fn only_a_serving_primary_overtakes_a_replica() {
        assert!(Info::read("master_repl_offset:100000").has_overtaken(100));
        assert!(!Info::read("master_repl_offset:1000").has_overtaken(100));
        let outranked = Info::read("master_repl_offset:100000\r\nrestart_status:outranked");
        assert!(!outranked.has_overtaken(100));
    }

    #[test]
    fn invalid_values_are_ignored() {
        let info = Info::read(
            "role:king\r\nslave0:ip=,port=1\r\nslave1:ip=a\tb,port=1\r\nslave2:ip=a,port=0\r\nslave3:ip=a\r\n\
             slaves:ip=a,port=1\r\nmaster_host:\r\nmaster_port:70000\r\nslave_repl_offset:-1\r\nrun_id:a b\r\n",
        );
        assert_eq!(info, Info::default());
    }

    proptest! {
        #[test]
        fn random_text_never_panics(text: String, at in 0..REPLICA.len(), byte in 0u8..128) {
            Info::read(&text);
            let mut changed = REPLICA.as_bytes().to_vec();
            changed[at] = byte;
            Info::read(&String::from_utf8(changed).unwrap());
        }
    }
}
