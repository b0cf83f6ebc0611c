//! Writes with the function `set_confirmed` of `docs/operations/confirmed-writes.md`. A test compares this copy with the page.
//!
//! Arguments: the group, the prefix of the keys, the ports of the nodes.

use std::io::Read;
use std::thread::spawn;

use redis::sentinel::SentinelServerType;
use redis_rs_client::Handle;

#[rustfmt::skip]
fn set_confirmed(connection: &mut redis::Connection, key: &str, value: &str) -> redis::RedisResult<()> {
    let (replicas,): (u32,) = redis::pipe().set(key, value).ignore().cmd("WAIT").arg(1).arg(1000).query(connection)?;
    if replicas < 1 {
        return Err(std::io::Error::other("not confirmed").into());
    }
    Ok(())
}

fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [group, prefix, ports @ ..] = words.as_slice() else {
        panic!("a group, a prefix and ports");
    };
    let mut writer = Handle::new(group, ports, SentinelServerType::Master);
    let prefix = prefix.clone();
    spawn(move || {
        writer.write(|connection, value| set_confirmed(connection, &format!("{prefix}{value}"), &value.to_string()));
    });
    // Ends with whoever started it.
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
}
