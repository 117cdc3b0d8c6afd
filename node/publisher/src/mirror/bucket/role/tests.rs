use reqwest::StatusCode;
use updraft_test_support::object_store::FakeRoleService;

use super::*;

const HOUR_S: i64 = 3_600;

async fn service() -> FakeRoleService {
    let service = FakeRoleService::start().await;
    service.state().expires = HOUR_S;
    service
}

/// The role of a process with these variables, on an instance whose metadata service is `service`.
fn role(service: &FakeRoleService, variables: &[(&str, &str)]) -> RoleCredentials {
    let url = service.url();
    let all = [variables, &[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &url)]].concat();
    let variable = |name: &str| all.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
    RoleCredentials::new(&variable, "eu-central-1")
}

async fn key(role: &RoleCredentials, now: i64) -> Result<String, String> {
    let found = role.get(now).await?;
    assert_eq!((found.secret(), found.token()), ("a/b", Some("c+d=")));
    Ok(found.key().to_owned())
}

#[tokio::test]
async fn an_instance_role_is_cached_and_refreshed_before_it_expires() {
    let service = service().await;
    let role = role(&service, &[]);
    let (first, second) = tokio::join!(key(&role, 0), key(&role, MAX_REFRESH_S - 1));
    assert_eq!((first.as_deref(), second.as_deref()), (Ok("key-1"), Ok("key-1")));
    assert_eq!(key(&role, HOUR_S - 60).await.as_deref(), Ok("key-2"));
    assert_eq!(key(&role, HOUR_S - 30).await.as_deref(), Ok("key-3"), "half of the remaining time is over");
    assert_eq!(key(&role, 0).await.as_deref(), Ok("key-4"), "the clock was set back");
}

#[tokio::test]
async fn old_credentials_serve_during_an_outage_until_they_expire() {
    let service = service().await;
    let role = role(&service, &[]);
    key(&role, 0).await.expect("issued");
    service.state().fault = Some((StatusCode::SERVICE_UNAVAILABLE, String::new()));
    assert_eq!(key(&role, HOUR_S - 60).await.as_deref(), Ok("key-1"));
    key(&role, HOUR_S).await.expect_err("they have expired");
    service.state().fault = None;
    assert_eq!(key(&role, HOUR_S).await.as_deref(), Ok("key-2"));
}

#[tokio::test]
async fn a_web_identity_and_a_container_show_the_current_token_and_never_use_the_instance_role() {
    let scratch = tempfile::tempdir().expect("a directory");
    let service = service().await;
    let file = scratch.path().join("token");
    let url = service.url();
    let path = file.to_str().expect("UTF-8");
    let agent = format!("{url}container");
    for variables in [
        [
            ("AWS_WEB_IDENTITY_TOKEN_FILE", path),
            ("AWS_ROLE_ARN", FakeRoleService::ROLE),
            ("AWS_ENDPOINT_URL_STS", &url),
        ],
        [
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", path),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "outdated"),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &agent),
        ],
    ] {
        let role = role(&service, &variables);
        for (now, token) in [(0, "a+b&c"), (2 * HOUR_S, "rotated")] {
            token.clone_into(&mut service.state().token);
            std::fs::write(&file, "wrong").expect("writable");
            let error = key(&role, now).await.expect_err("the token is wrong");
            assert!(error.contains("AccessDenied"), "{error}");
            std::fs::write(&file, format!("{token}\n")).expect("writable");
            key(&role, now).await.expect("issued");
        }
    }
}

#[tokio::test]
async fn a_relative_address_belongs_to_the_agent_of_ecs() {
    let role = role(&service().await, &[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/credentials/7")]);
    assert!(
        matches!(role.source, CredentialSource::Container { url, .. } if url == "http://169.254.170.2/v2/credentials/7")
    );
}

#[tokio::test]
async fn the_metadata_service_can_be_disabled() {
    let service = service().await;
    key(&role(&service, &[("AWS_EC2_METADATA_DISABLED", "True")]), 0).await.expect_err("disabled");
    assert_eq!(service.state().issued, 0);
}

#[tokio::test]
async fn a_bad_response_is_an_error_without_its_body() {
    let service = service().await;
    let agent = format!("{}container", service.url());
    let incomplete = r#"{"AccessKeyId": "a", "SecretAccessKey": "hush", "Token": "c", "Expiration": "soon"}"#;
    for body in ["", "[]", "<AccessKeyId>hush", incomplete, &"hush".repeat(100_000)] {
        for (status, variables) in [StatusCode::OK, StatusCode::NOT_FOUND]
            .into_iter()
            .flat_map(|status| [(status, vec![]), (status, vec![("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent)])])
        {
            service.state().fault = Some((status, body.to_owned()));
            let error = key(&role(&service, &variables), 0).await.expect_err("no credentials");
            assert!(!error.contains("hush"), "{error}");
        }
    }
}

#[tokio::test]
async fn a_service_that_hangs_times_out() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    key(&role(&service().await, &[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &url)]), 0).await.expect_err("no response");
}
