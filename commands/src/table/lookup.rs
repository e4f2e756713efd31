//! Resolves a command name to its [`Spec`], and builds the errors for unknown commands.
//!
//! The hot path compares two 64-bit words that hold the first and last bytes of the name. Together
//! with the length, they identify nearly all commands without a full string comparison. The hash
//! table is built at compile time.

use ringfort_resp::args::Args;
use ringfort_resp::error::{Error, ErrorKind};

use super::rows::{ALL, COMMANDS};
use super::spec::{ProcessRole, Spec};

/// The size of the hash table that looks up commands by name. It is a power of two, several times
/// the number of commands, so that collisions are rare.
const BUCKETS: usize = 2048;
const EMPTY: u16 = u16::MAX;
const _: () = assert!(COMMANDS * 3 < BUCKETS);

/// A hash table from command names to command IDs, with linear probing.
static INDEX: [u16; BUCKETS] = build_index();

const fn build_index() -> [u16; BUCKETS] {
    let mut index = [EMPTY; BUCKETS];
    let mut id = 0;
    while id < COMMANDS {
        if !ALL[id].is_for(ProcessRole::OfData) {
            id += 1;
            continue;
        }
        let mut bucket = bucket_of(ALL[id].words, ALL[id].name.len());
        while index[bucket] != EMPTY {
            bucket = (bucket + 1) % BUCKETS;
        }
        index[bucket] = id as u16;
        id += 1;
    }
    index
}

/// Looks up a top-level command of a data node by name, ignoring case.
pub fn lookup(name: &[u8]) -> Option<&'static Spec> {
    lookup_inline(name)
}

#[inline(always)]
fn lookup_inline(name: &[u8]) -> Option<&'static Spec> {
    let words = name_words(name);
    let mut bucket = bucket_of(words, name.len());
    loop {
        // An empty bucket holds an out-of-range ID, which ends the search.
        let spec = ALL.get(INDEX[bucket] as usize)?;
        if spec.words == words && spec.is_called(name) {
            return Some(spec);
        }
        bucket = (bucket + 1) % BUCKETS;
    }
}

/// Looks up a top-level command by name, ignoring case, among those available in the process role
/// `audience`.
fn lookup_for(audience: ProcessRole, name: &[u8]) -> Option<&'static Spec> {
    if audience == ProcessRole::OfData {
        return lookup(name);
    }
    // A linear search is enough: these lookups are not performance-critical.
    let mut own = super::rows::commands().iter().filter(|spec| spec.is_for(audience));
    own.find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
}

/// Looks up a command by name, or a subcommand by `container|sub`, ignoring case. The top-level
/// command must be available in the process role `audience`.
pub fn lookup_full(audience: ProcessRole, name: &[u8]) -> Option<&'static Spec> {
    match name.iter().position(|&byte| byte == b'|') {
        None => lookup_for(audience, name),
        Some(bar) => lookup_for(audience, &name[..bar])?.subcommand(&name[bar + 1..]),
    }
}

/// Resolves non-empty `args` to a command or subcommand and checks the arity. For an unknown name
/// or a wrong argument count, returns the error to send to the client.
#[inline]
pub fn resolve(args: &Args) -> Result<&'static Spec, Error> {
    checked(lookup(args.at(0)), args)
}

/// Like [`resolve`], without building an error.
#[inline(always)]
pub fn resolve_quietly(args: &Args) -> Option<&'static Spec> {
    let mut spec = lookup_inline(args.at(0))?;
    if spec.is_container() && args.len() > 1 {
        spec = spec.subcommand(args.at(1))?;
    }
    spec.takes(args.len()).then_some(spec)
}

/// Resolves `args` to a command and checks the arity, like [`resolve`], among the commands
/// available in the process role `audience`.
pub fn resolve_for(audience: ProcessRole, args: &Args) -> Result<&'static Spec, Error> {
    let spec = checked(lookup_for(audience, args.at(0)), args);
    match find(audience, args) {
        // This subcommand exists only in other roles.
        Some(found) if !found.is_for(audience) => Err(unknown_subcommand(args)),
        _ => spec,
    }
}

#[inline(always)]
fn checked(command: Option<&'static Spec>, args: &Args) -> Result<&'static Spec, Error> {
    let Some(mut spec) = command else {
        return Err(unknown_command(args));
    };
    if spec.is_container() && args.len() > 1 {
        spec = spec.subcommand(args.at(1)).ok_or_else(|| unknown_subcommand(args))?;
    }
    if !spec.takes(args.len()) {
        return Err(Error::arity(spec.name));
    }
    Ok(spec)
}

/// Resolves `args` to a command or subcommand without checking the arity. Returns `None` if the
/// name is unknown in the process role `audience`.
pub fn find(audience: ProcessRole, args: &Args) -> Option<&'static Spec> {
    let spec = lookup_for(audience, args.get(0)?)?;
    match args.get(1) {
        Some(name) if spec.is_container() => spec.subcommand(name),
        _ => Some(spec),
    }
}

