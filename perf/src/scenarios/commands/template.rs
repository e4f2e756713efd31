//! The template language of the workload table, and its expansion into RESP commands. No IO.
//!
//! Words are separated by spaces and commands by semicolons. Backticks quote a word that contains
//! spaces. Every number below is multiplied by `--scale`, unless it is preceded by `=`.
//!
//! | syntax | expands to |
//! | --- | --- |
//! | `100: SET k<n> v` | the command 100 times, with `<n>` counting from 0 |
//! | `[100: f<i> v]` | the words 100 times, with `<i>` counting from 0 |
//! | `<100>` | the number |
//! | `<r100>` | a random number below 100, drawn for each occurrence |
//! | `<k100>` | a random number below 100, drawn once per request |
//! | `<v100>` | 100 bytes of random letters |
//! | `<j100>` | a JSON document of about 100 bytes |
//! | `<c>` | the number of the connection, for keys that no other connection may touch |
//! | `<reply>` | the last bulk string that the set-up returned, such as a script's digest |
//! | `<received>` | the number of replies that a blocked client has received, for a stream ID |

use super::document::document;
use crate::client::encode_command;
use crate::error::Failure;
use crate::generator::Random;

/// A parsed sequence of commands, with the scale applied.
pub struct Template {
    commands: Vec<Repeated<Repeated<Word>>>,
}

struct Repeated<T> {
    times: u64,
    items: Vec<T>,
}

type Word = Vec<Piece>;

enum Piece {
    Text(Vec<u8>),
    Random { bound: u64 },
    RandomPerRequest { bound: u64 },
    CommandIndex,
    WordIndex,
    Connection,
    SetupReply,
    Received,
}

/// The values of the placeholders that do not come from the template itself.
pub struct Bindings<'a> {
    pub connection: u64,
    pub setup_reply: &'a [u8],
    /// The number of replies that the connection has received to its blocking command.
    pub received: u64,
    pub random: Random,
}

