//! The handler of each operation. One that a ticket permits filters by the caller's scope, before it applies a limit.

use std::fs::File;
use std::sync::Arc;

use updraft_api::channels::{ChannelChangeView, ChannelRequest, ChannelsView};
use updraft_api::fleet::{FleetRequest, FleetView};
use updraft_api::gc::GcView;
use updraft_api::members::{
    AdmitRequest, GuestsRequest, RevokeRequest, TicketChangeRequest, TicketRequest, TokenRequest,
};
use updraft_api::operations::OperationHandler;
use updraft_api::permission::CallerScope;
use updraft_api::publish_request::PublishRequest;
use updraft_api::register::{AdmitView, MachineChangeView, TicketsView};
use updraft_api::requests::{
    ApplyRequest, ChangeMachineRequest, ChannelsRequest, EndTurnRequest, EventsRequest, FetchRequest,
    ForgetNodeRequest, GcRequest, HistoryRequest, HoldRequest, InstallRequest, PeersRequest, ReleasesRequest,
    RetireRequest, RollbackRequest, StatusRequest, TestAlarmRequest, TicketsRequest, TrustClockRequest,
    TrustMetadataRequest, UnbanRequest, UnholdRequest, VerifyRequest,
};
use updraft_api::results::{
    ApplyView, DoneView, FetchView, GuestsView, HoldView, InstallView, PublishView, RetireView, RevokeView,
    TestAlarmView, TicketView, TokenView, VerifyView,
};
use updraft_api::views::{HistoryView, PeersView, ReleasesView, Schema, StatusView};
use updraft_engine::io::{OperatorCommand, RollbackOptions};
use updraft_platform::tasks::blocking;

use super::calls::{CallHandler, CallResult, failure};
use super::views;
use crate::runtime::access::members;
use crate::runtime::publishing::ceremony;
use crate::runtime::transfer::delivery::OutputFile;

/// Maximum number of machines in a response to a remote operator, which must arrive within the timeout of a request.
const MAX_REMOTE_NODES: u32 = 200;

/// A call whose permission has been checked.
pub(super) struct AuthorizedCall {
    pub(super) call: CallHandler,
    pub(super) scope: CallerScope,
    /// The files that the client opened, in the order in which the request names their paths.
    pub(super) files: std::vec::IntoIter<File>,
}

impl OperationHandler for AuthorizedCall {
    async fn status(self, request: StatusRequest) -> CallResult<StatusView> {
        let mut status = self.call.status(request.explain).await?;
        if self.scope.is_limited() {
            // These can name any product.
            status.subscriptions.clear();
            status.artifacts.clear();
            status.conditions.clear();
            status.warnings.clear();
        }
        Ok(status)
    }

    async fn peers(self, _: PeersRequest) -> CallResult<PeersView> {
        self.call.query(|runtime| Ok(runtime.peers())).await
    }

    async fn releases(self, request: ReleasesRequest) -> CallResult<ReleasesView> {
        self.call
            .query(move |runtime| {
                Ok(views::releases(&runtime.engine, request.product.as_ref(), &self.scope, runtime.now()))
            })
            .await
    }

    async fn fetch(mut self, request: FetchRequest) -> CallResult<FetchView> {
        let output = request.output.map(|path| OutputFile { path, file: self.files.next().map(Arc::new) });
        self.call.fetch(request.product, request.version, request.platform, output).await
    }

    async fn install(self, request: InstallRequest) -> CallResult<InstallView> {
        self.call.install(request.product, request.version, request.now).await
    }

    async fn rollback(self, request: RollbackRequest) -> CallResult<InstallView> {
        let RollbackRequest { product, channel, to, hold, force } = request;
        self.call.roll_back(product, RollbackOptions { channel, to, hold, force }).await
    }

    async fn hold(self, request: HoldRequest) -> CallResult<HoldView> {
        self.call.hold(request.product, request.version, Some(request.reason)).await
    }

    async fn unhold(self, request: UnholdRequest) -> CallResult<HoldView> {
        self.call.hold(request.product, request.version, None).await
    }

    async fn history(self, request: HistoryRequest) -> CallResult<HistoryView> {
        let products = match request.product {
            Some(product) if self.scope.covers(&product) => Some(vec![product]),
            Some(_) => Some(Vec::new()),
            None => self.scope.products().map(|products| products.cloned().collect()),
        };
        let state = self.call.event_loop.storage.state.clone();
        let reading = blocking(move || state.history(request.limit, products.as_deref(), request.audit));
        let entries = reading.await.map_err(failure)?;
        self.call
            .query(move |runtime| Ok(HistoryView { schema: Schema, entries: runtime.name_machines(entries) }))
            .await
    }

