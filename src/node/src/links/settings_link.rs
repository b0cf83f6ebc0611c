//! The leader's connection for changing settings and keys, separate from the one for orders.

use std::time::Duration;

use cfgserver_leader::conversations::{InstanceConnection, MayWrite, Request};
use cfgserver_model::InstanceInfo;
use cfgserver_model::replies::OrderError;
use cfgserver_model::resp::Reply;
use cfgserver_redis::{InstanceTarget, LinkError};
use futures_util::future::BoxFuture;

use crate::links::LeaderConnectionName;
use crate::links::handshake::{Origin, handshake, handshake_without_list};
use crate::links::transport::{Pipeline, Transport, call, with_timeout};

/// A connection on which a leader changes settings or keys. It has a name by which later leaders find and close it: a delayed change
/// could otherwise take effect after theirs.
pub struct SettingsLink<T: Transport = InstanceTarget> {
    transport: T,
    link: T::Connection,
    info: InstanceInfo,
}

impl<T: Transport> SettingsLink<T> {
    /// Connects, closes connections of earlier leaders, and reads INFO. This leader's newest order connection stays open.
    pub async fn open(transport: &T, leader: &LeaderConnectionName, limit: Duration) -> Result<Self, OrderError> {
        let (name, half) = (leader.for_settings(), limit / 2);
        let with_list = async {
            let mut link = transport.connect().await?;
            Ok((handshake(&mut link, Origin::Opened, &name, leader).await?, link))
        };
        let without_list = async {
            let mut link = transport.connect().await?;
            Ok((handshake_without_list(&mut link, &name).await?, link))
        };
        let (info, link) = match with_timeout(transport, half, with_list).await {
            // CLIENT LIST may exceed the instance's output buffer limit, or take too long.
            Err(OrderError::Link(LinkError::Closed | LinkError::TimedOut)) => {
                with_timeout(transport, half, without_list).await?
            }
            opened => opened?,
        };
        let transport = transport.clone();
        Ok(Self { transport, link, info })
    }
}

impl<T: Transport> InstanceConnection for SettingsLink<T> {
    fn last_info(&self) -> &InstanceInfo {
        &self.info
    }

    fn send<'a>(
        &'a mut self,
        requests: &'a [Request],
        may_write: MayWrite<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<Reply>, OrderError>> {
        Box::pin(async move {
            if !may_write(&self.info) {
                return Err(OrderError::LeaseLost);
            }
            call(&self.transport, &mut self.link, requests, limit).await
        })
    }

    fn receive(&mut self, limit: Duration) -> BoxFuture<'_, Result<Reply, OrderError>> {
        Box::pin(with_timeout(&self.transport, limit, async { Ok(self.link.next_message().await?) }))
    }
}
