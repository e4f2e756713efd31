//! Reads the specification's YAML files, and scales their data down.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use yaml_rust2::{Yaml, YamlLoader};

use super::arguments::{Arguments, KEY_MAXIMUM, KEY_MINIMUM, PIPELINE, REQUESTS, TEST_TIME};
use super::exclusions;
use crate::error::Failure;

/// The bounds of a data set. Each workload that writes has to load its own on every server.
pub const KEYS_MAX: u64 = 200_000;
pub const BYTES_MAX: u64 = 50_000_000;

pub struct Suite {
    /// Those with the same data are adjacent.
    pub workloads: Vec<Workload>,
    /// The names of the other workloads, by reason.
    left_out: BTreeMap<&'static str, Vec<String>>,
}

#[derive(Debug, PartialEq)]
pub struct Workload {
    pub name: String,
    pub data: Data,
    pub load: Arguments,
}

/// How a server is prepared, in this order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Data {
    pub directives: Vec<(String, String)>,
    pub preload: Option<Arguments>,
    pub commands: Vec<Vec<String>>,
}

impl Suite {
    pub fn read(directory: &Path) -> Result<Suite, Failure> {
        let mut suite = Suite { workloads: Vec::new(), left_out: BTreeMap::new() };
        for entry in fs::read_dir(directory).map_err(Failure::path("reading", directory))? {
            let path = entry.map_err(Failure::path("reading", directory))?.path();
            let file = path.file_name().unwrap_or_default().to_string_lossy();
            let Some(name) = file.strip_suffix(".yml").filter(|name| *name != "defaults") else {
                continue;
            };
            let name = name.trim_start_matches("memtier_benchmark-");
            let text = fs::read_to_string(&path).map_err(Failure::path("reading", &path))?;
            match Workload::parse(name, &text) {
                Ok(workload) => suite.workloads.push(workload),
                Err(reason) => suite.left_out.entry(reason).or_default().push(name.to_owned()),
            }
        }
        suite.workloads.sort_by(|a, b| (&a.data, &a.name).cmp(&(&b.data, &b.name)));
        suite.left_out.values_mut().for_each(|names| names.sort());
        Ok(suite)
    }

    pub fn left_out_markdown(&self) -> String {
        let item = |(reason, names): (_, &Vec<String>)| {
            format!("- **{reason}** ({}): {}.", names.len(), names.join(", "))
        };
        let items: Vec<_> = self.left_out.iter().map(item).collect();
        format!("## Workloads that are left out\n\n{}", items.join("\n"))
    }
}

impl Workload {
    /// Returns the reason if the workload is left out.
    fn parse(name: &str, text: &str) -> Result<Workload, &'static str> {
        const INVALID: &str = "Their files could not be parsed";
        let file = YamlLoader::load_from_str(text).ok().and_then(|mut all| all.pop());
        let file = file.ok_or(INVALID)?;
        let client = &file["clientconfig"];
        let database = &file["dbconfig"];
        if let Some(reason) = exclusions::reason_for(name) {
            return Err(reason);
        }
        if client["tool"].as_str() != Some("memtier_benchmark") {
            return Err("They need another load generator, or several at once");
        }
        let topology = file["redis-topologies"][0].as_str().unwrap_or_default();
        if topology.contains("cluster") || topology.contains("replica") {
            return Err("They need a cluster or replicas");
        }
        if !database["dataset"].is_badvalue() {
            return Err("They download their data");
        }
        let load = client["arguments"].as_str().and_then(Arguments::parse).ok_or(INVALID)?;
        let data = Data::parse(database).ok_or(INVALID)?;
        let mut workload = Workload { name: name.to_owned(), data, load };
        workload.scale_down();
        Ok(workload)
    }

    fn scale_down(&mut self) {
        let Some(preload) = &mut self.data.preload else { return };
        let keys = preload.number(KEY_MAXIMUM).unwrap_or(10_000_000);
        let connections = preload.connections();
        // With `--command`, `-n allkeys` has every connection write all keys.
        let each = match preload.text(REQUESTS) {
            Some("allkeys") => keys.div_ceil(connections),
            _ => preload.number(REQUESTS).unwrap_or(10_000),
        };
        let requests = each * connections;
        let bytes = requests * preload.value_bytes();
        let divisor = requests.div_ceil(KEYS_MAX).max(bytes.div_ceil(BYTES_MAX));
        preload.remove(TEST_TIME);
        preload.set(REQUESTS, each.div_ceil(divisor));
        if preload.text(PIPELINE).is_none() {
            preload.set(PIPELINE, 20);
        }
        // Several requests for each key fill collections, whose number then stays the same.
        if keys * 2 < requests {
            return;
        }
        for arguments in [preload, &mut self.load] {
            arguments.set(KEY_MAXIMUM, arguments.number(KEY_MAXIMUM).unwrap_or(10_000_000));
            arguments.divide(KEY_MAXIMUM, divisor);
            arguments.divide(KEY_MINIMUM, divisor);
        }
        for (name, value) in &mut self.data.directives {
            if let ("maxmemory", Ok(bytes)) = (name.as_str(), value.parse::<u64>()) {
                *value = (bytes / divisor).to_string();
            }
        }
    }
}

