//! What belongs to a row of the table of settings, or of commands, and no compiler looks for: the manual, the simulators.

use std::fs;
use std::path::{Path, PathBuf};

use cfgserver_api::commands::table;
use cfgserver_model::settings::{SettingValueKind, TABLE};
use cfgserver_test_support::repository::rust_sources;

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

#[test]
fn every_setting_has_a_row_in_the_manual() {
    let manual = read("docs/reference/configuration.md");
    let first_cells: Vec<&str> =
        manual.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").next()).collect();
    for row in TABLE {
        let named = |cell: &&str| cell.split([' ', '`', ',']).any(|word| word == row.name);
        assert!(first_cells.iter().any(named), "docs/reference/configuration.md has no row for {}", row.name);
    }
}

/// Texts change what nodes send, not what they decide: there is nothing about them to simulate.
#[test]
fn every_setting_that_decides_something_is_changed_in_the_simulator() {
    let operators = read("tests/sim/clients/operators.rs") + &read("tests/sim/clients/writers.rs");
    for row in TABLE {
        let is_text = matches!(
            row.kind,
            SettingValueKind::Text(_)
                | SettingValueKind::Program { .. }
                | SettingValueKind::Renamed
                | SettingValueKind::Outside
        );
        assert!(
            is_text || operators.contains(&format!("{} {{", row.name)),
            "the operators of tests/sim/clients never set {}",
            row.name
        );
    }
}

#[test]
fn every_command_of_our_own_is_in_the_manual() {
    let manual = read("docs/reference/cfg-commands.md");
    let own = table().iter().filter(|row| row.group == "cfgserver");
    for row in own.flat_map(|row| row.subcommands).filter(|row| row.short_name() != "help") {
        let words = row.name.replace('|', " ").to_uppercase();
        assert!(manual.contains(&format!("`{words}")), "docs/reference/cfg-commands.md does not name {words}");
    }
}

/// The last column of the guarantees names the tests.
#[test]
fn every_security_guarantee_has_a_test() {
    let manual = read("docs/internals/testing.md");
    let promises = manual.split("\n## ").find(|section| section.starts_with("Security guarantees"));
    let rows = promises.unwrap().lines().filter(|line| line.starts_with("| ")).skip(1);
    let tests: Vec<&str> =
        rows.flat_map(|row| row.rsplit(" | ").next().unwrap().split('`').skip(1).step_by(2)).collect();
    assert!(tests.len() > 10, "{tests:?}");
    let files = ["src", "tests"].into_iter().flat_map(rust_sources);
    let sources: String = files.map(|(_, text)| text).collect();
    for test in tests {
        let declared = ["\nfn ", "\n    fn ", "\nasync fn ", "\n    async fn "].map(|start| format!("]{start}{test}("));
        assert!(
            declared.iter().any(|text| sources.contains(text)),
            "docs/internals/testing.md names {test}, and there is no such test"
        );
    }
}

#[test]
fn the_map_of_the_code_has_every_crate() {
    let map = read("docs/internals/architecture.md");
    let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src")).unwrap();
    let crates = entries.map(Result::unwrap).filter(|entry| entry.path().is_dir());
    let names: Vec<String> = crates.map(|entry| entry.file_name().into_string().unwrap()).collect();
    assert!(names.len() > 5, "{names:?}");
    for name in names {
        assert!(map.contains(&format!("\n| `{name}` |")), "docs/internals/architecture.md lacks {name}");
    }
}

/// Targets of links: pages and their headings, as they are written in addresses.
fn headings(page: &str) -> Vec<String> {
    let titles = page.lines().filter_map(|line| line.strip_prefix('#'));
    let address = |title: &str| {
        let title = title.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.replace(|letter: char| !letter.is_alphanumeric() && !"-_".contains(letter), "")
    };
    titles.map(address).collect()
}

/// The README, the changelog and all pages of the manual.
fn pages() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut pages, mut folders) = (vec![root.join("README.md"), root.join("CHANGELOG.md")], vec![root.join("docs")]);
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|ending| ending == "md") {
                pages.push(path);
            }
        }
    }
    pages
}

#[test]
fn the_index_of_the_manual_has_every_page() {
    let (docs, index) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("docs"), read("docs/README.md"));
    for page in pages() {
        if let Ok(name) = page.strip_prefix(&docs)
            && name != Path::new("README.md")
        {
            assert!(index.contains(&format!("]({})", name.display())), "{}", name.display());
        }
    }
}

#[test]
fn the_changelog_begins_with_this_version() {
    let changelog = read("CHANGELOG.md");
    let first = changelog.lines().find_map(|line| line.strip_prefix("## "));
    assert_eq!(first, Some(env!("CARGO_PKG_VERSION")));
}

#[test]
fn the_terms_that_operators_search_for_lead_to_their_pages() {
    for (page, terms) in [
        ("start/concepts", &["high availability"][..]),
        ("operations/membership", &["bootstrap", "witness"]),
        ("operations/membership", &["rollback", "downgrade"]),
        ("operations/failover", &["switchover", "demote", "backoff", "resync"]),
        ("operations/data-loss", &["split brain", "partition", "data loss"]),
        ("operations/maintenance", &["rebalance", "failback"]),
        ("reference/fleet-file", &["canary"]),
        ("operations/monitoring", &["replication lag", "dashboard"]),
        ("operations/monitoring", &["web ui"]),
        ("operations/monitoring", &["audit"]),
        ("operations/troubleshooting", &["troubleshooting"]),
        ("operations/backup", &["snapshot", "restore", "flushall"]),
        ("operations/backup", &["disaster recovery"]),
        ("proxies/pools", &["scaling"]),
        ("proxies/forks", &["allowlist"]),
        ("multi-region/active-passive", &["cascading"]),
        ("multi-region/active-active", &["active-active", "ttl"]),
        ("security/tls", &["mtls"]),
        ("security/tls", &["rotate"]),
        ("reference/cli", &["dry run"]),
    ] {
        let text = read(&format!("docs/{page}.md")).to_lowercase();
        for term in terms {
            assert!(text.contains(term), "{page} lacks {term}");
        }
    }
}

#[test]
fn every_link_of_the_manual_leads_to_a_page_and_a_heading() {
    let pages = pages();
    let mut links = 0;
    for page in &pages {
        let text = fs::read_to_string(page).unwrap();
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for target in targets.filter(|target| !target.starts_with("http")) {
            let (file, heading) = target.split_once('#').unwrap_or((target, ""));
            let file = if file.is_empty() { page.clone() } else { page.parent().unwrap().join(file) };
            let there = fs::read(&file).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
            let there = there.unwrap_or_else(|fault| panic!("{}: {target}: {fault}", page.display()));
            let is_found = heading.is_empty() || headings(&there).iter().any(|known| known == heading);
            assert!(is_found, "{}: no heading for {target}", page.display());
            links += 1;
        }
    }
    assert!(links > 200, "{links}");
}
