//! twemproxy's hash functions, including their deviations from the standard algorithms: a key must
//! map to the same server as in the proxy.
//!
//! Several of them read key bytes as C `char`, which is signed on x86-64 and unsigned on ARM.

use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};

named_enum! {
    /// A hash function that a twemproxy pool can be configured with.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(try_from = "String", into = "&'static str")]
    pub enum KeyHash {
        OneAtATime = "one_at_a_time",
        /// `md5`: the first four bytes of the digest.
        Md5 = "md5",
        /// `crc16`: XMODEM, without truncation to sixteen bits.
        Crc16 = "crc16",
        /// `crc32`: fifteen bits of it, as in libmemcached.
        Crc32 = "crc32",
        /// `crc32a`: the usual CRC-32.
        Crc32a = "crc32a",
        /// `fnv1_64`: the lower half.
        Fnv64 = "fnv1_64",
        /// `fnv1a_64`: the lower half.
        #[default]
        Fnv64a = "fnv1a_64",
        Fnv32 = "fnv1_32",
        Fnv32a = "fnv1a_32",
        Hsieh = "hsieh",
        /// `murmur`: MurmurHash2, seeded with the key length.
        Murmur = "murmur",
        /// `jenkins`: lookup3.
        Jenkins = "jenkins",
    }

    /// Returns the name used in a proxy's configuration file.
    pub fn name;
}

/// Whether C `char` is signed on a proxy's CPU. Several hash functions give different results for
/// non-ASCII keys depending on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CharSign {
    /// x86-64
    Signed,
    /// ARM, POWER, RISC-V and others
    Unsigned,
}

impl CharSign {
    /// The signedness of `char` on this machine.
    pub const NATIVE: Self = match std::ffi::c_char::MIN {
        0 => Self::Unsigned,
        _ => Self::Signed,
    };

    /// Converts a byte as C converts a `char` to `uint32_t`, sign-extending it if signed.
    fn widened(self, byte: u8) -> u32 {
        match self {
            Self::Signed => i32::from(byte as i8) as u32,
            Self::Unsigned => byte.into(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown hash '{0}'")]
pub struct HashNameError(String);

impl TryFrom<String> for KeyHash {
    type Error = HashNameError;

    fn try_from(name: String) -> Result<Self, HashNameError> {
        Self::from_name(&name).ok_or(HashNameError(name))
    }
}

impl From<KeyHash> for &'static str {
    fn from(hash: KeyHash) -> Self {
        hash.name()
    }
}

impl KeyHash {
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.name() == name)
    }

    /// Hashes a non-empty key as a proxy on x86-64 does.
    pub fn of(self, key: &[u8]) -> u32 {
        self.by(CharSign::Signed, key)
    }

    /// Hashes a non-empty key with the given `char` signedness.
    pub(super) fn by(self, chars: CharSign, key: &[u8]) -> u32 {
        match self {
            Self::OneAtATime => one_at_a_time(chars, key),
            Self::Md5 => md5_words(key)[0],
            Self::Crc16 => crc16(key),
            Self::Crc32 => (crc32(key) >> 16) & 0x7fff,
            Self::Crc32a => crc32(key),
            Self::Fnv64 => fnv(chars, key, FNV64_LOWER),
            Self::Fnv64a => fnv_a(chars, key, FNV64_LOWER),
            Self::Fnv32 => fnv(chars, key, FNV32),
            Self::Fnv32a => fnv_a(chars, key, FNV32),
            Self::Hsieh => hsieh(chars, key),
            Self::Murmur => murmur(key),
            Self::Jenkins => jenkins(key),
        }
    }

    /// Returns the number of possible hash values, which start at 0.
    pub(super) fn values(self) -> u64 {
        match self {
            Self::Crc32 => 1 << 15,
            _ => 1 << 32,
        }
    }
}

/// The digest as four little-endian numbers.
pub(super) fn md5_words(text: &[u8]) -> [u32; 4] {
    let digest = Md5::digest(text);
    std::array::from_fn(|word| little_endian(&digest[4 * word..4 * word + 4]))
}

/// Up to four bytes as a number.
fn little_endian(bytes: &[u8]) -> u32 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u32::from(*byte))
}