impl Data {
    fn parse(database: &Yaml) -> Option<Data> {
        let mut directives = Vec::new();
        for (name, value) in database["configuration-parameters"].as_hash()? {
            directives.push((scalar(name)?, scalar(value)?.trim_matches('"').to_owned()));
        }
        directives.retain(|(name, _)| !["save", "enable-debug-command"].contains(&name.as_str()));
        let preload = match database["preload_tool"]["arguments"].as_str() {
            Some(line) => Some(Arguments::parse(line)?),
            None => None,
        };
        let mut commands = match &database["init_commands"] {
            Yaml::Array(commands) => commands.iter().map(command).collect::<Option<_>>()?,
            Yaml::BadValue => Vec::new(),
            line => vec![command(line)?],
        };
        if let Some(script) = database["init_lua"].as_str() {
            commands.push(["EVAL", script, "0"].map(str::to_owned).into());
        }
        Some(Data { directives, preload, commands })
    }
}

fn command(value: &Yaml) -> Option<Vec<String>> {
    match value {
        Yaml::Array(words) => words.iter().map(scalar).collect(),
        line => shlex::split(line.as_str()?),
    }
}

fn scalar(value: &Yaml) -> Option<String> {
    match value {
        Yaml::String(text) | Yaml::Real(text) => Some(text.clone()),
        Yaml::Integer(number) => Some(number.to_string()),
        Yaml::Boolean(flag) => Some(if *flag { "yes" } else { "no" }.to_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"
dbconfig:
  configuration-parameters: {save: '""', maxmemory: 1000}
  preload_tool:
    arguments: -c 10 -t 1 -n allkeys --key-maximum 1000000
  init_commands: ['"SET" "a b" 1']
redis-topologies: [oss-standalone]
clientconfig:
  tool: memtier_benchmark
  arguments: --key-maximum=2000000
"#;

    #[test]
    fn data_load_and_memory_limit_are_scaled_alike() {
        let Workload { data, load, .. } = Workload::parse("get", FILE).unwrap();
        let preload = data.preload.unwrap();
        assert_eq!(preload.number(KEY_MAXIMUM), Some(KEYS_MAX));
        assert_eq!(preload.number(REQUESTS), Some(KEYS_MAX / 10));
        assert_eq!(load.number(KEY_MAXIMUM), Some(2 * KEYS_MAX));
        assert_eq!(data.directives, [("maxmemory".to_owned(), "200".to_owned())]);
        assert_eq!(data.commands, [["SET", "a b", "1"]]);
    }

    #[test]
    fn a_workload_is_left_out_with_a_reason() {
        let reason = |name, text: &str| Workload::parse(name, text).unwrap_err();
        assert!(reason("rdb-load", FILE).contains("snapshots"));
        assert!(reason("get", &FILE.replace("standalone", "cluster")).contains("cluster"));
        assert!(reason("get", &FILE.replace("memtier", "other")).contains("load generator"));
        assert!(reason("get", "a: [").contains("parsed"));
    }
}
