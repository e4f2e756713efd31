//! Decides from a script's source whether it uses only its declared keys.
//!
//! A proxy migrates a script's declared keys before it runs the script in a moving slot. Any other
//! key would be missing at the target, and a new key of that name would replace the old one. So only
//! the usual ways to name a declared key are accepted: `KEYS[…]`, and a local that holds nothing else.

use ringfort_commands::table::{Command, Flags, lookup};
use ringfort_server::outgoing::encoded;

use super::answer::each_command;

/// A name, a number, a string with its quotes, or one byte of an operator.
type Token<'s> = &'s [u8];

/// The name of a local variable, and the tokens of its initial value.
type Local<'t, 's> = (Token<'s>, &'t [Token<'s>]);

/// What stands for a declared key, and for any other value, in a command that a script calls.
const DECLARED: &[u8] = b"\0declared";
const UNKNOWN: &[u8] = b"\0unknown";

/// Returns `false` if the script may use other keys than those in `KEYS`.
pub fn uses_only_declared_keys(source: &[u8]) -> bool {
    let Some(tokens) = tokens_of(source) else { return false };
    let locals = locals_of(&tokens);
    let is_call =
        |value: &[Token]| matches!(value, [b"redis" | b"server", b".", b"call" | b"pcall"]);
    let aliases: Vec<Token> =
        locals.iter().filter(|(_, value)| is_call(value)).map(|(name, _)| *name).collect();
    let mut calls = Vec::new();
    let mut mentions = 0;
    for at in 0..tokens.len() {
        let after_function = match &tokens[at..] {
            [b".", b"call" | b"pcall", rest @ ..] => rest,
            [name, rest @ ..] if aliases.contains(name) => rest,
            [b"redis" | b"server", b"[", ..] | [b"_G" | b"getfenv" | b"loadstring", ..] => {
                return false;
            }
            [b"KEYS", ..] if !only_reads_keys(&tokens, at) => return false,
            _ => continue,
        };
        match arguments_of(after_function) {
            Some(arguments) => calls.push(arguments),
            None => mentions += 1,
        }
    }
    // `local name = redis.call` has two. Any other could pass the function on, to be called unseen.
    if mentions != 2 * aliases.len() {
        return false;
    }
    let keys = names_of_keys(&tokens, &locals, &calls);
    calls.iter().all(|arguments| {
        let words: Vec<_> = arguments.iter().map(|argument| word_of(argument, &keys)).collect();
        // The number of arguments does not matter here, and is unknown after `unpack(ARGV)`.
        if let Some(spec) = lookup(words[0])
            && let Some(position) = spec.only_key()
            && !spec.flags.contains(Flags::PATTERN_KEYS)
        {
            return words.get(position) == Some(&DECLARED);
        }
        let mut is_declared = false;
        each_command(&encoded(words.iter().copied()), |command| {
            is_declared = has_only_declared_keys(&command)
        });
        is_declared
    })
}

/// Whether the token `KEYS` at `at` is used in a way that cannot change or replace that table. An
/// alias or a parameter of that name could put any key there.
fn only_reads_keys(tokens: &[Token], at: usize) -> bool {
    let (before, rest) = tokens.split_at(at);
    match (before, rest) {
        (_, [_, b"[", ..]) => !starts_assignment(rest),
        ([.., b"#"], _) => true,
        ([.., function @ (b"ipairs" | b"pairs" | b"unpack" | b"getn"), b"("], _) => {
            is_only_called(tokens, function)
        }
        _ => false,
    }
}

/// Whether `tokens` start with the targets of an assignment, as in `a[1], b = …`.
fn starts_assignment(mut tokens: &[Token]) -> bool {
    loop {
        match &tokens[term_len(tokens)..] {
            [b",", others @ ..] => tokens = others,
            [b"=", next, ..] => return *next != b"=",
            _ => return false,
        }
    }
}

/// Whether the script only calls the global `function`, and so cannot have redefined it.
fn is_only_called(tokens: &[Token], function: Token) -> bool {
    let is_other_use =
        |three: &[Token]| three[1] == function && (three[0] == b"function" || three[2] != b"(");
    !tokens.windows(3).any(is_other_use)
}

/// Returns `None` for a source with long strings or long comments, which could hide or fake code.
fn tokens_of(source: &[u8]) -> Option<Vec<Token<'_>>> {
    if source.windows(2).any(|pair| matches!(pair, b"[[" | b"[=")) {
        return None;
    }
    let mut tokens = Vec::new();
    let mut rest = source.trim_ascii_start();
    while !rest.is_empty() {
        let len = match rest {
            [b'-', b'-', ..] => {
                rest.iter().take_while(|byte| !matches!(byte, b'\r' | b'\n')).count()
            }
            [b'"' | b'\'', ..] => string_len(rest)?,
            _ => rest.iter().take_while(|byte| is_in_name(**byte)).count().max(1),
        };
        if !rest.starts_with(b"--") {
            tokens.push(&rest[..len]);
        }
        rest = rest[len..].trim_ascii_start();
    }
    Some(tokens)
}

fn is_in_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// Returns the length of the string that `text` starts with, including its quotes.
fn string_len(text: &[u8]) -> Option<usize> {
    let mut at = 1;
    while *text.get(at)? != text[0] {
        at += if text[at] == b'\\' { 2 } else { 1 };
    }
    Some(at + 1)
}

/// Returns the tokens of each argument, or `None` if `tokens` do not start with a list of them.
fn arguments_of<'t, 's>(tokens: &'t [Token<'s>]) -> Option<Vec<&'t [Token<'s>]>> {
    let [b"(", rest @ ..] = tokens else { return None };
    let mut arguments = Vec::new();
    let mut start = 0;
    let mut depth = 0;
    for (at, token) in rest.iter().enumerate() {
        match *token {
            b"," | b")" if depth == 0 => {
                arguments.push(&rest[start..at]);
                start = at + 1;
                if *token == b")" {
                    return Some(arguments);
                }
            }
            b"(" | b"[" | b"{" => depth += 1,
            b")" | b"]" | b"}" => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Returns the tokens after `KEYS[…]`, if `tokens` start with that.
fn after_key<'t, 's>(tokens: &'t [Token<'s>]) -> Option<&'t [Token<'s>]> {
    let [b"KEYS", b"[", rest @ ..] = tokens else { return None };
    let end = rest.iter().position(|token| *token == b"]")?;
    Some(&rest[end + 1..])
}

/// Returns what each `local a, b = x, y` defines, up to its first value that is more than a term.
fn locals_of<'t, 's>(tokens: &'t [Token<'s>]) -> Vec<Local<'t, 's>> {
    let mut locals = Vec::new();
    for at in 0..tokens.len() {
        let [b"local", list @ ..] = &tokens[at..] else { continue };
        let commas = list.chunks(2).take_while(|pair| matches!(pair, [_, b","])).count();
        let Some((names, [b"=", values @ ..])) = list.split_at_checked(2 * commas + 1) else {
            continue;
        };
        let mut values = values;
        for name in names.iter().step_by(2) {
            let Some((value, rest)) = values.split_at_checked(term_len(values)) else { break };
            let has_ended = match rest {
                [] | [b"," | b";", ..] => true,
                [b"and" | b"or", ..] => false,
                [next, ..] => is_in_name(next[0]),
            };
            if has_ended {
                locals.push((*name, value));
            }
            let [b",", others @ ..] = rest else { break };
            values = others;
        }
    }
    locals
}

