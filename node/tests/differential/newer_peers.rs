//! The commands that Redis 8 and Valkey 9 add produce the same replies and data as in those
//! servers.

use crate::common::Node;
use crate::common::differential::{Generator, SystemUnderTest, compare_with_peer};
use crate::common::newer_commands::{
    redis_last_entries, redis_streams, redis_strings, valkey_commands, valkey_last_entries,
};
use crate::common::newer_peers::NewerPeer;

fn compare(peer: NewerPeer, generator: Generator) {
    let Some(theirs) = peer.start().map(|start| start.node()) else { return };
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let ours = SystemUnderTest { front: &node, data: &node };
        compare_with_peer(
            &format!("{peer:?}, {workers} workers"),
            &ours,
            &theirs,
            3,
            2000,
            generator,
        );
    }
}

#[test]
fn string_commands_match_redis_8() {
    compare(NewerPeer::Redis, redis_strings);
}

#[test]
fn stream_commands_match_redis_8() {
    compare(NewerPeer::Redis, redis_streams);
}

#[test]
fn commands_match_valkey_9() {
    compare(NewerPeer::Valkey, valkey_commands);
}

#[test]
fn xread_of_the_last_entry_matches_redis_8_and_valkey_9() {
    compare(NewerPeer::Redis, redis_last_entries);
    compare(NewerPeer::Valkey, valkey_last_entries);
}

#[test]
fn new_commands_have_the_flags_categories_and_key_specs_of_redis_8() {
    let Some(theirs) = NewerPeer::Redis.start().map(|start| start.node()) else { return };
    let ours = Node::ringfort(1);
    for name in "delex digest increx xdelex xackdel xnack xcfgset xidmprecord".split(' ') {
        let [ours, theirs] =
            [&ours, &theirs].map(|it| it.connect().call(&["COMMAND", "INFO", name]));
        assert_eq!(ours, theirs);
    }
}
