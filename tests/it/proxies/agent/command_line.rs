//! The subcommands, exit codes and error texts of `cfgserver agent`.

use cfgserver_test_support::{Lab, cfgserver, has_program};

use super::Agent;

const PROXY: &str =
    "[proxy]\nkind = \"nutcracker\"\ntemplate = \"n.yml\"\nrestart = [\"true\"]\n[groups]\nsecond = \"beta\"\n";

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

#[test]
fn check_prints_the_configuration_and_the_followed_groups_without_writing_files() {
    if !has_program("nutcracker") {
        return;
    }
    let world = Lab::bare();
    let agent = Agent::new(&world, &[11], PROXY);
    let servers =
        "p:\n  listen: 127.0.0.1:1\n  redis: true\n  servers:\n   - 127.0.0.1:1:1 alpha\n   - 127.0.0.1:2:1 second\n";
    std::fs::write(agent.file("n.yml"), servers).unwrap();
    let checked = agent.run(&["check"]);
    let shown = text(&checked.stdout);
    assert_eq!(checked.status.code(), Some(0), "{shown}");
    assert!(shown.contains("nodes = [\"127.0.0.1:11\"]\n") && shown.contains("debounce-ms = 30\n"), "{shown}");
    assert!(shown.contains("n.yml line 5: p/alpha tracks group alpha\n"), "{shown}");
    assert!(shown.contains("n.yml line 6: p/second tracks group beta\n"), "{shown}");
    assert!(!agent.file("cfgserver-agent").exists());
    assert_eq!(std::fs::read_to_string(agent.file("n.yml")).unwrap(), servers);
}

#[test]
fn an_unusable_configuration_is_one_line_and_exit_code_1() {
    let world = Lab::bare();
    let mut agent = Agent::new(&world, &[11], PROXY);
    for verb in [&["check"][..], &[]] {
        let refused = agent.run(verb);
        let error = text(&refused.stderr);
        assert_eq!(refused.status.code(), Some(1), "{error}");
        assert!(error.contains("cannot read the template") && error.contains("n.yml"), "{error}");
    }
    std::fs::write(agent.file("n.yml"), "p:\n  listen: [\n").unwrap();
    let error = text(&agent.run(&["check"]).stderr);
    assert!(error.contains("n.yml") && error.lines().count() == 1, "{error}");
    agent.configure(&[11], "[proxy]\nkind = 3\n");
    let refused = agent.run(&["status"]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(text(&refused.stderr).contains("agent.toml line 4: "), "{}", text(&refused.stderr));
    agent.configure(&[11], "[hook]\ncommand = [\"true\"]\ngroups = [\"alpha\"]\n");
    let never = agent.run(&["status"]);
    assert_eq!(never.status.code(), Some(1));
    assert!(text(&never.stderr).contains("no agent has run yet"), "{}", text(&never.stderr));
    agent.start();
    agent.terminate();
}

#[test]
fn check_finds_missing_programs() {
    let world = Lab::bare();
    let absent = PROXY.replace("[\"true\"]", "[\"/no/such/program\"]\ncheck = [\"no-such-check\", \"{file}\"]");
    let agent = Agent::new(&world, &[11], &absent);
    std::fs::write(agent.file("n.yml"), "p:\n  listen: 127.0.0.1:1\n  servers:\n   - 127.0.0.1:1:1 alpha\n").unwrap();
    let checked = agent.run(&["check"]);
    let error = text(&checked.stderr);
    assert_eq!(checked.status.code(), Some(1), "{error}");
    assert!(
        error.contains("restart: program '/no/such/program' not found") && error.contains("'no-such-check'"),
        "{error}"
    );
    std::fs::write(agent.file("own"), "#!/bin/sh\n").unwrap();
    let not_executable = PROXY.replace("[\"true\"]", "[\"./own\"]\ncheck = []");
    agent.configure(&[11], &not_executable);
    assert_eq!(agent.run(&["check"]).status.code(), Some(1));
}

#[test]
fn a_wrong_command_line_is_exit_code_64() {
    for words in [&["agent"][..], &["agent", "dance"], &["agent", "--config"]] {
        let refused = cfgserver().args(words).output().unwrap();
        assert_eq!(refused.status.code(), Some(64), "{words:?}");
    }
    let help = cfgserver().args(["agent", "--help"]).output().unwrap();
    let shown = text(&help.stdout);
    assert!(help.status.success() && shown.contains("[proxy]") && shown.contains("debounce-max-ms = 200"), "{shown}");
}
