//! The properties that every operation of the API declares, and the macro that declares them.

use updraft_protocol::names::Product;

/// The HTTP method of an operation, and its name, which is the last part of its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    pub method: &'static str,
    pub name: &'static str,
}

/// The way in which a command gets its response while the node is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OfflineSupport {
    /// The command opens the data directory itself.
    AnyNode,
    /// The command opens the data directory itself, if that is a seed's.
    SeedOnly,
    /// Like `SeedOnly`, unless the seed shares a bucket. The command would take the lease, so a script that polls
    /// could keep a standby from taking over.
    SeedWithoutBucket,
    /// The node must run, for this reason.
    Never(&'static str),
}

/// The entry of the audit trail for a change whose handler writes no more detailed one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditEntry {
    pub product: Option<Product>,
    pub text: String,
}

impl AuditEntry {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self { product: None, text: text.into() }
    }

    /// An entry whose text is `action`, followed by the product.
    pub(crate) fn about(action: &str, product: &Product) -> Self {
        Self { product: Some(product.clone()), text: format!("{action} {product}") }
    }
}

/// Generates everything that has one item for each operation. No property has a default.
macro_rules! operations {
    ($(
        $(#[doc = $doc:literal])+
        $method:ident $name:ident: $variant:ident($request:ty) -> $response:ty {
            permission: $permission:expr,
            offline: $offline:expr,
            audit: $audit:expr,
        }
    )+) => {
        /// The request of any operation.
        #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum ApiRequest {
            $($(#[doc = $doc])+ $variant($request),)+
        }

        /// The response of any operation.
        #[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
        #[serde(untagged)]
        pub enum ApiResponse {
            $($variant(Box<$response>),)+
        }

        /// The routes of all operations.
        pub const ROUTES: &[Route] = &[$(Route { method: stringify!($method), name: stringify!($name) },)+];

        /// The node's side of the API. A value serves one request.
        pub trait OperationHandler {
            $($(#[doc = $doc])+
            fn $name(self, request: $request) -> impl Future<Output = Result<$response, ErrorBody>> + Send;)+
        }

        $(impl Operation for $request {
            type Response = $response;
        }

        impl From<$request> for ApiRequest {
            fn from(request: $request) -> Self {
                Self::$variant(request)
            }
        })+

        impl ApiRequest {
            pub fn route(&self) -> Route {
                match self {
                    $(Self::$variant(_) => Route { method: stringify!($method), name: stringify!($name) },)+
                }
            }

            pub fn offline_support(&self) -> OfflineSupport {
                match self {
                    $(Self::$variant(_) => $offline,)+
                }
            }

            /// The permission that the caller needs.
            pub fn permission(&self) -> Permission {
                match self {
                    $(Self::$variant(request) => {
                        let permission: fn(&$request) -> Permission = $permission;
                        permission(request)
                    })+
                }
            }

            /// The entry for the audit trail. `None` if the request changes nothing.
            pub fn audit_entry(&self) -> Option<AuditEntry> {
                match self {
                    $(Self::$variant(request) => {
                        let entry: fn(&$request) -> Option<AuditEntry> = $audit;
                        entry(request)
                    })+
                }
            }

            /// Calls the method of `handler` for this operation.
            pub fn pass_to(
                self,
                handler: impl OperationHandler + Send + 'static,
            ) -> futures::future::BoxFuture<'static, Result<ApiResponse, ErrorBody>> {
                match self {
                    $(Self::$variant(request) => Box::pin(async move {
                        handler.$name(request).await.map(Box::new).map(ApiResponse::$variant)
                    }),)+
                }
            }
        }

        /// The description, request schema and response schema of each operation, in the order of [`ROUTES`].
        #[cfg(test)]
        pub(crate) fn describe(generator: &mut schemars::SchemaGenerator) -> Vec<(&'static str, [schemars::Schema; 2])> {
            vec![$((concat!($($doc),+), [generator.subschema_for::<$request>(), generator.subschema_for::<$response>()]),)+]
        }
    };
}

pub(crate) use operations;
