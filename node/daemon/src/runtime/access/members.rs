//! Signs tickets, tokens, grants and revocations with a key of the role `members`.

use std::collections::BTreeSet;

use updraft_api::members::GuestsRequest;
use updraft_api::messages::{ErrorBody, ErrorCode};
use updraft_engine::io::{EventKind, Input, NodeEvent, SwarmEffect, TicketRecord};
use updraft_engine::metadata::catalog::CatalogView;
use updraft_engine::publish::draft::is_online;
use updraft_protocol::digest::Digest;
use updraft_protocol::key::SigningKey;
use updraft_protocol::members::{
    ChannelBrake, Grant, GrantSubject, MemberRole, Revocation, RevocationTarget, Signed, TicketClaims, TicketSecret,
};
use updraft_protocol::names::Product;
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_protocol::transfer::ControlMessage;
use updraft_protocol::tuf::RoleName;
use updraft_publisher::keys::KeyStore;

use crate::runtime::Runtime;
use crate::runtime::api::calls::{failure, unverified};
use crate::runtime::publishing::publish::publish_error;
use crate::runtime::publishing::signing::SignedChange;
use crate::runtime::startup::open::wall_clock;

/// Signs a grant, unless it is so long that no node would read it.
fn sign(grant: &Grant, holder: GrantSubject<'_>, repository: &Digest, key: &SigningKey) -> Result<Signed, ErrorBody> {
    grant.sign(holder, repository, key).as_str().parse().map_err(|_| {
        failure("these are too many products for one ticket or token")
            .with_hint("name fewer; without --only it is for all products")
    })
}

/// Signs the next metadata set, in which guests get what `request` says.
pub(crate) fn admit_guests(
    request: &GuestsRequest,
    view: &CatalogView,
    keys: &KeyStore,
    now: UtcTime,
) -> Result<SignedChange<()>, ErrorBody> {
    let products: BTreeSet<Product> =
        if request.admitted { request.products.iter().cloned().collect() } else { BTreeSet::new() };
    let is_known = |product: &Product| view.trusted.signers(&RoleName::releases(product)).is_some();
    if let Some(unknown) = products.iter().find(|product| !is_known(product)) {
        return Err(failure(format!("there is no product {unknown}")));
    }
    let all = request.admitted && products.is_empty();
    let delegations = view.trusted.role(&RoleName::targets()).and_then(|targets| targets.delegations.as_ref());
    let roles = delegations.iter().flat_map(|delegations| &delegations.roles);
    let product_roles = roles.filter(|role| !is_online(&role.name) && role.name.as_str() != "releases-updraft");
    if all && !request.all && product_roles.count() > 1 {
        let body = ErrorBody::new(ErrorCode::Usage, "this would open every product of the repository to everybody");
        return Err(body.with_hint("name the free ones with --only PRODUCT, or add --all"));
    }
    let names: Vec<&str> = products.iter().map(Product::as_str).collect();
    let text = match &names[..] {
        _ if all => "guests get every product".to_owned(),
        [] => "guests are not admitted".to_owned(),
        names => format!("guests get {}", names.join(", ")),
    };
    if (view.trusted.admits_guests(), &view.trusted.access_list().guests) == (all, &products) {
        return Err(ErrorBody::new(ErrorCode::NothingToDo, format!("{text}, as before")));
    }
    let signed =
        updraft_publisher::set_guest_access(all, products, view, keys, now).map_err(|cause| publish_error(&cause))?;
    let event = NodeEvent { kind: EventKind::GuestsChanged, product: None, version: None, peer: None, text };
    Ok(SignedChange { signed, event: Some(event), response: () })
}

impl Runtime {
    /// The key that signs here.
    pub(in crate::runtime) fn members_key(&self) -> Result<SigningKey, ErrorBody> {
        let view = self.engine.catalog().ok_or_else(unverified)?;
        let found = self.storage.members_keys.signing_keys(&view.trusted.members_keys()).map_err(failure)?;
        Ok(found.into_iter().next().expect("there is one, or an error"))
    }

    /// Derives the secret of a ticket.
    pub(crate) fn ticket_secret(
        &self,
        TicketRecord { claims, salt, .. }: &TicketRecord,
    ) -> Result<TicketSecret, ErrorBody> {
        self.own_catalog()?;
        let key = self.members_key()?;
        let example = Grant::new(MemberRole::Member, claims.clone(), wall_clock());
        sign(&example, GrantSubject::Machine(&self.peer_id), &self.storage.repository, &key)?;
        Ok(TicketSecret::new(claims, *salt, &self.storage.repository, &key))
    }

    /// A token for a program that asks a node over HTTP. Without an end in its claims, it is valid until it is revoked.
    pub(crate) fn token(&self, claims: &TicketClaims) -> Result<Signed, ErrorBody> {
        self.own_catalog()?;
        let grant = Grant { role: MemberRole::Member, claims: claims.clone(), expires: claims.until, serial: 0 };
        sign(&grant, GrantSubject::Bearer, &self.storage.repository, &self.members_key()?)
    }

