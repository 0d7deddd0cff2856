//! What the company asks, and what each answer must say.

#[derive(Debug, Clone, Copy)]
pub enum Door {
    Command(&'static str),
    Ask(&'static str),
    /// Asked by someone who may not read the audit log.
    AskWithoutAudit(&'static str),
    Console(&'static str),
    /// A tool, and its arguments as JSON.
    Mcp(&'static str, &'static str),
}

/// What growth may do to an answer.
#[derive(Clone, Copy)]
pub enum Expected {
    /// Nothing.
    Same,
    /// Nothing, unless the answer says that it may lack something.
    SameOrNotice,
    /// It may add to the answer, but the facts stay.
    Facts,
    /// It may push the facts out of a list that says so.
    FactsOrNotice,
    /// The list outgrows the answer, which must say so.
    Notice,
}

#[derive(Clone, Copy)]
pub struct Question {
    pub door: Door,
    pub says: &'static [&'static str],
    pub lacks: &'static [&'static str],
    pub expected: Expected,
}

impl Question {
    const fn new(door: Door) -> Self {
        Self {
            door,
            says: &[],
            lacks: &[],
            expected: Expected::Facts,
        }
    }

    pub const fn ask(text: &'static str) -> Self {
        Self::new(Door::Ask(text))
    }

    pub const fn says(self, says: &'static [&'static str]) -> Self {
        Self { says, ..self }
    }

    const fn lacks(self, lacks: &'static [&'static str]) -> Self {
        Self { lacks, ..self }
    }

    const fn expects(self, expected: Expected) -> Self {
        Self { expected, ..self }
    }

    const fn same(self) -> Self {
        self.expects(Expected::Same)
    }

    pub const fn or_notice(self) -> Self {
        self.expects(Expected::FactsOrNotice)
    }

    const fn is_cut(self) -> Self {
        self.expects(Expected::Notice)
    }
}

pub fn all() -> Vec<Question> {
    [of_commands(), of_ask(), of_console(), of_agents()].concat()
}

fn of_commands() -> Vec<Question> {
    let run = |line| Question::new(Door::Command(line));
    vec![
        run("flag list").says(&["banner", "early", "wallet"]),
        run("flag list --owner payments").says(&["wallet"]),
        run("flag history wallet")
            .says(&["New flag"])
            .expects(Expected::SameOrNotice),
        run("flag history banner").says(&["outage"]).is_cut(),
        run("flag history banner --limit 500")
            .says(&["outage"])
            .is_cut(),
        run("segment list").says(&["vip"]),
        run("metric list").says(&["purchase"]),
        run("environment list").says(&["staging"]),
        run("experiment list").says(&["price-test"]),
        run("memory similar 'guest checkout'").says(&["Guest checkout"]),
        run("decision list --flag early").says(&["early"]).same(),
        run("decision list").says(&["early"]).is_cut(),
        run("change list --pending").says(&["wallet"]).or_notice(),
        run("change list").says(&["wallet"]).is_cut(),
        run("audit list --by bo").says(&["outage", "fixed"]).same(),
        run("audit list").says(&["outage"]).is_cut(),
        run("status").says(&["wallet"]).or_notice(),
        run("--environment staging -o json impact assess wallet --rule 'country = \"DE\" -> on'")
            .says(&["\"sampledUsers\": \"200\""]),
    ]
}

fn of_ask() -> Vec<Question> {
    let ask = Question::ask;
    vec![
        ask("what did the system decide about early?")
            .says(&["2 automatic decisions on early", "from 50% to 100%"]),
        ask("what automatic decisions were made?")
            .says(&["early"])
            .is_cut(),
        ask("which segments is user u7 in?").says(&["u7 is in vip."]),
        ask("is user u7 in the segment vip?")
            .says(&["u7 is in vip."])
            .same(),
        ask("which segments are there?").says(&["vip"]).is_cut(),
        ask("which metrics are there?").says(&["purchase"]).is_cut(),
        ask("what did bo change?").says(&[
            "2 changes by bo",
            "killed by bo (outage)",
            "resumed by bo (fixed)",
        ]),
        Question::new(Door::AskWithoutAudit("what did bo change?"))
            .says(&["2 changes by bo"])
            .is_cut(),
        ask("what changed?").says(&["banner"]).is_cut(),
        ask("show the history of banner").says(&["It was killed 1 time."]),
        ask("show the history of banner").says(&["outage"]).is_cut(),
        ask("show the history of wallet").says(&["created", "edited"]),
        ask("were there incidents?").says(&["trip by bo (outage)"]),
        ask("which change requests were rejected?")
            .says(&["Too early"])
            .or_notice(),
        ask("what is waiting for approval on wallet?")
            .says(&["1 item", "Launch"])
            .same(),
        ask("what is waiting for approval?")
            .says(&["Launch"])
            .is_cut(),
        ask("which flags does payments own?").says(&["wallet"]),
        ask("which flags are off?").says(&["banner"]).is_cut(),
        ask("which flags are unused since yesterday?")
            .says(&["early"])
            .is_cut(),
        ask("what does user u7 get?").says(&["wallet"]).is_cut(),
        ask("how is price-test doing?")
            .says(&["price-test"])
            .lacks(&["feature-", "busy"]),
    ]
}

fn of_console() -> Vec<Question> {
    let open = |page| Question::new(Door::Console(page));
    vec![
        open("")
            .says(&["Needs you"])
            .lacks(&["Connect your application"]),
        open("connect").says(&["First evaluation received"]),
        open("flags").says(&["wallet"]).is_cut(),
        open("flags?q=wallet").says(&["wallet"]),
        open("flags/wallet").says(&["Launch"]),
        open("flags/wallet/environments").says(&["Copy from staging"]),
        open("flags/zoom").says(&["Copy from staging"]),
        open("flags/banner/history").says(&["outage"]).is_cut(),
        open("environments").says(&["wallet"]).is_cut(),
        open("environments?q=zoom").says(&["zoom"]),
        open("segments").says(&["vip"]).or_notice(),
        open("metrics").says(&["urchase"]).or_notice(),
        open("activity").says(&["early"]).is_cut(),
        open("experiments?q=price").says(&["price-test"]),
    ]
}

fn of_agents() -> Vec<Question> {
    let call = |tool, arguments| Question::new(Door::Mcp(tool, arguments));
    vec![
        call("list_environments", "{}").says(&["staging"]),
        call("list_changes", r#"{"flag": "wallet"}"#).says(&["Launch"]),
        call("find_flags", r#"{"query": "owned by payments"}"#).says(&["wallet"]),
        call("find_flags", "{}").says(&["wallet"]).is_cut(),
        call("search_past_experiments", r#"{"query": "guest checkout"}"#).says(&["Guest checkout"]),
        call("ask", r#"{"text": "which segments is user u7 in?"}"#).says(&["u7 is in vip."]),
        call("ask", r#"{"text": "what did bo change?"}"#).says(&["2 changes by bo"]),
    ]
}
