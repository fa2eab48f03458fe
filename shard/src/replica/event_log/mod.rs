//! Logs the events in a replica that an operator looks for: changes of the leader, the members,
//! the keyspaces, the users and roles, and the alarms; and backups. Where etcd logs the same event,
//! the message and the field names are etcd's.
//!
//! Invariants:
//! - A change is logged when it is applied. An entry that was already in the WAL at the start is
//!   most likely being applied for the second time, so it is logged only at level debug.
//! - A hosted group logs its start, its elections and its members at level debug, because a member has
//!   thousands of groups and the default keyspace logs the same events.
//! - Clients can cause only a bounded rate of lines.
//! - No line has a password, a password hash or a token.
//!
//! Source: docs/reference/logging.md.

mod backups;
mod changes;

use api::{AlarmAction, AlarmType, Command, Member, Response};
use backups::Backups;
use engine::command;
use engine::engine::{Engine, Outcome};
use serde_json::{Value, json};

use super::state::context::Context;
use super::state::members::Members;
use super::state::step::Step;
use crate::config::Config;
use crate::effect::{Effects, LogLevel};
use crate::log_fields::{hex_id, text, url_list};
use crate::log_limiter::LogLimiter;

/// The limit on lines about changes. It is high because they serve as an audit trail, and a script
/// may create many users at once.
const CHANGES_PER_SECOND_MAX: u32 = 200;

/// A log line before the rate limit is applied.
struct Line {
    level: LogLevel,
    message: &'static str,
    fields: Vec<(&'static str, Value)>,
}

impl Line {
    fn info(message: &'static str, fields: Vec<(&'static str, Value)>) -> Line {
        Line { level: LogLevel::Info, message, fields }
    }

    fn warn(message: &'static str, fields: Vec<(&'static str, Value)>) -> Line {
        Line { level: LogLevel::Warn, message, fields }
    }

    /// Logs the line if `limiter` allows it.
    #[track_caller]
    fn log(mut self, limiter: &mut LogLimiter, now_us: u64, fx: &mut Effects) {
        if limiter.admit(now_us, &mut self.fields) {
            fx.log(self.level, self.message.to_owned(), self.fields);
        }
    }
}

/// The level of a line about an event that all groups of a member see at about the same time.
fn routine_level(config: &Config) -> LogLevel {
    if config.hosted.is_some() { LogLevel::Debug } else { LogLevel::Info }
}

/// The lines about how the members have changed from `before` to `after`.
fn member_lines(config: &Config, before: &[Member], after: &[Member]) -> Vec<Line> {
    let lines = changes::of_members(config, before, after).into_iter();
    lines.map(|line| Line { level: routine_level(config), ..line }).collect()
}

/// Warns of flags that disagree with the member list. They do no harm until the next member is added.
fn warn_of_settings(cx: &Context, fx: &mut Effects) {
    let (own, members) = (cx.config.member_id, cx.members.list());
    if let urls @ [_, ..] = cx.unlisted_peer_urls() {
        let stored = members.iter().filter(|it| it.id == own).flat_map(|it| it.peer_urls.clone());
        let message = "the member list has other peer URLs for this member than its flags, and a new \
                       member would use those of the list; to store the flags' URLs, run `corestone ctl \
                       member update ID --peer-urls=URLS`";
        let fields = vec![
            ("member-id", hex_id(own)),
            ("stored-peer-urls", url_list(&Vec::from_iter(stored))),
            ("advertised-peer-urls", url_list(urls)),
        ];
        fx.warn(message, fields);
    }
    if let Some(other) = members.iter().find(|it| it.id != own && it.name == cx.config.name) {
        let message = "another member has this member's name, so commands and metrics cannot \
                       distinguish them; restart one of them with a --name of its own";
        fx.warn(message, vec![("name", text(&other.name)), ("other-member-id", hex_id(other.id))]);
    }
}

/// What the replica remembers in order to log its events.
#[derive(Debug)]
pub(super) struct EventLog {
    pub backups: Backups,
    /// The index and the term of the last entry that was in the WAL at the start.
    recovered: (u64, u64),
    /// The leader and the alarms, as last seen here.
    leader: Option<u64>,
    alarms: Vec<(u64, AlarmType)>,
    changes: LogLimiter,
}

impl EventLog {
    /// `recovered` is the index and the term of the last entry in the WAL.
    pub fn new(engine: &Engine, recovered: (u64, u64)) -> EventLog {
        EventLog {
            backups: Backups::default(),
            recovered,
            leader: None,
            alarms: engine.alarms().to_vec(),
            changes: LogLimiter::per_second(CHANGES_PER_SECOND_MAX),
        }
    }

    /// Logs the state in which the member begins to serve, since its history is not logged again.
    pub fn on_serving(&self, cx: &Context, fx: &mut Effects) {
        let members: Vec<_> = cx.members.list().iter().map(changes::member_summary).collect();
        let fields = vec![
            ("member-id", hex_id(cx.config.member_id)),
            ("cluster-id", hex_id(cx.config.cluster_id)),
            ("revision", json!(cx.engine.revision())),
            ("auth-enabled", json!(cx.engine.auth().is_enabled())),
            ("members", json!(members)),
        ];
        fx.log(
            routine_level(&cx.config),
            "published this member and its addresses".to_owned(),
            fields,
        );
        if !cx.config.follows_default() {
            warn_of_settings(cx, fx);
        }
        for alarm in cx.engine.alarms() {
            fx.warn("an alarm is still raised", changes::raised_alarm_fields(*alarm, &cx.engine));
        }
    }

