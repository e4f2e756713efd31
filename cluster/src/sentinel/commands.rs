//! SENTINEL and its subcommands. SET, CONFIG and DEBUG are in `settings`.
//!
//! `Machine` is the sentinel's state machine, and its field `own` is this sentinel's own state. It
//! does no I/O: it queues actions, such as saving the configuration, for its caller to perform.
//!
//! Replies and error messages match Valkey 9.1, which matches Redis except for newer subcommands.

use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::glob::{self, Case};
use ringfort_resp::text::number;
use ringfort_resp::text::plain::is_plain;
use ringfort_resp::text::utf8::readable;

use super::action::Level;
use super::address::{Address, is_ip};
use super::failover::FailoverKind;
use super::own::LocalSentinel;
use super::primary::Primary;
use super::{Machine, act};

/// The file system check that SENTINEL subcommands need from the caller: whether a script's path is
/// executable.
pub struct CommandEnv<'a> {
    pub is_executable: &'a dyn Fn(&[u8]) -> bool,
}

const NO_SUCH_PRIMARY: Error = Error::new("ERR No such master with that name");

/// Converts an argument that is parsed or quoted in an error. Names and credentials stay bytes.
pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Rejects control characters in the arguments from index `first` on, which could otherwise inject
/// lines into the configuration file. `name` is the command's name for the error message.
pub(super) fn check_plain(args: &Args, first: usize, name: &str) -> CommandResult {
    let has_control = |arg: &[u8]| arg.iter().any(|byte| *byte <= 0x1f || *byte == 0x7f);
    match args.iter().skip(first).position(has_control) {
        None => Ok(()),
        Some(at) => Err(Error::text(format!(
            "ERR Invalid argument at index {} for {name}: control characters are not allowed",
            first + at
        ))),
    }
}

