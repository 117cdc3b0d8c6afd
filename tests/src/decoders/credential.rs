//! The credential of the admission handshake, which unauthenticated clients can send to every node.

use std::sync::OnceLock;

use updraft_protocol::key::{PublicKey, SigningKey};
use updraft_protocol::members::{Answer, Credential, DEFAULT_TICKET, Refusal, Standing, Terms};
use updraft_protocol::peer::PeerId;
use updraft_protocol::time::UtcTime;

use updraft_simulation::repository::TestRepository;
use updraft_simulation::repository::members::terms;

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
    let judge = |standing| {
        let door = repository().door(&newcomer(), standing, now());
        door.judge(&newcomer(), &shown, now(), &private_keys)
    };
    match (judge(Standing::Seed), judge(Standing::Member)) {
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
    let grant = |terms| Some(repository().grant(&newcomer(), terms, now()));
    let claim = |terms: &Terms| repository().ticket_with(terms, Vec::new()).pass.map(|pass| pass.claim(&newcomer()));
    let endless = terms(DEFAULT_TICKET);
    let over = Terms { until: Some(now().plus_days(-1)), ..terms("acme") };
    let shown = [
        Credential::default(),
        Credential { grant: grant(endless.clone()), claim: None },
        Credential { grant: None, claim: claim(&endless) },
        Credential { grant: grant(over.clone()), claim: claim(&over) },
    ];
    let answers = [Answer::Refused(Refusal::Revoked), Answer::Welcome(shown[1].clone())];
    let shown = shown.iter().map(|shown| serde_json::to_vec(shown).expect("plain data"));
    shown.chain(answers.iter().map(|answer| serde_json::to_vec(answer).expect("plain data"))).collect()
}
