//! Certificates for tests. The library's own tests use this file, too.
#![allow(dead_code, reason = "each of the two uses a part")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose};

/// A CA, and a folder with its certificate and those that it has signed.
pub struct Authority {
    folder: tempfile::TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    /// A new CA; its certificate is in `ca.crt`.
    pub fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        // Each CA needs a name of its own.
        let name = format!("CA {:?}", &key.public_key_raw()[..8]);
        params.distinguished_name.push(DnType::CommonName, name);
        let issuer = CertifiedIssuer::self_signed(params, key).unwrap();
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("ca.crt"), issuer.pem()).unwrap();
        Self { folder, issuer }
    }

    /// A file of the folder.
    pub fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The certificate of the CA.
    pub fn ca(&self) -> PathBuf {
        self.file("ca.crt")
    }

    /// Signs a certificate for loopback, valid until the first day of that year; `NAME.crt` and `NAME.key`.
    pub fn issue_until(&self, name: &str, year: i32) -> (PathBuf, PathBuf) {
        self.issue_until_after(name, year, Duration::ZERO)
    }

    /// The same, valid until `more` after the first day of that year.
    pub fn issue_until_after(&self, name: &str, year: i32, more: Duration) -> (PathBuf, PathBuf) {
        let key = KeyPair::generate().unwrap();
        let names = vec!["127.0.0.1".to_owned(), "localhost".to_owned(), format!("{name}.test")];
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = rcgen::date_time_ymd(year, 1, 1) + more;
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let (certificate_file, key_file) = (self.file(&format!("{name}.crt")), self.file(&format!("{name}.key")));
        fs::write(&certificate_file, certificate.pem()).unwrap();
        write_key(&key_file, &key.serialize_pem());
        (certificate_file, key_file)
    }

    /// Signs a certificate for loopback.
    pub fn issue(&self, name: &str) -> (PathBuf, PathBuf) {
        self.issue_until(name, 2090)
    }

    /// Lines of a configuration file with a new certificate and this CA.
    pub fn options(&self, name: &str) -> String {
        let (certificate, key) = self.issue(name);
        let line = |option: &str, path: &Path| format!("{option} = \"{}\"\n", path.display());
        line("tls-cert-file", &certificate) + &line("tls-key-file", &key) + &line("tls-ca-cert-file", &self.ca())
    }

    /// The same for the certificate towards servers.
    pub fn client_options(&self, name: &str) -> String {
        let (certificate, key) = self.issue(name);
        let line = |option: &str, path: &Path| format!("{option} = \"{}\"\n", path.display());
        line("tls-client-cert-file", &certificate) + &line("tls-client-key-file", &key)
    }
}

/// Writes a file that only its owner may read.
pub fn write_key(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}
