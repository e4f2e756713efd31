//! Users in configuration files and ACL files, and `rename-command`.

use std::fs;

use crate::common::append_only::{appending, assert_survives_a_kill, kill, run_all};
use crate::common::replication::{Server, assert_same_data, follow, replica_of};
use crate::common::users::{assert_forbidden, logged_in, set_ann};
use crate::common::{Node, Reply, Start, transcript};

fn with_lines(start: Start, lines: &str) -> Node {
    start.configuration(lines).keeping_configuration().node()
}

#[test]
fn config_rewrite_persists_users() {
    let mut node = with_lines(
        Start::ringfort(2),
        "requirepass old\nuser gone on\nuser admin on >secret +@all ~*\nacl-pubsub-default allchannels\n",
    );
    for change in [
        "ann on >secret ~it's ~\\xff db=1 (+get ~a)",
        "default -flushall",
        "default resetpass >new",
        "default nopass",
        "default off",
    ] {
        let mut admin = logged_in(&node, "admin");
        run_all(&mut admin, &["PUBLISH any x", "ACL DELUSER gone"]);
        assert_eq!(
            admin.call(&format!("ACL SETUSER {change}").split(' ').collect::<Vec<_>>()),
            Reply::ok()
        );
        run_all(&mut admin, &["CONFIG REWRITE"]);
        let before = admin.run("ACL LIST");
        kill(&mut node);
        node.start_again();
        assert_eq!(logged_in(&node, "admin").run("ACL LIST"), before, "{change}");
    }
    assert!(node.connect().run("PING").error().starts_with("NOAUTH"));
}

#[test]
fn acl_file_is_loaded_atomically() {
    let start = Start::ringfort(2)
        .with_file("users.acl", b"user ann on >secret +get ~*\nuser bob on >secret\n");
    let node = start.option("--aclfile", "users.acl").option("--requirepass", "secret").node();
    let [mut admin, mut ann, mut bob] =
        ["default", "ann", "bob"].map(|name| logged_in(&node, name));
    let file = node.directory().join("users.acl");
    fs::write(&file, "user ann on >secret\nuser eve +nosuch\n").unwrap();
    assert!(
        admin
            .run("ACL LOAD")
            .error()
            .starts_with("ERR users.acl:2: Error in applying operation '+nosuch'")
    );
    run_all(&mut ann, &["GET key"]);
    fs::write(&file, "user ann on >secret\n").unwrap();
    run_all(&mut admin, &["ACL LOAD"]);
    assert_forbidden(ann.run("GET key"));
    assert_eq!(bob.read_to_close(), b"");
    // Unlike here, Redis drops the default user's password if the file does not define that user.
    assert!(node.connect().run("PING").error().starts_with("NOAUTH"));
    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    assert!(admin.run("ACL SAVE").is_error() && admin.run("ACL LOAD").is_error());
}

#[test]
fn aof_replay_ignores_permissions() {
    let mut node = with_lines(
        appending("no"),
        "user default on nopass +debug +info\nuser ann on >secret +@all ~*\n",
    );
    run_all(&mut logged_in(&node, "ann"), &["MULTI", "SET a 1", "FLUSHDB", "SET b 2", "EXEC"]);
    assert_survives_a_kill(&mut node);
    assert_eq!(logged_in(&node, "ann").run("GET b").text(), "2");
}

const RENAMES: &str = "rename-command FLUSHALL \"\"\nrename-command CONFIG hidden\nrename-command MODULE \"\"\n\
    rename-command INCR between\nrename-command between up\nrename-command BLPOP take\nrename-command ECHO \"\"\nrename-command PING echo\n";

