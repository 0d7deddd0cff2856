//! The memory and variation services.

use std::sync::Arc;

use featureops_api::rpc::memory_service_server::MemoryService;
use featureops_api::rpc::variation_service_server::VariationService;
use featureops_automation::memory;
use featureops_automation::memory::{imports, proposals, search};
use featureops_core::Write;
use featureops_core::access::grant::granted;
use featureops_core::consequences::foresee;
use featureops_core::request::Reply;
use featureops_core::sent::sent;
use featureops_memory::entry::check_import;
use featureops_memory::stats::stats;
use featureops_proto::v1::{
    DeleteMemoryImportRequest, DesignExperimentRequest, FindSimilarExperimentsRequest,
    GenerateVariationsRequest, GetMemoryStatsRequest, GoalDesign, ImportMemoryRequest,
    MemoryImport, MemoryMatches, MemorySource, MemoryStats, Principal, SearchMemoryRequest,
    VariationSet,
};
use featureops_serving::host::Host;
use featureops_state::consequences::{Finding, Kind};
use featureops_state::store::{delete_record, put_record, record_name};
use tonic::{Request, Response, Status};

use crate::services::scoped;

pub struct Memories(pub Arc<Host>);

impl Memories {
    fn check_metric(&self, parent: &str, metric: &str) {
        let kind = featureops_state::consequences::NameKind::Metric;
        featureops_core::names::check_slip(&self.0, parent, kind, metric);
    }
}

fn import_name(name: &str) -> Result<(&str, &str), Status> {
    scoped::<MemoryImport>(name, "must start with environments/{environment}/")
}

fn source(environment: &str, id: &str, import: &MemoryImport) -> MemorySource {
    let name = record_name::<MemoryImport>(environment, id);
    MemorySource {
        name,
        experiments: import.entries.len() as u32,
        benchmark: import.benchmark,
        overlap: None,
    }
}

impl Memories {
    /// Who reads a proposal. Anonymous viewers, who cannot accept one, are all the same reader.
    fn reader<T>(&self, request: &Request<T>) -> Principal {
        let grant = granted(request.extensions());
        self.0
            .principal_of(grant, request.metadata())
            .unwrap_or_default()
    }
}

#[tonic::async_trait]
impl MemoryService for Memories {
    async fn search_memory(&self, request: Request<SearchMemoryRequest>) -> Reply<MemoryMatches> {
        self.check_metric(&request.get_ref().parent, &request.get_ref().metric);
        search::search(&self.0, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn find_similar_experiments(
        &self,
        request: Request<FindSimilarExperimentsRequest>,
    ) -> Reply<MemoryMatches> {
        self.check_metric(&request.get_ref().parent, &request.get_ref().metric);
        search::similar(&self.0, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn get_memory_stats(
        &self,
        request: Request<GetMemoryStatsRequest>,
    ) -> Reply<MemoryStats> {
        self.check_metric(&request.get_ref().parent, &request.get_ref().metric);
        let request = request.into_inner();
        let environment = super::parent(&request.parent)?.to_owned();
        let memory = memory::current(&self.0, &environment).await?;
        let run = move |host: &Host| {
            let state = host.replica.copy();
            let mut imports = Vec::new();
            let mut benchmarks = Vec::new();
            for import in state.stored_in::<MemoryImport>(&environment, "") {
                imports.push(source(&environment, &import.id, &import.value));
                benchmarks.extend(
                    import
                        .value
                        .benchmark
                        .then_some((import.id, import.value.entries)),
                );
            }

            Ok(MemoryStats {
                imports,
                ..stats(&memory, &request.metric, benchmarks)
            })
        };

        super::report(&self.0, run).await
    }

    async fn import_memory(&self, request: Request<ImportMemoryRequest>) -> Reply<MemorySource> {
        let (from, request) = sent(request);
        let (environment, id) = import_name(&request.name)?;
        check_import(&request.entries).map_err(memory::invalid)?;
        let import = MemoryImport {
            entries: request.entries,
            benchmark: request.benchmark,
        };
        let command = put_record(environment, id, &import, "");
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        let stored = source(environment, id, &import);

        let name = request.name.clone();
        let compare = move |host: &Host| {
            let (environment, id) = import_name(&name)?;
            Ok(imports::overlap(
                &host.replica.copy(),
                environment,
                id,
                import,
            ))
        };
        let overlap = super::report(&self.0, compare).await?.into_inner();
        let loss = featureops_text::internal::overlap::loss(&overlap);
        foresee(loss.map(|sentence| Finding {
            subject: request.name.clone(),
            flag: String::new(),
            kind: Kind::ResultsRemoved { sentence },
        }));

        let stored = self.0.write(write, |_, _| Some(stored.clone())).await?;
        Ok(Response::new(MemorySource {
            overlap: Some(overlap),
            ..stored
        }))
    }

    async fn delete_memory_import(
        &self,
        request: Request<DeleteMemoryImportRequest>,
    ) -> Reply<MemorySource> {
        let (from, request) = sent(request);
        let (environment, id) = import_name(&request.name)?;
        let command = delete_record::<MemoryImport>(environment, id, "");
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        self.0
            .write(write, |_, _| {
                Some(source(environment, id, &MemoryImport::default()))
            })
            .await
            .map(Response::new)
    }

    async fn design_experiment(
        &self,
        request: Request<DesignExperimentRequest>,
    ) -> Reply<GoalDesign> {
        self.check_metric(&request.get_ref().parent, &request.get_ref().metric);
        let reader = self.reader(&request);
        Box::pin(proposals::design(&self.0, &reader, request.into_inner()))
            .await
            .map(Response::new)
    }
}

#[tonic::async_trait]
impl VariationService for Memories {
    async fn generate_variations(
        &self,
        request: Request<GenerateVariationsRequest>,
    ) -> Reply<VariationSet> {
        let reader = self.reader(&request);
        Box::pin(proposals::variations(
            &self.0,
            &reader,
            request.into_inner(),
        ))
        .await
        .map(Response::new)
    }
}
