//! Parses PEM files (RFC 7468). Errors and warnings identify the block at fault.

use domain::encoding::decode_lossy;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer as _, X509Certificate};
use zeroize::Zeroizing;

/// The file size limit. A complete system CA bundle has about 250 KiB.
pub(crate) const BYTES_MAX: usize = 4 << 20;
const LABEL_BYTES_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct PemContents<T> {
    pub(crate) value: T,
    /// One message for each block that is harmless but has no effect.
    pub(crate) warnings: Vec<String>,
}

struct Block {
    label: String,
    line: usize,
    /// With both markers.
    text: Zeroizing<String>,
}

impl Block {
    fn describe(&self, problem: &str) -> String {
        format!("the {} block at line {} {problem}", self.label, self.line)
    }

    fn decode<T: PemObject>(&self) -> Result<T, String> {
        T::from_pem_slice(self.text.as_bytes()).map_err(|_| self.describe("is not valid base64; copy it again"))
    }
}

/// The text of a PEM file, with line feeds. Its comments may be in a legacy encoding.
pub fn pem_text(bytes: &[u8]) -> String {
    Zeroizing::new(decode_lossy(bytes).replace("\r\n", "\n")).replace('\r', "\n")
}

/// Lists the blocks of a file. The library would skip one with a damaged marker, and so shorten a chain unnoticed.
fn blocks(bytes: &[u8]) -> Result<Vec<Block>, String> {
    if bytes.len() > BYTES_MAX {
        return Err(format!("it is larger than {} MiB, the limit for a PEM file", BYTES_MAX >> 20));
    }
    let text = Zeroizing::new(pem_text(bytes));
    let lines = Vec::from_iter(text.lines().map(str::trim_end));
    let mut markers = (0..lines.len()).filter(|index| resembles_marker(lines[*index]));
    let mut blocks = Vec::new();
    while let Some(begin) = markers.next() {
        let line = begin + 1;
        let label = lines[begin].strip_prefix("-----BEGIN ").and_then(|rest| rest.strip_suffix("-----"));
        let label = label.filter(|label| is_label(label)).ok_or_else(|| {
            format!("line {line} must be exactly `-----BEGIN LABEL-----`, without indentation; copy the block again")
        })?;
        let end = markers.next().unwrap_or(begin);
        let block = Block { label: label.to_owned(), line, text: Zeroizing::new(lines[begin..=end].join("\n")) };
        if lines[end] != format!("-----END {label}-----") {
            return Err(block.describe("has no matching END line; put that marker on a line of its own"));
        }
        blocks.push(block);
    }
    // An ASN.1 sequence with a long length.
    if blocks.is_empty() && matches!(bytes, [0x30, 0x81..=0x83, ..]) {
        return Err(
            "it is binary (DER or PKCS#12); convert it to PEM with `openssl x509`, `pkey` or `pkcs12`".to_owned()
        );
    }
    Ok(blocks)
}

fn resembles_marker(line: &str) -> bool {
    !line.trim_start().starts_with('#')
        && ["--", "CERTIFICATE", " KEY"].iter().any(|part| line.contains(part))
        && line.split(|char: char| !char.is_ascii_alphabetic()).any(|word| word == "BEGIN" || word == "END")
}

/// Restores the markers of PEM text that was stored with indentation, joined lines or typographic dashes, which
/// releases up to 853f3a62 accepted. Returns only the blocks.
pub fn repair_stored_pem(text: &str) -> String {
    let ascii = Zeroizing::new(text.replace(|char: char| !char.is_ascii_graphic() && !char.is_ascii_whitespace(), ""));
    let mut repaired = String::new();
    let mut is_in_block = false;
    for line in ascii.split(['\r', '\n']).filter(|line| !line.trim_start().starts_with('#')) {
        for part in line.split("--").map(|part| part.trim_matches(['-', ' ', '\t'])) {
            let is_marker = line.contains("--") || part.ends_with("CERTIFICATE") || part.ends_with("KEY");
            let marker = ["BEGIN", "END"].into_iter().find_map(|word| Some((word, part.strip_prefix(word)?.trim())));
            if let Some((word, label)) = marker.filter(|(_, label)| is_marker && is_label(label)) {
                repaired.extend(["-----", word, " ", &label.replace("X509 CERTIFICATE", "CERTIFICATE"), "-----\n"]);
                is_in_block = word == "BEGIN";
            } else if is_in_block {
                repaired.extend([part, "\n"]);
            }
        }
    }
    repaired
}

fn is_label(text: &str) -> bool {
    (1..=LABEL_BYTES_MAX).contains(&text.len()) && !text.contains(|char: char| char.is_ascii_lowercase())
}

