//! The TDIGEST commands.

use ringfort_core::command::context::Cx;
use ringfort_core::command::cost;
use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error, ErrorKind};
use ringfort_resp::text::number::parse_double;
use ringfort_store::Key;

use super::builder::{Builder, Overflow};
use super::{COMPRESSION_MAX, Centroid, Digest};
use crate::command::{self, find, in_range, integer};

const MISSING: Error = Error::state("ERR T-Digest: key does not exist");
const WRONG_KEYWORD: Error = Error::syntax("ERR T-Digest: wrong keyword");
const DEFAULT_COMPRESSION: u64 = 100;

fn overflow(_: Overflow) -> Error {
    Error::new("ERR T-Digest: overflow detected").with_kind(ErrorKind::CollectionFull)
}

fn double(text: &[u8], error: &'static str) -> Result<f64, Error> {
    parse_double(text).ok_or(Error::syntax(error))
}

fn parse_compression(text: &[u8]) -> Result<u64, Error> {
    let number = integer(text, "ERR T-Digest: error parsing compression parameter")?;
    let error = "ERR T-Digest: compression parameter needs to be a positive integer";
    in_range(number, 1..=u64::MAX, error)
}

fn empty(compression: u64, error: &'static str) -> Result<Digest, Error> {
    if compression > COMPRESSION_MAX {
        return Err(Error::new(error).with_kind(ErrorKind::CollectionFull));
    }
    Ok(Digest::new(compression))
}

/// Implements `TDIGEST.CREATE key [COMPRESSION compression]`.
pub fn create(cx: &mut Cx, args: &Args) -> CommandResult {
    if !matches!(args.len(), 2 | 4) {
        return Err(Error::arity("tdigest.create"));
    }
    let key = cx.keys.key(args.at(1));
    if cx.keys.write_extension::<Digest>(&key)?.is_some() {
        return Err(Error::state("ERR T-Digest: key already exists"));
    }
    let mut compression = DEFAULT_COMPRESSION;
    if args.len() == 4 {
        find(&args.from(2), "compression").ok_or(WRONG_KEYWORD)?;
        compression = parse_compression(args.at(3))?;
    }
    command::create(cx, &key, args, empty(compression, "ERR T-Digest: allocation failed")?)
}

/// Implements `TDIGEST.RESET key`.
pub fn reset(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    replace(cx, &key, args, |digest| Ok(Digest::new(digest.compression)))
}

/// Implements `TDIGEST.ADD key value [value ...]`.
pub fn add(cx: &mut Cx, args: &Args) -> CommandResult {
    let (key, values) = (cx.keys.key(args.at(1)), args.from(2));
    replace(cx, &key, args, |digest| {
        cost::check(digest.centroids.len() * cost::SCAN + values.len() * cost::LOOKUP, 1)?;
        let mut builder = Builder::new(digest, values.len());
        for text in values.iter() {
            let mean = double(text, "ERR T-Digest: error parsing val parameter")?;
            if mean.is_infinite() {
                return Err(Error::syntax(
                    "ERR T-Digest: val parameter needs to be a finite number",
                ));
            }
            builder.add(Centroid { mean, weight: 1.0 }).map_err(overflow)?;
        }
        Ok(builder.finish())
    })
}

/// Ends a write that replaces an existing digest with the result of `build`.
fn replace(
    cx: &mut Cx,
    key: &Key,
    args: &Args,
    build: impl FnOnce(&Digest) -> Result<Digest, Error>,
) -> CommandResult {
    let edited = cx.keys.edit_extension(key, |digest: &mut Digest| {
        *digest = build(digest)?;
        Ok(())
    });
    edited?.ok_or(MISSING)?;
    command::changed_ok(cx, key, args)
}

