use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use proptest::collection::{btree_set, vec};
use proptest::option;
use proptest::prelude::*;

use super::*;

const VALKEY9: &str = include_str!("fixtures/valkey9.conf");
const REDIS8: &str = include_str!("fixtures/redis8.conf");
const REDIS7: &str = include_str!("fixtures/redis7.conf");

fn parse(file: &[u8]) -> Result<Option<ClusterState>, Error> {
    super::parse(file, false)
}

/// A nodes.conf written by any release must be read, with the same meaning, by all later ones.
#[test]
fn files_of_released_versions_are_read() {
    let importing = include_str!("fixtures/ringfort_35cfc23_importing.conf");
    let giving = include_str!("fixtures/ringfort_35cfc23_giving.conf");
    for text in [importing, giving] {
        let state = read(text);
        assert_eq!(write(&state), text);
        assert_eq!((state.myself().slots_len(), state.slots_assigned()), (8192, 16384));
        assert_eq!((state.nodes_len(), state.forgotten.len()), (3, 1));
        assert_eq!(state.importing.len(), usize::from(text == importing));
        assert_eq!(state.gives_slots, text == giving);
    }
    let awaiting = include_str!("fixtures/ringfort_39b3494_awaiting.conf");
    let state = read(awaiting);
    assert_eq!(write(&state), awaiting);
    assert!(state.awaits_sync && state.myself().is_replica());
    let unreplicated = include_str!("fixtures/ringfort_unreplicated.conf");
    let state = read(unreplicated);
    assert_eq!(write(&state), unreplicated);
    let import = &state.unreplicated[&id("a315621dcead7ab88151af08790f232d4fcd3f3a")];
    assert_eq!((import.offset, import.slots.iter().count()), (2_487_963, 101));
}

/// Regression: nodes.conf may contain human-readable names with commas, quotes and equals signs,
/// which Redis 7.2 and earlier releases accept. Such a name is dropped and the file still loads.
#[test]
fn invalid_human_name_is_dropped() {
    let text = VALKEY9.replace("nodename=second", "nodename=my=\"2nd\",a\\b");
    assert_ne!(text, VALKEY9);
    let state = read(&text);
    assert_eq!(state.myself().announced.human_name, "");
    assert_eq!(write(&state), write(&read(VALKEY9)).replace(",nodename=second", ""));
}

fn read(text: &str) -> ClusterState {
    parse(text.as_bytes()).unwrap().expect("a state")
}

fn id(text: &str) -> NodeId {
    NodeId::parse(text.as_bytes()).unwrap()
}

/// Returns the lines sorted, because Redis and Valkey list nodes in arbitrary order.
fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines
}

#[test]
fn valkey_and_redis_8_files_round_trip() {
    for file in [VALKEY9, REDIS8] {
        assert_eq!(sorted(&write(&read(file))), sorted(file));
    }
}

#[test]
fn valkey_file_is_parsed_completely() {
    let state = read(VALKEY9);
    let myself = state.myself();
    assert_eq!(myself.id, id("9685ee48a7a20197727168513ed4ea2e469c4de6"));
    assert_eq!(myself.ports, Ports { client: 21_112, client_tls: 0, bus: 41_112 });
    assert_eq!(myself.announced.host_name, "two.example");
    assert_eq!(myself.announced.human_name, "second");
    assert_eq!(myself.announced.client_ipv4, Some(Ipv4Addr::new(127, 0, 0, 9)));
    assert_eq!(format!("{:?}", myself.slots()), "[8000..=8001, 8003..=16383]");
    let other = id("f14115eb5d594e5bd48c68677aa487e8ef1033bd");
    assert_eq!(state.importing, BTreeMap::from([(Slot::new(5).unwrap(), other)]));
    assert_eq!((state.current_epoch, state.slots_assigned()), (2, 16_384));
}

/// A replica without a shard ID in nodes.conf, as Redis 7.0 writes it, gets its primary's.
#[test]
fn replica_without_a_shard_id_inherits_its_primarys() {
    let state = read(REDIS7);
    let replica = state.node(&id("8b3ca02ab41328110f4a9f20a065008595cf09c5")).unwrap();
    assert_eq!(replica.primary, Some(id("e2746d2b076003d3fa710688ca96f16733ef85e9")));
    assert_eq!(replica.shard_id, replica.primary.unwrap());
    assert_eq!(sorted(&write(&read(&write(&state)))), sorted(&write(&state)));
}

#[test]
fn comments_empty_lines_and_unknown_fields_are_skipped() {
    let text = format!("# by hand\n\n{VALKEY9}\n\n")
        .replace("lastVoteEpoch", "news 1 lastVoteEpoch")
        .replace(",tls-port=0", ",next=x,tls-port=0");
    assert_eq!(write(&read(&text)), write(&read(VALKEY9)));
    assert!(parse(b"").unwrap().is_none() && parse(b"\n\n").unwrap().is_none());
}

