//! Generates random Lua scripts and functions for EVAL, EVALSHA and FCALL.
//!
//! Scripts call commands from the per-type generators. Arguments reach a script through KEYS or
//! ARGV, or appear in its source as strings, numbers or concatenations. Fractional arguments are
//! multiples of a quarter, because Redis 7.0 formats other values with 17 digits and 7.2 uses the
//! shortest form. A script sorts unordered replies, and keeps only the type of replies that are
//! random or depend on the clock.

use std::vec::IntoIter;

use sha1::{Digest, Sha1};

use super::differential::{CONNECTIONS, Generator, SCAN_ALL, Script, SequenceStep};
use super::hash_commands::hashes;
use super::key_commands::keys;
use super::list_commands::lists;
use super::random::Random;
use super::set_commands::{set_writes, sets};
use super::sorted_set_commands::{sorted_set_writes, sorted_sets};
use super::stream_commands::streams;
use super::string_commands::strings;
use super::words::{Word, cased, key, value, words};

/// The Lua code at the start of every generated script. It defines the result table `all`, and the
/// function `plain`, which formats a value as text with its parts sorted. With `ordered`, list
/// indexes are included too.
const PREAMBLE: &str = "local all = {} \
local function plain(value, ordered) \
if type(value) ~= 'table' then return tostring(value) end \
local parts = {} \
for name, part in pairs(value) do \
local text = plain(part, ordered) \
if ordered or type(name) ~= 'number' then text = tostring(name) .. '=' .. text end \
parts[#parts + 1] = text end \
table.sort(parts) return '{' .. table.concat(parts, ' ') .. '}' end\n";

/// Generates a test sequence of about `steps` commands with random Lua scripts that use all data
/// types. The scripts run through EVAL and EVALSHA, in transactions, and mixed with plain commands.
pub fn scripts(random: &mut Random, steps: usize) -> Vec<SequenceStep> {
    let commands = Commands::new(random, steps, sets, sorted_sets);
    with_commands(random, steps, commands)
}

/// Generates a test sequence of random Lua scripts for replication tests. Unlike in `scripts`, they
/// may call commands with random results, such as SPOP, which need not match another server's.
pub fn script_writes(random: &mut Random, steps: usize) -> Vec<SequenceStep> {
    let commands = Commands::new(random, steps, set_writes, sorted_set_writes);
    with_commands(random, steps, commands)
}

fn with_commands(random: &mut Random, steps: usize, mut commands: Commands) -> Vec<SequenceStep> {
    let mut script = Script::new();
    let mut known: Vec<Vec<u8>> = Vec::new();
    script.push(0, words!["SCRIPT", "FLUSH"]);
    while script.len() < steps {
        let connection = random.below(CONNECTIONS);
        let queues = script.queues(connection);
        let words = match random.below(24) {
            0 if queues => words!["EXEC"],
            1 if queues => words!["EXEC"],
            0 => words!["MULTI"],
            1 => words![b"WATCH".to_vec(), key(random), key(random)],
            2 | 3 => commands.plain(random),
            4 => words![
                b"SCRIPT".to_vec(),
                b"EXISTS",
                digest(random, &known),
                digest(random, &known)
            ],
            5 if random.one_in(10) => words!["SCRIPT", *random.pick(&["FLUSH", "KILL", "NOSUCH"])],
            5..9 if !known.is_empty() => {
                let mut body = Body::default();
                (0..random.below(6)).for_each(|_| body.keys.push(readable(key(random))));
                (0..random.below(6)).for_each(|_| body.arguments.push(readable(value(random))));
                let digest = digest(random, &known);
                body.call(random, "EVALSHA", digest)
            }
            _ => {
                let body = Body::of_commands(random, &mut commands);
                let text = format!("{PREAMBLE}{}", body.text).into_bytes();
                known.push(text.clone());
                let name = if random.one_in(12) { "EVAL_RO" } else { "EVAL" };
                let loads = random.one_in(12);
                if loads {
                    words![b"SCRIPT".to_vec(), b"LOAD", text]
                } else {
                    body.call(random, name, text)
                }
            }
        };
        script.push(connection, words);
    }
    script.finish()
}

