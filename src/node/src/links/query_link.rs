//! A long-lived connection on which a node repeatedly queries an instance.

use std::time::Duration;

use cfgserver_leader::conversations::{QueryConnection, Request};
use cfgserver_model::replies::OrderError;
use cfgserver_model::resp::{Reply, request};
use cfgserver_redis::{InstanceTarget, Link};
use futures_util::future::BoxFuture;

/// A named connection for repeated queries to one instance.
#[derive(Debug)]
pub struct QueryLink(Link);

impl QueryLink {
    /// Connects and sets the client name, from which a restored cluster can tell that this cluster
    /// monitors the instance.
    pub async fn open(target: &InstanceTarget, name: &str, limit: Duration) -> Result<Self, OrderError> {
        let mut link = Link::connect(target, limit).await?;
        // Ignore an error reply: the instance may deny CLIENT SETNAME, and queries work without a name.
        link.call(&[request(["CLIENT", "SETNAME", name])], limit).await?;
        Ok(Self(link))
    }
}

impl QueryConnection for QueryLink {
    fn ask<'a>(
        &'a mut self,
        requests: &'a [Request],
        limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<Reply>, OrderError>> {
        Box::pin(async move { Ok(self.0.call(requests, limit).await?) })
    }
}
