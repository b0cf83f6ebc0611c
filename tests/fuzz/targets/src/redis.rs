//! What instances say besides INFO.

use bytes::BytesMut;
use cfgserver_model::writes::CommandEffect;
use cfgserver_model::{MyId, OwnCluster};
use cfgserver_node::links::{LeaderConnectionName, stale_leader_connections};
use cfgserver_redis::{CommandReader, RedisReply, StreamCommand, StreamError};

/// What the link has that asks, but for its term.
const OWN: &str = "bbbbbbbb/10.0.0.1:6379";

/// CLIENT LIST: only ids of lines that name another leader, or this one and are not the newest, are ever given, each once
/// per line.
pub(super) fn client_list(bytes: &[u8]) {
    let own = LeaderConnectionName {
        node: MyId("bbbbbbbbbb".into()),
        term: 7,
        instance: "10.0.0.1:6379".parse().unwrap(),
        cluster: OwnCluster::default(),
    };
    let found = stale_leader_connections(&RedisReply::bulk(bytes), &own, true);
    let named: Vec<(u64, String, u64)> = bytes.split(|byte| *byte == b'\n').filter_map(named).collect();
    let own = |(_, place, term): &(u64, String, u64)| *term == 7 && place == OWN;
    let newest = named.iter().filter(|link| own(link)).map(|(id, ..)| *id).max();
    let mut expected = Vec::new();
    for link in &named {
        let (id, place, term) = link;
        let past = if own(link) {
            Some(*id) != newest
        } else {
            let ours = *term > 7 || (*term == 7 && (place == "bbbbbbbb" || place.starts_with("bbbbbbbb/")));
            !ours
        };
        expected.extend(past.then_some(*id));
    }
    assert_eq!(found, expected);
}

/// Id, place and term of a leader's link, word by word.
fn named(line: &[u8]) -> Option<(u64, String, u64)> {
    let line = String::from_utf8(line.to_vec()).ok()?;
    let (mut id, mut name) = (None, None);
    for word in line.split(' ') {
        match word.split_once('=') {
            Some(("id", value)) if id.is_none() => id = Some(value.to_owned()),
            Some(("name", value)) if name.is_none() => name = Some(value.to_owned()),
            _ => {}
        }
    }
    let name = name?;
    let rest = name.strip_prefix("cfgserver-")?;
    let at = rest.find("-leader-")?;
    let term = rest[at + "-leader-".len()..].parse::<u64>().ok()?;
    Some((id?.parse().ok()?, rest[..at].to_owned(), term))
}

/// A replication stream: how it arrives changes nothing, every byte belongs to one command, and keys are arguments. The first
/// byte says in which pieces it arrives.
pub(super) fn replication_stream(bytes: &[u8]) {
    let Some((size, stream)) = bytes.split_first() else {
        return;
    };
    let (commands, error) = commands(&[stream]);
    let pieces: Vec<&[u8]> = stream.chunks(usize::from(*size % 32) + 1).collect();
    assert_eq!(self::commands(&pieces), (commands.clone(), error));
    let mut end = 0;
    for command in &commands {
        let words: usize = command.args.iter().map(|word| word.len()).sum();
        assert!(command.end >= end + words as u64, "{command:?}");
        end = command.end;
        if let CommandEffect::Write(keys) = CommandEffect::of(&command.args) {
            assert!(keys.iter().all(|key| command.args[1..].iter().any(|word| word == key)));
        }
    }
    assert!(end <= stream.len() as u64);
}

fn commands(pieces: &[&[u8]]) -> (Vec<StreamCommand>, Option<StreamError>) {
    let (mut reader, mut input, mut read) = (CommandReader::new(1, None), BytesMut::new(), Vec::new());
    for piece in pieces {
        input.extend_from_slice(piece);
        loop {
            match reader.read(&mut input) {
                Ok(Some(command)) => read.push(command),
                Ok(None) => break,
                Err(error) => return (read, Some(error)),
            }
        }
    }
    (read, None)
}
