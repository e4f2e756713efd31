//! The stored form of a series, which is RedisTimeSeries's in its versions 5 to 9.
//!
//! Unlike Redis, DUMP keeps a series' links, because slot migration uses its payloads. They have an
//! effect only if both ends are restored under their old names.

mod gorilla;
mod rules;
#[cfg(test)]
mod tests;

use ringfort_store::Descriptor;
use ringfort_store::extension::{
    ExtensionType, Field, Fields, INVALID_FIELDS, LoadError, Loaded, Loader, Saved, UNKNOWN_VERSION,
};

use crate::options::{DuplicatePolicy, Options};
use crate::samples::{Order, Sample, Samples, Time};
use crate::series::Series;

/// The version that Redis Stack 7.4 and Redis 8.0 can read too.
pub const TYPE: ExtensionType = ExtensionType {
    name: "TSDB-TYPE",
    version: WITH_IGNORE,
    load,
    loader: Some(SeriesLoader::begin),
};
const TYPE_WITH_NAN: ExtensionType = ExtensionType { version: WITH_NAN, ..TYPE };

// The versions, by what each has added.
const OLDEST: u16 = 5;
const WITH_ALIGNMENT: u16 = 6;
const WITHOUT_RESET_FLAG: u16 = 7;
const WITH_IGNORE: u16 = 8;
const WITH_NAN: u16 = 9;

const PLAIN: u64 = 1;
const COMPRESSED: u64 = 2;

/// The samples in each stored chunk. It is fixed, so that equal series have equal digests.
const CHUNK_LEN: usize = 1024;

/// The fields of a compressed chunk. A plain one has fewer.
const CHUNK_FIELDS_MAX: usize = 11;

const PLAIN_SAMPLE_BYTES: usize = 16;

pub fn type_of(series: &Series) -> &'static ExtensionType {
    if series.rules().any(|(_, rule)| rules::needs_nan_version(rule)) {
        &TYPE_WITH_NAN
    } else {
        &TYPE
    }
}

pub fn save(series: &Series) -> Vec<Saved> {
    let bytes = |bytes: &[u8]| Field::Bytes(bytes.to_vec());
    let options = &series.options;
    let samples = series.samples();
    let last = samples.last().unwrap_or(Sample { time: 0, value: 0.0 });
    let mut fields = vec![
        bytes(series.description().key()),
        Field::Integer(options.retention_ms),
        Field::Integer(options.chunk_bytes.into()),
        Field::Integer(if options.is_compressed { COMPRESSED } else { PLAIN }),
        Field::Integer(last.time),
        Field::Double(last.value),
        Field::Integer(samples.len() as u64),
        Field::Integer(options.duplicate_policy.map_or(0, |policy| policy as u64)),
        Field::Integer(series.source().is_some().into()),
    ];
    fields.extend(series.source().map(bytes));
    fields.extend([Field::Integer(options.ignored_ms), Field::Double(options.ignored_difference)]);
    let labels = series.description().labels();
    fields.push(Field::Integer(labels.clone().count() as u64));
    fields.extend(labels.flat_map(|(name, value)| [bytes(name), bytes(value)]));
    fields.push(Field::Integer(series.rules().count() as u64));
    let version = type_of(series).version;
    for (destination, rule) in series.rules() {
        fields.push(bytes(destination));
        rules::save(rule, version, &mut fields);
    }
    // An empty series has one empty chunk.
    let chunks_len = samples.len().div_ceil(CHUNK_LEN).max(1);
    fields.push(Field::Integer(chunks_len as u64));
    let save_chunk = if options.is_compressed { gorilla::save } else { save_plain };
    let chunks = chunks_of(samples.clone()).take(chunks_len).flat_map(move |it| save_chunk(&it));
    vec![Saved::Fields(Box::new(fields.into_iter().chain(chunks)))]
}

/// Yields the samples in chunks, and then empty chunks.
fn chunks_of(samples: Samples) -> impl Iterator<Item = Vec<Sample>> {
    let mut from = 0;
    std::iter::repeat_with(move || {
        let mut chunk = Vec::with_capacity(samples.len().min(CHUNK_LEN));
        let mut batches = samples.batches(from..=Time::MAX, Order::OldestFirst);
        while chunk.len() < CHUNK_LEN
            && let Some(batch) = batches.next_batch()
        {
            chunk.extend_from_slice(&batch[..batch.len().min(CHUNK_LEN - chunk.len())]);
        }
        from = chunk.last().map_or(from, |last| last.time.saturating_add(1));
        chunk
    })
}

fn save_plain(samples: &[Sample]) -> Vec<Field> {
    let mut data = Vec::with_capacity(samples.len() * PLAIN_SAMPLE_BYTES);
    for sample in samples {
        data.extend_from_slice(&sample.time.to_le_bytes());
        data.extend_from_slice(&sample.value.to_le_bytes());
    }
    // Redis needs room for the first sample in an empty chunk.
    data.resize(data.len().max(PLAIN_SAMPLE_BYTES), 0);
    let first_time = samples.first().map_or(0, |first| first.time);
    let header = [first_time, samples.len() as u64, data.len() as u64];
    header.into_iter().map(Field::Integer).chain([Field::Bytes(data)]).collect()
}

