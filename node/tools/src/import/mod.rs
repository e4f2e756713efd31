//! `ringfort import`: copies a running server or cluster with ordinary read commands, for sources
//! that refuse replication.

mod copier;
mod digest;
mod event_classes;
mod events;
mod follower;
mod fragments;
mod identity;
mod json;
mod ledger;
mod parts;
mod probes;
mod quirks;
mod rebuild;
mod run;
mod scan;
mod series;
mod silent_writes;
mod state;
mod stream;
mod throttle;
mod verify;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};
use copier::Copier;
use identity::DataSet;
use quirks::Conversions;
use ringfort_client::terminal::{counted, quoted};
use ringfort_client::{AccessOptions, Endpoint};
use run::{Import, advice_on_extra_keys};
use state::State;
use throttle::Throttle;

use crate::arguments::password;
use crate::definitions::Definitions;
use crate::deployment::Deployment;
use crate::error::{Error, Result, retry};
use crate::progress::{note, report};
use crate::target;

/// Copy all keys from a server or cluster that refuses replication
///
/// A URL is redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE]. All databases are copied, unless a
/// URL selects one. The source gets only read commands. After an interruption, run the same command
/// again.
#[derive(Args)]
pub struct ImportArguments {
    /// A server, or any node of a cluster
    source: OsString,
    /// A server, a proxy, or any node of a cluster. It must be empty, unless an option allows keys
    target: OsString,
    /// Keep copying the keys that change, until Ctrl-C. The source needs 'notify-keyspace-events EA'
    #[arg(long, required_if_eq_all = [("verify", "true"), ("mirror", "true")])]
    follow: bool,
    /// Copy nothing, but list the differences. With --follow, compare while copying, so that few keys remain after Ctrl-C
    #[arg(long, conflicts_with = "merge")]
    verify: bool,
    /// Allow a target that has keys. Those with the same names are overwritten
    #[arg(long, conflicts_with_all = ["follow", "mirror"])]
    merge: bool,
    /// Allow a target that has keys, and delete those that the source lacks
    #[arg(long)]
    mirror: bool,
    /// Change nothing, but say how many keys would be copied, overwritten and deleted
    #[arg(long, conflicts_with = "verify")]
    dry_run: bool,
    /// Read at most this many keys per second
    #[arg(long, value_name = "KEYS", value_parser = value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Read at most this many megabytes per second
    #[arg(long, value_name = "MB", value_parser = value_parser!(u32).range(1..))]
    bandwidth: Option<u32>,
    /// The file that records the progress until the import is complete
    #[arg(long, value_name = "FILE", default_value = "ringfort-import.json")]
    state: PathBuf,
    /// How long to wait for a server that is unavailable. Once --follow has begun, there is no limit
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    wait: u32,
    #[command(flatten)]
    conversions: Conversions,

    /// The ACL user, if the URL has none
    #[arg(long, value_name = "NAME", help_heading = "Source options")]
    source_user: Option<OsString>,
    /// Read the password from this file, if the URL has none [default: $RINGFORT_SOURCE_PASSWORD]
    #[arg(long, value_name = "FILE", help_heading = "Source options")]
    source_password_file: Option<PathBuf>,
    /// Trust this CA, whatever host its certificates name [default: the system's CAs]
    #[arg(long, value_name = "FILE", help_heading = "Source options")]
    source_cacert: Option<PathBuf>,
    /// Present this client certificate
    #[arg(long, value_name = "FILE", help_heading = "Source options")]
    source_cert: Option<PathBuf>,
    /// The client certificate's key
    #[arg(long, value_name = "FILE", help_heading = "Source options")]
    source_key: Option<PathBuf>,

    /// The ACL user, if the URL has none
    #[arg(long, value_name = "NAME", help_heading = "Target options")]
    target_user: Option<OsString>,
    /// Read the password from this file, if the URL has none [default: $RINGFORT_TARGET_PASSWORD]
    #[arg(long, value_name = "FILE", help_heading = "Target options")]
    target_password_file: Option<PathBuf>,
    /// Trust this CA, whatever host its certificates name [default: the system's CAs]
    #[arg(long, value_name = "FILE", help_heading = "Target options")]
    target_cacert: Option<PathBuf>,
    /// Present this client certificate
    #[arg(long, value_name = "FILE", help_heading = "Target options")]
    target_cert: Option<PathBuf>,
    /// The client certificate's key
    #[arg(long, value_name = "FILE", help_heading = "Target options")]
    target_key: Option<PathBuf>,
}

impl ImportArguments {
    fn endpoints(&self) -> Result<(Endpoint, Endpoint)> {
        let source = AccessOptions {
            user: self.source_user.clone(),
            password: password(self.source_password_file.as_deref(), "RINGFORT_SOURCE_PASSWORD")?,
            is_tls: false,
            authorities: self.source_cacert.clone(),
            certificate: self.source_cert.clone(),
            key: self.source_key.clone(),
        };
        let target = AccessOptions {
            user: self.target_user.clone(),
            password: password(self.target_password_file.as_deref(), "RINGFORT_TARGET_PASSWORD")?,
            is_tls: false,
            authorities: self.target_cacert.clone(),
            certificate: self.target_cert.clone(),
            key: self.target_key.clone(),
        };
        let mut source = Endpoint::parse(&self.source, &source)
            .map_err(|it| Error::new(format!("source: {it}")))?;
        let mut target = Endpoint::parse(&self.target, &target)
            .map_err(|it| Error::new(format!("target: {it}")))?;
        if target.database.is_some() && source.database.is_none() {
            return Err(Error::new(
                "if the target's URL selects a database, the source's must too",
            ));
        }
        target.database = target.database.or(source.database);
        // Otherwise the source could no longer tell its cold keys from its hot ones.
        source.access.keeps_idle_times = true;
        Ok((source, target))
    }
}