#[test]
fn renamed_commands_accept_only_their_new_names() {
    for start in [Start::redis(), Start::ringfort(2)] {
        let node = with_lines(start, RENAMES);
        let mut client = node.connect();
        transcript(
            &mut client,
            r#"
            > FLUSHALL
            -ERR unknown command 'FLUSHALL'...
            > CONFIG GET hz
            -ERR unknown command 'CONFIG'...
            > incr
            -ERR unknown command 'incr'...
            > between a
            -ERR unknown command 'between'...
            > HIDDEN GET hz
            ["hz", "10"]
            > ECHO
            +PONG
            > up
            -ERR wrong number of arguments for 'incr' command
            > take list 0.01
            *-1
            > MULTI
            +OK
            > up a
            +QUEUED
            > EXEC
            [:1]
            > EVAL "return redis.call('up', 'a')" 0
            :2
            > EVAL "return redis.call('flushall')" 0
            -ERR Unknown Redis command called from script...
        "#,
        );
        set_ann(&mut client, "on >secret +@all ~* -incr");
        assert_forbidden(logged_in(&node, "ann").run("up a"));
    }
}

#[test]
fn renamed_commands_propagate_under_original_names_and_replicas_accept_both() {
    const LINE: &str = "rename-command INCR up\n";
    let redis = with_lines(Server::Redis.start(), LINE);
    let mut node = with_lines(appending("no").option("--repl-diskless-sync-delay", "0"), LINE);
    let replica = replica_of(&node, Server::Redis);
    run_all(&mut node.connect(), &["up a"]);
    assert_same_data(&[&node, &replica]);
    drop(replica);
    assert_survives_a_kill(&mut node);
    follow(&node, &redis);
    assert_same_data(&[&redis, &node]);
    run_all(&mut redis.connect(), &["up b"]);
    assert_same_data(&[&redis, &node]);
}

#[test]
fn rules_about_commands_of_peers_survive_saving_and_loading() {
    const RULES: &str = "-@all +get +@array -arset +vsim +json.get";
    let line = format!("user ann on >secret ~* {RULES}\n");
    let in_acl_file =
        Start::ringfort(2).with_file("users.acl", line.as_bytes()).option("--aclfile", "users.acl");
    for (mut node, save) in [
        (in_acl_file.node(), "ACL SAVE"),
        (with_lines(Start::ringfort(2), &line), "CONFIG REWRITE"),
    ] {
        run_all(&mut node.connect(), &["ACL SETUSER ann -@search", save]);
        kill(&mut node);
        node.start_again();
        let (mut admin, expected) = (node.connect(), format!("{RULES} -@search"));
        assert_eq!(admin.run("ACL GETUSER ann").field("commands").text(), expected);
        assert!(admin.run("ACL LIST").texts()[0].ends_with(&expected));
        assert!(admin.run("ACL SETUSER ann +arsett").error().contains("Unknown command"));
        assert_forbidden(logged_in(&node, "ann").run("SET key value"));
    }
}

/// Redis 6.0 has no channel rules, and writes such a line into every file that it rewrites.
#[test]
fn an_unrestricted_default_user_without_channel_rules_gets_all_channels() {
    let lines = "user default on nopass ~* +@all\nuser ann on nopass ~* +@all\n";
    let node = with_lines(Start::ringfort(1), lines);
    transcript(
        &mut node.connect(),
        r#"
        > PUBLISH news hello
        :0
        > AUTH ann any
        +OK
        > PUBLISH news hello
        -NOPERM...
        "#,
    );
}

/// An ACL file could not store such a rule.
#[test]
fn a_rule_in_a_selector_cannot_contain_quotes_or_end_in_a_parenthesis() {
    let node = Node::ringfort(1);
    let mut admin = node.connect();
    for selector in ["(~a) +get)", r#"("~a'b" +get)"#, r#"('~a"b' +get)"#] {
        let refusal = admin.call(&["ACL", "SETUSER", "ann", selector]);
        assert!(refusal.error().ends_with("Syntax error"), "{selector}: {refusal}");
    }
    assert_eq!(admin.call(&["ACL", "SETUSER", "ann", "~a)", "~a'b", "(~a)b +get)"]), Reply::ok());
}
