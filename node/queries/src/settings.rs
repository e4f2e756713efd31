//! FT.CONFIG, the older way to read and change the `search-*` directives.

use ringfort_config::Config;
use ringfort_resp::Reply;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;

const OPTIONS: [(&str, &str); 2] =
    [("TIMEOUT", "search-timeout"), ("DEFAULT_DIALECT", "search-default-dialect")];

/// Returns the CONFIG SET that an FT.CONFIG SET stands for.
pub fn as_config_set(args: &Args) -> Result<OwnedArgs, Error> {
    match args.choice(2, &OPTIONS).zip(args.get(3)) {
        Some((directive, value)) if args.is(1, "set") && args.len() == 4 => {
            Ok(OwnedArgs::new([&b"CONFIG"[..], b"SET", directive.as_bytes(), value]))
        }
        _ => Err(Error::new("ERR FT.CONFIG supports GET and SET of TIMEOUT and DEFAULT_DIALECT")),
    }
}

/// Answers FT.CONFIG GET.
pub fn write(reply: &mut Reply, args: &Args, config: &Config) {
    let asked = OPTIONS.iter().filter(|(option, _)| args.is(2, "*") || args.is(2, option));
    if reply.is_resp3() {
        reply.map(asked.clone().count())
    } else {
        reply.array(asked.clone().count())
    }
    for (option, directive) in asked {
        if !reply.is_resp3() {
            reply.array(2);
        }
        reply.field(option).bulk(&config.get(&[directive.as_bytes()])[0].1);
    }
}
