//! The stages of a rollout that names none.

use crate::v1::GuardSettings;
use crate::v1::rollout::Stage;

/// The built-in shares, in basis points.
pub const DEFAULT_STAGES: [u32; 5] = [100, 500, 2_500, 5_000, 10_000];

/// The stages that an environment has chosen for rollouts that name none. Empty if it has not.
#[must_use]
pub fn default_stages(settings: &GuardSettings) -> Vec<Stage> {
    let stages = settings.default_stages.iter().flat_map(|all| &all.stages);
    stages
        .map(|stage| Stage {
            basis_points: stage.basis_points,
            seconds: stage.seconds,
            needs_approval: stage.needs_approval,
        })
        .collect()
}

/// The stages of a rollout that names none: the environment's, or else the built-in ones.
#[must_use]
pub fn effective_stages(settings: &GuardSettings) -> Vec<Stage> {
    let chosen = default_stages(settings);
    if !chosen.is_empty() {
        return chosen;
    }
    let stage = |basis_points| Stage {
        basis_points,
        ..Stage::default()
    };
    DEFAULT_STAGES.map(stage).into()
}

/// Stages as people type them: `5,25:2h,100:approve`.
#[must_use]
pub fn stages_option(stages: &[Stage]) -> String {
    let text = |stage: &Stage| {
        let time = match stage.seconds {
            0 => String::new(),
            seconds if seconds % 3_600 == 0 => format!(":{}h", seconds / 3_600),
            seconds if seconds % 60 == 0 => format!(":{}m", seconds / 60),
            seconds => format!(":{seconds}s"),
        };
        let approval = if stage.needs_approval { ":approve" } else { "" };
        format!("{}{time}{approval}", f64::from(stage.basis_points) / 100.0)
    };
    stages.iter().map(text).collect::<Vec<_>>().join(",")
}
