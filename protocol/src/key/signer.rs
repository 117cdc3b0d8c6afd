//! Signers of metadata: keys in memory, and keys that never leave a device or a service.

use std::fmt;
use std::sync::Arc;

use super::{PublicKey, SigningKey};

/// A private key that signs metadata. It may be elsewhere, such as in hardware, so signing can fail.
pub trait MetadataSigner: fmt::Debug + Send + Sync {
    fn public(&self) -> PublicKey;

    /// Returns a signature of `message` that the public key verifies.
    ///
    /// # Errors
    ///
    /// If the key cannot be reached, or does not sign.
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, SignerError>;
}

/// A signer of any kind.
pub type SharedSigner = Arc<dyn MetadataSigner>;

/// The reason why a [`MetadataSigner`] did not sign, for people.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SignerError(pub String);

impl MetadataSigner for SigningKey {
    fn public(&self) -> PublicKey {
        self.public()
    }

    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, SignerError> {
        Ok(self.sign(message))
    }
}
