//! What stood in the way of a connection: kind and advice.

use std::error::Error as StdError;
use std::io;

use leasehold_core::ErrorKind;
use tokio_rustls::rustls::{AlertDescription, Error};

use super::{certificate, sys};

/// What a look-up that finds no address ends with: the system's own error has no kind.
pub(super) const UNKNOWN_HOST: io::ErrorKind = io::ErrorKind::AddrNotAvailable;

/// The beginnings of a store's URLs, for advice: `redis://` and `rediss://`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schemes {
    /// Without TLS.
    pub plain: &'static str,
    /// With TLS.
    pub tls: &'static str,
}

pub(super) fn io_trouble(kind: io::ErrorKind, encrypted: bool, schemes: Schemes) -> (ErrorKind, String) {
    let Schemes { plain, tls } = schemes;
    let message = match kind {
        io::ErrorKind::ConnectionRefused => {
            "the connection was refused: is the server running?".to_owned()
        }
        io::ErrorKind::Unsupported if !sys::HAS_UNIX_SOCKETS => {
            let message = format!("Unix sockets are not supported on Windows: write {plain}HOST:PORT");
            return (ErrorKind::ConfigInvalid, message);
        }
        io::ErrorKind::NotFound => "the server's socket does not exist: is the server running?".to_owned(),
        UNKNOWN_HOST => {
            "the store's host name has no address here: check its spelling and the name server".to_owned()
        }
        io::ErrorKind::PermissionDenied => {
            let message = "this user may not use the server's socket: check the socket's permissions";
            return (ErrorKind::PermissionDenied, message.to_owned());
        }
        // A server that speaks no TLS may wait for the end of a line that never comes.
        io::ErrorKind::TimedOut if encrypted => format!(
            "no TLS connection to the server within connect_timeout: is it reachable, and does it speak TLS at this port (if not, the URL begins with {plain})?"
        ),
        io::ErrorKind::TimedOut => {
            "no connection to the server within connect_timeout: is it reachable? On a slow link, raise connect_timeout".to_owned()
        }
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
            if encrypted =>
        {
            format!(
                "the server closed the connection during the TLS handshake: it may speak no TLS at this port (then the URL begins with {plain}), or accept no more clients"
            )
        }
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => format!(
            "the server closed the connection during the handshake: it may expect TLS at this port (then the URL begins with {tls}), or accept no more clients"
        ),
        kind => format!("cannot connect to the server ({kind})"),
    };
    (ErrorKind::Unavailable, message)
}

/// What a TLS error means, wherever in the chain of sources rustls put it; none if there is none.
///
/// A refused certificate is taken for the server's. [`TlsPem::check`](crate::TlsPem::check) explains the client's files.
pub fn tls_trouble(error: &(dyn StdError + 'static), schemes: Schemes) -> Option<(ErrorKind, String)> {
    let tls = find(error)?;
    let config = |message: &str| Some((ErrorKind::ConfigInvalid, message.to_owned()));
    match tls {
        Error::InvalidCertificate(why) => config(certificate::server(why)),
        Error::InconsistentKeys(_) => config(certificate::client(tls)),
        Error::InvalidMessage(_) => Some((
            ErrorKind::ConfigInvalid,
            format!(
                "the server does not speak TLS at this port: use its TLS port, or a URL that begins with {}",
                schemes.plain
            ),
        )),
        Error::AlertReceived(AlertDescription::CertificateRequired) => Some((
            ErrorKind::PermissionDenied,
            "the server asks for a client certificate: give tls_cert and tls_key".to_owned(),
        )),
        // Servers send this one alert for both causes.
        Error::AlertReceived(AlertDescription::HandshakeFailure) => Some((
            ErrorKind::PermissionDenied,
            "the server ended the TLS handshake. Either it asks for a client certificate: give tls_cert and tls_key. Or its own key or ciphers are unsupported: it needs a key of RSA, ECDSA P-256 or P-384, or Ed25519, and ECDHE with AES-GCM or ChaCha20".to_owned(),
        )),
        Error::AlertReceived(AlertDescription::ProtocolVersion) => {
            config("the server accepts neither TLS 1.2 nor TLS 1.3: enable one of them")
        }
        Error::AlertReceived(
            AlertDescription::BadCertificate
            | AlertDescription::UnknownCA
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked,
        ) => Some((
            ErrorKind::PermissionDenied,
            "the server refuses the client certificate of tls_cert: it must be unexpired, issued for clients, and signed by an authority that the server trusts".to_owned(),
        )),
        Error::PeerIncompatible(_)
        | Error::NoCertificatesPresented
        | Error::UnsupportedNameType
        | Error::NoApplicationProtocol
        | Error::AlertReceived(
            AlertDescription::AccessDenied
            | AlertDescription::DecryptError
            | AlertDescription::IllegalParameter
            | AlertDescription::InsufficientSecurity
            | AlertDescription::NoApplicationProtocol
            | AlertDescription::UnrecognisedName,
        ) => config("the TLS handshake failed: check the versions and ciphers that the server accepts"),
        // Such as the alert of a server that is out of memory, or a damaged record.
        _ => Some((
            ErrorKind::Unavailable,
            "the TLS connection failed: if that persists, check the server's log, and the versions and ciphers that it accepts".to_owned(),
        )),
    }
}

/// An [`io::Error`] hides its payload's own place in the chain: its source is the payload's source.
fn find<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a Error> {
    if let Some(tls) = error.downcast_ref::<Error>() {
        return Some(tls);
    }
    if let Some(inner) = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        return find(inner);
    }
    find(error.source()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEMES: Schemes = Schemes { plain: "tests://", tls: "testss://" };

    #[test]
    fn a_timeout_and_a_failed_look_up_are_retryable() {
        for kind in [io::ErrorKind::TimedOut, UNKNOWN_HOST, io::ErrorKind::HostUnreachable] {
            for encrypted in [false, true] {
                assert_eq!(io_trouble(kind, encrypted, SCHEMES).0, ErrorKind::Unavailable, "{kind}");
            }
        }
    }

    #[test]
    fn only_listed_tls_errors_are_permanent() {
        for (error, kind) in [
            (Error::AlertReceived(AlertDescription::InsufficientSecurity), ErrorKind::ConfigInvalid),
            (Error::AlertReceived(AlertDescription::InternalError), ErrorKind::Unavailable),
            (Error::DecryptError, ErrorKind::Unavailable),
        ] {
            assert_eq!(tls_trouble(&error, SCHEMES).expect("found").0, kind, "{error}");
        }
    }

    #[test]
    fn a_tls_error_is_found_below_others() {
        let tls = Error::AlertReceived(AlertDescription::CertificateRequired);
        let wrapped = io::Error::other(io::Error::other(tls));
        let (kind, message) = tls_trouble(&wrapped, SCHEMES).expect("found");
        assert_eq!(kind, ErrorKind::PermissionDenied);
        assert!(message.contains("tls_cert"), "{message}");
        assert!(tls_trouble(&io::Error::other("nothing of TLS"), SCHEMES).is_none());
    }
}
