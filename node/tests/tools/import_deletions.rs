//! Which keys of the target `ringfort import` may delete, and what it says about them.

use std::slice::from_ref;

use super::follow::{FOLLOWING, follow, stop, with_events};
use super::import::import;
use super::support::*;
use crate::common::check::CheckDirectory;
use crate::common::cluster::OURS;
use crate::common::replication::{Server, replica_of};
use crate::common::{Node, Reply, Start, eventually};

const STATE_FILE: &str = "ringfort-import.json";

/// Leaves the state file of an unfinished import in `directory`.
fn interrupt(directory: &CheckDirectory, source: &Node, target: &Node) {
    let mut tool = follow(directory, source, target);
    tool.signal(libc::SIGKILL);
    tool.wait();
}

fn restart_empty(node: &mut Node) {
    node.signal(libc::SIGKILL);
    node.wait();
    node.start_again();
    assert_eq!(keys_len(node), 0);
}

/// Removes the fields that the state files of earlier releases lack.
fn downgrade_state(directory: &CheckDirectory) {
    let state = String::from_utf8(directory.read(STATE_FILE)).unwrap();
    if let Some((released, _)) = state.split_once(",\"source_data\"") {
        directory.put(STATE_FILE, format!("{released}}}"));
    }
}

/// Regression: a state file does not allow `--follow` to delete the keys that a target has got
/// after a restart or a flush. The advice leaves out `--merge`, which `--follow` does not accept.
#[test]
fn a_state_file_counts_only_for_the_data_that_it_describes() {
    let source = with_events(Start::redis());
    write_strings(&source, 10);
    let flush: fn(&mut Node) = |node| _ = node.connect().run("FLUSHALL");
    for (empty, is_released_file) in [(flush, false), (restart_empty, false), (restart_empty, true)]
    {
        let mut target = OURS.node();
        let directory = CheckDirectory::new();
        interrupt(&directory, &source[0], &target);
        if is_released_file {
            downgrade_state(&directory);
        }
        empty(&mut target);
        target.connect().run("SET own 1");
        let mut tool = spawn_in(&directory, &format!("{} --follow", import(&source[0], &target)));
        assert!(!tool.wait_for_log(FOLLOWING));
        assert!(tool.log().contains("1 key already. Add --mirror"), "{}", tool.log());
        assert_eq!(target.connect().run("KEYS *").texts(), ["own"]);
    }
}

#[test]
fn a_state_file_of_an_earlier_release_continues_an_import() {
    let source = with_events(Start::redis());
    let target = [OURS.node()];
    let directory = CheckDirectory::new();
    write_strings(&source, 10);
    interrupt(&directory, &source[0], &target[0]);
    downgrade_state(&directory);
    source[0].connect().run("DEL key:1");
    stop(follow(&directory, &source[0], &target[0]), &source, &target);
}

/// Regression: a source that restarts empty does not empty the target without `--mirror`.
#[test]
fn following_with_mirror_also_keeps_the_keys_that_a_restarted_source_has_lost() {
    let mut source = with_events(Start::redis());
    let target = OURS.node();
    let directory = CheckDirectory::new();
    write_strings(&source, 10);
    let line = format!("{} --follow --mirror", import(&source[0], &target));
    let mut tool = spawn_in(&directory, &line);
    await_line(&mut tool, FOLLOWING);
    restart_empty(&mut source[0]);
    assert_eq!(tool.wait().code(), Some(1));
    assert!(tool.log().contains("Run the import again"), "{}", tool.log());
    assert_eq!(keys_len(&target), 10);
}

