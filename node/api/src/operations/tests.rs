use serde_json::{Value, json};
use updraft_protocol::members::{TicketClaims, TicketRole};

use super::*;
use crate::permission::CallerScope;
use crate::routes::decode;

fn is_permitted(claims: TicketClaims, request: &ApiRequest) -> bool {
    CallerScope::Ticket(claims.into()).authorize(&request.permission()).is_ok()
}

fn claims(role: TicketRole, products: &[&str]) -> TicketClaims {
    let products = products.iter().map(|name| name.parse().expect("a product")).collect();
    TicketClaims { role, products, ..TicketClaims::new("ci".parse().expect("a name"), 0) }
}

fn change(change: &Value) -> ApiRequest {
    let body = json!({"product": "app", "channel": "stable", "change": change});
    decode("POST", "/v1/change_channel", body.to_string().as_bytes()).expect("valid")
}

/// A valid request for a route.
fn sample(method: &str, name: &str) -> ApiRequest {
    let bodies = [
        json!({}),
        json!({"product": "app"}),
        json!({"product": "app", "reason": "x"}),
        json!({"name": "x"}),
        json!({"peer": "x"}),
        json!({"path": "/x"}),
        json!({"node": "x"}),
        json!({"node": "x", "change": "retry"}),
        json!({"admitted": true}),
        json!({"path": "/x", "product": "app", "version": "1.0.0", "channel": "stable", "platform": "any", "level": 3}),
        json!({"product": "app", "channel": "stable", "change": {"pause": {}}}),
    ];
    let targets = [format!("/v1/{name}"), format!("/v1/{name}?limit=1")];
    let mut tries = targets.iter().flat_map(|target| bodies.iter().map(move |body| (target, body.to_string())));
    tries
        .find_map(|(target, body)| decode(method, target, body.as_bytes()).ok())
        .unwrap_or_else(|| panic!("add a body for {name}"))
}

#[test]
fn every_route_is_closed_to_every_kind_of_ticket_unless_it_is_named_here() {
    let open = |role| -> Vec<&str> {
        let is_open = |route: &&Route| is_permitted(claims(role, &[]), &sample(route.method, route.name));
        ROUTES.iter().filter(is_open).map(|route| route.name).collect()
    };
    let queries = ["status", "releases", "history", "channels", "fleet"];
    assert!(open(TicketRole::Machine).is_empty() && open(TicketRole::Customer).is_empty());
    assert_eq!(open(TicketRole::Watch), queries);
    assert_eq!(open(TicketRole::Rollout), ["status", "releases", "history", "channels", "change_channel", "fleet"]);
}

#[test]
fn a_rollout_ticket_moves_the_releases_of_its_products_and_changes_no_rule() {
    let permits = |products: &[&str], body: Value| is_permitted(claims(TicketRole::Rollout, products), &change(&body));
    assert!(permits(&["app"], json!({"set": {"release": "1.0.0"}})) && permits(&[], json!({"back": {}})));
    assert!(!permits(&["other"], json!({"pause": {}})));
    assert!(!permits(&[], json!({"set": {"release": "1.0.0", "approval": false}})));
    assert!(!permits(&[], json!({"set": {"floor": "9.0.0"}})) && !permits(&[], json!({"yank": {"version": "1.0.0"}})));
    assert!(!permits(&[], json!({"assign": {"to": []}})));
}

#[test]
fn changes_have_an_audit_entry_and_queries_have_none() {
    for Route { method, name } in ROUTES {
        // Without further fields, these only download, print or list.
        let is_query = *method == "GET" || ["fetch", "ticket", "admit"].contains(name);
        assert_eq!(sample(method, name).audit_entry().is_none(), is_query, "{name}");
    }
    assert_eq!(ApiRequest::from(GcRequest { dry_run: true }).audit_entry(), None);
}
