//! Words the log lines about changes to users and roles, the members, the keyspaces and the alarms.
//!
//! Invariants:
//! - No line has a password hash or a token.
//! - A name or key that a client chose is a field, never part of the message, and is cut to a
//!   bounded length.

use api::keyspace::KeyspaceRecord;
use api::policy::{Configuration, RecordChange};
use api::protection::Protection;
use api::{Access, AlarmType, AuthChange, Member};
use engine::engine::Engine;
use serde_json::{Value, json};

use super::Line;
use crate::config::Config;
use crate::log_fields::{hex_id, policy_change, text, url_list};

/// The line for an accepted change. A login has none.
pub(super) fn of_auth(change: &AuthChange<'_>) -> Option<Line> {
    let user = |name: &str| ("user-name", text(name));
    let role_name = |role: &str| ("role-name", text(role));
    let range = |role: &str, key: &[u8], range_end: &[u8]| {
        vec![role_name(role), ("key", text(key)), ("range-end", text(range_end))]
    };
    let (message, fields) = match *change {
        AuthChange::Enable => ("enabled authentication", Vec::new()),
        AuthChange::Disable => ("disabled authentication", Vec::new()),
        AuthChange::UserAdd { name, .. } => ("added a user", vec![user(name)]),
        AuthChange::UserDelete { name } => ("deleted a user", vec![user(name)]),
        AuthChange::UserChangePassword { name, .. } => {
            ("changed a password of a user", vec![user(name)])
        }
        AuthChange::UserGrantRole { name, role } => {
            ("granted a role to a user", vec![user(name), ("added-role-name", text(role))])
        }
        AuthChange::UserRevokeRole { name, role } => {
            ("revoked a role from a user", vec![user(name), ("revoked-role-name", text(role))])
        }
        AuthChange::RoleAdd { role } => ("created a role", vec![role_name(role)]),
        AuthChange::RoleDelete { role } => ("deleted a role", vec![role_name(role)]),
        AuthChange::RoleGrantPermission { role, access, key, range_end } => {
            let permission = match access {
                Access::Read => "READ",
                Access::Write => "WRITE",
                Access::ReadWrite => "READWRITE",
            };
            let mut fields = range(role, key, range_end);
            fields.push(("permission-name", json!(permission)));
            // The message is etcd's, although it is a role that gets the permission.
            ("granted/updated a permission to a user", fields)
        }
        AuthChange::RoleRevokePermission { role, key, range_end } => {
            ("revoked a permission on range", range(role, key, range_end))
        }
        AuthChange::Authenticate { .. } | AuthChange::Logout { .. } => return None,
    };
    Some(Line::info(message, fields))
}

/// The line for a keyspace that was created with `record`, or dropped if there is none.
pub(super) fn of_keyspace(name: &str, record: Option<&KeyspaceRecord>) -> Line {
    let mut fields = vec![("keyspace-name", text(name))];
    let Some(record) = record else { return Line::info("dropped a keyspace", fields) };
    fields.extend([
        ("keyspace-id", hex_id(record.group(0).group())),
        ("shards", json!(record.options.shards)),
        ("auth-enabled", json!(record.root_password_hash.is_some())),
    ]);
    Line::info("created a keyspace", fields)
}

pub(super) fn of_protection(protection: &Protection) -> Line {
    match protection {
        Protection::Begin { open } => Line::info(
            "from now on, the default keyspace's authentication reaches every keyspace that is not marked open",
            vec![("marked-open", json!(open.len()))],
        ),
        Protection::Inherit { inheritance, .. } => Line::info(
            "the keyspace followed a change of the cluster's authentication",
            vec![("rule", json!(format!("{:?}", inheritance.rule).to_lowercase()))],
        ),
    }
}

/// The line for a keyspace whose settings were changed.
pub(super) fn of_settings(KeyspaceRecord { name, options, .. }: &KeyspaceRecord) -> Line {
    let fields = vec![
        ("keyspace-name", text(name)),
        ("quota-backend-bytes", json!(options.quota_bytes)),
        ("retention", json!(format!("{:?}", options.retention))),
    ];
    Line::info("updated a keyspace", fields)
}

/// The line for a keyspace whose policy was changed. It has a `record` unless flags created it.
pub(super) fn of_configuration(change: &Configuration, record: Option<&KeyspaceRecord>) -> Line {
    let mut line = match record {
        Some(_) if change.creates() => of_keyspace(&change.name, record),
        Some(record) => of_settings(record),
        None => Line::info("updated a keyspace", vec![("keyspace-name", text(&change.name))]),
    };
    if let RecordChange::Create(_, Some(_)) = change.record {
        line.fields.retain(|(name, _)| *name != "auth-enabled");
        line.fields.push(("auth-enabled", json!(true)));
    }
    line.fields.push(("policy", policy_change(&change.policy)));
    line
}

