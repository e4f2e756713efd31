//! `ringfort backup`: stores a snapshot of each shard.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufWriter, IsTerminal};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use clap::Args;
use indicatif::HumanBytes;
use ringfort_client::terminal::counted;
use ringfort_client::{Address, Endpoint, text};
use ringfort_net::clock;
use ringfort_server::lock;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use super::manifest::{self, Manifest, Shard};
use super::snapshot::download;
use super::source::{Source, choose};
use crate::arguments::ConnectionArguments;
use crate::deployment::Deployment;
use crate::error::{Error, Result, retry};
use crate::progress::{Progress, Unit, note, report};
use crate::server::Server;

const PARALLEL_DOWNLOADS: usize = 8;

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
        let slot_map = deployment.slot_map()?;
        let mut keys = 0;
        for primary in deployment.primaries() {
            keys += primary.listed_databases()?.values().sum::<u64>();
        }
        let sources = (0..deployment.primaries().len()).map(|at| choose(&mut deployment, at));
        let sources = sources.collect::<Result<Vec<_>>>()?;
        Ok((deployment, slot_map, sources, keys))
    })?;
    let progress = Progress::new("Backing up", Unit::Count("keys"), keys);
    if is_piped {
        if !deployment.members().is_empty() {
            return Err(Error::new("the backup of a cluster needs a directory"));
        }
        let mut source = sources.into_iter().next().expect("a deployment has a primary");
        source.shard.file = "standard output".to_owned();
        note(summary(&[download(source, &mut BufWriter::new(io::stdout()), &progress)?]));
        return Ok(());
    }
    prepare(directory)?;
    let created_files = CreatedFiles::removed_on_signals();
    let stored = store_all(sources, directory, &progress, &created_files).and_then(|shards| {
        // The connections may have been idle for longer than the servers' `timeout`.
        let unchanged = retry(wait, || deployment.reopen()?.slot_map()).map(|now| now == slot_map);
        if !deployment.members().is_empty() && !unchanged? {
            return Err(Error::new(
                "slots moved or failed over during the backup, so it may lack keys",
            ));
        }
        let manifest = Manifest::new(created, shards);
        let mut paths = lock(&created_files.0);
        paths.push(directory.join(manifest::NAME));
        manifest.write(directory)?;
        // The backup is complete, so a signal must no longer remove it.
        paths.clear();
        Ok(manifest)
    });
    let manifest = stored.map_err(|error| {
        drop(created_files.remove_all());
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

/// The files of an unfinished backup.
#[derive(Default)]
struct CreatedFiles(Mutex<Vec<PathBuf>>);

impl CreatedFiles {
    /// Returns an empty list whose files are removed if SIGINT or SIGTERM ends the process.
    fn removed_on_signals() -> Arc<CreatedFiles> {
        let files = Arc::new(CreatedFiles::default());
        let mut signals = Signals::new([SIGINT, SIGTERM]).expect("these signals can be handled");
        let watched = Arc::clone(&files);
        std::thread::spawn(move || {
            let Some(signal) = signals.forever().next() else { return };
            // No other thread can create a file until the process has ended.
            let _paths = watched.remove_all();
            note("The backup was interrupted. No backup was kept");
            let _ = emulate_default_handler(signal);
        });
        files
    }

    /// Calls `create`, which creates the file at `path`.
    fn add<T>(&self, path: &Path, create: impl FnOnce() -> Result<T>) -> Result<T> {
        let mut paths = lock(&self.0);
        let created = create()?;
        paths.push(path.to_owned());
        Ok(created)
    }

    fn remove_all(&self) -> MutexGuard<'_, Vec<PathBuf>> {
        let mut paths = lock(&self.0);
        paths.drain(..).for_each(|path| drop(fs::remove_file(path)));
        paths
    }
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
    sources: Vec<Source>,
    directory: &Path,
    progress: &Progress,
    created: &CreatedFiles,
) -> Result<Vec<Shard>> {
    let store = |source: Source| {
        let path = directory.join(&source.shard.file);
        let failed = |error| Error::of_file(&path, &error);
        let create = || File::options().write(true).create_new(true).mode(0o640).open(&path);
        let file = created.add(&path, || create().map_err(failed))?;
        let shard = download(source, &mut &file, progress)?;
        file.sync_all().map_err(failed)?;
        Ok(shard)
    };
    let outcomes = Mutex::new(sources.iter().map(|_| None).collect::<Vec<Option<Result<Shard>>>>());
    let waiting = Mutex::new(sources.into_iter().enumerate());
    let has_failed = || lock(&outcomes).iter().flatten().any(Result::is_err);
    let next = || if has_failed() { None } else { lock(&waiting).next() };
    std::thread::scope(|scope| {
        for _ in 0..PARALLEL_DOWNLOADS {
            scope.spawn(|| {
                while let Some((at, source)) = next() {
                    let outcome = store(source);
                    lock(&outcomes)[at] = Some(outcome);
                }
            });
        }
    });
    // A shard is skipped only after another has failed.
    std::mem::take(&mut *lock(&outcomes)).into_iter().flatten().collect()
}
