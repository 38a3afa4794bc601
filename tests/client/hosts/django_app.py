"""A Django project whose blocking views share a `Client` and a mirror that it opens at import."""

import os

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

from kvstore.client import Client
from tests.client.peers import WAIT_S

etcd = Client(timeout_s=WAIT_S, dial_timeout_s=WAIT_S)
flags = etcd.mirror("flags/")


def flag(request):
    return HttpResponse(f"{os.getpid()} {flags['flags/checkout']}")


async def async_flag(request):
    """Read the same mirror in an event loop that ends with the request."""
    return flag(request)


urlpatterns = [path("flag", flag), path("async-flag", async_flag)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"])
application = get_wsgi_application()