/// Generates `steps` EVAL commands whose random scripts exercise Lua and its libraries without
/// calling Redis commands.
pub fn computations(random: &mut Random, steps: usize) -> Vec<SequenceStep> {
    let mut script = Script::new();
    while script.len() < steps {
        let mut text = PREAMBLE.to_owned();
        for _ in 0..1 + random.below(3) {
            let computed = computation(random);
            let line = format!(
                "all[#all + 1] = plain({{pcall(function() return {computed} end)}}, true)\n"
            );
            text.push_str(&line);
        }
        text.push_str("return all");
        script.push(0, words!["EVAL", text, "0"]);
    }
    script.finish()
}

/// Generates commands that load, replace and delete function libraries, and call their functions.
pub fn functions(random: &mut Random, steps: usize) -> Vec<SequenceStep> {
    let mut script = Script::new();
    let mut commands = Commands::new(random, steps, sets, sorted_sets);
    script.push(0, words!["FUNCTION", "FLUSH"]);
    while script.len() < steps {
        let connection = random.below(CONNECTIONS);
        // Use few names, so that commands collide and two libraries sometimes define the same
        // function.
        let (library, name) = (random.below(3), random.below(4));
        let words = match random.below(16) {
            0..4 => {
                let library = library_text(random, &mut commands, library, name);
                let mut words = words![cased(random, "FUNCTION"), b"LOAD"];
                if random.one_in(2) {
                    words.push(cased(random, "REPLACE"));
                }
                words.push(library);
                words
            }
            4 => words!["FUNCTION", "DELETE", format!("library{library}")],
            5 => words!["FUNCTION", "LIST", "WITHCODE", "LIBRARYNAME", format!("library{library}")],
            6 if random.one_in(4) => words!["FUNCTION", *random.pick(&["FLUSH", "KILL", "STATS"])],
            6 if random.one_in(4) => words!["FUNCTION", "FLUSH", "SYNC", "ASYNC"],
            6 if script.queues(connection) => words!["EXEC"],
            6 => words!["MULTI"],
            7 => commands.plain(random),
            _ => {
                let mut body = Body::default();
                (0..random.below(4)).for_each(|_| body.keys.push(readable(key(random))));
                (0..random.below(4)).for_each(|_| body.arguments.push(readable(value(random))));
                let command = if random.one_in(4) { "FCALL_RO" } else { "FCALL" };
                let name = format!("{}{name}", random.pick(&["function", "function", "FUNCTION"]));
                body.call(random, command, name.into_bytes())
            }
        };
        script.push(connection, words);
    }
    script.finish()
}

/// Returns the source of the Lua library `library<library>`, which is sometimes invalid. It
/// registers the single function `function<name>`, so that listing order does not matter.
fn library_text(random: &mut Random, commands: &mut Commands, library: usize, name: usize) -> Word {
    let body = Body::of_commands(random, commands).text;
    let callback = format!("function(KEYS, ARGV) {PREAMBLE}{body} end");
    let registration = match random.below(8) {
        0 => format!("redis.register_function('function{name}', 'no function')"),
        1 => "redis.call('PING')".to_owned(),
        2..5 => format!("redis.register_function('function{name}', {callback})"),
        _ => {
            let flags =
                random.pick(&["", "'no-writes'", "'allow-oom'", "'allow-stale', 'no-cluster'"]);
            format!(
                "redis.register_function{{function_name = 'function{name}', callback = {callback}, \
                 description = 'a function', flags = {{{flags}}}}}"
            )
        }
    };
    format!("#!lua name=library{library}\n{registration}").into_bytes()
}

