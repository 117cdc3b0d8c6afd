//! The credential of the admission handshake, which unauthenticated clients can send to every node.

use std::sync::OnceLock;

use updraft_protocol::key::{PublicKey, SigningKey};
use updraft_protocol::members::{Answer, Credential, DEFAULT_TICKET, MemberRole, Refusal, TicketClaims};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;
use updraft_simulation::repository::TestRepository;
use updraft_simulation::repository::members::claims;

fn now() -> UtcTime {
    UtcTime::from_unix(1_790_000_000)
}

fn repository() -> &'static TestRepository {
    static REPOSITORY: OnceLock<TestRepository> = OnceLock::new();
    REPOSITORY.get_or_init(|| TestRepository::new(now()))
}

fn newcomer() -> PeerId {
    PeerId::from_bytes(&[7; 38]).expect("as long as a peer id")
}

/// A credential or the response to one, in JSON. A seed admits the holder of a ticket, and a member that a seed has
/// enrolled. Other clients learn nothing more than that.
pub fn credential(bytes: &[u8]) -> bool {
    if let Ok(answer) = serde_json::from_slice::<Answer>(bytes) {
        let written = serde_json::to_vec(&answer).expect("plain data");
        assert_eq!(serde_json::from_slice::<Answer>(&written).expect("just written"), answer);
    }
    let Ok(shown) = serde_json::from_slice::<Credential>(bytes) else { return false };
    let written = serde_json::to_vec(&shown).expect("plain data");
    assert_eq!(serde_json::from_slice::<Credential>(&written).expect("just written"), shown);
    let private_keys = |_: &[PublicKey]| -> Vec<SigningKey> { vec![repository().members_key()] };
    let admit = |role| {
        let policy = repository().admission_policy(&newcomer(), role, now());
        policy.admit(&newcomer(), &shown, now(), &private_keys)
    };
    match (admit(MemberRole::Seed), admit(MemberRole::Member)) {
        (Ok(at_seed), Ok(at_member)) => assert_eq!(at_seed, at_member, "one grant, two words about it"),
        (Ok(new), Err(_)) => assert!(new.is_new && shown.claim.is_some(), "let in without a ticket"),
        (Err(Refusal::Unknown), Err(Refusal::Unknown)) => return false,
        (Err(_), _) => {
            assert!(shown != Credential::default(), "a stranger was told something");
            return false;
        }
    }
    true
}

/// Credentials to start from.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    let grant = |claims| Some(repository().grant(&newcomer(), claims, now()));
    let claim =
        |claims: &TicketClaims| repository().ticket_with(claims, Vec::new()).pass.map(|pass| pass.claim(&newcomer()));
    let endless = claims(DEFAULT_TICKET);
    let over = TicketClaims { until: Some(now().plus_days(-1)), ..claims("acme") };
    let shown = [
        Credential::default(),
        Credential { grant: grant(endless.clone()), claim: None, ..Credential::default() },
        Credential { grant: None, claim: claim(&endless), ..Credential::default() },
        Credential { grant: grant(over.clone()), claim: claim(&over), ..Credential::default() },
    ];
    let answers = [Answer::Refused(Refusal::Revoked), Answer::Welcome(shown[1].clone())];
    let shown = shown.iter().map(|shown| serde_json::to_vec(shown).expect("plain data"));
    shown.chain(answers.iter().map(|answer| serde_json::to_vec(answer).expect("plain data"))).collect()
}
