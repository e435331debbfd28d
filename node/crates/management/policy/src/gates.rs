//! The settings of signers and gates, as every front end accepts them. Equal settings get equal spellings.
//!
//! An error never quotes its input, which may be a secret.

use domain::text::strip_bom;
use domain::{Rejection, Severity};
use itertools::Itertools as _;
use proto::admin::{GateSettings, SignerTrust};

const PEM_BEGIN: &str = "-----BEGIN PUBLIC KEY-----";
const PEM_END: &str = "-----END PUBLIC KEY-----";
const PEM_LINE_CHARS: usize = 64;

pub fn refuse_private_key(text: &str) -> Result<(), Rejection> {
    // Security control: signer-private-key
    if text.contains("PRIVATE KEY") {
        return Err(Rejection::new("this is a private key", "use the public key, such as cosign.pub"));
    }
    Ok(())
}

/// Drops the text around the PEM block, and wraps its lines again.
fn normalize_key(text: &str) -> Result<String, Rejection> {
    if text.matches("-----BEGIN").count() > 1 {
        return Err(Rejection::new("the key has several PEM blocks", "add one signer for each public key"));
    }
    let Some((body, _)) = text.split_once(PEM_BEGIN).and_then(|(_, rest)| rest.split_once(PEM_END)) else {
        let hint = "use a PEM file with BEGIN PUBLIC KEY, such as cosign.pub";
        return Err(Rejection::new("this is not a public key", hint));
    };
    let chars: Vec<char> = body.chars().filter(|char| !char.is_whitespace()).collect();
    let lines = chars.chunks(PEM_LINE_CHARS).map(|line| line.iter().collect::<String>()).join("\n");
    Ok(format!("{PEM_BEGIN}\n{lines}\n{PEM_END}\n"))
}

/// A node also checks the key, the identity and the trusted root themselves.
pub fn normalize_trust(trust: &SignerTrust) -> Result<SignerTrust, Rejection> {
    let texts = [&trust.key, &trust.issuer, &trust.identity, &trust.trusted_root].map(|text| strip_bom(text).trim());
    texts.into_iter().try_for_each(refuse_private_key)?;
    match texts {
        [key, "", "", ""] if !key.is_empty() => Ok(SignerTrust { key: normalize_key(key)?, ..SignerTrust::default() }),
        ["", issuer, identity, trusted_root] if !issuer.is_empty() && !identity.is_empty() => Ok(SignerTrust {
            key: String::new(),
            issuer: issuer.to_owned(),
            identity: identity.to_owned(),
            trusted_root: trusted_root.replace('\r', ""),
        }),
        ["", ..] => {
            Err(Rejection::new("the signer is incomplete", "give it a public key, or an issuer URL and an identity"))
        }
        _ => Err(Rejection::new(
            "a signer with a key has no issuer URL, identity or trusted root",
            "add a second signer",
        )),
    }
}

/// `None` for the empty text.
pub fn parse_deny(text: &str) -> Result<Option<Severity>, Rejection> {
    let parsed = (!text.is_empty()).then(|| Severity::parse(text)).transpose();
    parsed.map_err(|_| Rejection::new("the severity is unknown", "use critical, high, medium, low or unknown"))
}

/// A gate that names no tags guards all of them, unless it guards pulls. The state machine checks the rest.
pub fn normalize_gate(settings: GateSettings) -> Result<GateSettings, Rejection> {
    let guards_nothing = settings.tags.is_empty() && !settings.pulls;
    let tags = if guards_nothing { vec!["*".to_owned()] } else { settings.tags.into_iter().sorted().dedup().collect() };
    let signed_by = settings.signed_by.into_iter().sorted().dedup().collect();
    let deny = parse_deny(&settings.deny)?.map(|severity| severity.to_string()).unwrap_or_default();
    Ok(GateSettings { tags, signed_by, deny, ..settings })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trust([key, issuer, identity, trusted_root]: [&str; 4]) -> Result<SignerTrust, Rejection> {
        normalize_trust(&SignerTrust {
            key: key.to_owned(),
            issuer: issuer.to_owned(),
            identity: identity.to_owned(),
            trusted_root: trusted_root.to_owned(),
        })
    }

    #[test]
    fn key_has_one_spelling() {
        let body = "A".repeat(PEM_LINE_CHARS);
        let canonical = format!("{PEM_BEGIN}\n{body}\nBB==\n{PEM_END}\n");
        for text in [canonical.replace('\n', "\r\n"), format!("\u{feff}release key\n{PEM_BEGIN} {body}BB== {PEM_END}")]
        {
            assert_eq!(trust([&text, "", "", ""]).unwrap().key, canonical);
        }
        assert!(trust([&canonical.repeat(2), "", "", ""]).is_err());
    }

    #[test]
    fn private_key_is_refused_in_every_field_without_being_repeated() {
        for position in 0..4 {
            let mut texts = ["", "https://ci.test", "ci@example.com", ""];
            texts[position] = "-----BEGIN ENCRYPTED SIGSTORE PRIVATE KEY-----\ns3cret";
            let error = trust(texts).unwrap_err().to_string();
            assert!(error.contains("private key") && !error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn signer_has_either_a_key_or_an_identity() {
        let key = format!("{PEM_BEGIN}\nAAAA\n{PEM_END}");
        assert!(trust(["", "https://ci.test", "ci@example.com", "{}"]).is_ok());
        for texts in [[""; 4], ["", "https://ci.test", "", ""], [key.as_str(), "", "", "{}"], ["text", "", "", ""]] {
            assert!(trust(texts).is_err(), "{texts:?}");
        }
    }

    #[test]
    fn gate_without_tags_guards_all_unless_it_guards_pulls() {
        let normalize = |pulls| normalize_gate(GateSettings { deny: "High".to_owned(), pulls, ..Default::default() });
        assert_eq!(normalize(false).unwrap().tags, ["*"]);
        assert!(normalize(true).unwrap().tags.is_empty());
        assert_eq!(normalize(true).unwrap().deny, "high");
    }
}
