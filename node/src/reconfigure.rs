//! CONFIG GET, SET, RESETSTAT, REWRITE: the same for every role whose configuration may change while it runs.

use std::sync::Arc;

use ringfort_core::command_table::NodeCommand;
use ringfort_core::error::Error;
use ringfort_core::resp::args::OwnedArgs;
use ringfort_server::facts::{self, Fact, Version};
use ringfort_server::listeners::{self, CannotListen};
use ringfort_server::tasks::{blocking, blocking_io, on_all_cores, on_core};
use ringfort_server::{Client, Role, access};
use ringfort_tls::Context;

use crate::config::{Change, Config, Directive, RewriteError, SetError, SetRights};
use crate::startup;

pub trait Reconfigure: Role {
    /// What holds for the process.
    fn config(&self) -> Arc<Fact<Config>>;

    /// Puts a version into force on this core.
    fn configure(&mut self, config: Arc<Version<Config>>);

    /// CONFIG RESETSTAT on this core.
    fn reset_statistics(&mut self);

    /// Whether data is being loaded, which some directives must not change under.
    fn is_loading(&self) -> bool {
        false
    }

    /// Runs before anything is changed, and may refuse the whole change.
    async fn validate(_client: &Client<Self>, _change: &Change) -> Result<(), SetError> {
        Ok(())
    }

