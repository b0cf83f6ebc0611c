//! Reads the pools of a proxy's config for import. Unlike the editor, it accepts any YAML notation.

use std::collections::BTreeMap;

use saphyr_parser::{Event, Parser, StrInput};

use super::error::{NO_POOLS, NOT_A_NAME, TemplateError, not_a_list, not_a_pool};
use super::scan::{DEPTH_MAX, ServerEntry, Word, check_size, next_event, not_yaml, too_deep};
use super::server::{self, looks_like_an_address};
use super::{ProxyKind, ProxyServer, encoding, named, nested};

/// Maximum number of YAML values in a file, counting those that aliases repeat.
const VALUES_MAX: usize = 1 << 20;

/// A pool as read from a proxy's config for import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilePool {
    pub name: String,
    /// The 1-based number of the pool's first line.
    pub line: usize,
    /// The pool's scalar options, such as `hash`.
    pub options: BTreeMap<String, String>,
    /// The pool's servers, in file order.
    pub servers: Vec<ProxyServer>,
    /// For NetEase's proxy, the group names that it resolves through Sentinel.
    pub groups: Vec<String>,
    /// An error for which the proxy itself would reject this pool.
    pub fault: Option<TemplateError>,
}

impl FilePool {
    /// Returns a warning if the pool enables `auto_eject_hosts`, which makes the proxy remap keys
    /// on its own.
    pub fn auto_eject_warning(&self) -> Option<&'static str> {
        let ejects = self.options.get("auto_eject_hosts").map(String::as_str) == Some("true");
        ejects.then_some(
            "has auto_eject_hosts: when a server fails, this proxy moves its keys by itself. Set it to false",
        )
    }
}

/// A YAML value. Scalars and mapping keys carry their line number.
#[derive(Clone, Debug)]
enum YamlNode {
    Text(String, usize),
    List(Vec<YamlNode>),
    Map(Vec<(String, usize, YamlNode)>),
}

/// Reads the pools of a file in any encoding.
pub fn read_pools(content: &[u8]) -> Result<Vec<FilePool>, TemplateError> {
    check_size(content.len())?;
    let (text, _) = encoding::decode(content)?;
    let text = named::with_addresses(&text);
    if let Some(line) = nested::made_by_agent(&text) {
        let fault = "an agent has made this pool: read the template of the file, which has the servers of each pool";
        return Err(TemplateError::new(line, fault));
    }
    let mut reader = Reader {
        parser: Parser::new_from_str(&text),
        anchors: BTreeMap::new(),
        line: 1,
        values: 0,
    };
    let pools = reader.document().map_err(|error| error.with_cause(&text))?;
    let pools = pools.into_iter().map(|(name, line, node)| {
        let mut pool = FilePool {
            name,
            line,
            ..FilePool::default()
        };
        pool.fault = fill(&mut pool, node).err().map(|fault| fault.with_cause(&text));
        pool
    });
    Ok(pools.collect())
}

struct Reader<'text> {
    parser: Parser<'text, StrInput<'text>>,
    anchors: BTreeMap<usize, YamlNode>,
    line: usize,
    values: usize,
}

impl<'text> Reader<'text> {
    fn next(&mut self) -> Result<Event<'text>, TemplateError> {
        let (event, span) = next_event(&mut self.parser, self.line)?;
        self.line = span.start.line();
        Ok(event)
    }

    fn document(&mut self) -> Result<Vec<(String, usize, YamlNode)>, TemplateError> {
        loop {
            match self.next()? {
                Event::StreamEnd => return Err(TemplateError::new(1, NO_POOLS)),
                event @ (Event::MappingStart(..) | Event::SequenceStart(..) | Event::Scalar(..)) => {
                    return match self.node(event, 0)? {
                        YamlNode::Map(pools) if !pools.is_empty() => Ok(pools),
                        _ => Err(TemplateError::new(1, NO_POOLS)),
                    };
                }
                _ => {}
            }
        }
    }

    fn node(&mut self, event: Event<'text>, depth: usize) -> Result<YamlNode, TemplateError> {
        self.values += 1;
        if depth > DEPTH_MAX || self.values > VALUES_MAX {
            return Err(too_deep(self.line));
        }
        let (node, anchor) = match event {
            Event::Scalar(text, _, anchor, _) => (YamlNode::Text(text.into_owned(), self.line), anchor),
            Event::SequenceStart(anchor, _) => {
                let mut items = Vec::new();
                loop {
                    match self.next()? {
                        Event::SequenceEnd => break,
                        event => items.push(self.node(event, depth + 1)?),
                    }
                }
                (YamlNode::List(items), anchor)
            }
            Event::MappingStart(anchor, _) => (YamlNode::Map(self.map(depth)?), anchor),
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).cloned();
                let node = node.ok_or_else(|| not_yaml(self.line, "an unknown alias"))?;
                self.values += size(&node);
                (node, 0)
            }
            _ => return Err(not_yaml(self.line, "an unexpected end")),
        };
        if anchor != 0 {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn map(&mut self, depth: usize) -> Result<Vec<(String, usize, YamlNode)>, TemplateError> {
        let mut entries: Vec<(String, usize, YamlNode)> = Vec::new();
        let mut merged = Vec::new();
        loop {
            let (key, line) = match self.next()? {
                Event::MappingEnd => break,
                Event::Scalar(key, ..) => (key.into_owned(), self.line),
                _ => return Err(TemplateError::new(self.line, NOT_A_NAME)),
            };
            let event = self.next()?;
            match self.node(event, depth + 1)? {
                // `<<: *defaults`
                YamlNode::Map(values) if key == "<<" => merged.extend(values),
                value => entries.push((key, line, value)),
            }
        }
        for (key, line, value) in merged {
            if entries.iter().all(|(known, ..)| *known != key) {
                entries.push((key, line, value));
            }
        }
        Ok(entries)
    }
}

