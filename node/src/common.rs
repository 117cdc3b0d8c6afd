//! Helpers and formats that several shells use.

pub(crate) mod admission;
pub(crate) mod atomic;
pub(crate) mod bounded;
pub(crate) mod cipher;
pub(crate) mod compose;
pub(crate) mod connections;
pub(crate) mod http_client;
pub(crate) mod lock;
pub(crate) mod publish_request;
pub(crate) mod redact;
pub(crate) mod tasks;
