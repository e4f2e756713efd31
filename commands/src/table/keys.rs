//! Finds the key arguments of a command.
//!
//! Every key spec reduces to an arithmetic progression of positions, so finding keys never
//! allocates. The rules are from redis.io, "Key specifications".
//!
//! Stripe locking and ACL checks rely on these keys, so for any input they must be the keys that
//! the handler uses. A keyword is therefore recognized only in an option position, not where it is
//! a name, password or key.

use ringfort_resp::args::Args;
use ringfort_resp::text::number;

use super::call::Command;
use super::spec::{BeginSearch, FindKeys, Flags, KeyFlags, KeySpec, OtherDatabase, Spec};

/// The maximum number of key specs per command.
pub(super) const KEY_SPECS_MAX: usize = 3;

/// An iterator over the argument positions of a command's keys, in key spec order.
#[derive(Clone, Debug, Default)]
pub struct KeyPositions {
    runs: [KeyRun; KEY_SPECS_MAX],
    current: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct KeyRun {
    next: usize,
    left: usize,
    step: usize,
    flags: KeyFlags,
}

/// The arguments do not match the command's key specs. Running the command will fail with a syntax
/// error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpecMismatch;

impl<'a> Command<'a> {
    /// Returns the command's keys, which determine the stripes to lock. Key specs that the
    /// arguments do not match are skipped: for example, PFMERGE may have only a destination. The
    /// caller must have checked the arity.
    #[inline]
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let args = self.args;
        self.key_positions().map(move |at| args.at(at))
    }

    /// Returns the positions of the command's keys among its arguments, in the order of
    /// [`Command::keys`].
    #[inline]
    pub fn key_positions(&self) -> KeyPositions {
        self.spec.key_positions(&self.args)
    }

    /// Returns the key positions, including each key's access flags. Fails if the arguments do not
    /// match one of the key specs.
    pub fn checked_key_positions(&self) -> Result<KeyPositions, KeySpecMismatch> {
        let mut positions = KeyPositions::default();
        for (run, key_spec) in positions.runs.iter_mut().zip(key_specs(self.spec)) {
            if let Some(mut found) = find(key_spec, &self.args)? {
                if let Some(flags_in_use) = key_spec.flags_in_use {
                    found.flags = flags_in_use(&self.args);
                }
                *run = found;
            }
        }
        Ok(positions)
    }

    /// Returns the argument position and access flags of each key in [`Command::keys`].
    pub fn key_uses(&self) -> impl Iterator<Item = (usize, KeyFlags)> + use<> {
        let mut positions = KeyPositions::default();
        for (run, key_spec) in positions.runs.iter_mut().zip(key_specs(self.spec)) {
            *run = find(key_spec, &self.args).ok().flatten().unwrap_or_default();
            run.flags = key_spec.flags_in_use.map_or(key_spec.flags, |flags| flags(&self.args));
        }
        positions.with_flags()
    }

    /// For SORT, returns the position of the first option that can read other keys: GET, or BY with
    /// a `*` in its pattern.
    pub fn sort_pattern(&self) -> Option<usize> {
        let args = Some(&self.args).filter(|_| self.spec.flags.contains(Flags::PATTERN_KEYS))?;
        sort_options(args)
            .find(|at| args.is(*at, "get") || args.is(*at, "by") && args[at + 1].contains(&b'*'))
    }

    /// Returns the destination database of MOVE or COPY, if one is given. The last `DB` option
    /// wins.
    pub fn other_database(&self) -> Option<usize> {
        let position = self.other_database_positions().last()?;
        number::parse_count(self.args.at(position))
    }

    /// Returns the positions of the arguments that name a destination database (MOVE, COPY).
    pub fn other_database_positions(&self) -> impl Iterator<Item = usize> {
        let (fixed, options) = match self.spec.other_database {
            OtherDatabase::Never => (None, 0..0),
            OtherDatabase::OfKey => (Some(2), 0..0),
            OtherDatabase::OfSecondKey => (None, 4..self.args.len()),
        };
        options.filter(|at| self.args.is(at - 1, "db")).chain(fixed)
    }
}