impl Spec {
    /// Looks up a subcommand by name, ignoring case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Spec> {
        // A subcommand's name is this one's, a bar, and its own.
        let start = self.name.len() + 1;
        self.subcommands()
            .iter()
            .find(|sub| sub.name.as_bytes()[start..].eq_ignore_ascii_case(name))
    }

    /// Returns whether `name` is this command's name, ignoring case. The caller has already checked
    /// that their packed first and last bytes ([`name_words`]) are equal.
    #[inline]
    fn is_called(&self, name: &[u8]) -> bool {
        // Case folding maps only the two cases of a letter to that letter, so for a short
        // alphabetic name, equal words and lengths prove a match.
        let settled = self.words_prove_match && self.name.len() == name.len();
        settled || self.has_name(name)
    }

    #[inline(never)]
    fn has_name(&self, name: &[u8]) -> bool {
        self.name.as_bytes().eq_ignore_ascii_case(name)
    }
}

/// Packs up to eight bytes from each end of a command name into two 64-bit words, with letters
/// folded to lower case, for fast comparison.
#[inline]
pub(super) const fn name_words(name: &[u8]) -> (u64, u64) {
    // Sets the ASCII lower-case bit. This also conflates some non-letters, which `is_called`
    // distinguishes.
    const FOLD: u64 = 0x2020_2020_2020_2020;
    if let (Some(first), Some(last)) = (name.first_chunk::<8>(), name.last_chunk::<8>()) {
        (u64::from_le_bytes(*first) | FOLD, u64::from_le_bytes(*last) | FOLD)
    } else if let (Some(first), Some(last)) = (name.first_chunk::<4>(), name.last_chunk::<4>()) {
        (u32::from_le_bytes(*first) as u64 | FOLD, u32::from_le_bytes(*last) as u64 | FOLD)
    } else if let [first, .., last] = name {
        let bytes = [*first, name[1], *last, 0, 0, 0, 0, 0];
        (u64::from_le_bytes(bytes) | FOLD, 0)
    } else if let [only] = name {
        (*only as u64 | FOLD, 0)
    } else {
        (0, 0)
    }
}

/// Returns whether a command lookup can match `name` by comparing only its length and its packed
/// first and last bytes ([`name_words`]). That holds if those bytes cover the whole name and it has
/// only letters, since only a letter's two cases fold to that letter.
pub(super) const fn words_prove_match(name: &[u8]) -> bool {
    let mut index = 0;
    while index < name.len() {
        if !name[index].is_ascii_alphabetic() {
            return false;
        }
        index += 1;
    }
    name.len() <= 16
}

#[inline]
const fn bucket_of(words: (u64, u64), len: usize) -> usize {
    let mixed = words.0 ^ words.1.rotate_left(25) ^ (len as u64);
    // Fibonacci hashing: the product's highest bits depend on every bit of the words.
    (mixed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - BUCKETS.ilog2())) as usize
}

/// Redis quotes at most this many bytes of client input in an error message.
const QUOTED_BYTES_MAX: usize = 128;

#[cold]
pub fn unknown_command(args: &Args) -> Error {
    let mut text = b"ERR unknown command '".to_vec();
    text.extend_from_slice(quoted(args.at(0), QUOTED_BYTES_MAX));
    text.extend_from_slice(b"', with args beginning with: ");
    let start = text.len();
    for arg in args.iter().skip(1) {
        let written = text.len() - start;
        if written >= QUOTED_BYTES_MAX {
            break;
        }
        text.push(b'\'');
        text.extend_from_slice(quoted(arg, QUOTED_BYTES_MAX - written));
        text.extend_from_slice(b"' ");
    }
    Error::text(String::from_utf8_lossy(&text))
}

#[cold]
fn unknown_subcommand(args: &Args) -> Error {
    let mut text = b"ERR unknown subcommand '".to_vec();
    text.extend_from_slice(quoted(args.at(1), QUOTED_BYTES_MAX));
    text.extend_from_slice(b"'. Try ");
    text.extend(args.at(0).iter().map(u8::to_ascii_uppercase));
    text.extend_from_slice(b" HELP.");
    Error::text(String::from_utf8_lossy(&text)).with_kind(ErrorKind::Syntax)
}

