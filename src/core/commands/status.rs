//! CFG STATUS: the picture of the whole fleet, all about one group, or groups that have something in common, as JSON.

use bytes::Bytes;
use serde::Serialize;

use crate::core::commands::changes::hosts;
use crate::core::commands::pools::named;
use crate::core::commands::redis_cluster::cluster_named;
use crate::core::commands::sentinel_read::known_group;
use crate::core::commands::{Effect, Session};
use crate::core::resp::Reply;
use crate::core::sentinel::errors;
use crate::core::status::{FleetStatus, GroupList, GroupStatus, Only, RedisClusterStatus, Shared, Sources, Whole};
use crate::core::view::{ListenerMode, View};

/// `[<group>|FIND <text>|HOST <host>|POOL <pool>|ONLY no-primary|one-copy|unknown|no-pool]`
pub(super) fn status(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    // The port for old proxies asks for no login, and tells nothing of users.
    let names_users = session.listener_mode() != ListenerMode::LegacyProxy;
    Ok(match &args[2..] {
        [] => Effect::Document {
            made: Box::new(move |view: &View<'_>| {
                let sources = Sources {
                    names_users,
                    ..sources(view)
                };
                let make = || document(&FleetStatus::new(&sources));
                Reply::bulk(view.knowledge.lists().status(names_users, view, Box::new(make)))
            }),
            whole: Whole::Fleet,
        },
        [name] if cluster_named(view, name).is_some() => {
            let name = name.clone();
            Effect::Survey(Box::new(move |view: &View<'_>| match cluster_named(view, &name) {
                Some(cluster) => Reply::bulk(document(&RedisClusterStatus::new(&sources(view), cluster))),
                None => Reply::error(errors::NO_SUCH_REDIS_CLUSTER),
            }))
        }
        [name] => {
            known_group(view, name)?;
            let name = name.clone();
            Effect::Document {
                made: Box::new(move |view: &View<'_>| match known_group(view, &name) {
                    Ok(group) => Reply::bulk(document(&GroupStatus::new(&sources(view), &group))),
                    Err(refusal) => refusal,
                }),
                whole: Whole::Group,
            }
        }
        [kind, what] => {
            let shared = shared(view, kind, what)?;
            Effect::Survey(Box::new(move |view: &View<'_>| {
                Reply::bulk(document(&GroupList::new(&sources(view), &shared)))
            }))
        }
        _ => return Err(errors::subcommand_shape("CFG", &args[1])),
    })
}

fn shared(view: &View<'_>, kind: &[u8], what: &[u8]) -> Result<Shared, Reply> {
    match kind.to_ascii_lowercase().as_slice() {
        b"find" => Ok(Shared::Text(String::from_utf8_lossy(what).to_lowercase())),
        b"host" => hosts(view, what).map(Shared::Hosts),
        b"pool" => named(view, what).map(|pool| Shared::Pool(pool.name.clone())),
        b"only" => Only::named(what)
            .map(Shared::Only)
            .ok_or_else(|| Reply::error(errors::UNKNOWN_STATE)),
        _ => Err(errors::subcommand_shape("CFG", b"STATUS")),
    }
}

/// What a picture of the fleet is made from.
pub(super) fn sources<'a>(view: &'a View<'_>) -> Sources<'a> {
    Sources {
        state: &view.state,
        sightings: view.knowledge,
        node: view.node,
        now: view.now,
        times: view.state.times(view.times),
        names_users: true,
    }
}

fn document(status: &impl Serialize) -> String {
    // Nothing in it can fail to be written.
    serde_json::to_string(status).unwrap_or_default()
}
