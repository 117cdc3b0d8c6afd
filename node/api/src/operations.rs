//! Every operation of the API, with its route, types, permission, offline support and audit entry.
//!
//! The router, the clients, the dispatcher, the dashboard and `docs/schemas/openapi.json` all follow from this list.

mod declaration;

use serde::de::DeserializeOwned;

use self::OfflineSupport::{AnyNode, Never, SeedOnly, SeedWithoutBucket};
use self::declaration::operations;
pub use self::declaration::{AuditEntry, OfflineSupport, Route};
use crate::channels::{ChannelChangeView, ChannelRequest, ChannelsView};
use crate::error::ErrorBody;
use crate::fleet::{FleetRequest, FleetView};
use crate::gc::GcView;
use crate::members::{AdmitRequest, GuestsRequest, RevokeRequest, TicketChangeRequest, TicketRequest, TokenRequest};
use crate::permission::Permission;
use crate::publish_request::PublishRequest;
use crate::register::{AdmitView, MachineChangeView, TicketsView};
use crate::requests::{
    ApplyRequest, ChangeMachineRequest, ChannelsRequest, EndTurnRequest, EventsRequest, FetchRequest,
    ForgetNodeRequest, GcRequest, HistoryRequest, HoldRequest, InstallRequest, PeersRequest, ReleasesRequest,
    RetireRequest, RollbackRequest, StatusRequest, TestAlarmRequest, TicketsRequest, TrustClockRequest,
    TrustMetadataRequest, UnbanRequest, UnholdRequest, VerifyRequest,
};
use crate::results::{
    ApplyView, DoneView, FetchView, GuestsView, HoldView, InstallView, PublishView, RetireView, RevokeView,
    TestAlarmView, TicketView, TokenView, VerifyView,
};
use crate::views::{HistoryView, PeersView, ReleasesView, StatusView};

/// A request that knows the type of its response.
pub trait Operation: Into<ApiRequest> + Clone + Send + 'static {
    type Response: DeserializeOwned + Send + 'static;
}

/// The reason why a stopped node has no events.
pub const EVENTS_ARE_TRANSIENT: &str =
    "a node keeps its events only while it runs, and `updraft history` has the important ones";

const INSTALLS: &str = "only a running node manages its install directories";

