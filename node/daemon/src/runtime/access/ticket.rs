//! Issues tickets and tokens, the credentials that admit other machines.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::num::NonZeroU32;

use updraft_api::members::{ProductScope, TicketChangeRequest, TicketRequest, TicketTerm, TokenRequest};
use updraft_api::messages::{ApiResponse, ErrorBody, ErrorCode};
use updraft_api::results::{TicketView, TokenView};
use updraft_api::views::Schema;
use updraft_config::address::with_quic;
use updraft_config::web_seed::WebSeedUrl;
use updraft_engine::check_terms;
use updraft_engine::io::addresses::{identifies_network, ip_of};
use updraft_engine::io::scope::{AddressScope, scope_of};
use updraft_engine::io::{OperatorCommand, TicketChange, TicketRecord};
use updraft_platform::network::is_internal;
use updraft_protocol::limits::MAX_LABELS;
use updraft_protocol::members::{DEFAULT_TICKET, TicketClaims, TicketSalt, TicketSecret};
use updraft_protocol::names::{Channel, Product};
use updraft_protocol::ticket::Ticket;
use updraft_protocol::time::UtcTime;
use updraft_protocol::tuf::RoleName;

use crate::runtime::Runtime;
use crate::runtime::api::calls::{CallHandler, CallResult, failure, unverified};
use crate::runtime::startup::open::wall_clock;

/// Default duration of a membership with an operator's ticket.
const OPERATOR_MEMBERSHIP_S: u32 = 86_400;

/// Selects from `all` the addresses that other machines can reach. If there are none, returns all addresses.
fn reachable_addresses(all: Vec<String>, is_internal: impl Fn(IpAddr) -> bool) -> Vec<String> {
    let is_wide = |address: &&String| ip_of(address).is_some_and(|ip| identifies_network(ip) && !is_internal(ip));
    let wide: Vec<String> = all.iter().filter(is_wide).cloned().collect();
    if wide.is_empty() { all } else { wide }
}

/// A response with a ticket or a token, and its entry for the register if it is new.
pub(crate) type IssuedCredential = (ApiResponse, Option<TicketRecord>);

fn expiry(valid_for_s: Option<NonZeroU32>) -> Option<UtcTime> {
    valid_for_s.map(|seconds| wall_clock().plus_seconds(seconds.get().into()))
}

impl CallHandler {
    /// Issues a ticket or a token, and enters it into the register.
    pub(crate) async fn issue(
        &self,
        issue: impl FnOnce(&Runtime) -> Result<IssuedCredential, ErrorBody> + Send + 'static,
    ) -> CallResult {
        let (response, record) = self.event_loop.query(|runtime| issue(runtime)).await??;
        if let Some(mut record) = record {
            record.issued_by = Some(self.event_loop.actor.to_string()).filter(|actor| !actor.is_empty());
            let needs_record = record.salt.is_some();
            self.run_command(|_| Ok(OperatorCommand::RecordTicket(Box::new(record)))).await?;
            // Other tickets are valid without their record, so a full disk or a lost bucket does not hold them up.
            if needs_record {
                self.wait_until_durable().await?;
            }
        }
        Ok(response)
    }
}

impl Runtime {
    /// Handles a ticket request. A seed issues a ticket; a peer only returns the ticket with which it joined.
    pub(crate) fn issue_ticket(&self, request: &TicketRequest) -> Result<IssuedCredential, ErrorBody> {
        let record = match &self.storage.ticket {
            Some(_) if *request != TicketRequest::default() => {
                let body = failure("this node is a peer, and can only print the ticket by which it joined");
                return Err(body.with_hint("run this at the seed, or without options"));
            }
            None if request.guest && !self.engine.admits_guests() => {
                let body = failure("this repository admits no guests");
                return Err(body.with_hint("admit them with `updraft guests on`, or make a ticket without --guest"));
            }
            None if !request.guest => Some(self.ticket_record(self.ticket_claims(request)?)?),
            _ => None,
        };
        let secret = record.as_ref().map(|record| self.ticket_secret(record)).transpose()?;
        let ticket = self.ticket(&request.addresses, &request.web_seeds, secret).ok_or_else(unverified)?;
        let widest = ticket.addresses.iter().map(|address| scope_of(address)).max();
        let view = TicketView {
            schema: Schema,
            name: ticket.pass.as_ref().and_then(TicketSecret::claims).map(|claims| claims.ticket),
            fingerprint: ticket.fingerprint(),
            repository: ticket.repository,
            addresses: ticket.addresses.clone(),
            private: widest.is_some_and(|widest| widest < AddressScope::Global),
            ticket: ticket.to_string(),
        };
        Ok((ApiResponse::Ticket(view), record))
    }

