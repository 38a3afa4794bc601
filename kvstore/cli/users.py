"""``kvstore user``, ``role`` and ``auth``."""

from collections.abc import Callable, Iterator
from typing import Any, Final, get_args

from kvstore.cli import output
from kvstore.cli.actions import Action, BadArguments, Invocation, option, switch
from kvstore.cli.keys import FROM_KEY, RANGE_FLAGS, key_range
from kvstore.cli.passwords import ask_password, read_line
from kvstore.client import Client, prefix_end
from kvstore.client.users import Access
from kvstore.pb.auth_pb2 import Permission
from kvstore.system.console import decode_word, encode_word
from kvstore.system.process_title import hide_passwords


def _simple_command(method: Callable[..., object], text: str) -> Callable[[Invocation], None]:
    """Return a command that calls `method` with its operands and prints the template `text`."""
    return lambda call: call.show(text.format(*call.words), method(call.client, *call.words))


def _new_password(call: Invocation, name: str) -> str:
    try:
        if not call.options.interactive:
            password = again = read_line().rstrip("\r\n")
        else:
            password = ask_password(f"Password of {name}: ")
            again = password and ask_password(f"Type password of {name} again for confirmation: ")
    except EOFError:
        raise BadArguments(
            "no password was entered; to pipe one, pass --interactive=false"
        ) from None
    if not password:
        raise BadArguments("empty password")
    if password != again:
        raise BadArguments("given passwords are different")
    return password


def _add_user(call: Invocation) -> None:
    name = call.words[0]
    password = call.options.new_user_password
    if call.options.no_password:
        password = None
    elif not password and ":" in name:
        hide_passwords(name)
        name, _, password = name.partition(":")
        if not name:
            raise BadArguments("empty user name is not allowed")
        if not password:
            raise BadArguments(
                "empty password; give one after the colon, or pass --no-password for a user who"
                " logs in only with a certificate"
            )
    elif not password:
        password = _new_password(call, name)
    call.show(f"User {name} created", call.client.add_user(name, password))


def _change_password(call: Invocation) -> None:
    password = _new_password(call, call.words[0])
    call.show("Password updated", call.client.change_password(call.words[0], password))


def _get_user(call: Invocation) -> None:
    [name] = call.words
    response = call.client.get_user(name)
    if not call.options.detail:
        call.refuse_fields()
        return call.show(f"User: {name}\n{' '.join(['Roles:', *response.roles])}", response)
    output.write(f"User: {name}")
    for role in response.roles:
        output.write(b"\n")
        _show_role(call, role)
    return None


def _list_users(call: Invocation) -> None:
    call.refuse_fields()
    response = call.client.list_users()
    call.show("\n".join(response.users), response)


def _list_roles(call: Invocation) -> None:
    response = call.client.list_roles()
    call.show("\n".join(response.roles), response)


def _show_role(call: Invocation, name: str) -> None:
    response = call.client.get_role(name)

    def lines() -> Iterator[str]:
        yield f"Role {name}"
        for heading, kind in (("KV Read:", Permission.READ), ("KV Write:", Permission.WRITE)):
            yield heading
            for each in response.perm:
                if each.permType in (kind, Permission.READWRITE):
                    is_prefix = each.range_end == prefix_end(each.key)
                    note = f" (prefix {decode_word(each.key)})" if is_prefix else ""
                    yield f"\t{_keys(each.key, each.range_end)}{note}"

    call.show("\n".join(lines()), response)


def _keys(key: bytes, range_end: bytes) -> str:
    end = "<open ended>" if range_end == FROM_KEY else f"{decode_word(range_end)})"
    return f"[{decode_word(key)}, {end}" if range_end else decode_word(key)


def _permission_range(call: Invocation, operands: list[str]) -> dict[str, Any]:
    if not operands[0] and any(operands[1:]):  # etcdctl would silently ignore the range's end
        raise BadArguments("an empty key cannot start a range: use --prefix for all keys")
    keys = key_range(call.options, operands)
    return keys | {"key": keys["key"] or FROM_KEY}