#[track_caller]
fn check_error(from: &str, to: &str, expected: &str) {
    assert!(VALKEY9.contains(from));
    let error = parse(VALKEY9.replacen(from, to, 1).as_bytes()).expect_err("an error");
    assert_eq!(error.to_string(), expected);
}

#[test]
fn errors_report_the_line_and_the_cause() {
    check_error(
        "f14115eb",
        "F14115eb",
        "line 1: invalid node id 'F14115eb5d594e5bd48c68677aa487e8ef1033bd'",
    );
    check_error(":21111@", ":71111@", "line 1: invalid port '71111'");
    check_error(" 0-7999", " 0-17999", "line 1: invalid slot '17999'");
    check_error(" 0-7999", " 9-0", "line 1: invalid slot range '9-0'");
    check_error(" 0-7999", " 0-8002", "line 2: slot 8002 already has an owner");
    check_error("myself,", "mine,", "line 3: invalid flag 'mine'");
    check_error("myself,", "", "line 4: no node has the 'myself' flag");
    check_error(
        "[5-<-",
        "[5-",
        "line 3: invalid migrating or importing slot '5-f14115eb5d594e5bd48c68677aa487e8ef1033bd'",
    );
    check_error("two.example", "two_example", "line 3: invalid host name 'two_example'");
    check_error("lastVoteEpoch 0", "lastVoteEpoch", "line 4: 'lastVoteEpoch' has no value");
    check_error("0 connected 0-7999", "", "line 1: expected at least 8 fields, found 6");
    let twice = VALKEY9.lines().next().unwrap();
    let twice = format!("{}\n{VALKEY9}", twice.trim_end_matches(" 0-7999"));
    let error = parse(twice.as_bytes()).expect_err("an error").to_string();
    assert_eq!(error, "line 2: duplicate node f14115eb5d594e5bd48c68677aa487e8ef1033bd");
}

/// A truncated nodes.conf is rejected: a node that accepted it could lose its slots, or vote twice
/// in an epoch.
#[test]
fn file_truncated_at_any_byte_is_rejected() {
    for end in 1..VALKEY9.len() - 1 {
        assert!(parse(&VALKEY9.as_bytes()[..end]).is_err(), "{end}");
    }
}

/// Regression: a complete file loads without its last newline. The node then casts no vote in the
/// current epoch, in case the last number has lost digits.
#[test]
fn file_without_its_last_newline_is_accepted() {
    let complete = parse(VALKEY9.as_bytes()).unwrap().unwrap();
    let state = parse(VALKEY9.trim_end().as_bytes()).unwrap().unwrap();
    assert_eq!(state.current_epoch, complete.current_epoch);
    assert_eq!(state.last_vote_epoch, complete.current_epoch);
}

fn node_id() -> impl Strategy<Value = NodeId> {
    "[a-z0-9]{40}".prop_map(|text| id(&text))
}

prop_compose! {
    fn announced()(
        host_name in "[a-z0-9.-]{0,20}",
        human_name in "[a-zA-Z0-9_:/ü]{0,20}",
        availability_zone in "[a-z0-9-]{0,10}",
        client_ipv4 in any::<Option<Ipv4Addr>>(),
        client_ipv6 in any::<Option<Ipv6Addr>>(),
        client_port in any::<Option<u16>>(),
        client_tls_port in any::<Option<u16>>(),
    ) -> Announced {
        Announced {
            host_name, human_name, availability_zone, client_ipv4, client_ipv6, client_port, client_tls_port,
            shard_ports: None,
        }
    }
}

prop_compose! {
    fn node()(
        id in node_id(),
        (ip, has_name) in any::<(Option<IpAddr>, bool)>(),
        (client, client_tls, bus) in any::<(u16, u16, u16)>(),
        announced in announced(),
        shard_id in node_id(),
        flags in 0..8_u16,
        primary in option::weighted(0.3, node_id()),
        config_epoch in any::<u64>(),
        ping_sent_ms in option::of(1..u64::MAX),
        pong_received_ms in option::of(1..u64::MAX),
        is_connected in any::<bool>(),
    ) -> Node {
        let role = if primary.is_some() { NodeFlags::REPLICA } else { NodeFlags::PRIMARY };
        let more = [NodeFlags::MAYBE_FAILED, NodeFlags::FAILED, NodeFlags::NO_FAILOVER];
        let more = more.into_iter().enumerate().filter(|(bit, _)| flags & 1 << bit != 0);
        let mut node = Node::new(id, more.fold(role, |flags, (_, flag)| flags.union(flag)));
        let name = || IpOrName::parse("db_1.example").unwrap();
        node.ip = ip.map(|ip| if has_name { name() } else { ip.into() });
        node.ports = Ports { client, client_tls, bus };
        node.announced = Arc::new(announced);
        node.shard_id = shard_id;
        node.config_epoch = if primary.is_some() { 0 } else { config_epoch };
        node.primary = primary;
        node.is_connected = is_connected;
        node.ping_sent_ms = ping_sent_ms;
        node.pong_received_ms = pong_received_ms;
        node
    }
}

