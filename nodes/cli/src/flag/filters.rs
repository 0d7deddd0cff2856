//! The filters of `flag list`, which are those of the console's list.

use clap::{Args, ValueEnum};
use featureops_proto::v1::flag_status::Kind;
use featureops_proto::v1::list_flag_matches_request::Filter;
use featureops_proto::v1::{ListFlagMatchesRequest, ListFlagsResponse};
use featureops_terminal::failure::Failure;
use featureops_terminal::session::Session;
use featureops_text::format::key_of;
use featureops_text::nearest::nearest;

use crate::listing::{MAX_LISTED, read_pages};

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Status {
    Off,
    On,
    Share,
    Targeted,
    RollingOut,
    InExperiment,
    RolledBack,
    Archived,
}

impl Status {
    /// The label, if the node has no filter for it.
    const fn without_filter(self) -> Option<Kind> {
        match self {
            Self::On => Some(Kind::On),
            Self::Share => Some(Kind::Share),
            Self::Targeted => Some(Kind::Targeted),
            _ => None,
        }
    }
}

/// The node may have left names out, so this only offers one that is near.
fn warn_if_unknown(session: &Session, kind: &str, name: Option<&str>, known: &[String]) {
    let unknown = name.filter(|name| !known.iter().any(|other| other == name));
    if let Some(name) = unknown
        && let Some(near) = nearest(name, known.iter().map(String::as_str))
    {
        let warning = format!("Nothing matches the {kind} '{name}'; did you mean '{near}'?");
        session.client.warnings().print(&warning);
    }
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// Include archived flags.
    #[arg(long, conflicts_with_all = ["search", "status", "team", "owner", "tag"])]
    archived: bool,
    /// Only flags that have all of these words in their key, description, owner or tags.
    #[arg(long, value_name = "WORDS")]
    search: Option<String>,
    /// Only flags with this status. `share` is a fixed percentage of all users.
    #[arg(long, value_enum)]
    status: Option<Status>,
    /// Only this team's flags, or with '' those that have none. Repeatable.
    #[arg(long)]
    team: Vec<String>,
    /// Only flags with this owner.
    #[arg(long)]
    owner: Option<String>,
    /// Only flags with this tag.
    #[arg(long)]
    tag: Option<String>,
}

impl ListArgs {
    fn filters(&self) -> ListFlagMatchesRequest {
        let filter = self
            .status
            .map_or(Filter::Unspecified, |status| match status {
                Status::On | Status::Share | Status::Targeted => Filter::Unspecified,
                Status::Off => Filter::Off,
                Status::RollingOut => Filter::RollingOut,
                Status::InExperiment => Filter::InExperiment,
                Status::RolledBack => Filter::Tripped,
                Status::Archived => Filter::Archived,
            });
        ListFlagMatchesRequest {
            query: self.search.clone().unwrap_or_default(),
            filter: filter.into(),
            teams: self.team.clone(),
            owner: self.owner.clone().unwrap_or_default(),
            tag: self.tag.clone().unwrap_or_default(),
            ..Default::default()
        }
    }

    pub fn has_filter(&self) -> bool {
        self.status.is_some() || self.filters() != ListFlagMatchesRequest::default()
    }

    pub async fn fetch(&self, session: &Session) -> Result<ListFlagsResponse, Failure> {
        if !self.has_filter() {
            return super::fetch_all(session, self.archived).await;
        }
        let mut found = read_pages(session, MAX_LISTED, 200, self.filters()).await?;
        if found.flags.is_empty() && !matches!(self.status, Some(Status::Archived)) {
            warn_if_unknown(session, "owner", self.owner.as_deref(), &found.owners);
            warn_if_unknown(session, "tag", self.tag.as_deref(), &found.tags);
        }

        if let Some(kind) = self.status.and_then(Status::without_filter) {
            let rows = crate::status::rows(session).await?;
            let environment = &session.settings.environment;
            found.flags.retain(|flag| {
                let row = rows.get(key_of(&flag.name));
                let labelled = row.filter(|row| !row.served.contains_key(environment));
                let status = labelled.and_then(|row| row.statuses.get(environment));
                status.is_some_and(|status| status.kind() == kind)
            });
        }
        Ok(ListFlagsResponse {
            flags: found.flags,
            next_page_token: found.next_page_token,
        })
    }
}