#[test]
fn following_keeps_the_keys_that_a_restarted_source_has_lost() {
    let mut source = with_events(Start::redis());
    let target = OURS.node();
    let directory = CheckDirectory::new();
    write_strings(&source, 10);
    let mut tool = follow(&directory, &source[0], &target);
    restart_empty(&mut source[0]);
    assert_eq!(tool.wait().code(), Some(1));
    assert!(tool.log().contains("10 keys that the source lacks. Add --mirror"), "{}", tool.log());
    assert_eq!(keys_len(&target), 10);

    source[0].connect().run("SET new 1");
    let line = format!("{} --follow --mirror", import(&source[0], &target));
    let mut tool = spawn_in(&directory, &line);
    await_line(&mut tool, FOLLOWING);
    assert!(stop(tool, &source, from_ref(&target)).contains("Deleting 10 keys"));
}

/// Regression: `--mirror` says how many keys it deletes.
#[test]
fn a_dry_run_and_a_mirror_count_the_deleted_keys() {
    let source = [Server::Redis.node()];
    let target = [OURS.node()];
    let directory = CheckDirectory::new();
    write_strings(&source, 2);
    target[0].connect().run("MSET key:0 own a 1 b 2 c 3");
    let before = contents(&target);
    let run =
        |options| run_in(&directory, &format!("{} {options}", import(&source[0], &target[0])));
    run("--dry-run").is(1, &["4 keys already"]);
    run("--dry-run --merge").is(0, &["copy 2 keys, overwrite 1 and delete 0"]);
    run("--dry-run --mirror").is(0, &["copy 2 keys, overwrite 1 and delete 3"]);
    run("--dry-run --mirror --follow").is(1, &["needs 'notify-keyspace-events EA'"]);
    assert_eq!(contents(&target), before);
    assert!(!directory.path(STATE_FILE).exists());
    run("--mirror").is(0, &["Deleting 3 keys", "and deleted 3 keys"]);
    assert_same_contents(&source, &target);
}

/// Regression: `--verify` refuses to compare a database with itself.
#[test]
fn verify_needs_two_different_databases() {
    let primary = OURS.node();
    let replica = replica_of(&primary, OURS);
    let address = primary.address();
    run(&format!("import localhost:{} {address} --verify", primary.port())).is(1, &["same server"]);
    run(&format!("import {address}/0 {address}/1 --verify")).is(0, &[]);
    run(&format!("{} --verify", import(&primary, &replica))).is(0, &[]);
}

/// Regression: a partly copied key does not stay if the source deletes it during an interruption.
#[test]
fn a_resumed_import_leaves_no_partly_copied_key() {
    for is_deleted in [true, false] {
        let source = [Server::Redis.node()];
        let target = [OURS.node()];
        write_lines(&source, ["SET small 1", "SETRANGE large 30000000 x"].map(String::from));
        let directory = CheckDirectory::new();
        let line = import(&source[0], &target[0]);
        let mut tool = spawn_in(&directory, &format!("{line} --bandwidth 1"));
        await_keys(&target[0], 2);
        tool.signal(libc::SIGKILL);
        tool.wait();
        if is_deleted {
            source[0].connect().run("DEL large");
        }
        run_in(&directory, &line).is(0, &["Resuming after"]);
        assert_same_contents(&source, &target);
    }
}

/// Regression: a partly copied key is named if it may be on a target that has restarted.
#[test]
fn a_partly_copied_key_on_a_restarted_target_is_named() {
    let source = [Server::Redis.node()];
    let mut target = OURS.node();
    write_lines(&source, ["SET small 1", "SETRANGE large 30000000 x"].map(String::from));
    let directory = CheckDirectory::new();
    let line = format!("{} --merge", import(&source[0], &target));
    let mut tool = spawn_in(&directory, &format!("{line} --bandwidth 1"));
    // Counting keys would also count the probes that `--merge` writes first.
    eventually("the large key is partly copied", || {
        (target.connect().run("EXISTS large") == Reply::Integer(1)).then_some(())
    });
    tool.signal(libc::SIGKILL);
    tool.wait();
    source[0].connect().run("DEL large");
    restart_empty(&mut target);
    run_in(&directory, &line).is(0, &["large", "was partly copied"]);
}
