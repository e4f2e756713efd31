//! The definitions of search in `ringfort backup`, `restore` and `import`.

use std::slice::from_ref;

use super::support::*;
use crate::common::append_only::run_all;
use crate::common::check::CheckDirectory;
use crate::common::cluster::{OURS, cluster};
use crate::common::proxy::proxy_for_groups;
use crate::common::replication::Server;
use crate::common::search::{install, redis_snapshot};
use crate::common::{Node, Reply, Start};

const CREATE: &str = "FT.CREATE cars PREFIX 1 car: SCHEMA name TEXT";

fn write_cars(nodes: &[Node]) {
    write_lines(nodes, (0..100).map(|number| format!("HSET car:{number} name auto year {number}")));
    let lines = [
        CREATE,
        "FT.ALTER cars SCHEMA ADD year NUMERIC",
        "FT.SYNUPDATE cars group auto vehicle",
        "FT.ALIASADD fleet cars",
        "FT.DICTADD brands one two",
    ];
    run_all(&mut nodes[0].connect(), &lines);
}

#[track_caller]
fn assert_has_cars(node: &Node) {
    let mut client = node.connect();
    let found = client.call(&["FT.SEARCH", "fleet", "vehicle @year:[10 49]", "LIMIT", "0", "0"]);
    assert_eq!(found.to_string(), "[:40]");
    assert_eq!(client.run("FT.DICTDUMP brands").texts(), ["one", "two"]);
}

fn indexes(node: &Node) -> Vec<String> {
    node.connect().run("FT._LIST").texts()
}

fn import(source: &Node, target: &Node, options: &str) -> String {
    format!("import {} {} {options}", source.address(), target.address())
}

#[test]
fn a_backup_restores_its_definitions_to_a_server_a_cluster_or_a_proxy() {
    let (source, directory) = (cluster(&[OURS; 2], &[]), CheckDirectory::new());
    write_cars(&source);
    run_in(&directory, &format!("backup {} monday", source[0].address())).is(0, &[]);
    let (server, members) = (Server::Ours(4).node(), cluster(&[OURS; 3], &[]));
    let backends = [OURS.node(), OURS.node()];
    let proxy = proxy_for_groups(&backends.each_ref(), &[]);
    for target in [&server, &members[1], &proxy] {
        run_all(
            &mut target.connect(),
            &["FT.CREATE cars SCHEMA other TAG", "FT.CREATE own SCHEMA a TAG"],
        );
        for option in ["", "--merge"] {
            run_in(&directory, &format!("restore monday {} {option}", target.address()))
                .is(0, &["Search indexes: \"cars\"", "Restored 100 keys"]);
            assert_has_cars(target);
            assert_eq!(indexes(target), ["cars", "own"]);
        }
    }
    let redis = Server::Redis.node();
    run_in(&directory, &format!("restore monday {}", redis.address()))
        .is(1, &["refused FT.CREATE \"cars\"", "Restored 100 keys", "3 of the search definitions"]);
}

#[test]
fn a_restore_reads_redis_definitions_and_fails_if_one_is_left_out() {
    let (target, directory) = (OURS.node(), CheckDirectory::new());
    let restore = |version| {
        directory.put("dump.rdb", redis_snapshot(version));
        run_in(&directory, &format!("restore dump.rdb {}", target.address()))
    };
    restore(99).is(1, &["a search definition cannot be read", "1 of the search definitions"]);
    restore(26).is(1, &["refused FT.CREATE \"areas\": ERR GEOSHAPE is not supported"]);
    assert_eq!(indexes(&target), ["prices"]);
}

#[test]
fn an_import_copies_verifies_and_mirrors_definitions() {
    let (source, target) = (cluster(&[OURS; 2], &[]), OURS.node());
    write_cars(&source);
    let run = |options| run(&import(&source[0], &target, options));
    run_all(&mut target.connect(), &["FT.CREATE own SCHEMA a TAG", "FT.DICTADD mine a"]);
    run("").is(0, &["Copied 100 keys"]).lacks("Warning");
    assert_has_cars(&target);
    run("--verify").is(1, &["definition \"own\" differs", "\"mine\"", "found 2 differences"]);
    run("--mirror").is(0, &[]);
    run("--verify").is(0, &[]);
    // The index has not been built again.
    assert!(target.connect().run("FT.INFO cars").field("number_of_uses").integer() > 0);

    install(&source[0], "FT.CREATE areas SCHEMA area GEOSHAPE");
    run("--merge").is(1, &["GEOSHAPE is not supported", "the keys are complete"]);
}

#[test]
fn an_import_names_the_indexes_whose_definitions_the_source_does_not_give() {
    let (source, target) =
        (Start::ringfort(1).words(&["--rename-command", "_FT.CATALOG", ""]).node(), OURS.node());
    write_cars(from_ref(&source));
    let run = |options| run(&import(&source, &target, options));
    run("").is(0, &["Warning: the search index \"cars\" is not copied"]);
    run("--verify").is(1, &["definition \"cars\" differs"]);
    run_all(&mut target.connect(), &[CREATE, "FT.ALIASADD fleet cars"]);
    run("--mirror").is(0, &[]).lacks("Warning");
    assert!(!target.connect().run("FT.INFO fleet").is_error());
    assert_eq!(source.connect().run("ACL SETUSER default -ft._list"), Reply::ok());
    run("--mirror").is(0, &["Warning: search indexes are left out", "NOPERM"]);
    assert_eq!(indexes(&target), ["cars"]);
}

#[test]
fn an_import_follows_changes_of_definitions() {
    let source = Start::ringfort(2).option("--notify-keyspace-events", "EA").node();
    let (target, directory) = (OURS.node(), CheckDirectory::new());
    run_all(&mut source.connect(), &["FT.CREATE old SCHEMA a TAG", "FT.DICTADD brands three"]);
    run_all(&mut target.connect(), &["FT.CREATE own SCHEMA a TAG"]);
    let mut tool = spawn_in(&directory, &import(&source, &target, "--follow"));
    await_line(&mut tool, "Following the source's changes");
    write_cars(from_ref(&source));
    run_all(&mut source.connect(), &["FT.DROPINDEX old", "FT.DICTDEL brands three"]);
    tool.signal(libc::SIGINT);
    assert!(tool.wait().success(), "{}", tool.log());
    assert_has_cars(&target);
    assert_eq!(indexes(&target), ["cars", "own"]);
}
