//! CONFIG GET, SET, RESETSTAT and REWRITE, shared by all roles that can be reconfigured at runtime.

use std::sync::Arc;

use ringfort_commands::table::NodeCommand;
use ringfort_config::{Config, ConfigChange, Directive, RewriteError, SetContext, SetError};
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_server::facts::{self, Fact, Version};
use ringfort_server::listeners::{self, CannotListen};
use ringfort_server::tasks::{blocking, blocking_io, on_all_workers, on_worker};
use ringfort_server::{Client, Role, access};
use ringfort_tls::TlsContext;

/// A role whose configuration can change at runtime.
///
/// `State` is the type that holds the role's own state. It lets the data role implement this trait
/// for the engine's worker, although neither is defined in its crate.
#[expect(async_fn_in_trait, reason = "tasks stay on their worker")]
pub trait Reconfigure<State = Self>: Role {
    /// Returns the process-wide configuration.
    fn config(&self) -> Arc<Fact<Config>>;

    /// Applies a new version of the configuration on this worker.
    fn configure(&mut self, config: Arc<Version<Config>>);

    /// Resets this worker's statistics for CONFIG RESETSTAT.
    fn reset_statistics(&mut self);

    /// Whether the dataset is loading. Some directives cannot be changed during a load.
    fn is_loading(&self) -> bool {
        false
    }

    /// Validates a CONFIG SET before anything is applied. An error rejects the whole change.
    async fn validate(_client: &Client<Self>, _change: &ConfigChange) -> Result<(), SetError> {
        Ok(())
    }