fn one_at_a_time(chars: CharSign, key: &[u8]) -> u32 {
    let mut hash = 0_u32;
    for byte in key {
        hash = hash.wrapping_add(chars.widened(*byte));
        hash = hash.wrapping_add(hash << 10);
        hash ^= hash >> 6;
    }
    hash = hash.wrapping_add(hash << 3);
    hash ^= hash >> 11;
    hash.wrapping_add(hash << 15)
}

#[derive(Clone, Copy)]
enum Crc {
    /// XMODEM: the highest bit first.
    Sixteen,
    /// ISO-HDLC: the lowest bit first.
    ThirtyTwo,
}

const fn table(crc: Crc) -> [u32; 256] {
    let (mut table, mut index) = ([0; 256], 0);
    while index < 256 {
        let mut entry = match crc {
            Crc::Sixteen => (index as u32) << 8,
            Crc::ThirtyTwo => index as u32,
        };
        let mut bit = 0;
        while bit < 8 {
            entry = match crc {
                Crc::Sixteen if entry & 0x8000 != 0 => (entry << 1) ^ 0x1021,
                Crc::Sixteen => entry << 1,
                Crc::ThirtyTwo if entry & 1 != 0 => (entry >> 1) ^ 0xedb8_8320,
                Crc::ThirtyTwo => entry >> 1,
            };
            bit += 1;
        }
        table[index] = match crc {
            Crc::Sixteen => entry & 0xffff,
            Crc::ThirtyTwo => entry,
        };
        index += 1;
    }
    table
}

static CRC16: [u32; 256] = table(Crc::Sixteen);
static CRC32: [u32; 256] = table(Crc::ThirtyTwo);

fn crc16(key: &[u8]) -> u32 {
    let step = |crc: u32, byte: &u8| (crc << 8) ^ CRC16[((crc >> 8) as u8 ^ byte) as usize];
    key.iter().fold(0, step)
}

fn crc32(key: &[u8]) -> u32 {
    let step = |crc: u32, byte: &u8| (crc >> 8) ^ CRC32[(crc as u8 ^ byte) as usize];
    !key.iter().fold(u32::MAX, step)
}

/// Start and prime of FNV.
const FNV32: (u32, u32) = (0x811c_9dc5, 0x0100_0193);
/// The lower halves of those with 64 bits: the upper half never gets into the lower one.
const FNV64_LOWER: (u32, u32) = (0x8422_2325, 0x0000_01b3);

fn fnv(chars: CharSign, key: &[u8], (start, prime): (u32, u32)) -> u32 {
    let step = |hash: u32, byte: &u8| hash.wrapping_mul(prime) ^ chars.widened(*byte);
    key.iter().fold(start, step)
}

fn fnv_a(chars: CharSign, key: &[u8], (start, prime): (u32, u32)) -> u32 {
    let step = |hash: u32, byte: &u8| (hash ^ chars.widened(*byte)).wrapping_mul(prime);
    key.iter().fold(start, step)
}

fn hsieh(chars: CharSign, key: &[u8]) -> u32 {
    let (words, rest) = key.as_chunks::<4>();
    let mut hash = 0_u32;
    for word in words {
        hash = hash.wrapping_add(little_endian(&word[..2]));
        let mixed = (little_endian(&word[2..]) << 11) ^ hash;
        hash = (hash << 16) ^ mixed;
        hash = hash.wrapping_add(hash >> 11);
    }
    match rest {
        [one, two, last] => {
            hash = hash.wrapping_add(little_endian(&[*one, *two]));
            hash ^= hash << 16;
            hash ^= chars.widened(*last) << 18;
            hash = hash.wrapping_add(hash >> 11);
        }
        [_, _] => {
            hash = hash.wrapping_add(little_endian(rest));
            hash ^= hash << 11;
            hash = hash.wrapping_add(hash >> 17);
        }
        [one] => {
            hash = hash.wrapping_add(u32::from(*one));
            hash ^= hash << 10;
            hash = hash.wrapping_add(hash >> 1);
        }
        _ => {}
    }
    hash ^= hash << 3;
    hash = hash.wrapping_add(hash >> 5);
    hash ^= hash << 4;
    hash = hash.wrapping_add(hash >> 17);
    hash ^= hash << 25;
    hash.wrapping_add(hash >> 6)
}

