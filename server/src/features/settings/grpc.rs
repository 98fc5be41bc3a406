//! The gRPC services `Settings` and `Bundle`.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use trefoil_proto::v1;
use trefoil_proto::v1::bundle_server::Bundle;
use trefoil_proto::v1::settings_server::Settings;

use crate::admin::SettingsAdmin;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};
use crate::cluster::Cluster;
use crate::features::diagnosis::admin::metrics_text;

pub(crate) struct SettingsService(pub(crate) Arc<SettingsAdmin>);

pub(crate) struct BundleService(pub(crate) Arc<Cluster>);

type Answer<T> = Result<Response<T>, Status>;

#[apply(service!)]
impl Settings for SettingsService {
    async fn get_settings(&self, request: Request<v1::GetSettingsRequest>) -> Answer<v1::SettingsReport> {
        self.0.report(request.into_inner()).await.map(Response::new)
    }

    async fn change_settings(&self, request: Request<v1::ChangeSettingsRequest>) -> Answer<v1::SettingsChanged> {
        let (call, request) = guard::open(request)?;
        self.0.change(&call, request).await.map(Response::new)
    }
}

#[apply(service!)]
impl Bundle for BundleService {
    async fn get_metrics_text(&self, request: Request<v1::MetricsTextRequest>) -> Answer<v1::MetricsText> {
        metrics_text::of_node(&self.0, request.into_inner().node).await.map(Response::new)
    }
}