impl<'a> Bindings<'a> {
    /// The random numbers depend only on `connection`, so all servers receive the same requests.
    pub fn new(connection: u64, setup_reply: &'a [u8]) -> Self {
        let random = Random::new((connection + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        Bindings { connection, setup_reply, received: 0, random }
    }
}

impl Template {
    pub fn parse(text: &str, scale: u64) -> Result<Template, Failure> {
        let commands = split_unquoted(text, ';').map(|command| parse_command(command, scale));
        let commands = commands.collect::<Option<_>>();
        let commands =
            commands.ok_or_else(|| Failure::Setup(format!("invalid template: {text}")))?;
        Ok(Template { commands })
    }

    /// The number of commands in one expansion.
    pub fn command_count(&self) -> u64 {
        self.commands.iter().map(|command| command.times).sum()
    }

    /// Returns whether two expansions for the same connection can differ.
    pub fn is_random(&self) -> bool {
        let words = self.commands.iter().flat_map(|it| &it.items).flat_map(|it| &it.items);
        words
            .flatten()
            .any(|it| matches!(it, Piece::Random { .. } | Piece::RandomPerRequest { .. }))
    }

    /// Appends one expansion of all commands to `out`.
    pub fn expand(&self, bindings: &mut Bindings, out: &mut Vec<u8>) {
        let request_number = bindings.random.below(u64::from(u32::MAX));
        let (mut bytes, mut ends) = (Vec::new(), Vec::new());
        for command in &self.commands {
            for command_index in 0..command.times {
                bytes.clear();
                ends.clear();
                ends.push(0);
                for (word_index, word) in command.items.iter().flat_map(Repeated::iter) {
                    for piece in word {
                        let number = match piece {
                            Piece::Text(text) => {
                                bytes.extend_from_slice(text);
                                continue;
                            }
                            Piece::SetupReply => {
                                bytes.extend_from_slice(bindings.setup_reply);
                                continue;
                            }
                            Piece::Random { bound } => bindings.random.below(*bound),
                            Piece::RandomPerRequest { bound } => request_number % bound,
                            Piece::CommandIndex => command_index,
                            Piece::WordIndex => word_index,
                            Piece::Connection => bindings.connection,
                            Piece::Received => bindings.received,
                        };
                        bytes.extend_from_slice(number.to_string().as_bytes());
                    }
                    ends.push(bytes.len());
                }
                let words: Vec<_> = ends.windows(2).map(|it| &bytes[it[0]..it[1]]).collect();
                encode_command(out, &words);
            }
        }
    }
}

impl<T> Repeated<T> {
    /// Yields each item of each repetition, with the number of the repetition.
    fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        (0..self.times).flat_map(|index| self.items.iter().map(move |item| (index, item)))
    }
}

/// Splits `text` at each `separator` outside backticks, and omits blank parts.
fn split_unquoted(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let parts = text.split(move |character| {
        is_quoted ^= character == '`';
        character == separator && !is_quoted
    });
    parts.map(str::trim).filter(|part| !part.is_empty())
}

fn parse_command(text: &str, scale: u64) -> Option<Repeated<Repeated<Word>>> {
    let count = |word: &str| parse_size(word.strip_suffix(':')?, scale);
    let mut words = split_unquoted(text, ' ').peekable();
    let is_count = |word: &&str| word.ends_with(':') && !word.starts_with('[');
    let times = words.next_if(is_count).map_or(Some(1), count)?;
    let mut groups = Vec::new();
    while let Some(word) = words.next() {
        let Some(head) = word.strip_prefix('[') else {
            groups.push(Repeated { times: 1, items: vec![parse_word(word, scale)?] });
            continue;
        };
        let mut items = Vec::new();
        loop {
            let word = words.next()?;
            let last = word.strip_suffix(']');
            items.push(parse_word(last.unwrap_or(word), scale)?);
            if last.is_some() {
                break;
            }
        }
        groups.push(Repeated { times: count(head)?, items });
    }
    Some(Repeated { times, items: groups })
}

fn parse_word(word: &str, scale: u64) -> Option<Word> {
    let mut rest = word.strip_prefix('`').map_or(Some(word), |it| it.strip_suffix('`'))?;
    let mut pieces = Vec::new();
    while let Some((text, tail)) = rest.split_once('<') {
        let (placeholder, tail) = tail.split_once('>')?;
        pieces.extend([Piece::Text(text.into()), parse_placeholder(placeholder, scale)?]);
        rest = tail;
    }
    pieces.push(Piece::Text(rest.into()));
    Some(pieces)
}

fn parse_placeholder(text: &str, scale: u64) -> Option<Piece> {
    Some(match text.split_at_checked(1)? {
        ("n", "") => Piece::CommandIndex,
        ("i", "") => Piece::WordIndex,
        ("c", "") => Piece::Connection,
        ("j", size) => Piece::Text(document(parse_size(size, scale)? as usize, 0).into()),
        _ if text == "reply" => Piece::SetupReply,
        _ if text == "received" => Piece::Received,
        ("r", size) => Piece::Random { bound: parse_size(size, scale)? },
        ("k", size) => Piece::RandomPerRequest { bound: parse_size(size, scale)? },
        ("v", size) => {
            let mut random = Random::new(0x2545_f491_4f6c_dd1d);
            let letters = (0..parse_size(size, scale)?).map(|_| b'a' + random.below(26) as u8);
            Piece::Text(letters.collect())
        }
        _ => Piece::Text(parse_size(text, scale)?.to_string().into()),
    })
}

/// Parses a positive number, and multiplies it by `scale` unless it is preceded by `=`.
pub fn parse_size(text: &str, scale: u64) -> Option<u64> {
    let (digits, factor) = text.strip_prefix('=').map_or((text, scale), |digits| (digits, 1));
    digits.parse::<u64>().ok()?.checked_mul(factor).filter(|size| *size > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the words of the expansion, with `|` between commands.
    fn expand(text: &str, scale: u64) -> String {
        let (template, mut out) = (Template::parse(text, scale).unwrap(), Vec::new());
        template.expand(&mut Bindings::new(7, b"digest"), &mut out);
        let out = String::from_utf8(out).unwrap();
        let lines = out.lines().skip(1).filter(|line| !line.starts_with('$'));
        let words: Vec<_> = lines.map(|it| if it.starts_with('*') { "|" } else { it }).collect();
        let commands = words.iter().filter(|word| **word == "|").count() + 1;
        assert_eq!(template.command_count(), commands as u64);
        words.join(" ")
    }

    #[test]
    fn commands_and_words_are_repeated() {
        assert_eq!(
            expand("2: HSET h<n> [2: f<i> v]; PING", 1),
            "HSET h0 f0 v f1 v | HSET h1 f0 v f1 v | PING"
        );
    }

    #[test]
    fn scale_multiplies_all_but_fixed_numbers() {
        assert_eq!(expand("1: X <5> <=5> [1: a] [=1: b]", 2), "X 10 5 a a b | X 10 5 a a b");
        assert_eq!(expand("<v16>", 10).len(), 160);
        assert_eq!(expand("<v=16>", 10).len(), 16);
    }

    #[test]
    fn quoted_words_keep_separators_and_expand_placeholders() {
        assert_eq!(expand("EVAL `a;  b[<c>]` <reply> >", 1), "EVAL a;  b[7] digest >");
    }

    #[test]
    fn received_is_not_a_random_number() {
        assert_eq!(expand("XREAD 1-<received>", 1), "XREAD 1-0");
    }

    #[test]
    fn random_numbers_are_drawn_per_occurrence_or_per_request() {
        let distinct = |text| {
            let numbers = expand(text, 1);
            let mut numbers: Vec<u64> = numbers.split(' ').map(|it| it.parse().unwrap()).collect();
            numbers.sort_unstable();
            numbers.dedup();
            numbers
        };
        assert_eq!(distinct("[100: <r3>]"), [0, 1, 2]);
        assert_eq!(distinct("[100: <k1000>]").len(), 1);
    }

    #[test]
    fn malformed_templates_are_rejected() {
        for text in ["GET <x>", "GET <r0>", "GET <r1", "GET <>", "X [2: a", "x: GET", "EVAL `a"] {
            assert!(Template::parse(text, 1).is_err(), "{text}");
        }
    }
}