fn murmur(key: &[u8]) -> u32 {
    const FACTOR: u32 = 0x5bd1_e995;
    let length = key.len() as u32;
    let mut hash = 0xdead_beef_u32.wrapping_mul(length) ^ length;
    let (words, rest) = key.as_chunks::<4>();
    for word in words {
        let mut word = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        word ^= word >> 24;
        hash = hash.wrapping_mul(FACTOR) ^ word.wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        hash = (hash ^ little_endian(rest)).wrapping_mul(FACTOR);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(FACTOR);
    hash ^ (hash >> 15)
}

fn jenkins(key: &[u8]) -> u32 {
    const START: u32 = 0xdead_beef + 13;
    let start = START.wrapping_add(key.len() as u32);
    let (mut a, mut b, mut c) = (start, start, start);
    // The last block gets the final mix instead of the regular one, even if it has all 12 bytes.
    let (blocks, last) = key.split_at(key.len().saturating_sub(1) / 12 * 12);
    let word = |block: &[u8], at: usize| little_endian(&block[at.min(block.len())..(at + 4).min(block.len())]);
    let take = |block: &[u8], a: &mut u32, b: &mut u32, c: &mut u32| {
        *a = a.wrapping_add(word(block, 0));
        *b = b.wrapping_add(word(block, 4));
        *c = c.wrapping_add(word(block, 8));
    };
    let turn = |one: &mut u32, other: &mut u32, third: u32, bits: u32| {
        *one = one.wrapping_sub(*other) ^ other.rotate_left(bits);
        *other = other.wrapping_add(third);
    };
    for block in blocks.chunks(12) {
        take(block, &mut a, &mut b, &mut c);
        turn(&mut a, &mut c, b, 4);
        turn(&mut b, &mut a, c, 6);
        turn(&mut c, &mut b, a, 8);
        turn(&mut a, &mut c, b, 16);
        turn(&mut b, &mut a, c, 19);
        turn(&mut c, &mut b, a, 4);
    }
    take(last, &mut a, &mut b, &mut c);
    let turn = |one: &mut u32, other: u32, bits: u32| *one = (*one ^ other).wrapping_sub(other.rotate_left(bits));
    turn(&mut c, b, 14);
    turn(&mut a, c, 11);
    turn(&mut b, a, 25);
    turn(&mut c, b, 16);
    turn(&mut a, c, 4);
    turn(&mut b, a, 14);
    turn(&mut c, b, 24);
    c
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The functions that add bytes as `char`, by their source; the others know no sign.
    #[test]
    fn only_some_functions_depend_on_the_processor() {
        let keys: Vec<Vec<u8>> = (0..64_u8).map(|number| vec![b'k', 0xc3, number | 0x80]).collect();
        let depends = |hash: &KeyHash| {
            let differs = |key: &Vec<u8>| hash.by(CharSign::Signed, key) != hash.by(CharSign::Unsigned, key);
            keys.iter().any(differs)
        };
        let names: Vec<&str> = KeyHash::ALL.iter().filter(|hash| depends(hash)).map(|hash| hash.name()).collect();
        let expected = ["one_at_a_time", "fnv1_64", "fnv1a_64", "fnv1_32", "fnv1a_32", "hsieh"];
        assert_eq!(names, expected);
        assert!(KeyHash::ALL.iter().all(|hash| {
            let key = b"ascii:1";
            hash.by(CharSign::Signed, key) == hash.by(CharSign::Unsigned, key)
        }));
    }

    /// Published check values of the functions that are the usual ones.
    #[test]
    fn check_values_hold() {
        let check = b"123456789";
        assert_eq!(KeyHash::Crc16.of(check) & 0xffff, 0x31c3);
        assert_eq!(KeyHash::Crc32a.of(check), 0xcbf4_3926);
        assert_eq!(KeyHash::Crc32.of(check), 0x4bf4);
        assert_eq!(KeyHash::Fnv32a.of(b"foobar"), 0xbf9c_f968);
        assert_eq!(KeyHash::Fnv32.of(b"foobar"), 0x31f0_b262);
        assert_eq!(KeyHash::Fnv64.of(b"foobar"), 0xa4dd_a9c2);
        assert_eq!(KeyHash::Md5.of(b"abc"), u32::from_le_bytes([0x90, 0x01, 0x50, 0x98]));
        assert_eq!(KeyHash::OneAtATime.of(b"a"), 0xca2e_9442);
    }
}
