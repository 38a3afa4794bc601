"""An issuer signs sessions, and rotates its key. A verifier checks them with the stored keys."""

import hmac
import secrets
import time
import uuid

from common import BUG, listing, patiently

from kvstore.client import Client


def sign(secret, session):
    return hmac.new(secret.encode(), session.encode(), "sha256").hexdigest()


def publish_key(etcd, name):
    secret = secrets.token_hex(16)
    etcd.compare_and_swap(name, None, secret)
    return secret if BUG else etcd.value(name)


with Client() as issuer:
    for generation in (1, 2):
        name = f"auth.signing-key.{generation}"
        secret = patiently(publish_key, issuer, name)
        for _ in range(11):
            session = f"auth.session.{uuid.uuid4().hex}"
            patiently(issuer.put, session, f"{name} {sign(secret, session)}")
            time.sleep(0.3)

with Client() as verifier:
    keys = listing(verifier, "auth.signing-key.")
    for session, token in listing(verifier, "auth.session.").items():
        name, signature = token.split()
        assert signature == sign(keys[name], session), f"bad signature on {session}"
