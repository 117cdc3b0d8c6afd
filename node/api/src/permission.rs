//! The permission that an operation needs, and the callers that have it.

use std::sync::Arc;

use updraft_engine::publish::policy::{ChannelChange, ChannelSettings};
use updraft_protocol::members::{TicketClaims, TicketRole};
use updraft_protocol::names::{Channel, Product};

use crate::channels::ChannelRequest;
use crate::error::{ErrorBody, ErrorCode};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Permission {
    /// Queries: every operator's ticket, and the dashboard.
    Watch,
    /// Pausing, resuming, advancing, and rolling back to the last known good release: a ticket with the role `rollout`
    /// for the channel, and a dashboard with `--allow rollout`.
    Rollout(Product, Channel),
    /// Choosing the release of a channel: such a ticket, but no dashboard.
    Promote(Product, Channel),
    /// Only users who can open the node's data directory.
    Admin,
}

impl Permission {
    pub(crate) fn to_change(request: &ChannelRequest) -> Self {
        let product = request.product.clone();
        let channel = request.channel.clone();
        let is_promotion = |settings: &ChannelSettings| {
            ChannelSettings { release: None, rollout: None, ..settings.clone() } == ChannelSettings::default()
        };
        match &request.change {
            ChannelChange::Pause { .. }
            | ChannelChange::Resume { .. }
            | ChannelChange::Advance { .. }
            | ChannelChange::Rollback { to: None } => Self::Rollout(product, channel),
            ChannelChange::Rollback { to: Some(_) } => Self::Promote(product, channel),
            ChannelChange::Set(settings) if is_promotion(settings) => Self::Promote(product, channel),
            _ => Self::Admin,
        }
    }
}

/// The operations that a caller may run, and the products that it may see.
#[derive(Debug, Clone)]
pub enum CallerScope {
    /// A user of the node's data directory, who may do everything.
    Local,
    /// An operator on another machine.
    Ticket(Arc<TicketClaims>),
}

impl CallerScope {
    /// Checks that the caller has a permission.
    ///
    /// # Errors
    ///
    /// [`ErrorCode::BlockedByPolicy`] if it does not.
    pub fn authorize(&self, permission: &Permission) -> Result<(), ErrorBody> {
        let Self::Ticket(claims) = self else { return Ok(()) };
        if !claims.role.is_operator() {
            return Err(no_operator());
        }
        let (product, channel) = match permission {
            Permission::Watch => return Ok(()),
            Permission::Admin => return Err(forbidden("no ticket permits this command", "run it at the seed")),
            Permission::Rollout(product, channel) | Permission::Promote(product, channel) => (product, channel),
        };
        if claims.role != TicketRole::Rollout {
            return Err(forbidden("this ticket may only watch", "it takes one that was made with --may rollout"));
        }
        if !claims.covers_channel(product, channel) {
            let hint = "`updraft ticket --list` at the seed shows its terms";
            return Err(forbidden("this ticket is not for that product or channel", hint));
        }
        Ok(())
    }

    /// The only products that the caller may see. `None` if it may see all.
    pub fn products(&self) -> Option<impl Iterator<Item = &Product>> {
        self.limits().map(|claims| claims.products.iter())
    }

    /// Whether some products are hidden from the caller.
    pub fn is_limited(&self) -> bool {
        self.limits().is_some()
    }

    pub fn covers(&self, product: &Product) -> bool {
        self.limits().is_none_or(|claims| claims.covers(product))
    }

    pub fn covers_channel(&self, product: &Product, channel: &Channel) -> bool {
        self.limits().is_none_or(|claims| claims.covers_channel(product, channel))
    }

    fn limits(&self) -> Option<&TicketClaims> {
        match self {
            Self::Ticket(claims) if !claims.products.is_empty() => Some(claims),
            _ => None,
        }
    }
}

fn forbidden(text: &str, hint: &str) -> ErrorBody {
    ErrorBody::new(ErrorCode::BlockedByPolicy, text).with_hint(hint)
}

/// The error for a ticket that is no operator's.
pub fn no_operator() -> ErrorBody {
    forbidden(
        "this ticket gives no access to the seed's commands",
        "make one at the seed: updraft ticket --name NAME --may watch",
    )
}
