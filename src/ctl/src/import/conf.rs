//! Parses a sentinel.conf and its included files as Redis does, and rejects lines that it does not
//! understand.
//!
//! Redis splits a line by the rules of inline commands, allows comments only on their own lines,
//! and processes `monitor` before all other directives of a group, wherever it appears. Errors and
//! notes never contain values, because an unrecognised line could be the rest of a password.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use cfgserver_client::replies::printable;
use cfgserver_io::secret::Secret;
use cfgserver_model::GroupName;
use cfgserver_model::resp::split_line;
use cfgserver_model::text::{NOT_UTF8, decode, is_garbled};

use super::directive::{GroupDirective, SentinelDirective, accepts_arg_count, directive, group_name, number, text_arg};
use super::group::SentinelGroupBuilder;
use super::lines::{self, LineKind, LineValues};
use super::source::{ConfError, ConfLocation, ImportNote, ImportSource, RefusedGroup};
use super::users::UserLines;

/// A file loaded for an `include` or `aclfile` directive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IncludedFile {
    /// The file's path, for messages.
    pub name: String,
    pub content: Vec<u8>,
}

/// Callback that loads the files matching an `include` path, which may be a glob pattern. The error
/// says why they cannot be read.
pub type IncludeLoader<'a> = dyn FnMut(&Path) -> Result<Vec<IncludedFile>, String> + 'a;

/// A parsed sentinel.conf, with the lines that were rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentinelConf {
    /// The parsed content, including the refused groups.
    pub source: ImportSource,
    /// Errors in lines that belong to no group.
    pub errors: Vec<ConfError>,
}

impl SentinelConf {
    /// Returns the source if no line outside a group was rejected. Otherwise returns all errors,
    /// including those of groups.
    pub fn checked(self) -> Result<ImportSource, Vec<ConfError>> {
        match self.errors.is_empty() {
            true => Ok(self.source),
            false => Err(self.all_faults()),
        }
    }

    /// Returns the source, turning the errors of rejected lines into notes.
    pub fn skip_refused(mut self) -> ImportSource {
        let notes =
            self.errors.into_iter().map(|ConfError { at, fault }| ImportNote { at, text: format!("refused, {fault}") });
        self.source.notes.extend(notes);
        self.source
    }

    /// Returns the errors of all rejected lines, including those of groups, in the order of the files.
    pub(crate) fn all_faults(&self) -> Vec<ConfError> {
        let of_groups = self.source.refused.iter().flat_map(|group| &group.errors);
        let all: BTreeSet<&ConfError> = self.errors.iter().chain(of_groups).collect();
        all.into_iter().cloned().collect()
    }
}

/// Parses a sentinel.conf without following includes. On failure, returns the errors of all lines.
pub fn parse_conf(content: &[u8]) -> Result<ImportSource, Vec<ConfError>> {
    let conf = read_conf(content, &mut |_| Err("other files are not read here".to_owned()));
    match conf.source.refused.is_empty() {
        true => conf.checked(),
        false => Err(conf.all_faults()),
    }
}

/// Parses a sentinel.conf, loading included files and the ACL file through `open`.
pub fn read_conf(content: &[u8], open: &mut IncludeLoader<'_>) -> SentinelConf {
    let mut reader = SentinelConfParser::default();
    reader.read_file(content, None, open);
    reader.read_acl_file(open);
    reader.finish()
}

/// Maximum include depth, which stops a file that includes itself.
const DEPTH_MAX: usize = 16;
const FILES_MAX: usize = 1_000;
/// Maximum number of lines in all files. A short line takes a hundred times its size as an error or a note.
const LINES_MAX: usize = 500_000;

/// A line of a sentinel.conf. Its text is kept to hint at the likely cause of an error.
#[derive(Clone)]
struct ConfLine {
    at: ConfLocation,
    /// Include depth of the file that contains the line.
    depth: usize,
    text: String,
}

/// The parser state for a sentinel.conf and its included files.
#[derive(Default)]
struct SentinelConfParser {
    groups: BTreeMap<GroupName, SentinelGroupBuilder>,
    /// Group directives, deferred until all `monitor` lines have been read.
    later: Vec<(ConfLine, GroupDirective, Vec<Bytes>)>,
    refused: BTreeMap<String, Vec<ConfError>>,
    notes: Vec<ImportNote>,
    faults: Vec<ConfError>,
    /// Tokens of rejected `monitor` lines, any of which may be a group name. Further directives for
    /// these groups are not reported as separate errors.
    lost: BTreeSet<String>,
    /// Whether a file could not be read, so that any group might be defined there.
    incomplete: bool,
    /// Whether the note about ignoring `myid` and the epochs has been added.
    state_noted: bool,
    /// The working directory set by `dir`, which Redis changes to as soon as it reads the
    /// directive.
    folder: PathBuf,
    depth: usize,
    files: usize,
    lines: usize,
    users: UserLines,
    required_password: Option<Secret>,
    /// The first line that defines a user.
    user_at: Option<ConfLocation>,
    acl_file: Option<(ConfLine, Bytes)>,
    values: LineValues,
}

