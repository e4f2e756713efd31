//! The CF commands.

use std::ops::RangeInclusive;

use ringfort_core::command::context::Cx;
use ringfort_core::command::cost;
use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error, ErrorKind};
use ringfort_resp::text::number::parse_integer;

use super::format::{self, HEADER_BYTES, Header};
use super::table::Probe;
use super::{Cuckoo, DEFAULT_SHAPE, Insertion, Shape};
use crate::chunks::{self, Chunk, HEADER_ITERATOR};
use crate::command::{self, find, in_range, integer, integer_in, letter};
use crate::limits;

const LOADCHUNK: &str = "CF.LOADCHUNK";

const NOT_FOUND: Error = Error::state("ERR not found");
const EXISTS: Error = Error::state("ERR item exists");
const INVALID_POSITION: &str = "Invalid position";
const TOO_LARGE: &str = "ERR Insufficient memory to create filter";

const CAPACITY_MAX: u64 = 1 << 30;
/// A filter with this many tables rejects insertions. One command may take it past that.
const TABLES_FOR_INSERTION_MAX: usize = 32;

/// Returns the shape of a filter without options. [`build`] sets the number of buckets.
fn default_shape(keys: &Keys) -> Shape {
    let defaults = command::defaults(keys);
    Shape {
        bucket_size: defaults.cuckoo_bucket_size,
        iterations: defaults.cuckoo_iterations,
        expansion: rounded_expansion(defaults.cuckoo_expansion),
        ..DEFAULT_SHAPE
    }
}

fn rounded_expansion(expansion: u16) -> u16 {
    if expansion == 0 { 0 } else { expansion.next_power_of_two() }
}

fn build(keys: &Keys, capacity: u64, shape: Shape) -> Result<Cuckoo, Error> {
    let bucket_size = u64::from(shape.bucket_size);
    let buckets = (capacity / bucket_size).next_power_of_two();
    limits::check_new_array(keys, buckets * bucket_size, TOO_LARGE)?;
    Cuckoo::new(Shape { buckets, ..shape }, 1).ok_or(Error::new(TOO_LARGE))
}

/// Implements `CF.RESERVE key capacity [BUCKETSIZE size] [MAXITERATIONS count] [EXPANSION ratio]`.
pub fn reserve(cx: &mut Cx, args: &Args) -> CommandResult {
    if args.len().is_multiple_of(2) {
        return Err(Error::arity("cf.reserve"));
    }
    let capacity = integer(args.at(2), "Bad capacity")?;
    command::check_options(&cx.keys, &args.from(3), &["bucketsize", "maxiterations", "expansion"])?;
    let mut shape = default_shape(&cx.keys);
    if let Some(iterations) = option(args, "MAXITERATIONS", 1..=65535)? {
        shape.iterations = iterations;
    }
    if let Some(size) = option(args, "BUCKETSIZE", 1..=255)? {
        shape.bucket_size = size as u8;
    }
    if let Some(expansion) = option(args, "EXPANSION", 0..=32768)? {
        shape.expansion = rounded_expansion(expansion);
    }
    let capacity = in_range(
        capacity,
        2 * u64::from(shape.bucket_size)..=CAPACITY_MAX,
        "Capacity must be in the range [2 * BUCKETSIZE, 1073741824]",
    )?;
    let key = cx.keys.key(args.at(1));
    if cx.keys.write_extension::<Cuckoo>(&key)?.is_some() {
        return Err(EXISTS);
    }
    let filter = build(&cx.keys, capacity, shape)?;
    match command::exact_creation(&cx.keys, &key, LOADCHUNK, || format::header(&filter)) {
        Some(creation) => command::create(cx, &key, &creation.args(), filter),
        None => command::create(cx, &key, args, filter),
    }
}

