//! A sentinel.conf with the files that it includes: read as Redis reads it, and refused where it is not understood.
//!
//! Redis takes a line apart by the rules of inline commands, knows comments on lines of their own only, and carries
//! out `monitor` before all that is about a group, wherever it stands.
//! Values never appear in a fault or a note: a line that is not understood could be the rest of a password.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use cfgserver_client::replies::printable;
use cfgserver_io::secret::Secret;
use cfgserver_model::resp::split_line;
use cfgserver_model::{GroupName, text};

use super::directive::{Directive, GroupDirective, directive, group_name, number, ordinary, takes};
use super::group::Group;
use super::source::{ConfError, Note, RefusedGroup, Source, Spot};
use super::users::UserLines;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Included {
    /// Its path, for messages.
    pub name: String,
    pub content: Vec<u8>,
}

/// Opens the files that an `include` line means, which may be a pattern; the error says why it cannot.
pub type Open<'a> = dyn FnMut(&Path) -> Result<Vec<Included>, String> + 'a;

/// What was understood, and what was not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conf {
    /// The groups, those that are refused included.
    pub source: Source,
    /// Lines that are refused and that belong to no group.
    pub faults: Vec<ConfError>,
}

impl Conf {
    /// The source, when no line outside of the groups is refused; else every line that is.
    pub fn checked(self) -> Result<Source, Vec<ConfError>> {
        match self.faults.is_empty() {
            true => Ok(self.source),
            false => Err(self.all_faults()),
        }
    }

    /// The source without the lines that are refused, which become notes.
    pub fn skip_refused(mut self) -> Source {
        let notes = self.faults.into_iter().map(|ConfError { at, fault }| Note {
            at,
            text: format!("refused, {fault}"),
        });
        self.source.notes.extend(notes);
        self.source
    }

    fn all_faults(self) -> Vec<ConfError> {
        let of_groups = self.source.refused.into_iter().flat_map(|group| group.faults);
        let all: BTreeSet<ConfError> = self.faults.into_iter().chain(of_groups).collect();
        all.into_iter().collect()
    }
}

/// Reads a file that includes no other, or tells every line that is wrong.
pub fn parse_conf(content: &[u8]) -> Result<Source, Vec<ConfError>> {
    let conf = read_conf(content, &mut |_| Err("other files are not read here".to_owned()));
    match conf.source.refused.is_empty() {
        true => conf.checked(),
        false => Err(conf.all_faults()),
    }
}

/// Reads a file and those that it includes.
pub fn read_conf(content: &[u8], open: &mut Open<'_>) -> Conf {
    let mut reader = Reader::default();
    reader.read_file(content, None, open);
    reader.read_acl_file(open);
    reader.finish()
}

/// A file that includes itself has no end.
const DEPTH_MAX: usize = 16;
const FILES_MAX: usize = 1_000;

/// A line, with its text for the likely reason of a fault.
#[derive(Clone)]
struct Line {
    at: Spot,
    /// How many files include the one in which it stands.
    depth: usize,
    text: Vec<u8>,
}

#[derive(Default)]
struct Reader {
    groups: BTreeMap<GroupName, Group>,
    /// Lines about groups wait until all groups are known.
    later: Vec<(Line, GroupDirective, Vec<Bytes>)>,
    refused: BTreeMap<String, Vec<ConfError>>,
    notes: Vec<Note>,
    faults: Vec<ConfError>,
    /// Words of refused lines that may introduce groups: lines about these groups are no faults of their own.
    lost: BTreeSet<String>,
    /// A file is missing, which may introduce any group.
    incomplete: bool,
    /// `myid` and the epochs were noted.
    state_noted: bool,
    /// The last `dir`, to which Redis changes as soon as it reads it.
    folder: PathBuf,
    depth: usize,
    files: usize,
    users: UserLines,
    required_password: Option<Secret>,
    /// The first line that defines a user.
    user_at: Option<Spot>,
    acl_file: Option<(Line, Bytes)>,
    speaks_tls: bool,
}

impl Reader {
    fn read_file(&mut self, content: &[u8], file: Option<Arc<str>>, open: &mut Open<'_>) {
        let content = text::decode(content);
        for (line, text) in (1..).zip(content.split(|byte| *byte == b'\n')) {
            let line = Line {
                at: Spot {
                    file: file.clone(),
                    line,
                },
                depth: self.depth,
                text: text.to_vec(),
            };
            match split(text) {
                Ok(words) if words.is_empty() => {}
                Ok(words) if words[0].eq_ignore_ascii_case(b"include") => self.include(&line, &words[1..], open),
                Ok(words) => self.first_pass(line, &words),
                Err(fault) => self.refuse(&line, fault),
            }
        }
    }