impl Spec {
    /// Returns the positions of this command's keys in `args`. Unlike [`Command::key_positions`],
    /// it avoids copying `args` into a [`Command`] right after a lookup.
    #[inline]
    pub fn key_positions(&self, args: &Args) -> KeyPositions {
        match self.only_key() {
            Some(position) => {
                let run = KeyRun { next: position, left: 1, step: 1, flags: KeyFlags::empty() };
                KeyPositions { runs: [run, KeyRun::default(), KeyRun::default()], current: 0 }
            }
            None => {
                let mut positions = KeyPositions::default();
                for (run, key_spec) in positions.runs.iter_mut().zip(key_specs(self)) {
                    *run = find(key_spec, args).ok().flatten().unwrap_or_default();
                }
                positions
            }
        }
    }
}

fn key_specs(spec: &Spec) -> impl Iterator<Item = &KeySpec> {
    spec.keys.iter().filter(|key_spec| !key_spec.flags.contains(KeyFlags::NOT_KEY))
}

/// Returns whether the command can take any keys.
pub fn may_have_keys(spec: &Spec) -> bool {
    key_specs(spec).next().is_some()
}

impl KeyPositions {
    /// Yields the argument position of each of a command's keys, with its access flags. The flags
    /// are not reliable for positions from [`Command::key_positions`].
    pub fn with_flags(mut self) -> impl Iterator<Item = (usize, KeyFlags)> {
        std::iter::from_fn(move || self.advance())
    }

    #[inline]
    fn advance(&mut self) -> Option<(usize, KeyFlags)> {
        while let Some(run) = self.runs.get_mut(self.current) {
            if run.left > 0 {
                let position = run.next;
                run.next += run.step;
                run.left -= 1;
                return Some((position, run.flags));
            }
            self.current += 1;
        }
        None
    }
}

impl Iterator for KeyPositions {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        self.advance().map(|(position, _)| position)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.runs.iter().map(|run| run.left).sum();
        (left, Some(left))
    }
}

impl ExactSizeIterator for KeyPositions {}

/// Finds the key positions of one key spec. Returns `None` if its keyword is absent, or if its keys
/// are not given as arguments.
fn find(key_spec: &KeySpec, args: &Args) -> Result<Option<KeyRun>, KeySpecMismatch> {
    let count = args.len() as i64;
    let begin = match key_spec.begin {
        // MIGRATE with an empty key argument takes its keys from the KEYS option.
        BeginSearch::Index(index)
            if key_spec.flags.contains(KeyFlags::INCOMPLETE)
                && args.get(index.into()).is_some_and(<[u8]>::is_empty)
                && migrate_keys(args).is_some() =>
        {
            return Ok(None);
        }
        BeginSearch::Index(index) => i64::from(index),
        BeginSearch::Keyword { word, start_from } => match after_keyword(word, start_from, args) {
            Some(index) => index,
            None => return Ok(None),
        },
        BeginSearch::Unknown => {
            let is_destination = matches!(key_spec.find, FindKeys::SortDestination);
            let position = is_destination.then(|| sort_destination(args)).flatten();
            let flags = key_spec.flags;
            return Ok(position.map(|next| KeyRun { next, left: 1, step: 1, flags }));
        }
    };
    let (first, last, step) = match key_spec.find {
        FindKeys::Range { last, step, limit } => {
            let last = match (last, limit) {
                (0.., _) => begin + i64::from(last),
                (_, 0) => count + i64::from(last),
                _ => begin + (count - begin) / i64::from(limit) + i64::from(last),
            };
            (begin, last, step)
        }
        FindKeys::Count { count: at, first, step } => {
            let keys = args.get((begin + i64::from(at)) as usize).and_then(number::parse_integer);
            // Clamp the count to avoid overflow. More keys than arguments are still rejected below.
            let keys = keys.filter(|&keys| keys >= 0).ok_or(KeySpecMismatch)?.min(count);
            let first = begin + i64::from(first);
            (first, first + (keys - 1) * i64::from(step), step)
        }
        FindKeys::SortDestination | FindKeys::Unknown => return Err(KeySpecMismatch),
    };
    if first > last || last >= count {
        return Err(KeySpecMismatch);
    }
    let step = usize::from(step);
    let left = (last - first) as usize / step + 1;
    Ok(Some(KeyRun { next: first as usize, left, step, flags: key_spec.flags }))
}

