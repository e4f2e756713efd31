//! Every write command and option in a peer's COMMAND DOCS reaches a Ringfort replica: the data is
//! equal afterwards, or the replica refuses an unsupported type by the command's name.
//!
//! The documentation gives the syntax but no values, so the test draws arguments from a few small
//! values until the call changes the peer's data.

use crate::common::client::{show, words};
use crate::common::newer_peers::NewerPeer;
use crate::common::replication::{
    Server, follow, number, promote, replica_of, wait_until_caught_up,
};
use crate::common::stream_commands::without_times;
use crate::common::words::Word;
use crate::common::{Client, Node, Random, Reply, eventually, field_in};

/// The number of random calls after which the test gives up on changing data with an option. Some
/// options, such as WITHDIST, never do.
const ATTEMPTS: usize = 2000;

/// The command groups whose types are not supported. Vector sets are a module.
const UNSUPPORTED_GROUPS: [&str; 2] = ["array", "module"];

/// The commands that need a second server or cluster mode. The replication stream has other tests
/// for their effects.
const NOT_STANDALONE: [&str; 3] = ["migrate", "trimslots", "cluster|flushslot"];

#[test]
fn every_documented_write_of_debians_redis_is_replicated() {
    check_peer(&Server::Redis.node());
}

#[test]
fn every_documented_write_of_redis_8_is_replicated_or_refused() {
    let Some(start) = NewerPeer::Redis.start() else { return };
    check_peer(&start.node());
}

#[test]
fn every_documented_write_of_valkey_9_is_replicated() {
    let Some(start) = NewerPeer::Valkey.start() else { return };
    check_peer(&start.node());
}