impl SentinelConfParser {
    fn read_file(&mut self, content: &[u8], file: Option<Arc<str>>, open: &mut IncludeLoader<'_>) {
        for (line, text) in (1..).zip(decode(content).split('\n')) {
            let line =
                ConfLine { at: ConfLocation { file: file.clone(), line }, depth: self.depth, text: text.to_owned() };
            self.lines += 1;
            if self.lines > LINES_MAX {
                if !self.incomplete {
                    self.refuse(&line, format!("the files have more than {LINES_MAX} lines"));
                }
                self.incomplete = true;
                return;
            }
            match split(text.as_bytes()) {
                _ if text.trim_end().contains('\r') => self.refuse(&line, "lines must end with LF or CRLF, not CR"),
                Ok(words) if words.is_empty() => {}
                Ok(words) if words[0].eq_ignore_ascii_case(b"include") => self.include(&line, &words[1..], open),
                Ok(words) => self.first_pass(line, &words),
                Err(fault) => self.refuse(&line, fault),
            }
        }
    }

    fn include(&mut self, line: &ConfLine, values: &[Bytes], open: &mut IncludeLoader<'_>) {
        let [path] = values else {
            return self.refuse(line, format!("include: wrong number of arguments{}", comment_hint(values)));
        };
        let has_too_many = self.depth == DEPTH_MAX || self.files > FILES_MAX;
        let opened = match std::str::from_utf8(path) {
            // Report only the first error, because a file that includes itself would cause many.
            _ if has_too_many && self.incomplete => return,
            _ if has_too_many => Err("too many files: a file includes itself".into()),
            Ok(path) if is_garbled(path) => Err(NOT_UTF8.to_owned()),
            Ok(path) => open(&self.folder.join(path)),
            Err(_) => Err("not valid UTF-8".to_owned()),
        };
        match opened {
            Ok(files) => {
                self.depth += 1;
                for file in files {
                    self.files += 1;
                    self.read_file(&file.content, Some(file.name.into()), open);
                }
                self.depth -= 1;
            }
            Err(fault) => {
                self.refuse(line, format!("include: {fault}"));
                self.incomplete = true;
            }
        }
    }

    fn refuse(&mut self, line: &ConfLine, fault: impl Into<String>) {
        let error = line.error(fault.into());
        self.faults.push(error);
        self.lose(line);
    }

    /// Remembers the tokens of a rejected `monitor` line, to suppress follow-up errors about its
    /// unknown group.
    fn lose(&mut self, line: &ConfLine) {
        if line.text.to_ascii_lowercase().contains("monitor") {
            let words = line.text.split(char::is_whitespace).map(|word| word.trim_matches(['"', '\'']));
            self.lost.extend(words.map(str::to_owned));
        }
    }

    fn refuse_group(&mut self, name: &[u8], line: &ConfLine, fault: String) {
        let name = printable(&String::from_utf8_lossy(name));
        self.refused.entry(name).or_default().push(line.error(fault));
    }

    fn note(&mut self, line: &ConfLine, text: impl Into<String>) {
        let (at, text) = (line.at.clone(), text.into());
        self.notes.push(ImportNote { at, text });
    }

    /// Handles a line in the first pass. Group directives other than `monitor` are deferred.
    fn first_pass(&mut self, line: ConfLine, words: &[Bytes]) {
        let name = words[0].to_ascii_lowercase();
        if name != b"sentinel" {
            return self.ordinary(&line, &name, &words[1..]);
        }
        let known = words.get(1).and_then(|name| directive(&name.to_ascii_lowercase()));
        let Some((directive, shape)) = known else {
            return self.refuse(&line, "unknown Sentinel directive");
        };
        let values = &words[2..];
        if !shape.contains(&values.len()) {
            return self.refuse(&line, wrong_number(values, &shape));
        }
        let done = self.of_sentinel(&line, directive, values);
        done.unwrap_or_else(|fault| self.refuse(&line, fault));
    }