/// Returns the positions of a command's option keywords in `args`, from position `first` on,
/// skipping their values. `with_values` lists the options that take values, and how many.
fn options(
    args: &Args,
    first: usize,
    with_values: &[(&str, usize)],
) -> impl Iterator<Item = usize> {
    let next = move |at: &usize| Some(at + 1 + args.choice(*at, with_values).unwrap_or(0));
    std::iter::successors(Some(first), next).take_while(|at| *at < args.len())
}

/// Returns the argument positions of SORT's option keywords, such as BY or LIMIT. Omits a keyword
/// that is the last argument, because no value follows it.
fn sort_options(args: &Args) -> impl Iterator<Item = usize> {
    options(args, 2, &[("limit", 2), ("by", 1), ("get", 1), ("store", 1)])
        .filter(|at| at + 1 < args.len())
}

/// Returns the position of the key after SORT's last STORE option.
fn sort_destination(args: &Args) -> Option<usize> {
    sort_options(args).filter(|at| args.is(*at, "store")).last().map(|at| at + 1)
}

/// Returns the position of MIGRATE's KEYS option.
fn migrate_keys(args: &Args) -> Option<usize> {
    options(args, 6, &[("auth", 1), ("auth2", 2)]).find(|at| args.is(*at, "keys"))
}

/// Returns the argument position after the keyword `word` of a key spec, or `None` if the keyword
/// is absent or is the last argument. `start_from` is where the search for STORE or STOREDIST
/// starts; KEYS and STREAMS ignore it.
fn after_keyword(word: &str, start_from: i16, args: &Args) -> Option<i64> {
    let has_more = |at: &usize| at + 1 < args.len();
    let found = match word {
        "KEYS" => migrate_keys(args),
        "STREAMS" => options(args, 1, &[("group", 2), ("count", 1), ("block", 1)])
            .find(|at| args.is(*at, word)),
        // GEORADIUS: only the last STORE or STOREDIST option names a key.
        "STORE" | "STOREDIST" => {
            let all =
                options(args, start_from as usize, &[("count", 1), ("store", 1), ("storedist", 1)]);
            let stores = all
                .filter(has_more)
                .filter(|at| args.is(*at, "store") || args.is(*at, "storedist"));
            stores.last().filter(|at| args.is(*at, word))
        }
        _ => unreachable!("unknown keyword in a key spec"),
    };
    found.filter(has_more).map(|at| at as i64 + 1)
}

/// Returns the key flags of a SET call, which reads the key only with the GET option.
pub(super) fn flags_of_set(args: &Args) -> KeyFlags {
    let gets = (3..args.len()).any(|index| args.is(index, "get"));
    KeyFlags::of(if gets { "RW access update" } else { "OW update" })
}

/// Returns the key flags of a DELEX call, which looks at the value only for a condition.
pub(super) fn flags_of_delex(args: &Args) -> KeyFlags {
    KeyFlags::of(if args.len() > 2 { "RW delete" } else { "RM delete" })
}

