//! What people have asked of one flag, as a table of audiences and shares. It knows no rules, ids or order.

use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audience {
    Germany,
    France,
    Staff,
    Everyone,
}

use Audience::Everyone;

pub const AUDIENCES: [Audience; 4] = [
    Audience::Germany,
    Audience::France,
    Audience::Staff,
    Everyone,
];

/// 0% excludes an audience, or turns the flag off for everyone.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Wish {
    pub audience: Audience,
    pub percent: i32,
}

pub const SWITCH_OFF: Wish = Wish {
    audience: Everyone,
    percent: 0,
};

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Table {
    pub named: BTreeMap<Audience, i32>,
    /// The audiences that keep a lower share than everyone else only because an end never raises one.
    pub held_down: BTreeMap<Audience, i32>,
    pub rest: i32,
    pub is_off: bool,
    pub has_prerequisite: bool,
}

impl Table {
    pub fn percent(&self, audience: Audience) -> i32 {
        self.named
            .get(&audience)
            .or(self.held_down.get(&audience))
            .copied()
            .unwrap_or(self.rest)
    }

    pub fn excludes(&self, audience: Audience) -> bool {
        self.named.get(&audience) == Some(&0)
    }

    /// Whether an audience has a higher share than it had `before`.
    pub fn rises_from(&self, before: &Self) -> bool {
        AUDIENCES
            .iter()
            .any(|audience| self.standing(*audience) > before.standing(*audience).max(0))
    }

    /// Being off is less than having no share, and being excluded is less still.
    fn standing(&self, audience: Audience) -> i32 {
        match () {
            () if self.excludes(audience) => -2,
            () if self.is_off => -1,
            () => self.percent(audience),
        }
    }

    fn keep_only_exclusions(&mut self) {
        self.named.retain(|_, percent| *percent == 0);
        self.held_down.clear();
    }

    /// Serving one audience of a flag that is off brings no other back.
    fn switched_on(&self) -> Self {
        let mut table = Self {
            is_off: false,
            ..self.clone()
        };
        if self.is_off {
            table.keep_only_exclusions();
            table.rest = 0;
        }
        table
    }

    fn set(&mut self, audience: Audience, percent: Option<i32>) {
        self.held_down.remove(&audience);
        match percent {
            Some(percent) if audience == Everyone => self.rest = percent,
            Some(percent) => drop(self.named.insert(audience, percent)),
            None => drop(self.named.remove(&audience)),
        }
    }

    fn entry(&self, audience: Audience) -> Option<i32> {
        if audience == Everyone {
            Some(self.rest)
        } else {
            self.named.get(&audience).copied()
        }
    }

    /// The table with a file's edit from `base` to `edited`. `None` if people have given an edited audience another share.
    pub fn with_edit(&self, base: &Self, edited: &Self) -> Option<Self> {
        let mut table = self.clone();
        for audience in AUDIENCES {
            let [before, wanted, present] = [base, edited, self].map(|side| side.entry(audience));
            if wanted == before {
                continue;
            }
            if present != before && present != wanted {
                return None;
            }
            table.set(audience, wanted);
        }
        Some(table)
    }

    /// The table with what an edit changed from `read` to `written`. The edit wins where both have changed.
    fn edited_again(&self, read: &Self, written: &Self) -> Self {
        let differs = |audience: &Audience| {
            read.entry(*audience) != written.entry(*audience)
                || read.held_down.get(audience) != written.held_down.get(audience)
        };
        if self.is_off && read.is_off && !written.is_off && AUDIENCES.iter().any(differs) {
            let served = self.switched_on();
            return served.edited_again(&read.switched_on(), written);
        }

        let mut table = self.clone();
        for audience in AUDIENCES.into_iter().filter(differs) {
            table.set(audience, written.entry(audience));
            if let Some(percent) = written.held_down.get(&audience) {
                table.held_down.insert(audience, *percent);
            }
        }
        if read.is_off != written.is_off {
            table.is_off = written.is_off;
        }
        if read.has_prerequisite != written.has_prerequisite {
            table.has_prerequisite = written.has_prerequisite;
        }
        table
    }