fn size(node: &YamlNode) -> usize {
    match node {
        YamlNode::Text(..) => 1,
        YamlNode::List(items) => 1 + items.iter().map(size).sum::<usize>(),
        YamlNode::Map(entries) => 1 + entries.iter().map(|(_, _, value)| size(value)).sum::<usize>(),
    }
}

fn fill(pool: &mut FilePool, node: YamlNode) -> Result<(), TemplateError> {
    let YamlNode::Map(entries) = node else {
        return Err(TemplateError::new(pool.line, not_a_pool(&pool.name)));
    };
    for (key, line, value) in entries {
        match (key.as_str(), value) {
            ("servers", YamlNode::List(items)) => {
                for item in items {
                    let YamlNode::Text(text, line) = item else {
                        return Err(TemplateError::new(line, not_a_list(&pool.name)));
                    };
                    pool.servers.push(one_server(&pool.name, &text, line)?);
                }
            }
            ("servers", _) => return Err(TemplateError::new(line, not_a_list(&pool.name))),
            ("groups", YamlNode::List(items)) => {
                let names = items.into_iter().filter_map(|item| match item {
                    YamlNode::Text(text, _) => Some(text),
                    _ => None,
                });
                pool.groups.extend(names);
            }
            (_, YamlNode::Text(text, _)) => _ = pool.options.insert(key, text),
            _ => {}
        }
    }
    Ok(())
}

fn one_server(pool: &str, text: &str, line: usize) -> Result<ProxyServer, TemplateError> {
    let words = text.split_whitespace().map(|word| Word {
        text: word.to_owned(),
        bytes: 0..0,
    });
    let words: Vec<Word> = words.collect();
    // BDRP has the name first, and the addresses behind it.
    let is_bdrp = words.len() > 1 && !looks_like_an_address(&words[0].text) && !words[0].text.starts_with('/');
    let kind = if is_bdrp {
        ProxyKind::Bdrp
    } else {
        ProxyKind::Nutcracker
    };
    let pool = pool.to_owned();
    server::read(&ServerEntry { pool, line, words }, kind)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn read(text: &str) -> Vec<FilePool> {
        read_pools(text.as_bytes()).unwrap()
    }

    #[test]
    fn pools_are_read_in_every_notation() {
        let text = "\
# Gr\u{fc}nwald
defaults: &defaults {hash: murmur, redis: true, listen: 127.0.0.1:1}
alpha:
  <<: *defaults
  hash: md5   # its own
  servers: &all
   - 10.0.0.1:6379:1 a
   - '10.0.0.2:6379:2 b'
   - 10.0.0.3:6379:1
beta: {<<: *defaults, servers: *all}
bdrp:
  servers:
   - server1
     10.0.0.1:6379:1
     10.0.0.2:6379:1
netease:
  groups: [ sigma-1, sigma-2 ]
  sentinels:
   - 127.0.0.1:26379 s
";
        let pools = read(text);
        let names: Vec<&str> = pools.iter().map(|pool| pool.name.as_str()).collect();
        assert_eq!(names, ["defaults", "alpha", "beta", "bdrp", "netease"]);
        assert_eq!(
            (pools[1].options["hash"].as_str(), pools[2].options["hash"].as_str()),
            ("md5", "murmur")
        );
        assert_eq!(pools[1].options["redis"], "true");
        let weights: Vec<&str> = pools[2].servers.iter().map(|server| server.weight.as_str()).collect();
        assert_eq!(weights, ["1", "2", "1"]);
        assert_eq!(pools[3].servers[0].name.as_deref(), Some("server1"));
        assert_eq!(pools[3].servers[0].replicas, ["10.0.0.2:6379"]);
        assert_eq!(pools[4].groups, ["sigma-1", "sigma-2"]);
    }

    #[test]
    fn a_fault_belongs_to_its_pool() {
        let pools = read("a: {servers: [10.0.0.1:6379]}\nb: {servers: [10.0.0.1:6379:1]}\nc: 1\n");
        let faults: Vec<String> = pools
            .iter()
            .map(|pool| pool.fault.as_ref().map(ToString::to_string).unwrap_or_default())
            .collect();
        assert!(
            faults[0].contains("line 1: '10.0.0.1:6379' has no weight"),
            "{faults:?}"
        );
        assert!(
            faults[1].is_empty() && faults[2].contains("has no settings"),
            "{faults:?}"
        );
    }

    #[test]
    fn aliases_do_not_fill_the_memory() {
        let mut text = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for level in 1..9 {
            let before = format!("*a{}", level - 1);
            text += &format!("a{level}: &a{level} [{}]\n", vec![before; 10].join(", "));
        }
        assert!(read_pools(text.as_bytes()).is_err());
    }
}
