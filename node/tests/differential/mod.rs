//! Random commands, with replies compared against Redis.

mod acl;
mod bits;
mod cluster;
mod config;
mod geo;
mod hashes;
mod keys;
mod lists;
mod newer_peers;
mod protocol;
mod scripts;
mod sets;
mod sort;
mod sorted_sets;
mod streams;
mod strings;
mod tracking;
