//! The leader's connection for settings and keys, beside that for orders.

use std::time::Duration;

use cfgserver_leader::conversations::{InstanceConnection, MayWrite, Request};
use cfgserver_model::InstanceInfo;
use cfgserver_model::resp::Reply;
use futures_util::future::BoxFuture;

use crate::link::request;
use crate::order_link::{answers, check_generation, close, facts, send, within};
use crate::stale_connections::{may_be_a_leaders, stale_leader_connections};
use crate::{LeaderName, Link, LinkError, OrderError, Target};

/// A connection on which a leader changes settings or keys. It has a name by which later leaders find and close it: a delayed change
/// could otherwise take effect after theirs.
#[derive(Debug)]
pub struct SettingsLink {
    link: Link,
    facts: InstanceInfo,
}

/// Whether connections of earlier leaders are looked for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Search {
    Yes,
    /// CLIENT LIST is too long for the instance's limits, or takes too long.
    No,
}

impl SettingsLink {
    /// Connects, closes connections of earlier leaders, and reads INFO.
    pub async fn open(target: &Target, name: &LeaderName, limit: Duration) -> Result<Self, OrderError> {
        let half = limit / 2;
        match within(half, Self::connect(target, name, Search::Yes)).await {
            Err(OrderError::Link(LinkError::Closed | LinkError::TimedOut)) => {
                within(half, Self::connect(target, name, Search::No)).await
            }
            opened => opened,
        }
    }

    async fn connect(target: &Target, name: &LeaderName, search: Search) -> Result<Self, OrderError> {
        let mut link = Link::connect(target, CONNECT_MAX).await?;
        link.queue(&request(["CLIENT", "SETNAME", &name.for_settings()]));
        if search == Search::Yes {
            link.queue_list(&request(["CLIENT", "LIST"]), may_be_a_leaders);
        }
        link.queue(&request(["INFO"]));
        let mut replies = answers(&mut link).await?;
        let info = replies.pop_back();
        let list = replies.get(1);
        check_generation(list.filter(|_| search == Search::Yes), name)?;
        // The newest order connection of this leader stays open.
        let stale = list.map_or_else(Vec::new, |list| stale_leader_connections(list, name, true));
        let info = if stale.is_empty() {
            info
        } else {
            close(&mut link, &stale).await?
        };
        let facts = facts(info)?;
        Ok(Self { link, facts })
    }
}

impl InstanceConnection for SettingsLink {
    fn facts(&self) -> &InstanceInfo {
        &self.facts
    }

    fn send<'a>(
        &'a mut self,
        requests: &'a [Request],
        may_write: MayWrite<'a>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<Reply>, OrderError>> {
        Box::pin(send(&mut self.link, &self.facts, requests, may_write, limit))
    }
}

/// Longest time for a connection; the whole has a shorter limit.
const CONNECT_MAX: Duration = Duration::from_secs(5);
