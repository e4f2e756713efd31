//! `ringfort backup`: chooses a server of each shard, and stores their snapshots.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufWriter, IsTerminal};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use clap::Args;
use indicatif::HumanBytes;
use ringfort_client::terminal::counted;
use ringfort_client::{Address, Endpoint, attribute, text};
use ringfort_cluster::balance::ranges;
use ringfort_net::clock;
use ringfort_server::lock;

use super::manifest::{self, Manifest, Shard};
use super::snapshot::download;
use crate::arguments::ConnectionArguments;
use crate::deployment::Deployment;
use crate::error::{Error, Result, retry};
use crate::progress::{Progress, Unit, note, report};
use crate::server::Server;

const PARALLEL_DOWNLOADS: usize = 8;

/// How long a replica may take to reach its primary's offset, before the primary is used instead.
const CATCH_UP: Duration = Duration::from_secs(5);

/// Take a verified snapshot of a server, or of every shard of a cluster
///
/// The snapshots come from replicas where there are any, and contain every write that was
/// acknowledged before the backup began.
#[derive(Args)]
pub struct BackupArguments {
    /// A server, or any node of a cluster: redis[s]://[[USER]:PASSWORD@]HOST[:PORT]
    url: OsString,
    /// A new or empty directory, or - to write a single server's RDB file to standard output
    directory: PathBuf,
    /// The URL is a sentinel; back up the primary that it monitors under this name
    #[arg(long, value_name = "NAME")]
    primary_name: Option<String>,
    #[command(flatten)]
    connection: ConnectionArguments,
}

pub fn take(arguments: &BackupArguments) -> Result<()> {
    let (directory, wait) = (&arguments.directory, arguments.connection.wait());
    let endpoint = arguments.connection.endpoint(&arguments.url)?;
    if endpoint.database.is_some_and(|it| it != 0) {
        return Err(Error::new("a backup contains all databases; remove the number from the URL"));
    }
    let is_piped = directory == Path::new("-");
    if is_piped && io::stdout().is_terminal() {
        return Err(Error::new(
            "standard output is a terminal; redirect it to a file or a program",
        ));
    }
    let created = clock::wall_clock_ms() / 1000;
    let (deployment, slot_map, sources, keys) = retry(wait, || {
        let mut deployment =
            Deployment::open(&resolve(&endpoint, arguments.primary_name.as_deref())?, wait)?;
        let (slot_map, keys) =
            (deployment.slot_map()?, deployment.keys_by_database()?.values().sum());
        let sources = (0..deployment.primaries().len()).map(|at| choose(&mut deployment, at));
        let sources = sources.collect::<Result<Vec<_>>>()?;
        Ok((deployment, slot_map, sources, keys))
    })?;
    let progress = Progress::new("Backing up", Unit::Count("keys"), keys);
    if is_piped {
        if !deployment.members().is_empty() {
            return Err(Error::new("the backup of a cluster needs a directory"));
        }
        let (server, shard) = sources.into_iter().next().expect("a deployment has a primary");
        let shard = Shard { file: "standard output".to_owned(), ..shard };
        note(summary(&[download(server, &shard, &mut BufWriter::new(io::stdout()), &progress)?]));
        return Ok(());
    }
    prepare(directory)?;
    let created_files = Mutex::new(Vec::new());
    let stored = store_all(sources, directory, &progress, &created_files).and_then(|shards| {
        // The connections may have been idle for longer than the servers' `timeout`.
        let unchanged = retry(wait, || deployment.reopen()?.slot_map()).map(|now| now == slot_map);
        if !deployment.members().is_empty() && !unchanged? {
            return Err(Error::new(
                "slots moved or failed over during the backup, so it may lack keys",
            ));
        }
        let manifest = Manifest::new(created, shards);
        lock(&created_files).push(directory.join(manifest::NAME));
        manifest.write(directory)?;
        Ok(manifest)
    });
    let manifest = stored.map_err(|error| {
        lock(&created_files).iter().for_each(|path| drop(fs::remove_file(path)));
        error.and("No backup was kept")
    })?;
    for Shard { file, server, role, keys, .. } in &manifest.shards {
        report(format!("{file}: {} from the {role} {server}", counted(*keys, "key")));
    }
    report(summary(&manifest.shards));
    Ok(())
}

fn summary(shards: &[Shard]) -> String {
    let keys = counted(shards.iter().map(|it| it.keys).sum(), "key");
    format!("Backed up {keys} in {}", HumanBytes(shards.iter().map(|it| it.bytes).sum()))
}

