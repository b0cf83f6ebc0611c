//! Files that include others.

use std::path::Path;

use super::*;

/// Reads the first of these files; a pattern is a name with a star at its end.
fn read(files: &[(&str, &str)]) -> SentinelConf {
    let mut open = |path: &Path| {
        let path = path.to_str().unwrap();
        let means = |name: &str| match path.strip_suffix('*') {
            Some(begin) => name.starts_with(begin),
            None => name == path,
        };
        let found = files
            .iter()
            .filter(|(name, _)| means(name))
            .map(|(name, text)| IncludedFile { name: (*name).to_owned(), content: text.as_bytes().to_vec() });
        let found: Vec<_> = found.collect();
        match found.is_empty() && !path.ends_with('*') {
            true => Err(format!("cannot read {path}")),
            false => Ok(found),
        }
    };
    read_conf(files[0].1.as_bytes(), &mut open)
}

fn plan(files: &[(&str, &str)]) -> String {
    let source = read(files).checked().unwrap_or_else(|faults| panic!("{faults:?}"));
    ImportPlan::new(&source, &empty(3), &ImportOptions::default()).to_text()
}

fn faults(files: &[(&str, &str)]) -> Vec<String> {
    let faults = read(files).checked().expect_err("should be refused");
    faults.iter().map(|fault| fault.in_file("own")).collect()
}

const TIMEOUT: &str = "sentinel failover-timeout a 5\n";

#[test]
fn the_lines_of_included_files_count_as_if_they_stood_there() {
    let whole = plan(&[("own", &format!("{ONE}{TIMEOUT}"))]);
    for own in [
        "include x.conf\ninclude y.conf",
        "INCLUDE \"y.conf\"\ninclude 'x.conf'",
        "include x*\ninclude y*\ninclude z*",
        "include both.conf",
    ] {
        let both = "include x.conf\ninclude y.conf";
        let files = [("own", own), ("both.conf", both), ("x.conf", ONE), ("y.conf", TIMEOUT)];
        assert_eq!(plan(&files), whole, "{own}");
    }
}

#[test]
fn a_relative_path_starts_in_the_last_dir_as_in_redis() {
    let own = "include x\ndir /data\ninclude y\ndir sub\ninclude z\n";
    let files = [("own", own), ("x", ONE), ("/data/y", TIMEOUT), ("/data/sub/z", "port 7\n")];
    assert!(plan(&files).contains("  /data/sub/z line 1: port: "), "{}", plan(&files));
}

#[test]
fn what_a_running_sentinel_repeats_in_its_own_file_is_no_fault() {
    let lines = format!("{ONE}{TIMEOUT}sentinel rename-command a CONFIG x\nsentinel known-sentinel a 10.0.0.2 1 id\n");
    let repeated = format!("include x\n{lines}");
    assert_eq!(plan(&[("own", &repeated), ("x", &lines)]), plan(&[("own", &lines)]));
    let moved = "include x\nsentinel monitor a 10.0.0.9 6379 2\n";
    let text = plan(&[("own", moved), ("x", ONE)]);
    assert!(text.contains("+ a: monitor 10.0.0.9:6379, quorum 2\n"), "{text}");
    assert!(text.contains("note: an included file has it at 10.0.0.1:6379"), "{text}");
    let source = read(&[("own", "include x\ninclude y"), ("x", ONE), ("y", "sentinel monitor a 10.0.0.9 1 2")]).source;
    assert_eq!(source.refused[0].errors[0].to_string(), "y line 1: monitor: group a is defined twice");
}

#[test]
fn a_missing_file_is_one_fault_and_a_line_is_told_with_its_file() {
    assert_eq!(faults(&[("own", &format!("include x\n{TIMEOUT}"))]), ["own:1: include: cannot read x"]);
    assert_eq!(faults(&[("own", "include x"), ("x", "port 1\ndance")]), ["x:2: unknown Redis or Sentinel directive"]);
}

#[test]
fn a_file_that_includes_itself_is_one_fault() {
    for own in ["include own", "include own\ninclude own", "include *"] {
        let faults = faults(&[("own", own), ("x", "include *")]);
        assert!(faults.len() == 1 && faults[0].contains("a file includes itself"), "{faults:?}");
    }
}
