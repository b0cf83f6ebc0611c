//! Two regions, and an operator who switches between them while faults happen. The west has fewer nodes.

use std::net::Ipv4Addr;

use crate::moves::as_mover;
use crate::scene::Scene;

/// Instances of each group that stand in the east; the others are in the west, with a bridge.
const EAST_MEMBERS: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Region {
    East,
    West,
}

impl Region {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::East => "east",
            Self::West => "west",
        }
    }

    pub(crate) fn of_node(place: usize) -> Self {
        if place.is_multiple_of(2) { Self::East } else { Self::West }
    }

    pub(crate) fn of_member(place: usize) -> Self {
        if place < EAST_MEMBERS { Self::East } else { Self::West }
    }

    pub(crate) fn nodes(self, scene: &Scene) -> Vec<Ipv4Addr> {
        let places = (0..scene.nodes.len()).filter(|place| Self::of_node(*place) == self);
        places.map(|place| scene.node_ip(place)).collect()
    }

    fn instances(self, scene: &Scene) -> Vec<Ipv4Addr> {
        let members = scene.groups.iter().flat_map(|group| group.members.iter().enumerate());
        let there = members.filter(|(place, _)| Self::of_member(*place) == self);
        there.map(|(_, member)| member.host.ip).collect()
    }

    pub(crate) fn hosts(self, scene: &Scene) -> Vec<Ipv4Addr> {
        let keepers = scene.keepers.iter().enumerate();
        let own = keepers.filter(|(place, _)| Self::of_node(*place) == self);
        let own = own.map(|(_, keeper)| keeper.host.ip).collect();
        [self.nodes(scene), self.instances(scene), own].concat()
    }
}

/// Tells the nodes where everything stands, if the run has regions.
pub(crate) fn open(scene: &Scene) {
    let networks = |region: Region| {
        let hosts = region.hosts(scene).into_iter();
        hosts.map(|ip| format!("\"{ip}/32\"")).collect::<Vec<_>>().join(",")
    };
    let (east, west) = (networks(Region::East), networks(Region::West));
    let file = format!(r#""zones":{{"e":[{east}],"w":[{west}]}},"regions":{{"east":["e"],"west":["w"]}}"#);
    let request = format!(r#"{{"fleet":{{{file}}},"apply":true,"overwrite":true}}"#);
    let answer = ask(scene, &["CFG", "APPLY", &request]);
    answer.unwrap_or_else(|why| panic!("the regions cannot be set: {why}"));
}

/// Moves what can move to one of the regions. Refusals are answers, too.
pub(crate) fn begin(scene: &mut Scene) {
    let to = *scene.chance.pick(&[Region::East, Region::West]);
    let words = ["CFG", "REGION", "SWITCH", to.name(), "PARTLY"];
    _ = ask(scene, &words);
}

/// Gives the west up, and has the east take over.
pub(crate) fn take_over(scene: &Scene) -> String {
    match ask(scene, &["CFG", "REGION", "TAKEOVER", "east", "LOST", "west"]) {
        Ok(()) => "the east takes over".to_owned(),
        Err(why) => format!("the east does not take over: {why}"),
    }
}

fn ask(scene: &Scene, words: &[&str]) -> Result<(), String> {
    let mut why = "no node answers".to_owned();
    for node in &scene.nodes {
        match as_mover(node, words) {
            Some(answer) if answer.is_error() => answer.text().clone_into(&mut why),
            Some(_) => return Ok(()),
            None => {}
        }
    }
    Err(why)
}
