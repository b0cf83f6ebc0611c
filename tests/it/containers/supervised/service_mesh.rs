//! The proxy of a service mesh accepts every connection, and closes it if nothing is behind it.

use std::net::TcpListener;
use std::thread;

use cfgserver_test_support::{FAILOVER, wait_until};

use super::pods::Pods;

#[test]
fn a_port_that_closes_every_connection_is_no_running_instance() {
    let Some(mut pods) = Pods::prepare(2) else { return };
    let proxy = TcpListener::bind(pods.address(1)).unwrap();
    thread::spawn(move || proxy.incoming().for_each(drop));
    pods.start(0);
    wait_until("the group has a primary", FAILOVER, || pods.readiness(0).as_deref() == Some("ready"));
}

#[test]
fn a_port_that_holds_connections_without_a_reply_may_be_an_instance_that_hangs() {
    let Some(mut pods) = Pods::prepare(2) else { return };
    let _hung = TcpListener::bind(pods.address(1)).unwrap();
    pods.start(0);
    pods.wait_for_reason(0, "cannot be queried");
}
