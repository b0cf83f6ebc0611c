//! Names and addresses of the simulated groups.

use std::net::{IpAddr, Ipv4Addr};

use cfgserver_model::Address;
use clap::Args;

/// Groups and addresses of a fleet. Member `m` of group `g` listens on `127.<network + m>.<g / 250>.<g % 250 + 1>`, so that
/// each member of a group has an IP address of its own. With `per_host`, so many groups count as one there.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct FakeFleetLayout {
    /// Number of groups
    #[arg(long, value_name = "COUNT")]
    pub groups: u32,
    /// Number of replicas in each group
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    pub replicas: u32,
    /// Simulate Redis Clusters with this many groups as shards
    #[arg(long, value_name = "COUNT")]
    pub shards: Option<u32>,
    /// Number of the first group
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub first_group: u32,
    /// Second octet of the primaries' addresses, 127.NETWORK.x.y
    #[arg(long, value_name = "NETWORK", default_value_t = 100)]
    pub network: u8,
    /// Port of every instance
    #[arg(long, value_name = "PORT", default_value_t = 7000)]
    pub port: u16,
    /// Number of groups that share the same IP addresses, on consecutive ports starting at PORT
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    pub per_host: u16,
    /// Prefix of the group names PREFIX-00000, PREFIX-00001, ...
    #[arg(long, value_name = "PREFIX", default_value = "fleet")]
    pub prefix: String,
}

impl FakeFleetLayout {
    const HOSTS_PER_NET: u32 = 250;
    pub const GROUPS_MAX: u32 = Self::HOSTS_PER_NET * 256;
    const SHARDS_MAX: u32 = 500;
    const PREFIX_BYTES_MAX: usize = 64;

    /// Validates the options. The error describes what is wrong.
    pub fn check(&self) -> Result<(), String> {
        let last = u64::from(self.first_group) + u64::from(self.groups);
        let most = u32::from(u8::MAX - self.network);
        let letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let named = 1..=Self::PREFIX_BYTES_MAX;
        Err(match () {
            () if self.groups == 0 => "a fleet needs at least one group".to_owned(),
            () if last > u64::from(Self::GROUPS_MAX) => format!(
                "the last group would have number {}, and the largest possible number is {}",
                last - 1,
                Self::GROUPS_MAX - 1
            ),
            // Every member of a group needs its own network, numbered from `network` up to 255.
            () if self.replicas > most => {
                format!("with network {} a group can have at most {most} replicas", self.network)
            }
            () if self.shards.is_some_and(|shards| {
                !(1..=Self::SHARDS_MAX).contains(&shards) || !self.groups.is_multiple_of(shards)
            }) =>
            {
                format!(
                    "a Redis Cluster must have 1 to {} shards, and the number of groups must be a multiple of that",
                    Self::SHARDS_MAX
                )
            }
            () if self.port == 0 => "the port must be 1 to 65535".to_owned(),
            () if self.per_host == 0 || self.port.checked_add(self.per_host - 1).is_none() => {
                "a host needs at least one group, and ports must not exceed 65535".to_owned()
            }
            () if !named.contains(&self.prefix.len()) || !self.prefix.bytes().all(letter) => {
                "the prefix must be 1 to 64 letters, digits, '-', '_' or '.'".to_owned()
            }
            () => return Ok(()),
        })
    }

    /// Number of instances in one group.
    pub fn members(&self) -> usize {
        self.replicas as usize + 1
    }

    pub fn instances(&self) -> usize {
        self.groups as usize * self.members()
    }

    /// Returns the range of group numbers in this fleet.
    pub fn group_numbers(&self) -> std::ops::Range<u32> {
        self.first_group..self.first_group + self.groups
    }

    /// Returns the name of group `number`.
    pub fn name(&self, number: u32) -> String {
        format!("{}-{number:05}", self.prefix)
    }

    /// Address of member `member` of group `number`. Member 0 starts as the primary.
    pub fn address(&self, number: u32, member: usize) -> Address {
        let network = usize::from(self.network) + member;
        let (number, place) = (number / u32::from(self.per_host), number % u32::from(self.per_host));
        let [net, host] = [number / Self::HOSTS_PER_NET, number % Self::HOSTS_PER_NET + 1];
        Address {
            ip: IpAddr::V4(Ipv4Addr::new(127, network as u8, net as u8, host as u8)),
            port: self.port + place as u16,
        }
    }

    /// Returns one `SENTINEL MONITOR` line per group or, with `--shards`, the fleet-file section of
    /// each Redis Cluster.
    pub fn monitor_lines(&self, quorum: u32) -> String {
        if let Some(shards) = self.shards {
            let section = |first| {
                format!("[redis-clusters.\"{}\"]\nseeds = [\"{}\"]\n", self.name(first), self.address(first, 0))
            };
            return self.group_numbers().step_by(shards as usize).map(section).collect();
        }
        let mut lines = String::new();
        for number in self.group_numbers() {
            let Address { ip, port } = self.address(number, 0);
            let name = self.name(number);
            lines.push_str(&format!("SENTINEL MONITOR {name} {ip} {port} {quorum}\n"));
        }
        lines
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn layout(groups: u32, replicas: u32) -> FakeFleetLayout {
        FakeFleetLayout {
            first_group: 0,
            groups,
            replicas,
            shards: None,
            network: 100,
            port: 7000,
            per_host: 1,
            prefix: "fleet".to_owned(),
        }
    }

    #[test]
    fn each_instance_has_an_address_of_its_own() {
        let layout = layout(600, 2);
        let mut seen = std::collections::BTreeSet::new();
        for number in layout.group_numbers() {
            for member in 0..layout.members() {
                assert!(seen.insert(layout.address(number, member)));
            }
        }
        assert_eq!(seen.len(), layout.instances());
        assert_eq!(layout.address(251, 1).to_string(), "127.101.1.2:7000");
        assert!(seen.iter().all(|address| address.ip.is_loopback()));
    }

    #[test]
    fn invalid_layouts_are_refused() {
        assert_eq!(layout(1, 1).check(), Ok(()));
        assert_eq!(layout(FakeFleetLayout::GROUPS_MAX, 155).check(), Ok(()));
        let refused = |layout: FakeFleetLayout, fault: &str| {
            let text = layout.check().unwrap_err();
            assert!(text.contains(fault), "{text}");
        };
        refused(layout(0, 1), "at least one group");
        let mut beyond = layout(FakeFleetLayout::GROUPS_MAX, 1);
        beyond.first_group = 1;
        refused(beyond, "number 64000, and the largest possible number is 63999");
        refused(layout(1, 156), "with network 100 a group can have at most 155 replicas");
        let named = |prefix: &str| FakeFleetLayout { prefix: prefix.to_owned(), ..layout(1, 1) };
        refused(named(""), "the prefix must be");
        refused(named("a b"), "the prefix must be");
        let without_port = FakeFleetLayout { port: 0, ..layout(1, 1) };
        refused(without_port, "the port must be");
    }

    #[test]
    fn the_lines_monitor_each_primary() {
        let lines = layout(2, 1).monitor_lines(2);
        assert_eq!(
            lines,
            "SENTINEL MONITOR fleet-00000 127.100.0.1 7000 2\nSENTINEL MONITOR fleet-00001 127.100.0.2 7000 2\n"
        );
    }
}
