//! Two teams and a CI job take a story's steps on a real node. After each one, every user is compared with the reference.

use std::fmt::Write as _;
use std::time::Duration;

use featureops_evaluation::{Context, evaluate_flag, flag_bucket};
use featureops_proto::v1::ListSchedulesRequest;
use featureops_simulation::story::{MINUTE, Output, Person, Story};
use prost_types::Struct;
use serde_json::json;

use super::late;
use super::reference::{AUDIENCES, Audience, Flag, Table, Timed, Wish};
use super::steps::{Action, Step, Timing};

const HOUR_SECONDS: i64 = 3_600;
/// Late steps keep their distance, so they can follow each other for longer than the story took.
const CATCH_UP_HOURS: u32 = 1_000;
const CONFLICT: u8 = 5;
/// The country of the segment `testers` in each team's project.
const TESTERS: [&str; 2] = ["DE", "FR"];

/// The transcript so far, with what went wrong.
type Checked<T = ()> = Result<T, String>;

struct Team<'a> {
    name: &'static str,
    key: &'static str,
    member: Person<'a>,
    reviewer: Person<'a>,
    production: Flag,
    staging: Table,
    is_tripped: bool,
    /// A step has come due during a hold, so those that are pending may run after their times.
    is_late: bool,
    passed: Option<late::Passed>,
    requests: Vec<Timed>,
    /// Each with the flag's version.
    past: Vec<(u64, Table)>,
    file: Table,
    /// The flag's version when the file was last written to it.
    file_version: u64,
    /// One from each tenth of the flag's buckets, so that a share is an exact number of them.
    users: Vec<String>,
}

pub struct Company<'a> {
    story: &'a Story,
    admin: Person<'a>,
    ci: Person<'a>,
    teams: Vec<Team<'a>>,
    meets_prerequisite: bool,
    interns_are_staff: bool,
    /// The team whose project it came from, and whether it is on.
    maintenance: Option<(usize, bool)>,
    changes: i64,
    transcript: String,
}

const fn conditions(audience: Audience) -> &'static str {
    match audience {
        Audience::Germany => r#"country = "DE""#,
        Audience::France => r#"country = "FR""#,
        Audience::Staff => "in-segment(staff)",
        Audience::Everyone => "always",
    }
}

fn audience_option(audience: Audience) -> String {
    if audience == Audience::Everyone {
        String::new()
    } else {
        format!(" --for '{}'", conditions(audience))
    }
}

fn edit_command(key: &str, wish: Wish) -> String {
    match wish.percent {
        0 => format!("flag off {key}{}", audience_option(wish.audience)),
        percent => format!(
            "flag on {key}{} --share {percent}%",
            audience_option(wish.audience)
        ),
    }
}

fn submit_command(key: &str, change: &Timed, options: &str) -> String {
    let start = change
        .start
        .map_or(String::new(), |time| format!(" --at {time}"));
    let end = change
        .end
        .map_or(String::new(), |time| format!(" --until {time}"));
    format!(
        "change submit --id {} --reason test{options}{start} -- {}{end}",
        change.id,
        edit_command(key, change.wish)
    )
}

fn flags_file(story: &Story, key: &str, table: &Table, owner: &str) -> String {
    let for_everyone = (table.rest % 100 != 0).then_some((&Audience::Everyone, &table.rest));
    let rules = table
        .named
        .iter()
        .chain(for_everyone)
        .map(|(audience, percent)| match percent {
            100 => format!("{} -> on", conditions(*audience)),
            _ => format!(
                "{} -> sticky on={percent}%,off={}%",
                conditions(*audience),
                100 - percent
            ),
        });

    let flag = json!({
        "variants": {"on": true, "off": false}, "safeVariant": "off", "owner": owner,
        "defaultVariant": if table.rest == 100 { "on" } else { "off" }, "rules": Vec::from_iter(rules),
    });

    story.file(
        &format!("{key}.json"),
        json!({"drift": "keep", "name": key, "flags": {key: flag}}).to_string(),
    )
}