prop_compose! {
    fn state()(
        nodes in vec(node(), 1..6),
        owned in vec((any::<prop::sample::Index>(), 0..16_384_u16, 1..3000_u16), 0..8),
        open in vec((0..16_384_u16, node_id()), 0..4),
        forgotten in btree_set(node_id(), 0..3),
        epoch in any::<u64>(),
    ) -> ClusterState {
        let mut state = ClusterState::new(nodes[0].clone());
        state.myself_mut().is_connected = false;
        nodes[1..].iter().cloned().for_each(|node| state.insert(node));
        for (owner, first, count) in owned {
            let slots = (first..first.saturating_add(count)).filter_map(Slot::new).collect();
            state.assign_all(&slots, Some(owner.get(&nodes).id));
        }
        for (at, (slot, id)) in open.into_iter().enumerate() {
            let set = if at % 2 == 0 { &mut state.migrating } else { &mut state.importing };
            set.insert(Slot::new(slot).unwrap(), id);
        }
        state.gives_slots = forgotten.len() == 1;
        state.awaits_sync = forgotten.len() > 1;
        state.given = Slot::new(7).filter(|_| forgotten.len() == 1).into_iter().collect();
        state.taken = forgotten.first().map(|id| (*id, [3, 4, 9].into_iter().filter_map(Slot::new).collect()));
        for source in &forgotten {
            let slots = [5, 6, 8].into_iter().filter_map(Slot::new);
            state.awaited_keys.insert(*source, slots.collect());
        }
        for source in &forgotten {
            let slots = [10, 11, 13].into_iter().filter_map(Slot::new);
            state.imported_from.insert(*source, slots.collect());
        }
        for source in &forgotten {
            let slots = [14, 15, 17].into_iter().filter_map(Slot::new).collect();
            state.unreplicated.insert(*source, UnreplicatedImport { slots, offset: epoch });
        }
        state.forgotten = forgotten;
        let greatest = nodes.iter().map(|node| node.config_epoch).max();
        state.current_epoch = epoch.max(greatest.unwrap_or(0));
        state.last_vote_epoch = epoch / 2;
        state
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn state_round_trips(state in state()) {
        let again = read(&write(&state));
        prop_assert_eq!(again.nodes().collect::<Vec<_>>(), state.nodes().collect::<Vec<_>>());
        prop_assert_eq!(&again.forgotten, &state.forgotten);
        prop_assert_eq!(again.gives_slots, state.gives_slots);
        prop_assert_eq!(again.awaits_sync, state.awaits_sync);
        prop_assert_eq!((&again.taken, &again.given), (&state.taken, &state.given));
        prop_assert_eq!(&again.awaited_keys, &state.awaited_keys);
        prop_assert_eq!(&again.unreplicated, &state.unreplicated);
        prop_assert_eq!(&again.imported_from, &state.imported_from);
        prop_assert_eq!(&again.migrating, &state.migrating);
        let coming = state.importing.iter().filter(|(slot, _)| !state.migrating.contains_key(slot));
        prop_assert!(again.importing.iter().eq(coming));
        prop_assert_eq!(again.current_epoch, state.current_epoch);
        prop_assert_eq!(again.last_vote_epoch, state.last_vote_epoch);
    }

    #[test]
    fn corrupt_file_never_panics(
        state in state(),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut file = write(&state).into_bytes();
        for (at, byte) in changes {
            *at.get_mut(&mut file) = byte;
        }
        let _ = parse(&file);
    }
}

#[test]
fn unnamed_port_is_the_tls_port_in_a_tls_cluster() {
    for (names, expected) in [("", (0, 7)), (",,tcp-port=8", (8, 7)), (",,tls-port=8", (7, 8))] {
        let id = "a".repeat(40);
        let text = format!(
            "{id} :7@17{names} myself,master - 0 0 0 connected\nvars currentEpoch 0 lastVoteEpoch 0\n"
        );
        let ports = super::parse(text.as_bytes(), true).unwrap().unwrap().myself().ports;
        assert_eq!((ports.client, ports.client_tls), expected);
    }
}
