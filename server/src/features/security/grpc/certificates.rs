//! The gRPC service `Certificates`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_meta::metadata::{Object, Right};
use trefoil_proto::v1;
use trefoil_proto::v1::certificates_server::Certificates;

use crate::admin::CertificateAdmin;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};
use crate::net::remote::Remote;

pub(crate) struct CertificatesService(pub(crate) Arc<CertificateAdmin>);

type Changed = Result<Response<v1::CertificateChanged>, Status>;

#[apply(service!)]
impl Certificates for CertificatesService {
    async fn list_certificates(
        &self,
        request: Request<v1::ListCertificatesRequest>,
    ) -> Result<Response<v1::ListCertificatesResponse>, Status> {
        let (call, _) = guard::open(request)?;
        call.require_to_view(Right::Admin, Object::Cluster)?;
        Ok(Response::new(self.0.list().await))
    }

    async fn revoke_certificate(&self, request: Request<v1::RevokeCertificateRequest>) -> Changed {
        let lease = Remote::of(&request).lease;
        let (call, request) = guard::open(request)?;
        self.0.revoke(&call, lease.as_ref().map(|lease| &lease.certificate), request).await.map(Response::new)
    }

    async fn reinstate_certificate(&self, request: Request<v1::ReinstateCertificateRequest>) -> Changed {
        let (call, request) = guard::open(request)?;
        self.0.reinstate(&call, request).await.map(Response::new)
    }
}
