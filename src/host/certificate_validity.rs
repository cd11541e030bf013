//! Reads from a certificate when it is valid, which the TLS library does not tell, and for which names.

use quorate_model::certificates::CertificateValidity;
use quorate_model::units::WallMs;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::server::ParsedCertificate;
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, Tag};

/// True if the first certificate in this PEM text is for the name.
pub fn covers_name(pem: &[u8], name: &str) -> bool {
    let (Ok(leaf), Ok(name)) = (CertificateDer::from_pem_slice(pem), ServerName::try_from(name)) else {
        return false;
    };
    ParsedCertificate::try_from(&leaf).and_then(|leaf| verify_server_name(&leaf, &name)).is_ok()
}

/// Reads the validity of an X.509 certificate (RFC 5280, section 4.1).
pub fn read_validity(der: &[u8]) -> ASN1Result<CertificateValidity> {
    yasna::parse_der(der, |certificate| {
        certificate.read_sequence(|parts| {
            let validity = parts.next().read_sequence(|fields| {
                fields.read_optional(|field| {
                    field.read_tagged(Tag::context(0), |version| version.read_der())
                })?;
                // The serial number, the signature's algorithm and the issuer.
                for _ in 0..3 {
                    fields.next().read_der()?;
                }
                let validity = fields.next().read_sequence(|times| {
                    Ok(CertificateValidity {
                        from: read_time(times.next())?,
                        until: read_time(times.next())?,
                    })
                })?;
                while fields.read_optional(|field| field.read_der())?.is_some() {}
                Ok(validity)
            })?;
            while parts.read_optional(|part| part.read_der())?.is_some() {}
            Ok(validity)
        })
    })
}

fn read_time(reader: BERReader<'_, '_>) -> ASN1Result<WallMs> {
    let seconds = if reader.lookahead_tag()? == TAG_UTCTIME {
        reader.read_utctime()?.datetime().unix_timestamp()
    } else {
        reader.read_generalized_time()?.datetime().unix_timestamp()
    };
    Ok(WallMs(u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000)))
}
