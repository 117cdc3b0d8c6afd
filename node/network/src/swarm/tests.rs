//! Whole network shells against each other, and against peers that do not play by the rules, on
//! this machine's loopback.

mod admission;
mod bench;
mod harness;
mod hostile;
mod meta;
mod own_network;
mod sessions;
mod strangers;
mod tls;
mod transfer;
