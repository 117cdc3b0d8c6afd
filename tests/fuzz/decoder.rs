//! The decoder that `UPDRAFT_DECODER` names, under libFuzzer.
#![no_main]

use std::sync::LazyLock;

use updraft_tests::decoders::{ALL, FuzzTarget};

static DECODER: LazyLock<FuzzTarget> = LazyLock::new(|| {
    let name = std::env::var("UPDRAFT_DECODER").expect("UPDRAFT_DECODER names a decoder");
    *ALL.iter().find(|decoder| decoder.name == name).expect("a decoder of this name")
});

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    (DECODER.body)(bytes);
});