    /// A rollout or a ship leaves the other audiences as they are.
    pub fn released_to(&self, audience: Audience) -> Self {
        let mut table = self.clone();
        table.set(audience, Some(100));
        table
    }

    pub fn granted(&self, wish: Wish) -> Self {
        if wish == SWITCH_OFF {
            return Self {
                is_off: true,
                ..self.clone()
            };
        }

        let mut table = if wish.percent == 0 {
            self.clone()
        } else {
            self.switched_on()
        };

        if wish == FULL_RELEASE {
            let raises_share = table.rest > 0;
            table
                .named
                .retain(|_, percent| *percent == 0 || (raises_share && *percent == 100));
            table.held_down.clear();
        }
        table.set(wish.audience, Some(wish.percent));
        table
    }
}

const FULL_RELEASE: Wish = Wish {
    audience: Everyone,
    percent: 100,
};

/// A change that has not begun, or not ended. Times are in Unix seconds.
#[derive(Debug, Clone)]
pub struct Timed {
    pub id: String,
    pub wish: Wish,
    pub start: Option<i64>,
    pub end: Option<i64>,
    /// For a request, how many of the flag's `decreases` its author had seen.
    pub seen_decreases: usize,
    lowered_from: BTreeMap<Audience, i32>,
    /// The table without this change, and the audiences that a release to everyone has since absorbed.
    before: Table,
    absorbed: BTreeMap<Audience, i32>,
}

impl Timed {
    pub fn new(id: String, wish: Wish, start: Option<i64>, end: Option<i64>) -> Self {
        Self {
            id,
            wish,
            start,
            end,
            seen_decreases: 0,
            lowered_from: BTreeMap::new(),
            before: Table::default(),
            absorbed: BTreeMap::new(),
        }
    }

    /// Whether the list has this change with the same times.
    fn is_among(&self, changes: &[Self]) -> bool {
        changes
            .iter()
            .any(|other| other.id == self.id && other.start == self.start && other.end == self.end)
    }

    /// `later` are the changes that began after this one, and are still active.
    fn taken_back(&self, now: &Table, later: &[Self]) -> Table {
        let Wish { audience, percent } = self.wish;
        let is_switch = self.wish == SWITCH_OFF;
        if later
            .iter()
            .any(|other| other.wish.audience == audience && (other.wish == SWITCH_OFF) == is_switch)
        {
            return now.clone();
        }

        if is_switch {
            return Table {
                is_off: now.is_off && self.before.is_off,
                ..now.clone()
            };
        }

        let before = if percent == 0 {
            self.before.clone()
        } else {
            self.before.switched_on()
        };

        let mut after = now.clone();
        let is_spared = now.rest == 100 && later.iter().any(|other| other.wish == FULL_RELEASE);
        let earlier = before
            .entry(audience)
            .filter(|percent| !is_spared || *percent == 0);
        if percent == 0 || before.percent(audience) > percent {
            if now.entry(audience) == Some(percent) {
                after.set(audience, earlier);
            }
            return after;
        }

        if before.excludes(audience) || (now.entry(audience).is_some() && !now.excludes(audience)) {
            after.set(audience, earlier);
        }
        let absorbed_by_start = before
            .named
            .iter()
            .filter(|(_, percent)| self.wish == FULL_RELEASE && **percent > 0)
            .filter(|(_, percent)| before.rest == 0 || **percent < 100);

        for (other, percent) in self.absorbed.iter().chain(absorbed_by_start) {
            after.named.entry(*other).or_insert(*percent);
        }
        after.held_down.clear();
        for audience in AUDIENCES.into_iter().rev() {
            let most = now.percent(audience);
            match after.entry(audience) {
                _ if after.percent(audience) <= most => {}
                Some(_) => after.set(audience, (most > 0 || audience == Everyone).then_some(most)),
                None => drop(after.held_down.insert(audience, most)),
            }
        }

        if self.before.is_off
            && later.is_empty()
            && (&after.named, after.rest) == (&before.named, before.rest)
        {
            return Table {
                has_prerequisite: now.has_prerequisite,
                ..self.before.clone()
            };
        }

        after
    }
}