    fn ordinary(&mut self, line: &ConfLine, name: &[u8], values: &[Bytes]) {
        let name = std::str::from_utf8(name).unwrap_or_default();
        let Some(kind) = lines::kind(name) else {
            return self.refuse(line, "unknown Redis or Sentinel directive");
        };
        if !accepts_arg_count(name, values.len()) {
            let comment = comment_hint(values);
            return self.refuse(line, format!("{name}: wrong number of arguments{comment}"));
        }
        match (name, &values[0]) {
            ("requirepass" | "user" | "aclfile", _) if is_garbled(&line.text) => {
                return self.refuse(line, format!("{name}: {NOT_UTF8}"));
            }
            ("dir", folder) => self.folder.push(String::from_utf8_lossy(folder).as_ref()),
            ("requirepass", password) => {
                self.users.require(password);
                self.required_password = (!password.is_empty()).then(|| Secret::new(password));
            }
            ("user", _) => {
                self.user_at.get_or_insert_with(|| line.at.clone());
                if let Err(fault) = self.users.define(values) {
                    self.refuse(line, format!("user: {fault}"));
                }
            }
            ("aclfile", path) => self.acl_file = (!path.is_empty()).then_some((line.clone(), path.clone())),
            _ => {}
        }
        self.sort(line, name, kind, &String::from_utf8_lossy(&values[0]));
    }

    /// Keeps the value of a directive that applies to the whole Sentinel, and adds the note of a harmless one.
    fn sort(&mut self, line: &ConfLine, directive: &str, kind: LineKind, value: &str) {
        let name = directive.trim_start_matches("sentinel ");
        match kind {
            LineKind::Login => return,
            LineKind::Harmless(_) if (name, value) == ("port", "0") => {
                self.note(line, format!("{name}: {}", lines::NO_PLAINTEXT));
            }
            LineKind::Harmless(note) => self.note(line, format!("{name}: {note}")),
            LineKind::Noticed(_) => {}
        }
        self.values.put(directive, value);
    }

    /// Reads the `aclfile`, if any. Like Redis, opens it last, relative to the final `dir`, and
    /// ignores `requirepass`.
    fn read_acl_file(&mut self, open: &mut IncludeLoader<'_>) {
        let Some((line, path)) = self.acl_file.take() else {
            return;
        };
        if self.user_at.is_some() {
            return self.refuse(&line, "aclfile: Redis does not allow it together with user directives");
        }
        self.users = UserLines::of_acl_file();
        let path = self.folder.join(String::from_utf8_lossy(&path).as_ref());
        let files = match open(&path) {
            Ok(files) => files,
            Err(fault) => return self.refuse(&line, format!("aclfile: {fault}")),
        };
        for file in files {
            let name: Arc<str> = file.name.into();
            for (number, text) in (1..).zip(file.content.split(|byte| *byte == b'\n')) {
                let text = text.trim_ascii();
                if text.is_empty() || text.starts_with(b"#") {
                    continue;
                }
                let at = ConfLocation { file: Some(name.clone()), line: number };
                let words: Vec<&[u8]> = text.split(|byte| *byte == b' ').filter(|word| !word.is_empty()).collect();
                let done = match words.split_first() {
                    Some((&b"user", words)) => self.users.define(words),
                    _ => Err("not a user definition".to_owned()),
                };
                if let Err(fault) = done {
                    let fault = format!("user: {fault}");
                    self.faults.push(ConfError { at, fault });
                }
            }
        }
    }

    fn monitor(&mut self, line: &ConfLine, values: &[Bytes]) {
        let read = group_name(&values[0])
            .and_then(|name| Ok((name, SentinelGroupBuilder::from_monitor_line(&values[1..], line.depth)?)));
        let done = read.and_then(|(name, group)| match self.groups.get_mut(&name) {
            Some(known) => known.merge_duplicate(group).map_err(|fault| format!("monitor: group {name} {fault}")),
            None => {
                self.groups.insert(name, group);
                Ok(())
            }
        });
        if let Err(fault) = done {
            self.lose(line);
            self.refuse_group(&values[0], line, fault);
        }
    }

