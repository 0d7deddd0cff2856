//! Who each enrolled visitor turned out to be.

use super::Population;

impl Population {
    /// By unit: the first user who signed in as it, or else the unit itself.
    pub fn signed_in_ids(&self) -> Vec<i64> {
        let mut ids: Vec<i64> = self.units.iter().map(|unit| unit.key).collect();
        let mut first_ms = vec![i64::MAX; ids.len()];
        for link in self.links.iter().filter(|link| link.is_user) {
            let Some(at) = link.unit.map(|unit| unit as usize) else {
                continue;
            };

            if let Some((id, first_ms)) = ids.get_mut(at).zip(first_ms.get_mut(at))
                && link.arrival_ms < *first_ms
            {
                *id = link.id;
                *first_ms = link.arrival_ms;
            }
        }

        ids
    }
}