#[derive(Debug, Clone, Default)]
pub struct Flag {
    pub table: Table,
    pub waiting: Vec<Timed>,
    /// In the order of their starts.
    pub active: Vec<Timed>,
    /// The ids of the starts that must have failed visibly.
    pub failed: Vec<String>,
    /// The audiences that anything but a schedule has lowered, oldest first.
    pub decreases: Vec<Audience>,
}

impl Flag {
    /// Whether a request raises an audience that has been lowered since it was made.
    pub fn undoes_decrease(&self, request: &Timed) -> bool {
        let after = self.table.granted(request.wish);
        let mut later = self.decreases.iter().skip(request.seen_decreases);
        later.any(|audience| after.standing(*audience) > self.table.standing(*audience).max(0))
    }

    fn replace(&mut self, table: Table, is_scheduled: bool) {
        let old = std::mem::replace(&mut self.table, table.clone());
        self.decreases
            .extend(AUDIENCES.into_iter().filter(|audience| {
                !is_scheduled && table.standing(*audience) < old.standing(*audience)
            }));
        for (start, audience) in
            (0..self.waiting.len()).flat_map(|start| AUDIENCES.map(|audience| (start, audience)))
        {
            let lowered_from = &mut self.waiting[start].lowered_from;
            if table.standing(audience) < old.standing(audience) && !is_scheduled {
                lowered_from
                    .entry(audience)
                    .or_insert(old.standing(audience));
            }

            lowered_from.retain(|audience, standing| table.standing(*audience) < *standing);
        }

        for change in self
            .active
            .iter_mut()
            .filter(|change| change.wish.audience == Everyone)
        {
            change
                .absorbed
                .retain(|audience, _| old.named.get(audience) == table.named.get(audience));
            if table.rest == 100 && old.rest < 100 && !old.is_off {
                let gone = old.named.iter().filter(|(audience, percent)| {
                    **percent > 0 && !table.named.contains_key(audience)
                });
                change.absorbed.extend(gone);
            }
        }
    }

    /// A person or CI changes the flag at once.
    pub fn write(&mut self, table: Table) {
        self.replace(table, false);
    }

    /// Repeats an edit that made `written` of `read`, with the changes that it scheduled, began, moved or cancelled.
    pub fn edit_again(&mut self, read: &Self, written: &Self) {
        let before = self.table.clone();
        self.write(before.edited_again(&read.table, &written.table));

        self.waiting
            .retain(|change| !change.is_among(&read.waiting) || change.is_among(&written.waiting));
        let scheduled = written.waiting.iter();
        self.waiting.extend(
            scheduled
                .filter(|change| !change.is_among(&read.waiting))
                .cloned(),
        );

        let was_active = |change: &Timed| read.active.iter().any(|old| old.id == change.id);
        self.active.retain_mut(|change| {
            match written.active.iter().find(|kept| kept.id == change.id) {
                Some(kept) => {
                    change.end = kept.end;
                    true
                }
                None => !was_active(change),
            }
        });
        for begun in written.active.iter().filter(|change| !was_active(change)) {
            self.active.push(Timed {
                before: before.clone(),
                ..begun.clone()
            });
        }
    }

    /// Runs a step that later ones have passed, as one write. `played` is the flag after all of them in their planned order.
    pub fn catch_up(&mut self, due: i64, played: Self) {
        self.take_start(due);
        self.replace(played.table, true);
        self.active = played.active;
        self.failed.extend(played.failed);
    }

    fn begin(&mut self, change: Timed, is_scheduled: bool) {
        let before = self.table.clone();
        let after = before.granted(change.wish);
        let rises = |audience: &Audience| {
            let is_asked = *audience == change.wish.audience
                || before.held_down.contains_key(audience)
                || before.named.contains_key(audience);
            is_asked && after.standing(*audience) > before.standing(*audience).max(0)
        };
        if change.lowered_from.keys().any(rises) {
            return self.failed.push(change.id);
        }
        self.replace(after, is_scheduled);
        self.active
            .extend(change.end.is_some().then_some(Timed { before, ..change }));
    }

