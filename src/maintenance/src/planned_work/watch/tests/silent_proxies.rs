//! Planned moves and proxies whose agents are silent.

use super::*;

#[test]
fn no_primary_moves_while_the_agent_of_a_proxy_is_silent() {
    let mut drained = Drained::new();
    drained.begin();
    drained.silent.insert("10.1.9.4:22121".to_owned(), ProxySilence::Unreported(180_000));
    assert_eq!(drained.look(), [], "the agent died after the drain had begun");
    assert!(drained.watch.rows[0].waits[0].contains("its agent is not reporting"), "{:?}", drained.watch.rows);

    let (times, now) = (ClockReading::both(Timestamp(drained.now)), Instant(drained.now));
    let mut request = request(HERE.ip);
    let refused = |request: &DrainRequest| {
        let (plan, _) = check_drain(&drained.state, request, &SeenOf(&drained), &BTreeMap::new(), times, now);
        plan.refusal_line()
    };
    let why = refused(&request);
    assert!(
        why.contains("1 proxy would not pick up the change; 10.1.9.4:22121  its agent has not reported for 3 min"),
        "{why}"
    );
    request.ignored_proxies.insert("10.1.9.4:22121".to_owned());
    assert_eq!(refused(&request), "");

    drained.silent.clear();
    assert_eq!(drained.look().len(), 1, "it reports again");
}
