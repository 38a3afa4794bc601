"""The operators' helpers. An operator takes "bug" or "fixed", and never exits by itself."""

import os
import sys
import threading
import time

from kubernetes import client, config
from kubernetes.leaderelection import electionconfig, leaderelection
from kubernetes.leaderelection.resourcelock.leaselock import LeaseLock
from urllib3.exceptions import HTTPError

FIXED = sys.argv[1] == "fixed"
COPY = os.environ["KVSTORE_COPY"]
SPACE = "default"
LEASE_S = 8
ERRORS = (client.ApiException, HTTPError)
config.load_kube_config()
core = client.CoreV1Api()


def until_done(call, *arguments, unless=0, **options):
    """Repeat a request until it succeeds. Return None if it gets the status `unless`."""
    while True:
        try:
            return call(*arguments, _request_timeout=10, **options)
        except ERRORS as error:
            if getattr(error, "status", None) == unless:
                return None
        time.sleep(0.2)


def violation(text):
    print("violation:", text, flush=True)
    os._exit(1)


def in_background(function):
    threading.Thread(target=function, daemon=True).start()


class _WithTimeouts:
    """The election of the official client sets no timeout, and expects only ApiException."""

    def __init__(self):
        settings = client.Configuration.get_default_copy()
        settings.retries = False
        self._leases = client.CoordinationV1Api(client.ApiClient(settings))

    def __getattr__(self, name):
        def request(*arguments, **options):
            try:
                return getattr(self._leases, name)(*arguments, _request_timeout=1, **options)
            except HTTPError as error:
                raise client.ApiException(0, str(error)) from None

        return request


def elect(lead, *, timeouts, lock_class=LeaseLock):
    """Campaign until this copy has led once. `lead` gets the lock, and an event for the end."""
    lock, over = lock_class("leader", SPACE, COPY), threading.Event()
    if timeouts:
        lock.api_instance = _WithTimeouts()
    settings = electionconfig.Config(lock, LEASE_S, 3, 1, lambda: lead(lock, over), over.set)
    try:
        leaderelection.LeaderElection(settings).run()
    finally:
        over.set()