/// Returns the SHA1 of a script from `known`, or sometimes an unknown or invalid digest.
fn digest(random: &mut Random, known: &[Vec<u8>]) -> Word {
    match known {
        [] => b"0123456789abcdef0123456789abcdef01234567".to_vec(),
        _ if random.one_in(20) => random
            .pick(&["", "xyz", "g123456789abcdef0123456789abcdef01234567"])
            .as_bytes()
            .to_vec(),
        // Prefer recent scripts, so that some are still queued in a transaction and not loaded yet.
        _ => {
            let digest: Vec<u8> =
                Sha1::digest(&known[known.len() - 1 - random.below(known.len().min(20))]).to_vec();
            let text: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
            cased(random, &text)
        }
    }
}

/// Blocking commands that Redis before 7.2 rejects in scripts. Since 7.2 they time out immediately,
/// as BLMPOP and BZMPOP always did.
const REFUSED_BEFORE_7_2: [&[u8]; 6] =
    [b"BLPOP", b"BRPOP", b"BLMOVE", b"BRPOPLPUSH", b"BZPOPMIN", b"BZPOPMAX"];

/// Pre-generated random Redis commands for test scripts to call, in one queue per data type. Each
/// queue's commands keep their order.
struct Commands {
    kinds: Vec<IntoIter<SequenceStep>>,
}

impl Commands {
    /// Generates enough commands of every data type for `scripts` scripts. `sets` and `sorted_sets`
    /// are the generators to use for those two types.
    fn new(
        random: &mut Random,
        scripts: usize,
        sets: Generator,
        sorted_sets: Generator,
    ) -> Commands {
        let generators = [strings, lists, hashes, sets, sorted_sets, keys, streams];
        let kinds = generators.map(|generator| generator(random, scripts).into_iter());
        Commands { kinds: kinds.into() }
    }

    /// Returns the next generated command that can be sent outside a script, possibly inside a
    /// transaction: one that cannot block and whose whole reply is comparable between servers.
    fn plain(&mut self, random: &mut Random) -> Vec<Word> {
        loop {
            let words = self.run(random).swap_remove(0);
            // BLPOP and similar commands would block.
            let is_left_out = [b'B', b'b'].contains(&words[0][0]) || words[0] == b"XGROUP";
            if Comparability::of(&words[0]) == Comparability::Whole && !is_left_out {
                return words;
            }
        }
    }

    /// Returns the next generated command for a test script, or several that must run
    /// consecutively.
    fn run(&mut self, random: &mut Random) -> Vec<Vec<Word>> {
        loop {
            let kind = random.below(self.kinds.len());
            let Some(words) = self.kinds[kind].next().map(|step| step.words) else {
                // This generator is exhausted; try another.
                continue;
            };
            let name = words[0].to_ascii_uppercase();
            if name == SCAN_ALL.as_bytes()
                || name == b"CONFIG"
                || (name == b"FLUSHALL" && !random.one_in(4))
                || REFUSED_BEFORE_7_2.contains(&&name[..])
            {
                continue;
            }
            let mut run = vec![words];
            if run[0].len() > 1 && run[0][..2] == [b"XGROUP", &b"CREATE"[..]] {
                // Include the group's consumers, which Redis 7.0 and 7.2 would create at different
                // times.
                run.extend(self.kinds[kind].by_ref().take(3).map(|step| step.words));
            }
            return run;
        }
    }
}

/// Which aspect of a command's reply must be equal on Redis and Ringfort: all of it, its elements
/// in any order, or only its type.
#[derive(PartialEq, Eq)]
enum Comparability {
    Whole,
    /// Two servers' replies to the command must have the same elements, in any order.
    Parts,
    Type,
}

impl Comparability {
    fn of(command: &[u8]) -> Comparability {
        match &command.to_ascii_uppercase()[..] {
            b"RANDOMKEY" | b"HRANDFIELD" | b"TTL" | b"PTTL" | b"EXPIRETIME" | b"PEXPIRETIME"
            | b"XINFO" | b"XPENDING" | b"OBJECT" => Comparability::Type,
            b"KEYS" | b"SMEMBERS" | b"SINTER" | b"SUNION" | b"SDIFF" | b"SPOP" | b"SRANDMEMBER"
            | b"SSCAN" | b"HKEYS" | b"HVALS" | b"HGETALL" | b"HSCAN" => Comparability::Parts,
            _ => Comparability::Whole,
        }
    }
}

