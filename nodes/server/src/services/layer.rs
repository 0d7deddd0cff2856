//! Layers and holdouts: read, listed, set, deleted.

use std::sync::Arc;

use featureops_api::rpc::layer_service_server::LayerService;
use featureops_core::definition::{holdout as holdout_definition, layer as definition};
use featureops_core::page::Page;
use featureops_core::request::{Reply, name, required};
use featureops_core::sent::sent;
use featureops_core::{Write, refusal};
use featureops_proto::log::{self, entry};
use featureops_proto::v1::{
    DeleteHoldoutRequest, DeleteHoldoutResponse, DeleteLayerRequest, DeleteLayerResponse,
    GetHoldoutRequest, GetLayerRequest, Holdout, Layer, ListHoldoutsRequest, ListHoldoutsResponse,
    ListLayersRequest, ListLayersResponse, SetHoldoutRequest, SetLayerRequest,
};
use featureops_proto::{Collection, id_of};
use featureops_serving::host::Host;
use featureops_state::State;
use tonic::{Request, Response};

use crate::services::sight::Sight;
use crate::services::{get, written};

/// The service.
pub struct Layers(pub Arc<Host>);

#[tonic::async_trait]
impl LayerService for Layers {
    async fn get_layer(&self, request: Request<GetLayerRequest>) -> Reply<Layer> {
        let sight = Sight::of(request.extensions());
        let text = &request.get_ref().name;
        let wanted = name(text, Collection::Layers, "name")?;
        let found = self.0.replica.read(|state| {
            let layer = state.layer(wanted.environment, wanted.id)?;
            let private = sight.private_layers(state, wanted.environment);
            (!private.contains(&layer.name)).then(|| sight.layer(state, layer))
        });
        found
            .map(Response::new)
            .ok_or_else(|| refusal::not_found("name", text))
    }

    async fn list_layers(&self, request: Request<ListLayersRequest>) -> Reply<ListLayersResponse> {
        let (_, extensions, request) = request.into_parts();
        let sight = Sight::of(&extensions);
        let environment = super::parent(&request.parent)?;
        let page = Page::of(
            request.page_size,
            &request.page_token,
            &["layers", environment],
        )?;

        let read = |after: &str, limit| {
            self.0.replica.read(|state| {
                let listed = state.layers(environment, after, limit).into_iter();
                Vec::from_iter(listed.map(|layer| sight.layer(state, layer)))
            })
        };

        let private = self
            .0
            .replica
            .read(|state| sight.private_layers(state, environment));
        let (layers, next_page_token) = page.read_where(
            read,
            |layer| id_of(&layer.name, Collection::Layers).to_owned(),
            |layer| !private.contains(&layer.name),
        );
        Ok(Response::new(ListLayersResponse {
            layers,
            next_page_token,
        }))
    }

    async fn set_layer(&self, request: Request<SetLayerRequest>) -> Reply<Layer> {
        let (from, request) = sent(request);
        let layer = required(request.layer, "layer")?;
        name(&layer.name, Collection::Layers, "layer.name")?;
        let layer = definition(layer);
        let command = entry::Command::SetLayer(log::SetLayer {
            layer: Some(layer),
            etag: request.etag,
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, written(Collection::Layers, State::layer))
            .await
            .map(Response::new)
    }

    async fn delete_layer(
        &self,
        request: Request<DeleteLayerRequest>,
    ) -> Reply<DeleteLayerResponse> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Layers, "name")?;
        let command = entry::Command::DeleteLayer(log::DeleteLayer {
            name: request.name,
            etag: request.etag,
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |_, _| Some(DeleteLayerResponse {}))
            .await
            .map(Response::new)
    }

    async fn get_holdout(&self, request: Request<GetHoldoutRequest>) -> Reply<Holdout> {
        let sight = Sight::of(request.extensions());
        let found = get(
            &self.0,
            &request.get_ref().name,
            Collection::Holdouts,
            State::holdout,
        )?;
        Ok(found.map(|holdout| self.0.replica.read(|state| sight.holdout(state, holdout))))
    }

    async fn list_holdouts(
        &self,
        request: Request<ListHoldoutsRequest>,
    ) -> Reply<ListHoldoutsResponse> {
        let (_, extensions, request) = request.into_parts();
        let sight = Sight::of(&extensions);
        let environment = super::parent(&request.parent)?;
        let page = Page::of(
            request.page_size,
            &request.page_token,
            &["holdouts", environment],
        )?;

        let read = |after: &str, limit| {
            self.0.replica.read(|state| {
                let listed = state.holdouts(environment, after, limit).into_iter();
                Vec::from_iter(listed.map(|holdout| sight.holdout(state, holdout)))
            })
        };

        let (holdouts, next_page_token) = page.read(read, |holdout| {
            id_of(&holdout.name, Collection::Holdouts).to_owned()
        });
        Ok(Response::new(ListHoldoutsResponse {
            holdouts,
            next_page_token,
        }))
    }

    async fn set_holdout(&self, request: Request<SetHoldoutRequest>) -> Reply<Holdout> {
        let (from, request) = sent(request);
        let holdout = required(request.holdout, "holdout")?;
        name(&holdout.name, Collection::Holdouts, "holdout.name")?;
        let holdout = holdout_definition(holdout);
        let command = entry::Command::SetHoldout(log::SetHoldout {
            holdout: Some(holdout),
            etag: request.etag,
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, written(Collection::Holdouts, State::holdout))
            .await
            .map(Response::new)
    }

    async fn delete_holdout(
        &self,
        request: Request<DeleteHoldoutRequest>,
    ) -> Reply<DeleteHoldoutResponse> {
        let (from, request) = sent(request);
        name(&request.name, Collection::Holdouts, "name")?;
        let command = entry::Command::DeleteHoldout(log::DeleteHoldout {
            name: request.name,
            etag: request.etag,
        });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |_, _| Some(DeleteHoldoutResponse {}))
            .await
            .map(Response::new)
    }
}
