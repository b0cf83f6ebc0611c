//! Rewrites the hash ring of pools in a config: servers, weights, hash, distribution and hash tag.
//! All other bytes are preserved.
//!
//! The addresses of servers that remain are changed in `edit`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use cfgserver_model::Address;
use cfgserver_model::ring::{Distribution, HashTag, KeyHash, Ring, RingConfig, RingServer};

use super::edit::{self, TextEdit, nutcracker_address};
use super::error::{NO_POOLS, TemplateError};
use super::scan::{PoolLayout, ScalarSetting, ServerEntry, list_key};
use super::server::{no_address, split_bdrp_address};
use super::{ProxyKind, ProxyServer, Template, nested};

/// The inputs from which a pool's hash ring is computed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingSpec {
    /// Hash, distribution and hash tag.
    pub rules: RingConfig,
    pub servers: Vec<RingSpecServer>,
}

/// A server in a hash ring specification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingSpecServer {
    pub name: String,
    pub weight: u32,
    /// The server whose share of the keys this server splits with it; see `nested`.
    pub part_of: Option<String>,
    /// The primary's address, written only if the server is new to the file. `None` for a host
    /// name, and where the proxy queries a Sentinel.
    pub primary: Option<Address>,
}

impl Template {
    /// The names of the pools, in the order of the file.
    pub fn pools(&self) -> impl Iterator<Item = &str> {
        self.scan.pools.iter().map(|place| place.name.as_str())
    }

    /// Returns the first pool's `listen` value, as written in the file.
    pub fn listen(&self) -> Option<&str> {
        let listen = self.scan.pools.iter().find_map(|place| place.settings.get("listen"));
        listen.map(|setting| setting.text.as_str())
    }

    /// Returns the inputs of a pool's hash ring, or an error if a setting has a value that no known
    /// proxy supports.
    pub fn ring_spec(&self, pool: &str) -> Result<RingSpec, TemplateError> {
        let Some(place) = self.scan.pools.iter().find(|place| place.name == pool) else {
            return Err(TemplateError::new(1, NO_POOLS));
        };
        let text = |key: &str| place.settings.get(key).map(|setting| setting.text.as_str());
        let unknown = |key: &str, text: &str| {
            let fault = format!("pool '{pool}' has an unknown {key} '{text}'");
            TemplateError::new(place.line, fault)
        };
        let hash = text("hash").map(|name| KeyHash::from_name(name).ok_or_else(|| unknown("hash", name)));
        let distribution =
            text("distribution").map(|name| Distribution::from_name(name).ok_or_else(|| unknown("distribution", name)));
        let hash_tag = text("hash_tag").map(|tag| HashTag::new(tag).map_err(|_| unknown("hash_tag", tag)));
        let servers = self.servers.iter().filter(|server| server.pool == pool);
        let server = |server: &ProxyServer| RingSpecServer {
            name: server.ring_name(),
            weight: server.weight.parse().unwrap_or(1),
            part_of: server.part_of.clone(),
            primary: server.primary(),
        };
        Ok(RingSpec {
            rules: RingConfig {
                hash: hash.transpose()?.unwrap_or_default(),
                distribution: distribution.transpose()?.unwrap_or_default(),
                hash_tag: hash_tag.transpose()?,
            },
            servers: servers.map(server).collect(),
        })
    }

    /// Returns the config with new hash rings for some pools. The result is parsed again, and
    /// rejected if a ring is not the desired one or another pool has changed.
    pub fn with_rings(&self, shapes: &BTreeMap<String, RingSpec>) -> Result<Self, TemplateError> {
        let mut edits = Vec::new();
        for place in &self.scan.pools {
            let Some(shape) = shapes.get(&place.name) else { continue };
            let editor = PoolEditor::new(self, place);
            edits.extend(editor.edits(shape).map_err(|fault| TemplateError::new(place.line, fault))?);
        }
        let text = self.round_trip(edit::apply(&self.text, edits))?;
        let mut result = Self::parse(&text, self.kind)?;
        result.encoding = self.encoding;
        for place in &self.scan.pools {
            let pool = &place.name;
            let as_wanted = match shapes.get(pool) {
                Some(wanted) => result.ring_spec(pool).is_ok_and(|shape| is_same_ring(&shape, wanted)),
                None => result.lines_of_pool(pool) == self.lines_of_pool(pool),
            };
            if !as_wanted {
                return Err(TemplateError::changed(place.line, &format!("pool '{pool}'")));
            }
        }
        Ok(result)
    }

