//! What operators want of planned work: hosts that are drained, and groups that move to other instances.

use std::net::IpAddr;

use cfgserver_model::{Address, PlannedWorkMode};
use cfgserver_state::Regions;

use crate::world::setup::{SPARES, SPARES_FROM};
use crate::world::{Simulation, group_name};

impl Simulation {
    /// An instance joins the first group, and its first primary leaves; in some worlds all of its instances do. Other worlds have two
    /// regions.
    pub(super) fn planned_work_begins(&mut self) {
        if !self.core.settings.work.moves_groups() {
            if self.core.settings.work.drains_hosts() {
                self.admin_wants("CFG CHANGES RESUME".to_owned());
                self.admin_wants(self.regions_file());
            }
            return;
        }
        let name = group_name(0);
        let spare = |spare: usize| format!("10.0.0.{}:6379", SPARES_FROM + spare);
        let mut wanted = vec![
            "CFG CHANGES RESUME".to_owned(),
            format!("CFG REPLICA ADD {name} {}", spare(1)),
            format!("CFG REPLICA REMOVE {name} 10.0.0.1:6379"),
        ];
        if self.core.settings.appends {
            wanted.insert(1, format!("CFG REPLICA ADD {name} {} DISCARD-DATA", spare(0)));
            wanted.push(format!("CFG REPLICA REMOVE {name} 10.0.0.2:6379"));
        }
        for text in wanted {
            self.admin_wants(text);
        }
    }

    pub(super) fn draw_planned_work(&mut self) -> Option<String> {
        let (drains, moves) = (self.core.settings.work.drains_hosts(), self.core.settings.work.moves_groups());
        if !(drains || moves) || self.core.chance.index(3) == 0 {
            return None;
        }
        if self.core.log.state().header().planned_work != PlannedWorkMode::On {
            return Some("CFG CHANGES RESUME".to_owned());
        }
        if self.core.chance.index(10) == 0 {
            return Some("CFG CHANGES PAUSE".to_owned());
        }
        if moves && (!drains || self.core.chance.index(2) == 0) {
            self.draw_instances()
        } else {
            Some(self.draw_drain())
        }
    }

    fn draw_drain(&mut self) -> String {
        let state = self.core.log.state();
        let drained: Vec<_> = state.drains().map(|(host, _)| *host).collect();
        if let Some(host) = self.any_of(&drained).filter(|_| self.core.chance.index(7) < 2) {
            return format!("CFG UNDRAIN {host}");
        }
        if self.core.chance.index(5) == 0 {
            return "CFG BALANCE".to_owned();
        }
        if Regions::of(&state).is_some() && self.core.chance.index(2) == 0 {
            let (to, lost) = match self.core.chance.index(2) {
                0 => ("east", "west"),
                _ => ("west", "east"),
            };
            return match self.core.chance.index(3) {
                0 => format!("CFG REGION TAKEOVER {to} LOST {lost}"),
                1 if state.pool_count() > 0 => "CFG REGION HOME PARTLY".to_owned(),
                _ => format!("CFG REGION SWITCH {to} PARTLY"),
            };
        }
        let servers = &self.core.fleet.servers;
        let host = servers[self.core.chance.index(servers.len())].address.ip;
        let end = if self.core.chance.index(3) == 0 { " UNTIL-UNDRAIN" } else { "" };
        format!("CFG DRAIN {host} FOR 10s FULL-COPIES{end}")
    }

    fn any_of<T: Copy>(&mut self, among: &[T]) -> Option<T> {
        (!among.is_empty()).then(|| *self.core.chance.pick(among))
    }

    /// Every second instance stands in another region. In some worlds the first group is at home in the east.
    fn regions_file(&self) -> String {
        let networks = |rest: u8| {
            let servers = self.core.fleet.servers.iter().map(|server| server.address.ip);
            let its = servers.filter(|ip| matches!(ip, IpAddr::V4(ip) if ip.octets()[3] % 2 == rest));
            its.map(|ip| format!("\"{ip}/32\"")).collect::<Vec<_>>().join(",")
        };
        let (east, west) = (networks(0), networks(1));
        let zones = format!(r#""zones":{{"a":[{east}],"b":[{west}]}}"#);
        let regions = r#""regions":{"east":["a"],"west":["b"]}"#;
        let servers = format!(r#"[{{"name":"s1","group":"{}"}}]"#, group_name(0));
        let pools = match self.core.settings.appends {
            true => format!(r#","pools":{{"carts":{{"home":"east","servers":{servers}}}}}"#),
            false => String::new(),
        };
        format!(r#"CFG APPLY {{"fleet":{{{zones},{regions}{pools}}},"apply":true,"overwrite":true}}"#)
    }

    /// Instances join and leave; and operators change their minds.
    fn draw_instances(&mut self) -> Option<String> {
        let state = self.core.log.state();
        let number = self.core.chance.index(self.core.settings.groups.len());
        let name = group_name(number);
        let group = state.group_named(name.as_str())?;
        let left: Vec<Address> = state.memberships().flat_map(|(_, known)| known.left.keys().copied()).collect();
        let members: Vec<Address> = group.members.keys().copied().collect();
        Some(match self.core.chance.index(12) {
            0 => format!("CFG CHANGES CANCEL {name}"),
            1 => format!("CFG CHANGES RESUME {name}"),
            2 if !left.is_empty() => format!("CFG REPLICA FORGET {}", self.any_of(&left)?),
            3 if !left.is_empty() => format!("CFG REPLICA ADD {name} {}", self.any_of(&left)?),
            4 if !left.is_empty() => format!("CFG REPLICA ADD {name} {} DISCARD-DATA", self.any_of(&left)?),
            5..=8 => format!("CFG REPLICA REMOVE {name} {}", self.any_of(&members)?),
            more => {
                let spare = SPARES_FROM + self.core.chance.index(SPARES);
                let discards = if more == 9 { " DISCARD-DATA" } else { "" };
                format!("CFG REPLICA ADD {name} 10.0.{number}.{spare}:6379{discards}")
            }
        })
    }
}
