//! Passes the replies of nodes on to the clients that wait for them.

use ringfort_core::command_table::Command;
use ringfort_core::resp::{Batch, Limits, Parser};
use ringfort_proxy::gather::Gather;
use ringfort_server::slow;

use super::Proxy;
use super::again::To;
use super::lane::{Alone, Lane, Origin, Waiting};

/// Commands of this core that were taken apart, by number.
#[derive(Default)]
pub struct Gathers {
    places: Vec<Option<(Gather, Origin)>>,
    free: Vec<u32>,
}

impl Gathers {
    /// `origin`: the receiver of the whole reply.
    pub fn add(&mut self, gather: Gather, origin: Origin) -> u32 {
        match self.free.pop() {
            Some(number) => {
                self.places[number as usize] = Some((gather, origin));
                number
            }
            None => {
                self.places.push(Some((gather, origin)));
                self.places.len() as u32 - 1
            }
        }
    }

    /// The receiver of the whole reply.
    pub fn origin(&self, number: u32) -> Option<Origin> {
        self.places[number as usize].as_ref().map(|(_, origin)| *origin)
    }

    /// Returns the whole reply and its receiver, if this was the last part.
    fn put(&mut self, number: u32, part: u32, reply: &[u8]) -> Option<(Vec<u8>, Origin)> {
        let place = &mut self.places[number as usize];
        let (gather, origin) = place.as_mut()?;
        let whole = gather.put(part as usize, reply)?;
        let origin = *origin;
        *place = None;
        self.free.push(number);
        Some((whole, origin))
    }
}

/// Has `work` look at each of the commands in `bytes`, which this process wrote.
pub fn each_command(bytes: &[u8], mut work: impl FnMut(Command)) {
    let limits = Limits { bulk_bytes_max: usize::MAX, authenticated: true };
    let (mut parser, mut batch, mut at) = (Parser::default(), Batch::default(), 0);
    while at < bytes.len() {
        batch.clear();
        let (used, _) = parser.parse(&bytes[at..], &limits, 64, &mut batch);
        if used == 0 {
            return;
        }
        let commands = (0..batch.len()).map(|number| Command::of(batch.args(number, &bytes[at..])));
        commands.flatten().for_each(&mut work);
        at += used;
    }
}

impl Proxy {
    /// One reply of a node.
    #[inline]
    pub(super) fn replied(&mut self, lane: &mut Lane, reply: &[u8]) -> Result<(), String> {
        let Some(answered) = lane.answered(reply)? else { return Ok(()) };
        let waiting = answered.waiting;
        let decides = answered.error.as_deref().unwrap_or(reply);
        if decides[0] == b'-' && self.is_sent_again(lane, &waiting, decides) {
            lane.forget_answered(&waiting);
            return Ok(());
        }
        if waiting.is_called_back && matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n") {
            let command = lane.answered_command(&waiting).to_vec();
            lane.forget_answered(&waiting);
            let waiting = waiting.once_more(self.server.now.mono_us);
            let reason = "ERR the keys did not arrive where they move to".to_owned();
            self.keep(0, lane.kind, command, waiting, To::ItsPlace, reason);
            return Ok(());
        }
        let took_us = self.server.now.mono_us - waiting.began_us;
        if took_us.saturating_mul(1000) >= self.server.settings.slow_ns
            && waiting.alone != Alone::Blocked
        {
            self.note_slow(lane.answered_command(&waiting), &waiting, took_us);
        }
        lane.forget_answered(&waiting);
        if waiting.alone != Alone::No {
            self.own_lane_answered(&waiting, reply[0] == b'-');
        }
        self.answer(waiting.origin, reply);
        Ok(())
    }

    /// Passes a reply on to its receiver.
    #[inline]
    pub(super) fn answer(&mut self, origin: Origin, reply: &[u8]) {
        match origin {
            Origin::Client { index, generation, sequence } => {
                let client = self.server.connection_of(index, generation);
                // It may have been answered before its time, by CLIENT UNBLOCK.
                let Some(client) = client.filter(|client| client.awaits(sequence)) else { return };
                client.remote -= 1;
                client.settle(sequence, reply);
                let (goes_on, is_done) = (client.may_resume(), client.remote == 0);
                if is_done && !self.held.is_empty() {
                    self.held.remove(&index);
                }
                self.server.list_dirty(index);
                if goes_on {
                    self.server.resume.push(index);
                }
            }
            Origin::Part { gather, part } => {
                if let Some((whole, origin)) = self.gathers.put(gather, part, reply) {
                    self.answer(origin, &whole);
                }
            }
            Origin::Mover(number) => self.mover_answered(number, reply),
            Origin::Nobody => {}
        }
    }

    pub(super) fn answer_error(&mut self, origin: Origin, text: &str) {
        self.stats.failed += 1;
        self.server.command_stats.error(text.as_bytes());
        self.answer(origin, format!("-{text}\r\n").as_bytes());
    }

    /// The slow log has what took long to be answered, wherever it was held up.
    #[cold]
    fn note_slow(&mut self, commands: &[u8], waiting: &Waiting, took_us: u64) {
        let Origin::Client { index, generation, .. } = waiting.origin else { return };
        let Some(client) = self.server.connection_of(index, generation) else { return };
        let id = client.id;
        each_command(commands, |command| slow::note(self, &command, id, took_us * 1000));
    }
}