    /// Returns a pool's servers with line numbers cleared, for comparison.
    fn lines_of_pool(&self, pool: &str) -> Vec<ProxyServer> {
        let servers = self.servers.iter().filter(|server| server.pool == pool);
        let without_line = |server: &ProxyServer| ProxyServer { line: 0, ..server.clone() };
        servers.map(without_line).collect()
    }
}

impl RingSpec {
    /// Returns the servers in file order: each followed by its parts.
    fn in_file(&self) -> impl Iterator<Item = &RingSpecServer> {
        let whole = self.servers.iter().filter(|server| server.part_of.is_none());
        whole.flat_map(|whole| {
            let is_part = |server: &&RingSpecServer| server.part_of.as_ref() == Some(&whole.name);
            [whole].into_iter().chain(self.servers.iter().filter(is_part))
        })
    }

    pub fn ring(&self) -> Ring {
        let servers = self.servers.iter().map(|server| RingServer {
            name: &server.name,
            weight: server.weight,
            part_of: server.part_of.as_deref(),
        });
        Ring::with_parts(&self.rules, servers)
    }
}

/// Whether two pools have the same servers by name, weight and parts, in any order, and the same rules.
pub fn is_same_ring(one: &RingSpec, other: &RingSpec) -> bool {
    let servers = |shape: &RingSpec| {
        let servers = shape.servers.iter().cloned();
        let servers = servers.map(|server| (server.name, server.weight, server.part_of));
        servers.collect::<BTreeSet<_>>()
    };
    one.rules == other.rules && one.servers.len() == other.servers.len() && servers(one) == servers(other)
}

/// Computes the text edits for one pool.
pub(super) struct PoolEditor<'t> {
    pub(super) text: &'t str,
    kind: ProxyKind,
    place: &'t PoolLayout,
    pub(super) servers: Vec<(&'t ServerEntry, &'t ProxyServer)>,
    line_end: &'static str,
}

impl<'t> PoolEditor<'t> {
    pub(super) fn new(template: &'t Template, place: &'t PoolLayout) -> Self {
        let servers = template.scan.entries.iter().zip(&template.servers);
        Self {
            text: &template.text,
            kind: template.kind,
            place,
            servers: servers.filter(|(entry, _)| entry.pool == place.name).collect(),
            line_end: if template.text.contains("\r\n") { "\r\n" } else { "\n" },
        }
    }

    fn edits(&self, shape: &RingSpec) -> Result<Vec<TextEdit>, String> {
        let mut edits = Vec::new();
        let mut lines = self.settings(&shape.rules, &mut edits)?;
        let mut missing: BTreeMap<&str, &RingSpecServer> = BTreeMap::new();
        missing.extend(shape.servers.iter().map(|server| (server.name.as_str(), server)));
        for (entry, server) in &self.servers {
            let name = server.ring_name();
            let is_same = |wanted: &&RingSpecServer| wanted.part_of == server.part_of;
            let known = missing.get(name.as_str()).copied().filter(is_same);
            match known.and_then(|_| missing.remove(name.as_str())) {
                Some(wanted) => edits.extend(self.keep(entry, server, wanted)?),
                None => edits.push(TextEdit::remove(self.lines_of(entry)?.1)),
            }
        }
        let mut new = Vec::new();
        for server in shape.in_file().filter(|server| missing.contains_key(server.name.as_str())) {
            let line = self.new_server(server)?;
            // Insert a new part of a split server after that server and its existing parts.
            let whole = server.part_of.as_ref().filter(|whole| !missing.contains_key(whole.as_str()));
            let is_of = |known: &ProxyServer| {
                let of = known.part_of.clone().unwrap_or_else(|| known.ring_name());
                Some(&of) == whole
            };
            match self.servers.iter().rfind(|(_, known)| whole.is_some() && is_of(known)) {
                Some((entry, _)) => {
                    let (indent, bytes) = self.lines_of(entry)?;
                    edits.push(self.insert(bytes.end, indent, &[line]));
                }
                None => new.push(line),
            }
        }
        if let (Some((last, _)), false) = (self.servers.last(), new.is_empty()) {
            let (indent, bytes) = self.lines_of(last)?;
            edits.push(self.insert(bytes.end, indent, &new));
        } else if !new.is_empty() {
            let mut list = vec![format!("{}:", list_key(self.kind))];
            list.extend(new.iter().map(|lines| indented(lines)));
            lines.push(list);
        }
        if !lines.is_empty() {
            let (indent, end) = self.place_for_settings()?;
            edits.push(self.insert(end, indent, &lines.concat()));
        }
        Ok(edits)
    }