operations! {
    /// Queries the node's status.
    GET status: Status(StatusRequest) -> StatusView {
        permission: |_| Permission::Watch,
        offline: Never("only a running node has a status, and `updraft doctor` examines a stopped one"),
        audit: |_| None,
    }

    /// Lists connected and banned peers.
    GET peers: Peers(PeersRequest) -> PeersView {
        permission: |_| Permission::Admin,
        offline: Never("only a running node has connections"),
        audit: |_| None,
    }

    /// Lists the known releases.
    GET releases: Releases(ReleasesRequest) -> ReleasesView {
        permission: |_| Permission::Watch,
        offline: SeedWithoutBucket,
        audit: |_| None,
    }

    /// Fetches and verifies an artifact without installing it.
    POST fetch: Fetch(FetchRequest) -> FetchView {
        permission: |_| Permission::Admin,
        offline: Never("only a running node downloads"),
        audit: |_| None,
    }

    /// Installs a release.
    POST install: Install(InstallRequest) -> InstallView {
        permission: |_| Permission::Admin,
        offline: Never(INSTALLS),
        audit: |request| Some(AuditEntry::about("requested an install of", &request.product)),
    }

    /// Rolls back to a release that is still on the disk.
    POST rollback: Rollback(RollbackRequest) -> InstallView {
        permission: |_| Permission::Admin,
        offline: Never(INSTALLS),
        audit: |request| Some(AuditEntry::about("requested a rollback of", &request.product)),
    }

    /// Blocks installs of one version, or of every update.
    POST hold: Hold(HoldRequest) -> HoldView {
        permission: |_| Permission::Admin,
        offline: Never(INSTALLS),
        audit: |request| Some(AuditEntry::about("held", &request.product)),
    }

    /// Removes the hold on one version, or all holds of a product.
    POST unhold: Unhold(UnholdRequest) -> HoldView {
        permission: |_| Permission::Admin,
        offline: Never(INSTALLS),
        audit: |request| Some(AuditEntry::about("lifted a hold of", &request.product)),
    }

    /// Queries the node's history.
    GET history: History(HistoryRequest) -> HistoryView {
        permission: |_| Permission::Watch,
        offline: SeedWithoutBucket,
        audit: |_| None,
    }

    /// Streams events. With `follow`, the stream does not end.
    GET events: Events(EventsRequest) -> DoneView {
        permission: |_| Permission::Admin,
        offline: Never(EVENTS_ARE_TRANSIENT),
        audit: |_| None,
    }

    /// Creates a join ticket.
    POST ticket: Ticket(TicketRequest) -> TicketView {
        permission: |_| Permission::Admin,
        offline: AnyNode,
        audit: |request| request.name.as_ref().map(|name| AuditEntry::new(format!("printed the ticket {name}"))),
    }

    /// Lists the tickets and tokens. Only on a seed.
    GET tickets: Tickets(TicketsRequest) -> TicketsView {
        permission: |_| Permission::Admin,
        offline: AnyNode,
        audit: |_| None,
    }

    /// Changes the terms of a ticket. Only on a seed.
    POST change_ticket: ChangeTicket(TicketChangeRequest) -> TicketsView {
        permission: |_| Permission::Admin,
        offline: AnyNode,
        audit: |request| Some(AuditEntry::new(format!("set the terms of the ticket {}", request.name))),
    }

    /// Admits refused machines, or lists them. Only on a seed.
    POST admit: Admit(AdmitRequest) -> AdmitView {
        permission: |_| Permission::Admin,
        offline: AnyNode,
        audit: |request| {
            let names_any = !request.machines.is_empty() || request.ticket.is_some();
            names_any.then(|| AuditEntry::new("admitted machines"))
        },
    }

    /// Renames, labels, holds or releases one machine, or lets it retry. Only on a seed.
    POST change_machine: ChangeMachine(ChangeMachineRequest) -> MachineChangeView {
        permission: |_| Permission::Admin,
        offline: Never("only a running seed reaches its machines"),
        audit: |request| Some(AuditEntry::new(format!("changed the machine {}", request.node))),
    }

    /// Revokes machines and tickets. Needs a seed, or a key of the role `members`.
    POST revoke: Revoke(RevokeRequest) -> RevokeView {
        permission: |_| Permission::Admin,
        offline: AnyNode,
        audit: |request| {
            let is_preview = request.undo && request.unconfirmed && !request.yes;
            let text = if request.undo { "undid revocations" } else { "revoked machines or a ticket" };
            (!is_preview).then(|| AuditEntry::new(text))
        },
    }

    /// Creates a token. Only on a seed.
    POST token: Token(TokenRequest) -> TokenView {
        permission: |_| Permission::Admin,
        offline: AnyNode,
        audit: |request| Some(AuditEntry::new(format!("printed the token {}", request.name))),
    }

    /// Sets whether everybody may fetch, without a ticket. Only on a seed.
    POST guests: Guests(GuestsRequest) -> GuestsView {
        permission: |_| Permission::Admin,
        offline: AnyNode,
        audit: |_| Some(AuditEntry::new("set the access of guests")),
    }

    /// Lifts the ban of a peer.
    POST unban: Unban(UnbanRequest) -> PeersView {
        permission: |_| Permission::Admin,
        offline: Never("only a running node has connections"),
        audit: |request| Some(AuditEntry::new(format!("lifted the ban of {}", request.peer))),
    }

    /// Tells the node to trust its clock, even though signed metadata is dated later than the clock shows.
    POST trust_clock: TrustClock(TrustClockRequest) -> StatusView {
        permission: |_| Permission::Admin,
        offline: Never("only a running node checks its clock"),
        audit: |_| Some(AuditEntry::new("declared the clock to be right")),
    }

    /// Confirms to a seed that was restored from a backup that no newer metadata was signed since.
    POST trust_metadata: TrustMetadata(TrustMetadataRequest) -> StatusView {
        permission: |_| Permission::Admin,
        offline: AnyNode,
        audit: |_| Some(AuditEntry::new("declared the seed's metadata to be the newest")),
    }

    /// Sends a test alarm to each `[[notify]]` target in the configuration.
    POST test_alarm: TestAlarm(TestAlarmRequest) -> TestAlarmView {
        permission: |_| Permission::Admin,
        offline: Never("only a running node sends alarms"),
        audit: |_| Some(AuditEntry::new("sent a test alarm")),
    }

    /// Removes releases that are not needed.
    POST gc: Gc(GcRequest) -> GcView {
        permission: |_| Permission::Admin,
        offline: Never("only a running node knows which releases are in use"),
        audit: |request| (!request.dry_run).then(|| AuditEntry::new("collected garbage")),
    }

    /// Verifies every file of an installed release.
    POST verify: Verify(VerifyRequest) -> VerifyView {
        permission: |_| Permission::Admin,
        offline: Never(INSTALLS),
        audit: |request| Some(AuditEntry::about("requested a check and repair of", &request.product)),
    }

    /// Signs a release with the publisher's key and submits it to the seed. Works on any node.
    POST publish: Publish(PublishRequest) -> PublishView {
        permission: |_| Permission::Admin,
        offline: SeedOnly,
        audit: |request| (!request.dry_run).then(|| AuditEntry::about("submitted a release of", &request.product)),
    }

    /// Lists channel policies.
    GET channels: Channels(ChannelsRequest) -> ChannelsView {
        permission: |_| Permission::Watch,
        offline: AnyNode,
        audit: |_| None,
    }

    /// Changes a channel's policy. Only on a seed.
    POST change_channel: ChangeChannel(ChannelRequest) -> ChannelChangeView {
        permission: Permission::to_change,
        offline: AnyNode,
        audit: |request| {
            let action = format!("changed the channel {} of", request.channel);
            (!request.dry_run).then(|| AuditEntry::about(&action, &request.product))
        },
    }

    /// Removes old releases from a product's list, and signs the list for another year.
    POST retire: Retire(RetireRequest) -> RetireView {
        permission: |_| Permission::Admin,
        offline: SeedOnly,
        audit: |request| (!request.dry_run).then(|| AuditEntry::about("retired releases of", &request.product)),
    }

    /// Queries the status that nodes have reported. Only on a seed.
    GET fleet: Fleet(FleetRequest) -> FleetView {
        permission: |_| Permission::Watch,
        offline: SeedWithoutBucket,
        audit: |_| None,
    }

    /// Removes a node that no longer exists from the inventory. Only on a seed.
    POST forget_node: ForgetNode(ForgetNodeRequest) -> FleetView {
        permission: |_| Permission::Admin,
        offline: SeedOnly,
        audit: |request| Some(AuditEntry::new(format!("removed {} from the inventory", request.node))),
    }

    /// Ends a machine's turn in a rolling update, so that others can install. Only on a seed.
    POST end_turn: EndTurn(EndTurnRequest) -> FleetView {
        permission: |_| Permission::Admin,
        offline: Never("only a running seed grants turns"),
        audit: |request| Some(AuditEntry::new(format!("ended the turn of {}", request.node))),
    }

    /// Applies metadata that the holders of offline keys have signed. Only on a seed.
    POST apply: Apply(ApplyRequest) -> ApplyView {
        permission: |_| Permission::Admin,
        offline: AnyNode,
        audit: |_| Some(AuditEntry::new("applied signed metadata")),
    }
}

#[cfg(test)]
mod tests;