fn option(args: &Args, name: &str, range: RangeInclusive<u16>) -> Result<Option<u16>, Error> {
    let Some(index) = find(args, name) else { return Ok(None) };
    let (low, high) = (range.start(), range.end());
    let problem = match args.get(index + 1).and_then(parse_integer).map(u16::try_from) {
        Some(Ok(number)) if range.contains(&number) => return Ok(Some(number)),
        Some(_) => format!("{name}: value must be in the range [{low}, {high}]"),
        None => format!("Couldn't parse {name}"),
    };
    Err(Error::text(problem).with_kind(ErrorKind::Syntax))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Duplicates {
    Add,
    Skip,
}

/// Implements `CF.ADD key item`.
pub fn add(cx: &mut Cx, args: &Args) -> CommandResult {
    add_one(cx, args, Duplicates::Add)
}

/// Implements `CF.ADDNX key item`.
pub fn addnx(cx: &mut Cx, args: &Args) -> CommandResult {
    add_one(cx, args, Duplicates::Skip)
}

/// Implements `CF.INSERT key [CAPACITY capacity] [NOCREATE] ITEMS item [item ...]`.
pub fn insert(cx: &mut Cx, args: &Args) -> CommandResult {
    add_many(cx, args, "cf.insert", Duplicates::Add)
}

/// Implements `CF.INSERTNX key [CAPACITY capacity] [NOCREATE] ITEMS item [item ...]`.
pub fn insertnx(cx: &mut Cx, args: &Args) -> CommandResult {
    add_many(cx, args, "cf.insertnx", Duplicates::Skip)
}

fn add_one(cx: &mut Cx, args: &Args, duplicates: Duplicates) -> CommandResult {
    let capacity = command::defaults(&cx.keys).cuckoo_capacity;
    let is_primary = cx.keys.caller.is_primary;
    write(cx, args, Some(capacity), |filter, reply| {
        check_insertion(filter, &args.from(2), is_primary)?;
        let is_added = match add_item(filter, args.at(2), duplicates) {
            Insertion::Full => return Err(Error::state("Filter is full")),
            Insertion::CannotGrow => {
                return Err(
                    Error::new("ERR Insufficient memory").with_kind(ErrorKind::CollectionFull)
                );
            }
            insertion => insertion == Insertion::Added,
        };
        reply.boolean(is_added);
        Ok(is_added)
    })
}

fn add_many(cx: &mut Cx, args: &Args, name: &str, duplicates: Duplicates) -> CommandResult {
    let mut capacity = command::defaults(&cx.keys).cuckoo_capacity;
    let mut may_create = true;
    let mut words = args.from(2).iter();
    let mut next = || words.next().ok_or_else(|| Error::arity(name));
    loop {
        match letter(next()?, 0) {
            Some(b'i') => break,
            Some(b'c') => {
                let error = "Capacity must be in the range [cf-bucket-size * 2, 1073741824]";
                capacity = in_range(integer(next()?, "Bad capacity")?, 4..=CAPACITY_MAX, error)?;
            }
            Some(b'n') => may_create = false,
            _ => return Err(Error::syntax("Unknown argument received")),
        }
    }
    let items = args.from(args.len() - words.len());
    if items.is_empty() {
        return Err(Error::arity(name));
    }
    let known = ["capacity", "nocreate", "items"];
    command::check_options(&cx.keys, &args.first(args.len() - items.len()).from(2), &known)?;
    let is_primary = cx.keys.caller.is_primary;
    write(cx, args, may_create.then_some(capacity), |filter, reply| {
        check_insertion(filter, &items, is_primary)?;
        let before = filter.items;
        reply.array_of(items.iter(), |reply, item| match add_item(filter, item, duplicates) {
            insertion if reply.is_resp3() && duplicates == Duplicates::Add => {
                reply.boolean(insertion == Insertion::Added);
            }
            Insertion::Added => reply.int(1),
            Insertion::Present => reply.int(0),
            Insertion::Full | Insertion::CannotGrow => reply.int(-1),
        });
        Ok(filter.items != before)
    })
}

fn add_item(filter: &mut Cuckoo, item: &[u8], duplicates: Duplicates) -> Insertion {
    let probe = Probe::of(item);
    match duplicates {
        Duplicates::Skip if filter.contains(probe) => Insertion::Present,
        _ => filter.insert(probe),
    }
}

/// Runs `edit` on the command's filter, or on a new one if it is missing and there is a `capacity`.
/// `edit` returns whether it changed the filter.
fn write(
    cx: &mut Cx,
    args: &Args,
    capacity: Option<u64>,
    edit: impl Fn(&mut Cuckoo, &mut Reply) -> Result<bool, Error>,
) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    match cx.keys.edit_extension(&key, |filter| edit(filter, &mut cx.reply))? {
        Some(false) => return Ok(()),
        Some(true) => {}
        None => {
            let mut filter = build(&cx.keys, capacity.ok_or(NOT_FOUND)?, default_shape(&cx.keys))?;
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

fn check_insertion(filter: &Cuckoo, items: &Args, is_primary: bool) -> CommandResult {
    // A primary sends only the insertions that its own `cf-max-expansions` has allowed.
    if filter.tables.len() >= TABLES_FOR_INSERTION_MAX && !is_primary {
        return Err(Error::new("Maximum expansions reached").with_kind(ErrorKind::CollectionFull));
    }
    let buckets = 2 * filter.tables.len() + usize::from(filter.shape.iterations);
    command::check_items(items, 1, buckets * bucket_ns(filter))?;
    // A table refuses items when about 80 % of its slots are taken.
    let new_bytes =
        || match filter.items.saturating_add(items.len() as u64) > filter.table_bytes() / 5 * 4 {
            true => filter.shape.table_bytes(filter.tables.len()).unwrap_or(0),
            false => 0,
        };
    command::reserve_pages(filter, items.len(), new_bytes)
}

fn bucket_ns(filter: &Cuckoo) -> usize {
    cost::SCAN + 2 * usize::from(filter.shape.bucket_size)
}

fn check_compaction(filter: &Cuckoo) -> CommandResult {
    let slots = filter.table_bytes() as usize - filter.tables[0].slots.len();
    cost::check(slots, filter.tables.len() * bucket_ns(filter))
}

/// Implements `CF.DEL key item`.
pub fn del(cx: &mut Cx, args: &Args) -> CommandResult {
    const MISSING: Error = Error::state("Not found");
    let key = cx.keys.key(args.at(1));
    let removed = cx.keys.edit_extension(&key, |filter: &mut Cuckoo| {
        check_lookup(filter, &args.from(2))?;
        if filter.next_removal_compacts() {
            check_compaction(filter)?;
        }
        Ok(filter.remove(Probe::of(args.at(2))))
    });
    let is_removed = or_missing(removed, MISSING)?;
    if is_removed {
        command::changed(cx, &key, args);
    }
    cx.reply.boolean(is_removed);
    Ok(())
}

/// Implements `CF.COMPACT key`.
pub fn compact(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let compacted = cx.keys.edit_extension(&key, |filter: &mut Cuckoo| {
        check_compaction(filter).map(|()| filter.compact(true))
    });
    or_missing(compacted, Error::state("Cuckoo filter was not found"))?;
    command::changed_ok(cx, &key, args)
}

/// Fails with `missing` if the key is missing or has another type.
fn or_missing<T>(edited: Result<Option<T>, Error>, missing: Error) -> Result<T, Error> {
    match edited {
        Err(error) if error == Error::WRONG_TYPE => Err(missing),
        edited => edited?.ok_or(missing),
    }
}

/// Implements `CF.EXISTS key item`. As in Redis, a key of another type contains nothing.
pub fn exists(cx: &mut Cx, args: &Args) -> CommandResult {
    let filter = lookup_for_items(&mut cx.keys, args)?;
    cx.reply.boolean(filter.is_some_and(|filter| filter.contains(Probe::of(args.at(2)))));
    Ok(())
}

/// Implements `CF.MEXISTS key item [item ...]`.
pub fn mexists(cx: &mut Cx, args: &Args) -> CommandResult {
    let filter = lookup_for_items(&mut cx.keys, args)?;
    cx.reply.array_of(args.from(2).iter(), |reply, item| {
        reply.boolean(filter.is_some_and(|filter| filter.contains(Probe::of(item))));
    });
    Ok(())
}

/// Implements `CF.COUNT key item`.
pub fn count(cx: &mut Cx, args: &Args) -> CommandResult {
    let filter = lookup_for_items(&mut cx.keys, args)?;
    cx.reply.int(filter.map_or(0, |filter| filter.count(Probe::of(args.at(2))) as i64));
    Ok(())
}

fn lookup_for_items<'a>(keys: &'a mut Keys, args: &Args) -> Result<Option<&'a Cuckoo>, Error> {
    let Ok(filter) = lookup(keys, args) else { return Ok(None) };
    check_lookup(filter, &args.from(2))?;
    Ok(Some(filter))
}

fn check_lookup(filter: &Cuckoo, items: &Args) -> CommandResult {
    command::check_items(items, 1, cost::LOOKUP + 2 * filter.tables.len() * bucket_ns(filter))
}

fn lookup<'a>(keys: &'a mut Keys, args: &Args) -> Result<&'a Cuckoo, Error> {
    let key = keys.key(args.at(1));
    keys.read_extension(&key)?.ok_or(NOT_FOUND)
}