/// All certificates of a file, which may hold their private key too.
pub(crate) fn certificates(bytes: &[u8]) -> Result<PemContents<Vec<CertificateDer<'static>>>, String> {
    let (mut value, mut warnings) = (Vec::new(), Vec::new());
    for block in blocks(bytes)? {
        match block.label.as_str() {
            "CERTIFICATE" => {
                let der: CertificateDer<'_> = block.decode()?;
                X509Certificate::from_der(&der)
                    .map_err(|_| block.describe("is not an X.509 certificate; copy it again"))?;
                value.push(der);
            }
            // These hold certificates, so the chain would be incomplete without them.
            "PKCS7" | "CMS" | "PKCS #7 SIGNED DATA" => {
                return Err(block.describe("is not supported; convert it with `openssl pkcs7 -print_certs`"));
            }
            label if label.ends_with("CERTIFICATE") => {
                return Err(block.describe("is not supported; convert it with `openssl x509`"));
            }
            label if label.ends_with("PRIVATE KEY") || label == "EC PARAMETERS" => {}
            _ => warnings.push(block.describe("is not used")),
        }
    }
    if value.is_empty() && !warnings.is_empty() {
        return Err(format!("it has no CERTIFICATE block, and {}", warnings[0]));
    }
    Ok(PemContents { value, warnings })
}

/// The first usable private key of a file, which may hold its certificates too.
pub(crate) fn private_key(bytes: &[u8]) -> Result<PemContents<Option<PrivateKeyDer<'static>>>, String> {
    let (mut value, mut warnings) = (None, Vec::new());
    for block in blocks(bytes)? {
        match block.label.as_str() {
            // `openssl ecparam -genkey` writes parameters that the key repeats.
            "CERTIFICATE" | "EC PARAMETERS" => {}
            label if label.starts_with("ENCRYPTED") || block.text.contains("Proc-Type:") => {
                warnings.push(block.describe("is encrypted; remove the passphrase with `openssl pkey`"));
            }
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" if value.is_none() => value = Some(block.decode()?),
            _ => warnings.push(block.describe("is not used")),
        }
    }
    if value.is_none() && !warnings.is_empty() {
        return Err(format!("it has no usable private key (PKCS#8, PKCS#1 or SEC1), and {}", warnings[0]));
    }
    Ok(PemContents { value, warnings })
}

