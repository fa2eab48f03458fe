//! Parses an etcd compatibility test script into test cases, each a list of requests with their
//! expected responses. Also writes a script back with newly recorded responses. The parent module
//! describes the format.

use kit::process::Program;

/// A request with its expected responses.
#[derive(Debug, Default)]
pub struct Step {
    /// The request's original lines, kept for writing the script back.
    source: Vec<String>,
    /// The request, joined into one line.
    pub command: String,
    /// Line in the file, from 1.
    line: usize,
    /// etcd's recorded response.
    pub recorded: Vec<String>,
    /// The lines that explain why corestone differs, and corestone's response.
    reason: Vec<String>,
    corestone_response: Option<Vec<String>>,
}

impl Step {
    /// The request's original lines, without the indentation of continuation lines.
    pub fn source(&self) -> impl Iterator<Item = &str> {
        self.source.iter().map(|line| line.strip_prefix("  ").unwrap_or(line))
    }

    pub fn expected(&self, program: &Program) -> &Vec<String> {
        match (program, &self.corestone_response) {
            (Program::Corestone(_), Some(response)) => response,
            _ => &self.recorded,
        }
    }

    pub fn difference(&self, expected: &[String], response: &[String]) -> String {
        let mut text = format!("line {}: {}\n", self.line, shortened(&self.command));
        for line in expected.iter().filter(|line| !response.contains(line)) {
            text.push_str(&format!("  - {}\n", shortened(line)));
        }
        for line in response.iter().filter(|line| !expected.contains(line)) {
            text.push_str(&format!("  + {}\n", shortened(line)));
        }
        text
    }
}

fn shortened(text: &str) -> String {
    if text.len() <= SHOWN_BYTES {
        text.to_owned()
    } else {
        text.chars().take(SHOWN_BYTES).collect()
    }
}

#[derive(Debug)]
pub enum Item {
    /// Comments and empty lines.
    Text(String),
    Case {
        name: String,
        is_absolute: bool,
    },
    Step(Step),
}

#[derive(Debug, Default)]
pub struct Script {
    /// Flags of the member, from lines `flags: ...`.
    pub flags: Vec<String>,
    pub items: Vec<Item>,
}

/// One case of a script.
#[derive(Debug)]
pub struct Case<'a> {
    pub name: String,
    /// Whether the case uses absolute revisions, and so needs a fresh store.
    pub is_absolute: bool,
    pub steps: Vec<&'a mut Step>,
}

