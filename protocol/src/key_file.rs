//! Keys as files: a private key in PKCS#8 PEM, plain or under a passphrase, and the public key
//! beside it.
//!
//! The encrypted form is PBES2 (RFC 8018, 6.2), which `openssl pkcs8` reads and writes. Files are written with scrypt
//! and AES-256-CBC; PBKDF2 is read, too. A file states its own key derivation cost, which is bounded before any work is
//! done. Passphrases and private bytes never appear in debug output or errors.

use std::fmt;

use pkcs8::der::pem::LineEnding;
use pkcs8::der::{Decode as _, Encode as _, SecretDocument};
use pkcs8::pkcs5::EncryptionScheme as Scheme;
use pkcs8::pkcs5::pbes2::{EncryptionScheme as Cipher, Kdf, Parameters, Salt, ScryptParams};
use pkcs8::{EncryptedPrivateKeyInfoOwned, EncryptedPrivateKeyInfoRef};
use zeroize::Zeroizing;

use crate::canonical;
use crate::key::{KeyError, PublicKey, SigningKey};

/// Maximum size of a private or public key file, in bytes. Bounds what is read from a directory of keys.
pub const MAX_KEY_FILE_BYTES: u64 = 16 * 1024;

/// Maximum length of a passphrase, in bytes.
pub const MAX_PASSPHRASE_BYTES: usize = 1024;

/// Number of random bytes that [`encrypt`] needs, for the salt and the initialisation vector.
pub const ENTROPY_BYTES: usize = 32;

/// The scrypt cost parameters N, r and p for new key files. They need 16 MiB of memory; by default, openssl does not
/// allow more.
const SCRYPT_N: u64 = 1 << 14;
const SCRYPT_R: u16 = 8;
const SCRYPT_P: u16 = 5;

/// Maximum memory, in bytes, that a key file can make scrypt use.
const MAX_SCRYPT_BYTES: u64 = 256 * 1024 * 1024;
/// Maximum of scrypt's p, and of PBKDF2's rounds. Bounds the time of a key derivation.
const MAX_SCRYPT_P: u16 = 16;
const MAX_PBKDF2_ROUNDS: u32 = 10_000_000;

const PLAIN_LABEL: &str = "PRIVATE KEY";
const ENCRYPTED_LABEL: &str = "ENCRYPTED PRIVATE KEY";

/// Errors of reading or writing a key file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyFileError {
    /// The passphrase is empty or too long.
    #[error("a passphrase has 1 to {MAX_PASSPHRASE_BYTES} bytes; this one has {found}")]
    PassphraseLength { found: usize },
    /// The file is not a PKCS#8 PEM file. The reason never quotes the file's content.
    #[error("not a private key in PKCS#8 PEM form: {reason}")]
    Malformed {
        /// The decoder's error message.
        reason: String,
    },
    /// The encryption scheme is not supported, or its key derivation is too costly.
    #[error("the key is encrypted in a way that is not read: {reason}")]
    Unsupported { reason: String },
    /// The passphrase does not decrypt the key.
    #[error("the passphrase is wrong")]
    WrongPassphrase,
    /// The key could not be written.
    #[error("the private key cannot be encrypted: {reason}")]
    Encode {
        /// The encoder's error message.
        reason: String,
    },
    /// The decrypted or plain bytes are not an ed25519 key.
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(
        "not a public key: {reason}; use NAME.pub of `updraft key generate`, or a PEM text with -----BEGIN PUBLIC KEY-----"
    )]
    Public { reason: String },
}

/// The passphrase of a key file. Wiped from memory when dropped, and never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Passphrase(Zeroizing<String>);

impl Passphrase {
    /// Wraps `text` as a passphrase, without altering it.
    ///
    /// # Errors
    ///
    /// [`KeyFileError::PassphraseLength`] if `text` is empty or longer than [`MAX_PASSPHRASE_BYTES`].
    pub fn new(text: Zeroizing<String>) -> Result<Self, KeyFileError> {
        if text.is_empty() || text.len() > MAX_PASSPHRASE_BYTES {
            return Err(KeyFileError::PassphraseLength { found: text.len() });
        }
        Ok(Self(text))
    }
}

