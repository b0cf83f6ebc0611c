//! Handling of lookups: from the request to the encoded reply.

use std::hint::black_box;
use std::sync::Arc;

use bytes::BytesMut;
use cfgserver_api::commands::{Effect, Session, dispatch};
use cfgserver_api::view::{ListenerMode, NoFiles, Stats, View};
use cfgserver_model::resp::{Protocol, Request, encode, split_line};
use cfgserver_model::runtime_settings::RuntimeSettings;
use cfgserver_model::{ClockReading, Instant};
use cfgserver_protocol::NodeStatus;
use criterion::Criterion;

use crate::fleet::{Fleet, NOW, WALL};

pub(crate) fn benches(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("dispatch and encode");
    let fleet = Fleet::healthy(1_000);
    let node = NodeStatus { ready: true, ..NodeStatus::default() };
    let stats = Stats::default();
    let view = View {
        state: fleet.state.clone(),
        knowledge: &fleet,
        node: &node,
        clients: &fleet,
        runtime_settings: Arc::new(RuntimeSettings::default()),
        scripts: Arc::default(),
        files: &NoFiles,
        stats: &stats,
        now: NOW,
        times: ClockReading::both(WALL),
    };
    let mut session = Session::new(ListenerMode::Default, 1, String::new(), String::new(), Instant(0));
    let mut out = BytesMut::new();
    for line in [
        "PING",
        "SENTINEL GET-MASTER-ADDR-BY-NAME fleet-00500",
        "SENTINEL REPLICAS fleet-00500",
        "SENTINEL MASTERS",
        "INFO sentinel",
    ] {
        let request = Request(split_line(line.as_bytes()).unwrap());
        group.bench_function(format!("{line}, of 1,000 groups"), |bencher| {
            bencher.iter(|| {
                let Effect::Reply(reply) = dispatch(&mut session, &view, black_box(&request)) else {
                    panic!("a lookup has a reply")
                };
                out.clear();
                encode(&reply, Protocol::Resp2, &mut out);
            });
        });
    }
    group.finish();
}
