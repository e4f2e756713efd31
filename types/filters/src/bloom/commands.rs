//! The BF commands.

use std::ops::RangeInclusive;

use ringfort_core::command::context::Cx;
use ringfort_core::command::cost;
use ringfort_core::keyspace::keys::Keys;
use ringfort_core::propagation::dialect::Dialect;
use ringfort_resp::Reply;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number::parse_double;
use ringfort_resp::text::printf;

use super::layer::{Layer, Shape};
use super::{Bloom, EXACT_SIZE, HASH_64, Insertion, NON_SCALING, format};
use crate::chunks::{self, Chunk, ChunkError, HEADER_ITERATOR};
use crate::command::{self, find, in_range, integer, integer_in, letter};
use crate::limits;

const LOADCHUNK: &str = "BF.LOADCHUNK";

const NOT_FOUND: Error = Error::state("ERR not found");
const BAD_DATA: Error = Error::syntax("ERR received bad data");
const TOO_LARGE: &str = "ERR Insufficient memory to create filter";

const CAPACITIES: RangeInclusive<u64> = 1..=1 << 30;
const EXPANSIONS: RangeInclusive<u64> = 0..=32768;
/// Higher error rates are accepted, and lowered to this, except by Redis Stack.
const ERROR_RATE_MAX: f64 = 0.25;

/// The parameters of a new filter.
#[derive(Clone, Copy)]
struct Parameters {
    error_rate: f64,
    capacity: u64,
    expansion: u64,
    is_scaling: bool,
}

impl Parameters {
    #[inline]
    fn defaults(keys: &Keys) -> Parameters {
        let defaults = command::defaults(keys);
        Parameters {
            error_rate: defaults.bloom_error_rate,
            capacity: defaults.bloom_capacity,
            expansion: defaults.bloom_expansion.into(),
            is_scaling: defaults.bloom_expansion != 0,
        }
    }

    fn build(self, keys: &Keys) -> Result<Bloom, Error> {
        let is_scaling = self.is_scaling && self.expansion != 0;
        // The error rates of all layers add up to at most twice that of the first.
        let error_rate = self.error_rate / if is_scaling { 2.0 } else { 1.0 };
        let shape = Shape::new(self.capacity, error_rate, true);
        let shape = shape.ok_or(Error::new("ERR could not create filter"))?;
        limits::check_new_array(keys, shape.bytes(), TOO_LARGE)?;
        Ok(Bloom {
            layers: vec![Layer::empty(shape)],
            items: 0,
            options: EXACT_SIZE | HASH_64 | if is_scaling { 0 } else { NON_SCALING },
            expansion: self.expansion as u32,
        })
    }
}

fn is_error_rate(rate: &f64) -> bool {
    *rate > 0.0 && *rate < 1.0
}

/// Redis Stack has no upper limit.
fn capacities(keys: &Keys) -> RangeInclusive<u64> {
    if keys.dialect() == Dialect::RedisStack { 1..=i64::MAX as u64 } else { CAPACITIES }
}

/// If `error_rate` must be lowered, returns the command with the highest rate at `index`. That
/// command runs and is propagated instead, because it means the same in all dialects.
fn with_lowered_rate(keys: &Keys, args: &Args, error_rate: f64, index: usize) -> Option<OwnedArgs> {
    if error_rate <= ERROR_RATE_MAX || keys.dialect() == Dialect::RedisStack {
        return None;
    }
    let highest = ERROR_RATE_MAX.to_string();
    let mut words: Vec<&[u8]> = args.iter().collect();
    words[index] = highest.as_bytes();
    Some(OwnedArgs::new(words))
}