/// The source of a random Lua script under construction, with the KEYS and ARGV values that it
/// needs.
#[derive(Default)]
struct Body {
    text: String,
    keys: Vec<Word>,
    arguments: Vec<Word>,
}

impl Body {
    fn of_commands(random: &mut Random, commands: &mut Commands) -> Body {
        let mut body = Body::default();
        if random.one_in(12) {
            body.text.push_str("redis.setresp(3)\n");
        }
        for _ in 0..1 + random.below(5) {
            match random.below(12) {
                0 => body.use_reply(random),
                1 => body.repeat(random),
                2 if random.one_in(3) => body.text.push_str(&format!("{}\n", failure(random))),
                2 => {
                    let text = format!("all[#all + 1] = {}\n", returned(random, 3));
                    body.text.push_str(&text);
                }
                _ => {
                    for command in commands.run(random) {
                        body.command(random, &command);
                    }
                }
            }
        }
        body.text.push_str(match random.below(16) {
            0 => "return all[1]",
            1 => "return plain(all)",
            2 => "return #all",
            3 if random.one_in(4) => "return all end",
            _ => "return all",
        });
        body
    }

    /// Appends Lua code to the script that runs `command` through `redis.pcall` or `redis.call`,
    /// and adds the comparable part of its reply to the script's result.
    fn command(&mut self, random: &mut Random, command: &[Word]) {
        let mut words = vec![literal(&command[0])];
        words.extend(
            command[1..].iter().enumerate().map(|(at, word)| self.word(random, word, at == 0)),
        );
        let mut words = words.join(", ");
        if random.one_in(12) {
            words = format!("unpack({{{words}}})");
        }
        // With `redis.call`, an error aborts the script but keeps its writes. XGROUP never uses it,
        // because all consumers must be created.
        let raises = random.one_in(12) && !command[0].eq_ignore_ascii_case(b"XGROUP");
        let call = format!("redis.{}({words})", if raises { "call" } else { "pcall" });
        let has_resp3 = self.text.starts_with("redis.setresp(3)");
        let line = match Comparability::of(&command[0]) {
            Comparability::Type => format!("type({call})"),
            Comparability::Parts => format!("plain({call})"),
            Comparability::Whole if has_resp3 => format!("plain({call})"),
            Comparability::Whole => call,
        };
        self.text.push_str(&format!("all[#all + 1] = {line}\n"));
    }

    /// Returns a Lua expression for the command argument `word`: a literal, a concatenation, or a
    /// new element of ARGV or, only if `is_key` is set, of KEYS.
    fn word(&mut self, random: &mut Random, word: &Word, is_key: bool) -> String {
        let text = String::from_utf8_lossy(word);
        let number = text.parse::<i64>().ok().filter(|number| number.unsigned_abs() < 1 << 53);
        match random.below(8) {
            0..3 if is_key => {
                self.keys.push(word.clone());
                format!("KEYS[{}]", self.keys.len())
            }
            3 | 4 => {
                self.arguments.push(word.clone());
                format!("ARGV[{}]", self.arguments.len())
            }
            5 | 6 if number.is_some_and(|number| number.to_string() == text) => text.into_owned(),
            7 => {
                let (left, right) = word.split_at(random.below(word.len() + 1));
                format!("{} .. {}", literal(left), literal(right))
            }
            _ => literal(word),
        }
    }

    /// Adds a random key to KEYS and returns the Lua expression for it.
    fn key(&mut self, random: &mut Random) -> String {
        self.keys.push(key(random));
        format!("KEYS[{}]", self.keys.len())
    }