/// Returns the part of a client's argument that an error message quotes: up to its first NUL byte,
/// and at most `bytes_max` bytes.
fn quoted(arg: &[u8], bytes_max: usize) -> &[u8] {
    let arg = &arg[..arg.len().min(bytes_max)];
    &arg[..memchr::memchr(0, arg).unwrap_or(arg.len())]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringfort_resp::args::OwnedArgs;

    use super::*;

    fn resolve_words(words: &[&[u8]]) -> Result<&'static str, String> {
        let owned = OwnedArgs::new(words.iter().copied());
        resolve(&owned.args()).map(|spec| spec.name).map_err(|error| error.0.into_owned())
    }

    #[track_caller]
    fn check(line: &str, expected: Result<&str, &str>) {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        assert_eq!(resolve_words(&words), expected.map_err(str::to_owned), "{line}");
    }

    #[test]
    fn a_command_is_resolved_and_its_arity_checked() {
        check("get k", Ok("get"));
        check("GeT k", Ok("get"));
        check("get", Err("ERR wrong number of arguments for 'get' command"));
        check("GET k v", Err("ERR wrong number of arguments for 'get' command"));
        check("mget", Err("ERR wrong number of arguments for 'mget' command"));
        check("mget a b c", Ok("mget"));
    }

    #[test]
    fn container_resolves_to_its_subcommand() {
        check("config get x", Ok("config|get"));
        check("CONFIG Get", Err("ERR wrong number of arguments for 'config|get' command"));
        check("config", Err("ERR wrong number of arguments for 'config' command"));
        check("cOnfig foo", Err("ERR unknown subcommand 'foo'. Try CONFIG HELP."));
        check("client tracing on", Err("ERR unknown subcommand 'tracing'. Try CLIENT HELP."));
        check("command", Ok("command"));
        check("command count", Ok("command|count"));
        check(
            "config|get x",
            Err("ERR unknown command 'config|get', with args beginning with: 'x' "),
        );
    }

    #[test]
    fn processes_have_the_commands_of_their_role() {
        let owned = |line: &str| OwnedArgs::new(line.split(' ').map(str::as_bytes));
        let name = |audience, line: &str| {
            resolve_for(audience, &owned(line).args())
                .map(|spec| spec.name)
                .map_err(|error| error.0)
        };
        assert_eq!(name(ProcessRole::OfSentinel, "Sentinel MYID").unwrap(), "sentinel|myid");
        assert!(
            name(ProcessRole::OfData, "sentinel myid").unwrap_err().contains("unknown command")
        );
        assert!(name(ProcessRole::OfSentinel, "get k").unwrap_err().contains("unknown command"));
        assert_eq!(name(ProcessRole::OfSentinel, "ping"), name(ProcessRole::OfData, "ping"));
        let error = name(ProcessRole::OfSentinel, "client no-touch").unwrap_err();
        assert_eq!(error, "ERR unknown subcommand 'no-touch'. Try CLIENT HELP.");
        let error = name(ProcessRole::OfSentinel, "sentinel master").unwrap_err();
        assert_eq!(error, "ERR wrong number of arguments for 'sentinel|master' command");
    }

    #[test]
    fn an_unknown_command_is_quoted_with_its_arguments_up_to_a_limit() {
        check("foo", Err("ERR unknown command 'foo', with args beginning with: "));
        check("foo a b", Err("ERR unknown command 'foo', with args beginning with: 'a' 'b' "));
        let long = [b'x'; 300];
        let x = |count| "x".repeat(count);
        assert_eq!(
            resolve_words(&[&long, &long, b"more"]).unwrap_err(),
            format!("ERR unknown command '{}', with args beginning with: '{}' ", x(128), x(128))
        );
        assert_eq!(
            resolve_words(&[b"f", &long[..100], b"0123456789012345678901234567890", b"c"])
                .unwrap_err(),
            format!(
                "ERR unknown command 'f', with args beginning with: '{}' '0123456789012345678901234' ",
                x(100)
            )
        );
        assert_eq!(
            resolve_words(&[b"f\0g", b"a\0b", b"c"]).unwrap_err(),
            "ERR unknown command 'f', with args beginning with: 'a' 'c' "
        );
    }

    #[test]
    fn case_folding_causes_no_false_matches() {
        for name in [&b"bitfield\x7fro"[..], b"get\0", b"", b"\0", b"ge", b"gett", b"g\xe5t"] {
            assert!(lookup(name).is_none(), "{name:?}");
        }
    }

    #[test]
    fn a_full_name_finds_a_subcommand() {
        assert_eq!(
            lookup_full(ProcessRole::OfData, b"Config|GET").map(|spec| spec.name),
            Some("config|get")
        );
        assert_eq!(lookup_full(ProcessRole::OfData, b"get").map(|spec| spec.name), Some("get"));
        assert!(lookup_full(ProcessRole::OfData, b"config|get|x").is_none());
        assert!(lookup_full(ProcessRole::OfData, b"get|x").is_none());
        assert!(lookup_full(ProcessRole::OfData, b"config|").is_none());
    }

    proptest! {
        #[test]
        fn every_command_is_found_in_any_case(id in 0..COMMANDS, capitals: u64) {
            let spec = &ALL[id];
            prop_assume!(spec.is_for(ProcessRole::OfData));
            let name: Vec<u8> = spec.name.bytes().enumerate()
                .map(|(at, byte)| if capitals >> (at % 64) & 1 == 1 { byte.to_ascii_uppercase() } else { byte })
                .collect();
            prop_assert_eq!(lookup(&name).map(Spec::id), Some(id));
        }

        #[test]
        fn lookup_agrees_with_a_search_of_the_table(name in "[a-z_|]{0,4}|[ -~]{0,20}") {
            let plain = ALL[..COMMANDS].iter().find(|spec| spec.name.eq_ignore_ascii_case(&name));
            prop_assert_eq!(lookup(name.as_bytes()).map(Spec::id), plain.map(Spec::id));
        }
    }
}
