//! A key in hardware or in a key service, behind a program that the user names with `--signer`.
//!
//! `PROGRAM public` prints the public key in PEM. `PROGRAM sign` reads a message and writes its signature. The program
//! keeps the environment and the terminal, for credentials and PINs. Its name must come from the command line alone:
//! from a setting or a request, it would let others run programs with the rights of a node.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;
use updraft_platform::process::{ProcessGroup, describe_exit};
use updraft_protocol::key::{MetadataSigner, PublicKey, SignerError};
use updraft_protocol::key_file::{self, KeyFileError, MAX_KEY_FILE_BYTES};
use updraft_protocol::units::duration_text;

/// A failure of a signer program.
#[derive(Debug, thiserror::Error)]
enum SignerFault {
    #[error("cannot be run: {0}; name an executable file, such as ./signer")]
    NotRun(#[from] io::Error),
    #[error("{}; its own messages are above", describe_exit(*.0))]
    Failed(ExitStatus),
    #[error("did not finish within {}; if it needs longer, raise --signer-timeout", duration_text(.0.as_secs()))]
    TimedOut(Duration),
    #[error("wrote more than {MAX_KEY_FILE_BYTES} bytes; its messages belong on stderr")]
    TooMuchOutput,
    #[error("printed something that is {0}")]
    NoPublicKey(KeyFileError),
    #[error(
        "wrote {0} bytes that are not a signature of its public key; it must sign with the same key, and write only the signature, in binary: 64 bytes for ed25519, DER for P-256 with SHA-256"
    )]
    WrongSignature(usize),
}

impl SignerFault {
    fn of(self, program: &Path, action: &str) -> SignerError {
        SignerError(format!("the signer `{} {action}` {self}", program.display()))
    }
}

/// A program that signs with one key.
#[derive(Debug)]
pub struct SignerProgram {
    program: PathBuf,
    timeout: Duration,
    public: PublicKey,
}

impl SignerProgram {
    /// Requests the public key from `program`. Each run of the program may take as long as `timeout`.
    ///
    /// # Errors
    ///
    /// If the program fails, or prints no valid key.
    pub fn open(program: &Path, timeout: Duration) -> Result<Self, SignerError> {
        let public = run(program, "public", &[], timeout)
            .and_then(|pem| key_file::parse_public(&pem).map_err(SignerFault::NoPublicKey))
            .map_err(|fault| fault.of(program, "public"))?;
        Ok(Self { program: program.to_owned(), timeout, public })
    }

    fn verified_signature(&self, message: &[u8]) -> Result<Vec<u8>, SignerFault> {
        let signature = run(&self.program, "sign", message, self.timeout)?;
        let is_valid = self.public.verify(message, &signature);
        if is_valid { Ok(signature) } else { Err(SignerFault::WrongSignature(signature.len())) }
    }
}

impl MetadataSigner for SignerProgram {
    fn public(&self) -> PublicKey {
        self.public.clone()
    }

    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, SignerError> {
        self.verified_signature(message).map_err(|fault| fault.of(&self.program, "sign"))
    }
}

/// Runs `program action` with `input` on stdin, and returns its stdout. Blocks the thread.
fn run(program: &Path, action: &str, input: &[u8], timeout: Duration) -> Result<Vec<u8>, SignerFault> {
    let mut command = Command::new(program);
    command.arg(action).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        tokio::time::timeout(timeout, exchange(&mut command, input))
            .await
            .map_err(|_| SignerFault::TimedOut(timeout))?
    })
}

async fn exchange(command: &mut Command, input: &[u8]) -> Result<Vec<u8>, SignerFault> {
    // A process group lets a timeout end a script's children, too. But only the foreground group may read a PIN.
    let (mut child, group) = if io::stdin().is_terminal() || io::stderr().is_terminal() {
        (command.spawn()?, None)
    } else {
        ProcessGroup::start(command).map(|(child, group)| (child, Some(group)))?
    };
    let (mut stdin, stdout) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
    let write = async move {
        // A program may exit before it has read everything. Its status or its signature then shows the fault.
        let _ = stdin.write_all(input).await;
        Ok(())
    };
    let read = async move {
        let mut output = Vec::new();
        let length = stdout.take(MAX_KEY_FILE_BYTES + 1).read_to_end(&mut output).await?;
        if length as u64 > MAX_KEY_FILE_BYTES { Err(SignerFault::TooMuchOutput) } else { Ok(output) }
    };
    let ((), output) = tokio::try_join!(write, read)?;
    let status = child.wait().await?;
    // The program may have started an agent that outlives it.
    if let Some(group) = group {
        group.detach();
    }
    if status.success() { Ok(output) } else { Err(SignerFault::Failed(status)) }
}

#[cfg(test)]
mod tests {
    use updraft_protocol::key::SigningKey;

    use super::*;

    /// Lets `program sign` sign a message that is larger than a pipe's buffer.
    fn fault_of(program: &str) -> SignerFault {
        let public = SigningKey::from_seed([1; 32]).public();
        let signer = SignerProgram { program: program.into(), timeout: updraft_test_support::DEADLINE, public };
        signer.verified_signature(&vec![0; 1 << 20]).expect_err("no signer")
    }

    #[test]
    fn programs_that_are_no_signers_are_told_apart() {
        assert!(matches!(fault_of("/no/such/program"), SignerFault::NotRun(_)));
        assert!(matches!(fault_of("false"), SignerFault::Failed(_)));
        assert!(matches!(fault_of("true"), SignerFault::WrongSignature(0)));
        assert!(matches!(fault_of("echo"), SignerFault::WrongSignature(5)));
        assert!(matches!(fault_of("yes"), SignerFault::TooMuchOutput));
    }
}
