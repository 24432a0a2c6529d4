//! Certificates that OpenSSL makes and accepts, and rustls mostly refuses. Needs the `openssl` program.

use std::fs;
use std::io;
use std::process::{Command, Stdio};

use super::{Identity, Pki};

/// What sets a certificate apart. Each is for 127.0.0.1, as a server and as a client. [`Pki::ca`] signs those that are not
/// self-signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unusual {
    /// X.509 version 1: no extensions.
    Version1,
    /// Self-signed with `CA:TRUE`, the default of `openssl req -x509`.
    SelfSignedCa,
    /// Self-signed with `CA:FALSE`. rustls accepts it as its own authority.
    SelfSignedLeaf,
    /// The host is in the Common Name, and there is no subjectAltName.
    NameInCnOnly,
    /// Signed with SHA-512 by an ECDSA P-256 key, a pair that ring does not verify.
    UnsupportedSignature,
    /// The key is ECDSA P-521.
    UnsupportedKey,
    /// The key has a passphrase, in PKCS #8.
    EncryptedKey,
    /// The key has a passphrase, in OpenSSL's traditional format.
    EncryptedTraditionalKey,
}

const HOSTS: &str = "subjectAltName=DNS:localhost,IP:127.0.0.1";

impl Pki {
    /// Makes a certificate and its key.
    ///
    /// # Errors
    /// When `openssl` is missing or fails.
    pub fn unusual(&self, kind: Unusual) -> io::Result<Identity> {
        let name = format!("{kind:?}");
        let curve = if kind == Unusual::UnsupportedKey { "P-521" } else { "P-256" };
        self.openssl(&format!("genpkey -algorithm EC -pkeyopt ec_paramgen_curve:{curve} -out {name}.key"))?;
        let request = format!("req -new -key {name}.key -subj /CN=127.0.0.1");
        let self_signed = |is_ca: &str| {
            let extensions = format!("-addext basicConstraints=CA:{is_ca} -addext {HOSTS}");
            self.openssl(&format!("{request} -x509 {extensions} -out {name}.pem"))
        };
        let signed = |extension: &str, options: &str| {
            fs::write(self.file(&format!("{name}.ext")), extension)?;
            self.openssl(&format!("{request} -out {name}.csr"))?;
            self.openssl(&format!(
                "x509 -req -in {name}.csr -CA ca.pem -CAkey ca.key {options} -out {name}.pem"
            ))
        };
        let extended = format!("-extfile {name}.ext");
        match kind {
            // OpenSSL 3.2 and later make version 1 only on request; earlier ones lack that option.
            Unusual::Version1 => self
                .openssl(&format!(
                    "{request} -x509v1 -config /dev/null -CA ca.pem -CAkey ca.key -out {name}.pem"
                ))
                .or_else(|_| signed("", ""))?,
            Unusual::SelfSignedCa => self_signed("TRUE")?,
            Unusual::SelfSignedLeaf => self_signed("FALSE")?,
            Unusual::NameInCnOnly => signed("basicConstraints=CA:FALSE", &extended)?,
            Unusual::UnsupportedSignature => signed(HOSTS, &format!("{extended} -sha512"))?,
            Unusual::UnsupportedKey | Unusual::EncryptedKey | Unusual::EncryptedTraditionalKey => {
                signed(HOSTS, &extended)?;
            }
        }
        let identity = self.identity(&name);
        let format = match kind {
            Unusual::EncryptedKey => "",
            Unusual::EncryptedTraditionalKey => "-traditional",
            _ => return Ok(identity),
        };
        self.openssl(&format!(
            "pkey -in {name}.key {format} -aes256 -passout pass:phrase -out {name}.locked"
        ))?;
        Ok(Identity { key: self.file(&format!("{name}.locked")), ..identity })
    }

    fn openssl(&self, args: &str) -> io::Result<()> {
        let mut command = Command::new("openssl");
        let output =
            command.args(args.split_whitespace()).current_dir(self.dir()).stdin(Stdio::null()).output()?;
        if output.status.success() {
            return Ok(());
        }
        Err(io::Error::other(format!("openssl {args}: {}", String::from_utf8_lossy(&output.stderr))))
    }
}
