//! Random files and random edits: the result has the requested addresses, and nothing panics.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::{BDRP, NUTCRACKER, at, own};
use crate::proxy_file::{ProxyKind, ServerAddresses, Template};

/// Pieces that random texts consist of.
const PIECES: &[&str] = &[
    "\n",
    "\r",
    "\r\n",
    " ",
    "  ",
    "\t",
    ":",
    "-",
    "- ",
    ": ",
    "[",
    "]",
    "{",
    "}",
    ",",
    "#",
    "&a",
    "*a",
    "!",
    "!!",
    "|",
    ">",
    "'",
    "\"",
    "\\",
    "%",
    "@",
    "`",
    "?",
    "? ",
    "---",
    "...",
    "~",
    "ü",
    "\u{feff}",
    "\u{85}",
    "\u{2028}",
    "\0",
    "\u{7f}",
    "<<: ",
    "servers:",
    "10.0.0.1:1:1",
    "x",
];

fn damaged(original: &'static str) -> impl Strategy<Value = String> {
    let place = any::<prop::sample::Index>();
    let damage = (place.clone(), place, prop::sample::select(PIECES), 0..4_usize);
    prop::collection::vec(damage, 1..6).prop_map(move |damages| {
        let mut letters: Vec<char> = original.chars().collect();
        for (from, to, piece, kind) in damages {
            let (from, to) = (from.index(letters.len() + 1), to.index(letters.len() + 1));
            let (from, to) = (from.min(to), from.max(to).min(from.min(to) + 12));
            let range = if kind == 0 { from..to } else { from..from };
            letters.splice(range, piece.chars());
        }
        letters.into_iter().collect()
    })
}

fn address() -> impl Strategy<Value = String> {
    (any::<[u8; 4]>(), 1..=u16::MAX).prop_map(|(ip, port)| format!("{}.{}.{}.{}:{port}", ip[0], ip[1], ip[2], ip[3]))
}

fn any_address() -> impl Strategy<Value = String> {
    let six = (any::<[u16; 8]>(), 1..=u16::MAX).prop_map(|(ip, port)| {
        let ip = std::net::Ipv6Addr::from(ip.map(|part| if part % 2 == 0 { 0 } else { part }));
        format!("[{ip}]:{port}")
    });
    prop_oneof![address(), six]
}

/// Checks that a file that can be parsed stays unchanged when its present addresses are requested.
fn check_unchanged(text: &str, kind: ProxyKind) -> Result<(), TestCaseError> {
    let Ok(template) = Template::parse(text, kind) else {
        return Ok(());
    };
    prop_assert_eq!(template.render(&BTreeMap::new()), Ok(text.to_owned()));
    let mut own = own(&template);
    for (index, placement) in &mut own {
        // Do not request replicas if one is duplicated or has a host name: omitting it would change the file.
        let mut replicas = placement.replicas.clone().unwrap_or_default();
        replicas.sort_unstable();
        replicas.dedup();
        if replicas.len() != template.servers()[*index].replicas.len() {
            placement.replicas = None;
        }
    }
    prop_assert_eq!(template.render(&own), Ok(text.to_owned()));
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(512) })]

    #[test]
    fn damaged_files_never_panic(
        one in damaged(NUTCRACKER),
        two in damaged(BDRP),
        noise in prop::collection::vec(prop::sample::select(PIECES), 0..40),
    ) {
        for text in [one, two, noise.concat()] {
            check_unchanged(&text, ProxyKind::Nutcracker)?;
            check_unchanged(&text, ProxyKind::Bdrp)?;
        }
    }

    #[test]
    fn a_rendered_file_has_the_requested_primaries(
        moves in prop::collection::btree_map(0..9_usize, any_address(), 0..9),
        text in prop_oneof![Just(NUTCRACKER.to_owned()), damaged(NUTCRACKER)],
    ) {
        let Ok(template) = Template::parse(&text, ProxyKind::Nutcracker) else { return Ok(()) };
        let placements: BTreeMap<usize, ServerAddresses> = moves
            .iter()
            .filter(|(index, _)| template.servers().get(**index).is_some_and(|server| server.fixed_reason().is_none()))
            .map(|(index, address)| (*index, ServerAddresses { primary: at(address), replicas: None }))
            .collect();
        let moved = template.render(&placements).unwrap();
        let result = Template::parse(&moved, ProxyKind::Nutcracker).unwrap();
        for (index, server) in result.servers().iter().enumerate() {
            match placements.get(&index) {
                Some(placement) => prop_assert_eq!(server.primary(), Some(placement.primary)),
                None => prop_assert_eq!(&server.address, &template.servers()[index].address),
            }
        }
        prop_assert_eq!(moved.lines().count(), text.lines().count());
    }

    #[test]
    fn a_rendered_bdrp_file_has_the_requested_replicas(
        wanted in prop::collection::btree_map(
            0..3_usize, (address(), prop::collection::btree_set(address(), 0..5)), 0..4),
        carriage_returns in any::<bool>(),
    ) {
        let text = if carriage_returns { BDRP.replace('\n', "\r\n") } else { BDRP.to_owned() };
        let template = Template::parse(&text, ProxyKind::Bdrp).unwrap();
        let placements: BTreeMap<usize, ServerAddresses> = wanted
            .iter()
            .map(|(index, (primary, replicas))| {
                let replicas = Some(replicas.iter().map(|text| at(text)).collect());
                (*index, ServerAddresses { primary: at(primary), replicas })
            })
            .collect();
        let moved = template.render(&placements).unwrap();
        let result = Template::parse(&moved, ProxyKind::Bdrp).unwrap();
        for (index, placement) in &placements {
            let mut replicas = result.servers()[*index].replica_addresses();
            replicas.sort_unstable();
            let mut expected = placement.replicas.clone().unwrap();
            expected.sort_unstable();
            prop_assert_eq!(result.servers()[*index].primary(), Some(placement.primary));
            prop_assert_eq!(replicas, expected);
        }
        prop_assert_eq!(moved.matches('#').count(), text.matches('#').count());
        prop_assert!(!carriage_returns || moved.lines().count() == moved.matches("\r\n").count());
    }
}