    /// Called on one worker after all workers have applied a change, before the client gets its
    /// reply. The next change can start once `_turn` is dropped.
    async fn reconfigured(
        _client: &Client<Self>,
        _change: &[&'static Directive],
        _turn: facts::Change<Config>,
    ) {
    }
}

pub async fn run<R: Reconfigure<S>, S>(
    client: &Client<R>,
    which: NodeCommand,
    args: &OwnedArgs,
) -> Result<Vec<u8>, Error> {
    match which {
        NodeCommand::ConfigGet => Ok(get(client, args)),
        NodeCommand::ConfigSet => set(client, args).await,
        NodeCommand::ConfigResetstat => {
            on_all_workers(&client.worker, |worker| worker.reset_statistics()).await;
            Ok(client.reply(|reply| reply.ok()))
        }
        NodeCommand::ConfigRewrite => {
            // Take the configuration lock so that two commands cannot write the file concurrently.
            let change = begin_change(client).await;
            let config = change.current();
            let written = blocking(&client.worker, move || config.rewrite()).await;
            let written = written.unwrap_or_else(|error| Err(RewriteError::Io(error)));
            written.map_err(|error| Error::text(error.reply()))?;
            ringfort_server::notice!("Rewrote the configuration file");
            Ok(client.reply(|reply| reply.ok()))
        }
        _ => unreachable!("not a CONFIG command"),
    }
}

/// Waits for exclusive access to change the configuration. Changes are serialized across workers,
/// so each one sees the result of the previous one.
pub async fn begin_change<R: Reconfigure<S>, S>(client: &Client<R>) -> facts::Change<Config> {
    let fact = client.worker.borrow().config();
    facts::begin(&fact).await
}

/// Publishes `config`. Returns once every worker has applied it and rechecked its connections
/// against the new users.
pub async fn put_change<R: Reconfigure<S>, S>(
    client: &Client<R>,
    change: &facts::Change<Config>,
    config: Config,
) {
    let by = client.id;
    let put = move |role: &mut R, config| {
        role.configure(config);
        access::review(role, by);
    };
    change.put(&client.worker, config, put).await;
}

/// Reopens the TCP listeners for `config`. Runs on worker 0, which accepts connections.
async fn reopen_listeners<R: Role>(
    client: &Client<R>,
    config: &Config,
) -> Result<(), CannotListen> {
    let (plain, tls) = (config.network.listen(), config.listen_for_tls());
    on_worker(&client.worker, 0, move |worker| {
        listeners::reopen_listeners(worker.server_mut().sockets_mut(), &plain, &tls)
    })
    .await
}

fn get<R: Reconfigure<S>, S>(client: &Client<R>, args: &OwnedArgs) -> Vec<u8> {
    let patterns: Vec<&[u8]> = args.args().from(2).iter().collect();
    let found = client.worker.borrow().config().current().get(&patterns);
    client.reply(|reply| {
        reply.map(found.len());
        for (name, value) in &found {
            reply.bulk(name);
            reply.bulk(value);
        }
    })
}

/// CONFIG SET. Applies all pairs on every worker before replying, or none of them.
async fn set<R: Reconfigure<S>, S>(client: &Client<R>, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let words: Vec<&[u8]> = args.args().from(2).iter().collect();
    if !words.len().is_multiple_of(2) {
        return Err(Error::SYNTAX);
    }
    let pairs: Vec<(&[u8], &[u8])> = words.chunks(2).map(|pair| (pair[0], pair[1])).collect();
    let context = SetContext {
        local_client: client
            .with_connection(|_, connection| connection.is_local())
            .unwrap_or(false),
        loading: client.worker.borrow().is_loading(),
    };
    let begun = begin_change(client).await;
    let old = begun.current();
    let change = old.prepare(&pairs, context).map_err(refused)?;
    let moves = ["port", "bind", "tls-port"].into_iter().find(|name| change.touches(name));
    if let Some(name) = moves.filter(|name| *name != "tls-port" && old.cluster.cluster_shard_ports)
    {
        let reason = "Cannot be changed at runtime while cluster-shard-ports is enabled.";
        return Err(refused(could_not_apply(&change, name, reason.to_owned())));
    }
    R::validate(client, &change).await.map_err(refused)?;
    // Setting any `tls-` directive reloads the certificate files, even if its value is unchanged.
    let tls = match pairs.iter().find(|(name, _)| name.to_ascii_lowercase().starts_with(b"tls-")) {
        Some((name, _)) => Some(load_tls(client, &change.config, name).await?),
        None => None,
    };
    if let Some(name) = moves {
        let listens = reopen_listeners(client, &change.config).await;
        listens.map_err(|_| refused(cannot_listen(&change, name)))?;
    }
    if let Err(error) = apply(&change) {
        if moves.is_some() {
            let _ = reopen_listeners(client, &old).await;
        }
        return Err(refused(error));
    }
    if let Some(context) = tls {
        let reload_s = change.config.tls.tls_auto_reload_interval_seconds;
        client.worker.borrow().server().shared().certificates.put(context, reload_s);
    }
    // The limit on clients may be a percentage of `maxmemory`.
    let limits_clients = change.touches("maxmemory-clients") || change.touches("maxmemory");
    put_change(client, &begun, change.config).await;
    if limits_clients {
        ringfort_server::enforce_client_limit(&client.worker).await;
    }
    R::reconfigured(client, &change.changed, begun).await;
    Ok(client.reply(|reply| reply.ok()))
}

async fn load_tls<R: Role>(
    client: &Client<R>,
    config: &Config,
    argument: &[u8],
) -> Result<Option<TlsContext>, Error> {
    let config = config.clone();
    let loaded =
        blocking_io(&client.worker, move || config.load_tls().map_err(std::io::Error::other));
    loaded.await.map_err(|error| {
        // As in Redis, only the log has the details, so that the reply does not reveal which files
        // exist.
        ringfort_server::warning!("Failed to configure TLS. {error}");
        let reason = "Unable to update TLS configuration. Check server logs.".into();
        refused(SetError::Failed { argument: argument.to_vec(), reason })
    })
}

fn refused(error: SetError) -> Error {
    Error::text(error.to_string())
}

fn cannot_listen(change: &ConfigChange, name: &str) -> SetError {
    let reason = match name {
        "port" | "tls-port" => "Unable to listen on this port. Check server logs.",
        _ => "Failed to bind to specified addresses.",
    };
    could_not_apply(change, name, reason.to_owned())
}

pub fn could_not_apply(change: &ConfigChange, name: &str, reason: String) -> SetError {
    let directive = change.changed.iter().find(|directive| directive.name == name);
    let directive = directive.expect("the directive is part of the change");
    SetError::Failed { argument: directive.name.into(), reason: reason.into() }
}

/// Applies the process-wide parts of a change: the open file limit, the working directory and
/// logging. An error leaves the settings as they were.
fn apply(change: &ConfigChange) -> Result<(), SetError> {
    let failed = |name: &str, reason: String| could_not_apply(change, name, reason);
    if change.touches("maxclients") {
        let wanted = change.config.clients.maxclients;
        let possible = crate::open_files::make_room(wanted).unwrap_or(0);
        if possible < wanted {
            return Err(failed(
                "maxclients",
                format!(
                    "The operating system is not able to handle the specified number of clients, try with {possible}"
                ),
            ));
        }
    }
    if change.touches("dir") {
        crate::enter_directory(&change.config)
            .map_err(|error| failed("dir", ringfort_server::os_error_text(&error)))?;
    }
    if ["loglevel", "logfile", "crash-log-enabled"].iter().any(|name| change.touches(name)) {
        crate::configure_log(&change.config);
    }
    Ok(())
}
