//! The parts of HTTP that several crates share: the client, limits on a server's connections, and the formats with
//! which a machine enrols and reads encrypted releases over HTTP. Routes and handlers belong to the crates that serve them.

pub mod admission;
pub mod cipher;
pub mod connections;
pub mod http_client;
pub mod redact;