/// Asks the sentinel at `endpoint` for its primary, if `name` is given.
fn resolve(endpoint: &Endpoint, name: Option<&str>) -> Result<Endpoint> {
    let Some(name) = name else { return Ok(endpoint.clone()) };
    let reply = Server::new(&endpoint.address, &endpoint.access).call(&[
        "SENTINEL",
        "GET-MASTER-ADDR-BY-NAME",
        name,
    ])?;
    let address = Address::parse(&reply.members().iter().map(text).collect::<Vec<_>>().join(":"));
    let unknown =
        || Error::new(format!("the sentinel {} has no primary named {name}", endpoint.address));
    Ok(Endpoint { address: address.ok_or_else(unknown)?, ..endpoint.clone() })
}

/// Returns the server to take the snapshot of the deployment's primary `at` from.
fn choose(deployment: &mut Deployment, at: usize) -> Result<(Server, Shard)> {
    let (access, members) = (deployment.endpoint().access.clone(), deployment.members().to_vec());
    let primary = &mut deployment.primaries()[at];
    let info = primary.info("replication")?;
    let is_primary = info.field("role") == Some("master");
    let mut replicas: Vec<Result<Server>> = Vec::new();
    if let Some(member) = members.get(at) {
        let healthy =
            members.iter().filter(|it| it.primary.as_ref() == Some(&member.id) && !it.has_failed);
        replicas.extend(healthy.map(|it| Server::of_member(it, &access)));
    } else if is_primary {
        let online = info.fields().filter(|(name, it)| {
            name.starts_with("slave") && attribute(it, "state") == Some("online")
        });
        let address =
            |it| Address::parse(&format!("{}:{}", attribute(it, "ip")?, attribute(it, "port")?));
        replicas.extend(
            online.filter_map(|(_, it)| address(it)).map(|it| Ok(Server::new(&it, &access))),
        );
    }
    let caught_up = |mut replica: Server| {
        let has_caught_up = || {
            let own = replica.info("replication")?;
            let is_linked = own.field("master_link_status") == Some("up")
                && own.field("master_replid") == info.field("master_replid");
            match is_linked && own.number("slave_repl_offset") >= info.number("master_repl_offset")
            {
                true => Ok(()),
                false => {
                    Err(Error::temporary(format!("{} is behind its primary", replica.address)))
                }
            }
        };
        retry(CATCH_UP, has_caught_up).map(|()| replica)
    };
    let skipped = |error: &Error| note(format!("Skipping a replica: {error}"));
    let replica =
        replicas.into_iter().find_map(|it| it.and_then(caught_up).inspect_err(skipped).ok());
    let role = if is_primary && replica.is_none() { "primary" } else { "replica" };
    let server = replica.unwrap_or_else(|| Server::new(&primary.address, &access));
    let shard = Shard {
        file: if members.is_empty() { "dump.rdb".to_owned() } else { format!("shard-{at}.rdb") },
        server: server.address.to_string(),
        role: role.to_owned(),
        slots: members.get(at).map(|it| ranges(&it.slots).collect()),
        ..Shard::default()
    };
    Ok((server, shard))
}

fn prepare(directory: &Path) -> Result<()> {
    let entries = fs::create_dir_all(directory).and_then(|()| fs::read_dir(directory));
    let mut entries = entries.map_err(|error| Error::of_file(directory, &error))?;
    if entries.any(|it| it.is_ok_and(|it| it.file_name() != "lost+found")) {
        return Err(Error::new(format!("{} is not empty", directory.display())));
    }
    Ok(())
}

fn store_all(
    sources: Vec<(Server, Shard)>,
    directory: &Path,
    progress: &Progress,
    created: &Mutex<Vec<PathBuf>>,
) -> Result<Vec<Shard>> {
    let store = |server, shard: &Shard| {
        let path = directory.join(&shard.file);
        let failed = |error| Error::of_file(&path, &error);
        let file =
            File::options().write(true).create_new(true).mode(0o640).open(&path).map_err(failed)?;
        lock(created).push(path.clone());
        let shard = download(server, shard, &mut &file, progress)?;
        file.sync_all().map_err(failed)?;
        Ok(shard)
    };
    let outcomes = Mutex::new(sources.iter().map(|_| None).collect::<Vec<Option<Result<Shard>>>>());
    let waiting = Mutex::new(sources.into_iter().enumerate());
    let has_failed = || lock(&outcomes).iter().flatten().any(Result::is_err);
    let next = || lock(&waiting).next().filter(|_| !has_failed());
    std::thread::scope(|scope| {
        for _ in 0..PARALLEL_DOWNLOADS {
            scope.spawn(|| {
                while let Some((at, (server, shard))) = next() {
                    let outcome = store(server, &shard);
                    lock(&outcomes)[at] = Some(outcome);
                }
            });
        }
    });
    // A shard is skipped only after another has failed.
    std::mem::take(&mut *lock(&outcomes)).into_iter().flatten().collect()
}