fn check_peer(primary: &Node) {
    let replica = replica_of(primary, Server::Ours(2));
    let mut caller =
        Caller { client: primary.connect(), random: Random::new(1), payload: Vec::new() };
    let commands = write_commands(&mut caller.client);
    assert!(commands.len() > 90, "only {} write commands", commands.len());
    let mut faults = Vec::new();
    for (name, docs) in commands {
        let group = docs.field("group").text();
        let arguments = Argument::all_in(&docs);
        let is_supported = !UNSUPPORTED_GROUPS.contains(&group.as_str());
        let mut options = vec![None];
        if is_supported {
            options
                .extend(arguments.iter().flat_map(|it| &it.keywords).map(|it| Some(it.as_str())));
        }
        for option in options {
            let call = match caller.change_data(&name, &group, &arguments, option) {
                Outcome::Changed(call) => show(&call),
                Outcome::Accepted if option.is_some() || !is_supported => continue,
                _ => {
                    faults.push(format!("found no effective call of {name} with {option:?}"));
                    continue;
                }
            };
            // Shown if the test fails, to identify a call that has broken the link.
            println!("{call}");
            if is_supported {
                wait_until_caught_up(primary, &replica);
                let [theirs, ours] = [primary, &replica].map(|node| contents(&mut node.connect()));
                let difference = theirs.iter().zip(&ours).find(|(theirs, ours)| theirs != ours);
                faults.extend(difference.map(|(it, ours)| format!("{call}: {ours:?}, not {it:?}")));
            } else {
                expect_refusal(primary, &replica, &name);
            }
        }
        if is_supported {
            assert_eq!(replica.info("master_link_status"), "up", "{name}: {}", replica.log());
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert_eq!(number(&replica, "unexpected_error_replies"), 0, "{}", replica.log());
}

/// Waits until the replica names the command as the fault of its link, and then links it again.
fn expect_refusal(primary: &Node, replica: &Node, name: &str) {
    eventually(&format!("the replica refuses {name}"), || {
        let fault = replica.connect().run("INFO ringfort").text().to_lowercase();
        fault.contains(&name.to_lowercase()).then_some(())
    });
    promote(replica);
    primary.connect().run("FLUSHALL");
    follow(replica, primary);
    wait_until_caught_up(primary, replica);
}

/// Returns the names and the documentation of the peer's write commands and subcommands.
fn write_commands(client: &mut Client) -> Vec<(String, Reply)> {
    let mut commands = Vec::new();
    for (name, docs) in client.run("COMMAND DOCS").pairs() {
        let subcommands = optional(&docs, "subcommands").map(|it| it.pairs());
        commands.extend(subcommands.unwrap_or_else(|| vec![(name, docs)]));
    }
    commands.sort();
    let mut commands: Vec<_> =
        commands.into_iter().map(|(name, docs)| (name.text(), docs)).collect();
    commands.retain(|(name, _)| {
        let flags = client.call(&["COMMAND", "INFO", name]).members()[0].members()[2].texts();
        flags.iter().any(|flag| flag == "write") && !NOT_STANDALONE.contains(&name.as_str())
    });
    commands
}

fn optional(map: &Reply, name: &str) -> Option<Reply> {
    map.pairs().into_iter().find(|(key, _)| key.text() == name).map(|(_, value)| value)
}

/// An argument in COMMAND DOCS.
struct Argument {
    name: String,
    kind: String,
    token: Option<String>,
    flags: Vec<String>,
    children: Vec<Argument>,
    /// The tokens of this argument and of its nested arguments.
    keywords: Vec<String>,
}

impl Argument {
    /// Returns the arguments of a command, or those nested in an argument.
    fn all_in(docs: &Reply) -> Vec<Argument> {
        let Some(arguments) = optional(docs, "arguments") else { return Vec::new() };
        arguments.members().iter().map(Argument::parse).collect()
    }

    fn parse(docs: &Reply) -> Argument {
        let token = optional(docs, "token").map(|token| token.text());
        let children = Argument::all_in(docs);
        let nested = children.iter().flat_map(|child| &child.keywords);
        let keywords = token.iter().chain(nested).cloned().collect();
        Argument {
            name: docs.field("name").text(),
            kind: docs.field("type").text(),
            token,
            flags: optional(docs, "flags").map_or(Vec::new(), |flags| flags.texts()),
            children,
            keywords,
        }
    }

    fn has_flag(&self, flag: &str) -> bool {
        self.flags.iter().any(|it| it == flag)
    }

    fn has_option(&self, option: Option<&str>) -> bool {
        option.is_some_and(|word| self.keywords.iter().any(|it| it == word))
    }
}

/// Returns everything that clients can observe about the keys that the calls use, with the commands
/// that show it.
fn contents(client: &mut Client) -> Vec<(String, Reply)> {
    let mut seen = Vec::new();
    let functions = client.run("FUNCTION LIST");
    seen.push(("FUNCTION LIST".to_owned(), Reply::Integer(functions.members().len() as i64)));
    for database in [0, 1, 2, 9] {
        client.run(&format!("SELECT {database}"));
        let mut keys = client.run("KEYS *").texts();
        keys.sort();
        seen.push((format!("KEYS in {database}: {keys:?}"), Reply::Null));
        for key in keys {
            let probes: &[&str] = match client.call(&["TYPE", &key]).text().as_str() {
                // The digests of field TTLs and of fractional scores differ between servers.
                "hash" => {
                    &["HLEN K", "HMGET K 0 1 2 9 - + >", "HPEXPIRETIME K FIELDS 7 0 1 2 9 - + >"]
                }
                "stream" => {
                    &["XRANGE K - +", "XPENDING K 1 - + 99", "XINFO GROUPS K", "XINFO STREAM K"]
                }
                "zset" => &["ZRANGE K 0 -1 WITHSCORES"],
                _ => &["DEBUG DIGEST-VALUE K"],
            };
            for probe in probes.iter().chain(&["PEXPIRETIME K"]) {
                let line = probe.replace(" K", &format!(" {key}"));
                seen.push((line.clone(), comparable(&line, &client.run(&line))));
            }
        }
    }
    seen
}

/// Removes the parts of a reply to `line` that depend on the clock or on the server's version.
fn comparable(line: &str, reply: &Reply) -> Reply {
    if line.starts_with("HPEXPIRETIME") {
        // Redis 7.0 has no field TTLs.
        let times = if reply.is_error() { &[] } else { reply.members() };
        Reply::Array(times.iter().filter(|time| time.integer() >= 0).cloned().collect())
    } else if line.starts_with("ZRANGE") {
        let plain = |text: String| text.parse::<f64>().map_or(text, |score| score.to_string());
        Reply::Array(reply.texts().into_iter().map(plain).map(Reply::bulk).collect())
    } else if line.starts_with("XINFO STREAM") {
        let names = ["last-generated-id", "max-deleted-entry-id", "entries-added"];
        let defaults = [("iids-added", 0), ("idmp-duration", 100), ("idmp-maxsize", 100)];
        let idempotence =
            defaults.map(|(name, it)| optional(reply, name).unwrap_or(Reply::Integer(it)));
        Reply::Array([names.map(|name| reply.field(name)), idempotence].concat())
    } else if line.starts_with("XINFO GROUPS") {
        let names = ["name", "consumers", "pending", "last-delivered-id"];
        Reply::Array(
            reply.members().iter().flat_map(|it| names.map(|name| it.field(name))).collect(),
        )
    } else {
        without_times(reply)
    }
}

enum Outcome {
    Changed(Vec<Word>),
    /// Some calls succeeded, but none changed data.
    Accepted,
    Rejected,
}

/// Makes random calls on the peer.
struct Caller {
    client: Client,
    random: Random,
    /// A payload for RESTORE or FUNCTION RESTORE.
    payload: Word,
}

impl Caller {
    /// Resets the data, and calls the command with `option` until that changes something.
    fn change_data(
        &mut self,
        name: &str,
        group: &str,
        arguments: &[Argument],
        option: Option<&str>,
    ) -> Outcome {
        self.reset(group);
        let before = self.changes();
        let mut outcome = Outcome::Rejected;
        for _ in 0..ATTEMPTS {
            let mut call = words(&name.replace('|', " "));
            arguments.iter().for_each(|argument| self.push(&mut call, argument, option));
            if is_misreplicated(&call) || self.client.call(&call).is_error() {
                continue;
            }
            if self.changes() != before {
                return Outcome::Changed(call);
            }
            outcome = Outcome::Accepted;
        }
        outcome
    }

    fn changes(&mut self) -> String {
        let info = self.client.run("INFO persistence").text();
        field_in(&info, "rdb_changes_since_last_save").expect("a count of changes").to_owned()
    }

    /// Gives the keys `a` and `b` a value for the commands of `group`.
    fn reset(&mut self, group: &str) {
        let lines: &[&str] = match group {
            "string" | "bitmap" | "server" => &["SET K 1"],
            "generic" | "list" => &["RPUSH K 1 2 1"],
            // Redis 7.0 rejects the second one, which does no harm.
            "hash" => &["HSET K 1 1 2 2", "HEXPIRE K 50000 FIELDS 1 2"],
            "set" => &["SADD K 1 2"],
            "sorted-set" => &["ZADD K 1 1 2 2"],
            "geo" => &["GEOADD K 1 1 1 2 2 2"],
            "hyperloglog" => &["PFADD K 1"],
            "stream" => &[
                "XADD K 1 1 1",
                "XADD K 2 1 1",
                "XADD K 3 1 1",
                "XGROUP CREATE K 1 0",
                "XREADGROUP GROUP 1 1 COUNT 2 STREAMS K >",
                "XACK K 1 1",
                "XGROUP CREATECONSUMER K 1 2",
            ],
            _ => &[],
        };
        self.client.run("FLUSHALL");
        for (line, key) in lines.iter().flat_map(|line| [(line, " a"), (line, " b")]) {
            self.client.run(&line.replace(" K", key));
        }
        self.client.run("EXPIRE a 50000");
        let mut payload = self.client.run("DUMP a");
        if group == "scripting" {
            for name in ["2", "1"] {
                payload = self.client.run("FUNCTION DUMP");
                self.client.run("FUNCTION FLUSH");
                self.client.call(&["FUNCTION", "LOAD", &library(name)]);
            }
        }
        self.payload = if let Reply::Bulk(bytes) = payload { bytes } else { Vec::new() };
    }

    /// Appends random words for a documented argument. They include `option` if the argument has
    /// it.
    fn push(&mut self, call: &mut Vec<Word>, argument: &Argument, option: Option<&str>) {
        if argument.has_flag("optional") && !argument.has_option(option) && !self.random.one_in(4) {
            return;
        }
        let Argument { name, kind, token, children, .. } = argument;
        call.extend(token.clone().map(String::into_bytes));
        let values: &[&str] = match (kind.as_str(), name.as_str()) {
            ("pure-token", _) => return,
            ("block", _) => return children.iter().for_each(|it| self.push(call, it, option)),
            ("oneof", _) => {
                let any = self.random.pick(children);
                let wanted = children.iter().find(|it| it.has_option(option));
                return self.push(call, wanted.unwrap_or(any), option);
            }
            ("key", _) if argument.has_flag("multiple") => &["a", "a", "b", "a b"],
            ("key", _) => &["a", "a", "b", "c"],
            (_, "serialized-value") => return call.push(self.payload.clone()),
            (_, "function-code") => return call.push(library("2").into_bytes()),
            // The digest of `1`, and another one.
            (_, "ifdeq-digest" | "ifdne-digest") => &["65cd25028f98f158", "0000000000000000"],
            // Two of the three vertices.
            (_, "num-vertices") => &["3 0 5 5 0"],
            // Reading pending entries again changes their delivery count, which no server
            // replicates.
            (_, "id" | "ID") if call[0] == b"xreadgroup" => &[">"],
            // Redis does not replicate a consumer that a claim has created without giving it
            // entries.
            (_, "consumer") if call[0].ends_with(b"claim") => &["1", "2"],
            (_, "operation") => &["AND", "NOT"],
            (_, "encoding") => &["u8"],
            (_, "subcommand") => &["todense"],
            _ if name.starts_with("num") || name == "timeout" => &["1"],
            _ if token.as_deref() == Some("BLOCK") => &["1"],
            (_, "seconds" | "milliseconds" | "ttl") => {
                &["10000000", "100000000", "40000", "99999999999999"]
            }
            ("unix-time", _) => &["32503680000", "32503680000000"],
            ("string" | "pattern", _) => &["1", "1", "1", "2", "0", "9", "-", "+", ">"],
            _ => &["1", "1", "0", "2", "9"],
        };
        let value = *self.random.pick(values);
        call.extend(words(value));
    }
}

/// Whether Redis 8.8 propagates the call with a wrong threshold, so that its own replicas diverge.
fn is_misreplicated(call: &[Word]) -> bool {
    let has = |word: &str| call.iter().any(|it| it == word.as_bytes());
    has("MINID") && has("~") && (has("DELREF") || has("ACKED"))
}

fn library(name: &str) -> String {
    format!("#!lua name={name}\nredis.register_function('f{name}', function() end)")
}
