//! The node's integration tests, one program: linking is most of what a test file of its own costs.
//!
//! `cargo test --workspace --test node cluster_failover` runs those of one file, with what `make test` has built.

mod common;

mod acl_changes;
mod acl_files;
mod acl_fleet;
mod any_command;
mod append_only_commands;
mod append_only_crash;
mod append_only_damage;
mod append_only_disk;
mod append_only_fleet;
mod append_only_offsets;
mod append_only_preservation;
mod append_only_rewrite;
mod atomicity;
mod bad_input;
mod big_key_load;
mod blocking;
mod cache;
mod cache_memory;
mod check_append_only;
mod check_command_line;
mod check_snapshots;
mod check_text_files;
mod client_command;
mod clients;
mod cluster_addresses;
mod cluster_databases;
mod cluster_export_limits;
mod cluster_failover;
mod cluster_membership;
mod cluster_mixed;
mod cluster_new_replica;
mod cluster_partition;
mod cluster_redirections;
mod cluster_resharding;
mod cluster_shard_ports;
mod cluster_slot_moves;
mod cluster_state_file;
mod cluster_strangers;
mod command_time;
mod differential_acl;
mod differential_bits;
mod differential_cluster;
mod differential_config;
mod differential_geo;
mod differential_hashes;
mod differential_keys;
mod differential_lists;
mod differential_protocol;
mod differential_scripts;
mod differential_sets;
mod differential_sort;
mod differential_sorted_sets;
mod differential_streams;
mod differential_strings;
mod differential_tracking;
mod disk_geometry;
mod dump_restore;
mod dump_restore_sorted_sets;
mod expiry_and_eviction;
mod foreign_files;
mod hash_field_expiry;
mod http_guards;
mod http_metrics;
mod http_page;
mod imports_run_one_way;
mod introspection;
mod limits_of_the_system;
mod log_lines;
mod manual;
mod many_databases;
mod maxmemory_percent;
mod memory_given_back;
mod memory_overhead;
mod migrate;
mod monitor;
mod output_limits;
mod persistence;
mod proxy_answers;
mod proxy_cluster;
mod proxy_groups;
mod proxy_servers;
mod pubsub;
mod pubsub_churn;
mod rdb_files;
mod redis_files;
mod released_files;
mod released_names;
mod replica_eviction;
mod replication_bad_peers;
mod replication_chain;
mod replication_errors;
mod replication_foreign_commands;
mod replication_full_sync;
mod replication_partial_resync;
mod replication_promotion;
mod replication_roles;
mod replication_transactions;
mod replication_wait;
mod scan_guarantees;
mod scripts_atomicity;
mod scripts_eviction;
mod scripts_in_clients;
mod scripts_pause;
mod scripts_replication;
mod sentinel_failover;
mod sentinel_mixed;
mod sentinel_state;
mod sentinel_theirs;
mod server_commands;
mod start_and_stop;
mod tls_bad_peers;
mod tls_chains;
mod tls_clients;
mod tls_configuration;
mod tls_fleet;
mod tracking_changes;
mod tracking_clients;
mod tracking_order;
mod unrelated_files;
mod wake_ups;

#[test]
fn every_file_of_this_folder_is_part_of_the_program() {
    let program = include_str!("main.rs");
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests");
    for entry in std::fs::read_dir(folder).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        if let Some(module) = name.strip_suffix(".rs").filter(|module| *module != "main") {
            assert!(
                program.contains(&format!("\nmod {module};\n")),
                "{name} is not among the modules"
            );
        }
    }
}