/// A member as an element of a list of members.
pub(super) fn member_summary(member: &Member) -> Value {
    let Member { id, name, peer_urls, is_learner, .. } = member;
    let (name, urls) = (text(name), url_list(peer_urls));
    json!({ "id": hex_id(*id), "name": name, "peer-urls": urls, "is-learner": is_learner })
}

/// One line for each difference between two member lists.
pub(super) fn of_members(config: &Config, before: &[Member], after: &[Member]) -> Vec<Line> {
    let line = |message, [id, urls, is_learner]: [&'static str; 3], member: &Member| {
        let mut fields = vec![
            ("cluster-id", hex_id(config.cluster_id)),
            ("local-member-id", hex_id(config.member_id)),
            (id, hex_id(member.id)),
            (urls, url_list(&member.peer_urls)),
            (is_learner, json!(member.is_learner)),
        ];
        fields.extend((!member.name.is_empty()).then(|| ("name", text(&member.name))));
        Line::info(message, fields)
    };
    let mut lines = Vec::new();
    for old in before.iter().filter(|old| after.iter().all(|new| new.id != old.id)) {
        let names = [
            "removed-remote-peer-id",
            "removed-remote-peer-urls",
            "removed-remote-peer-is-learner",
        ];
        lines.push(line("removed member", names, old));
    }
    for new in after {
        let Some(old) = before.iter().find(|old| old.id == new.id) else {
            let names = ["added-peer-id", "added-peer-peer-urls", "added-peer-is-learner"];
            lines.push(line("added member", names, new));
            continue;
        };
        if old.is_learner && !new.is_learner {
            let names =
                ["promoted-member-id", "promoted-member-peer-urls", "promoted-member-is-learner"];
            lines.push(line("promote member", names, new));
        }
        if old.peer_urls != new.peer_urls {
            let names = [
                "updated-remote-peer-id",
                "updated-remote-peer-urls",
                "updated-remote-peer-is-learner",
            ];
            let mut updated = line("updated member", names, new);
            updated.fields.push(("previous-peer-urls", url_list(&old.peer_urls)));
            lines.push(updated);
        }
    }
    lines
}

/// One line for each difference between an earlier list of alarms and the store's.
pub(super) fn of_alarms(before: &[(u64, AlarmType)], engine: &Engine) -> Vec<Line> {
    let after = engine.alarms();
    let raised = after.iter().filter(|alarm| !before.contains(alarm));
    let raised = raised.map(|it| Line::warn("alarm raised", raised_alarm_fields(*it, engine)));
    let disarmed = before.iter().filter(|alarm| !after.contains(alarm));
    raised.chain(disarmed.map(|alarm| Line::info("alarm disarmed", alarm_fields(*alarm)))).collect()
}

pub(super) fn of_ended_alarm(alarm: (u64, AlarmType)) -> Line {
    Line::info(
        "alarm ended, because its member has space again or was removed",
        alarm_fields(alarm),
    )
}

fn alarm_fields((member_id, alarm): (u64, AlarmType)) -> Vec<(&'static str, Value)> {
    let name = match alarm {
        AlarmType::NoSpace => "NOSPACE",
        AlarmType::Corrupt => "CORRUPT",
    };
    vec![("alarm", json!(name)), ("from", hex_id(member_id))]
}

/// The fields of an alarm that is up, with what to do about it.
pub(super) fn raised_alarm_fields(
    alarm: (u64, AlarmType),
    engine: &Engine,
) -> Vec<(&'static str, Value)> {
    let free = "delete keys and compact, raise --quota-backend-bytes (for a created keyspace, with \
                `corestone ctl keyspace update`), or free disk space";
    let disarm = "then run `corestone ctl alarm disarm`";
    let remedy = match alarm.1 {
        AlarmType::NoSpace if engine.transient_alarms().contains(&alarm.0) => {
            format!("{free}; the alarm then ends by itself")
        }
        AlarmType::NoSpace => format!("{free}; {disarm}"),
        AlarmType::Corrupt => format!("replace the member whose store is corrupt, {disarm}"),
    };
    [alarm_fields(alarm), vec![("remedy", json!(remedy))]].concat()
}
