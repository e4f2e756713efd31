//! The `FT.*` commands and the queries for time series by their labels, for which the proxy
//! [coordinates](ringfort_queries::coordinator) its backends.

use std::sync::{Arc, Mutex};

use ringfort_commands::table::{NodeCommand, SearchCommand};
use ringfort_process::reconfigure;
use ringfort_queries::coordinator::{self, Layout, Placement, Shards};
use ringfort_queries::series::LabelQuery;
use ringfort_queries::{Call, Queries, libraries, settings};
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_routing::cluster_slots::Address;
use ringfort_search::catalog::Catalog;
use ringfort_server::lock;
use ringfort_server::outgoing::Target;

use super::routing::{NOBODY, RoutingTable, TopologyView};
use super::{Client, Proxy};

const INCOMPLETE: Error = Error::new("TRYAGAIN not all backends are known and in use");

#[derive(Default)]
pub struct Search {
    pub queries: Queries,
    /// The last catalog that all backends had.
    catalog: Mutex<Arc<Catalog>>,
}

impl Shards<Proxy> for Proxy {
    const REFRESH_MS: u64 = 400;

    fn layout(&self) -> Result<Layout, Error> {
        let placement = match &self.places {
            RoutingTable::Cluster { .. } => Some(Placement::Cluster),
            RoutingTable::Ring(..) => {
                let is_whole = matches!(&**self.shared.view.current(), TopologyView::Ring(alive) if !alive.contains(&false));
                is_whole.then(|| Placement::Fixed(String::new()))
            }
            RoutingTable::Groups(map, nodes) if !nodes.contains(&NOBODY) => {
                let layout = map.layout(self.server.now().mono_ms());
                layout.map(|layout| {
                    if layout.has_open_slots {
                        Placement::Moving
                    } else {
                        Placement::Fixed(layout.version)
                    }
                })
            }
            _ => None,
        };
        let addresses =
            self.places.nodes().into_iter().map(|number| &self.nodes[usize::from(number)].address);
        let addresses = addresses.map(|Address { host, port }| format!("{host}:{port}")).collect();
        Ok(Layout { addresses, placement: placement.ok_or(INCOMPLETE)? })
    }

    fn target(&self, host: &str, port: u16) -> Target {
        self.shared.target(&Address { host: host.into(), port }, 0)
    }

    fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&lock(&self.shared.search.catalog))
    }

    fn note_catalog(&self, catalog: &Arc<Catalog>) {
        *lock(&self.shared.search.catalog) = Arc::clone(catalog);
    }

    fn note_outdated(&mut self) {
        self.look_again();
    }
}

pub async fn run(
    client: &Client,
    which: SearchCommand,
    args: &OwnedArgs,
) -> Result<Vec<u8>, Error> {
    let protocol = libraries::reply_protocol(client, &args.args());
    let client = &Client { protocol, ..client.clone() };
    let (shared, config) = {
        let proxy = client.worker.borrow();
        (Arc::clone(&proxy.shared), Arc::clone(&proxy.config))
    };
    let call = Call::new(client, args, &shared.search.queries, &config)?;
    match which {
        SearchCommand::Config if args.args().is(1, "get") => {
            Ok(client.reply(|reply| settings::write(reply, &args.args(), &config)))
        }
        SearchCommand::Config => {
            reconfigure::run(
                client,
                NodeCommand::ConfigSet,
                &settings::as_config_set(&args.args())?,
            )
            .await
        }
        _ if client.database != 0 => Err(Error::new("ERR only database 0 has indexes")),
        SearchCommand::Cursor => coordinator::cursors::run(call).await,
        _ => coordinator::run(call, which).await,
    }
}

pub async fn find_series(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let shared = Arc::clone(&client.worker.borrow().shared);
    let config = Arc::clone(&client.worker.borrow().config);
    let call = Call::new(client, args, &shared.search.queries, &config)?;
    coordinator::series::run(LabelQuery::parse(call, 0)?).await
}
