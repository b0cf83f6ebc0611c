//! redis-rs: a SentinelClient for the primary and one for a replica.
//!
//! Arguments: the group, the key to write, the ports of the nodes.
//! Its connections stay with the instance that they were made to: after an error, the client is asked for a new one.

use std::io::Read;
use std::thread::spawn;

use redis::Commands;
use redis::sentinel::SentinelServerType;
use redis_rs_client::Handle;

/// The version that the manifest pins.
fn version() -> &'static str {
    let rest = include_str!("../Cargo.toml").split_once("version = \"=");
    rest.and_then(|(_, rest)| rest.split('"').next()).unwrap_or_default()
}

fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [group, key, ports @ ..] = words.as_slice() else {
        panic!("a group, a key and ports");
    };
    println!(r#"{{"client": "redis-rs", "version": "{}"}}"#, version());
    let handle = |kind| Handle::new(group, ports, kind);
    let mut primary = handle(SentinelServerType::Master);
    let mut replica = handle(SentinelServerType::Replica);
    let mut writer = handle(SentinelServerType::Master);
    spawn(move || primary.look("primary"));
    spawn(move || replica.look("replica"));
    let key = key.clone();
    spawn(move || writer.write(|connection, value| connection.sadd(&key, value)));
    // Ends with whoever started it.
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
}
