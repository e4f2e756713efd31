//! The stream of an interleaved sync. Its contents and its error must not depend on how it is split.

use ringfort_replication::identity::Replid;
use ringfort_replication::interleaved::{
    Part, Priority, Progress, Receiver, Sender, StreamError, Token,
};
use ringfort_replication::log::Log;

use crate::split;

#[derive(Debug, Default, PartialEq, Eq)]
struct Contents {
    snapshot: Vec<u8>,
    log: Vec<u8>,
    consistent_at: Option<u64>,
    error: Option<StreamError>,
}

pub fn run(input: &[u8]) {
    let contents = receive(&[input]);
    assert_eq!(contents, receive(&split::chunks(input)));
    assert!(contents.consistent_at.is_none_or(|offset| offset <= contents.log.len() as u64));
}

pub fn seeds() -> Vec<Vec<u8>> {
    let log = Log::default();
    log.start(0);
    let mut sender = Sender::new(log.reader_at(0).expect("the log is active"), u64::MAX);
    sender.handle_snapshot([b"REDIS0010\xff".to_vec().into()], Progress::COMPLETE);
    sender.handle_snapshot_end(log.append_raw(b"*1\r\n$4\r\nPING\r\n"));
    log.append_raw(b"*1\r\n$4\r\nPING\r\n");
    vec![(0..10).flat_map(|_| sender.poll_send(Priority::Log, 7).pieces.concat()).collect()]
}

fn receive(chunks: &[&[u8]]) -> Contents {
    let (mut receiver, mut contents) = (Receiver::new(Token(Replid::NONE), 0), Contents::default());
    for mut chunk in chunks.iter().copied() {
        loop {
            match receiver.next(&mut chunk) {
                Ok(None) => break,
                Ok(Some(Part::Snapshot(bytes))) => contents.snapshot.extend(bytes),
                Ok(Some(Part::Log(bytes))) => contents.log.extend(bytes),
                Ok(Some(Part::End { consistent_at })) => {
                    contents.consistent_at = Some(consistent_at)
                }
                Err(error) => return Contents { error: Some(error), ..contents },
            }
        }
    }
    contents
}
