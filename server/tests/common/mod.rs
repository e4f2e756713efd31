//! A minimal role for tests, which runs on the real event loop. It has no data, and supports only
//! the shared commands and INFO.

use std::cell::RefCell;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;

use ringfort_commands::table::{self, Command, Handler, NodeCommand, Spec};
use ringfort_resp::Batch;
use ringfort_resp::args::OwnedArgs;
use ringfort_server::launch::{Running, Start, launch};
use ringfort_server::session::Session;
use ringfort_server::{
    Client, Connection, ConnectionId, Flow, Handle, Peers, Role, Server, ServerShared, Service,
    Settings, commands, reactor, start_task,
};

pub struct Tiny {
    pub server: Server<Tiny>,
}

impl Service for Tiny {
    type Prepared = Option<&'static Spec>;
    type PeerHandler = ();

    fn server(&self) -> &Server<Self> {
        &self.server
    }

    fn server_mut(&mut self) -> &mut Server<Self> {
        &mut self.server
    }

    fn prepare(
        &self,
        _: &Session,
        batch: &Batch,
        buffer: &[u8],
        prepared: &mut Vec<Option<&'static Spec>>,
    ) {
        let own = |spec: &&Spec| match spec.handler {
            Handler::Session(_) => true,
            Handler::Node(which) => {
                matches!(which, NodeCommand::Info | NodeCommand::ClientList)
            }
            Handler::Keys(_) | Handler::Script(_) | Handler::Container => false,
        };
        prepared.extend(
            (0..batch.len()).map(|at| table::resolve(&batch.args(at, buffer)).ok().filter(own)),
        );
    }

    fn route(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<Self>,
        command: &Command,
        _: &Option<&'static Spec>,
    ) -> Flow {
        match command.spec.handler {
            Handler::Session(which) => {
                match commands::run_session_command(self, connection, which, command) {
                    Some(Ok(flow)) => flow,
                    Some(Err(error)) => self.fail(connection, command, error),
                    None => unreachable!("no test sends this command"),
                }
            }
            Handler::Node(which) => {
                let args = OwnedArgs::from(command.args);
                start_task(self, index, connection, |client| answer(client, which, args))
            }
            Handler::Keys(_) | Handler::Script(_) | Handler::Container => {
                unreachable!("prepare() filters out these commands")
            }
        }
    }
}

impl Peers for Tiny {
    type Replica = ();
    type Link = ();
    type PendingReplies = ();
}

async fn answer(client: Client<Tiny>, which: NodeCommand, args: OwnedArgs) -> Vec<u8> {
    match commands::run(&client, which, &args).await {
        Some(Ok(reply)) => reply,
        Some(Err(error)) => client.error(error),
        None => {
            let run_id = client.worker.borrow().server.shared().run_id.clone();
            client.reply(|reply| reply.verbatim("txt", format!("# Server\r\nrun_id:{run_id}\r\n")))
        }
    }
}

/// Starts a minimal test server with `workers` workers on a free port, and runs `first` as a task
/// on worker 0. Returns the port, the shared state and the workers. Set [`ServerShared::shutting_down`]
/// to stop them.
pub fn start<T>(
    workers: usize,
    settings: Settings,
    first: impl FnOnce(Handle<Tiny>) -> T + Send + 'static,
) -> (u16, Arc<ServerShared>, Running)
where
    T: Future<Output = ()> + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let shared =
        Arc::new(ServerShared::new(workers, ringfort_net::Backend::Auto, "f".repeat(40)).unwrap());
    let mut once = Some((OwnedFd::from(listener), first));
    let starts = (0..workers).map(|_| {
        let shared = Arc::clone(&shared);
        let settings = settings.clone();
        let once = once.take();
        let start: Start = Box::new(move |mut sockets, mailbox| {
            let (listener, first) = once.unzip();
            listener.into_iter().for_each(|socket| sockets.listen(0, socket));
            let server = Server::new(workers, shared, settings, sockets, mailbox);
            let worker = Rc::new(RefCell::new(Tiny { server }));
            if let Some(first) = first {
                let task = first(Rc::clone(&worker));
                worker.borrow_mut().server.spawn(task);
            }
            reactor::run(&worker)
        });
        start
    });
    let running = launch("tiny", &[], &shared, starts.collect()).unwrap();
    (port, shared, running)
}
