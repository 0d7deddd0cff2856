//! The filters of `flag list`, which are those of the console's list.

use clap::{Args, ValueEnum};
use featureops_proto::v1::list_flag_matches_request::Filter;
use featureops_proto::v1::{ListFlagMatchesRequest, ListFlagsResponse};
use featureops_terminal::failure::Failure;
use featureops_terminal::session::Session;

use crate::listing::{MAX_LISTED, read_pages};

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Status {
    Off,
    RollingOut,
    InExperiment,
    RolledBack,
    Archived,
}

#[derive(Debug, Args)]
pub struct ListArgs {
    /// Include archived flags.
    #[arg(long, conflicts_with_all = ["search", "status", "team", "owner", "tag"])]
    archived: bool,
    /// Only flags that have all of these words in their key, description, owner or tags.
    #[arg(long, value_name = "WORDS")]
    search: Option<String>,
    /// Only flags in this state.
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
        self.filters() != ListFlagMatchesRequest::default()
    }

    pub async fn fetch(&self, session: &Session) -> Result<ListFlagsResponse, Failure> {
        if !self.has_filter() {
            return super::fetch_all(session, self.archived).await;
        }
        let found = read_pages(session, MAX_LISTED, 200, self.filters()).await?;
        Ok(ListFlagsResponse {
            flags: found.flags,
            next_page_token: found.next_page_token,
        })
    }
}
