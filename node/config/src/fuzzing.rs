//! The entry point for fuzzing the configuration parser. It follows no path from its input.

use ringfort_resp::text::utf8::without_byte_order_mark;

use super::{ConfigSource, Loader, quote, table};

/// The directives whose paths are accessed while the configuration loads.
const PATH_DIRECTIVES: [&str; 4] = ["aclfile", "dir", "include", "logfile"];

/// The result of loading a configuration text for fuzzing: its values, and the text after CONFIG
/// REWRITE.
#[derive(Debug)]
pub struct ParsedConfig {
    /// Each directive with its value as CONFIG GET shows it, then the users as in an ACL file.
    pub values: Vec<(&'static str, Vec<u8>)>,
    /// The text as CONFIG REWRITE would leave it.
    pub rewritten: Vec<u8>,
}

/// For fuzzing: loads the configuration `text` without the lines that would access the file system,
/// and returns its values and rewritten text. The error is the message that startup would print.
pub fn parse_config(text: &[u8]) -> Result<ParsedConfig, String> {
    let lines = text.split_inclusive(|byte| *byte == b'\n').filter(|line| !names_a_path(line));
    let text = lines.collect::<Vec<_>>().concat();
    let mut loader = Loader::new();
    let read = loader.read_source(&text, ConfigSource::StandardInput, 1);
    let config = read.and_then(|_| loader.finish_dry_run()).map_err(|it| it.to_string())?.config;
    let values = table::directives().map(|directive| (directive.name, directive.show(&config)));
    let values = values.chain([("user", config.users.to_file())]).collect();
    Ok(ParsedConfig { values, rewritten: config.rewritten(&text) })
}

fn names_a_path(line: &[u8]) -> bool {
    let words = quote::split(quote::trim(without_byte_order_mark(line))).unwrap_or_default();
    words.first().is_some_and(|first| {
        PATH_DIRECTIVES.iter().any(|name| first.eq_ignore_ascii_case(name.as_bytes()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_not_followed() {
        for name in ["aclfile", " DIR", "\"\\x69nclude\"", "'logfile'", "\u{feff}include"] {
            parse_config(format!("{name} missing/file\n").as_bytes()).unwrap();
        }
    }
}
