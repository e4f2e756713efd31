//! Once an ACL change is acknowledged, it applies on all workers, including to operations that
//! connections have already started. Tested on a node and on a proxy.

use crate::common::append_only::{LOAD_FUNCTION, run_all, wait_for_info};
use crate::common::proxy::proxy_for_servers;
use crate::common::users::{assert_forbidden, logged_in, set_ann};
use crate::common::{Client, Node, Reply, eventually, transcript};

const WORKERS: usize = 4;
const ALL: &str = "reset on >secret ~* &* +@all";

/// Runs `test` against a node and then against a proxy, each time with no keys and with a user
/// `ann` that has all permissions. Its arguments are the server that clients connect to, a
/// connection to it as the default user, and the node that stores the data.
fn at_node_and_proxy(test: impl Fn(&Node, &mut Client, &Node)) {
    let node = Node::ringfort(WORKERS);
    for front in [&node, &proxy_for_servers(&[&node], &[])] {
        let mut admin = front.connect();
        set_ann(&mut admin, ALL);
        run_all(&mut admin, &["FLUSHALL"]);
        test(front, &mut admin, &node);
    }
}

fn on_all_workers(node: &Node) -> [Client; WORKERS] {
    [0; WORKERS].map(|_| logged_in(node, "ann"))
}

#[test]
fn new_permissions_apply_to_the_next_command_on_every_worker() {
    at_node_and_proxy(|front, admin, _| {
        let mut clients = on_all_workers(front);
        for _ in 0..100 {
            set_ann(admin, "resetkeys");
            clients.iter_mut().for_each(|it| assert_forbidden(it.run("GET key")));
            set_ann(admin, "allkeys");
            clients.iter_mut().for_each(|it| assert!(it.run("GET key").is_nothing()));
        }
        assert_eq!(front.info("acl_access_denied_key"), "400");
        assert_eq!(admin.run("ACL LOG").members()[0].field("count").integer(), 400);
    });
}

#[test]
fn subscribers_and_monitors_are_closed_when_they_lose_permission() {
    at_node_and_proxy(|front, admin, _| {
        for (begin, harmless, loss) in [
            ("SUBSCRIBE news", "resetchannels &n*", "resetchannels &other"),
            ("SSUBSCRIBE news", "-get", "-ssubscribe"),
            ("PSUBSCRIBE n*", "resetchannels (+@pubsub &n*)", "clearselectors &n?"),
            ("MONITOR", "resetchannels", "-@admin"),
        ] {
            set_ann(admin, ALL);
            let mut clients = on_all_workers(front);
            clients.iter_mut().for_each(|it| run_all(it, &[begin]));
            set_ann(admin, harmless);
            assert_eq!(
                admin.run("CLIENT LIST USER ann").text().matches(" user=ann ").count(),
                WORKERS,
                "{begin}"
            );
            set_ann(admin, loss);
            run_all(admin, &["PUBLISH news hidden", "SPUBLISH news hidden"]);
            for mut client in clients {
                assert!(
                    !String::from_utf8_lossy(&client.read_to_close()).contains("hidden"),
                    "{begin}"
                );
            }
        }
    });
}

#[test]
fn subscription_racing_with_channel_revocation_does_not_survive() {
    at_node_and_proxy(|front, admin, _| {
        for _ in 0..50 {
            set_ann(admin, ALL);
            let mut clients = on_all_workers(front);
            clients.iter_mut().for_each(|it| it.send_command(&["SUBSCRIBE", "news"]));
            set_ann(admin, "resetchannels");
            for mut client in clients {
                if client.try_read().is_ok_and(|reply| !reply.is_error()) {
                    assert!(client.try_call(&["PING"]).is_err());
                }
            }
        }
    });
}

#[test]
fn subscriber_is_closed_on_auth_as_a_user_without_its_channel() {
    let node = Node::ringfort(1);
    set_ann(&mut node.connect(), "on >secret +@all");
    let mut client = node.connect_resp3();
    run_all(&mut client, &["SUBSCRIBE news", "AUTH ann secret"]);
    assert_eq!(client.read_to_close(), b"");
}

