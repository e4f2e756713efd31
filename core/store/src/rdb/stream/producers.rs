//! Decodes the state of a stream's idempotent producers, which ends RDB types 26 and 27.

use ringfort_collections::stream::{ProducerLimits, Producers};

use super::parse_id;
use crate::rdb::decoder::{Repeat, once};
use crate::rdb::input::{DecodeError, Input};
use crate::rdb::{length, string};

/// A decoder for a stream's producers that can resume when more input arrives.
#[derive(Default)]
pub(super) struct ProducersDecoder {
    decoded: Option<Box<Producers>>,
    producers: Repeat,
    /// The name of the producer being decoded, and the progress through its records.
    producer: Option<(Vec<u8>, Repeat)>,
}

impl ProducersDecoder {
    /// Returns `None` for a stream that has never used idempotent XADD.
    pub(super) fn resume(
        &mut self,
        input: &mut Input,
    ) -> Result<Option<Box<Producers>>, DecodeError> {
        let decoded = once(&mut self.decoded, input, |input| {
            Ok(Box::new(Producers::new(parse_limits(input)?)))
        })?;
        self.producers.run(input, |input| {
            let (name, records) = once(&mut self.producer, input, |input| {
                Ok((string::parse_bytes(input)?.into_owned(), Repeat::default()))
            })?;
            records.run(input, |input| {
                let iid = string::parse_bytes(input)?;
                let id = parse_id(input)?;
                decoded.record(name, &iid, id);
                Ok(())
            })?;
            self.producer = None;
            Ok(())
        })?;
        let added = length::parse_plain(input)?;
        let duplicates = length::parse_plain(input)?;
        decoded.added = added;
        decoded.duplicates = duplicates;
        Ok(self.decoded.take().filter(|producers| !producers.is_unused()))
    }
}

fn parse_limits(input: &mut Input) -> Result<ProducerLimits, DecodeError> {
    let mut parse = |max: u64| {
        let at = input.position();
        let limit = Some(length::parse_plain(input)?).filter(|limit| (1..=max).contains(limit));
        limit.ok_or_else(|| Input::malformed(at, "stream has an invalid IDMP limit"))
    };
    Ok(ProducerLimits {
        duration_seconds: parse(ProducerLimits::MAX.duration_seconds)?,
        records_max: parse(ProducerLimits::MAX.records_max)?,
    })
}
