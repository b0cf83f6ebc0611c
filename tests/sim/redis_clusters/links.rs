//! The connections from a node of cfgserver to the nodes of the Redis Cluster.

use std::time::Duration;

use cfgserver_leader::conversations::{
    InstanceConnection, MayWrite, OrderConnection, OrderLinks, QueryConnection, Request,
};
use cfgserver_model::replies::{LinkError, OrderError, parse_info};
use cfgserver_model::resp::{Reply, request};
use cfgserver_model::{Address, InstanceConnectInfo, InstanceInfo, NodeId, Term};
use futures_util::future::BoxFuture;

use super::server::{Index, Power};
use super::tasks::Sim;

type Opened<T> = BoxFuture<'static, Result<Box<T>, OrderError>>;
type Replies<'a> = BoxFuture<'a, Result<Vec<Reply>, OrderError>>;

#[derive(Clone)]
pub(super) struct Links {
    pub(super) sim: Sim,
    pub(super) node: NodeId,
}

/// A connection to one process.
struct Connection {
    links: Links,
    address: Address,
    run_id: u64,
}

/// One on which orders are given.
struct Ordering(Connection, InstanceInfo);

impl Links {
    /// The server at an address and its process, if that runs and is reached.
    async fn reach(&self, address: Address, limit: Duration) -> Result<(Index, u64), LinkError> {
        let found = self.sim.with(|world| {
            let at = world.server_at(address)?;
            let server = &world.servers[at];
            (!world.cuts.contains(&(self.node, at))).then_some((at, server.power, server.run_id))
        });
        match found {
            Some((at, Power::On, run_id)) => Ok((at, run_id)),
            Some((_, Power::Killed, _)) => Err(LinkError::Refused),
            Some((_, Power::Off, _)) | None => {
                self.sim.sleep(limit.as_millis() as u64).await;
                Err(LinkError::TimedOut)
            }
        }
    }

    async fn connect(self, address: Address, limit: Duration) -> Result<Connection, OrderError> {
        self.sim.linger(1, 3).await;
        let (_, run_id) = self.reach(address, limit).await?;
        Ok(Connection { links: self, address, run_id })
    }
}

impl Connection {
    /// The requests take effect at once, so that each order is judged by the state in which it was written.
    async fn exchange(&self, requests: &[Request], limit: Duration) -> Result<Vec<Reply>, OrderError> {
        let at = match self.links.reach(self.address, limit).await {
            Ok((at, run_id)) if run_id == self.run_id => at,
            Ok(_) | Err(LinkError::Refused) => return Err(LinkError::Closed.into()),
            Err(error) => return Err(error.into()),
        };
        let sim = &self.links.sim;
        Ok(sim.with(|world| requests.iter().map(|request| world.reply(at, request)).collect()))
    }
}

impl QueryConnection for Connection {
    fn ask<'a>(&'a mut self, requests: &'a [Request], limit: Duration) -> Replies<'a> {
        Box::pin(async move {
            // Nodes answer at different moments, so that a picture can be torn.
            self.links.sim.linger(1, 8).await;
            self.exchange(requests, limit).await
        })
    }
}

impl InstanceConnection for Ordering {
    fn last_info(&self) -> &InstanceInfo {
        &self.1
    }

    fn send<'a>(&'a mut self, requests: &'a [Request], may_write: MayWrite<'a>, limit: Duration) -> Replies<'a> {
        Box::pin(async move {
            let Self(connection, info) = self;
            if !may_write(info) {
                return Err(OrderError::LeaseLost);
            }
            connection.links.sim.with(|world| world.decisions.add((world.now, connection.address, requests)));
            let replies = connection.exchange(requests, limit).await;
            let Links { sim, node } = &connection.links;
            sim.may_fall(*node);
            sim.linger(1, 3).await;
            replies
        })
    }
}

impl OrderLinks for Links {
    fn open(&self, _: InstanceConnectInfo, _: Term, _: Duration) -> Opened<dyn OrderConnection> {
        panic!("an order of groups is meant for a node of a Redis Cluster")
    }

    fn open_beside(&self, to: InstanceConnectInfo, _: Term, limit: Duration) -> Opened<dyn InstanceConnection> {
        let links = self.clone();
        Box::pin(async move {
            let mut connection = links.connect(to.address, limit).await?;
            let info = connection.ask(&[request(["INFO"])], limit).await?;
            let facts = parse_info(info[0].as_text().unwrap().as_bytes())?;
            connection.links.sim.linger(1, 3).await;
            Ok(Box::new(Ordering(connection, facts)) as Box<dyn InstanceConnection>)
        })
    }

    fn ask(&self, to: InstanceConnectInfo, requests: Vec<Request>, limit: Duration) -> Replies<'static> {
        let links = self.clone();
        Box::pin(async move { links.connect(to.address, limit).await?.ask(&requests, limit).await })
    }

    fn open_for_questions(&self, to: InstanceConnectInfo, limit: Duration) -> Opened<dyn QueryConnection> {
        let links = self.clone();
        Box::pin(async move { Ok(Box::new(links.connect(to.address, limit).await?) as Box<dyn QueryConnection>) })
    }
}