impl Script {
    /// The cases in their order.
    pub fn cases_mut(&mut self) -> Vec<Case<'_>> {
        let mut cases: Vec<Case<'_>> = Vec::new();
        for item in &mut self.items {
            match item {
                Item::Text(_) => {}
                Item::Case { name, is_absolute } => {
                    let (name, is_absolute) = (name.clone(), *is_absolute);
                    cases.push(Case { name, is_absolute, steps: Vec::new() });
                }
                Item::Step(step) => {
                    let case = cases.last_mut().expect("a script begins with a case");
                    case.steps.push(step);
                }
            }
        }
        cases
    }

    /// Removes the named cases and those that need a fresh store.
    ///
    /// # Panics
    /// If a named case does not exist.
    pub fn remove_cases(&mut self, names: &[&str]) {
        for wanted in names {
            let is_it = |item: &Item| matches!(item, Item::Case { name, .. } if name == wanted);
            assert!(self.items.iter().any(is_it), "no case {wanted}");
        }
        let mut is_kept = true;
        self.items.retain(|item| {
            if let Item::Case { name, is_absolute } = item {
                is_kept = !is_absolute && !names.contains(&name.as_str());
            }
            is_kept
        });
    }

    /// # Panics
    /// If a response or continuation line does not follow a request.
    pub fn parse(text: &str) -> Script {
        let mut script = Script::default();
        for (index, line) in text.lines().enumerate() {
            script.parse_line(index + 1, line);
        }
        script
    }

    fn parse_line(&mut self, number: usize, line: &str) {
        if let Some(name) = line.strip_prefix("== ") {
            let (name, is_absolute) = match name.strip_suffix(" (absolute)") {
                Some(name) => (name, true),
                None => (name, false),
            };
            self.items.push(Item::Case { name: name.to_owned(), is_absolute });
        } else if let Some(response) = line.strip_prefix("!< ") {
            self.last_step(number)
                .corestone_response
                .get_or_insert_default()
                .push(response.to_owned());
        } else if line.starts_with("! ") {
            self.last_step(number).reason.push(line.to_owned());
        } else if let Some(response) = line.strip_prefix("< ") {
            self.last_step(number).recorded.push(response.to_owned());
        } else if let Some(more) = line.strip_prefix("  ") {
            let step = self.last_step(number);
            step.command.push(' ');
            step.command.push_str(more);
            step.source.push(line.to_owned());
        } else if line.is_empty() || line.starts_with('#') {
            self.items.push(Item::Text(line.to_owned()));
        } else if let Some(flags) = line.strip_prefix("flags: ") {
            self.flags.extend(flags.split(' ').map(str::to_owned));
            self.items.push(Item::Text(line.to_owned()));
        } else {
            let source = vec![line.to_owned()];
            let command = line.to_owned();
            let step = Step { source, command, line: number, ..Step::default() };
            self.items.push(Item::Step(step));
        }
    }

    fn last_step(&mut self, number: usize) -> &mut Step {
        match self.items.last_mut() {
            Some(Item::Step(step)) => step,
            _ => panic!("line {number} belongs to no call"),
        }
    }

    /// Serialises the script.
    pub fn text(&self) -> String {
        let mut text = String::new();
        let mut line = |line: &str| {
            text.push_str(line);
            text.push('\n');
        };
        for item in &self.items {
            match item {
                Item::Text(same) => line(same),
                Item::Case { name, is_absolute: true } => line(&format!("== {name} (absolute)")),
                Item::Case { name, .. } => line(&format!("== {name}")),
                Item::Step(step) => {
                    step.source.iter().for_each(|source| line(source));
                    step.recorded.iter().for_each(|response| line(&format!("< {response}")));
                    step.reason.iter().for_each(|reason| line(reason));
                    let corestone_response = step.corestone_response.iter().flatten();
                    corestone_response.for_each(|response| line(&format!("!< {response}")));
                }
            }
        }
        text
    }
}

/// How much of a request or response a failure message shows.
const SHOWN_BYTES: usize = 400;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cases_that_need_a_fresh_store_are_left_out_with_the_named_ones() {
        let text = "== one (absolute)\nKV.Put key: \"a\"\n== two\nKV.Put key: \"b\"\n\
                    == three\nKV.Put key: \"c\"\n";
        let mut script = Script::parse(text);
        assert!(script.cases_mut()[0].is_absolute);
        script.remove_cases(&["two"]);
        let cases = script.cases_mut();
        assert_eq!(cases.len(), 1);
        assert_eq!((cases[0].name.as_str(), cases[0].steps.len()), ("three", 1));
    }

    #[test]
    fn a_script_is_written_back_as_it_was() {
        let text = "# why\nflags: --a=1 --b\n== first (absolute)\nKV.Put key: \"a\"\n  value: \"b\"\n\
                    < header: +1\n! a reason\n!< header: +2\n\n== second\nreceive w\n< one\n< two\n";
        let script = Script::parse(text);
        assert_eq!(script.text(), text);
        assert_eq!(script.flags, ["--a=1", "--b"]);
        let Item::Step(step) = &script.items[3] else { panic!("{:?}", script.items[3]) };
        assert_eq!(step.command, "KV.Put key: \"a\" value: \"b\"");
        let corestone = Program::Corestone(kit::process::IoDriver::Auto);
        assert_eq!(*step.expected(&corestone), ["header: +2"]);
        assert_eq!(*step.expected(&Program::Etcd("etcd".into())), ["header: +1"]);
    }
}