impl Machine {
    /// Returns the host name that must be resolved before this command can run, if it is SENTINEL
    /// MONITOR with a host name.
    pub fn host_to_look_up<'a>(&self, args: &Args<'a>) -> Option<&'a str> {
        let host = std::str::from_utf8(args.get(3)?).ok()?;
        let monitors = args.is(1, "monitor") && self.own.options.resolve_hostnames;
        (monitors && !is_ip(host)).then_some(host)
    }

    /// Runs the SENTINEL subcommand in `args`, which must be in the command table, and writes its
    /// reply. Its changes are on disk once the resulting actions have been carried out.
    pub fn command(
        &mut self,
        now_ms: u64,
        args: &Args,
        reply: &mut Reply,
        env: &CommandEnv,
    ) -> CommandResult {
        self.begin(now_ms);
        match text(args.get(1).unwrap_or_default()).to_ascii_lowercase().as_str() {
            "masters" | "primaries" => {
                reply.array(self.primaries.len());
                self.primaries.values().for_each(|primary| self.write_primary(reply, primary));
            }
            "master" | "primary" => self.write_primary(reply, self.find(args)?),
            "slaves" | "replicas" => self.write_replicas(reply, self.find(args)?),
            "sentinels" => self.write_peer_sentinels(reply, self.find(args)?),
            "myid" => reply.text(&self.own.id),
            "get-master-addr-by-name" | "get-primary-addr-by-name" => match self.find(args) {
                Err(_) => reply.null_array(),
                Ok(primary) => {
                    let address = primary.current_address();
                    reply.array(2);
                    reply.text(self.own.names.shown(address));
                    reply.bulk_int(address.port.into());
                }
            },
            "is-master-down-by-addr" | "is-primary-down-by-addr" => self.is_down(args, reply)?,
            "ckquorum" => self.check_quorum(args, reply)?,
            "failover" => self.fail_over(args, reply)?,
            "reset" => self.reset(args, reply),
            "monitor" => self.monitor(args, reply)?,
            "remove" => {
                self.find(args)?;
                let mut primary = self.primaries.remove(args.at(2)).expect("just found");
                primary.event(&mut self.own, Level::Warning, "-monitor", "");
                primary.disconnect(&mut self.own);
                self.drop_unused_peers();
                self.own.out.persist();
                reply.ok();
            }
            "flushconfig" => {
                self.own.out.persist();
                reply.ok();
            }
            "set" => self.set(args, reply, env)?,
            "config" => self.config(args, reply)?,
            "info-cache" => self.info_cache(args, reply),
            "pending-scripts" => self.pending_scripts(reply),
            "simulate-failure" => self.simulate_failure(args, reply)?,
            "debug" => self.debug(args, reply)?,
            name => unreachable!("{name} is not in the table"),
        }
        Ok(())
    }

    /// Returns the primary that the subcommand's first argument names.
    pub(super) fn find(&self, args: &Args) -> Result<&Primary, Error> {
        args.get(2).and_then(|name| self.primaries.get(name)).ok_or(NO_SUCH_PRIMARY)
    }

    pub(super) fn find_mut(
        &mut self,
        args: &Args,
    ) -> Result<(&mut Primary, &mut LocalSentinel), Error> {
        let name = args.get(2);
        let primary = name.and_then(|name| self.primaries.get_mut(name)).ok_or(NO_SUCH_PRIMARY)?;
        Ok((primary, &mut self.own))
    }

    /// Handles SENTINEL IS-MASTER-DOWN-BY-ADDR: another sentinel asks whether this one sees a
    /// primary as down and, if it names a candidate, requests a vote.
    fn is_down(&mut self, args: &Args, reply: &mut Reply) -> CommandResult {
        let own = &mut self.own;
        let port = number::integer(args.at(3))?;
        let epoch = number::integer(args.at(4))?;
        let address = Address::new(text(args.at(2)), port.try_into().unwrap_or(0));
        let is_meant =
            |primary: &&mut Primary| own.names.are_same(&primary.process.address, &address);
        let primary = self.primaries.values_mut().find(is_meant);
        // After a long pause of this process (TILT mode), its timeouts prove nothing. So it reports
        // no primary as down.
        let is_tilted = own.tilt.since_ms.is_some();
        let is_down = primary.as_ref().is_some_and(|primary| primary.process.down_ms.is_some());
        let candidate = text(args.at(5));
        let epoch = u64::try_from(epoch).unwrap_or(0);
        let vote = match primary {
            // `*` requests no vote. The candidate's ID is untrusted, so it must be safe to write as
            // one field of a line.
            Some(primary) if candidate != "*" && is_plain(&candidate) => {
                primary.vote(own, epoch, &candidate)
            }
            _ => None,
        };
        reply.array(3);
        reply.int((is_down && !is_tilted).into());
        reply.text(vote.as_ref().map_or("*", |vote| &vote.leader));
        reply.int(vote.map_or(0, |vote| vote.epoch as i64));
        Ok(())
    }

    fn check_quorum(&self, args: &Args, reply: &mut Reply) -> CommandResult {
        let primary = self.find(args)?;
        let usable = primary.usable_sentinels();
        let mut lacks = Vec::new();
        if usable < primary.settings.quorum as usize {
            lacks.push(
                "Not enough available Sentinels to reach the specified quorum for this master",
            );
        }
        if usable < primary.majority() {
            lacks.push(
                "Not enough available Sentinels to reach the majority and authorize a failover",
            );
        }
        if !lacks.is_empty() {
            let lacks = lacks.join(". ");
            return Err(Error::text(format!("NOQUORUM {usable} usable Sentinels. {lacks}")));
        }
        reply.simple(&format!(
            "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
        ));
        Ok(())
    }

    /// Handles `SENTINEL FAILOVER name [COORDINATED]`.
    fn fail_over(&mut self, args: &Args, reply: &mut Reply) -> CommandResult {
        let (primary, own) = self.find_mut(args)?;
        let kind = match args.len() {
            3 => FailoverKind::Forced,
            4 if args.is(3, "coordinated") => FailoverKind::Coordinated,
            4 => return Err(Error::new("ERR Unknown failover option specified")),
            _ => return Err(Error::arity("sentinel|failover")),
        };
        // `fails_over` is `None` if the primary's INFO has no `master_failover_state`.
        if kind == FailoverKind::Coordinated && primary.process.info.fails_over.is_none() {
            return Err(Error::new("NOGOODPRIMARY Primary does not support FAILOVER command"));
        }
        if primary.failover.is_under_way() {
            return Err(Error::new("INPROG Failover already in progress"));
        }
        if !primary.has_good_replica(own, kind) {
            return Err(Error::new("NOGOODSLAVE No suitable replica to promote"));
        }
        let name = readable(&primary.name);
        own.out
            .log(Level::Notice, format!("Starting a failover of '{name}' at a client's request"));
        primary.start_failover(own, kind);
        // Advance the failover at once, without waiting for the next tick.
        act(primary, own);
        reply.ok();
        Ok(())
    }

    fn reset(&mut self, args: &Args, reply: &mut Reply) {
        let mut count = 0;
        for (name, primary) in &mut self.primaries {
            if glob::matches(args.at(2), name, Case::Sensitive) {
                primary.reset(&mut self.own);
                count += 1;
            }
        }
        self.drop_unused_peers();
        reply.int(count);
    }

    /// Handles `SENTINEL MONITOR name ip port quorum`.
    fn monitor(&mut self, args: &Args, reply: &mut Reply) -> CommandResult {
        check_plain(args, 2, "SENTINEL MONITOR")?;
        let integer = |at: usize, what: &str| {
            let value = number::parse_integer(args.at(at));
            value.ok_or_else(|| Error::text(format!("ERR Invalid {what}")))
        };
        let quorum = integer(5, "quorum")?;
        let port = integer(4, "port")?;
        if quorum <= 0 {
            return Err(Error::new("ERR Quorum must be 1 or greater."));
        }
        let host = text(args.at(3));
        if self.own.names.ip(&host).is_none() {
            return Err(Error::new("ERR Invalid IP address or hostname specified"));
        }
        let port = u16::try_from(port).map_err(|_| Error::new("ERR Invalid port number."))?;
        let name = args.at(2);
        let added = self.add_primary(name, &host, port, quorum);
        added.map_err(|reason| Error::text(format!("ERR {reason}")))?;
        let more = format!(" quorum {quorum}");
        self.primaries[name].event(&mut self.own, Level::Warning, "+monitor", &more);
        self.own.out.persist();
        reply.ok();
        Ok(())
    }

    /// Handles `SENTINEL INFO-CACHE name …`.
    fn info_cache(&self, args: &Args, reply: &mut Reply) {
        let now_ms = self.own.now_ms();
        let is_asked = |name: &[u8]| args.iter().skip(2).any(|asked| asked == name);
        let asked: Vec<_> = self.primaries.iter().filter(|(name, _)| is_asked(name)).collect();
        reply.array(asked.len() * 2);
        for (name, primary) in asked {
            reply.bulk(name);
            reply.array(primary.replicas.len() + 1);
            let replicas = primary.replicas.iter().map(|replica| &replica.process);
            for process in std::iter::once(&primary.process).chain(replicas) {
                reply.array(2);
                reply.int(process.informed_ms.map_or(0, |ms| (now_ms - ms) as i64));
                match &process.info_text {
                    Some(text) => reply.text(text),
                    None => reply.null(),
                }
            }
        }
    }

    fn pending_scripts(&self, reply: &mut Reply) {
        let now_ms = self.own.now_ms();
        reply.array(self.own.scripts.iter().len());
        for script in self.own.scripts.iter() {
            let (word, time, ms) = match script.is_running {
                true => ("running", "run-time", now_ms - script.since_ms),
                false => ("scheduled", "run-delay", script.since_ms.saturating_sub(now_ms)),
            };
            reply.map(5);
            reply.field("argv").array(script.command.len());
            script.command.iter().for_each(|word| reply.bulk(word));
            reply.field("flags").text(word);
            for (name, value) in
                [("pid", script.pid.into()), (time, ms as i64), ("retry-num", script.tries.into())]
            {
                reply.field(name).bulk_int(value);
            }
        }
    }

    fn simulate_failure(&mut self, args: &Args, reply: &mut Reply) -> CommandResult {
        const AFTER_ELECTION: &str = "crash-after-election";
        const AFTER_PROMOTION: &str = "crash-after-promotion";
        self.own.crash_after_election = false;
        self.own.crash_after_promotion = false;
        for at in 2..args.len() {
            if args.is(at, AFTER_ELECTION) {
                self.own.crash_after_election = true;
            } else if args.is(at, AFTER_PROMOTION) {
                self.own.crash_after_promotion = true;
            } else if args.is(at, "help") {
                reply.array(2);
                reply.text(AFTER_ELECTION);
                reply.text(AFTER_PROMOTION);
                return Ok(());
            } else {
                return Err(Error::new("ERR Unknown failure simulation specified"));
            }
        }
        reply.ok();
        Ok(())
    }
}
