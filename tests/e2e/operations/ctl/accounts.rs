//! Tests the `auth`, `user` and `role` commands of `corestone ctl`.

use kit::tool::{Tool, member};

use super::compare::assert_same_as_etcdctl;

#[test]
fn role_commands_match_etcdctl() {
    assert_same_as_etcdctl(
        &[],
        &[
            "role list -w json",
            "role add",
            "role add app",
            "role add app",
            "role add root -w json",
            "role add other -w fields --hex",
            "role get root",
            "role get app -w json",
            "role get missing",
            "role grant-permission app read",
            "role grant-permission app all k",
            "role grant-permission app read k",
            "role grant-permission app WRITE a c -w protobuf",
            "role grant-permission app --prefix=true readwrite /jobs/",
            "role grant-permission app read m --from-key",
            "role grant-permission app write '' --prefix",
            "role grant-permission app read z a",
            "role grant-permission app read a b --prefix",
            "role grant-permission app read a b --from-key",
            "role grant-permission app read '' --prefix --from-key",
            "role get app",
            "role get app -w json",
            "role get app -w fields",
            "role get app -w protobuf",
            "role get app -w table",
            "role revoke-permission app",
            "role revoke-permission app k",
            "role revoke-permission app k",
            "role revoke-permission app a c",
            "role revoke-permission app /jobs/ --prefix",
            "role revoke-permission app m --from-key",
            "role revoke-permission app '' --prefix",
            "role delete other",
            "role delete other",
            "role list",
            "role list x",
            "role list -w fields",
            "role list -w json",
        ],
    );
}

#[test]
fn user_and_auth_commands_match_etcdctl() {
    assert_same_as_etcdctl(
        &[],
        &[
            "auth status",
            "auth status -w json",
            "auth status -w fields",
            "auth enable",
            "auth enable x",
            "user add",
            "user add :secret",
            "user add root:a:b",
            "user add root:again",
            "user add x:y --new-user-password=z -w json",
            "user add device --no-password -w fields",
            "user add app --interactive=false < first\n",
            "role add jobs",
            "role grant-permission jobs read /jobs/ --prefix",
            "user grant-role app",
            "user grant-role app missing",
            "user grant-role app jobs",
            "user get app -w json",
            "user get app -w fields",
            "user get device",
            "user get missing",
            "user list -w json",
            "auth enable -w table",
            "user list",
            "user list --user=root:wrong",
            "user list --user=x:y --password=z",
            "user list --user=root:a:b",
            "user get app --user=app:first",
            "user passwd app --user=root:a:b --interactive=false < second\n",
            "user get app --user=app:first",
            "user get app --user=app:second --detail",
            "user get app --user=app:second --detail -w fields",
            "user get root --user=root:a:b --detail",
            "lock a --user=root:wrong",
            "elect a b --user=root:wrong",
            "defrag --user=root:wrong",
            "lock a --user=app:second",
            "user revoke-role app jobs --user=root:a:b",
            "user revoke-role app jobs --user=root:a:b",
            "user delete root --user=root:a:b",
            "user delete app --user=root:a:b",
            "auth status --user=root:a:b -w json",
            "auth disable",
            "auth disable --user=root:a:b",
            "auth status --user=root:a:b",
        ],
    );
}

#[test]
fn passwords_come_from_standard_input_and_protect_the_keys() {
    let member = member(&[]);
    let ctl = Tool::ctl(&member);
    ctl.fails("user add root < one\nother\n", 128, "given passwords are different");
    ctl.fails("user add root < \n", 128, "empty password");
    assert_eq!(ctl.ok("user add root < one\none\n"), "User root created\n");
    // The role exists, but the user does not have it yet.
    ctl.ok("role add root");
    assert_eq!(ctl.ok("auth enable"), "Authentication Enabled\n");
    ctl.fails("put a 1", 1, "user name is empty");
    ctl.ok("--user=root:one user passwd root --interactive=false < two words\n");
    ctl.fails("--user=root:two user list", 2, "authentication failed");
    let mut root = ctl.clone();
    root.words.push("--user=root:two words".to_owned());
    assert_eq!(root.ok("user get root"), "User: root\nRoles: root\n");
    assert_eq!(root.ok("put a 1"), "OK\n");
}
