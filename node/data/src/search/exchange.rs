//! _FT.CATALOG and _FT.INSTALL, with which a coordinator reads and changes this shard's catalog.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_commands::table::spec::KeyFlags;
use ringfort_persistence::load::is_data_partial;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_search::catalog::installation::{Installation, Payload};
use ringfort_search::catalog::merge::{Difference, Item};
use ringfort_search::catalog::recipients::Recipients;
use ringfort_search::catalog::reconcile::{Report, Summary};
use ringfort_search::catalog::{Catalog, Origin, Stamp, share_record};
use ringfort_search::indexes::Blueprint;
use ringfort_search::words::Words;

use super::cluster::{owns_slots, served_keys};
use super::define::{self, Update};
use super::{Call, indexes_of};
use crate::worker::Client;

/// Estimated times for a catalog.
const ENCODING_WORD_NS: usize = 100;
const DECODING_BYTE_NS: usize = 100;

/// Runs `_FT.CATALOG [SINCE version digest]`.
pub async fn report(client: &Client, call: &Call<'_>) -> Result<Vec<u8>, Error> {
    call.check(&[Box::default()], KeyFlags::ACCESS)?;
    let words = call.words();
    let mut options = Words::new(&words[1..]);
    let since = if options.accept("SINCE") { Some(Stamp::parse(&mut options)?) } else { None };
    options.end()?;
    let catalog = Arc::clone(&indexes_of(client).catalog);
    let keys = served_keys(&client.worker.borrow());
    if let Some(since) = since {
        let summary = Summary {
            stamp: catalog.stamp(),
            owns_slots: keys.is_some(),
            is_replica: client.worker.borrow().node().shared.history.is_replica(),
            changes: catalog.changes_since(since),
        };
        return Ok(client.reply(|reply| summary.write(reply)));
    }
    let report = call.compute(move |budget| {
        budget.spend(catalog.words_len(), ENCODING_WORD_NS)?;
        Ok(Report::new(&catalog, keys))
    });
    let report = report.await?;
    Ok(client.reply(|reply| report.write(reply)))
}

/// Runs _FT.INSTALL, whose reply says whether the node now has that catalog.
pub async fn install(client: &Client, call: &Call<'_>) -> Result<Vec<u8>, Error> {
    call.check(&[Box::default()], KeyFlags::ACCESS)?;
    let words = call.words();
    let (installation, payload) = Installation::parse(Words::new(&words[1..]))?;
    let is_installed = match payload {
        Payload::Catalog(_) => install_catalog(client, call, installation).await?,
        Payload::Change { command, seed, recipients } => {
            let recipients = Recipients::parse(recipients.as_bytes());
            install_change(client, installation, command, seed, recipients).await?
        }
    };
    Ok(client.reply(|reply| reply.int(is_installed.into())))
}

async fn install_catalog(
    client: &Client,
    call: &Call<'_>,
    installation: Installation,
) -> Result<bool, Error> {
    let catalog = decode_catalog(client, call).await?;
    let given = catalog.stamp();
    let is_installed = define::update(client, |indexes| {
        let own = indexes.catalog.stamp();
        let owns_slots = owns_slots(&client.worker.borrow());
        if !client.caller.is_primary && !installation.is_accepted(own, given, owns_slots) {
            // Another coordinator may have come to the same result.
            return Ok((None, own == given && !installation.is_first));
        }
        // The log had them before the restart.
        if !is_data_partial(&*client.worker.borrow()) {
            log_differences(catalog.differences(&indexes.catalog));
            for command in catalog.lost_definitions(&indexes.catalog) {
                ringfort_server::warning!(
                    "The other shards have dropped or replaced an index of this shard. If it is \
                     still needed, define it again with: {command}"
                );
            }
            for error in catalog.new_disputes(&indexes.catalog) {
                let reason = error.0.trim_start_matches("ERR ");
                ringfort_server::warning!("Queries across the shards fail, because {reason}");
            }
        }
        let blueprint = Blueprint::of(catalog, installation.skips_scan);
        let logged = vec![OwnedArgs::clone(&call.args)];
        Ok((Some(Update { blueprint, logged }), true))
    });
    is_installed.await
}

async fn install_change(
    client: &Client,
    installation: Installation,
    command: &[&[u8]],
    seed: u64,
    recipients: Recipients,
) -> Result<bool, Error> {
    let is_installed = define::update(client, |indexes| {
        let own = indexes.catalog.stamp();
        if !installation.accepts_change(own, owns_slots(&client.worker.borrow())) {
            return Ok((None, false));
        }
        let mut catalog = Catalog::clone(&indexes.catalog);
        let outcome = catalog.change(command, &Origin::Trusted)?;
        log_differences(catalog.last_differences(&indexes.catalog));
        catalog.share_last_change(seed);
        catalog.remember_change(own, command, seed);
        let logged = vec![
            define::logged_form(command),
            share_record::command(seed),
            share_record::recipients_command(&recipients),
        ];
        catalog.set_recipients(recipients);
        let blueprint = Blueprint::after(catalog, &outcome);
        Ok((Some(Update { blueprint, logged }), true))
    });
    is_installed.await
}

async fn decode_catalog(client: &Client, call: &Call<'_>) -> Result<Catalog, Error> {
    // A command of the primary must not fail for lack of a thread or of time.
    if client.caller.is_primary {
        return Catalog::decode(call.args.args().at(1));
    }
    let args = Arc::clone(&call.args);
    let decoded = call.compute(move |budget| {
        let encoded = args.args().at(1);
        budget.spend(encoded.len(), DECODING_BYTE_NS)?;
        Catalog::decode(encoded)
    });
    decoded.await
}

fn log_differences(differences: BTreeMap<Item, Difference>) {
    for (item, difference) in differences {
        let verb = match difference {
            Difference::Created => "created",
            Difference::Changed => "changed",
            Difference::Dropped => "dropped",
        };
        ringfort_server::notice!("Another node has {verb} the {item}");
    }
}