    fn ticket_claims(&self, request: &TicketRequest) -> Result<TicketClaims, ErrorBody> {
        let TicketRequest { products, valid_for_s, max_machines, labels, role, .. } = request.clone();
        let name = request.name.clone().unwrap_or_else(|| DEFAULT_TICKET.parse().expect("a valid name"));
        let terms = TicketChangeRequest { name, products, valid_for_s, max_machines, labels, role, unset: Vec::new() };
        let mut claims = self.new_claims(&terms)?;
        // An operator enrols anew for each command, so his grants need not last.
        let default_s = claims.role.is_operator().then_some(OPERATOR_MEMBERSHIP_S);
        claims.member_for_s = request.member_for_s.map(NonZeroU32::get).or(default_s);
        claims.once = request.once.then(getrandom::u64).transpose().map_err(failure)?;
        check_terms(&claims).map_err(|refusal| ErrorBody::new(ErrorCode::Usage, refusal.to_string()))?;
        Ok(claims)
    }

    /// The record of a new ticket. The same claims make the same ticket, unless that one's terms have been changed.
    pub(crate) fn ticket_record(&self, claims: TicketClaims) -> Result<TicketRecord, ErrorBody> {
        let mut record = TicketRecord::new(claims);
        if record.claims.role.is_operator() {
            let mut salt = [0; 32];
            getrandom::fill(&mut salt).map_err(failure)?;
            record.salt = Some(TicketSalt(salt));
        }
        if record.salt.is_some()
            || self.engine.tickets().get(&record.key()).is_some_and(|known| known.claims != record.claims)
        {
            record.claims.origin = Some(getrandom::u64().map_err(failure)?);
        }
        Ok(record)
    }

    /// Checks the terms in a request.
    pub(crate) fn ticket_change(&self, request: &TicketChangeRequest) -> Result<TicketChange, ErrorBody> {
        let view = self.own_catalog()?;
        let mut products: BTreeMap<Product, BTreeSet<Channel>> = BTreeMap::new();
        for ProductScope { product, channel } in &request.products {
            if view.trusted.signers(&RoleName::releases(product)).is_none() {
                let body = failure(format!("there is no product {product}"));
                return Err(body.with_hint("`updraft key list` shows a role for each product"));
            }
            let is_whole = request.products.iter().any(|other| other.product == *product && other.channel.is_none());
            let channels = products.entry(product.clone()).or_default();
            if !is_whole {
                channels.extend(channel.clone());
            }
        }
        if request.labels.len() > MAX_LABELS {
            return Err(ErrorBody::new(ErrorCode::Usage, format!("a machine has at most {MAX_LABELS} labels")));
        }
        let applies = |term, is_given: bool| is_given || request.unset.contains(&term);
        let change = TicketChange {
            products: applies(TicketTerm::Only, !products.is_empty()).then_some(products),
            until: applies(TicketTerm::For, request.valid_for_s.is_some()).then(|| expiry(request.valid_for_s)),
            max_machines: applies(TicketTerm::Machines, request.max_machines.is_some())
                .then(|| request.max_machines.map(NonZeroU32::get)),
            labels: applies(TicketTerm::Label, !request.labels.is_empty())
                .then(|| request.labels.iter().cloned().collect()),
            role: request.role,
        };
        // A grant that is too long would lock its machine out.
        self.ticket_secret(&TicketRecord::new(change.apply(&TicketClaims::new(request.name.clone(), 0))))?;
        Ok(change)
    }

    /// Builds the claims for a new ticket or token. They are valid until that is closed or expires.
    fn new_claims(&self, terms: &TicketChangeRequest) -> Result<TicketClaims, ErrorBody> {
        let number = self.engine.revoked().closed(terms.name.as_str()).next;
        Ok(self.ticket_change(terms)?.apply(&TicketClaims::new(terms.name.clone(), number)))
    }

    /// Issues a token that authorises HTTP requests to this node from another machine.
    pub(crate) fn issue_token(&self, request: TokenRequest) -> Result<IssuedCredential, ErrorBody> {
        let TokenRequest { name, products, valid_for_s } = request;
        let products = products.into_iter().map(|product| ProductScope { product, channel: None }).collect();
        let (max_machines, labels, role, unset) = Default::default();
        let claims =
            self.new_claims(&TicketChangeRequest { name, products, valid_for_s, max_machines, labels, role, unset })?;
        let view = TokenView { schema: Schema, name: claims.ticket.clone(), token: self.token(&claims)?.to_string() };
        Ok((ApiResponse::Token(view), Some(TicketRecord { is_token: true, ..TicketRecord::new(claims) })))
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
            let root_version = view.trusted.root().version;
            let root_sha256 = view.trusted.root().signed_digest();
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
