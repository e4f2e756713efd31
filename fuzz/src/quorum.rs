//! The messages and the state file of synchronous replication. Whatever decodes must survive
//! encoding, and no message may make a member panic, or store a file that it cannot load.

use std::fmt::Debug;

use ringfort_replication::identity::Replid;
use ringfort_replication::synchronous::{
    Action, Address, Facts, LogSummary, Machine, Record, Reply, Request, State, Ticket, Words,
};

use crate::fixtures;

const MEMBERS: &str = "1 3 1 a:1 2 b:2 3 c:3 none";

/// Each line of `input` is passed to a member, as every kind of message that it can be.
pub fn run(input: &[u8]) {
    if let Ok(state) = State::from_file(&String::from_utf8_lossy(input)) {
        assert_eq!(State::from_file(&state.to_file()), Ok(state));
    }
    for primary in [None, Some(Address::new("b", 2))] {
        let mut member = Member::start(primary);
        input.split(|byte| *byte == b'\n').for_each(|line| member.receive(line));
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let report = |term: &str, offset: u64| {
        format!("report 2 {term} idle true 1-1 {} {offset} {MEMBERS}", Replid::NONE)
    };
    let conversations = [
        format!(
            "2 f status\n2 f status 1-1 b:2 true\n2 f promise 5-2\n3 f join 5-2 c:3 a:1 true {MEMBERS}"
        ),
        format!(
            "joined f 5-2 1\nf 5-2 {MEMBERS}\n5-2 2 {MEMBERS}\nredirect c:3\nstranger\ndissolved"
        ),
        format!("{}\n{}\n2 2-1 false", report("1-1", 0), report("2-1", 9)),
        "dissolved\n2 none join 0-0 b:2 a:1 false none\n2 1-1 false".to_owned(),
    ];
    let mut seeds = fixtures::read("replication/src/synchronous/fixtures", ".conf");
    seeds.extend(conversations.map(String::into_bytes));
    seeds
}

fn decode<T: Words + PartialEq + Debug>(text: &[u8]) -> Option<T> {
    let value = T::decode(text)?;
    assert_eq!(T::decode(value.encode().as_bytes()).as_ref(), Some(&value));
    Some(value)
}

struct Member {
    machine: Machine,
    facts: Facts,
    /// The round of the latest request that the member has sent.
    round: u64,
}

impl Member {
    fn start(primary: Option<Address>) -> Member {
        let file = format!(
            "ringfort-quorum 1\nid 1\nshard f\nterm 1-1\nlog-term 1-1\nmembership {MEMBERS}\n\
             seal {} 0\ndissolved 0\nend\n",
            Replid::NONE
        );
        let facts = Facts::default();
        let machine = Machine::new(Some(State::from_file(&file).unwrap()), primary, 1, 0);
        let mut member = Member { machine, facts, round: 0 };
        member.machine.handle_loaded(&facts);
        member.perform_actions();
        member
    }

    fn receive(&mut self, line: &[u8]) {
        self.facts.now_ms += 100;
        if let Some(request) = decode::<Request>(line) {
            self.machine.handle_request(&request, &self.facts);
            self.perform_actions();
            std::hint::black_box(self.machine.should_follow(&request, &self.facts));
            let reply = self.machine.reply(&request, &self.facts);
            assert_eq!(decode(reply.encode().as_bytes()), Some(reply));
        }
        if let Some(reply) = decode::<Reply>(line) {
            let from = Address::new("b", 2);
            self.machine.handle_reply(from, self.round, Some(reply.clone()), &self.facts);
            self.machine.handle_join_reply(reply);
            self.perform_actions();
        }
        if let Some(record) = decode::<Record>(line) {
            self.machine.handle_record(record);
        }
        if let Some(summary) = decode::<LogSummary>(line) {
            self.machine.handle_replacing(self.facts.offset);
            self.machine.handle_replaced(Some(summary), self.facts.offset);
        }
        if let Some(ticket) = decode::<Ticket>(line) {
            self.machine.handle_ack(&ticket, 1, self.facts.offset, self.facts.now_ms);
        }
        self.machine.tick(&self.facts);
        self.perform_actions();
        std::hint::black_box((self.machine.reason(), self.machine.members()));
    }

    fn perform_actions(&mut self) {
        while let Some(action) = self.machine.poll_action() {
            match action {
                Action::Store(state) => {
                    assert_eq!(State::from_file(&state.to_file()).as_ref(), Ok(&state));
                    self.machine.handle_stored(state);
                }
                Action::Send { round, .. } => self.round = round,
                Action::Append(record) => {
                    self.machine.handle_appending(&record, self.facts.offset);
                    self.facts.offset += 1;
                    self.machine.handle_appended(self.facts.offset, self.facts.now_ms);
                }
                _ => {}
            }
        }
    }
}