    fn in_brackets(&self) -> String {
        format!("pool '{}' uses brackets: put each of its settings and servers on its own line", self.place.name)
    }

    /// Adds edits for the ring settings that exist, and returns the lines for those that are
    /// missing.
    fn settings(&self, rules: &RingConfig, edits: &mut Vec<TextEdit>) -> Result<Vec<Vec<String>>, String> {
        let present = |key: &str| self.place.settings.get(key);
        let (hash, distribution, tag) = (present("hash"), present("distribution"), present("hash_tag"));
        let same_hash =
            hash.map_or(Some(KeyHash::default()), |setting| KeyHash::from_name(&setting.text)) == Some(rules.hash);
        let known =
            distribution.map_or(Some(Distribution::default()), |setting| Distribution::from_name(&setting.text));
        let wanted_tag = rules.hash_tag.as_ref().map(HashTag::as_str);
        let settings = [
            ("hash", hash, same_hash, Some(rules.hash.name().to_owned())),
            (
                "distribution",
                distribution,
                known == Some(rules.distribution),
                Some(rules.distribution.name().to_owned()),
            ),
            ("hash_tag", tag, tag.map(|setting| setting.text.as_str()) == wanted_tag, wanted_tag.map(quoted)),
        ];
        let mut missing = Vec::new();
        for (key, setting, is_same, wanted) in settings {
            match (setting, wanted) {
                _ if is_same => {}
                (Some(setting), Some(text)) => {
                    let bytes = self.value(setting);
                    edits.push(TextEdit { bytes, text });
                }
                (Some(setting), None) => edits.push(TextEdit::remove(self.line_at(setting.key)?.1)),
                (None, Some(text)) => missing.push(vec![format!("{key}: {text}")]),
                (None, None) => {}
            }
        }
        Ok(missing)
    }

    /// Returns the byte range of a setting's value, including quotes.
    pub(super) fn value(&self, setting: &ScalarSetting) -> Range<usize> {
        let rest = &self.text[setting.value..];
        let quote = rest.chars().next().filter(|letter| ['"', '\''].contains(letter));
        let end = quote.and_then(|quote| Some(rest[1..].find(quote)? + 2));
        setting.value..setting.value + end.unwrap_or(setting.text.len())
    }

    /// Returns the indentation and the byte range, including the line ending, of the line whose
    /// text begins at `at`.
    fn line_at(&self, at: usize) -> Result<(&'t str, Range<usize>), String> {
        let start = self.text[..at].rfind('\n').map_or(0, |end| end + 1);
        let indent = &self.text[start..at];
        if self.place.in_brackets || !indent.trim_start_matches('\u{feff}').trim().is_empty() {
            return Err(self.in_brackets());
        }
        Ok((indent, start..self.end_of_line(at)))
    }

    fn end_of_line(&self, at: usize) -> usize {
        self.text[at..].find('\n').map_or(self.text.len(), |end| at + end + 1)
    }

