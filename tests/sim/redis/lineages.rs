//! The streams of writes that replicas copy, by their replication ids.

/// The streams that there ever were: each began anew, or branched off another at an offset.
#[derive(Debug, Default)]
pub(crate) struct Lineages {
    parents: Vec<Option<(u32, u64)>>,
}

impl Lineages {
    pub(crate) fn fresh(&mut self) -> u32 {
        self.parents.push(None);
        self.parents.len() as u32
    }

    /// The stream from which a replication id came, as INFO shows it.
    pub(crate) fn root(&self, replid: &str) -> Option<u32> {
        let id = u32::from_str_radix(replid, 16).ok()?;
        self.ancestry((id, 0)).last().map(|(root, _)| root)
    }

    /// A position, and then the end of what it has of each earlier stream.
    pub(super) fn ancestry(&self, end: (u32, u64)) -> impl Iterator<Item = (u32, u64)> {
        // An instance that came back with less has no more of the earlier streams either.
        let before = |(id, offset): &(u32, u64)| self.parents[*id as usize - 1].map(|(of, at)| (of, at.min(*offset)));
        std::iter::successors(Some(end), before)
    }

    /// Up to which offset two instances have the same history, each given by its stream and how much it has of that.
    pub(super) fn common(&self, one: (u32, u64), other: (u32, u64)) -> u64 {
        let shared = |(id, offset): (u32, u64)| {
            let mut others = self.ancestry(other);
            others.find(|(its, _)| *its == id).map(|(_, its)| its.min(offset))
        };
        self.ancestry(one).find_map(shared).unwrap_or(0)
    }

    pub(super) fn branch(&mut self, of: u32, at: u64) -> u32 {
        self.parents.push(Some((of, at)));
        self.parents.len() as u32
    }
}