#[test]
fn blocked_clients_that_lose_permission_pop_nothing() {
    at_node_and_proxy(|front, admin, node| {
        for loss in [
            "SETUSER ann resetkeys ~list",
            "SETUSER ann -@blocking",
            "SETUSER ann db=1",
            "DELUSER ann",
        ] {
            set_ann(admin, ALL);
            let mut clients = on_all_workers(front);
            clients
                .iter_mut()
                .for_each(|it| it.send_command(&["BLMOVE", "list", "own", "LEFT", "LEFT", "0"]));
            wait_for_info(node, "blocked_clients", "4");
            set_ann(admin, "-get");
            assert_eq!(node.info("blocked_clients"), "4");
            run_all(admin, &[&format!("ACL {loss}")]);
            if front.port() != node.port() {
                // The node is only notified when the proxy closes its upstream connection.
                wait_for_info(node, "blocked_clients", "0");
            }
            transcript(admin, "> RPUSH list x\n:1\n> LPOP list\n\"x\"");
            for mut client in clients {
                match loss {
                    "DELUSER ann" => assert_eq!(client.read_to_close(), b""),
                    _ => {
                        assert_forbidden(client.read());
                        run_all(&mut client, &["PING"]);
                    }
                }
            }
        }
    });
}

#[test]
fn permissions_are_rechecked_for_paused_clients_and_wait() {
    let node = Node::ringfort(2);
    let mut admin = node.connect();
    set_ann(&mut admin, ALL);
    let [mut writer, mut waiter, ..] = on_all_workers(&node);
    run_all(&mut admin, &["CLIENT PAUSE 1000000 WRITE"]);
    writer.send_command(&["SET", "key", "value"]);
    waiter.send_command(&["WAIT", "1", "0"]);
    wait_for_info(&node, "blocked_clients", "2");
    set_ann(&mut admin, "-set -wait");
    run_all(&mut admin, &["CLIENT UNPAUSE"]);
    assert_forbidden(writer.read());
    assert!(waiter.read().error().starts_with("UNBLOCKED"));
}

#[test]
fn exec_rechecks_permissions() {
    at_node_and_proxy(|front, admin, _| {
        // DBSIZE makes the transaction run as a task.
        for beside in ["PING", "DBSIZE"] {
            set_ann(admin, ALL);
            let mut client = logged_in(front, "ann");
            run_all(&mut client, &["MULTI", beside, "SET key value"]);
            set_ann(admin, "resetkeys %R~*");
            assert_forbidden(client.run("EXEC"));
            assert!(client.run("GET key").is_nothing());
        }
    });
}

#[test]
fn transactions_and_scripts_are_checked_against_the_current_database_and_user() {
    let node = Node::ringfort(2);
    let mut admin = node.connect();
    set_ann(&mut admin, "on >secret +@all ~a db=0 (+@all ~b db=1)");
    for beside in ["PING", "DBSIZE"] {
        let mut client = node.connect();
        run_all(
            &mut client,
            &["MULTI", beside, "AUTH ann secret", "SELECT 2", "SET b 1", "SELECT 1", "SET b 1"],
        );
        let errors: Vec<bool> = client.run("EXEC").members().iter().map(Reply::is_error).collect();
        assert_eq!(errors, [false, false, true, true, false, false]);
        run_all(&mut client, &["MULTI", "SELECT 0", "GET a"]);
        assert_forbidden(client.run("GET b"));
    }
    run_all(&mut admin, &[LOAD_FUNCTION]);
    set_ann(&mut admin, "-incr");
    transcript(
        &mut logged_in(&node, "ann"),
        r#"
        > EVAL "redis.call('SELECT', 1) return redis.call('GET', 'b')" 0
        "1"
        > EVAL "redis.call('SELECT', 1) return redis.call('GET', 'a')" 1 a
        -ERR ACL failure in script: No permissions to access a key...
        > EVAL "return redis.call('FLUSHALL')" 0
        -ERR ACL failure in script: No permissions to access database...
        > FCALL count 1 a
        -ERR ACL failure in script: User ann has no permissions to run the 'incr' command...
    "#,
    );
    assert!(
        admin.run("ACL LOG 1").members()[0]
            .field("client-info")
            .text()
            .contains("cmd=fcall user=ann")
    );
}

