//! Finds Sentinels among the clients of an instance.

use std::time::Duration;

use cfgserver_leader::fleet::SeenSentinels;
use cfgserver_state::foreign_sentinels::SENTINELS_CHANNEL;

use crate::{Link, LinkError, Target, request};

/// Returns the Sentinels that are currently monitoring an instance.
pub async fn find_sentinels(target: &Target, limit: Duration) -> Result<SeenSentinels, LinkError> {
    let asked = async {
        let mut link = Link::connect(target, limit).await?;
        link.queue(&request(["PUBSUB", "NUMSUB", SENTINELS_CHANNEL]));
        link.queue_list(&request(["CLIENT", "LIST"]), is_sentinel);
        let subscribers = link.answer().await?;
        let clients = link.answer().await?;
        Ok(SeenSentinels::read(Some(&subscribers), Some(&clients)))
    };
    tokio::time::timeout(limit, asked)
        .await
        .unwrap_or(Err(LinkError::TimedOut))
}

/// Whether a line of CLIENT LIST is that of a Sentinel's connection.
pub fn is_sentinel(line: &[u8]) -> bool {
    let mut words = line.split(|byte| *byte == b' ');
    words.any(|word| word.starts_with(b"name=sentinel-"))
}