pub fn run(arguments: &ImportArguments) -> Result<()> {
    let (source, target) = arguments.endpoints()?;
    let wait = Duration::from_secs(arguments.wait.into());
    let throttle = Throttle::new(arguments.rate, arguments.bandwidth);
    let open = || {
        Copier::new(
            Deployment::open(&source, wait)?,
            Deployment::open(&target, wait)?,
            throttle.clone(),
            arguments.conversions.clone(),
        )
    };
    if arguments.verify && !arguments.follow {
        let mut copier = retry(wait, open)?;
        let is_same_database = source.database == target.database;
        if is_same_database && identity::share_a_process(&mut copier.source, &mut copier.target)? {
            return Err(Error::new("the source and the target are the same server"));
        }
        probes::warn_of_unreadable_data(&mut copier.source, &copier.quirks)?;
        return verify::run(copier);
    }
    let mut saved = State::load(&arguments.state, &source, &target)?;
    let mut copier = retry(wait, || {
        let mut copier = open()?;
        identity::check_distinct(&mut copier.source, &mut copier.target)?;
        let databases = match target.database {
            Some(database) => vec![database],
            None => copier.source.keys_by_database()?.into_keys().collect(),
        };
        target::check_usable(&mut copier.target, &databases)?;
        if let Some(state) = &saved
            && !describes_target(state, &mut copier.target)?
        {
            note(format!(
                "Scanning from the start, because the target may have been restarted, replaced or \
                 flushed since {} was written",
                arguments.state.display()
            ));
            fragments::warn_of_abandoned(&state.fragments);
            saved = None;
        }
        if saved.is_none() && !arguments.merge && !arguments.mirror {
            target::check_empty(&mut copier.target, advice_on_extra_keys(arguments.follow))?;
        }
        probes::warn_of_unreadable_data(&mut copier.source, &copier.quirks)?;
        probes::warn_of_hidden_evictions(&mut copier.target)?;
        Ok(copier)
    })?;
    if arguments.follow && !arguments.mirror && saved.as_ref().is_some_and(|it| it.is_merged) {
        return Err(Error::new(
            "the interrupted import had --merge, and --follow would delete the target's own keys",
        )
        .and("Leave out --follow to keep them, or add --mirror to delete them"));
    }
    // An earlier run that was following has missed the deletions since then.
    let prunes = arguments.mirror || arguments.follow && saved.is_some();
    if arguments.dry_run {
        if arguments.follow {
            events::check_source(&mut copier.source)?;
        }
        return report_plan(&mut copier, prunes, arguments.mirror);
    }
    // An empty target has no key that the source could lose.
    if arguments.merge || arguments.mirror {
        identity::check_writes_stay_apart(&mut copier.source, &mut copier.target)?;
    }
    let is_new = saved.is_none();
    let mut state = saved.unwrap_or_else(|| State::new(&source, &target));
    state.is_merged |= arguments.merge;
    if arguments.mirror {
        state.own_libraries.clear();
        state.own_definitions.clear();
    } else if is_new {
        let libraries = copier::libraries(&mut copier.target)?;
        state.own_libraries = libraries.unwrap_or_default().into_keys().collect();
        state.own_definitions = retry(wait, || Definitions::of_target(&mut copier.target))?.names();
    }
    Import {
        copier,
        state,
        state_file: &arguments.state,
        wait,
        prunes,
        follows: arguments.follow,
        mirrors: arguments.mirror,
        verifies: arguments.verify,
        has_scanned: false,
        deleted: 0,
        refused_definitions: 0,
    }
    .run()
}

/// Whether the target's keys are still those that the run which saved `state` has left there.
///
/// This decides at startup whether to discard the state. The target can also be replaced during the
/// run, so [`Import`] checks its identity again after each reconnection, but keeps the state.
fn describes_target(state: &State, target: &mut Deployment) -> Result<bool> {
    let is_same_data = state.is_to(&DataSet::of(target)?);
    Ok(is_same_data && state.target_flushes() == Some(target::flushes(target)?))
}

fn report_plan(copier: &mut Copier, prunes: bool, mirrors: bool) -> Result<()> {
    // This fails for a replica that has not synced, whose counts would be wrong.
    copier.source.processes()?;
    let copied = copier.source.keys_by_database()?.values().sum();
    let present: u64 = copier.target.keys_by_database()?.values().sum();
    let extra = copier.count_extra_keys(&mut |_| Ok(()))?;
    let deleted = if prunes { extra } else { 0 };
    if mirrors {
        report_other_deletions(copier)?;
    }
    report(format!(
        "Dry run: the import would copy {}, overwrite {} and delete {}. Nothing was changed",
        counted(copied, "key"),
        present.saturating_sub(extra),
        deleted
    ));
    Ok(())
}

fn report_other_deletions(copier: &mut Copier) -> Result<()> {
    if let Some(wanted) = copier::libraries(&mut copier.source)? {
        for name in copier.extra_libraries(&wanted)? {
            report(format!("Would delete the function library {}", quoted(name.as_bytes())));
        }
    }
    if let Some(wanted) = Definitions::of_source(&mut copier.source)? {
        for name in Definitions::of_target(&mut copier.target)?.indexes.difference(&wanted.indexes)
        {
            report(format!("Would drop the search index {}", quoted(name.as_bytes())));
        }
    }
    Ok(())
}