    /// Appends random Lua code to the script, which usually passes one command's reply to another
    /// command.
    fn use_reply(&mut self, random: &mut Random) {
        let (one, other) = (self.key(random), literal(&key(random)));
        self.text.push_str(&match random.below(4) {
            0 => format!(
                "local got = redis.pcall('GET', {one}) if type(got) == 'string' then \
                 all[#all + 1] = redis.pcall('APPEND', {other}, got:sub(1, 5) .. #got) end\n"
            ),
            1 => format!(
                "local got = redis.pcall('LRANGE', {one}, 0, 9) for _, element in ipairs(got) do \
                 all[#all + 1] = redis.pcall('RPUSH', {other}, element .. '!') end\n"
            ),
            2 => format!(
                "all[#all + 1] = redis.pcall('SET', {one}, 5) \
                 all[#all + 1] = redis.call('INCRBY', {one}, redis.call('INCR', {one}) / 2)\n"
            ),
            _ => {
                format!("all[#all + 1] = redis.pcall('EXISTS', {other}, {one}, 'key:' .. 1 + 1)\n")
            }
        });
    }

    fn repeat(&mut self, random: &mut Random) {
        let (key, times) = (self.key(random), random.below(40));
        let body = *random.pick(&[
            "redis.pcall('RPUSH', key, number, number / 2, 'x' .. number / 4)",
            "redis.pcall('HSET', 'h', number, number * 1000000)",
            "redis.pcall('ZADD', key, number / 4, 'member' .. number % 7)",
            "redis.pcall('SET', 'key:' .. number % 3, number)",
            "redis.pcall('INCR', key)",
            "redis.pcall('SADD', 'set', -number, 'member:' .. number)",
        ]);
        let line =
            format!("for number = 1, {times} do local key = {key} all[#all + 1] = {body} end\n");
        self.text.push_str(&line);
    }

    /// Builds a `command` such as EVAL, EVALSHA or FCALL with the collected keys and arguments.
    /// `script` is the source, SHA1 or function name. The key count is occasionally invalid.
    fn call(self, random: &mut Random, command: &str, script: Word) -> Vec<Word> {
        let count = match random.below(60) {
            0 => random.pick(&["-1", "x", "", "1000", "1.0"]).to_string(),
            _ => self.keys.len().to_string(),
        };
        let mut words = words![cased(random, command), script, count];
        words.extend(self.keys.into_iter().chain(self.arguments));
        words
    }
}

/// Returns the script argument `word` without spaces and non-printable bytes. Any command may
/// receive the argument, and Redis cuts it at a NUL byte when an error quotes it.
fn readable(mut word: Word) -> Word {
    word.retain(u8::is_ascii_graphic);
    word
}

/// Formats arbitrary bytes as a Lua string literal.
fn literal(bytes: &[u8]) -> String {
    let mut text = String::from("\"");
    for byte in bytes {
        match byte {
            b'"' | b'\\' => text.extend(['\\', *byte as char]),
            b' '..=b'~' => text.push(*byte as char),
            _ => text.push_str(&format!("\\{byte:03}")),
        }
    }
    text.push('"');
    text
}

/// Returns a Lua statement that usually raises an error.
fn failure(random: &mut Random) -> &'static str {
    random.pick::<&str>(&[
        "error('it failed')",
        "error('it failed', 0)",
        "error('it failed', 2)",
        "error({err = 'MINE it failed'})",
        "error({err = 'failed'})",
        "error()",
        "error(5)",
        "error(redis.error_reply('MINE it failed'))",
        "error(redis.pcall('GET'))",
        "local nothing = nil; nothing.field = 1",
        "all[#all + 1] = 1 + {}",
        "all[#all + 1] = 'x' .. nil",
        "unheard_of()",
        "unheard_of = 1",
        "redis.call()",
        "redis.call('GET', {})",
        "redis.call('GET', nil)",
        "redis.call('GET', true)",
        "redis.call('NOSUCH', 1)",
        "redis.call('GET')",
        "redis.call('EVAL', 'return 1', 0)",
        "redis.call('SUBSCRIBE', 'x')",
        "redis.setresp(4)",
        "redis.unheard_of()",
        "redis.call = 1",
        "table.insert = 1",
        "_G.x = 1",
        "string.rep()",
        "all[#all + 1] = ('x'):rep(-1):unheard_of()",
        "all[#all + 1] = plain({pcall(redis.call, 'GET')})",
        "all[#all + 1] = plain({pcall(redis.call, 'LPUSH', 'a', 1)})",
        "all[#all + 1] = plain(redis.pcall('GET'))",
        "all[#all + 1] = plain({pcall(error, {err = 'MINE'})})",
        "all[#all + 1] = plain({xpcall(function() error('x') end, function(text) return text end)})",
    ])
}