    /// Every core has the change; called on one, before the client is answered. The next change begins when `turn` is dropped.
    async fn reconfigured(
        _client: &Client<Self>,
        _change: &[&'static Directive],
        _turn: facts::Change<Config>,
    ) {
    }
}

pub async fn run<R: Reconfigure>(
    client: &Client<R>,
    which: NodeCommand,
    args: &OwnedArgs,
) -> Result<Vec<u8>, Error> {
    match which {
        NodeCommand::ConfigGet => Ok(get(client, args)),
        NodeCommand::ConfigSet => set(client, args).await,
        NodeCommand::ConfigResetstat => {
            on_all_cores(&client.core, |core| core.reset_statistics()).await;
            Ok(client.reply(|reply| reply.ok()))
        }
        NodeCommand::ConfigRewrite => {
            // Two that write the same file would be in each other's way.
            let change = begin_change(client).await;
            let config = change.current();
            let written = blocking(&client.core, move || config.rewrite()).await;
            let written = written.unwrap_or_else(|error| Err(RewriteError::Io(error)));
            written.map_err(|error| Error::text(error.reply()))?;
            crate::notice!("CONFIG REWRITE executed with success.");
            Ok(client.reply(|reply| reply.ok()))
        }
        _ => unreachable!("not a CONFIG command"),
    }
}

/// The next change begins with what this one leaves, on whatever core it is made.
pub async fn begin_change<R: Reconfigure>(client: &Client<R>) -> facts::Change<Config> {
    let fact = client.core.borrow().config();
    facts::begin(&client.core, &fact).await
}

/// Returns when every core has the configuration, and every connection its user as that says.
pub async fn put_change<R: Reconfigure>(
    client: &Client<R>,
    change: &facts::Change<Config>,
    config: Config,
) {
    let by = client.id;
    let put = move |role: &mut R, config| {
        role.configure(config);
        access::review(role, by);
    };
    change.put(&client.core, config, put).await;
}

/// Core 0 accepts.
async fn listen_anew<R: Role>(client: &Client<R>, config: &Config) -> Result<(), CannotListen> {
    let (plain, tls) = (config.network.listen(), config.listen_for_tls());
    on_core(&client.core, 0, move |core| {
        listeners::listen_anew(&mut core.server_mut().ring, &plain, &tls)
    })
    .await
}

fn get<R: Reconfigure>(client: &Client<R>, args: &OwnedArgs) -> Vec<u8> {
    let patterns: Vec<&[u8]> = args.args().from(2).iter().collect();
    let found = client.core.borrow().config().current().get(&patterns);
    client.reply(|reply| {
        reply.map(found.len());
        for (name, value) in &found {
            reply.bulk(name);
            reply.bulk(value);
        }
    })
}

/// Either all pairs are set, on every core, before the answer; or none is.
async fn set<R: Reconfigure>(client: &Client<R>, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let words: Vec<&[u8]> = args.args().from(2).iter().collect();
    if !words.len().is_multiple_of(2) {
        return Err(Error::SYNTAX);
    }
    let pairs: Vec<(&[u8], &[u8])> = words.chunks(2).map(|pair| (pair[0], pair[1])).collect();
    let rights = SetRights {
        local_client: client
            .with_connection(|_, connection| connection.is_local())
            .unwrap_or(false),
        loading: client.core.borrow().is_loading(),
    };
    let begun = begin_change(client).await;
    let old = begun.current();
    let change = old.prepare(&pairs, rights).map_err(refused)?;
    let moves = ["port", "bind", "tls-port"].into_iter().find(|name| change.touches(name));
    if let Some(name) = moves.filter(|name| *name != "tls-port" && old.cluster.cluster_shard_ports)
    {
        let reason =
            "Cores have ports of their own (cluster-shard-ports), which stay where they are.";
        return Err(refused(could_not_apply(&change, name, reason.to_owned())));
    }
    R::validate(client, &change).await.map_err(refused)?;
    // Also where a value stays as it is: that is how files are read again.
    let tls = match pairs.iter().find(|(name, _)| name.to_ascii_lowercase().starts_with(b"tls-")) {
        Some((name, _)) => Some(load_tls(client, &change.config, name).await?),
        None => None,
    };
    if let Some(name) = moves {
        let listens = listen_anew(client, &change.config).await;
        listens.map_err(|_| refused(cannot_listen(&change, name)))?;
    }
    if let Err(error) = apply(&change) {
        if moves.is_some() {
            let _ = listen_anew(client, &old).await;
        }
        return Err(refused(error));
    }
    if let Some(context) = tls {
        let reload_s = change.config.tls.tls_auto_reload_interval_seconds;
        client.core.borrow().server().shared.certificates.put(context, reload_s);
    }
    // The limit on clients may be a percentage of `maxmemory`.
    let limits_clients = change.touches("maxmemory-clients") || change.touches("maxmemory");
    put_change(client, &begun, change.config).await;
    R::reconfigured(client, &change.changed, begun).await;
    if limits_clients {
        client.enforce_client_limit().await;
    }
    Ok(client.reply(|reply| reply.ok()))
}

async fn load_tls<R: Role>(
    client: &Client<R>,
    config: &Config,
    argument: &[u8],
) -> Result<Option<Context>, Error> {
    let config = config.clone();
    let loaded =
        blocking_io(&client.core, move || config.load_tls().map_err(std::io::Error::other));
    loaded.await.map_err(|error| {
        // As in Redis the reply does not tell which files the machine has.
        crate::warning!("Failed to configure TLS. {error}");
        let reason = "Unable to update TLS configuration. Check server logs.".into();
        refused(SetError::Failed { argument: argument.to_vec(), reason })
    })
}

fn refused(error: SetError) -> Error {
    Error::text(String::from_utf8_lossy(&error.reply()).into_owned())
}

fn cannot_listen(change: &Change, name: &str) -> SetError {
    let reason = match name {
        "port" | "tls-port" => "Unable to listen on this port. Check server logs.",
        _ => "Failed to bind to specified addresses.",
    };
    could_not_apply(change, name, reason.to_owned())
}

pub fn could_not_apply(change: &Change, name: &str, reason: String) -> SetError {
    let directive = change.changed.iter().find(|directive| directive.name == name);
    SetError::could_not_apply(directive.expect("asked about a directive that changes"), reason)
}

/// What has to be done outside the cores; an error leaves everything as it was.
fn apply(change: &Change) -> Result<(), SetError> {
    let failed = |name: &str, reason: String| could_not_apply(change, name, reason);
    if change.touches("maxclients") {
        let wanted = change.config.clients.maxclients;
        let possible = startup::maxclients_possible(wanted, startup::FILES_RESERVED);
        if !possible.is_ok_and(|possible| possible >= wanted) {
            return Err(failed(
                "maxclients",
                format!(
                    "The operating system is not able to handle the specified number of clients, try with {}",
                    possible_clients(wanted)
                ),
            ));
        }
    }
    if change.touches("dir") {
        startup::enter_directory(&change.config)
            .map_err(|error| failed("dir", ringfort_server::os_error_text(&error)))?;
    }
    if ["loglevel", "logfile", "crash-log-enabled"].iter().any(|name| change.touches(name)) {
        startup::configure_log(&change.config);
    }
    Ok(())
}

fn possible_clients(wanted: u32) -> u32 {
    startup::maxclients_possible(wanted, startup::FILES_RESERVED).unwrap_or(0)
}