    /// Logs the new role, and the change of leader that came with it, if any.
    pub fn on_role_change(
        &mut self,
        config: &Config,
        members: &Members,
        soft: raft::SoftState,
        fx: &mut Effects,
    ) {
        let (own, term) = (config.member_id, soft.term.0);
        let mut fields = vec![("member-id", hex_id(own)), ("term", json!(term))];
        let role = ("role", json!(format!("{:?}", soft.role)));
        fx.log(routine_level(config), "role changed".to_owned(), [&fields[..], &[role]].concat());
        let leader = soft.leader.map(|leader| leader.0);
        let (change, named) = match (std::mem::replace(&mut self.leader, leader), leader) {
            (None, Some(new)) => (format!("elected leader {new:x}"), new),
            (Some(old), None) => (format!("lost leader {old:x}"), old),
            (Some(old), Some(new)) if old != new => {
                (format!("changed leader from {old:x} to {new:x}"), new)
            }
            (Some(_), Some(_)) | (None, None) => return,
        };
        fields.push(("leader-id", hex_id(named)));
        let member = members.list().iter().find(|member| member.id == named);
        fields.extend(member.map(|member| ("leader-name", json!(member.name))));
        if leader == Some(own) {
            fx.log(
                routine_level(config),
                format!("{own:x} became leader at term {term}"),
                fields.clone(),
            );
        }
        fx.log(
            routine_level(config),
            format!("raft.node: {own:x} {change} at term {term}"),
            fields,
        );
    }

    /// Logs what the entry with `data` changed, if that is of interest. Call it right after the
    /// entry is applied, before the member list in `cx` is reloaded.
    #[inline]
    pub fn on_applied(&mut self, cx: &Context, data: &[u8], outcome: &Outcome, fx: &mut Effects) {
        if outcome.auth_changed
            | outcome.members_changed
            | outcome.alarms_changed
            | outcome.catalog_changed
        {
            self.log_entry(cx, data, outcome, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn log_entry(&mut self, cx: &Context, data: &[u8], outcome: &Outcome, fx: &mut Effects) {
        let (_, command) = command::decode(data).expect("the store just applied it");
        let (user, command) = match &command {
            Command::AsUser { caller, command } => (Some(caller.name), &**command),
            command => (None, command),
        };
        let lines = match (command, &outcome.response) {
            (_, Response::Rejected { .. }) => return,
            (Command::Auth(change), _) => changes::of_auth(change).into_iter().collect(),
            (Command::KeyspaceCreate { name, .. } | Command::KeyspaceDrop { name }, _) => {
                vec![changes::of_keyspace(name, cx.engine.keyspace(name).map(|it| &**it))]
            }
            (Command::KeyspaceUpdate { name, .. }, _) => {
                cx.engine.keyspace(name).map(|it| changes::of_settings(it)).into_iter().collect()
            }
            (Command::KeyspaceConfigure(it), _) => {
                vec![changes::of_configuration(it, cx.engine.keyspace(&it.name).map(|it| &**it))]
            }
            (Command::Protection(protection), _) => vec![changes::of_protection(protection)],
            (Command::RootReset(root), _) => {
                let fields = vec![("root-cn", text(&root.common_name))];
                vec![Line::info("the operator reset the credentials of root", fields)]
            }
            (
                Command::SpaceAlarm { action: AlarmAction::Deactivate, .. },
                Response::Alarm { touched: Some(ended), .. },
            ) => {
                self.alarms.retain(|alarm| alarm != ended);
                vec![changes::of_ended_alarm(*ended)]
            }
            (Command::Alarm { .. } | Command::SpaceAlarm { .. }, _) => {
                self.take_alarm_changes(&cx.engine)
            }
            _ => {
                let members = cx.engine.members().expect("the member records were verified");
                member_lines(&cx.config, cx.members.list(), &members)
            }
        };
        let (index, term) = (cx.engine.applied_index(), cx.engine.applied_term());
        let is_replayed = index <= self.recovered.0 && term <= self.recovered.1;
        for mut line in lines {
            line.fields.extend(user.map(|user| ("requested-by", text(user))));
            line.fields.push(("index", json!(index)));
            if is_replayed {
                line.fields.push(("replayed", json!(true)));
                fx.debug(line.message, line.fields);
            } else {
                line.log(&mut self.changes, cx.step.now_us(), fx);
            }
        }
    }

    /// Logs how a snapshot changed the alarms and the members, which were `before` until then.
    pub fn on_snapshot(&mut self, cx: &Context, before: &[Member], fx: &mut Effects) {
        let mut lines = self.take_alarm_changes(&cx.engine);
        // A member that had no list has missed no change.
        if !before.is_empty() {
            lines.extend(member_lines(&cx.config, before, cx.members.list()));
        }
        for mut line in lines {
            line.fields.push(("snapshot-index", json!(cx.engine.applied_index())));
            line.log(&mut self.changes, cx.step.now_us(), fx);
        }
    }

    fn take_alarm_changes(&mut self, engine: &Engine) -> Vec<Line> {
        let before = std::mem::replace(&mut self.alarms, engine.alarms().to_vec());
        changes::of_alarms(&before, engine)
    }

    /// Logs the progress of backups. Call it once at the end of each step.
    #[inline]
    pub fn report(&mut self, step: &Step, fx: &mut Effects) {
        if !self.backups.is_empty() {
            self.backups.report(step, fx);
        }
    }
}