/// Implements `BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]`.
pub fn reserve(cx: &mut Cx, args: &Args) -> CommandResult {
    if args.len() > 7 {
        return Err(Error::arity("bf.reserve"));
    }
    let error_rate = parse_double(args.at(2)).ok_or(Error::syntax("ERR bad error rate"))?;
    if !is_error_rate(&error_rate) {
        return Err(Error::syntax("ERR error rate must be in the range (0.000000, 1.000000)"));
    }
    if let Some(lowered) = with_lowered_rate(&cx.keys, args, error_rate, 2) {
        return reserve(cx, &lowered.args());
    }
    let capacity = integer(args.at(3), "ERR bad capacity")?;
    let capacity = in_range(
        capacity,
        capacities(&cx.keys),
        "ERR capacity must be in the range [1, 1073741824]",
    )?;
    command::check_options(&cx.keys, &args.from(4), &["expansion", "nonscaling"])?;
    let is_scaling = find(args, "nonscaling").is_none();
    let mut parameters =
        Parameters { error_rate, capacity, is_scaling, ..Parameters::defaults(&cx.keys) };
    if let Some(index) = find(args, "expansion") {
        let text = args.get(index + 1).ok_or(Error::syntax("ERR no expansion"))?;
        let expansion = integer(text, "ERR bad expansion")?;
        if expansion != 0 && !is_scaling {
            return Err(Error::syntax("Nonscaling filters cannot expand"));
        }
        parameters.expansion =
            in_range(expansion, EXPANSIONS, "ERR expansion must be in the range [0, 32768]")?;
    }
    let key = cx.keys.key(args.at(1));
    if cx.keys.write_extension::<Bloom>(&key)?.is_some() {
        return Err(Error::state("ERR item exists"));
    }
    let filter = parameters.build(&cx.keys)?;
    match command::exact_creation(&cx.keys, &key, LOADCHUNK, || format::header(&filter)) {
        Some(creation) => command::create(cx, &key, &creation.args(), filter),
        None => command::create(cx, &key, args, filter),
    }
}

/// Implements `BF.ADD key item`.
pub fn add(cx: &mut Cx, args: &Args) -> CommandResult {
    let parameters = Parameters::defaults(&cx.keys);
    write(cx, args, Some(parameters), |filter, reply| {
        check_insertion(filter, &args.from(2))?;
        let is_added = outcome(filter.insert(args.at(2)))?;
        reply.boolean(is_added);
        Ok(is_added)
    })
}

/// Implements `BF.MADD key item [item ...]`.
pub fn madd(cx: &mut Cx, args: &Args) -> CommandResult {
    let parameters = Parameters::defaults(&cx.keys);
    write(cx, args, Some(parameters), |filter, reply| insert_all(filter, &args.from(2), reply))
}

/// Implements `BF.INSERT key [CAPACITY capacity] [ERROR error] [EXPANSION expansion] [NOCREATE]
/// [NONSCALING] ITEMS item [item ...]`.
pub fn insert(cx: &mut Cx, args: &Args) -> CommandResult {
    let mut parameters = Parameters::defaults(&cx.keys);
    let mut may_create = true;
    let mut error_rate_index = 0;
    let mut words = args.iter().enumerate().skip(2);
    let mut next_with_index = || words.next().ok_or_else(|| Error::arity("bf.insert"));
    loop {
        let (index, word) = next_with_index()?;
        let mut next = || next_with_index().map(|(_, value)| value);
        match letter(word, 0) {
            Some(b'i') => break,
            Some(b'e') if letter(word, 1) == Some(b'r') => {
                let rate = parse_double(next()?).filter(is_error_rate);
                parameters.error_rate = rate.ok_or(Error::syntax("Bad error rate"))?;
                error_rate_index = index + 1;
            }
            Some(b'e') => parameters.expansion = integer_in(next()?, EXPANSIONS, "Bad expansion")?,
            Some(b'c') => {
                parameters.capacity = integer_in(next()?, capacities(&cx.keys), "Bad capacity")?;
            }
            Some(b'n') if letter(word, 2) == Some(b'c') => may_create = false,
            Some(b'n') => parameters.is_scaling = false,
            _ => return Err(Error::syntax("Unknown argument received")),
        }
    }
    let items = args.from(args.len() - words.len());
    if items.is_empty() {
        return Err(Error::arity("bf.insert"));
    }
    let known = ["capacity", "error", "expansion", "nocreate", "nonscaling", "items"];
    command::check_options(&cx.keys, &args.first(args.len() - items.len()).from(2), &known)?;
    if let Some(lowered) =
        with_lowered_rate(&cx.keys, args, parameters.error_rate, error_rate_index)
    {
        return insert(cx, &lowered.args());
    }
    let parameters = may_create.then_some(parameters);
    write(cx, args, parameters, |filter, reply| insert_all(filter, &items, reply))
}