    /// Revokes machines and tickets, everywhere. The notices are signed with `key`, or with one that is on this machine.
    pub(crate) async fn revoke(
        &mut self,
        entries: Vec<RevocationTarget>,
        key: Option<SigningKey>,
    ) -> Result<(), ErrorBody> {
        let role = self.engine.catalog().ok_or_else(unverified)?.trusted.members_keys();
        let key = match key {
            Some(key) if role.iter().any(|known| known.is_same_key(&key.public())) => key,
            Some(_) => {
                let body = failure("this key may not revoke machines");
                return Err(body.with_hint("it takes a key of the role members, such as keys/members.pem of the seed"));
            }
            None => {
                self.members_key().map_err(|body| body.with_hint("run this at the seed, or name a key: --key FILE"))?
            }
        };
        let sign = |target| {
            let mut notice = Revocation { target, at: wall_clock() };
            // A notice needs a later time if an identical one was undone within this second.
            while self.engine.is_undone(&notice) {
                notice.at = notice.at.plus_seconds(1);
            }
            notice.sign(&self.storage.repository, &key)
        };
        let signed = entries.into_iter().map(sign).collect();
        self.input(Input::Revoked(signed)).await;
        Ok(())
    }

    /// Signs revocation notices for the engine.
    pub(crate) fn sign_revocations(&mut self, notices: &[Revocation]) {
        match self.members_key() {
            Ok(key) => {
                let signed = notices.iter().map(|notice| notice.sign(&self.storage.repository, &key));
                self.backlog.push_back(Input::Revoked(signed.collect()));
            }
            Err(body) => tracing::warn!("no revocation could be signed: {}", body.message),
        }
    }

    /// Signs a brake, and hands it to the engine.
    pub(crate) fn sign_brake(&mut self, brake: &ChannelBrake) {
        let too_long = || failure("its reasons are too long");
        match self.members_key().and_then(|key| brake.sign(&self.storage.repository, &key).ok_or_else(too_long)) {
            Ok(signed) => self.backlog.push_back(Input::BrakeSigned(signed)),
            Err(body) => tracing::warn!(product = %brake.product, "no brake could be signed: {}", body.message),
        }
    }

    /// Signs that a machine belongs to the repository. If that is not possible, `status` says why, too.
    pub(crate) fn sign_grant(&self, peer: &PeerId, grant: &Grant) -> Option<Signed> {
        let key = self.members_key();
        let key = key.inspect_err(|body| tracing::warn!(%peer, "no grant could be signed: {}", body.message));
        Some(grant.sign(GrantSubject::Machine(peer), &self.storage.repository, &key.ok()?))
    }

    /// Signs a grant, and sends it to its machine.
    pub(crate) async fn grant(&mut self, peer: PeerId, grant: &Grant) {
        let Some(signed) = self.sign_grant(&peer, grant) else { return };
        if peer == self.peer_id {
            self.backlog.push_back(Input::Granted(signed));
        } else {
            self.swarm_effect(SwarmEffect::Control { peer, message: ControlMessage::Grant(signed) }).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::runtime::startup::inspect;
    use crate::runtime::startup::open::NodeStorage;

    #[test]
    fn guests_are_admitted_by_a_signed_word_once() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let opened = NodeStorage::create(scratch.path(), &["app".parse().expect("a name")]).expect("a new repository");
        let view = inspect::repository(scratch.path()).expect("just made").view;
        let admit = |admitted, view: &CatalogView| {
            admit_guests(&GuestsRequest { admitted, ..GuestsRequest::default() }, view, &opened.keys, wall_clock())
        };
        assert_eq!(admit(false, &view).expect_err("it is so").code, ErrorCode::NothingToDo);
        let signed = admit(true, &view).expect("signed").signed;
        let view = CatalogView::new(&signed.trusted, &BTreeMap::new());
        assert_eq!(admit(true, &view).expect_err("it is so").code, ErrorCode::NothingToDo);
    }

    #[test]
    fn of_several_products_guests_get_only_those_that_are_named() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let [free, paid, unknown] = ["free", "paid", "other"].map(|name| name.parse::<Product>().expect("a name"));
        let opened = NodeStorage::create(scratch.path(), &[free.clone(), paid]).expect("a new repository");
        let view = inspect::repository(scratch.path()).expect("just made").view;
        let admit = |products: &[Product], all| {
            let request = GuestsRequest { admitted: true, products: products.to_vec(), all };
            let trusted =
                admit_guests(&request, &view, &opened.keys, wall_clock()).map_err(|body| body.code)?.signed.trusted;
            Ok((trusted.admits_guests(), trusted.access_list().guests.clone()))
        };
        assert_eq!(admit(&[], false), Err(ErrorCode::Usage));
        assert_eq!(admit(&[unknown], false), Err(ErrorCode::Error));
        assert_eq!(admit(&[], true), Ok((true, BTreeSet::new())));
        assert_eq!(admit(std::slice::from_ref(&free), false), Ok((false, [free].into())));
    }

    #[test]
    fn a_ticket_for_more_products_than_fit_is_refused() {
        let key = SigningKey::from_seed([1; 32]);
        let repository = Digest::of(b"repository");
        let signed = |count: u32| {
            let mut claims = TicketClaims::new("acme".parse().expect("a name"), 0);
            claims.products = (0..count).map(|number| format!("product-{number}").parse().expect("a name")).collect();
            let grant = Grant { role: MemberRole::Member, claims, expires: None, serial: 0 };
            sign(&grant, GrantSubject::Bearer, &repository, &key).map_err(|body| body.message)
        };
        assert!(signed(100).is_ok());
        assert!(signed(1_000).expect_err("too long").contains("too many products"));
    }
}
