"""The client's methods for users, roles and authentication."""

from __future__ import annotations

from typing import Literal

from kvstore.api.errors import ROLE_ALREADY_EXIST, ROOT_ROLE_NOT_EXIST
from kvstore.client.errors import ClientError
from kvstore.client.kv import AsyncKV
from kvstore.client.values import Data, with_range
from kvstore.pb import auth_pb2
from kvstore.pb import rpc_pb2 as pb

Access = Literal["read", "write", "readwrite"]


class AsyncUsers(AsyncKV):
    """Each method returns etcd's response."""

    async def add_user(self, name: str, password: str | None) -> pb.AuthUserAddResponse:
        """Add a user. One whose password is None can connect only with a certificate."""
        options = auth_pb2.UserAddOptions(no_password=password is None)
        request = pb.AuthUserAddRequest(name=name, password=password, options=options)
        return await self._ask("Auth/UserAdd", request, pb.AuthUserAddResponse)

    async def get_user(self, name: str) -> pb.AuthUserGetResponse:
        """Return a user's roles."""
        request = pb.AuthUserGetRequest(name=name)
        return await self._ask("Auth/UserGet", request, pb.AuthUserGetResponse)

    async def list_users(self) -> pb.AuthUserListResponse:
        return await self._ask("Auth/UserList", pb.AuthUserListRequest(), pb.AuthUserListResponse)

    async def delete_user(self, name: str) -> pb.AuthUserDeleteResponse:
        request = pb.AuthUserDeleteRequest(name=name)
        return await self._ask("Auth/UserDelete", request, pb.AuthUserDeleteResponse)

    async def change_password(self, name: str, password: str) -> pb.AuthUserChangePasswordResponse:
        """Set a user's password, which ends that user's logins."""
        request = pb.AuthUserChangePasswordRequest(name=name, password=password)
        return await self._ask(
            "Auth/UserChangePassword", request, pb.AuthUserChangePasswordResponse
        )

    async def grant_role(self, user: str, role: str) -> pb.AuthUserGrantRoleResponse:
        request = pb.AuthUserGrantRoleRequest(user=user, role=role)
        return await self._ask("Auth/UserGrantRole", request, pb.AuthUserGrantRoleResponse)

    async def revoke_role(self, user: str, role: str) -> pb.AuthUserRevokeRoleResponse:
        request = pb.AuthUserRevokeRoleRequest(name=user, role=role)
        return await self._ask("Auth/UserRevokeRole", request, pb.AuthUserRevokeRoleResponse)

    async def add_role(self, name: str) -> pb.AuthRoleAddResponse:
        request = pb.AuthRoleAddRequest(name=name)
        return await self._ask("Auth/RoleAdd", request, pb.AuthRoleAddResponse)

    async def get_role(self, name: str) -> pb.AuthRoleGetResponse:
        """Return a role's permissions."""
        request = pb.AuthRoleGetRequest(role=name)
        return await self._ask("Auth/RoleGet", request, pb.AuthRoleGetResponse)

    async def list_roles(self) -> pb.AuthRoleListResponse:
        return await self._ask("Auth/RoleList", pb.AuthRoleListRequest(), pb.AuthRoleListResponse)

    async def delete_role(self, name: str) -> pb.AuthRoleDeleteResponse:
        request = pb.AuthRoleDeleteRequest(role=name)
        return await self._ask("Auth/RoleDelete", request, pb.AuthRoleDeleteResponse)

    async def grant_permission(
        self,
        role: str,
        access: Access,
        key: Data,
        *,
        prefix: bool = False,
        range_end: Data | None = None,
    ) -> pb.AuthRoleGrantPermissionResponse:
        """Give a role access to a key, a prefix or a range."""
        if access not in ("read", "write", "readwrite"):
            raise ValueError(f"access must be read, write or readwrite, not {access!r}")
        keys = with_range(key, prefix, {"range_end": range_end})
        permission = auth_pb2.Permission(permType=access.upper(), **keys)
        request = pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)
        return await self._ask(
            "Auth/RoleGrantPermission", request, pb.AuthRoleGrantPermissionResponse
        )

    async def revoke_permission(
        self, role: str, key: Data, *, prefix: bool = False, range_end: Data | None = None
    ) -> pb.AuthRoleRevokePermissionResponse:
        """Take back a permission. The keys must be exactly those that were granted."""
        keys = with_range(key, prefix, {"range_end": range_end})
        request = pb.AuthRoleRevokePermissionRequest(role=role, **keys)
        return await self._ask(
            "Auth/RoleRevokePermission", request, pb.AuthRoleRevokePermissionResponse
        )

    async def enable_auth(self) -> pb.AuthEnableResponse:
        """Demand a login from now on. The user root must exist; it gets the role root."""
        try:
            return await self._ask("Auth/AuthEnable", pb.AuthEnableRequest(), pb.AuthEnableResponse)
        except ClientError as error:
            if error.details() != ROOT_ROLE_NOT_EXIST.message:
                raise
        try:
            await self.add_role("root")
        except ClientError as error:
            if error.details() != ROLE_ALREADY_EXIST.message:
                raise
        await self.grant_role("root", "root")
        return await self._ask("Auth/AuthEnable", pb.AuthEnableRequest(), pb.AuthEnableResponse)

    async def disable_auth(self) -> pb.AuthDisableResponse:
        """Let everybody do everything. Users and roles are kept."""
        return await self._ask("Auth/AuthDisable", pb.AuthDisableRequest(), pb.AuthDisableResponse)

    async def auth_status(self) -> pb.AuthStatusResponse:
        return await self._ask("Auth/AuthStatus", pb.AuthStatusRequest(), pb.AuthStatusResponse)
