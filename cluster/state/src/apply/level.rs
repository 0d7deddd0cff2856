//! The cluster's feature level, and the record of the latest backup.

use featureops_proto::log::{Done, NoteBackup, RaiseLevel, Refusal};
use featureops_proto::timestamp;
use featureops_proto::v1::principal;

use super::{Context, Outcome, invalid, not_permitted, wrong_state};
use crate::State;
use crate::effect::Effect;
use crate::feature_levels::{ROLLING_LEVEL, behind, is_said};
use crate::members::MAX_MEMBERS;
use crate::replay::levels;

/// Bytes of SHA-256.
const SHA256_BYTES: usize = 32;

impl State {
    pub(super) fn raise_level(
        &mut self,
        ctx: &Context,
        c: &RaiseLevel,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let level = c.feature_level;
        let is_automatic = ctx.principal.kind() == principal::Kind::System && level > ROLLING_LEVEL;
        if !is_automatic {
            ctx.require_human("raising the feature level")?;
        }

        if !is_said(c) {
            let message = format!("1 to {MAX_MEMBERS}: what each member said it knows");
            return invalid("members", c.members.len(), message);
        }

        if let Some(member) = behind(c) {
            let message = format!(
                "node {} (release {}) knows feature levels up to {}: upgrade it first",
                member.node, member.release, member.feature_level
            );

            return wrong_state("feature_level", level, message);
        }

        let noted = self
            .members()
            .iter()
            .filter_map(|record| record.member.as_ref());

        let mut unheard =
            noted.filter(|member| c.members.iter().all(|said| said.node != member.node));
        if let Some(member) = unheard.next() {
            let message = format!(
                "node {} is a member and was not asked: try again",
                member.node
            );

            return wrong_state("members", member.node, message);
        }

        if level <= self.feature_level() {
            let detail = format!("at level {} already", self.feature_level());
            return Ok(Outcome {
                detail,
                ..Outcome::from(Done::default())
            });
        }

        let from_level = self.feature_level();
        let mut detail = format!("from {from_level} to {level}");
        if !self.stores_exclusions() && level >= levels::EXCLUSIONS {
            self.adopt_removed_arms();
        }
        if self.feature_level() < levels::SHARED_POSITIONS && level >= levels::SHARED_POSITIONS {
            self.store.drop_unindexed_records();
        }
        self.feature_level = level;
        if level > ROLLING_LEVEL {
            detail += &self.migrate(ctx, from_level, &c.lost_guardrails, effects);
        }

        let done = Done {
            version: u64::from(level),
            took_effect: true,
            ..Done::default()
        };

        Ok(Outcome {
            detail,
            ..Outcome::from(done)
        })
    }

    pub(super) fn note_backup(
        &mut self,
        ctx: &Context,
        c: &NoteBackup,
    ) -> Result<Outcome, Refusal> {
        if ctx.principal.kind() == principal::Kind::Agent {
            let message = "an agent takes no backup; act as human:<id>";
            return not_permitted("principal", ctx.caller(), message);
        }

        if let Some(asked) = &c.streamed {
            let with = |is_included: bool| if is_included { "with" } else { "without" };
            let detail = format!(
                "{} the unit key, {} the history",
                with(asked.with_unit_key == Some(true)),
                with(asked.with_history == Some(true))
            );

            return Ok(Outcome {
                detail,
                ..Outcome::from(Done {
                    took_effect: true,
                    ..Done::default()
                })
            });
        }

        let Some(backup) = &c.backup else {
            return invalid("backup", "", "missing");
        };
        if backup.position == 0 || backup.position >= ctx.position {
            let message = "is of no state that this cluster had: give that of the backup's head";
            return invalid("backup.position", backup.position, message);
        }

        if backup.sha256.len() != SHA256_BYTES {
            let message = format!("{SHA256_BYTES} bytes, as the backup's tail has them");
            return invalid("backup.sha256", backup.sha256.len(), message);
        }

        let mut noted = backup.clone();
        noted.record_time = Some(timestamp(ctx.now_ms));
        noted.recorded_by = Some(ctx.principal.clone());
        let sum = hex::encode(&noted.sha256);
        let detail = format!(
            "at position {}, {} bytes, sha256 {sum}",
            noted.position, noted.bytes
        );

        self.backup = Some(noted);
        let done = Done {
            took_effect: true,
            ..Done::default()
        };

        Ok(Outcome {
            detail,
            ..Outcome::from(done)
        })
    }
}
