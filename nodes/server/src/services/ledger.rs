//! The ledger's series and samples, read; and units, erased.

use std::sync::Arc;

use featureops_api::rpc::ledger_service_server::LedgerService;
use featureops_core::ingest::fixed_point::one;
use featureops_core::request::{Reply, name, unit_id};
use featureops_core::sent::sent;
use featureops_core::{Write, refusal, request};
use featureops_proto::internal::names;
use featureops_proto::log::{self, Done, entry};
use featureops_proto::v1::get_experiment_series_request::Resolution;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::{
    EraseUnitRequest, EraseUnitResponse, ExperimentSample, ExperimentSeries,
    GetExperimentSampleRequest, GetExperimentSeriesRequest, MetricInput, Role, SampleArm,
    SampleGroup, SeriesArm, SeriesCell, SeriesPeriod,
};
use featureops_proto::{Collection, timestamp, timestamp_if_set};
use featureops_serving::host::Host;
use featureops_state::{Group, NamedUsers, PeriodView, SeriesView, State};
use featureops_values::UnitId;
use tonic::{Request, Response, Status};

/// The maximum and default number of groups per response.
const GROUPS_MAX: u32 = 1_000;
const GROUPS_DEFAULT: u32 = 100;
/// Flags that an answer names.
const NAMED_MAX: usize = 16;

/// The service.
pub struct Ledgers(pub Arc<Host>);

#[tonic::async_trait]
impl LedgerService for Ledgers {
    async fn get_experiment_series(
        &self,
        request: Request<GetExperimentSeriesRequest>,
    ) -> Reply<ExperimentSeries> {
        let request = request.into_inner();
        let name = name(&request.name, Collection::Experiments, "name")?;
        let Ok(resolution) = Resolution::try_from(request.resolution) else {
            let hint = "is not a valid resolution; send MINUTES or HOURS";
            return Err(refusal::invalid("resolution", request.resolution, hint));
        };

        let hours = resolution == Resolution::Hours;
        let (view, log_time_ms) = self
            .0
            .replica
            .read(|state| {
                Some((
                    state.series(name.environment, name.id, hours)?,
                    state.log_time_ms(),
                ))
            })
            .ok_or_else(|| refusal::not_found("name", &request.name))?;

        let metric = chosen(&view, &request.metric, hours)?;
        let replaced = |state: &State| {
            state.replaced_since_ms(
                name.environment,
                state.metric(name.environment, &metric.metric)?.event_name(),
            )
        };

        let experiment = |state: &State| state.experiment(name.environment, name.id);
        let experiment = self.0.replica.read(experiment).unwrap_or_default();
        Ok(Response::new(ExperimentSeries {
            excluded_segments: experiment.excluded_segments,
            lacks_replaced_events: self.0.replica.read(replaced).is_some(),
            metric: metric.metric.clone(),
            resolution: if hours {
                Resolution::Hours
            } else {
                Resolution::Minutes
            }
            .into(),
            periods: view
                .periods
                .iter()
                .map(|period| period_of(period, metric))
                .collect(),
            log_time: timestamp_if_set(log_time_ms),
            variants: view.variants,
            name: request.name,
        }))
    }

    async fn get_experiment_sample(
        &self,
        request: Request<GetExperimentSampleRequest>,
    ) -> Reply<ExperimentSample> {
        let request = request.into_inner();
        let name = name(&request.name, Collection::Experiments, "name")?;
        if request.groups > GROUPS_MAX {
            let hint = format!("groups, at most {GROUPS_MAX}: ask for fewer");
            return Err(refusal::invalid("groups", request.groups, hint));
        }

        let most = if request.groups == 0 {
            GROUPS_DEFAULT
        } else {
            request.groups
        } as usize;

        // This scans tens of thousands of units, so do it outside the lock that apply needs.
        let replica = self.0.replica.clone();
        let environment = name.environment.to_owned();
        let id = name.id.to_owned();
        let view = self
            .0
            .beside(move || replica.copy().sample(&environment, &id, most))
            .await?;

        let view = view.ok_or_else(|| refusal::not_found("name", &request.name))?;
        if view.dimensions.is_empty() {
            let hint = "declares no dimensions, so it has no sample; set them when an experiment is created";
            return Err(refusal::invalid("name", &request.name, hint));
        }

        let scales: Vec<u32> = view.slots.iter().map(|(_, scale)| *scale).collect();
        Ok(Response::new(ExperimentSample {
            name: request.name,
            dimensions: view.dimensions,
            variants: view.variants,
            metrics: view.slots.into_iter().map(|(metric, _)| metric).collect(),
            status: Some(view.status),
            groups: view
                .groups
                .into_iter()
                .map(|group| group_of(group, &scales))
                .collect(),
        }))
    }