    fn include(&mut self, line: &Line, values: &[Bytes], open: &mut Open<'_>) {
        let [path] = values else {
            return self.refuse(line, format!("include: wrong number of values{}", comment_hint(values)));
        };
        let opened = match std::str::from_utf8(path) {
            _ if self.depth == DEPTH_MAX || self.files > FILES_MAX => Err("too many files: one includes itself".into()),
            Ok(path) => open(&self.folder.join(path)),
            Err(_) => Err("this is no UTF-8".to_owned()),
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
            // One message is enough for a file that includes itself.
            Err(_) if self.incomplete => {}
            Err(fault) => {
                self.refuse(line, format!("include: {fault}"));
                self.incomplete = true;
            }
        }
    }

    fn refuse(&mut self, line: &Line, fault: impl Into<String>) {
        let error = line.error(fault.into());
        self.faults.push(error);
        self.lose(line);
    }

    /// A `monitor` line that is refused explains why its group is not known.
    fn lose(&mut self, line: &Line) {
        let text = String::from_utf8_lossy(&line.text);
        if text.to_ascii_lowercase().contains("monitor") {
            let words = text
                .split(char::is_whitespace)
                .map(|word| word.trim_matches(['"', '\'']));
            self.lost.extend(words.map(str::to_owned));
        }
    }

    fn refuse_group(&mut self, name: &[u8], line: &Line, fault: String) {
        let name = printable(&String::from_utf8_lossy(name));
        self.refused.entry(name).or_default().push(line.error(fault));
    }

    fn note(&mut self, line: &Line, text: impl Into<String>) {
        let (at, text) = (line.at.clone(), text.into());
        self.notes.push(Note { at, text });
    }

    /// What is no setting of a group is done here.
    fn first_pass(&mut self, line: Line, words: &[Bytes]) {
        let name = words[0].to_ascii_lowercase();
        if name != b"sentinel" {
            return self.ordinary(&line, &name, &words[1..]);
        }
        let known = words.get(1).and_then(|name| directive(&name.to_ascii_lowercase()));
        let Some((directive, shape)) = known else {
            return self.refuse(&line, "this is no directive of Sentinel's");
        };
        let values = &words[2..];
        if !shape.contains(&values.len()) {
            return self.refuse(&line, wrong_number(values, &shape));
        }
        let done = self.of_sentinel(&line, directive, values);
        done.unwrap_or_else(|fault| self.refuse(&line, fault));
    }

    fn ordinary(&mut self, line: &Line, name: &[u8], values: &[Bytes]) {
        let name = std::str::from_utf8(name).unwrap_or_default();
        let Some(what) = ordinary(name) else {
            return self.refuse(line, "this is no directive of Redis or Sentinel");
        };
        if !takes(name, values.len()) {
            let comment = comment_hint(values);
            return self.refuse(line, format!("{name}: wrong number of values{comment}"));
        }
        match (name, &values[0]) {
            ("dir", folder) => self.folder.push(String::from_utf8_lossy(folder).as_ref()),
            // The last value counts.
            ("tls-replication", value) => self.speaks_tls = value.eq_ignore_ascii_case(b"yes"),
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
            ("aclfile", path) => self.acl_file = Some((line.clone(), path.clone())).filter(|_| !path.is_empty()),
            _ => {}
        }
        if !what.is_empty() {
            self.note(line, format!("{name}: {what}"));
        }
    }

