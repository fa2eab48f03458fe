//! The `corestone ctl user` commands, which manage users, their passwords and their roles.

use clap::{ArgAction, Args, Subcommand};
use net::etcd::method::Method;
use net::etcd::proto::authpb::UserAddOptions;
use net::etcd::proto::etcdserverpb::{
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserListResponse,
    AuthUserRevokeRoleRequest,
};

use super::done::{DONE, Done};
use super::shards::Shards;
use super::{exactly, refuse, role};
use crate::common::failure::Failure;
use crate::common::password;
use crate::ctl::arguments::go_bool;
use crate::ctl::invocation::Invocation;
use crate::ctl::options::CtlOptions;
use crate::ctl::output::Text;
use crate::ctl::printer::Format::{Json, Protobuf, Simple};
use crate::ctl::printer::Output;
use crate::ctl::program::Program;

#[derive(Clone, Debug, Subcommand)]
pub(in crate::ctl) enum UserCommand {
    /// Create a user
    Add(AddArguments),
    /// Delete a user
    Delete {
        /// The user's name
        #[arg(value_name = "NAME")]
        words: Vec<String>,
    },
    /// Print a user's roles
    Get {
        /// The user's name
        #[arg(value_name = "NAME")]
        words: Vec<String>,
        /// Print each role's permissions
        #[arg(long)]
        detail: bool,
    },
    /// Print the names of all users
    List {
        #[arg(hide = true)]
        words: Vec<String>,
    },
    /// Change a user's password
    Passwd {
        /// The user's name
        #[arg(value_name = "NAME")]
        words: Vec<String>,
        #[command(flatten)]
        input: PasswordInput,
    },
    /// Give a user a role
    GrantRole {
        /// The user's name and the role's name
        #[arg(value_name = "USER ROLE")]
        words: Vec<String>,
    },
    /// Take a role away from a user
    RevokeRole {
        /// The user's name and the role's name
        #[arg(value_name = "USER ROLE")]
        words: Vec<String>,
    },
}

#[derive(Clone, Debug, Args)]
pub(in crate::ctl) struct AddArguments {
    /// The user's name, or NAME:PASSWORD; a missing password is prompted for
    #[arg(value_name = "NAME")]
    words: Vec<String>,
    /// The new user's password; the name may then contain a colon
    #[arg(long, default_value = "", hide_default_value = true)]
    new_user_password: String,
    /// Create a user who can log in only with a client certificate
    #[arg(long)]
    no_password: bool,
    #[command(flatten)]
    input: PasswordInput,
}

#[derive(Clone, Debug, Args)]
pub(in crate::ctl) struct PasswordInput {
    /// Prompt for the password twice; with --interactive=false, read one line of standard input
    #[arg(long, action = ArgAction::Set, value_parser = go_bool, value_name = "BOOL")]
    #[arg(num_args = 0..=1, require_equals = true)]
    #[arg(default_value = "true", default_missing_value = "true")]
    interactive: bool,
}

pub(super) async fn run(command: UserCommand, ctl: &Invocation) -> Result<(), Failure> {
    match command {
        UserCommand::Add(arguments) => {
            let (options, printer) = &ctl.start(DONE).await?;
            let request = arguments.into_request(ctl.arguments.program)?;
            let line = format!("User {} created", request.name);
            printer.show(&(Done::call(options, Method::UserAdd, request).await?, line.into()))
        }
        UserCommand::Delete { words } => {
            let (options, printer) = &ctl.start(DONE).await?;
            let [name] = exactly(words, "user delete command requires user name as its argument")?;
            let line = format!("User {name} deleted");
            let request = AuthUserDeleteRequest { name };
            printer.show(&(Done::call(options, Method::UserDelete, request).await?, line.into()))
        }
        UserCommand::Get { words, detail: false } => {
            let (options, printer) = &ctl.start(USER).await?;
            printer.show(&get(words, options).await?.0)
        }
        UserCommand::Get { words, detail: true } => {
            let (options, printer) = &ctl.start(role::ROLE).await?;
            let ((name, user), mut shards) = get(words, options).await?;
            printer.show_line(&format!("User: {name}"))?;
            for role in &user.roles {
                printer.show_line("")?;
                role::get(role, &mut shards, printer).await?;
            }
            Ok(())
        }
        UserCommand::List { words } => {
            let (options, printer) = &ctl.start(LIST).await?;
            let [] = exactly(words, "user list command requires no arguments")?;
            let mut shards = Shards::connect(options).await?;
            let content = |list: &AuthUserListResponse| list.users.clone();
            printer.show(&shards.read(Method::UserList, AuthUserListRequest {}, content).await?)
        }
        UserCommand::Passwd { words, input } => {
            let (options, printer) = &ctl.start(DONE).await?;
            let [name] = exactly(words, "user passwd command requires user name as its argument")?;
            let password = input.read(&name)?;
            ctl.arguments.program.refuse_slip(password.is_empty(), EMPTY_PASSWORD)?;
            let request = AuthUserChangePasswordRequest { name, password, ..Default::default() };
            let done = Done::call(options, Method::UserChangePassword, request).await?;
            printer.show(&(done, "Password updated".into()))
        }
        UserCommand::GrantRole { words } => {
            let (options, printer) = &ctl.start(DONE).await?;
            let needs = "user grant command requires user name and role name as its argument";
            let [user, role] = exactly(words, needs)?;
            let line = format!("Role {role} is granted to user {user}");
            let request = AuthUserGrantRoleRequest { user, role };
            printer.show(&(Done::call(options, Method::UserGrantRole, request).await?, line.into()))
        }
        UserCommand::RevokeRole { words } => {
            let (options, printer) = &ctl.start(DONE).await?;
            let needs = "user revoke-role requires user name and role name as its argument";
            let [name, role] = exactly(words, needs)?;
            let line = format!("Role {role} is revoked from user {name}");
            let request = AuthUserRevokeRoleRequest { name, role };
            printer
                .show(&(Done::call(options, Method::UserRevokeRole, request).await?, line.into()))
        }
    }
}

