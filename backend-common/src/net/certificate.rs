//! Why rustls refuses a certificate or a key, and what to do about it.
//!
//! rustls is stricter than OpenSSL, Go and Java, so these are often files that the store's own client accepts.

use tokio_rustls::rustls::{CertificateError, Error, InconsistentKeys};

/// Cause and remedy for a server certificate that was refused.
pub(super) fn server(error: &CertificateError) -> &'static str {
    use CertificateError as E;
    match error {
        E::Expired | E::ExpiredContext { .. } => "the server's certificate has expired: renew it",
        E::NotValidYet | E::NotValidYetContext { .. } => {
            "the server's certificate is not valid yet: check the clocks of both machines"
        }
        E::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            "the server's certificate has no subjectAltName, and a host name in the Common Name (CN) alone is not accepted: reissue it with the extension subjectAltName=DNS:HOST (IP:ADDRESS for an address)"
        }
        E::NotValidForName | E::NotValidForNameContext { .. } => {
            "the server's certificate is for another host name: correct the host, or set tls_server_name to a name in its subjectAltName (the Common Name does not count)"
        }
        E::UnknownIssuer => {
            "the server's certificate is signed by an authority that is not trusted here: give the authority with tls_ca"
        }
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
            "the server's certificate is not issued for servers: reissue it with the extension extendedKeyUsage=serverAuth"
        }
        E::UnsupportedSignatureAlgorithmContext { .. }
        | E::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "the server's certificate or its chain uses an unsupported key or signature algorithm, such as SHA-1 or P-521: reissue it with SHA-256 or SHA-384 and keys of RSA (2048 bits or more), ECDSA P-256 or P-384, or Ed25519"
        }
        // ring reports a short RSA key as a signature that does not verify.
        E::BadSignature => {
            "a signature of the server's certificate does not verify. Either tls_ca holds another authority of the same name: give the right one. Or the server or its authority has an RSA key below 2048 bits: reissue it with a longer key"
        }
        _ => match webpki_name(error).as_deref() {
            Some(VERSION_1) => {
                "the server's certificate is X.509 version 1, and only version 3 is supported: reissue it with an extension, which makes it version 3 (openssl x509 -req -extfile FILE, with subjectAltName=DNS:HOST in FILE)"
            }
            Some("CaUsedAsEndEntity") => {
                "the server presents a CA certificate (CA:TRUE) as its own, as a self-signed one from openssl req -x509 is by default: reissue it with -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:HOST, and give the new certificate as tls_ca"
            }
            Some("EndEntityUsedAsCa") => {
                "the server's chain has an issuer that is not a CA certificate: reissue the issuer with the extension basicConstraints=CA:TRUE"
            }
            Some(CRITICAL_EXTENSION) => {
                "the server's certificate has a critical extension that is not supported: reissue it without marking that extension critical (openssl x509 -text lists them)"
            }
            _ => "the server's certificate is refused: look at it with openssl x509 -text",
        },
    }
}

/// Cause and remedy for a client certificate and key that rustls does not load.
pub(super) fn client(error: &Error) -> &'static str {
    match error {
        Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
            "tls_key is not the key of the first certificate in tls_cert: give the matching key, and put the client's certificate before its chain"
        }
        Error::InvalidCertificate(why) => match webpki_name(why).as_deref() {
            Some(VERSION_1) => {
                "the client certificate (tls_cert) is X.509 version 1, and only version 3 is supported: reissue it with an extension, which makes it version 3 (openssl x509 -req -extfile FILE, with extendedKeyUsage=clientAuth in FILE)"
            }
            Some(CRITICAL_EXTENSION) => {
                "the client certificate (tls_cert) has a critical extension that is not supported: reissue it without marking that extension critical (openssl x509 -text lists them)"
            }
            _ => "the client certificate (tls_cert) cannot be parsed: look at it with openssl x509 -text",
        },
        _ => {
            "the client key (tls_key) is of an unsupported kind: reissue the certificate with a key of RSA (2048 to 4096 bits), ECDSA P-256 or P-384, or Ed25519"
        }
    }
}

/// The remedy for a key file that is protected by a passphrase; none for any other file.
pub(super) fn encrypted_key(pem: &[u8]) -> Option<&'static str> {
    let has = |marker: &[u8]| pem.windows(marker.len()).any(|window| window == marker);
    // PKCS #8, and OpenSSL's traditional format.
    (has(b"BEGIN ENCRYPTED PRIVATE KEY") || has(b"Proc-Type: 4,ENCRYPTED")).then_some(
        "the client key (tls_key) is encrypted with a passphrase, which is not supported: give a decrypted copy that only this user can read (openssl pkey -in KEY -out COPY)",
    )
}

const VERSION_1: &str = "UnsupportedCertVersion";
const CRITICAL_EXTENSION: &str = "UnsupportedCriticalExtension";

/// rustls boxes the webpki errors that it has no variant for. A downcast would fail silently with another version of
/// webpki, so they are matched by name.
fn webpki_name(error: &CertificateError) -> Option<String> {
    match error {
        CertificateError::Other(other) => Some(format!("{:?}", other.0)),
        _ => None,
    }
}
