//! Files on which this verifier and another one differ, and the results expected of this one
//! (`docs/decisions/0016-differential-oracle.md`).

use std::fs;

use super::*;

const VECTORS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/vectors/metadata");

fn bytes(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.clone().into_bytes()),
        other => data_encoding::HEXLOWER.decode(other.get("hex")?.as_str()?.as_bytes()).ok(),
    }
}

/// The files that a server has in one round. Each is the response to a request for any version of its role.
struct ServedFiles<'a>(&'a Value);

const NOT_SERVED: &str = "not served";

impl ServedFiles<'_> {
    fn role(&self, role: &RoleName) -> Result<Vec<u8>, String> {
        bytes(&self.0["files"][role.as_str()]).ok_or_else(|| NOT_SERVED.to_owned())
    }

    /// Updates the metadata in the order of TUF 5.3 to 5.6.
    fn refresh(&self, trusted: &mut TrustedMetadata, expiry: ExpiryCheck) -> Result<(), String> {
        let told = |error: TufError| error.to_string();
        while let Some(root) = bytes(&self.0["roots"][trusted.root().version.wrapping_add(1).to_string()]) {
            trusted.update_root(&root).map_err(told)?;
        }
        let _ = trusted.update_timestamp(&self.role(&RoleName::timestamp())?, expiry).map_err(told)?;
        if trusted.missing_snapshot().is_some() {
            let _ = trusted.update_snapshot(&self.role(&RoleName::snapshot())?, expiry).map_err(told)?;
        }
        let targets = RoleName::targets();
        if trusted.missing_roles().iter().any(|request| request.role == targets) {
            let _ = trusted.update_targets(&targets, &self.role(&targets)?, expiry).map_err(told)?;
        }
        Ok(())
    }

    fn look_up(&self, trusted: &mut TrustedMetadata, path: &str, expiry: ExpiryCheck) -> Result<bool, String> {
        loop {
            match trusted.resolve(path) {
                TargetResolution::Found { .. } => return Ok(true),
                TargetResolution::NotFound => return Ok(false),
                TargetResolution::Needs(request) => {
                    let file = self.role(&request.role)?;
                    let _ = trusted.update_targets(&request.role, &file, expiry).map_err(|error| error.to_string())?;
                }
            }
        }
    }
}

/// This verifier's verdict on the file or path on which the two differ.
fn verdict(vector: &Value) -> Value {
    let refused = |reason: String| json!({"verdict": "refused", "reason": reason});
    let mut trusted = match TrustedMetadata::from_trusted_root(&bytes(&vector["case"]["root"]).expect("a root")) {
        Ok(trusted) => trusted,
        Err(error) => return refused(error.to_string()),
    };
    let mut verdict = json!({"verdict": "accepted"});
    for round in vector["case"]["rounds"].as_array().expect("a list") {
        let expiry = ExpiryCheck::Enforce(UtcTime::from_unix(round["now"].as_i64().expect("a time")));
        // A vector has nothing that comes after the file on which the two differ.
        let role = vector["difference"]["role"].as_str().expect("a role");
        let is_judged = role == "root" || !round["files"][role].is_null();
        match ServedFiles(round).refresh(&mut trusted, expiry) {
            Err(reason) if reason != NOT_SERVED || !is_judged => return refused(reason),
            _ => {}
        }
        for path in round["paths"].as_array().expect("a list").iter().filter_map(Value::as_str) {
            let found = ServedFiles(round).look_up(&mut trusted, path, expiry);
            if vector["difference"]["path"] == path {
                verdict =
                    found.map_or_else(refused, |found| json!({"verdict": if found { "accepted" } else { "nothing" }}));
            }
        }
    }
    verdict
}

#[test]
fn every_vector_has_its_expected_verdict() {
    let mut count = 0;
    for file in fs::read_dir(VECTORS).expect("readable").map(|entry| entry.expect("readable").path()) {
        if file.extension().is_some_and(|extension| extension == "json") {
            let vector: Value = serde_json::from_slice(&fs::read(&file).expect("readable")).expect("JSON");
            assert_eq!(verdict(&vector), vector["difference"]["ours"], "{}", file.display());
            count += 1;
        }
    }
    assert_eq!(count, 43);
}