    async fn erase_unit(&self, request: Request<EraseUnitRequest>) -> Reply<EraseUnitResponse> {
        let (from, request) = sent(request);
        if request.parent != names::EVERY_ENVIRONMENT {
            super::parent(&request.parent)?;
        }

        let id = unit_id("unit", &request.unit)?;
        featureops_core::names::check_attribute(&self.0, &request.parent, &request.attribute).await;

        let key = self.0.unit_key()?;
        let erase = log::EraseUnit {
            parent: request.parent,
            unit_key_id: key.id(),
            unit_hash: match request.attribute.as_str() {
                "" => key.hash(id),
                attribute => key.hash_attribute(attribute, id),
            },
            batch: request.batch,
            batch_size: request.batch_size,
            key_digests: Vec::new(),
        };

        // Use only eight bits of the unit's hash, as the state machine does.
        let from = from.with(&log::EraseUnit {
            unit_hash: erase.unit_hash & 0xff,
            ..erase.clone()
        });

        let command = entry::Command::EraseUnit(erase.clone());
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        let unit = &request.unit;
        let read = |state: &State, done: &Done| {
            let answer = answer_of(state, done.erased.as_ref()?, unit);
            Some((answer, named_users(state, &erase, key)))
        };
        let (mut answer, named) = self.0.write(write, read).await?;
        if named.digests.is_empty() {
            return Ok(Response::new(answer));
        }

        // Only the erasure has told which devices were the user's, so the definitions that name them take a second command.
        let command = entry::Command::EraseUnit(log::EraseUnit {
            parent: erase.parent.clone(),
            key_digests: named.digests.clone(),
            ..log::EraseUnit::default()
        });
        let entry = log::Entry {
            command: Some(command.clone()),
            ..log::Entry::default()
        };
        if !self.0.replica.read(|state| state.can_store(&entry)) {
            answer.stays_until.push(
                "the user's key remains in overrides, conditions and change requests until the cluster's upgrade is finished; erase the user again then"
                    .to_owned(),
            );
            return Ok(Response::new(answer));
        }

        if !request.validate_only {
            let write = Write::new(&from, "", false, command);
            Box::pin(self.0.write(write, |_, _| Some(()))).await?;
        }
        answer.definitions = u32::try_from(named.definition_count()).unwrap_or(u32::MAX);
        answer.change_requests = u32::try_from(named.request_count()).unwrap_or(u32::MAX);
        Ok(Response::new(answer))
    }
}

/// The metric that is asked for.
fn chosen<'v>(view: &'v SeriesView, asked: &str, hours: bool) -> Result<&'v MetricInput, Status> {
    let wanted = |input: &&MetricInput| {
        if asked.is_empty() {
            input.role() == Role::Primary
        } else {
            input.metric == asked
        }
    };

    let Some(metric) = view.metrics.iter().find(wanted) else {
        let keys: Vec<&str> = view
            .metrics
            .iter()
            .map(|input| input.metric.as_str())
            .collect();

        let hint = format!(
            "is not a metric of the experiment; it has {}",
            keys.join(", ")
        );

        return Err(refusal::invalid("metric", asked, hint));
    };

    if hours && !matches!(metric.role(), Role::Primary | Role::Guardrail) {
        let hint = "is a secondary metric and has no hourly data; request minutes";
        return Err(refusal::invalid("metric", asked, hint));
    }

    Ok(metric)
}

