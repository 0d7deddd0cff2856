//! Converts Raft messages to and from protobuf. Every field from a peer is validated.

use std::io;

use featureops_proto::peer::{
    self, AppendRequest, AppendResponse, Ballot, LogEntry as WireEntry, Matching, Position,
    VoteRequest, VoteResponse, append_response,
};
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};

use crate::raft::record;
use crate::raft::types::{self, LogId, RaftVote, Types, raft_vote, stored_vote};
use crate::storage::{Life, LogEntry, LogPosition, Vote};

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_owned())
}

/// One start of a folder.
#[must_use]
pub const fn life(life: Life) -> peer::Life {
    peer::Life {
        number: life.number,
        boot: life.boot,
    }
}

/// The start that a message names.
#[must_use]
pub fn stored_life(life: Option<peer::Life>) -> Life {
    life.map_or_else(Life::default, |peer::Life { number, boot }| Life {
        number,
        boot,
    })
}

/// A vote.
#[must_use]
pub fn ballot(vote: &RaftVote) -> Ballot {
    let Vote {
        term,
        node,
        committed,
    } = stored_vote(vote);
    Ballot {
        term,
        node,
        committed,
    }
}

/// Decodes a required vote.
///
/// # Errors
/// It is missing.
pub fn vote(ballot: Option<Ballot>) -> io::Result<RaftVote> {
    let Ballot {
        term,
        node,
        committed,
    } = ballot.ok_or_else(|| invalid("the message has no vote"))?;
    Ok(raft_vote(Vote {
        term,
        node,
        committed,
    }))
}

/// Encodes a log position.
#[must_use]
pub fn position(id: &LogId) -> Position {
    let LogPosition { term, index } = types::position(id);
    Position { term, index }
}

/// Decodes a log position.
#[must_use]
pub fn log_id(position: Position) -> LogId {
    types::log_id(LogPosition::new(position.term, position.index))
}

/// raft's request for a vote.
#[must_use]
pub fn vote_request(request: &openraft::raft::VoteRequest<Types>, pre_vote: bool) -> VoteRequest {
    VoteRequest {
        vote: Some(ballot(&request.vote)),
        last: request.last_log_id.as_ref().map(position),
        transfer_from: request.leadership_transfer_from.as_ref().map(ballot),
        pre_vote,
    }
}

/// A request for a vote, as raft has it.
///
/// # Errors
/// It names no vote.
pub fn raft_vote_request(request: VoteRequest) -> io::Result<openraft::raft::VoteRequest<Types>> {
    let mut raft = openraft::raft::VoteRequest::new(vote(request.vote)?, request.last.map(log_id));
    if request.transfer_from.is_some() {
        raft.leadership_transfer_from = Some(vote(request.transfer_from)?);
    }
    Ok(raft)
}

/// raft's answer to a request for a vote.
#[must_use]
pub fn vote_response(response: &openraft::raft::VoteResponse<Types>) -> VoteResponse {
    VoteResponse {
        vote: Some(ballot(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(position),
    }
}

/// An answer to a request for a vote, as raft has it.
///
/// # Errors
/// It names no vote.
pub fn raft_vote_response(
    response: VoteResponse,
) -> io::Result<openraft::raft::VoteResponse<Types>> {
    let last = response.last.map(log_id);
    Ok(openraft::raft::VoteResponse::new(
        vote(response.vote)?,
        last,
        response.granted,
    ))
}

/// Entries for a follower.
#[must_use]
pub fn append_request(request: AppendEntriesRequest<Types>) -> AppendRequest {
    let entry = |entry| {
        let LogEntry { position, payload } = record::encode(entry);
        WireEntry {
            term: position.term,
            index: position.index,
            record: payload,
        }
    };
    AppendRequest {
        vote: Some(ballot(&request.vote)),
        previous: request.prev_log_id.as_ref().map(position),
        entries: request.entries.into_iter().map(entry).collect(),
        committed: request.leader_commit.as_ref().map(position),
    }
}

/// Decodes an append request, checking that its entries are consecutive.
///
/// # Errors
/// The vote is missing, an entry's kind is unknown, or the entries are not consecutive.
pub fn raft_append_request(request: AppendRequest) -> io::Result<AppendEntriesRequest<Types>> {
    let mut next = request
        .previous
        .as_ref()
        .map_or(0, |previous| previous.index.saturating_add(1));

    let entries = request.entries.into_iter().map(|entry| {
        // Raft assumes this, and panics otherwise.
        if entry.index != next {
            return Err(invalid("the entries are not consecutive"));
        }
        next = next.saturating_add(1);
        let position = LogPosition::new(entry.term, entry.index);
        record::decode(LogEntry {
            position,
            payload: entry.record,
        })
    });

    let entries = entries.collect::<io::Result<_>>()?;
    Ok(AppendEntriesRequest {
        vote: vote(request.vote)?,
        prev_log_id: request.previous.map(log_id),
        entries,
        leader_commit: request.committed.map(log_id),
    })
}

/// raft's answer to entries.
#[must_use]
pub fn append_response(
    result: &StreamAppendResult<Types>,
    clock_ms: i64,
    life: Life,
) -> AppendResponse {
    let result = match result {
        Ok(matching) => append_response::Result::Matching(Matching {
            position: matching.as_ref().map(position),
        }),
        Err(StreamAppendError::Conflict(at)) => append_response::Result::Conflict(position(at)),
        Err(StreamAppendError::HigherVote(vote)) => {
            append_response::Result::HigherVote(ballot(vote))
        }
    };

    AppendResponse {
        result: Some(result),
        clock_ms,
        boot: life.boot,
        life: life.number,
    }
}

/// Decodes an append response.
///
/// # Errors
/// This release does not know its kind.
pub fn raft_append_response(response: AppendResponse) -> io::Result<StreamAppendResult<Types>> {
    match response.result {
        Some(append_response::Result::Matching(matching)) => Ok(Ok(matching.position.map(log_id))),
        Some(append_response::Result::Conflict(at)) => {
            Ok(Err(StreamAppendError::Conflict(log_id(at))))
        }
        Some(append_response::Result::HigherVote(ballot)) => {
            Ok(Err(StreamAppendError::HigherVote(vote(Some(ballot))?)))
        }
        None => Err(invalid(
            "this release does not support the append response type",
        )),
    }
}