    /// The indentation of a server's dash, and the bytes of all its lines.
    pub(super) fn lines_of(&self, entry: &ServerEntry) -> Result<(&'t str, Range<usize>), String> {
        let (Some(first), Some(last)) = (entry.words.first(), entry.words.last()) else {
            return Err(self.in_brackets());
        };
        let start = self.text[..first.bytes.start].rfind('\n').map_or(0, |end| end + 1);
        let before = self.text[start..first.bytes.start].trim_end_matches(['"', '\'']).trim_end();
        let indent = before.strip_suffix('-').filter(|indent| indent.trim().is_empty());
        let indent = indent.filter(|_| !self.place.in_brackets).ok_or_else(|| self.in_brackets())?;
        Ok((indent, start..self.end_of_line(last.bytes.end)))
    }

    /// Returns the indentation and position for new settings: after the last scalar setting.
    fn place_for_settings(&self) -> Result<(&'t str, usize), String> {
        let last = self.place.settings.values().max_by_key(|setting| setting.value);
        let last = last.ok_or_else(|| self.in_brackets())?;
        let (indent, _) = self.line_at(last.key)?;
        Ok((indent, self.end_of_line(self.value(last).end)))
    }

    /// Inserts lines at the start of a line, or at the end of a text without a last line end.
    fn insert(&self, at: usize, indent: &str, lines: &[String]) -> TextEdit {
        let lines: Vec<String> =
            lines.iter().flat_map(|lines| lines.lines()).map(|line| format!("{indent}{line}")).collect();
        let joined = lines.join(self.line_end);
        let text = match self.text[..at].ends_with('\n') {
            true => joined + self.line_end,
            false => format!("{}{joined}", self.line_end),
        };
        TextEdit { bytes: at..at, text }
    }

    /// Returns the edits for a server that remains: the desired weight and, if unnamed, the name
    /// under which it is already hashed.
    fn keep(
        &self,
        entry: &ServerEntry,
        server: &ProxyServer,
        wanted: &RingSpecServer,
    ) -> Result<Vec<TextEdit>, String> {
        let mut edits = Vec::new();
        let words = match self.kind {
            ProxyKind::Nutcracker => &entry.words[..1],
            ProxyKind::Bdrp => &entry.words[1..],
            ProxyKind::Netease => &entry.words[..0],
        };
        for word in words {
            let weight = match self.kind {
                ProxyKind::Bdrp => split_bdrp_address(&word.text)?.1,
                ProxyKind::Nutcracker | ProxyKind::Netease => server.weight.as_str(),
            };
            if weight.parse() != Ok(wanted.weight) {
                edits.push(TextEdit {
                    bytes: word.bytes.end - weight.len()..word.bytes.end,
                    text: wanted.weight.to_string(),
                });
            }
            if server.name.is_none() {
                edits.push(TextEdit { bytes: word.bytes.end..word.bytes.end, text: format!(" {}", wanted.name) });
            }
        }
        Ok(edits)
    }

    /// The lines of a new server, without indentation.
    fn new_server(&self, server: &RingSpecServer) -> Result<String, String> {
        let (name, weight) = (&server.name, server.weight);
        let mark = server.part_of.as_deref().map(nested::mark).unwrap_or_default();
        let address = || server.primary.ok_or_else(|| no_address(name));
        Ok(match self.kind {
            ProxyKind::Nutcracker => format!("- {}:{weight} {name}{mark}", nutcracker_address(address()?)),
            ProxyKind::Bdrp => {
                let address = address()?;
                format!("- {name}\n  {}:{}:{weight}", address.ip, address.port)
            }
            ProxyKind::Netease => format!("- {name}"),
        })
    }
}

fn indented(lines: &str) -> String {
    let lines: Vec<String> = lines.lines().map(|line| format!(" {line}")).collect();
    lines.join("\n")
}

fn quoted(text: &str) -> String {
    match text.contains(['"', '\\']) {
        true => format!("'{}'", text.replace('\'', "''")),
        false => format!("\"{text}\""),
    }
}