def _grant_permission(call: Invocation) -> None:
    role, word, *operands = call.words
    access: Any = word.lower()
    if access not in get_args(Access):
        raise BadArguments(f"invalid permission type: {word}; expected read, write or readwrite")
    keys = _permission_range(call, operands)
    call.show(f"Role {role} updated", call.client.grant_permission(role, access, **keys))


def _revoke_permission(call: Invocation) -> None:
    role, *operands = call.words
    keys = _permission_range(call, operands)
    response = call.client.revoke_permission(role, **keys)
    what = "range" if keys["range_end"] else "key"
    which = _keys(encode_word(operands[0]), keys["range_end"])
    call.show(f"Permission of {what} {which} is revoked from role {role}", response)


def _auth_switch_command(
    method: Callable[[Client], object], text: str
) -> Callable[[Invocation], None]:
    """Return a command that prints `text` in every output format, as etcdctl does."""

    def run(call: Invocation) -> None:
        method(call.client)
        output.write(text)

    return run


def _auth_status(call: Invocation) -> None:
    call.refuse_fields()
    response = call.client.auth_status()
    enabled = output.boolean(response.enabled)
    revision = response.authRevision
    call.show(f"Authentication Status: {enabled}\nAuthRevision: {revision}", response)


_INTERACTIVE: Final = option(
    "--interactive",
    action="store_true",
    default=True,
    text="prompt for the password (default); --interactive=false reads it from standard input",
)

ACTIONS: Final = {
    "user add": Action(
        _add_user,
        "NAME[:PASSWORD]",
        "Add a user. Prompts for a password if none is given.",
        (
            _INTERACTIVE,
            option(
                "--new-user-password",
                metavar="PASSWORD",
                text="the new user's password; use this flag if NAME contains a colon",
            ),
            switch(
                "--no-password", text="create a user who can log in only with a client certificate"
            ),
        ),
    ),
    "user get": Action(
        _get_user,
        "NAME",
        "Print a user's roles.",
        (switch("--detail", text="also print each role's permissions"),),
    ),
    "user list": Action(_list_users, "", "List the users."),
    "user passwd": Action(_change_password, "NAME", "Change a user's password.", (_INTERACTIVE,)),
    "user grant-role": Action(
        _simple_command(Client.grant_role, "Role {1} is granted to user {0}"),
        "USER ROLE",
        "Give a role to a user.",
    ),
    "user revoke-role": Action(
        _simple_command(Client.revoke_role, "Role {1} is revoked from user {0}"),
        "USER ROLE",
        "Take a role from a user.",
    ),
    "user delete": Action(
        _simple_command(Client.delete_user, "User {} deleted"), "NAME", "Delete a user."
    ),
    "role add": Action(_simple_command(Client.add_role, "Role {} created"), "NAME", "Add a role."),
    "role get": Action(
        lambda call: _show_role(call, call.words[0]), "NAME", "Print a role's permissions."
    ),
    "role list": Action(_list_roles, "", "List the roles."),
    "role grant-permission": Action(
        _grant_permission,
        "ROLE ACCESS KEY [RANGE_END]",
        "Give a role access to keys. ACCESS is read, write or readwrite.",
        RANGE_FLAGS,
        ignores_surplus=True,
    ),
    "role revoke-permission": Action(
        _revoke_permission,
        "ROLE KEY [RANGE_END]",
        "Revoke a role's permission. The key or range must match the granted one exactly.",
        RANGE_FLAGS,
        ignores_surplus=True,
    ),
    "role delete": Action(
        _simple_command(Client.delete_role, "Role {} deleted"), "NAME", "Delete a role."
    ),
    "auth enable": Action(
        _auth_switch_command(Client.enable_auth, "Authentication Enabled"),
        "",
        "Enable authentication. The user root must exist, and is granted the root role.",
    ),
    "auth disable": Action(
        _auth_switch_command(Client.disable_auth, "Authentication Disabled"),
        "",
        "Disable authentication. Users and roles are kept.",
    ),
    "auth status": Action(_auth_status, "", "Print whether authentication is enabled."),
}
