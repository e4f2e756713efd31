//! HOTKEYS.

use crate::common::client::frame;
use crate::common::{Client, Node, Reply, eventually, transcript};

fn report(client: &mut Client) -> Reply {
    client.run("HOTKEYS GET").members()[0].clone()
}

#[test]
fn costs_of_all_workers_are_added_up_until_tracking_stops() {
    let node = Node::ringfort(4);
    let mut admin = node.connect();
    transcript(
        &mut admin,
        r#"
        > HOTKEYS GET
        $-1
        > HOTKEYS STOP
        $-1
        > HOTKEYS START METRICS 1 CPU SLOTS 1 1
        -ERR SLOTS parameter cannot be used in non-cluster mode
        > HOTKEYS START METRICS 2 CPU NET COUNT 2
        +OK
        > HOTKEYS START METRICS 1 CPU
        -ERR hotkey tracking session already in progress
        > HOTKEYS RESET
        -ERR hotkey tracking session in progress, stop tracking first
        "#,
    );
    let mut clients = [(); 4].map(|()| node.connect());
    for client in &mut clients {
        assert_eq!(client.run("SET hot value"), Reply::ok());
    }
    assert_eq!(admin.run("EXISTS a b").integer(), 0);
    assert_eq!(admin.run("HOTKEYS STOP"), Reply::ok());
    assert_eq!(admin.run("GET hot").text(), "value");

    let of_sets = 4 * (frame(&["SET", "hot", "value"]).len() + "+OK\r\n".len());
    let of_exists = frame(&["EXISTS", "a", "b"]).len() + ":0\r\n".len();
    let report = report(&mut admin);
    assert_eq!(report.field("tracking-active").integer(), 0);
    assert_eq!(report.field("selected-slots").to_string(), "[[:0, :16383]]");
    assert_eq!(report.field("total-net-bytes").integer() as usize, of_sets + of_exists);
    let ranking = format!(r#"["hot", :{of_sets}, "a", :{}]"#, of_exists / 2);
    assert_eq!(report.field("by-net-bytes").to_string(), ranking);
    assert_eq!(report.field("by-cpu-time-us").members().len(), 4);
    assert_eq!(admin.run("HOTKEYS RESET"), Reply::ok());
    assert!(admin.run("HOTKEYS GET").is_nothing());
}

#[test]
fn session_samples_commands_and_ends_after_its_duration() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    assert_eq!(client.run("HOTKEYS START METRICS 1 NET SAMPLE 10"), Reply::ok());
    client.pipeline(&vec![vec!["GET", "key"]; 2000]);
    let sampled = report(&mut client);
    let share = sampled.field("net-bytes-all-commands-all-slots").integer()
        / sampled.field("total-net-bytes").integer();
    assert!((5..20).contains(&share), "{sampled}");

    assert_eq!(client.run("HOTKEYS STOP"), Reply::ok());
    assert_eq!(client.run("HOTKEYS START METRICS 1 NET DURATION 1"), Reply::ok());
    let ended = eventually("the session ends", || {
        Some(report(&mut client)).filter(|it| it.field("tracking-active").integer() == 0)
    });
    assert!(ended.field("collection-duration-ms").integer() >= 1000, "{ended}");
    assert!(ended.field("by-net-bytes").members().is_empty(), "{ended}");
}

#[test]
fn equal_names_in_different_databases_count_as_one_key() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    for line in ["HOTKEYS START METRICS 1 NET", "SET hot value", "SELECT 1", "SET hot value"] {
        assert_eq!(client.run(line), Reply::ok());
    }
    let bytes = 2 * (frame(&["SET", "hot", "value"]).len() + "+OK\r\n".len());
    let ranking = report(&mut client).field("by-net-bytes");
    assert_eq!(ranking.members(), [Reply::bulk("hot"), Reply::Integer(bytes as i64)]);
}

#[test]
fn names_are_truncated_to_1024_bytes() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    assert_eq!(client.run("HOTKEYS START METRICS 1 NET"), Reply::ok());
    let prefix = "k".repeat(1024);
    for suffix in ["a", "b"] {
        assert_eq!(client.run(&format!("SET {prefix}{suffix} value")), Reply::ok());
    }
    let ranking = report(&mut client).field("by-net-bytes");
    let [name, _bytes] = ranking.members() else { panic!("{ranking}") };
    assert_eq!(name.text(), prefix);
}
