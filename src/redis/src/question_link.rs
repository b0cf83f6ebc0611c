//! A connection on which a node asks an instance the same questions again and again.

use std::time::Duration;

use cfgserver_leader::conversations::{OrderError, QuestionConnection, Request};
use cfgserver_model::resp::{Reply, request};
use futures_util::future::BoxFuture;

use super::link::{Link, Target};

#[derive(Debug)]
pub struct QuestionLink(Link);

impl QuestionLink {
    /// Connects. By the name, a restored cluster sees that this one watches the instance.
    pub async fn open(target: &Target, name: &str, limit: Duration) -> Result<Self, OrderError> {
        let mut link = Link::connect(target, limit).await?;
        // The instance may refuse that.
        link.call(&[request(["CLIENT", "SETNAME", name])], limit).await?;
        Ok(Self(link))
    }
}

impl QuestionConnection for QuestionLink {
    fn ask<'a>(
        &'a mut self,
        requests: &'a [Request],
        limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<Reply>, OrderError>> {
        Box::pin(async move { Ok(self.0.call(requests, limit).await?) })
    }
}
