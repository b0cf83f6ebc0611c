//! The planner keeps its shape: facts, rules and steps use each other in one direction, and no condition grows past reading.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The most `&&` and `||` in one function. `broken_rule` is a table with one row per order.
const OPERATORS_MAX: usize = 10;

/// Returns the code of each module below `planner`, without tests and comments, by its path.
fn modules() -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/planner"), "", &mut found);
    assert!(found.contains_key("rules::waiting"), "{:?}", found.keys());
    found
}

fn read(folder: &Path, prefix: &str, found: &mut BTreeMap<String, String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        if path.is_dir() {
            read(&path, &format!("{prefix}{name}::"), found);
        } else if !["tests", "testing"].contains(&name) {
            let text = fs::read_to_string(&path).unwrap();
            let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
            let code = Vec::from_iter(lines.filter(|line| !line.trim_start().starts_with("//")));
            found.insert(format!("{prefix}{name}"), code.join("\n"));
        }
    }
}

/// Returns the modules that each module imports from. Paths have to be absolute and to lead to a module, so that none is missed.
fn imports() -> BTreeMap<String, BTreeSet<String>> {
    let modules = modules();
    let mut imports = BTreeMap::new();
    for (module, code) in &modules {
        assert!(!code.contains("super::"), "{module} has a relative path");
        let mut used = BTreeSet::new();
        for statement in code.split("crate::planner::").skip(1) {
            let statement = statement.split(';').next().unwrap();
            let (parent, names) = statement.rsplit_once("::").unwrap_or(("", statement));
            for name in names.split(['{', '}', ',', ' ', '\n']).filter(|name| !name.is_empty()) {
                let path = format!("{parent}::{name}");
                let source = if modules.contains_key(&path) { path } else { parent.to_owned() };
                assert!(modules.contains_key(&source), "{module} imports {name} from no module");
                used.insert(source);
            }
        }
        imports.insert(module.clone(), used);
    }
    imports
}

#[test]
fn no_modules_form_a_cycle() {
    let mut left = imports();
    while let Some(leaf) = left.iter().find(|(_, used)| !used.iter().any(|other| left.contains_key(other))) {
        left.remove(&leaf.0.clone());
    }
    assert!(left.is_empty(), "these are in a cycle, or use one: {:?}", left.keys());
}

#[test]
fn facts_use_no_rule_and_rules_no_step() {
    let layer = |module: &str| match module.split("::").next().unwrap() {
        "facts" => 1,
        "rules" => 2,
        "steps" => 3,
        "explain" | "observe" => 4,
        _ => 0,
    };
    for (module, used) in imports() {
        for other in used {
            assert!(layer(&other) <= layer(&module), "{module} uses {other}");
        }
    }
}

#[test]
fn rules_read_no_replication_id_or_offset() {
    for (module, code) in modules().iter().filter(|(module, _)| module.starts_with("rules::")) {
        for word in ["lineage", "replid", "_offset", "offset()", ".offset", "position()", "histories"] {
            assert!(!code.contains(word), "{module} reads {word}: add a fact instead");
        }
    }
}

#[test]
fn no_function_has_too_many_conditions() {
    for (module, code) in modules() {
        for function in code.split("fn ").skip(1) {
            let name = function.split(['(', '<']).next().unwrap();
            // Some of these begin a closure, which only makes the limit stricter.
            let operators = function.split_whitespace().filter(|word| ["&&", "||"].contains(word)).count();
            assert!(
                operators <= OPERATORS_MAX || name == "broken_rule",
                "{module}::{name} has {operators}: name its cases, or add a fact"
            );
        }
    }
}