/// Implements `TDIGEST.MERGE destination numkeys source [source ...] [COMPRESSION compression]
/// [OVERRIDE]`.
pub fn merge(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let destination = cx.keys.write_extension::<Digest>(&key)?.cloned();
    let count = integer(args.at(2), "ERR T-Digest: error parsing numkeys")?;
    let error = "ERR T-Digest: numkeys needs to be a positive integer";
    let count = in_range(count, 1..=u64::MAX, error)? as usize;
    if count > args.len() - 3 {
        return Err(Error::arity("tdigest.merge"));
    }
    let options = args.from(3 + count);
    let compression = find(&options, "compression").map(|index| {
        parse_compression(options.get(index + 1).ok_or_else(|| Error::arity("tdigest.merge"))?)
    });
    let (compression, overrides) = (compression.transpose()?, find(&options, "override").is_some());
    if !options.is_empty() && compression.is_none() && !overrides {
        return Err(WRONG_KEYWORD);
    }
    let exists = destination.is_some();
    let mut sources = Vec::from_iter(destination.filter(|_| !overrides));
    let compression = compression.or(sources.first().map(|it| it.compression));
    cost::check(count, cost::EDIT)?;
    for name in args.from(3).first(count).iter() {
        sources.push(lookup(&mut cx.keys, name)?.clone());
    }
    let compression =
        compression.unwrap_or_else(|| sources.iter().fold(1, |max, it| it.compression.max(max)));
    let start = empty(compression, "ERR T-Digest: allocation of destination digest failed")?;
    let centroids: usize = sources.iter().map(|it| it.centroids.len()).sum();
    // The centroids so far are merged again before each source.
    let merged_again = sources.len().saturating_mul(centroids.min(start.capacity()));
    cost::check(centroids.saturating_add(merged_again), cost::READ)?;
    let mut builder = Builder::new(&start, centroids);
    sources.iter().try_for_each(|source| builder.add_digest(source)).map_err(overflow)?;
    if !exists {
        return command::create(cx, &key, args, builder.finish());
    }
    // Redis stores the result as a new value.
    cx.keys.set_expiry(&key, None);
    replace(cx, &key, args, |_| Ok(builder.finish()))
}

/// Implements `TDIGEST.MIN key`.
pub fn min(cx: &mut Cx, args: &Args) -> CommandResult {
    let digest = lookup(&mut cx.keys, args.at(1))?;
    cx.reply.double(if digest.weight > 0.0 { digest.min } else { f64::NAN });
    Ok(())
}

/// Implements `TDIGEST.MAX key`.
pub fn max(cx: &mut Cx, args: &Args) -> CommandResult {
    let digest = lookup(&mut cx.keys, args.at(1))?;
    cx.reply.double(if digest.weight > 0.0 { digest.max } else { f64::NAN });
    Ok(())
}

/// Implements `TDIGEST.QUANTILE key quantile [quantile ...]`.
pub fn quantile(cx: &mut Cx, args: &Args) -> CommandResult {
    let parse = |text: &[u8]| {
        Some(double(text, "ERR T-Digest: error parsing quantile")?)
            .filter(|it| (0.0..=1.0).contains(it))
            .ok_or(Error::syntax("ERR T-Digest: quantile should be in [0,1]"))
    };
    estimate_each(cx, args, parse, |digest, it, reply| reply.double(digest.quantile(it)))
}

/// Implements `TDIGEST.CDF key value [value ...]`.
pub fn cdf(cx: &mut Cx, args: &Args) -> CommandResult {
    let parse = |text: &[u8]| double(text, "ERR T-Digest: error parsing cdf");
    estimate_each(cx, args, parse, |digest, value, reply| reply.double(digest.cdf(value)))
}

/// Implements `TDIGEST.RANK key value [value ...]`.
pub fn rank(cx: &mut Cx, args: &Args) -> CommandResult {
    ranks(cx, args, false)
}

/// Implements `TDIGEST.REVRANK key value [value ...]`.
pub fn revrank(cx: &mut Cx, args: &Args) -> CommandResult {
    ranks(cx, args, true)
}

fn ranks(cx: &mut Cx, args: &Args, is_reversed: bool) -> CommandResult {
    let parse = |text: &[u8]| double(text, "ERR T-Digest: error parsing value");
    estimate_each(cx, args, parse, |digest, value, reply| {
        let rank = if digest.weight == 0.0 {
            -2.0
        } else if value < digest.min || value > digest.max {
            if (value < digest.min) == is_reversed { digest.weight } else { -1.0 }
        } else {
            // Halves are rounded towards the first rank.
            let below = digest.cdf(value) * digest.weight;
            match is_reversed {
                true => digest.weight - below.round(),
                false if below.fract() <= 0.5 => below.trunc(),
                false => below.ceil(),
            }
        };
        reply.int(rank as i64);
    })
}

