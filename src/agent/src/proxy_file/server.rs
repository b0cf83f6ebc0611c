//! Parses a server entry in the syntax of each proxy kind.

use cfgserver_model::Address;

use super::error::TemplateError;
use super::scan::{ServerEntry, Word};
use super::{ProxyKind, ProxyServer};

/// Longest `ip:port:weight` that BDRP can store. It truncates a longer one, also when it rewrites its file.
pub(super) const BDRP_TEXT_MAX: usize = 31;

pub(super) fn read(entry: &ServerEntry, kind: ProxyKind) -> Result<ProxyServer, TemplateError> {
    let read = match kind {
        ProxyKind::Nutcracker => nutcracker(entry),
        ProxyKind::Bdrp => bdrp(entry),
        ProxyKind::Netease => netease(entry),
    };
    read.map_err(|fault| TemplateError::new(entry.line, fault))
}

fn server(entry: &ServerEntry, name: Option<String>, address: &str, weight: &str) -> ProxyServer {
    ProxyServer {
        pool: entry.pool.clone(),
        name,
        address: address.to_owned(),
        weight: weight.to_owned(),
        replicas: Vec::new(),
        line: entry.line,
        part_of: None,
        is_duplicate: false,
    }
}

/// Parses `host:port:weight` or `/socket:weight`, and an optional name. Split from the right, as twemproxy does.
fn nutcracker(entry: &ServerEntry) -> Result<ProxyServer, String> {
    let (word, name) = match entry.words.as_slice() {
        [word] => (word, None),
        [word, name] => (word, Some(name.text.clone())),
        _ => return Err(not_an_address(&joined(&entry.words))),
    };
    let (address, weight) = if word.text.starts_with('/') {
        let missing = || no_weight(&word.text);
        let (path, weight) = word.text.rsplit_once(':').ok_or_else(missing)?;
        check_weight(&word.text, weight)?;
        (path, weight)
    } else {
        split(&word.text)?
    };
    Ok(server(entry, name, address, weight))
}

/// Parses a name, the address of the primary, and the addresses of replicas for reading.
fn bdrp(entry: &ServerEntry) -> Result<ProxyServer, String> {
    let Some((name, addresses)) = entry.words.split_first() else {
        return Err(not_an_address(""));
    };
    if looks_like_an_address(&name.text) {
        return Err(format!("'{}' has no name: BDRP would rewrite its file in a form that it cannot read", name.text));
    }
    let Some((primary, replicas)) = addresses.split_first() else {
        return Err(no_address(&name.text));
    };
    let (address, weight) = split_bdrp_address(&primary.text)?;
    let replicas: Result<Vec<String>, String> =
        replicas.iter().map(|word| Ok(split_bdrp_address(&word.text)?.0.to_owned())).collect();
    Ok(ProxyServer { replicas: replicas?, ..server(entry, Some(name.text.clone()), address, weight) })
}

/// Parses the name of a group. All groups have the same weight.
fn netease(entry: &ServerEntry) -> Result<ProxyServer, String> {
    let [name] = entry.words.as_slice() else {
        return Err(format!("'{}' is not the name of a group", joined(&entry.words)));
    };
    Ok(server(entry, Some(name.text.clone()), "", "1"))
}

fn not_an_address(text: &str) -> String {
    format!("'{text}' is not a server: expected host:port:weight")
}

fn no_weight(text: &str) -> String {
    format!("'{text}' has no weight: expected host:port:weight")
}

pub(super) fn no_address(name: &str) -> String {
    format!("server '{name}' has no address")
}

/// Splits an address of BDRP into `host:port` and the weight, and refuses what BDRP cannot store.
pub(super) fn split_bdrp_address(text: &str) -> Result<(&str, &str), String> {
    let (address, weight) = split(text)?;
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    if host.contains(':') {
        return Err(format!("'{text}': BDRP crashes on IPv6 addresses"));
    }
    if text.len() > BDRP_TEXT_MAX {
        return Err(format!("'{text}' is longer than the {BDRP_TEXT_MAX} bytes that BDRP can store"));
    }
    Ok((address, weight))
}

/// Splits `host:port:weight` into `host:port` and the weight. An IPv6 host contains colons itself.
fn split(text: &str) -> Result<(&str, &str), String> {
    let (address, weight) = text.rsplit_once(':').ok_or_else(|| not_an_address(text))?;
    let Some((host, port)) = address.rsplit_once(':') else {
        let only_weight_is_missing = !address.is_empty() && is_number(weight);
        return Err(if only_weight_is_missing { no_weight(text) } else { not_an_address(text) });
    };
    if host.is_empty() {
        return Err(not_an_address(text));
    }
    check_weight(text, weight)?;
    if !is_number(port) || !port.parse::<u16>().is_ok_and(|port| port > 0) {
        return Err(format!("'{text}' has a bad port: expected 1 to 65535"));
    }
    Ok((address, weight))
}

fn check_weight(text: &str, weight: &str) -> Result<(), String> {
    let good = is_number(weight) && weight.parse::<i32>().is_ok_and(|weight| weight > 0);
    good.then_some(()).ok_or_else(|| format!("'{text}' has a bad weight: expected a positive integer"))
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether a word is `host:port` or `host:port:weight`, and not a name.
pub(super) fn looks_like_an_address(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(_, number)| is_number(number))
}

fn joined(words: &[Word]) -> String {
    let texts: Vec<&str> = words.iter().map(|word| word.text.as_str()).collect();
    texts.join(" ")
}

/// Parses `ip:port`; `None` for a host name or the path of a socket.
pub(super) fn parse_address(address: &str) -> Option<Address> {
    let (host, port) = address.rsplit_once(':')?;
    Address::parse(host, port).ok()
}
