//! `updraft peers`: connected peers, with their artifacts and traffic.

use clap::{Args, Subcommand};
use updraft_api::messages::ApiRequest;
use updraft_api::views::{MemberRole, PeerRow, PeersView};
use updraft_protocol::units::{bytes, duration, percent, rate};

use super::output::{Painter, Style, printable};
use super::table::{Cell, Table};
use super::{CommandError, ExitCode, GlobalArgs, Output, api};

#[derive(Debug, Args)]
pub(crate) struct PeersArgs {
    /// The subcommand; lists the peers by default
    #[command(subcommand)]
    command: Option<PeersCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum PeersCommand {
    /// Lift the ban of a peer
    Unban {
        /// The id of the peer, or its last characters as the table shows them
        peer: String,
    },
}

/// Lists the peers, or lifts a ban.
pub(crate) fn run(args: PeersArgs, global: &GlobalArgs, output: &mut Output) -> Result<ExitCode, CommandError> {
    if let Some(PeersCommand::Unban { peer }) = args.command {
        let request = ApiRequest::Unban { peer: peer.clone() };
        let view: PeersView = api::call(&global.data_dir()?, &request, output)?;
        output.print(&view, |_, _| format!("{} is no longer banned\n", printable(&peer)))?;
        return Ok(ExitCode::Ok);
    }
    let view: PeersView = api::call(&global.data_dir()?, &ApiRequest::Peers {}, output)?;
    output.print(&view, render)?;
    if view.peers.is_empty() {
        output.note("no peer is connected; `updraft status` shows what was tried");
    }
    Ok(ExitCode::Ok)
}

/// Duplicate, rejected and unsolicited bytes from a peer.
fn wasted_bytes(peer: &PeerRow) -> u64 {
    peer.link.bytes_duplicate.saturating_add(peer.link.bytes_rejected).saturating_add(peer.link.bytes_unsolicited)
}

fn render(view: &PeersView, painter: Painter) -> String {
    let mut table = Table::new(&[
        "PEER", "ROLE", "ADDRESS", "UP", "HOLDS", "IN", "OUT", "RECEIVED", "WASTED", "SENT", "CONTROL", "LIMITS",
        "SCORE",
    ]);
    for peer in &view.peers {
        let score = Cell::number(peer.score.to_string());
        table.row(vec![
            Cell::new(peer.peer_id.short()),
            Cell::new(match peer.standing {
                MemberRole::Seed => "seed",
                MemberRole::Member => "member",
                MemberRole::Guest => "guest",
            }),
            Cell::new(address(peer)),
            Cell::number(duration(peer.connected_ms)),
            Cell::number(artifact_summary(peer)),
            Cell::number(rate(peer.link.rate_in_bytes_per_second)),
            Cell::number(rate(peer.link.rate_out_bytes_per_second)),
            Cell::number(bytes(peer.link.bytes_in)),
            Cell::number(bytes(wasted_bytes(peer))),
            Cell::number(bytes(peer.link.bytes_out)),
            Cell::number(bytes(peer.bytes_control_in.saturating_add(peer.bytes_control_out))),
            Cell::new(if peer.lan_exempt { "exempt" } else { "apply" }),
            if peer.score < 0 { score.styled(Style::Warn) } else { score },
        ]);
    }
    let mut text = table.render(painter);
    if !view.banned.is_empty() {
        let mut table = Table::new(&["BANNED", "UNTIL", "TIMES", "WHY"]);
        for ban in &view.banned {
            let offences = Cell::number(ban.offences.to_string());
            let reason = Cell::new(format!("it {}", printable(&ban.reason))).styled(Style::Warn);
            table.row(vec![Cell::new(ban.peer.short()), Cell::new(ban.ends_at.to_string()), offences, reason]);
        }
        text.push('\n');
        text.push_str(&table.render(painter));
    }
    text
}

fn address(peer: &PeerRow) -> String {
    let direction = match (peer.introduced, peer.outbound) {
        (true, _) => "hole-punched to",
        (false, true) => "to",
        (false, false) => "from",
    };
    peer.addresses.first().map_or_else(String::new, |address| format!("{direction} {address}"))
}

/// Summarises a peer's artifacts, such as `2 whole, 45 %`: the complete ones, then the most complete of the others.
fn artifact_summary(peer: &PeerRow) -> String {
    let whole = peer.link.artifacts.iter().filter(|artifact| artifact.pieces_have == artifact.pieces_total).count();
    let partial = peer.link.artifacts.iter().filter(|artifact| artifact.pieces_have < artifact.pieces_total);
    let furthest = partial.map(|artifact| percent(artifact.pieces_have.into(), artifact.pieces_total.into())).max();
    match (whole, furthest) {
        (0, None) => String::new(),
        (0, Some(share)) => format!("{share} %"),
        (whole, None) => format!("{whole} whole"),
        (whole, Some(share)) => format!("{whole} whole, {share} %"),
    }
}

#[cfg(test)]
mod tests {
    use updraft_api::views::Schema;
    use updraft_engine::transfer::fetch::{LinkView, PeerArtifact};
    use updraft_protocol::digest::Digest;

    use super::*;

    #[test]
    fn a_row_shows_id_address_artifacts_and_rates() {
        let artifact = |pieces_have| PeerArtifact { artifact: Digest::ZERO, pieces_have, pieces_total: 200 };
        let view = PeersView {
            schema: Schema,
            peers: vec![PeerRow {
                peer_id: "12D3KooWabcdefgh".parse().expect("a peer id"),
                addresses: vec!["/ip4/192.0.2.7/tcp/4880".to_owned()],
                outbound: true,
                introduced: false,
                standing: MemberRole::Member,
                agent: "updraft/0.1.0".to_owned(),
                connected_ms: 61_000,
                link: LinkView {
                    rate_in_bytes_per_second: 2048,
                    bytes_in: 1024,
                    bytes_useful: 1008,
                    bytes_duplicate: 16,
                    artifacts: vec![artifact(200), artifact(90)],
                    ..LinkView::default()
                },
                bytes_control_in: 20,
                bytes_control_out: 30,
                lan_exempt: true,
                score: 0,
            }],
            banned: Vec::new(),
        };
        assert_eq!(
            render(&view, Painter::new(false)),
            "PEER      ROLE    ADDRESS                            UP          HOLDS         IN    OUT  RECEIVED  WASTED  SENT  CONTROL  LIMITS  SCORE\n\
             abcdefgh  member  to /ip4/192.0.2.7/tcp/4880  1 min 1 s  1 whole, 45 %  2.0 KiB/s  0 B/s   1.0 KiB    16 B   0 B     50 B  exempt      0\n"
        );
    }
}
