//! Reading the writes that only a former primary has.

use crate::servers::{SOON, Server, redis_is_missing};
use cfgserver_model::{Fork, Timestamp};
use cfgserver_redis::{DivergedWritesError, DivergedWritesSource, Link, read_diverged_writes, request};

/// Redis does not move its offset on then, as if no client had written.
#[tokio::test]
async fn writes_without_a_replication_backlog_are_not_missed() {
    if redis_is_missing() {
        return;
    }
    let server = Server::start(&[]).await;
    let mut client = Link::connect(&server.target(), SOON).await.unwrap();
    client.call(&[request(["SET", "a", "1"])], SOON).await.unwrap();
    let leaver = DivergedWritesSource {
        target: server.target(),
        fork: Fork { replid: "0123456789".into(), first: 1 },
        primary: server.target(),
        now: Timestamp(1),
    };
    assert_eq!(read_diverged_writes(&leaver, None).await, Err(DivergedWritesError::NoBacklog));
}
