//! Reports the server's modules. It uses INFO, because hosted services often deny MODULE LIST.

use ringfort_client::{Connection, Failure, attribute};
use ringfort_sort::ColdSort;

use super::findings::Findings;
use crate::report::listed;

/// Parts of Redis 8 and Valkey 9.1 that are listed as modules, and loaded on every such server.
const BUILT_IN: [&str; 2] = ["vectorset", "lua"];

/// The modules that Ringfort has built in.
const SUPPORTED: [&str; 4] = ["bf", "ReJSON", "search", "timeseries"];

/// The other modules that the packages of Redis and Redis Stack load whether or not they are used. The
/// other parts of the check report their commands and key types.
const BUNDLED: [&str; 2] = ["RedisCompat", "redisgears_2"];

/// Returns whether the server has search.
pub fn check(server: &mut Connection, findings: &mut Findings) -> Result<bool, Failure> {
    let info = server.info("modules")?;
    let modules = info.fields().filter(|(field, _)| *field == "module");
    let mut names: Vec<&str> = modules.filter_map(|(_, it)| attribute(it, "name")).collect();
    names.cold_sort();
    let shown = |name: &&str| match BUILT_IN.contains(name) {
        true => format!("{name} (built in)"),
        false => name.to_string(),
    };
    findings.add("modules", listed(names.iter().map(shown)));
    for name in
        names.iter().copied().filter(|name| !BUILT_IN.contains(name) && !SUPPORTED.contains(name))
    {
        if name == "json" {
            findings.warn(
                "The module json is Valkey's. Ringfort follows its writes, except for a few \
                 unusual paths, but answers clients as Redis does. Test their replies and errors.",
            );
        } else if BUNDLED.contains(&name) {
            findings.warn(format!(
                "The module {name} is loaded, and Ringfort lacks it. Make sure that it is unused."
            ));
        } else {
            findings
                .block(format!("The module {name} is loaded, and Ringfort cannot load modules."));
        }
    }
    Ok(names.contains(&"search"))
}