impl fmt::Debug for Passphrase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Passphrase(...)")
    }
}

/// The kind of a private key file: encrypted with a passphrase, or unencrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyFileKind {
    Plain,
    Encrypted,
}

/// Detects from its PEM label whether a private key is encrypted. Empty lines around the key are allowed, because keys
/// from CI variables often have them.
///
/// # Errors
///
/// [`KeyFileError::Malformed`] if the first line is not the header of a PKCS#8 private key.
pub fn detect_kind(pem: &str) -> Result<KeyFileKind, KeyFileError> {
    let malformed = |reason: &str| KeyFileError::Malformed { reason: reason.to_owned() };
    let first = pem.trim_start().lines().next().ok_or_else(|| malformed("it is empty"))?;
    let label = first.trim_end().strip_prefix("-----BEGIN ").and_then(|rest| rest.strip_suffix("-----"));
    match label {
        Some(PLAIN_LABEL) => Ok(KeyFileKind::Plain),
        Some(ENCRYPTED_LABEL) => Ok(KeyFileKind::Encrypted),
        Some(all) if all.contains("-----END ") => {
            Err(malformed("its line breaks are lost; in a shell, write the variable that has it in quotes"))
        }
        Some(_) => Err(malformed("its label is another; convert it with `openssl pkcs8 -topk8`")),
        None => Err(malformed("it does not begin with -----BEGIN PRIVATE KEY-----")),
    }
}

/// Encrypts `key` under `passphrase`. `entropy` must be drawn at random for every call.
///
/// # Errors
///
/// Fails if the key cannot be encoded or encrypted.
pub fn encrypt(
    key: &SigningKey,
    passphrase: &Passphrase,
    entropy: [u8; ENTROPY_BYTES],
) -> Result<Zeroizing<String>, KeyFileError> {
    let failed = |reason: &dyn fmt::Display| KeyFileError::Encode { reason: reason.to_string() };
    let pem = key.to_pkcs8_pem()?;
    let (_, document) = SecretDocument::from_pem(&pem).map_err(|error| failed(&error))?;
    let (salt, iv) = entropy.split_at(ENTROPY_BYTES / 2);
    let parameters = Parameters {
        kdf: Kdf::Scrypt(ScryptParams {
            salt: Salt::new(salt).map_err(|error| failed(&error))?,
            cost_parameter: SCRYPT_N,
            block_size: SCRYPT_R,
            parallelization: SCRYPT_P,
            key_length: None,
        }),
        encryption: Cipher::Aes256Cbc { iv: iv.try_into().map_err(|error| failed(&error))? },
    };
    let encrypted = parameters.encrypt(passphrase.0.as_bytes(), document.as_bytes()).map_err(|error| failed(&error))?;
    let info = EncryptedPrivateKeyInfoOwned {
        encryption_algorithm: Scheme::Pbes2(parameters),
        encrypted_data: pkcs8::der::asn1::OctetString::new(encrypted).map_err(|error| failed(&error))?,
    };
    let der = info.to_der().map_err(|error| failed(&error))?;
    let document = SecretDocument::try_from(der).map_err(|error| failed(&error))?;
    document.to_pem(ENCRYPTED_LABEL, LineEnding::LF).map_err(|error| failed(&error))
}

/// Parses an unencrypted key file.
///
/// # Errors
///
/// [`KeyFileError::Key`] if `pem` is not an unencrypted ed25519 key.
pub fn read(pem: &str) -> Result<SigningKey, KeyFileError> {
    Ok(SigningKey::from_pkcs8_pem(pem.trim())?)
}