/// Implements `CF.INFO key`.
pub fn info(cx: &mut Cx, args: &Args) -> CommandResult {
    let filter = lookup(&mut cx.keys, args)?;
    let tables = filter.tables.len() as u64;
    let fields = [
        // The size that the filter has in Redis.
        ("Size", 40 + 16 * tables + filter.table_bytes()),
        ("Number of buckets", filter.shape.buckets),
        ("Number of filters", tables),
        ("Number of items inserted", filter.items),
        ("Number of items deleted", filter.deletions),
        ("Bucket size", filter.shape.bucket_size.into()),
        ("Expansion rate", filter.shape.expansion.into()),
        ("Max iterations", filter.shape.iterations.into()),
    ];
    cx.reply.map(fields.len());
    command::info_fields(&mut cx.reply, &fields);
    Ok(())
}

/// Implements `CF.DEBUG key`.
pub fn debug(cx: &mut Cx, args: &Args) -> CommandResult {
    let Cuckoo { shape, tables, items, deletions } = lookup(&mut cx.keys, args)?;
    let Shape { buckets, bucket_size, iterations, expansion } = shape;
    cx.reply.text(&format!(
        "bktsize:{bucket_size} buckets:{buckets} items:{items} deletes:{deletions} filters:{} \
         max_iterations:{iterations} expansion:{expansion}",
        tables.len()
    ));
    Ok(())
}