/// Returns the key flags of a BITFIELD call, which is read-only if it has only GET operations.
pub(super) fn flags_of_bitfield(args: &Args) -> KeyFlags {
    // After the last complete GET or OVERFLOW, nothing may be left.
    let mut rest = args.from(2);
    while let Some(len) = rest.choice(0, &[("get", 3), ("overflow", 2)])
        && len <= rest.len()
    {
        rest = rest.from(len);
    }
    KeyFlags::of(if rest.is_empty() { "RO access" } else { "RW access update" })
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;

    use super::*;
    use crate::table::lookup;
    use crate::table::spec::ProcessRole;

    fn words(line: &str) -> OwnedArgs {
        OwnedArgs::new(line.split(' ').map(str::as_bytes))
    }

    #[track_caller]
    fn check(line: &str, expected: &[usize]) {
        let owned = words(line);
        let args = owned.args();
        let spec = lookup::find(ProcessRole::OfData, &args).expect("a known command");
        let keys = Command { spec, args }.key_positions();
        assert_eq!(keys.len(), expected.len(), "{line}");
        assert_eq!(keys.collect::<Vec<_>>(), expected, "{line}");
    }

    #[track_caller]
    fn check_spec(key_spec: KeySpec, line: &str, expected: Result<&[usize], KeySpecMismatch>) {
        let owned = words(line);
        let found = find(&key_spec, &owned.args()).map(|run| {
            let runs = [run.unwrap_or_default(), KeyRun::default(), KeyRun::default()];
            KeyPositions { runs, current: 0 }.collect::<Vec<_>>()
        });
        assert_eq!(found, expected.map(<[usize]>::to_vec), "{line}");
    }

    #[test]
    fn key_positions_follow_the_key_specs() {
        check("get k", &[1]);
        check("ping", &[]);
        check("mget a b c", &[1, 2, 3]);
        check("mset a 1 b 2", &[1, 3]);
        check("mset a 1 b", &[1, 3]);
        check("bitop and d a b", &[2, 3, 4]);
        check("rename a b", &[1, 2]);
        check("lcs a b len", &[1, 2]);
        check("object encoding k", &[2]);
        check("memory usage k samples 5", &[2]);
        check("spublish channel m", &[]);
        check("pfmerge d", &[1]);
        check("pfmerge d a b", &[1, 2, 3]);
        check("zunionstore d x a", &[1]);
        check("msetex 2 a 1 b 2 ex 5", &[2, 4]);
    }

    /// Regression: if GEORADIUS has several STORE or STOREDIST options, only the last one names the
    /// destination key, so that its stripe is the one locked.
    #[test]
    fn georadius_uses_the_last_destination() {
        check("georadius src 1 1 1 km", &[1]);
        check("georadius src 1 1 1 km store a store b", &[1, 9]);
        check("georadius src 1 1 1 km storedist a count 1 STORE b", &[1, 11]);
        check("georadius src 1 1 1 km store store asc", &[1, 7]);
        check("georadiusbymember src store 1 km store a storedist b", &[1, 8]);
    }

    #[test]
    fn single_fixed_key_position_is_precomputed() {
        let only_key =
            |line: &str| lookup::find(ProcessRole::OfData, &words(line).args()).unwrap().only_key();
        assert_eq!(only_key("get"), Some(1));
        assert_eq!(only_key("object freq"), Some(2));
        for line in ["mget", "ping", "rename", "spublish", "lcs"] {
            assert_eq!(only_key(line), None, "{line}");
        }
    }

    #[test]
    fn numkeys_determines_the_number_of_keys() {
        let key_spec = KeySpec::counted(1, "RO");
        check_spec(key_spec, "zunion 2 a b weights 1 2", Ok(&[2, 3]));
        for line in ["zunion", "zunion x a", "zunion -1 a", "zunion 0 a", "zunion 3 a b"] {
            check_spec(key_spec, line, Err(KeySpecMismatch));
        }
        check_spec(key_spec, "zunion 9223372036854775807 a b", Err(KeySpecMismatch));
    }

    #[test]
    fn keys_are_found_after_their_keyword() {
        let streams = KeySpec::new(
            "RO",
            BeginSearch::Keyword { word: "STREAMS", start_from: 1 },
            FindKeys::Range { last: -1, step: 1, limit: 2 },
        );
        check_spec(streams, "xread count 2 streams a b 0 0", Ok(&[4, 5]));
        check_spec(streams, "xread count 2", Ok(&[]));
        let keys = KeySpec::new(
            "RO",
            BeginSearch::Keyword { word: "KEYS", start_from: -2 },
            FindKeys::Range { last: -1, step: 1, limit: 0 },
        );
        check_spec(keys, "migrate h p x 0 5 keys a b", Ok(&[7, 8]));
        check_spec(keys, "migrate", Ok(&[]));
    }
}
