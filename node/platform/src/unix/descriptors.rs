//! The limit on open files and sockets: systems start programs with a low one and let them raise it.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The highest limit on open descriptors that the node requests. No node needs more, and child processes that loop over
/// all descriptors would be slow with a higher limit.
const MAX_DESCRIPTORS: u64 = 65_536;

/// Raises the limit on open descriptors as far as the system allows without privileges, at most to `MAX_DESCRIPTORS`.
/// Never lowers the limit. Returns the limit that is then in effect.
///
/// # Errors
///
/// If the system refuses the new limit.
pub fn raise_limit() -> io::Result<u64> {
    let now = getrlimit(Resource::Nofile);
    let wanted = now.maximum.map_or(MAX_DESCRIPTORS, |hard| hard.min(MAX_DESCRIPTORS));
    let current = now.current.unwrap_or(u64::MAX);
    if current >= wanted {
        return Ok(current);
    }
    setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum: now.maximum })?;
    Ok(wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_never_falls() {
        let before = getrlimit(Resource::Nofile);
        let raised = raise_limit().expect("allowed up to the maximum");
        assert!(before.current.is_none_or(|before| raised >= before));
        assert_eq!(raise_limit().expect("again"), raised);
        assert_eq!(getrlimit(Resource::Nofile).maximum, before.maximum);
    }
}
