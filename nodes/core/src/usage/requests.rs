//! What each flag's callers sent. Two services may describe one user differently, and a replay needs the flag's own view.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::bytes::Bytes;

use crate::gather::messages::SentContext;

/// Different contexts of one user, and their bytes. A flag with a further one has no known context.
const MAX_CONTEXTS: usize = 64;
const MAX_BYTES: usize = 4 << 10;
/// Contexts without a targeting key, which the flags share equally. Each flag needs at least one.
const KEYLESS_BUDGET: usize = 4_096;
const MAX_KEYLESS_CONTEXTS: usize = 16;

/// One user's encoded contexts, by the hash of the requested flag.
#[derive(Default)]
pub(super) struct Requests {
    contexts: Vec<Arc<[u8]>>,
    /// A flag, the place of its context, and how many rule attributes were kept then.
    flags: Vec<(u32, u8, u8)>,
}

impl Requests {
    pub fn flag_count(&self) -> usize {
        self.flags.len()
    }

    pub fn has(&self, flag: u32, rule_attributes: usize) -> bool {
        self.flags.iter().any(|(known_flag, _, kept)| {
            *known_flag == flag && usize::from(*kept) >= rule_attributes
        })
    }

    pub fn put(&mut self, flag: u32, rule_attributes: usize, context: Arc<[u8]>) {
        self.flags.retain(|(known_flag, ..)| *known_flag != flag);
        let is_unused = |at: &usize| {
            self.flags
                .iter()
                .all(|(_, context_position, _)| usize::from(*context_position) != *at)
        };

        let known = self
            .contexts
            .iter()
            .position(|known_context| *known_context == context);

        let Some(at) = known.or_else(|| (0..MAX_CONTEXTS).find(is_unused)) else {
            return;
        };
        let others = self
            .contexts
            .iter()
            .enumerate()
            .filter(|(context_position, _)| *context_position != at);

        if others
            .map(|(_, other_context)| other_context.len())
            .sum::<usize>()
            + context.len()
            > MAX_BYTES
        {
            return;
        }

        match self.contexts.get_mut(at) {
            Some(place) => *place = context,
            None => self.contexts.push(context),
        }

        self.flags.push((flag, at as u8, rule_attributes as u8));
    }

    fn sent(&self, place: u8, rule_attributes: u8) -> Option<SentContext> {
        Some(SentContext {
            rule_attributes: rule_attributes.into(),
            context: shared(self.contexts.get(usize::from(place))?),
        })
    }

    /// Every context, with the most rule attributes that it was sent with.
    pub fn all(&self) -> Vec<SentContext> {
        let sent = |place: u8| {
            let uses = self.flags.iter().filter(|(_, at, _)| *at == place);
            self.sent(place, uses.map(|(.., kept)| *kept).max()?)
        };
        (0..self.contexts.len() as u8).filter_map(sent).collect()
    }

    /// The context of the first of these flags that was requested.
    pub fn of(&self, flags: [u32; 2]) -> Option<SentContext> {
        let (_, place, kept) = flags.iter().find_map(|flag| {
            self.flags
                .iter()
                .find(|(known_flag, ..)| known_flag == flag)
        })?;
        self.sent(*place, *kept)
    }
}

/// A context for a message, without a copy.
pub(super) fn shared(context: &Arc<[u8]>) -> Bytes {
    Bytes::from_owner(Arc::clone(context))
}

/// The latest different contexts without a targeting key, by the hash of the requested flag.
#[derive(Default)]
pub(super) struct Keyless(BTreeMap<u32, Vec<Arc<[u8]>>>);

impl Keyless {
    pub fn put(&mut self, flag: u32, context: Arc<[u8]>) {
        let earlier_share = self.share();
        if self.0.len() >= KEYLESS_BUDGET && !self.0.contains_key(&flag) {
            return;
        }
        self.0.entry(flag).or_default();

        let share = self.share();
        if share < earlier_share {
            for contexts in self.0.values_mut() {
                contexts.truncate(share);
            }
        }

        let contexts = self.0.entry(flag).or_default();
        contexts.retain(|known_context| *known_context != context);
        contexts.insert(0, context);
        contexts.truncate(share);
    }

    /// How many contexts each flag keeps.
    fn share(&self) -> usize {
        (KEYLESS_BUDGET / self.0.len().max(1)).min(MAX_KEYLESS_CONTEXTS)
    }

    pub fn of(&self, flags: [u32; 2]) -> impl Iterator<Item = &Arc<[u8]>> {
        flags
            .into_iter()
            .filter_map(|flag| self.0.get(&flag))
            .flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_flag_keeps_its_own_context_within_the_bound() {
        let mut requests = Requests::default();
        for flag in 1..=5_u8 {
            requests.put(flag.into(), 1, [flag; 1_000].into());
        }
        requests.put(6, 1, [2; 1_000].into());
        requests.put(1, 2, [9].into());
        (10..30).for_each(|flag| requests.put(flag.into(), 1, [flag].into()));
        let of = |flag, needed| {
            let sent = requests.of([flag, 0])?;
            (sent.rule_attributes >= needed).then(|| sent.context[0])
        };
        assert_eq!(of(29, 1), Some(29));
        assert_eq!(
            [of(1, 2), of(2, 1), of(2, 2), of(5, 1), of(6, 1)],
            [Some(9), Some(2), None, None, Some(2)]
        );
    }
}