    pub fn ask(&mut self, change: Timed, now: i64) {
        if change.start.is_some_and(|start| start > now) {
            return self.waiting.push(change);
        }
        if change.wish == SWITCH_OFF && change.start.is_none() {
            self.waiting.retain(|other| {
                other.wish.percent == 0 || change.end.is_some_and(|end| other.start > Some(end))
            });
        }
        if change.wish.percent == 0 && change.start.is_none() && change.end.is_none() {
            self.active.retain(|other| other.wish != change.wish);
            self.waiting
                .iter_mut()
                .filter(|other| other.wish == change.wish)
                .for_each(|other| other.end = None);
        }

        // Repeating a running change with another end only moves that end.
        let is_repetition = change.start.is_none()
            && change.end.is_some()
            && self.table.granted(change.wish) == self.table;
        let same = self
            .active
            .iter_mut()
            .filter(|other| other.wish == change.wish);
        if is_repetition && let [running] = Vec::from_iter(same).as_mut_slice() {
            running.end = change.end;
            return;
        }
        self.begin(change, false);
    }

    fn end(&mut self, index: usize) {
        let ended = self.active.remove(index);
        let later = self.active[index..].to_vec();
        for (count, other) in self.active[index..].iter_mut().enumerate() {
            let left = ended.taken_back(&other.before, &later[..count]);
            // The end of an exclusion brings back no share that was switched off before the exclusion began.
            let is_exclusion = other.wish.percent == 0 && other.wish != SWITCH_OFF;
            other.before = if is_exclusion && !other.before.is_off {
                left.switched_on()
            } else {
                left
            };
        }
        for other in self
            .active
            .iter_mut()
            .filter(|_| ended.wish.audience != Everyone)
        {
            let absorbed = Table {
                named: other.absorbed.clone(),
                ..Table::default()
            };

            let same_audience = Vec::from_iter(
                later
                    .iter()
                    .filter(|later| later.wish != FULL_RELEASE)
                    .cloned(),
            );

            let left = ended.taken_back(&absorbed, &same_audience);
            other.absorbed = left
                .named
                .into_iter()
                .filter(|(_, percent)| *percent > 0 && !left.is_off)
                .collect();
        }

        self.replace(ended.taken_back(&self.table, &later), true);
    }

    /// The times of the starts and ends to come. No two are equal, so a time names its step.
    pub fn steps(&self) -> impl Iterator<Item = i64> {
        let ends = self.active.iter().filter_map(|change| change.end);
        self.waiting
            .iter()
            .filter_map(|change| change.start)
            .chain(ends)
    }

    pub fn next_due(&self) -> Option<i64> {
        self.steps().min()
    }

    /// The change that starts at this time.
    pub fn starting(&self, due: i64) -> Option<&Timed> {
        self.waiting.iter().find(|change| change.start == Some(due))
    }

    fn take_start(&mut self, due: i64) -> Option<Timed> {
        let mut waiting = self.waiting.iter();
        let index = waiting.position(|change| change.start == Some(due))?;
        Some(self.waiting.remove(index))
    }

    /// Fails a start that has waited too long.
    pub fn miss(&mut self, due: i64) {
        let missed = self.take_start(due);
        self.failed.extend(missed.map(|change| change.id));
    }

    pub fn run(&mut self, due: i64) {
        if let Some(change) = self.take_start(due) {
            return self.begin(change, true);
        }
        let index = self
            .active
            .iter()
            .position(|change| change.end == Some(due));
        self.end(index.unwrap());
    }

    /// Runs each step at its time, as if nothing held the flag.
    pub fn run_until(&mut self, now: i64) {
        while let Some(due) = self.next_due().filter(|due| *due <= now) {
            self.run(due);
        }
    }
}
