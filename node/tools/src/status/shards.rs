//! Finds what would go wrong if a primary or one of its replicas failed now.

use ringfort_client::{Address, Info, attribute};
use ringfort_health::{Check, Problem};

use super::fleet::Fleet;
use super::probe::{State, address_in};

const CLOCK_SKEW_MS_MAX: u64 = 5000;

struct Shard<'f> {
    primary: &'f State,
    /// Those that have answered, and whose link is up.
    replicas: Vec<(&'f Address, &'f State)>,
    has_sentinels: bool,
}

/// Returns the problems of the shard of `primary`, each with the node that has it.
pub fn problems<'f>(
    fleet: &'f Fleet,
    address: &'f Address,
    primary: &'f State,
) -> Vec<(&'f Address, Problem)> {
    let is_online = |record: &&str| attribute(record, "state") == Some("online");
    if primary.info.records("slave").filter(is_online).filter_map(address_in).count() == 0 {
        return vec![(
            address,
            Check::NoReplica.risk("has no working replica, so nothing can replace it"),
        )];
    }
    let follows = |(_, replica): &(_, &State)| {
        replica.info.has("master_link_status", "up")
            && replica.info.field("master_replid") == primary.info.field("master_replid")
    };
    let mut groups = fleet.states().flat_map(|(_, state)| &state.monitored);
    let shard = Shard {
        primary,
        replicas: fleet.states().filter(follows).collect(),
        has_sentinels: groups.any(|group| fleet.canonical(&group.primary) == address),
    };
    let mut found: Vec<_> = shard.of_primary().into_iter().map(|it| (address, it)).collect();
    for &(address, replica) in &shard.replicas {
        found.extend(shard.of_replica(replica).into_iter().map(|it| (address, it)));
    }
    found
}

impl Shard<'_> {
    fn of_primary(&self) -> Vec<Problem> {
        let primary = self.primary;
        let mut found = Vec::new();
        if has_no_spare_replica(&primary.info) {
            found.push(Check::NoSpareReplica.risk("refuses writes if one more member fails"));
        }
        // The replicas that the primary lists are reported as unreachable.
        if self.replicas.is_empty() {
            return found;
        }
        let is_automatic = self.has_sentinels || !primary.cluster.is_empty();
        if is_automatic && !self.replicas().any(|replica| self.may_be_promoted(replica)) {
            found.push(Check::NoCandidate.risk("has no replica that may be promoted"));
        }
        if (is_automatic || is_member(primary))
            && self.replicas().any(|it| !can_log_in(primary, it))
        {
            found.push(
                Check::WrongPassword
                    .risk("could not follow its successor: its masterauth is wrong"),
            );
        }
        // A deployment on the loopback interface cannot be meant to survive its host.
        if !primary.ip.is_loopback() && self.replicas().all(|replica| replica.ip == primary.ip) {
            found.push(Check::SameHost.risk("has all its replicas on its own host"));
        }
        if !self.survives_empty_restart() {
            let text = "saves nothing, so its replicas would lose their data too if it restarted";
            found.push(Check::EmptyRestart.risk(text));
        }
        found
    }

    fn of_replica(&self, replica: &State) -> Vec<Problem> {
        let mut found = Vec::new();
        if !can_log_in(replica, self.primary) {
            found.push(
                Check::WrongPassword
                    .risk("could not reconnect to its primary: its masterauth is wrong"),
            );
        }
        if is_member(self.primary) && !is_member(replica) && self.may_be_promoted(replica) {
            let text = "may be promoted, but is not synchronous, so committed writes could be lost";
            found.push(Check::ForeignReplica.risk(text));
        }
        if replica.info.number("min-replicas-to-write") >= self.replicas.len() as u64 {
            let text = "would refuse writes after a failover, for lack of replicas";
            found.push(Check::FewReplicas.risk(text));
        }
        let skew_ms = replica.clock_skew_ms.abs_diff(self.primary.clock_skew_ms);
        if skew_ms > CLOCK_SKEW_MS_MAX {
            let seconds = skew_ms / 1000;
            let text = format!(
                "has a clock {seconds} s off its primary's, so a failover would change all TTLs"
            );
            found.push(Check::ClockSkew.risk(text));
        }
        found
    }

    fn replicas(&self) -> impl Iterator<Item = &State> {
        self.replicas.iter().map(|(_, state)| *state)
    }

    /// Whether an automatic failover may choose `replica`.
    fn may_be_promoted(&self, replica: &State) -> bool {
        match replica.cluster.first() {
            Some(own) => !own.refuses_failover,
            None => self.has_sentinels && !replica.info.has("slave_priority", "0"),
        }
    }

    /// Whether some copy of the data would remain if the primary crashed and restarted at once.
    fn survives_empty_restart(&self) -> bool {
        let primary = self.primary;
        let saves = primary.info.has("aof_enabled", "1") || !primary.info.has("save", "");
        let keeps_data = |replica: &State| {
            replica.info.has("repl-protect-data", "yes")
                || replica.info.has("repl-protect-data", "auto") && self.has_sentinels
                || !replica.cluster.is_empty()
                    && replica.info.is_ringfort()
                    && primary.info.is_ringfort()
        };
        saves || is_member(primary) || self.replicas().any(keeps_data)
    }
}

