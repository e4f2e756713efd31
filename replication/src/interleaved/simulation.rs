//! Runs a [`Sender`] and a [`Receiver`] over a link that breaks at any byte and loses
//! confirmations, or that damages the stream. The node's simulation adds the real store.

use std::collections::VecDeque;

use proptest::prelude::*;

use super::frame::HEADER_BYTES;
use super::*;
use crate::log::Log;

const START: u64 = 1000;

#[derive(Clone, Debug)]
enum Event {
    Write(usize),
    Scan(usize),
    EndScan,
    Send(Priority, usize),
    Deliver(usize),
    Confirm,
    Disconnect,
}

fn event() -> impl Strategy<Value = Event> {
    let priority =
        prop_oneof![Just(Priority::Log), Just(Priority::MostlySnapshot), Just(Priority::Snapshot)];
    prop_oneof![
        6 => (1..300usize).prop_map(Event::Write),
        6 => (0..300usize).prop_map(Event::Scan),
        1 => Just(Event::EndScan),
        12 => (priority, 1..400usize).prop_map(|(priority, bytes)| Event::Send(priority, bytes)),
        12 => prop_oneof![1..12usize, 1..600usize].prop_map(Event::Deliver),
        3 => Just(Event::Confirm),
        3 => Just(Event::Disconnect),
    ]
}

/// What one side has produced or received.
#[derive(Debug, Default, PartialEq, Eq)]
struct Contents {
    snapshot: Vec<u8>,
    log: Vec<u8>,
    consistent_at: Option<u64>,
}

impl Contents {
    fn receive(&mut self, receiver: &mut Receiver, mut input: &[u8]) -> Result<(), StreamError> {
        while let Some(part) = receiver.next(&mut input)? {
            match part {
                Part::Snapshot(bytes) => self.snapshot.extend_from_slice(bytes),
                Part::Log(bytes) => self.log.extend_from_slice(bytes),
                Part::End { consistent_at } => {
                    assert!(START + self.log.len() as u64 >= consistent_at);
                    assert_eq!(self.consistent_at.replace(consistent_at), None);
                }
            }
        }
        Ok(())
    }
}

fn receiver() -> Receiver {
    Receiver::new(Token(Replid::NONE), START)
}

struct Simulation {
    log: Log,
    sender: Sender,
    receiver: Receiver,
    link: VecDeque<u8>,
    produced: Contents,
    received: Contents,
    /// All bytes that reached the receiver.
    stream: Vec<u8>,
}

impl Simulation {
    fn run(events: &[Event], window_bytes: u64) -> Simulation {
        let log = Log::default();
        log.start(START);
        let mut run = Simulation {
            sender: Sender::new(log.reader_at(START).unwrap(), window_bytes),
            log,
            receiver: receiver(),
            link: VecDeque::new(),
            produced: Contents::default(),
            received: Contents::default(),
            stream: Vec::new(),
        };
        for event in events.iter().chain([&Event::EndScan]) {
            run.handle(event);
            assert!(run.produced.snapshot.starts_with(&run.received.snapshot));
            assert!(run.produced.log.starts_with(&run.received.log));
        }
        loop {
            let before = run.stream.len();
            let round =
                [Event::Confirm, Event::Send(Priority::Log, 999), Event::Deliver(usize::MAX)];
            round.iter().for_each(|event| run.handle(event));
            if run.stream.len() == before {
                return run;
            }
        }
    }

    fn handle(&mut self, event: &Event) {
        let numbered = |from: usize, count: usize| -> Vec<u8> {
            (from..from + count).map(|at| (at % 251) as u8).collect()
        };
        match *event {
            Event::Write(count) => {
                let bytes = numbered(self.produced.log.len(), count);
                self.log.append_raw(&bytes);
                self.produced.log.extend(bytes);
            }
            Event::Scan(_) | Event::EndScan if self.produced.consistent_at.is_some() => {}
            Event::Scan(count) => {
                let bytes = numbered(self.produced.snapshot.len() + 100, count);
                self.produced.snapshot.extend(&bytes);
                self.sender.handle_snapshot([bytes.into()], Progress::default());
            }
            Event::EndScan => {
                self.produced.consistent_at = Some(self.log.end());
                self.sender.handle_snapshot_end(self.log.end());
            }
            Event::Send(priority, bytes_max) => {
                self.link.extend(self.sender.poll_send(priority, bytes_max).pieces.concat());
            }
            Event::Deliver(count) => {
                let bytes: Vec<u8> = self.link.drain(..count.min(self.link.len())).collect();
                self.received.receive(&mut self.receiver, &bytes).unwrap();
                self.stream.extend(bytes);
            }
            Event::Confirm => self.sender.handle_confirmation(self.receiver.confirm()).unwrap(),
            Event::Disconnect => {
                self.link.clear();
                self.sender.handle_resume(self.receiver.resume_point().position).unwrap();
            }
        }
    }
}

proptest! {
    #[test]
    fn every_byte_arrives_once_despite_disconnects(
        events in prop::collection::vec(event(), 0..300),
        window_bytes in prop_oneof![1..2000u64, Just(u64::MAX)],
    ) {
        let run = Simulation::run(&events, window_bytes);
        prop_assert_eq!(run.received, run.produced);
        prop_assert_eq!(run.sender.unconfirmed_bytes(), 0);
    }

    /// Damage inside the RDB is left to its own checksum. The plain log has none.
    #[test]
    fn a_damaged_stream_never_ends_with_another_log(
        events in prop::collection::vec(event(), 0..100),
        at: prop::sample::Index,
        damage in 0..3,
        count in 1..3 * HEADER_BYTES,
    ) {
        let Simulation { mut stream, produced, .. } = Simulation::run(&events, u64::MAX);
        let at = at.index(stream.len());
        let range = at..(at + count).min(stream.len());
        match damage {
            0 => stream[at] ^= count as u8,
            1 => drop(stream.drain(range)),
            _ => drop(stream.splice(at..at, stream[range].to_vec())),
        }
        let mut received = Contents::default();
        if received.receive(&mut receiver(), &stream).is_ok()
            && let Some(consistent_at) = received.consistent_at
        {
            prop_assert_eq!(Some(consistent_at), produced.consistent_at);
            let needed = (consistent_at - START) as usize;
            prop_assert_eq!(&received.log[..needed], &produced.log[..needed]);
        }
    }
}

#[test]
fn a_replayed_frame_is_refused() {
    let run = Simulation::run(&[Event::Scan(5)], u64::MAX);
    let first = &run.stream[..HEADER_BYTES + 5];
    let result = Contents::default().receive(&mut receiver(), &[first, &run.stream].concat());
    assert_eq!(result, Err(StreamError::Order { expected: 1, found: 0 }));
}
