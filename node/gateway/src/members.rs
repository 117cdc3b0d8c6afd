//! `GET /members/REQUEST`: enrols machines that can only make HTTP requests. See [`updraft_http::admission`].

use axum::Extension;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use updraft_protocol::members::Refusal;

use super::{ClientAddr, SharedRepository, error_response, json};

pub(super) async fn handle(
    State(repository): State<SharedRepository>,
    Extension(ClientAddr(client)): Extension<ClientAddr>,
    Path(request): Path<String>,
) -> Response {
    match repository.admit(&request, client).await {
        Ok(response) => json(StatusCode::OK, &response),
        Err(Refusal::NotYet) => error_response(StatusCode::SERVICE_UNAVAILABLE, Refusal::NotYet),
        Err(refused) => error_response(StatusCode::FORBIDDEN, refused),
    }
}