    /// Redis opens the ACL file last, in the folder to which it has changed by then, and ignores `requirepass`.
    fn read_acl_file(&mut self, open: &mut Open<'_>) {
        let Some((line, path)) = self.acl_file.take() else {
            return;
        };
        if self.user_at.is_some() {
            return self.refuse(
                &line,
                "aclfile: Redis takes users from one place, and there are user lines as well",
            );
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
                let at = Spot {
                    file: Some(name.clone()),
                    line: number,
                };
                let words: Vec<&[u8]> = text
                    .split(|byte| *byte == b' ')
                    .filter(|word| !word.is_empty())
                    .collect();
                let done = match words.split_first() {
                    Some((&b"user", words)) => self.users.define(words),
                    _ => Err("this is no user".to_owned()),
                };
                if let Err(fault) = done {
                    let fault = format!("user: {fault}");
                    self.faults.push(ConfError { at, fault });
                }
            }
        }
    }

    fn monitor(&mut self, line: &Line, values: &[Bytes]) {
        let read = group_name(&values[0]).and_then(|name| Ok((name, Group::monitored(&values[1..], line.depth)?)));
        let done = read.and_then(|(name, group)| match self.groups.get_mut(&name) {
            Some(known) => known
                .repeated(group)
                .map_err(|fault| format!("monitor: group {name} {fault}")),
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

    fn of_sentinel(&mut self, line: &Line, directive: Directive, values: &[Bytes]) -> Result<(), String> {
        let value = &values[0];
        match directive {
            Directive::Monitor => self.monitor(line, values),
            Directive::OfGroup(directive) => self.later.push((line.clone(), directive, values.to_vec())),
            Directive::Elsewhere => {
                self.incomplete = true;
                let fault = "state-config-file: the groups are where that file says. Import from the running Sentinel \
                             instead (--from)";
                return Err(fault.to_owned());
            }
            Directive::MyId if value.len() != 40 || !value.iter().all(u8::is_ascii_alphanumeric) => {
                return Err("myid: this is no id of a Sentinel".to_owned());
            }
            Directive::MyId | Directive::CurrentEpoch => {
                if matches!(directive, Directive::CurrentEpoch) {
                    number(value, "current-epoch", 0)?;
                }
                if !std::mem::replace(&mut self.state_noted, true) {
                    self.note(line, "ids and epochs of Sentinels: ignored, the cluster has its own");
                }
            }
            Directive::YesNo(name, what) => match value.to_ascii_lowercase().as_slice() {
                b"yes" if name != "deny-scripts-reconfig" => self.note(line, format!("{name}: {what}")),
                b"no" if name == "deny-scripts-reconfig" => self.note(line, format!("{name}: {what}")),
                b"yes" | b"no" => {}
                _ => return Err(format!("{name}: yes or no is needed")),
            },
            Directive::Global(name, what) => {
                if name == "announce-port" {
                    let port = number(value, name, 0)?;
                    u16::try_from(port).map_err(|_| "announce-port: this is no port")?;
                }
                self.note(line, format!("{name}: {what}"));
            }
        }
        Ok(())
    }

    fn about_group(&mut self, line: &Line, directive: GroupDirective, values: &[Bytes]) {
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

    fn finish(mut self) -> Conf {
        for (line, directive, values) in std::mem::take(&mut self.later) {
            self.about_group(&line, directive, &values);
        }
        let refused = &self.refused;
        let good = |(name, _): &(GroupName, Group)| !refused.contains_key(name.as_str());
        let groups = self.groups.into_iter().filter(good);
        let mut groups: Vec<_> = groups.map(|(name, group)| group.wanted(name)).collect();
        if self.speaks_tls {
            groups.iter_mut().for_each(|group| group.use_tls("tls-replication yes"));
        }
        let refused = self.refused.into_iter();
        self.faults.sort();
        Conf {
            source: Source {
                groups,
                refused: refused.map(|(name, faults)| RefusedGroup { name, faults }).collect(),
                users: self.users.into_users(),
                required_password: self.required_password,
                notes: self.notes,
            },
            faults: self.faults,
        }
    }
}

impl Line {
    fn error(&self, mut fault: String) -> ConfError {
        if let Some(reason) = text::overlooked(&String::from_utf8_lossy(&self.text)) {
            fault += &format!(" ({reason})");
        }
        let at = self.at.clone();
        ConfError { at, fault }
    }
}

/// The words of a line; none for a blank line and for a comment.
fn split(line: &[u8]) -> Result<Vec<Bytes>, String> {
    let line = line.trim_ascii();
    if line.is_empty() || line[0] == b'#' {
        return Ok(Vec::new());
    }
    if line.contains(&0) {
        return Err("this is no text".to_owned());
    }
    split_line(line).map_err(|_| "the quotes do not pair up".to_owned())
}

fn wrong_number(values: &[Bytes], shape: &std::ops::RangeInclusive<usize>) -> String {
    let comment = comment_hint(values);
    let (least, most) = (shape.start(), shape.end());
    match least == most {
        true => format!("wrong number of values: {least} needed{comment}"),
        false => format!("wrong number of values: {least} to {most} needed{comment}"),
    }
}

fn comment_hint(values: &[Bytes]) -> &'static str {
    if values.iter().any(|word| word.starts_with(b"#")) {
        return " (Redis knows comments on lines of their own only)";
    }
    ""
}
