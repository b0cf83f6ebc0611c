//! The format of an encrypted backup.
//!
//! ```text
//! "cfgserver backup, encrypted 1\n", 32 random bytes, the file by ChaCha20-Poly1305
//! ```
//!
//! The encryption key is derived from the key file and the random bytes (the salt), so no two
//! backups share a key.

use std::io;

use cfgserver_io::random;
use cfgserver_io::secret::Secret;
use hmac::{Hmac, KeyInit, Mac};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use sha2::Sha256;

const MAGIC: &[u8] = b"cfgserver backup, encrypted 1\n";
const ANY_MAGIC: &[u8] = b"cfgserver backup, encrypted ";
const SALT_BYTES: usize = 32;

/// Whether the file is an encrypted backup, of any format version.
pub(super) fn is_sealed(file: &[u8]) -> bool {
    file.starts_with(ANY_MAGIC)
}

/// Encrypts a backup with a key derived from `secret` and a fresh salt.
pub(super) fn seal(mut file: Vec<u8>, secret: &Secret) -> io::Result<Vec<u8>> {
    let salt: [u8; SALT_BYTES] = random::bytes()?;
    let sealed = key(secret, &salt).and_then(|key| {
        let sealing = key.seal_in_place_append_tag(nonce(), Aad::from(MAGIC), &mut file);
        sealing.ok()
    });
    sealed.ok_or_else(|| io::Error::other("the backup cannot be encrypted"))?;
    Ok([MAGIC, &salt, &file].concat())
}

/// Decrypts a backup. Returns `None` if the key is wrong or the file was modified.
pub(super) fn open(file: &[u8], secret: &Secret) -> Option<Vec<u8>> {
    let (salt, sealed) = file.strip_prefix(MAGIC)?.split_at_checked(SALT_BYTES)?;
    let mut sealed = sealed.to_vec();
    let length = key(secret, salt)?.open_in_place(nonce(), Aad::from(MAGIC), &mut sealed).ok()?.len();
    sealed.truncate(length);
    Some(sealed)
}

/// Returns the all-zero nonce. A fixed nonce is safe because each key is used only once.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

fn key(secret: &Secret, salt: &[u8]) -> Option<LessSafeKey> {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret.bytes()).ok()?;
    mac.update(MAGIC);
    mac.update(salt);
    let key = UnboundKey::new(&CHACHA20_POLY1305, mac.finalize().into_bytes().as_slice());
    key.ok().map(LessSafeKey::new)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_key_opens_the_whole_file() {
        let (secret, other) = (Secret::new(b"open sesame"), Secret::new(b"open barley"));
        let sealed = seal(b"the state".to_vec(), &secret).unwrap();
        assert!(is_sealed(&sealed) && !sealed.windows(5).any(|part| part == b"state"));
        assert_eq!(open(&sealed, &secret).as_deref(), Some(&b"the state"[..]));
        assert_eq!(open(&sealed, &other), None);
        assert_eq!(open(&sealed[..sealed.len() - 1], &secret), None);
        assert_eq!(open(&sealed[..MAGIC.len() + 3], &secret), None);
        assert_ne!(seal(b"the state".to_vec(), &secret).unwrap(), sealed, "no two are alike");
    }
}