impl<'a> Company<'a> {
    pub fn found(story: &'a Story) -> Self {
        let admin = story
            .operator()
            .invite("admin", "--role admin")
            .confirming();
        let ci = admin.invite("ci", "--role edit");
        for person in [admin.clone(), admin.working_in("staging")] {
            person.run(r#"segment set staff --clause 'plan = "staff"'"#);
        }
        admin.run("flag create base --here");
        let teams = [("shop", "sale"), ("growth", "banner")].map(|(name, key)| {
            ci.run(&format!(
                "apply {}",
                flags_file(story, key, &Table::default(), name)
            ));

            admin
                .working_in("staging")
                .run(&format!("flag create {key} --here --owner {name}"));
            admin.run(&format!(
                "team set {name} --member {name}-member --reviewer {name}-reviewer"
            ));
            admin.run(&format!("team assign {name} --flag {key}"));
            let published = story.host().publisher.load().clone();
            let flag = published.snapshot.get("production", key).unwrap();
            let tenth_of = |user: &String| {
                flag_bucket(flag, &Context::empty().with_targeting_key(user)).unwrap() / 1_000
            };
            let user_in = |tenth| {
                (0..1_000)
                    .map(|number| format!("user-{number}"))
                    .find(|user| tenth_of(user) == tenth)
            };

            Team {
                member: admin.invite(&format!("{name}-member"), "--role member --role edit"),
                reviewer: admin.invite(&format!("{name}-reviewer"), "--role member --role approve"),
                production: Flag::default(),
                staging: Table::default(),
                is_tripped: false,
                is_late: false,
                passed: None,
                requests: Vec::new(),
                past: vec![(flag.flag_version(), Table::default())],
                file: Table::default(),
                file_version: flag.flag_version(),
                users: (0..10).map(|tenth| user_in(tenth).unwrap()).collect(),
                name,
                key,
            }
        });

        Self {
            story,
            admin,
            ci,
            teams: teams.into(),
            meets_prerequisite: false,
            interns_are_staff: false,
            maintenance: None,
            changes: 0,
            transcript: String::new(),
        }
    }

    fn now(&self) -> i64 {
        self.story.now_ms() / 1_000
    }

    fn fail<T>(&self, problem: &str) -> Checked<T> {
        Err(format!("{}=> {problem}", self.transcript))
    }

    fn attempt(&mut self, person: &Person<'_>, line: &str) -> Output {
        writeln!(self.transcript, "{}: {line}", self.now()).unwrap();
        person.attempt(line)
    }

    fn run(&mut self, person: &Person<'_>, line: &str) -> Checked {
        self.run_unless(person, line, false).map(drop)
    }

    /// Returns whether the command succeeded.
    fn run_unless(
        &mut self,
        person: &Person<'_>,
        line: &str,
        may_be_refused: bool,
    ) -> Checked<bool> {
        let output = self.attempt(person, line);
        if output.exit_code != 0 && !may_be_refused {
            return self.fail(&output.stderr);
        }
        Ok(output.exit_code == 0)
    }

    /// No two starts or ends fall on the same minute.
    fn timed(&mut self, wish: Wish, timing: Timing) -> Timed {
        self.changes += 1;
        let origin = self.now() / HOUR_SECONDS * HOUR_SECONDS + 900 + 60 * self.changes;
        let after = |time: i64, hours: u32| time + i64::from(hours) * HOUR_SECONDS;
        let start = timing.delay.map(|hours| after(origin, hours));
        let end = timing
            .length
            .map(|hours| after(start.unwrap_or(origin), hours));
        Timed::new(format!("c{}", self.changes), wish, start, end)
    }

    /// An end is refused if it has passed, and may be if its start changes nothing.
    fn has_idle_end(&self, team: usize, change: &Timed) -> bool {
        let table = &self.teams[team].production.table;
        change
            .end
            .is_some_and(|end| end <= self.now() || table.granted(change.wish) == *table)
    }

    fn submit(&mut self, team: usize, change: &Timed, options: &str) -> Checked<bool> {
        let line = submit_command(self.teams[team].key, change, options);
        self.run_unless(
            &self.teams[team].member.clone(),
            &line,
            self.has_idle_end(team, change),
        )
    }

    fn approve(&mut self, team: usize, id: &str) -> Checked {
        let reviewer = self.teams[team].reviewer.clone();
        let etag = reviewer.json(&format!("change show {id}"))["etag"].clone();
        self.run(&reviewer, &format!("change approve {id} --etag {etag}"))
    }

    fn version(&self, team: usize) -> u64 {
        self.story
            .host()
            .publisher
            .load()
            .snapshot
            .get("production", self.teams[team].key)
            .unwrap()
            .flag_version()
    }

    /// Runs a command of the team's member, after which the flag must be as the table says.
    fn write(&mut self, team: usize, line: &str, table: Table) -> Checked {
        self.run(&self.teams[team].member.clone(), line)?;
        self.teams[team].production.write(table);
        Ok(())
    }

    fn commit(&mut self, index: usize, file: Table) -> Checked {
        let team = &self.teams[index];
        let live = Table {
            is_off: false,
            ..team.production.table.clone()
        };

        let is_changed = file != team.file;
        let serves_alike = AUDIENCES
            .iter()
            .all(|audience| file.percent(*audience) == live.percent(*audience));
        let merged = team.production.table.with_edit(&team.file, &file);
        let has_overlap = live.named.contains_key(&Audience::Staff);
        let may_conflict =
            is_changed && team.file_version != self.version(index) && (live != file || has_overlap);
        let path = flags_file(self.story, team.key, &file, team.name);
        let output = self.attempt(
            &self.ci.clone(),
            &format!("apply {path} --reason '{:?} {}'", file.named, file.rest),
        );

        match output.exit_code {
            CONFLICT if may_conflict => {}
            0 if !is_changed => {}
            0 if merged.is_some() || serves_alike => {
                let version = self.version(index);
                let team = &mut self.teams[index];
                // The file names neither the switch nor a prerequisite, so both stay.
                let whole = Table {
                    is_off: team.production.table.is_off,
                    has_prerequisite: team.production.table.has_prerequisite,
                    ..file.clone()
                };
                let is_merged = output.stderr.contains("gets the file's edit");
                let table = merged.filter(|_| is_merged || !serves_alike);
                team.production.write(table.unwrap_or(whole));

                team.file = file;
                team.file_version = version;
            }
            code => {
                return self.fail(&format!(
                    "exit code {code}: {}{}",
                    output.stdout, output.stderr
                ));
            }
        }

        Ok(())
    }

    fn import(&mut self, team: usize, is_on: bool) -> Checked {
        let name = self.teams[team].name;
        let flag = |key: &str| json!({"key": key, "type": "BOOLEAN_FLAG_TYPE", "enabled": is_on});
        let country = json!({"type": "STRING_COMPARISON_TYPE", "property": "country", "operator": "eq", "value": TESTERS[team]});
        let testers =
            json!({"key": "testers", "match_type": "ALL_MATCH_TYPE", "constraints": [country]});
        let for_testers = json!({"segment": {"key": "testers", "value": true}});
        let menu = json!({"key": format!("{name}-menu"), "type": "BOOLEAN_FLAG_TYPE", "enabled": false, "rollouts": [for_testers]});
        let export =
            json!({"namespace": name, "flags": [flag("maintenance"), menu], "segments": [testers]});
        let path = self
            .story
            .file(&format!("{name}-{is_on}.json"), export.to_string());
        let (owner, _) = *self.maintenance.get_or_insert((team, is_on));
        let ci = self.ci.clone();
        if !self.run_unless(&ci, &format!("flag import {path}"), owner != team)? {
            self.run(&ci, &format!("flag import {path} --keep"))?;
        }
        if self.served_percent(
            &format!("{}-menu", self.teams[owner].name),
            &self.teams[0].users,
            TESTERS[owner],
            "free",
        ) == 0
        {
            return self.fail("another project has changed the segment testers");
        }

        if owner == team {
            self.maintenance = Some((team, is_on));
        }
        Ok(())
    }

    fn act_on_requests(&mut self, team: usize, action: Action) -> Checked {
        let member = self.teams[team].member.clone();
        let now = self.now();
        match action {
            Action::Edit(wish, timing) => {
                let change = self.timed(wish, timing);
                if self.submit(team, &change, "")? {
                    self.teams[team].production.ask(change, now);
                }
            }
            Action::Request(wish, timing) => {
                let mut change = self.timed(wish, timing);
                change.seen_decreases = self.teams[team].production.decreases.len();
                if self.submit(team, &change, " --request-approval")? {
                    self.teams[team].requests.push(change);
                }
            }
            Action::Approve => {
                let Some(change) = self.teams[team].requests.pop() else {
                    return Ok(());
                };
                if self.run_unless(
                    &member,
                    &format!("change refresh {}", change.id),
                    self.has_idle_end(team, &change)
                        || self.teams[team].production.undoes_decrease(&change),
                )? {
                    self.approve(team, &change.id)?;
                    self.teams[team].production.ask(change, now);
                }
            }
            Action::Reject => {
                let Some(change) = self.teams[team].requests.pop() else {
                    return Ok(());
                };
                self.run(
                    &self.teams[team].reviewer.clone(),
                    &format!("change reject {}", change.id),
                )?;
            }
            Action::Postpone { hours } => {
                let Some(old) = self.teams[team].production.waiting.pop() else {
                    return Ok(());
                };
                // An overdue change is postponed by whole hours from the present one.
                let overdue_hours = (now / HOUR_SECONDS - old.start.unwrap() / HOUR_SECONDS).max(0);
                let delay = (overdue_hours + i64::from(hours)) * HOUR_SECONDS;
                let later = |time: Option<i64>| time.map(|time| time + delay);
                let moved = Timed::new(old.id.clone(), old.wish, later(old.start), later(old.end));
                let change = if self.submit(team, &moved, " --replace")? {
                    moved
                } else {
                    old
                };

                self.teams[team].production.waiting.push(change);
            }
            Action::Withdraw => {
                let Some(change) = self.teams[team].production.waiting.pop() else {
                    return Ok(());
                };
                self.run(&member, &format!("change cancel {}", change.id))?;
            }
            _ => {}
        }

        Ok(())
    }

    /// A step that makes no sense in the flag's state, such as resuming what is not tripped, is left out.
    fn act(&mut self, team: usize, action: Action) -> Checked {
        let Team {
            key,
            is_tripped,
            ref production,
            ..
        } = self.teams[team];

        let table = production.table.clone();
        let is_served = !(is_tripped || table.is_off);
        // A rollout waits for a person while a prerequisite keeps everyone out.
        let reaches_users = is_served && (self.meets_prerequisite || !table.has_prerequisite);
        let has_schedules = production.next_due().is_some();
        let member = self.teams[team].member.clone();
        let admin = self.admin.clone();
        match action {
            Action::TurnBackOn => self.write(
                team,
                &format!("flag on {key} --restore"),
                Table {
                    is_off: false,
                    ..table
                },
            ),
            Action::EditStaging(wish) => {
                self.teams[team].staging = self.teams[team].staging.granted(wish);
                self.run(
                    &member,
                    &format!("--environment staging {}", edit_command(key, wish)),
                )
            }
            Action::Promote => {
                let line =
                    format!("environment promote --from staging --to production --flag {key}");
                self.write(team, &line, self.teams[team].staging.clone())
            }
            Action::Require(has_prerequisite) => {
                let option = if has_prerequisite {
                    "--prerequisite base=on"
                } else {
                    "--no-prerequisites"
                };

                self.write(
                    team,
                    &format!("flag set {key} --update {option}"),
                    Table {
                        has_prerequisite,
                        ..table
                    },
                )
            }
            Action::SetPrerequisiteFlag(is_on) => {
                self.meets_prerequisite = is_on;
                self.run(
                    &admin,
                    if is_on {
                        "flag on base"
                    } else {
                        "flag off base"
                    },
                )
            }
            Action::LetInternsIntoSegment(are_in) => {
                self.interns_are_staff = are_in;
                let second = if are_in { "intern" } else { "board" };
                self.run(
                    &admin,
                    &format!(r#"segment set staff --clause 'plan in ["staff", "{second}"]'"#),
                )
            }
            Action::Rollout(audience)
                if reaches_users && table.percent(audience) == 0 && !table.excludes(audience) =>
            {
                let line = format!(
                    "rollout start {key}{} --by-time --stages 50:1s,100:1s",
                    audience_option(audience)
                );

                if self.run_unless(&member, &line, has_schedules)? {
                    self.write(
                        team,
                        &format!("rollout status {key} --wait"),
                        table.released_to(audience),
                    )?;
                }

                Ok(())
            }
            Action::Ship if is_served && table.rest == 0 => {
                self.changes += 1;
                self.run(
                    &member,
                    &format!(
                        "experiment run {key} --metric purchase --name e{}",
                        self.changes
                    ),
                )?;

                let line = format!("experiment stop e{} --ship on", self.changes);
                self.write(team, &line, table.released_to(Audience::Everyone))
            }
            Action::Trip if !is_tripped => {
                self.teams[team].is_tripped = true;
                self.run(&member, &format!("trip {key} --reason errors"))
            }
            Action::Resume if is_tripped => {
                self.teams[team].is_tripped = false;
                self.run(&admin, &format!("resume {key} --reason fixed"))
            }
            Action::Revert { edits } => {
                let Some((version, earlier)) =
                    self.teams[team].past.iter().rev().nth(edits).cloned()
                else {
                    return Ok(());
                };

                self.write(team, &format!("flag revert {key} --to {version}"), earlier)
            }
            Action::Relabel => self.write(
                team,
                &format!("flag set {key} --update --description {}", self.now()),
                table,
            ),
            Action::Commit(wish) if !is_tripped => {
                self.commit(team, self.teams[team].file.granted(wish))
            }
            Action::UnrelatedCommit => self.commit(team, self.teams[team].file.clone()),
            Action::Import { is_on } => self.import(team, is_on),
            _ => self.act_on_requests(team, action),
        }
    }

    fn served_percent(&self, key: &str, users: &[String], country: &str, plan: &str) -> i32 {
        let published = self.story.host().publisher.load().clone();
        let flag = published.snapshot.get("production", key).unwrap();
        let attributes = Struct {
            fields: [
                ("country".into(), country.into()),
                ("plan".into(), plan.into()),
            ]
            .into(),
        };
        let has_it = |user: &&String| {
            let context = Context::new(&attributes).with_targeting_key(user);
            evaluate_flag(&published.snapshot, flag, &context, self.story.now_ms()).value
                == Some(&true.into())
        };
        10 * users.iter().filter(has_it).count() as i32
    }

    fn is_held(&self, team: &Team<'_>) -> bool {
        team.is_tripped || (team.production.table.has_prerequisite && !self.meets_prerequisite)
    }

    /// Brings the reference up to the present. Steps run at their times, unless a hold has made the flag late.
    fn run_steps(&mut self, index: usize) -> Checked {
        let now = self.now();
        let is_held = self.is_held(&self.teams[index]);
        let story = self.story;
        let team = &mut self.teams[index];
        let Some(due) = team.production.next_due() else {
            team.is_late = false;
            return Ok(());
        };
        if due > now {
            return Ok(());
        }

        team.is_late |= is_held;
        if !team.is_late {
            team.production.run_until(now);
            return Ok(());
        }

        let replica = &story.host().replica;
        story.wait_until(MINUTE, || {
            replica.read(|state| state.due_schedules(1).is_empty())
        });
        story.wait(Duration::from_millis(200));
        let schedules =
            replica.read(|state| state.schedules("production", "", usize::MAX, team.key, true));
        let followed = late::follow(
            &mut team.production,
            &mut team.passed,
            &schedules,
            is_held,
            now,
        );
        followed.or_else(|problem| self.fail(&format!("at {now}, {problem}")))
    }

    fn compare_users(&self, team: &Team<'_>) -> Checked {
        use Audience::*;
        let table = &team.production.table;
        let is_withheld = table.is_off || self.is_held(team);
        let groups: [(&str, &str, &[Audience]); 6] = [
            ("US", "free", &[Everyone]),
            ("DE", "free", &[Germany]),
            ("FR", "free", &[France]),
            ("US", "staff", &[Staff]),
            (
                "US",
                "intern",
                if self.interns_are_staff {
                    &[Staff]
                } else {
                    &[Everyone]
                },
            ),
            ("DE", "staff", &[Germany, Staff]),
        ];

        for (country, plan, audiences) in groups {
            let most = audiences
                .iter()
                .map(|audience| table.percent(*audience))
                .max()
                .unwrap();

            let expected = match audiences {
                _ if is_withheld || audiences.iter().any(|audience| table.excludes(*audience)) => {
                    0..=0
                }
                [_] => most..=most,
                // Nobody has said which of two audiences comes first.
                _ => most.min(20)..=most,
            };

            let served = self.served_percent(team.key, &team.users, country, plan);
            if !expected.contains(&served) {
                let rules = self.admin.run(&format!("flag get {}", team.key));
                let problem = format!(
                    "{served}% of {plan} users in {country} get {}, and not {expected:?}",
                    team.key
                );

                return self.fail(&format!("at {}, {problem}\n{table:?}\n{rules}", self.now()));
            }
        }

        Ok(())
    }

    /// What the timeline shows of each pending step is what the reference does then.
    fn compare_timeline(&self, team: &Team<'_>) -> Checked {
        // The order in which overdue steps run depends on when the hold ends.
        if team.production.steps().any(|due| due <= self.now()) {
            return Ok(());
        }

        let request = ListSchedulesRequest {
            parent: "environments/production".into(),
            flag: team.key.into(),
            ..Default::default()
        };

        let mut future = team.production.clone();
        for step in team.reviewer.call(request).unwrap().timeline.iter().skip(1) {
            future.run_until(step.time.unwrap().seconds);
            let shown = step
                .audiences
                .last()
                .unwrap()
                .shares
                .get("on")
                .map_or(0.0, |share| (100.0 * share).round());

            let expected = if future.table.is_off {
                0
            } else {
                future.table.rest
            };

            if shown as i32 != expected || step.failure.is_empty() != future.failed.pop().is_none()
            {
                return self.fail(&format!("the timeline shows {step:?}\n{:?}", future.table));
            }
        }

        future.next_due().map_or(Ok(()), |due| {
            self.fail(&format!("the timeline lacks the step at {due}"))
        })
    }

    fn compare(&mut self) -> Checked {
        for index in 0..self.teams.len() {
            self.run_steps(index)?;
            let version = self.version(index);
            let team = &mut self.teams[index];
            if team
                .past
                .last()
                .is_some_and(|(_, last)| *last != team.production.table)
            {
                team.past.push((version, team.production.table.clone()));
            }

            let failed = std::mem::take(&mut team.production.failed);
            self.compare_users(&self.teams[index])?;
            if let Some(id) = failed.iter().find(|id| {
                !self
                    .admin
                    .run("-o json status")
                    .contains(&format!("changes/{id}\""))
            }) {
                return self.fail(&format!("the inbox does not say that {id} failed"));
            }
        }

        match self.maintenance {
            Some((_, is_on))
                if is_on
                    != (self.served_percent("maintenance", &self.teams[0].users, "US", "free")
                        > 0) =>
            {
                self.fail("another project has switched maintenance")
            }
            _ => Ok(()),
        }
    }

    fn steps(&self) -> impl Iterator<Item = i64> {
        self.teams.iter().flat_map(|team| team.production.steps())
    }

    fn next_due(&self) -> Option<i64> {
        self.steps().filter(|due| *due > self.now()).min()
    }

    fn jump_to(&self, time: i64) {
        while self.now() < time {
            self.story.jump(Duration::from_secs(
                (time - self.now()).min(HOUR_SECONDS) as u64
            ));
        }
        self.story.wait(Duration::from_secs(1));
    }

    fn await_schedules(&mut self, until: i64) -> Checked {
        while let Some(due) = self.next_due().filter(|due| *due <= until) {
            self.jump_to(due);
            self.compare()?;
        }
        Ok(())
    }

    /// Lets every step come due, and then ends the holds. No step may be left.
    pub fn await_all_schedules(&mut self) -> Checked {
        self.await_schedules(i64::MAX)?;
        self.act(0, Action::SetPrerequisiteFlag(true))?;
        for team in 0..self.teams.len() {
            self.act(team, Action::Resume)?;
        }

        for _ in 0..CATCH_UP_HOURS {
            self.compare()?;
            if self.steps().next().is_none() {
                return Ok(());
            }
            self.jump_to(self.now() + HOUR_SECONDS);
        }
        self.fail("a step still waits, although nothing holds it")
    }

    /// People act at the start of an hour, when no schedule is due.
    pub fn take(&mut self, step: &Step) -> Checked {
        let read = self.teams[step.team].production.clone();
        self.act(step.team, step.action)?;
        let now = self.now();
        let team = &mut self.teams[step.team];
        late::note_edit(&mut team.passed, read, &team.production, now);

        self.compare()?;
        self.compare_timeline(&self.teams[step.team])?;
        if step.hours_after > 0 {
            let until = (self.now() / HOUR_SECONDS + i64::from(step.hours_after)) * HOUR_SECONDS;
            self.await_schedules(until)?;
            self.jump_to(until);
        }
        self.compare()
    }
}
