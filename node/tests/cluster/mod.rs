//! Redis Cluster.

mod addresses;
mod busy_nodes;
mod databases;
mod export_limits;
mod failover;
mod inherited_claims;
mod membership;
mod mixed;
mod new_replica;
mod new_shard;
mod partition;
mod redirections;
mod replaced_primary;
mod resharding;
mod scan;
mod shard_ports;
mod slot_moves;
mod slot_replies;
mod slot_stats;
mod state_file;
mod unknown_peers;