/// Implements `TDIGEST.BYRANK key rank [rank ...]`.
pub fn byrank(cx: &mut Cx, args: &Args) -> CommandResult {
    values_by_rank(cx, args, false)
}

/// Implements `TDIGEST.BYREVRANK key rank [rank ...]`.
pub fn byrevrank(cx: &mut Cx, args: &Args) -> CommandResult {
    values_by_rank(cx, args, true)
}

fn values_by_rank(cx: &mut Cx, args: &Args, is_reversed: bool) -> CommandResult {
    let parse = |text: &[u8]| {
        let rank = integer(text, "ERR T-Digest: error parsing rank")?;
        Ok(in_range(rank, 0..=u64::MAX, "ERR T-Digest: rank needs to be non negative")? as f64)
    };
    estimate_each(cx, args, parse, |digest, rank, reply| {
        let (first, beyond, ascending) = match is_reversed {
            true => (digest.max, f64::NEG_INFINITY, digest.weight - rank - 1.0),
            false => (digest.min, f64::INFINITY, rank),
        };
        reply.double(if digest.weight == 0.0 {
            f64::NAN
        } else if rank == 0.0 {
            first
        } else if rank >= digest.weight {
            beyond
        } else {
            digest.quantile(ascending / digest.weight)
        });
    })
}

/// Replies with an array that has one estimate for each argument after the key.
fn estimate_each(
    cx: &mut Cx,
    args: &Args,
    parse: impl Fn(&[u8]) -> Result<f64, Error>,
    estimate: impl Fn(&Digest, f64, &mut Reply),
) -> CommandResult {
    let digest = lookup(&mut cx.keys, args.at(1))?;
    cost::check(args.len() - 2, cost::LOOKUP + 2 * digest.centroids.len())?;
    let inputs = args.from(2).iter().map(parse).collect::<Result<Vec<_>, _>>()?;
    cx.reply.array_of(inputs, |reply, input| estimate(digest, input, reply));
    Ok(())
}

/// Implements `TDIGEST.TRIMMED_MEAN key low_cut_quantile high_cut_quantile`.
pub fn trimmed_mean(cx: &mut Cx, args: &Args) -> CommandResult {
    let digest = lookup(&mut cx.keys, args.at(1))?;
    let low = double(args.at(2), "ERR T-Digest: error parsing low_cut_percentile")?;
    let high = double(args.at(3), "ERR T-Digest: error parsing high_cut_percentile")?;
    if ![low, high].iter().all(|it| (0.0..=1.0).contains(it)) {
        return Err(Error::syntax(
            "ERR T-Digest: low_cut_percentile and high_cut_percentile should be in [0,1]",
        ));
    }
    if low >= high {
        return Err(Error::syntax(
            "ERR T-Digest: low_cut_percentile should be lower than high_cut_percentile",
        ));
    }
    cost::check(digest.centroids.len(), cost::SCAN)?;
    cx.reply.double(digest.trimmed_mean(low, high));
    Ok(())
}

/// Implements `TDIGEST.INFO key`.
pub fn info(cx: &mut Cx, args: &Args) -> CommandResult {
    let digest = lookup(&mut cx.keys, args.at(1))?;
    let (capacity, weight) = (digest.capacity() as u64, digest.weight as i64 as u64);
    let fields = [
        ("Compression", digest.compression),
        ("Capacity", capacity),
        ("Merged nodes", digest.centroids.len() as u64),
        ("Unmerged nodes", 0),
        ("Merged weight", weight),
        ("Unmerged weight", 0),
        ("Observations", weight),
        ("Total compressions", digest.merges),
        // The size that the digest has in Redis.
        ("Memory usage", 80 + 16 * capacity),
    ];
    cx.reply.map(fields.len());
    command::info_fields(&mut cx.reply, &fields);
    Ok(())
}

fn lookup<'a>(keys: &'a mut Keys, name: &[u8]) -> Result<&'a Digest, Error> {
    let key = keys.key(name);
    keys.read_extension(&key)?.ok_or(MISSING)
}
