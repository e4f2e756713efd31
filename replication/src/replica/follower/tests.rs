use super::*;

const TIMEOUT_MS: u64 = 60_000;

fn actions(follower: &mut Follower) -> Vec<FollowerAction> {
    std::iter::from_fn(|| follower.poll_action()).collect()
}

/// Completes the connection that the follower has just asked for.
fn connect(follower: &mut Follower) -> LinkRequest {
    let Some(FollowerAction::Connect { attempt }) = actions(follower).pop() else {
        panic!("the follower does not connect: {follower:?}");
    };
    follower.handle_connected(attempt).unwrap()
}

fn linked() -> Follower {
    let mut follower = Follower::default();
    follower.start(false);
    connect(&mut follower);
    follower
}

fn is_discarded(follower: &mut Follower) -> bool {
    matches!(actions(follower)[..], [FollowerAction::DiscardSync { .. }])
}

#[test]
fn only_a_link_that_was_up_is_reconnected_at_once() {
    let mut follower = linked();
    follower.handle_streaming();
    follower.handle_link_closed(0);
    connect(&mut follower);
    follower.handle_link_closed(0);
    assert_eq!(follower.next_timeout_ms(), Some(1000));
}

#[test]
fn faults_double_the_pause_until_a_command_is_applied() {
    let mut follower = linked();
    for (is_applied, pause_ms) in [(false, 1000), (false, 2000), (false, 4000), (true, 1000)] {
        follower.handle_streaming();
        if is_applied {
            follower.handle_applied();
        }
        follower.handle_fault("unknown command", 0);
        follower.handle_link_closed(0);
        assert_eq!(follower.next_timeout_ms(), Some(pause_ms));
        follower.tick(TIMEOUT_MS, pause_ms);
        connect(&mut follower);
    }
}

/// Fails every link at a command until one asks for a snapshot, and returns when that is.
fn fail_until_resync(follower: &mut Follower, mut now_ms: u64) -> u64 {
    loop {
        follower.handle_streaming();
        follower.handle_fault("unknown command", now_ms);
        follower.handle_failed_command();
        follower.handle_link_closed(now_ms);
        now_ms = follower.next_timeout_ms().unwrap();
        follower.tick(TIMEOUT_MS, now_ms);
        if connect(follower).wants_snapshot {
            return now_ms;
        }
    }
}

/// Fails the sync that has begun with an error that suggests unsupported data in the history
/// `replid`, and closes the link.
fn refuse_snapshot(follower: &mut Follower, replid: Replid, now_ms: u64) {
    follower.handle_sync_failed("unknown type", Some(replid), now_ms);
    follower.handle_link_closed(now_ms);
}

/// Regression: the pause between links does not delay a forced resync.
#[test]
fn a_forced_resync_starts_when_its_pause_ends() {
    let mut follower = linked();
    let mut now_ms = 0;
    for pause_ms in [2000, 60_000, 120_000] {
        assert_eq!(fail_until_resync(&mut follower, now_ms), now_ms + pause_ms);
        now_ms += pause_ms;
        follower.handle_sync_began(false, false);
        follower.handle_sync_installed(None, now_ms);
    }
}

/// Regression: the key that made a forced resync fail may be gone by the next one.
#[test]
fn a_refused_forced_resync_is_repeated_with_backoff() {
    let mut follower = linked();
    let mut now_ms = fail_until_resync(&mut follower, 0);
    for pause_ms in [60_000, 120_000, 240_000] {
        follower.handle_sync_began(false, false);
        refuse_snapshot(&mut follower, Replid::from_random([1; 20]), now_ms);
        let linked_ms = follower.next_timeout_ms().unwrap();
        follower.tick(TIMEOUT_MS, linked_ms);
        assert!(!connect(&mut follower).wants_snapshot);
        now_ms += pause_ms;
        assert_eq!(fail_until_resync(&mut follower, linked_ms), now_ms);
    }
}

#[test]
fn a_repeated_request_affects_only_a_stuck_replica_without_a_sync() {
    let mut follower = linked();
    assert!(!follower.handle_repeated_request(0));
    let now_ms = fail_until_resync(&mut follower, 0);
    // Outside a forced resync, the second failure would refuse the primary.
    for _ in 0..2 {
        follower.handle_sync_began(false, false);
        assert!(!follower.handle_repeated_request(now_ms));
        refuse_snapshot(&mut follower, Replid::from_random([1; 20]), now_ms);
        assert_eq!(follower.report.refused, None);
        assert!(follower.handle_repeated_request(now_ms));
        assert!(connect(&mut follower).wants_snapshot);
    }
}