/// Runs `edit` on the command's filter, or on a new one if it is missing and there are
/// `parameters`. `edit` returns whether it changed the filter.
#[inline]
fn write(
    cx: &mut Cx,
    args: &Args,
    parameters: Option<Parameters>,
    edit: impl Fn(&mut Bloom, &mut Reply) -> Result<bool, Error>,
) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    match cx.keys.edit_extension(&key, |filter| edit(filter, &mut cx.reply))? {
        Some(false) => return Ok(()),
        Some(true) => {}
        None => {
            let mut filter = parameters.ok_or(NOT_FOUND)?.build(&cx.keys)?;
            let header = || format::header(&filter);
            let creation = command::exact_creation(&cx.keys, &key, LOADCHUNK, header);
            edit(&mut filter, &mut cx.reply)?;
            cx.keys.create_extension(&key, Box::new(filter));
            if let Some(creation) = creation {
                cx.keys.propagate_verbatim(&creation.args());
            }
        }
    }
    command::changed(cx, &key, args);
    Ok(())
}

/// The reply ends with the first item that a non-scaling filter has no room for.
fn insert_all(filter: &mut Bloom, items: &Args, reply: &mut Reply) -> Result<bool, Error> {
    check_insertion(filter, items)?;
    let (array, mut replies, mut is_changed) = (reply.deferred(), 0, false);
    for item in items.iter() {
        let insertion = filter.insert(item);
        match outcome(insertion) {
            Ok(is_added) => reply.boolean(is_added),
            Err(error) => reply.error(&error),
        }
        replies += 1;
        is_changed |= insertion == Insertion::Added;
        if insertion == Insertion::Full {
            break;
        }
    }
    reply.finish_array(array, replies);
    Ok(is_changed)
}

#[inline]
fn outcome(insertion: Insertion) -> Result<bool, Error> {
    match insertion {
        Insertion::Added => Ok(true),
        Insertion::Present => Ok(false),
        Insertion::Full => Err(Error::state("ERR non scaling filter is full")),
        Insertion::CannotGrow => Err(Error::state("ERR problem inserting into filter")),
    }
}

#[inline]
fn check_insertion(filter: &Bloom, items: &Args) -> CommandResult {
    check_cost(filter, items)?;
    let Layer { shape, items: present, .. } = filter.newest();
    let total = present.saturating_add(items.len() as u64);
    // The last layer that the items reach holds at most `expansion` times as many as those before.
    let new_bytes = || match filter.is_scaling() && total > shape.capacity {
        true => (total as f64 * f64::from(filter.expansion) * shape.bits_per_item / 4.0) as u64,
        false => 0,
    };
    command::reserve_pages(filter, items.len() * shape.hashes as usize, new_bytes)
}

#[inline]
fn check_cost(filter: &Bloom, items: &Args) -> CommandResult {
    // A layer without the item usually shows that in two probes.
    let probes = 2 * filter.layers.len() + filter.newest().shape.hashes as usize;
    command::check_items(items, 1, probes * cost::READ)
}

/// Implements `BF.EXISTS key item`. As in Redis, a key of another type contains nothing.
pub fn exists(cx: &mut Cx, args: &Args) -> CommandResult {
    let filter = lookup_for_items(&mut cx.keys, args)?;
    cx.reply.boolean(filter.is_some_and(|filter| filter.contains(args.at(2))));
    Ok(())
}

/// Implements `BF.MEXISTS key item [item ...]`.
pub fn mexists(cx: &mut Cx, args: &Args) -> CommandResult {
    let filter = lookup_for_items(&mut cx.keys, args)?;
    cx.reply.array_of(args.from(2).iter(), |reply, item| {
        reply.boolean(filter.is_some_and(|filter| filter.contains(item)));
    });
    Ok(())
}

#[inline]
fn lookup_for_items<'a>(keys: &'a mut Keys, args: &Args) -> Result<Option<&'a Bloom>, Error> {
    let Ok(Some(filter)) = lookup(keys, args) else { return Ok(None) };
    check_cost(filter, &args.from(2))?;
    Ok(Some(filter))
}

#[inline]
fn lookup<'a>(keys: &'a mut Keys, args: &Args) -> Result<Option<&'a Bloom>, Error> {
    let key = keys.key(args.at(1));
    keys.read_extension(&key)
}

/// Implements `BF.CARD key`.
pub fn card(cx: &mut Cx, args: &Args) -> CommandResult {
    cx.reply.int(lookup(&mut cx.keys, args)?.map_or(0, |filter| filter.items as i64));
    Ok(())
}