/// Decrypts an encrypted key file.
///
/// # Errors
///
/// Fails if the file is malformed, its encryption is unsupported or too costly, the passphrase is wrong, or the key is
/// not ed25519.
pub fn decrypt(pem: &str, passphrase: &Passphrase) -> Result<SigningKey, KeyFileError> {
    let malformed = |error: pkcs8::der::Error| KeyFileError::Malformed { reason: error.to_string() };
    let (label, document) = SecretDocument::from_pem(pem.trim()).map_err(malformed)?;
    if label != ENCRYPTED_LABEL {
        return Err(KeyFileError::Malformed { reason: "it is not encrypted".to_owned() });
    }
    let info = EncryptedPrivateKeyInfoRef::from_der(document.as_bytes()).map_err(malformed)?;
    let Scheme::Pbes2(parameters) = &info.encryption_algorithm else {
        return Err(KeyFileError::Unsupported { reason: "PBES1; convert it with `openssl pkcs8 -topk8`".to_owned() });
    };
    check_kdf_cost(&parameters.kdf)?;
    let plain = match parameters.decrypt(passphrase.0.as_bytes(), info.encrypted_data.as_bytes()) {
        Ok(plain) => Zeroizing::new(plain),
        // With a wrong passphrase the padding is wrong, except once in some hundred times.
        Err(pkcs8::pkcs5::Error::DecryptFailed) => return Err(KeyFileError::WrongPassphrase),
        Err(error) => return Err(KeyFileError::Unsupported { reason: error.to_string() }),
    };
    // If the padding was right by chance, the bytes are not PKCS#8.
    let document = SecretDocument::try_from(plain.as_slice()).map_err(|_| KeyFileError::WrongPassphrase)?;
    let pem = document.to_pem(PLAIN_LABEL, LineEnding::LF).map_err(malformed)?;
    Ok(SigningKey::from_pkcs8_pem(&pem)?)
}

fn check_kdf_cost(kdf: &Kdf) -> Result<(), KeyFileError> {
    let too_much =
        |what: String| Err(KeyFileError::Unsupported { reason: format!("{what} is more work than is done") });
    match kdf {
        Kdf::Scrypt(scrypt) => {
            let bytes = scrypt.cost_parameter.checked_mul(128 * u64::from(scrypt.block_size));
            if bytes.is_none_or(|bytes| bytes > MAX_SCRYPT_BYTES) || scrypt.parallelization > MAX_SCRYPT_P {
                let n = scrypt.cost_parameter;
                let r = scrypt.block_size;
                let p = scrypt.parallelization;
                return too_much(format!("scrypt with N {n}, r {r}, p {p}"));
            }
            Ok(())
        }
        Kdf::Pbkdf2(pbkdf2) if pbkdf2.iteration_count > MAX_PBKDF2_ROUNDS => {
            too_much(format!("PBKDF2 of {} rounds", pbkdf2.iteration_count))
        }
        Kdf::Pbkdf2(_) => Ok(()),
        other => Err(KeyFileError::Unsupported { reason: format!("the key derivation {}", other.oid()) }),
    }
}

/// Encodes the content of a public key file: the key object of TUF 4.2 as canonical JSON, and a line feed.
pub fn encode_public(key: &PublicKey) -> Vec<u8> {
    let mut bytes = canonical::encode(&canonical::value_of(key));
    bytes.push(b'\n');
    bytes
}

