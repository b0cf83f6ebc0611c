//! Substitutes host names for IP addresses in a twemproxy config, and back.
//!
//! twemproxy resolves a server's name for every new connection, so the agent can repoint a name
//! without restarting the proxy:
//!
//! ```text
//! everywhere else          the proxy's file
//!  - 10.1.0.7:6401:1 s1     - s1.sigma.6401.3fa9.cfgserver:6401:1 s1 # cfgserver: at 10.1.0.7
//! ```
//!
//! The hosts file entries are written in `output/names`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::edit::{self, TextEdit};
use super::error::TemplateError;
use super::{ProxyKind, Template};

const AT: &str = " # cfgserver: at ";
/// The suffix of all agent-assigned host names.
pub const DOMAIN: &str = ".cfgserver";

/// The host name written in the proxy's config for each (pool, server).
pub type ServerNames = BTreeMap<(String, String), String>;

/// Returns the config text with agent-assigned host names replaced by their addresses.
pub(super) fn with_addresses(text: &str) -> Cow<'_, str> {
    if !text.contains(AT) {
        return Cow::Borrowed(text);
    }
    let lines = text.split_inclusive('\n');
    Cow::Owned(lines.map(with_address).collect())
}

fn with_address(line: &str) -> Cow<'_, str> {
    let Some((server, behind)) = line.split_once(AT) else {
        return Cow::Borrowed(line);
    };
    let address = behind.split_whitespace().next().unwrap_or_default();
    let rest = &behind[address.len()..];
    Cow::Owned(match host_in(server) {
        Some(host) => format!("{}{address}{}{rest}", &server[..host.start], &server[host.end..]),
        // The line has no host name left: an agent has replaced it with the socket of a nested pool.
        None => format!("{server}{rest}"),
    })
}

/// Returns the byte range of an agent-assigned host name in a line.
fn host_in(line: &str) -> Option<std::ops::Range<usize>> {
    let end = line.find(&format!("{DOMAIN}:"))? + DOMAIN.len();
    let before = line[..end].rfind(|letter: char| letter.is_whitespace() || "'\"".contains(letter));
    Some(before.map_or(0, |at| at + 1)..end)
}

/// Returns the agent-assigned host names in the text.
pub(super) fn names_in(text: &str) -> Vec<String> {
    let marked = text.lines().filter(|line| line.contains(AT));
    marked.filter_map(|line| Some(line[host_in(line)?].to_owned())).collect()
}

/// Returns the address comment from the text after a server entry; empty if there is none.
pub(super) fn address_comment(behind: &str) -> String {
    let line = behind.lines().next().unwrap_or_default();
    match line.split_once(AT) {
        Some((_, address)) => format!("{AT}{}", address.split_whitespace().next().unwrap_or_default()),
        None => String::new(),
    }
}

/// Returns the text without the address comments after host names, which the proxy ignores.
pub fn strip_address_comments(text: &str) -> String {
    let seen = |line| match str::split_once(line, AT) {
        Some((server, _)) => server,
        None => line,
    };
    text.lines().map(seen).collect::<Vec<_>>().join("\n")
}

impl Template {
    /// Whether a pool's servers can be given host names. Servers in a YAML flow sequence (in
    /// brackets) keep their addresses, because no comment can follow them.
    pub fn supports_host_names(&self, pool: &str) -> bool {
        let mut pools = self.scan.pools.iter();
        pools.any(|place| place.name == pool && !place.in_brackets)
    }

    /// Returns `text` with host names substituted for server addresses, in the pools that support
    /// it.
    pub fn with_names<'text>(&self, text: &'text str, names: &ServerNames) -> Result<Cow<'text, str>, TemplateError> {
        if names.is_empty() || self.kind != ProxyKind::Nutcracker {
            return Ok(Cow::Borrowed(text));
        }
        let template = Self::parse(text, self.kind)?;
        let mut edits = Vec::new();
        for (entry, server) in template.scan.entries.iter().zip(&template.servers) {
            let name = names.get(&(server.pool.clone(), server.ring_name()));
            let words = entry.words.first().zip(entry.words.last());
            let (Some(name), Some((first, last)), Some(_)) = (name, words, server.primary()) else {
                continue;
            };
            let host = server.address.rsplit_once(':').map_or("", |(host, _)| host);
            if !template.supports_host_names(&server.pool) {
                continue;
            }
            edits.push(TextEdit { bytes: first.bytes.start..first.bytes.start + host.len(), text: name.clone() });
            let quote = text[last.bytes.end..].starts_with(['\'', '"']);
            let end = last.bytes.end + usize::from(quote);
            edits.push(TextEdit { bytes: end..end, text: format!("{AT}{host}") });
        }
        Ok(Cow::Owned(edit::apply(text, edits)))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const TEXT: &str = "\
sigma:
  listen: 127.0.0.1:22121
  distribution: ketama
  redis: true
  servers:
   - 10.1.0.7:6401:1 s1
   - \"10.1.0.8:6402:1 s2\" # the hot one
   - 0::1:6403:1 s3
   - 10.1.0.9:6403:1 s4
   - 10.1.0.9:6404:1 b-s4 # cfgserver: part of s4
beta: {listen: 127.0.0.1:1, servers: [10.0.0.1:6379:1 a]}
";

    fn names() -> ServerNames {
        let servers =
            [("sigma", "s1"), ("sigma", "s2"), ("sigma", "s3"), ("sigma", "s4"), ("sigma", "b-s4"), ("beta", "a")];
        let name =
            |(pool, server): (&str, &str)| ((pool.to_owned(), server.to_owned()), format!("{server}.{pool}{DOMAIN}"));
        servers.into_iter().map(name).collect()
    }

    #[test]
    fn names_stand_in_the_proxys_file_and_addresses_everywhere_else() {
        for text in [TEXT.to_owned(), TEXT.replace('\n', "\r\n")] {
            let template = Template::parse(&text, ProxyKind::Nutcracker).unwrap();
            let written = String::from_utf8(template.to_bytes(&text, &names()).unwrap()).unwrap();
            assert!(written.contains("   - s1.sigma.cfgserver:6401:1 s1 # cfgserver: at 10.1.0.7"), "{written}");
            assert!(
                written.contains("\"s2.sigma.cfgserver:6402:1 s2\" # cfgserver: at 10.1.0.8 # the hot one"),
                "{written}"
            );
            assert!(written.contains("- b-s4.sigma.cfgserver:6404:1 b-s4 # cfgserver: at 10.1.0.9"), "{written}");
            assert!(written.contains("[10.0.0.1:6379:1 a]"), "{written}");
            let read = Template::read(written.as_bytes(), ProxyKind::Nutcracker).unwrap();
            assert_eq!(read.text(), text);
            assert_eq!(read.names().len(), 5);
            assert_eq!(
                template.to_bytes(&text, &ServerNames::new()).unwrap(),
                template.to_bytes(read.text(), &ServerNames::new()).unwrap()
            );
        }
    }

    #[test]
    fn the_proxy_reads_the_same_when_a_primary_moves() {
        let template = Template::parse(TEXT, ProxyKind::Nutcracker).unwrap();
        let seen = |text: &str| strip_address_comments(&template.with_names(text, &names()).unwrap());
        assert_eq!(seen(TEXT), seen(&TEXT.replace("10.1.0.7", "10.1.0.17")));
        assert_ne!(seen(TEXT), seen(&TEXT.replace("10.1.0.7:6401", "10.1.0.7:6411")), "another port");
        assert_ne!(seen(TEXT), seen(&TEXT.replace("10.0.0.1", "10.0.0.2")), "it has no name");
    }
}