fn period_of(period: &PeriodView, metric: &MetricInput) -> SeriesPeriod {
    let cell = |arm: usize, slot: u32, scale: u32| {
        let mut cells = period.cells.iter();
        let found = cells
            .find(|(a, cell_slot, _)| (*a as usize, *cell_slot) == (arm, slot))
            .map(|(_, _, cell)| *cell);
        let cell = found.unwrap_or_default();
        let unit = one(scale);
        SeriesCell {
            events: cell.events,
            sum: cell.sum as f64 / unit,
            squares: cell.squares as f64 / (unit * unit),
            converted_units: cell.converted,
            late_events: cell.late,
        }
    };

    let arms = period
        .units
        .iter()
        .enumerate()
        .map(|(arm, (fresh, late))| SeriesArm {
            new_units: *fresh,
            late_units: *late,
            metric: Some(cell(arm, metric.slot, metric.decimal_scale)),
            denominator: (metric.kind() == Kind::Ratio).then(|| {
                cell(
                    arm,
                    metric.denominator_slot,
                    metric.denominator_decimal_scale,
                )
            }),
        });

    SeriesPeriod {
        arms: arms.collect(),
        start: Some(timestamp(i64::from(period.start_minute) * 60_000)),
    }
}

fn group_of(group: Group, scales: &[u32]) -> SampleGroup {
    let arm = |(units, sums): (u64, Vec<i128>)| SampleArm {
        units,
        totals: sums
            .iter()
            .zip(scales)
            .map(|(sum, scale)| *sum as f64 / one(*scale))
            .collect(),
    };
    SampleGroup {
        other: group.values.is_none() && !group.unknown,
        unknown: group.unknown,
        values: group.values.unwrap_or_default(),
        arms: group.arms.into_iter().map(arm).collect(),
    }
}

/// What names a user who has just been erased, or their devices, which were erased at the same time.
fn named_users(
    state: &State,
    erase: &log::EraseUnit,
    key: &featureops_evaluation::UnitKey,
) -> NamedUsers {
    state.named_users(&|environment, user| {
        let is_covered = erase.parent == names::EVERY_ENVIRONMENT
            || erase.parent.strip_prefix(names::ENVIRONMENTS) == Some(environment);
        let id = UnitId::of_text(user).ok();
        let erased_ms = id.and_then(|id| state.erased_ms(environment, key.hash(id)));
        is_covered
            && erased_ms.is_some()
            && erased_ms == state.erased_ms(environment, erase.unit_hash)
    })
}

/// Reports what was erased, and what remains until when.
fn answer_of(state: &State, erased: &log::UnitErased, unit: &str) -> EraseUnitResponse {
    let mut stays_until = vec![
        "merged sums, the sums of an account or a shared device, time series, event counters and recorded decisions remain; they do not identify users"
            .to_owned(),
        "log templates from telemetry remain for 3 hours, and in incidents; they keep words such as names, but no numbers, \
         email addresses or values of fields like password= and user="
            .to_owned(),
        "a key remains in JsonLogic, in reasons and comments, and in the record of an applied flags file that names it"
            .to_owned(),
        "the audit log cannot be edited, so a key that a rule, an override, a reason or a comment has named remains in its last 100,000 \
         records, and in its exports"
            .to_owned(),
        "the user's data remains in the log until it is purged, and in snapshots until the next one; \
         featureops doctor shows each node's progress"
            .to_owned(),
    ];

    stays_until.push(match state.export_erasures() {
        Some(_) => "the warehouse export's files are being rewritten; 'featureops connector list' shows when that is \
                    done. Existing backups, and what was copied or loaded from the export, remain until you delete them",
        None => "existing backups and exports remain until you delete them",
    }.to_owned());

    if erased.history {
        stays_until.push(
            "the history's files are being rewritten; 'featureops history status' shows when that is done"
                .to_owned(),
        );
    }

    let naming = state.definitions_that_name(unit, NAMED_MAX);
    if !naming.is_empty() {
        stays_until.push(format!(
            "these definitions have the key in a condition that may mean something else, until you remove it there; flags \
             also keep it in their history for 100 versions: {}",
            naming.join(", ")
        ));
    }

    EraseUnitResponse {
        experiments: erased.experiments,
        stays: erased.stays,
        sums: erased.sums,
        marks: erased.marks,
        sampled: erased.sampled,
        waiting: erased.waiting,
        segments: erased.segments,
        position: request::position(erased.position),
        stays_until,
        history: erased.history,
        definitions: 0,
        change_requests: 0,
    }
}