/// Returns the number of tokens in a leading name or literal, with its fields, indexes and calls.
fn term_len(tokens: &[Token]) -> usize {
    let mut depth = 0;
    for (at, token) in tokens.iter().enumerate() {
        match *token {
            b"(" | b"[" | b"{" => depth += 1,
            b")" | b"]" | b"}" if depth > 0 => depth -= 1,
            b"." => {}
            _ if depth > 0 || at == 0 || tokens[at - 1] == b"." => {}
            _ => return at,
        }
    }
    tokens.len()
}

/// Returns the names that are defined as `KEYS[…]` or by a loop over `KEYS`, and that otherwise
/// appear only as whole arguments of `calls`. So nothing else can be assigned to them.
fn names_of_keys<'s>(
    tokens: &[Token<'s>],
    locals: &[Local<'_, 's>],
    calls: &[Vec<&[Token<'s>]>],
) -> Vec<Token<'s>> {
    let with_keys = locals.iter().filter(|(_, value)| matches!(after_key(value), Some([])));
    let mut defined: Vec<Token<'s>> = with_keys.map(|(name, _)| *name).collect();
    for head in tokens.windows(10) {
        if let [b"for", _, b",", name, b"in", b"ipairs" | b"pairs", b"(", b"KEYS", b")", b"do"] =
            head
        {
            defined.push(*name);
        }
    }
    let is_only_passed = |name: &Token<'s>| {
        let count = |tokens: &[Token<'s>]| tokens.iter().filter(|token| *token == name).count();
        let arguments = calls.iter().flatten().filter(|argument| ***argument == [*name]).count();
        count(tokens) == count(&defined) + arguments
    };
    defined.iter().copied().filter(is_only_passed).collect()
}

fn word_of<'s>(argument: &[Token<'s>], locals: &[Token<'s>]) -> &'s [u8] {
    match *argument {
        [b"unpack", b"(", b"KEYS", b")"] => DECLARED,
        [[b'"' | b'\'', text @ .., _]] => text,
        [number @ [b'0'..=b'9', ..]] => number,
        [name] if locals.contains(&name) => DECLARED,
        _ if matches!(after_key(argument), Some([])) => DECLARED,
        _ => UNKNOWN,
    }
}

fn has_only_declared_keys(command: &Command) -> bool {
    if matches!(command.spec.name, "time" | "ping" | "publish" | "spublish") {
        return true;
    }
    // With several keys, an unknown value can be a count or a keyword that makes others keys.
    let is_ambiguous =
        command.spec.only_key().is_none() && command.args.iter().any(|word| word == UNKNOWN);
    !is_ambiguous
        && !command.has_pattern_keys()
        && command.keys().next().is_some()
        && command.keys().all(|key| key == DECLARED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_ways_to_name_a_declared_key_are_accepted() {
        for source in [
            "return 1",
            "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end",
            "local key = KEYS[1] -- it's a counter\nreturn redis.pcall(\"INCRBY\", key, f(1, 2))",
            "for i = 1, #KEYS do redis.call('SET', KEYS[i], 'a\\'' .. i) end redis.call('TIME')",
            "return redis.call('MGET', unpack(KEYS))",
            "local key, n = KEYS[1], ARGV[1] return redis.call('INCRBY', key, n)",
            "local n, key = tonumber(ARGV[1]), KEYS[1] return redis.call('INCRBY', key, n)",
            "for i, key in ipairs(KEYS) do redis.call('GET', key) end \
             for _, key in pairs(KEYS) do redis.call('DEL', key) end",
            "redis.call('HSET', KEYS[1], unpack(ARGV))",
            "local a, b = KEYS[1], KEYS[2] local n = 1 redis.call('RENAME', a, b)",
            "if KEYS[1] == KEYS[2] then return {KEYS[1], #KEYS} end",
            "local rcall = redis.call return rcall('GET', KEYS[1])",
        ] {
            assert!(uses_only_declared_keys(source.as_bytes()), "{source}");
        }
    }

    #[test]
    fn any_other_key_is_noticed() {
        for source in [
            "redis.call('GET', 'name')",
            "redis.call('GET', KEYS[1] .. ':id')",
            "redis.call('DEL', KEYS[1], unpack(ARGV))",
            "redis.call(ARGV[1], KEYS[1])",
            "redis.call('KEYS', '*')",
            "redis.call('SORT', KEYS[1], 'GET', 'name:*')",
            "local run = redis.call run('GET', ARGV[1])",
            "local key = KEYS[1] .. ':id' redis.call('GET', key)",
            "local key = KEYS[1] key = ARGV[1] redis.call('GET', key)",
            "KEYS[1] = ARGV[1] redis.call('GET', KEYS[1])",
            "redis.call('GET",
            "local n, key = KEYS[1], ARGV[1] redis.call('GET', key)",
            "local n, key = 1 n, other = 2, KEYS[1] redis.call('GET', key)",
            "local key = KEYS[2] or ARGV[1] redis.call('GET', key)",
            "local key = KEYS[1] for _, key in ipairs(ARGV) do redis.call('GET', key) end",
            "for key, _ in ipairs(KEYS) do redis.call('GET', key) end",
            "local KEYS = ARGV redis.call('GET', KEYS[1])",
            "redis.call('HSET', unpack(ARGV))",
            "redis.call('SORT_RO', KEYS[1], unpack(ARGV))",
            "local run = redis.call pcall(run, 'GET', ARGV[1])",
            "local keys = KEYS keys[1] = ARGV[1] redis.call('GET', KEYS[1])",
            "table.insert(KEYS, ARGV[1]) redis.call('GET', KEYS[2])",
            "local function get(KEYS) redis.call('GET', KEYS[1]) end get(ARGV)",
            "local n KEYS[1], n = ARGV[1], 1 redis.call('GET', KEYS[1])",
            "KEYS[tonumber(ARGV[2])] = ARGV[1] redis.call('GET', KEYS[1])",
            "local function unpack() return ARGV[1] end redis.call('GET', unpack(KEYS))",
            "local ipairs = f for _, key in ipairs(KEYS) do redis.call('GET', key) end",
            "local run = redis.call local other = run other('GET', ARGV[1])",
        ] {
            assert!(!uses_only_declared_keys(source.as_bytes()), "{source}");
        }
    }
}
