"""The few requests that the chart's pods send to the Kubernetes API, as their ServiceAccounts."""

import base64
import http.client
import json
import os
import ssl
import time
from pathlib import Path
from typing import Any

from ticketing.operate.api_client.errors import AdminError

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")

REFRESH_ANNOTATION = "ticketing/secret-updated"
"""A kubelet refreshes a pod's Secret volumes about once a minute, but at once when an annotation changes."""
KUBELET_DELAY_S = 0.5
"""Lets a changed Secret reach the kubelets before the annotation does."""

TIMEOUT_S = 10.0
_CLOCK_ERROR_S = 60
"""How far this worker's clock may be behind the API server's."""
_RIGHTS_HINT = "check that the chart's Role and RoleBinding exist, and that the chart has the image's version"


class AccessRefusedError(AdminError):
    """The pod's ServiceAccount is deleted or lacks a right."""


class TokenExpiredError(AdminError):
    """The pod's token is too old. A kubelet stops renewing it once the pod is deleted."""


def get(path: str, timeout_s: float = TIMEOUT_S) -> dict[str, Any] | None:
    """Return an object, or None if it does not exist."""
    return _request("GET", path, None, "application/json", timeout_s)


def merge(path: str, fields: dict[str, Any]) -> None:
    """Change some fields of an object, if it exists."""
    _request("PATCH", f"{path}?fieldManager=ticketing", fields, "application/merge-patch+json")


def apply(path: str, value: dict[str, Any], *, manager: str = "ticketing", force: bool = True) -> None:
    """Create or update an object by server-side apply, the only way to create one that RBAC can limit by name.

    Without `force`, this fails if another manager has set a field to another value.
    """
    query = f"fieldManager={manager}&force={str(force).lower()}"
    if _request("PATCH", f"{path}?{query}", value, "application/apply-patch+yaml") is None:
        raise AdminError("kubernetes", f"cannot create {path}: its namespace does not exist")


def delete(path: str, uid: str) -> None:
    """Delete an object with its usual grace period. This fails if another object has taken its name."""
    _request("DELETE", path, {"preconditions": {"uid": uid}}, "application/json")


def _request(
    method: str, path: str, body: object, content_type: str, timeout_s: float = TIMEOUT_S
) -> dict[str, Any] | None:
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    try:
        # Python's default context is strict about certificate extensions that the CAs of older clusters lack.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(ACCOUNT / "ca.crt")
        token = (ACCOUNT / "token").read_text()
        headers = {"Authorization": f"Bearer {token}", "Content-Type": content_type}
        connection = http.client.HTTPSConnection(host, port, timeout=timeout_s, context=context)
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            answer: dict[str, Any] = json.load(response)
        finally:
            connection.close()
    except (OSError, http.client.HTTPException, ValueError) as error:
        hint = "check that no NetworkPolicy blocks this pod's connections"
        raise AdminError("kubernetes", f"cannot reach the Kubernetes API at {host}: {error}", hint) from None
    if response.status == http.client.NOT_FOUND:
        return None
    if response.status >= 300:
        message = f"the Kubernetes API refused a request: {answer.get('message')}"
        if response.status == http.client.UNAUTHORIZED and _has_expired(token):
            hint = "check that the kubelet of this pod's worker can renew the token"
            raise TokenExpiredError("kubernetes", f"{message}, because the pod's token has expired", hint)
        if response.status in (401, 403):
            raise AccessRefusedError("kubernetes", message, _RIGHTS_HINT)
        raise AdminError("kubernetes", message)
    return answer


def _has_expired(token: str) -> bool:
    """The API server answers 401 alike to an expired token and to a deleted ServiceAccount. The token is a JWT."""
    try:
        claims = json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
        return float(claims["exp"]) < time.time() + _CLOCK_ERROR_S
    except LookupError, TypeError, ValueError:
        return False