    fn of_sentinel(&mut self, line: &ConfLine, directive: SentinelDirective, values: &[Bytes]) -> Result<(), String> {
        let value = &values[0];
        match directive {
            SentinelDirective::Monitor => self.monitor(line, values),
            SentinelDirective::OfGroup(directive) => self.later.push((line.clone(), directive, values.to_vec())),
            SentinelDirective::StateConfigFile => {
                self.incomplete = true;
                let fault = "state-config-file: the groups' current state is in that file. Import from the running Sentinel \
                    instead (--from)";
                return Err(fault.to_owned());
            }
            SentinelDirective::MyId if value.len() != 40 || !value.iter().all(u8::is_ascii_alphanumeric) => {
                return Err("myid: not a valid Sentinel id".to_owned());
            }
            SentinelDirective::MyId | SentinelDirective::CurrentEpoch => {
                if matches!(directive, SentinelDirective::CurrentEpoch) {
                    number(value, "current-epoch", 0)?;
                }
                if !std::mem::replace(&mut self.state_noted, true) {
                    self.note(line, "Sentinel ids and epochs: ignored, the cluster has its own");
                }
            }
            SentinelDirective::YesNo(name, default) => {
                let value = String::from_utf8_lossy(value).to_ascii_lowercase();
                if value != "yes" && value != "no" {
                    return Err(format!("{name}: expected yes or no"));
                }
                if value == default {
                    // Sentinel writes these lines into every file, so they get no note.
                    self.values.put(&format!("sentinel {name}"), &value);
                } else {
                    self.sort_global(line, name, &value);
                }
            }
            SentinelDirective::Global(name) => {
                if name == "announce-port" {
                    let port = number(value, name, 0)?;
                    u16::try_from(port).map_err(|_| "announce-port: not a valid port")?;
                }
                if name == "announce-ip" {
                    text_arg(value, name)?;
                }
                self.sort_global(line, name, &String::from_utf8_lossy(value));
            }
        }
        Ok(())
    }

    fn sort_global(&mut self, line: &ConfLine, name: &str, value: &str) {
        let directive = format!("sentinel {name}");
        if let Some(kind) = lines::kind(&directive) {
            self.sort(line, &directive, kind, value);
        }
    }

    fn about_group(&mut self, line: &ConfLine, directive: GroupDirective, values: &[Bytes]) {
        let group = group_name(&values[0]).map(|name| self.groups.get_mut(&name));
        let fault = match group {
            Ok(Some(group)) => match group.set(directive, values) {
                Ok(()) => return,
                Err(fault) => return self.refuse_group(&values[0], line, fault),
            },
            Ok(None) => "there is no 'sentinel monitor' line for this group".to_owned(),
            Err(fault) => fault,
        };
        if !self.incomplete && !self.lost.contains(String::from_utf8_lossy(&values[0]).as_ref()) {
            self.refuse(line, fault);
        }
    }

    fn finish(mut self) -> SentinelConf {
        for (line, directive, values) in std::mem::take(&mut self.later) {
            self.about_group(&line, directive, &values);
        }
        let refused = &self.refused;
        let good = |(name, _): &(GroupName, SentinelGroupBuilder)| !refused.contains_key(name.as_str());
        let groups = self.groups.into_iter().filter(good);
        let mut groups: Vec<_> = groups.map(|(name, group)| group.build(name)).collect();
        if lines::is_yes(self.values.get("tls-replication")) {
            groups.iter_mut().for_each(|group| group.use_tls("tls-replication yes"));
        }
        let refused = self.refused.into_iter();
        self.faults.sort();
        SentinelConf {
            source: ImportSource {
                groups,
                refused: refused.map(|(name, faults)| RefusedGroup { name, errors: faults }).collect(),
                users: self.users.into_users(),
                required_password: self.required_password,
                noticed_lines: self.values.noticed(),
                notes: self.notes,
            },
            errors: self.faults,
        }
    }
}

impl ConfLine {
    fn error(&self, fault: String) -> ConfError {
        let at = self.at.clone();
        ConfError { at, fault }
    }
}

/// Splits a line into arguments. Returns none for a blank line or a comment.
fn split(line: &[u8]) -> Result<Vec<Bytes>, String> {
    let line = line.trim_ascii();
    if line.is_empty() || line[0] == b'#' {
        return Ok(Vec::new());
    }
    if line.contains(&0) {
        return Err("the line contains binary data".to_owned());
    }
    split_line(line).map_err(|_| "unbalanced quotes".to_owned())
}

fn wrong_number(values: &[Bytes], shape: &std::ops::RangeInclusive<usize>) -> String {
    let comment = comment_hint(values);
    let (least, most) = (shape.start(), shape.end());
    match least == most {
        true => format!("wrong number of arguments: expected {least}{comment}"),
        false => format!("wrong number of arguments: expected {least} to {most}{comment}"),
    }
}

fn comment_hint(values: &[Bytes]) -> &'static str {
    if values.iter().any(|word| word.starts_with(b"#")) {
        return " (Redis only allows comments on their own line)";
    }
    ""
}
