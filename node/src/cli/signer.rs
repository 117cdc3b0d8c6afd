//! The flag `--signer`: keys in hardware or in a key service.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use updraft_protocol::key::SharedSigner;
use updraft_protocol::units::parse_duration;
use updraft_publisher::signer_program::SignerProgram;

use super::CommandError;

#[derive(Debug, Clone, Args)]
pub(crate) struct SignerFlags {
    /// Sign with a key in hardware or in a key service; repeatable. `PROGRAM public` prints the public key in PEM, and
    /// `PROGRAM sign` reads a message and writes its signature
    #[arg(long = "signer", value_name = "PROGRAM")]
    pub signers: Vec<PathBuf>,
    /// Timeout for each run of a signer
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = parse_duration, requires = "signers")]
    signer_timeout: u64,
}

impl SignerFlags {
    /// Runs each program to learn its public key.
    pub(crate) fn open(&self) -> Result<Vec<SharedSigner>, CommandError> {
        let open = |program: &PathBuf| match SignerProgram::open(program, Duration::from_secs(self.signer_timeout)) {
            Ok(signer) => Ok(Arc::new(signer) as SharedSigner),
            Err(error) => Err(CommandError::error(error.to_string())),
        };
        self.signers.iter().map(open).collect()
    }
}
