//! Calls that list and revoke certificates. They need the admin right, and are never retried.

use trefoil_proto::MESSAGE_BYTES_MAX;
use trefoil_proto::v1::certificate_name::Name;
use trefoil_proto::v1::certificates_client::CertificatesClient;
use trefoil_proto::v1::{
    CertificateChanged, CertificateName, ListCertificatesRequest, ListCertificatesResponse,
    ReinstateCertificateRequest, RevokeCertificateRequest,
};

use crate::admin::general::{answer, request};
use crate::client::Client;
use crate::error::Result;

impl Client {
    /// Lists the revoked certificates, and those that the nodes have seen since they started.
    pub async fn certificates(&self) -> Result<ListCertificatesResponse> {
        let mut client =
            CertificatesClient::new(self.any_channel().await?).max_decoding_message_size(MESSAGE_BYTES_MAX);
        answer(client.list_certificates(request(ListCertificatesRequest {})).await)
    }

    /// Makes all nodes refuse a certificate and close its connections. `force` allows revoking a certificate that a
    /// member may be using, or a serial number or role that the nodes do not know.
    pub async fn revoke_certificate(&self, name: Name, force: bool) -> Result<CertificateChanged> {
        let message = RevokeCertificateRequest { name: Some(CertificateName { name: Some(name) }), force };
        answer(CertificatesClient::new(self.any_channel().await?).revoke_certificate(request(message)).await)
    }

    /// Takes back a revocation.
    pub async fn reinstate_certificate(&self, name: Name) -> Result<CertificateChanged> {
        let message = ReinstateCertificateRequest { name: Some(CertificateName { name: Some(name) }) };
        let mut client = CertificatesClient::new(self.any_channel().await?);
        answer(client.reinstate_certificate(request(message)).await)
    }
}
