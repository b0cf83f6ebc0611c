//! The members of a group, by address.

use std::collections::BTreeMap;
use std::ops::Index;
use std::{fmt, iter, slice};

use serde::{Deserialize, Serialize, Serializer};

use crate::{Address, Member};

/// An ordered map that is stored like a `BTreeMap`. That would allocate eleven entries for the two or three of a group,
/// 2 KB, in every version of the group that is still referenced.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "BTreeMap<Address, Member>")]
pub struct GroupMembers(Vec<(Address, Member)>);

type Iter<'a> = iter::Map<slice::Iter<'a, (Address, Member)>, fn(&(Address, Member)) -> (&Address, &Member)>;

impl GroupMembers {
    fn find(&self, address: &Address) -> Result<usize, usize> {
        self.0.binary_search_by(|(known, _)| known.cmp(address))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains_key(&self, address: &Address) -> bool {
        self.find(address).is_ok()
    }

    pub fn get(&self, address: &Address) -> Option<&Member> {
        self.find(address).ok().map(|at| &self.0[at].1)
    }

    pub fn get_mut(&mut self, address: &Address) -> Option<&mut Member> {
        self.find(address).ok().map(|at| &mut self.0[at].1)
    }

    /// Returns the member that was replaced.
    pub fn insert(&mut self, address: Address, member: Member) -> Option<Member> {
        match self.find(&address) {
            Ok(at) => Some(std::mem::replace(&mut self.0[at].1, member)),
            Err(at) => {
                self.0.reserve_exact(1);
                self.0.insert(at, (address, member));
                None
            }
        }
    }

    pub fn remove(&mut self, address: &Address) -> Option<Member> {
        self.find(address).ok().map(|at| self.0.remove(at).1)
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&Address, &mut Member) -> bool) {
        self.0.retain_mut(|(address, member)| keep(address, member));
    }

    pub fn iter(&self) -> Iter<'_> {
        self.0.iter().map(|(address, member)| (address, member))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&Address, &mut Member)> {
        self.0.iter_mut().map(|(address, member)| (&*address, member))
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &Address> + ExactSizeIterator + Clone {
        self.0.iter().map(|(address, _)| address)
    }

    pub fn values(&self) -> impl Iterator<Item = &Member> + Clone {
        self.0.iter().map(|(_, member)| member)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Member> {
        self.0.iter_mut().map(|(_, member)| member)
    }
}

impl Index<&Address> for GroupMembers {
    type Output = Member;

    #[expect(clippy::expect_used, reason = "panics like the index of any map")]
    fn index(&self, address: &Address) -> &Member {
        self.get(address).expect("the address is that of a member")
    }
}

impl<'a> IntoIterator for &'a GroupMembers {
    type Item = (&'a Address, &'a Member);
    type IntoIter = Iter<'a>;

    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

impl Extend<(Address, Member)> for GroupMembers {
    fn extend<I: IntoIterator<Item = (Address, Member)>>(&mut self, members: I) {
        for (address, member) in members {
            self.insert(address, member);
        }
    }
}

impl FromIterator<(Address, Member)> for GroupMembers {
    fn from_iter<I: IntoIterator<Item = (Address, Member)>>(members: I) -> Self {
        let mut all = Self::default();
        all.extend(members);
        all
    }
}

impl From<BTreeMap<Address, Member>> for GroupMembers {
    fn from(members: BTreeMap<Address, Member>) -> Self {
        let mut sorted = Vec::with_capacity(members.len());
        sorted.extend(members);
        Self(sorted)
    }
}

impl Serialize for GroupMembers {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self)
    }
}

impl fmt::Debug for GroupMembers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{ADDRESSES, member};

    #[test]
    fn every_short_sequence_of_changes_has_the_result_of_a_btree_map() {
        for sequence in 0..6_usize.pow(4) {
            let (mut members, mut expected) = (GroupMembers::default(), BTreeMap::new());
            for step in 0..4 {
                let change = sequence / 6_usize.pow(step) % 6;
                let (address, new) = (ADDRESSES[change / 2], member(&step.to_string()));
                match change % 2 {
                    0 => assert_eq!(members.insert(address, new.clone()), expected.insert(address, new)),
                    _ => assert_eq!(members.remove(&address), expected.remove(&address)),
                }
            }
            assert!(members.iter().eq(&expected));
            assert!(ADDRESSES.iter().all(|at| members.get(at) == expected.get(at)));
            assert_eq!(members, expected.into());
        }
    }
}