/// Names a key's type for an error message, from the object identifier in it.
pub(crate) fn key_type(key: &PrivateKeyDer<'_>) -> &'static str {
    const TYPES: &[(&[u8], &str)] = &[
        (b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01", "RSA"),
        (b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a", "RSA-PSS"),
        (b"\x06\x07\x2a\x86\x48\xce\x38\x04\x01", "DSA"),
        (b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07", "ECDSA P-256"),
        (b"\x06\x05\x2b\x81\x04\x00\x21", "ECDSA P-224"),
        (b"\x06\x05\x2b\x81\x04\x00\x22", "ECDSA P-384"),
        (b"\x06\x05\x2b\x81\x04\x00\x23", "ECDSA P-521"),
        (b"\x06\x05\x2b\x81\x04\x00\x0a", "ECDSA secp256k1"),
        (b"\x06\x09\x2b\x24\x03\x03\x02\x08\x01\x01", "ECDSA on a Brainpool curve"),
        (b"\x06\x07\x2a\x86\x48\xce\x3d\x01\x01", "ECDSA with explicit curve parameters"),
        (b"\x06\x03\x2b\x65\x6e", "X25519"),
        (b"\x06\x03\x2b\x65\x70", "Ed25519"),
        (b"\x06\x03\x2b\x65\x71", "Ed448"),
    ];
    if matches!(key, PrivateKeyDer::Pkcs1(_)) {
        return "RSA";
    }
    let found = TYPES.iter().find(|(id, _)| key.secret_der().windows(id.len()).any(|window| window == *id));
    found.map_or("corrupt or of an unknown type", |(_, name)| name)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{CertificatePair, Client, Key, Protocol, SelfSignedCertificate, generate_self_signed};

    fn generate() -> SelfSignedCertificate {
        generate_self_signed(&["example.com".to_owned()], Duration::from_secs(1_800_000_000), 1).unwrap()
    }

    fn block(label: &str, body: &str) -> String {
        format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
    }

    #[test]
    fn ordinary_files_are_read_whole() {
        let (leaf, issuer) = (generate(), generate());
        let chain = leaf.certificate + &issuer.certificate;
        let clean = CertificatePair::parse(&chain, &leaf.key).unwrap();
        assert_eq!(clean.certified.cert.len(), 2);
        let edits: [fn(&str) -> String; 6] = [
            |text| format!("\u{feff}{text}"),
            |text| text.replace('\n', "\r\n"),
            |text| text.replace('\n', "\r"),
            |text| text.replace('\n', " \t\n\n"),
            |text| text.trim_end().to_owned(),
            |text| format!("Bag Attributes\nsubject=CN = é WEST END\n---\n# -----BEGIN CERTIFICATE-----\n{text}"),
        ];
        for edit in edits {
            let pair = CertificatePair::parse(&edit(&chain), &edit(&leaf.key)).unwrap();
            assert!(pair == clean && pair.warnings().is_empty(), "{}", edit(&chain));
            assert_eq!(CertificatePair::parse_stored(&edit(&chain), &edit(&leaf.key)).unwrap(), clean);
            assert_eq!(Key::from_pem(&edit(&leaf.key)).unwrap().id(), Key::from_pem(&leaf.key).unwrap().id());
        }
        let utf16 = Vec::from_iter(format!("\u{feff}{chain}").encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(certificates(&utf16).unwrap().value, clean.certified.cert);
    }

    #[test]
    fn damaged_markers_are_refused_unless_they_are_stored() {
        let (leaf, issuer) = (generate(), generate());
        let clean = CertificatePair::parse(&format!("{}{}", leaf.certificate, issuer.certificate), &leaf.key).unwrap();
        let edits: [fn(&str) -> String; 6] = [
            |text| format!("\u{feff}{text}"),
            |text| text.replace('\n', "\n\t"),
            |text| text.replace('\n', " "),
            |text| text.replace("-----", "——–"),
            |text| text.replace("CERTIFICATE-", "X509 CERTIFICATE-"),
            |text| text.trim_end().to_owned(),
        ];
        for edit in edits {
            let chain = edit(&leaf.certificate) + &edit(&issuer.certificate);
            let error = CertificatePair::parse(&chain, &leaf.key).unwrap_err().to_string();
            assert!(error.contains("line "), "{error}");
            assert_eq!(CertificatePair::parse_stored(&chain, &edit(&leaf.key)).unwrap(), clean);
            Client::trusting_or_system(&chain, Protocol::Http1).unwrap();
        }
    }

    #[test]
    fn unusable_part_of_a_chain_is_named() {
        let SelfSignedCertificate { certificate, key } = generate();
        for (part, message) in [
            (block("PKCS7", "AAAA"), "PKCS7 block at line 1 is not supported"),
            (block("TRUSTED CERTIFICATE", "AAAA"), "TRUSTED CERTIFICATE block"),
            (block("CERTIFICATE", "AAAA"), "not an X.509 certificate"),
            (block("CERTIFICATE", "A?AA"), "not valid base64"),
            (certificate.replace("-----END CERTIFICATE-----", ""), "no matching END line"),
            (certificate.replace("-----BEGIN CERTIFICATE-----", ""), "must be exactly `-----BEGIN"),
            (" ".repeat(BYTES_MAX), "larger than 4 MiB"),
        ] {
            let error = CertificatePair::parse(&(part + &certificate), &key).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
        let der = certificates(certificate.as_bytes()).unwrap().value.remove(0);
        assert!(certificates(&der).unwrap_err().contains("DER"));
    }

    #[test]
    fn unusable_key_is_named() {
        let certificate = generate().certificate;
        for (key, message) in [
            (block("ENCRYPTED PRIVATE KEY", "AAAA"), "is encrypted"),
            (block("RSA PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\n\nAAAA"), "is encrypted"),
            (block("OPENSSH PRIVATE KEY", "AAAA"), "OPENSSH PRIVATE KEY"),
            (block("PUBLIC KEY", "AAAA"), "PUBLIC KEY"),
            (block("EC PRIVATE KEY", "BgUrgQQAIw=="), "P-521"),
        ] {
            let error = CertificatePair::parse(&certificate, &key).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }

    #[test]
    fn combined_file_works_and_its_unused_block_is_named() {
        let SelfSignedCertificate { certificate, key } = generate();
        let pair =
            CertificatePair::parse(&(block("DH PARAMETERS", "AAAA") + &key + &certificate), &(certificate + &key))
                .unwrap();
        assert_eq!(pair.warnings(), ["the chain: the DH PARAMETERS block at line 1 is not used"]);
    }

    #[test]
    fn chain_that_an_earlier_release_stored_stays_in_service() {
        let SelfSignedCertificate { certificate, key } = generate();
        let clean = CertificatePair::parse(&certificate, &key);
        assert_eq!(CertificatePair::parse_stored(&(certificate + &block("PKCS7", "AAAA")), &key), clean);
    }
}
