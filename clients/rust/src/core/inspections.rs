//! One session's unanswered `I` requests. They change nothing, so a caller simply asks again after any failure.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;

use super::types::Key;
use crate::protocol::explanation::{Cause, Explained, Explanation};
use crate::protocol::key_state::KeyState;

/// The server allows fewer, but it may have stopped answering.
const OPEN_MAX: usize = 10_000;

#[derive(Debug, Clone)]
pub(crate) enum Answer {
    /// `S`
    State(KeyState),
    /// `B`, or too many open requests.
    Busy,
    /// `D`, with the client token's prefixes if the leader has listed them.
    Denied(Option<Explanation>),
    /// `V`
    NotLeading,
}

/// One request. It stays open until it is answered or its session closes, even if its caller has left.
#[derive(Default)]
pub(crate) struct Inspection {
    pub(crate) answer: OnceLock<Answer>,
    answered: Arc<Notify>,
}

impl Inspection {
    /// Waits for the answer. Several callers may wait for one.
    pub(crate) async fn wait(&self) {
        let answered = self.answered.notified();
        if self.answer.get().is_none() {
            answered.await;
        }
    }
}

#[derive(Default)]
pub(crate) struct Inspections(HashMap<u64, (Key, Arc<Inspection>, Explained)>);

impl Inspections {
    /// Returns false, and answers `Busy`, if too many are open.
    pub(super) fn add(&mut self, id: u64, key: Key, inspection: &Arc<Inspection>) -> bool {
        if self.0.len() >= OPEN_MAX {
            inspection.answer.set(Answer::Busy).ok();
            return false;
        }
        self.0.insert(id, (key, inspection.clone(), Explained::default()));
        true
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.0.contains_key(&id)
    }

    /// The explanations of an open request's next reply.
    pub(super) fn explained(&mut self, id: u64) -> Option<&mut Explained> {
        self.0.get_mut(&id).map(|(_, _, explained)| explained)
    }

    /// Stores an answer and returns the signal for its callers, or `None` if it matches no request.
    pub(super) fn answer(&mut self, id: u64, key: &[u8], mut answer: Answer) -> Option<Arc<Notify>> {
        let (_, inspection, mut explained) = self.0.remove(&id).filter(|(asked, ..)| asked.as_bytes() == key)?;
        match &mut answer {
            Answer::State(state) => {
                state.pause = explained.take(Cause::Paused).map(|paused| paused.to_pause());
                state.pool_limit = explained.take(Cause::Pool).and_then(|pool| pool.number.try_into().ok());
            }
            Answer::Denied(scope) => *scope = explained.take(Cause::OutOfScope),
            Answer::Busy | Answer::NotLeading => {}
        }
        inspection.answer.set(answer).ok();
        Some(inspection.answered.clone())
    }
}
