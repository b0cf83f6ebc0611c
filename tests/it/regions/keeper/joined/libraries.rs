//! Unmodified libraries in both regions: Django's cache and sessions, and the rate limiters of `limits`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use cfgserver_test_support::{FAILOVER, Folders, Lab, wait_until};
use serde_json::{Value, json};

use super::regions::{BJ, NJ, Regions};

/// The application of one region. Dropping it ends the process.
struct Application {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Application {
    fn start(libraries: &Path, port: u16) -> Self {
        let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients/programs/joined-applications.py");
        let mut command = Command::new("python3");
        command.arg(program).arg(port.to_string());
        command.env("PYTHONPATH", libraries).env("PYTHONDONTWRITEBYTECODE", "1");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Self { child, output }
    }

    #[track_caller]
    fn run(&mut self, expression: &str) -> Value {
        writeln!(self.child.stdin.as_mut().unwrap(), "{expression}").unwrap();
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap_or_else(|_| panic!("{expression} has failed"))
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

#[track_caller]
fn expect_in_both(applications: &mut [Application; 2], expression: &str, expected: &Value) {
    wait_until(&format!("{expression} is {expected}"), FAILOVER, || {
        applications.iter_mut().all(|application| application.run(expression) == *expected)
    });
}

pub(super) fn limits_and_django(lab: &Lab, server: &Path) {
    let folders = Folders::find();
    let Some(libraries) = folders.get("python") else { return };
    let mut regions = Regions::joined(lab, server, 2);
    let mut apps = [BJ, NJ].map(|side| Application::start(libraries, regions.primary(side).port));
    let [ann, bob, eve] = [(BJ, "ann", 9), (NJ, "bob", 9), (NJ, "eve", 600)].map(|(side, user, seconds)| {
        let key = apps[side].run(&format!("log_in('{user}', {seconds})"));
        expect_in_both(&mut apps, &format!("session({key}).get('user')"), &json!(user));
        key
    });
    apps[BJ].run("cache.set_many({'page': 'old', 'menu': 'old', 'views': 10})");
    expect_in_both(&mut apps, "cache.get('views')", &json!(10));

    regions.cut();
    apps[NJ].run(&format!("update({ann}, 600, cart='book')"));
    apps[BJ].run(&format!("update({bob}, 600, cart='pen')"));
    apps[BJ].run(&format!("session({eve}).flush()"));
    apps[NJ].run("[cache.set('page', 'new'), cache.delete('menu')]");
    for app in &mut apps {
        app.run("cache.incr('views')");
        assert_eq!(app.run("[attempt('mallory') for _ in range(2)]"), json!([true, true]));
    }
    wait_until("the sessions end where nobody has extended them", FAILOVER, || {
        apps[BJ].run(&format!("session().exists({ann})")) == false
            && apps[NJ].run(&format!("session().exists({bob})")) == false
    });
    regions.mend();
    let all = format!(
        "[session(key).get('cart') for key in ({ann}, {bob})] + [session().exists({eve}), cache.get_many(['page', 'menu', 'views'])]"
    );
    let expected = json!(["book", "pen", false, { "page": "new", "views": 12 }]);
    expect_in_both(&mut apps, &all, &expected);

    for side in [NJ, BJ] {
        regions.instances[side][0].kill();
        regions.wait_for_failover(side);
        apps[side].run(&format!("connect({})", regions.primary(side).port));
        regions.wait_running();
        expect_in_both(&mut apps, &all, &expected);
    }
    assert_eq!(apps[NJ].run("[attempt('mallory') for _ in range(2)]"), json!([true, false]));
    for app in &mut apps {
        let counts = app.run("stop()");
        assert!(counts.as_object().unwrap().len() == 1 && counts["allowed"].as_u64() > Some(500), "{counts}");
    }
    wait_until("only the window of ten minutes is left", FAILOVER, || {
        [BJ, NJ].map(|side| regions.call(side, &["KEYS", "*LIMIT*"]).items().len()) == [1, 1]
    });
    regions.expect(&["joined", "carts", "--flush", "--yes"], 0, "Flushed");
    expect_in_both(&mut apps, "cache.get('page')", &Value::Null);
}

/// The right result is `old`. A moving window of five hits is full if its fifth entry is recent, so `limits` refuses the next hit.
#[test]
fn expected_failure_old_hits_of_the_other_region_fill_a_moving_window() {
    let Some(lab) = Lab::open() else { return };
    let mut regions = Regions::joined(&lab, Path::new("redis-server"), 1);
    regions.cut();
    regions.call(NJ, &["LPUSH", "window", "old", "old", "old", "old"]);
    regions.call(BJ, &["LPUSH", "window", "recent"]);
    regions.mend();
    regions.wait_equal();
    assert_eq!(regions.call(BJ, &["LINDEX", "window", "4"]).text(), "recent");
}