/// Implements `CF.SCANDUMP key iterator`. As in Redis, a filter without items has no chunks.
pub fn scandump(cx: &mut Cx, args: &Args) -> CommandResult {
    let iterator = integer_in(args.at(2), 0..=u64::MAX, INVALID_POSITION)? as i64;
    let filter = lookup(&mut cx.keys, args)?;
    let chunk = match iterator {
        _ if filter.items == 0 => None,
        0 => Some(Chunk::header(format::header(filter))),
        _ => Chunk::after(iterator, filter.tables.iter().map(|table| &table.slots))?,
    };
    if let Some(chunk) = chunk {
        chunk.write(&mut cx.reply);
    } else {
        cx.reply.array(2);
        cx.reply.int(0);
        cx.reply.null();
    }
    Ok(())
}

/// Implements `CF.LOADCHUNK key iterator data`.
pub fn loadchunk(cx: &mut Cx, args: &Args) -> CommandResult {
    const BAD_HEADER: Error = Error::syntax("Couldn't create filter!");
    const BAD_CHUNK: Error = Error::state("Couldn't load chunk!");
    let iterator = parse_integer(args.at(2)).filter(|it| *it != 0);
    let iterator = iterator.ok_or(Error::syntax(INVALID_POSITION))?;
    let (key, data) = (cx.keys.key(args.at(1)), args.at(3));
    if iterator == HEADER_ITERATOR {
        if cx.keys.write_extension::<Cuckoo>(&key)?.is_some() {
            return Err(EXISTS);
        }
        if data.len() != HEADER_BYTES {
            return Err(Error::syntax("Invalid header"));
        }
        let header = Header::parse(data).ok_or(BAD_HEADER)?;
        limits::check_new(&cx.keys, header.bytes, TOO_LARGE)?;
        // Each table may allocate a page.
        cost::check(header.tables, 4 * cost::EDIT)?;
        return command::create(cx, &key, args, header.build().ok_or(BAD_HEADER)?);
    }
    cost::check_bytes(2 * data.len())?;
    let loaded = cx.keys.edit_extension(&key, |filter: &mut Cuckoo| {
        if data.is_empty() {
            return Err(BAD_CHUNK);
        }
        let tables = filter.tables.iter_mut().map(|table| &mut table.slots);
        chunks::load(iterator, data, tables).map_err(|_| BAD_CHUNK)
    });
    loaded?.ok_or(NOT_FOUND)?;
    command::changed_ok(cx, &key, args)
}
