//! Issues tickets and tokens, the credentials that admit other machines.

use std::net::IpAddr;
use std::num::NonZeroU32;

use updraft_protocol::members::{DEFAULT_TICKET, TicketClaims, TicketSecret};
use updraft_protocol::names::Product;
use updraft_protocol::node_status::Label;
use updraft_protocol::ticket::Ticket;
use updraft_protocol::tuf::RoleName;

use crate::config::address::with_quic;
use crate::config::web_seed::WebSeedUrl;
use crate::control::members::{TicketRequest, TokenRequest};
use crate::control::messages::{ApiResponse, ErrorBody};
use crate::control::results::{TicketView, TokenView};
use crate::control::views::Schema;
use crate::engine::io::addresses::{identifies_network, ip_of};
use crate::engine::io::scope::{AddressScope, scope_of};
use crate::platform::network::is_internal;
use crate::runtime::Runtime;
use crate::runtime::api::calls::{failure, unverified};
use crate::runtime::startup::open::wall_clock;

/// Selects from `all` the addresses that other machines can reach. If there are none, returns all addresses.
fn reachable_addresses(all: Vec<String>, is_internal: impl Fn(IpAddr) -> bool) -> Vec<String> {
    let is_wide = |address: &&String| ip_of(address).is_some_and(|ip| identifies_network(ip) && !is_internal(ip));
    let wide: Vec<String> = all.iter().filter(is_wide).cloned().collect();
    if wide.is_empty() { all } else { wide }
}

impl Runtime {
    /// Handles a ticket request. A seed issues a ticket; a peer only returns the ticket with which it joined.
    pub(crate) fn issue_ticket(&self, request: &TicketRequest) -> Result<ApiResponse, ErrorBody> {
        let secret = match &self.storage.ticket {
            Some(_) if *request != TicketRequest::default() => {
                let body = failure("this node is a peer, and can only print the ticket by which it joined");
                return Err(body.with_hint("run this at the seed, or without options"));
            }
            None if request.guest && !self.engine.admits_guests() => {
                let body = failure("this repository admits no guests");
                return Err(body.with_hint("admit them with `updraft guests on`, or make a ticket without --guest"));
            }
            None if !request.guest => Some(self.pass(&self.ticket_claims(request)?)?),
            _ => None,
        };
        let ticket = self.ticket(&request.addresses, &request.web_seeds, secret).ok_or_else(unverified)?;
        let widest = ticket.addresses.iter().map(|address| scope_of(address)).max();
        Ok(ApiResponse::Ticket(TicketView {
            schema: Schema,
            name: ticket.pass.as_ref().and_then(TicketSecret::claims).map(|claims| claims.ticket),
            fingerprint: ticket.fingerprint(),
            repository: ticket.repository,
            addresses: ticket.addresses.clone(),
            private: widest.is_some_and(|widest| widest < AddressScope::Global),
            ticket: ticket.to_string(),
        }))
    }

    fn ticket_claims(&self, request: &TicketRequest) -> Result<TicketClaims, ErrorBody> {
        let name = request.name.clone().unwrap_or_else(|| DEFAULT_TICKET.parse().expect("a valid name"));
        let mut claims = self.new_claims(name, &request.products, request.valid_for_s)?;
        claims.member_for_s = request.member_for_s.map(NonZeroU32::get);
        claims.once = request.once.then(getrandom::u64).transpose().map_err(failure)?;
        Ok(claims)
    }

    /// Builds the claims for a new ticket or token called `name`. The claims are valid until that ticket or token is
    /// closed or expires.
    fn new_claims(
        &self,
        name: Label,
        products: &[Product],
        ttl_s: Option<NonZeroU32>,
    ) -> Result<TicketClaims, ErrorBody> {
        let view = self.engine.catalog().ok_or_else(unverified)?;
        let is_unknown = |product: &&Product| view.trusted.signers(&RoleName::releases(product)).is_none();
        if let Some(product) = products.iter().find(is_unknown) {
            let body = failure(format!("there is no product {product}"));
            return Err(body.with_hint("`updraft key list` shows a role for each product"));
        }
        let number = self.engine.revoked().closed(name.as_str()).next;
        let until = ttl_s.map(|seconds| wall_clock().plus_seconds(seconds.get().into()));
        Ok(TicketClaims { products: products.iter().cloned().collect(), until, ..TicketClaims::new(name, number) })
    }

    /// Issues a token that authorises HTTP requests to this node from another machine.
    pub(crate) fn issue_token(&self, request: TokenRequest) -> Result<ApiResponse, ErrorBody> {
        let claims = self.new_claims(request.name.clone(), &request.products, request.valid_for_s)?;
        let token = self.token(&claims)?.to_string();
        Ok(ApiResponse::Token(TokenView { schema: Schema, name: request.name, token }))
    }

    fn with_peer(&self, address: &str) -> String {
        if address.contains("/p2p/") { address.to_owned() } else { format!("{address}/p2p/{}", self.peer_id) }
    }

    /// Returns the addresses to put in a ticket: the configured external addresses, or else the listen addresses,
    /// preferring those that other machines can reach. The router's forwarded address is added for other networks only,
    /// because few routers support hairpinning.
    fn ticket_addresses(&self) -> Vec<String> {
        if !self.config.external.is_empty() {
            return self.config.external.iter().map(|address| self.with_peer(address)).collect();
        }
        let own = reachable_addresses(self.listening.borrow().clone(), is_internal);
        let forwarded = self.engine.port_mapping().and_then(Result::ok).map(|address| self.with_peer(address));
        forwarded.into_iter().chain(own).collect()
    }

    /// Builds a ticket. A seed uses `addresses` and `web_seeds`, or its own values for an empty list. A peer returns
    /// the ticket with which it joined, updated to the root that it trusts now.
    pub(crate) fn ticket(
        &self,
        addresses: &[String],
        web_seeds: &[WebSeedUrl],
        pass: Option<TicketSecret>,
    ) -> Option<Ticket> {
        let view = self.engine.catalog()?;
        if let Some(joined) = &self.storage.ticket {
            let (root_version, root_sha256) = (view.trusted.root().version, view.trusted.root().signed_digest());
            let min_timestamp_version = view.timestamp_version();
            return Some(Ticket { root_version, root_sha256, min_timestamp_version, ..joined.clone() });
        }
        let mut addresses = if addresses.is_empty() {
            self.ticket_addresses()
        } else {
            let addresses = with_quic(addresses.to_vec(), &self.config.listen);
            addresses.iter().map(|address| self.with_peer(address)).collect()
        };
        addresses.truncate(updraft_protocol::limits::MAX_PEER_ADDRESSES);
        let web_seeds = if web_seeds.is_empty() { &self.config.web_seeds } else { web_seeds };
        Some(self.storage.ticket_for(view, addresses, web_seeds, pass))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_bridges_are_left_out_of_a_ticket() {
        let bridges = (17..33).map(|net| format!("/ip4/172.{net}.0.1/tcp/4880"));
        let lan = "/ip4/192.0.2.7/tcp/4880".to_owned();
        let all: Vec<String> = bridges.chain(["/ip4/127.0.0.1/tcp/4880".to_owned(), lan.clone()]).collect();
        let is_bridge = |ip: IpAddr| ip.to_string().starts_with("172.");
        assert_eq!(reachable_addresses(all.clone(), is_bridge), [lan]);
        assert_eq!(reachable_addresses(all[..17].to_vec(), is_bridge), all[..17], "better than none");
    }
}
