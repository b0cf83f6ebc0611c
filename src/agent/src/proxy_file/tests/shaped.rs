//! Pools get another ring, and everything else keeps its bytes.

use std::collections::BTreeMap;

use cfgserver_model::ring::{Distribution, HashTag, KeyHash, RingConfig};

use super::{BDRP, NUTCRACKER};
use crate::proxy_file::{ProxyKind, RingSpec, RingSpecServer, Template};

fn rules(hash: KeyHash, distribution: Distribution, tag: Option<&str>) -> RingConfig {
    RingConfig { hash, distribution, hash_tag: tag.map(|tag| HashTag::new(tag).unwrap()) }
}

fn shape(rules: RingConfig, servers: &[(&str, u32, &str)]) -> RingSpec {
    let server = |(name, weight, primary): &(&str, u32, &str)| RingSpecServer {
        name: (*name).to_owned(),
        weight: *weight,
        part_of: None,
        primary: primary.parse().ok(),
    };
    RingSpec { rules, servers: servers.iter().map(server).collect() }
}

fn reshape(kind: ProxyKind, text: &str, pool: &str, shape: RingSpec) -> Result<String, String> {
    let template = Template::parse(text, kind).unwrap();
    let shaped = template.with_rings(&BTreeMap::from([(pool.to_owned(), shape)]));
    shaped.map(|shaped| shaped.text().to_owned()).map_err(|error| error.to_string())
}

#[test]
fn a_placeholder_that_is_listed_twice_is_replaced() {
    let text = "a:\n  servers:\n   - 127.0.0.1:1:1\n   - 127.0.0.1:1:1\n";
    let wanted = shape(RingConfig::default(), &[("one", 1, "10.9.9.1:1")]);
    assert_eq!(reshape(ProxyKind::Nutcracker, text, "a", wanted).unwrap(), "a:\n  servers:\n   - 10.9.9.1:1:1 one\n");
}

#[test]
fn servers_appear_and_disappear_and_the_rest_stays() {
    let wanted = shape(
        rules(KeyHash::Md5, Distribution::Ketama, Some("{}")),
        &[
            ("shard-a", 3, "10.9.9.1:1"),
            ("shard-c", 1, "10.9.9.3:1"),
            ("shard-d", 1, "10.9.9.4:1"),
            ("10.0.0.5:6379", 1, "10.9.9.5:1"),
            ("new", 2, "10.9.9.6:1"),
            ("six", 1, "[::1]:1"),
            ("seven", 1, "[::1]:7"),
        ],
    );
    for line_end in ["\n", "\r\n"] {
        let text = NUTCRACKER.replace('\n', line_end);
        let by_hand = NUTCRACKER
            .replace("hash: fnv1a_64", "hash: md5")
            .replace("distribution: ketama\n", "distribution: ketama\n  hash_tag: \"{}\"\n")
            .replace("10.0.0.1:6379:1 shard-a     # first", "10.0.0.1:6379:3 shard-a     # first")
            .replace("   - 'cache.example:6380:2 shard-b'\n", "")
            .replace("   - /run/redis.sock:1 local\n", "")
            .replace(
                "   - 10.0.0.5:6379:1\n",
                "   - 10.0.0.5:6379:1 10.0.0.5:6379\n   - 10.9.9.6:1:2 new\n   - 0::1:7:1 seven\n",
            )
            .replace('\n', line_end);
        assert_eq!(reshape(ProxyKind::Nutcracker, &text, "alpha", wanted.clone()).unwrap(), by_hand);
        assert_eq!(reshape(ProxyKind::Nutcracker, &by_hand, "alpha", wanted.clone()).unwrap(), by_hand);
    }
}

#[test]
fn a_bdrp_pool_gets_servers_and_weights() {
    let wanted = shape(
        rules(KeyHash::Crc16, Distribution::Slot, None),
        &[("server1", 2, "10.0.0.1:6379"), ("server3", 2, "10.0.0.5:6379"), ("server4", 1, "10.0.0.8:6379")],
    );
    let by_hand = BDRP
        .replace(":6379:1", ":6379:2")
        .replace("   - server2 10.0.0.4:6379:3   # alone\n", "")
        .replace("     10.0.0.5:6379:2\n", "     10.0.0.5:6379:2\n   - server4\n     10.0.0.8:6379:1\n")
        .replace("  redis: true\n", "  redis: true\n  hash: crc16\n  distribution: slot\n");
    assert_eq!(reshape(ProxyKind::Bdrp, BDRP, "sigma", wanted).unwrap(), by_hand);
}

#[test]
fn a_netease_pool_gets_groups() {
    let text = "\
alpha:
  listen: 127.0.0.1:21131
  hash: crc16
  hash_tag: \"{}\"   # as in the application
  distribution: modula
  groups:
   - sigma-server1
   - sigma-server2 # old
  sentinel_heartbeat: 1000
  sentinels:
   - 127.0.0.1:21380 s0
";
    let wanted =
        shape(rules(KeyHash::Crc16, Distribution::Modula, None), &[("sigma-server1", 1, ""), ("sigma-server3", 1, "")]);
    let by_hand = text
        .replace("  hash_tag: \"{}\"   # as in the application\n", "")
        .replace("sigma-server2 # old", "sigma-server3");
    assert_eq!(reshape(ProxyKind::Netease, text, "alpha", wanted).unwrap(), by_hand);
}

#[test]
fn a_pool_without_servers_gets_a_list() {
    let text = "a:\n  listen: 127.0.0.1:1\nb:\n  servers:\n  - 10.0.0.1:1:1 x\n";
    let wanted = shape(RingConfig::default(), &[("one", 1, "10.0.0.2:1"), ("two", 1, "10.0.0.3:1")]);
    let by_hand =
        text.replace("127.0.0.1:1\n", "127.0.0.1:1\n  servers:\n   - 10.0.0.2:1:1 one\n   - 10.0.0.3:1:1 two\n");
    assert_eq!(reshape(ProxyKind::Nutcracker, text, "a", wanted).unwrap(), by_hand);
}

#[test]
fn brackets_are_refused_only_if_lines_change() {
    let same = &[("shard-a", 1, "10.0.0.6:6379"), ("shard-e", 5, "10.0.0.7:6379")];
    let changed = reshape(ProxyKind::Nutcracker, NUTCRACKER, "beta", shape(RingConfig::default(), same)).unwrap();
    assert_eq!(changed, NUTCRACKER.replace("10.0.0.7:6379:1", "10.0.0.7:6379:5"));
    let refused =
        reshape(ProxyKind::Nutcracker, NUTCRACKER, "beta", shape(RingConfig::default(), &same[..1])).unwrap_err();
    assert!(refused.contains("line 16: pool 'beta' uses brackets"), "{refused}");
    let odd = [("shard-a", 1, ""), ("shard-e", 1, ""), ("#odd", 1, "10.0.0.1:1")];
    let text = "beta:\n  listen: 127.0.0.1:1\n  servers:\n   - 10.0.0.6:6379:1 shard-a\n   - 10.0.0.6:6379:1 shard-e\n";
    let refused = reshape(ProxyKind::Nutcracker, text, "beta", shape(RingConfig::default(), &odd)).unwrap_err();
    assert!(refused.contains("unexpected change"), "{refused}");
}