/// Returns a Lua expression for a script's return value, including reply tables such as
/// `{ok = ...}`.
fn returned(random: &mut Random, depth: usize) -> String {
    match random.below(16) {
        0 => "{ok = 'FINE'}".to_owned(),
        1 => "{err = 'MINE of my own'}".to_owned(),
        2 => format!(
            "redis.error_reply({})",
            random.pick(&["'one'", "'-one'", "'TWO words'", "'-TWO words'", "''", "1"])
        ),
        3 => format!("redis.status_reply({})", random.pick(&["'one'", "'TWO words'", "''", "1"])),
        4 => format!("{{double = {}}}", quarters(random)),
        5 => "{big_number = '1234567890123456789012345678901234567890'}".to_owned(),
        6 => "{verbatim_string = {format = 'txt', string = 'a text'}}".to_owned(),
        7 => format!("{{map = {{name = {}}}}}", returned(random, 0)),
        8 => "{set = {[7] = true}}".to_owned(),
        9 => format!("redis.sha1hex({})", literal(&value(random))),
        10 | 11 if depth > 0 => {
            let parts: Vec<String> =
                (0..random.below(5)).map(|_| returned(random, depth - 1)).collect();
            format!("{{{}}}", parts.join(", "))
        }
        _ => any_value(random, depth),
    }
}

fn number(random: &mut Random) -> String {
    match random.below(8) {
        0 => random
            .pick(&[
                "1e15", "1e14", "-1e100", "2^31", "2^32 - 1", "2^53", "-2^63", "2^64", "0.1",
                "1 / 3", "-0.0",
            ])
            .to_string(),
        1 => quarters(random),
        2 => random.between(-5_000_000_000, 5_000_000_000).to_string(),
        _ => random.between(-300, 300).to_string(),
    }
}

fn quarters(random: &mut Random) -> String {
    (random.between(-1000, 1000) as f64 / 4.0).to_string()
}

fn any_value(random: &mut Random, depth: usize) -> String {
    match random.below(if depth > 0 { 12 } else { 8 }) {
        0 => random.pick(&["true", "false", "nil"]).to_string(),
        1..4 => number(random),
        4..8 => short_text(random),
        8 => format!(
            "{{[{}] = {}}}",
            random.pick(&["'name'", "1", "2", "3", "0.5", "true"]),
            any_value(random, depth - 1)
        ),
        _ => {
            let parts: Vec<String> =
                (0..random.below(5)).map(|_| any_value(random, depth - 1)).collect();
            format!("{{{}}}", parts.join(", "))
        }
    }
}

fn short_text(random: &mut Random) -> String {
    let mut text = match random.below(4) {
        0 => random
            .pick(&[
                "hello world",
                "key = value",
                "",
                "a.b.c",
                "  x  ",
                "12abc34",
                "%d",
                "THE (quick) [fox]",
            ])
            .as_bytes()
            .to_vec(),
        _ => value(random),
    };
    text.truncate(60);
    literal(&text)
}