/// Whether the node takes part in synchronous replication.
fn is_member(node: &State) -> bool {
    node.info.field("quorum_status").is_some()
}

/// Only the default user's password can be compared. Anything else counts as right.
fn can_log_in(replica: &State, primary: &State) -> bool {
    match primary.info.field("requirepass") {
        None | Some("") => true,
        Some(password) => {
            replica.info.has("masterauth", password) || !replica.info.has("masteruser", "")
        }
    }
}

fn has_no_spare_replica(primary: &Info) -> bool {
    let is_connected = |member: &&str| attribute(member, "state") == Some("connected");
    let members = primary.records("quorum_member").filter(is_connected).count() as u64;
    let needed = primary.number("min-replicas-to-write");
    primary.has("quorum_status", "ok") && members == primary.number("quorum_sync_replicas")
        || needed > 0 && needed == primary.number("min_slaves_good_slaves")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(ip: &str, fields: &str) -> State {
        State {
            info: Info::new(fields.replace(' ', "\n")),
            ip: ip.parse().unwrap(),
            clock_skew_ms: 0,
            cluster: Vec::new(),
            monitored: Vec::new(),
            sentinel: None,
            events: Vec::new(),
            problems: Vec::new(),
        }
    }

    /// Checks a pair under sentinels, whose primary has `fields`.
    #[track_caller]
    fn check(fields: &str, replica: State, expected: &[Check]) {
        let primary = node("192.0.2.1", fields);
        let address = Address { host: replica.ip.to_string(), port: 1 };
        let shard =
            Shard { primary: &primary, replicas: vec![(&address, &replica)], has_sentinels: true };
        let problems = [shard.of_primary(), shard.of_replica(&replica)].concat();
        assert_eq!(Vec::from_iter(problems.iter().map(|problem| problem.check)), expected);
    }

    fn replica(fields: &str) -> State {
        node("192.0.2.2", fields)
    }

    #[test]
    fn a_replica_needs_another_host_with_the_same_time() {
        check("", State { clock_skew_ms: 1000, ..replica("") }, &[]);
        check("", node("192.0.2.1", ""), &[Check::SameHost]);
        check("", State { clock_skew_ms: -9000, ..replica("") }, &[Check::ClockSkew]);
    }

    #[test]
    fn each_node_needs_the_others_password() {
        const RIGHT: &str = "requirepass:a masterauth:a masteruser:";
        check(RIGHT, replica(RIGHT), &[]);
        check("requirepass:a masterauth: masteruser:", replica(RIGHT), &[Check::WrongPassword]);
        check(RIGHT, replica("requirepass:a masterauth:old masteruser:"), &[Check::WrongPassword]);
        check(RIGHT, replica("requirepass:a masterauth:own masteruser:ann"), &[]);
    }

    #[test]
    fn only_members_of_a_synchronous_shard_may_be_promoted() {
        const PRIMARY: &str = "quorum_status:ok quorum_sync_replicas:1";
        check(PRIMARY, replica("quorum_status:replica"), &[]);
        check(PRIMARY, replica("slave_priority:100"), &[Check::ForeignReplica]);
        check(PRIMARY, replica("slave_priority:0"), &[Check::NoCandidate]);
    }
}