/// Regression: a transaction that keeps failing partway causes ever fewer full syncs.
#[test]
fn partial_writes_double_the_pause_despite_applied_commands() {
    let mut follower = linked();
    let mut now_ms = 0;
    for (quiet_ms, pause_ms) in [(0, 1000), (0, 2000), (0, 4000), (PARTIAL_WRITE_MEMORY_MS, 1000)] {
        now_ms += quiet_ms;
        follower.handle_streaming();
        follower.handle_fault("refused in a transaction", now_ms);
        follower.handle_partial_write(now_ms);
        follower.handle_applied();
        follower.handle_link_closed(now_ms);
        now_ms += pause_ms;
        assert_eq!(follower.next_timeout_ms(), Some(now_ms));
        follower.tick(TIMEOUT_MS, now_ms);
        connect(&mut follower);
    }
}

#[test]
fn a_connection_to_the_previous_primary_is_not_used() {
    let mut follower = Follower::default();
    follower.start(false);
    let [FollowerAction::Connect { attempt }] = actions(&mut follower)[..] else { panic!() };
    follower.stop();
    assert!(follower.is_idle());
    follower.start(false);
    assert_eq!(follower.handle_connected(attempt), None);
    connect(&mut follower);
}

#[test]
fn an_interleaved_sync_is_resumed_until_the_timeout() {
    let mut follower = linked();
    follower.handle_sync_began(true, false);
    follower.reconnect_at_once();
    follower.handle_link_closed(0);
    assert!(connect(&mut follower).resumes && follower.handle_sync_resumed());
    assert_eq!(actions(&mut follower), [FollowerAction::ResumeLoad]);
    follower.handle_link_closed(0);
    follower.tick(TIMEOUT_MS, TIMEOUT_MS);
    assert!(connect(&mut follower).resumes);
    follower.tick(TIMEOUT_MS, TIMEOUT_MS + 1);
    assert!(is_discarded(&mut follower) && !follower.handle_sync_resumed());
}

#[test]
fn any_other_sync_fails_with_its_link_unless_its_rdb_has_arrived() {
    let mut failing = linked();
    let mut follower = linked();
    failing.handle_sync_began(false, false);
    failing.handle_link_closed(0);
    assert!(is_discarded(&mut failing));
    follower.handle_sync_began(false, false);
    follower.handle_rdb_received();
    follower.handle_link_closed(0);
    follower.tick(TIMEOUT_MS, 2 * TIMEOUT_MS);
    assert_eq!(actions(&mut follower), []);
    follower.handle_sync_installed(None, 0);
    assert!(!connect(&mut follower).resumes);
}

#[test]
fn a_promotion_waits_for_the_link_and_the_installation() {
    let mut follower = linked();
    follower.handle_sync_began(true, false);
    follower.handle_rdb_received();
    follower.stop();
    follower.handle_link_closed(0);
    assert!(!follower.is_idle());
    follower.handle_sync_installed(None, 0);
    assert!(follower.is_idle() && actions(&mut follower).is_empty());
}

/// Begins a sync and [refuses its snapshot](refuse_snapshot).
fn fail_sync(follower: &mut Follower, replid: Replid) {
    follower.handle_sync_began(true, true);
    refuse_snapshot(follower, replid, 0);
    assert!(is_discarded(follower));
}

fn reconnect(follower: &mut Follower) {
    follower.tick(TIMEOUT_MS, follower.next_timeout_ms().unwrap());
    connect(follower);
}

/// Regression: a snapshot that was damaged in transit stopped replication.
#[test]
fn the_first_failure_of_a_history_or_after_a_good_sync_is_retried() {
    let [old, new] = [1, 2].map(|byte| Replid::from_random([byte; 20]));
    let mut follower = linked();
    for replid in [old, new] {
        fail_sync(&mut follower, replid);
        reconnect(&mut follower);
    }
    follower.handle_sync_began(true, true);
    follower.handle_sync_installed(None, 0);
    fail_sync(&mut follower, new);
    assert_eq!(follower.report().refused, None);
}

#[test]
fn a_refused_primary_is_only_polled_until_its_id_changes() {
    let [old, new] = [1, 2].map(|byte| Replid::from_random([byte; 20]));
    let mut follower = linked();
    fail_sync(&mut follower, old);
    reconnect(&mut follower);
    fail_sync(&mut follower, old);
    for replid in [Some(old), None, Some(new)] {
        follower.tick(TIMEOUT_MS, POLL_MS);
        let [FollowerAction::AskReplid { attempt }] = actions(&mut follower)[..] else { panic!() };
        follower.handle_replid(attempt, replid, 0);
    }
    connect(&mut follower);
}

#[test]
fn a_takeover_is_requested_until_it_is_granted() {
    let mut follower = Follower::default();
    follower.start(true);
    assert!(connect(&mut follower).asks_takeover);
    follower.handle_accepted();
    assert_eq!(actions(&mut follower), [FollowerAction::TakeoverGranted]);
    follower.handle_streaming();
    follower.handle_link_closed(0);
    assert!(!connect(&mut follower).asks_takeover);
}