/// Returns a random Lua expression that exercises the language or a library, such as `string`,
/// `cjson`, `cmsgpack`, `struct` or `bit`, and calls no Redis commands.
fn computation(random: &mut Random) -> String {
    let text = short_text(random);
    let (one, other) = (number(random), number(random));
    let small = random.between(-6, 12);
    match random.below(31) {
        0 | 1 => format!("cjson.encode({})", any_value(random, 4)),
        2 => format!("cjson.decode(cjson.encode({}))", any_value(random, 4)),
        3 | 4 => format!("cjson.decode({})", literal(json(random, 3).as_bytes())),
        5 => format!("cmsgpack.pack({}, {})", any_value(random, 4), any_value(random, 1)),
        6 => format!(
            "cmsgpack.unpack(cmsgpack.pack({}, {}))",
            any_value(random, 4),
            any_value(random, 1)
        ),
        7 => {
            let length = random.below(12);
            format!("cmsgpack.unpack({})", literal(&random.bytes(length)))
        }
        8 => {
            let name = random.pick(&["unpack_one", "unpack_limit"]).to_string();
            format!("cmsgpack.{name}(cmsgpack.pack({one}, {text}, {{1, 2}}), {small})")
        }
        9 | 10 => {
            let (format, values) = packing(random);
            format!("struct.pack({format}{values})")
        }
        11 => {
            let (format, values) = packing(random);
            format!("struct.unpack({format}, struct.pack({format}{values}))")
        }
        12 => format!("struct.unpack({}, {text}, {small})", packing(random).0),
        13 => format!("struct.size({})", packing(random).0),
        14 => {
            let name = *random.pick(&[
                "band", "bor", "bxor", "lshift", "rshift", "arshift", "rol", "ror", "tohex",
            ]);
            format!("bit.{name}({one}, {other})")
        }
        15 => format!("bit.{}({one})", random.pick(&["tobit", "bnot", "bswap", "tohex"])),
        16 | 17 => {
            let with = random.pick(&[
                "'<%0>'",
                "'%1-'",
                "'%%'",
                "{a = 'A', b = false}",
                "string.upper",
                "'%9'",
                "''",
            ]);
            let count = if random.one_in(3) { format!(", {small}") } else { String::new() };
            format!("({text}):gsub({}, {with}{count})", pattern(random))
        }
        18 => format!("({text}):{}({}, {small})", random.pick(&["find", "match"]), pattern(random)),
        19 | 20 => {
            let format = *random.pick(&[
                "%d",
                "%5d|%-5d",
                "%05.1f",
                "%g",
                "%.3e",
                "%x",
                "%X",
                "%o",
                "%c",
                "%s",
                "%10s|%-10s",
                "%.3s",
                "%q",
                "%i%%",
                "%u",
                "%+d",
                "%#x",
                "%y",
                "%",
            ]);
            let value = if random.one_in(2) { text } else { one };
            format!("string.format('{format}', {value}, {value})")
        }
        21 => {
            let call = *random.pick(&[
                "sub(2, -2)",
                "byte(1, 5)",
                "reverse()",
                "upper()",
                "lower()",
                "len()",
                "rep(3)",
                "sub(-3)",
                "byte(-1)",
            ]);
            format!("({text}):{call}")
        }
        22 => format!("tostring({one}), tonumber({text}), tonumber({text}, 16), {one} .. ''"),
        23 => format!(
            "math.{}({one}, {other})",
            random.pick(&["floor", "ceil", "max", "min", "fmod", "abs", "modf", "sqrt", "frexp"])
        ),
        24 => format!("table.concat({}, {text})", any_value(random, 2)),
        25 => format!("unpack({{1, {text}, nil, 4}}, {small}, {})", any_value(random, 0)),
        26 => {
            let position = random.pick(&["1.9", "'2'", "'x'", "nil", "7", "-1"]);
            let position = if random.one_in(2) { position } else { &*small.to_string() };
            format!("(function(t) table.insert(t, {position}, {text}) return t end)({{1, 2, 3}})")
        }
        27 => called(random, &["unpack", "xpcall", "coroutine.create"]),
        28 => called(random, &["coroutine.resume", "coroutine.wrap", "coroutine.status"]),
        29 => {
            let function = random.pick(RAISING);
            let handler = random.pick(RAISING);
            format!("xpcall({function}, {handler})")
        }
        30 => {
            let function = random.pick(RAISING);
            let once = format!("coroutine.resume(c, {one}, {text})");
            format!(
                "(function(c) return {{{once}}}, coroutine.status(c), {{{once}}}, {{{once}}} end)(\
                 coroutine.create(function(...) coroutine.yield(...) return {function}(...) end))"
            )
        }
        _ => format!(
            "{one} % {other}, {one} < {other}, {one} == {other}, #{text}, {text} < {}",
            short_text(random)
        ),
    }
}

