//! A restored cluster beside the one that its backup is of.

use cfgserver_model::{PlannedWork, Standing};
use cfgserver_state::{Command, PlannedWorkChange};

use super::watched;

#[tokio::test]
async fn a_restored_cluster_orders_nothing_before_it_is_told_to_act() {
    let world = watched().await;
    world.others_act("id=3 addr=10.9.9.9:5 name=cfgserver-bbbbbbbb-probe idle=0\n");
    world.apply(&Command::Stand {
        on: Standing::Acts,
        next: Standing::Watches { others: "".into() },
    });
    let found = Standing::Watches {
        others: "10.9.9.9".into(),
    };
    world
        .until("the other cluster is found", |state| state.header().standing == found)
        .await;
    world.kill(1);
    world
        .until("the outage is known", |state| {
            state.group_named("g").unwrap().outage.is_some()
        })
        .await;
    assert_eq!(world.diary(), Vec::<String>::new(), "no failover, no order");
    let change = PlannedWorkChange::Switch(PlannedWork::On);
    world.apply(&Command::Planned { change });
    world.until_primary("g", 2).await;
}

#[tokio::test]
async fn a_recovered_cluster_that_is_alone_acts_with_its_first_order() {
    let world = watched().await;
    world.apply(&Command::Stand {
        on: Standing::Acts,
        next: Standing::Watches { others: "".into() },
    });
    world
        .until("no other cluster is there", |state| {
            state.header().standing == Standing::Ready
        })
        .await;
    world.kill(1);
    world.until_primary("g", 2).await;
    assert_eq!(world.state().header().standing, Standing::Acts);
}