/// Implements `BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]`.
pub fn info(cx: &mut Cx, args: &Args) -> CommandResult {
    if args.len() > 3 {
        return Err(Error::arity("bf.info"));
    }
    let filter = lookup(&mut cx.keys, args)?.ok_or(NOT_FOUND)?;
    let layers = filter.layers.len() as u64;
    let capacity = filter.layers.iter().fold(0, |sum, it| it.shape.capacity.wrapping_add(sum));
    // The size that the filter has in Redis.
    let size = 32 + 64 * layers + filter.bitmap_bytes();
    let fields = [
        ("capacity", "Capacity", Some(capacity)),
        ("size", "Size", Some(size)),
        ("filters", "Number of filters", Some(layers)),
        ("items", "Number of items inserted", Some(filter.items)),
        ("expansion", "Expansion rate", filter.is_scaling().then_some(filter.expansion.into())),
    ];
    let fields = match args.len() {
        2 => &fields[..],
        _ => {
            let field = fields.iter().find(|field| args.is(2, field.0));
            std::slice::from_ref(field.ok_or(Error::syntax("Invalid information value"))?)
        }
    };
    let has_names = args.len() == 2 || cx.reply.is_resp3();
    if has_names {
        cx.reply.map(fields.len())
    } else {
        cx.reply.array(1)
    }
    for (_, name, number) in fields {
        if has_names {
            cx.reply.simple(name);
        }
        cx.reply.or_null(*number, |reply, number| reply.int(number as i64));
    }
    Ok(())
}

/// Implements `BF.DEBUG key`.
pub fn debug(cx: &mut Cx, args: &Args) -> CommandResult {
    let filter = lookup(&mut cx.keys, args)?.ok_or(NOT_FOUND)?;
    cost::check(filter.layers.len(), cost::EDIT)?;
    let width = if filter.options & HASH_64 != 0 { 64 } else { 32 };
    cx.reply.array(1 + filter.layers.len());
    cx.reply.text(&format!("size:{}", filter.items));
    for Layer { shape, items, .. } in &filter.layers {
        let Shape { bits, hashes, capacity, .. } = shape;
        let (bytes, ratio) = (shape.bytes(), printf::general(shape.error_rate, 6));
        cx.reply.text(&format!(
            "bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:{width} capacity:{capacity} \
             size:{items} ratio:{ratio}"
        ));
    }
    Ok(())
}

/// Implements `BF.SCANDUMP key iterator`.
pub fn scandump(cx: &mut Cx, args: &Args) -> CommandResult {
    let filter = lookup(&mut cx.keys, args)?.ok_or(NOT_FOUND)?;
    let chunk = match integer(args.at(2), "Second argument must be numeric")? {
        0 => Some(Chunk::header(format::header(filter))),
        iterator => Chunk::after(iterator, filter.layers.iter().map(|layer| &layer.bitmap))?,
    };
    chunk.unwrap_or(Chunk { iterator: 0, bytes: Vec::new() }).write(&mut cx.reply);
    Ok(())
}

/// Implements `BF.LOADCHUNK key iterator data`.
pub fn loadchunk(cx: &mut Cx, args: &Args) -> CommandResult {
    let iterator = integer(args.at(2), "ERR Second argument must be numeric")?;
    let (key, data) = (cx.keys.key(args.at(1)), args.at(3));
    cost::check_bytes(2 * data.len())?;
    let loaded = cx.keys.edit_extension(&key, |filter: &mut Bloom| {
        let bitmaps = filter.layers.iter_mut().map(|layer| &mut layer.bitmap);
        chunks::load(iterator, data, bitmaps).map_err(|error| match error {
            ChunkError::Iterator => BAD_DATA,
            ChunkError::Offset => Error::state("ERR invalid offset - no link found"),
            ChunkError::Length => Error::state("ERR invalid chunk - Too big for current filter"),
        })
    })?;
    match loaded {
        Some(()) => command::changed_ok(cx, &key, args),
        None if iterator == HEADER_ITERATOR => {
            // Each layer of 53 bytes may allocate a page.
            cost::check(data.len(), cost::READ)?;
            let filter = format::parse_header(data).ok_or(BAD_DATA)?;
            limits::check_new(&cx.keys, filter.bitmap_bytes(), TOO_LARGE)?;
            command::create(cx, &key, args, filter)
        }
        None => Err(NOT_FOUND),
    }
}