    async fn events(self, request: EventsRequest) -> CallResult<DoneView> {
        let reply = self.call.reply;
        self.call.event_loop.query(move |runtime| runtime.events.replay(reply, request.follow, request.since)).await?;
        Ok(DoneView {})
    }

    async fn ticket(self, request: TicketRequest) -> CallResult<TicketView> {
        self.call.issue(move |runtime| runtime.issue_ticket(&request)).await
    }

    async fn tickets(self, request: TicketsRequest) -> CallResult<TicketsView> {
        self.call.query(move |runtime| runtime.list_tickets(request.offset)).await
    }

    async fn change_ticket(self, request: TicketChangeRequest) -> CallResult<TicketsView> {
        self.call.change_ticket(request).await
    }

    async fn admit(self, request: AdmitRequest) -> CallResult<AdmitView> {
        self.call.admit(request).await
    }

    async fn change_machine(self, request: ChangeMachineRequest) -> CallResult<MachineChangeView> {
        self.call.change_machine(request.node, request.change).await
    }

    async fn revoke(mut self, request: RevokeRequest) -> CallResult<RevokeView> {
        if request.undo {
            self.call.undo_revocations(request).await
        } else {
            self.call.revoke(request, self.files.next()).await
        }
    }

    async fn token(self, request: TokenRequest) -> CallResult<TokenView> {
        self.call.issue(move |runtime| runtime.issue_token(request)).await
    }

    async fn guests(self, request: GuestsRequest) -> CallResult<GuestsView> {
        let admitted = request.admitted;
        let sign = move |view: &_, keys: &_, now| members::admit_guests(&request, view, keys, now);
        self.call.event_loop.sign(Some(&self.call.reply), sign).await?;
        Ok(GuestsView { schema: Schema, admitted })
    }

    async fn unban(self, request: UnbanRequest) -> CallResult<PeersView> {
        self.call.run_command(move |runtime| runtime.find_banned(&request.peer).map(OperatorCommand::Unban)).await?;
        self.call.query(|runtime| Ok(runtime.peers())).await
    }

    async fn trust_clock(self, _: TrustClockRequest) -> CallResult<StatusView> {
        self.call.event_loop.run(|runtime| Box::pin(runtime.trust_clock())).await??;
        self.call.status(false).await
    }

    async fn trust_metadata(self, _: TrustMetadataRequest) -> CallResult<StatusView> {
        self.call.run_command(|runtime| Ok(runtime.own_catalog().map(|_| OperatorCommand::TrustMetadata)?)).await?;
        self.call.status(false).await
    }

    async fn test_alarm(self, _: TestAlarmRequest) -> CallResult<TestAlarmView> {
        self.call.test_alarm().await
    }

    async fn gc(self, request: GcRequest) -> CallResult<GcView> {
        self.call.collect_garbage(request.dry_run).await
    }

    async fn verify(self, request: VerifyRequest) -> CallResult<VerifyView> {
        self.call.verify(request.product).await
    }

    async fn publish(mut self, request: PublishRequest) -> CallResult<PublishView> {
        self.call.publish(request, self.files.next(), self.files.next()).await
    }

    async fn channels(self, request: ChannelsRequest) -> CallResult<ChannelsView> {
        self.call
            .query(move |runtime| runtime.channels(request.product.as_ref(), request.channel.as_ref(), &self.scope))
            .await
    }

    async fn change_channel(self, request: ChannelRequest) -> CallResult<ChannelChangeView> {
        self.call.change_channel(request).await
    }

    async fn retire(mut self, request: RetireRequest) -> CallResult<RetireView> {
        self.call.retire(request, self.files.next()).await
    }

    async fn fleet(self, request: FleetRequest) -> CallResult<FleetView> {
        let limit = match self.scope {
            CallerScope::Local => request.limit,
            CallerScope::Ticket(_) => request.limit.min(MAX_REMOTE_NODES),
        };
        let request = FleetRequest { limit, ..request };
        self.call.query(move |runtime| Ok(runtime.search_fleet(&request, &self.scope))).await
    }

    async fn forget_node(self, request: ForgetNodeRequest) -> CallResult<FleetView> {
        self.call
            .run_command(move |runtime| runtime.machine_to_forget(&request.node).map(OperatorCommand::ForgetNode))
            .await?;
        self.call.query(|runtime| Ok(runtime.fleet())).await
    }

    async fn end_turn(self, request: EndTurnRequest) -> CallResult<FleetView> {
        self.call.run_command(move |runtime| runtime.find_machine(&request.node).map(OperatorCommand::EndTurn)).await?;
        self.call.query(|runtime| Ok(runtime.fleet())).await
    }

    async fn apply(self, request: ApplyRequest) -> CallResult<ApplyView> {
        let sign = move |view: &_, keys: &_, now| ceremony::sign(&request.path, view, keys, now);
        self.call.event_loop.sign(Some(&self.call.reply), sign).await
    }
}
