//! FT.CONFIG, the older way to read and change the `search-*` directives.

use ringfort_config::Config;
use ringfort_resp::Reply;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;

/// The options of FT.CONFIG, each with its directive.
const OPTIONS: [(&str, &str); 2] =
    [("TIMEOUT", "search-timeout"), ("DEFAULT_DIALECT", "search-default-dialect")];

/// Returns the CONFIG SET that an FT.CONFIG SET stands for. Fails for any other subcommand, for an
/// unknown option, and unless there is exactly one value.
pub fn as_config_set(args: &Args) -> Result<OwnedArgs, Error> {
    match args.choice(2, &OPTIONS).zip(args.get(3)) {
        Some((directive, value)) if args.is(1, "set") && args.len() == 4 => {
            Ok(OwnedArgs::new([&b"CONFIG"[..], b"SET", directive.as_bytes(), value]))
        }
        _ => Err(Error::new("ERR FT.CONFIG supports GET and SET of TIMEOUT and DEFAULT_DIALECT")),
    }
}

/// Answers FT.CONFIG GET for one option, or for all with `*`. An unknown option gives an empty
/// reply.
pub fn write(reply: &mut Reply, args: &Args, config: &Config) {
    let asked = OPTIONS.iter().filter(|(option, _)| args.is(2, "*") || args.is(2, option));
    let count = asked.clone().count();
    if reply.is_resp3() {
        reply.map(count)
    } else {
        reply.array(count)
    }
    for (option, directive) in asked {
        if !reply.is_resp3() {
            reply.array(2);
        }
        let names = [directive.as_bytes()];
        let found = config.get(&names);
        let (_, value) = &found[0];
        reply.field(option).bulk(value);
    }
}
