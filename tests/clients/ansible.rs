//! The playbooks of the manual, with real Ansible and a real node.

use std::fs;
use std::path::Path;

use cfgserver_test_support::{Lab, Node, Redis, cfgserver, shown};

use crate::installed::Installed;

/// The playbooks of `docs/operations/ansible.md`, in the order of the page.
fn playbooks() -> Vec<String> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/operations/ansible.md");
    let page = fs::read_to_string(page).unwrap();
    let blocks = page.split("```yaml\n").skip(1);
    blocks.map(|block| block.split("```").next().unwrap().to_owned()).collect()
}

#[test]
fn the_playbooks_of_the_manual_apply_a_fleet_file_and_find_drift() {
    let installed = Installed::find();
    let (Some(lab), Some(_)) = (Lab::open(), installed.ansible()) else {
        return;
    };
    let node = Node::alone(&lab);
    let redis = Redis::start(&lab, &[]);
    let folder = lab.folder().join("ansible");
    let programs = folder.join("bin");
    fs::create_dir_all(&programs).unwrap();
    std::os::unix::fs::symlink(cfgserver().get_program(), programs.join("cfgserver")).unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let address = format!("127.0.0.1:{}", node.port);
    let [apply, drift, _reboot] = playbooks().try_into().expect("the page has three playbooks");
    fs::write(folder.join("fleet.yml"), apply).unwrap();
    fs::write(folder.join("drift.yml"), drift).unwrap();
    let text = format!("[groups.alpha]\ninstances = [\"127.0.0.1:{}\"]\nquorum = 1\n", redis.port);
    fs::write(folder.join("fleet.toml"), text).unwrap();
    let play = |words: &[&str]| {
        let mut command = installed.ansible().unwrap();
        command.args(words).current_dir(&folder).env("HOME", &folder);
        command.env("PATH", &path).env("CFGSERVER_NODES", &address);
        shown(&command.output().unwrap())
    };

    let (code, checked) = play(&["fleet.yml", "--check"]);
    assert!(code == 0 && checked.contains("1 to add"), "{checked}");
    assert_eq!(node.primary_of("alpha"), 0, "--check changes nothing");
    let (code, applied) = play(&["fleet.yml"]);
    assert!(code == 0 && applied.contains("changed=1"), "{applied}");
    assert_eq!(node.primary_of("alpha"), redis.port);
    let (code, again) = play(&["fleet.yml"]);
    assert!(code == 0 && again.contains("changed=0"), "{again}");
    let (code, same) = play(&["drift.yml"]);
    assert_eq!(code, 0, "{same}");

    let set = ["SENTINEL", "SET", "alpha", "down-after-milliseconds", "61000"];
    assert!(node.call(&set).is_ok());
    let (code, differs) = play(&["drift.yml"]);
    assert!(code != 0 && differs.contains("61000"), "{differs}");
    let mut update = cfgserver();
    update.args(["export", "--update", "fleet.toml"]).current_dir(&folder);
    let (code, updated) = shown(&update.env("CFGSERVER_NODES", &address).output().unwrap());
    assert_eq!(code, 0, "{updated}");
    let (code, same) = play(&["drift.yml"]);
    assert_eq!(code, 0, "{same}");
}