/// Lua source snippets that generated scripts use as functions for `xpcall` and coroutines. Most
/// raise an error when they are called.
const RAISING: &[&str] = &[
    "(function(...) return ... end)",
    "(function() error('x') end)",
    "(function() error({5}) end)",
    "(function() error() end)",
    "(function() error('x', 2) end)",
    "(function(...) return pcall(coroutine.wrap(function(...) error(...) end), ...) end)",
    "(function() coroutine.wrap(function() error('x') end)() end)",
    "(function() return coroutine.status(coroutine.running()) end)",
    "type",
    "error",
    "5",
];

/// Returns Lua source that calls a random one of the functions in `names`, with mostly invalid
/// arguments, and yields the type of its result.
fn called(random: &mut Random, names: &[&str]) -> String {
    let name = *random.pick(names);
    let arguments: Vec<String> = (0..random.below(4)).map(|_| any_value(random, 1)).collect();
    format!("type({name}({}))", arguments.join(", "))
}

fn pattern(random: &mut Random) -> String {
    let parts = [
        ".", "%a", "%d+", "[a-c]", "[^a-c]*", "(%w+)", "()", "%s*", "^", "$", "a-", "b?", "%b()",
        "%f[%w]", "(a)(.-)", "%1", "%p", "[%d%.]", "x", "%", "[", "(",
    ];
    // The last three parts are malformed patterns on their own.
    let usable = if random.one_in(6) { parts.len() } else { parts.len() - 3 };
    let count = 1 + random.below(3);
    let pattern: String = (0..count).map(|_| *random.pick(&parts[..usable])).collect();
    literal(pattern.as_bytes())
}

/// Returns two pieces of Lua source: a quoted random `struct.pack` format, and matching values,
/// each preceded by a comma.
fn packing(random: &mut Random) -> (String, String) {
    let (mut format, mut values) = (String::new(), String::new());
    for _ in 0..1 + random.below(4) {
        format.push_str(random.pick::<&str>(&["", "", "", ">", "<", "!", "!4", "=", " "]));
        let part = *random.pick(&[
            "b", "B", "h", "H", "i", "I", "l", "L", "i3", "I8", "f", "d", "s", "c4", "x", "c0",
            "T", "i33", "z",
        ]);
        format.push_str(part);
        let value = match part {
            "s" | "c4" => format!("{} .. 'four'", short_text(random)),
            "x" => continue,
            "f" | "d" => quarters(random),
            _ => random.between(-70_000, 70_000).to_string(),
        };
        values.push_str(&format!(", {value}"));
    }
    (format!("'{format}'"), values)
}

/// Returns random JSON text, occasionally malformed.
fn json(random: &mut Random, depth: usize) -> String {
    match random.below(if depth > 0 { 16 } else { 10 }) {
        0 => random.pick(&["true", "false", "null"]).to_string(),
        1..4 => random
            .pick(&["0", "-1", "1.5", "1e3", "12345678901234567890", "0.1", "-0", "1E-2"])
            .to_string(),
        4..7 => random
            .pick(&["\"\"", "\"text\"", "\"\\u00e9\\n\\\"\"", "\"\\ud83d\\ude00\"", "\" \\/ \""])
            .to_string(),
        7 if random.one_in(3) => random
            .pick(&[
                "nul",
                "\"open",
                "\"\\x\"",
                "[1,",
                "{\"a\"}",
                "01",
                "1 2",
                "\"\\ud83d\"",
                "-",
                "",
                "NaN",
                "0x1F",
                "'x'",
                "[1 2]",
                "{1:2}",
            ])
            .to_string(),
        7..10 => format!(" {} ", random.between(-99, 99)),
        10..13 => {
            let parts: Vec<String> =
                (0..random.below(4)).map(|_| json(random, depth - 1)).collect();
            format!("[{}]", parts.join(","))
        }
        _ => {
            let parts: Vec<String> = (0..random.below(4))
                .map(|at| format!("\"{at}\": {}", json(random, depth - 1)))
                .collect();
            format!("{{{}}}", parts.join(", "))
        }
    }
}
