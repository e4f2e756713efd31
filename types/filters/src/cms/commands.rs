//! The CMS commands.

use ringfort_core::command::context::Cx;
use ringfort_core::command::{cost, growth};
use ringfort_core::keyspace::keys::Keys;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number::parse_double;

use super::Sketch;
use crate::command::{self, find, in_range, integer, integer_in};
use crate::limits;

const MISSING: Error = Error::state("CMS: key does not exist");

/// Implements `CMS.INITBYDIM key width depth`.
pub fn initbydim(cx: &mut Cx, args: &Args) -> CommandResult {
    create(cx, args, || {
        let width = integer_in(args.at(2), 1..=u64::MAX, "CMS: invalid width")?;
        Ok((width, integer_in(args.at(3), 1..=u64::MAX, "CMS: invalid depth")?))
    })
}

/// Implements `CMS.INITBYPROB key error probability`.
pub fn initbyprob(cx: &mut Cx, args: &Args) -> CommandResult {
    let fraction = |index, error| {
        parse_double(args.at(index)).filter(|it| *it > 0.0 && *it < 1.0).ok_or(Error::syntax(error))
    };
    create(cx, args, || {
        let error = fraction(2, "CMS: invalid overestimation value")?;
        let probability = fraction(3, "CMS: invalid prob value")?;
        // Redis uses single precision here, which matters near powers of two.
        let depth = (probability as f32).log10() / 0.5f32.log10();
        Ok(((2.0 / error).ceil() as u64, depth.ceil() as u64))
    })
}

fn create(
    cx: &mut Cx,
    args: &Args,
    dimensions: impl FnOnce() -> Result<(u64, u64), Error>,
) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    if cx.keys.write(&key).is_some() {
        return Err(Error::state("CMS: key already exists"));
    }
    let (width, depth) = dimensions()?;
    let counters = width.checked_mul(depth).filter(|it| (1..=i64::MAX as u64).contains(it));
    let bytes = counters.ok_or(Error::syntax("CMS: invalid init arguments"))?.saturating_mul(4);
    limits::check_new_array(&cx.keys, bytes, "CMS: Insufficient memory to create the key")?;
    command::create(cx, &key, args, Sketch::new(width as usize, depth as usize))
}

/// Implements `CMS.INCRBY key item increment [item increment ...]`.
pub fn incrby(cx: &mut Cx, args: &Args) -> CommandResult {
    if !args.len().is_multiple_of(2) {
        return Err(Error::arity("cms.incrby"));
    }
    let increment = |index: usize| {
        let increment = integer(args.at(index + 1), "CMS: Cannot parse number")?;
        in_range(increment, 0..=u64::MAX, "CMS: Number cannot be negative")
    };
    let (key, pairs) = (cx.keys.key(args.at(1)), (2..args.len()).step_by(2));
    let edited = cx.keys.edit_extension(&key, |sketch: &mut Sketch| {
        check_cost(sketch, &args.from(2))?;
        pairs.clone().try_for_each(|index| increment(index).map(drop))?;
        command::reserve_pages(sketch, pairs.len() * sketch.depth, || 0)?;
        cx.reply.array_of(pairs, |reply, index| {
            match sketch.increase(args.at(index), increment(index).expect("it was validated")) {
                u32::MAX => reply.error(&Error::new("CMS: INCRBY overflow")),
                estimate => reply.int(estimate.into()),
            }
        });
        Ok(())
    });
    edited?.ok_or(MISSING)?;
    command::changed(cx, &key, args);
    Ok(())
}

/// Implements `CMS.QUERY key item [item ...]`.
pub fn query(cx: &mut Cx, args: &Args) -> CommandResult {
    let (sketch, items) = (lookup(&mut cx.keys, args.at(1))?, args.from(2));
    check_cost(sketch, &items)?;
    cx.reply.array_of(items.iter(), |reply, item| reply.int(sketch.estimate(item).into()));
    Ok(())
}

fn check_cost(sketch: &Sketch, items: &Args) -> CommandResult {
    command::check_items(items, sketch.depth, sketch.depth * cost::READ)
}

/// Implements `CMS.MERGE destination numkeys source [source ...] [WEIGHTS weight [weight ...]]`.
pub fn merge(cx: &mut Cx, args: &Args) -> CommandResult {
    let key = cx.keys.key(args.at(1));
    let destination = cx.keys.write_extension::<Sketch>(&key)?.ok_or(MISSING)?;
    let (width, depth) = (destination.width, destination.depth);
    let count = integer(args.at(2), "CMS: invalid numkeys")?;
    let count = in_range(count, 1..=u64::MAX, "CMS: Number of keys must be positive")? as usize;
    let rest = args.from(3);
    let weights = match find(&rest, "weights") {
        None if rest.len() == count => None,
        None => return Err(Error::syntax("CMS: wrong number of keys")),
        Some(index) if index == count && rest.len() == 2 * count + 1 => Some(rest.from(count + 1)),
        Some(_) => return Err(Error::syntax("CMS: wrong number of keys/weights")),
    };
    cost::check(count + 1, cost::EDIT + 2 * width * depth)?;
    let mut sources = Vec::with_capacity(count);
    for (index, name) in rest.first(count).iter().enumerate() {
        let weight = match &weights {
            Some(weights) => integer(weights.at(index), "CMS: invalid weight value")?,
            None => 1,
        };
        let source = lookup(&mut cx.keys, name)?;
        if (source.width, source.depth) != (width, depth) {
            return Err(Error::state("CMS: width/depth is not equal"));
        }
        sources.push((source.clone(), weight));
    }
    let sum = Sketch::sum(&sources).ok_or(Error::state("CMS: MERGE overflow"))?;
    cx.keys.edit_extension(&key, |sketch: &mut Sketch| {
        growth::reserve(
            sum.counters.memory_bytes().saturating_sub(sketch.counters.memory_bytes()),
        )?;
        *sketch = sum;
        Ok(())
    })?;
    command::changed_ok(cx, &key, args)
}

/// Implements `CMS.INFO key`.
pub fn info(cx: &mut Cx, args: &Args) -> CommandResult {
    let Sketch { width, depth, total, .. } = *lookup(&mut cx.keys, args.at(1))?;
    let fields = [("width", width as u64), ("depth", depth as u64), ("count", total)];
    cx.reply.map(fields.len());
    command::info_fields(&mut cx.reply, &fields);
    Ok(())
}

fn lookup<'a>(keys: &'a mut Keys, name: &[u8]) -> Result<&'a Sketch, Error> {
    let key = keys.key(name);
    keys.read_extension(&key)?.ok_or(MISSING)
}