#[test]
fn acl_change_replies_after_scripts_with_old_permissions_finish() {
    let node = Node::ringfort(2);
    let (mut admin, mut other) = (node.connect(), node.connect());
    run_all(&mut admin, &["CONFIG SET busy-reply-threshold 0"]);
    set_ann(&mut admin, ALL);
    let (mut client, mut watcher) = (logged_in(&node, "ann"), node.connect());
    run_all(&mut watcher, &["MONITOR"]);
    client.send_command(&["EVAL", "while true do end", "0"]);
    watcher.read();
    admin.send_command(&["ACL", "SETUSER", "ann", "-eval"]);
    eventually("the change is visible", || {
        other.run("ACL LIST").to_string().contains("-eval").then_some(())
    });
    assert_eq!(admin.read_within(std::time::Duration::from_millis(50)), None);
    run_all(&mut other, &["SCRIPT KILL"]);
    assert_eq!(admin.read(), Reply::ok());
}

#[test]
fn disabled_user_keeps_connections_but_deleted_user_does_not() {
    at_node_and_proxy(|front, admin, _| {
        let mut clients = on_all_workers(front);
        set_ann(admin, "off");
        assert!(front.connect().run("HELLO 3 AUTH ann secret").error().starts_with("WRONGPASS"));
        transcript(
            &mut clients[0],
            "> ACL WHOAMI\n\"ann\"\n> RESET\n+RESET\n> ACL WHOAMI\n\"default\"",
        );
        assert_eq!(clients[1].run("CLIENT KILL USER ann").integer(), 2);
        clients[1].send(b"ACL DELUSER ann\r\nPING\r\n");
        assert_eq!(clients[1].read_to_close(), b":1\r\n");
    });
}

/// Regression: passwords given to AUTH, HELLO, CONFIG SET and MIGRATE must not appear in the slow
/// log, MONITOR output, the ACL log or the server log.
#[test]
fn passwords_are_redacted_from_all_logs() {
    let node = Node::ringfort(1);
    let (mut admin, mut monitor) = (node.connect(), node.connect());
    run_all(&mut monitor, &["MONITOR"]);
    run_all(&mut admin, &["CONFIG SET slowlog-log-slower-than 0 masterauth secret"]);
    set_ann(&mut admin, ALL);
    let migrate = format!("MIGRATE 127.0.0.1 {} nokey 0 0", node.port());
    run_all(
        &mut admin,
        &[
            "AUTH ann secret",
            "HELLO 2 SETNAME auth AUTH ann secret",
            &format!("{migrate} AUTH secret"),
            &format!("{migrate} AUTH2 ann secret"),
        ],
    );
    assert!(admin.run("AUTH bob secret").is_error());
    let seen: Vec<Reply> =
        (0..5).map(|_| monitor.read()).chain([admin.run("SLOWLOG GET -1")]).collect();
    assert!(seen.iter().all(|it| it.to_string().contains("(redacted)")));
    let all = format!(
        "{} {} {} {}",
        Reply::Array(seen),
        admin.run("ACL LOG"),
        admin.run("ACL LIST"),
        node.log()
    );
    assert!(!all.contains("secret"), "{all}");
}

#[test]
fn getuser_lists_databases_only_while_they_are_restricted() {
    let node = Node::ringfort(1);
    let mut admin = node.connect();
    assert_eq!(admin.run("ACL SETUSER ann db=0,1"), Reply::ok());
    assert_eq!(admin.run("ACL GETUSER ann").field("databases").text(), "db=0,1");
    assert_eq!(admin.run("ACL SETUSER ann alldbs"), Reply::ok());
    let user = admin.run("ACL GETUSER ann");
    assert!(!user.members().contains(&Reply::bulk("databases")), "{user}");
}
