//! What can be wrong with a deployment, and the remedy for each.

/// The worst comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Clients' commands fail or wait now.
    Outage,
    /// A failure would lose data or prevent a failover, an outage is near, or a check was impossible.
    Risk,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Severity::Outage => "outage",
            Severity::Risk => "risk",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    pub severity: Severity,
    pub check: Check,
    /// A sentence without its subject, which is the process. It may contain untrusted text.
    pub text: String,
}

macro_rules! checks {
    ($($check:ident $name:literal $remedy:literal)*) => {
        /// A kind of problem. Among problems of one severity, causes come before their effects.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Check { $($check),* }

        impl Check {
            /// Returns the name in the output of `ringfort status`, on which scripts rely.
            pub fn name(self) -> &'static str {
                match self { $(Check::$check => $name),* }
            }

            pub fn remedy(self) -> &'static str {
                match self { $(Check::$check => $remedy),* }
            }
        }
    };
}

checks! {
    Unreachable "unreachable" "Check the process, its host and the network. CLIENT PAUSE ALL also has this effect."
    Denied "denied" "Give the right password and certificates; see --help."
    Unchecked "unchecked" "Allow this user the command, or connect as a user that may run it."
    UnknownSentinels "unknown-sentinels" "Run ringfort status with the address of a sentinel."
    BusyScript "busy-script" "Wait for the script, or run SCRIPT KILL or FUNCTION KILL."
    Loading "loading" "Wait until it has loaded its data."
    OutOfMemory "out-of-memory" "Delete keys, raise maxmemory (or tier-size, if the tier is full), or choose an allkeys eviction policy."
    LowMemory "low-memory" "Set maxmemory below the machine's or container's memory, or add memory."
    SaveFailed "save-failed" "Read its log, free or repair the disk, and run BGSAVE."
    AofFailed "aof-failed" "Read its log, and free or repair the disk."
    TierFailed "tier-failed" "Read its log, and repair the tier's disk or fail over."
    TierFull "tier-full" "Delete keys, or raise tier-size."
    Paused "paused" "Run CLIENT UNPAUSE, FAILOVER ABORT or SHUTDOWN ABORT, if that is not intended."
    TooManyClients "too-many-clients" "Close idle connections, or raise maxclients."
    Certificate "certificate" "Renew the certificate, and reload it with CONFIG SET tls-cert-file."
    Outranked "outranked" "Let the sentinels promote the replica, or run REPLICAOF NO ONE on that replica."
    NoQuorum "no-quorum" "Bring the missing members back. If they are lost, see QUORUM FORCE."
    FewReplicas "few-replicas" "Bring the replicas back, or lower min-replicas-to-write."
    ClusterDown "cluster-down" "Bring the failed primaries back, fail over, or assign the missing slots."
    BackendDown "backend-down" "Bring that node back, or correct the proxy's backend directives."
    PrimaryDown "primary-down" "Bring the primary back, or find in the sentinel's log why no failover happens."
    WrongPrimary "wrong-primary" "Wait if a failover is running. Otherwise correct the roles with REPLICAOF."
    LinkDown "link-down" "Read its log, and check its primary, masterauth and the network."
    FullSync "full-sync" "Wait. If full syncs repeat, raise the primary's client-output-buffer-limit replica."
    DiscardedWrites "discarded-writes" "Find them in its log. Unless it has had a full sync since, do not promote it. To repair it, first delete the primary's keys whose types it lacks, or it will exit. Then force a full sync, and run CONFIG RESETSTAT on it."
    ReplicaLag "replica-lag" "Check that replica's CPU, disk and network."
    Forced "forced" "Connect replicas, so that the quorum returns."
    MemberMissing "member-missing" "Bring the member back, or remove it with QUORUM FORGET."
    NoSpareReplica "no-spare-replica" "Add a replica."
    NoReplica "no-replica" "Add a replica on another host, or bring the existing ones back."
    NoCandidate "no-candidate" "Check the replicas' replica-priority and cluster-replica-no-failover, and the sentinels' auth-pass."
    SameHost "same-host" "Run a replica on another host."
    EmptyRestart "empty-restart" "Set appendonly yes on the primary, or repl-protect-data yes on Ringfort replicas, also in the configuration file."
    SmallReplica "small-replica" "Give the replica the primary's maxmemory and tier."
    ForeignReplica "foreign-replica" "Set replica-priority 0 and cluster-replica-no-failover yes on it."
    WrongPassword "wrong-password" "Give all nodes of the shard the same requirepass and masterauth."
    ClockSkew "clock-skew" "Synchronize the hosts' clocks."
    NoSentinelQuorum "no-sentinel-quorum" "Bring the sentinels back, or remove those that are gone with SENTINEL RESET."
    NoSpareSentinel "no-spare-sentinel" "Run at least three sentinels, with a quorum below their number."
    SentinelsGone "sentinels-gone" "Bring them back. If they are retired, the node forgets them within an hour."
    PeersDown "peers-down" "Bring them back, or remove those that are gone with SENTINEL RESET."
    Tilt "tilt" "Check the sentinel's host for stalls and clock changes. It recovers after 30 seconds."
    LostNode "lost-node" "If that node is gone, run CLUSTER FORGET for it on every node."
    FewPrimaries "few-primaries" "Run at least three shards."
    Disagreement "disagreement" "Wait if a failover or migration is running. Otherwise check the network between them."
    OpenSlot "open-slot" "Wait if a migration is running. Otherwise run ringfort cluster rebalance or move-back."
}

impl Check {
    pub fn outage(self, text: impl Into<String>) -> Problem {
        self.problem(Severity::Outage, text)
    }

    pub fn risk(self, text: impl Into<String>) -> Problem {
        self.problem(Severity::Risk, text)
    }

    pub fn problem(self, severity: Severity, text: impl Into<String>) -> Problem {
        Problem { severity, check: self, text: text.into() }
    }
}