/// etcdctl sets such a password, with which anyone can log in.
const EMPTY_PASSWORD: &str = "the password is empty, so nothing was changed; check what supplies it, or \
                              use `user add --no-password` for a user with a certificate";

type NamedUser = (String, AuthUserGetResponse);

async fn get(words: Vec<String>, options: &CtlOptions) -> Result<(NamedUser, Shards), Failure> {
    let [name] = exactly(words, "user get command requires user name as its argument")?;
    let mut shards = Shards::connect(options).await?;
    let request = AuthUserGetRequest { name: name.clone() };
    let content = |user: &AuthUserGetResponse| user.roles.clone();
    Ok(((name, shards.read(Method::UserGet, request, content).await?), shards))
}

const USER: &Output<NamedUser> = &[
    (Simple, |out, (name, user)| {
        let roles: String = user.roles.iter().flat_map(|role| [" ", role]).collect();
        out.line(format!("User: {name}\nRoles:{roles}"));
    }),
    (Json, |out, (_, user)| out.grpc_json(user.header, "roles", &user.roles)),
    (Protobuf, |out, (_, user)| out.protobuf(user)),
];

const LIST: &Output<AuthUserListResponse> = &[
    (Simple, |out, list| out.rows(list.users.iter().map(|name| vec![name.clone()]))),
    (Json, |out, list| out.grpc_json(list.header, "users", &list.users)),
    (Protobuf, Text::protobuf),
];

impl AddArguments {
    fn into_request(self, program: Program) -> Result<AuthUserAddRequest, Failure> {
        let [word] = exactly(self.words, "user add command requires user name as its argument")?;
        let has_both = self.no_password && !self.new_user_password.is_empty();
        program.refuse_slip(has_both, "give either --no-password or --new-user-password")?;
        let (name, password) = match word.split_once(':') {
            _ if self.no_password => (&word[..], String::new()),
            _ if !self.new_user_password.is_empty() => (&word[..], self.new_user_password),
            Some(("", _)) => return Err(refuse("empty user name is not allowed")),
            Some((name, password)) => (name, password.to_owned()),
            None => (&word[..], self.input.read(&word)?),
        };
        program.refuse_slip(password.is_empty() && !self.no_password, EMPTY_PASSWORD)?;
        let options = Some(UserAddOptions { no_password: self.no_password });
        Ok(AuthUserAddRequest { name: name.to_owned(), password, options, ..Default::default() })
    }
}

impl PasswordInput {
    /// Reads a new password for the user `name`.
    fn read(&self, name: &str) -> Result<String, Failure> {
        let ask = |prompt: &str| {
            password::from_stdin(prompt)
                .map_err(|error| refuse(format!("failed to ask password: {error}")))
        };
        if !self.interactive {
            return Ok(ask("")?.trim().to_owned());
        }
        let password = ask(&format!("Password of {name}: "))?;
        if password.is_empty() {
            return Err(refuse("empty password"));
        }
        if password != ask(&format!("Type password of {name} again for confirmation: "))? {
            return Err(refuse("given passwords are different"));
        }
        Ok(password)
    }
}
