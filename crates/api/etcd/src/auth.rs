//! The Auth service. Authentication is always disabled, without users and roles: client
//! certificates control access.

use pontoon_grpc::{Code, GrpcCall, GrpcStatus, HttpResponse, error_response, unary};

use crate::proto::{AuthStatusResponse, EmptyMessage, HeaderResponse};
use crate::server::{EtcdServer, method_name};
use crate::status::AUTH_NOT_ENABLED;

impl EtcdServer {
    pub(crate) async fn auth(self, call: GrpcCall) -> HttpResponse {
        match method_name(&call) {
            "AuthStatus" => unary(call, |_: EmptyMessage| self.auth_status()).await,
            "Authenticate" => error_response(&AUTH_NOT_ENABLED),
            // It is disabled already.
            "AuthDisable" => unary(call, |_: EmptyMessage| self.auth_disable()).await,
            _ => error_response(&GrpcStatus::new(
                Code::Unimplemented,
                "users and roles are not supported; clients are authenticated by certificates",
            )),
        }
    }

    async fn auth_status(&self) -> Result<AuthStatusResponse, GrpcStatus> {
        // etcd counts changes of users and roles from 1.
        let auth_revision = 1;
        Ok(AuthStatusResponse { header: self.current_header(), enabled: false, auth_revision })
    }

    async fn auth_disable(&self) -> Result<HeaderResponse, GrpcStatus> {
        Ok(HeaderResponse { header: self.current_header() })
    }
}
