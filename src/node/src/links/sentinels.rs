//! Finds Sentinels among the clients of an instance.

use std::time::Duration;

use cfgserver_maintenance::fleet::ObservedSentinels;
use cfgserver_redis::{InstanceTarget, Link, LinkError, request};
use cfgserver_state::foreign_sentinels::HELLO_CHANNEL;

/// Returns the Sentinels that are currently monitoring an instance.
pub async fn find_sentinels(target: &InstanceTarget, limit: Duration) -> Result<ObservedSentinels, LinkError> {
    let asked = async {
        let mut link = Link::connect(target, limit).await?;
        link.queue(&request(["PUBSUB", "NUMSUB", HELLO_CHANNEL]));
        link.queue_list(&request(["CLIENT", "LIST"]), is_sentinel);
        let subscribers = link.next_reply().await?;
        let clients = link.next_reply().await?;
        Ok(ObservedSentinels::read(Some(&subscribers), Some(&clients)))
    };
    tokio::time::timeout(limit, asked).await.unwrap_or(Err(LinkError::TimedOut))
}

/// Whether a line of CLIENT LIST is that of a Sentinel's connection.
pub fn is_sentinel(line: &[u8]) -> bool {
    let mut words = line.split(|byte| *byte == b' ');
    words.any(|word| word.starts_with(b"name=sentinel-"))
}