fn load(version: u16, fields: &mut Fields) -> Loaded {
    SeriesLoader::begin(version).finish(fields)
}

struct SeriesLoader {
    version: u16,
    /// `None` until the fields before the chunks have arrived.
    series: Option<Series>,
    samples: Samples,
    chunks_left: u64,
}

impl SeriesLoader {
    fn begin(version: u16) -> Box<dyn Loader> {
        Box::new(SeriesLoader {
            version,
            series: None,
            samples: Samples::default(),
            chunks_left: 0,
        })
    }

    fn take_header(&mut self, fields: &mut Fields) -> Result<(), LoadError> {
        let series = load_header(self.version, fields)?;
        self.chunks_left = fields.integer()?;
        self.series = Some(series);
        Ok(())
    }

    /// Takes chunks while at least `fields_min` fields are left.
    fn take_chunks(&mut self, fields: &mut Fields, fields_min: usize) -> Result<(), LoadError> {
        let Some(series) = &self.series else { return Ok(()) };
        let load_chunk = if series.options.is_compressed { gorilla::load } else { load_plain };
        while self.chunks_left > 0 && fields.len() >= fields_min {
            load_chunk(fields, &mut self.samples)?;
            self.chunks_left -= 1;
        }
        Ok(())
    }
}

impl Loader for SeriesLoader {
    fn take_some(&mut self, fields: &mut Fields) -> Result<(), LoadError> {
        if self.series.is_none() {
            // The header's length varies, so it may fail only because it is incomplete.
            let mut rest = fields.clone();
            if self.take_header(&mut rest).is_ok() {
                *fields = rest;
            }
        }
        self.take_chunks(fields, CHUNK_FIELDS_MAX)
    }

    fn finish(mut self: Box<Self>, fields: &mut Fields) -> Loaded {
        if self.series.is_none() {
            self.take_header(fields)?;
        }
        self.take_chunks(fields, 0)?;
        let series = self.series.expect("the header has been taken");
        Ok(Box::new(series.with_samples(self.samples)))
    }
}

/// Returns the series without its samples.
fn load_header(version: u16, fields: &mut Fields) -> Result<Series, LoadError> {
    if !(OLDEST..=WITH_NAN).contains(&version) {
        return Err(UNKNOWN_VERSION);
    }
    let key = fields.bytes()?;
    let mut options = load_options(fields)?;
    let source = if fields.integer()? != 0 { Some(fields.bytes()?) } else { None };
    if version >= WITH_IGNORE {
        options.ignored_ms = duration(fields)?;
        options.ignored_difference = fields.double()?;
    }
    let mut labels = Vec::new();
    for _ in 0..fields.integer()? {
        labels.push((fields.bytes()?, fields.bytes()?));
    }
    let mut rules = Vec::new();
    for _ in 0..fields.integer()? {
        rules.push((fields.bytes()?.into(), rules::load(version, fields)?));
    }
    let labels = labels.iter().map(|(name, value)| (&name[..], &value[..]));
    let mut series = Series::new(Descriptor::new(&key, &[], labels), options);
    series.set_links(source.as_deref(), &rules);
    Ok(series)
}

fn load_options(fields: &mut Fields) -> Result<Options, LoadError> {
    let retention_ms = duration(fields)?;
    let chunk_bytes = fields.integer()?.try_into().map_err(|_| INVALID_FIELDS)?;
    let is_compressed = fields.integer()? & PLAIN == 0;
    // The last sample and the number of samples follow from the chunks.
    fields.integer()?;
    fields.double()?;
    fields.integer()?;
    let duplicate_policy = match fields.integer()? {
        0 => None,
        number => Some(DuplicatePolicy::numbered(number).ok_or(INVALID_FIELDS)?),
    };
    Ok(Options {
        retention_ms,
        duplicate_policy,
        ignored_ms: 0,
        ignored_difference: 0.0,
        chunk_bytes,
        is_compressed,
    })
}

fn load_plain(fields: &mut Fields, samples: &mut Samples) -> Result<(), LoadError> {
    let _first_time = fields.integer()?;
    let count = fields.integer()?;
    let size = fields.integer()?;
    let data = fields.bytes()?;
    let (words, _) = data.as_chunks::<8>();
    let (pairs, _) = words.as_chunks::<2>();
    let pairs = pairs.get(..count as usize).filter(|_| size == data.len() as u64);
    for [time, value] in pairs.ok_or(INVALID_FIELDS)? {
        samples.put(Sample { time: Time::from_le_bytes(*time), value: f64::from_le_bytes(*value) });
    }
    Ok(())
}

/// Reads milliseconds that a command could have set.
fn duration(fields: &mut Fields) -> Result<u64, LoadError> {
    Some(fields.integer()?).filter(|ms| i64::try_from(*ms).is_ok()).ok_or(INVALID_FIELDS)
}