/// Parses a public key file: that of [`encode_public`], or an ed25519 or P-256 key in PEM.
///
/// # Errors
///
/// [`KeyFileError::Public`] if the file is too large or malformed, or this version cannot verify with the key: such a
/// key must not be given a role.
pub fn parse_public(bytes: &[u8]) -> Result<PublicKey, KeyFileError> {
    let refused = |reason: String| KeyFileError::Public { reason };
    if u64::try_from(bytes.len()).is_ok_and(|length| length > MAX_KEY_FILE_BYTES) {
        return Err(refused(format!("{} bytes; at most {MAX_KEY_FILE_BYTES} are read", bytes.len())));
    }
    let text = String::from_utf8_lossy(bytes);
    let key: PublicKey = if text.contains("PRIVATE KEY-----") {
        return Err(refused("this is a private key; keep it to yourself".to_owned()));
    } else if text.contains("-----BEGIN") {
        PublicKey::from_pem(&text).ok_or_else(|| refused("it must be one ed25519 or P-256 key alone".to_owned()))?
    } else {
        let value = canonical::parse(bytes).map_err(|error| refused(error.to_string()))?;
        serde_json::from_value(value).map_err(|error| refused(error.to_string()))?
    };
    if key.is_usable() {
        Ok(key)
    } else {
        Err(refused(format!("this version cannot verify with this {} key", key.scheme().as_str())))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key() -> SigningKey {
        SigningKey::from_seed([7; 32])
    }

    fn passphrase(text: &str) -> Passphrase {
        Passphrase::new(Zeroizing::new(text.to_owned())).expect("a passphrase")
    }

    #[test]
    fn an_encrypted_key_opens_with_its_passphrase_alone() {
        let pem = encrypt(&key(), &passphrase("correct horse"), [9; ENTROPY_BYTES]).expect("written");
        let pem = format!("\n{}\n", pem.as_str());
        assert_eq!(detect_kind(&pem), Ok(KeyFileKind::Encrypted));
        assert_eq!(decrypt(&pem, &passphrase("correct horse")).expect("opened").public(), key().public());
        assert_eq!(
            decrypt(&pem, &passphrase("correct horse ")).expect_err("another passphrase"),
            KeyFileError::WrongPassphrase
        );
    }

    #[test]
    fn the_kind_is_detected_by_the_label() {
        let plain = key().to_pkcs8_pem().expect("written");
        assert_eq!(detect_kind(&plain), Ok(KeyFileKind::Plain));
        assert!(read(&plain).is_ok() && read(&format!("\n{}\n", plain.as_str())).is_ok());
        assert!(decrypt(&plain, &passphrase("x")).is_err());
        for other in ["", "x", "-----BEGIN RSA PRIVATE KEY-----\n", "-----BEGIN PUBLIC KEY-----\n"] {
            assert!(detect_kind(other).is_err(), "{other}");
        }
        // `echo $KEY` without quotes.
        let in_one_line = plain.replace('\n', " ");
        assert!(detect_kind(&in_one_line).expect_err("no key").to_string().contains("line breaks"));
    }

    #[test]
    fn a_costly_key_derivation_is_refused_before_it_starts() {
        let scrypt = |cost_parameter, block_size, parallelization| {
            let salt = Salt::new([1; 16]).expect("short");
            Kdf::Scrypt(ScryptParams { salt, cost_parameter, block_size, parallelization, key_length: None })
        };
        assert_eq!(check_kdf_cost(&scrypt(SCRYPT_N, SCRYPT_R, SCRYPT_P)), Ok(()));
        for (n, r, p) in [(1 << 40, 8, 1), (u64::MAX, u16::MAX, 1), (1 << 14, 8, 1000), (1 << 19, 8, 1)] {
            assert!(matches!(check_kdf_cost(&scrypt(n, r, p)), Err(KeyFileError::Unsupported { .. })), "{n} {r} {p}");
        }
        let pbkdf2 =
            |rounds| Kdf::Pbkdf2(pkcs8::pkcs5::pbes2::Pbkdf2Params::hmac_sha256(rounds, &[1; 16]).expect("parameters"));
        assert_eq!(check_kdf_cost(&pbkdf2(600_000)), Ok(()));
        assert!(check_kdf_cost(&pbkdf2(MAX_PBKDF2_ROUNDS + 1)).is_err());
    }

    #[test]
    fn neither_debug_output_nor_errors_show_the_secret() {
        let secret = passphrase("hunter2hunter2");
        assert!(!format!("{secret:?}").contains("hunter2"));
        let pem = encrypt(&key(), &secret, [9; ENTROPY_BYTES]).expect("written");
        let broken = pem.replacen('M', "A", 1);
        let body = pem.lines().nth(1).expect("a body");
        for error in [decrypt(&broken, &secret).expect_err("broken"), decrypt(&pem, &passphrase("x")).expect_err("no")]
        {
            let shown = format!("{error} {error:?}");
            assert!(!shown.contains("hunter2") && !shown.contains(body), "{shown}");
        }
    }

    #[test]
    fn passphrases_are_bounded() {
        let of = |length: usize| Passphrase::new(Zeroizing::new("x".repeat(length)));
        assert!(of(0).is_err() && of(MAX_PASSPHRASE_BYTES + 1).is_err());
        assert!(of(1).is_ok() && of(MAX_PASSPHRASE_BYTES).is_ok());
    }

    #[test]
    fn a_public_key_file_is_the_canonical_key_object() {
        let bytes = encode_public(&key().public());
        let text = String::from_utf8(bytes.clone()).expect("text");
        assert_eq!(
            text,
            format!(
                "{{\"keytype\":\"ed25519\",\"keyval\":{{\"public\":\"{}\"}},\"scheme\":\"ed25519\"}}\n",
                key().public().public()
            )
        );
        assert_eq!(parse_public(&bytes).expect("read"), key().public());
    }

    fn public_pem(body: &str) -> Vec<u8> {
        format!("-----BEGIN PUBLIC KEY-----\n{body}\n-----END PUBLIC KEY-----\n").into_bytes()
    }

    #[test]
    fn an_ed25519_key_in_pem_is_the_same_as_in_a_file_of_ours() {
        let bytes = data_encoding::BASE64.encode(&key().public().ed25519_bytes().expect("ed25519"));
        assert_eq!(parse_public(&public_pem(&format!("MCowBQYDK2VwAyEA{bytes}"))), Ok(key().public()));
        // The same bytes as a key of X25519, which does not sign.
        assert!(parse_public(&public_pem(&format!("MCowBQYDK2VuAyEA{bytes}"))).is_err());
    }

    #[test]
    fn a_p256_key_has_one_id_however_its_lines_break() {
        let keys = ["\n", "\r\n", " "].map(crate::tuf::fixture::p256::public);
        let read = keys.each_ref().map(|key| parse_public(key.public().as_bytes()).expect("a key in PEM"));
        assert!(read.iter().all(|key| key.id() == read[0].id() && key.is_same_key(&keys[0])));
        // Ids are in signed metadata. With another form, a signer would no longer find its key there.
        assert_eq!(read[0].id().as_str(), "83681e4a6b43d93a4e361c5d9ac11550debae7c3311e0196bab9a9d70ed69454");
    }

    #[test]
    fn an_invalid_public_key_is_refused_with_a_reason() {
        let pem = key().to_pkcs8_pem().expect("written");
        for bytes in [
            pem.as_bytes(),
            b"",
            b"{}",
            br#"{"keytype":"ed25519","keyval":{"public":"00"},"scheme":"ed25519"}"#,
            br#"{"keytype":"x","keyval":{"public":"00"},"scheme":"y"}"#,
            br#"{"keytype":"x","keytype":"x","keyval":{"public":"00"},"scheme":"y"}"#,
        ] {
            let error = parse_public(bytes).expect_err("no key");
            assert!(error.to_string().contains("updraft key generate"), "{error}");
        }
        assert!(parse_public(&vec![b' '; 20_000]).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_files_never_panic(
            text in "(-----BEGIN ENCRYPTED PRIVATE KEY-----\n)?[A-Za-z0-9+/=\n]{0,160}(-----END ENCRYPTED PRIVATE KEY-----\n)?",
        ) {
            let _ = detect_kind(&text);
            let _ = decrypt(&text, &passphrase("x"));
            let _ = parse_public(text.as_bytes());
        }
    }
}
