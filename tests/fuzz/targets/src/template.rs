//! Editing a proxy's file: the result has the requested addresses and no other change.

use std::collections::BTreeMap;

use cfgserver_agent::proxy_file::{ProxyKind, ServerAddresses, Template};
use cfgserver_model::Address;

/// The first byte chooses the proxy and how many replicas are wanted; the rest is the file.
pub(super) fn stays_itself(bytes: &[u8]) {
    let Some((choice, text)) = bytes.split_first() else {
        return;
    };
    let Ok(text) = std::str::from_utf8(text) else { return };
    let kind = if choice % 2 == 0 { ProxyKind::Nutcracker } else { ProxyKind::Bdrp };
    let Ok(template) = Template::parse(text, kind) else {
        return;
    };
    assert_eq!(template.render(&BTreeMap::new()).as_deref(), Ok(text));
    let movable = template.servers().iter().enumerate().filter(|(_, server)| server.fixed_reason().is_none());
    let placements: BTreeMap<usize, ServerAddresses> =
        movable.map(|(index, _)| (index, placement(index, choice / 2, kind))).collect();
    let moved = match template.render(&placements) {
        Ok(moved) => moved,
        // A long weight leaves no room for a longer address.
        Err(error) if error.fault.starts_with('\'') && error.fault.ends_with("bytes that BDRP can store") => return,
        Err(error) => panic!("{error}"),
    };
    let result = Template::parse(&moved, kind).unwrap();
    for (index, server) in result.servers().iter().enumerate() {
        match placements.get(&index) {
            Some(placement) => assert_eq!(server.primary(), Some(placement.primary)),
            None => assert_eq!(server.address, template.servers()[index].address),
        }
    }
    assert_eq!(result.render(&placements), Ok(moved), "a second edit changes nothing");
}

fn placement(index: usize, choice: u8, kind: ProxyKind) -> ServerAddresses {
    let index = index % 200;
    let address = |part: usize| -> Address { format!("10.0.{index}.{part}:7000").parse().unwrap() };
    let six = || format!("[::{index:x}:1]:7000").parse().unwrap();
    let with_six = kind == ProxyKind::Nutcracker && choice % 2 == 1;
    let replicas = (1..=usize::from(choice % 4)).map(|part| address(part + 1)).collect();
    ServerAddresses {
        primary: if with_six { six() } else { address(1) },
        replicas: (kind == ProxyKind::Bdrp && choice & 4 == 0).then_some(replicas),
    }
}
